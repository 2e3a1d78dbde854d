//! Makes locks wait while this member may lack writes of earlier holders (`docs/protocol/locks.md`).

use crate::health::heal::{HEAL_DURATION_MAX, Heal, QUIET_DELAY, SAME_SIDE_QUIET_DELAY};
use crate::shared::member::MemberId;
use crate::shared::moment::Moment;
use crate::time::{Mono, Now, Second};

#[derive(Default)]
pub struct MissedWrites {
    /// Set while this member may lack writes, because lock holders could not reach it.
    missed: Option<Wait>,
}

struct Wait {
    /// When one of the missed writes last arrived, or else `since`.
    progress_at: Mono,
    /// Whether a missed write did not fit in the store, so that this member cannot catch up.
    lacks_room: bool,
    since: Mono,
    /// This member has caught up once its entries match a peer's as of this second or later.
    until: Moment,
}

impl MissedWrites {
    /// Records that this member may have missed writes by lock holders, up to the current second `clock`.
    pub fn begin(&mut self, now: Now, clock: Second) {
        let until = Moment::after(now, clock);
        self.missed = Some(Wait { since: now.mono, progress_at: now.mono, lacks_room: false, until });
    }

    /// Records that this member's entries equal those of `peer` as of the second `settled`.
    pub fn record_match(&mut self, now: Mono, peer: MemberId, settled: Moment, heal: &Heal) {
        let quiet = |missed: &Wait| missed.since + SAME_SIDE_QUIET_DELAY <= now;
        let is_from_other_side = heal.is_from_other_side(now, peer);
        self.missed
            .take_if(|missed| settled.has_reached(missed.until) && (is_from_other_side || quiet(missed)));
    }

    /// Records a complete download of the entries from `sources`. Under overload, a download can finish
    /// although no comparison does. It must start late enough that lock holders have heard of this member.
    pub fn record_copy(&mut self, now: Mono, started_at: Mono, sources: &[MemberId], heal: &Heal) {
        let is_from_other_side = sources.iter().all(|source| heal.is_from_other_side(now, *source));
        let delay = if is_from_other_side { QUIET_DELAY } else { SAME_SIDE_QUIET_DELAY };
        self.missed.take_if(|missed| missed.since + delay <= started_at);
    }

    /// Whether this member may lack writes that lock holders made while they could not reach it.
    pub fn may_lack_lock_writes(&self, now: Mono) -> bool {
        self.missed.as_ref().is_some_and(|missed| missed.progress_at + HEAL_DURATION_MAX > now)
    }

    /// Records the arrival of an entry that was written in the second `written`. Locks keep waiting while
    /// missed writes arrive, however slow the link is, unless this member lacks the room for all of them.
    pub fn record_entry(&mut self, now: Mono, written: Second) {
        if self.may_lack_lock_writes(now)
            && let Some(missed) = self.missed.as_mut().filter(|missed| written < missed.until.stamped)
            && !missed.lacks_room
        {
            missed.progress_at = now;
        }
    }

    /// Records that a repaired entry did not fit in the store. Each later delete makes room for one more
    /// missed write, which would prolong the wait for as long as the store is full.
    pub fn record_lack_of_room(&mut self) {
        if let Some(missed) = &mut self.missed {
            missed.lacks_room = true;
        }
    }

    /// Whether locks have stopped waiting for missed writes, although no comparison has confirmed them.
    pub fn has_abandoned_catch_up(&self, now: Mono) -> bool {
        self.missed.is_some() && !self.may_lack_lock_writes(now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn locks_wait_for_as_long_as_missed_writes_arrive() {
        let at = |seconds| Mono(0) + Duration::from_secs(seconds);
        let mut writes = MissedWrites::default();
        writes.begin(Now { mono: at(0), wall: crate::time::Wall(100_000) }, Second(100));
        writes.record_entry(at(25), Second(90));
        writes.record_entry(at(50), Second(150));
        assert!(writes.may_lack_lock_writes(at(54)));
        assert!(writes.has_abandoned_catch_up(at(55)), "a new write is no progress");
    }

    #[test]
    fn writes_that_trickle_into_a_full_store_do_not_prolong_the_wait() {
        let at = |seconds| Mono(0) + Duration::from_secs(seconds);
        let mut writes = MissedWrites::default();
        writes.begin(Now { mono: at(0), wall: crate::time::Wall(100_000) }, Second(100));
        writes.record_lack_of_room();
        writes.record_entry(at(25), Second(90));
        assert!(writes.may_lack_lock_writes(at(29)));
        assert!(writes.has_abandoned_catch_up(at(30)));
    }

    #[test]
    fn copy_counts_only_if_it_must_include_the_missed_writes() {
        let at = |seconds| Mono(0) + Duration::from_secs(seconds);
        let (other_side, same_side) = (MemberId(1), MemberId(2));
        let counts = |started, sources: &[MemberId]| {
            let mut writes = MissedWrites::default();
            let now = Now { mono: at(10), wall: crate::time::Wall(100_000) };
            let mut heal = crate::health::Health::new(&crate::Config::lan()).heal;
            heal.record_considered_absent_by(now.mono, other_side);
            writes.begin(now, Second(100));
            writes.record_copy(at(20), at(started), sources, &heal);
            !writes.may_lack_lock_writes(at(20))
        };
        assert!(counts(11, &[other_side]) && counts(15, &[same_side]));
        assert!(!counts(10, &[other_side]) && !counts(14, &[same_side, other_side]));
    }
}
