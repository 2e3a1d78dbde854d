//! The keeper grants locks, one after the other for each key, from its memory alone. It may do so while enough voters support it
//! (`lease.rs`). A new keeper first learns from the holders what they hold (`L9`).

mod change;
mod lease;
mod merge;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use hearsay_base::MemberId;

use crate::message::Body;
pub use crate::peer::Peer;
use crate::token_history::ForeignTokens;
use crate::types::*;

/// A member that was heard within this time gets a lock at once. Others are called first, as they may have crashed (`L5`).
const LIVENESS_TTL: Time = 500 * MS;
/// Time that a waiting member has to answer a CALL before it loses its turn (`L5`).
const CALL_TIMEOUT: Time = 400 * MS;
/// Time between two searches for sessions that have run out.
const SESSION_CHECK_INTERVAL: Time = 100 * MS;
/// Time between two timeouts of a keeper that has sessions, but nothing urgent to do.
const IDLE_TICK_INTERVAL: Time = 250 * MS;
/// So many keys are looked at with each input. If there are more, the time between two looks at all of them grows with their number, because
/// thousands of locks that are asked for at once come in thousands of inputs.
const SCAN_ALWAYS_MAX: usize = 64;
/// The part of that time for one key, and the longest time.
const SCAN_INTERVAL: (Time, Time) = (20, 100 * MS);

/// What a member passes to its [`Keeper`] in a call, and the messages that the keeper wants to send in return.
pub struct Context<'a> {
    pub me: MemberId,
    pub now: Time,
    pub config: &'a LocksConfig,
    pub term: &'a Term,
    pub peers: &'a BTreeMap<MemberId, Peer>,
    /// Members whose exit could not be witnessed yet (`L12`).
    pub unwatched: &'a BTreeSet<MemberId>,
    /// This member has proposed the next term, and the voters have not decided yet.
    pub is_proposing: bool,
    /// That term ends the group (`L18`), so nothing may be granted any more.
    pub is_ending_group: bool,
    pub is_leaving: bool,
    /// The group is on probation, which cannot end now (`L23`).
    pub is_held_back: bool,
    pub outbox: Vec<(MemberId, Body)>,
}

impl Context<'_> {
    pub fn send(&mut self, to: MemberId, body: Body) {
        self.outbox.push((to, body));
    }
    pub fn is_alive(&self, id: MemberId) -> bool {
        id == self.me || self.peers.get(&id).is_some_and(|p| p.presence == Presence::Alive)
    }
    pub fn has_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(Peer::has_exited)
    }
    pub fn has_ended(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|p| p.presence == Presence::Ended)
    }
}

/// What a new keeper waits for before it grants anything new.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Recovery {
    /// Members that may hold locks and have not said yet which; `None` if nobody knows who these members are.
    pub missing: Option<BTreeSet<MemberId>>,
    /// By this time every lock that an earlier keeper granted has run out.
    pub until: Time,
    /// When the missing members were last asked. One that holds nothing any more would not speak by itself.
    pub queried_at: Time,
    /// Nothing is granted before this time, by which the wall clock has reached the first token (`L11`).
    pub grant_from: Time,
    /// When this keeper founded the group, if only somebody that runs at one of its seeds, and that it did not see then, may hold locks.
    pub founded_at: Option<Time>,
    /// The group is on probation. A list of holders would tell the voters that this is over, so they get none (`L23`).
    pub is_probation: bool,
}

impl Recovery {
    /// Whether the keeper knows all locks of earlier keepers that are still held.
    fn is_complete(&self, now: Time) -> bool {
        self.missing.as_ref().is_some_and(BTreeSet::is_empty) || now >= self.until
    }
}

/// What the keeper knows of a voter's support.
#[derive(Clone, Copy, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Progress {
    /// When the newest RENEW was sent that the voter has answered.
    pub acked_sent_at: Time,
    /// `last_ack_at`: when the voter's last answer came. `at`: the newest time in its answers, by its own clock.
    pub ack_received_at: Time,
    pub voter_time: Time,
    /// Version of the list of holders that the voter has.
    pub list_version: u64,
    /// The voter has answered a RENEW that names other voters, so it knows that they may change.
    pub agrees: bool,
    /// The voter was told that one of its answers has come. From that it knows that it is still a voter (`L13`).
    pub confirmed: bool,
    /// When the last RENEW was sent to the voter, with which list of holders, and whether it left the voters as they are.
    pub renew_sent_at: Time,
    pub sent_list_version: u64,
    pub sent_steady: bool,
    /// The last RENEW said that somebody holds or wants a lock. The voter then expects the next one soon.
    pub sent_busy: bool,
}

/// A change of the voters, while the current and the future ones are asked whether they agree.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Change {
    pub since: Time,
    /// The future voters. If the group is to end, the keeper names only itself, so that no voter that has agreed revives it later (`L15`).
    pub voters: Vec<MemberId>,
    pub ends_group: bool,
}

/// State of a keeper whose group gives way to another one.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Closing {
    rival: Term,
    /// The keeper of the other group has confirmed that it grants only tokens above those of this group.
    absorbed: bool,
    since: Time,
    sent_at: Time,
}

/// Another group gives way to this one. Once this keeper's tokens are above `above`, it confirms that to the other keeper, `from`.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Absorbing {
    pub above: u64,
    from: MemberId,
}

/// The requests of one member, as the keeper knows them.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Session {
    /// `at`: newest timestamp in the member's messages, by its clock. `last_ack_at`: when its last message came.
    client_time: Time,
    received_at: Time,
    /// Until when the member may believe that it holds its locks; 0 if it was never told that it holds any.
    expires_at: Time,
    /// First version of the list of holders that names this member; `None` if it is not on the list.
    pub listed_in: Option<u64>,
    requests: BTreeMap<u64, LockKey>,
    /// Checksum over the member's requests, to compare with the one in its BEAT.
    checksum: u64,
    held_count: usize,
    /// Timestamp of the member's message that the keeper has yet to answer.
    pending_ack: Option<Time>,
}

#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Holder {
    pub member: MemberId,
    pub request: u64,
    pub token: u64,
    /// When the grant was last sent, and how often it was repeated; `None` if no confirmation is awaited.
    unconfirmed: Option<(Time, u32)>,
}

impl Holder {
    fn is(&self, member: MemberId, request: u64) -> bool {
        self.member == member && self.request == request
    }
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Lock {
    pub holder: Option<Holder>,
    queue: VecDeque<(MemberId, u64)>,
    /// When the first member of the queue got its first CALL, and when its last.
    called_at: Option<(Time, Time)>,
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Keeper {
    pub first_lease_until: Time,
    pub progress: BTreeMap<MemberId, Progress>,
    /// A voter has promised its vote to somebody else.
    pub is_preempted: bool,
    /// Since when this keeper needs a lease and has none.
    pub no_lease_since: Option<Time>,
    pub sessions: BTreeMap<MemberId, Session>,
    /// Number of requests in all sessions, at most [`KEEPER_REQUESTS_MAX`] beside the locks of earlier keepers.
    request_count: usize,
    /// Members with a message that the keeper has yet to answer.
    pub pending_acks: BTreeSet<MemberId>,
    /// Version of the list of holders.
    pub list_version: u64,
    pub locks: BTreeMap<LockKey, Lock>,
    /// Keys that may be free while somebody waits for them.
    pub grantable: BTreeSet<LockKey>,
    /// When all open keys were last looked at, and the lease and the known list of holders at that time.
    last_scan: (Time, Time, u64),
    unconfirmed: BTreeSet<LockKey>,
    /// When all untold grants were last looked at.
    resent_at: Time,
    pub next_token: u64,
    pub recovery: Option<Recovery>,
    pub change: Option<Change>,
    pub change_after: Time,
    /// Members that did not answer when they were to become voters, and until when they are left out.
    pub unfit: BTreeMap<MemberId, Time>,
    pub closing: Option<Closing>,
    pub absorbing: Option<Absorbing>,
    /// Until when this member holds locks by its session with the keeper before; 0 if it holds none so (`L7`).
    pub own_locks_until: Time,
    /// Most members on the list of holders.
    pub holders_max: usize,
    pub foreign_tokens: ForeignTokens,
    /// Locks whose holders have smaller tokens than somebody had in a group that gave way to this one, and their requests (`L18`).
    pub outdated: BTreeMap<LockKey, (MemberId, u64)>,
    pub revoked_at: Time,
    /// When sessions that have run out were last searched; 0 if that is due at the next call, because a member has ended.
    pub sessions_checked_at: Time,
}

impl Keeper {
    pub fn new(
        now: Time,
        term: &Term,
        first_lease_until: Time,
        own_locks_until: Time,
        recovery: Option<Recovery>,
    ) -> Keeper {
        let mut keeper = Keeper {
            recovery,
            change_after: now,
            own_locks_until,
            holders_max: HOLDERS_MAX,
            sessions_checked_at: now,
            ..Keeper::default()
        };
        keeper.continue_in(now, term, first_lease_until);
        keeper
    }

    /// The next term has the same keeper, which keeps what it knows. Its voters must learn the holders.
    pub fn continue_in(&mut self, now: Time, term: &Term, first_lease_until: Time) {
        self.first_lease_until = first_lease_until;
        let last_ack_at = |id: &MemberId| self.progress.get(id).map_or(now, |s| s.ack_received_at);
        let progress = term
            .voters
            .iter()
            .map(|id| (*id, Progress { ack_received_at: last_ack_at(id), ..Progress::default() }));
        self.progress = progress.collect();
        self.next_token = self.next_token.max(term.base);
        self.list_version += 1;
        for session in self.sessions.values_mut() {
            session.listed_in = session.listed_in.map(|_| self.list_version);
        }
        self.is_preempted = false;
        self.change = None;
    }

    /// Handles a message in which a member tells of its requests.
    pub fn handle(&mut self, context: &mut Context<'_>, from: MemberId, body: Body) {
        let (Body::Sync { at, .. }
        | Body::Beat { at, .. }
        | Body::Lock { at, .. }
        | Body::Done { at, .. }
        | Body::Got { at, .. }) = body
        else {
            return;
        };
        if let Body::Sync { next, live, .. } = &body {
            return self.handle_sync(context, from, at, *next, live);
        }
        let Some(session) = self.sessions.get_mut(&from) else {
            return context.send(from, Body::Answer { at, holds: false, sync: true });
        };
        let newest = at >= session.client_time;
        session.client_time = session.client_time.max(at);
        session.received_at = context.now;
        match body {
            Body::Beat { sum, .. } if newest && sum != session.checksum => {
                context.send(from, Body::Answer { at, holds: false, sync: true });
            }
            Body::Beat { .. } => self.queue_ack(from, at),
            Body::Lock { request, key, .. } => self.handle_lock(context, from, request, key),
            Body::Done { request, .. } => {
                let key = session.requests.get(&request).copied();
                self.end_request(from, request);
                context.send(from, Body::Ended { request });
                if let Some(key) = key.filter(|key| self.grantable.contains(key)) {
                    self.grant_next(context, key, None);
                }
            }
            Body::Got { request, .. } => self.handle_got(from, request),
            _ => {}
        }
    }

    fn queue_ack(&mut self, to: MemberId, at: Time) {
        if let Some(session) = self.sessions.get_mut(&to) {
            session.pending_ack = Some(at);
            self.pending_acks.insert(to);
        }
    }

    /// Takes on a request. False if there are too many. A lock that an earlier keeper has granted is taken on nevertheless, because its key
    /// would seem free otherwise (`L9`).
    fn add_request(&mut self, from: MemberId, request: u64, key: LockKey, is_held: bool) -> bool {
        if self.request_count >= KEEPER_REQUESTS_MAX && !is_held {
            return false;
        }
        let Some(session) = self.sessions.get_mut(&from).filter(|s| s.requests.len() < REQUESTS_MAX) else {
            return false;
        };
        session.requests.insert(request, key);
        session.checksum = session.checksum.wrapping_add(checksum_part(request, false));
        self.request_count += 1;
        true
    }

    /// Gives the lock of this key to `holder`, or frees it if that is `None`.
    fn set_holder(&mut self, key: LockKey, holder: Option<Holder>) {
        let Some(lock) = self.locks.get_mut(&key) else { return };
        let (before, after) = (lock.holder.take(), holder);
        for (holder, holds) in [(&before, false), (&after, true)] {
            if let Some(holder) = holder
                && let Some(session) = self.sessions.get_mut(&holder.member)
            {
                let (was, is) = (checksum_part(holder.request, !holds), checksum_part(holder.request, holds));
                session.checksum = session.checksum.wrapping_sub(was).wrapping_add(is);
                session.held_count =
                    if holds { session.held_count + 1 } else { session.held_count.saturating_sub(1) };
            }
        }
        lock.holder = after;
    }

    fn handle_sync(&mut self, context: &mut Context<'_>, from: MemberId, at: Time, next: u64, live: &[Live]) {
        let session = self.sessions.entry(from).or_default();
        if at < session.client_time {
            return;
        }
        session.client_time = at;
        session.received_at = context.now;
        let reported: BTreeSet<u64> = live.iter().map(|l| l.request).collect();
        let ended: Vec<u64> =
            session.requests.keys().copied().filter(|r| *r < next && !reported.contains(r)).collect();
        self.queue_ack(from, at);
        for request in ended {
            self.end_request(from, request);
        }
        for live in live {
            if live.request == 0 {
                self.foreign_tokens.record(live.key, live.token);
            } else {
                self.sync_request(context, from, *live);
            }
        }
        if let Some(missing) = self.recovery.as_mut().and_then(|c| c.missing.as_mut()) {
            missing.remove(&from);
        }
    }

    fn sync_request(&mut self, context: &mut Context<'_>, from: MemberId, live: Live) {
        let Live { request, key, token } = live;
        let holder = self.locks.get_mut(&key).and_then(|l| l.holder.as_mut());
        if self.sessions.get(&from).is_some_and(|s| s.requests.contains_key(&request)) {
            if token > 0 {
                self.handle_got(from, request);
            } else if let Some(holder) = holder.filter(|h| h.is(from, request)) {
                // The grant was lost.
                holder.unconfirmed = Some((0, 0));
                self.unconfirmed.insert(key);
            }
            return;
        }
        let is_free = holder.is_none();
        if token > 0 && !(self.recovery.is_some() && is_free) {
            // The lock ran out before the member told this keeper of it.
            return context.send(from, Body::Ended { request });
        }
        if !self.add_request(from, request, key, token > 0) {
            return context.send(from, Body::Full { request });
        }
        let lock = self.locks.entry(key).or_default();
        if token == 0 {
            lock.queue.push_back((from, request));
            self.grantable.insert(key);
        } else {
            self.set_holder(key, Some(Holder { member: from, request, token, unconfirmed: None }));
        }
    }

    fn handle_lock(&mut self, context: &mut Context<'_>, from: MemberId, request: u64, key: LockKey) {
        let is_new = self.sessions.get(&from).is_some_and(|s| !s.requests.contains_key(&request));
        if is_new {
            if !self.add_request(from, request, key, false) {
                return context.send(from, Body::Full { request });
            }
            self.locks.entry(key).or_default().queue.push_back((from, request));
            self.grantable.insert(key);
            self.grant_next(context, key, Some((from, request)));
        }
        let holder = self.locks.get_mut(&key).and_then(|l| l.holder.as_mut());
        match holder {
            Some(holder) if holder.is(from, request) => {
                if !is_new {
                    // The grant was lost. From now on it is repeated until the member confirms it.
                    holder.unconfirmed = Some((0, 0));
                    self.unconfirmed.insert(key);
                }
            }
            holder => {
                let holder = holder.map(|h| h.member);
                context.send(from, Body::Queued { request, holder });
            }
        }
    }

    fn handle_got(&mut self, from: MemberId, request: u64) {
        let Some(key) = self.sessions.get(&from).and_then(|s| s.requests.get(&request)) else { return };
        if let Some(holder) = self.locks.get_mut(key).and_then(|l| l.holder.as_mut())
            && holder.is(from, request)
        {
            holder.unconfirmed = None;
            self.unconfirmed.remove(key);
        }
    }

    fn end_request(&mut self, from: MemberId, request: u64) {
        let Some(session) = self.sessions.get_mut(&from) else { return };
        let Some(key) = session.requests.get(&request).copied() else { return };
        let held = self.holder(&key).is_some_and(|h| h.is(from, request));
        if held {
            self.set_holder(key, None);
        }
        self.forget_request(from, request);
        let Some(lock) = self.locks.get_mut(&key) else { return };
        if lock.queue.front() == Some(&(from, request)) {
            lock.queue.pop_front();
            lock.called_at = None;
        } else if !held {
            lock.queue.retain(|waits| *waits != (from, request));
        }
        if lock.holder.is_none() && lock.queue.is_empty() {
            self.locks.remove(&key);
            self.grantable.remove(&key);
            self.unconfirmed.remove(&key);
        } else {
            self.grantable.insert(key);
        }
    }

    pub fn holder(&self, key: &LockKey) -> Option<&Holder> {
        self.locks.get(key)?.holder.as_ref()
    }

    fn forget_request(&mut self, from: MemberId, request: u64) {
        if let Some(session) = self.sessions.get_mut(&from)
            && session.requests.remove(&request).is_some()
        {
            session.checksum = session.checksum.wrapping_sub(checksum_part(request, false));
            self.request_count -= 1;
        }
    }

    /// Frees what a member held. The caller must end all sessions that are over before it grants anything.
    fn end_session(&mut self, id: MemberId) {
        let requests: Vec<u64> =
            self.sessions.get(&id).map_or(Vec::new(), |s| s.requests.keys().copied().collect());
        for request in requests {
            self.end_request(id, request);
        }
        self.pending_acks.remove(&id);
        if self.sessions.remove(&id).is_some_and(|s| s.listed_in.is_some()) {
            self.list_version += 1;
        }
    }

    fn may_grant(&self, context: &Context<'_>, lease_until: Time) -> bool {
        context.now < lease_until
            && !context.is_leaving
            && !context.is_ending_group
            && self.recovery.is_none()
            && self.closing.is_none()
            && self.absorbing.is_none()
            && self.next_token < context.term.base + context.config.tokens
    }

    fn grant_pending(&mut self, context: &mut Context<'_>) {
        if self.grantable.is_empty() {
            return;
        }
        let lease_until = self.lease_until(context.me, context.term, context.config);
        if !self.may_grant(context, lease_until) {
            return;
        }
        let (last_scan, committed) = (self.last_scan, self.committed_list_version(context));
        if (lease_until, committed) == (last_scan.1, last_scan.2)
            && context.now < last_scan.0 + scan_interval(self.grantable.len())
        {
            return;
        }
        self.last_scan = (context.now, lease_until, committed);
        for key in self.grantable.clone() {
            self.grant_next(context, key, None);
        }
    }

    /// Puts a member on the list of holders. Before it gets its first lock, the voters must have that list (`L8`).
    fn list_holder(&mut self, id: MemberId) {
        if let Some(session) = self.sessions.get_mut(&id).filter(|s| s.listed_in.is_none()) {
            self.list_version += 1;
            session.listed_in = Some(self.list_version);
        }
    }

    /// Gives a free lock to the first member that waits for it. `requester` has just asked, and repeats its request until it has the answer, so
    /// it need not confirm the grant.
    fn grant_next(&mut self, context: &mut Context<'_>, key: LockKey, requester: Option<(MemberId, u64)>) {
        let free = self.locks.get(&key).filter(|l| l.holder.is_none());
        if let Some((next, _)) = free.and_then(|l| l.queue.front()).copied()
            && next != context.me
        {
            self.list_holder(next);
        }
        let lease_until = self.lease_until(context.me, context.term, context.config);
        if !self.may_grant(context, lease_until) {
            return;
        }
        let (committed, covers_own_lock) =
            (self.committed_list_version(context), Keeper::covers_own_lock(context, lease_until));
        while let Some(lock) = self.locks.get_mut(&key).filter(|l| l.holder.is_none())
            && let Some((member, request)) = lock.queue.front().copied()
        {
            let Some(session) = self.sessions.get_mut(&member) else {
                lock.queue.pop_front();
                continue;
            };
            if member != context.me {
                if context.now > session.received_at + LIVENESS_TTL {
                    let (since, last) = lock.called_at.unwrap_or((context.now, 0));
                    if context.now >= since + CALL_TIMEOUT {
                        lock.queue.pop_front();
                        lock.called_at = None;
                        self.forget_request(member, request);
                        context.send(member, Body::Ended { request });
                        continue;
                    }
                    if context.now >= last + context.config.retry {
                        lock.called_at = Some((since, context.now));
                        context.send(member, Body::Call { request });
                    }
                    return;
                }
                if session.listed_in.is_none_or(|list| list > committed)
                    && !context.config.lacks(LockRule::HolderList)
                {
                    return self.list_holder(member);
                }
            } else if !covers_own_lock {
                return;
            }
            lock.queue.pop_front();
            lock.called_at = None;
            let token = self.next_token;
            self.next_token += 1;
            session.expires_at = session.expires_at.max(session.received_at + session_ttl(context.config));
            let at = session.client_time;
            let confirm = requester != Some((member, request));
            let unconfirmed = confirm.then_some((context.now, 0));
            self.set_holder(key, Some(Holder { member, request, token, unconfirmed }));
            if confirm {
                self.unconfirmed.insert(key);
            }
            context.send(member, Body::Grant { at, request, token, confirm });
        }
        self.grantable.remove(&key);
        if self.locks.get(&key).is_some_and(|l| l.holder.is_none() && l.queue.is_empty()) {
            self.locks.remove(&key);
        }
    }

    /// Does all that is due: ends sessions, grants locks, repeats grants, answers members, and asks the voters for the lease.
    pub fn tick(&mut self, context: &mut Context<'_>) {
        if self.own_locks_until > 0 && context.now >= self.own_locks_until {
            self.own_locks_until = 0;
            self.list_version += 1;
        }
        if let Some(recovery) = &mut self.recovery {
            if let Some(missing) = &mut recovery.missing {
                missing.retain(|id| !context.has_exited(*id));
                if context.now >= recovery.queried_at + 2 * context.config.retry {
                    recovery.queried_at = context.now;
                    for id in missing.iter() {
                        context.outbox.push((*id, Body::Answer { at: 0, holds: false, sync: true }));
                    }
                }
            }
            if !context.is_held_back
                && context.now >= recovery.grant_from
                && recovery.is_complete(context.now)
            {
                self.recovery = None;
            }
        }
        if context.now >= self.sessions_checked_at + SESSION_CHECK_INTERVAL {
            self.sessions_checked_at = context.now;
            let ended = |(id, s): (&MemberId, &Session)| {
                let over =
                    if s.expires_at > 0 { s.expires_at } else { s.received_at + 3 * context.config.poll };
                let over = context.now >= over && *id != context.me || context.has_exited(*id);
                (over || s.requests.is_empty() && *id == context.me).then_some(*id)
            };
            for id in self.sessions.iter().filter_map(ended).collect::<Vec<_>>() {
                self.end_session(id);
            }
        }
        self.grant_pending(context);
        self.resend_grants(context);
        self.send_acks(context);
        self.renew(context);
    }

    /// Repeats grants that were not answered.
    fn resend_grants(&mut self, context: &mut Context<'_>) {
        let is_due = context.now >= self.resent_at + scan_interval(self.unconfirmed.len());
        if self.unconfirmed.is_empty() || !is_due || !self.has_lease(context) {
            return;
        }
        self.resent_at = context.now;
        for key in self.unconfirmed.clone() {
            let Some(holder) = self.locks.get_mut(&key).and_then(|l| l.holder.as_mut()) else {
                self.unconfirmed.remove(&key);
                continue;
            };
            let Some((last, times)) = holder.unconfirmed else { continue };
            if last > 0 && context.now < last + (context.config.retry << times.min(3)) {
                continue;
            }
            let Some(session) = self.sessions.get_mut(&holder.member) else { continue };
            holder.unconfirmed = Some((context.now, times + 1));
            session.expires_at = session.expires_at.max(session.received_at + session_ttl(context.config));
            let (request, token) = (holder.request, holder.token);
            context
                .send(holder.member, Body::Grant { at: session.client_time, request, token, confirm: true });
        }
    }

    /// Answers members. A holder's session lasts longer with the answer, so the keeper gives it only while it has its lease.
    fn send_acks(&mut self, context: &mut Context<'_>) {
        if self.pending_acks.is_empty() {
            return;
        }
        let has_lease = self.has_lease(context);
        let committed = self.committed_list_version(context);
        let is_list_unknown = !self.knows_holders();
        for id in self.pending_acks.clone() {
            let Some((at, session)) = self.sessions.get(&id).and_then(|s| s.pending_ack.map(|at| (at, s)))
            else {
                self.pending_acks.remove(&id);
                continue;
            };
            let holds = (session.listed_in.is_some() || session.held_count > 0) && id != context.me;
            if holds {
                self.list_holder(id);
            }
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            if holds
                && !(has_lease
                    && (is_list_unknown || session.listed_in.is_some_and(|list| list <= committed)))
            {
                continue;
            }
            session.pending_ack = None;
            if holds {
                session.expires_at =
                    session.expires_at.max(session.received_at + session_ttl(context.config));
            }
            self.pending_acks.remove(&id);
            context.send(id, Body::Answer { at, holds, sync: false });
        }
    }

    pub fn is_busy(&self) -> bool {
        !self.sessions.is_empty()
            || self.recovery.is_some()
            || self.closing.is_some()
            || self.absorbing.is_some()
    }

    /// When something is due again for a keeper that has worked at this time.
    pub fn deadline(&self, ticked_at: Time) -> Time {
        let waits = self.needs_lease()
            || !self.unconfirmed.is_empty()
            || !self.outdated.is_empty()
            || self.change.is_some();
        match () {
            () if waits || self.closing.is_some() || self.no_lease_since.is_some() => {
                ticked_at + SESSION_CHECK_INTERVAL / 2
            }
            () if self.is_busy() => ticked_at + IDLE_TICK_INTERVAL,
            () => ticked_at + SECOND,
        }
    }

    /// Whether something is left to do for which the keeper needs its lease.
    pub fn needs_lease(&self) -> bool {
        !self.grantable.is_empty() || !self.pending_acks.is_empty() || self.recovery.is_some()
    }
}

/// How long after a holder's last message the keeper frees its locks.
fn session_ttl(config: &LocksConfig) -> Time {
    if config.lacks(LockRule::Stretch) { config.session - config.margin } else { stretch(config.session) }
}

/// Time between two looks at so many keys.
fn scan_interval(keys: usize) -> Time {
    if keys <= SCAN_ALWAYS_MAX { 0 } else { (keys as Time * SCAN_INTERVAL.0).min(SCAN_INTERVAL.1) }
}

/// The part of one request in the sum of a BEAT.
fn checksum_part(request: u64, holds: bool) -> u64 {
    mix(request << 1 | u64::from(holds))
}
