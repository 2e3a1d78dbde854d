//! Sets the capability bits in this member's record.

use std::sync::Arc;

use super::{Gossip, bulk};
use crate::shared::config::Config;
use crate::shared::member::{
    BOOTSTRAPS_MANUALLY, DECLINES_TO_VOTE, HAS_LONG_LEASES, ID_HAS_HOST_HASH, REPEATS_RELEASES,
};
use crate::time::Mono;

/// The capability bits that follow from the configuration.
pub(super) fn configured(config: &Config) -> u64 {
    config.gossip.capabilities() | for_locks(config) | bulk::capabilities(config)
}

/// The capability bits that peers use when they choose lock voters and leases.
fn for_locks(config: &Config) -> u64 {
    let voting = if config.locks.declines_to_vote { DECLINES_TO_VOTE } else { 0 };
    let leases = if config.locks.has_long_leases { HAS_LONG_LEASES } else { 0 };
    let bootstrap = if config.locks.is_bootstrap_manual { BOOTSTRAPS_MANUALLY } else { 0 };
    let host = if config.host_hash.is_some() { ID_HAS_HOST_HASH } else { 0 };
    REPEATS_RELEASES | voting | leases | bootstrap | host
}

impl Gossip {
    /// Adds capability bits to this member's record, such as [`HAS_LOCKS`](crate::shared::member::HAS_LOCKS),
    /// [`HAS_LIVENESS_CONNECTIONS`](crate::shared::member::HAS_LIVENESS_CONNECTIONS) or
    /// [`IS_FORWARDED`](crate::shared::member::IS_FORWARDED). Call it before the record is sent to any peer.
    pub fn add_capabilities(&mut self, bits: u64) {
        self.member_table.update_me(Mono(0), |me| Arc::make_mut(&mut me.profile).revision |= bits);
    }
}
