//! Suspicion, its timeout and death reports (`D8` to `D12`).

use super::*;

fn quiet(n: u64) -> (World, u64) {
    let mut w = World::started(n);
    w.run(MS(10_000));
    let x = (2..=n).find(|&p| !w.partners().contains(&id(p))).unwrap();
    w.down.insert(id(x));
    w.log.clear();
    (w, x)
}

#[test]
fn d8_handle_suspicion_reports_new_suspicions_and_new_accusers() {
    let (mut w, x) = quiet(100);
    assert_eq!(w.suspect(x, 3, &[7]), SuspicionOutcome::New);
    assert_eq!(w.d.statement_of(id(x)).unwrap().incarnation, Incarnation(3));
    assert_eq!(w.suspect(x, 3, &[7]), SuspicionOutcome::Unchanged);
    assert_eq!(w.suspect(x, 2, &[8]), SuspicionOutcome::Unchanged);
    assert_eq!(w.suspect(x, 3, &[7, 8]), SuspicionOutcome::MoreAccusers);
    assert_eq!(w.suspect(x, 3, &[9]), SuspicionOutcome::Unchanged, "c are enough");
    let accusers: Vec<MemberId> = w.d.statement_of(id(x)).unwrap().accusers.iter().map(|a| a.id).collect();
    assert_eq!(accusers, [id(7), id(8)]);
    assert_eq!(w.suspect(x, 4, &[9]), SuspicionOutcome::New, "a newer incarnation is suspected anew");
    assert_eq!(w.d.suspicions().len(), 1);
    w.set(id(20), Liveness::Dead);
    let y = (21..100).find(|&p| !w.partners().contains(&id(p)) && p != x).unwrap();
    assert_eq!(w.suspect(y, 0, &[20]), SuspicionOutcome::Unchanged, "I hold its only accuser dead");
    assert_eq!(w.suspect(y, 0, &[20, 21]), SuspicionOutcome::New);
}

#[test]
fn d8_monitors_always_probe_a_suspect_and_others_with_probability_3_in_n() {
    let (mut w, x) = quiet(100);
    w.beat(x, 1);
    w.suspect(x, 0, &[7]);
    assert_eq!(w.logged(0, |a| is_ping(a, id(x))).len(), 1);
    let mut checks = 0;
    for seed in 0..2_000 {
        w.refute(x, 2 * seed + 1);
        w.d.edges.watched.remove(&id(x));
        w.log.clear();
        w.suspect(x, 2 * seed + 2, &[7]);
        checks += w.logged(0, |a| is_ping(a, id(x))).len();
    }
    assert!((30..95).contains(&checks), "3/100 of 2,000: {checks}");
}

#[test]
fn d8_own_accusation_starts_no_probe() {
    let (mut w, x) = quiet(100);
    w.beat(x, 1);
    w.suspect(x, 0, &[1]);
    assert!(w.logged(0, |a| is_ping(a, id(x))).is_empty());
}

#[test]
fn d9_timeout_doubles_without_a_second_accuser_or_dead_statement() {
    let declared = |w: &mut World, x: u64| w.run_until(|a| *a == DetectorAction::Declare { id: id(x) });
    let within = |took: Duration, ms: u64| assert!(took >= MS(ms - 5) && took <= MS(ms + 10), "{took:?}");
    let (mut w, x) = quiet(1_000);
    w.suspect(x, 0, &[7, 8]);
    within(declared(&mut w, x), 4_000);
    let (mut w, x) = quiet(1_000);
    w.suspect(x, 0, &[7]);
    within(declared(&mut w, x), 8_000);
    let (mut w, x) = quiet(1_000);
    w.suspect(x, 0, &[7]);
    w.run(MS(1_000));
    w.suspect(x, 0, &[8]);
    within(declared(&mut w, x), 3_000);
    let (mut w, x) = quiet(1_000);
    w.suspect(x, 0, &[7]);
    w.run(MS(1_000));
    assert_eq!(w.report_dead(x, 0, 9), DeathReportOutcome::Corroborated);
    within(declared(&mut w, x), 3_000);
    // The second accuser arrives after the short timeout has passed. All final pings are still sent.
    let (mut w, x) = quiet(1_000);
    w.suspect(x, 0, &[7]);
    w.run(MS(6_000));
    w.suspect(x, 0, &[8]);
    within(declared(&mut w, x), 500);
    let final_pings = w.logged(0, |a| is_statements(a, id(x))).len();
    assert_eq!(final_pings, 4);
}

#[test]
fn d9_statement_with_one_accuser_is_gossiped_again_at_half_the_timeout() {
    let reminders = |w: &World| w.logged(0, |a| matches!(a, DetectorAction::Remind { .. }));
    let (mut w, x) = quiet(1_000);
    let began = w.now.mono;
    w.suspect(x, 0, &[7]);
    w.run(MS(9_000));
    let sent = reminders(&w);
    assert_eq!(sent.len(), 1);
    assert_eq!(sent[0].0 - began, MS(4_000));
    // A second accuser or a dead statement cancels the reminder.
    let (mut w, x) = quiet(1_000);
    w.suspect(x, 0, &[7]);
    w.run(MS(3_000));
    w.suspect(x, 0, &[8]);
    w.run(MS(9_000));
    assert!(reminders(&w).is_empty());
    let (mut w, x) = quiet(1_000);
    w.suspect(x, 0, &[7]);
    w.run(MS(3_000));
    w.report_dead(x, 0, 9);
    w.run(MS(9_000));
    assert!(reminders(&w).is_empty());
}

#[test]
fn d9_suspicion_is_cancelled_by_a_newer_incarnation_but_not_by_an_ack() {
    let (mut w, x) = quiet(100);
    w.suspect(x, 0, &[7, 8]);
    w.down.clear();
    w.d.contact(w.now, id(x));
    w.drain();
    w.run(MS(1_000));
    assert!(w.d.statement_of(id(x)).is_some());
    w.refute(x, 1);
    assert!(w.d.statement_of(id(x)).is_none());
    w.run(MS(10_000));
    assert_eq!((w.d.metrics.deaths, w.d.metrics.refutations), (0, 1));
    // A restart or a leave also cancels the suspicion.
    w.suspect(x, 1, &[7, 8]);
    w.restart(x, 5_000);
    assert!(w.d.suspicions().is_empty());
    w.suspect(5_000, 0, &[7, 8]);
    w.set(id(5_000), Liveness::Left);
    assert!(w.d.suspicions().is_empty());
    w.run(MS(10_000));
    assert_eq!(w.d.metrics.deaths, 0);
}

#[test]
fn d10_four_final_pings_are_sent_in_the_last_probe_time() {
    let (mut w, x) = quiet(1_000);
    let began = w.now.mono;
    w.suspect(x, 0, &[7, 8]);
    w.run_until(|a| *a == DetectorAction::Declare { id: id(x) });
    let asked = w.logged(0, |a| is_statements(a, id(x)));
    let times: Vec<u64> = asked.iter().map(|(at, _)| (*at - began).as_millis() as u64).collect();
    assert_eq!(times, [3_500, 3_625, 3_750, 3_875]);
    for (_, action) in asked {
        let DetectorAction::Send { message: Message::Claims(statements), .. } = action else { panic!() };
        assert_eq!(statements[0].accusers.iter().map(|a| a.id).collect::<Vec<_>>(), [id(1)]);
    }
    // Each final ping also pings another member, until any member responds.
    let pings = w.logged(0, |a| matches!(a, DetectorAction::Send { message: Message::Ping { .. }, .. }));
    assert_eq!(pings.len(), 1);
}

#[test]
fn d10_isolated_member_repeats_final_pings_and_declares_no_death() {
    let (mut w, x) = quiet(100);
    w.suspect(x, 0, &[7, 8]);
    w.run(MS(3_000));
    w.down = (2..=100).map(id).collect();
    w.run(MS(4_000));
    assert!(w.member_table.is_live(id(x)));
    let asked = w.logged(0, |a| is_statements(a, id(x))).len();
    assert!(asked > 24, "again for P, and again: {asked}");
    let mut world = w;
    world.down = BTreeSet::from([id(x)]);
    let took = world.run_until(|a| *a == DetectorAction::Declare { id: id(x) });
    assert!(took <= MS(1_100), "as soon as somebody answers: {took:?}");
    // D14: after the patience without responses, the suspect is marked as dead locally.
    let (mut w, x) = quiet(100);
    w.suspect(x, 0, &[7, 8]);
    w.down = (2..=100).map(id).collect();
    w.run(MS(3_900));
    assert!(w.member_table.is_live(id(x)));
    w.run(MS(4_200));
    assert_eq!(w.logged(0, |a| *a == DetectorAction::DeclareIsolated { id: id(x) }).len(), 1);
    assert_eq!(w.d.metrics.deaths_declared, 0);
}

#[test]
fn d10_isolated_member_limits_concurrent_final_pings() {
    let (mut w, _) = quiet(100);
    w.d.config.patience = MS(20_000);
    for n in 20..=70 {
        w.suspect(n, 0, &[7, 8]);
    }
    w.run(MS(18_000));
    w.down = (2..=100).map(id).collect();
    w.run(MS(6_000));
    let from = w.log.len();
    w.run(MS(10_000));
    let sent = w.logged(from, |a| matches!(a, DetectorAction::Send { .. })).len();
    assert!((100..2_000).contains(&sent), "{sent} messages in 10 s");
    w.down = (20..=70).map(id).collect();
    w.run(MS(10_000));
    assert_eq!(w.d.metrics.deaths_declared, 51, "soon after somebody answers");
}

#[test]
fn d10_final_pings_precede_the_death_even_after_a_pause() {
    let (mut w, x) = quiet(100);
    w.suspect(x, 0, &[7, 8]);
    w.stall(MS(30_000));
    w.run(MS(400));
    assert!(w.member_table.is_live(id(x)));
    assert_eq!(w.logged(0, |a| is_statements(a, id(x))).len(), 4);
    w.run(MS(600));
    assert!(!w.member_table.is_live(id(x)));
}

#[test]
fn d11_death_replaces_the_partner_and_schedules_at_most_four_contacts() {
    let mut w = World::started(100);
    w.run(MS(10_000));
    let p = w.partners().pop_first().unwrap();
    w.down.insert(p);
    let others: Vec<u64> = (2..=100).filter(|&n| !w.partners().contains(&id(n))).take(2).collect();
    w.suspect(p.0, 0, &[7, 8]);
    for &n in &others {
        w.down.insert(id(n));
        w.suspect(n, 0, &[7, 8]);
    }
    w.run_until(|a| matches!(a, DetectorAction::Declare { .. }));
    let from = w.log.len();
    w.run(MS(510));
    let contacts = w.contacts(from);
    assert_eq!(contacts.len(), 4, "three deaths at once, four pending");
    assert!(contacts.iter().all(|c| !w.down.contains(&c.1)));
    assert!(!w.partners().contains(&p) && w.partners().len() == 2);
    assert_eq!(w.d.metrics.deaths_declared, 3);
}

#[test]
fn d12_dead_statement_about_a_live_member_only_starts_a_probe() {
    let (mut w, x) = quiet(100);
    w.refute(x, 5);
    assert_eq!(w.report_dead(x, 4, 9), DeathReportOutcome::Ignored);
    assert!(w.logged(0, |a| is_ping(a, id(x))).is_empty());
    assert_eq!(w.report_dead(x, 5, 9), DeathReportOutcome::Probing);
    let sent: Vec<DetectorAction> = w.log.iter().map(|(_, a)| a.clone()).collect();
    let Some(DetectorAction::Send { message: Message::Claims(statements), .. }) = sent.first() else {
        panic!()
    };
    assert_eq!((statements[0].liveness, statements[0].accusers[0].id), (Liveness::Dead, id(9)));
    assert!(is_ping(&sent[1], id(x)));
    assert!(w.d.suspicions().is_empty() && w.d.statement_of(id(x)).is_none());
    w.down.clear();
    w.run(MS(200));
    assert_eq!(w.d.metrics.suspicions, 0);
    // A dead statement for a newer incarnation than the suspicion's starts a probe instead of counting as an
    // accuser.
    w.suspect(x, 6, &[7]);
    assert_eq!(w.report_dead(x, 7, 9), DeathReportOutcome::Probing);
    assert_eq!(w.report_dead(x, 6, 9), DeathReportOutcome::Corroborated);
}

#[test]
fn one_accuser_suffices_once_the_cluster_shrinks_to_two() {
    let mut w = World::new(3, |_| {});
    w.start();
    w.run(MS(10_000));
    w.down.insert(id(3));
    w.suspect(3, 0, &[1]);
    w.run(MS(1_000));
    w.set(id(2), Liveness::Left);
    let took = w.run_until(|a| *a == DetectorAction::Declare { id: id(3) });
    assert!(took >= MS(2_990) && took <= MS(3_010), "{took:?}");
}
