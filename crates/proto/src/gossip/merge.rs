//! Merges the entries that peers send: admits each one, stores it, and handles the outcome.

use std::sync::Arc;

use super::Gossip;
use super::records::Source;
use crate::replication::rumors::HOP_REQUESTED;
use crate::replication::sync::{Arrived, MergeOutcome};
use crate::shared::entry::writer::Writer;
use crate::shared::entry::{Entry, EntryRef, Version, is_ephemeral_ttl};
use crate::shared::history::DiscardReason;
use crate::shared::member::{Liveness, MemberId};
use crate::shared::record::{EntryHash, Record, RumorId};
use crate::shared::wire::HOP_COLD;
use crate::state::store::{MergedEntry, PREFETCHED_ENTRIES, RefusedEntry, Replaced, Retention, is_discard};
use crate::time::Now;

/// An entry as a peer sent it.
#[derive(Clone, Copy)]
struct Received<'a> {
    from: MemberId,
    entry: &'a Arc<Entry>,
    rumor: RumorId,
    source: Source,
}

impl Gossip {
    /// Whether an entry only extends the TTL of an ephemeral value that this member has. A renewal keeps
    /// almost the original timestamp, so it looks old even if it was just written.
    fn is_ephemeral_renewal(&self, now: Now, entry: EntryRef<'_>) -> bool {
        !entry.tombstone
            && is_ephemeral_ttl(entry.ttl_ms)
            && self.store.get(now, entry.key).is_some_and(|held| {
                held.is_ephemeral()
                    && held.version.writer == entry.version.writer
                    && held.version.stamp.0.checked_add(1) == Some(entry.version.stamp.0)
            })
    }

    /// Whether an entry may resurrect a deleted value (`S7`): it is so old that its tombstone may have
    /// expired, and its sender may have missed the delete.
    pub(super) fn may_be_deleted(
        &self,
        now: Now,
        from: MemberId,
        entry: EntryRef<'_>,
        source: Source,
    ) -> bool {
        self.long_absence.is_old(now, entry.version.stamp)
            && !self.long_absence.accepts_old(now, from, source == Source::Page, &self.member_table)
            && !self.is_ephemeral_renewal(now, entry)
    }

    /// Merges the entries of a batch or page. Each is copied only for its own merge, so the allocator reuses
    /// the same few blocks. Returns whether the store had room for all of them.
    pub(super) fn merge_entries(
        &mut self,
        now: Now,
        from: MemberId,
        entries: &[EntryRef<'_>],
        source: Source,
    ) -> bool {
        let mut has_room = true;
        let mut hashes = Vec::with_capacity(PREFETCHED_ENTRIES);
        for entries in entries.chunks(PREFETCHED_ENTRIES) {
            hashes.extend(entries.iter().map(|entry| self.hasher().borrowed_entry(*entry)));
            hashes.iter().for_each(|hash| self.store.prefetch(hash.key_hash));
            for (entry, hash) in entries.iter().zip(hashes.drain(..)) {
                let entry = Arc::new(entry.to_entry());
                has_room &=
                    self.merge_entry(now, from, &entry, hash, source) || self.store.can_accept(&entry);
            }
        }
        has_room
    }

    /// Merges an entry; the higher version wins. Returns whether the entry was stored.
    pub(super) fn merge_entry(
        &mut self,
        now: Now,
        from: MemberId,
        entry: &Arc<Entry>,
        hash: EntryHash,
        source: Source,
    ) -> bool {
        let received = Received { from, entry, rumor: hash.rumor(), source };
        if source == Source::Rumor(HOP_REQUESTED) {
            self.rumors.handle_response(from, received.rumor);
        }
        if entry.value.len() > self.config.limits.value_bytes_max {
            self.holder_writes.pulls.handle_oversized(now.mono, hash.key_hash, Some(entry.version));
        } else {
            self.holder_writes.pulls.handle_entry(now.mono, hash.key_hash, entry.version);
        }
        if !self.admit_entry(now, received, &hash) {
            return false;
        }
        if entry.is_ephemeral() {
            self.expect_writer(entry.version.writer);
        }
        let merged = self.store.merge_hashed(now, entry, &hash);
        self.record_merged_entry(now, entry, &merged, source);
        let arrived = self.report_entry_to_replication(now, received, &merged);
        match merged {
            MergedEntry::Accepted { entry: stored, before } => {
                self.handle_accepted_entry(now, received, stored, before, arrived);
                return true;
            }
            MergedEntry::Outdated { newer } => self.handle_outdated_entry(now, received, newer, arrived),
            MergedEntry::Known => {}
            MergedEntry::Refused(why) => self.handle_refused_entry(now, received, why),
        }
        false
    }

    /// Whether an entry may reach the store. One that may have been deleted is dropped, and one that provably was
    /// deleted is answered with a new tombstone (`S7`).
    fn admit_entry(&mut self, now: Now, received: Received<'_>, hash: &EntryHash) -> bool {
        let Received { from, entry, rumor, source } = received;
        if self.may_be_deleted(now, from, entry.borrowed(), source) {
            self.record_arrived(now, rumor, MergeOutcome::Rejected);
            self.long_absence.exchange.record_gap(now.mono);
            self.traffic.dropped_records_refused += 1;
            return false;
        }
        if let Some(delete) = self.store.repeated_delete(now, hash.key_hash, entry) {
            self.record_arrived(now, rumor, MergeOutcome::Known);
            if self.merge_entry(now, from, &delete, self.hasher().entry(&delete), Source::Quiet) {
                self.spread_own(now, delete);
            }
            return false;
        }
        true
    }

    /// Reports the result of a merge to anti-entropy, the relay tree and the rumors.
    fn report_entry_to_replication(
        &mut self,
        now: Now,
        received: Received<'_>,
        merged: &MergedEntry,
    ) -> Arrived {
        let Received { from, entry, rumor, source } = received;
        let is_new = matches!(merged, MergedEntry::Accepted { .. });
        let outcome = match *merged {
            MergedEntry::Refused(RefusedEntry::Full) => MergeOutcome::StoreFull,
            MergedEntry::Refused(why) if why != RefusedEntry::Old => MergeOutcome::Rejected,
            _ => MergeOutcome::of(is_new),
        };
        let arrived = self.record_arrived(now, rumor, outcome);
        if arrived.wanted && matches!(source, Source::Repair(_)) {
            self.sync.uncount_streamed_record();
        }
        if outcome == MergeOutcome::StoreFull && (arrived.wanted || matches!(source, Source::Repair(_))) {
            self.pause_repair(now, from);
        }
        if let Source::Relay(span) = source
            && !matches!(merged, MergedEntry::Outdated { .. })
        {
            self.relay.handle_record(now.mono, Record::Entry(entry.clone()), rumor, span, is_new);
        }
        if matches!(merged, MergedEntry::Outdated { .. } | MergedEntry::Known)
            && matches!(source, Source::Rumor(_))
        {
            self.rumors.handle_known_record(from, rumor);
        }
        arrived
    }

    /// Announces and forwards a new entry. `stored` is a tombstone if the received entry had already expired.
    fn handle_accepted_entry(
        &mut self,
        now: Now,
        received: Received<'_>,
        stored: Arc<Entry>,
        before: Option<Replaced>,
        arrived: Arrived,
    ) {
        let Received { entry, rumor, source, .. } = received;
        self.long_absence.handle_accepted(stored.version.stamp);
        if let Some(before) = before {
            self.count_discard(now, before, entry.version);
        }
        let renewed = before.is_some_and(|b| b.live && b.renewed);
        if !renewed {
            self.emit_stored_entry(&stored, before.is_some_and(|b| b.live));
            self.count_missed_entry(now, received, arrived);
        }
        self.join.record_entry(stored.version.stamp);
        // Defaults and renewed ephemeral values have old stamps, but were not missed.
        if !stored.version.stamp.is_default() && !stored.is_ephemeral() {
            self.catch_up.record_entry(now.mono, stored.version.stamp.second());
        }
        self.acknowledge_entry(now, &stored);
        self.notify_offload_of_entry(now, &stored, rumor);
        // The tree spreads a relayed entry. Without a hop, an entry only ends the rumor of the version that it replaces.
        let hop = match source {
            Source::Relay(_) => None,
            _ => source.next_hop().or(arrived.hot.then_some(HOP_COLD)),
        };
        match hop {
            Some(hop) => {
                self.rumors.put_entry(now, stored, rumor, hop, false, &mut self.rng);
            }
            None => self.rumors.drop_entry(&stored.key),
        }
        if let Some(before) = before.filter(|b| Retention::of(b.version) > Retention::of(entry.version)) {
            self.inherit_retention(now, &entry.key, before.version);
        }
    }

    /// Counts a new entry for [`Event::PartitionHealed`](crate::Event::PartitionHealed), if this member had missed it.
    fn count_missed_entry(&mut self, now: Now, received: Received<'_>, arrived: Arrived) {
        let Version { writer, stamp } = received.entry.version;
        let is_repaired = arrived.wanted || matches!(received.source, Source::Repair(_));
        let is_writer_dead =
            self.member_table.dead() > 0 && self.member_table.liveness(writer) == Some(Liveness::Dead);
        self.health.heal.record_entry(now.mono, stamp, is_repaired || is_writer_dead);
    }

    /// Counts `before` for `health()` if `version` has discarded it, as opposed to overwriting it.
    fn count_discard(&mut self, now: Now, before: Replaced, version: Version) {
        if !is_discard(before.version, version) {
            return;
        }
        if !version.is_repeated() {
            self.discards.record(now.mono, DiscardReason::YoungHistory, 1);
        } else if before.live {
            self.discards.record_repeated_delete(now.mono);
            self.long_absence.merge.record_removal(now.mono);
        }
    }

    /// Handles an entry that has lost to the stored version `newer`.
    fn handle_outdated_entry(&mut self, now: Now, received: Received<'_>, newer: RumorId, arrived: Arrived) {
        let Received { from, entry, source, .. } = received;
        if arrived.wanted || matches!(source, Source::Repair(_)) {
            self.sync.handle_outdated(now, from, newer);
        }
        if Writer::of(entry.version).is_update() && self.store.version_of(&entry.key) < Some(entry.version) {
            self.remind_of_births(now, from);
        }
        self.inherit_retention(now, &entry.key, entry.version);
    }

    fn handle_refused_entry(&mut self, now: Now, received: Received<'_>, why: RefusedEntry) {
        let Received { from, entry, .. } = received;
        // Entries that are kept only briefly (`S10`) often expire while a member is paused or
        // partitioned. Their late arrival is normal, so it is not counted as a rejection.
        if why == RefusedEntry::Old && matches!(Writer::of(entry.version), Writer::Retained { .. }) {
            return;
        }
        self.traffic.dropped_records_refused += 1;
        let writer = self.writer_of(entry.version);
        if why == RefusedEntry::Full {
            self.record_rejected_write(now, writer);
        } else if entry.value.len() > self.config.limits.value_bytes_max {
            self.health.capacity.record_missing_entry(now);
        }
        self.log_rejected_entry(now, from, entry, why);
        if matches!(why, RefusedEntry::Full | RefusedEntry::Size) {
            self.with_updates(now, |updates, cx| updates.handle_rejected(cx.view(), entry, writer));
        }
    }
}
