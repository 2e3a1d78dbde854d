//! How a member leaves (`M22`). Its broadcasts reach the others before these hear of the leave, as they take nothing back from a member that
//! has left. Those that are too slow are told how far the log goes, so that they can report what they miss.

use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::border::ToEngine;
use hearsay_proto::member::MemberId;

use crate::delivery_acks::DeliveryAcks;
use crate::ring::Ring;

/// How often members that lack broadcasts are told how far the log goes.
const NOTIFY_INTERVAL: Duration = Duration::from_millis(100);
/// How often all are told of broadcasts that follow the leave. Members of the last release answer no questions of one that has left.
const LATE_NOTICES: u32 = 3;

pub struct Drain {
    /// Others hear of the leave at this time, even if some of them lack broadcasts.
    announce_by: Mono,
    until: Mono,
    /// Whether others may lack broadcasts of this member, and the wait for them with the end of the log for which it was begun.
    is_draining: bool,
    wait: Option<(u64, u64)>,
    notify_at: Mono,
    /// The end of the log when the others heard of the leave, or of which they were told since, and how often they are still told.
    notified: (u64, u32),
    /// Whether the exchange is busy, and whether anything else waits to be written.
    is_answering: bool,
    is_writing: bool,
}

/// What a member that leaves does next, so that all get its log.
#[derive(Default)]
pub struct Step {
    /// The wait for the others has begun, so they must all be told what was skipped.
    pub begins: bool,
    /// These must be told how far the log goes.
    pub targets: Vec<MemberId>,
    /// All have the log, or the time is over.
    pub is_over: bool,
}

impl Drain {
    /// The log of this member ends before `end`.
    pub fn new(now: Mono, timeout: Duration, is_draining: bool, end: u64) -> Drain {
        let (announce_by, until, notify_at, notified) =
            (now + timeout / 2, now + timeout, now + NOTIFY_INTERVAL, (end, 0));
        Drain {
            announce_by,
            until,
            is_draining,
            wait: None,
            notify_at,
            notified,
            is_answering: false,
            is_writing: false,
        }
    }

    /// Looks who lacks the log, which ends before `end`.
    pub fn step(&mut self, now: Mono, end: u64, acks: &mut DeliveryAcks, ring: &Ring) -> Step {
        if !self.is_draining {
            return Step { targets: self.late_broadcast_targets(now, end, ring), ..Step::default() };
        }
        let known = self.wait.filter(|(known, _)| *known == end);
        let (_, wait) = known.unwrap_or_else(|| {
            self.wait.into_iter().for_each(|(_, former)| acks.cancel(former));
            (end, acks.wait(end.saturating_sub(1), ring.others().collect(), Mono::FAR))
        });
        self.wait = Some((end, wait));
        let mut targets: Vec<MemberId> = acks.missing(wait).collect();
        let is_over = self.announce_by <= now || !targets.iter().any(|id| ring.is_awaited(*id));
        if is_over || self.notify_at <= now {
            self.notify_at = now + NOTIFY_INTERVAL;
        } else {
            targets.clear();
        }
        if is_over {
            (self.is_draining, self.notified) = (false, (end, 0));
            acks.cancel(wait);
        }
        Step { begins: known.is_none(), targets, is_over }
    }

    /// Who must be told now of broadcasts that followed the leave, because responders still run.
    fn late_broadcast_targets(&mut self, now: Mono, end: u64, ring: &Ring) -> Vec<MemberId> {
        if self.notified.0 < end {
            (self.notified, self.notify_at) = ((end, LATE_NOTICES), now);
        }
        if self.notified.1 == 0 || self.notify_at > now {
            return Vec::new();
        }
        (self.notified.1, self.notify_at) = (self.notified.1 - 1, now + NOTIFY_INTERVAL);
        ring.others().collect()
    }

    /// Whether others may still need what waits to be written.
    pub fn may_write(&self, now: Mono) -> bool {
        self.until > now
    }

    /// Something waits to be written, or nothing any more. What the engine must hear, if that is new.
    pub fn set_writing(&mut self, writes: bool) -> Option<ToEngine> {
        let is_new = std::mem::replace(&mut self.is_writing, writes) != writes;
        is_new.then_some(ToEngine::Busy(writes || self.is_answering))
    }

    /// The exchange is busy, or has finished. What the engine must hear.
    pub fn set_answering(&mut self, answers: bool) -> ToEngine {
        self.is_answering = answers;
        ToEngine::Busy(answers || self.is_writing)
    }
}
