//! Tests how locks resume with manual bootstrap, once the directories of the last voters are back (`L33`).

use hearsay_locks::types::LocksConfig;

use super::*;
use crate::shared::saved_rows::Write;
use crate::shared::wire::{Directories, LAST_VOTERS_MAX, LastVoter, kind_name};

pub(super) const SEEDS: [usize; 3] = [0, 1, 2];

pub(super) fn manual() -> Config {
    let mut manual = config();
    manual.locks.is_bootstrap_manual = true;
    manual
}

impl World {
    pub(super) fn boot_manual(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.boot_with(*host, manual(), self.seeds(&SEEDS)));
    }

    fn has_group(&self, host: usize) -> bool {
        self.hosts[host].gossip.locks_state().is_some_and(|state| state.can_decide)
    }

    pub(super) fn advice(&self, host: usize) -> String {
        self.hosts[host].gossip.describe_missing_quorum().unwrap()
    }

    fn last_token(&self, host: usize) -> u64 {
        let token = |event: &Event| match event {
            Event::LockGranted { token, .. } => Some(*token),
            _ => None,
        };
        self.hosts[host].events.iter().rev().find_map(token).unwrap()
    }
}

/// Three voters with storage that an operator has bootstrapped, and two hosts that are down.
pub(super) fn bootstrapped_with(config: &Config) -> World {
    let mut world = hosts(5, true);
    world.hosts.iter_mut().for_each(|host| host.ahead_ms = MONTH_MS);
    SEEDS.iter().for_each(|host| world.boot_with(*host, config.clone(), world.seeds(&SEEDS)));
    world.command(0, |g, now| g.permit_bootstrap(now, secs(30))).unwrap();
    assert!(world.updates(0, secs(10)));
    world.run(secs(5));
    assert_eq!(world.hosts[0].gossip.voters().len(), 3);
    world
}

pub(super) fn bootstrapped() -> World {
    bootstrapped_with(&manual())
}

#[test]
fn a_new_cluster_with_storage_still_needs_an_operator_after_any_restart() {
    let mut world = hosts(3, true);
    for _ in 0..2 {
        world.boot_manual(&SEEDS);
        assert!(!world.locks(0, secs(12)));
        assert_eq!(world.hosts[0].gossip.bootstrap_problem(), Some(BootstrapProblem::Manual));
    }
}

#[test]
fn a_group_resumes_without_a_lock_request_also_at_new_addresses() {
    let mut world = bootstrapped();
    for (round, is_graceful) in [(1, false), (2, true)] {
        if is_graceful {
            SEEDS.iter().for_each(|host| world.stop(*host));
        }
        SEEDS
            .iter()
            .for_each(|host| world.hosts[*host].address.set_ip([10, 0, round, *host as u8 + 1].into()));
        world.boot_manual(&SEEDS);
        world.run_until(secs(5), |world| SEEDS.iter().all(|host| world.has_group(*host)));
        assert!(world.updates(0, secs(10)), "round {round}");
        assert_eq!(world.hosts[1].gossip.bootstrap_problem(), None);
    }
}

#[test]
fn a_resumed_group_has_higher_tokens_although_the_clocks_were_set_back() {
    let mut world = bootstrapped();
    assert!(world.locks(0, secs(5)));
    for _ in 0..2 {
        let before = world.last_token(0);
        SEEDS.iter().for_each(|host| world.hosts[*host].ahead_ms -= MONTH_MS / 4);
        world.boot_manual(&SEEDS);
        assert!(world.locks(0, secs(15)) && world.last_token(0) > before);
    }
}

#[test]
fn a_group_resumes_with_long_leases_and_on_members_that_now_decline_to_vote() {
    let wan = Config { locks: LocksConfig { is_bootstrap_manual: true, ..LocksConfig::wan() }, ..config() };
    let declining = Config { locks: LocksConfig { declines_to_vote: true, ..manual().locks }, ..config() };
    for (before, after) in [(&wan, &wan), (&manual(), &declining)] {
        let mut world = bootstrapped_with(before);
        SEEDS.iter().for_each(|host| world.boot_with(*host, after.clone(), world.seeds(&SEEDS)));
        world.hosts[3].disk = None;
        world.boot_with(3, before.clone(), world.seeds(&SEEDS));
        assert!(world.locks(3, secs(20)));
    }
}

#[test]
fn neither_closed_ports_nor_a_new_process_at_its_address_stand_in_for_a_directory() {
    let mut world = bootstrapped();
    world.hosts[2].address = SocketAddr::from(([10, 0, 0, 1], 7947));
    world.boot_manual(&[2]);
    world.run(secs(25));
    world.power_off(&[2]);
    world.closed.insert(world.hosts[2].address);
    world.boot_manual(&[0, 1]);
    assert!(!world.locks(0, secs(15)));
    world.closed.clear();
    let directory = world.hosts[2].disk.replace(BTreeMap::new());
    world.boot_manual(&[2]);
    assert!(!world.locks(0, secs(15)));
    for host in SEEDS {
        let advice = world.advice(host);
        assert!(advice.contains("last voters: m2 (an earlier process at 10.0.0.1:7947);"), "{advice}");
    }
    world.hosts[2].disk = directory;
    world.boot_manual(&[2]);
    assert!(world.locks(0, secs(15)));
}

#[test]
fn force_leave_on_any_member_replaces_a_lost_directory() {
    for (is_graceful, operated) in [(false, 0), (true, 0), (true, 3)] {
        let mut world = bootstrapped();
        if is_graceful {
            SEEDS.iter().for_each(|host| world.stop(*host));
        }
        world.power_off(&SEEDS);
        world.hosts[3].disk = None;
        world.boot_manual(&[0, 1, 3]);
        world.run(secs(12));
        let advice = world.advice(operated);
        assert!(
            advice.contains("last voters: m2;") && advice.ends_with("`hearsay force-leave --yes m2`"),
            "{advice}"
        );
        world.command(operated, |g, now| g.force_leave(now, "m2")).unwrap();
        assert!(world.updates(1, secs(10)));
    }
}

#[test]
fn a_member_without_most_of_its_seeds_names_the_voters_and_advises_a_recovery() {
    let mut world = bootstrapped();
    world.power_off(&SEEDS);
    world.boot_manual(&[0]);
    world.run(secs(12));
    let advice = world.advice(0);
    assert!(advice.contains("last voters: m1, m2;") && advice.ends_with("`hearsay recover`"), "{advice}");
}

/// The copy may be a backup from before a later term.
#[test]
fn a_copy_of_a_directory_does_not_count() {
    let mut world = bootstrapped();
    world.power_off(&SEEDS);
    world.hosts[3].disk = world.hosts[2].disk.clone();
    for _ in 0..2 {
        world.boot_manual(&[0, 1, 3]);
        assert!(!world.locks(3, secs(12)));
        let advice = world.advice(3);
        assert!(
            advice.contains("a copy of a directory") && advice.ends_with("force-leave --yes m2`"),
            "{advice}"
        );
        assert!(advice.starts_with("this member's storage directory is a copy"), "{advice}");
        assert!(!world.advice(0).contains("is a copy"), "its directory is the original");
    }
}

/// Early releases saved no names of voters.
#[test]
fn a_copy_that_lacks_the_name_of_its_voter_says_that_it_is_a_copy() {
    let mut world = bootstrapped();
    world.power_off(&SEEDS);
    world.hosts[3].disk = world.hosts[2].disk.clone();
    world.hosts[3].disk.as_mut().unwrap().retain(|_, row| !matches!(row, Write::VoterNotes(_)));
    world.boot_manual(&[3]);
    assert!(!world.locks(3, secs(12)));
    let advice = world.advice(3);
    assert!(advice.starts_with("this member's storage directory is a copy"), "{advice}");
    assert!(
        advice.contains("the process that used the original") && !advice.contains("no record"),
        "{advice}"
    );
}

#[test]
fn a_vote_that_was_saved_without_its_terms_does_not_count() {
    let mut world = bootstrapped();
    for row in world.hosts[2].disk.as_mut().unwrap().values_mut() {
        if let Write::Vote { saved, .. } = row {
            saved.terms = None;
        }
    }
    world.boot_manual(&SEEDS);
    assert!(!world.locks(0, secs(12)));
    assert!(world.advice(0).ends_with("`hearsay force-leave --yes m2`"), "{}", world.advice(0));
}

#[test]
fn a_directory_remembers_its_voter_through_a_crash_loop() {
    let mut world = bootstrapped();
    world.power_off(&SEEDS);
    for _ in 0..20 {
        world.boot_manual(&[0]);
        world.run(secs(1) / 2);
    }
    world.boot_manual(&SEEDS);
    assert!(world.locks(0, secs(15)));
}

#[test]
fn the_old_voters_wait_for_the_successors_that_one_directory_names() {
    let mut world = bootstrapped();
    (0..2).for_each(|host| world.stop(host));
    world.boot_manual(&[3]);
    world.run_until(secs(60), |world| world.hosts[3].gossip.voters().len() == 2);
    world.stop(2);
    world.isolate(3);
    world.boot_manual(&SEEDS);
    assert!(!world.locks(0, secs(20)) && world.locks(3, secs(5)));
    assert!(world.advice(0).contains("last voters: m3;"), "{}", world.advice(0));
}

#[test]
fn a_resumed_group_waits_for_the_lease_of_a_holder_that_has_outlived_all_voters() {
    let mut world = bootstrapped();
    let declining = Config { locks: LocksConfig { declines_to_vote: true, ..manual().locks }, ..config() };
    world.hosts[3].disk = None;
    world.boot_with(3, declining, world.seeds(&SEEDS));
    let held = world.command(3, |g, now| g.lock(now, 1, secs(10))).unwrap();
    assert!(world.is_granted(3, held));
    world.isolate(3);
    world.boot_manual(&SEEDS);
    assert!(world.locks(0, secs(15)));
    assert!(!world.hosts[3].gossip.holds_lock(world.now_of(3), held));
}

#[test]
fn only_the_holder_of_a_directory_can_vouch_for_it() {
    let mut world = bootstrapped();
    let term = world.hosts[0].gossip.locks_term().unwrap().clone();
    let lost = world.id(2);
    world.power_off(&SEEDS);
    world.boot_manual(&[0, 1, 3]);
    world.run(secs(3));
    let rumor =
        LastVoter { is_given_up: false, id: lost, needed_until: term.base, holder: Some(world.id(3)) };
    let report = Directories { is_request: false, asked: u64::MAX, base: term.base, voters: vec![rumor] };
    let from = world.id(1);
    world.command(0, |g, now| {
        g.with_lock_input(now, |forming, cx| forming.handle_directories(cx, from, &report))
    });
    world.cut.insert((1, 3));
    assert!(!world.locks(0, secs(12)));
}

#[test]
fn a_full_table_of_voters_resumes_nothing() {
    let mut world = bootstrapped();
    world.boot_manual(&SEEDS);
    let from = world.id(1);
    for host in SEEDS {
        for first in [1, 100] {
            let given_up =
                |id| LastVoter { is_given_up: true, id: MemberId(id), needed_until: u64::MAX, holder: None };
            let voters = (first..).take(LAST_VOTERS_MAX).map(given_up).collect();
            let report = Directories { is_request: true, asked: 0, base: 0, voters };
            world.command(host, |g, now| {
                g.with_lock_input(now, |forming, cx| forming.handle_directories(cx, from, &report))
            });
        }
    }
    assert!(!world.locks(0, secs(12)));
}

#[test]
fn a_long_wait_costs_few_queries() {
    let mut world = bootstrapped();
    world.power_off(&SEEDS);
    world.boot_manual(&[0, 1]);
    world.command(0, |g, now| g.lock(now, 1, secs(600))).unwrap();
    world.run(secs(20));
    world.kinds.clear();
    world.run(secs(32));
    let sent = |name| {
        let of_kind = world.kinds.iter().filter(|(kind, _)| kind_name(usize::from(**kind)) == Some(name));
        of_kind.map(|(_, count)| *count).sum::<u64>()
    };
    // Each of two members polls the other every 8 s, and gets an answer.
    assert_eq!(sent("directories"), 16);
    // The member that wants a lock also asks for a running group, at the first tick after every 2 s.
    assert_eq!(sent("locks"), 15);
}
