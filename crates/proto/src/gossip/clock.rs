//! Exchanges wall clocks with other members, and limits the damage of a clock that was ahead.

use std::time::Duration;

use super::Gossip;
use super::notice_limiter::Notice;
use crate::budget::Class;
use crate::join::JoinAction;
use crate::member::{Generation, MemberId};
use crate::output::Event;
use crate::roster::GENERATION_AHEAD_MAX;
use crate::time::{CLOCK_AHEAD_MAX, Now, Stamp};
use crate::wire::Message;

impl Gossip {
    /// A member that started while its clock was far ahead has a generation that others refuse. If it is
    /// alone when the clock is right, it takes a new one, by which it can join.
    pub(crate) fn reset_future_generation(&mut self, now: Now) {
        if self.roster.live_count() > 1 {
            return;
        }
        let latest = now.wall.0.saturating_add(GENERATION_AHEAD_MAX.as_millis() as u64 / 2);
        if self.roster.profile(self.roster.my_id()).is_some_and(|me| me.generation.0 > latest) {
            self.run_join(now, JoinAction::Renew { generation: Generation(now.wall.0) });
            self.run_join(now, JoinAction::StartDetector);
        }
    }

    /// How long others will refuse what this member writes. While its clock was ahead it issued stamps that
    /// now lie in the future, and those of later writes are greater still. Zero if the others take them.
    pub(crate) fn stamps_ahead(&self, now: Now) -> Duration {
        let newest = self.store.clock.read(now.wall).wall().0;
        let refused_ms = newest.saturating_sub(now.wall.0).saturating_sub(CLOCK_AHEAD_MAX.as_millis() as u64);
        Duration::from_millis(refused_ms)
    }

    /// The time that heartbeats tell others. Stamps that this member issued while its clock was ahead are
    /// left out once others refuse them: they would compare no entries as of such a time.
    pub(crate) fn advertised_clock(&self, now: Now) -> Stamp {
        let clock = self.store.clock.read(now.wall);
        if clock.is_ahead(now.wall) { Stamp::at(now.wall) } else { clock }
    }

    /// Tells another member this member's clock now and then, together with an ACK. Of two members that watch
    /// each other only one sends heartbeats, which have its clock.
    pub(crate) fn send_clock(&mut self, now: Now, to: MemberId) {
        if self.notice_limiter.is_due(now.mono, Notice::Clock, to) {
            self.post(to, Message::Noted { wall_ms: now.wall.0 }, Class::Detector);
        }
    }

    /// Records the clock of another member, and emits [`Event::ClockOff`] if this member's own clock turns
    /// out to be wrong.
    pub(crate) fn record_clock(&mut self, now: Now, from: MemberId, wall_ms: u64) {
        let (clocks, beat_period) = (&mut self.health.clocks, self.config.detector.beat_period);
        clocks.check_pause(now.mono, self.waits_until);
        let Some(own) = clocks.handle_reading(now, from, wall_ms, beat_period) else { return };
        self.store.set_clock_offset(own.off_ms);
        if own.is_newly_wrong {
            self.emit(Event::ClockOff { off_ms: own.off_ms });
        }
    }
}
