//! Sessions: the coordinator's record of each member's requests. A member holds all its locks under one
//! session lease, which the coordinator's acks extend (`L6`).

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use super::grant::Holder;
use super::{Context, Coordinator};
use crate::message::Body;
use crate::types::*;

/// Interval between two checks for expired sessions.
pub(super) const SESSION_CHECK_INTERVAL: Time = 100 * MS;

/// The requests of one member, as the coordinator knows them.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Session {
    /// The newest timestamp in the member's messages, on the member's clock.
    pub(super) client_time: Time,
    /// When the member's last message arrived.
    pub(super) received_at: Time,
    /// When the member was last sent a liveness check (CALL). One check serves all its requests.
    pub(super) called_at: Time,
    /// When the member's session lease expires. Until then, the member may believe that it holds its locks. 0
    /// if the member was never granted a lock or sent a lease extension.
    pub(super) expires_at: Time,
    /// The first version of the holder list that includes this member; `None` if it is not listed.
    pub listed_since_version: Option<u64>,
    pub(super) requests: BTreeMap<u64, LockKey>,
    /// Checksum of the member's requests. The member sends its own checksum with each heartbeat (BEAT), and a
    /// mismatch triggers a full resync.
    pub(super) checksum: u64,
    pub(super) held_count: usize,
    /// Timestamp of the member's message that is not acknowledged yet.
    pub(super) pending_ack: Option<Time>,
}

impl Session {
    /// Extends the session lease, counting from the member's last message (`L6`).
    pub(super) fn extend_lease(&mut self, config: &LocksConfig) {
        self.expires_at = self.expires_at.max(self.received_at + session_ttl(config));
    }

    /// Whether this version of the holder list includes the member.
    pub(super) fn is_listed_in(&self, version: u64) -> bool {
        self.listed_since_version.is_some_and(|since| since <= version)
    }

    /// Whether to close this session of member `id`, and free its locks (`L6`, `L14`).
    fn is_over(&self, context: &Context<'_>, id: MemberId) -> bool {
        if context.has_exited(id) {
            return true;
        }
        // The coordinator's own locks expire with its lease instead (`L7`).
        if id == context.me {
            return self.requests.is_empty();
        }
        let until =
            if self.expires_at > 0 { self.expires_at } else { self.received_at + 3 * context.config.poll };
        context.now >= until
    }
}

impl Coordinator {
    /// Handles a member's SYNC (all its requests), BEAT (session renewal), LOCK (acquire), DONE (release) or
    /// GOT (ack of a grant).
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
                if let Some(key) = key.filter(|key| self.grantable_keys.contains(key)) {
                    self.grant_next(context, key, None);
                }
            }
            Body::Got { request, .. } => self.handle_got(from, request),
            _ => {}
        }
    }

    /// Handles SYNC, in which a member lists all its held and waiting requests. The list replaces the
    /// coordinator's record of that member.
    fn handle_sync(
        &mut self,
        context: &mut Context<'_>,
        from: MemberId,
        at: Time,
        next: u64,
        live: &[SyncEntry],
    ) {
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
                // Request number 0 marks a history entry: a fencing token that the member held for this lock
                // in another group, before a merge (`L18`).
                self.foreign_tokens.record(live.key, live.token);
            } else {
                self.sync_request(context, from, *live);
            }
        }
        let missing = self.recovery.as_mut().and_then(|c| c.missing.as_mut());
        if missing.is_some_and(|missing| missing.remove(&from))
            && let Some(session) = self.sessions.get_mut(&from).filter(|s| s.held_count > 0)
        {
            // The holder list has included this member since the election, so its lease can be renewed
            // without another round trip to the voters (`L8`).
            session.listed_since_version.get_or_insert(self.list_version);
        }
    }

    /// Applies one request from a member's full list of requests (SYNC). If the member lists a lock that
    /// this coordinator did not grant, the entry is accepted only during the recovery after a failover.
    fn sync_request(&mut self, context: &mut Context<'_>, from: MemberId, live: SyncEntry) {
        let SyncEntry { request, key, token } = live;
        let holder = self.locks.get_mut(&key).and_then(|l| l.holder.as_mut());
        if self.sessions.get(&from).is_some_and(|s| s.requests.contains_key(&request)) {
            if token > 0 {
                self.handle_got(from, request);
            } else if let Some(holder) = holder.filter(|h| h.is(from, request)) {
                // The member still waits for a lock that it was granted, so the GRANT was lost. Resend it.
                holder.unconfirmed = Some((0, 0));
                self.unconfirmed.insert(key);
            }
            return;
        }
        let may_be_inherited = self.recovery.is_some() && holder.is_none();
        if token > 0 && !may_be_inherited {
            // The lock expired before the member reported it to this coordinator.
            return context.send(from, Body::Ended { request });
        }
        if !self.add_request(from, request, key, token > 0) {
            return context.send(from, Body::Full { request });
        }
        let lock = self.locks.entry(key).or_default();
        if token == 0 {
            lock.queue.push_back((from, request));
            self.grantable_keys.insert(key);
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
            self.grantable_keys.insert(key);
            self.grant_next(context, key, Some((from, request)));
        }
        let holder = self.locks.get_mut(&key).and_then(|l| l.holder.as_mut());
        match holder {
            Some(holder) if holder.is(from, request) => {
                if !is_new {
                    // The member repeated its request, so the GRANT was lost. Resend the GRANT until the
                    // member confirms it.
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

    /// Adds a request to the member's session. Returns false if the member or the coordinator has too many
    /// requests. A lock that is already held is exempt from the coordinator's limit, because dropping it
    /// would make the lock appear free (`L9`).
    fn add_request(&mut self, from: MemberId, request: u64, key: LockKey, is_held: bool) -> bool {
        if self.request_count >= COORDINATOR_REQUESTS_MAX && !is_held {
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
            self.grantable_keys.remove(&key);
            self.unconfirmed.remove(&key);
        } else {
            self.grantable_keys.insert(key);
        }
    }

    pub(super) fn forget_request(&mut self, from: MemberId, request: u64) {
        if let Some(session) = self.sessions.get_mut(&from)
            && session.requests.remove(&request).is_some()
        {
            session.checksum = session.checksum.wrapping_sub(checksum_part(request, false));
            self.request_count -= 1;
            debug_assert!(session.held_count <= session.requests.len(), "a held lock has no request");
            debug_assert!(
                !session.requests.is_empty() || session.checksum == 0,
                "the checksum counts a removed request"
            );
        }
    }

    /// Closes the sessions that have expired or whose members have exited.
    pub(super) fn expire_sessions(&mut self, context: &Context<'_>) {
        if context.now >= self.sessions_checked_at + SESSION_CHECK_INTERVAL {
            self.sessions_checked_at = context.now;
            let ended = |(id, s): (&MemberId, &Session)| s.is_over(context, *id).then_some(*id);
            for id in self.sessions.iter().filter_map(ended).collect::<Vec<_>>() {
                self.end_session(id);
            }
        }
    }

    /// Frees a member's locks. The caller must close all expired sessions before it grants anything.
    fn end_session(&mut self, id: MemberId) {
        let requests: Vec<u64> =
            self.sessions.get(&id).map_or(Vec::new(), |s| s.requests.keys().copied().collect());
        for request in requests {
            self.end_request(id, request);
        }
        self.pending_acks.remove(&id);
        if self.sessions.remove(&id).is_some_and(|s| s.listed_since_version.is_some()) {
            self.list_version += 1;
        }
        debug_assert!(
            !self.sessions.is_empty() || (self.request_count, self.locks.len()) == (0, 0),
            "a request has outlived its session"
        );
    }

    fn queue_ack(&mut self, to: MemberId, at: Time) {
        if let Some(session) = self.sessions.get_mut(&to) {
            session.pending_ack = Some(at);
            self.pending_acks.insert(to);
            self.new_acks.insert(to);
        }
    }

    /// Sends the pending acks (ANSWER) to members. An ack extends a lock holder's session lease, so holders
    /// are acknowledged only while the coordinator's own lease is valid.
    pub(super) fn send_acks(&mut self, context: &mut Context<'_>) {
        let new_acks = std::mem::take(&mut self.new_acks);
        let held_by = self.acks_held_by.take();
        if self.pending_acks.is_empty() {
            return;
        }
        let has_lease = self.has_lease(context);
        let committed = self.committed_list_version(context);
        let is_list_unknown = !self.knows_holders();
        let conditions = Some((has_lease, is_list_unknown, committed));
        for id in if held_by == conditions { new_acks } else { self.pending_acks.clone() } {
            context.keys_visited += 1;
            let Some((at, session)) = self.sessions.get(&id).and_then(|s| s.pending_ack.map(|at| (at, s)))
            else {
                self.pending_acks.remove(&id);
                continue;
            };
            let may_hold = session.listed_since_version.is_some() || session.held_count > 0;
            let holds = may_hold && id != context.me;
            if holds {
                self.add_to_holder_list(id);
            }
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            // The next coordinator must know of this holder, or wait for all leases (`L8`, `L9`).
            let is_covered = is_list_unknown || session.is_listed_in(committed);
            let may_extend = has_lease && is_covered;
            if holds && !may_extend {
                continue;
            }
            session.pending_ack = None;
            if holds {
                session.extend_lease(context.config);
            }
            self.pending_acks.remove(&id);
            context.send(id, Body::Answer { at, holds, sync: false });
        }
        self.acks_held_by = conditions.filter(|_| !self.pending_acks.is_empty());
    }
}

/// How long after a holder's last message the coordinator frees its locks.
fn session_ttl(config: &LocksConfig) -> Time {
    if config.experiment_disables(LockRule::Stretch) {
        config.session - config.margin
    } else {
        with_drift_margin(config.session)
    }
}

/// The contribution of one request to the checksum with which a member and the coordinator compare their
/// lists of requests.
pub(super) fn checksum_part(request: u64, holds: bool) -> u64 {
    splitmix64(request << 1 | u64::from(holds))
}
