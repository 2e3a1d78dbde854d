//! Voters are spread over zones and machines (`L12`). A host of the simulator is one process here, and
//! several share a machine.

use std::time::Duration;

use hearsay_proto::member::Tags;
use hearsay_proto::{Config, Gossip};

use crate::histories::locks::Cluster;
use crate::histories::locks::cluster::between;
use crate::histories::locks::deployment::{bear, load};

const SECOND: Duration = Duration::from_secs(1);

/// Starts a process on each of these machines in turn, under load. The oldest members are thus on the first
/// machine.
fn on_machines(seed: u64, machines: &[u64]) -> Cluster {
    let mut c = Cluster::new(seed, machines.len(), Config::lan(), false);
    c.hold_for = Some(|rng| between(rng, 1, 20));
    c.seeds = Some(vec![0]);
    for (host, machine) in machines.iter().enumerate() {
        c.world.configure(host, Config { host_hash: Some(*machine), ..Config::lan() });
        c.start(host);
        load(&mut c, SECOND);
    }
    c.seeds = None;
    load(&mut c, SECOND * 4);
    c
}

/// The machine of each voter, in ascending order.
fn voting_machines(c: &Cluster, machines: &[u64]) -> Vec<u64> {
    let (ids, voters) = (c.ids(), c.world.gossip(c.coordinator().unwrap()).unwrap().voters());
    let mut found: Vec<u64> = voters.iter().map(|voter| machines[ids[&voter.id]]).collect();
    found.sort_unstable();
    found
}

/// What the health of the first member says about the quorum, once the delay of that report has passed.
fn risk(c: &mut Cluster) -> Option<String> {
    let ask = |c: &mut Cluster| c.world.command(0, Gossip::quorum_risk).unwrap().map(|risk| risk.detail);
    assert_eq!(ask(c), None, "a risk is not reported immediately");
    load(c, SECOND * 11);
    ask(c)
}

const FOUR_EACH: [u64; 12] = [1, 1, 1, 1, 2, 2, 2, 2, 3, 3, 3, 3];

#[test]
fn locks_survive_the_loss_of_any_one_of_three_machines() {
    for machines in [&FOUR_EACH[..], &[1, 1, 1, 1, 1, 2, 3], &[1, 1, 2, 3]] {
        for lost in 1..=3 {
            let mut c = on_machines(lost, machines);
            assert_eq!(risk(&mut c), None);
            bear(&mut c, "machine lost", SECOND * 9, |c| {
                for host in (0..machines.len()).filter(|host| machines[*host] == lost) {
                    c.check.borrow_mut().crashed(host);
                    c.world.vanish(host);
                }
                // The lease of a coordinator that has lost its quorum is over by then.
                load(c, SECOND * 3);
            });
            assert!(!c.has_failed(), "{machines:?} without {lost}: {:?}", c.check.borrow().failure);
        }
    }
}

#[test]
fn a_voter_that_gives_up_its_vote_keeps_its_lock_and_gets_others() {
    let machines = [1, 1, 1, 1, 1, 2, 3];
    let mut c = Cluster::new(1, machines.len(), Config::lan(), false);
    c.seeds = Some(vec![0]);
    for (host, machine) in machines.into_iter().enumerate() {
        c.world.configure(host, Config { host_hash: Some(machine), ..Config::lan() });
    }
    (0..5).for_each(|host| c.start(host));
    c.run_for(SECOND * 3);
    (0..5).for_each(|host| _ = c.lock(host, host as u128, SECOND * 30));
    c.run_for(SECOND * 20);
    assert_eq!(voting_machines(&c, &machines), [1; 5]);
    (5..7).for_each(|host| c.start(host));
    for _ in 0..100 {
        c.run_for(SECOND / 10);
        assert!((0..5).all(|host| c.world.gossip(host).unwrap().may_lock(c.world.clock(host))));
    }
    assert_eq!(voting_machines(&c, &machines), [1, 2, 3]);
    assert_eq!((c.check.borrow().granted.len(), c.lost.len(), c.has_failed()), (5, 0, false));
}

#[test]
fn voters_stay_spread_and_locks_available_through_a_rolling_update() {
    for seed in 0..4 {
        let mut c = on_machines(seed, &FOUR_EACH);
        for host in 0..FOUR_EACH.len() {
            bear(&mut c, "replaced", SECOND, |c| {
                c.leave(host);
                c.run_up_to(SECOND * 6, SECOND / 10, |c| !c.world.is_up(host));
                c.start(host);
                load(c, SECOND * 3);
            });
            let voting = voting_machines(&c, &FOUR_EACH);
            assert!(voting.chunk_by(|a, b| a == b).all(|same| same.len() * 2 < voting.len()), "{voting:?}");
        }
        assert!(!c.has_failed(), "{:?}", c.check.borrow().failure);
    }
}

#[test]
fn health_names_a_machine_with_the_quorum_unless_all_members_run_there() {
    assert_eq!(risk(&mut on_machines(1, &[1, 1, 1])), None);
    let found = risk(&mut on_machines(1, &[1, 1, 2])).unwrap();
    assert!(found.starts_with("the host 00001 ("), "{found}");
}

#[test]
fn voters_follow_the_zone_tags() {
    let machines = [1, 2, 3, 4, 5, 6, 7];
    let mut c = on_machines(1, &machines);
    let tag = |c: &mut Cluster, host: usize, zone: &str| {
        let tags = Tags::from([("zone".to_owned(), zone.to_owned())]);
        c.world.command(host, |gossip, now| gossip.update_tags(now, tags).unwrap());
        load(c, SECOND);
    };
    (0..7).for_each(|host| tag(&mut c, host, "a"));
    assert_eq!(risk(&mut c), None, "one zone");
    tag(&mut c, 5, "b");
    assert!(risk(&mut c).is_some_and(|found| found.starts_with("the zone \"a\" (")));
    tag(&mut c, 6, "c");
    load(&mut c, SECOND * 3);
    // The coordinator stays a voter, and it runs in the first zone.
    let coordinator = machines[c.coordinator().unwrap()];
    assert_eq!(voting_machines(&c, &machines), [coordinator, 6, 7]);
    assert_eq!(risk(&mut c), None);
}

/// The gap that docs/reference/restarts.md states for hosts that are lost in a row.
#[test]
fn locks_survive_hosts_that_are_lost_17_seconds_apart() {
    let machines = [0, 1, 2, 3, 4, 5, 6, 7];
    let mut c = on_machines(1, &machines);
    let coordinator = c.coordinator().unwrap();
    let voters = voting_machines(&c, &machines).into_iter().map(|machine| machine as usize);
    for host in voters.filter(|host| *host != coordinator).take(3) {
        bear(&mut c, "host lost", SECOND * 9, |c| {
            c.check.borrow_mut().crashed(host);
            c.world.vanish(host);
            load(c, SECOND * 17);
            assert!(!voting_machines(c, &machines).contains(&(host as u64)));
        });
    }
    assert!(!c.has_failed(), "{:?}", c.check.borrow().failure);
}
