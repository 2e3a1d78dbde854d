//! Checks that a cluster has one group of voters (`L17`). A second group is excused only by the injected
//! faults and by what its founders could know, never by what the members made of that.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_locks::types::Term;
use hearsay_proto::Gossip;
use hearsay_proto::member::{Liveness, MemberId};
use hearsay_proto::saved_rows::Write;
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
    /// The last term that each process has known, by group.
    known: BTreeMap<(MemberId, u64), Term>,
    /// The processes that have announced a leave.
    left: BTreeSet<MemberId>,
    /// The groups whose founders knew of another group's running voters. No fault excuses those.
    informed: BTreeSet<u64>,
}

impl Groups {
    /// Records the faults in effect, and what the members know. Call it before and after time passes.
    pub fn record_faults(&mut self, world: &World) {
        let is_lossy = !matches!(world.network.loss, Loss::Independent(share) if share < HEAVY_LOSS);
        if is_lossy || !world.network.is_whole() || world.up().any(|host| world.hosts[host].is_stalled()) {
            self.hidden_at = Some(world.now);
        }
        for (_, gossip) in world.members() {
            let Some(term) = gossip.locks_term() else { continue };
            let key = (gossip.id(), term.group);
            if self.known.get(&key) != Some(term) {
                self.known.insert(key, term.clone());
            }
            if gossip.has_left() {
                self.left.insert(gossip.id());
            }
        }
    }

    /// Records a term that the member of `host` has begun.
    pub fn record_term(&mut self, world: &World, at: Mono, host: usize, term: &Term) {
        self.founded_at.entry(term.group).or_insert(at);
        if term.number == 1 && self.knew_running_voters(world, host, term.group) {
            self.informed.insert(term.group);
        }
    }

    /// Whether the members that have bootstrapped `group` with the one on `host` knew a term of another group that
    /// still runs: from a peer, or from a disk.
    fn knew_running_voters(&self, world: &World, host: usize, group: u64) -> bool {
        let Some(initiator) = world.gossip(host) else { return false };
        let is_founder = |(other, gossip): &(usize, &Gossip)| {
            let member = initiator.member(&world.running_name(*other));
            *other == host || member.is_some_and(|m| m.id() == gossip.id() && m.liveness != Liveness::Dead)
        };
        let (founders, others): (Vec<_>, Vec<_>) = world.members().partition(is_founder);
        let runs = |term: &Term, id: MemberId| {
            let votes = |gossip: &Gossip| gossip.locks_term().is_some_and(|own| own.group == term.group);
            term.group != group
                && others.iter().any(|(_, gossip)| gossip.id() == id && votes(gossip))
                && !world.excuses_exit(host, id)
        };
        let has_running_voter = |term: &Term| term.voters.iter().any(|id| runs(term, *id));
        let known = founders.iter().flat_map(|(_, g)| self.known.range((g.id(), 0)..=(g.id(), u64::MAX)));
        let known = known.map(|(_, term)| term).filter(|term| term.group != group);
        let rows = founders.iter().flat_map(|(at, _)| &world.hosts[*at].disk).flat_map(|d| d.other_rows());
        let saved = rows.filter_map(|row| match row {
            Write::Vote { saved, .. } => Some(&saved.terms.as_ref()?.current),
            _ => None,
        });
        // After a crash of most voters, a disk looks the same as after a power failure of all.
        let is_no_power_failure = |term: &Term| {
            2 * term.voters.iter().filter(|id| runs(term, **id)).count() >= term.voters.len()
                || has_running_voter(term) && term.voters.iter().any(|id| self.left.contains(id))
        };
        known.max_by_key(|term| term.base).is_some_and(has_running_voter)
            || saved.max_by_key(|term| term.base).is_some_and(is_no_power_failure)
    }

    /// Whether an injected fault could hide running members from the founder of this group, at its bootstrap
    /// or since, and nothing told the founders of those members.
    pub fn is_excused(&mut self, world: &World, group: u64) -> bool {
        self.record_faults(world);
        let founded_at = self.founded_at.get(&group).copied().unwrap_or(world.now);
        !self.informed.contains(&group) && self.hidden_at.is_some_and(|at| at + FAULT_HIDES >= founded_at)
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
                "{:?}: group {group} grants locks beside group {rival}, {}",
                world.now,
                if self.informed.contains(&group) {
                    "whose voters its founders knew"
                } else {
                    "without a partition or a pause"
                }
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
