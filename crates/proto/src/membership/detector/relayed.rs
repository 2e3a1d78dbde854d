//! Tracks the PINGs that this member relays for others (`D5`). Only the intended target's ACK is forwarded,
//! because a different member may have taken over its address.

use std::collections::VecDeque;
use std::time::Duration;

use crate::shared::member::MemberId;
use crate::time::Mono;

/// How long a PING that was relayed for another member is tracked. An ACK that arrives later is dropped.
const RELAYED_PING_TTL: Duration = Duration::from_secs(10);
/// Maximum relayed PINGs tracked. When full, the oldest is evicted and its ACK is not forwarded.
pub(super) const RELAYED_PINGS_MAX: usize = 4_096;

#[derive(Debug)]
struct Ping {
    at: Mono,
    origin: MemberId,
    seq: u32,
    target: MemberId,
}

/// Recently relayed PINGs, oldest first.
#[derive(Debug, Default)]
pub(super) struct RelayedPings(VecDeque<Ping>);

impl RelayedPings {
    /// Records that a PING from `origin` was relayed to `target`.
    pub(super) fn push(&mut self, now: Mono, origin: MemberId, seq: u32, target: MemberId) {
        while self.0.len() >= RELAYED_PINGS_MAX
            || self.0.front().is_some_and(|ping| ping.at + RELAYED_PING_TTL < now)
        {
            self.0.pop_front();
        }
        self.0.push_back(Ping { at: now, origin, seq, target });
    }

    /// Whether PING number `seq` from `origin` was relayed to `target`.
    pub(super) fn was_relayed(&self, target: MemberId, origin: MemberId, seq: u32) -> bool {
        self.0.iter().rev().any(|p| (p.target, p.origin, p.seq) == (target, origin, seq))
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}
