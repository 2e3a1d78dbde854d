//! Keeps leases safe while members have different profiles, as in a rollout that changes the profile (`L32`).
//!
//! A member counts on the long times of `wan` only in a term whose voters all wait that long. A member with short
//! times waits longer wherever a peer may still count on an earlier term.

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use crate::types::{LONG_LEASE_FACTOR, LocksConfig, Term, Time, with_drift_margin};

/// The times of [`LocksConfig`] on which a member may count in one term, with the renewal intervals that fit them.
/// Waits for the leases of other members must not use them.
#[derive(Clone, Copy)]
pub struct AgreedTimes {
    pub session: Time,
    pub margin: Time,
    pub beat: Time,
    pub lease: Time,
    pub renew: Time,
    pub hold: Time,
}

/// The peers that have announced long leases. Any other peer has short ones, or runs a release that announces nothing.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Profiles {
    long: BTreeSet<MemberId>,
}

impl Profiles {
    pub fn record_long_leases(&mut self, id: MemberId) {
        self.long.insert(id);
    }

    pub fn forget(&mut self, id: MemberId) {
        self.long.remove(&id);
    }

    /// The times on which the member `me` may count in `term`: its own, unless a voter may have shorter ones.
    pub fn agreed_times(&self, config: &LocksConfig, me: MemberId, term: Option<&Term>) -> AgreedTimes {
        let may_be_short = |id: &MemberId| *id != me && !self.long.contains(id);
        let must_shorten =
            config.has_long_leases && term.is_some_and(|term| term.voters.iter().any(may_be_short));
        let divisor = if must_shorten { LONG_LEASE_FACTOR } else { 1 };
        AgreedTimes {
            session: config.session / divisor,
            margin: config.margin / divisor,
            beat: config.beat / divisor,
            lease: config.lease / divisor,
            renew: config.renew / divisor,
            hold: config.hold / divisor,
        }
    }

    /// How long `voter` must be silent before it no longer counts on being a voter (`L13`).
    pub fn hold_wait(&self, config: &LocksConfig, voter: MemberId) -> Time {
        let has_longer_hold = !config.has_long_leases && self.long.contains(&voter);
        let factor = if has_longer_hold { LONG_LEASE_FACTOR } else { 1 };
        with_drift_margin(config.hold * factor)
    }

    /// How much longer than by its own times a new coordinator must wait for a holder that does not report. The
    /// holder's lease, and that of the coordinator which renewed it, may be from a term with long leases.
    pub fn extra_recovery_wait(&self, config: &LocksConfig, has_exited: impl Fn(MemberId) -> bool) -> Time {
        if config.has_long_leases || self.long.iter().all(|id| has_exited(*id)) {
            return 0;
        }
        with_drift_margin((config.lease + config.session) * (LONG_LEASE_FACTOR - 1))
    }
}
