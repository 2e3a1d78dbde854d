//! Scripts that pass with a safety rule, and violate a guarantee without it. Random histories rarely need
//! these rules.

use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;

use crate::histories::Rule;
use crate::histories::locks::Cluster;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(60);
const KEY: u128 = 1;

/// All variants of the script must pass with the rule, and one must fail without it.
#[track_caller]
pub(super) fn assert_needed(rule: LockRule, hosts: usize, variants: u32, script: fn(&mut Cluster, u32)) {
    let failures = |without| {
        Vec::from_iter((0..variants).filter_map(|variant| {
            let mut config = Config::lan();
            config.locks.without = without;
            let mut c = Cluster::new(u64::from(variant), hosts, config, false);
            c.check.borrow_mut().same_seeds = true;
            script(&mut c, variant);
            c.run_for(SECOND * 15);
            c.end(None).1
        }))
    };
    assert_eq!(failures(None), [""; 0]);
    let found = failures(Some(rule));
    assert!(found.iter().any(|why| rule.prevents(why)), "{rule:?}: {found:?}");
}

/// Starts so many members. Member 0 is the coordinator, and holds a lock so that it renews its lease.
fn start(c: &mut Cluster, members: usize) {
    c.seeds = Some((0..members).collect());
    (0..members).for_each(|host| c.start(host));
    c.run_for(SECOND * 3);
    c.lock(0, KEY + 1, WAIT);
    c.run_for(SECOND * 10);
    assert_eq!(c.coordinator(), Some(0));
}

fn request(c: &mut Cluster, host: usize, key: u128) -> u64 {
    let request = c.lock(host, key, WAIT).unwrap();
    c.run_for(MS * 50);
    request
}

fn hold(c: &mut Cluster, host: usize, key: u128) {
    c.lock(host, key, WAIT);
    c.run_up_to(SECOND, MS, |c| c.check.borrow().held.contains_key(&key));
    assert_eq!(c.check.borrow().held[&key][0].host, host);
}

#[test]
fn a_partitioned_coordinator_grants_nothing_to_a_member_that_the_voters_have_not_listed() {
    assert_needed(LockRule::HolderList, 5, 1, |c, _| {
        start(c, 5);
        c.partition(&[1, 1, 0, 0, 0]);
        request(c, 1, KEY);
        request(c, 2, KEY);
    });
}

#[test]
fn only_one_half_of_the_voters_grants_locks() {
    assert_needed(LockRule::Majority, 4, 1, |c, _| {
        start(c, 4);
        request(c, 0, KEY);
        c.partition(&[1, 1, 0, 0]);
        request(c, 2, KEY);
    });
}

#[test]
fn a_holder_that_resumes_knows_immediately_that_its_lease_has_expired() {
    assert_needed(LockRule::ExpireFirst, 3, 1, |c, _| {
        start(c, 3);
        hold(c, 1, KEY);
        c.pause(1);
        request(c, 2, KEY);
        c.run_up_to(WAIT, MS, |c| c.check.borrow().held[&KEY].iter().any(|held| held.host == 2));
        c.resume(1);
    });
}

#[test]
fn a_grant_that_is_read_late_does_not_extend_the_lease() {
    assert_needed(LockRule::CountFromSend, 3, 1, |c, _| {
        start(c, 3);
        hold(c, 1, KEY + 2);
        c.lock(1, KEY, WAIT);
        c.pause(1);
        c.run_for(SECOND * 2);
        c.partition(&[0, 1, 0]);
        c.resume(1);
        request(c, 2, KEY);
    });
}

#[test]
fn the_coordinator_waits_for_a_holder_with_a_slow_clock() {
    assert_needed(LockRule::Stretch, 3, 1, |c, _| {
        let mut slow = c.world.config.clone();
        slow.locks.session += slow.locks.session * 4 / 100;
        c.world.configure(1, slow);
        start(c, 3);
        hold(c, 1, KEY);
        c.partition(&[0, 1, 0]);
        request(c, 0, KEY);
    });
}

#[test]
fn a_late_grant_of_the_previous_coordinator_is_ignored() {
    assert_needed(LockRule::OldMessages, 3, 4, |c, variant| {
        start(c, 3);
        let (first, second) = if variant % 2 == 0 { (1, 2) } else { (2, 1) };
        hold(c, first, KEY + 2);
        let held = request(c, 0, KEY);
        request(c, first, KEY);
        request(c, second, KEY);
        // The grant arrives after the election, and before its lease would expire.
        let delay = std::mem::replace(&mut c.world.network.delay, MS * 3_800);
        c.release(0, held);
        c.world.network.delay = delay;
        c.pause(0);
    });
}

#[test]
fn the_successor_of_a_successor_waits_for_the_locks_of_the_first_coordinator() {
    assert_needed(LockRule::ListSelf, 5, 4, |c, variant| {
        start(c, 5);
        (1..5).for_each(|host| hold(c, host, 10 + host as u128));
        c.leave(0);
        c.run_up_to(SECOND * 3, MS, |c| c.coordinator().is_some_and(|host| host != 0));
        let successor = c.coordinator().unwrap();
        c.run_for(MS * 10_u32.pow(variant));
        c.world.network.partition(|host| u32::from(host == successor));
        request(c, 1 + successor % 4, 10 + successor as u128);
    });
}

/// Newcomers replace the partitioned voter 2. The other two voters then restart on its side.
fn replace_a_partitioned_voter(c: &mut Cluster) {
    let lost = c.world.gossip(2).unwrap().id();
    c.world.network.partition(|host| u32::from(host == 2));
    (3..6).for_each(|host| c.start(host));
    let is_replaced = |c: &Cluster| {
        let term = c.world.gossip(3).unwrap().locks_term();
        term.is_some_and(|term| term.voters.len() == 5 && !term.voters.contains(&lost))
    };
    c.run_up_to(WAIT, MS, is_replaced);
    assert!(is_replaced(c));
    c.world.network.partition(|host| u32::from(host < 3));
    (0..2).for_each(|host| c.crash(host));
    (0..2).for_each(|host| c.start(host));
    request(c, 2, KEY);
    request(c, 3, KEY);
    c.run_for(SECOND * 15);
}

#[test]
fn a_voter_is_not_replaced_while_it_may_revive_the_group() {
    assert_needed(LockRule::AgreedChange, 6, 2, |c, _| {
        start(c, 3);
        replace_a_partitioned_voter(c);
    });
}

#[test]
fn voters_that_crash_right_after_a_decision_find_it_on_their_disks() {
    assert_needed(LockRule::SaveFirst, 6, 2, |c, _| {
        c.add_disks(MS * 300);
        start(c, 3);
        replace_a_partitioned_voter(c);
    });
}
