//! Heartbeats (`D1` to `D4`, `D15`), contacts and phi.

use super::*;
use crate::membership::detector::edges::initiates_edge;

#[test]
fn d1_start_chooses_partners_and_sends_first_beats_immediately() {
    let w = World::started(100);
    assert_eq!(w.partners().len(), 2);
    for p in w.partners() {
        assert_eq!(w.beats_to(0, p), vec![(w.now.mono, w.beats_to(0, p)[0].1)]);
    }
}

#[test]
fn d1_small_cluster_is_fully_connected() {
    for (a, b) in (1..=9).flat_map(|a| (1..=9).map(move |b| (a, b))).filter(|(a, b)| a != b) {
        assert_ne!(initiates_edge(id(a), id(b)), initiates_edge(id(b), id(a)), "{a} {b}");
    }
    assert!(initiates_edge(id(1), id(3)) && initiates_edge(id(2), id(1)) && !initiates_edge(id(1), id(2)));
    let mut w = World::started(8);
    assert_eq!(w.partners(), BTreeSet::from([id(3), id(5), id(7)]));
    // A ninth member exceeds `observe_all_up_to`, so only the configured number of partners remains.
    w.join(9);
    assert_eq!(w.partners().len(), 2);
    // When the ninth member dies, every pair is an edge again.
    w.set(id(9), Liveness::Dead);
    assert_eq!(w.partners(), BTreeSet::from([id(3), id(5), id(7)]));
    assert!(w.d.contact_target(&w.member_table, &mut w.rng).is_some());
}

#[test]
fn d1_partner_is_replaced_when_it_dies_leaves_or_restarts() {
    for how in 0..3 {
        let mut w = World::started(50);
        let lost = w.partners().pop_first().unwrap();
        let from = w.log.len();
        match how {
            0 => w.set(lost, Liveness::Dead),
            1 => w.set(lost, Liveness::Left),
            _ => w.restart(lost.0, 1_000),
        }
        assert_eq!(w.partners().len(), 2);
        assert!(!w.partners().contains(&lost));
        let firsts = w.logged(from, |a| matches!(a, DetectorAction::Beat { once: false, .. }));
        assert_eq!(firsts.len(), 1, "{how}: the new partner's first beat");
    }
}

#[test]
fn d1_partners_are_chosen_again_when_the_cluster_doubles() {
    let mut w = World::started(20);
    let before = w.partners();
    (21..40).for_each(|n| w.join(n));
    assert_eq!(w.partners(), before);
    let from = w.log.len();
    w.join(40);
    let firsts = w.logged(from, |a| matches!(a, DetectorAction::Beat { once: false, .. })).len();
    assert_eq!(w.partners().len(), 2);
    assert_eq!(firsts, w.partners().difference(&before).count());
    assert_ne!(w.partners(), before);
    let then = w.partners();
    w.join(41);
    assert_eq!(w.partners(), then);
}

#[test]
fn d1_partner_is_replaced_after_two_consecutive_relayed_responses() {
    let mut w = World::started(50);
    w.run(MS(5_000));
    let victim = w.partners().pop_first().unwrap();
    w.cut.insert(victim);
    w.run_until(|a| is_via(a, victim));
    w.run(MS(20));
    assert!(w.partners().contains(&victim), "once is not enough");
    // A direct response resets the count.
    w.cut.remove(&victim);
    w.run(MS(4_000));
    w.cut.insert(victim);
    w.run_until(|a| is_via(a, victim));
    w.run(MS(20));
    assert!(w.partners().contains(&victim), "not twice running");
    w.run_until(|a| is_via(a, victim));
    w.run(MS(20));
    assert!(!w.partners().contains(&victim));
    assert_eq!(w.partners().len(), 2);
    assert_eq!(w.d.metrics.accusations, 0);
}

#[test]
fn d1_observe_adds_a_permanent_edge_that_survives_a_restart() {
    let mut w = World::started(50);
    let other = (2..50).map(id).find(|p| !w.partners().contains(p)).unwrap();
    w.d.observe(w.now, other, &w.member_table).unwrap();
    w.drain();
    assert_eq!(w.partners().len(), 3);
    (51..=120).for_each(|n| w.join(n));
    assert!(w.partners().contains(&other), "a new choice keeps it");
    w.set(other, Liveness::Dead);
    assert!(!w.partners().contains(&other));
    w.restart(other.0, 2_000);
    assert!(w.partners().contains(&id(2_000)));
    w.d.unobserve(id(2_000));
    assert_eq!(w.partners().len(), 2);
    for n in 0..OBSERVED_MAX as u64 {
        w.d.observe(w.now, id(3 + n), &w.member_table).unwrap();
    }
    assert_eq!(w.d.observe(w.now, id(110), &w.member_table), Err(TooManyObserved));
    assert_eq!(w.d.observe(w.now, id(3), &w.member_table), Ok(()));
}

#[test]
fn d2_beats_rotate_among_partners_with_two_percent_jitter() {
    let mut w = World::started(100);
    w.run(MS(100_000));
    let beats = w.logged(0, |a| matches!(a, DetectorAction::Beat { once: false, .. }));
    let beats = &beats[2..];
    for pair in beats.windows(2) {
        let gap = pair[1].0 - pair[0].0;
        assert!(gap >= MS(980) && gap <= MS(1_020), "{gap:?}");
        assert_ne!(pair[0].1, pair[1].1);
    }
    let gaps: BTreeSet<Duration> = beats.windows(2).map(|p| p[1].0 - p[0].0).collect();
    assert!(gaps.len() > 50, "jitter");
    for p in w.partners() {
        let seqs: Vec<u32> = w.beats_to(0, p)[2..].iter().map(|b| b.1).collect();
        assert!(seqs.windows(2).all(|s| s[1] == s[0] + 1), "numbered per edge");
    }
}

#[test]
fn d2_extra_edges_share_the_wakeups_of_the_partners() {
    for observed in [0, 4] {
        let mut w = World::started(8);
        for n in 0..observed {
            w.d.observe(w.now, id(2 + 2 * n), &w.member_table).unwrap();
        }
        w.run(MS(5_000));
        let from = w.log.len();
        w.run(MS(100_000));
        let beats = w.logged(from, |a| matches!(a, DetectorAction::Beat { once: false, .. }));
        let moments: BTreeSet<Mono> = beats.iter().map(|b| b.0).collect();
        assert!((97..=103).contains(&moments.len()), "{observed}: {}", moments.len());
        assert_eq!(w.partners().len(), 3 + observed as usize);
        for p in w.partners() {
            let beats = w.beats_to(from, p);
            let gaps = beats.windows(2).map(|b| (b[1].0 - b[0].0, b[1].1 - b[0].1));
            assert!(gaps.clone().all(|(gap, step)| gap >= MS(1_960) && gap <= MS(2_040) && step == 1));
            assert!(gaps.count() > 45);
        }
    }
}

#[test]
fn d3_interval_shortened_by_regrouping_is_not_sampled() {
    let mut w = World::started(8);
    for round in 0..60u64 {
        w.run(MS(7_000 + 171 * (round % 11)));
        let peer = id([3, 5, 7][round as usize % 3]);
        w.set(peer, if round % 6 < 3 { Liveness::Dead } else { Liveness::Alive });
    }
    let mut samples = 0;
    for peer in [3, 5, 7] {
        for pair in w.beats_to(0, id(peer)).windows(2) {
            let (gap, step) = (pair[1].0 - pair[0].0, pair[1].1.wrapping_sub(pair[0].1));
            assert!(step != 1 || gap >= MS(1_800), "{peer}: {gap:?}");
            samples += usize::from(step == 1);
        }
    }
    assert!(samples > 10, "{samples}");
}

#[test]
fn d2_heartbeat_interval_stays_bounded_when_edges_change() {
    let mut w = World::new(40, |c| c.detector.partners = 4);
    w.start();
    let mut last: BTreeMap<MemberId, Mono> = BTreeMap::new();
    let mut seen = 0;
    for round in 0..200u64 {
        w.run(MS(137));
        let lost = w.partners().into_iter().nth((round % 4) as usize).unwrap();
        if round % 3 == 0 && w.member_table.live_count() > 20 {
            w.set(lost, Liveness::Dead);
        }
        for (at, action) in w.log[seen..].iter().cloned() {
            if let DetectorAction::Beat { to, once: false, .. } = action
                && let Some(before) = last.insert(to, at)
            {
                assert!(at - before <= MS(2_420), "{to:?} waited {:?}", at - before);
            }
        }
        seen = w.log.len();
    }
}

#[test]
fn d2_unacknowledged_first_beat_starts_a_probe() {
    let mut w = World::new(50, |_| {});
    w.down = (2..=50).map(id).collect();
    w.start();
    w.run(MS(499));
    let pings =
        |w: &World| w.logged(0, |a| matches!(a, DetectorAction::Send { message: Message::Ping { .. }, .. }));
    assert!(pings(&w).is_empty());
    w.run(MS(1));
    assert_eq!(pings(&w).len(), 2);
}

#[test]
fn d2_unacknowledged_contact_starts_a_probe_only_of_a_live_member() {
    let mut w = World::started(50);
    w.run(MS(3_000));
    let other = (2..50).map(id).find(|p| !w.partners().contains(p)).unwrap();
    for confirm in [false, true] {
        for answers in [true, false] {
            for is_live in [true, false] {
                w.down.clear();
                if !answers {
                    w.down.insert(other);
                }
                w.set(other, if is_live { Liveness::Alive } else { Liveness::Dead });
                let from = w.log.len();
                if confirm {
                    w.d.confirm(w.now, other)
                } else {
                    w.d.contact(w.now, other)
                }
                w.drain();
                w.run(MS(520));
                let probed = !w.logged(from, |a| is_ping(a, other)).is_empty();
                assert_eq!(
                    probed,
                    is_live && !answers,
                    "confirm {confirm} answers {answers} living {is_live}"
                );
                w.down.clear();
                w.run(MS(3_000));
            }
        }
    }
}

#[test]
fn d3_only_regular_heartbeat_intervals_are_sampled() {
    let mut w = World::started(50);
    let x = (2..50).find(|&p| !w.partners().contains(&id(p))).unwrap();
    let samples = |w: &World| w.d.edges.incoming_arrivals(id(x)).unwrap().samples();
    assert!(w.beat(x, 10));
    assert_eq!(samples(&w), 2, "two prior samples; the first beat is none");
    w.run(MS(2_000));
    w.beat(x, 11);
    assert_eq!(samples(&w), 3);
    w.beat(x, 11);
    w.beat(x, 5);
    assert_eq!(samples(&w), 3, "duplicate, older");
    w.run(MS(2_000));
    w.beat_with(x, 12, true, false);
    assert_eq!(samples(&w), 3, "a contact");
    w.beat(x, 12 + 512);
    assert_eq!(samples(&w), 3, "the edge says that its pace changed");
    for seq in 525..700 {
        w.run(MS(2_000));
        w.beat(x, seq);
    }
    assert_eq!(samples(&w), 64, "window");
    let limit = w.d.edges.incoming_arrivals(id(x)).unwrap().limit;
    // The mean is 2 s and the deviation at its minimum, so the limit is 2 s + 5.612 x 0.1 s.
    assert!(limit >= MS(2_560) && limit <= MS(2_563), "{limit:?}");
    // A heartbeat that is two seconds late has triggered a probe, so its interval is not sampled.
    w.run(MS(4_000));
    w.beat(x, 700);
    assert_eq!(w.d.edges.incoming_arrivals(id(x)).unwrap().limit, limit);
    // After this member pauses, queued heartbeats arrive in a burst. Neither the pause nor the burst is
    // sampled.
    w.stall(MS(8_000));
    for seq in 702..706 {
        w.beat(x, seq);
    }
    assert_eq!(w.d.edges.incoming_arrivals(id(x)).unwrap().limit, limit);
}

#[test]
fn d3_interval_with_one_lost_beat_is_sampled_at_half_its_length() {
    let mut w = World::new(50, |c| c.detector.model = crate::algorithms::phi::Model::Exponential);
    w.start();
    let x = (2..50).find(|&p| !w.partners().contains(&id(p))).unwrap();
    w.beat(x, 10);
    w.run(MS(4_000));
    w.beat(x, 12);
    let arrivals = w.d.edges.incoming_arrivals(id(x)).unwrap();
    assert_eq!(arrivals.samples(), 3);
    let expected = 2_000.0 * 8.0 * core::f64::consts::LN_10;
    assert!((arrivals.limit.as_secs_f64() * 1e3 - expected).abs() < 1.0, "{:?}", arrivals.limit);
}

#[test]
fn d3_recreated_edge_starts_above_its_old_sequence_numbers() {
    let mut w = World::started(10);
    w.run(MS(60_000));
    let p = w.partners().pop_first().unwrap();
    let last = w.beats_to(0, p).last().unwrap().1;
    let from = w.log.len();
    w.set(p, Liveness::Dead);
    w.refute(p.0, 1);
    while !w.partners().contains(&p) {
        let other = w.partners().pop_first().unwrap();
        w.set(other, Liveness::Dead);
        let back = w.member_table.status(other).unwrap().0.0 + 1;
        w.refute(other.0, back);
    }
    let first = w.beats_to(from, p)[0].1;
    let step = first.wrapping_sub(last) & 0x7fff_ffff;
    assert!(step > 256 && step < 1 << 30, "{step}");
}

#[test]
fn d3_monitoring_stops_when_the_peer_dies_or_drops_the_edge() {
    let mut w = World::started(50);
    let x = (2..50).find(|&p| !w.partners().contains(&id(p))).unwrap();
    w.beat(x, 1);
    w.set(id(x), Liveness::Dead);
    assert!(!w.beat(x, 2), "no record of the dead");
    w.refute(x, 1);
    assert!(w.beat(x, 3));
    w.watched = false;
    w.run(MS(4_000));
    assert!(w.d.edges.incoming_arrivals(id(x)).is_none());
    let from = w.log.len();
    w.run(MS(10_000));
    assert!(w.logged(from, |a| is_ping(a, id(x))).is_empty());
}

#[test]
fn d3_at_most_64_incoming_edges_are_monitored() {
    let mut w = World::started(100);
    let kept = (2..=100).filter(|&n| w.beat(n, 1)).count();
    assert_eq!(kept, MONITORED_PEERS_MAX);
    let gone = (2..=100).find(|&n| w.beat(n, 2)).unwrap();
    w.set(id(gone), Liveness::Left);
    assert!(w.beat(100, 2));
}

#[test]
fn d3_ping_ack_reports_whether_the_prober_is_a_partner() {
    let mut w = World::started(50);
    let partner = w.partners().pop_first().unwrap();
    let other = (2..50).map(id).find(|p| !w.partners().contains(p)).unwrap();
    w.beat(other.0, 1);
    for (prober, expected) in [(partner, true), (other, false)] {
        for origin in [None, Some(prober)] {
            let from = if origin.is_some() { id(50) } else { prober };
            w.log.clear();
            w.d.handle_ping(w.now, from, 9, origin, &w.member_table);
            w.drain();
            let flags = AckFlags { watched: expected, ..AckFlags::default() };
            let ack = Message::Ack { seq: 9, flags, origin };
            assert_eq!(w.log, vec![(w.now.mono, DetectorAction::Send { to: from, message: ack })]);
        }
    }
}

#[test]
fn d4_overdue_heartbeat_starts_a_probe_and_a_response_resets_the_timer() {
    let mut w = World::started(50);
    let x = (2..50).find(|&p| !w.partners().contains(&id(p))).unwrap();
    w.beat(x, 1);
    let limit = w.d.edges.incoming_arrivals(id(x)).unwrap().limit;
    assert!(limit > MS(3_100) && limit < MS(3_130), "two prior samples of deviation .1 h: {limit:?}");
    let took = w.run_until(|a| is_ping(a, id(x)));
    assert!(took >= limit && took <= limit + MS(2));
    // The member responds, so the next probe starts one silence limit later.
    let took = w.run_until(|a| is_ping(a, id(x)));
    assert!(took >= limit && took <= limit + MS(5), "{took:?}");
}

#[test]
fn d15_total_silence_triggers_contacts_and_then_the_deaf_flag() {
    let mut w = World::started(50);
    w.run(MS(10_000));
    w.down = (2..=50).map(id).collect();
    let from = w.log.len();
    let deaf_at = w.run_until(|a| matches!(a, DetectorAction::Beat { deaf: true, .. }));
    // The flag is set 2 x (heartbeat interval + probe time) after the last datagram, which is under a second
    // old.
    assert!(deaf_at >= MS(4_000) && deaf_at <= MS(6_100), "{deaf_at:?}");
    let first = w.contacts(from)[0].0;
    let heard = w.d.last_received_at;
    assert!(first - heard >= MS(4_000) && first - heard <= MS(4_001), "{:?}", first - heard);
    w.down.clear();
    w.run(MS(3_000));
    let from = w.log.len();
    w.run(MS(10_000));
    assert!(w.logged(from, |a| matches!(a, DetectorAction::Beat { deaf: true, .. })).is_empty());
}

#[test]
fn d15_deaf_flag_starts_a_probe_that_deaf_beats_do_not_cancel() {
    let mut w = World::started(50);
    let x = (2..50).find(|&p| !w.partners().contains(&id(p))).unwrap();
    w.down.insert(id(x));
    w.beat_with(x, 1, false, true);
    assert!(!w.logged(0, |a| is_ping(a, id(x))).is_empty());
    w.run(MS(100));
    w.beat_with(x, 2, false, true);
    w.run(MS(500));
    assert!(!w.logged(0, |a| is_accuse(a, id(x))).is_empty());
    // The `deaf` flag of an unmonitored member is ignored.
    let y = (2..50).find(|&p| p != x && !w.partners().contains(&id(p))).unwrap();
    w.beat_with(y, 1 << 31, true, true);
    assert!(w.logged(0, |a| is_ping(a, id(y))).is_empty());
}

#[test]
fn j4_contacts_are_periodic_and_include_a_share_of_dead_members() {
    let mut w = World::started(20);
    w.run(MS(500_000));
    let due: Vec<Mono> =
        w.logged(0, |a| *a == DetectorAction::ContactDue).iter().map(|(at, _)| *at).collect();
    for pair in due.windows(2) {
        let gap = pair[1] - pair[0];
        assert!(gap >= MS(4_000) && gap <= MS(6_000), "{gap:?}");
    }
    assert!((95..=105).contains(&due.len()), "{}", due.len());
    let beats = w.logged(0, |a| matches!(a, DetectorAction::Beat { once: false, .. }));
    let with_beats = due.iter().filter(|at| beats.iter().any(|(beat, _)| beat == *at)).count();
    assert!(
        with_beats >= due.len() - 1,
        "only {with_beats} of {} contact periods ended with a heartbeat",
        due.len()
    );
    let mut hits = 0;
    (2..=6).for_each(|n| w.set(id(n), Liveness::Dead));
    for _ in 0..2_000 {
        let target = w.d.contact_target(&w.member_table, &mut w.rng).unwrap();
        hits += usize::from(!w.member_table.is_live(target));
    }
    // 5 of 20 known members are dead, so every fourth contact goes to a dead one.
    assert!((499..=501).contains(&hits), "{hits}");
    (7..=20).for_each(|n| w.set(id(n), Liveness::Dead));
    for _ in 0..20 {
        assert!(w.d.contact_target(&w.member_table, &mut w.rng).is_some_and(|t| !w.member_table.is_live(t)));
    }
}

#[test]
fn j4_small_cluster_contacts_a_member_that_never_sent_a_heartbeat() {
    let mut w = World::started(5);
    assert_eq!(w.partners(), BTreeSet::from([id(3), id(5)]));
    w.beat(4, 1);
    assert_eq!(w.d.contact_target(&w.member_table, &mut w.rng), Some(id(2)));
    w.beat(2, 1);
    assert_eq!(w.d.contact_target(&w.member_table, &mut w.rng), None);
}

#[test]
fn j4_revival_triggers_one_contact_to_a_dead_member_within_a_second() {
    let mut w = World::started(20);
    w.run(MS(10_000));
    (2..=4).for_each(|n| {
        w.down.insert(id(n));
        w.set(id(n), Liveness::Dead);
    });
    let dead_contacts = |w: &World, from: usize| {
        w.contacts(from).iter().filter(|(_, to, _)| !w.member_table.is_live(*to)).count()
    };
    w.set(id(2), Liveness::Alive);
    let from = w.log.len();
    (0..3).for_each(|_| w.d.handle_revival(w.now, &mut w.rng));
    w.run(MS(490));
    assert_eq!(dead_contacts(&w, from), 0, "most come back by statements meanwhile");
    w.run(MS(520));
    assert_eq!(dead_contacts(&w, from), 1);
    // Without dead members, a revival triggers no contact.
    (3..=4).for_each(|n| w.set(id(n), Liveness::Alive));
    w.d.handle_revival(w.now, &mut w.rng);
    let from = w.log.len();
    w.run(MS(1_000));
    assert_eq!(dead_contacts(&w, from), 0);
}

#[test]
fn scheduled_contacts_are_sent_on_time_and_overflow_drops_the_oldest() {
    let mut w = World::started(100);
    w.run(MS(1));
    let from = w.log.len();
    for n in 0..70 {
        w.d.contact_at(w.now.mono + MS(1_200), id(n + 20));
    }
    w.run(MS(1_199));
    assert!(w.contacts(from).is_empty());
    w.run(MS(1));
    let to: Vec<u64> = w.contacts(from).iter().map(|c| c.1.0).collect();
    assert_eq!(to, (26..90).collect::<Vec<u64>>());
}

#[test]
fn phi_depends_on_liveness_and_monitoring() {
    let mut w = World::started(50);
    w.run(MS(30_000));
    let partner = w.partners().pop_first().unwrap();
    let other = (2..50).map(id).find(|p| !w.partners().contains(p)).unwrap();
    assert_eq!(w.d.phi(w.now, id(1), &w.member_table), Some(0.0));
    assert_eq!(w.d.phi(w.now, id(99), &w.member_table), None);
    assert_eq!(w.d.phi(w.now, other, &w.member_table), None);
    assert!(w.d.phi(w.now, partner, &w.member_table).unwrap() < 8.0);
    w.down.insert(partner);
    w.run(MS(2_900));
    assert!(w.d.phi(w.now, partner, &w.member_table).unwrap() > 8.0);
    w.suspect(other.0, 0, &[7, 9]);
    assert_eq!(w.d.phi(w.now, other, &w.member_table), Some(9.0));
    w.set(other, Liveness::Dead);
    assert_eq!(w.d.phi(w.now, other, &w.member_table), Some(f64::INFINITY));
    w.set(other, Liveness::Left);
    assert_eq!(w.d.phi(w.now, other, &w.member_table), None);
}

#[test]
fn ack_matches_only_its_own_request_and_only_once() {
    let mut w = World::new(50, |_| {});
    w.down = (2..=50).map(id).collect();
    w.start();
    let partner = w.partners().pop_first().unwrap();
    let (at, seq) = w.beats_to(0, partner)[0];
    w.run(MS(3));
    w.d.contact(w.now, partner);
    w.drain();
    let (once_at, _, once_seq) = w.contacts(0)[0];
    w.run(MS(4));
    assert_ne!(seq, once_seq);
    assert_eq!(w.ack(partner.0, seq, false, true), AckMatch::None, "a PING was not sent");
    assert_eq!(w.ack(49, seq, true, true), AckMatch::None, "somebody else's");
    assert_eq!(w.ack(partner.0, seq, true, true), AckMatch::Beat { once: false, at });
    assert_eq!(w.ack(partner.0, seq, true, true), AckMatch::None, "twice");
    assert_eq!(w.ack(partner.0, once_seq, false, true), AckMatch::None, "it was a BEAT");
    assert_eq!(w.ack(partner.0, once_seq, true, true), AckMatch::Beat { once: true, at: once_at });
    assert_eq!(w.ack(partner.0, once_seq, true, true), AckMatch::None);
    assert_eq!(w.d.rtt_max_recent(), MS(7));
}

#[test]
fn probe_time_follows_the_rtt_and_the_recent_maximum_expires() {
    let mut w = World::new(50, |c| {
        c.rtt_initial = MS(180);
        c.detector.beat_period = Duration::from_secs(1);
    });
    assert_eq!(w.d.probe_time(id(2)), MS(900), "rtt_initial");
    assert_eq!(w.d.rtt_max_recent(), MS(180));
    w.start();
    w.run(MS(20_000));
    assert_eq!(w.d.rtt_max_recent(), RTT);
    assert_eq!(w.d.probe_time(id(2)), MS(500), "2 srtt + 4 rttvar, at least 100 ms");
    let partner = w.partners().pop_first().unwrap();
    let mut later = w.now;
    later.mono = later.mono + MS(80);
    w.d.edges.add_rtt_sample(partner, MS(1_000));
    assert_eq!(w.d.probe_time(partner), MS(1_250), "each round takes at most 250 ms");
    assert_eq!(w.d.probe_time(id(1_000)), MS(1_250), "the largest of any edge stands in");
    w.d.rtt_max.add(later.mono, MS(80));
    assert_eq!(w.d.rtt_max_recent(), MS(80));
    w.run(MS(31_000));
    assert_eq!(w.d.rtt_max_recent(), RTT);
}

#[test]
fn beats_after_a_pause_keep_their_spacing_and_skip_one_sample() {
    let mut w = World::started(50);
    w.run(MS(20_000));
    w.stall(MS(8_000));
    let from = w.log.len();
    w.run(MS(10_000));
    let beats = w.logged(from, |a| matches!(a, DetectorAction::Beat { once: false, .. }));
    assert!(beats.windows(2).all(|p| p[1].0 - p[0].0 >= MS(980)));
    for p in w.partners() {
        let before = w.beats_to(0, p).iter().rfind(|b| b.0 < beats[0].0).unwrap().1;
        assert_eq!(w.beats_to(from, p)[0].1, before + 512);
    }
}

#[test]
fn stop_halts_beats_and_contacts_but_pings_are_still_answered() {
    let mut w = World::started(50);
    w.run(MS(3_000));
    w.d.stop();
    let from = w.log.len();
    w.run(MS(30_000));
    assert!(w.log[from..].is_empty(), "{:?}", &w.log[from..]);
    w.d.handle_ping(w.now, id(4), 1, None, &w.member_table);
    w.drain();
    assert_eq!(w.log[from..].len(), 1);
    w.start();
    assert_eq!(w.partners().len(), 2);
}
