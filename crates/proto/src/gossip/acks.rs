//! Connects the engine to [`ReplicationAcks`](crate::replication::acks::ReplicationAcks), which tracks the members that
//! have confirmed receiving a given version of a key.

use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::replication::acks::{AckAction, Target};
use crate::shared::budget::Class;
use crate::shared::entry::{Entry, Version};
use crate::shared::member::MemberId;
use crate::shared::output::CallError;
use crate::shared::record::{Record, RumorId};
use crate::shared::replica::Known;
use crate::shared::wire::{Message, PolledKey};
use crate::time::Now;

/// An older write has passed or bypassed its collector.
const EXPEDITED_WRITE_AGE_MAX: Duration = Duration::from_secs(1);

impl Gossip {
    /// Starts waiting until `members` peers have `version` of `key` or a newer one. `version` defaults to the
    /// newest known version, which may be a delete. `u32::MAX` members means all live peers.
    ///
    /// Returns a waiter ID. `Event::Confirmed` with that ID follows within `timeout`.
    ///
    /// # Errors
    /// [`CallError`] if the key is invalid or unknown, there are too many waiters, or this member has left.
    pub fn spread(
        &mut self,
        now: Now,
        key: &[u8],
        version: Option<Version>,
        members: usize,
        timeout: Duration,
    ) -> Result<u64, CallError> {
        self.spread_under_lock(now, key, version, members, timeout, None)
    }

    /// As [`Gossip::spread`], for a write under the lock with the request number `lock`, if there is one. A quorum of
    /// the voters must then have the write too, because the next holder catches up with them (`S15`). The wait fails
    /// if the lock is lost before that.
    ///
    /// # Errors
    /// Those of [`Gossip::spread`].
    pub fn spread_under_lock(
        &mut self,
        now: Now,
        key: &[u8],
        version: Option<Version>,
        members: usize,
        timeout: Duration,
        lock: Option<u64>,
    ) -> Result<u64, CallError> {
        self.check_can_write()?;
        self.store.check_user_key(key)?;
        let newest = self.store.version_of(key);
        let requested = version.or(newest).ok_or(CallError::UnknownKey)?;
        let key_hash = self.member_table.hasher().key_hash(key);
        let target = Target {
            key: Arc::from(key),
            lock,
            asked: PolledKey {
                key_hash,
                version: requested,
                tag: self.rumor_id_of_version(key, requested).tag,
            },
        };
        let latest = newest.unwrap_or(requested).max(requested);
        self.expedite_write(now, key_hash);
        self.acks.set_term(self.locking.locks.term());
        self.acks.wait(now, target, members, age(now, latest), timeout, &self.member_table)
    }

    /// Sends a key's recent local write without a collector, because a paused collector would delay it (`T19`).
    fn expedite_write(&mut self, now: Now, key_hash: u64) {
        // The write may be in a batch already, so queue it again.
        if self.relay.awaits_collector()
            && let Some(entry) = self.store.entry_at(key_hash)
            && entry.version.is_written_by(self.member_table.my_id())
            && age(now, entry.version) < EXPEDITED_WRITE_AGE_MAX
        {
            let (id, record) = (self.member_table.hasher().entry_rumor(&entry), Record::Entry(entry));
            if self.relay.carries(&record) {
                self.relay.put_entry(now.mono, record, id);
            }
        }
        self.relay.expedite_writes();
    }

    /// The time needed to declare a member dead after its host vanishes, including a safety margin.
    pub fn detection_time(&self) -> Duration {
        self.detector.detection_time()
    }

    /// Names of some live members for which a waiter of [`Gossip::spread`] is still waiting.
    pub fn missing_acknowledgements(&self, waiter: u64) -> Vec<Arc<str>> {
        self.acks.missing(waiter, &self.member_table)
    }

    /// Cancels a waiter created by [`Gossip::spread`]. No event is emitted.
    pub fn cancel_spread(&mut self, waiter: u64) {
        self.acks.cancel(waiter);
    }

    fn rumor_id_of_version(&self, key: &[u8], version: Version) -> RumorId {
        let hasher = self.member_table.hasher();
        hasher.version(hasher.key_hash(key), key, version).rumor()
    }

    pub(super) fn acks_timeout(&mut self, now: Now) {
        let (store, hasher) = (&self.store, self.member_table.hasher());
        self.acks.set_term(self.locking.locks.term());
        let (me, is_behind) = (self.member_table.my_id(), self.health.clocks.is_behind());
        self.acks.handle_timeout(now, &self.member_table, &mut self.rng, |Target { key, asked, .. }| {
            // With a slow clock, a peer's version that outranks the awaited one can be the earlier write.
            let newest = store.version_of(key).filter(|newest| !is_behind || newest.is_written_by(me))?;
            let is_newer = store.ranking.compare(now.wall, newest, asked.version).is_gt();
            is_newer.then(|| hasher.version(asked.key_hash, key, newest).rumor())
        });
    }

    /// Whether `winner` may precede the write of `peer` that it outranks, because the peer's clock is too slow. That
    /// write is then lost rather than overwritten, and must not be acknowledged.
    fn may_precede_write_of(&self, peer: MemberId, winner: Version) -> bool {
        let clocks = &self.health.clocks;
        // All peers look slow to a member with a fast clock, but their writes are in order among themselves.
        let is_skewed = || !clocks.is_ahead_of_majority() || winner.is_written_by(self.member_table.my_id());
        clocks.is_peer_behind(peer) && !winner.is_written_by(peer) && is_skewed()
    }

    /// Whether the version `id`, for which `peer` polls, has lost to a write that may precede it.
    fn has_lost_to_skew(&self, peer: MemberId, id: RumorId) -> bool {
        self.health.clocks.is_peer_behind(peer)
            && matches!(self.store.known(id), Known::Replaced { newer }
                if self.store.versions_of(newer).any(|winner| self.may_precede_write_of(peer, winner)))
    }

    /// Acknowledges a newly stored entry to peers that asked about it before it arrived.
    pub(super) fn acknowledge_entry(&mut self, now: Now, entry: &Entry) {
        let compare = |asked| self.store.ranking.compare(now.wall, entry.version, asked);
        if self.acks.has_pending_polls() {
            let hash = self.member_table.hasher().entry(entry);
            for (to, polled) in self.acks.take_key_requesters(hash.key_hash, |asked| compare(asked).is_ge()) {
                if !self.may_precede_write_of(to, entry.version) {
                    self.post(to, Message::Seen(vec![polled]), Class::Entries);
                }
            }
            let id = hash.rumor();
            for to in self.acks.take_requesters(id) {
                let writer = self.writer_of(entry.version);
                self.leaving_entries.record_confirmed(to, writer, entry.version.stamp, &self.member_table);
                self.post(to, Message::Seen(vec![id]), Class::Entries);
            }
        }
    }

    pub(super) fn handle_poll(&mut self, now: Now, from: MemberId, ids: Vec<RumorId>) {
        self.member_table.index_rumors();
        if self.handle_offload_poll(from, &ids) {
            return;
        }
        self.report_departures(from);
        let (seen, missing): (Vec<RumorId>, Vec<RumorId>) =
            ids.into_iter().partition(|&id| self.knows_record(id, false) && !self.has_lost_to_skew(from, id));
        if self.rumors.waits_for_rounds() {
            // A caller waits for these entries, so request them before the next round (`R7`, `R9`).
            self.rumors.handle_ihave(now, from, &missing);
        }
        self.acks.record_query(now.mono, from, missing.into_iter());
        if !seen.is_empty() {
            self.post(from, Message::Seen(seen), Class::Entries);
        }
    }

    /// Handles POLL_KEYS, in which a peer asks whether this member has certain versions of keys. Versions
    /// that are stored or superseded are acknowledged now, and the others when they arrive.
    pub(super) fn handle_poll_keys(&mut self, now: Now, from: MemberId, keys: &[PolledKey]) {
        let (held, missing): (Vec<PolledKey>, Vec<PolledKey>) = keys.iter().partition(|key| {
            let stored = self.store.version_at(key.key_hash);
            !self.store.ranking.outranks(now.wall, Some(key.version), stored)
                && !stored.is_some_and(|winner| self.may_precede_write_of(from, winner))
        });
        self.acks.record_key_query(now.mono, from, &missing);
        let seen: Vec<RumorId> = held.iter().map(PolledKey::id).collect();
        if !seen.is_empty() {
            self.post(from, Message::Seen(seen), Class::Entries);
        }
    }

    pub(super) fn handle_seen(&mut self, now: Now, from: MemberId, ids: &[RumorId]) {
        self.rumors.handle_seen(ids);
        // A late acknowledgement from a member that is gone must not replace that of a live one.
        if self.member_table.is_live(from) {
            self.acks.handle_seen(from, ids, &self.member_table);
        }
        self.with_updates(now, |updates, cx| updates.handle_seen(cx, from, ids));
        self.leaving_entries.handle_seen(now.mono, from, ids);
    }

    pub(super) fn run_ack_action(&mut self, action: AckAction) {
        match action {
            AckAction::Emit(event) => self.emit(event),
            AckAction::Send { to, message } => self.post(to, message, Class::Entries),
        }
    }
}

/// Age of a version by this member's wall clock.
fn age(now: Now, version: Version) -> Duration {
    Duration::from_millis(now.wall.0.saturating_sub(version.stamp.wall().0))
}
