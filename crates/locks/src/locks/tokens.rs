//! Keeps fencing tokens increasing when the previous term or group may be unknown (`L11`).

use super::Locks;
use crate::types::*;

/// Maximum time that a new coordinator delays its grants for the wall clock to catch up with its first
/// fencing token (`L11`). If the token is even further ahead of the clock, the coordinator does not wait at
/// all.
const TOKEN_DELAY_MAX: Time = 20 * SECOND;
/// A new group derives its first fencing token from the time since this epoch: 2025-01-01T00:00:00Z, in Unix
/// milliseconds (`L11`).
const TOKEN_EPOCH_MS: u64 = 1_735_689_600_000;

impl Locks {
    /// The first fencing token of a group that this member bootstraps.
    pub(super) fn first_token_of_new_group(&self) -> u64 {
        let base =
            self.term.as_ref().map_or(self.token_from_wall_clock(), |last| self.safe_token_after(last));
        base.max(self.bootstrap.token_floor)
            .max(self.saved_votes.token_bound())
            .max(self.resumed_token_floor())
    }

    /// Returns a first fencing token that exceeds all earlier tokens, even if `last` was followed by terms
    /// that this member never saw (`L11`).
    pub(super) fn safe_token_after(&self, last: &Term) -> u64 {
        (last.base + TOKENS_SKIPPED_ON_REVIVAL).max(self.token_from_wall_clock())
    }

    /// Time until a token derived from the wall clock would reach `token`. From then on, a new group starts
    /// with larger fencing tokens even if no member remembers the current group (`L11`). Returns 0 if `token`
    /// is so far ahead that the clock must have been set back.
    pub(super) fn time_until_token(&self, token: u64) -> Time {
        let ahead = (token.saturating_sub(self.token_from_wall_clock()) * MS) >> 12;
        if ahead <= TOKEN_DELAY_MAX { ahead } else { 0 }
    }

    pub(super) fn token_from_wall_clock(&self) -> u64 {
        (self.wall_ms.saturating_sub(TOKEN_EPOCH_MS) << 12).max(1)
    }
}
