use std::sync::Arc;

use super::*;
use crate::shared::config::Config;
use crate::shared::wire::message_bytes;

const DAY: Duration = Duration::from_secs(86_400);
const LATE: Wall = Wall(1_000_000_000);

fn value(writer: u64, second: u64) -> Entry {
    let version = Version { stamp: Stamp::at(Wall(second * 1_000)), writer: MemberId(writer) };
    Entry { key: Arc::from(*b"k"), value: Arc::default(), version, tombstone: false, ttl_ms: None }
}

#[test]
fn a_match_covers_only_the_earlier_values_of_that_peer() {
    let mut coverage = Coverage::new(DAY, Second(0));
    [value(1, 100), value(2, 100)].iter().for_each(|entry| coverage.record_entry(entry));
    let proven = |of: &Coverage| {
        [value(1, 49), value(1, 50), value(1, 101), value(2, 49), value(1, 0)]
            .map(|v| of.proves_delete(LATE, 7, &v))
    };
    assert_eq!(proven(&coverage), [false; 5]);
    coverage.record_match(MemberId(1), Second(50));
    assert_eq!(proven(&coverage), [true, false, false, false, false]);
    coverage.record_match(MemberId(1), Second(500));
    assert_eq!(proven(&coverage), [true, true, false, false, false]);
}

#[test]
fn a_replaced_value_of_an_unknown_writer_covers_only_its_key() {
    let mut coverage = Coverage::new(DAY, Second(0));
    coverage.record_replaced(Second(200), 70, value(1, 100).version);
    let cases = [(70, value(1, 100)), (80, value(1, 100)), (70, value(1, 101)), (70, value(1, 0))];
    assert_eq!(cases.map(|(key, of)| coverage.proves_delete(LATE, key, &of)), [true, false, false, false]);
}

#[test]
fn overwrites_take_rows_only_if_their_writer_goes_before_a_comparison() {
    let mut coverage = Coverage::new(DAY, Second(0));
    for n in 1..1_000 {
        coverage.record_entry(&value(1, n));
        coverage.record_replaced(Second(1_000), n, value(1, n).version);
    }
    assert_eq!(messages(Second(0), &coverage.rows(Second(1_000))), []);
    coverage.record_match(MemberId(1), Second(997));
    coverage.record_gone(Second(1_000), MemberId(1), false);
    assert_eq!(coverage.rows(Second(1_000)).keys.len(), 3);
    assert!(coverage.proves_delete(LATE, 999, &value(1, 999)));
}

#[test]
fn a_full_coverage_keeps_the_rows_of_recent_deletes_and_admits_what_it_forgot() {
    let mut coverage = Coverage::new(DAY, Second(0));
    for n in 1..=5_000 {
        coverage.record_entry(&value(n, n));
        coverage.record_match(MemberId(n), Second(n as u32 + 1));
        coverage.record_gone(Second(n as u32), MemberId(n), false);
        coverage.end_overdue_waits(Second(n as u32), || false);
        if n == 4_000 {
            coverage.record_replaced(Second(4_000), 7, value(1, 1).version);
        }
    }
    assert_eq!([1, 2, 905].map(|n| coverage.proves_delete(LATE, 7, &value(n, n))), [true, false, true]);
    assert_eq!([2, 905].map(|n| coverage.may_have_forgotten(&value(n, n))), [true, false]);

    (0..45_000).for_each(|key| coverage.record_replaced(Second(6_000), key, value(2, 2).version));
    let rows = coverage.rows(Second(6_000));
    assert!(rows.keys.len() >= 32_768 && rows.writers.len() + rows.keys.len() <= ROWS_MAX);
    let mut smallest = Config::lan();
    smallest.limits.value_bytes_max = 0;
    assert!(messages(Second(0), &rows).iter().all(|of| message_bytes(of) < smallest.frame_bytes_max()));
}

#[test]
fn the_values_of_a_writer_that_has_left_wait_for_its_last_row() {
    for (covered, rows, is_forgotten) in [(100, 0, false), (97, 3, false), (1, 25, true)] {
        let mut coverage = Coverage::with_key_rows(DAY, Second(0), 58);
        for n in 1..=100 {
            coverage.record_entry(&value(1, n));
            coverage.record_replaced(Second(100), n, value(1, n).version);
        }
        coverage.record_gone(Second(100), MemberId(1), true);
        coverage.end_overdue_waits(Second(159), || false);
        coverage.record_covered(Second(159), MemberId(1), value(1, covered).version.stamp);
        coverage.end_overdue_waits(Second(160), || false);
        assert_eq!((coverage.keys.len(), coverage.may_have_evicted(&value(1, 2))), (rows, is_forgotten));
        assert!((1..=100).all(
            |n| coverage.proves_delete(LATE, n, &value(1, n)) || coverage.may_have_evicted(&value(1, n))
        ));
    }
}

#[test]
fn a_stop_saves_the_deletes_of_a_departed_writer_or_admits_their_loss() {
    for (keys, seconds, expected) in
        [(2_000, 5, (2_000, false)), (1_000, 90, (1_000, false)), (2_000, 90, (0, true))]
    {
        let mut coverage = Coverage::new(DAY, Second(0));
        coverage.record_entry(&value(1, 100));
        coverage.record_gone(Second(100), MemberId(1), true);
        (0..keys).for_each(|key| {
            coverage.record_replaced(Second(101), key, value(1, 100 - key % seconds).version)
        });
        coverage.end_waits_for_stop(Second(102));
        assert_eq!((coverage.keys.len(), coverage.may_have_evicted(&value(1, 100))), expected);
    }
}

#[test]
fn the_values_of_a_script_that_exits_without_leaving_do_not_wait() {
    let mut coverage = Coverage::new(DAY, Second(0));
    coverage.record_entry(&value(1, 100));
    coverage.record_gone(Second(100), MemberId(1), false);
    coverage.record_replaced(Second(101), 7, value(1, 100).version);
    assert!(coverage.proves_delete(LATE, 7, &value(1, 100)));
}
