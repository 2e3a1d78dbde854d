//! Merges member records, reports changes to the components and the user, and replicates them.

use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::replication::sync::members::MemberIndex;
use crate::replication::sync::{Arrived, Divergence, Found, MergeOutcome};
use crate::shared::budget::Class;
use crate::shared::entry::{Entry, Version};
use crate::shared::member::{Claim, Liveness, Member, MemberId};
use crate::shared::output::{Change, ChangeKind, Event};
use crate::shared::record::{Record, RumorId, Tree};
use crate::shared::replica::{Replica, Replicas};
use crate::shared::roster::{Merged, Roster};
use crate::shared::wire::{Compared, HOP_COLD, Message, Span};
use crate::state::store::Store;
use crate::time::{CLOCK_AHEAD_MAX, Now, Second, Stamp};

/// How a record arrived, which determines how it is forwarded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    /// By gossip, after this many hops. This member gossips the record on with the next hop count.
    Rumor(u8),
    /// Over a stream, because anti-entropy found a record too large for a datagram. The record is gossiped on
    /// like a rumor with this hop count.
    Repair(u8),
    /// Through the relay tree. This member must forward the record to the members in this range of the ring.
    Relay(Option<Span>),
    /// In a way that needs no forwarding: in a join handshake (HELLO without `spread`, or WELCOME), in a
    /// batch, or through anti-entropy.
    Quiet,
    /// In a page of the state download that this member requested. The record is not forwarded.
    Page,
}

impl Source {
    /// The hop count with which to gossip the record, or `None` if it is not gossiped.
    pub(super) fn next_hop(self) -> Option<u8> {
        match self {
            Source::Rumor(hop) | Source::Repair(hop) => Some(hop.saturating_add(1)),
            Source::Relay(_) | Source::Quiet | Source::Page => None,
        }
    }
}

/// Prepares a member record for sending. A dead member is sent as suspect, because only a liveness claim,
/// which names the accusers, may declare a member dead.
pub(super) fn with_dead_as_suspect(member: Member) -> Member {
    let liveness = if member.liveness == Liveness::Dead { Liveness::Suspect } else { member.liveness };
    Member { liveness, ..member }
}

/// The record with this ID, or the newer version that has replaced it.
pub(super) fn find_record(store: &Store, roster: &Roster, id: RumorId) -> Option<Record> {
    let member = || roster.find_rumor(id).map(with_dead_as_suspect).map(Record::Member);
    store.find(id).map(Record::Entry).or_else(member)
}

/// The entry that has probably replaced an unknown version. The change log keeps only the last two versions of a
/// key in each second.
pub(super) fn guess_successor(store: &Store, id: RumorId) -> Option<Record> {
    let entries = store.often_rewritten_in_bucket(id.bucket);
    // Each version has another tag, so busy keys that share a bucket take turns.
    let index = (id.tag as usize).checked_rem(entries.len())?;
    entries.into_iter().nth(index).map(Record::Entry)
}

/// The records that anti-entropy sends when a peer requests this ID.
pub(super) fn find_for_repair(
    store: &Store,
    roster: &Roster,
    index: &mut MemberIndex,
    id: RumorId,
) -> Vec<Found> {
    let is_held = store.versions_of(id).next().is_some();
    let wrap = if is_held { Found::Record } else { Found::Successor };
    let mut found: Vec<Found> = store.find_all(id).into_iter().map(Record::Entry).map(wrap).collect();
    if found.is_empty() || index.is_used {
        found.extend(index.find(roster, id));
    }
    if found.is_empty() {
        found.extend(
            store.often_rewritten_in_bucket(id.bucket).into_iter().map(Record::Entry).map(Found::Successor),
        );
    }
    found
}

/// Gives anti-entropy access to the Merkle trees of the member table and of the entries.
pub(super) struct MerkleTrees<'a> {
    pub(super) store: &'a mut Store,
    pub(super) roster: &'a Roster,
    pub(super) index: &'a mut MemberIndex,
}

impl Replicas for MerkleTrees<'_> {
    fn root(&mut self, now: Now, tree: Tree, settled: Second) -> Option<u32> {
        match tree {
            Tree::Members => Some(self.roster.root()),
            Tree::Entries => self.store.settled_root(now, settled),
        }
    }

    fn view(&mut self, now: Now, tree: Tree, settled: Second) -> Option<Box<dyn Replica + '_>> {
        match tree {
            Tree::Members => Some(Box::new(self.index.view(self.roster))),
            Tree::Entries => self.store.view(now, settled),
        }
    }
}

impl Gossip {
    /// Merges a record. Returns whether it changed anything.
    pub(super) fn handle_record(
        &mut self,
        now: Now,
        from: MemberId,
        record: &Record,
        source: Source,
    ) -> bool {
        match record {
            Record::Member(member) => {
                let is_new = self.merge_member(now, member, source);
                if !is_new && matches!(source, Source::Rumor(_)) {
                    let id = self.roster.hasher().member_rumor(&member.profile);
                    self.rumors.handle_known_record(from, id);
                }
                if source == Source::Quiet {
                    self.send_successor(from, member);
                }
                is_new
            }
            Record::Entry(entry) => self.merge_entry(now, from, entry, self.hasher().entry(entry), source),
        }
    }

    /// Tells a peer that still lists the process `old` that a newer process took its name and has since died
    /// or left (`S6`). Anti-entropy compares only live members, so the peer would never learn this otherwise.
    fn send_successor(&mut self, to: MemberId, old: &Member) {
        let newer = self.roster.by_name(old.name()).filter(|known| {
            let is_newer = (known.profile.generation, known.id()) > (old.profile.generation, old.id());
            is_newer && !known.liveness.is_live()
        });
        if let Some(newer) = newer {
            self.post(to, Message::member(HOP_COLD, with_dead_as_suspect(newer)), Class::Members);
        }
    }

    /// Reports a record's arrival to the components, so that they stop requesting it. Returns whether
    /// anti-entropy had requested it (`S5`).
    pub(super) fn record_arrived(&mut self, now: Now, id: RumorId, outcome: MergeOutcome) -> Arrived {
        let is_new = outcome == MergeOutcome::Stored;
        self.rumors.handle_arrived(id);
        self.transfer.handle_arrived(now, id, &self.roster);
        self.rumor_counts.records_new += u64::from(is_new);
        self.rumor_counts.records_known += u64::from(!is_new);
        self.sync.handle_arrived(now, id, outcome)
    }

    /// Merges a member record. Returns whether it changed the member table.
    pub(super) fn merge_member(&mut self, now: Now, record: &Member, source: Source) -> bool {
        // Treat a record that says "suspect" as alive. A suspicion needs accusers, and member records do not
        // name any.
        let mut record = record.clone();
        if record.liveness == Liveness::Suspect {
            record.liveness = Liveness::Alive;
        }
        let id = record.id();
        let rumor = self.roster.hasher().member_rumor(&record.profile);
        let previous = self.roster.by_name(record.name());
        let merged = self.roster.merge(now, &record);
        let (is_new, spread) = match &merged {
            Merged::New => {
                self.handle_liveness_change(now, id, None);
                (true, true)
            }
            Merged::Replaced { old, was } => {
                if record.profile.has_storage() {
                    self.staleness.handle_restart(*old, was.is_live(), id);
                }
                self.remove_member_state(now, *old);
                // The restart has overtaken failure detection, which will never report the old process.
                if let Some(previous) = previous.filter(|_| was.is_live()) {
                    self.detector_counts.deaths += 1;
                    self.emit(Event::MemberDied(Member { liveness: Liveness::Dead, ..previous }));
                }
                self.handle_liveness_change(now, id, None);
                (true, true)
            }
            Merged::Updated { profile, live } => {
                if let Some(was) = live {
                    self.handle_liveness_change(now, id, Some(*was));
                }
                if *profile {
                    self.update_locks_member(now, id);
                    self.detector.handle_member(now, id, &self.roster, &mut self.rng);
                    // The record can arrive after a leave or a death. A revival then reports the new profile.
                    if let Some(member) = self.roster.get(id).filter(|member| member.liveness.is_live()) {
                        self.emit(Event::MemberUpdated(member));
                    }
                }
                (true, *profile)
            }
            Merged::Unchanged | Merged::Stale => (false, false),
            Merged::MyName => {
                self.join.handle_name_rival(now, &record, &self.roster);
                (false, false)
            }
            Merged::Refused(_) => {
                self.traffic.dropped_records_refused += 1;
                (false, false)
            }
        };
        self.record_arrived(now, rumor, MergeOutcome::of(is_new));
        if is_new {
            // Stop gossiping the superseded record.
            self.rumors.drop_member(record.name(), rumor);
        }
        if let Source::Relay(span) = source
            && merged != Merged::Stale
        {
            self.relay.handle_record(now.mono, Record::Member(record), rumor, span, is_new && spread);
        }
        let hop = match source {
            // If only the member's liveness or incarnation changed, gossip it as a claim too, for members
            // that the relay tree misses. Announcing the record's ID would not work, because the ID does not
            // cover the incarnation.
            Source::Relay(_) if !spread => Some(0),
            _ => source.next_hop(),
        };
        if let (true, Some(hop), Some(member)) = (is_new, hop, self.roster.get(id)) {
            if spread {
                self.rumors.put_member(now, member, rumor, hop, false, &mut self.rng);
            } else {
                let claim = Claim::plain(id, member.incarnation, member.liveness);
                self.rumors.put_claim(now, claim, &mut self.rng);
            }
        }
        is_new
    }

    /// Removes all state for a member ID, after the instance was replaced or the member was forgotten.
    pub(super) fn remove_member_state(&mut self, now: Now, old: MemberId) {
        self.detector.handle_member(now, old, &self.roster, &mut self.rng);
        self.forget(now, old);
        self.staleness.handle_forgotten(old);
        self.record_writer_gone(now, old);
        self.rumors.drop_claim(old);
        self.health.heal.forget(old);
        self.relay.forget(old);
        self.with_forming(now, |forming, cx| forming.handle_replaced(cx, old));
        self.observed_addresses.forget(old);
    }

    /// Notifies watchers of a change to a user key. `had_value` is whether they knew a previous value.
    pub(super) fn emit_change(&mut self, entry: &Arc<Entry>, had_value: bool) {
        let kind = match (entry.tombstone, entry.ttl_ms.is_some()) {
            (false, _) => ChangeKind::Set,
            (true, true) => ChangeKind::Expire,
            (true, false) => ChangeKind::Delete,
        };
        if kind != ChangeKind::Set && !had_value {
            return;
        }
        if !self.is_watched {
            self.changes += 1;
            return;
        }
        let origin = self.origin_of(entry.version);
        self.changes += 1;
        self.emit(Event::StateChanged(Change { number: self.changes, kind, entry: entry.clone(), origin }));
    }

    /// Turns [`Event::StateChanged`] on or off. It is on by default; a host without watchers can turn it off
    /// to save work.
    pub fn set_watched(&mut self, is_watched: bool) {
        self.is_watched = is_watched;
    }

    /// The sequence number of the latest [`Change`], whether or not it was emitted.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Notifies watchers of expired entries, and of ephemeral values whose writers have gone or returned.
    pub(super) fn handle_expired_entries(&mut self, now: Now) {
        let expired = self.store.handle_timeout(now);
        if self.store.take_revived_ephemerals() {
            self.update_live_writers();
        }
        for entry in expired.into_iter().chain(self.store.take_announcements()) {
            // Skip an outdated notification: the key has changed since, and watchers already know that.
            if entry.tombstone == self.store.has_value(now, &entry.key) {
                continue;
            }
            self.emit_change(&entry, true);
        }
    }

    /// Starts replicating an entry that this member wrote. Returns true if the replication queue is so long
    /// that the entry may not be sent, and reach peers only through anti-entropy.
    pub(super) fn spread_own(&mut self, now: Now, entry: Arc<Entry>) -> bool {
        let id = self.store.rumor_of(&entry);
        self.extend_leave(now);
        self.notify_handover_of_entry(now, &entry, id);
        let record = Record::Entry(entry.clone());
        if self.relay.carries(&record) || self.relay.should_batch_large_entry(now.mono, &record, &self.roster)
        {
            self.rumors.drop_entry(&entry.key);
            // Without peers, there is no need to queue the entry. A leaving member does not count itself as
            // live, so a count of 1 then means one peer.
            if self.roster.live_count() <= 1 && !self.leave.has_begun() && self.own_records_from() <= now.mono
            {
                self.relay.put_unsent(now.mono, id);
                return false;
            }
            let is_queued = self.relay.put_entry(now.mono, record, id);
            self.relay.make_full_batches(now.mono, &self.roster);
            return !is_queued || self.relay.is_batch_queue_nearly_full();
        }
        !self.rumors.put_entry(now, entry, id, 0, true, &mut self.rng)
            || self.transfer.is_backlogged(now.mono)
    }

    /// Replicates a member record to the cluster: either this member's own (`own`), or that of a member it
    /// has just admitted.
    pub(super) fn replicate_member_record(&mut self, now: Now, member: Member, id: RumorId, own: bool) {
        let record = Record::Member(member.clone());
        match self.relay.carries(&record) {
            true if own => self.relay.put_own_member(now.mono, record, id),
            true => self.relay.put_joining_member(now.mono, record, id),
            false => self.rumors.put_member(now, member, id, 0, own, &mut self.rng),
        }
    }

    /// Replicates this member's own record after a change.
    pub(super) fn replicate_own_record(&mut self, now: Now) {
        let me = self.roster.me();
        let id = self.roster.hasher().member_rumor(&me.profile);
        self.replicate_member_record(now, me, id, true);
    }

    /// The age, in seconds before a heartbeat's `clock`, of the state snapshot that the heartbeat offers for
    /// comparison. If a peer has pushed `clock` ahead of the local wall clock, the difference is added,
    /// because this member has no snapshot of a time in its future.
    pub(super) fn settle_secs(&self, now: Now, to: MemberId, clock: Stamp) -> u8 {
        let ahead = clock.second().0.saturating_sub(now.wall.second().0);
        let ahead = ahead.min(CLOCK_AHEAD_MAX.as_secs() as u32) as u8;
        self.join.settle_secs(now, to).saturating_add(ahead)
    }

    /// Whether this member has this version of a record or a newer one. `large` is whether the record is too
    /// large for a datagram.
    pub(super) fn knows_record(&self, id: RumorId, large: bool) -> bool {
        // Member records are never large, so a member record with the same ID would only be a collision.
        if large {
            self.store.knows_large_entry(id)
        } else {
            self.store.knows(id) || self.roster.find_rumor(id).is_some()
        }
    }

    /// The newest known version of a key, even if the key has no value.
    pub fn version_of(&self, key: &[u8]) -> Option<Version> {
        self.store.version_of(key)
    }

    /// Peers that have differed from this member for at least a minute despite complete repairs (`S8`). Each
    /// item has the peer's name, the tree that differs, and the duration.
    pub fn divergences(&self, now: Now) -> Vec<(Arc<str>, Tree, Duration)> {
        let named = |divergence: Divergence| {
            Some((self.name_of(divergence.peer)?, divergence.tree, divergence.lasting))
        };
        self.sync.divergences(now).into_iter().filter_map(named).collect()
    }

    /// The replication lag: how long this member's entries have differed from those of most peers without a
    /// complete repair (`S11`).
    pub fn behind(&self, now: Now) -> Duration {
        self.sync.lag.behind(now.mono)
    }

    /// Records the result of comparing entries with `peer`, whether or not an anti-entropy session follows.
    pub(super) fn update_replication_lag(&mut self, now: Now, peer: MemberId, entries: Compared) {
        match entries {
            Compared::Equal => self.sync.lag.record_match(now.mono, peer),
            Compared::Differ | Compared::Far => self.sync.lag.record_difference(now.mono, peer),
            Compared::Not => self.sync.lag.forget(peer),
        }
    }

    pub(super) fn sync_timeout(&mut self, now: Now) {
        self.sync.set_rtt(self.detector.rtt_max_recent());
        self.sync.set_skips_missing(self.skips_missing(now));
        let mut trees = MerkleTrees { store: &mut self.store, roster: &self.roster, index: &mut self.index };
        self.sync.handle_timeout(now, &mut trees, &mut self.rng);
    }
}
