//! Chooses voters so that a quorum survives the loss of a zone or a host (`L12`).

use std::cmp::Reverse;

use hearsay_base::MemberId;

use crate::types::{Time, VOTERS_MAX};

/// Number of voters to use if [`VOTERS_MAX`] would put half of them in one failure domain.
const REDUCED_VOTER_COUNT: usize = 3;

/// The failure domains of a member. The numbers are hashes, which are only compared for equality.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Domains {
    pub zone: u64,
    pub host: u64,
    /// The IP address. It distinguishes machines cloned from one running image, which report the same host.
    pub address: u64,
}

impl Domains {
    /// The domains, from largest to smallest.
    fn levels(self) -> [u64; 3] {
        [self.zone, self.host, self.address]
    }
}

/// A live member that is a voter or may become one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct VoterCandidate {
    pub id: MemberId,
    pub domains: Domains,
    pub is_voter: bool,
    /// The member votes only while no other member can.
    pub declines: bool,
    /// When the member was first seen alive.
    pub since: Time,
}

/// Counts the `voters` in the same zone, on the same host and at the same address as `candidate`.
fn count_voters_sharing_domains(voters: &[VoterCandidate], candidate: &VoterCandidate) -> [usize; 3] {
    let levels = candidate.domains.levels();
    [0, 1, 2].map(|level| voters.iter().filter(|v| v.domains.levels()[level] == levels[level]).count())
}

/// Counts how many zones, hosts and addresses can fail while more than half of the voters survive. Exactly
/// half is not enough, because the coordinator that breaks the tie may be among the failed.
fn tolerated_domain_failures(voters: &[VoterCandidate]) -> [usize; 3] {
    [0, 1, 2].map(|level| {
        let mut domains: Vec<u64> = voters.iter().map(|v| v.domains.levels()[level]).collect();
        domains.sort_unstable();
        let mut shares: Vec<usize> = domains.chunk_by(|a, b| a == b).map(<[u64]>::len).collect();
        shares.sort_unstable_by_key(|share| Reverse(*share));
        let mut lost = 0;
        let survives = |share: &usize| {
            lost += share;
            lost * 2 < voters.len()
        };
        shares.into_iter().take_while(survives).count()
    })
}

/// Scores a set of voters by fault tolerance, then by size. Higher is better.
fn score_voters(voters: &[VoterCandidate]) -> ([usize; 3], usize) {
    (tolerated_domain_failures(voters), voters.len())
}

/// Adds members of `pool` until there are `size` voters, each from the least crowded domain.
fn add_voters_up_to(
    mut voters: Vec<VoterCandidate>,
    pool: &[VoterCandidate],
    size: usize,
) -> Vec<VoterCandidate> {
    while voters.len() < size {
        let free = pool.iter().filter(|candidate| !voters.contains(candidate));
        let best = free.min_by_key(|candidate| {
            (
                count_voters_sharing_domains(&voters, candidate),
                !candidate.is_voter,
                candidate.since,
                candidate.id,
            )
        });
        let Some(best) = best else { break };
        voters.push(*best);
    }
    voters
}

/// The best set of voters that includes all of `voters`.
fn best_superset(voters: Vec<VoterCandidate>, pool: &[VoterCandidate]) -> Vec<VoterCandidate> {
    let few = add_voters_up_to(voters, pool, REDUCED_VOTER_COUNT);
    let many = add_voters_up_to(few.clone(), pool, VOTERS_MAX);
    if score_voters(&few) > score_voters(&many) { few } else { many }
}

/// Chooses the voters of the next term, sorted by ID. `pool` contains the live voters, including
/// `coordinator`, and the members eligible to become voters.
///
/// With `may_retire`, one live voter other than the coordinator may lose its vote: because it declines to
/// vote, or as a step towards a set that tolerates more failures.
pub(crate) fn next_voters(coordinator: MemberId, pool: &[VoterCandidate], may_retire: bool) -> Vec<MemberId> {
    if pool.iter().all(|candidate| candidate.declines) {
        return spread_voters(coordinator, pool, may_retire);
    }
    let mut pool: Vec<_> = pool.iter().copied().filter(|c| c.is_voter || !c.declines).collect();
    let retired = pool.iter().position(|c| may_retire && c.declines && c.id != coordinator);
    if let Some(at) = retired {
        pool.remove(at);
    }
    spread_voters(coordinator, &pool, may_retire && retired.is_none())
}

/// [`next_voters`], by failure domains alone.
fn spread_voters(coordinator: MemberId, pool: &[VoterCandidate], may_retire: bool) -> Vec<MemberId> {
    let mut current: Vec<VoterCandidate> =
        pool.iter().copied().filter(|candidate| candidate.is_voter).collect();
    let mut next = best_superset(current.clone(), pool);
    if may_retire {
        let target = best_superset(
            current.iter().copied().filter(|candidate| candidate.id == coordinator).collect(),
            pool,
        );
        if score_voters(&target) > score_voters(&next) {
            if current.len() >= target.len() {
                let spare = current.iter().filter(|candidate| !target.contains(candidate));
                let retired = spare
                    .max_by_key(|candidate| {
                        (count_voters_sharing_domains(&current, candidate), candidate.since)
                    })
                    .copied();
                current.retain(|candidate| Some(*candidate) != retired);
            }
            next = add_voters_up_to(current, &target, target.len());
        }
    }
    let mut ids: Vec<MemberId> = next.iter().map(|candidate| candidate.id).collect();
    ids.sort_unstable();
    debug_assert!(ids.contains(&coordinator), "the coordinator must remain a voter");
    ids
}

#[cfg(test)]
mod tests {
    use hearsay_base::rng::Rng;

    use super::*;

    const COORDINATOR: MemberId = MemberId(1);

    /// Builds a pool from `(zone, host)` pairs, oldest member first. The first `voters` members are voters.
    fn pool(members: &[(u64, u64)], voters: usize) -> Vec<VoterCandidate> {
        let candidate = |(n, &(zone, host)): (usize, &(u64, u64))| VoterCandidate {
            id: MemberId(n as u64 + 1),
            domains: Domains { zone, host, address: host },
            is_voter: n < voters,
            declines: false,
            since: n as Time,
        };
        members.iter().enumerate().map(candidate).collect()
    }

    /// Applies `next_voters` until the set is stable, checking each step. Returns the final voters and the
    /// number of terms needed.
    fn settle(mut pool: Vec<VoterCandidate>) -> (Vec<VoterCandidate>, usize) {
        for terms in 0..=VOTERS_MAX {
            let before: Vec<VoterCandidate> =
                pool.iter().copied().filter(|candidate| candidate.is_voter).collect();
            let next = next_voters(COORDINATOR, &pool, true);
            if next.iter().eq(before.iter().map(|candidate| &candidate.id)) {
                return (before, terms);
            }
            assert!(next.contains(&COORDINATOR) && next.len() <= VOTERS_MAX);
            assert!(before.iter().filter(|candidate| !next.contains(&candidate.id)).count() <= 1, "{pool:?}");
            pool.iter_mut().for_each(|candidate| candidate.is_voter = next.contains(&candidate.id));
        }
        panic!("the voters keep changing: {pool:?}");
    }

    /// Runs `members[i]` members on host `i`, with the oldest five as initial voters. Returns the final
    /// number of voters per host and the number of terms needed.
    fn by_host(members: &[usize]) -> (Vec<usize>, usize) {
        let on = |(host, count): (usize, &usize)| vec![(0, host as u64); *count];
        let all: Vec<(u64, u64)> = members.iter().enumerate().flat_map(on).collect();
        let (voters, terms) = settle(pool(&all, VOTERS_MAX));
        let count =
            |host: usize| voters.iter().filter(|candidate| candidate.domains.host == host as u64).count();
        ((0..members.len()).map(count).collect(), terms)
    }

    #[test]
    fn with_three_or_more_hosts_no_host_gets_half_of_the_voters() {
        assert_eq!(by_host(&[4, 4, 4]), (vec![2, 2, 1], 2));
        assert_eq!(by_host(&[4, 2, 1]), (vec![2, 2, 1], 2));
        assert_eq!(by_host(&[5, 1, 1, 1]), (vec![2, 1, 1, 1], 3));
        assert_eq!(by_host(&[5, 1, 1, 1, 1]), (vec![1; 5], 4));
    }

    #[test]
    fn three_voters_are_used_where_more_would_give_one_host_half() {
        assert_eq!(by_host(&[3, 1, 1]), (vec![1, 1, 1], 2));
        assert_eq!(by_host(&[2, 1, 1]), (vec![1, 1, 1], 1));
    }

    #[test]
    fn voters_are_not_replaced_unless_fault_tolerance_improves() {
        assert_eq!(by_host(&[9]), (vec![5], 0));
        assert_eq!(by_host(&[5, 4]), (vec![5, 0], 0));
        assert_eq!(by_host(&[2, 2, 1, 1]), (vec![2, 2, 1, 0], 0));
    }

    #[test]
    fn zone_tolerance_outranks_host_tolerance() {
        let members = [(1, 1), (1, 2), (1, 3), (1, 4), (1, 5), (2, 6), (3, 7)];
        let zones: Vec<u64> =
            settle(pool(&members, 5)).0.iter().map(|candidate| candidate.domains.zone).collect();
        assert_eq!(zones, [1, 2, 3]);
    }

    #[test]
    fn voters_converge_on_the_best_set_that_includes_the_coordinator() {
        let mut rng = Rng::from_number(7);
        for _ in 0..500 {
            let (zones, hosts) = (1 + rng.below(5) as u64, 1 + rng.below(7));
            let hosts = (0..1 + rng.below(9)).map(|_| rng.below(hosts) as u64).collect::<Vec<_>>();
            let members: Vec<(u64, u64)> = hosts.iter().map(|host| (host % zones, *host)).collect();
            let pool = pool(&members, 1 + rng.below(VOTERS_MAX));
            let subset = |bits: u32| -> Vec<VoterCandidate> {
                pool.iter()
                    .enumerate()
                    .filter(|(n, _)| bits >> n & 1 == 1)
                    .map(|(_, candidate)| *candidate)
                    .collect()
            };
            let sets = (1_u32..1 << pool.len()).filter(|bits| bits & 1 == 1 && bits.count_ones() <= 5);
            let best = sets.map(|bits| score_voters(&subset(bits))).max();
            assert_eq!(Some(score_voters(&settle(pool.clone()).0)), best, "{pool:?}");
        }
    }
}
