//! Ephemeral values live as long as their writer (docs/protocol/ephemeral.md). This module knows their writers, and which values are
//! hidden because their writer is away.
//!
//! None of this is replicated. A member hides the values of a writer that it believes dead or gone, and shows them again if it was wrong.
//! Their lifetime ends on all members at the same time, unless their writer prolongs it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::life::{EntryMeta, tombstone_of};
use super::pages::Row;
use super::{ENDED_PER_CALL_MAX, Store};
use crate::entry::{Entry, Version, ephemeral_ttl_ms};
use crate::member::MemberId;
use crate::output::CallError;
use crate::time::{Mono, Now, Stamp};

/// The key hashes of one writer's ephemeral values.
#[derive(Default)]
struct Writer {
    living: bool,
    /// The values that watchers know of. Their keys are in the sorted list of keys.
    visible: BTreeSet<u64>,
    /// The values of which watchers were not told, or were told that they ended.
    invisible: BTreeSet<u64>,
}

impl Writer {
    fn len(&self) -> usize {
        self.visible.len() + self.invisible.len()
    }

    /// The values that have appeared or ended because the writer came or went, and of which watchers must still be told; then the set in
    /// which they belong once watchers know.
    fn unannounced(&mut self) -> (&mut BTreeSet<u64>, &mut BTreeSet<u64>) {
        if self.living {
            (&mut self.invisible, &mut self.visible)
        } else {
            (&mut self.visible, &mut self.invisible)
        }
    }
}

/// All ephemeral entries that have not ended, by writer.
#[derive(Default)]
pub(super) struct Ephemerals {
    writers: BTreeMap<MemberId, Writer>,
    /// The writer of the entry that is merged next, and whether it is living.
    expected: Option<(MemberId, bool)>,
    /// How many entries have a writer that is away, and watchers were not told yet that they ended.
    pub hidden: usize,
    /// Writers that have come or gone, and watchers must still be told so for some of their entries.
    to_announce: BTreeSet<MemberId>,
    me: MemberId,
    /// The entries that this member wrote: when each ends, in wall-clock milliseconds, and its key hash.
    own: BTreeSet<(u64, u64)>,
}

impl Ephemerals {
    pub fn len(&self) -> usize {
        self.writers.values().map(Writer::len).sum()
    }

    /// Whether readers see this entry: its writer is living, and watchers were told of it.
    pub fn shows(&self, writer: MemberId, key_hash: u64) -> bool {
        self.writers.get(&writer).is_some_and(|w| w.living && w.visible.contains(&key_hash))
    }

    /// Whether watchers believe that this entry has a value.
    pub fn is_visible(&self, writer: MemberId, key_hash: u64) -> bool {
        self.writers.get(&writer).is_some_and(|w| w.visible.contains(&key_hash))
    }

    /// Whether watchers must be told that entries have appeared or ended.
    pub fn has_announcements(&self) -> bool {
        !self.to_announce.is_empty()
    }

    /// Adds an entry. Returns whether its writer is living; then the caller tells watchers of it at once.
    fn insert(&mut self, writer: MemberId, key_hash: u64, end: u64) -> bool {
        let living = self.expected.is_some_and(|expected| expected == (writer, true));
        let of = self.writers.entry(writer).or_insert(Writer { living, ..Writer::default() });
        if of.living {
            of.visible.insert(key_hash);
        } else {
            of.invisible.insert(key_hash);
        }
        if writer == self.me {
            self.own.insert((end, key_hash));
        }
        of.living
    }

    fn remove(&mut self, writer: MemberId, key_hash: u64, end: u64) {
        let Some(of) = self.writers.get_mut(&writer) else { return };
        let was_told = of.visible.remove(&key_hash);
        self.hidden -= usize::from(was_told && !of.living);
        of.invisible.remove(&key_hash);
        self.own.remove(&(end, key_hash));
        if of.len() == 0 {
            self.writers.remove(&writer);
            self.to_announce.remove(&writer);
        }
    }

    fn set_living(&mut self, writer: MemberId, living: bool) {
        let Some(of) = self.writers.get_mut(&writer).filter(|of| of.living != living) else { return };
        of.living = living;
        if living {
            self.hidden -= of.visible.len();
        } else {
            self.hidden += of.visible.len();
        }
        if of.unannounced().0.is_empty() {
            self.to_announce.remove(&writer);
        } else {
            self.to_announce.insert(writer);
        }
    }

    /// Takes up to `most` entries of which watchers are to be told now: the key hash of each, and whether it appeared (true) or ended.
    fn take_announcements(&mut self, most: usize) -> Vec<(u64, bool)> {
        let mut turned = Vec::new();
        while turned.len() < most
            && let Some(&id) = self.to_announce.first()
        {
            let Some(of) = self.writers.get_mut(&id) else {
                self.to_announce.remove(&id);
                continue;
            };
            let living = of.living;
            let (from, to) = of.unannounced();
            while turned.len() < most
                && let Some(key_hash) = from.pop_first()
            {
                to.insert(key_hash);
                self.hidden -= usize::from(!living);
                turned.push((key_hash, living));
            }
            if from.is_empty() {
                self.to_announce.remove(&id);
            }
        }
        turned
    }

    /// Forgets all entries, but not which writers are living. Returns for each writer the key hashes of the values that watchers know of.
    pub fn clear(&mut self) -> BTreeMap<MemberId, BTreeSet<u64>> {
        let visible = self.writers.iter_mut().map(|(&id, of)| {
            of.invisible.clear();
            (id, std::mem::take(&mut of.visible))
        });
        let visible = visible.collect();
        self.hidden = 0;
        self.own.clear();
        self.to_announce.clear();
        visible
    }
}

impl Store {
    /// Tells the store whether the writer of the next entry to be merged is living. To be called before each merge.
    pub fn expect_writer(&mut self, writer: MemberId, is_living: bool) {
        self.ephemerals.set_living(writer, is_living);
        self.ephemerals.expected = Some((writer, is_living));
    }

    /// Sets the id under which this member writes from now on.
    pub fn set_own_id(&mut self, me: MemberId) {
        self.ephemerals.me = me;
        self.ephemerals.own.clear();
    }

    /// Writes a user's key with a value that lives as long as its writer.
    ///
    /// # Errors
    /// As [`Store::set`].
    pub fn set_ephemeral(
        &mut self,
        now: Now,
        key: &[u8],
        value: Arc<[u8]>,
        writer: MemberId,
    ) -> Result<Arc<Entry>, CallError> {
        self.check_write(key, &value)?;
        let version = Version { stamp: self.clock.issue(now.wall), writer };
        let ttl_ms = Some(ephemeral_ttl_ms(self.tombstone_lifetime_ms));
        self.write(now, Entry { key: key.into(), value, version, tombstone: false, ttl_ms })
    }

    /// Hides the values of writers that are no longer living, and shows those of writers that are living again. `is_living` says which
    /// members are living. [`Store::take_announcements`] then has what watchers are to be told.
    pub fn update_writers(&mut self, is_living: &dyn Fn(MemberId) -> bool) {
        let writers: Vec<MemberId> = self.ephemerals.writers.keys().copied().collect();
        writers.into_iter().for_each(|id| self.ephemerals.set_living(id, is_living(id)));
    }

    /// What watchers are to be told because writers have come or gone: entries that have a value again, and tombstones for those that
    /// ended with their writer. At most about a thousand at a time.
    pub fn take_announcements(&mut self) -> Vec<Arc<Entry>> {
        let turned = self.ephemerals.take_announcements(ENDED_PER_CALL_MAX);
        let mut visible = Vec::with_capacity(turned.len());
        for (key_hash, shows) in turned {
            let Some(entry) = self.pages.get(key_hash).map(|row| row.entry()) else { continue };
            if shows {
                self.keys.insert(&entry.key, key_hash, &self.pages);
                visible.push(entry);
            } else {
                self.keys.remove(&entry.key, key_hash);
                visible.push(tombstone_of(&entry));
            }
        }
        visible
    }

    /// Whether this entry's key is in the sorted list of keys.
    pub(super) fn is_listed(&self, meta: EntryMeta, key_hash: u64) -> bool {
        let is_hidden = meta.is_ephemeral() && !self.ephemerals.is_visible(meta.version.writer, key_hash);
        !meta.tombstone && !is_hidden
    }

    /// Updates the table of ephemeral entries when an entry replaces another one. Returns whether the new entry's key belongs in the
    /// sorted list of keys.
    pub(super) fn track_ephemeral(
        &mut self,
        key_hash: u64,
        held: Option<EntryMeta>,
        meta: EntryMeta,
    ) -> bool {
        if let Some(held) = held.filter(|held| held.is_ephemeral())
            && let Some(end) = self.end_ms(held)
        {
            self.ephemerals.remove(held.version.writer, key_hash, end);
        }
        match self.end_ms(meta).filter(|_| meta.is_ephemeral()) {
            Some(end) => self.ephemerals.insert(meta.version.writer, key_hash, end),
            None => !meta.tombstone,
        }
    }

    /// Whether this row is hidden because its writer is away.
    pub(super) fn is_hidden(&self, row: &Row<'_>) -> bool {
        EntryMeta::of_row(row).is_ephemeral() && !self.ephemerals.shows(row.version.writer, row.key_hash)
    }

    /// Whether watchers believe that this row has a value. After its lifetime they still do until they are told that it has ended.
    pub(super) fn is_visible(&self, row: &Row<'_>) -> bool {
        if EntryMeta::of_row(row).is_ephemeral() {
            return self.ephemerals.is_visible(row.version.writer, row.key_hash);
        }
        !row.tombstone
    }

    /// Whether this key has a value.
    pub fn has_value(&self, now: Now, key: &[u8]) -> bool {
        self.live_row(now, key).is_some()
    }

    /// Whether watchers believe that this key has a value.
    pub fn is_known_to_watchers(&self, key: &[u8]) -> bool {
        self.row_of(key).is_some_and(|row| self.is_visible(&row))
    }

    /// When [`Store::renew`] is due: an ephemeral entry of this member has then used up half of its lifetime.
    pub fn renewal_deadline(&self) -> Mono {
        let Some((end, _)) = self.ephemerals.own.first() else { return Mono::FAR };
        let due = end.saturating_sub(self.tombstone_lifetime_ms / 2);
        self.last_now.mono + Duration::from_millis(due.saturating_sub(self.last_now.wall.0))
    }

    /// Prolongs up to `most` ephemeral entries of this member that have used up half of their lifetime. Each gets the next version after
    /// its own, so that it loses against any other write made since it was set.
    pub fn renew(&mut self, now: Now, most: usize) -> Vec<Arc<Entry>> {
        self.advance_to(now);
        let due = now.wall.0.saturating_add(self.tombstone_lifetime_ms / 2);
        let key_hashes = self.ephemerals.own.iter().take_while(|(end, _)| *end <= due).take(most);
        let key_hashes: Vec<u64> = key_hashes.map(|(_, key_hash)| *key_hash).collect();
        let mut renewed = Vec::with_capacity(key_hashes.len());
        for key_hash in key_hashes {
            let Some(entry) = self.pages.get(key_hash).map(|row| row.entry()) else { continue };
            let Version { stamp, writer } = entry.version;
            let version = Version { stamp: Stamp(stamp.0.saturating_add(1)), writer };
            let age = now.wall.0.saturating_sub(version.stamp.wall().0);
            let ttl_ms = Some(ephemeral_ttl_ms(age.saturating_add(self.tombstone_lifetime_ms)));
            let entry = Arc::new(Entry { version, ttl_ms, ..(*entry).clone() });
            self.expect_writer(writer, true);
            self.accept(&self.hasher.version(key_hash, &entry.key, version), &entry);
            renewed.push(entry);
        }
        renewed
    }

    /// All ephemeral entries of this writer.
    pub fn ephemerals_of(&self, writer: MemberId) -> Vec<Arc<Entry>> {
        let of = self.ephemerals.writers.get(&writer);
        let key_hashes = of.into_iter().flat_map(|of| of.visible.iter().chain(&of.invisible));
        key_hashes.filter_map(|key_hash| self.pages.get(*key_hash)).map(|row| row.entry()).collect()
    }
}
