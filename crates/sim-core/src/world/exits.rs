//! Checks in every simulation that no running member counts as exited at another one (`L14`). The exceptions
//! are those of `docs/protocol/forming.md#exit-evidence`: an operator gave the member up, it was unreachable
//! for `locks.presumeDeadAfterMs`, or it has lost its address and counts as exited for revival only.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_proto::member::{Liveness, MemberId};
use hearsay_proto::time::Mono;
use hearsay_proto::{Event, Gossip};

use super::World;

#[derive(Default)]
pub(super) struct Exits {
    /// The host of each member that has ever run.
    hosts: BTreeMap<MemberId, usize>,
    /// Members that an operator has given up, or that were unreachable for `locks.presumeDeadAfterMs`.
    given_up: BTreeSet<MemberId>,
    /// Since when each running member has been paused, or partitioned from some host.
    unreachable_since: BTreeMap<MemberId, Mono>,
    /// Members whose address went to another process while they ran.
    displaced: BTreeSet<MemberId>,
}

impl World {
    /// Calls `forceLeave` on `host` for each process of `other` that it knows. Returns whether there was one,
    /// and all calls succeeded.
    pub fn give_up(&mut self, host: usize, other: usize) -> bool {
        let known = self.instances_of(host, other);
        self.exits.given_up.extend(&known);
        let give_up = |id: &MemberId| {
            let done = self.command(host, |g, now| g.name_of(*id).map(|name| g.force_leave(now, &name)));
            done == Some(Some(Ok(())))
        };
        !known.is_empty() && known.iter().all(give_up)
    }

    /// Allows members to count the running process of `host` as exited, as after a quorum recovery without it.
    pub fn excuse_exit(&mut self, host: usize) {
        self.exits.given_up.extend(self.gossip(host).map(Gossip::id));
    }

    /// Whether the member of `host` may count the running process `id` as exited, at least for a new group.
    pub fn excuses_exit(&self, host: usize, id: MemberId) -> bool {
        self.wrong_exit(host, id).is_none()
    }

    fn instances_of(&self, host: usize, other: usize) -> Vec<MemberId> {
        let is_known = |id: &MemberId| self.gossip(host).is_some_and(|gossip| gossip.name_of(*id).is_some());
        self.exits.hosts.iter().filter(|(_, at)| **at == other).map(|(id, _)| *id).filter(is_known).collect()
    }

    pub(super) fn record_displaced(&mut self, host: usize) {
        self.exits.displaced.extend(self.gossip(host).map(Gossip::id));
    }

    /// Gives up the members that the faults have kept unreachable for the `locks.presumeDeadAfterMs` of `host`.
    fn record_unreachable(&mut self, host: usize) {
        let config = self.configs.get(&host).unwrap_or(&self.config);
        let Some(limit) = config.locks.presume_dead_after.map(Duration::from_micros) else { return };
        for other in 0..self.hosts.len() {
            let Some(id) = self.gossip(other).map(Gossip::id) else { continue };
            let is_connected = (0..self.hosts.len()).all(|peer| self.passes_both_ways(peer, other));
            if is_connected && !self.hosts[other].is_stalled() {
                self.exits.unreachable_since.remove(&id);
                continue;
            }
            let since = *self.exits.unreachable_since.entry(id).or_insert(self.now);
            if self.now >= since + limit {
                self.exits.given_up.insert(id);
            }
        }
    }

    /// Checks the verdict behind an event, also where members have no locks.
    pub(super) fn check_exit_event(&mut self, host: usize, event: &Event) {
        if let Event::MemberDied(member) | Event::MemberLeft(member) = event
            && self.gossip(host).is_some_and(|gossip| gossip.has_exit_evidence(member.id()))
            && let Some(failure) = self.wrong_exit(host, member.id())
        {
            self.checker.fail(failure);
        }
    }

    /// Checks all members that the locks of a host count as exited, after each of its inputs.
    pub(super) fn check_exits(&mut self, host: usize) {
        self.record_unreachable(host);
        let Some(gossip) = self.hosts[host].gossip.as_ref() else { return };
        self.exits.hosts.entry(gossip.id()).or_insert(host);
        if let Some(failure) = gossip.locks_exited().find_map(|id| self.wrong_exit(host, id)) {
            self.checker.fail(failure);
        }
    }

    /// The violation, if the member `id`, which counts as exited at `host`, runs and no exception applies.
    fn wrong_exit(&self, host: usize, id: MemberId) -> Option<String> {
        let other = *self.exits.hosts.get(&id)?;
        let me = self.gossip(other).filter(|gossip| gossip.id() == id)?.me()?;
        let is_excused = !self.checker.trusts_members
            || me.liveness == Liveness::Left
            || self.exits.given_up.contains(&id)
            || self.exits.displaced.contains(&id) && !self.gossip(host)?.has_exit_evidence(id);
        (!is_excused)
            .then(|| format!("host {host} at {:?}: the running {} counts as exited", self.now, me.name()))
    }
}
