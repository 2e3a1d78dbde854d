//! Extends the detector's timeouts while this member's own timers run late (`D20`).

use std::time::Duration;

use super::Detector;
use crate::time::Mono;

/// Up to this many members, false suspicions cost too little work to prolong an overload.
const UNAFFECTED_MEMBERS_MAX: usize = 100;
const LAG_MAX: Duration = Duration::from_secs(1);
/// A request waits for a CPU at both ends, and the lag counts only the shorter delays.
const WAIT_PER_LAG: u32 = 3;

/// The smoothed delay of this member's heartbeats.
#[derive(Debug, Default)]
pub(super) struct LocalLag {
    last_delay: Duration,
    smoothed: Duration,
    /// When this process last resumed after it had missed a heartbeat, and how long it was paused.
    last_pause: (Mono, Duration),
}

impl LocalLag {
    pub(super) fn record(&mut self, delay: Duration, known_members: usize) {
        // One late heartbeat is a pause, which says nothing about the other members.
        let lasting = std::mem::replace(&mut self.last_delay, delay).min(delay).min(LAG_MAX);
        let is_large = known_members > UNAFFECTED_MEMBERS_MAX;
        self.smoothed = if is_large { (self.smoothed * 3 + lasting) / 4 } else { Duration::ZERO };
    }

    pub(super) fn record_pause(&mut self, now: Mono, pause: Duration) {
        self.last_pause = (now, pause);
    }

    /// How much longer than usual to wait for one response.
    pub(super) fn extra_wait(&self) -> Duration {
        self.smoothed * WAIT_PER_LAG
    }
}

impl Detector {
    /// How long this process was paused, if it has resumed within the patience. Otherwise about zero.
    pub fn recent_pause(&self, now: Mono) -> Duration {
        let (resumed_at, pause) = self.lag.last_pause;
        // A datagram can arrive before the overdue timers run.
        let overdue = now.since(self.edges.next_beat.min(now));
        if now.since(resumed_at) <= self.config.patience { pause.max(overdue) } else { overdue }
    }

    /// The last-chance pings take longer under a lag, and so does the gossip that makes them unnecessary.
    pub(super) fn extra_patience(&self) -> Duration {
        self.lag.extra_wait() * self.config.probe_rounds * 2
    }

    /// How much longer than usual a probe and the suspicion that follows it take.
    pub fn detection_delay(&self) -> Duration {
        self.lag.extra_wait() * self.config.probe_rounds + self.extra_patience()
    }
}
