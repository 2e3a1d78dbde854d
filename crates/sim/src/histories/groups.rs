//! Checks that a cluster has one group of voters. "One group of voters" in `docs/reference/guarantees.md` is the only
//! excuse for a second one. It is judged from the faults, the seeds and the disks, never from what the members conclude.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_locks::types::{SavedVote, Term, VotedTerms};
use hearsay_proto::Gossip;
use hearsay_proto::member::{Liveness, MemberId};
use hearsay_proto::saved_rows::Write;
use hearsay_proto::time::Mono;

use crate::network::Loss;
use crate::world::World;

/// A fault this shortly before a bootstrap may have hidden the running members from the founder.
const FAULT_HIDES: Duration = Duration::from_secs(10);
/// The one-way delays from a member's agreement to the bootstrap, at most.
const AGREEMENT_DELAYS: u32 = 8;
/// From this share of lost datagrams on, all calls to a restarted seed may fail.
pub const HEAVY_LOSS: f64 = 0.1;

#[derive(Default)]
pub struct Groups {
    founded_at: BTreeMap<u64, Mono>,
    /// The groups that have granted a lock.
    pub granting: BTreeSet<u64>,
    /// The group of the latest grant.
    last_granting: u64,
    /// When a partition, a pause or heavy packet loss was last in effect.
    hidden_at: Option<Mono>,
    /// The last term that each process has known, by group.
    known: BTreeMap<(MemberId, u64), Term>,
    /// For each key of `known`, the last time at which the process was seen not to know that group.
    unaware_at: BTreeMap<(MemberId, u64), Mono>,
    recorded_at: Mono,
    /// The groups whose founders knew of another group's running voters, or whose seeds had the voters' directories.
    /// No fault excuses those.
    informed: BTreeSet<u64>,
    /// The hosts that the initiator of each group had as seeds, and its own.
    seeds: BTreeMap<u64, Vec<usize>>,
    /// The groups that have run beside another group's voter that was none of their seeds.
    beside_unlisted_voter: BTreeSet<u64>,
    /// The host of each process that has run.
    hosts: BTreeMap<MemberId, usize>,
}

impl Groups {
    /// Records the faults in effect, and what the members know. Call it before and after time passes.
    pub fn record_faults(&mut self, world: &World) {
        let is_lossy = !matches!(world.network.loss, Loss::Independent(share) if share < HEAVY_LOSS);
        if is_lossy || !world.network.is_whole() || world.up().any(|host| world.hosts[host].is_stalled()) {
            self.hidden_at = Some(world.now);
        }
        for (host, gossip) in world.members() {
            self.hosts.insert(gossip.id(), host);
            let Some(term) = gossip.locks_term() else { continue };
            let key = (gossip.id(), term.group);
            if self.known.get(&key) != Some(term) {
                self.known.insert(key, term.clone());
                self.unaware_at.entry(key).or_insert(self.recorded_at);
            }
        }
        self.recorded_at = world.now;
    }

    /// Whether a process without a disk is a voter in the last term that any process has known, or in
    /// a term or proposal on a disk.
    fn has_diskless_voter(&self, world: &World) -> bool {
        let saved = (0..world.hosts.len()).flat_map(|host| saved_votes(world, host));
        let saved = saved.flat_map(|vote| &vote.terms).flat_map(VotedTerms::voters);
        let mut voters = self.known.values().flat_map(|term| term.voters.iter().copied()).chain(saved);
        voters.any(|id| self.hosts.get(&id).is_some_and(|host| world.hosts[*host].disk.is_none()))
    }

    /// Records a term that the member of `host` has begun.
    pub fn record_term(&mut self, world: &World, at: Mono, host: usize, term: &Term) {
        self.founded_at.entry(term.group).or_insert(at);
        if term.number != 1 {
            return;
        }
        let seeds = [world.seeds_of(host), &[host]].concat();
        if self.knew_running_voters(world, host, term.group)
            || self.has_directories(world, &seeds, term.group)
        {
            self.informed.insert(term.group);
        }
        self.seeds.insert(term.group, seeds);
        self.record_unlisted_voters(world, term.group);
    }

    /// Whether all voters have had a disk, and one of these seeds has kept a term of a group other than `group`.
    fn has_directories(&self, world: &World, seeds: &[usize], group: u64) -> bool {
        let mut saved = seeds.iter().flat_map(|seed| saved_votes(world, *seed)).flat_map(|vote| &vote.terms);
        saved.any(|terms| terms.current.group != group) && !self.has_diskless_voter(world)
    }

    fn record_unlisted_voters(&mut self, world: &World, group: u64) {
        let Some(seeds) = self.seeds.get(&group) else { return };
        let is_rival_voter = |gossip: &Gossip| {
            gossip.locks_term().is_some_and(|term| term.group != group && term.voters.contains(&gossip.id()))
        };
        let is_rival = |gossip: &Gossip| is_rival_voter(gossip) || self.is_unaware_successor(gossip, group);
        if world.members().any(|(host, gossip)| !seeds.contains(&host) && is_rival(gossip)) {
            self.beside_unlisted_voter.insert(group);
        }
    }

    /// Whether a group other than `group` has left its only vote to this member, which has not heard of that yet,
    /// for example because it is paused.
    fn is_unaware_successor(&self, gossip: &Gossip, group: u64) -> bool {
        let is_news = |term: &Term| {
            gossip.locks_term().is_none_or(|own| own.group == term.group && own.number < term.number)
        };
        self.known.values().any(|term| term.group != group && term.voters == [gossip.id()] && is_news(term))
    }

    /// Whether the voters of a group other than `group` can still decide.
    pub fn has_working_rival(&self, world: &World, group: u64) -> bool {
        working_terms(world).any(|term| term.group != group)
            || world.members().any(|(_, gossip)| self.is_unaware_successor(gossip, group))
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
        // The running members of the term's group that took no part in the bootstrap, each with its host.
        let survivors = |term: &Term| -> BTreeMap<MemberId, usize> {
            let is_survivor = |(_, gossip): &&(usize, &Gossip)| {
                gossip.locks_term().is_some_and(|own| own.group == term.group)
                    && !world.excuses_exit(host, gossip.id())
            };
            others.iter().filter(is_survivor).map(|(at, gossip)| (gossip.id(), *at)).collect()
        };
        let known = founders.iter().flat_map(|(_, g)| self.known.range((g.id(), 0)..=(g.id(), u64::MAX)));
        // What a peer of the initiator learns after it has agreed may come too late.
        let is_late = |key: &(MemberId, u64)| {
            let is_recent = |at: &Mono| *at + world.network.delay * AGREEMENT_DELAYS > world.now;
            key.0 != initiator.id() && self.unaware_at.get(key).is_some_and(is_recent)
        };
        let known = known.filter(|(key, term)| term.group != group && !is_late(key)).map(|(_, term)| term);
        let votes = founders.iter().flat_map(|(at, _)| saved_votes(world, *at));
        let saved = votes.filter_map(|vote| Some(&vote.terms.as_ref()?.current));
        let saved = saved.filter(|term| term.group != group);
        let newest = [known.max_by_key(|term| term.base), saved.max_by_key(|term| term.base)];
        newest.into_iter().flatten().any(|term| has_voter_among(term, &survivors(term)))
    }

    /// Whether the guarantee allows this group beside another: a voter of that one is no seed, an injected fault could
    /// hide it at the bootstrap or since, and neither a peer nor a directory told the founders of it.
    pub fn is_excused(&mut self, world: &World, group: u64) -> bool {
        self.record_faults(world);
        self.record_unlisted_voters(world, group);
        let founded_at = self.founded_at.get(&group).copied().unwrap_or(world.now);
        !world.config.locks.is_bootstrap_manual
            && !self.informed.contains(&group)
            && self.beside_unlisted_voter.contains(&group)
            && self.hidden_at.is_some_and(|at| at + FAULT_HIDES >= founded_at)
    }

    /// Whether a later term has replaced this one, of which at most half of the voters run. A partitioned member
    /// can keep such a term for any time.
    fn is_superseded(&self, world: &World, term: &Term) -> bool {
        let is_later = |known: &Term| known.group == term.group && known.number > term.number;
        running_voters(world, term) * 2 <= term.voters.len() && self.known.values().any(is_later)
    }

    /// Records a grant. Returns whether it is the first of its group.
    ///
    /// # Errors
    /// Another group that has granted locks still has its quorum, and no fault excuses that. With manual bootstrap,
    /// a replaced group must also never grant a lock again.
    pub fn record_grant(&mut self, world: &World, group: u64) -> Result<bool, String> {
        let is_first = self.granting.insert(group);
        let previous = std::mem::replace(&mut self.last_granting, group);
        if world.config.locks.is_bootstrap_manual && !is_first && previous != group {
            return Err(format!(
                "{:?}: group {group} grants locks again, beside group {previous}",
                world.now
            ));
        }
        let rivals = working_terms(world).filter(|term| !self.is_superseded(world, term));
        let rival =
            rivals.map(|term| term.group).find(|other| *other != group && self.granting.contains(other));
        match rival {
            Some(rival) if is_first && !self.is_excused(world, group) => Err(format!(
                "{:?}: group {group} grants locks beside group {rival}, {}",
                world.now,
                if world.config.locks.is_bootstrap_manual {
                    "although no operator bootstrapped it"
                } else if self.informed.contains(&group) {
                    "whose voters its founders knew"
                } else if !self.beside_unlisted_voter.contains(&group) {
                    "whose voters are seeds"
                } else {
                    "without a partition or a pause"
                }
            )),
            _ => Ok(is_first),
        }
    }
}

fn has_voter_among(term: &Term, members: &BTreeMap<MemberId, usize>) -> bool {
    term.voters.iter().any(|id| members.contains_key(id))
}

/// The votes on the disk of a host.
fn saved_votes(world: &World, host: usize) -> impl Iterator<Item = &SavedVote> {
    world.hosts[host].disk.iter().flat_map(|disk| disk.other_rows()).filter_map(|row| match row {
        Write::Vote { saved, .. } => Some(&**saved),
        _ => None,
    })
}

/// The terms that a host's member has saved while it had no group. They outlast the directories of their voters.
fn noted_terms(world: &World, host: usize) -> impl Iterator<Item = VotedTerms> {
    world.hosts[host].disk.iter().flat_map(|disk| disk.other_rows()).filter_map(|row| match row {
        Write::VoterNotes(notes) => notes.terms.clone(),
        _ => None,
    })
}

pub fn has_saved_term(world: &World, host: usize) -> bool {
    saved_votes(world, host).any(|vote| vote.terms.is_some())
}

/// Whether a voter of the newest term or proposal has exited and left no vote: it had no disk, has lost it, or crashed
/// before its first write. Most voters of a new group may also have exited with an earlier group as their last vote. Once
/// all hosts are back, only these cases excuse stopped locks.
pub fn lacks_saved_voter(world: &World) -> bool {
    let votes = || (0..world.hosts.len()).flat_map(|host| saved_votes(world, host));
    let running = world.members().filter_map(|(_, gossip)| gossip.locks_term().cloned());
    let running = running.map(|current| VotedTerms { current, accepted: None });
    let noted = (0..world.hosts.len()).flat_map(|host| noted_terms(world, host));
    let saved = votes().flat_map(|vote| vote.terms.clone()).chain(noted);
    let newest = saved.chain(running).max_by_key(VotedTerms::rank);
    let has_exited = |id| world.members().all(|(_, gossip)| gossip.id() != id);
    let is_unsaved = |id| votes().all(|saved| saved.vote.id != id);
    let Some(terms) = newest else { return world.config.locks.is_bootstrap_manual };
    let term = &terms.current;
    let missed_group = |id| {
        has_exited(id)
            && votes().any(|saved| saved.vote.id == id && (1..term.group).contains(&saved.vote.group))
    };
    let have_most_missed_group =
        term.number == 1 && !term.is_quorum(&BTreeSet::new(), |id| !missed_group(id));
    have_most_missed_group || terms.voters().any(|id| has_exited(id) && is_unsaved(id))
}

fn running_voters(world: &World, term: &Term) -> usize {
    world.members().filter(|(_, gossip)| term.voters.contains(&gossip.id())).count()
}

/// The current terms of the members, if their running voters could be a quorum.
fn working_terms(world: &World) -> impl Iterator<Item = &Term> {
    let terms = world.members().filter_map(|(_, gossip)| gossip.locks_term());
    terms.filter(|term| running_voters(world, term) * 2 >= term.voters.len())
}
