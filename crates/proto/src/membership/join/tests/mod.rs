//! Tests of joining (`J1` to `J4`, `J6`) and of pulling lists.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::coordination::forming::SeedState;
use crate::shared::config::Seed;
use crate::shared::wire::message_bytes;
use crate::time::{Stamp, Wall};
use world::{World, address, cluster, member, seed};

const MS: Duration = Duration::from_millis(1);
const S: Duration = Duration::from_secs(1);

fn ended(joined: bool) -> impl Fn(&JoinAction) -> bool {
    move |a| *a == JoinAction::Ended { joined }
}

#[test]
fn five_members_join_through_one_seed() {
    let mut w = World::joined(1, 5, 50 * MS);
    w.fill(0, 10, 10);
    w.run_for(5 * S);
    assert_eq!(w.peers[0].phase(), Phase::Bootstrapped);
    for n in 0..5 {
        assert!(w.sees(n, 0..5), "view of {n}");
        let p = &w.peers[n];
        assert_eq!(p.count(|a| *a == JoinAction::StartDetector), 1);
        if n == 0 {
            assert_eq!(p.count(ended(false)), 1);
            continue;
        }
        assert_eq!(p.phase(), Phase::Joined);
        assert_eq!((p.count(ended(true)), p.count(ended(false))), (1, 0));
        assert_eq!(p.count(|a| *a == JoinAction::ContactPartners), 5);
        assert_eq!(p.count(|a| matches!(a, JoinAction::PullDone { .. })), 2);
        assert_eq!(p.count(|a| matches!(a, JoinAction::SeedFailed { .. })), 0);
        let start = p.at(|a| *a == JoinAction::StartDetector).unwrap();
        let contact = p.at(|a| *a == JoinAction::ContactPartners).unwrap();
        assert_eq!(contact - start, 100 * MS);
        assert!(p.at(|a| *a == JoinAction::Joined).unwrap() > start);
    }
}

#[test]
fn thirty_members_starting_concurrently_form_one_cluster() {
    let mut w = World::new(2);
    let seeds: Vec<Seed> = (0..3).map(|n| seed(address(n))).collect();
    (0..30).for_each(|n| assert_eq!(w.add(), n));
    (0..30).for_each(|n| w.start(n, seeds.clone()));
    w.run_for(6 * S);
    for (n, peer) in w.peers.iter().enumerate() {
        assert_eq!(peer.phase(), Phase::Joined, "{n}");
        assert_eq!(peer.count(ended(true)), 1);
    }
    assert_eq!(w.reached_from(0).len(), 30, "one cluster, the rest is for anti-entropy");
}

#[test]
fn all_members_join_at_20_percent_packet_loss() {
    for run in 0..60 {
        let mut w = World::new(100 + run);
        w.loss = 0.2;
        for n in 0..8 {
            w.add();
            w.peers[n].contact_every = Some(5 * S);
            w.start(n, if n == 0 { vec![] } else { vec![seed(address(0))] });
            w.run_for(30 * MS);
        }
        w.run_for(12 * S);
        for n in 1..8 {
            assert_eq!(w.peers[n].phase(), Phase::Joined, "run {run}, member {n}");
            assert_eq!(w.reached_from(n).len(), 8, "run {run}, member {n}");
            assert_eq!(w.peers[n].count(|a| matches!(a, JoinAction::Ended { .. })), 1);
        }
    }
}

#[test]
fn slow_a_thousand_members_join_through_one_seed() {
    for (run, loss) in (0..2).map(|run| (run, f64::from(run % 2) * 0.05)) {
        let mut w = World::new(30 + run as u64);
        w.rumors = false;
        w.loss = loss;
        w.add();
        w.start(0, vec![]);
        for _ in 0..1_000 {
            let n = w.add();
            w.start(n, vec![seed(address(0))]);
            w.run_for(2 * MS);
        }
        let until = w.now.mono + 6 * S;
        let all = |w: &World| w.peers.iter().skip(1).all(|p| p.phase() == Phase::Joined);
        let done = w.run_until(until, all);
        assert!(done, "loss {loss}");
        assert!(w.bytes < 500_000, "{} B sent by the seed", w.bytes);
    }
}

#[test]
fn silent_seed_leads_to_bootstrap_and_is_reported_with_backoff() {
    let mut w = World::new(3);
    w.add();
    w.peers[0].contact_every = Some(5 * S);
    w.start(0, vec![seed(address(9))]);
    assert!(w.peers[0].join.is_joining());
    w.run_for(999 * MS);
    assert_eq!(w.peers[0].phase(), Phase::Hello);
    assert!(w.peers[0].failures().is_empty());
    w.run_for(2 * MS);
    let p = &w.peers[0];
    assert_eq!(p.phase(), Phase::Bootstrapped);
    assert!(!p.join.is_joining());
    assert_eq!(p.failures(), ["no answer"]);
    assert_eq!(p.at(ended(false)), Some(S));
    assert_eq!(p.count(|a| *a == JoinAction::StartDetector), 1);
    let tries = p.join.metrics.hellos_sent;
    assert!((2..=3).contains(&tries), "{tries}");
    w.run_for(400 * S);
    // One report at 1 s, and then after another 30, 90 and 210 s at the earliest.
    assert_eq!(w.peers[0].failures().len(), 4);
    assert!(w.peers[0].join.metrics.hellos_sent > 80);
    assert_eq!(w.peers[0].count(|a| matches!(a, JoinAction::Ended { .. })), 1);
}

#[test]
fn join_ends_immediately_if_seeds_are_unresolved_or_own() {
    let mut w = World::new(4);
    w.add();
    let lost = Seed { name: "db.example:1".into(), addresses: Err("ENOTFOUND".into()) };
    w.start(0, vec![lost.clone(), seed(address(0))]);
    let p = &w.peers[0];
    assert_eq!(p.phase(), Phase::Bootstrapped);
    assert_eq!(p.failures(), ["ENOTFOUND"]);
    assert_eq!(p.count(ended(false)), 1);
    // Each call reports the failures of the seeds that it requested. Other seeds stay subject to the report
    // backoff.
    w.run_for(S);
    w.start_by(0, vec![seed(address(0)), lost.clone()], 1);
    assert_eq!(w.peers[0].failures().len(), 1);
    w.start(0, vec![lost, seed(address(0))]);
    assert_eq!(w.peers[0].failures().len(), 2);
    assert_eq!(w.peers[0].count(ended(false)), 3);
    // The seed is this member's own socket, under an address that it does not advertise.
    let other = SocketAddr::from(([127, 0, 0, 1], 7946));
    let n = w.add_as(member("x", 5, 5, address(77)), other);
    w.start(n, vec![seed(other)]);
    w.run_for(5 * MS);
    assert_eq!(w.peers[n].phase(), Phase::Bootstrapped);
    assert!(w.peers[n].failures().is_empty());
}

#[test]
fn each_join_call_reports_a_silent_seed_before_ending() {
    let mut w = World::joined(8, 2, 50 * MS);
    for turn in 1..4 {
        w.start_by(0, vec![seed(address(9))], 1);
        let ends = w.peers[0].count(|a| matches!(a, JoinAction::Ended { .. }));
        w.run_until(w.now.mono + 5 * S, |w| {
            w.peers[0].count(|a| matches!(a, JoinAction::Ended { .. })) > ends
        });
        assert_eq!(w.peers[0].failures().len(), turn);
    }
}

#[test]
fn a_seed_that_appears_later_is_found() {
    for (late, within) in [(1_700 * MS, 3 * S), (60 * S, 6 * S)] {
        let mut w = World::new(5);
        w.add();
        w.peers[0].contact_every = Some(5 * S);
        w.start(0, vec![seed(address(1))]);
        w.run_for(late);
        assert_eq!(w.peers[0].phase(), Phase::Bootstrapped);
        w.add();
        w.start(1, vec![]);
        let until = w.now.mono + within;
        assert!(w.run_until(until, |w| w.peers[0].phase() == Phase::Joined), "late by {late:?}");
        assert!(w.sees(0, 0..2) && w.sees(1, 0..2));
        assert_eq!(w.peers[0].count(ended(false)), 1);
    }
}

#[test]
fn a_later_join_call_with_a_new_seed_ends_when_it_answers() {
    let mut w = World::new(6);
    for n in 0..4 {
        w.add();
        w.start(n, if n % 2 == 0 { vec![] } else { vec![seed(address(n - 1))] });
    }
    w.run_for(S);
    // Members 0 and 1 form one cluster, and 2 and 3 another. Member 1 gets member 2 as a seed.
    w.start(1, vec![seed(address(2))]);
    w.run_for(100 * MS);
    assert_eq!(w.peers[1].count(ended(true)), 2);
    assert_eq!(w.peers[1].contacts, 1);
    assert!(w.sees(1, 0..3));
    // Repeating the call ends it immediately, because the seed is already a live member.
    w.start(1, vec![seed(address(2))]);
    assert_eq!(w.peers[1].count(ended(true)), 3);
}

#[test]
fn later_join_call_tries_all_its_seeds_within_400_ms() {
    for number in 0..20 {
        let mut w = World::new(100 + number);
        for n in 0..4 {
            w.add();
            w.start(n, if n % 2 == 0 { vec![] } else { vec![seed(address(n - 1))] });
        }
        w.run_for(S);
        // Members 0 and 1 form one cluster, and 2 and 3 another. Of member 1's six seeds, only member 2 is
        // running.
        w.start(1, (90..95).map(address).chain([address(2)]).map(seed).collect());
        w.run_for(400 * MS);
        assert_eq!(w.peers[1].count(ended(true)), 2);
        assert!(w.sees(1, 0..3));
    }
}

#[test]
fn repeated_join_call_retries_its_seeds() {
    let mut w = World::joined(11, 2, Duration::ZERO);
    w.run_for(S);
    // One address under two names, plus an address that never responds.
    let seeds = || vec![seed(address(2)), Seed { name: "c".into(), ..seed(address(2)) }, seed(address(90))];
    w.start(1, seeds());
    w.run_for(20 * S);
    assert_eq!(w.peers[1].count(ended(true)), 2, "it is in a cluster");
    w.add();
    w.start(2, vec![]);
    w.start(1, seeds());
    w.run_for(200 * MS);
    assert!(w.sees(1, 0..3));
}

#[test]
fn join_call_waits_only_for_the_seeds_it_requested() {
    let mut w = World::joined(13, 3, Duration::ZERO);
    w.run_for(S);
    assert!(w.sees(1, 0..3));
    let before = w.peers[1].count(ended(true));
    let dead = seed(address(90));
    w.start_by(1, vec![seed(address(2)), dead.clone()], 1);
    assert_eq!(w.peers[1].count(ended(true)), before + 1, "the one asked for lives");
    w.start_by(1, vec![dead, seed(address(2))], 1);
    assert_eq!(w.peers[1].count(ended(true)), before + 1, "the one asked for may still answer");
    w.run_for(20 * S);
    assert_eq!(w.peers[1].count(ended(true)), before + 2);
}

#[test]
fn join_call_ends_when_its_seed_turns_out_to_be_the_member_itself() {
    let mut w = World::joined(14, 2, Duration::ZERO);
    w.run_for(S);
    let before = w.peers[1].count(ended(true));
    // The requested seed is an own address that the member has not detected yet. The other is a dead seed
    // from an earlier call.
    let (own, dead) = (address(91), seed(address(90)));
    w.start_by(1, vec![seed(own), dead], 1);
    assert_eq!(w.peers[1].count(ended(true)), before);
    let (now, p) = (w.now, &mut w.peers[1]);
    p.join.handle_own_datagram(now, own, &p.member_table, &mut p.rng);
    w.drain(1);
    assert_eq!(w.peers[1].count(ended(true)), before + 1);
}

#[test]
fn member_is_not_ready_while_the_seed_lookup_is_running() {
    let mut w = World::new(12);
    w.add();
    let now = w.now;
    w.peers[0].join.await_seeds(now);
    w.run_for(60 * S);
    assert_eq!(w.peers[0].phase(), Phase::Bootstrapped);
    assert!(!w.peers[0].join.is_ready());
    w.start(0, vec![]);
    assert!(w.peers[0].join.is_ready(), "it is the first one");
}

#[test]
fn only_a_seed_is_ready_alone() {
    let lost = || Seed { name: "db.example:1".into(), addresses: Err("ENOTFOUND".into()) };
    let cases: [(Vec<Seed>, Option<u64>); 5] = [
        (vec![], Some(0)),
        (vec![seed(address(0))], Some(0)),
        (vec![seed(address(0)), seed(address(9)), lost()], Some(10)),
        (vec![seed(address(9))], None),
        (vec![lost()], None),
    ];
    for (seeds, secs) in cases {
        let mut w = World::new(15);
        w.add();
        w.start(0, seeds);
        let at = |w: &World| w.peers[0].at(|a| *a == JoinAction::Ready).map(|at| at.as_secs());
        w.run_for(120 * S);
        assert_eq!(at(&w), secs);
        assert_eq!(w.peers[0].waits_for_seeds(), secs.is_none());
    }
}

#[test]
fn member_may_serve_after_10_s_if_no_process_runs_at_its_seeds() {
    let unlisted = || Seed { name: "api.example:1".into(), addresses: Ok(vec![]) };
    let ready_at = |w: &World, n: usize| w.peers[n].at(|a| *a == JoinAction::Ready);
    let mut w = World::new(19);
    let is_vacant = |at| at == address(9);
    for seeds in [vec![unlisted()], vec![unlisted(), seed(address(9))], vec![seed(address(8)), unlisted()]] {
        let n = w.add();
        w.start(n, seeds);
    }
    let mut served = [0; 3];
    for secs in 1..=40 {
        w.run_for(S);
        for (served, p) in served.iter_mut().zip(&mut w.peers) {
            let state = |at| if is_vacant(at) { SeedState::Refusing } else { SeedState::Silent };
            let census = p.census(state);
            p.forming.record_vacancy(w.now.mono, &census);
            if *served == 0 && p.forming.may_serve(&p.view()) {
                *served = secs;
            }
        }
    }
    assert_eq!(served, [11, 11, 0], "somebody may run where a port is silent");
    assert_eq!(ready_at(&w, 0), Some(25 * S), "its program may wait for that before it answers a probe");
    assert_eq!((ready_at(&w, 1), ready_at(&w, 2)), (None, None));
    // The name starts resolving to two members at once. Neither becomes synced before contacting the other.
    let mut w = World::new(20);
    for n in 0..2 {
        w.add();
        w.start(n, vec![unlisted()]);
    }
    w.run_for(12 * S);
    let both = Seed { name: "api.example:1".into(), addresses: Ok(vec![address(0), address(1)]) };
    for n in 0..2 {
        let (now, p) = (w.now, &mut w.peers[n]);
        p.join.refresh(now, vec![both.clone()], &p.member_table, &mut p.rng);
        assert!(!p.join.is_ready());
    }
    w.run_for(S);
    assert!(w.sees(0, 0..2) && w.sees(1, 0..2));
}

#[test]
fn hello_looped_back_by_a_load_balancer_marks_the_member_as_a_seed() {
    let mut w = World::new(21);
    w.add();
    w.start(0, vec![seed(address(9))]);
    w.run_for(2 * S);
    assert!(
        w.peers[0].waits_for_seeds() && !w.peers[0].join.silent_seeds(&w.peers[0].member_table).is_empty()
    );
    let hellos = w.peers[0].join.metrics.hellos_sent;
    while w.peers[0].join.metrics.hellos_sent == hellos {
        w.run_for(10 * MS);
    }
    // The balancer sends the HELLO back, from an address of its own.
    let (now, p) = (w.now, &mut w.peers[0]);
    p.join.handle_looped_hello(now.mono, address(77));
    assert_eq!(p.join.silent_seeds(&p.member_table), []);
    let census = p.census(|_| SeedState::Silent);
    assert_eq!((census.reached(), census.missing()), (1, vec![]));
    assert!(!p.join.is_ready(), "others may be behind the balancer, too");
    w.run_for(11 * S);
    assert!(w.peers[0].join.is_ready());
}

#[test]
fn restored_member_needs_a_match_no_older_than_its_start() {
    let mut w = World::new(22);
    (0..2).for_each(|_| {
        w.add();
    });
    w.start(0, vec![]);
    let (now, p) = (w.now, &mut w.peers[1]);
    p.join.set_restored_entries(true);
    w.start(1, vec![seed(address(0))]);
    w.run_for(S);
    let p = &mut w.peers[1];
    assert_eq!((p.phase(), p.join.is_ready()), (Phase::Joined, false));
    assert_eq!(
        p.join.settle_secs(now, MemberId(1)),
        0,
        "so it does not have to wait until its start is settled"
    );
    p.join.handle_match(now, MemberId(1), now.wall.second().minus(1), Matched::Ack);
    assert!(!p.join.is_ready());

    let (unsynced, later) = (MemberId(9), Now { wall: Wall(now.wall.0 + 30_000), ..now });
    p.join.record_peer_synced(unsynced, false);
    p.join.handle_compared(now.mono, unsynced, crate::shared::wire::Compared::Not, &p.member_table);
    assert_eq!([now, later].map(|at| p.join.settle_secs(at, unsynced)), [0, 11], "its clock may be slow");
    p.join.record_declined_session(unsynced);
    assert_eq!(p.join.settle_secs(later, unsynced), 3);

    p.join.handle_match(now, MemberId(1), now.wall.second(), Matched::Ack);
    assert!(p.join.is_ready());
    assert_eq!(p.join.settle_secs(now, MemberId(1)), 3);
}

#[test]
fn member_becomes_ready_after_its_clock_is_set_back() {
    let mut w = World::new(23);
    (0..2).for_each(|_| {
        w.add();
    });
    w.start(0, vec![]);
    // The member starts with its clock an hour ahead, and the clock is then corrected.
    let ahead = Now { wall: Wall(w.now.wall.0 + 3_600_000), ..w.now };
    let right = w.now.wall.second();
    w.peers[1].join.set_restored_entries(true);
    w.peers[1].join.readiness = Readiness::new(ahead, Config::lan().datagram_rate());
    w.start(1, vec![seed(address(0))]);
    w.run_for(2 * S);
    let (now, p) = (w.now, &mut w.peers[1]);
    p.join.handle_match(now, MemberId(1), right.minus(1), Matched::Ack);
    assert!(!p.join.is_ready(), "equal as of a time before the start");
    p.join.handle_match(now, MemberId(1), right, Matched::Ack);
    assert!(p.join.is_ready());
}

#[test]
fn census_counts_live_seeds_and_lists_possibly_occupied_ones() {
    let mut w = World::new(18);
    let lost = Seed { name: "db.example:1".into(), addresses: Err("ENOTFOUND".into()) };
    let both = Seed { name: "b".into(), addresses: Ok(vec![address(1), "[fd00::1]:7946".parse().unwrap()]) };
    let seeds = || vec![seed(address(0)), both.clone(), seed(address(8)), seed(address(9)), lost.clone()];
    for n in 0..2 {
        w.add();
        w.start(n, seeds());
    }
    w.run_for(S);
    let p = &w.peers[0];
    let count_live_seeds = |vacant: &[usize]| {
        let is_vacant = |at| vacant.iter().any(|n| address(*n) == at);
        let census = p.census(|at| if is_vacant(at) { SeedState::Stopped } else { SeedState::Silent });
        (census.reached(), census.missing().len())
    };
    assert_eq!(count_live_seeds(&[]), (2, 3));
    assert_eq!(count_live_seeds(&[8, 9]), (2, 1));
}

#[test]
fn partitions_with_the_same_seeds_reconnect_after_healing() {
    let mut w = World::new(7);
    let seeds = vec![seed(address(0)), seed(address(3))];
    for n in 0..6 {
        w.add();
        w.peers[n].island = u8::from(n >= 3);
        w.peers[n].contact_every = Some(5 * S);
    }
    for n in 0..6 {
        w.start(n, seeds.clone());
    }
    w.run_for(8 * S);
    for n in 0..6 {
        let island = if n < 3 { 0..3 } else { 3..6 };
        assert!(w.sees(n, island), "view of {n}");
    }
    w.peers.iter_mut().for_each(|p| p.island = 0);
    let until = w.now.mono + 60 * S;
    assert!(w.run_until(until, |w| w.peers.iter().any(|p| p.contacts > 0)));
}

#[test]
fn seed_failure_reports_an_unreachable_advertised_address() {
    let mut w = World::new(8);
    w.add();
    w.start(0, vec![]);
    let n = w.add_as(member("nat", 5, 5, address(200)), address(1));
    w.start(n, vec![seed(address(0))]);
    w.run_for(10 * S);
    assert_eq!(w.peers[n].failures(), ["advertised address unreachable"]);
    assert_eq!(w.peers[n].phase(), Phase::Bootstrapped);
    assert!(w.sees(0, 0..1), "nothing of an unproven record is used");
}

#[test]
fn seed_may_respond_from_a_different_address() {
    // The seed's name resolves to a virtual IP, but the seed responds from its own address.
    let mut w = World::new(9);
    w.add();
    w.start(0, vec![]);
    w.add();
    let now = w.now;
    let virtual_ip = address(99);
    w.start(1, vec![seed(virtual_ip)]);
    let (from, record) = (address(0), w.peers[0].member_table.me());
    let p = &mut w.peers[1];
    p.join.handle_challenge(now, from, record.id(), 77, &p.member_table);
    let hello = p.join.poll_action();
    assert!(
        matches!(&hello, Some(JoinAction::SendTo { to, message: Message::Hello { cookie: 77, .. } }) if *to == from),
        "{hello:?}"
    );
    // Only one unexpected address is answered per HELLO, so forged CHALLENGEs cannot amplify traffic.
    p.join.handle_challenge(now, address(98), MemberId(5), 78, &p.member_table);
    assert_eq!(p.join.poll_action(), None);
    let verdict = p.join.handle_welcome(now, from, &record, &[], &cluster(), &p.member_table);
    assert_eq!(verdict, WelcomeVerdict::Join);
    assert_eq!(p.join.phase(), Phase::PullingMembers);
}

#[test]
fn challenge_of_one_seed_does_not_count_for_a_silent_seed() {
    let mut w = World::new(9);
    w.add();
    w.start(0, vec![seed(address(98)), seed(address(99))]);
    w.run_for(MS * 200);
    let (now, p) = (w.now, &mut w.peers[0]);
    // The second seed shares its port, and responds from another one.
    let from = SocketAddr::new(address(99).ip(), 40_000);
    p.join.handle_challenge(now, from, MemberId(5), 77, &p.member_table);
    assert_eq!(p.join.pending[&from].target, address(99));
    assert!(p.join.poll_action().is_some());
    // It responds again after its HELLO has expired.
    p.join.pending.remove(&address(99));
    p.join.handle_challenge(now, address(99), MemberId(5), 78, &p.member_table);
    assert_eq!(p.join.poll_action(), None);
    assert_eq!(p.join.pending[&address(98)].answers, 0);
}

#[test]
fn seed_that_responds_from_another_ip_address_does_not_hide_a_silent_seed() {
    for (run, listed) in (0..12).flat_map(|run| [(run, address(0)), (run, address(99))]) {
        let mut w = World::new(run);
        w.add();
        w.start(0, vec![]);
        w.peers[0].alias = Some(address(99));
        w.add();
        let silent = [address(97), address(98)];
        w.start(1, [silent[0], silent[1], address(99), listed].map(seed).into());
        w.run_for(S * 3);
        let p = &w.peers[1];
        let census = p.census(|_| SeedState::Silent);
        let mut missing = census.missing();
        // An alias that was never contacted counts as silent, which errs on the safe side.
        missing.retain(|at| listed == address(99) || *at != address(99).to_string());
        assert_eq!((census.reached(), missing), (1, silent.map(|at| at.to_string()).into()), "run {run}");
    }
}

#[test]
fn live_owner_keeps_its_name_and_the_joining_member_stops() {
    for generation in [3, 5_000_000_000_000] {
        let mut w = World::new(10);
        w.add();
        w.start(0, vec![]);
        w.add_as(member("twin", 5, 50, address(1)), address(1));
        w.start(1, vec![seed(address(0))]);
        w.run_for(S);
        let generation = if generation > 5 { w.now.wall.0 } else { generation };
        let n = w.add_as(member("twin", generation, 51, address(2)), address(2));
        w.start(n, vec![seed(address(0))]);
        w.run_for(4 * S);
        assert_eq!(w.peers[n].phase(), Phase::Stopped, "generation {generation}");
        assert_eq!(
            w.peers[n].count(|a| matches!(a, JoinAction::Conflict { other } if other.id().0 == 50)),
            1
        );
        assert_eq!(w.peers[n].count(ended(false)), 1);
        assert_eq!(w.peers[1].phase(), Phase::Joined);
        assert!(w.sees(0, 0..2));
    }
}

#[test]
fn joining_member_takes_the_name_of_an_unresponsive_owner() {
    let mut w = World::new(11);
    w.add();
    w.start(0, vec![]);
    w.add_as(member("twin", 5, 50, address(1)), address(1));
    w.start(1, vec![seed(address(0))]);
    w.run_for(S);
    w.peers[1].up = false;
    let n = w.add_as(member("twin", 6, 51, address(2)), address(2));
    w.start(n, vec![seed(address(0))]);
    w.run_for(3 * S);
    assert_eq!(w.peers[n].phase(), Phase::Joined);
    assert_eq!(w.peers[0].count(|a| matches!(a, JoinAction::Admit { .. })), 1);
    assert!(w.sees(0, [0, 2].into_iter()) && w.sees(n, [0, 2].into_iter()));
    // A restart at the same address needs no probe.
    w.peers[n].up = false;
    let m = w.add_as(member("twin", 7, 52, address(2)), address(2));
    w.start(m, vec![seed(address(0))]);
    w.run_for(100 * MS);
    assert_eq!(w.peers[0].count(|a| matches!(a, JoinAction::Admit { .. })), 1);
    assert!(w.sees(0, [0, 3].into_iter()));
}

#[test]
fn previous_owner_of_a_name_is_probed_by_only_one_member() {
    let mut w = World::joined(14, 6, 100 * MS);
    let old = w.add_as(member("twin", 5, 50, address(6)), address(6));
    w.start(old, vec![seed(address(0))]);
    w.run_for(2 * S);
    w.peers[old].up = false;
    let n = w.add_as(member("twin", 6, 51, address(7)), address(7));
    let begun = w.now.mono;
    w.start(n, vec![seed(address(0))]);
    assert!(w.run_until(begun + S, |w| w.peers[n].join.is_ready()), "within the time of a join");
    let asked = |a: &JoinAction| matches!(a, JoinAction::SendTo { to, message: Message::Ping { .. } } if *to == address(6));
    assert_eq!(w.peers[..6].iter().map(|p| p.count(asked)).sum::<usize>(), 4);
}

#[test]
fn newer_instance_keeps_the_name_when_the_older_one_resumes() {
    for others in [1, 3] {
        for asleep in [700 * MS, 3 * S, 12 * S] {
            let mut w = World::joined(15, others, 100 * MS);
            let old = w.add_as(member("twin", 5, 50, address(6)), address(6));
            w.start(old, vec![seed(address(0))]);
            w.run_for(2 * S);
            w.peers[old].up = false;
            let n = w.add_as(member("twin", 6, 51, address(7)), address(7));
            w.start(n, vec![seed(address(0)), seed(address(6))]);
            w.run_for(asleep);
            w.peers[old].up = true;
            // The older instance resumes its normal traffic.
            w.send(old, address(0), Message::Ping { seq: 1, origin: None });
            w.send(old, address(7), Message::Ping { seq: 1, origin: None });
            w.run_for(5 * S);
            assert_eq!(w.peers[n].phase(), Phase::Joined, "{others} others, asleep for {asleep:?}");
            assert_eq!(w.peers[old].phase(), Phase::Stopped, "{others} others, asleep for {asleep:?}");
        }
    }
}

#[test]
fn newer_of_two_lone_instances_keeps_the_name() {
    let mut w = World::new(16);
    let old = w.add_as(member("twin", 5, 50, address(0)), address(0));
    w.start(old, vec![]);
    w.peers[old].up = false;
    let n = w.add_as(member("twin", 6, 51, address(1)), address(1));
    w.peers[n].contact_every = Some(S);
    w.start(n, vec![seed(address(0)), seed(address(1))]);
    w.run_for(12 * S);
    assert!(w.peers[n].join.is_ready());
    w.peers[old].up = true;
    w.run_for(10 * S);
    assert_eq!((w.peers[n].phase(), w.peers[old].phase()), (Phase::Bootstrapped, Phase::Stopped));
}

#[test]
fn entries_rejected_for_clock_skew_delay_readiness() {
    let mut w = World::joined(18, 1, 100 * MS);
    w.add();
    let ahead = Stamp::at(Wall(w.now.wall.0 + 60_000));
    w.peers[1].join.handle_refused_ahead(ahead);
    w.start(1, vec![seed(address(0))]);
    w.run_for(2 * S);
    assert_eq!(w.peers[1].phase(), Phase::Joined);
    let now = w.now;
    let mut ready_as_of = |second| {
        w.peers[1].join.handle_match(now, MemberId(1), second, Matched::Ack);
        w.peers[1].join.is_ready()
    };
    assert!(!ready_as_of(ahead.second().minus(1)), "equal as of a time before them");
    assert!(ready_as_of(ahead.second()));
}

#[test]
fn restart_with_an_earlier_clock_renews_the_generation() {
    for same_address in [true, false] {
        let mut w = World::new(12);
        w.add();
        w.start(0, vec![]);
        w.add_as(member("twin", 5_000, 50, address(1)), address(1));
        w.start(1, vec![seed(address(0))]);
        w.run_for(S);
        w.peers[1].up = false;
        let at = if same_address { address(1) } else { address(2) };
        let n = w.add_as(member("twin", 4_000, 51, at), at);
        w.start(n, vec![seed(address(0))]);
        w.run_for(5 * S);
        let p = &w.peers[n];
        assert_eq!(p.phase(), Phase::Joined, "same address: {same_address}");
        assert_eq!(p.member_table.me().profile.generation, Generation(5_001));
        assert_eq!(p.count(|a| matches!(a, JoinAction::Renew { .. })), 1);
        assert_eq!(p.count(|a| matches!(a, JoinAction::Ended { .. })), 1);
        assert!(w.sees(0, [0, n].into_iter()));
    }
}

#[test]
fn late_rejection_of_the_previous_generation_is_ignored() {
    let mut w = World::new(12);
    w.add();
    w.start(0, vec![]);
    let former = member("twin", 5_000, 50, address(1));
    w.add_as(former.clone(), address(1));
    w.start(1, vec![seed(address(0))]);
    w.run_for(S);
    w.peers[1].up = false;
    let n = w.add_as(member("twin", 4_000, 51, address(1)), address(1));
    w.start(n, vec![seed(address(0))]);
    let until = w.now.mono + S;
    assert!(w.run_until(until, |w| w.peers[n].count(|a| matches!(a, JoinAction::Renew { .. })) == 1));
    w.send(0, address(1), Message::member(HOP_REFUSED, former));
    w.run_for(S);
    assert_eq!(w.peers[n].phase(), Phase::Joined);
}

#[test]
fn forgotten_member_is_challenged_and_readmitted() {
    let mut w = World::joined(13, 3, 100 * MS);
    w.run_for(4 * S);
    let me = w.peers[0].member_table.me();
    w.peers[0].member_table = MemberTable::new(hasher_of(&w), me, 1, 100, S);
    w.send(2, address(0), Message::Ping { seq: 1, origin: None });
    w.run_for(100 * MS);
    assert_eq!(w.peers[2].readmitted, 1);
    assert!(w.sees(0, [0, 2].into_iter()));
    assert!(w.queue_is_empty());
}

#[test]
fn forgotten_member_retries_hello_at_most_every_100_ms() {
    let mut w = World::joined(13, 3, 100 * MS);
    w.run_for(4 * S);
    let me = w.peers[0].member_table.me();
    w.peers[0].member_table = MemberTable::new(hasher_of(&w), me, 1, 100, S);
    let before = w.peers[2].join.metrics.hellos_sent;
    for _ in 0..100 {
        // The challenge arrives, and the answer to it is lost.
        w.loss = 0.0;
        w.send(0, address(2), Message::Challenge { cookie: 1 });
        w.loss = 1.0;
        w.run_for(10 * MS);
    }
    assert_eq!(w.peers[2].join.metrics.hellos_sent - before, 10);
    w.loss = 0.0;
    w.run_for(100 * MS);
    w.send(2, address(0), Message::Ping { seq: 1, origin: None });
    w.run_for(100 * MS);
    assert!(w.sees(0, [0, 2].into_iter()));
}

fn hasher_of(w: &World) -> crate::shared::record::RecordHasher {
    w.peers[0].member_table.hasher().clone()
}

fn at(ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(1_700_000_000_000 + ms) }
}

#[test]
fn cookies_prove_address_and_id_for_two_minutes() {
    let mut rng = Rng::from_number(1);
    let cookies = Cookies::new(&mut rng);
    let (here, id) = (address(1), MemberId(7));
    let issued = cookies.issue(at(30_000).mono, here, id);
    assert!(cookies.check(at(30_000).mono, issued, here, id));
    assert!(cookies.check(at(119_000).mono, issued, here, id));
    assert!(!cookies.check(at(120_000).mono, issued, here, id), "expired");
    assert!(!cookies.check(at(30_000).mono, issued, address(2), id));
    assert!(!cookies.check(at(30_000).mono, issued, SocketAddr::from(([10, 0, 0, 1], 7947)), id));
    assert!(!cookies.check(at(30_000).mono, issued, here, MemberId(8)));
    assert!(!cookies.check(at(30_000).mono, 0, here, id));
    let others = Cookies::new(&mut rng);
    assert!(!others.check(at(30_000).mono, issued, here, id), "forged under another secret");
}

#[test]
fn forged_or_expired_cookie_only_gets_a_challenge() {
    let mut w = World::new(14);
    w.add();
    w.start(0, vec![]);
    let victim = member("v", 5, 5, address(66));
    let p = &mut w.peers[0];
    let first =
        p.join.handle_hello(at(30_000), 0, true, &victim, Some(&cluster()), &p.member_table, &mut p.rng);
    let HelloVerdict::Reply { message: Message::Challenge { cookie } } = first else { panic!("{first:?}") };
    for (when, cookie) in [(30_000, cookie ^ 1), (121_000, cookie)] {
        let verdict = p.join.handle_hello(
            at(when),
            cookie,
            true,
            &victim,
            Some(&cluster()),
            &p.member_table,
            &mut p.rng,
        );
        assert!(matches!(verdict, HelloVerdict::Reply { message: Message::Challenge { .. } }), "{verdict:?}");
    }
    assert_eq!(p.join.metrics.cookies_refused, 2);
    let good = p.join.handle_hello(
        at(119_000),
        cookie,
        true,
        &victim,
        Some(&cluster()),
        &p.member_table,
        &mut p.rng,
    );
    assert_eq!(good, HelloVerdict::Accept { spread: true });
}

#[test]
fn nothing_is_amplified_before_the_address_is_proven() {
    let mut w = World::new(15);
    w.add();
    w.start(0, vec![]);
    w.run_for(10 * MS);
    let p = &mut w.peers[0];
    let (mut came, mut went, mut answers) = (0, 0, 0u64);
    for i in 0..20_000u64 {
        // 10,000 HELLOs per second, each from a different forged address.
        let now = at(1_000 + i / 10);
        let unknown = member("s", 5, 1 + i, address(1 + (i % 60_000) as usize));
        let hello = Message::Hello { cookie: i % 3, spread: true, member: unknown.clone() };
        came += message_bytes(&hello);
        let verdict =
            p.join.handle_hello(now, i % 3, true, &unknown, Some(&cluster()), &p.member_table, &mut p.rng);
        let reply = match verdict {
            HelloVerdict::Reply { message } => Some(message),
            HelloVerdict::Drop => None,
            HelloVerdict::Accept { .. } => panic!("not proven"),
        };
        if let Some(message) = reply {
            assert!(matches!(message, Message::Challenge { .. }));
            assert!(message_bytes(&message) <= message_bytes(&hello));
            went += message_bytes(&message);
            answers += 1;
        }
        assert_eq!(p.join.poll_action(), None);
    }
    assert!(went * 8 < came, "{went} of {came}");
    // The lower of two limits applies over the 2 s: 1,000 per second plus a burst of 250, and half of the
    // bandwidth plus its burst.
    let by_bytes = (2.5 * 128_000.0 / (11.0 + 12.0 + 24.0 + 28.0)) as u64;
    assert!(answers <= 2_251.min(by_bytes + 1) && answers > 1_500, "{answers}");
    // Other messages from unknown senders get an 11-byte CHALLENGE, except while joining.
    let challenge = p.join.challenge(at(60_000), address(5), MemberId(9)).unwrap();
    assert_eq!(message_bytes(&challenge), 11);
    p.join.phase = Phase::PullingEntries;
    assert_eq!(p.join.challenge(at(60_000), address(5), MemberId(9)), None);
}

#[test]
fn unsolicited_handshake_messages_and_pages_are_ignored() {
    let mut w = World::joined(16, 3, 2 * S);
    let unknown = member("s", 5, 5, address(66));
    let now = w.now;
    let p = &mut w.peers[1];
    let verdict = p.join.handle_welcome(now, address(66), &unknown, &[], &cluster(), &p.member_table);
    assert_eq!(verdict, WelcomeVerdict::Ignored);
    p.join.handle_challenge(now, address(66), MemberId(5), 1, &p.member_table);
    assert_eq!(p.join.poll_action(), None, "a forged CHALLENGE makes me send nothing");
    let page = Page {
        tree: Tree::Members,
        from: 0,
        next: 9,
        last: false,
        records: Default::default(),
        statements: Vec::new(),
    };
    let from = p.member_table.my_id();
    assert_eq!(p.join.handle_page(now, from, &page, &p.member_table), PullProgress::Ignored);
    let twin = Member { profile: member("m1", 1, 9, address(9)).profile, ..unknown };
    p.join.handle_refusal(now, address(66), &twin, &p.member_table);
    assert_eq!(p.phase(), Phase::Joined, "a forged refusal stops nobody");
}

/// Creates one running member whose member table has `count` other members that do not exist.
fn crowd(count: usize, seed_number: u64) -> World {
    let mut w = World::new(seed_number);
    w.config.datagram_bytes_per_second_max = 10_000_000;
    w.add();
    w.start(0, vec![]);
    let now = w.now;
    for i in 0..count {
        let other = member(&format!("other{i}"), 5, 1 << 32 | i as u64, address(1000 + i));
        w.peers[0].member_table.merge(now, &other);
    }
    // `join_crowd` makes the joining member pull from the only real member.
    w.config.join_timeout = S;
    w
}

fn join_crowd(w: &mut World) -> bool {
    let n = w.add();
    let now = w.now;
    w.start(n, vec![seed(address(0))]);
    let record = w.peers[0].member_table.me();
    // Inject a WELCOME without suggested peers, so that the seed itself is the source.
    let joiner = w.peers[n].member_table.me();
    w.peers[0].member_table.merge(now, &joiner);
    let p = &mut w.peers[n];
    p.join.handle_welcome(now, address(0), &record, &[], &cluster(), &p.member_table);
    p.member_table.merge(now, &record);
    w.drain(n);
    let until = w.now.mono + 60 * S;
    w.run_until(until, |w| w.peers[n].phase() == Phase::Joined)
}

#[test]
fn member_list_of_1000_arrives_by_datagram_despite_lost_pages() {
    for loss in [0.0, 0.3] {
        let mut w = crowd(1_000, 17);
        w.peers[0].accepts_streams = false;
        w.loss = loss;
        w.lose_pages_only = true;
        assert!(join_crowd(&mut w));
        let p = &w.peers[1];
        assert_eq!(p.member_table.live_count(), 1_002, "loss {loss}");
        assert!(w.biggest <= w.config.max_payload(), "{}", w.biggest);
        let distinct: BTreeSet<u64> = p.pages.iter().map(|(from, _)| *from).collect();
        if loss == 0.0 {
            let members = p.pages.iter().filter(|(_, stream)| !stream).count();
            assert_eq!(members, distinct.len(), "no page twice");
        } else {
            assert!(p.join.metrics.pulls_repeated > 3);
        }
    }
}

#[test]
fn member_list_uses_a_stream_only_above_200_members() {
    for (count, stream) in [(100, false), (1_000, true), (5_000, true)] {
        let mut w = crowd(count, 18);
        assert!(join_crowd(&mut w));
        let p = &w.peers[1];
        assert_eq!(p.member_table.live_count(), count + 2);
        let pulled = p.count(|a| matches!(a, JoinAction::PullStream { tree: Tree::Members, .. }));
        assert_eq!(pulled, usize::from(stream), "{count} members");
    }
}

#[test]
fn pull_of_entries_resumes_at_the_cursor_after_a_broken_stream() {
    let mut w = crowd(3, 19);
    w.fill(0, 3_000, 1_000);
    w.break_after = Some(12);
    assert!(join_crowd(&mut w));
    let p = &w.peers[1];
    assert_eq!(p.entries, w.peers[0].entries);
    assert!(w.breaks >= 3, "{}", w.breaks);
    let cursors: Vec<u64> = p
        .log
        .iter()
        .filter_map(|(_, a)| match a {
            JoinAction::PullStream { tree: Tree::Entries, cursor, .. } => Some(*cursor),
            _ => None,
        })
        .collect();
    assert_eq!(cursors.len(), w.breaks + 1);
    assert!(cursors.windows(2).all(|c| c[0] < c[1]), "resumed at the cursor: {cursors:?}");
    let mut froms: Vec<u64> = p.pages.iter().filter(|(_, stream)| *stream).map(|(from, _)| *from).collect();
    froms.dedup();
    froms.sort_unstable();
    let count = froms.len();
    froms.dedup();
    assert_eq!(count, froms.len(), "no page twice");
}

#[test]
fn a_source_that_dies_is_replaced_by_another_member() {
    let mut w = World::joined(20, 4, S);
    for n in 0..4 {
        w.fill(n, 2_000, 1_000);
    }
    w.break_after = Some(4);
    let n = w.add();
    w.start(n, vec![seed(address(0))]);
    let until = w.now.mono + 10 * S;
    assert!(w.run_until(until, |w| w.peers[n].entries.len() > 100));
    let source = w.peers[n].log.iter().rev().find_map(|(_, a)| match a {
        JoinAction::PullStream { to, .. } => Some(*to),
        _ => None,
    });
    let dead = (0..4).find(|&m| Some(w.peers[m].member_table.my_id()) == source).unwrap();
    w.peers[dead].up = false;
    w.break_after = None;
    let until = w.now.mono + 30 * S;
    assert!(w.run_until(until, |w| w.peers[n].phase() == Phase::Joined));
    assert_eq!(w.peers[n].entries.len(), 2_000);
    assert_eq!(w.peers[n].join.metrics.pulls_given_up, 0);
}

#[test]
fn pull_continues_promptly_after_the_source_restarts() {
    let mut w = World::new(23);
    w.add();
    w.start(0, vec![]);
    w.fill(0, 2_000, 1_000);
    w.break_after = Some(4);
    let n = w.add();
    w.start(n, vec![seed(address(0))]);
    let until = w.now.mono + 10 * S;
    assert!(w.run_until(until, |w| w.peers[n].entries.len() > 100));
    w.peers[0].up = false;
    w.break_after = None;
    let later = w.peers[0].member_table.me().profile.generation.0 + 1;
    let next = w.add_as(member("m0", later, 2_000, address(0)), address(0));
    w.fill(next, 2_000, 1_000);
    w.start(next, vec![seed(address(n))]);
    let until = w.now.mono + 3 * S;
    assert!(w.run_until(until, |w| w.peers[n].phase() == Phase::Joined));
    assert_eq!(w.peers[n].entries.len(), 2_000);
}

#[test]
fn restarted_fallback_source_is_pulled_from_under_its_new_id() {
    let mut w = World::new(24);
    let n = w.add();
    w.start(n, vec![seed(address(8))]);
    let (now, p) = (w.now, &mut w.peers[n]);
    let (welcomer, source) = (member("w", 5, 80, address(8)), member("x", 5, 90, address(9)));
    let named = [(source.id(), source.address())];
    p.join.handle_welcome(now, address(8), &welcomer, &named, &cluster(), &p.member_table);
    p.member_table.merge(now, &welcomer);
    p.join.handle_welcome(now, address(9), &source, &[], &cluster(), &p.member_table);
    p.member_table.merge(now, &source);
    let page = |tree, last| Page {
        tree,
        from: 0,
        next: 0,
        last,
        records: Default::default(),
        statements: Vec::new(),
    };
    p.join.handle_page(now, source.id(), &page(Tree::Members, true), &p.member_table);
    let again = member("w", 6, 81, address(8));
    p.member_table.merge(now, &again);
    p.join.handle_gone(now, welcomer.id());
    while p.join.poll_action().is_some() {}
    // The source is still joining and has no list, so the pull falls back to the seed.
    p.join.handle_page(now, source.id(), &page(Tree::Entries, false), &p.member_table);
    let asked = std::iter::from_fn(|| p.join.poll_action()).collect::<Vec<_>>();
    let hello = |a: &JoinAction| matches!(a, JoinAction::SendTo { message: Message::Hello { .. }, .. });
    assert!(asked.iter().all(hello) && asked.len() == 1, "nothing for a run that is over: {asked:?}");
    p.join.handle_welcome(now, address(8), &again, &[], &cluster(), &p.member_table);
    let asked = std::iter::from_fn(|| p.join.poll_action()).collect::<Vec<_>>();
    assert!(matches!(asked[..], [JoinAction::PullStream { to, .. }] if to == again.id()), "{asked:?}");
}

#[test]
fn concurrent_joiners_are_referred_to_the_same_source() {
    let mut w = World::new(25);
    for _ in 0..40 {
        let n = w.add();
        w.start(n, if n == 0 { Vec::new() } else { vec![seed(address(0))] });
        w.run_for(S / 2);
    }
    let (mut now, p) = (w.now, &mut w.peers[0]);
    let mut first_of =
        |now, id, state| match p.join.welcome(now, MemberId(id), state, &p.member_table, &mut p.rng) {
            Some(Message::Welcome { peers, .. }) => peers[0].0,
            other => panic!("{other:?}"),
        };
    let first: Vec<MemberId> = (0..16).map(|id| first_of(now, 1_000_000 + id, 1_000)).collect();
    assert!(first.iter().all(|id| *id == first[0]), "{first:?}");
    let asked_itself = first_of(now, first[0].0, 1_000);
    assert_ne!(asked_itself, first[0], "nobody is sent to itself");
    let mut others = BTreeSet::new();
    for id in 0..20 {
        now.mono = now.mono + Duration::from_millis(100);
        others.insert(first_of(now, 2_000_000 + id, 1_000));
    }
    assert!(others.len() > 5, "the work is spread over members: {others:?}");
    let mut sources = BTreeSet::new();
    sources.extend((0..16).map(|id| first_of(now, 3_000_000 + id, 10_000_000)));
    assert!(sources.len() > 5, "a large state does not come from one: {sources:?}");
}

#[test]
fn join_finishes_even_if_no_stream_can_be_opened() {
    let mut w = World::new(21);
    for n in 0..3 {
        w.add();
        w.peers[n].accepts_streams = false;
        w.fill(n, 5, 5);
        w.start(n, if n == 0 { vec![] } else { vec![seed(address(0))] });
        // The engine would call this on a heartbeat, which this world does not simulate.
        w.peers[n].join.record_comparable();
        w.run_for(10 * S);
    }
    for n in 1..3 {
        assert_eq!(w.peers[n].phase(), Phase::Joined);
        assert_eq!(w.peers[n].join.metrics.pulls_given_up, 1);
        assert!(w.sees(n, 0..3));
    }
}

#[test]
fn member_pages_carry_suspicions_and_fit_their_size_limits() {
    let mut w = crowd(300, 22);
    let p = &mut w.peers[0];
    let statement = |id: MemberId| {
        let accuser = crate::shared::member::Accuser { id: MemberId(1), phi64: 600 };
        id.0.is_multiple_of(2).then(|| Statement {
            id,
            incarnation: crate::shared::member::Incarnation(0),
            liveness: crate::shared::member::Liveness::Suspect,
            accusers: vec![accuser, accuser],
        })
    };
    let pages = p.join.serve_pull(at(1), Tree::Members, 0, usize::MAX, &p.member_table, &statement);
    assert_eq!(pages.len(), PAGES_PER_PULL);
    for message in &pages {
        assert!(message_bytes(message) <= w.config.max_payload());
        let Message::Page(page) = message else { panic!("{message:?}") };
        let suspects = page.records.members().iter().filter(|m| m.id().0 % 2 == 0);
        assert_eq!(suspects.count(), page.statements.len());
    }
    assert!(p.join.serve_pull(at(1), Tree::Entries, 0, usize::MAX, &p.member_table, &statement).is_empty());
    assert!(p.join.serve_pull(at(1), Tree::Members, 0, 500, &p.member_table, &statement).is_empty());
    assert_eq!(p.join.serve_pull(at(1), Tree::Members, 0, 3_000, &p.member_table, &statement).len(), 2);
}
