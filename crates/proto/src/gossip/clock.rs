//! Exchanges clock readings with peers, and recovers from a local clock that was ahead.

use std::time::Duration;

use super::Gossip;
use super::notice_limiter::Notice;
use crate::membership::join::JoinAction;
use crate::shared::budget::Class;
use crate::shared::member::{Generation, MemberId};
use crate::shared::member_table::GENERATION_AHEAD_MAX;
use crate::shared::output::Event;
use crate::shared::wire::Message;
use crate::time::{CLOCK_AHEAD_MAX, HybridClock, Now, Stamp};

impl Gossip {
    /// Resets this member's generation (its start time) if that lies far in the future and there are no live
    /// peers. This happens after a start with a fast clock, and makes peers reject the member's join.
    pub(crate) fn reset_future_generation(&mut self, now: Now) {
        if self.member_table.live_count() > 1 {
            return;
        }
        let latest = now.wall.0.saturating_add(GENERATION_AHEAD_MAX.as_millis() as u64 / 2);
        if self.member_table.profile(self.member_table.my_id()).is_some_and(|me| me.generation.0 > latest) {
            self.run_join_action(now, JoinAction::Renew { generation: Generation(now.wall.0) });
            self.run_join_action(now, JoinAction::StartDetector);
        }
    }

    /// How much longer peers will reject this member's writes as coming from the future; zero if they accept
    /// them. Write timestamps never decrease, so they stay in the future for a while after a fast clock is
    /// corrected.
    pub(crate) fn stamps_ahead(&self, now: Now) -> Duration {
        let newest = self.store.clock.read(now.wall).wall().0;
        // After a right clock has jumped back, the timestamps are ahead of it, but not of the peers' clocks.
        let peers_ms = self.health.clocks.majority_time(now.mono).map_or(0, |wall| wall.0).max(now.wall.0);
        let refused_ms = newest.saturating_sub(peers_ms).saturating_sub(CLOCK_AHEAD_MAX.as_millis() as u64);
        Duration::from_millis(refused_ms)
    }

    /// The time to send in heartbeats, normally from the hybrid logical clock. If that clock is so far ahead
    /// that peers would reject it, the wall clock is used instead, so that peers can still compare their
    /// entries with this member's.
    pub(crate) fn advertised_clock(&self, now: Now) -> Stamp {
        let clock = self.store.clock.read(now.wall);
        if clock.is_ahead(now.wall) { Stamp::at(now.wall) } else { clock }
    }

    /// This member's hybrid logical clock, which the host shares with its message streams (`M23`).
    pub fn hybrid_clock(&self) -> &HybridClock {
        &self.store.clock
    }

    /// The message that accompanies the application's messages in a datagram or frame (`M23`).
    pub(super) fn hybrid_clock_message(&self) -> Message {
        Message::HybridClock(self.store.clock.newest())
    }

    /// Occasionally sends this member's wall clock with a heartbeat acknowledgement. Heartbeats flow in only
    /// one direction, so their sender could not otherwise compare its clock with this member's.
    pub(crate) fn send_clock(&mut self, now: Now, to: MemberId) {
        if self.notice_limiter.is_due(now.mono, Notice::Clock, to) {
            self.post(to, Message::ClockReport { wall_ms: now.wall.0 }, Class::Detector);
        }
    }

    /// Records a peer's wall clock, and emits [`Event::ClockOff`] if the readings show that the local clock
    /// is wrong.
    pub(crate) fn record_clock(&mut self, now: Now, from: MemberId, wall_ms: u64) {
        let (clocks, beat_period) = (&mut self.health.clocks, self.config.detector.beat_period);
        clocks.check_pause(now.mono, self.wait_deadline);
        let Some(own) = clocks.handle_reading(now, from, wall_ms, beat_period) else { return };
        self.store.set_clock_offset(own.off_ms);
        if own.is_newly_wrong {
            self.emit(Event::ClockOff { off_ms: own.off_ms });
        }
    }
}
