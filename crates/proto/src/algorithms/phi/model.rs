//! Probability distributions of the heartbeat interval, and the phi that each one gives.

use core::f64::consts::{LN_10, LOG10_E};

use super::tail::{logistic_tail, logistic_z, normal_tail, normal_z};

/// The assumed distribution of heartbeat intervals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Model {
    /// A normal distribution with its exact tail: the paper's own model (eq. 3-4).
    #[default]
    Normal,
    /// An exponential distribution, as in Cassandra: phi = t / (mean ln 10). Ignores the standard deviation.
    Exponential,
    /// The logistic approximation of Akka and Pekko, for thresholds tuned on those systems. Near the mean,
    /// its probability is within 1.4e-4 of the normal tail; far from the mean, it is much steeper.
    Pekko,
}

/// Lower bound for the mean and standard deviation, which avoids division by zero when all intervals are
/// equal. It is one microsecond, the resolution of [`ArrivalWindow`](super::ArrivalWindow).
const RESOLUTION: f64 = 1e-3;

/// Computes phi after a silence of `elapsed`. All arguments share one unit (milliseconds in this crate).
///
/// Invalid inputs are clamped: a negative or NaN `elapsed` counts as 0, and a divisor (`mean` or `std_dev`)
/// as at least 0.001. The result is always finite and non-negative.
#[must_use]
pub fn phi(model: Model, elapsed: f64, mean: f64, std_dev: f64) -> f64 {
    let elapsed = elapsed.clamp(0.0, f64::MAX);
    let elapsed = if elapsed.is_nan() { 0.0 } else { elapsed };
    match model {
        Model::Exponential => (elapsed * LOG10_E / mean.max(RESOLUTION)).min(f64::MAX),
        Model::Normal => normal_tail((elapsed - mean) / std_dev.max(RESOLUTION)),
        Model::Pekko => logistic_tail((elapsed - mean) / std_dev.max(RESOLUTION)),
    }
}

/// A phi threshold in a form that converts cheaply to a timeout. The expensive inversion of phi runs once, at
/// construction, so that [`Threshold::timeout`] needs only a multiplication.
#[derive(Clone, Copy, Debug)]
pub struct Threshold {
    model: Model,
    /// The threshold as a number of standard deviations above the mean. For the exponential model, the phi
    /// value itself.
    level: f64,
}

impl Threshold {
    #[must_use]
    /// Prepares the threshold `phi` for `model`.
    pub fn new(model: Model, phi: f64) -> Threshold {
        let level = match model {
            Model::Exponential => phi,
            Model::Normal => normal_z(phi),
            Model::Pekko => logistic_z(phi),
        };
        Threshold { model, level }
    }

    /// The silence after which [`phi`] reaches this threshold (`D4`). Never negative or NaN, and 0 for a
    /// threshold of 0 or below. Units and clamping are as for [`phi`].
    #[must_use]
    pub fn timeout(self, mean: f64, std_dev: f64) -> f64 {
        let limit = match self.model {
            Model::Exponential => mean.max(RESOLUTION) * self.level * LN_10,
            Model::Normal | Model::Pekko => mean + self.level * std_dev.max(RESOLUTION),
        };
        if limit > 0.0 { limit.min(f64::MAX) } else { 0.0 }
    }
}
