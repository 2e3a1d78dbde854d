//! Tests short tombstones (`S10`), and the stamps around defaults.

use super::*;
use crate::shared::entry::NAMESPACED;
use crate::time::Wall;

const START_MS: u64 = 1_700_000_000_000;
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const TTL: Option<u64> = Some(30 * MINUTE);
const A: MemberId = MemberId(0x1111_2222_3333_4444);
const B: MemberId = MemberId(0x5555_6666_7777_8888);

fn at(ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(START_MS + ms) }
}

fn store() -> Store {
    let mut store = Store::new(&Config::lan(), RecordHasher::new("retention"));
    store.shorten_tombstones(b"sessions");
    store
}

fn key() -> Vec<u8> {
    [NAMESPACED, b"sessions\0id"].concat()
}

fn set(store: &mut Store, ms: u64, ttl_ms: Option<u64>, writer: MemberId) -> Arc<Entry> {
    store.set(at(ms), &key(), b"value"[..].into(), ttl_ms, writer).unwrap()
}

fn rows_at(store: &mut Store, ms: u64) -> usize {
    store.handle_timeout(at(ms));
    store.audit().unwrap();
    store.rows()
}

#[test]
fn an_expired_or_deleted_session_is_forgotten_a_little_after_its_ttl() {
    let mut s = store();
    let first = set(&mut s, 0, TTL, A);
    assert_eq!((rows_at(&mut s, 33 * MINUTE), s.tombstones()), (1, 1));
    assert_eq!(rows_at(&mut s, 35 * MINUTE), 0);
    assert_eq!(s.merge(at(HOUR), &first), MergedEntry::Refused(RefusedEntry::Old));

    set(&mut s, 2 * HOUR, TTL, A);
    s.delete(at(2 * HOUR + 20 * MINUTE), &key(), B).unwrap().unwrap();
    // Another member may have touched the session just before the delete.
    assert_eq!(rows_at(&mut s, 2 * HOUR + 53 * MINUTE), 1);
    assert_eq!(rows_at(&mut s, 2 * HOUR + 55 * MINUTE), 0);
}

#[test]
fn other_keys_keep_their_tombstones_for_a_day() {
    let mut s = store();
    for other in [b"plain".to_vec(), [NAMESPACED, b"other\0id"].concat()] {
        assert_eq!(s.set(at(0), &other, b"value"[..].into(), TTL, A).unwrap().version.writer, A);
    }
    s.delete_unknown_key(at(0), &key(), A).unwrap();
    assert_eq!((rows_at(&mut s, 23 * HOUR), rows_at(&mut s, 25 * HOUR)), (3, 0));
}

#[test]
fn a_write_inherits_the_retention_of_the_value_that_it_replaces() {
    for (ttl_ms, kept_hours) in [(Some(5 * HOUR), 5), (Some(100 * HOUR), 24), (None, 24)] {
        let mut s = store();
        let long = set(&mut s, 0, ttl_ms, A);
        set(&mut s, 1, TTL, B);
        s.delete(at(2), &key(), A).unwrap().unwrap();
        assert_eq!(rows_at(&mut s, kept_hours * HOUR), 1);
        assert!(!matches!(s.merge(at(kept_hours * HOUR), &long), MergedEntry::Accepted { .. }));
    }
}

#[test]
fn members_extend_the_winners_retention_identically() {
    let (mut a, mut b) = (store(), store());
    let (long, short) = (set(&mut a, 0, None, A), set(&mut b, 1, TTL, B));
    assert!(matches!(a.merge(at(2), &short), MergedEntry::Accepted { .. }));
    assert!(matches!(b.merge(at(2), &long), MergedEntry::Outdated { .. }));
    let extended = a.inherit_retention(at(2), &key(), long.version).unwrap();
    assert_eq!(b.inherit_retention(at(2), &key(), long.version), Some(extended.clone()));
    assert_eq!(b.inherit_retention(at(2), &key(), long.version), None);
    assert!(extended.version > short.version && extended.ttl_ms == TTL);

    let mut c = store();
    c.merge(at(2), &short);
    let merged = c.merge(at(3), &extended);
    assert!(matches!(merged, MergedEntry::Accepted { before: Some(Replaced { renewed: true, .. }), .. }));
    assert_eq!((rows_at(&mut c, 23 * HOUR), rows_at(&mut c, 25 * HOUR)), (1, 0));
}

#[test]
fn session_removed_under_a_fast_clock_is_accepted_again() {
    let mut s = store();
    let entry = set(&mut s, 0, TTL, A);
    let ahead = Now { mono: at(1).mono, wall: at(Retention::of(entry.version).ms() + 1).wall };
    s.handle_timeout(ahead);
    assert_eq!(s.rows(), 0);
    assert!(matches!(s.merge(at(2), &entry), MergedEntry::Accepted { .. }));
    assert_eq!(s.get(at(2), &key()), Some(entry));
    s.audit().unwrap();
}

#[test]
fn a_write_in_the_same_millisecond_as_a_delete_wins_over_the_default_that_follows_it() {
    let value = |text: &[u8]| Arc::from(text);
    let (mut a, mut b, mut c) = (store(), store(), store());
    a.set(at(0), b"k", value(b"old"), None, A).unwrap();
    let deleted = a.delete(at(1), b"k", A).unwrap().unwrap();
    b.merge(at(1), &deleted);
    c.merge(at(1), &deleted);
    let default_of_b = b.set_default(at(1), b"k", value(b"default"), B).unwrap().unwrap();
    for (store, writer) in [(&mut a, A), (&mut b, B), (&mut c, MemberId(1))] {
        assert!(store.set(at(1), b"k", value(b"new"), None, writer).unwrap().version > default_of_b.version);
    }
}

#[test]
fn accidental_mark_is_ignored_on_entries_that_cannot_be_short() {
    // As a retention, its last byte would mean 1 s.
    let older = MemberId(0x1234_5678_b5e7_d300);
    let mut s = store();
    s.delete_unknown_key(at(0), b"plain", older).unwrap();
    assert_eq!(rows_at(&mut s, 23 * HOUR), 1);

    for ttl_ms in [None, TTL, Some(crate::shared::entry::ephemeral_ttl_ms(0))] {
        let version = Version { stamp: Stamp::at(at(0).wall), writer: older };
        let entry = Entry { key: key().into(), value: Arc::default(), version, tombstone: false, ttl_ms };
        let mut s = store();
        s.merge(at(0), &Arc::new(entry));
        assert_eq!(s.inherit_retention(at(0), &key(), Version { stamp: Stamp(1), writer: A }), None);
        s.delete(at(1), &key(), A).unwrap().unwrap();
        assert_eq!(rows_at(&mut s, 23 * HOUR), 1, "{ttl_ms:?}");
    }
}
