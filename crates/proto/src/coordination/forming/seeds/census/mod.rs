//! The seed census: whether a member has reached the cluster that its configuration names (`J11`).
//!
//! The census counts configured seeds, never processes. Workers that share a port find each other without a
//! network, so their number says nothing about the rest of the cluster.

use std::net::SocketAddr;

use crate::coordination::forming::View;
use crate::shared::seeds::Sighting;

/// Stands for the seeds until their first lookup has finished.
const PENDING_SEEDS: &str = "seeds()";

/// What a member knows about one seed address, or about a seed that has no address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeedState {
    /// This member, or the worker whose port it shares.
    Own,
    /// Another live member.
    Live,
    /// On this machine, with closed ports: no process runs there.
    Stopped,
    /// Refuses connections. A firewall can do that in front of a running member.
    Refusing,
    /// A name for which DNS has no address. A DNS outage can look the same.
    Unlisted,
    /// An address that has not responded.
    Silent,
    /// A failed or pending lookup, which may stand for any number of addresses.
    Unresolved,
}

/// What members must wait for before they treat their combined state as complete, if none of them is synced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncWait {
    /// The seeds are no reason to wait.
    None,
    /// A limited search for the other seeds, which may be gone permanently.
    Search,
    /// A limited wait for DNS, which may list only processes that are ready.
    Listing,
    /// A seed's response, without a limit.
    Seed,
}

/// The configured seeds, each with its address or name.
#[derive(Clone, Default, Debug)]
pub struct Census {
    seeds: Vec<(String, SeedState)>,
}

impl Census {
    /// Takes the census. `port_state` classifies an address that has no live member.
    pub fn take(view: &View<'_>, port_state: impl Fn(SocketAddr) -> SeedState) -> Census {
        let mut census = Census::default();
        if view.seeds.lists_me() {
            census.add(view.member_table.me().address().to_string(), SeedState::Own);
        }
        for sighting in view.seeds.survey(view.member_table) {
            match sighting {
                Sighting::PortOwner(at) => census.add(at.to_string(), SeedState::Own),
                Sighting::Member(at) => census.add(at.to_string(), SeedState::Live),
                Sighting::Unoccupied(at) => census.add(at.to_string(), port_state(at)),
                Sighting::Unlisted(name) => census.add(name.to_owned(), SeedState::Unlisted),
                Sighting::Unresolved(name) => census.add(name.to_owned(), SeedState::Unresolved),
            }
        }
        if view.seeds.is_pending() {
            census.add(PENDING_SEEDS.to_owned(), SeedState::Unresolved);
        }
        census
    }

    /// Adds a seed. All addresses of this member's own port count as one seed.
    pub fn add(&mut self, seed: String, state: SeedState) {
        if state != SeedState::Own || !self.has(SeedState::Own) {
            self.seeds.push((seed, state));
        }
    }

    /// Whether any seed is in this state.
    pub fn has(&self, state: SeedState) -> bool {
        self.states().any(|other| other == state)
    }

    fn states(&self) -> impl Iterator<Item = SeedState> + '_ {
        self.seeds.iter().map(|(_, state)| *state)
    }

    /// The number of seeds that are live members, including this member.
    pub fn reached(&self) -> usize {
        self.states().filter(|state| matches!(state, SeedState::Own | SeedState::Live)).count()
    }

    /// Whether every seed is a live member.
    pub fn is_complete(&self) -> bool {
        self.reached() == self.seeds.len()
    }

    /// The seeds at which an unreachable member may be running.
    pub fn missing(&self) -> Vec<String> {
        let may_run = |state| !matches!(state, SeedState::Own | SeedState::Live | SeedState::Stopped);
        self.seeds.iter().filter(|(_, state)| may_run(*state)).map(|(seed, _)| seed.clone()).collect()
    }

    /// The threshold of the first lock and of backups: more than half of the seeds that may be running are
    /// members. If no seed can be running, a synced member is all that is left of its cluster.
    pub fn has_majority(&self, is_synced: bool) -> bool {
        let missing = self.missing().len();
        let is_all_that_is_left = missing == 0 && is_synced;
        self.reached() > missing || is_all_that_is_left
    }

    /// The threshold of the readiness probe: there is evidence for every other seed that it does not run.
    pub fn is_vacant(&self) -> bool {
        ![SeedState::Live, SeedState::Silent, SeedState::Unresolved].into_iter().any(|state| self.has(state))
    }

    /// The threshold of `ready()`.
    pub(super) fn sync_wait(&self) -> SyncWait {
        if self.has(SeedState::Live) || self.seeds.is_empty() {
            SyncWait::None
        } else if self.has(SeedState::Own) {
            if self.missing().is_empty() { SyncWait::None } else { SyncWait::Search }
        } else if self.is_unlisted() {
            SyncWait::Listing
        } else {
            SyncWait::Seed
        }
    }

    /// Whether there are seeds, and DNS has no address for any of them.
    pub fn is_unlisted(&self) -> bool {
        self.has(SeedState::Unlisted) && self.states().all(|state| state == SeedState::Unlisted)
    }

    /// Whether there is more than one seed. Only then do claims wait for running members to make contact.
    pub fn has_several_seeds(&self) -> bool {
        self.seeds.len() > 1
    }
}

#[cfg(test)]
mod tests;
