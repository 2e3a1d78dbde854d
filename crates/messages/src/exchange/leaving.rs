//! Tracks graceful leaves, during which a member still answers the work that it has accepted.
//!
//! When a member dies, all calls to it fail. When it leaves, callers keep waiting as long as it announces
//! that it will still answer: with LEAVING every 250 ms for queries, and with a notice for each request.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::common::LEAVE_GRACE_DELAY;

/// How long callers keep waiting for a leaving member after its last notice that it will still answer. This
/// tolerates seven lost notices in a row.
const LEAVE_NOTICE_TTL: Duration = Duration::from_secs(2);
/// If a timer fires this late, the process was paused, and messages that arrived meanwhile may still be
/// unread.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(50);
/// Interval at which a leaving member notifies the senders of unanswered queries that it will still answer.
const LEAVE_NOTICE_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which a leaving member checks for work in flight. The member finishes only after two checks in
/// a row find no work, so that its last answer has time to be written.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// This long before its leave times out, a leaving member notifies the peers that still wait for answers that
/// none will come.
const FINAL_NOTICE_LEAD_TIME: Duration = Duration::from_millis(20);

/// The state of this member's own leave.
struct Leave {
    until: Mono,
    check_at: Mono,
    notify_at: Mono,
    was_busy: bool,
    /// Whether the gossip engine was last told that work is in flight.
    reported_busy: bool,
}

/// What to send after a check of this member's leave.
pub struct LeaveStep {
    /// If it has changed, whether work is in flight. The gossip engine must be told.
    pub busy: Option<bool>,
    /// If set, notify the waiting members that their answers will still come (true) or will not (false).
    pub will_answer: Option<bool>,
}

/// The wait for a peer that has left, but may still answer a pending call.
struct Wait {
    until: Mono,
    /// The time is up, and the application has been asked to read its streams.
    is_expired: bool,
    /// A slow application gets more time only once, so that the wait ends under constant load too.
    was_extended: bool,
}

#[derive(Default)]
pub struct LeaveTracker {
    others: BTreeMap<MemberId, Wait>,
    me: Option<Leave>,
}

impl LeaveTracker {
    pub fn deadline(&self) -> Mono {
        let others = self.others.values().filter(|wait| !wait.is_expired).map(|wait| wait.until);
        others.chain(self.me.as_ref().map(|me| me.check_at)).min().unwrap_or(Mono::FAR)
    }

    /// Keeps waiting for answers from a member that has left, at least until `until`.
    pub fn wait(&mut self, id: MemberId, until: Mono) {
        if self.others.get(&id).is_none_or(|wait| wait.until < until) {
            self.others.insert(id, Wait { until, is_expired: false, was_extended: false });
        }
    }

    /// Extends the wait for a member that announced that it will still answer. Only its leave starts a wait,
    /// because the end of one fails all calls, and a member that is still listed gets new ones.
    pub fn extend_wait(&mut self, now: Mono, id: MemberId) {
        if self.others.contains_key(&id) {
            self.wait(id, now + LEAVE_NOTICE_TTL);
        }
    }

    /// Stops waiting for a departed member, because no call depends on it any more, or it is alive again.
    pub fn forget(&mut self, id: MemberId) {
        self.others.remove(&id);
    }

    /// Marks the waits whose time is up, and returns whether there are any. If this process was paused past a
    /// deadline, that wait is extended instead, because the answers may be unread.
    pub fn expire(&mut self, now: Mono) -> bool {
        let mut has_expired = false;
        for wait in self.others.values_mut().filter(|wait| !wait.is_expired && wait.until <= now) {
            if now.since(wait.until) > PAUSE_THRESHOLD {
                wait.until = now + LEAVE_GRACE_DELAY;
            } else {
                (wait.is_expired, has_expired) = (true, true);
            }
        }
        has_expired
    }

    /// The departed members to give up on, now that the application has read its streams. If it was blocked,
    /// the wait is extended instead, because the answers may be behind a backlog.
    pub fn confirm_expired(&mut self, now: Mono) -> Vec<MemberId> {
        let mut silent = Vec::new();
        for (id, wait) in self.others.iter_mut().filter(|(_, wait)| wait.is_expired) {
            if now.since(wait.until) > PAUSE_THRESHOLD && !wait.was_extended {
                *wait = Wait { until: now + LEAVE_GRACE_DELAY, is_expired: false, was_extended: true };
            } else {
                silent.push(*id);
            }
        }
        silent
    }

    /// If this member is leaving, how much longer it may answer.
    pub fn time_left(&self, now: Mono) -> Option<Duration> {
        self.me.as_ref().map(|me| me.until.since(now))
    }

    /// Whether this member is leaving, and so accepts no new work.
    pub fn is_self_leaving(&self) -> bool {
        self.me.is_some()
    }

    /// Starts this member's leave, to finish within `timeout`. Returns whether work may be in flight, which
    /// the caller reports to the gossip engine.
    pub fn leave(&mut self, now: Mono, timeout: Duration, is_busy: bool) -> bool {
        if let Some(me) = &mut self.me {
            me.reported_busy |= is_busy;
            return me.reported_busy;
        }
        let until = now + timeout.saturating_sub(FINAL_NOTICE_LEAD_TIME);
        self.me =
            Some(Leave { until, check_at: now, notify_at: now, was_busy: is_busy, reported_busy: is_busy });
        is_busy
    }

    /// Checks the progress of this member's leave, if a check is due.
    pub fn check(&mut self, now: Mono, is_busy: bool) -> Option<LeaveStep> {
        let me = self.me.as_mut().filter(|me| me.check_at <= now)?;
        let is_over = me.until <= now;
        let stays_busy = !is_over && (is_busy || me.was_busy);
        me.was_busy = is_busy;
        me.check_at = if is_over { Mono::FAR } else { me.until.min(now + CHECK_INTERVAL) };
        let busy = (std::mem::replace(&mut me.reported_busy, stays_busy) != stays_busy).then_some(stays_busy);
        let will_answer = (me.notify_at <= now || is_over).then_some(!is_over);
        me.notify_at = if will_answer.is_some() { now + LEAVE_NOTICE_INTERVAL } else { me.notify_at };
        Some(LeaveStep { busy, will_answer })
    }
}
