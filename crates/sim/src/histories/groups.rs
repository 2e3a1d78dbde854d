//! Checks that a cluster has one group of voters (`L17`). A second group is excused only by the injected
//! faults, never by what the members made of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_locks::types::Term;
use hearsay_proto::time::Mono;

use crate::network::Loss;
use crate::world::World;

/// A fault this shortly before a bootstrap may have hidden the running members from the founder.
const FAULT_HIDES: Duration = Duration::from_secs(10);
/// From this share of lost datagrams on, all calls to a restarted seed may fail.
pub const HEAVY_LOSS: f64 = 0.1;

#[derive(Default)]
pub struct Groups {
    founded_at: BTreeMap<u64, Mono>,
    /// The groups that have granted a lock.
    pub granting: BTreeSet<u64>,
    /// When a partition, a pause or heavy packet loss was last in effect.
    hidden_at: Option<Mono>,
}

impl Groups {
    /// Records the faults in effect. Call it before and after time passes.
    pub fn record_faults(&mut self, world: &World) {
        let is_lossy = !matches!(world.network.loss, Loss::Independent(share) if share < HEAVY_LOSS);
        if is_lossy || !world.network.is_whole() || world.up().any(|host| world.hosts[host].is_stalled()) {
            self.hidden_at = Some(world.now);
        }
    }

    pub fn record_term(&mut self, now: Mono, term: &Term) {
        self.founded_at.entry(term.group).or_insert(now);
    }

    /// Whether an injected fault could hide running members from the founder of this group, at its bootstrap
    /// or since.
    pub fn is_excused(&mut self, world: &World, group: u64) -> bool {
        self.record_faults(world);
        let founded_at = self.founded_at.get(&group).copied().unwrap_or(world.now);
        self.hidden_at.is_some_and(|at| at + FAULT_HIDES >= founded_at)
    }

    /// Records a grant. Returns whether it is the first of its group.
    ///
    /// # Errors
    /// Another group that has granted locks still has its quorum, and no fault excuses that.
    pub fn record_grant(&mut self, world: &World, group: u64) -> Result<bool, String> {
        let is_first = self.granting.insert(group);
        let rival = working_groups(world).find(|other| *other != group && self.granting.contains(other));
        match rival {
            Some(rival) if is_first && !self.is_excused(world, group) => Err(format!(
                "{:?}: group {group} grants locks beside group {rival}, without a partition or a pause",
                world.now
            )),
            _ => Ok(is_first),
        }
    }
}

/// The groups of which some member knows a term whose running voters could be a quorum.
pub fn working_groups(world: &World) -> impl Iterator<Item = u64> {
    let runs = |id| world.members().any(|(_, gossip)| gossip.id() == id);
    let works =
        move |term: &&Term| term.voters.iter().filter(|id| runs(**id)).count() * 2 >= term.voters.len();
    world.members().filter_map(|(_, gossip)| gossip.locks_term()).filter(works).map(|term| term.group)
}
