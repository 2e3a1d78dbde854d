//! The phi accrual failure detector: computes a suspicion level from heartbeat arrival times. The caller
//! supplies all timestamps.
//!
//! phi(t) = -log10 P(the next heartbeat arrives more than t after the last one). If the model holds, a
//! threshold of 8 gives one false positive in 10^8 (Hayashibara, Defago, Yared, Katayama: "The phi accrual
//! failure detector", JAIST IS-RR-2004-010).
//!
//! [`Model`] offers three distributions. All are computed in log space, so phi is finite for every finite
//! input, is never NaN, and increases with t.

mod accrual;
mod model;
mod tail;
mod window;

#[cfg(test)]
mod tests;

pub use accrual::{PhiAccrualDetector, PhiError, PhiOptions};
pub use model::{Model, Threshold, phi};
pub use tail::{logistic_tail, logistic_z, normal_tail, normal_z};
pub use window::{ArrivalWindow, INTERVAL_MAX, WINDOW_MAX};
