//! Round-trip time estimates: a smoothed value per heartbeat partner, and a recent maximum over all peers.

use std::time::Duration;

use crate::time::Mono;

/// Samples are capped at this value, because an ACK delayed by a paused process does not measure the network.
const RTT_SAMPLE_MAX: Duration = Duration::from_secs(1);
/// [`RecentMaxRtt`] keeps one maximum for the current period of this length, and one for the previous period.
const RECENT_MAX_PERIOD: Duration = Duration::from_secs(15);

/// Smoothed round-trip time and its variation (RFC 6298, section 2, alpha 1/8, beta 1/4).
#[derive(Clone, Copy, Debug)]
pub(super) struct Rtt {
    /// The smoothed round trip.
    pub(super) srtt: Duration,
    rttvar: Duration,
}

impl Rtt {
    /// Adds a sample. The first one sets `srtt` to the sample and `rttvar` to half of it.
    pub(super) fn add(rtt: &mut Option<Rtt>, sample: Duration) {
        let sample = sample.min(RTT_SAMPLE_MAX);
        *rtt = Some(match *rtt {
            None => Rtt { srtt: sample, rttvar: sample / 2 },
            Some(Rtt { srtt, rttvar }) => {
                Rtt { srtt: (srtt * 7 + sample) / 8, rttvar: (rttvar * 3 + srtt.abs_diff(sample)) / 4 }
            }
        });
    }

    /// How long to wait for the response to a probe's PING. The caller clamps the result.
    pub(super) fn probe_round(self) -> Duration {
        self.srtt * 2 + self.rttvar * 4
    }
}

/// The longest round-trip time of the last 15 to 30 s.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentMaxRtt {
    current: Option<Duration>,
    previous: Option<Duration>,
    since: Mono,
}

impl RecentMaxRtt {
    pub(super) fn add(&mut self, now: Mono, sample: Duration) {
        let age = now - self.since;
        if age >= RECENT_MAX_PERIOD {
            self.previous = self.current.filter(|_| age < RECENT_MAX_PERIOD * 2);
            self.current = None;
            self.since = now;
        }
        self.current = self.current.max(Some(sample.min(RTT_SAMPLE_MAX)));
    }

    /// The longest recent round-trip time. The value ages only when a sample is added.
    pub(super) fn get(&self) -> Option<Duration> {
        self.current.max(self.previous)
    }
}
