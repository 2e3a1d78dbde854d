//! Rate limiting.

use crate::time::Mono;

/// A token bucket, which refills at a constant rate up to its capacity.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bucket {
    /// The tokens available as of the last [`Bucket::fill`]. Negative if the bucket is overdrawn.
    pub left: f64,
    per_second: f64,
    capacity: f64,
    filled_at: Mono,
}

impl Bucket {
    /// Creates a full bucket.
    pub fn new(per_second: f64, capacity: f64, now: Mono) -> Bucket {
        Bucket { left: capacity, per_second, capacity, filled_at: now }
    }

    /// Adds the tokens accrued since the last call, and returns the tokens available.
    pub fn fill(&mut self, now: Mono) -> f64 {
        let accrued = now.since(self.filled_at).as_secs_f64() * self.per_second;
        self.left = (self.left + accrued).min(self.capacity);
        self.filled_at = self.filled_at.max(now);
        self.left
    }
}
