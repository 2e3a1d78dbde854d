//! PINGs passed on for other members (`D5`). An ACK counts only if it comes from the member that was asked, because another one may
//! have its address by now.

use std::collections::VecDeque;
use std::time::Duration;

use crate::member::MemberId;
use crate::time::Mono;

/// Time for which a relayed PING is remembered; a later answer is dropped.
const RELAYED_PING_TTL: Duration = Duration::from_secs(10);
/// Most relayed PINGs remembered. Beyond it the oldest is forgotten, and its answer is not passed on.
pub(super) const RELAYED_MAX: usize = 4_096;

#[derive(Debug)]
struct Ping {
    at: Mono,
    origin: MemberId,
    seq: u32,
    target: MemberId,
}

/// The relayed PINGs of the last seconds, oldest first.
#[derive(Debug, Default)]
pub(super) struct Relayed(VecDeque<Ping>);

impl Relayed {
    /// Remembers that a PING of `origin` is passed on to `target`.
    pub(super) fn push(&mut self, now: Mono, origin: MemberId, seq: u32, target: MemberId) {
        while self.0.len() >= RELAYED_MAX
            || self.0.front().is_some_and(|ping| ping.at + RELAYED_PING_TTL < now)
        {
            self.0.pop_front();
        }
        self.0.push_back(Ping { at: now, origin, seq, target });
    }

    /// Whether a PING of `origin` with this number was passed on to `target`, which now answers it.
    pub(super) fn is_for(&self, target: MemberId, origin: MemberId, seq: u32) -> bool {
        self.0.iter().rev().any(|p| (p.target, p.origin, p.seq) == (target, origin, seq))
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
