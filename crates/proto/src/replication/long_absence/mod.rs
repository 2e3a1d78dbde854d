//! Detects that two members were apart for so long that one may have missed deletes (`S7`).
//!
//! Entries older than half of the tombstone lifetime are *old*, and replicate only between recently synchronized
//! members. Other pairs first exchange a [`HistorySummary`]. After a conflict they merge, and repeat their deletes.
//!
//! This module tracks when each peer was *last synchronized*: the time up to which this member has all of
//! that peer's entries. Peers that stayed live also synchronize with each other, so they share one timestamp
//! (`last_match`). Only new, departed and returned peers are tracked individually.

mod exchange;
mod last_rows;
mod merge;
mod summary;
mod takeover;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::summary::conflict;
use self::takeover::Takeover;
use crate::shared::config::Config;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Message;
use crate::tables::{make_room, remove_and_shrink};
use crate::time::{Mono, Now, Second, Stamp, Wall};

pub use self::exchange::CoverageExchange;
pub use self::last_rows::LastRows;
pub use self::merge::{Merge, UnverifiedValues};
pub use self::summary::{HistorySummary, Reconciliation};

/// Maximum number of entries in each of the maps `pending_requests`, `postponed` and `cleared`. A full
/// `pending_requests` defers new requests; the other two evict their oldest entry.
const PENDING_HISTORIES_MAX: usize = 16;
/// Delay before an unanswered request to compare histories is resent.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// While this member is copying one peer's state, requests from other peers to compare histories wait for at
/// most this long.
const POSTPONE_TIMEOUT: Duration = Duration::from_secs(5);
/// Requests and responses are both HISTORY messages. The first one that arrives from a peer within this time
/// of sending it one counts as the response, and is not answered.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of peers in `histories_sent`. While that map is full, requests to compare histories are not
/// answered.
const HISTORIES_SENT_MAX: usize = 256;
/// After they have compared their histories, two members may exchange old entries for this long. To continue
/// beyond that, their entries must have matched.
const OLD_EXCHANGE_PERMIT_TTL: Duration = Duration::from_secs(60);
/// Maximum number of peers that have their own last synchronized time. Beyond this, the least recently
/// synchronized peer is evicted.
const INDIVIDUAL_SYNC_TIMES_MAX: usize = 16_384;
/// Maximum size of a HISTORY message without its table of peers.
const HEADER_BYTES: usize = 5 + 3 * 12;
/// Size of one peer's row in a HISTORY message.
const ROW_BYTES: usize = 12;

/// A request to compare histories (HISTORY) that is awaiting its response.
struct SentHistory {
    sent_at: Mono,
    summary: HistorySummary,
}

/// Tracks when each peer was last synchronized, and decides which peers may exchange old entries with this
/// member.
pub struct LongAbsence {
    enabled: bool,
    /// The age at which an entry counts as old: half of the tombstone lifetime.
    old_secs: u32,
    /// How long two members count as synchronized after their entries matched: an eighth of the tombstone
    /// lifetime.
    synced_secs: u32,
    /// Maximum time from a member going silent to its being declared dead.
    silence_secs: u32,
    /// Maximum number of peers listed in a HISTORY message, so that it fits in a frame.
    history_rows_max: usize,
    /// When this member was last synchronized with any peer.
    last_match: Second,
    /// Timestamp of the oldest entry that this member has or may have had.
    began: Second,
    /// Start time of this member, or of the member whose state it copied.
    up: Second,
    /// When this member started, or began to copy the state.
    own_history_since: Second,
    /// The last synchronized time of each peer that `last_match` does not cover, because the peer is gone or
    /// its entries have not matched since it returned.
    separated: BTreeMap<MemberId, Second>,
    /// Live peers that have never been synchronized with this member.
    never_synced: BTreeSet<MemberId>,
    /// For each restarted peer that has not matched yet, its previous process and that process's last synchronized
    /// time. The peer may have crashed before it saved that match, and so know no other common process.
    predecessors: BTreeMap<MemberId, (MemberId, Second)>,
    /// Unanswered requests to compare histories, by recipient.
    pending_requests: BTreeMap<MemberId, SentHistory>,
    /// Requests to compare histories that must wait until this member has finished copying a peer's state.
    /// Maps the sender to the arrival time and the sender's history.
    postponed: BTreeMap<MemberId, (Mono, HistorySummary)>,
    /// Peers whose history was compared with this member's, so that old entries may be exchanged. Maps
    /// each peer to the expiry of that permission and to the peer's history.
    cleared: BTreeMap<MemberId, (Mono, HistorySummary)>,
    /// When the last HISTORY message was sent to each peer, for telling responses from requests.
    histories_sent: BTreeMap<MemberId, Mono>,
    takeover: Takeover,
    pub exchange: CoverageExchange,
    pub last_rows: LastRows,
    pub merge: Merge,
    /// Whether this member's directory was unused for so long that it may have missed deletes.
    pub was_down_long: bool,
}

impl LongAbsence {
    /// Creates the state for a member with an empty store.
    pub fn new(config: &Config, now: Now) -> LongAbsence {
        let secs = |d: Duration| u32::try_from(d.as_secs()).unwrap_or(u32::MAX);
        let detector = &config.detector;
        let table_bytes = config.frame_bytes_max().min(1 << 20).saturating_sub(1_024 + HEADER_BYTES);
        let start = now.wall.second();
        LongAbsence {
            enabled: config.anti_entropy.long_absence_check,
            old_secs: secs(config.tombstone_lifetime) / 2,
            synced_secs: secs(config.tombstone_lifetime) / 8,
            silence_secs: secs(detector.patience * 2 + detector.beat_period * 2),
            history_rows_max: table_bytes / ROW_BYTES,
            last_match: start,
            began: start,
            up: start,
            own_history_since: start,
            separated: BTreeMap::new(),
            never_synced: BTreeSet::new(),
            predecessors: BTreeMap::new(),
            pending_requests: BTreeMap::new(),
            postponed: BTreeMap::new(),
            cleared: BTreeMap::new(),
            histories_sent: BTreeMap::new(),
            takeover: Takeover::new(start.plus(secs(config.tombstone_lifetime) / 4)),
            exchange: CoverageExchange::new(config.tombstone_lifetime, now.mono),
            last_rows: LastRows::default(),
            merge: Merge::default(),
            was_down_long: false,
        }
    }

    /// Whether an entry with this timestamp is older than half of the tombstone lifetime. Only recently
    /// synchronized members may exchange such an entry.
    pub fn is_old(&self, now: Now, stamp: Stamp) -> bool {
        self.enabled && !stamp.is_default() && stamp.second() <= now.wall.second().minus(self.old_secs)
    }

    /// The newest timestamp for which [`LongAbsence::is_old`] is true.
    pub fn newest_old_stamp(&self, now: Now) -> Stamp {
        let next = now.wall.second().minus(self.old_secs).plus(1);
        Stamp(Stamp::at(Wall(u64::from(next.0) * 1_000)).0.saturating_sub(1))
    }

    /// The time up to which this member has all entries of `id`; `None` if they were never synchronized.
    pub fn last_synced(&self, now: Now, id: MemberId, member_table: &MemberTable) -> Option<Second> {
        if id == member_table.my_id() {
            Some(now.wall.second())
        } else if let Some(&t) = self.separated.get(&id) {
            Some(t)
        } else if !member_table.is_live(id) || self.never_synced.contains(&id) {
            None
        } else {
            Some(self.last_match)
        }
    }

    fn is_within(&self, now: Now, t: Second, secs: u32) -> bool {
        t >= now.wall.second().minus(secs)
    }

    /// Whether old entries may be exchanged with `id` without the risk of resurrecting deleted values. That
    /// is so if both members were recently synchronized, or have compared their histories.
    pub fn may_exchange_old(&self, now: Now, id: MemberId, member_table: &MemberTable) -> bool {
        !self.enabled
            || self.cleared.get(&id).is_some_and(|(until, _)| now.mono <= *until)
            || self
                .last_synced(now, id, member_table)
                .is_some_and(|t| self.is_within(now, t, self.synced_secs))
    }

    /// Whether to accept an old entry from `from`. `page` is whether the entry arrived in a download of the
    /// full state.
    pub fn accepts_old(&self, now: Now, from: MemberId, page: bool, member_table: &MemberTable) -> bool {
        (page && self.takeover.accepts_old_pages(now.wall.second()))
            || self.may_exchange_old(now, from, member_table)
    }

    /// Records that this member's entries match the peer's as of second `settled`, according to a comparison
    /// or after an anti-entropy session.
    pub fn handle_match(&mut self, now: Now, peer: MemberId, settled: Second, member_table: &MemberTable) {
        let settled = settled.min(now.wall.second());
        if self.enabled && !self.is_within(now, self.last_match, self.synced_secs) {
            self.track_all_individually(member_table);
        }
        self.separated.remove(&peer);
        self.never_synced.remove(&peer);
        self.predecessors.remove(&peer);
        if !member_table.is_live(peer) {
            // The peer died or left after it sent the response that showed the match.
            self.track_individually(peer, settled, member_table);
        }
        self.last_match = self.last_match.max(settled);
        if let Some((_, summary)) = self.cleared.remove(&peer) {
            self.merge_history(now, &summary, member_table);
        }
    }

    /// Gives each live peer its own last synchronized time, after this member has itself been absent for
    /// long. Some of those peers may be gone by now, so matching one peer no longer implies being
    /// synchronized with all.
    fn track_all_individually(&mut self, member_table: &MemberTable) {
        let unsure = member_table
            .live_ids()
            .filter(|id| *id != member_table.my_id() && !self.never_synced.contains(id));
        let unsure: Vec<MemberId> = unsure.filter(|id| !self.separated.contains_key(id)).collect();
        unsure.into_iter().for_each(|id| self.track_individually(id, self.last_match, member_table));
    }

    /// Merges a peer's history into this member's own. Call this only once this member has all of that peer's
    /// entries.
    fn merge_history(&mut self, now: Now, summary: &HistorySummary, member_table: &MemberTable) {
        self.began = self.began.min(summary.began);
        self.up = self.up.min(summary.up);
        for (&id, &t) in summary.table.iter().filter(|(id, _)| **id != member_table.my_id()) {
            if member_table.is_live(id) && self.is_within(now, t, self.synced_secs) {
                self.never_synced.remove(&id);
                self.separated.remove(&id);
            } else if self.separated.get(&id).is_none_or(|own| *own < t)
                && (!member_table.is_live(id)
                    || self.separated.contains_key(&id)
                    || self.never_synced.remove(&id))
            {
                self.track_individually(id, t, member_table);
            }
        }
    }

    /// Gives `id` its own last synchronized time `t`, instead of the time that the live peers share.
    fn track_individually(&mut self, id: MemberId, t: Second, member_table: &MemberTable) {
        let oldest = make_room(&mut self.separated, &id, INDIVIDUAL_SYNC_TIMES_MAX, |t| *t);
        if let Some((oldest, _)) = oldest.filter(|(id, _)| member_table.is_live(*id)) {
            self.never_synced.insert(oldest);
        }
        self.separated.insert(id, t);
    }

    /// Extends this member's history back to `stamp`, the timestamp of an entry that it has accepted.
    pub fn handle_accepted(&mut self, stamp: Stamp) {
        if !stamp.is_default() {
            self.began = self.began.min(stamp.second());
        }
    }

    /// Records that `id` has become live. Unless it was known before, it counts as never synchronized with
    /// this member.
    pub fn handle_new_member(&mut self, id: MemberId) {
        if self.enabled && !self.separated.contains_key(&id) {
            self.never_synced.insert(id);
        }
    }

    /// Records that a member died or left. Its last synchronized time is capped at the earliest time at which
    /// it may have gone silent.
    pub fn handle_gone(&mut self, now: Now, id: MemberId, member_table: &MemberTable) {
        self.pending_requests.remove(&id);
        self.cleared.remove(&id);
        self.takeover.handle_history_lost(id);
        if !self.enabled || self.never_synced.remove(&id) || self.separated.contains_key(&id) {
            return;
        }
        let before = now.wall.second().minus(self.silence_secs);
        self.track_individually(id, self.last_match.min(before), member_table);
    }

    /// Records that `successor` has taken the name of `old`, and probably its storage directory. Call it before
    /// [`LongAbsence::handle_forgotten`].
    pub fn handle_restart(&mut self, old: MemberId, was_live: bool, successor: MemberId) {
        let shares_time = was_live && !self.never_synced.contains(&old);
        let synced_at = self.separated.get(&old).copied().or(shares_time.then_some(self.last_match));
        let earlier = self.predecessors.remove(&old);
        if let Some(predecessor) = synced_at.map(|at| (old, at)).or(earlier).filter(|_| self.enabled) {
            self.predecessors.insert(successor, predecessor);
        }
    }

    /// Drops the state for an ID that was replaced or removed from the member table.
    pub fn handle_forgotten(&mut self, id: MemberId) {
        self.separated.remove(&id);
        self.never_synced.remove(&id);
        self.predecessors.remove(&id);
        self.pending_requests.remove(&id);
        self.cleared.remove(&id);
        self.takeover.handle_history_lost(id);
    }

    /// Whether this member has run long enough to have seen deletes whose tombstones may since have expired.
    pub fn has_old_history(&self, now: Now) -> bool {
        self.enabled && !self.is_within(now, self.own_history_since, self.old_secs)
    }

    /// Records that this member starts downloading all entries from `from`. `old` is whether this member has
    /// old entries or an old history. If not, it discards its own history and will adopt that of `from`.
    pub fn handle_pull(&mut self, now: Now, from: MemberId, old: bool, member_table: &MemberTable) {
        // Drop any history that `from` sent earlier. It may be the empty history from when `from` was itself
        // downloading the state.
        self.postponed.remove(&from);
        self.takeover.begin(from, old, now.wall.second().plus(self.old_secs / 2));
        if !old {
            self.separated.clear();
            self.predecessors.clear();
            self.pending_requests.clear();
            self.cleared.clear();
            self.never_synced = member_table.live_ids().filter(|id| *id != member_table.my_id()).collect();
            self.last_match = now.wall.second();
            self.began = self.began.max(now.wall.second().minus(self.old_secs.saturating_add(1)));
            self.up = now.wall.second();
            self.own_history_since = self.up;
        }
    }

    /// Records that the download of all entries continues from another member.
    pub fn handle_source(&mut self, from: MemberId) {
        self.postponed.remove(&from);
        self.takeover.change_source(from);
    }

    /// Records that the download of all entries is complete, or that no peer could serve it.
    pub fn handle_joined(&mut self) {
        self.takeover.handle_complete();
    }

    /// Records that the download from `source` brought no entries. Stops waiting for the history of `source`,
    /// because new members could otherwise wait for each other in a cycle.
    ///
    /// A member with an old history keeps waiting. That history lists no peers, so it would conflict with all others.
    pub fn handle_no_entries(&mut self, now: Now, source: MemberId) {
        if self.is_within(now, self.began, self.old_secs) {
            self.takeover.handle_history_lost(source);
        }
    }

    /// The member to compare histories with before exchanging old entries with `met`. Normally that is `met`
    /// itself. While this member is copying a peer's state, it is that peer, whose history this member needs
    /// first.
    pub fn history_partner(&self, met: MemberId) -> MemberId {
        self.takeover.source().unwrap_or(met)
    }

    /// This member and the live peers that were synchronized within half of the tombstone lifetime, with their times.
    fn side(&self, now: Now, member_table: &MemberTable) -> impl Iterator<Item = (MemberId, Second)> {
        let live = member_table
            .live_ids()
            .filter_map(move |id| Some((id, self.last_synced(now, id, member_table)?)));
        live.filter(move |(_, t)| self.is_within(now, *t, self.old_secs))
    }

    /// Builds the summary of this member's history, for HISTORY messages and storage. If the summary would
    /// exceed a frame, peers that have not been synchronized for half of the tombstone lifetime are omitted
    /// first.
    pub fn summary(&self, now: Now, member_table: &MemberTable) -> HistorySummary {
        let mut table: BTreeMap<MemberId, Second> =
            self.side(now, member_table).take(self.history_rows_max).collect();
        table.insert(member_table.my_id(), now.wall.second());
        let live =
            member_table.live_ids().filter_map(|id| Some((id, self.last_synced(now, id, member_table)?)));
        // Any room that is left goes to the separated peers first.
        for (id, t) in self.separated.iter().map(|(id, t)| (*id, *t)).chain(live) {
            if table.len() >= self.history_rows_max {
                break;
            }
            table.entry(id).or_insert_with(|| t);
        }
        // Downloaded entries are described by the history of the peer that served them. Until that history
        // has arrived, report an empty one.
        let is_empty = self.takeover.awaits_history(now.wall.second());
        let reported = |t: Second| if is_empty { now.wall.second() } else { t.min(now.wall.second()) };
        HistorySummary { began: reported(self.began), up: reported(self.up), table }
    }

    /// The summary to send to `peer`.
    fn summary_for(&self, now: Now, peer: MemberId, member_table: &MemberTable) -> HistorySummary {
        let mut summary = self.summary(now, member_table);
        summary.table.extend(self.predecessors.get(&peer).copied());
        summary
    }

    /// Restores the last synchronized time of each peer, as saved to disk before this member restarted.
    pub fn restore(&mut self, table: &[(MemberId, Second)], member_table: &MemberTable) {
        for &(id, t) in table.iter().take(INDIVIDUAL_SYNC_TIMES_MAX) {
            self.track_individually(id, t, member_table);
        }
    }

    /// Builds a request to compare histories with `peer`, which must happen before the two exchange old
    /// entries. Returns `None` while an earlier request is pending.
    pub fn next_request(&mut self, now: Now, peer: MemberId, member_table: &MemberTable) -> Option<Message> {
        let unanswered = |request: &SentHistory| request.sent_at + RETRY_DELAY <= now.mono;
        if self.pending_requests.get(&peer).is_some_and(unanswered) {
            self.takeover.handle_history_lost(peer);
        }
        self.pending_requests.retain(|_, request| !unanswered(request));
        if !self.enabled
            || self.pending_requests.contains_key(&peer)
            || self.pending_requests.len() >= PENDING_HISTORIES_MAX
        {
            return None;
        }
        let summary = self.summary_for(now, peer, member_table);
        let message = summary.message(member_table.my_id());
        self.record_sent(now, peer);
        self.pending_requests.insert(peer, SentHistory { sent_at: now.mono, summary });
        Some(message)
    }

    fn record_sent(&mut self, now: Now, peer: MemberId) {
        self.histories_sent.retain(|_, at| *at + ANSWER_TIMEOUT > now.mono);
        if self.histories_sent.len() < HISTORIES_SENT_MAX {
            self.histories_sent.insert(peer, now.mono);
        }
    }

    /// Records that a HISTORY message could not be sent to `peer`, so that no response will come.
    pub fn handle_send_failed(&mut self, peer: MemberId) {
        self.pending_requests.remove(&peer);
        self.takeover.handle_history_lost(peer);
    }

    /// Compares a peer's history with this member's. Returns whether they conflict. Also
    /// returns the response to send, unless the peer's message was itself a response.
    pub fn handle_history(
        &mut self,
        now: Now,
        from: MemberId,
        theirs: HistorySummary,
        member_table: &MemberTable,
    ) -> (Reconciliation, Option<Message>) {
        if !self.enabled {
            return (Reconciliation::Later, None);
        }
        if self.history_partner(from) != from {
            make_room(&mut self.postponed, &from, PENDING_HISTORIES_MAX, |(at, _)| *at);
            self.postponed.insert(from, (now.mono, theirs));
            return (Reconciliation::Later, None);
        }
        remove_and_shrink(&mut self.postponed, &from);
        let request = remove_and_shrink(&mut self.pending_requests, &from);
        let recent = self.histories_sent.get(&from).is_some_and(|&at| at + ANSWER_TIMEOUT > now.mono);
        let answers = request.is_none() && !recent && self.histories_sent.len() < HISTORIES_SENT_MAX;
        if request.is_some() {
            // This is the response, so treat the next HISTORY as a request.
            self.histories_sent.remove(&from);
        }
        // For a response, reuse the summary that was sent in the request, because both sides must compare the
        // same two summaries.
        let fresh = || self.summary_for(now, from, member_table);
        let mine = request.map_or_else(fresh, |request| request.summary);
        let reply = answers.then(|| mine.message(member_table.my_id()));
        // A member that has just bootstrapped has an empty history, like one that is still copying a peer's
        // state. The peer will then repeat its request, which must not be mistaken for a response.
        if answers && (!mine.is_in_takeover() || theirs.is_in_takeover()) {
            self.record_sent(now, from);
        }
        if self.takeover.awaits_history(now.wall.second()) {
            self.adopt_source_history(now, from, &theirs, member_table);
            return (Reconciliation::Agree, reply);
        }
        let is_conflict = conflict(member_table.my_id(), &mine, from, &theirs, self.old_secs);
        if is_conflict {
            self.merge.begin(now.mono);
            self.exchange.poll_soon(now.mono);
        }
        self.allow_old_entries(now, from, theirs);
        (if is_conflict { Reconciliation::Merge } else { Reconciliation::Agree }, reply)
    }

    /// Takes a peer's history that arrived while this member was copying the state, and can now be compared.
    /// This saves the peer from resending it after [`RETRY_DELAY`].
    pub fn take_postponed(
        &mut self,
        now: Now,
        member_table: &MemberTable,
    ) -> Option<(MemberId, HistorySummary)> {
        if self.postponed.is_empty() {
            return None;
        }
        self.postponed.retain(|id, (at, _)| now.mono < *at + POSTPONE_TIMEOUT && member_table.is_live(*id));
        let from = self.postponed.keys().copied().find(|id| self.history_partner(*id) == *id)?;
        remove_and_shrink(&mut self.postponed, &from).map(|(_, theirs)| (from, theirs))
    }

    /// Adopts the history of `source`, the peer from which this member downloads all entries.
    fn adopt_source_history(
        &mut self,
        now: Now,
        source: MemberId,
        theirs: &HistorySummary,
        member_table: &MemberTable,
    ) {
        self.takeover.handle_history_arrived();
        let newest = theirs.table.iter().filter(|(id, _)| **id != source).map(|(_, t)| *t).max();
        let own = theirs.table.get(&source).copied();
        self.last_match = newest.or(own).unwrap_or(self.last_match).min(now.wall.second());
        // Revoke the permissions to exchange old entries, because they were based on this member's empty
        // history.
        self.cleared.clear();
        self.merge_history(now, theirs, member_table);
        // `source` has seen only this member's empty history, so it will send another request, which must be
        // answered.
        self.histories_sent.remove(&source);
        // `source` may have been apart from its peers for long, but this member has only just synchronized
        // with `source`. Give it its own, newer time.
        if let Some(own) = own.filter(|own| *own > self.last_match) {
            self.track_individually(source, own.min(now.wall.second()), member_table);
        }
    }

    /// Allows old entries to be exchanged with `from` for [`OLD_EXCHANGE_PERMIT_TTL`].
    fn allow_old_entries(&mut self, now: Now, from: MemberId, theirs: HistorySummary) {
        self.cleared.retain(|_, (until, _)| now.mono <= *until);
        if theirs.is_in_takeover() {
            // `from` is about to adopt a third member's history, which has not been compared with this
            // member's.
            return;
        }
        make_room(&mut self.cleared, &from, PENDING_HISTORIES_MAX, |(until, _)| *until);
        self.cleared.insert(from, (now.mono + OLD_EXCHANGE_PERMIT_TTL, theirs));
    }

    /// The name, current size and size limit of each map that peers can cause to grow.
    pub fn tables(&self) -> [(&'static str, usize, usize); 5] {
        [
            ("HISTORY messages postponed", self.postponed.len(), PENDING_HISTORIES_MAX),
            ("HISTORY messages sent", self.histories_sent.len(), HISTORIES_SENT_MAX),
            ("separated members", self.separated.len(), INDIVIDUAL_SYNC_TIMES_MAX),
            ("HISTORY messages without an answer", self.pending_requests.len(), PENDING_HISTORIES_MAX),
            ("members cleared", self.cleared.len(), PENDING_HISTORIES_MAX),
        ]
    }

    /// Number of live peers that have never been synchronized with this member.
    pub fn never_synced(&self) -> usize {
        self.never_synced.len()
    }
}

#[cfg(test)]
mod tests;
