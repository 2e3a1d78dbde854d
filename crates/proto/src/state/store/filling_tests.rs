//! Tests the warning before the store is full, and expiry under load.

use super::*;
use crate::shared::entry::NAMESPACED;
use crate::time::Wall;

const ME: MemberId = MemberId(1);
const MINUTE: u64 = 60_000;

fn at(ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(1_700_000_000_000 + ms) }
}

fn store(entries_max: usize, store_bytes_max: usize) -> Store {
    let mut config = Config::lan();
    config.limits = Limits { entries_max, store_bytes_max, ..config.limits };
    Store::new(&config, RecordHasher::new("filling"))
}

fn key(n: u64) -> Vec<u8> {
    [NAMESPACED, format!("n\0{n:08}").as_bytes()].concat()
}

fn set(store: &mut Store, ms: u64, n: u64, bytes: usize, ttl_ms: Option<u64>) -> Arc<Entry> {
    store.set(at(ms), &key(n), vec![1; bytes].into(), ttl_ms, ME).unwrap()
}

/// Writes one key with a one-minute TTL each minute (1,440 a day). Returns the first warning and its minute.
fn first_warning(store: &mut Store, minutes: std::ops::Range<u64>) -> Option<(u64, Filling)> {
    minutes.into_iter().find_map(|minute| {
        store.handle_timeout(at(minute * MINUTE));
        set(store, minute * MINUTE, minute, 1, Some(MINUTE));
        Some((minute, store.filling(at(minute * MINUTE).mono)?))
    })
}

#[test]
fn the_warning_starts_at_four_fifths_of_a_limit_and_clears_below_three_quarters() {
    let mut s = store(10, usize::MAX);
    let warned = (0..9).map(|n| {
        set(&mut s, 0, n, 1, None);
        s.filling(Mono(0)).map(|filling| (filling.limit, filling.used))
    });
    assert_eq!(warned.flatten().collect::<Vec<_>>(), [("limits.entriesMax", 8), ("limits.entriesMax", 9)]);

    let mut s = store(10, 1_000);
    let warned = [799, 800, 750, 749, 799].map(|bytes| {
        set(&mut s, 0, 0, bytes - key(0).len(), None);
        s.filling(Mono(0)).is_some()
    });
    assert_eq!(warned, [false, true, true, false, false]);
}

#[test]
fn tombstones_that_will_reach_a_limit_are_reported_early() {
    let by_bytes = (usize::MAX, 1_000 * key(0).len(), "limits.storeBytesMax");
    for (entries_max, bytes_max, limit) in [(1_000, usize::MAX, "limits.entriesMax"), by_bytes] {
        let mut s = store(entries_max, bytes_max);
        let (minute, filling) = first_warning(&mut s, 0..60).unwrap();
        assert!((15..=20).contains(&minute), "{minute}");
        assert_eq!(filling.limit, limit);
        let full_at = minute + filling.full_in.unwrap().as_secs() / 60;
        assert!((995..=1_000).contains(&full_at), "{full_at}");
        assert_eq!(s.filling(at(40 * MINUTE).mono), None, "the writes have stopped");
    }
}

#[test]
fn tombstones_that_level_off_are_not_reported() {
    assert_eq!(first_warning(&mut store(2_000, usize::MAX), 0..3_000), None);
    let mut short = store(100, usize::MAX);
    short.shorten_tombstones(b"n");
    assert_eq!(first_warning(&mut short, 0..3_000), None);
}

#[test]
fn a_burst_and_a_slow_cleanup_are_not_reported() {
    let mut s = store(1_000, usize::MAX);
    for minute in 0..120 {
        let ms = minute * MINUTE;
        s.handle_timeout(at(ms));
        for n in if minute == 20 { 0..500 } else { 0..0 } {
            set(&mut s, ms, n, 1, (n >= 200).then_some(1));
        }
        if minute > 20 {
            s.delete(at(ms), &key(minute), ME).unwrap().unwrap();
        }
        assert_eq!(s.filling(at(ms).mono), None, "minute {minute}");
    }
}

#[test]
fn expired_values_from_the_disk_are_freed_although_the_member_keeps_writing() {
    let (mut before, mut s) = (store(usize::MAX, usize::MAX), store(usize::MAX, usize::MAX));
    let start = 60 * MINUTE;
    for n in 0..3_000 {
        let entry = set(&mut before, 0, n, 1_000, Some(MINUTE));
        let hash = s.hasher.entry(&entry);
        assert!(s.restore(at(start), hash.key_hash, &entry, &hash));
    }
    assert!(s.take_heap_use().bytes > 3_000_000, "they are kept for a minute, in case the clock is ahead");
    for ms in start..start + MINUTE + 2_000 {
        if ms.is_multiple_of(300) {
            set(&mut s, ms, 5_000, 1, None);
        }
        if s.deadline() <= at(ms).mono {
            s.handle_timeout(at(ms));
        }
    }
    assert_eq!(s.early.bytes, 0);
}

#[test]
fn defragmenting_moves_each_large_value_once_and_changes_nothing() {
    let mut s = store(usize::MAX, usize::MAX);
    for n in 0..100 {
        s.set(at(0), &key(n), vec![n as u8; 2_000].into(), None, ME).unwrap();
    }
    let values = |s: &Store| (0..100).map(|n| s.get(at(0), &key(n)).unwrap()).collect::<Vec<_>>();
    let before = values(&s);
    let steps = std::iter::successors(Some(0), |from| s.defragment(*from, 20_000)).count();
    let after = values(&s);
    assert_eq!((steps, &before), (10, &after));
    assert!(before.iter().zip(&after).all(|(old, new)| !Arc::ptr_eq(&old.value, &new.value)));
    s.audit().unwrap();
}

#[test]
fn past_seconds_stay_comparable_when_writes_starve_the_timer() {
    let (mut writer, mut reader) = (store(usize::MAX, usize::MAX), store(usize::MAX, usize::MAX));
    for n in 0..8_000 {
        let entry = set(&mut writer, n, n, 1, Some(500));
        reader.merge(at(n), &entry);
    }
    let (now, settled) = (at(8_000), at(5_000).wall.second());
    assert!(writer.len().max(reader.len()) <= 800, "{} and {} values", writer.len(), reader.len());
    assert!(writer.view(now, settled).is_some() && reader.view(now, settled).is_some());
    assert_eq!(writer.settled_root(now, settled), reader.settled_root(now, settled));
    assert_eq!(writer.handle_timeout(now).len(), 7_501, "watchers learn of each expiry");
}
