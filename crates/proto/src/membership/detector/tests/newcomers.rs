//! Members that exit before their first liveness connection (`D21`).

use super::*;

const NEW: u64 = 1_000;

/// A running cluster of `n`, which a member has just joined.
fn joined(n: u64) -> World {
    let mut w = World::started(n);
    w.run(MS(10_000));
    join(&mut w, NEW);
    w.log.clear();
    w
}

fn join(w: &mut World, n: u64) {
    w.join(n);
    w.d.handle_newcomer(w.now.mono, id(n), &w.member_table);
}

fn refuse(w: &mut World, n: u64, took: Duration) {
    w.d.handle_connection_refused(w.now.mono, id(n), took, &w.member_table);
    w.drain();
}

fn accuse(w: &mut World, accuser: Accuser) {
    let accusers = vec![accuser];
    w.receive_statement(&Statement {
        id: id(NEW),
        incarnation: Incarnation(0),
        liveness: Liveness::Suspect,
        accusers,
    });
}

/// Silences the newcomer, probes it as after a missed heartbeat, and returns the time until it is declared dead.
fn declared(w: &mut World) -> Duration {
    w.down.insert(id(NEW));
    w.d.probe_if_live(w.now.mono, id(NEW), &w.member_table);
    w.run_until(|a| *a == DetectorAction::Declare { id: id(NEW) })
}

#[test]
fn d21_refusing_newcomer_is_dead_after_two_rounds_without_evidence_of_an_exit() {
    for n in [1, 2, 100] {
        let mut w = joined(n);
        w.down.insert(id(NEW));
        let round = w.d.probe_round_duration(None);
        refuse(&mut w, NEW, MS(1));
        assert!(declared(&mut w).abs_diff(round * 2) <= MS(5), "{n} members");
        assert!(!w.d.is_exit_witnessed(id(NEW)));
    }
}

#[test]
fn d21_newcomer_is_dead_although_all_relays_have_exited_too() {
    let mut w = joined(1);
    join(&mut w, NEW + 1);
    w.down.extend([id(NEW), id(NEW + 1)]);
    refuse(&mut w, NEW, MS(1));
    assert!(declared(&mut w) <= MS(510));
}

#[test]
fn d21_far_newcomer_has_four_round_trips_to_answer() {
    let mut w = joined(3);
    w.down.insert(id(NEW));
    refuse(&mut w, NEW, MS(400));
    assert!(declared(&mut w) >= MS(1_600));
}

#[test]
fn d21_newcomer_that_answers_behind_a_firewall_keeps_its_patience() {
    for is_relayed in [false, true] {
        let mut w = joined(3);
        w.cut.extend(is_relayed.then_some(id(NEW)));
        refuse(&mut w, NEW, MS(1));
        w.run(MS(300));
        assert!(w.member_table.is_alive(id(NEW)));
        w.down.insert(id(NEW));
        refuse(&mut w, NEW, MS(1));
        assert!(declared(&mut w) >= MS(4_000));
    }
}

#[test]
fn d21_refusal_shortens_nothing_for_an_older_connected_or_witnessed_member() {
    let cases: [fn(&mut World); 4] = [
        |w| w.run(MS(7_000)),
        |w| w.d.handle_connection(w.now, id(NEW), true),
        |w| accuse(w, Accuser::witness(id(2))),
        |w| {
            w.d.handle_connection(w.now, id(NEW), true);
            w.run(MS(1_500));
            w.d.handle_connection(w.now, id(NEW), false);
            w.d.handle_connection_broken(w.now.mono, id(NEW), &w.member_table);
        },
    ];
    for (number, case) in cases.into_iter().enumerate() {
        let mut w = joined(3);
        case(&mut w);
        w.down.insert(id(NEW));
        refuse(&mut w, NEW, MS(1));
        assert!(declared(&mut w) >= MS(3_900), "case {number}");
    }
}

#[test]
fn d21_reported_refusal_leaves_only_a_newcomer_one_round_to_refute() {
    let mut w = joined(100);
    w.suspect(NEW, 0, &[7, 8]);
    accuse(&mut w, Accuser::refused(id(9)));
    assert!(w.d.statement_of(id(NEW)).unwrap().accusers.contains(&Accuser::refused(id(9))));
    assert!(declared(&mut w) <= MS(110));

    let mut w = joined(100);
    w.run(MS(7_000));
    accuse(&mut w, Accuser::refused(id(9)));
    assert!(declared(&mut w) >= MS(3_900), "it is no newcomer here");

    let mut w = joined(100);
    accuse(&mut w, Accuser::refused(id(9)));
    w.refute(NEW, 1);
    w.suspect(NEW, 1, &[7, 8]);
    assert!(declared(&mut w) >= MS(3_900), "it has refuted the refusal");
    assert!(!Accuser::new(id(7), 65_532.0 / 64.0).was_refused());
}

#[test]
fn d21_newcomers_get_a_connection_without_waiting_for_the_next_refresh() {
    let mut w = World::started(2);
    (3..=8).for_each(|n| join(&mut w, n));
    let partners = w.d.connection_partners(&w.member_table, &[]);
    assert!((3..=8).all(|n| partners.contains(&id(n))));

    let mut w = World::started(20);
    for n in 21..=60 {
        w.d.connection_partners(&w.member_table, &[]);
        w.d.take_new_partners();
        join(&mut w, n);
        // The number of connections grows at these sizes.
        if ![21, 55].contains(&n) {
            assert_eq!(
                w.d.take_new_partners(),
                w.d.connection_partners(&w.member_table, &[]).contains(&id(n))
            );
        }
    }
}

#[test]
fn d21_the_next_member_on_the_ring_gets_its_connection_immediately() {
    let mut w = World::started(1);
    for n in (2..=60).rev() {
        join(&mut w, n);
        assert_eq!(w.member_table.next_on_ring(), Some(id(n)));
        assert!(
            w.d.take_new_partners() && w.d.connection_partners(&w.member_table, &[]).contains(&id(n)),
            "{n}"
        );
    }
}

#[test]
fn d21_late_evidence_needs_two_witnesses_of_one_incarnation() {
    let mut w = joined(100);
    let mut record = |accuser, incarnation| {
        let (incarnation, accusers) = (Incarnation(incarnation), vec![accuser]);
        let statement = Statement { id: id(NEW), incarnation, liveness: Liveness::Suspect, accusers };
        w.d.record_witnesses(w.now.mono, &statement).map(|exit| (exit.liveness, exit.accusers.len()))
    };
    let too_few = [(Accuser::witness(id(1)), 0), (Accuser::refused(id(2)), 0), (Accuser::witness(id(3)), 1)];
    for (accuser, incarnation) in too_few.into_iter().cycle().take(6) {
        assert_eq!(record(accuser, incarnation), None);
    }
    assert_eq!(record(Accuser::witness(id(2)), 0), Some((Liveness::Dead, 2)));
}
