//! A session, on the side of the requester (`S4`): it descends the tree where digests differ and lists the records below, until every
//! request is answered.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::lanes::Route;
use super::passes::{Pass, Scope};
use super::schedule::Plan;
use crate::merkle::{BUCKETS, LEVEL_MAX, bucket_range, differing, list_level};
use crate::record::{RumorId, Tree};
use crate::replica::{Replica, WRITTEN_SINCE};
use crate::time::{Mono, Second};
use crate::wire::{DiffItem, ListRange, Message, WalkItem, message_bytes};

/// Most requests under way.
const WINDOW: usize = 32;
/// Most requests under way on a lane. Each answer announces up to 4,000 records, and all must fit the fetch queue.
const LANE_WINDOW: usize = 8;
/// Most bytes of a request on a lane, and most requests made at once. Both bound the time for which repair holds the engine's mutex.
const LANE_ROOM: usize = 12_000;
const LANE_BURST: u32 = 2;
/// A session asks for a lane when this many nodes wait to be compared, or when the peer has promised to ask for this many records.
const LARGE_FROM: usize = 1_024;
/// Most requests sent at once, and the time between two after that, so that a peer answers them all.
const BURST: u32 = 16;
const BURST_INTERVAL: Duration = Duration::from_micros(500);
/// Most repetitions of a request, each after twice the time.
const TRIES: u32 = 3;
/// How often a request begins anew after all its repetitions, if the peer sent something meanwhile but the session made no progress.
const ROUNDS: u32 = 4;
const WALK_HEAD: usize = 16;
const WALK_ITEM: usize = 67;
const LIST_HEAD: usize = 12;
const RANGE_HEAD: usize = 6;
/// About how many records are listed at a time. A range can be much larger, if the store has grown since the session began.
const LISTED_MAX: usize = 2_048;
/// Most buckets of which a full session exchanges all records.
const FULL_BUCKETS_MAX: usize = 64;
/// Time after which a session ends that waits for records and gets none.
const QUIET_TIMEOUT: Duration = Duration::from_secs(2);
/// A session that only waits for the peer's WANTs ends after this many times W, the wait for an answer. The peer repeats a WANT after
/// 1, 2 and 4 W; by then other members have answered it.
const UNASKED_WAITS: u32 = 8;

/// After this many seconds, a session's requests compare later and later seconds. Members can only reconstruct recent trees.
const ADVANCE_AFTER_SECS: u64 = 3;

/// What a session has found out about its difference.
#[derive(Clone, Copy, Default)]
pub(super) struct Findings {
    /// Entries changed where the roots differ. Members skip versions of such keys, so the roots can differ although nothing is missing.
    pub is_busy: bool,
    /// Entries with old stamps, such as defaults, were in flight, so the age of a record does not show that it was missed.
    pub is_unsettled: bool,
    /// This member rejected a record that it had requested.
    pub has_rejected: bool,
    /// The reason was a lack of room.
    pub lacks_room: bool,
    /// When the oldest entry was written that the peer requested.
    pub oldest_sent: Option<Second>,
}

enum RequestKind {
    Walk(Vec<(u8, u16)>),
    /// What is left of each range, in the order of the LIST.
    List(Vec<Vec<(u16, u16)>>),
}

struct Request {
    requested: RequestKind,
    since: Mono,
    deadline: Mono,
    tries: u32,
    rounds: u32,
}

pub(super) struct Session {
    pub plan: Plan,
    pub route: Route,
    pub findings: Findings,
    /// The second that new requests compare. A peer's entries of a later second include or replace those of `plan.settled`.
    pub settled: Second,
    started_at: Mono,
    /// Records to send to the peer although it has not asked for them, because the session is full.
    pub unasked: Vec<RumorId>,
    /// How many buckets may still be exchanged in a full session.
    buckets_left: usize,
    /// Number of records and claims that were exchanged, in both directions.
    pub moved: u64,
    /// False once a request was given up.
    pub whole: bool,
    salt: u32,
    /// Number of the next request.
    pub seq: u32,
    /// Most bytes of a message in a datagram.
    datagram_room: usize,
    list_level: u8,
    walks: VecDeque<(u8, u16)>,
    lists: VecDeque<(u16, u16)>,
    requests: BTreeMap<u32, Request>,
    /// When another burst may be sent.
    next_burst_at: Mono,
    /// Number of records for which the peer has said that it will ask.
    pub promised: u64,
    /// Number of records for which the peer has asked since.
    pub served: u64,
    /// When the peer last sent something that belongs to the session.
    pub received_at: Mono,
    /// When a request was last answered, or a record moved.
    pub progressed_at: Mono,
    /// Number of records that the peer has announced and this member lacks.
    pub announced: u64,
    pass: Pass,
    /// This member has no room for keys that it lacks.
    skips_missing: bool,
}

impl Session {
    pub fn new(now: Mono, plan: Plan, salt: u32, seq: u32, room: usize, view: &dyn Replica) -> Session {
        let list_level = match plan {
            Plan { full: true, .. } => LEVEL_MAX,
            Plan { far: true, .. } => 0,
            _ => list_level(view.count()),
        };
        let mut session = Session {
            plan,
            route: Route::Datagrams,
            findings: Findings::default(),
            settled: plan.settled,
            started_at: now,
            unasked: Vec::new(),
            buckets_left: FULL_BUCKETS_MAX,
            moved: 0,
            whole: true,
            salt,
            seq,
            datagram_room: room,
            list_level,
            walks: VecDeque::new(),
            lists: VecDeque::new(),
            requests: BTreeMap::new(),
            next_burst_at: now,
            promised: 0,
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

    /// Moves the compared second on, so that a long session does not outlast the trees that members can reconstruct.
    pub fn advance(&mut self, now: Mono) {
        if self.plan.tree == Tree::Entries {
            let passed = now.since(self.started_at).as_secs().saturating_sub(ADVANCE_AFTER_SECS);
            self.settled = self.plan.settled.plus(passed as u32);
        }
    }

    /// Decides which keys the next lists leave out (`S13`). `skips_missing`: this member has no room for keys that it lacks.
    pub fn update_scope(&mut self, now: Mono, skips_missing: bool) {
        if self.plan.tree != Tree::Entries || self.plan.full || !self.plan.reads_partial_lists {
            return;
        }
        self.skips_missing = skips_missing;
        self.findings.lacks_room |= skips_missing;
        if self.pass.is_split_due(now.since(self.started_at), self.announced + self.promised) {
            let unanswered = self.requests.values().flat_map(|request| match &request.requested {
                RequestKind::List(left) => left.as_slice(),
                RequestKind::Walk(_) => &[],
            });
            self.pass = Pass::First { later: unanswered.flatten().chain(&self.lists).copied().collect() };
        }
    }

    /// Whether the session has found so many differences that a lane is worth its connection (`S9`).
    pub fn is_large(&self) -> bool {
        let open = self.walks.len() + self.lists.len() + self.promised.saturating_sub(self.served) as usize;
        self.plan.tree == Tree::Entries && !self.plan.full && open >= LARGE_FROM
    }

    fn room(&self) -> usize {
        if self.route == Route::Lane { LANE_ROOM } else { self.datagram_room }
    }

    fn window(&self) -> usize {
        if self.route == Route::Lane { LANE_WINDOW } else { WINDOW }
    }

    /// Whether every request is answered, so that all differences are found.
    pub fn is_found(&self) -> bool {
        self.is_pass_done() && !self.pass.has_later()
    }

    fn is_pass_done(&self) -> bool {
        self.walks.is_empty() && self.lists.is_empty() && self.requests.is_empty()
    }

    /// When the session ends if nothing more comes; [`Mono::FAR`] while requests are unanswered. `open`: records still wanted of the peer.
    pub fn ends(&self, wait: Duration, open: usize) -> Mono {
        if !self.is_found() {
            Mono::FAR
        } else if open > 0 {
            self.received_at + QUIET_TIMEOUT
        } else if self.served < self.promised {
            self.received_at + QUIET_TIMEOUT.min(wait * UNASKED_WAITS)
        } else {
            self.received_at
        }
    }

    /// Requests to send now.
    pub fn pump(&mut self, now: Mono, wait: Duration, view: &dyn Replica) -> Vec<Message> {
        if self.is_pass_done() {
            self.lists = self.pass.take_later();
        }
        let mut messages = Vec::new();
        while self.requests.len() < self.window() && self.next_request() <= now {
            let Some((message, requested)) = self.next(view) else { break };
            self.record_sent(
                now,
                Request { requested, since: now, deadline: now + wait, tries: 0, rounds: 0 },
            );
            messages.push(message);
        }
        messages
    }

    /// When the next new request may leave.
    fn next_request(&self) -> Mono {
        let burst = if self.route == Route::Lane { LANE_BURST } else { BURST };
        Mono(self.next_burst_at.0.saturating_sub((BURST_INTERVAL * (burst - 1)).as_nanos() as u64))
    }

    /// Records a request that leaves under the next number.
    fn record_sent(&mut self, now: Mono, request: Request) {
        self.requests.insert(self.seq, request);
        self.seq = self.seq.wrapping_add(1);
        self.next_burst_at = self.next_burst_at.max(now) + BURST_INTERVAL;
    }

    fn next(&mut self, view: &dyn Replica) -> Option<(Message, RequestKind)> {
        let mut items = Vec::new();
        let mut positions = Vec::new();
        while WALK_HEAD + (items.len() + 1) * WALK_ITEM <= self.room() {
            let Some((level, index)) = self.walks.pop_front() else { break };
            if let Some(children) = view.digests(self.salt, level, index) {
                items.push(WalkItem { level, index, children });
                positions.push((level, index));
            }
        }
        if !items.is_empty() {
            return Some((self.walk(items), RequestKind::Walk(positions)));
        }
        let ranges = self.ranges(view);
        self.findings.is_busy |= ranges.iter().flat_map(|r| &r.tags).any(|t| t.version == WRITTEN_SINCE);
        let left: Vec<Vec<(u16, u16)>> = ranges.iter().map(|r| vec![(r.first, r.last)]).collect();
        (!ranges.is_empty()).then(|| (self.list(ranges), RequestKind::List(left)))
    }

    fn walk(&self, items: Vec<WalkItem>) -> Message {
        Message::Walk { seq: self.seq, tree: self.plan.tree, settled: self.settled, salt: self.salt, items }
    }

    fn list(&self, ranges: Vec<ListRange>) -> Message {
        let (seq, settled) = (self.seq, self.settled);
        match self.pass.scope(self.skips_missing) {
            Scope { skips_offers: false, skips_wants: false } => {
                Message::List { seq, tree: self.plan.tree, settled, ranges }
            }
            Scope { skips_offers, skips_wants } => {
                Message::PartialList { skips_offers, skips_wants, seq, settled, ranges }
            }
        }
    }

    /// The next bucket of a full session: any of those that differ, since a bucket that stays different must not keep others waiting.
    fn next_to_exchange(&mut self) -> Option<(u16, u16)> {
        if self.buckets_left == 0 {
            self.whole &= self.lists.is_empty();
            self.lists.clear();
        }
        let any = self.salt as usize % self.lists.len().max(1);
        let bucket = self.lists.swap_remove_back(any)?;
        self.buckets_left -= 1;
        Some(bucket)
    }

    /// As many of the ranges to list as fit a datagram; a range that does not fit is cut between buckets.
    fn ranges(&mut self, view: &dyn Replica) -> Vec<ListRange> {
        let mut ranges = Vec::new();
        if self.plan.full {
            while LIST_HEAD + (ranges.len() + 1) * RANGE_HEAD <= self.room() {
                let Some((first, last)) = self.next_to_exchange() else { break };
                let mut mine = view.list(first, last);
                mine.dedup();
                mine.iter().for_each(|tag| view.offers(tag, &mut |offer| self.unasked.push(offer.id)));
                ranges.push(ListRange { first, last, tags: Vec::new() });
            }
            return ranges;
        }
        let mut bytes = LIST_HEAD;
        let width = u16::try_from(LISTED_MAX * BUCKETS / view.count().max(1)).unwrap_or(u16::MAX);
        while let Some((first, end)) = self.lists.pop_front() {
            let last = end.min(first.saturating_add(width));
            if last < end {
                self.lists.push_front((last + 1, end));
            }
            let mut tags = view.list(first, last);
            let (head, each) = if first == last { (RANGE_HEAD, 6) } else { (RANGE_HEAD + 1, 7) };
            // A step between buckets takes more than one byte where they are sparse.
            let long = if first == last { 0 } else { (usize::from(last - first) / 128).min(tags.len()) + 4 };
            let fit = self.room().saturating_sub(bytes + head + long) / each;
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
                // One bucket alone does not fit a datagram (over 10^7 records): the records cut off count as missing here.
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

    /// Whether a request with this number is unanswered.
    pub fn awaits(&self, seq: u32) -> bool {
        self.requests.contains_key(&seq)
    }

    /// Handles a DIFF. `view` is of the second that its request compared.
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
        request.tries = 0;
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
                        *parts = parts.iter().flat_map(|part| without(*part, from, to)).collect();
                    }
                };
                for (n, item) in items.iter().enumerate() {
                    match item.level {
                        3 => {
                            (k, first) = (usize::from(item.index), None);
                            self.promised += u64::from(item.bitmap);
                            if items.get(n + 1).is_none_or(|next| next.level == 3) {
                                settle(k, 0, u16::MAX);
                            }
                        }
                        1 => first = Some(item.bitmap),
                        _ => settle(k, first.take().unwrap_or(u16::MAX), item.bitmap),
                    }
                }
                // On a lane a LIST has one answer, so the rest is requested immediately.
                if self.route == Route::Lane {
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
            let (child, theirs) = (item.index << 4 | i, digests.next());
            let mine = if level < self.list_level { view.digests(self.salt, level, child) } else { None };
            let Some((theirs, mine)) = theirs.zip(mine) else {
                self.expand_node(level, child);
                continue;
            };
            let bits = differing(&mine, theirs);
            for j in (0..16u16).filter(|j| bits >> j & 1 == 1) {
                self.expand_node(level + 1, child << 4 | j);
            }
        }
    }

    /// Lists the buckets of a node that differs if it lies deep enough, or else goes on to its children.
    fn expand_node(&mut self, level: u8, index: u16) {
        if level >= self.list_level {
            let range = bucket_range(level, index).into_inner();
            self.lists.push_back(range);
            self.pass.record(range);
        } else {
            self.walks.push_back((level, index));
        }
    }

    /// Repeats overdue requests under new numbers, each only for the part that was not answered. None: the peer is silent, and the session
    /// is to end.
    pub fn handle_timeout(&mut self, now: Mono, wait: Duration, view: &dyn Replica) -> Option<Vec<Message>> {
        let due: Vec<u32> =
            self.requests.iter().filter(|(_, r)| r.deadline <= now).map(|(s, _)| *s).collect();
        let mut messages = Vec::new();
        for old in due {
            let Some(mut request) = self.requests.remove(&old) else { continue };
            if request.tries >= TRIES {
                if self.received_at <= request.since {
                    return None;
                }
                // A peer that is short of bandwidth drops requests. Giving them up would skip the same keys in every session.
                request.rounds = if self.progressed_at > request.since { 0 } else { request.rounds + 1 };
                request.tries = 0;
                request.since = now;
                if request.rounds > ROUNDS {
                    self.whole = false;
                    continue;
                }
            } else {
                request.tries += 1;
            }
            request.deadline = now + wait * (1 << request.tries);
            let message = match &mut request.requested {
                RequestKind::Walk(positions) => {
                    let items = positions.iter().filter_map(|&(level, index)| {
                        let children = view.digests(self.salt, level, index)?;
                        Some(WalkItem { level, index, children })
                    });
                    self.walk(items.collect())
                }
                RequestKind::List(left) => {
                    let parts: Vec<(u16, u16)> = left.iter().flatten().copied().collect();
                    *left = parts.iter().map(|part| vec![*part]).collect();
                    let ranges = parts.iter().map(|&(first, last)| {
                        let tags = if self.plan.full { Vec::new() } else { view.list(first, last) };
                        ListRange { first, last, tags }
                    });
                    self.list(ranges.collect())
                }
            };
            if message_bytes(&message) > self.room() {
                // The ranges were cut in pieces, or hold more records by now, so they go into new requests.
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

    /// When the next request is overdue, or a new one may leave that was held back. `crowded`: so much waits to be sent that no new one is
    /// made.
    pub fn deadline(&self, crowded: bool) -> Mono {
        let requests = self.requests.values().map(|r| r.deadline);
        let held_back =
            self.requests.len() < self.window() && !(self.walks.is_empty() && self.lists.is_empty());
        let held_back = (held_back || self.is_pass_done() && self.pass.has_later()) && !crowded;
        requests.chain(held_back.then(|| self.next_request())).min().unwrap_or(Mono::FAR)
    }
}

/// What is left of `part`, a range of buckets, without the buckets from `from` to `to`.
fn without(part: (u16, u16), from: u16, to: u16) -> impl Iterator<Item = (u16, u16)> {
    let (first, last) = part;
    let apart = to < first || from > last || from > to;
    let below = (!apart && from > first).then(|| (first, from - 1));
    let above = (!apart && to < last).then(|| (to + 1, last));
    apart.then_some(part).into_iter().chain(below).chain(above)
}
