//! The methods of [`NativeCluster`] for the seed census and for bootstrapping a group of lock voters.

use napi_derive::napi;

use crate::cluster::NativeCluster;
use crate::convert::{JsError, js_error, millis};

/// What a member knows about its seeds.
#[napi(object)]
pub struct SeedCensus {
    /// Whether the member has seen more than half of its seeds, or knows a group of voters.
    pub has_reached_cluster: bool,
    /// The number of seeds that are live members, including this member.
    pub reached: u32,
    /// The seeds at which an unreachable member may be running.
    pub missing: Vec<String>,
    /// Whether the member has no peers, or has found only processes on its own machine and no other seed.
    pub is_alone: bool,
    /// Whether the member is alone because its peers have left gracefully.
    pub is_last_member: bool,
    /// Whether the member has its cluster, and its failing seeds are probably just not running.
    pub tolerates_absent_seeds: bool,
    /// Whether any member may have left. Otherwise an absent seed has never run.
    pub may_have_had_leave: bool,
    /// Whether the member has been in a cluster, and none of its seeds is live.
    pub has_lost_seeds: bool,
    /// Whether this is the one member that looks up lost seeds at the highest rate.
    pub is_first_caller: bool,
}

#[napi]
impl NativeCluster {
    /// Takes the seed census.
    #[napi]
    pub fn seed_census(&self) -> Result<SeedCensus, JsError> {
        self.read(|gossip, _| {
            let census = gossip.seed_census();
            SeedCensus {
                has_reached_cluster: gossip.has_reached_cluster(),
                reached: u32::try_from(census.reached()).unwrap_or(u32::MAX),
                missing: census.missing(),
                is_alone: gossip.lacks_cluster(),
                is_last_member: gossip.is_last_member(),
                tolerates_absent_seeds: gossip.tolerates_absent_seeds(),
                may_have_had_leave: gossip.may_have_had_leave(),
                has_lost_seeds: gossip.has_lost_seeds(),
                is_first_caller: gossip.is_first_caller(),
            }
        })
    }

    /// Permits this member to bootstrap one group within `timeout_ms`, although `locks.bootstrap` is
    /// `'manual'`. Zero revokes the permission. Returns whether this member has no group yet.
    #[napi]
    pub fn permit_bootstrap(&self, timeout_ms: f64) -> Result<bool, JsError> {
        self.update(|gossip, now| gossip.permit_bootstrap(now, millis(timeout_ms)))?.map_err(js_error)
    }

    /// Lets this member bootstrap without waiting to be contacted by running members. For test clusters only.
    #[napi]
    pub fn skip_bootstrap_wait(&self) -> Result<(), JsError> {
        self.update(|gossip, _| gossip.skip_bootstrap_wait())
    }
}
