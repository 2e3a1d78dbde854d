use std::time::Duration;

use super::meter::Meter;
use super::run_many;
use crate::sample;

#[test]
fn healthy_members_continue_beside_a_faulty_one() {
    let (summary, table) = run_many(0..sample(12, 360), None, 2, None);
    assert_eq!(summary.failed, 0, "{:#?}\n{table}", summary.failures);
}

/// The first seed that fails if a stuck value blocks all locks after a failover.
#[test]
fn a_failover_beside_a_writer_without_tcp_delays_unrelated_locks_once() {
    let (summary, table) = run_many(29..30, None, 1, None);
    assert_eq!(summary.failed, 0, "{:#?}\n{table}", summary.failures);
    assert!(summary.figures.of("s after a failover beside a stuck writer") > 0, "{summary}");
}

/// Checks a minute whose seconds have these numbers of successes, where ten are usual.
fn check_minute(successes: impl Fn(usize) -> usize) -> Result<(), String> {
    let mut meter = Meter::default();
    (0..60).for_each(|second| meter.record(Duration::from_secs(1), successes(second)));
    meter.check(10.0)
}

#[test]
fn the_goal_allows_one_delay_and_half_the_rate() {
    assert_eq!(check_minute(|second| if second < 12 { 0 } else { 5 }), Ok(()));
}

#[test]
fn the_goal_rejects_a_long_delay_a_second_delay_and_a_low_rate() {
    assert!(check_minute(|second| if second < 14 { 0 } else { 10 }).is_err());
    assert!(check_minute(|second| if second % 30 < 6 { 0 } else { 10 }).is_err());
    assert!(check_minute(|second| if second < 54 { 10 } else { 0 }).is_err());
    assert!(check_minute(|_| 4).is_err());
}
