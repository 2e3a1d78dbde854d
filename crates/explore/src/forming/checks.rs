//! The two properties. They are judged from what has happened, never from the policy's own conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_locks::types::Term;
use hearsay_proto::member::MemberId;
use hearsay_proto::time::Mono;

use super::cluster::{Cluster, EPOCH_MS};
use super::deployment::SeedForm;
use super::process::{Disk, Process};
use crate::knowledge::knew_running_voters;

/// `docs/reference/guarantees.md` assumes that "running members reach restarted seeds within about a second".
const CONTACT_TIME: Duration = Duration::from_secs(1);

/// `docs/protocol/locks.md` promises a revival if new processes respond at the voters' addresses "within about 10 s".
const QUICK_REBOOT: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct Group {
    /// Its position among all groups, from 1.
    number: usize,
    /// Its newest term.
    term: Term,
    /// The processes that bootstrapped it.
    founders: Vec<MemberId>,
    /// It was bootstrapped beside another group, in a case that the guarantees allow.
    is_documented_split: bool,
    /// The fencing token and the holder of its latest grant.
    last_grant: Option<(u64, MemberId)>,
}

#[derive(Clone, Default)]
pub(super) struct Checks {
    /// The property that this run has violated.
    pub violated: Option<&'static str>,
    /// The run has ended without a quorum, in a case that the guarantees leave to an operator.
    pub has_documented_outage: bool,
    /// A group has begun beside running voters, in a case that the guarantees do not allow. Only its wait for old leases
    /// may then prevent a second holder.
    pub has_needless_group: bool,
    groups: BTreeMap<u64, Group>,
    /// When a partition or pause between two hosts last ended.
    healed_at: BTreeMap<(usize, usize), Mono>,
    /// Each host with the processes whose exit it could not see, because of a power loss, a partition or a pause.
    missed_exits: BTreeSet<(usize, MemberId)>,
    /// The processes whose hosts lost power, and were back at the same address within [`QUICK_REBOOT`].
    quickly_replaced: BTreeSet<MemberId>,
    /// The hosts that are down and had no voter at an update since.
    removed: BTreeSet<usize>,
    /// The term that each process knew before its latest input.
    learned: BTreeMap<MemberId, Term>,
}

impl Checks {
    pub fn has_split(&self) -> bool {
        self.groups.values().any(|group| group.is_documented_split)
    }
}

/// Whether `at` is too late for a call to arrive before the bootstrap of `term`.
fn is_recent(at: Mono, term: &Term) -> bool {
    at + CONTACT_TIME >= Mono(term.bootstrapped_at_ms().saturating_sub(EPOCH_MS) * 1_000_000)
}

impl Cluster {
    fn is_running(&self, id: MemberId) -> bool {
        self.processes().any(|(_, process)| process.me.id == id)
    }

    pub(super) fn record_start(&mut self, at: usize) {
        let host = &self.hosts[at];
        let is_quick = host.lost_at.is_some_and(|lost_at| self.now < lost_at + QUICK_REBOOT);
        if is_quick && self.deployment.form != SeedForm::Name {
            self.checks.quickly_replaced.extend(host.ids.iter().nth_back(1));
        }
        self.checks.removed.remove(&at);
    }

    /// Notes which hosts cannot see that the process on `at` exits now.
    pub(super) fn record_exit(&mut self, at: usize, is_power_off: bool) {
        let Some(id) = self.hosts[at].process.as_ref().map(|process| process.me.id) else { return };
        for (other, host) in self.hosts.iter().enumerate() {
            if is_power_off || host.side != self.hosts[at].side || host.paused_at.is_some() {
                self.checks.missed_exits.insert((other, id));
            }
        }
    }

    pub(super) fn record_heal(&mut self) {
        for one in 0..self.hosts.len() {
            for other in 0..self.hosts.len() {
                if self.are_apart(one, other) {
                    self.checks.healed_at.insert((one, other), self.now);
                }
            }
        }
    }

    /// The running voters of the newest terms of other groups that have granted a lock, each with its host and group.
    fn rivals(&self, group: u64) -> impl Iterator<Item = (usize, &Process, u64)> {
        self.processes().filter_map(move |(at, process)| {
            let term = process.term().filter(|term| term.group != group && term.merged_into.is_none())?;
            let other = self.checks.groups.get(&term.group)?;
            (other.last_grant.is_some() && other.term.voters.contains(&process.me.id))
                .then_some((at, process, term.group))
        })
    }

    /// Notes the term of the process on this host.
    pub(super) fn record_term(&mut self, at: usize) {
        let Some(process) = &self.hosts[at].process else { return };
        let id = process.me.id;
        if let Some(term) = process.term().filter(|term| self.checks.learned.get(&id) != Some(term)).cloned()
        {
            self.record_new_term(at);
            self.checks.learned.insert(id, term);
        }
    }

    /// Notes the term of the process on this host, if no process has had it before.
    fn record_new_term(&mut self, at: usize) {
        let Some(process) = &self.hosts[at].process else { return };
        let is_new =
            |term: &&Term| self.checks.groups.get(&term.group).is_none_or(|g| g.term.number < term.number);
        let Some(term) = process.term().filter(is_new).cloned() else { return };
        if !self.checks.groups.contains_key(&term.group) {
            let (hosts, founders): (Vec<usize>, Vec<MemberId>) = self
                .processes()
                .map(|(host, other)| (host, other.me.id))
                .filter(|(_, id)| process.member_table.is_live(*id))
                .unzip();
            let is_documented_split = self.is_documented_split(&term, &hosts);
            let has_rival = self.rivals(term.group).any(|(at, ..)| !hosts.contains(&at));
            self.checks.has_needless_group |= has_rival && !is_documented_split;
            let number = self.checks.groups.len() + 1;
            let group = Group { number, term: term.clone(), founders, is_documented_split, last_grant: None };
            self.checks.groups.insert(term.group, group);
        }
        let Some(group) = self.checks.groups.get_mut(&term.group) else { return };
        group.term = term.clone();
        let (number, split) =
            (group.number, if group.is_documented_split { " (a documented split)" } else { "" });
        let voters = term.voters.iter().map(|id| self.label(*id)).collect::<Vec<_>>().join(" ");
        let coordinator = self.label(term.coordinator);
        self.note(format!(
            "  {coordinator} leads term {} of group {number}{split}, voters {voters}",
            term.number
        ));
    }

    /// The hosts that could not call the processes on `founders` before they bootstrapped `term`. Empty if the manual
    /// does not let these processes form a cluster.
    fn hidden_hosts(&self, term: &Term, founders: &[usize]) -> Vec<usize> {
        // No member can notice within the contact time that a host has rebooted in less than that. With
        // `bootstrapExpect`, the founders must wait longer.
        let has_instant_reboot = self.deployment.expect == 1
            && founders.iter().map(|at| &self.hosts[*at]).any(|host| {
                host.lost_at.is_some_and(|lost_at| host.started_at < lost_at + CONTACT_TIME)
                    && is_recent(host.started_at + CONTACT_TIME, term)
            });
        let is_hidden = |at: &usize| {
            let is_seed = founders.iter().any(|founder| self.deployment.seeds_of(*founder).contains(at));
            let is_cut_off = |founder: &usize| {
                self.are_apart(*at, *founder)
                    || self.checks.healed_at.get(&(*at, *founder)).is_some_and(|healed| is_recent(*healed, term))
                    // Only a seed can show that it rejects a key, because calls with another key prove nothing.
                    || !is_seed && self.hosts[*at].has_new_key != self.hosts[*founder].has_new_key
            };
            founders.iter().all(is_cut_off)
                || has_instant_reboot
                || !is_seed && self.has_missed_lost_seed(*at, term)
        };
        (0..self.hosts.len()).filter(|at| self.deployment.can_form(founders) && is_hidden(at)).collect()
    }

    /// Whether the process on this host has yet to detect that a seed is lost, and so to look up its new address.
    fn has_missed_lost_seed(&self, at: usize, term: &Term) -> bool {
        let Some(process) = &self.hosts[at].process else { return false };
        let is_undetected = |id: &MemberId| {
            process.member_table.is_live(*id)
                || process.member_table.gone_since(*id).is_some_and(|since| is_recent(since, term))
        };
        let mut seeds = self.deployment.seeds_of(at).into_iter().flat_map(|seed| &self.hosts[seed].ids);
        self.deployment.form == SeedForm::Name
            && seeds.any(|id| !self.is_running(*id) && !process.knows_of_exit(*id) && is_undetected(id))
    }

    /// Whether "One group of voters" in `docs/reference/guarantees.md` allows a second group: a voter without storage or
    /// the loss of all directories hides voters that are no seeds, and out of reach.
    fn is_documented_split(&self, term: &Term, founders: &[usize]) -> bool {
        let processes = || founders.iter().filter_map(|at| self.hosts[*at].process.as_ref());
        let saved =
            || processes().flat_map(|p| &p.disk).flat_map(Disk::terms).filter(|t| t.group != term.group);
        if self.deployment.is_manual || saved().next().is_some() && !self.deployment.has_diskless_voters() {
            return false;
        }
        let hidden_hosts = self.hidden_hosts(term, founders);
        let rivals =
            Vec::from_iter(self.rivals(term.group).map(|(at, ..)| at).filter(|at| !founders.contains(at)));
        let is_unlisted = |at: &usize| founders.iter().all(|founder| !self.lists(*founder, *at));
        let were_informed = knew_running_voters(
            processes().filter_map(|process| self.checks.learned.get(&process.me.id)),
            saved(),
            |id| self.is_running(id) && processes().all(|founder| founder.me.id != id),
        );
        rivals.iter().any(is_unlisted) && rivals.iter().all(|at| hidden_hosts.contains(at)) && !were_informed
    }

    /// Whether the process on `at` is one of the seeds of `host`. A virtual IP is one seed, whichever backend answers.
    fn lists(&self, host: usize, at: usize) -> bool {
        self.deployment.form != SeedForm::VirtualIp && self.deployment.seeds_of(host).contains(&at)
    }

    /// Checks "one group": while a member is granted the lock, no voter of another group runs, no other member holds
    /// the lock, and no earlier grant had a higher token. The tokens also reveal two coordinators of one group.
    pub(super) fn check_grant(&mut self, at: usize, token: u64) {
        let group_of = |process: &Process| process.term().map_or(0, |term| term.group);
        let Some((id, mine)) = self.hosts[at].process.as_ref().map(|p| (p.me.id, group_of(p))) else {
            return;
        };
        let younger = |other: u64| self.checks.groups.get(&mine.max(other)).filter(|_| other != mine);
        let is_allowed = |other: u64| younger(other).is_some_and(|group| group.is_documented_split);
        // A voter that has agreed to replace its group may not have heard of the new one yet.
        let has_agreed = |id, other| other < mine && younger(other).is_some_and(|g| g.founders.contains(&id));
        let voter =
            self.rivals(mine).find(|(_, p, other)| !is_allowed(*other) && !has_agreed(p.me.id, *other));
        let holder = self
            .processes()
            .find(|(host, p)| *host != at && p.holds_lock(self.now) && !is_allowed(group_of(p)));
        let groups = self.checks.groups.iter().filter(|(group, _)| !is_allowed(**group));
        let higher = groups.filter_map(|(_, group)| group.last_grant).find(|(earlier, _)| *earlier >= token);
        let problem = match (holder, voter, higher) {
            (Some((host, _)), ..) => format!("{} holds it", self.label_of_host(host)),
            (_, Some((host, ..)), _) => format!("{} votes in another group", self.label_of_host(host)),
            (.., Some((_, holder))) => format!("{} got it with a higher token", self.label(holder)),
            (None, None, None) => {
                self.checks.groups.entry(mine).and_modify(|group| group.last_grant = Some((token, id)));
                return;
            }
        };
        self.note(format!("  {} gets the lock, although {problem}", self.label_of_host(at)));
        self.checks.violated = Some("one group");
    }

    pub(super) fn record_update(&mut self, at: usize) {
        let Some(process) = &self.hosts[at].process else { return };
        let Some(term) = process.term() else { return };
        let is_removed = |at: &usize| {
            self.hosts[*at].process.is_none()
                && !self.hosts[*at].ids.iter().any(|id| term.voters.contains(id))
        };
        for host in Vec::from_iter((0..self.hosts.len()).filter(is_removed)) {
            if self.checks.removed.insert(host) {
                self.note(format!("  {} completes an update without host {host}", self.label_of_host(at)));
            }
        }
    }

    /// The hosts that need not come back: they were removed before an update, and the rest could form a cluster.
    pub(super) fn dispensable_hosts(&self) -> Vec<usize> {
        let (removed, rest): (Vec<usize>, Vec<usize>) =
            (0..self.hosts.len()).partition(|at| self.checks.removed.contains(at));
        if self.deployment.can_form(&rest) && !self.checks.has_split() { removed } else { Vec::new() }
    }

    /// Checks "no operator": within `limit`, each process completes an update, and all are in one group.
    pub(super) fn check_recovery(&mut self, limit: Duration) {
        let since = self.now;
        let has_recovered = |cluster: &Cluster| {
            let groups = || cluster.processes().map(|(_, process)| process.term().map(|term| term.group));
            cluster.processes().all(|(_, process)| process.application.updated_at > since)
                && groups().min() == groups().max()
        };
        self.run_until(since + limit, has_recovered);
        if self.checks.violated.is_some() || has_recovered(self) {
            return;
        }
        if self.is_documented_outage() || self.awaits_visitor() {
            self.checks.has_documented_outage = true;
            return;
        }
        let states: Vec<String> =
            self.processes().map(|(at, process)| self.describe(at, process, since)).collect();
        states.into_iter().for_each(|state| self.note(state));
        self.checks.violated = Some("no operator");
    }

    /// Whether "`lock`: availability" in `docs/reference/guarantees.md` leaves this outage to an operator. A quorum of the voters
    /// has exited unseen by a survivor, and neither directories nor the deployment's size rule out newer voters.
    fn is_documented_outage(&self) -> bool {
        let is_lost = |(at, process): (usize, &Process)| {
            let was_apart = self.checks.healed_at.keys().any(|(one, _)| *one == at);
            let has_missed = |id: &MemberId| {
                self.checks.missed_exits.contains(&(at, *id))
                    && (was_apart || !self.checks.quickly_replaced.contains(id))
            };
            process
                .term()
                .is_some_and(|term| term.voters.iter().any(has_missed) && !self.has_running_quorum(term))
        };
        let are_all_back = self.deployment.states_size
            && self.deployment.form != SeedForm::Name
            && self.processes().count() == self.hosts.len();
        self.deployment.has_diskless_voters()
            && self.deployment.visitor.is_none()
            && !are_all_back
            && self.processes().any(is_lost)
    }

    /// Whether locks wait for a visitor that has voted and exited. It has no directory, so the manual leaves
    /// that to an operator. Every process must report the wait.
    fn awaits_visitor(&self) -> bool {
        let votes = self.deployment.visitor.is_some_and(|visitor| visitor.votes && !visitor.has_storage);
        let has_restarted = self.hosts[self.deployment.servers()..].iter().any(|host| host.ids.len() > 1);
        let reports = |process: &Process| {
            process.awaits_earlier_voter()
                || process.blocks_updates()
                || process.term().is_some_and(|term| !self.has_running_quorum(term))
        };
        votes && has_restarted && self.processes().all(|(_, process)| reports(process))
    }

    /// The manual's quorum: a majority of the voters, or exactly half including the coordinator.
    fn has_running_quorum(&self, term: &Term) -> bool {
        let running = term.voters.iter().filter(|id| self.is_running(**id)).count();
        2 * running > term.voters.len()
            || 2 * running == term.voters.len() && self.is_running(term.coordinator)
    }

    fn describe(&self, at: usize, process: &Process, since: Mono) -> String {
        let group =
            process.term().and_then(|term| Some((self.checks.groups.get(&term.group)?.number, term.number)));
        let group =
            group.map_or("no group".to_owned(), |(group, term)| format!("term {term} of group {group}"));
        let live = process.member_table.live_ids().map(|id| self.label(id)).collect::<Vec<_>>().join(" ");
        let state = match () {
            () if process.application.updated_at > since => "has updated",
            () if !process.status().is_synced => "is not synced",
            () if process.blocks_updates() => "waits for a directory",
            () => "gets no update done",
        };
        format!("  {} {state}; it knows {group}, and sees {live}", self.label_of_host(at))
    }
}
