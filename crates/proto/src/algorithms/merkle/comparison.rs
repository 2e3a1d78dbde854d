//! The asking side of a [remote](super::remote) comparison.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use hearsay_base::codec::{DecodeError, Reader};

use super::map::{MerkleMap, Subtree, compare_path, hash};
use super::remote::{
    DIFFERENT, EMPTY, EQUAL, FULL_BYTES, MessageError, Probe, entry_hash, open, seal, truncate,
};
use super::sorter::{Sorter, key_work};

/// More work for each entry than hashing a subtree needs, unless writes keep invalidating its digests.
const HASH_WORK_PER_ENTRY_MAX: usize = 4;

/// Local work that precedes the next question.
#[derive(Debug)]
enum Task {
    /// Compute a subtree's digest. Earlier steps have `spent` this much work on it.
    Hash {
        path: Vec<u8>,
        spent: usize,
    },
    /// Probe the children or entries of a subtree that may differ.
    Descend {
        path: Vec<u8>,
    },
    /// Collect the keys with a hash above `after`, in a subtree that the peer lacks.
    List {
        path: Vec<u8>,
        after: Option<[u8; 32]>,
    },
    Send(Probe),
}

/// The effects of an answer, which apply only if all of it is valid.
#[derive(Default)]
struct Found {
    tasks: Vec<Task>,
    keys: Vec<Vec<u8>>,
}

/// Finds the keys in which a local map differs from a remote one.
///
/// Both maps may change meanwhile. The result is exact for every key that neither side writes.
///
/// Each call does a bounded amount of work, so that the caller can yield in between. One unit of `work` is about the
/// time to hash one entry.
#[derive(Debug)]
pub struct Comparison {
    tasks: VecDeque<Task>,
    /// The unanswered probes. As a stack, it holds the children of only about one question for each level.
    probes: Vec<Probe>,
    keys: Sorter,
}

impl Default for Comparison {
    /// Starts a comparison at the root.
    fn default() -> Self {
        let root = Task::Hash { path: Vec::new(), spent: 0 };
        Self { tasks: [root].into(), probes: Vec::new(), keys: Sorter::default() }
    }
}

impl Comparison {
    /// Does about `work` of the local work. Call it until it returns true, before each [`Self::question`].
    pub fn prepare(&mut self, map: &MerkleMap, mut work: usize) -> bool {
        while work > 0
            && let Some(task) = self.tasks.pop_front()
        {
            match task {
                Task::Hash { path, spent } => self.hash(map.subtree(&path), path, spent, &mut work),
                Task::Descend { path } => self.descend(map.subtree(&path), path, &mut work),
                Task::List { path, after } => self.list(map.subtree(&path), path, after, &mut work),
                Task::Send(probe) => self.probes.push(probe),
            }
            work = work.saturating_sub(1);
        }
        self.tasks.is_empty()
    }

    fn hash(&mut self, subtree: Subtree<'_>, path: Vec<u8>, spent: usize, work: &mut usize) {
        let spent = spent.saturating_add(*work);
        match subtree.digest_within(work) {
            Some(digest) => self.probes.push(Probe::Digest { path, digest: truncate(&digest) }),
            None if spent > HASH_WORK_PER_ENTRY_MAX * subtree.count() => {
                self.tasks.push_front(Task::Descend { path })
            }
            None => self.tasks.push_front(Task::Hash { path, spent }),
        }
    }

    fn descend(&mut self, subtree: Subtree<'_>, path: Vec<u8>, work: &mut usize) {
        if let Subtree::Leaf(entries) = subtree {
            *work = work.saturating_sub(entries.iter().map(|entry| key_work(&entry.key)).sum());
            let entries = entries.iter().map(|entry| (entry_hash(entry), entry.key.to_vec())).collect();
            self.probes.push(Probe::Leaf { path, entries, after: None });
        } else {
            for nibble in (0..16).rev() {
                self.tasks.push_front(Task::Hash { path: [&path[..], &[nibble]].concat(), spent: 0 });
            }
        }
    }

    fn list(&mut self, subtree: Subtree<'_>, path: Vec<u8>, after: Option<[u8; 32]>, work: &mut usize) {
        let mut last = after;
        let flow = subtree.visit(path.len(), after.as_ref(), &mut |entry| {
            self.keys.push(&entry.key);
            last = Some(entry.key_hash);
            *work = work.saturating_sub(key_work(&entry.key));
            if *work == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if flow.is_break() {
            self.tasks.push_front(Task::List { path, after: last });
        }
    }

    /// The question to pass to the peer's [`MerkleMap::answer`], or `None` if the comparison has finished.
    #[must_use]
    pub fn question(&self) -> Option<Vec<u8>> {
        (!self.probes.is_empty()).then(|| self.encode_question().0)
    }

    /// Returns the current question and the number of its probes.
    fn encode_question(&self) -> (Vec<u8>, usize) {
        let (mut items, mut count) = (Vec::new(), 0);
        for probe in self.probes.iter().rev() {
            probe.encode(&mut items);
            count += 1;
            if items.len() >= FULL_BYTES {
                break;
            }
        }
        (seal(&items, &[]), count)
    }

    /// Applies the answer to the current question.
    ///
    /// # Errors
    /// [`MessageError`] if the answer is malformed. The comparison is then unchanged.
    pub fn handle_answer(&mut self, answer: &[u8]) -> Result<(), MessageError> {
        let (question, count) = self.encode_question();
        let mut reader = open(answer, &question)?;
        let (mut found, mut unanswered) = (Found::default(), self.probes.len());
        for probe in self.probes.iter().rev().take(count) {
            read_answer(probe, &mut reader, &mut found)?;
            unanswered -= 1;
            if reader.is_empty() {
                break;
            }
        }
        reader.end()?;
        self.probes.truncate(unanswered);
        self.tasks.extend(found.tasks);
        found.keys.iter().for_each(|key| self.keys.push(key));
        Ok(())
    }

    /// Takes the next differing keys of a finished comparison, in byte order. Returns none after the last key.
    pub fn take_keys(&mut self, mut work: usize) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        while work > 0
            && let Some(key) = self.keys.pop()
        {
            work = work.saturating_sub(key_work(&key));
            keys.push(key);
        }
        keys
    }
}

/// Reads the answer to one probe.
fn read_answer(probe: &Probe, reader: &mut Reader<'_>, found: &mut Found) -> Result<(), DecodeError> {
    match probe {
        Probe::Digest { path, .. } => match reader.u8()? {
            EQUAL => {}
            DIFFERENT => found.tasks.push(Task::Descend { path: path.clone() }),
            EMPTY => found.tasks.push(Task::List { path: path.clone(), after: None }),
            _ => return Err(DecodeError::Enumeration),
        },
        Probe::Leaf { path, entries, after } => {
            let mut last = *after;
            while reader.bool()? {
                let length = usize::try_from(reader.varint()?).map_err(|_| DecodeError::Length)?;
                let key = reader.take(length)?;
                let key_hash = hash(key);
                if Some(key_hash) <= last || compare_path(&key_hash, path).is_ne() {
                    return Err(DecodeError::Order);
                }
                last = Some(key_hash);
                found.keys.push(key.to_vec());
            }
            let (matched, has_more) = (reader.u16()?, reader.bool()?);
            // A page without keys would make the comparison repeat its question forever.
            if u32::from(matched) >> entries.len() != 0 || has_more && last == *after {
                return Err(DecodeError::Position);
            }
            // The next page starts after the last returned key, so it matches later entries again.
            let is_settled =
                |index: usize, key: &[u8]| matched >> index & 1 == 1 && (!has_more || Some(hash(key)) < last);
            let rest = entries
                .iter()
                .enumerate()
                .filter(|(index, (_, key))| !is_settled(*index, key))
                .map(|(_, entry)| entry.clone());
            if has_more {
                found.tasks.push(Task::Send(Probe::Leaf {
                    path: path.clone(),
                    entries: rest.collect(),
                    after: last,
                }));
            } else {
                found.keys.extend(rest.map(|(_, key)| key));
            }
        }
    }
    Ok(())
}
