//! How much more silence the options tolerate than the defaults do (`D4`).

use std::time::Duration;

use super::probe::PROBE_ROUND_DURATION_MAX;
use crate::algorithms::phi::Threshold;
use crate::shared::config;

/// Keeps the timeouts that derive from a huge threshold within the range of JavaScript's timers.
const SILENCE_LIMIT_MAX: Duration = Duration::from_secs(7 * 86_400);

/// The silence at which phi reaches the threshold, for heartbeat intervals with this mean and deviation.
fn silence_limit(config: &config::Detector, mean: Duration, std_dev: Duration) -> Duration {
    let [mean, std_dev, max] =
        [mean, std_dev.max(config.min_std_dev), SILENCE_LIMIT_MAX].map(|d| d.as_secs_f64() * 1e3);
    Duration::from_secs_f64(
        Threshold::new(config.model, config.threshold).timeout(mean, std_dev).min(max) / 1e3,
    )
}

/// Times that apply only if the phi options tolerate more silence than the defaults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    /// The silence at which phi reaches the threshold if heartbeats are regular.
    pub(super) limit: Duration,
    /// The silence after which a peer is probed even below the threshold. The peer may have chosen other
    /// partners, and its phi would then rise while it is healthy.
    pub(super) probe_after: Duration,
}

impl Tolerance {
    pub(super) fn beyond_defaults(config: &config::Detector) -> Option<Tolerance> {
        let [limit, default] =
            [config, &config::Detector::lan()].map(|c| silence_limit(c, config.beat_period, Duration::ZERO));
        (limit > default).then_some(Tolerance { limit, probe_after: default + config.beat_period })
    }
}

/// An upper bound on how much later than with the defaults a lost host is declared dead, apart from the patience.
pub(super) fn extra_detection_time(config: &config::Detector) -> Duration {
    let [configured, default] = [config, &config::Detector::lan()].map(|c| {
        let jitter = c.beat_period / 10;
        // The probe and the last-chance pings take equally long.
        silence_limit(c, c.beat_period + jitter, jitter) + PROBE_ROUND_DURATION_MAX * c.probe_rounds * 2
    });
    configured.saturating_sub(default)
}
