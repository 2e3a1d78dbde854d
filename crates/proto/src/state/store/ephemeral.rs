//! Tracks ephemeral values by writer, and hides those whose writer is not live
//! (docs/protocol/spreading.md#ephemeral-values).
//!
//! Visibility is not replicated. Each member hides the values of writers that it considers dead or left, and
//! shows them again if it was wrong. The values expire on all members at the same time, unless their writer
//! renews them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::lifecycle::{EntryMeta, tombstone_of};
use super::table::Row;
use super::{EXPIRED_PER_CALL_MAX, Store};
use crate::shared::entry::{Entry, Version, ephemeral_ttl_ms};
use crate::shared::member::MemberId;
use crate::shared::output::CallError;
use crate::time::{Mono, Now, Stamp};

/// The key hashes of one writer's ephemeral values.
#[derive(Default)]
struct WriterValues {
    is_live: bool,
    /// The values that watchers have been told about. Their keys are in the sorted key index.
    visible: BTreeSet<u64>,
    /// The values that watchers were never told about, or were told have expired.
    invisible: BTreeSet<u64>,
}

impl WriterValues {
    fn len(&self) -> usize {
        self.visible.len() + self.invisible.len()
    }

    /// Returns two sets: the values whose change of visibility watchers have yet to be told about, and the
    /// set to move each value to once they are told.
    fn unannounced_values(&mut self) -> (&mut BTreeSet<u64>, &mut BTreeSet<u64>) {
        if self.is_live {
            (&mut self.invisible, &mut self.visible)
        } else {
            (&mut self.visible, &mut self.invisible)
        }
    }
}

/// All unexpired ephemeral entries, by writer.
#[derive(Default)]
pub(super) struct EphemeralIndex {
    writers: BTreeMap<MemberId, WriterValues>,
    /// The writer of the next entry to be merged, and whether that writer is live.
    expected: Option<(MemberId, bool)>,
    /// The number of entries that reads already omit because their writer is not live, although watchers have
    /// not been notified yet.
    pub hidden: usize,
    /// Writers whose liveness has changed, and that still have entries to announce to watchers.
    to_announce: BTreeSet<MemberId>,
    me: MemberId,
    /// The ephemeral entries that this member wrote, as (expiry in wall-clock ms, key hash).
    own: BTreeSet<(u64, u64)>,
}

impl EphemeralIndex {
    pub fn len(&self) -> usize {
        self.writers.values().map(WriterValues::len).sum()
    }

    /// Whether reads return this entry: its writer is live, and it has been announced to watchers.
    pub fn shows(&self, writer: MemberId, key_hash: u64) -> bool {
        self.writers.get(&writer).is_some_and(|w| w.is_live && w.visible.contains(&key_hash))
    }

    /// Whether watchers believe that this entry has a value.
    pub fn is_visible(&self, writer: MemberId, key_hash: u64) -> bool {
        self.writers.get(&writer).is_some_and(|w| w.visible.contains(&key_hash))
    }

    /// The key hashes of the entries that `hidden` counts.
    pub fn hidden_keys(&self) -> impl Iterator<Item = u64> {
        let writers = self.to_announce.iter().filter_map(|id| self.writers.get(id));
        writers.filter(|of| !of.is_live).flat_map(|of| &of.visible).copied()
    }

    /// Whether any visibility changes still have to be announced to watchers.
    pub fn has_announcements(&self) -> bool {
        !self.to_announce.is_empty()
    }

    /// Adds an entry. Returns whether its writer is live, in which case the caller must notify watchers
    /// immediately.
    fn insert(&mut self, writer: MemberId, key_hash: u64, end: u64) -> bool {
        let is_live = self.expected.is_some_and(|expected| expected == (writer, true));
        let of = self.writers.entry(writer).or_insert(WriterValues { is_live, ..WriterValues::default() });
        if of.is_live {
            of.visible.insert(key_hash);
        } else {
            of.invisible.insert(key_hash);
        }
        if writer == self.me {
            self.own.insert((end, key_hash));
        }
        of.is_live
    }

    fn remove(&mut self, writer: MemberId, key_hash: u64, end: u64) {
        let Some(of) = self.writers.get_mut(&writer) else { return };
        let was_announced = of.visible.remove(&key_hash);
        self.hidden -= usize::from(was_announced && !of.is_live);
        of.invisible.remove(&key_hash);
        self.own.remove(&(end, key_hash));
        if of.len() == 0 {
            self.writers.remove(&writer);
            self.to_announce.remove(&writer);
        }
    }

    fn set_live(&mut self, writer: MemberId, is_live: bool) {
        let Some(of) = self.writers.get_mut(&writer).filter(|of| of.is_live != is_live) else { return };
        of.is_live = is_live;
        if is_live {
            self.hidden -= of.visible.len();
        } else {
            self.hidden += of.visible.len();
        }
        if of.unannounced_values().0.is_empty() {
            self.to_announce.remove(&writer);
        } else {
            self.to_announce.insert(writer);
        }
    }

    /// Takes up to `max` visibility changes to announce, as (key hash, is now visible).
    fn take_announcements(&mut self, max: usize) -> Vec<(u64, bool)> {
        let mut changes = Vec::new();
        while changes.len() < max
            && let Some(&id) = self.to_announce.first()
        {
            let Some(of) = self.writers.get_mut(&id) else {
                self.to_announce.remove(&id);
                continue;
            };
            let is_live = of.is_live;
            let (from, to) = of.unannounced_values();
            while changes.len() < max
                && let Some(key_hash) = from.pop_first()
            {
                to.insert(key_hash);
                self.hidden -= usize::from(!is_live);
                changes.push((key_hash, is_live));
            }
            if from.is_empty() {
                self.to_announce.remove(&id);
            }
        }
        changes
    }
}

impl Store {
    /// Tells the store whether the writer of the next merged entry is live, which decides whether an
    /// ephemeral value is visible. Must be called before each merge.
    pub fn expect_writer(&mut self, writer: MemberId, is_live: bool) {
        self.ephemerals.set_live(writer, is_live);
        self.ephemerals.expected = Some((writer, is_live));
    }

    /// Sets this member's ID, by which the store recognizes the ephemeral values that it must renew.
    pub fn set_own_id(&mut self, me: MemberId) {
        self.ephemerals.me = me;
        self.ephemerals.own.clear();
    }

    /// Sets a user's key to a value that is visible only while its writer is live.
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

    /// Hides the ephemeral values of writers that are not live, and shows those of live writers.
    /// [`Store::take_announcements`] then returns the changes for watchers.
    pub fn update_writers(&mut self, is_live: &dyn Fn(MemberId) -> bool) {
        let writers: Vec<MemberId> = self.ephemerals.writers.keys().copied().collect();
        writers.into_iter().for_each(|id| self.ephemerals.set_live(id, is_live(id)));
    }

    /// Returns up to about a thousand changes to ephemeral values that watchers must be told about. If a
    /// writer is live again, the changes are its entries. If a writer is gone, they are tombstones for its
    /// entries.
    pub fn take_announcements(&mut self) -> Vec<Arc<Entry>> {
        let changes = self.ephemerals.take_announcements(EXPIRED_PER_CALL_MAX);
        let mut visible = Vec::with_capacity(changes.len());
        for (key_hash, shows) in changes {
            let Some(entry) = self.pages.get(key_hash).map(|row| row.entry()) else { continue };
            if shows {
                self.keys.insert(&entry.key, key_hash, &self.pages);
                visible.push(entry);
            } else {
                self.keys.remove(&entry.key, key_hash, &self.pages);
                visible.push(tombstone_of(&entry));
            }
        }
        visible
    }

    /// Whether this entry's key is in the sorted key index.
    pub(super) fn is_in_key_index(&self, meta: EntryMeta, key_hash: u64) -> bool {
        let is_hidden = meta.is_ephemeral() && !self.ephemerals.is_visible(meta.version.writer, key_hash);
        !meta.tombstone && !is_hidden
    }

    /// Updates the index of ephemeral values when the entry `meta` replaces the stored entry `held`. Returns
    /// whether the key now belongs in the sorted key index.
    pub(super) fn track_ephemeral(
        &mut self,
        key_hash: u64,
        held: Option<EntryMeta>,
        meta: EntryMeta,
    ) -> bool {
        if let Some(held) = held.filter(|held| held.is_ephemeral())
            && let Some(end) = self.phase_end_ms(held)
        {
            self.ephemerals.remove(held.version.writer, key_hash, end);
        }
        match self.phase_end_ms(meta).filter(|_| meta.is_ephemeral()) {
            Some(end) => self.ephemerals.insert(meta.version.writer, key_hash, end),
            None => !meta.tombstone,
        }
    }

    /// Whether this row is an ephemeral value that reads must omit.
    pub(super) fn is_hidden(&self, row: &Row<'_>) -> bool {
        EntryMeta::of_row(row).is_ephemeral() && !self.ephemerals.shows(row.version.writer, row.key_hash)
    }

    /// Whether watchers believe that this row has a value. An expired value counts until watchers are
    /// notified of its expiry.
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

    /// When [`Store::renew_own_ephemerals`] is next due: halfway through the TTL of this member's oldest
    /// ephemeral entry.
    pub fn renewal_deadline(&self) -> Mono {
        let Some((end, _)) = self.ephemerals.own.first() else { return Mono::FAR };
        let due = end.saturating_sub(self.tombstone_lifetime_ms / 2);
        self.last_now.mono + Duration::from_millis(due.saturating_sub(self.last_now.wall.0))
    }

    /// Extends the TTL of up to `max` of this member's ephemeral entries that are halfway to expiry.
    ///
    /// A renewed entry gets the smallest timestamp after its old one, so it cannot overwrite any write made
    /// since the value was set.
    pub fn renew_own_ephemerals(&mut self, now: Now, max: usize) -> Vec<Arc<Entry>> {
        self.advance_to(now);
        let due = now.wall.0.saturating_add(self.tombstone_lifetime_ms / 2);
        let key_hashes = self.ephemerals.own.iter().take_while(|(end, _)| *end <= due).take(max);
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
            self.store_entry(&self.hasher.version(key_hash, &entry.key, version), &entry);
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
