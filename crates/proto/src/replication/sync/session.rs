//! The requester's side of an anti-entropy session (`S4`). The requester descends the Merkle tree where
//! digests differ, and then lists the records under the differing nodes, until every request has a response.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use hearsay_base::Backoff;

use super::fetch::{FAR_STREAM_WINDOW, FetchQueue};
use super::passes::{ListScope, Pass};
use super::schedule::SessionPlan;
use super::streams::Route;
use crate::algorithms::merkle::{BUCKETS, LEVEL_MAX, bucket_range, differing, list_level};
use crate::shared::record::{RumorId, Tree};
use crate::shared::replica::{Replica, WRITTEN_SINCE};
use crate::shared::wire::{DiffItem, ListRange, Message, WalkItem, message_bytes};
use crate::time::{Mono, Second};

/// Maximum unanswered requests of an anti-entropy session that uses datagrams.
const REQUESTS_IN_FLIGHT_MAX: usize = 32;
/// Maximum unanswered requests of an anti-entropy session that uses a stream. Each response announces up to
/// 4,000 records, which must all fit in the fetch queue.
const STREAM_REQUESTS_IN_FLIGHT_MAX: usize = 8;
/// The same limit for a far peer, while neither member has more than one window of records to fetch.
const FAR_STREAM_REQUESTS_IN_FLIGHT_MAX: usize = 16;
/// Maximum size of one request on a stream. Together with `STREAM_REQUEST_BURST`, the maximum requests sent
/// back to back, this limits how long anti-entropy holds the engine's mutex.
const STREAM_REQUEST_BYTES_MAX: usize = 12_000;
const STREAM_REQUEST_BURST: u32 = 2;
/// An anti-entropy session switches from datagrams to a stream once it has this much work left. Work is the
/// number of Merkle nodes to compare plus the number of records that the peer will request.
const STREAM_WORK_THRESHOLD: usize = 1_024;
/// Requests are paced so that the peer can serve them all: a burst of `REQUEST_BURST`, then one every
/// `REQUEST_INTERVAL`.
const REQUEST_BURST: u32 = 16;
const REQUEST_INTERVAL: Duration = Duration::from_micros(500);
/// Maximum retries of a request, with exponential backoff.
const RETRIES_MAX: u32 = 3;
/// How many times a request may use up all its retries and start over, while the peer still responds but the
/// session makes no progress.
const RETRY_ROUNDS_MAX: u32 = 4;
const WALK_HEADER_BYTES: usize = 16;
const WALK_ITEM_BYTES: usize = 67;
const LIST_HEADER_BYTES: usize = 12;
const RANGE_HEADER_BYTES: usize = 6;
/// Approximate maximum of records that are read at a time to list a range of buckets. A range can hold many
/// more if the store has grown since the session began.
const LISTED_RECORDS_MAX: usize = 2_048;
/// Maximum buckets whose records are all exchanged in one session, after normal sessions have failed to
/// repair a difference (`S8`).
const FULL_EXCHANGE_BUCKETS_MAX: usize = 64;
/// An anti-entropy session that is only waiting for records ends if the peer sends nothing for this long.
const QUIET_TIMEOUT: Duration = Duration::from_secs(2);
/// A session that is only waiting for the peer to request records ends after this many response timeouts. The
/// peer retries a request after 1, 2 and 4 timeouts, so if none has arrived by then, the peer got the records
/// from other members.
const PEER_REQUEST_TIMEOUTS_MAX: u32 = 8;

/// A session compares the replicas as of a past second. After running for this many seconds, it starts moving
/// that second forward, because members can reconstruct only recent Merkle trees.
const ADVANCE_AFTER_SECS: u64 = 3;

/// What an anti-entropy session has learned about why the two replicas differ.
#[derive(Clone, Copy, Default)]
pub(super) struct SessionFindings {
    /// Whether keys in the differing buckets are being written. Anti-entropy skips recently written keys, so
    /// the Merkle roots can differ although nothing is missing.
    pub has_concurrent_writes: bool,
    /// Whether entries with old timestamps, such as default values, were still in flight. If so, an old
    /// timestamp does not prove that an earlier session missed the record.
    pub is_unsettled: bool,
    /// Whether this member rejected a record that it had requested.
    pub has_rejected: bool,
    /// Whether this member rejected or skipped a record because its store is full.
    pub is_store_full: bool,
    /// The write time of the oldest entry that the peer requested.
    pub oldest_sent: Option<Second>,
}

enum RequestKind {
    Walk(Vec<(u8, u16)>),
    /// For each bucket range in the list that was sent, the parts that the peer has not acknowledged yet.
    List(Vec<Vec<(u16, u16)>>),
}

struct Request {
    requested: RequestKind,
    since: Mono,
    deadline: Mono,
    retries: u32,
    rounds: u32,
}

pub(super) struct Session {
    pub plan: SessionPlan,
    pub route: Route,
    pub findings: SessionFindings,
    /// The second as of which new requests compare the replicas. It may be later than `plan.settled`, which
    /// is safe: the entries of a later second include or replace those of an earlier one.
    pub settled: Second,
    started_at: Mono,
    /// The local records to push to the peer without a request, during a full exchange of the differing
    /// buckets (`S8`).
    pub unsolicited: Vec<RumorId>,
    /// How many more buckets this session may exchange in full (`S8`).
    buckets_left: usize,
    /// The number of records and liveness statements exchanged, in both directions.
    pub transferred: u64,
    /// `false` once any request has been abandoned.
    pub uninterrupted: bool,
    salt: u32,
    /// Sequence number of the next request.
    pub seq: u32,
    /// Maximum size of a message in a datagram.
    datagram_payload_max: usize,
    list_level: u8,
    walks: VecDeque<(u8, u16)>,
    lists: VecDeque<(u16, u16)>,
    requests: BTreeMap<u32, Request>,
    /// Maximum unanswered requests while the session uses a stream.
    stream_window: usize,
    /// When the rate limit allows another full burst of requests.
    next_burst_at: Mono,
    /// The number of records that the peer has said it will request.
    pub wants_expected: u64,
    /// The number of records that the peer has requested so far.
    pub served: u64,
    /// When the peer last sent a message for this session.
    pub received_at: Mono,
    /// When a response last arrived, or a record was last transferred.
    pub progressed_at: Mono,
    /// Number of records that the peer has announced and this member lacks.
    pub announced: u64,
    pass: Pass,
    /// Whether this member's store is full, so that the session skips the keys that it lacks.
    skips_missing: bool,
}

impl Session {
    pub fn new(
        now: Mono,
        plan: SessionPlan,
        salt: u32,
        seq: u32,
        max_payload: usize,
        view: &dyn Replica,
    ) -> Session {
        let list_level = match plan {
            SessionPlan { full: true, .. } => LEVEL_MAX,
            SessionPlan { far: true, .. } => 0,
            _ => list_level(view.count()),
        };
        let mut session = Session {
            plan,
            route: Route::Datagrams,
            findings: SessionFindings::default(),
            settled: plan.settled,
            started_at: now,
            unsolicited: Vec::new(),
            buckets_left: FULL_EXCHANGE_BUCKETS_MAX,
            transferred: 0,
            uninterrupted: true,
            salt,
            seq,
            datagram_payload_max: max_payload,
            list_level,
            walks: VecDeque::new(),
            lists: VecDeque::new(),
            requests: BTreeMap::new(),
            stream_window: STREAM_REQUESTS_IN_FLIGHT_MAX,
            next_burst_at: now,
            wants_expected: 0,
            served: 0,
            received_at: now,
            progressed_at: now,
            announced: 0,
            pass: Pass::default(),
            skips_missing: false,
        };
        session.expand_node(0, 0);
        session
    }

    /// Moves the second as of which the replicas are compared forward. A long session needs this, because
    /// members can reconstruct only recent Merkle trees.
    pub fn advance_compared_second(&mut self, now: Mono) {
        if self.plan.tree == Tree::Entries {
            let passed = now.since(self.started_at).as_secs().saturating_sub(ADVANCE_AFTER_SECS);
            self.settled = self.plan.settled.plus(passed as u32);
        }
    }

    /// Decides which keys the next list comparisons ignore (`S13`). `skips_missing` means that this member's
    /// store is too full for new keys.
    pub fn update_scope(&mut self, now: Mono, skips_missing: bool) {
        if self.plan.tree != Tree::Entries || self.plan.full {
            return;
        }
        self.skips_missing = skips_missing;
        self.findings.is_store_full |= skips_missing;
        if self.pass.is_split_due(now.since(self.started_at), self.announced + self.wants_expected) {
            let unanswered = self.requests.values().flat_map(|request| match &request.requested {
                RequestKind::List(left) => left.as_slice(),
                RequestKind::Walk(_) => &[],
            });
            self.pass = Pass::First { later: unanswered.flatten().chain(&self.lists).copied().collect() };
        }
    }

    /// Allows more requests in flight to a far peer, unless they would only find records faster than the two
    /// members fetch them.
    pub fn update_stream_window(&mut self, fetches: &FetchQueue) {
        let to_transfer = fetches.len() + self.wants_expected.saturating_sub(self.served) as usize;
        let is_search_slowest =
            fetches.far_streams.contains(&self.plan.peer) && to_transfer <= FAR_STREAM_WINDOW;
        self.stream_window =
            if is_search_slowest { FAR_STREAM_REQUESTS_IN_FLIGHT_MAX } else { STREAM_REQUESTS_IN_FLIGHT_MAX };
    }

    /// Whether the session has found enough differences to justify opening a stream (`S9`).
    pub fn is_large(&self) -> bool {
        let open =
            self.walks.len() + self.lists.len() + self.wants_expected.saturating_sub(self.served) as usize;
        self.plan.tree == Tree::Entries && !self.plan.full && open >= STREAM_WORK_THRESHOLD
    }

    fn max_payload(&self) -> usize {
        if self.route == Route::Stream { STREAM_REQUEST_BYTES_MAX } else { self.datagram_payload_max }
    }

    fn window(&self) -> usize {
        if self.route == Route::Stream { self.stream_window } else { REQUESTS_IN_FLIGHT_MAX }
    }

    /// Whether the search is finished: every request has a response, and nothing is left to compare.
    pub fn is_search_done(&self) -> bool {
        self.is_pass_done() && !self.pass.has_deferred_ranges()
    }

    fn is_pass_done(&self) -> bool {
        self.walks.is_empty() && self.lists.is_empty() && self.requests.is_empty()
    }

    /// When the session ends if nothing more arrives, or [`Mono::FAR`] while it is still searching for
    /// differences. `open` is the number of records still expected from the peer.
    pub fn ends_at(&self, wait: Duration, open: usize) -> Mono {
        if !self.is_search_done() {
            Mono::FAR
        } else if open > 0 {
            self.received_at + QUIET_TIMEOUT
        } else if self.served < self.wants_expected {
            self.received_at + QUIET_TIMEOUT.min(wait * PEER_REQUEST_TIMEOUTS_MAX)
        } else {
            self.received_at
        }
    }

    /// Returns the new requests that may be sent now, within the limits on request rate and on unanswered
    /// requests.
    pub fn poll_requests(&mut self, now: Mono, wait: Duration, view: &dyn Replica) -> Vec<Message> {
        if self.is_pass_done() {
            self.lists = self.pass.take_deferred_ranges();
        }
        let mut messages = Vec::new();
        while self.requests.len() < self.window() && self.next_request_at() <= now {
            let Some((message, requested)) = self.build_next_request(view) else { break };
            self.record_sent(
                now,
                Request { requested, since: now, deadline: now + wait, retries: 0, rounds: 0 },
            );
            messages.push(message);
        }
        messages
    }

    /// When the rate limit allows the next new request.
    fn next_request_at(&self) -> Mono {
        let burst = if self.route == Route::Stream { STREAM_REQUEST_BURST } else { REQUEST_BURST };
        Mono(self.next_burst_at.0.saturating_sub((REQUEST_INTERVAL * (burst - 1)).as_nanos() as u64))
    }

    /// Tracks a sent request under the next sequence number.
    fn record_sent(&mut self, now: Mono, request: Request) {
        self.requests.insert(self.seq, request);
        self.seq = self.seq.wrapping_add(1);
        self.next_burst_at = self.next_burst_at.max(now) + REQUEST_INTERVAL;
    }

    fn build_next_request(&mut self, view: &dyn Replica) -> Option<(Message, RequestKind)> {
        let mut items = Vec::new();
        let mut positions = Vec::new();
        while WALK_HEADER_BYTES + (items.len() + 1) * WALK_ITEM_BYTES <= self.max_payload() {
            let Some((level, index)) = self.walks.pop_front() else { break };
            if let Some(children) = view.digests(self.salt, level, index) {
                items.push(WalkItem { level, index, children });
                positions.push((level, index));
            }
        }
        if !items.is_empty() {
            return Some((self.walk_message(items), RequestKind::Walk(positions)));
        }
        let ranges = self.take_list_ranges(view);
        self.findings.has_concurrent_writes |=
            ranges.iter().flat_map(|r| &r.tags).any(|t| t.version == WRITTEN_SINCE);
        let left: Vec<Vec<(u16, u16)>> = ranges.iter().map(|r| vec![(r.first, r.last)]).collect();
        (!ranges.is_empty()).then(|| (self.list_message(ranges), RequestKind::List(left)))
    }

    fn walk_message(&self, items: Vec<WalkItem>) -> Message {
        Message::Walk { seq: self.seq, tree: self.plan.tree, settled: self.settled, salt: self.salt, items }
    }

    fn list_message(&self, ranges: Vec<ListRange>) -> Message {
        let (seq, settled) = (self.seq, self.settled);
        match self.pass.scope(self.skips_missing) {
            ListScope { skips_offers: false, skips_wants: false } => {
                Message::List { seq, tree: self.plan.tree, settled, ranges }
            }
            ListScope { skips_offers, skips_wants } => {
                Message::PartialList { skips_offers, skips_wants, seq, settled, ranges }
            }
        }
    }

    /// Picks the next differing bucket whose records are all exchanged (`S8`). The choice is random, so that
    /// a bucket that stays different cannot starve the others.
    fn next_bucket_to_exchange(&mut self) -> Option<(u16, u16)> {
        if self.buckets_left == 0 {
            self.uninterrupted &= self.lists.is_empty();
            self.lists.clear();
        }
        let any = self.salt as usize % self.lists.len().max(1);
        let bucket = self.lists.swap_remove_back(any)?;
        self.buckets_left -= 1;
        Some(bucket)
    }

    /// Lists the local records of as many queued bucket ranges as fit in one request. A range that does not
    /// fit is split at a bucket boundary.
    fn take_list_ranges(&mut self, view: &dyn Replica) -> Vec<ListRange> {
        let mut ranges = Vec::new();
        if self.plan.full {
            while LIST_HEADER_BYTES + (ranges.len() + 1) * RANGE_HEADER_BYTES <= self.max_payload() {
                let Some((first, last)) = self.next_bucket_to_exchange() else { break };
                let mut local = view.list(first, last);
                local.dedup();
                local.iter().for_each(|tag| view.offers(tag, &mut |offer| self.unsolicited.push(offer.id)));
                ranges.push(ListRange { first, last, tags: Vec::new() });
            }
            return ranges;
        }
        let mut bytes = LIST_HEADER_BYTES;
        let width = u16::try_from(LISTED_RECORDS_MAX * BUCKETS / view.count().max(1)).unwrap_or(u16::MAX);
        while let Some((first, end)) = self.lists.pop_front() {
            let last = end.min(first.saturating_add(width));
            if last < end {
                self.lists.push_front((last + 1, end));
            }
            let mut tags = view.list(first, last);
            let (head, each) =
                if first == last { (RANGE_HEADER_BYTES, 6) } else { (RANGE_HEADER_BYTES + 1, 7) };
            // In a sparse range, the encoded gap between two buckets takes more than one byte.
            let long = if first == last { 0 } else { (usize::from(last - first) / 128).min(tags.len()) + 4 };
            let fit = self.max_payload().saturating_sub(bytes + head + long) / each;
            if tags.len() <= fit {
                bytes += head + long + each * tags.len();
                ranges.push(ListRange { first, last, tags });
                continue;
            }
            if !ranges.is_empty() && fit < 64 {
                self.lists.push_front((first, last));
                break;
            }
            let cut = tags.get(fit).map_or(last, |t| t.bucket);
            if cut > first {
                tags.retain(|t| t.bucket < cut);
                self.lists.push_front((cut, last));
                ranges.push(ListRange { first, last: cut - 1, tags });
            } else if ranges.is_empty() {
                // A single bucket overflows the datagram, which takes a store of over 10^7 records. Truncate
                // the list. The peer then assumes that this member lacks the omitted records.
                if first < last {
                    self.lists.push_front((first + 1, last));
                }
                tags.retain(|t| t.bucket == first);
                tags.truncate(fit);
                ranges.push(ListRange { first, last: first, tags });
            } else {
                self.lists.push_front((first, last));
            }
            break;
        }
        ranges
    }

    /// Whether the request `seq` is still waiting for a response.
    pub fn awaits(&self, seq: u32) -> bool {
        self.requests.contains_key(&seq)
    }

    /// Handles the peer's response (DIFF) to the request `seq`. `view` must show the local replica as of the
    /// second that the request compared.
    pub fn handle_diff(
        &mut self,
        now: Mono,
        wait: Duration,
        seq: u32,
        items: &[DiffItem],
        view: &dyn Replica,
    ) {
        let Some(mut request) = self.requests.remove(&seq) else { return };
        (self.received_at, self.progressed_at) = (now, now);
        request.deadline = now + wait;
        request.since = now;
        request.retries = 0;
        let done = match &mut request.requested {
            RequestKind::Walk(positions) => {
                for item in items {
                    let before = positions.len();
                    positions.retain(|p| *p != (item.level, item.index));
                    if positions.len() < before {
                        self.descend(item, view);
                    }
                }
                positions.is_empty()
            }
            RequestKind::List(left) => {
                let (mut k, mut first) = (usize::MAX, None);
                let mut settle = |k: usize, from: u16, to: u16| {
                    if let Some(parts) = left.get_mut(k) {
                        *parts = parts.iter().flat_map(|part| subtract_range(*part, from, to)).collect();
                    }
                };
                for (n, item) in items.iter().enumerate() {
                    match item.level {
                        3 => {
                            (k, first) = (usize::from(item.index), None);
                            self.wants_expected += u64::from(item.bitmap);
                            if items.get(n + 1).is_none_or(|next| next.level == 3) {
                                settle(k, 0, u16::MAX);
                            }
                        }
                        1 => first = Some(item.bitmap),
                        _ => settle(k, first.take().unwrap_or(u16::MAX), item.bitmap),
                    }
                }
                // On a stream, the peer sends only one response to a list, so queue the unacknowledged ranges
                // again immediately.
                if self.route == Route::Stream {
                    left.drain(..).flatten().rev().for_each(|range| self.lists.push_front(range));
                }
                left.iter().all(Vec::is_empty)
            }
        };
        if !done {
            self.requests.insert(seq, request);
        }
    }

    fn descend(&mut self, item: &DiffItem, view: &dyn Replica) {
        let level = item.level + 1;
        let mut digests = item.children.iter();
        for i in (0..16u16).filter(|i| item.bitmap >> i & 1 == 1) {
            let (child, remote) = (item.index << 4 | i, digests.next());
            let local = if level < self.list_level { view.digests(self.salt, level, child) } else { None };
            let Some((remote, local)) = remote.zip(local) else {
                self.expand_node(level, child);
                continue;
            };
            let bits = differing(&local, remote);
            for j in (0..16u16).filter(|j| bits >> j & 1 == 1) {
                self.expand_node(level + 1, child << 4 | j);
            }
        }
    }

    /// Queues a Merkle node whose digests differ. If the node is deep enough, its records will be listed.
    /// Otherwise its children will be compared.
    fn expand_node(&mut self, level: u8, index: u16) {
        if level >= self.list_level {
            let range = bucket_range(level, index).into_inner();
            self.lists.push_back(range);
            self.pass.record(range);
        } else {
            self.walks.push_back((level, index));
        }
    }

    /// Retries the unanswered parts of overdue requests, under new sequence numbers. Returns `None` if the
    /// peer is silent and the session must be abandoned.
    pub fn handle_timeout(&mut self, now: Mono, wait: Duration, view: &dyn Replica) -> Option<Vec<Message>> {
        let due: Vec<u32> =
            self.requests.iter().filter(|(_, r)| r.deadline <= now).map(|(s, _)| *s).collect();
        let mut messages = Vec::new();
        for old in due {
            let Some(mut request) = self.requests.remove(&old) else { continue };
            if request.retries >= RETRIES_MAX {
                if self.received_at <= request.since {
                    return None;
                }
                // The peer is responsive, but may be dropping requests because it is short of bandwidth.
                // Start the retries over, because abandoning the request would skip the same keys in every
                // session.
                request.rounds = if self.progressed_at > request.since { 0 } else { request.rounds + 1 };
                request.retries = 0;
                request.since = now;
                if request.rounds > RETRY_ROUNDS_MAX {
                    self.uninterrupted = false;
                    continue;
                }
            } else {
                request.retries += 1;
            }
            request.deadline = now + Backoff::with_doublings(wait, RETRIES_MAX).delay(request.retries);
            let message = match &mut request.requested {
                RequestKind::Walk(positions) => {
                    let items = positions.iter().filter_map(|&(level, index)| {
                        let children = view.digests(self.salt, level, index)?;
                        Some(WalkItem { level, index, children })
                    });
                    self.walk_message(items.collect())
                }
                RequestKind::List(left) => {
                    let parts: Vec<(u16, u16)> = left.iter().flatten().copied().collect();
                    *left = parts.iter().map(|part| vec![*part]).collect();
                    let ranges = parts.iter().map(|&(first, last)| {
                        let tags = if self.plan.full { Vec::new() } else { view.list(first, last) };
                        ListRange { first, last, tags }
                    });
                    self.list_message(ranges.collect())
                }
            };
            if message_bytes(&message) > self.max_payload() {
                // The retry no longer fits in one message, because its ranges were split or have gained
                // records. Queue the ranges for new requests.
                if let RequestKind::List(left) = request.requested {
                    self.lists.extend(left.into_iter().flatten());
                }
                continue;
            }
            messages.push(message);
            self.record_sent(now, request);
        }
        Some(messages)
    }

    /// When the next request times out, or when the rate limit allows a new one. If the send or fetch queue
    /// is `backlogged`, only timeouts count.
    pub fn deadline(&self, backlogged: bool) -> Mono {
        let requests = self.requests.values().map(|r| r.deadline);
        let held_back =
            self.requests.len() < self.window() && !(self.walks.is_empty() && self.lists.is_empty());
        let held_back = (held_back || self.is_pass_done() && self.pass.has_deferred_ranges()) && !backlogged;
        requests.chain(held_back.then(|| self.next_request_at())).min().unwrap_or(Mono::FAR)
    }
}

/// Subtracts the buckets `from..=to` from the range `part`.
fn subtract_range(part: (u16, u16), from: u16, to: u16) -> impl Iterator<Item = (u16, u16)> {
    let (first, last) = part;
    let apart = to < first || from > last || from > to;
    let below = (!apart && from > first).then(|| (first, from - 1));
    let above = (!apart && to < last).then(|| (to + 1, last));
    apart.then_some(part).into_iter().chain(below).chain(above)
}
