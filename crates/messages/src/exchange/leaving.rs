//! Who leaves: other members, which may still answer what they have accepted, and this one.
//!
//! All that waits for an answer of a member ends when that member dies. One that leaves is waited for as long as it says that it still
//! answers: by LEAVING each 250 ms for queries, and once for each request.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::common::LEAVE_GRACE_DELAY;

/// How long others wait for a member after its last LEAVING. Seven in a row may be lost.
const LEAVING_TTL: Duration = Duration::from_secs(2);
/// If a timer is later than this, the process stood still, and messages that came meanwhile are not handled yet.
const PAUSE_THRESHOLD: Duration = Duration::from_millis(50);
/// Members that wait for answers of this one are told this often, by LEAVING, that these will still come.
const LEAVING_INTERVAL: Duration = Duration::from_millis(250);
/// A member that leaves looks this often whether anything is under way. It has finished when twice nothing was, so that the last answer can
/// leave before.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// This long before the engine ends a leave, members that still wait are told that no answer will come.
const FINAL_NOTICE_MARGIN: Duration = Duration::from_millis(20);

/// How this member leaves.
struct Leave {
    until: Mono,
    check_at: Mono,
    notify_at: Mono,
    was_busy: bool,
    /// What the engine was told last.
    reported_busy: bool,
}

/// What a look at the leave of this member has shown.
pub struct LeaveStep {
    /// Whether anything is under way, if the engine does not know that.
    pub busy: Option<bool>,
    /// Whether the members that wait for answers are to be told that these will still come (true), or that none will come any more (false).
    pub will_answer: Option<bool>,
}

#[derive(Default)]
pub struct Leaving {
    /// Other members that left while something waits for them, and until when it waits.
    others: BTreeMap<MemberId, Mono>,
    me: Option<Leave>,
}

impl Leaving {
    pub fn deadline(&self) -> Mono {
        let others = self.others.values().min().copied().unwrap_or(Mono::FAR);
        self.me.as_ref().map_or(Mono::FAR, |me| me.check_at).min(others)
    }

    /// Waits for a member that has left, at least until then.
    pub fn wait(&mut self, id: MemberId, until: Mono) {
        let end = self.others.entry(id).or_insert(until);
        *end = until.max(*end);
    }

    /// A member has said that it still answers.
    pub fn renew(&mut self, now: Mono, id: MemberId) {
        self.wait(id, now + LEAVING_TTL);
    }

    /// Nothing waits for this member any more, or it lives again.
    pub fn forget(&mut self, id: MemberId) {
        self.others.remove(&id);
    }

    /// The members that left and have been silent since.
    pub fn expired(&mut self, now: Mono) -> Vec<MemberId> {
        let due = self.others.iter().filter(|(_, until)| **until <= now);
        let (late, silent): (Vec<_>, Vec<_>) =
            due.map(|(id, until)| (*id, *until)).partition(|(_, until)| now.since(*until) > PAUSE_THRESHOLD);
        late.into_iter().for_each(|(id, _)| self.wait(id, now + LEAVE_GRACE_DELAY));
        silent.into_iter().map(|(id, _)| id).collect()
    }

    /// Whether this member leaves, and accepts nothing new.
    pub fn is_local(&self) -> bool {
        self.me.is_some()
    }

    /// This member leaves within `timeout`, with or without anything under way. Returns whether it may be busy, which the engine hears now.
    pub fn leave(&mut self, now: Mono, timeout: Duration, is_busy: bool) -> bool {
        if let Some(me) = &mut self.me {
            me.reported_busy |= is_busy;
            return me.reported_busy;
        }
        let until = now + timeout.saturating_sub(FINAL_NOTICE_MARGIN);
        self.me =
            Some(Leave { until, check_at: now, notify_at: now, was_busy: is_busy, reported_busy: is_busy });
        is_busy
    }

    /// Looks how the leave of this member goes on, if that is due.
    pub fn check(&mut self, now: Mono, is_busy: bool) -> Option<LeaveStep> {
        let me = self.me.as_mut().filter(|me| me.check_at <= now)?;
        let is_over = me.until <= now;
        let stays_busy = !is_over && (is_busy || me.was_busy);
        me.was_busy = is_busy;
        me.check_at = if is_over { Mono::FAR } else { me.until.min(now + CHECK_INTERVAL) };
        let busy = (std::mem::replace(&mut me.reported_busy, stays_busy) != stays_busy).then_some(stays_busy);
        let will_answer = (me.notify_at <= now || is_over).then_some(!is_over);
        me.notify_at = if will_answer.is_some() { now + LEAVING_INTERVAL } else { me.notify_at };
        Some(LeaveStep { busy, will_answer })
    }
}
