//! A member that no peer answers (`D14`).

use super::*;

/// A warmed-up member whose peers have just become unreachable.
fn isolated(members: u64, change: impl FnOnce(&mut Config)) -> World {
    let mut w = World::new(members, change);
    w.start();
    w.run(MS(5_000));
    w.down = (2..=members).map(id).collect();
    w.d.probe_if_live(w.now.mono, id(2), &w.member_table);
    w.log.clear();
    w
}

fn is_local_death(action: &DetectorAction) -> bool {
    matches!(action, DetectorAction::DeclareIsolated { .. })
}

fn is_gossiped(action: &DetectorAction) -> bool {
    matches!(action, DetectorAction::Accuse { .. } | DetectorAction::Declare { .. })
}

#[test]
fn d14_peers_die_locally_one_probe_after_the_patience() {
    for patience in [1_000, 4_000, 5_000, 45_000].map(MS) {
        let mut w = isolated(3, |config| config.detector.patience = patience);
        assert_eq!(w.run_until(is_local_death), patience + MS(500));
        w.run(MS(1_000));
        assert_eq!(w.member_table.live_count(), 1);
        assert_eq!(w.logged(0, is_gossiped), [], "the last peer has no relay, but is no suspect");
    }
}

#[test]
fn d14_a_large_cluster_dies_at_a_bounded_rate() {
    for (members, seconds) in [(20, 7), (100, 10), (1_000, 40)] {
        let mut w = isolated(members, |_| {});
        for _ in 0..seconds {
            assert_eq!(w.logged(0, is_gossiped), []);
            w.log.clear();
            w.run(MS(1_000));
            let sent = w.logged(0, |a| matches!(a, DetectorAction::Send { .. })).len();
            assert!(sent < 1_200, "{sent} messages in a second");
        }
        assert_eq!(w.member_table.live_count(), 1, "of {members}");
    }
}

#[test]
fn d14_a_reachable_peer_of_a_large_cluster_is_found_and_never_dies() {
    for companion in [17, 400, 999].map(id) {
        let mut w = isolated(1_000, |_| {});
        w.down.remove(&companion);
        w.run(MS(40_000));
        assert_eq!(w.logged(0, |a| *a == DetectorAction::DeclareIsolated { id: companion }), []);
        assert!(w.d.answered_at + MS(10_000) > w.now.mono);
    }
}

#[test]
fn d14_a_member_that_is_short_of_cpu_waits_longer() {
    let mut w = isolated(101, |_| {});
    (0..20).for_each(|_| w.d.lag.record(MS(500), 101));
    assert!(w.d.isolated_at(w.now.mono, w.now.mono) >= w.now.mono + MS(18_000));
}

#[test]
fn d14_a_pause_during_a_probe_kills_no_peer() {
    let mut w = isolated(3, |_| {});
    w.run(MS(450));
    w.stall(MS(30_000));
    w.down.clear();
    w.run(MS(5_000));
    assert_eq!(w.logged(0, is_local_death), []);
}

#[test]
fn d14_a_member_that_cannot_send_buries_its_peers_at_most_once_a_minute() {
    let mut w = isolated(3, |_| {});
    for _ in 0..9 {
        w.run(MS(7_000));
        w.beat_with(2, 0, true, false);
    }
    assert_eq!(w.logged(0, is_local_death).len(), 2);
    w.run(MS(15_000));
    assert_eq!(w.member_table.live_count(), 1);
}

#[test]
fn d14_the_heal_of_a_short_outage_is_noticed_within_a_second() {
    for outage in (7_000..20_000).step_by(700).map(MS) {
        let mut w = isolated(3, |_| {});
        w.run(outage);
        assert_eq!(w.member_table.live_count(), 1);
        w.down.clear();
        w.run(MS(1_010));
        assert_eq!(w.member_table.live_count(), 3, "after {outage:?}");
    }
}

/// A host sends only one ICMP error a second, so the exits of its many processes are witnessed one by one.
#[test]
fn d14_a_survivor_keeps_the_evidence_of_exits() {
    for lost_hosts in [0, 1] {
        let mut w = isolated(12, |_| {});
        let exited = (2..=12 - lost_hosts).map(id);
        for peer in exited.clone() {
            let accusers = vec![Accuser::witness(id(1))];
            w.receive_statement(&Statement {
                id: peer,
                incarnation: Incarnation(0),
                liveness: Liveness::Suspect,
                accusers,
            });
            w.run(MS(1_000));
        }
        w.run(MS(15_000));
        assert_eq!(w.member_table.live_count(), 1);
        assert!(exited.clone().all(|peer| w.d.is_exit_witnessed(peer)), "with {lost_hosts} lost hosts");
    }
}
