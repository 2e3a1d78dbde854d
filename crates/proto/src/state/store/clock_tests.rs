//! Tests expiry on members whose wall clocks are wrong.

use std::sync::Arc;

use super::lifecycle::tombstone_of;
use super::*;
use crate::shared::entry::Entry;
use crate::time::Wall;

const START_MS: u64 = 1_700_000_000_000;
const HOUR_MS: u64 = 3_600_000;
const HALF_HOUR_MS: u64 = 1_800_000;
const ME: MemberId = MemberId(1);

/// `ms` after the start, on a member whose clock is `ahead_ms` ahead.
fn at(ms: u64, ahead_ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(START_MS + ms + ahead_ms) }
}

fn store() -> Store {
    Store::new(&Config::lan(), RecordHasher::new("clock"))
}

fn value(key: &[u8], ttl_ms: u64) -> Arc<Entry> {
    let version = Version { stamp: Stamp::at(Wall(START_MS)), writer: MemberId(9) };
    Arc::new(Entry {
        key: key.into(),
        value: b"value"[..].into(),
        version,
        tombstone: false,
        ttl_ms: Some(ttl_ms),
    })
}

/// Runs the store's timer until it is idle, and returns the entries that it reports.
fn settle(store: &mut Store, now: Now) -> Vec<Arc<Entry>> {
    let mut announced = Vec::new();
    for later in 0..20 {
        announced
            .extend(store.handle_timeout(Now { mono: now.mono + Duration::from_millis(5 * later), ..now }));
    }
    announced
}

#[test]
fn value_received_under_a_fast_clock_is_revived_after_correction() {
    let mut s = store();
    let entry = value(b"k", HALF_HOUR_MS);
    assert!(matches!(s.merge(at(1_000, HOUR_MS), &entry), MergedEntry::Accepted { .. }));
    assert_eq!(s.get(at(1_000, HOUR_MS), b"k"), None, "it has expired by the local clock");
    s.set_clock_offset(HOUR_MS as i64);
    // Much later, but still within the TTL.
    settle(&mut s, at(600_000, HOUR_MS));
    s.set_clock_offset(0);
    let announced = settle(&mut s, at(601_000, 0));
    assert_eq!(announced, std::slice::from_ref(&entry), "watchers get it");
    assert_eq!(s.get(at(602_000, 0), b"k"), Some(entry.clone()));
    s.audit().unwrap();
    // The root matches that of a member on which the value never expired.
    let mut other = store();
    other.merge(at(602_000, 0), &entry);
    let now = at(605_000, 0);
    let settled = now.wall.second().minus(3);
    assert_eq!(s.settled_root(now, settled), other.settled_root(now, settled));
    let now = at(HALF_HOUR_MS, 0);
    assert_eq!((settle(&mut s, now).len(), s.get(now, b"k")), (1, None), "it expires on time");
}

#[test]
fn value_is_revived_even_if_it_seemed_to_expire_just_before_arrival() {
    let mut s = store();
    s.handle_timeout(at(0, 0));
    let entry = value(b"k", HOUR_MS - 5_000);
    s.merge(at(1_000, HOUR_MS), &entry);
    assert_eq!(s.get(at(1_000, HOUR_MS), b"k"), None, "it has expired by the local clock");
    assert_eq!(settle(&mut s, at(2_000, 0)), std::slice::from_ref(&entry));
    assert_eq!(s.get(at(3_000, 0), b"k"), Some(entry));
}

#[test]
fn member_with_a_fast_clock_rejects_a_premature_tombstone() {
    let mut s = store();
    s.set_clock_offset(HOUR_MS as i64);
    let entry = value(b"k", HALF_HOUR_MS);
    let now = at(1_000, HOUR_MS);
    assert_eq!(s.merge(now, &tombstone_of(&entry)), MergedEntry::Refused(RefusedEntry::Ahead));
    s.set_clock_offset(0);
    assert!(matches!(s.merge(at(2_000, 0), &entry), MergedEntry::Accepted { .. }), "as from any other");
    // Before any peer has reported its time, the tombstone is accepted. The value that follows is retained.
    let mut early = store();
    early.merge(now, &tombstone_of(&entry));
    early.merge(now, &entry);
    settle(&mut early, at(2_000, 0));
    assert_eq!(early.get(at(2_000, 0), b"k"), Some(entry));
    // A tombstone is accepted if its value has also expired by the peers' clocks.
    s.set_clock_offset(HOUR_MS as i64);
    let over = tombstone_of(&value(b"over", 1_000));
    assert!(matches!(s.merge(at(2_000, HOUR_MS), &over), MergedEntry::Accepted { .. }));
}

#[test]
fn values_expired_by_a_clock_jump_are_revived() {
    let mut s = store();
    for i in 0..3_000 {
        s.set(at(0, 0), format!("k{i}").as_bytes(), b"v"[..].into(), Some(HALF_HOUR_MS), ME).unwrap();
    }
    s.handle_timeout(at(60_000, 0));
    assert_eq!(settle(&mut s, at(61_000, HOUR_MS)).len(), 3_000, "watchers see the expiries");
    assert_eq!(s.len(), 0);
    assert_eq!(settle(&mut s, at(70_000, 0)).len(), 3_000, "watchers see the revivals");
    assert_eq!((s.len(), s.tombstones()), (3_000, 0));
    s.audit().unwrap();
}

#[test]
fn member_without_peers_notices_a_clock_correction() {
    let mut s = store();
    s.set(at(0, 0), b"k", b"v"[..].into(), Some(HALF_HOUR_MS), ME).unwrap();
    s.handle_timeout(at(60_000, 0));
    assert_eq!(settle(&mut s, at(61_000, HOUR_MS)).len(), 1);
    let next = s.deadline();
    assert!(next <= at(63_000, 0).mono, "{next:?}");
    assert_eq!(s.handle_timeout(Now { mono: next, ..at(63_000, 0) }).len(), 1);
    assert!(s.get(at(64_000, 0), b"k").is_some());
}

#[test]
fn overwritten_value_is_not_revived() {
    let mut s = store();
    s.merge(at(1_000, HOUR_MS), &value(b"k", HALF_HOUR_MS));
    let newer = s.set(at(2_000, HOUR_MS), b"k", b"newer"[..].into(), None, ME).unwrap();
    assert_eq!(settle(&mut s, at(3_000, 0)), []);
    assert_eq!(s.get(at(3_000, 0), b"k"), Some(newer));
    s.audit().unwrap();
}

#[test]
fn peer_with_a_fast_clock_cannot_expire_a_local_value() {
    let (mut s, entry) = (store(), value(b"k", 5_000));
    let now = at(1_000, 0);
    s.merge(now, &entry);
    // The tombstone is within the tolerated clock skew of 10 s.
    assert_eq!(s.merge(now, &tombstone_of(&entry)), MergedEntry::Known);
    assert_eq!(s.settled_root(now, now.wall.second().plus(8)), None);
    assert_eq!(s.get(at(4_999, 0), b"k"), Some(entry.clone()));
    // A member that received the premature tombstone first still accepts the value.
    let mut late = store();
    assert!(matches!(late.merge(now, &tombstone_of(&entry)), MergedEntry::Accepted { .. }));
    assert!(matches!(late.merge(now, &entry), MergedEntry::Accepted { .. }));
    assert_eq!(late.get(now, b"k"), Some(entry));
    late.audit().unwrap();
}

#[test]
fn restore_drops_a_premature_tombstone() {
    let (mut s, entry) = (store(), value(b"k", HALF_HOUR_MS));
    s.track_unsaved();
    let key_hash = s.hasher.key_hash(b"k");
    s.restore(at(1_000, 0), key_hash, &tombstone_of(&entry), &s.hasher.entry(&entry));
    assert_eq!(s.rows(), 0);
    let mut writes = Vec::new();
    s.take_unsaved(&mut writes, 10, 1_000);
    assert_eq!(writes.len(), 1, "it is removed from disk");
    assert!(matches!(s.merge(at(1_000, 0), &entry), MergedEntry::Accepted { .. }));
}

#[test]
fn retained_values_are_discarded_once_certainly_expired() {
    let mut s = store();
    s.merge(at(1_000, HOUR_MS), &value(b"k", HALF_HOUR_MS));
    assert!(s.early.bytes > 0);
    s.handle_timeout(at(70_000, HOUR_MS));
    assert_eq!(s.early.bytes, 0, "no peer has reported a clock offset");
}

#[test]
fn prematurely_expired_value_can_be_deleted_and_blocks_a_default() {
    let (mut s, now) = (store(), at(1_000, HOUR_MS));
    s.merge(now, &value(b"k", HALF_HOUR_MS));
    s.set_clock_offset(HOUR_MS as i64);
    assert_eq!(s.set_default(now, b"k", b"default"[..].into(), ME), Ok(None), "the others have a value");
    assert!(s.delete(now, b"k", ME).unwrap().is_some());
    assert_eq!(s.delete(now, b"k", ME), Ok(None), "only once");
    assert_eq!(settle(&mut s, at(2_000, 0)), []);
    assert_eq!(s.get(at(2_000, 0), b"k"), None, "it is not revived");
    let over = at(HALF_HOUR_MS, HOUR_MS);
    s.merge(over, &value(b"over", HALF_HOUR_MS));
    assert_eq!(s.delete(over, b"over", ME), Ok(None), "it has expired on all members");
}

#[test]
fn only_the_latest_expired_value_of_a_key_is_retained() {
    let mut s = store();
    s.set_clock_offset(HOUR_MS as i64);
    let mut write = |n: u64| {
        let version = Version { stamp: Stamp::at(Wall(START_MS + n)), writer: MemberId(9) };
        let entry = Arc::new(Entry { version, ..(*value(b"k", HALF_HOUR_MS)).clone() });
        s.merge(at(1_000, HOUR_MS), &entry);
        s.early.bytes
    };
    let once = write(0);
    assert!(once > 0);
    assert!((1..500).all(|n| write(n) == once));
    assert_eq!(settle(&mut s, at(2_000, 0)).len(), 1);
    assert_eq!(s.version_of(b"k").map(|version| version.stamp), Some(Stamp::at(Wall(START_MS + 499))));
    assert_eq!(s.early.bytes, 0);
    s.audit().unwrap();
}

#[test]
fn history_grows_by_at_most_ten_seconds_and_only_while_a_peer_needs_it() {
    let history = |store: &mut Store, now: Now| {
        (1..).take_while(|secs| store.view(now, now.wall.second().minus(*secs)).is_some()).count()
    };
    for (age, secs) in [(4, 14), (13, 23), (14, 24), (15, 14)] {
        let (mut store, start) = (store(), at(0, 0));
        store.keep_history_for(start, start.wall.second().minus(age));
        store.keep_history_for(start, start.wall.second().minus(3));
        assert_eq!([30_000, 80_000].map(|ms| history(&mut store, at(ms, 0))), [secs, 14]);
    }
}
