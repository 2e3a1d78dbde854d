//! The sorted index of the keys that have a value: a three-level B+ tree. Its leaves hold only key hashes,
//! and the keys themselves are read from the pages.

use std::collections::BTreeMap;

use super::deferred::DeferredKeys;
use super::heads::{GROWTH_STEP, Heads, insert_at, remove_at};
use super::pages::{Pages, Row};
use crate::shared::entry::NAMESPACED;

/// Maximum keys per leaf, and leaves per branch. The root is unbounded: 16 million keys need at most a
/// thousand branches.
const NODE_ITEMS_MAX: usize = if cfg!(test) { 8 } else { 256 };

/// A sorted index of the keys that have a value. It stores only key hashes, and reads the keys from
/// [`Pages`].
#[derive(Default)]
pub(in crate::state::store) struct Keys {
    root: Branch<Subtree>,
    /// Whether any subtree may have deferred keys.
    has_deferred: bool,
    /// Whether inserts may be deferred. Only keys that are not in the index may then be inserted.
    pub defers: bool,
    pub len: usize,
    /// How many of the keys belong to a namespace.
    pub namespaced: usize,
    /// The number of keys in each namespace that has any, by the namespace's key prefix.
    len_by_namespace: BTreeMap<Box<[u8]>, usize>,
}

/// A child of the root: a branch of leaves, and the keys that wait to be added to it.
#[derive(Default)]
struct Subtree {
    branch: Branch<Leaf>,
    deferred: DeferredKeys,
}

/// A leaf of the B+ tree: the hashes of consecutive keys, in key order.
#[derive(Default)]
struct Leaf {
    heads: Heads,
    key_hashes: Vec<u64>,
}

/// An inner node of the B+ tree, with its children in key order.
#[derive(Default)]
struct Branch<T> {
    /// Separator keys: `bounds[i]` is greater than every key in `children[i]`, and at most the first key in
    /// `children[i + 1]`.
    bounds: Vec<Box<[u8]>>,
    /// Four bytes of each key in `bounds`, to speed up searches.
    heads: Heads,
    children: Vec<T>,
}

fn key_of(pages: &Pages, key_hash: u64) -> &[u8] {
    pages.get(key_hash).map_or(&[], |row| row.key)
}

impl Leaf {
    /// The number of keys in this leaf that are less than `key`.
    fn count_below(&self, key: &[u8], pages: &Pages) -> usize {
        let ties = self.heads.tied_range(key);
        let tied = &self.key_hashes[ties.clone()];
        // Fast path for keys that are inserted in ascending order.
        if tied.last().is_none_or(|&last| key_of(pages, last) < key) {
            return ties.end;
        }
        ties.start + tied[..tied.len() - 1].partition_point(|&key_hash| key_of(pages, key_hash) < key)
    }

    fn insert(&mut self, at: usize, key: &[u8], key_hash: u64) {
        self.heads.insert(at, key);
        insert_at(&mut self.key_hashes, at, key_hash);
    }

    /// Moves the keys from index `at` onward to a new leaf, and returns it with its separator key.
    fn split(&mut self, at: usize, pages: &Pages) -> (Box<[u8]>, Leaf) {
        let key_hashes = self.key_hashes.split_off(at);
        self.key_hashes.shrink_to(at + GROWTH_STEP);
        let heads = self.heads.part(at..at + key_hashes.len(), |i| key_of(pages, key_hashes[i]));
        self.heads = self.heads.part(0..at, |i| key_of(pages, self.key_hashes[i]));
        (key_of(pages, key_hashes[0]).into(), Leaf { heads, key_hashes })
    }
}

impl<T: Default> Branch<T> {
    /// The index of the child to which a key belongs.
    fn index_of(&self, key: &[u8]) -> usize {
        let ties = self.heads.tied_range(key);
        ties.start + self.bounds[ties].partition_point(|bound| **bound <= *key)
    }

    /// Returns the child for `key` as (index, is last, child). Creates a first child if the branch is empty.
    fn child_mut(&mut self, key: &[u8]) -> (usize, bool, &mut T) {
        if self.children.is_empty() {
            self.children = vec![T::default()];
        }
        let at = self.index_of(key);
        (at, at == self.bounds.len(), &mut self.children[at])
    }

    fn insert_after(&mut self, at: usize, (bound, child): (Box<[u8]>, T)) {
        self.heads.insert(at, &bound);
        insert_at(&mut self.bounds, at, bound);
        insert_at(&mut self.children, at + 1, child);
    }

    fn remove(&mut self, at: usize) {
        remove_at(&mut self.children, at);
        if !self.bounds.is_empty() {
            remove_at(&mut self.bounds, at.saturating_sub(1));
            self.heads.remove(at.saturating_sub(1));
        }
    }

    /// Moves the upper half of the children to a new branch, and returns it with its separator key.
    fn split(&mut self) -> (Box<[u8]>, Branch<T>) {
        let at = self.children.len() / 2;
        let (children, bounds) = (self.children.split_off(at), self.bounds.split_off(at));
        let bound = self.bounds.remove(at - 1);
        self.children.shrink_to_fit();
        self.bounds.shrink_to_fit();
        let heads = self.heads.part(at..at + bounds.len(), |i| &bounds[i]);
        self.heads = self.heads.part(0..at - 1, |i| &self.bounds[i]);
        (bound, Branch { bounds, heads, children })
    }
}

impl Subtree {
    /// The rows of this subtree whose key is at least `from`, in the order of keys. Keys that do not begin with
    /// `prefix` may be omitted.
    fn scan<'a>(
        &'a self,
        pages: &'a Pages,
        prefix: &[u8],
        from: &'a [u8],
    ) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let leaves = self.branch.children[self.branch.index_of(from)..].iter().enumerate();
        let mut indexed = leaves
            .flat_map(move |(i, leaf)| {
                &leaf.key_hashes[if i == 0 { leaf.count_below(from, pages) } else { 0 }..]
            })
            .filter_map(move |&key_hash| pages.get(key_hash))
            .peekable();
        let deferred = self.deferred.sorted(|key| key.starts_with(prefix) && key >= from);
        let mut deferred = deferred.into_iter().filter_map(|(_, key_hash)| pages.get(key_hash)).peekable();
        std::iter::from_fn(move || {
            let is_next = |row: &Row<'_>| indexed.peek().is_none_or(|other| row.key < other.key);
            deferred.next_if(is_next).or_else(|| indexed.next())
        })
    }
}

/// The start of a namespaced key, up to and including the zero byte after the namespace's name.
fn namespace_prefix(key: &[u8]) -> Option<&[u8]> {
    let name_bytes = key.strip_prefix(NAMESPACED)?.iter().position(|&byte| byte == 0)?;
    key.get(..=NAMESPACED.len() + name_bytes)
}

impl Keys {
    /// Adds a key to the index. `pages` must already contain the key's entry under `key_hash`.
    pub fn insert(&mut self, key: &[u8], key_hash: u64, pages: &Pages) {
        if self.defers {
            let (at, _, subtree) = self.root.child_mut(key);
            subtree.deferred.push(key, key_hash);
            self.has_deferred = true;
            if subtree.deferred.is_full() {
                self.insert_deferred_of(at, pages);
            }
        } else {
            self.insert_deferred_near(key, pages);
            if !self.insert_in_tree(key, key_hash, pages) {
                return;
            }
        }
        self.len += 1;
        self.namespaced += usize::from(key.starts_with(NAMESPACED));
        if let Some(prefix) = namespace_prefix(key) {
            match self.len_by_namespace.get_mut(prefix) {
                Some(len) => *len += 1,
                None => drop(self.len_by_namespace.insert(prefix.into(), 1)),
            }
        }
    }

    /// The number of keys in the namespace with this key prefix.
    pub fn namespace_len(&self, prefix: &[u8]) -> usize {
        self.len_by_namespace.get(prefix).copied().unwrap_or(0)
    }

    /// Moves all deferred keys into the tree. Until then, a scan has to search those of each subtree it enters.
    pub fn insert_deferred(&mut self, pages: &Pages) {
        // In reverse, because a split shifts the later subtrees.
        (0..self.root.children.len()).rev().for_each(|at| self.insert_deferred_of(at, pages));
        self.has_deferred = false;
    }

    /// Moves the deferred keys of the subtree to which `key` belongs into the tree. A subtree must have none
    /// when it is split or removed.
    fn insert_deferred_near(&mut self, key: &[u8], pages: &Pages) {
        if self.has_deferred {
            let (at, ..) = self.root.child_mut(key);
            self.insert_deferred_of(at, pages);
        }
    }

    fn insert_deferred_of(&mut self, at: usize, pages: &Pages) {
        for (key, key_hash) in std::mem::take(&mut self.root.children[at].deferred).sorted(|_| true) {
            let is_new = self.insert_in_tree(key, key_hash, pages);
            debug_assert!(is_new);
        }
    }

    /// Returns whether the key is new.
    fn insert_in_tree(&mut self, key: &[u8], key_hash: u64, pages: &Pages) -> bool {
        let (branch_at, is_last_branch, Subtree { branch, .. }) = self.root.child_mut(key);
        let (leaf_at, is_last_leaf, leaf) = branch.child_mut(key);
        let at = leaf.count_below(key, pages);
        if leaf.key_hashes.get(at) == Some(&key_hash) {
            return false;
        }
        leaf.insert(at, key, key_hash);
        if leaf.key_hashes.len() <= NODE_ITEMS_MAX {
            return true;
        }
        // Split at the end when appending, so that ascending inserts leave full leaves.
        let is_appended = is_last_branch && is_last_leaf && at == NODE_ITEMS_MAX;
        let upper = leaf.split(if is_appended { NODE_ITEMS_MAX } else { NODE_ITEMS_MAX / 2 }, pages);
        branch.insert_after(leaf_at, upper);
        if branch.children.len() > NODE_ITEMS_MAX {
            let (bound, branch) = branch.split();
            self.root.insert_after(branch_at, (bound, Subtree { branch, ..Subtree::default() }));
        }
        true
    }

    /// Removes a key from the index, if it is present.
    pub fn remove(&mut self, key: &[u8], key_hash: u64, pages: &Pages) {
        self.insert_deferred_near(key, pages);
        let (branch_at, _, Subtree { branch, .. }) = self.root.child_mut(key);
        let (leaf_at, _, leaf) = branch.child_mut(key);
        if let Some(at) = leaf.heads.tied_range(key).find(|&at| leaf.key_hashes[at] == key_hash) {
            leaf.heads.remove(at);
            remove_at(&mut leaf.key_hashes, at);
            self.len -= 1;
            self.namespaced -= usize::from(key.starts_with(NAMESPACED));
            if let Some(prefix) = namespace_prefix(key)
                && let Some(len) = self.len_by_namespace.get_mut(prefix)
            {
                *len -= 1;
                if *len == 0 {
                    self.len_by_namespace.remove(prefix);
                }
            }
        }
        if leaf.key_hashes.is_empty() {
            branch.remove(leaf_at);
        }
        if branch.children.is_empty() {
            self.root.remove(branch_at);
        }
    }

    /// Rows whose key begins with `prefix` and is greater than `after`, in the order of keys.
    pub fn scan<'a>(
        &'a self,
        pages: &'a Pages,
        prefix: &'a [u8],
        after: Option<&'a [u8]>,
    ) -> impl Iterator<Item = Row<'a>> {
        let from = after.map_or(prefix, |after| after.max(prefix));
        self.root.children[self.root.index_of(from)..]
            .iter()
            .flat_map(move |subtree| subtree.scan(pages, prefix, from))
            .inspect(crate::shared::rows_read::count)
            .skip_while(move |row| after == Some(row.key))
            .take_while(move |row| row.key.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::rng::Rng;
    use crate::shared::entry::{Entry, Version};
    use crate::shared::record::RecordHasher;

    #[test]
    fn keys_agree_with_a_sorted_set_while_the_tree_grows_and_empties() {
        let (mut rng, hasher) = (Rng::from_number(1), RecordHasher::new("keys"));
        let (mut keys, mut pages, mut model) = (Keys::default(), Pages::default(), BTreeSet::new());
        let mut all: Vec<Vec<u8>> = (0..300).map(|n| format!("z/{n:07}").into_bytes()).collect();
        for _ in 0..1_200 {
            let prefix = ["a", "a\0\0\0\0\0", "session/", "session/of/user/"][rng.u64() as usize % 4];
            let rest = (0..rng.u64() % 9).map(|_| [0, b'a', 0xff][rng.u64() as usize % 3]);
            all.push(prefix.bytes().chain(rest).collect());
        }
        for key in &all {
            let (value, version) = (Arc::default(), Version::default());
            let entry = Entry { key: key[..].into(), value, version, tombstone: false, ttl_ms: None };
            pages.put(hasher.key_hash(key), 0, &entry);
        }
        for round in 0..4 {
            for step in 0..all.len() {
                let key = &all[if round == 0 { step } else { step * 7 % all.len() }];
                if round == 3 || (round > 0 && rng.u64().is_multiple_of(2)) {
                    keys.remove(key, hasher.key_hash(key), &pages);
                    model.remove(&key[..]);
                } else {
                    keys.defers = step % 300 > 100 && !model.contains(&key[..]);
                    keys.insert(key, hasher.key_hash(key), &pages);
                    model.insert(&key[..]);
                }
                let after = &all[rng.u64() as usize % all.len()][..];
                let expected = model.range(after..).copied().filter(|key| *key != after).take(12);
                assert!(keys.scan(&pages, b"", Some(after)).map(|row| row.key).take(12).eq(expected));
            }
            for prefix in [&b"a\0"[..], b"session/a", b"z/00001"] {
                let expected = model.iter().copied().filter(|key| key.starts_with(prefix));
                assert!(keys.scan(&pages, prefix, None).map(|row| row.key).eq(expected));
            }
            if round == 1 {
                keys.insert_deferred(&pages);
            }
            assert!(keys.scan(&pages, b"", None).map(|row| row.key).eq(model.iter().copied()));
            assert_eq!((keys.len, keys.root.children.len() > 8), (model.len(), round < 3));
        }
        assert!(keys.root.children.is_empty());
    }
}
