//! Probes, verdicts and relaying (`D5`, `D6`, `D14`).

use super::*;
use crate::membership::detector::probe::PROBES_MAX;

/// Returns a started world of `n` members, and a silent member that is being probed after a death report.
fn probing(n: u64, change: impl FnOnce(&mut Config)) -> (World, MemberId) {
    let mut w = World::new(n, change);
    w.start();
    w.run(MS(10_000));
    let target = (2..=n).map(id).find(|p| !w.partners().contains(p)).unwrap_or(id(2));
    w.down.insert(target);
    w.log.clear();
    w.report_dead(target.0, 0, n);
    (w, target)
}

#[test]
fn d5_probe_has_five_rounds_with_three_new_relays_from_the_second() {
    let (mut w, x) = probing(100, |_| {});
    w.run(MS(499));
    let began = w.log[0].0;
    let pings: Vec<Duration> = w.logged(0, |a| is_ping(a, x)).iter().map(|(at, _)| *at - began).collect();
    assert_eq!(pings, [0, 100, 200, 300, 400].map(MS));
    let vias = w.logged(0, |a| is_via(a, x));
    let relays: BTreeSet<MemberId> = vias
        .iter()
        .filter_map(|(_, a)| if let DetectorAction::Send { to, .. } = a { Some(*to) } else { None })
        .collect();
    assert_eq!((vias.len(), relays.len()), (12, 12), "fresh ones each round");
    assert!(vias.iter().all(|(at, _)| *at - began >= MS(100)));
    assert!(!relays.contains(&x) && !relays.contains(&id(1)));
    assert!(w.logged(0, |a| is_accuse(a, x)).is_empty());
    w.run(MS(1));
    assert_eq!(w.logged(0, |a| is_accuse(a, x)).len(), 1);
}

#[test]
fn d5_probe_stops_on_an_ack_a_beat_or_a_newer_incarnation() {
    for how in 0..4 {
        let (mut w, x) = probing(100, |_| {});
        w.run(MS(150));
        match how {
            0 => {
                w.down.clear();
            }
            1 => {
                w.down.clear();
                w.cut.insert(x);
            }
            2 => {
                w.beat(x.0, 1);
            }
            _ => w.refute(x.0, 1),
        }
        // Stay below the silence limit, which the heartbeat has just restarted.
        w.run(MS(2_500));
        assert_eq!(w.d.metrics.accusations, 0, "{how}");
        assert!(!w.d.probes.contains(x));
    }
}

#[test]
fn d5_probe_of_a_suspect_carries_the_statement_and_ignores_beats() {
    let mut w = World::started(100);
    w.run(MS(10_000));
    let x = (2..=100).find(|&p| !w.partners().contains(&id(p))).unwrap();
    w.down.insert(id(x));
    w.beat(x, 1);
    w.log.clear();
    assert_eq!(w.suspect(x, 0, &[7]), SuspicionOutcome::New);
    w.run(MS(50));
    w.beat(x, 2);
    w.run(MS(460));
    assert_eq!(w.logged(0, |a| is_accuse(a, id(x))).len(), 1);
    let sent: Vec<&DetectorAction> =
        w.log.iter().map(|(_, a)| a).filter(|a| is_ping(a, id(x)) || is_statements(a, id(x))).collect();
    for pair in sent[..10].chunks(2) {
        let DetectorAction::Send { message: Message::Claims(statements), .. } = pair[0] else {
            panic!("{pair:?}")
        };
        assert_eq!((statements[0].id, statements[0].liveness), (id(x), Liveness::Suspect));
        assert_eq!(statements[0].accusers[0].id, id(7));
        assert!(is_ping(pair[1], id(x)));
    }
    assert_eq!(w.d.statement_of(id(x)).unwrap().accusers.len(), 2, "I am the second accuser");
}

#[test]
fn d6a_target_that_left_is_not_suspected() {
    let (mut w, x) = probing(100, |_| {});
    w.run(MS(450));
    w.set(x, Liveness::Left);
    w.run(MS(5_000));
    assert_eq!(w.d.metrics.accusations, 0);
    assert!(!w.d.probes.contains(x));
}

#[test]
fn d6b_isolated_member_backs_off_and_suspects_no_peer() {
    let (mut w, x) = probing(100, |config| config.detector.patience = MS(60_000));
    w.down = (2..=100).map(id).collect();
    let attempts = |w: &World| {
        let pings = w.logged(0, |a| is_ping(a, x));
        let starts: Vec<Mono> = pings.iter().map(|(at, _)| *at).step_by(5).collect();
        starts.windows(2).map(|p| (p[1] - p[0]).as_millis() as u64).collect::<Vec<u64>>()
    };
    w.run(MS(50_000));
    assert_eq!(attempts(&w)[..8], [1_500, 2_500, 3_500, 4_500, 5_500, 6_500, 7_500, 8_500]);
    assert_eq!(w.d.metrics.accusations, 0);
    assert!(w.member_table.is_alive(x));
    // D14: after the patience, the target is marked as dead locally, until any datagram arrives.
    w.run(MS(30_000));
    assert!(!w.logged(0, |a| *a == DetectorAction::DeclareIsolated { id: x }).is_empty());
    assert!(w.logged(0, |a| matches!(a, DetectorAction::Declare { .. })).is_empty());
    assert_eq!(w.member_table.liveness(x), Some(Liveness::Dead));
    let alone = w.logged(0, |a| matches!(a, DetectorAction::DeclareIsolated { .. })).len();
    w.d.handle_sender_alive(w.now, id(50));
    w.drain();
    assert!(w.member_table.is_alive(x));
    assert_eq!(w.logged(0, |a| matches!(a, DetectorAction::UndoIsolated { .. })).len(), alone);
    w.d.handle_sender_alive(w.now, id(50));
    assert_eq!(w.d.poll_action(), None, "taken back once");
}

#[test]
fn d6c_probe_without_receipts_is_retried_three_times_with_longer_rounds() {
    let (mut w, x) = probing(100, |_| {});
    w.receipts_lost = true;
    let took = w.run_until(|a| is_accuse(a, x));
    let pings = w.logged(0, |a| is_ping(a, x));
    let starts: Vec<Mono> = pings.iter().map(|(at, _)| *at).step_by(5).collect();
    let gaps: Vec<u64> = starts.windows(2).map(|p| (p[1] - p[0]).as_millis() as u64).collect();
    // The only responses are heartbeat ACKs. An early attempt that sees none is followed by an extra delay.
    assert!(gaps.ends_with(&[500, 1_000, 1_500]), "{gaps:?} {took:?}");
    let last = pings[pings.len() - 1].0 - starts[starts.len() - 1];
    assert_eq!(last, MS(1_600), "the third repetition has rounds of four times the length");
}

#[test]
fn d6d_target_is_suspected_when_no_relay_exists() {
    let mut w = World::started(2);
    w.run(MS(10_000));
    w.down.insert(id(2));
    w.beat(2, 1);
    let took = w.run_until(|a| is_accuse(a, id(2)));
    assert!(took <= MS(3_630), "limit and one probe: {took:?}");
    // With two members, one accuser gives the short timeout, and no third member has to respond.
    let took = w.run_until(|a| *a == DetectorAction::Declare { id: id(2) });
    assert!(took >= MS(3_990) && took <= MS(4_010), "{took:?}");
}

#[test]
fn d7_accusation_carries_the_measured_phi() {
    let mut w = World::started(50);
    w.run(MS(60_000));
    let p = w.partners().pop_first().unwrap();
    w.down.insert(p);
    w.run_until(|a| is_accuse(a, p));
    let accused = w.logged(0, |a| is_accuse(a, p));
    let DetectorAction::Accuse { phi, .. } = accused[0].1 else { panic!() };
    assert!(phi > 8.0 && phi.is_finite(), "{phi}");
    assert_eq!(w.member_table.liveness(p), Some(Liveness::Suspect));
}

#[test]
fn relays_serve_known_members_only() {
    let mut w = World::started(20);
    w.log.clear();
    w.d.handle_ping_via(w.now, id(5), 77, id(9), &w.member_table);
    w.drain();
    let sent: Vec<DetectorAction> = w.log.iter().map(|(_, a)| a.clone()).collect();
    assert_eq!(
        sent,
        [
            DetectorAction::Send { to: id(5), message: Message::Receipt { seq: 77 } },
            DetectorAction::Send { to: id(9), message: Message::Ping { seq: 77, origin: Some(id(5)) } }
        ]
    );
    let flags = AckFlags { watched: true, ..AckFlags::default() };
    let matched = w.d.handle_ack(w.now, id(9), 77, &flags, Some(id(5)), &w.member_table);
    assert_eq!(matched, AckMatch::Relay);
    let passed = Message::Ack { seq: 77, flags, origin: None };
    assert_eq!(w.d.poll_action(), Some(DetectorAction::Send { to: id(5), message: passed }));
    w.log.clear();
    w.d.handle_ping_via(w.now, id(5), 78, id(900), &w.member_table);
    w.d.handle_ping_via(w.now, id(901), 79, id(9), &w.member_table);
    w.d.handle_ack(w.now, id(9), 77, &flags, Some(id(902)), &w.member_table);
    w.drain();
    assert_eq!(w.log.len(), 1, "a receipt for the known asker only: {:?}", w.log);
}

#[test]
fn relay_forwards_only_the_ack_of_the_intended_target() {
    // Member 7 has taken over the address of dead member 9, so it receives and answers PINGs meant for 9.
    let mut w = World::started(20);
    w.d.handle_ping_via(w.now, id(5), 77, id(9), &w.member_table);
    w.drain();
    w.log.clear();
    let flags = AckFlags::default();
    assert_eq!(w.d.handle_ack(w.now, id(7), 77, &flags, Some(id(5)), &w.member_table), AckMatch::None);
    w.drain();
    assert_eq!(w.log, [], "9 would count as alive for as long as 7 lives");
    assert_eq!(w.d.handle_ack(w.now, id(9), 77, &flags, Some(id(5)), &w.member_table), AckMatch::Relay);
    // A relay tracks at most `RELAYED_PINGS_MAX` PINGs.
    for seq in 0..2 * relayed::RELAYED_PINGS_MAX as u32 {
        w.d.handle_ping_via(w.now, id(5), seq, id(9), &w.member_table);
    }
    assert_eq!(w.d.relayed.len(), relayed::RELAYED_PINGS_MAX);
}

#[test]
fn receipts_count_only_from_relays_that_were_asked() {
    let (mut w, x) = probing(100, |_| {});
    w.down = (2..=100).map(id).collect();
    w.run(MS(150));
    let (to, seq) = w
        .logged(0, |a| is_via(a, x))
        .iter()
        .find_map(|(_, a)| match a {
            DetectorAction::Send { to, message: Message::PingVia { seq, .. } } => Some((*to, *seq)),
            _ => None,
        })
        .unwrap();
    let not_a_relay = (2..100).map(id).find(|p| *p != to).unwrap();
    w.d.handle_receipt(w.now, not_a_relay, seq);
    w.d.handle_receipt(w.now, to, seq ^ 1);
    w.run(MS(400));
    assert_eq!(w.d.metrics.isolated, 1);
    // In the next attempt, one valid receipt is enough to suspect the target.
    w.run(MS(1_100));
    let from = w.log.len();
    let took = w.run_until(|a| is_via(a, x));
    assert!(took < MS(200));
    let (to, seq) = w
        .logged(from, |a| is_via(a, x))
        .iter()
        .find_map(|(_, a)| match a {
            DetectorAction::Send { to, message: Message::PingVia { seq, .. } } => Some((*to, *seq)),
            _ => None,
        })
        .unwrap();
    w.d.handle_receipt(w.now, to, seq);
    w.run(MS(500));
    assert_eq!(w.d.metrics.accusations, 1);
}

#[test]
fn probes_beyond_1024_are_queued_and_overflow_drops_the_oldest() {
    let mut w = World::new(2_200, |_| {});
    w.start();
    w.run(MS(10));
    w.down = (3..=2_200).map(id).collect();
    for n in 3..=2_200 {
        w.report_dead(n, 0, 2);
    }
    assert_eq!(w.d.probes.counts(), (PROBES_MAX, PROBES_MAX));
    // Of 2,198 probes, 1,024 run. The other 1,174 overflow the queue, which drops the first 150.
    assert!(!w.d.probes.contains(id(3 + 1_024)) && w.d.probes.contains(id(3 + 1_024 + 150)));
    w.refute(3, 1);
    assert_eq!(w.d.probes.counts(), (PROBES_MAX, PROBES_MAX - 1));
    assert!(!w.logged(0, |a| is_ping(a, id(3 + 1_024 + 150))).is_empty(), "the next in order runs");
}
