//! Liveness connections and witnessed exits (`D16`).

use super::*;
use crate::membership::detector::connections::pick_by_rendezvous_hash;

fn quiet(n: u64) -> (World, u64) {
    let mut w = World::started(n);
    w.run(MS(10_000));
    let x = (2..=n).find(|&p| !w.partners().contains(&id(p)) || n < 9).unwrap();
    w.down.insert(id(x));
    w.log.clear();
    (w, x)
}

fn witnessed(w: &mut World, x: u64, witnesses: &[u64]) -> SuspicionOutcome {
    let accusers = witnesses.iter().map(|&a| Accuser::witness(id(a))).collect();
    w.receive_statement(&Statement {
        id: id(x),
        incarnation: Incarnation(0),
        liveness: Liveness::Suspect,
        accusers,
    })
}

fn declared(w: &mut World, x: u64) -> Duration {
    w.run_until(|a| *a == DetectorAction::Declare { id: id(x) })
}

#[test]
fn d16_two_witnesses_leave_one_round_to_refute() {
    let (mut w, x) = quiet(100);
    assert_eq!(witnessed(&mut w, x, &[7]), SuspicionOutcome::New);
    assert_eq!(witnessed(&mut w, x, &[8]), SuspicionOutcome::MoreAccusers);
    let took = declared(&mut w, x);
    assert!(took >= MS(95) && took <= MS(110), "{took:?}");
    assert!(w.d.is_exit_witnessed(id(x)));
}

#[test]
fn d16_single_witness_counts_as_an_ordinary_accuser() {
    let (mut w, x) = quiet(100);
    witnessed(&mut w, x, &[7]);
    w.suspect(x, 0, &[8]);
    let took = declared(&mut w, x);
    assert!(took >= MS(3_900) && took <= MS(4_010), "{took:?}");
    assert!(!w.d.is_exit_witnessed(id(x)));
}

#[test]
fn d16_witnesses_replace_ordinary_accusers() {
    let (mut w, x) = quiet(100);
    w.suspect(x, 0, &[7, 8]);
    assert_eq!(witnessed(&mut w, x, &[7]), SuspicionOutcome::MoreAccusers, "it knows more now");
    assert_eq!(witnessed(&mut w, x, &[9]), SuspicionOutcome::MoreAccusers);
    assert_eq!(witnessed(&mut w, x, &[7, 9, 10]), SuspicionOutcome::Unchanged);
    assert!(declared(&mut w, x) <= MS(110));
}

#[test]
fn d16_one_witness_is_enough_for_two_members() {
    let (mut w, x) = quiet(2);
    witnessed(&mut w, x, &[1]);
    assert!(declared(&mut w, x) <= MS(110));
}

#[test]
fn d16_join_during_the_last_pings_does_not_void_an_exit() {
    let (mut w, x) = quiet(2);
    witnessed(&mut w, x, &[1]);
    w.run(MS(30));
    w.join(3);
    declared(&mut w, x);
    assert!(w.d.is_exit_witnessed(id(x)));
}

#[test]
fn d16_one_witness_suffices_if_it_saw_all_other_members_exit() {
    let (mut w, x) = quiet(4);
    let others: Vec<u64> = (2..=4).filter(|other| *other != x).collect();
    w.down.extend(others.iter().map(|other| id(*other)));
    witnessed(&mut w, x, &[1]);
    witnessed(&mut w, others[0], &[1]);
    w.run(MS(5_000));
    assert!(w.logged(0, |a| *a == DetectorAction::Declare { id: id(x) }).is_empty(), "one more may live");
    witnessed(&mut w, others[1], &[1]);
    declared(&mut w, x);
    assert!(w.d.is_exit_witnessed(id(x)));
}

#[test]
fn d16_open_connection_extends_the_time_to_refute() {
    let (mut w, x) = quiet(100);
    w.d.handle_connection(w.now, id(x), true);
    witnessed(&mut w, x, &[7, 8]);
    let took = declared(&mut w, x);
    assert!(took >= MS(495) && took <= MS(510), "it has all rounds of a probe to refute: {took:?}");
    let (mut w, x) = quiet(100);
    w.d.handle_connection(w.now, id(x), true);
    witnessed(&mut w, x, &[7, 8]);
    w.run(MS(20));
    w.d.handle_connection(w.now, id(x), false);
    let took = declared(&mut w, x);
    assert!(took >= MS(75) && took <= MS(90), "one round in all: {took:?}");
}

#[test]
fn d16_live_member_can_refute_two_witnesses() {
    let (mut w, x) = quiet(100);
    witnessed(&mut w, x, &[7, 8]);
    w.run(MS(50));
    w.refute(x, 1);
    w.run(MS(5_000));
    assert!(w.logged(0, |a| *a == DetectorAction::Declare { id: id(x) }).is_empty());
}

#[test]
fn d16_small_cluster_connects_all_pairs_and_large_cluster_a_stable_sample() {
    let partners = |w: &mut World| w.d.connection_partners(&w.member_table, &[]);
    let mut w = World::started(8);
    let mine = partners(&mut w);
    assert_eq!(
        mine,
        (2..=8)
            .map(id)
            .filter(|&p| crate::membership::detector::edges::initiates_edge(id(1), p))
            .collect::<Vec<_>>()
    );
    let mut w = World::started(100);
    let mine = partners(&mut w);
    assert_eq!(mine.len(), 8);
    w.set(mine[0], Liveness::Dead);
    let then = partners(&mut w);
    assert!(then.len() == 8 && !then.contains(&mine[0]));
    assert_eq!(mine.iter().filter(|p| then.contains(p)).count(), 7, "the others stay");
    w.d.stop();
    assert!(partners(&mut w).is_empty());
}

#[test]
fn d16_connections_are_spread_evenly_regardless_of_join_order() {
    let chosen_of =
        |count| (1_001..=1_100).flat_map(move |me| pick_by_rendezvous_hash(id(me), (1..=count).map(id), 8));
    let to_later = chosen_of(100).filter(|p| p.0 > 50).count();
    assert!((340..=460).contains(&to_later), "{to_later} of 800");
    let before: Vec<MemberId> = chosen_of(100).collect();
    let stay = chosen_of(110).filter(|p| before.contains(p)).count();
    assert!(stay >= 700, "{stay} of 800");
}

#[test]
fn d16_ports_are_checked_only_while_there_is_one_witness() {
    let asked = |witnesses: &[u64]| {
        let (mut w, x) = quiet(20);
        witnessed(&mut w, x, witnesses);
        let mut is_asked = || {
            w.d.queue_port_check(id(x), &w.member_table, &mut w.rng);
            w.d.take_port_checks() == [id(x)]
        };
        (0..100).filter(|_| is_asked()).count()
    };
    assert!((20..=60).contains(&asked(&[7])), "8 of 20 on average");
    assert_eq!(asked(&[7, 8]), 0);
    let (mut w, x) = quiet(8);
    w.suspect(x, 0, &[7]);
    w.d.queue_port_check(id(x), &w.member_table, &mut w.rng);
    assert!(w.d.take_port_checks().is_empty(), "silence alone makes no witness");
}

#[test]
fn d16_reported_exit_counts_as_enough_witnesses() {
    let (mut w, x) = quiet(100);
    witnessed(&mut w, x, &[7]);
    assert_eq!(w.d.phi(w.now, id(x), &w.member_table), Some(f64::INFINITY));
    w.d.handle_exit_reported(w.now, id(x));
    assert!(declared(&mut w, x) <= MS(110));
    w.set(id(x), Liveness::Dead);
    assert!(w.d.is_exit_witnessed(id(x)));
    w.set(id(x), Liveness::Left);
    assert!(!w.d.is_exit_witnessed(id(x)));
    assert_ne!(Accuser::new(id(7), 65_534.0 / 64.0), Accuser::witness(id(7)));
}
