//! Tests namespace quotas.

use super::*;
use crate::shared::entry::NAMESPACED;
use crate::time::Wall;

const ME: MemberId = MemberId(1);

fn at(ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(1_700_000_000_000 + ms) }
}

fn key(namespace: &str, key: &str) -> Vec<u8> {
    [NAMESPACED, namespace.as_bytes(), b"\0", key.as_bytes()].concat()
}

fn bytes(count: usize) -> Arc<[u8]> {
    vec![1; count].into()
}

fn store(entries_max: usize, bytes_max: usize) -> Store {
    let mut store = Store::new(&Config::lan(), RecordHasher::new("store"));
    store.set_quota(b"a", Quota { entries_max, bytes_max });
    store
}

fn rejected(limit: &'static str, max: usize) -> Option<CallError> {
    Some(CallError::Quota { namespace: "a".into(), limit, max, is_due_to_tombstones: false })
}

#[test]
fn a_quota_rejects_only_local_growth() {
    let (mut s, mut other) = (store(2, usize::MAX), store(9, usize::MAX));
    for name in ["1", "2"] {
        s.set(at(0), &key("a", name), bytes(1), None, ME).unwrap();
    }
    let third = key("a", "3");
    assert_eq!(s.set(at(0), &third, bytes(1), None, ME).err(), rejected("entriesMax", 2));
    assert_eq!(s.set_default(at(0), &third, bytes(1), ME).err(), rejected("entriesMax", 2));
    assert_eq!(s.set_ephemeral(at(0), &third, bytes(1), ME).err(), rejected("entriesMax", 2));
    assert!(!s.rejects_writes());
    s.set(at(0), &key("ab", "3"), bytes(1), None, ME).unwrap();
    s.set(at(0), b"3", bytes(1), None, ME).unwrap();
    let merged = other.set(at(1), &third, bytes(1), None, MemberId(2)).unwrap();
    assert!(matches!(s.merge(at(1), &merged), MergedEntry::Accepted { .. }));
    s.set(at(2), &third, bytes(5), None, ME).unwrap();
    assert!(s.delete_unknown_key(at(2), &key("a", "4"), ME).is_some());
    assert!(s.delete(at(2), &third, ME).unwrap().is_some());
    assert_eq!(s.quotas_reached().len(), 1);
    assert!(s.delete(at(2), &key("a", "1"), ME).unwrap().is_some());
    assert_eq!(s.quotas_reached(), []);
    s.set(at(3), &third, bytes(1), None, ME).unwrap();
    s.audit().unwrap();
}

#[test]
fn tombstones_count_toward_the_byte_quota_until_removed() {
    let max = 2 * key("a", "1").len() + 10;
    let mut s = store(usize::MAX, max);
    s.set(at(0), &key("a", "1"), bytes(5), Some(10), ME).unwrap();
    s.set(at(0), &key("a", "2"), bytes(5), None, ME).unwrap();
    assert_eq!(s.set(at(0), &key("a", "2"), bytes(6), None, ME).err(), rejected("bytesMax", max));
    s.handle_timeout(at(20));
    s.set(at(20), &key("a", "2"), bytes(10), None, ME).unwrap();
    s.delete(at(20), &key("a", "2"), ME).unwrap();
    let error = s.set(at(20), &key("a", "3"), bytes(0), None, ME).unwrap_err();
    assert!(matches!(error, CallError::Quota { limit: "bytesMax", is_due_to_tombstones: true, .. }));
    s.audit().unwrap();
    let later = at(2 * 86_400_000);
    s.handle_timeout(later);
    assert_eq!((s.quotas.usage(), s.quotas_reached()), (vec![], vec![]));
    s.set(later, &key("a", "3"), bytes(0), None, ME).unwrap();
}

#[test]
fn a_claim_counts_for_the_namespace_that_made_it() {
    let mut s = store(1, usize::MAX);
    for claim in ["a\0job", "b\0job", "\0a\0job"] {
        s.set(at(0), &key("hearsay/claims", claim), bytes(1), Some(10), ME).unwrap();
    }
    for second in [key("a", "1"), key("hearsay/claims", "a\0other")] {
        assert_eq!(s.set(at(0), &second, bytes(1), None, ME).err(), rejected("entriesMax", 1));
    }
    s.handle_timeout(at(10));
    s.set(at(10), &key("a", "1"), bytes(1), None, ME).unwrap();
    s.audit().unwrap();
}

#[test]
fn waiver_covers_one_key_until_all_overlapping_waivers_close() {
    let mut s = store(usize::MAX, 1);
    let accepted = [true, true, false, false].map(|is_waived| {
        s.waive_quota_of(&key("a", "1"), is_waived);
        assert_eq!(s.set(at(0), &key("a", "2"), bytes(1), None, ME).err(), rejected("bytesMax", 1));
        let longer = bytes(s.bytes() + 1);
        s.set(at(0), &key("a", "1"), longer, None, ME).is_ok()
    });
    assert_eq!(accepted, [true, true, true, false]);
}

#[test]
fn a_namespace_counts_the_keys_that_a_scan_returns_without_reading_them() {
    let (mut s, other) = (store(usize::MAX, usize::MAX), MemberId(2));
    let check = |s: &Store, ms, expected: [usize; 2]| {
        for (name, expected) in ["a", "ab"].into_iter().zip(expected) {
            let prefix = key(name, "");
            let scanned = s.scan(at(ms), &prefix, None, usize::MAX).len();
            assert_eq!(crate::shared::rows_read::by(|| _ = s.namespace_len(at(ms), &prefix)), 0);
            assert_eq!((s.namespace_len(at(ms), &prefix), scanned), (expected, expected), "{name} at {ms}");
        }
        s.audit().unwrap();
    };
    for n in 0..100 {
        s.set(at(0), &key("a", &format!("k\0{}", n % 50)), bytes(1), None, ME).unwrap();
    }
    s.set(at(0), &key("ab", "k"), bytes(1), None, ME).unwrap();
    s.set(at(0), &key("a", "brief"), bytes(1), Some(50), ME).unwrap();
    s.expect_writer(other, true);
    s.set_ephemeral(at(0), &key("a", "ephemeral"), bytes(1), other).unwrap();
    check(&s, 0, [52, 1]);
    // The expiry timer has not run yet, and watchers have not been notified of the writer's death.
    check(&s, 50, [51, 1]);
    s.update_writers(&|_| false);
    check(&s, 50, [50, 1]);
    assert_eq!(s.len() - s.namespaced(), 0);
    s.take_announcements();
    s.delete(at(60), &key("ab", "k"), ME).unwrap();
    check(&s, 60, [50, 0]);
    s.update_writers(&|_| true);
    s.take_announcements();
    check(&s, 60, [51, 0]);
}
