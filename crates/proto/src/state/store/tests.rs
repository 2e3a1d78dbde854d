//! Tests the store's writes, limits, expiry, key order, views and pages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::rng::Rng;
use crate::shared::entry::NAMESPACED;
use crate::shared::record::RumorId;
use crate::shared::replica::Known;
use crate::time::Wall;

const START_MS: u64 = 1_700_000_000_000;
const ME: MemberId = MemberId(1);

fn at(ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(START_MS + ms) }
}

fn store_with(edit: impl FnOnce(&mut Config)) -> Store {
    let mut config = Config::lan();
    edit(&mut config);
    Store::new(&config, RecordHasher::new("store"))
}

fn store() -> Store {
    store_with(|_| {})
}

fn value(text: &str) -> Arc<[u8]> {
    text.as_bytes().into()
}

/// All entries, tombstones included, in the order of their key hashes.
pub(super) fn entries(store: &Store) -> Vec<Arc<Entry>> {
    store.page(0, usize::MAX).records.entries().map(|entry| Arc::new(entry.to_entry())).collect()
}

/// The hash that an entry adds to the Merkle tree.
pub(super) fn element(hasher: &RecordHasher, entry: &Entry) -> u128 {
    hasher.entry_element(&hasher.entry(entry).name, entry.version, entry.tombstone, entry.ttl_ms)
}

fn entry(key: &[u8], ms: u64, value: &str) -> Arc<Entry> {
    let version = Version { stamp: Stamp::at(Wall(START_MS + ms)), writer: MemberId(9) };
    Arc::new(Entry { key: key.into(), value: self::value(value), version, tombstone: false, ttl_ms: None })
}

fn tombstone(key: &[u8], ms: u64) -> Arc<Entry> {
    Arc::new(Entry { value: Arc::default(), tombstone: true, ..(*entry(key, ms, "")).clone() })
}

#[test]
fn set_get_delete() {
    let mut s = store();
    let first = s.set(at(1), b"a", value("1"), None, ME).unwrap();
    assert_eq!(s.get(at(1), b"a"), Some(first.clone()));
    let second = s.set(at(1), b"a", value("2"), None, ME).unwrap();
    assert!(second.version > first.version);
    assert_eq!((s.len(), s.bytes(), s.tombstones()), (1, 2, 0));
    let gone = s.delete(at(2), b"a", ME).unwrap().unwrap();
    assert!(gone.tombstone && gone.version > second.version);
    assert_eq!(s.get(at(2), b"a"), None);
    assert_eq!(s.delete(at(2), b"a", ME), Ok(None));
    assert_eq!(s.delete(at(2), b"never", ME), Ok(None));
    assert_eq!((s.len(), s.bytes(), s.tombstones()), (0, 1, 1));
    // The delete wins over an older value that arrives from a peer.
    assert!(matches!(s.merge(at(3), &second), MergedEntry::Outdated { .. }));
    assert!(matches!(s.merge(at(3), &gone), MergedEntry::Known));
    assert_eq!(s.get(at(3), b"a"), None);
}

#[test]
fn a_default_loses_to_any_other_write() {
    let mut s = store();
    let default = s.set_default(at(9), b"a", value("default"), ME).unwrap().unwrap();
    assert!(default.version.stamp.is_default());
    assert_eq!(s.set_default(at(9), b"a", value("other"), ME), Ok(None), "the key has a value");
    // An older write that arrives later still wins.
    assert!(matches!(s.merge(at(10), &entry(b"a", 1, "real")), MergedEntry::Accepted { .. }));
    assert_eq!(s.get(at(10), b"a").unwrap().value, value("real"));
    assert!(matches!(s.merge(at(10), &default), MergedEntry::Outdated { .. }));
    // A default replaces a known tombstone, but loses to one that arrives later.
    s.delete(at(11), b"a", ME).unwrap();
    assert!(s.set_default(at(12), b"a", value("default"), ME).unwrap().is_some());
    s.set_default(at(12), b"b", value("default"), ME).unwrap();
    s.merge(at(13), &tombstone(b"b", 2));
    assert_eq!((s.get(at(13), b"a").is_some(), s.get(at(13), b"b")), (true, None));
}

#[test]
fn writes_over_a_limit_are_rejected_with_the_limit_in_the_error() {
    let mut s = store_with(|c| {
        c.limits.key_bytes_max = 8;
        c.limits.value_bytes_max = 10;
        c.limits.entries_max = 3;
        c.limits.store_bytes_max = 20;
    });
    assert_eq!(s.set(at(0), b"", value(""), None, ME), Err(CallError::Key { bytes: 0, bytes_max: 8 }));
    let long = s.set(at(0), b"123456789", value(""), None, ME);
    assert_eq!(long, Err(CallError::Key { bytes: 9, bytes_max: 8 }));
    assert_eq!(s.set(at(0), b"\0b", value(""), None, ME), Err(CallError::ReservedKey));
    assert_eq!(s.delete(at(0), b"\0b", ME), Err(CallError::ReservedKey));
    let big = s.set(at(0), b"k", value("12345678901"), None, ME);
    assert_eq!(big, Err(CallError::Value { bytes: 11, bytes_max: 10 }));
    assert!(!s.is_full());
    s.set(at(0), b"a", value("123456789"), None, ME).unwrap();
    let bytes = CallError::StoreFull { limit: "limits.storeBytesMax" };
    assert_eq!(s.set(at(0), b"bb", value("123456789"), None, ME), Err(bytes));
    assert!(s.rejects_writes() && !s.is_full(), "nothing is missing here, so others may compare");
    s.delete(at(1), b"a", ME).unwrap();
    assert!(!s.rejects_writes(), "the delete freed space");
    s.set(at(1), b"b", value("1"), None, ME).unwrap();
    s.set(at(1), b"c", value("1"), None, ME).unwrap();
    assert!(s.is_full());
    let entries = CallError::StoreFull { limit: "limits.entriesMax" };
    assert_eq!(s.set(at(1), b"d", value("1"), None, ME), Err(entries));
    let rejected = s.merge(at(1), &entry(b"d", 0, "1"));
    assert_eq!(rejected, MergedEntry::Refused(RefusedEntry::Full));
    // Existing keys can still be overwritten and deleted.
    s.set(at(2), b"b", value("22"), None, ME).unwrap();
    assert!(s.delete(at(2), b"b", ME).unwrap().is_some());
    let size = |e: &Arc<Entry>| store().merge(at(1), e) == MergedEntry::Refused(RefusedEntry::Size);
    assert!(size(&entry(&[1; 513], 0, "")) && size(&entry(b"", 0, "")));
    assert!(!size(&entry(&[1; 512], 0, "")));
    let mut small = store_with(|c| c.limits.value_bytes_max = 3);
    assert_eq!(small.merge(at(1), &entry(b"k", 0, "1234")), MergedEntry::Refused(RefusedEntry::Size));
}

#[test]
fn merge_rejects_a_far_future_stamp_without_advancing_the_clock() {
    let mut s = store();
    assert_eq!(s.merge(at(0), &entry(b"k", 10_001, "")), MergedEntry::Refused(RefusedEntry::Ahead));
    assert_eq!(s.clock.read(at(0).wall), Stamp::at(at(0).wall));
    assert!(matches!(s.merge(at(0), &entry(b"k", 10_000, "")), MergedEntry::Accepted { .. }));
    assert_eq!(s.clock.read(at(0).wall), Stamp::at(at(10_000).wall));
    let own = s.set(at(0), b"k", value("own"), None, ME).unwrap();
    assert!(own.version.stamp > Stamp::at(at(10_000).wall), "the write wins over what it has seen");
    // A tombstone whose expiry time is far in the future is rejected too.
    let odd = Arc::new(Entry { ttl_ms: Some(60_000), ..(*tombstone(b"k", 0)).clone() });
    assert_eq!(s.merge(at(0), &odd), MergedEntry::Refused(RefusedEntry::Ahead));
}

#[test]
fn expiry_emits_an_event_and_leaves_a_tombstone_with_the_same_version() {
    let mut s = store();
    let e = s.set(at(100), b"k", value("v"), Some(2_000), ME).unwrap();
    assert_eq!(s.deadline(), at(2_100).mono);
    assert!(s.get(at(2_099), b"k").is_some());
    assert!(s.handle_timeout(at(2_099)).is_empty());
    assert!(s.get(at(2_100), b"k").is_none(), "reads omit it before the timer fires");
    assert!(s.scan(at(2_100), b"", None, 9).is_empty());
    let ended = s.handle_timeout(at(2_100));
    assert_eq!(ended.len(), 1);
    assert!(ended[0].tombstone && ended[0].version == e.version && ended[0].value.is_empty());
    assert_eq!((s.len(), s.tombstones()), (0, 1));
    // An older value without a TTL stays outdated, but a newer one is accepted.
    assert!(matches!(s.merge(at(2_200), &entry(b"k", 50, "old")), MergedEntry::Outdated { .. }));
    assert_eq!(s.merge(at(2_200), &e), MergedEntry::Known);
    let MergedEntry::Accepted { before, .. } = s.merge(at(2_200), &entry(b"k", 1_000, "new")) else {
        panic!("newer");
    };
    assert_eq!(before, Some(Replaced { version: e.version, live: false, renewed: false }));
    // A value that has already expired on arrival is stored as its tombstone.
    let late = Arc::new(Entry { ttl_ms: Some(10), ..(*entry(b"late", 0, "v")).clone() });
    let MergedEntry::Accepted { entry, before } = s.merge(at(3_000), &late) else { panic!("late") };
    assert!(entry.tombstone && before.is_none());
    assert_eq!(s.get(at(3_000), b"late"), None);
    // If computing a root expires a value before the timer does, the event is still emitted.
    s.set(at(3_000), b"soon", value("v"), Some(100), ME).unwrap();
    s.set(at(3_000), b"later", value("v"), Some(20_000), ME).unwrap();
    assert_eq!(s.settled_root(at(3_050), at(3_050).wall.second()), None, "this second is not over yet");
    assert!(s.get(at(3_050), b"soon").is_some(), "a comparison expires nothing early");
    assert!(s.settled_root(at(3_400), at(3_400).wall.second()).is_some());
    assert_eq!(s.deadline(), at(3_400).mono);
    assert_eq!(s.handle_timeout(at(3_400)).len(), 1);
    // A peer's delete arrives after the expiry but before the timer, so watchers get the delete instead.
    s.set(at(3_400), b"late timer", value("v"), Some(100), ME).unwrap();
    let merged = s.merge(at(3_600), &tombstone(b"late timer", 3_550));
    assert!(matches!(merged, MergedEntry::Accepted { before: Some(Replaced { live: true, .. }), .. }));
    assert!(s.handle_timeout(at(3_600)).is_empty());
}

#[test]
fn tombstones_are_removed_and_rejected_after_the_grace_period() {
    let mut s = store_with(|c| c.tombstone_lifetime = Duration::from_secs(100));
    let empty = s.live_sum();
    s.set(at(0), b"k", value("v"), None, ME).unwrap();
    let gone = s.delete(at(0), b"k", ME).unwrap().unwrap();
    s.handle_timeout(at(99_999));
    assert_eq!(s.tombstones(), 1);
    s.handle_timeout(at(100_000));
    assert_eq!((s.tombstones(), s.live_sum(), s.bytes()), (0, empty, 0));
    assert_eq!(s.merge(at(100_001), &gone), MergedEntry::Refused(RefusedEntry::Old));
    assert_eq!(s.merge(at(200_000), &tombstone(b"other", 0)), MergedEntry::Refused(RefusedEntry::Old));
    // A value whose TTL exceeds the grace period leaves no tombstone when it expires.
    s.set(at(200_000), b"ttl", value("v"), Some(150_000), ME).unwrap();
    assert_eq!(s.handle_timeout(at(350_000)).len(), 1);
    assert_eq!((s.tombstones(), s.deadline()), (0, Mono::FAR));
}

#[test]
fn merge_rejects_a_reserved_key() {
    let mut s = store();
    let empty = s.live_sum();
    assert_eq!(s.merge(at(0), &entry(b"\0b123", 0, "news")), MergedEntry::Refused(RefusedEntry::Size));
    assert_eq!((s.rows(), s.live_sum()), (0, empty));
}

#[test]
fn scan_lists_namespaced_keys_only_for_a_namespaced_prefix() {
    let mut s = store();
    let cache = [NAMESPACED, b"cache\0k"].concat();
    let cache = cache.as_slice();
    for key in [&b"k"[..], "\u{10ffff}".as_bytes(), cache] {
        s.set(at(0), key, value("v"), Some(50), ME).unwrap();
    }
    let all = |s: &Store| (s.len(), s.namespaced(), s.scan(at(0), b"", None, 9).len());
    assert_eq!(all(&s), (3, 1, 2));
    assert_eq!(s.scan(at(0), &[NAMESPACED, b"cache\0"].concat(), None, 9).len(), 1);
    s.set(at(0), cache, value("w"), None, ME).unwrap();
    assert_eq!(all(&s), (3, 1, 2));
    s.delete(at(0), cache, ME).unwrap().unwrap();
    assert_eq!(all(&s), (2, 0, 2));
}

#[test]
fn scan_lists_keys_that_sort_before_and_after_the_namespaces() {
    let mut s = store();
    let keys =
        ["\u{10ffff}", "\u{10ffff}\u{10ffff}h", "\u{10ffff}\u{10ffff}hearsay0", "\u{10ffff}\u{10ffff}z"];
    for key in keys.map(str::as_bytes).into_iter().chain([&[NAMESPACED, b"x\0k"].concat()[..]]) {
        s.set(at(0), key, value("v"), None, ME).unwrap();
    }
    let scan = |prefix: &str, after: Option<&str>, count| -> Vec<String> {
        let found = s.scan(at(0), prefix.as_bytes(), after.map(str::as_bytes), count);
        found.iter().map(|entry| String::from_utf8(entry.key.to_vec()).unwrap()).collect()
    };
    assert_eq!(scan("", None, 9), keys);
    assert_eq!(scan("\u{10ffff}\u{10ffff}", None, 9), keys[1..]);
    assert_eq!((s.len(), s.namespaced()), (5, 1));
    for at in 1..keys.len() {
        assert_eq!(scan("\u{10ffff}", Some(keys[at - 1]), 1), keys[at..=at]);
    }
}

#[test]
fn roots_stay_correct_for_a_key_removed_while_the_change_log_was_full() {
    let root = |log_max: usize| {
        let mut s = store_with(|c| {
            c.limits.change_log_max = log_max;
            c.tombstone_lifetime = Duration::from_secs(100);
        });
        s.set(at(0), b"key", value("1"), Some(95_000), ME).unwrap();
        s.set(at(88_000), b"other", value("1"), None, ME).unwrap();
        s.handle_timeout(at(95_000));
        s.handle_timeout(at(100_001));
        s.set(at(103_000), b"key", value("2"), None, ME).unwrap();
        s.set(at(105_000), b"key", value("3"), None, ME).unwrap();
        s.settled_root(at(105_000), at(102_000).wall.second())
    };
    assert_eq!(root(2), root(1_000));
}

#[test]
fn full_change_log_keeps_digests_exact_and_lists_current_versions() {
    let [mut small, mut large] = [10, 10_000].map(|max| store_with(|c| c.limits.change_log_max = max));
    let mut newest = Vec::new();
    for n in 0..1_000u16 {
        let ms = u64::from(n) * 5;
        let entry = large.set(at(ms), &(0x100 + n % 300).to_be_bytes(), value("v"), None, ME).unwrap();
        small.merge(at(ms), &entry);
        newest.push(RecordHasher::new("store").entry_rumor(&entry));
    }
    let (now, settled) = (at(5_000), at(2_000).wall.second());
    assert_eq!(small.settled_root(now, settled), large.settled_root(now, settled));
    assert!(matches!(large.known(newest[699]), Known::Replaced { .. }));
    assert!(matches!(small.known(newest[699]), Known::Replaced { .. }), "the newest changes are kept");
    let (small, large) = (small.view(now, settled).unwrap(), large.view(now, settled).unwrap());
    for (level, index) in
        (0..4).flat_map(|level| (0..1u16 << (4 * level)).take(300).map(move |index| (level, index)))
    {
        assert_eq!(small.digests(1, level, index), large.digests(1, level, index));
    }
    let listed = small.list(0, u16::MAX);
    assert_eq!(listed.len(), 2 * 300, "each key in its present version, and as written since");
    assert!(
        newest[700..].iter().all(|id| listed.iter().any(|t| (t.bucket, t.version) == (id.bucket, id.tag)))
    );
}

#[test]
fn views_and_roots_are_unavailable_outside_their_time_window() {
    let mut s = store();
    let now = at(200_000);
    s.set(at(100_000), b"k", value("v"), None, ME).unwrap();
    let second = |back: u32| now.wall.second().minus(back);
    assert!(s.settled_root(now, second(75)).is_some() && s.settled_root(now, second(76)).is_none());
    assert!(s.settled_root(now, now.wall.second().plus(11)).is_none());
    assert!(s.view(now, second(14)).is_some() && s.view(now, second(15)).is_none());
}

#[test]
fn view_offers_the_replacement_of_an_overwritten_version() {
    let mut s = store();
    s.set(at(0), b"k", value("a"), None, ME).unwrap();
    let newer = s.set(at(2_000), b"k", value("b"), None, ME).unwrap();
    let view = s.view(at(2_000), at(0).wall.second()).unwrap();
    let mut offered = Vec::new();
    view.list(0, u16::MAX).iter().for_each(|tag| view.offers(tag, &mut |offer| offered.push(offer.id)));
    assert_eq!(offered, [RecordHasher::new("store").entry_rumor(&newer)]);
}

#[test]
fn lookup_by_id_finds_current_and_recently_replaced_versions() {
    let mut s = store();
    let hasher = RecordHasher::new("store");
    let a = s.set(at(0), b"k", value("a"), None, ME).unwrap();
    let b = s.set(at(500), b"k", value("b"), None, ME).unwrap();
    let (old, new) = (hasher.entry_rumor(&a), hasher.entry_rumor(&b));
    assert_eq!(s.known(new), Known::Yes);
    assert_eq!(s.find(old), Some(b.clone()));
    assert!(s.knows(old));
    let other = RumorId { tag: old.tag ^ new.tag ^ 1, ..old };
    assert_eq!((s.known(other), s.find(other)), (Known::No, None));
    let c = s.set(at(2_500), b"k", value("c"), None, ME).unwrap();
    assert_eq!(s.known(new), Known::Replaced { newer: hasher.entry_rumor(&c) });
    s.handle_timeout(at(60_000));
    assert_eq!(s.known(new), Known::No);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    /// Compares key order, key hash order, pages and counters with a plain map.
    #[test]
    fn slow_store_matches_a_plain_map(seed: u64, keys in 1usize..3_000) {
        let mut rng = Rng::from_number(seed);
        let mut s = store();
        let hasher = RecordHasher::new("store");
        let mut map: BTreeMap<Vec<u8>, Arc<Entry>> = BTreeMap::new();
        let ascending = rng.chance(0.3);
        for step in 0..4_000usize {
            let number = if ascending { step.min(keys) } else { rng.below(keys) };
            let mut key = format!("{}{:04}/{}", ["", "users/of/"][number % 2], number, number % 7).into_bytes();
            key.truncate(1 + rng.below(17));
            let now = at(step as u64);
            if rng.chance(if step > 2_500 { 0.7 } else { 0.2 }) {
                prop_assert_eq!(s.delete(now, &key, ME).unwrap().is_some(), map.remove(&key).is_some());
            } else {
                let length = if rng.chance(0.05) { 900 + rng.below(3_000) } else { rng.below(200) };
                let entry = s.set(now, &key, vec![7u8; length].into(), None, ME).unwrap();
                map.insert(key, entry);
            }
        }
        let now = at(5_000);
        prop_assert_eq!(s.len(), map.len());
        prop_assert_eq!(&s.scan(now, b"", None, usize::MAX), &map.values().cloned().collect::<Vec<_>>());
        for _ in 0..20 {
            let deep = ["", "users/of/"][rng.below(2)];
            let prefix = format!("{deep}{:04}", rng.below(keys)).into_bytes();
            let prefix = &prefix[..rng.below(prefix.len())];
            let after = format!("{deep}{:04}", rng.below(keys)).into_bytes();
            let after = rng.chance(0.5).then_some(&after[..]);
            let count = rng.below(50);
            let want: Vec<_> = map
                .range(prefix.to_vec()..)
                .filter(|(k, _)| k.starts_with(prefix) && after.is_none_or(|a| &k[..] > a))
                .take(count)
                .map(|(_, e)| e.clone())
                .collect();
            prop_assert_eq!(s.scan(now, prefix, after, count), want);
        }
        for (key, entry) in &map {
            prop_assert_eq!(s.get(now, key), Some(entry.clone()));
        }
        let (mut from, mut paged) = (0, Vec::new());
        loop {
            let page = s.page(from, 1_000);
            paged.extend(page.records.entries().map(|entry| Arc::new(entry.to_entry())));
            from = page.next;
            if page.last {
                break;
            }
        }
        prop_assert!(paged.is_sorted_by_key(|e| hasher.key_hash(&e.key)));
        prop_assert_eq!(paged.len(), map.len() + s.tombstones());
        prop_assert_eq!(s.bytes(), paged.iter().map(|e| e.key.len() + e.value.len()).sum::<usize>());
        let sum = paged.iter().fold(0u128, |sum, e| sum.wrapping_add(element(&hasher, e)));
        prop_assert_eq!(s.live_sum(), sum);
        // All tombstones are removed after the grace period.
        let mut later = at(86_400_000 + 10_000);
        for _ in 0..100 {
            s.handle_timeout(later);
            later.mono = later.mono + Duration::from_millis(5);
        }
        prop_assert_eq!(s.tombstones(), 0);
        prop_assert_eq!(entries(&s).len(), map.len());
    }
}

#[test]
fn audit_detects_corrupt_counters_and_indexes() {
    let filled = || {
        let mut s = store();
        for i in 0..40u8 {
            s.set(at(1), &[b'k', i], value("value"), (i % 3 == 0).then_some(5_000), ME).unwrap();
        }
        s.delete(at(2), &[b'k', 7], ME).unwrap();
        s.audit().unwrap();
        s
    };
    let mut s = filled();
    s.handle_timeout(at(6_000));
    assert_eq!(s.tombstones(), 15, "a third expired, one deleted");
    s.audit().unwrap();
    let breaks: [fn(&mut Store); 5] = [
        |s| s.bytes += 1,
        |s| s.tombstones -= 1,
        |s| s.tree.add(3, 99),
        |s| s.tree.replace(3, 0, 99),
        |s| s.expiries.clear(),
    ];
    for break_it in breaks {
        let mut s = filled();
        break_it(&mut s);
        assert!(s.audit().is_err());
    }
}

#[test]
fn roots_and_digests_recover_after_a_brief_clock_jump() {
    let mut s = store();
    s.set(at(0), b"k", value("v"), None, ME).unwrap();
    // The clock jumps an hour ahead, and is then corrected.
    s.handle_timeout(at(3_600_000));
    s.set(at(1_000), b"l", value("v"), None, ME).unwrap();
    let now = at(30_000);
    s.set(now, b"m", value("v"), None, ME).unwrap();
    let settled = now.wall.second().minus(3);
    let mut other = store();
    for e in entries(&s) {
        other.merge(now, &e);
    }
    assert_eq!(s.settled_root(now, settled), other.settled_root(now, settled));
    let digests = |s: &mut Store| s.view(now, settled).unwrap().digests(1, 0, 0);
    assert_eq!(digests(&mut s), digests(&mut other));
}

#[test]
fn page_respects_its_size_limit_with_tiny_entries() {
    let mut s = store();
    for i in 0..5_000u16 {
        s.set(at(0), &i.to_be_bytes().map(|b| b | 1), value(""), None, ME).ok();
        s.set(at(0), format!("{i:x}").as_bytes(), value(""), Some(1 << 40), ME).unwrap();
    }
    let (mut from, mut pages) = (0, 0);
    loop {
        let page = s.page(from, 8_192);
        let (next, last) = (page.next, page.last);
        let bytes = crate::shared::wire::message_bytes(&crate::shared::wire::Message::Page(page));
        assert!(bytes <= 8_192, "{bytes}");
        pages += 1;
        if last {
            break;
        }
        from = next;
    }
    assert!(pages > 10);
}

#[test]
fn simultaneous_expiries_are_processed_in_batches() {
    let n = 3_000;
    let mut s = store();
    for i in 0..n {
        s.set(at(0), format!("k{i}").as_bytes(), value("v"), Some(1_000), ME).unwrap();
    }
    let mut now = at(1_000);
    let mut ended = 0;
    while ended < n {
        let portion = s.handle_timeout(now).len();
        assert!((1..n / 2).contains(&portion), "{portion} at once");
        assert_eq!(s.scan(now, b"", None, n), [], "reads already omit all of them");
        ended += portion;
        assert!(s.deadline() > now.mono, "other calls run before the next batch");
        now.mono = s.deadline().min(now.mono + Duration::from_millis(10));
    }
    assert_eq!((ended, s.len(), s.tombstones()), (n, 0, n));
    // Computing a root also expires only one batch.
    for i in 0..n {
        s.set(at(20_000), format!("k{i}").as_bytes(), value("v"), Some(1_000), ME).unwrap();
    }
    assert_eq!(s.settled_root(at(24_000), at(21_000).wall.second()), None);
    assert!((1..n / 2).contains(&(n - s.len())));
}

#[test]
fn user_ttl_is_never_mistaken_for_an_ephemeral_ttl() {
    for least in [0, 1, 473_693, 473_694, 86_400_000, 86_400_001, 31_536_000_000_000] {
        let lease = crate::shared::entry::ephemeral_ttl_ms(least);
        assert!(
            is_ephemeral_ttl(Some(lease)) && (least..least + (1 << 20)).contains(&lease),
            "{least}: {lease}"
        );
        let mut s = store();
        let plain = s.set(at(0), b"k", value(""), Some(lease), ME).unwrap();
        assert_eq!((plain.ttl_ms, plain.is_ephemeral()), (Some(lease + 1), false));
    }
    assert!((0..100_000).all(|secs| !is_ephemeral_ttl(Some(secs * 1_000))));
}

#[test]
fn ephemeral_values_are_visible_only_while_their_writer_is_live() {
    let mut s = store();
    s.set_own_id(ME);
    s.expect_writer(ME, true);
    for key in [b"a", b"b", b"c"] {
        s.set_ephemeral(at(0), key, value("1"), ME).unwrap();
    }
    s.set(at(0), b"d", value("2"), None, ME).unwrap();
    assert_eq!((s.len(), s.take_announcements().len()), (4, 0));
    s.update_writers(&|_| false);
    assert_eq!((s.len(), s.get(at(1), b"a"), s.scan(at(1), b"", None, 9).len()), (1, None, 1));
    assert_eq!(s.deadline(), at(0).mono);
    // Deleting a hidden value that watchers still know of emits only the delete, and no expiry.
    assert!(s.is_known_to_watchers(b"a"));
    assert!(s.delete(at(1), b"a", ME).unwrap().is_some());
    let ended = s.take_announcements();
    assert!(ended.len() == 2 && ended.iter().all(|e| e.tombstone && e.ttl_ms.is_some()));
    s.audit().unwrap();
    s.update_writers(&|_| true);
    assert_eq!(s.take_announcements().iter().filter(|e| e.is_ephemeral()).count(), 2);
    assert_eq!((s.len(), s.scan(at(1), b"", None, 9).len()), (3, 3));
    s.audit().unwrap();
}

#[test]
fn renewed_ephemeral_value_loses_to_any_later_write() {
    const HOUR: u64 = 3_600_000;
    let mut s = store();
    s.set_own_id(ME);
    s.expect_writer(ME, true);
    let first = s.set_ephemeral(at(0), b"k", value("1"), ME).unwrap();
    assert_eq!(s.renew_own_ephemerals(at(11 * HOUR), 9), []);
    let later = entry(b"k", 1, "2");
    let [renewed] = <[_; 1]>::try_from(s.renew_own_ephemerals(at(13 * HOUR), 9)).unwrap();
    assert!(
        renewed.version > first.version && renewed.version < later.version && renewed.value == first.value
    );
    assert_eq!(s.renew_own_ephemerals(at(13 * HOUR), 9), []);
    let mut other = store();
    other.expect_writer(ME, true);
    other.merge(at(0), &first);
    let MergedEntry::Accepted { before, .. } = other.merge(at(13 * HOUR), &renewed) else { panic!() };
    assert!(before.is_some_and(|b| b.live && b.renewed));
    assert!(other.handle_timeout(at(30 * HOUR)).is_empty() && other.len() == 1);
    assert!(matches!(other.merge(at(30 * HOUR), &later), MergedEntry::Accepted { .. }));
    // Without further renewals, the value expires and leaves no tombstone.
    assert_eq!(s.handle_timeout(at(38 * HOUR)).len(), 1);
    assert_eq!((s.len(), s.rows(), s.bytes(), s.tombstones()), (0, 0, 0, 0));
    s.audit().unwrap();
}

#[test]
fn a_full_change_log_is_not_searched_for_new_keys() {
    let mut s = store_with(|c| c.limits.change_log_max = 64);
    for n in 0..200u32 {
        s.set(at(1), format!("k{n}").as_bytes(), value("v"), None, ME).unwrap();
    }
    let before = READS.get();
    assert!((0..200u32).all(|n| s.timeline.last_state(s.hasher.key_hash(&n.to_be_bytes())).is_none()));
    assert_eq!(READS.get(), before);
}
