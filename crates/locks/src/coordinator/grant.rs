//! Grants locks. Each lock has a FIFO queue of waiting requests, and each grant gets a new fencing token.

use std::collections::{BTreeMap, VecDeque};

use hearsay_base::MemberId;

use super::session::{Session, checksum_part};
use super::{Context, Coordinator};
use crate::message::Body;
use crate::types::*;

/// A waiting member that sent a message within this time is assumed to be running, and gets its lock
/// immediately. A member that was silent for longer may have crashed, so it must first answer a CALL message
/// (`L5`).
const WAITER_SILENCE_MAX: Time = 500 * MS;

/// Time that a waiting member has to answer a liveness check (CALL) before its request is dropped from the
/// lock's queue (`L5`).
const WAITER_RESPONSE_TIMEOUT: Time = 400 * MS;

/// While at most this many locks have a pending grant, all of them are scanned on every input. With more,
/// scans are rate-limited: a burst of thousands of requests arrives as thousands of inputs, and a scan for
/// each would take quadratic time.
const UNTHROTTLED_SCAN_KEYS_MAX: usize = 64;

/// How the interval between scans of pending grants grows: microseconds per lock, and the maximum interval.
const GRANT_SCAN_INTERVAL: (Time, Time) = (20, 100 * MS);

/// Maximum grants that one scan resends to a member. If thousands are unconfirmed, the member is probably still
/// reading them, and copies would queue ahead of its lease renewals.
const RESENT_GRANTS_MAX: usize = 128;

#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Holder {
    pub member: MemberId,
    pub request: u64,
    pub token: u64,
    /// While the holder has yet to confirm the grant: when the GRANT was last sent, and the number of
    /// resends. `None` if no confirmation is expected.
    pub(super) unconfirmed: Option<(Time, u32)>,
}

impl Holder {
    pub(super) fn is(&self, member: MemberId, request: u64) -> bool {
        self.member == member && self.request == request
    }
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Lock {
    pub holder: Option<Holder>,
    pub(super) queue: VecDeque<(MemberId, u64)>,
    /// Since when the member at the head of the queue must answer a liveness check (CALL).
    pub(super) called_at: Option<Time>,
}

impl Coordinator {
    pub fn holder(&self, key: &LockKey) -> Option<&Holder> {
        self.locks.get(key)?.holder.as_ref()
    }

    pub fn granted_key(&self, member: MemberId, request: u64) -> Option<LockKey> {
        let key = *self.sessions.get(&member)?.requests.get(&request)?;
        self.holder(&key)?.is(member, request).then_some(key)
    }

    /// Sets or clears the holder of a lock, and updates the request checksums of the old and the new holder.
    pub(super) fn set_holder(&mut self, key: LockKey, holder: Option<Holder>) {
        let Some(lock) = self.locks.get_mut(&key) else { return };
        let (before, after) = (lock.holder.take(), holder);
        debug_assert!(before.is_none() || after.is_none(), "the lock already has a holder");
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

    fn may_grant(&self, context: &Context<'_>, lease_until: Time) -> bool {
        if context.now >= lease_until || context.is_leaving {
            return false;
        }
        // Holders of earlier coordinators may not have reported their locks yet (`L9`).
        if self.recovery.is_some() {
            return false;
        }
        // A merge must first order the tokens of the two groups (`L18`).
        let is_merging = self.outgoing_merge.is_some() || self.incoming_merge.is_some();
        if is_merging || context.is_dissolving {
            return false;
        }
        // Further tokens belong to the next term (`L11`).
        self.next_token < context.term.base + context.config.tokens
    }

    fn issue_token(&mut self, context: &Context<'_>) -> u64 {
        let (token, base) = (self.next_token, context.term.base);
        debug_assert!(self.has_lease(context), "a grant needs a valid lease");
        debug_assert!(self.recovery.is_none(), "a grant must wait for the earlier holders");
        debug_assert!(
            (base..base + context.config.tokens).contains(&token),
            "the token is outside its term's range"
        );
        self.next_token += 1;
        token
    }

    /// Grants the free locks that members are waiting for. Skips the scan if the last one was recent, and
    /// neither the coordinator's lease nor the committed holder list has changed since.
    pub(super) fn grant_pending(&mut self, context: &mut Context<'_>) {
        if self.grantable_keys.is_empty() {
            return;
        }
        let lease_until = self.lease_end(context);
        if !self.may_grant(context, lease_until) {
            return;
        }
        let (last_scan, committed) = (self.last_scan, self.committed_list_version(context));
        if (lease_until, committed) == (last_scan.1, last_scan.2)
            && context.now < last_scan.0 + scan_interval(self.grantable_keys.len())
        {
            return;
        }
        self.last_scan = (context.now, lease_until, committed);
        for key in self.grantable_keys.clone() {
            self.grant_next(context, key, None);
        }
    }

    /// Grants a free lock to the first request in its queue. `requester` is the member and request that
    /// triggered this call, if any. That member retries until it gets a response, so it need not confirm a
    /// grant.
    pub(super) fn grant_next(
        &mut self,
        context: &mut Context<'_>,
        key: LockKey,
        requester: Option<(MemberId, u64)>,
    ) {
        context.keys_visited += 1;
        let free = self.locks.get(&key).filter(|l| l.holder.is_none());
        if let Some((next, _)) = free.and_then(|l| l.queue.front()).copied()
            && next != context.me
        {
            self.add_to_holder_list(next);
        }
        let lease_until = self.lease_end(context);
        if !self.may_grant(context, lease_until) {
            return;
        }
        let (committed, lease_covers_own_lock) =
            (self.committed_list_version(context), Coordinator::lease_covers_own_lock(context, lease_until));
        while let Some(lock) = self.locks.get_mut(&key).filter(|l| l.holder.is_none())
            && let Some((member, request)) = lock.queue.front().copied()
        {
            let Some(session) = self.sessions.get_mut(&member) else {
                lock.queue.pop_front();
                continue;
            };
            if member != context.me {
                if needs_liveness_check(context, session) {
                    let round_trip = context.round_trips.to(member);
                    let since = *lock.called_at.get_or_insert(context.now);
                    if context.now >= since + round_trip.timeout_micros(WAITER_RESPONSE_TIMEOUT, 3) {
                        lock.queue.pop_front();
                        lock.called_at = None;
                        self.forget_request(member, request);
                        context.send(member, Body::Ended { request });
                        continue;
                    }
                    if context.now >= session.called_at + context.config.retry_delay(0, round_trip) {
                        session.called_at = context.now;
                        context.send(member, Body::Call { request });
                    }
                    return;
                }
                if !session.is_listed_in(committed)
                    && !context.config.experiment_disables(LockRule::HolderList)
                {
                    return self.add_to_holder_list(member);
                }
            } else if !lease_covers_own_lock {
                return;
            }
            lock.queue.pop_front();
            lock.called_at = None;
            session.extend_lease(context.config);
            let at = session.client_time;
            let token = self.issue_token(context);
            let confirm = requester != Some((member, request));
            let unconfirmed = confirm.then_some((context.now, 0));
            self.set_holder(key, Some(Holder { member, request, token, unconfirmed }));
            if confirm {
                self.unconfirmed.insert(key);
            }
            context.send(member, Body::Grant { at, request, token, confirm });
        }
        self.grantable_keys.remove(&key);
        if self.locks.get(&key).is_some_and(|l| l.holder.is_none() && l.queue.is_empty()) {
            self.locks.remove(&key);
        }
    }

    /// Resends unconfirmed grants, with exponential backoff.
    pub(super) fn resend_grants(&mut self, context: &mut Context<'_>) {
        let next_scan_at = self.resent_at + scan_interval(self.unconfirmed.len());
        let is_due = !self.unconfirmed.is_empty() && context.now >= next_scan_at;
        if !is_due || !self.has_lease(context) {
            return;
        }
        self.resent_at = context.now;
        let mut resent = BTreeMap::<MemberId, usize>::new();
        for key in self.unconfirmed.clone() {
            context.keys_visited += 1;
            let Some(holder) = self.locks.get_mut(&key).and_then(|l| l.holder.as_mut()) else {
                self.unconfirmed.remove(&key);
                continue;
            };
            let Some((last, times)) = holder.unconfirmed else { continue };
            if last > 0
                && context.now
                    < last + context.config.retry_delay(times, context.round_trips.to(holder.member))
            {
                continue;
            }
            let Some(session) = self.sessions.get_mut(&holder.member) else { continue };
            let count = resent.entry(holder.member).or_default();
            if *count == RESENT_GRANTS_MAX {
                continue;
            }
            *count += 1;
            holder.unconfirmed = Some((context.now, times + 1));
            session.extend_lease(context.config);
            let (request, token) = (holder.request, holder.token);
            context
                .send(holder.member, Body::Grant { at: session.client_time, request, token, confirm: true });
        }
    }

    /// Handles GOT, by which a holder confirms its grant.
    pub(super) fn handle_got(&mut self, from: MemberId, request: u64) {
        let Some(key) = self.sessions.get(&from).and_then(|s| s.requests.get(&request)) else { return };
        if let Some(holder) = self.locks.get_mut(key).and_then(|l| l.holder.as_mut())
            && holder.is(from, request)
        {
            holder.unconfirmed = None;
            self.unconfirmed.remove(key);
        }
    }
}

/// Whether a waiting member has been silent for so long that it must answer a CALL before its grant (`L5`).
fn needs_liveness_check(context: &Context<'_>, session: &Session) -> bool {
    // The request may have waited for the voters to store the holder list.
    let silence_max = WAITER_SILENCE_MAX + context.voter_timeout(0, 1).min(context.config.beat / 2);
    context.now > session.received_at + silence_max
}

/// Minimum interval between two scans for pending grants, given the number of locks to scan.
fn scan_interval(keys: usize) -> Time {
    if keys <= UNTHROTTLED_SCAN_KEYS_MAX {
        0
    } else {
        (keys as Time * GRANT_SCAN_INTERVAL.0).min(GRANT_SCAN_INTERVAL.1)
    }
}
