//! The locks that a member holds and waits for. The member alone knows them for sure, so a new keeper asks it (`L9`).
//!
//! A holder counts its session from the time when it sent a message, not from the answer. So a slow answer only ends a lock early (`L6`).

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::Locks;
use crate::message::Body;
use crate::requests::{Request, State};
use crate::types::*;

/// Time without an answer of the keeper after which the member tells the voters that it misses the keeper.
const SILENT: Time = 400 * MS;
/// Most members, voters and others, that are asked for the keeper at once.
const ASKED_MAX: usize = VOTERS_MAX + 1;
/// So often in `blocked_max` the event loop must say that it turns.
const ATTENDS: Time = 8;
/// Time after which a request with a timeout of zero ends if no keeper has answered.
const SEARCH: Time = 5 * SECOND;

impl Locks {
    /// Asks for a lock. [`LockEvent::Granted`] or [`LockEvent::Refused`] follows, at the latest after `timeout`. With a timeout of zero
    /// it is refused as soon as somebody else has the lock. None: this member has [`REQUESTS_MAX`] requests already.
    pub fn lock(&mut self, now: Time, key: LockKey, timeout: Time) -> Option<u64> {
        self.begin(now);
        if self.client.requests.all.len() >= REQUESTS_MAX {
            return None;
        }
        let id = self.client.next;
        self.client.next += 1;
        self.client.attended = self.now;
        if self.client.is_empty() {
            self.client.unsummed = self.now;
            // The keeper may have forgotten this member.
            self.client.unknown |= self.now >= self.client.heard + self.config.session;
        }
        let only_free = timeout == 0;
        let until = self.now.saturating_add(if only_free { SEARCH } else { timeout });
        let state = State::Waits { queued: false };
        let request = Request { key, state, until, only_free, holder: None, due: 0, tries: 0 };
        self.client.requests.put(id, request);
        self.work();
        Some(id)
    }

    /// Gives a lock back, or gives up waiting for it.
    pub fn release(&mut self, now: Time, request: u64) {
        self.begin(now);
        self.end(request);
        self.work();
    }

    /// Says that the event loop of the user's process turns (`L21`). Returns after which time that must be said again.
    pub fn attend(&mut self, now: Time) -> Time {
        self.begin(now);
        self.client.attended = self.now;
        self.config.blocked_max / ATTENDS
    }

    /// Until when the event loop may stand still. It was heard up to one period before it began to.
    fn attended_until(&self) -> Time {
        let longest = self.config.blocked_max.saturating_add(self.config.blocked_max / ATTENDS);
        self.client.attended.saturating_add(longest)
    }

    fn end(&mut self, request: u64) {
        self.client.requests.edit(request, |r| (r.state, r.due, r.tries) = (State::Over, 0, 0));
    }

    /// Whether this lock is still held. The answer is right even if the process has just paused and no other input has come since.
    pub fn holds(&self, now: Time, request: u64) -> bool {
        let in_time = now < self.held_until() || self.config.lacks(LockRule::LookFirst);
        in_time && self.client.requests.held.contains(&request)
    }

    fn held_until(&self) -> Time {
        if self.keeper.is_some() && !self.config.lacks(LockRule::KeeperEndsFirst) {
            // The next keeper does not ask this member which locks it holds, so they end before its lease (`L7`). It does ask for as long as
            // the session with the keeper before lasts.
            let by_session = if self.config.lacks(LockRule::KeepOwn) { 0 } else { self.client.held_until };
            return self.lease_until().saturating_sub(self.config.margin / 2).max(by_session);
        }
        self.client.held_until
    }

    /// Ends all locks of this member if its session is over or its event loop hangs.
    pub(super) fn client_expire(&mut self) {
        let blocked = self.now >= self.attended_until();
        if self.client.holds() && (blocked || self.now >= self.held_until()) {
            self.client_lose();
        }
    }

    /// This member has become keeper. Returns until when it still holds locks by its session with the keeper before, 0 if it holds none.
    pub(super) fn client_keeps(&mut self) -> Time {
        if !self.client.holds() {
            self.client.held_until = 0;
        }
        self.client.held_until
    }

    /// The keys that this member has held in other groups, if the keeper must learn them.
    fn untold_past(&self) -> impl Iterator<Item = Live> {
        // Whoever holds a lock in a group's first term has a larger token than its base.
        let least = self.term.as_ref().filter(|t| t.number == 1).map_or(0, |t| t.base);
        let room = REQUESTS_MAX.saturating_sub(self.client.requests.all.len());
        self.client.past.above(least).take(if self.client.tells_past { room } else { 0 })
    }

    pub(super) fn client_lose(&mut self) {
        self.client.held_until = 0;
        for request in std::mem::take(&mut self.client.requests.held) {
            self.client.requests.take(request);
            // A list that is on its way still has this lock, so its answer does not count.
            (self.client.unknown, self.client.sync_sent) = (true, 0);
            self.events.push_back(LockEvent::Lost { request });
        }
    }

    /// The keeper has changed: the new one must get all requests.
    pub(super) fn client_switch(&mut self) {
        // A keeper that never knew of a request need not hear that it is over.
        self.client.requests.drop_over();
        let tells = self.untold_past().next().is_some();
        self.client.tells_past = tells;
        self.client.unknown = !self.client.is_empty() || self.client.tells_past;
        self.client.sync_sent = 0;
        self.client.beats = false;
        self.client.silent = None;
        self.client.heard = 0;
    }

    /// Gives back all locks and gives up all waiting requests.
    pub(super) fn client_leave(&mut self) {
        self.client_lose();
        for request in self.client.requests.all.keys().copied().collect::<Vec<_>>() {
            self.end(request);
        }
    }

    /// Time until a message to a keeper that does not answer is repeated.
    fn again(&self) -> Time {
        let long = self.client.silent.is_some_and(|since| self.now >= since + 2 * SECOND);
        if long { SECOND } else { 2 * self.config.retry }
    }

    pub(super) fn client_tend(&mut self) {
        while let Some((until, id)) = self.client.requests.waiting.first().copied()
            && until <= self.now
        {
            let request = self.client.requests.all.get(&id);
            let queued = request.is_some_and(|r| r.state == State::Waits { queued: true });
            let holder = request.and_then(|r| r.holder);
            let answers = queued && self.client.silent.is_none() && self.term.is_some();
            let is_held = answers && (holder.is_some() || self.can_grant());
            self.refuse(id, if is_held { Refusal::Held(holder) } else { Refusal::NoQuorum });
        }
        let Some(keeper) = self.term.as_ref().map(|t| t.keeper) else { return };
        if self.client.unknown {
            if self.client.sync_sent == 0 || self.now >= self.client.sync_sent + self.again() {
                self.tell_all(keeper);
            }
        } else {
            self.tell_open(keeper);
            if !self.client.is_empty() && self.keeper.is_none() && self.now >= self.next_beat() {
                self.tell_beat(keeper);
            }
        }
        if self.client.silent.is_some_and(|since| self.now >= since + SILENT)
            && self.now >= self.client.missed + SILENT
        {
            self.miss_keeper(keeper);
        }
    }

    /// Whether the keeper can grant locks, as far as this member knows.
    fn can_grant(&self) -> bool {
        let decides = |term: &Term| term.decides(&BTreeSet::new(), |id| self.lives(id));
        if self.lacks_most() || self.rival().is_some() {
            false
        } else if self.keeper.is_some() {
            self.now < self.lease_until()
        } else {
            self.term.as_ref().is_some_and(decides)
        }
    }

    fn refuse(&mut self, request: u64, why: Refusal) {
        self.end(request);
        self.events.push_back(LockEvent::Refused { request, why });
    }

    fn next_beat(&self) -> Time {
        let client = &self.client;
        let every = if client.holds() { self.config.beat } else { self.config.poll };
        let every = if client.beats { self.again() } else { every };
        // Each grant prolongs the session, so a member that takes one lock after the other needs no BEAT for that. The keeper must compare
        // the sum nevertheless. As it may then ask for all requests, a member with many of them sends it less often.
        let compare = client.unsummed + self.config.poll + client.requests.all.len() as Time * MS;
        let next = (client.beat + every).min(compare.max(client.beat + self.config.retry));
        // While messages about requests are on their way, the checksum in a BEAT would differ from the keeper's.
        if client.requests.open.is_empty() { next } else { next + self.again() }
    }

    /// Tells the voters that the keeper does not answer. They may elect another one, or know that there is one.
    fn miss_keeper(&mut self, keeper: MemberId) {
        self.client.missed = self.now;
        let mut asked = self.term.as_ref().map_or(Vec::new(), |t| t.voters.clone());
        asked.extend(self.any_living());
        asked.retain(|id| *id != self.id && *id != keeper);
        asked.truncate(ASKED_MAX);
        self.post_all(asked, &Body::Ask { urgent: true, founds: None });
        if self.votes() {
            self.vote.wanted_until = self.now + 2 * SECOND;
        }
    }

    /// Tells the keeper all requests.
    fn tell_all(&mut self, keeper: MemberId) {
        self.client.requests.drop_over();
        let live = |(id, r): (&u64, &Request)| {
            let token = if let State::Holds { token } = r.state { token } else { 0 };
            Live { request: *id, key: r.key, token }
        };
        let live = self.client.requests.all.iter().map(live).chain(self.untold_past()).collect();
        let at = self.client.stamp(self.now);
        self.client.synced_at = at;
        self.client.sync_sent = self.now;
        self.client.unsummed = self.now;
        self.client.silent.get_or_insert(self.now);
        self.client.synced_next = self.client.next;
        self.post(keeper, Body::Sync { at, next: self.client.next, live });
    }

    /// Tells the keeper of each request of which it does not know the current state.
    fn tell_open(&mut self, keeper: MemberId) {
        while let Some((due, id)) = self.client.requests.open.first().copied()
            && due <= self.now
        {
            let at = self.client.stamp(self.now);
            let (now, retry) = (self.now, self.config.retry);
            self.client.requests.edit(id, |r| {
                r.due = now + (retry << r.tries.min(3));
                r.tries += 1;
            });
            let Some(request) = self.client.requests.all.get(&id) else { continue };
            let body = match request.state {
                State::Over => Body::Done { at, request: id },
                _ => Body::Lock { at, request: id, key: request.key },
            };
            self.client.silent.get_or_insert(self.now);
            self.post(keeper, body);
        }
    }

    fn tell_beat(&mut self, keeper: MemberId) {
        let at = self.client.stamp(self.now);
        self.client.beat = self.now;
        self.client.unsummed = self.now;
        self.client.beats = true;
        self.client.silent.get_or_insert(self.now);
        self.post(keeper, Body::Beat { at, sum: self.client.requests.sum });
    }

    pub(super) fn handle_keeper(&mut self, from: MemberId, body: &Body) {
        let is_keeper = self.term.as_ref().is_some_and(|t| t.keeper == from);
        if !is_keeper && !self.config.lacks(LockRule::OldMessages) {
            return;
        }
        self.client.silent = None;
        self.client.heard = self.now;
        match *body {
            Body::Answer { at, holds, sync } => self.handle_answer(at, holds, sync),
            Body::Grant { at, request, token, confirm } => {
                self.handle_grant(from, at, request, token, confirm)
            }
            Body::Queued { request, holder } => match self.client.requests.all.get(&request) {
                Some(known) if !known.waits() => {}
                Some(known) if known.only_free && holder.is_some() => {
                    self.refuse(request, Refusal::Held(holder));
                }
                _ => self.client.requests.edit(request, |r| {
                    (r.state, r.holder) = (State::Waits { queued: true }, holder);
                }),
            },
            Body::Ended { request } => match self.client.requests.state(request) {
                Some(State::Holds { .. }) => {
                    self.client.requests.take(request);
                    self.client.unknown = true;
                    self.events.push_back(LockEvent::Lost { request });
                }
                Some(State::Over) => {
                    self.client.requests.take(request);
                }
                // This member had not answered when it was the turn of its request, so it must ask again.
                Some(State::Waits { .. }) => self.client.requests.edit(request, |r| {
                    (r.state, r.due, r.tries) = (State::Waits { queued: false }, 0, 0);
                }),
                _ => {}
            },
            Body::Full { request } if self.client.requests.all.get(&request).is_some_and(Request::waits) => {
                self.refuse(request, Refusal::Full);
            }
            Body::Call { .. } => self.tell_beat(from),
            _ => {}
        }
    }

    fn handle_answer(&mut self, at: Time, holds: bool, sync: bool) {
        self.client.beats = false;
        if sync {
            self.client.unknown = true;
            self.client.sync_sent = 0;
            return;
        }
        if at >= self.client.synced_at && self.client.unknown && self.client.sync_sent > 0 {
            self.client.unknown = false;
            self.client.tells_past = false;
            // The keeper does not know those that were made after the SYNC had left.
            let told = if self.config.lacks(LockRule::OnlyTold) { u64::MAX } else { self.client.synced_next };
            let open = self.client.requests.open.iter().map(|(_, id)| *id);
            for id in open.filter(|id| *id < told).collect::<Vec<_>>() {
                // A request with a timeout of zero stays open, so that the keeper says who has the lock.
                self.client.requests.edit(id, |r| {
                    if r.waits() && !r.only_free {
                        r.state = State::Waits { queued: true };
                    }
                });
            }
        }
        if holds && !self.client.unknown {
            self.hold_from(at);
        }
    }

    fn hold_from(&mut self, at: Time) {
        let from = if self.config.lacks(LockRule::CountFromQuestion) { self.now } else { at };
        let until = from + self.config.session - self.config.margin;
        self.client.held_until = self.client.held_until.max(until);
    }

    fn handle_grant(&mut self, from: MemberId, at: Time, request: u64, token: u64, confirm: bool) {
        let Some(state) = self.client.requests.state(request) else {
            // The request was given up, and the keeper has not heard of that yet.
            let at = self.client.stamp(self.now);
            return self.post(from, Body::Done { at, request });
        };
        // The grant of an earlier session may come very late, when the keeper has given the lock to somebody else (`L10`).
        let stale = at < self.client.synced_at && !self.config.lacks(LockRule::OldMessages);
        match state {
            State::Waits { .. } if !stale => {
                if from != self.id || self.config.lacks(LockRule::KeeperEndsFirst) {
                    self.hold_from(at);
                }
                let counts = from != self.id && !self.config.lacks(LockRule::CountFromQuestion);
                let late = counts && self.now >= at + self.config.session - self.config.margin;
                if late || self.now >= self.held_until() {
                    // The lock would end at once. A BEAT makes the keeper repeat the grant with a newer timestamp.
                    if from != self.id {
                        self.tell_beat(from);
                    }
                    return;
                }
                self.client.requests.edit(request, |r| r.state = State::Holds { token });
                if let Some(request) = self.client.requests.all.get(&request) {
                    self.client.past.note(request.key, token);
                }
                self.client.beat = self.now;
                self.client.attended = self.now;
                self.events.push_back(LockEvent::Granted { request, token });
            }
            State::Holds { .. } => {}
            _ => return,
        }
        if confirm {
            let at = self.client.stamp(self.now);
            self.post(from, Body::Got { at, request });
        }
    }

    pub(super) fn client_deadline(&self) -> Time {
        let client = &self.client;
        if client.is_done() {
            return Time::MAX;
        }
        let mut at = client.requests.waiting.first().map_or(Time::MAX, |(until, _)| *until);
        if client.holds() {
            at = at.min(self.held_until()).min(self.attended_until());
        }
        if self.term.is_none() {
            return at;
        }
        if client.unknown {
            at = at.min(client.sync_sent + self.again());
        } else {
            at = at.min(client.requests.open.first().map_or(Time::MAX, |(due, _)| *due));
            if self.keeper.is_none() {
                at = at.min(self.next_beat());
            }
        }
        if let Some(since) = client.silent {
            at = at.min((since + SILENT).max(client.missed + SILENT));
        }
        at
    }
}
