//! Anti-entropy (`S1` to `S6`, `S9`): compares the Merkle roots of two members, finds the records that
//! differ, and transfers them. One such repair between two members is a *session*.

mod divergence;
mod fetch;
mod lag;
mod late_batches;
mod outgoing;
mod passes;
mod reannounce;
mod respond;
mod schedule;
mod session;
mod streams;

#[cfg(test)]
mod tests;

pub mod members;

pub use divergence::Divergence;
pub use lag::Lag;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hearsay_base::RoundTrip;

use self::fetch::{FetchQueue, WantsByMember};
use self::late_batches::LateBatches;
use self::outgoing::SendQueue;
use self::passes::ListScope;
use self::reannounce::Reannouncements;
pub use self::schedule::Comparison;
use self::schedule::{Schedule, SessionPlan};
use self::session::{Session, SessionFindings};
use self::streams::{SyncStream, record_timeout};

use crate::rng::Rng;
use crate::shared::budget::Budget;
use crate::shared::config::Config;
use crate::shared::member::MemberId;
use crate::shared::metrics::SyncMetrics;
use crate::shared::record::{Record, RumorId, Tree};
use crate::shared::replica::{Known, Offer, Replicas};
use crate::shared::wire::{Compared, DiffItem, Message, Roots};
use crate::tables::Recent;
use crate::time::{Mono, Now, Second, answer_wait};

/// An action that anti-entropy needs the engine to execute.
#[derive(Clone, PartialEq, Debug)]
pub enum SyncAction {
    /// Send these messages in order, in one datagram. They fit in the datagram, and within the bandwidth
    /// budget of [`Class::Repair`](crate::shared::budget::Class).
    Send { to: MemberId, messages: Vec<Message> },
    /// Send this peer a one-off heartbeat, so that it compares Merkle roots again. This confirms a difference
    /// (`S2`), or checks whether a repair has removed it (`S3`).
    ConfirmBeat { to: MemberId },
    /// An anti-entropy session that this member started has ended.
    SessionEnded {
        tree: Tree,
        peer: MemberId,
        /// The number of records and liveness statements exchanged, in both directions.
        transferred: u64,
        /// `false` if all or part of the session was abandoned, because the peer rejected a request or timed
        /// out.
        uninterrupted: bool,
        /// The second as of which entries were compared.
        settled: Second,
        /// Whether every difference that was found has been exchanged, so that the two members count as
        /// synchronized (`S7`).
        complete: bool,
        /// Whether this member has caught up with the peer (`S11`): the session found why the Merkle roots
        /// differed, and this member accepted every record that it requested.
        caught_up: bool,
    },
}

/// The local Merkle roots, to compare with those in a peer's heartbeat (`S1`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalRoots {
    /// Merkle root of the live members.
    pub members: u32,
    /// The number of live members, including this one.
    pub live_count: usize,
    /// Merkle root of the entries as of the second that the heartbeat refers to. `None` if it cannot be
    /// computed.
    pub entries: Option<u32>,
}

/// Compares the Merkle roots in a peer's heartbeat with the local ones (`S1`). Returns the results for
/// (members, entries). A member that is still joining has no roots, so nothing is compared.
pub fn compare(remote: Option<&Roots>, local: Option<&LocalRoots>) -> (Compared, Compared) {
    let (Some(remote), Some(local)) = (remote, local) else { return (Compared::Not, Compared::Not) };
    let (a, b) = (usize::from(remote.live_count), local.live_count.min(usize::from(u16::MAX)));
    let members = if a.abs_diff(b) > 8.max(a.max(b) / 20) {
        Compared::Far
    } else if remote.members == local.members {
        Compared::Equal
    } else {
        Compared::Differ
    };
    let entries = match local.entries {
        None => Compared::Not,
        Some(root) if root == remote.entries => Compared::Equal,
        Some(_) => Compared::Differ,
    };
    (members, entries)
}

/// The result of looking up a record ID that a peer requested during anti-entropy.
#[derive(Clone, PartialEq, Debug)]
pub enum Found {
    /// The requested record.
    Record(Record),
    /// The entry that has replaced, or has probably replaced, the requested version.
    Successor(Record),
    /// The record ID and liveness of a member that the peer requested by its version hash. The peer requests
    /// the record itself only if it needs it (`S6`).
    Offer(Offer),
}

/// Callbacks through which anti-entropy reads the records that peers request.
pub struct RepairSource<'a> {
    /// Looks up a record ID in the store and in the member table. Several records rarely match.
    pub find: &'a mut dyn FnMut(RumorId) -> Vec<Found>,
    /// Returns the maximum payload of a datagram to this peer.
    pub max_payload: &'a mut dyn FnMut(MemberId) -> usize,
}

/// The outcome of merging a received record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MergeOutcome {
    /// The record changed the member list or the store.
    Stored,
    /// This member already had the record, or does not need it.
    Known,
    /// This member lacks the record, but rejected it.
    Rejected,
    /// This member lacks the record, but its store is full.
    StoreFull,
}

impl MergeOutcome {
    /// The outcome for a record that was not rejected.
    pub fn of(is_new: bool) -> MergeOutcome {
        if is_new { MergeOutcome::Stored } else { MergeOutcome::Known }
    }
}

/// Tells the engine how a received record relates to anti-entropy. Returned by [`Reconciler::handle_arrived`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Arrived {
    /// Whether anti-entropy had requested the record.
    pub wanted: bool,
    /// Whether the entry is new and its ID should be gossiped, because other members may lack it too (`S5`).
    pub hot: bool,
}

/// Maximum anti-entropy requests that this member serves for one peer per second.
const REQUESTS_PER_SECOND_MAX: u32 = 2_048;
/// For this long after a peer's last anti-entropy request, the peer is assumed to be still running a session
/// with this member.
const PEER_SESSION_TTL: Duration = Duration::from_millis(200);
/// Of the entries that one anti-entropy session receives, at most this many are gossiped on to other members
/// (`S5`).
const GOSSIPED_ENTRIES_MAX: usize = 4_096;

/// The anti-entropy state machine. It confirms that a peer's replica differs, runs a session to find the
/// differences, and fetches the missing records. It runs at most one session of its own at a time, and
/// answers peers' sessions without keeping state for them.
pub struct Reconciler {
    max_payload: usize,
    /// The response timeout for requests sent by datagram.
    datagram_timeout: Duration,
    /// The round trip to the farthest peer.
    round_trip: RoundTrip,
    schedule: Schedule,
    /// Tracks how long this member's entries have been behind its peers'. The engine records the results of
    /// comparisons here.
    pub lag: Lag,
    /// The engine records batches here, and skips comparisons while they arrive late.
    pub late_batches: LateBatches,
    session: Option<Session>,
    fetches: FetchQueue,
    /// The send queue for peers without a stream.
    outgoing: SendQueue,
    sync_streams: BTreeMap<MemberId, SyncStream>,
    failed_streams: Recent<MemberId>,
    gossiped: usize,
    /// Whether this member's store is full, so that anti-entropy skips the keys that it lacks.
    skips_missing: bool,
    /// The local versions to announce to peers that turned out to have older ones.
    reannounced: Reannouncements,
    /// Sequence number for the first request of the next session.
    seq: u32,
    /// The number of requests served for each peer during `served_second`, for rate limiting.
    served: BTreeMap<MemberId, u32>,
    served_second: u64,
    /// For each Merkle tree (members, entries), the peer that last sent an anti-entropy request for it, and
    /// when.
    last_requester: [Option<(MemberId, Mono)>; 2],
    actions: VecDeque<SyncAction>,
    metrics: SyncMetrics,
}

impl Reconciler {
    /// Creates an idle state machine. `rng` picks the first sequence number.
    pub fn new(config: &Config, rng: &mut Rng) -> Reconciler {
        Reconciler {
            max_payload: config.base_max_payload(),
            datagram_timeout: answer_wait(config.rtt_initial),
            round_trip: RoundTrip::NEAR,
            schedule: Schedule::new(config.anti_entropy),
            lag: Lag::default(),
            late_batches: LateBatches::default(),
            session: None,
            fetches: FetchQueue::new(config.limits.wants_max, config.limits.needs_max),
            outgoing: SendQueue::new(config),
            sync_streams: BTreeMap::new(),
            failed_streams: Recent::new(streams::FAILED_PEERS_MAX, streams::STREAM_RETRY_DELAY),
            gossiped: 0,
            skips_missing: false,
            reannounced: Reannouncements::default(),
            seq: rng.u32(),
            served: BTreeMap::new(),
            served_second: 0,
            last_requester: [None; 2],
            actions: VecDeque::new(),
            metrics: SyncMetrics::default(),
        }
    }

    /// Sets the longest recent round-trip time, which determines the response timeout ([`answer_wait`]).
    pub fn set_rtt(&mut self, rtt_max: Duration) {
        self.datagram_timeout = answer_wait(rtt_max);
    }

    /// Sets the round trip to the farthest peer, which the timeouts of streams follow.
    pub fn set_round_trip(&mut self, farthest: RoundTrip) {
        self.round_trip = farthest;
    }

    /// Sets whether anti-entropy skips the keys that this member lacks, because its store is full (`S12`).
    pub fn set_skips_missing(&mut self, skips_missing: bool) {
        self.skips_missing = skips_missing;
    }

    /// Handles a peer's report of whether its Merkle roots match those in this member's heartbeat. Schedules
    /// an anti-entropy session if needed (`S2`).
    pub fn handle_comparison(&mut self, now: Now, comparison: &Comparison, rng: &mut Rng) {
        let running = self.session.as_ref().map(|s| s.plan.tree);
        self.schedule.handle_comparison(now.mono, comparison, running, rng);
    }

    /// Records whether the Merkle roots in a peer's heartbeat match the local ones.
    pub fn handle_beat(&mut self, now: Now, from: MemberId, members: Compared, entries: Compared) {
        let of_members = self.schedule.handle_beat(now.mono, from, Tree::Members, members);
        if self.schedule.handle_beat(now.mono, from, Tree::Entries, entries) || of_members {
            self.actions.push_back(SyncAction::ConfirmBeat { to: from });
        }
    }

    fn send(&mut self, to: MemberId, messages: Vec<Message>) {
        self.metrics.requests_dropped += u64::from(!self.outgoing_to(to).push(to, messages));
    }

    fn request_records(&mut self, wants: WantsByMember) {
        self.send_ids(wants, |ids| Message::Want { repair: true, large: false, ids });
    }

    /// Sends each peer its list of IDs, split into as many messages as needed.
    fn send_ids(&mut self, lists: WantsByMember, message: fn(Vec<RumorId>) -> Message) {
        for (peer, ids) in lists {
            let max = (self.max_payload_to(peer).saturating_sub(4) / 6).max(1);
            for ids in ids.chunks(max) {
                self.send(peer, vec![message(ids.to_vec())]);
            }
        }
    }

    /// Counts a request against the peer's rate limit, and returns whether it may be served.
    fn check_rate_limit(&mut self, now: Now, from: MemberId, tree: Tree) -> bool {
        self.last_requester[tree as usize] = Some((from, now.mono));
        let second = now.mono.0 / 1_000_000_000;
        if second != self.served_second {
            self.served.clear();
            self.served_second = second;
        }
        let served = self.served.entry(from).or_default();
        *served += 1;
        let ok = *served <= REQUESTS_PER_SECOND_MAX;
        self.metrics.requests_dropped += u64::from(!ok);
        ok
    }

    /// Handles a message that searches for differences. A known peer's request (WALK or LIST) is answered,
    /// and a response (DIFF) advances this member's own session. The caller must first handle the other
    /// messages in a DIFF's datagram, in order.
    ///
    /// `synced` is the second up to which `from` probably has all of this member's entries.
    pub fn handle_message(
        &mut self,
        now: Now,
        from: MemberId,
        message: &Message,
        synced: Option<Second>,
        replicas: &mut dyn Replicas,
    ) {
        let mut scope = ListScope::default();
        let (seq, tree, settled, is_list) = match *message {
            Message::Diff { seq, settled, ref items, .. } => {
                return self.handle_diff(now, from, seq, settled, items, replicas);
            }
            Message::Walk { seq, tree, settled, .. } => (seq, tree, settled, false),
            Message::List { seq, tree, settled, .. } => (seq, tree, settled, true),
            Message::PartialList { skips_offers, skips_wants, seq, settled, .. } => {
                scope = ListScope { skips_offers, skips_wants };
                (seq, Tree::Entries, settled, true)
            }
            _ => return,
        };
        scope.skips_wants |= tree == Tree::Entries && self.skips_missing;
        if !self.check_rate_limit(now, from, tree) {
            return;
        }
        if is_list && self.fetches.is_backlogged() {
            // Comparing the peer's list could find more missing records than the fetch queue can hold. Drop
            // the request; the peer retries.
            self.metrics.requests_dropped += 1;
            return;
        }
        let context =
            respond::RequestContext { seq, tree, settled, synced, scope, options: self.schedule.options };
        let (wait, max_payload) =
            (record_timeout(&self.sync_streams, self.datagram_timeout)(from), self.max_payload_to(from));
        // One response is enough on a stream, because the requester immediately requests the rest.
        let responses_max =
            if self.sync_streams.contains_key(&from) { 1 } else { respond::RESPONSE_DATAGRAMS_MAX };
        let fetches = &mut self.fetches;
        let mut admit = |ids: &[RumorId]| match tree {
            Tree::Entries => fetches.admit(now.mono, wait, from, ids),
            Tree::Members => ids.to_vec(),
        };
        let payloads = match (replicas.view(now, tree, settled), message) {
            (Some(view), Message::Walk { salt, items, .. }) => {
                respond::walk(&context, &*view, *salt, items, max_payload)
            }
            (Some(view), Message::List { ranges, .. } | Message::PartialList { ranges, .. }) => {
                respond::list(&context, &*view, ranges, max_payload, responses_max, &mut admit)
            }
            _ => vec![vec![Message::Busy { tree: Some(tree), id: None }]],
        };
        payloads.into_iter().for_each(|payload| self.send(from, payload));
        if is_list {
            self.request_queued_records(now);
        }
    }

    fn handle_diff(
        &mut self,
        now: Now,
        from: MemberId,
        seq: u32,
        settled: Second,
        items: &[DiffItem],
        replicas: &mut dyn Replicas,
    ) {
        self.advance_session(now);
        let (backlogged, wait) = (self.is_backlogged(), self.response_timeout());
        let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == from) else { return };
        // Ignore late responses to an earlier session before building a view of the replica, because they may
        // refer to any past second.
        if !session.awaits(seq) {
            return;
        }
        let tree = session.plan.tree;
        let handled = replicas
            .view(now, tree, settled)
            .map(|view| session.handle_diff(now.mono, wait, seq, items, &*view));
        if handled.is_none() {
            return self.end_session(now, false);
        }
        if !backlogged && !session.is_search_done() {
            let Some(view) = replicas.view(now, tree, session.settled) else {
                return self.end_session(now, false);
            };
            let requests = session.poll_requests(now.mono, wait, &*view);
            self.send_requests(requests);
        }
        self.end_session_if_finished(now);
    }

    /// Queues the session's requests for sending. In a full exchange (`S8`), also queues the local records
    /// that are pushed to the peer unrequested.
    fn send_requests(&mut self, requests: Vec<Message>) {
        let Some(session) = &mut self.session else { return };
        let (peer, unsolicited) = (session.plan.peer, std::mem::take(&mut session.unsolicited));
        requests.into_iter().for_each(|request| self.send(peer, vec![request]));
        for id in unsolicited {
            self.metrics.requests_dropped += u64::from(!self.outgoing_to(peer).request(peer, id));
        }
    }

    /// The peers whose replicas have differed from the local one for so long that repair seems ineffective,
    /// oldest first.
    pub fn divergences(&self, now: Now) -> Vec<Divergence> {
        self.schedule.differences.lasting(now.mono)
    }

    /// Whether the send queue or the fetch queue is so long that the anti-entropy session should pause.
    fn is_backlogged(&self) -> bool {
        let sync_stream = self.session.as_ref().and_then(|session| self.sync_streams.get(&session.plan.peer));
        sync_stream.map_or(&self.outgoing, |sync_stream| &sync_stream.outgoing).is_backlogged()
            || self.fetches.is_backlogged()
    }

    pub fn handle_busy(&mut self, now: Now, from: MemberId, tree: Tree) {
        if self.session.as_ref().is_some_and(|s| s.plan.peer == from && s.plan.tree == tree) {
            self.end_session(now, false);
        }
    }

    /// Handles a peer's response that it no longer has a requested record, because a newer version has
    /// replaced it. The next comparison of Merkle roots finds the newer version.
    pub fn handle_missing(&mut self, now: Now, from: MemberId, id: RumorId) {
        if !self.fetches.handle_missing(now.mono, from, id) {
            return;
        }
        if let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == from) {
            session.uninterrupted = false;
        }
        self.request_queued_records(now);
        self.end_session_if_finished(now);
    }

    /// Handles the record IDs that a peer announces during anti-entropy. Requests the unknown records, and
    /// announces any newer local versions in return. Records marked `large` are transferred over a stream, so
    /// they leave the fetch queue.
    pub fn handle_ihave(
        &mut self,
        now: Now,
        from: MemberId,
        large: bool,
        ids: &[RumorId],
        known: &mut dyn FnMut(RumorId) -> Known,
    ) {
        self.record_peer_activity(now, from);
        let mut unknown = Vec::new();
        let full = self.is_full_exchange_with(from);
        for &id in ids {
            if large {
                self.fetches.arrived(now.mono, id);
            }
            match known(id) {
                // A full exchange (`S8`) requests even the known IDs, because the local record with that ID
                // may be a different record.
                _ if full && !large => unknown.push(id),
                Known::No if large => {}
                Known::No => unknown.push(id),
                Known::Yes => {}
                Known::Replaced { newer } => self.handle_outdated(now, from, newer),
            }
        }
        let dropped = self.fetches.dropped;
        self.fetches.add(from, &unknown);
        if let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == from) {
            session.uninterrupted &= self.fetches.dropped == dropped;
            session.announced += unknown.len() as u64;
        }
        self.request_queued_records(now);
        if large {
            self.end_session_if_finished(now);
        }
    }

    /// Whether this member is running an anti-entropy session with `peer` that exchanges every record in the
    /// differing buckets (`S8`).
    pub fn is_full_exchange_with(&self, peer: MemberId) -> bool {
        self.session.as_ref().is_some_and(|s| s.plan.full && s.plan.peer == peer)
    }

    fn record_peer_activity(&mut self, now: Now, from: MemberId) {
        if let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == from) {
            session.received_at = now.mono;
        }
    }

    fn request_queued_records(&mut self, now: Now) {
        let wants =
            self.fetches.refill_window(now.mono, record_timeout(&self.sync_streams, self.datagram_timeout));
        self.request_records(wants);
    }

    /// Updates the fetch queue and the session after a record has arrived. Called for every received record,
    /// whether or not anti-entropy requested it.
    pub fn handle_arrived(&mut self, now: Now, id: RumorId, outcome: MergeOutcome) -> Arrived {
        let Some(peer) = self.fetches.arrived(now.mono, id) else { return Arrived::default() };
        let is_new = outcome == MergeOutcome::Stored;
        self.metrics.records_received += 1;
        self.record_peer_activity(now, peer);
        if let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == peer) {
            session.transferred += u64::from(is_new);
            session.progressed_at = now.mono;
        }
        // Record a rejection regardless of who sent the record. The session may have found the record, and
        // then requested it from another peer that announced it too.
        if let Some(session) = &mut self.session {
            session.findings.has_rejected |=
                matches!(outcome, MergeOutcome::Rejected | MergeOutcome::StoreFull);
            session.findings.is_store_full |= outcome == MergeOutcome::StoreFull;
        }
        self.request_queued_records(now);
        self.end_session_if_finished(now);
        if self.session.is_none() && self.fetches.is_empty() {
            self.gossiped = 0;
        }
        self.gossiped += usize::from(is_new);
        Arrived { wanted: true, hot: is_new && self.gossiped <= GOSSIPED_ENTRIES_MAX }
    }

    /// Takes back the count of a requested record that arrived over a stream, because streams have their own.
    pub fn uncount_streamed_record(&mut self) {
        self.metrics.records_received = self.metrics.records_received.saturating_sub(1);
    }

    /// Announces the local version `newer` to `from`, which has sent or offered an older one.
    pub fn handle_outdated(&mut self, now: Now, from: MemberId, newer: RumorId) {
        self.record_peer_activity(now, from);
        self.reannounced.add(now.mono, self.response_timeout(), from, newer);
    }

    /// Counts a liveness statement from the session's peer as repair progress. Called only for statements that
    /// changed the member table or needed a correction (`S6`).
    pub fn handle_statement(&mut self, now: Now, from: MemberId) {
        self.record_peer_activity(now, from);
        if let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == from) {
            session.transferred += 1;
        }
    }

    /// Counts a new large record as repair progress, if anti-entropy found it and a stream delivered it. The
    /// session that found the record may already have ended.
    pub fn handle_streamed_record(&mut self, from: MemberId, tree: Tree) {
        if let Some(session) = self.session.as_mut().filter(|s| s.plan.peer == from && s.plan.tree == tree) {
            session.transferred += 1;
        }
        self.schedule.differences.cancel_hold_offs(tree);
        self.schedule.differences.record_progress(tree);
    }

    /// Records that the store was too full for an entry that anti-entropy found.
    ///
    /// A full store explains why the replicas differ. Anti-entropy therefore neither escalates to a full
    /// exchange nor backs off, so repair resumes as soon as space is freed.
    pub fn handle_store_full(&mut self) {
        // Large records arrive by stream, so `handle_arrived` does not see them.
        if let Some(session) = &mut self.session {
            (session.findings.has_rejected, session.findings.is_store_full) = (true, true);
        }
        self.schedule.differences.cancel_hold_offs(Tree::Entries);
        self.schedule.differences.record_progress(Tree::Entries);
    }

    /// Records that a peer is still fetching large records that anti-entropy found, which counts as repair
    /// progress.
    pub fn record_large_fetch_progress(&mut self) {
        self.schedule.differences.record_progress(Tree::Entries);
    }

    /// Cancels the backoff between anti-entropy sessions, because all peers that offered some missing large
    /// records are gone. The records can then be found on other peers immediately.
    pub fn handle_sources_gone(&mut self) {
        self.schedule.differences.cancel_hold_offs(Tree::Members);
        self.schedule.differences.cancel_hold_offs(Tree::Entries);
    }

    /// Handles a peer that died, left or was retired: ends any session with it, and drops its queued
    /// requests.
    pub fn handle_gone(&mut self, now: Now, id: MemberId) {
        self.schedule.forget(id);
        self.lag.forget(id);
        self.fetches.forget(id);
        self.reannounced.forget(id);
        self.outgoing.forget(id);
        self.sync_streams.remove(&id);
        if self.session.as_ref().is_some_and(|s| s.plan.peer == id) {
            self.end_session(now, false);
        }
    }

    /// Counts the bytes of a received anti-entropy message, including records.
    pub fn count_received(&mut self, bytes: usize) {
        self.metrics.bytes_received += bytes as u64;
    }

    /// When [`Reconciler::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        let backlogged = self.is_backlogged();
        let session =
            self.session.as_ref().map_or(Mono::FAR, |s| s.deadline(backlogged).min(self.session_ends_at(s)));
        let sessions = session.min(self.schedule.deadline(self.session.is_some()));
        sessions.min(self.fetches.deadline()).min(self.reannounced.deadline()).min(self.outgoing.deadline())
    }

    /// Runs the due timers: confirms differences, retries requests, finishes or abandons the session, and
    /// starts the next one.
    pub fn handle_timeout(&mut self, now: Now, replicas: &mut dyn Replicas, rng: &mut Rng) {
        for to in self.schedule.take_due_heartbeats(now.mono) {
            self.actions.push_back(SyncAction::ConfirmBeat { to });
        }
        self.reannounced.handle_timeout(now.mono, self.response_timeout());
        let abandoned = self.fetches.abandoned;
        let wants =
            self.fetches.handle_timeout(now.mono, record_timeout(&self.sync_streams, self.datagram_timeout));
        if let Some(session) = &mut self.session {
            session.uninterrupted &= self.fetches.abandoned == abandoned;
        }
        self.request_records(wants);
        self.request_queued_records(now);
        self.retry_requests(now, replicas);
        self.end_session_if_finished(now);
        self.start_due_session(now, replicas, rng);
    }

    /// Updates which keys the running session skips and how many requests it sends concurrently, and moves the
    /// second that it compares forward in time.
    ///
    /// If a repair of the member list is waiting, the second stays fixed. It then soon becomes too old to
    /// compare, which ends the running session.
    fn advance_session(&mut self, now: Now) {
        let Some(session) = &mut self.session else { return };
        session.update_scope(now.mono, self.skips_missing);
        session.update_stream_window(&self.fetches);
        if !self.schedule.has_plan(Tree::Members) {
            session.advance_compared_second(now.mono);
        }
    }

    fn retry_requests(&mut self, now: Now, replicas: &mut dyn Replicas) {
        self.advance_session(now);
        let (backlogged, wait) = (self.is_backlogged(), self.response_timeout());
        let Some(session) = self.session.as_mut() else { return };
        if session.deadline(backlogged) > now.mono || session.is_search_done() {
            return;
        }
        let Some(view) = replicas.view(now, session.plan.tree, session.settled) else {
            return self.end_session(now, false);
        };
        let repeated = session.handle_timeout(now.mono, wait, &*view);
        let Some(mut requests) = repeated else { return self.end_session(now, false) };
        if !backlogged {
            requests.extend(session.poll_requests(now.mono, wait, &*view));
        }
        self.send_requests(requests);
    }

    fn start_due_session(&mut self, now: Now, replicas: &mut dyn Replicas, rng: &mut Rng) {
        while self.session.is_none() {
            let Some(plan) = self.schedule.take_due(now.mono) else { return };
            let requested = self.last_requester[plan.tree as usize];
            if let Some((_, at)) = requested.filter(|(by, at)| {
                *by == plan.peer && now.mono < *at + self.round_trip.timeout(PEER_SESSION_TTL, 1)
            }) {
                // Wait for the peer's own session, which repairs both directions.
                self.schedule.postpone(plan, at + self.round_trip.timeout(PEER_SESSION_TTL, 1));
                continue;
            }
            // Cancel the session if the local root has changed since the comparison, unless the difference is
            // old. Default values and renewals have old timestamps, so a steady stream of them changes every
            // past root, and would otherwise postpone repair forever.
            let has_changed = replicas.root(now, plan.tree, plan.settled) != Some(plan.root);
            let is_overdue = plan.tree == Tree::Entries
                && self.fetches.is_empty()
                && self.schedule.differences.is_long_standing(now.mono, plan.peer, plan.tree);
            if has_changed && !is_overdue {
                continue;
            }
            let Some(view) = replicas.view(now, plan.tree, plan.settled) else { continue };
            let mut session = Session::new(now.mono, plan, rng.u32(), self.seq, self.max_payload, &*view);
            session.findings = SessionFindings {
                has_concurrent_writes: has_changed,
                is_unsettled: has_changed,
                ..SessionFindings::default()
            };
            let requests = session.poll_requests(now.mono, self.response_timeout(), &*view);
            self.schedule.last_start_at = Some(now.mono);
            self.metrics.sessions += 1;
            self.gossiped = 0;
            self.fetches.session_peer = Some(plan.peer);
            self.session = Some(session);
            self.send_requests(requests);
        }
    }

    fn session_ends_at(&self, session: &Session) -> Mono {
        session.ends_at(self.response_timeout(), self.fetches.outstanding_count(session.plan.peer))
    }

    fn end_session_if_finished(&mut self, now: Now) {
        if let Some(session) = self.session.as_ref().filter(|s| self.session_ends_at(s) <= now.mono) {
            self.end_session(now, session.uninterrupted);
        }
    }

    fn end_session(&mut self, now: Now, uninterrupted: bool) {
        let Some(session) = self.session.take() else { return };
        self.fetches.session_peer = None;
        let SessionFindings { has_concurrent_writes, has_rejected, is_store_full, .. } = session.findings;
        let complete = uninterrupted
            && !is_store_full
            && session.is_search_done()
            && session.served >= session.wants_expected
            && self.fetches.outstanding_count(session.plan.peer) == 0;
        let Session { plan, transferred, seq, findings, .. } = session;
        self.seq = seq;
        self.metrics.sessions_failed += u64::from(!uninterrupted);
        self.metrics.sessions_useless += u64::from(uninterrupted && transferred == 0);
        self.schedule.handle_session_ended(now.mono, &plan, transferred, uninterrupted, &findings);
        let caught_up = complete && !plan.full && !has_rejected && (transferred > 0 || has_concurrent_writes);
        let SessionPlan { tree, peer, settled, .. } = plan;
        self.actions.push_back(SyncAction::SessionEnded {
            tree,
            peer,
            transferred,
            uninterrupted,
            settled,
            complete,
            caught_up,
        });
    }

    /// Returns the next action for the engine, which must charge `budget` for each datagram that it sends.
    /// Call this once per received datagram instead of once per message, so that responses can share
    /// datagrams.
    pub fn poll_action(
        &mut self,
        now: Now,
        budget: &mut Budget,
        source: &mut RepairSource<'_>,
    ) -> Option<SyncAction> {
        let newer = self.reannounced.take();
        if !newer.is_empty() {
            self.send_ids(newer, |ids| Message::IHave { repair: true, large: false, ids });
        }
        self.actions.pop_front().or_else(|| self.next_datagram(now, budget, source))
    }

    pub fn metrics(&self) -> SyncMetrics {
        SyncMetrics { needs_dropped: self.fetches.dropped, ..self.metrics }
    }
}
