//! How a member leaves (`M22`). Its broadcasts reach the others before these hear of the leave, as they take nothing back from a member that
//! has left. Those that are too slow are told how far the log goes, so that they can report what they miss.

use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::border::ToEngine;
use hearsay_proto::member::MemberId;

use crate::reached::Reached;
use crate::ring::Ring;

/// How often members that lack broadcasts are told how far the log goes.
const TELL: Duration = Duration::from_millis(100);
/// How often all are told of broadcasts that follow the leave. Members of the last release answer no questions of one that has left.
const TELLS: u32 = 3;

pub struct Farewell {
    /// Others hear of the leave at this time, even if some of them lack broadcasts.
    latest: Mono,
    until: Mono,
    /// Whether others may lack broadcasts of this member, and the wait for them with the end of the log for which it was begun.
    is_saying: bool,
    wait: Option<(u64, u64)>,
    tell_at: Mono,
    /// The end of the log when the others heard of the leave, or of which they were told since, and how often they are still told.
    told: (u64, u32),
    /// Whether the exchange is busy, and whether anything else waits to be written.
    answers: bool,
    writes: bool,
}

/// What a member that leaves does next, so that all get its log.
#[derive(Default)]
pub struct Step {
    /// The wait for the others has begun, so they must all be told what was skipped.
    pub begins: bool,
    /// These must be told how far the log goes.
    pub tells: Vec<MemberId>,
    /// All have the log, or the time is over.
    pub is_over: bool,
}

impl Farewell {
    /// The log of this member ends before `end`.
    pub fn new(now: Mono, timeout: Duration, is_saying: bool, end: u64) -> Farewell {
        let (latest, until, tell_at, told) = (now + timeout / 2, now + timeout, now + TELL, (end, 0));
        Farewell { latest, until, is_saying, wait: None, tell_at, told, answers: false, writes: false }
    }

    /// Looks who lacks the log, which ends before `end`.
    pub fn step(&mut self, now: Mono, end: u64, reached: &mut Reached, ring: &Ring) -> Step {
        if !self.is_saying {
            return Step { tells: self.last_words(now, end, ring), ..Step::default() };
        }
        let known = self.wait.filter(|(known, _)| *known == end);
        let (_, wait) = known.unwrap_or_else(|| {
            self.wait.into_iter().for_each(|(_, former)| reached.cancel(former));
            (end, reached.wait(end.saturating_sub(1), ring.others().collect(), Mono::FAR))
        });
        self.wait = Some((end, wait));
        let mut tells: Vec<MemberId> = reached.missing(wait).collect();
        let is_over = self.latest <= now || !tells.iter().any(|id| ring.is_awaited(*id));
        if is_over || self.tell_at <= now {
            self.tell_at = now + TELL;
        } else {
            tells.clear();
        }
        if is_over {
            (self.is_saying, self.told) = (false, (end, 0));
            reached.cancel(wait);
        }
        Step { begins: known.is_none(), tells, is_over }
    }

    /// Who must be told now of broadcasts that followed the leave, because responders still run.
    fn last_words(&mut self, now: Mono, end: u64, ring: &Ring) -> Vec<MemberId> {
        if self.told.0 < end {
            (self.told, self.tell_at) = ((end, TELLS), now);
        }
        if self.told.1 == 0 || self.tell_at > now {
            return Vec::new();
        }
        (self.told.1, self.tell_at) = (self.told.1 - 1, now + TELL);
        ring.others().collect()
    }

    /// Whether others may still need what waits to be written.
    pub fn may_write(&self, now: Mono) -> bool {
        self.until > now
    }

    /// Something waits to be written, or nothing any more. What the engine must hear, if that is new.
    pub fn set_writes(&mut self, writes: bool) -> Option<ToEngine> {
        let is_new = std::mem::replace(&mut self.writes, writes) != writes;
        is_new.then_some(ToEngine::Busy(writes || self.answers))
    }

    /// The exchange is busy, or has finished. What the engine must hear.
    pub fn set_answers(&mut self, answers: bool) -> ToEngine {
        self.answers = answers;
        ToEngine::Busy(answers || self.writes)
    }
}
