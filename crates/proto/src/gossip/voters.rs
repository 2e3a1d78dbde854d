//! Supplies the locks with each possible voter's zone and host (`L12`), and reports the voters to the user.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::Presence;
use hearsay_locks::{Body, Domains, LockMessage, Placement, Voting};

use super::Gossip;
use super::retention::generate_member_id;
use crate::coordination::updates::UpdateRule;
use crate::health::scan_interval;
use crate::rng::Rng;
use crate::shared::config::Config;
use crate::shared::member::{
    BOOTSTRAPS_MANUALLY, DECLINES_TO_VOTE, HANDS_OFF_WRITES, HAS_LOCKS, HAS_LONG_LEASES, ID_HAS_HOST_HASH,
    MemberId, Profile,
};
use crate::shared::wire::{
    HEADER_CLUSTER, HEADER_OBJECTS, HEADER_PARTIAL, HEADER_STALE, HEADER_UNREADY, Header,
};
use crate::time::{Mono, Now};

/// Bit offset within a member ID of the hash that identifies the member's machine. The hash sits in the
/// middle, because the lower 32 bits set the ring position and the top bits order the IDs, so both must stay
/// random.
const HOST_SHIFT: u32 = 32;
const HOST_MASK: u64 = (1 << 20) - 1;

/// How long a [`QuorumRisk`] must last before it is reported. Brief risks are normal while members start or
/// are replaced.
const QUORUM_RISK_REPORT_DELAY: Duration = Duration::from_secs(10);

/// Generates a member ID that embeds a hash of this machine's identity, if that is known. In the ID, the hash
/// adds no bytes to a record, and it is still known where only the ID of a process was saved.
pub(super) fn generate_member_id_with_host(config: &Config, rng: &mut Rng) -> MemberId {
    let id = generate_member_id(rng);
    let Some(host) = config.host_hash else { return id };
    MemberId((id.0 & !(HOST_MASK << HOST_SHIFT) | (host & HOST_MASK) << HOST_SHIFT).max(1))
}

/// Whether the process `id` ran on the machine with this hash.
pub(super) fn has_host_hash(id: MemberId, host: u64) -> bool {
    id.0 >> HOST_SHIFT & HOST_MASK == host & HOST_MASK
}

/// The capability bits that peers use when they choose lock voters and leases.
pub(super) fn capabilities(config: &Config) -> u64 {
    let voting = if config.locks.declines_to_vote { DECLINES_TO_VOTE } else { 0 };
    let leases = if config.locks.has_long_leases { HAS_LONG_LEASES } else { 0 };
    let bootstrap = if config.locks.is_bootstrap_manual { BOOTSTRAPS_MANUALLY } else { 0 };
    let host = if config.host_hash.is_some() { ID_HAS_HOST_HASH } else { 0 };
    HANDS_OFF_WRITES | voting | leases | bootstrap | host
}

/// Identifies the machine on which a member runs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Host {
    Hash(u64),
    Address(IpAddr),
}

impl Host {
    fn of(profile: &Profile) -> Host {
        if profile.revision & ID_HAS_HOST_HASH == 0 {
            return Host::Address(profile.address.ip());
        }
        Host::Hash(profile.id.0 >> HOST_SHIFT & HOST_MASK)
    }

    fn label(self) -> String {
        match self {
            Host::Hash(hash) => format!("{hash:05x}"),
            Host::Address(address) => address.to_string(),
        }
    }
}

fn zone_of(profile: &Profile) -> Option<&str> {
    profile.tags.get("zone").map(String::as_str).filter(|zone| !zone.is_empty())
}

fn voting_of(profile: &Profile) -> Voting {
    if profile.revision & DECLINES_TO_VOTE == 0 { Voting::Offers } else { Voting::Declines }
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A lock voter, as this member sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voter {
    pub id: MemberId,
    /// `None` if this member has no record of the voter. The address and the host are then `None` too.
    pub name: Option<Arc<str>>,
    pub address: Option<SocketAddr>,
    pub zone: Option<String>,
    /// Identifies the voter's machine: its host hash, or else its IP address.
    pub host: Option<String>,
    pub is_coordinator: bool,
    pub presence: Presence,
}

/// A zone or host whose loss would leave the remaining voters without a quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuorumRisk {
    /// Describes the zone or host and its voters, for the user.
    pub detail: String,
    /// The number of live voters in that zone or host.
    pub voters_there: usize,
    /// The total number of voters.
    pub voters: usize,
}

#[derive(Default)]
pub(super) struct Voters {
    /// The current risk, and when it was first seen.
    risk: Option<(QuorumRisk, Mono)>,
    next_scan_at: Mono,
}

impl Gossip {
    /// Passes a member's zone, machine and address to the locks, which spread the voters across them. `id`
    /// may be this member.
    pub(super) fn update_placement(&mut self, id: MemberId) {
        let Some(profile) = self.roster.profile(id).filter(|p| p.revision & HAS_LOCKS != 0) else { return };
        let domains = Domains {
            zone: hash_of(zone_of(profile)),
            host: hash_of(Host::of(profile)),
            address: hash_of(profile.address.ip()),
        };
        self.locking.locks.set_placement(id, Placement { domains, voting: voting_of(profile) });
    }

    /// Records whether the sender of a datagram has the complete state, as its header flags say. Returns
    /// whether the sender is a known member.
    pub(super) fn record_sender_synced(&mut self, now: Now, header: &Header) -> bool {
        let is_member = self.roster.liveness(header.sender).is_some();
        // Some probes set no header flags at all, so they do not say whether their sender has the complete
        // state.
        if is_member && header.flags & HEADER_CLUSTER != 0 {
            let (at, is_synced) = (self.locking.clock(now), header.flags & HEADER_UNREADY == 0);
            let is_partial = header.flags & HEADER_PARTIAL != 0;
            self.join.record_source(header.sender, is_synced, is_partial, &self.roster);
            let is_stale = header.flags & HEADER_STALE != 0;
            self.handover.record_sender(header.sender, is_stale && !is_partial);
            if let Some(term) = self
                .locking
                .locks
                .term()
                .filter(|_| self.join.is_ready() || self.forming.missed_updates().is_stale())
            {
                self.forming.record_sender(header.sender, is_synced && !is_stale, is_partial, term);
            }
            self.locking.locks.set_stale(
                at,
                header.sender,
                is_stale && self.forming.missed_updates().has_seen_update(),
            );
            self.forming.record_objection(header.sender, header.flags & HEADER_OBJECTS != 0);
            self.locking.locks.set_peer_synced(at, header.sender, is_synced);
        }
        is_member
    }

    /// Whether `message` invites this member to become a lock voter, and must be ignored until this member
    /// has caught up on missed writes (`U8`). Atomic updates could read stale values from a quorum of such
    /// voters. The lock coordinator repeats the invitation.
    pub(crate) fn defers_invitation(&self, message: &LockMessage) -> bool {
        matches!(message.body, Body::Renew { .. })
            && !self.forming.missed_updates().may_vote()
            && self.own_voter_group().is_none()
            && !self.updates.experiment_disables(UpdateRule::CaughtUp)
    }

    /// The ID of the voter group that this member belongs to, if it is a voter.
    pub(crate) fn own_voter_group(&self) -> Option<u64> {
        self.locks_term().filter(|term| term.voters.contains(&self.roster.my_id())).map(|term| term.group)
    }

    /// Records that this member may have missed writes, if it has just been removed from the lock voters. It
    /// was removed for being unreachable, so updates were confirmed without it (`U8`). `before` is the group
    /// in which it voted until now.
    pub(crate) fn record_removal_from_voters(&mut self, now: Now, before: Option<u64>) {
        let is_in_group = before.is_some() && self.locks_term().map(|term| term.group) == before;
        if is_in_group && self.own_voter_group().is_none() {
            self.record_missed_writes(now);
        }
    }

    /// Compares entries with a lock coordinator that has invited this member to vote, so that this member can
    /// catch up and accept. In a large cluster, regular heartbeats may never reach a voter.
    pub(super) fn compare_with_inviter(&mut self, now: Now, from: MemberId) {
        if self.join.is_ready() {
            self.detector.confirm(now, from);
        }
    }

    /// Whether matching this peer's entries proves that this member has all confirmed updates (`U8`). Only a
    /// voter qualifies, because a non-voter may have missed them too.
    pub(super) fn vouches_for_updates(&self, id: MemberId) -> bool {
        self.locks_term().is_none_or(|term| term.voters.contains(&id))
    }

    /// The current lock voters as far as this member knows: the coordinator first, then the others by name.
    /// Empty before the first lock.
    pub fn voters(&self) -> Vec<Voter> {
        let Some(state) = self.locks_state() else { return Vec::new() };
        let describe = |voter: &hearsay_locks::VoterState| {
            let profile = self.roster.profile(voter.id);
            let record = self.forming.record_of(voter.id);
            Voter {
                id: voter.id,
                name: self.name_of(voter.id).or(record.as_ref().map(|record| record.name.clone())),
                address: profile.map(|p| p.address).or(record.map(|record| record.address)),
                zone: profile.and_then(|p| zone_of(p)).map(str::to_owned),
                host: profile.map(|p| Host::of(p).label()),
                is_coordinator: voter.id == state.coordinator,
                presence: voter.presence,
            }
        };
        let mut voters: Vec<Voter> = state.voters.iter().map(describe).collect();
        voters.sort_by(|a, b| (!a.is_coordinator, &a.name).cmp(&(!b.is_coordinator, &b.name)));
        voters
    }

    /// A zone or host whose loss would make locks unavailable, once that risk has lasted for
    /// [`QUORUM_RISK_REPORT_DELAY`]. Call it every few seconds.
    pub fn quorum_risk(&mut self, now: Now) -> Option<QuorumRisk> {
        if now.mono >= self.voters.next_scan_at {
            let since = self.voters.risk.as_ref().map_or(now.mono, |(_, since)| *since);
            let risk = self.zone_at_risk().or_else(|| self.host_at_risk()).map(|risk| (risk, since));
            self.voters = Voters { risk, next_scan_at: now.mono + scan_interval(&self.roster) };
        }
        let (risk, since) = self.voters.risk.as_ref()?;
        (*since + QUORUM_RISK_REPORT_DELAY <= now.mono).then(|| risk.clone())
    }

    fn zone_at_risk(&self) -> Option<QuorumRisk> {
        self.domain_at_risk(zone_of, |zone| format!("the zone {zone:?}"))
    }

    fn host_at_risk(&self) -> Option<QuorumRisk> {
        let me = self.roster.me();
        let host_of = |profile: &Profile| {
            Some(match Host::of(profile) {
                Host::Address(address) if address.is_loopback() => Host::of(&me.profile),
                host => host,
            })
        };
        self.domain_at_risk(host_of, |host| format!("the host {}", host.label()))
    }

    /// Finds a zone or machine whose loss would leave the lock voters without a quorum, while live members
    /// elsewhere would still need locks.
    fn domain_at_risk<'a, D: PartialEq>(
        &'a self,
        domain_of: impl Fn(&'a Profile) -> Option<D>,
        label: impl Fn(&D) -> String,
    ) -> Option<QuorumRisk> {
        let state = self.locks_state().filter(|state| state.can_decide)?;
        let live = state.voters.iter().filter(|voter| voter.presence == Presence::Alive);
        let live: Vec<&Profile> =
            live.filter_map(|voter| self.roster.profile(voter.id)).map(Arc::as_ref).collect();
        let mut domains: Vec<D> = live.iter().filter_map(|profile| domain_of(profile)).collect();
        domains.dedup();
        domains.into_iter().find_map(|domain| {
            let is_there = |profile: &&'a Profile| domain_of(profile).as_ref() == Some(&domain);
            let (there, rest): (Vec<&Profile>, Vec<&Profile>) = live.iter().copied().partition(is_there);
            let is_elsewhere = |profile| {
                voting_of(profile) != Voting::Declines
                    && domain_of(profile).is_some_and(|other| other != domain)
            };
            if state.is_quorum(|id| rest.iter().any(|profile| profile.id == id))
                || !self.roster.live_profiles().any(is_elsewhere)
            {
                return None;
            }
            let mut names: Vec<&str> = there.iter().map(|profile| &*profile.name).collect();
            names.sort_unstable();
            let detail = format!("{} ({})", label(&domain), names.join(", "));
            Some(QuorumRisk { detail, voters_there: there.len(), voters: state.voters.len() })
        })
    }
}
