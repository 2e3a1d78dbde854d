//! Measures the heap usage of the store and its Merkle tree.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod counting;

use std::sync::Arc;

use counting::{BYTES, allocations};
use hearsay_proto::Config;
use hearsay_proto::member::MemberId;
use hearsay_proto::merkle::MerkleTree;
use hearsay_proto::record::RecordHasher;
use hearsay_proto::rng::Rng;
use hearsay_proto::store::Store;
use hearsay_proto::time::{Mono, Now, Wall};

/// Runs `make`, and returns its result with the net bytes that it allocated.
fn heap<T>(make: impl FnOnce() -> T) -> (T, isize) {
    let before = BYTES.get();
    let made = make();
    (made, BYTES.get() - before)
}

#[test]
fn merkle_tree_memory_grows_and_shrinks_with_its_elements() {
    let scatter = |n: u64| (n.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 48) as u16;
    let (mut tree, empty) = heap(MerkleTree::new);
    assert_eq!(empty, 0);
    let ((), full) = heap(|| (0..1_000_000).for_each(|n| tree.add(scatter(n), n.into())));
    assert!(tree.levels() == 4 && full < 1_200_000, "{full} B for a million elements");
    let ((), back) = heap(|| (0..1_000_000).for_each(|n| tree.remove(scatter(n), n.into())));
    assert!(full + back < 1_024, "{} B are left", full + back);
}

#[test]
fn slow_store_overhead_is_at_most_60_bytes_per_entry() {
    const KEYS: usize = 200_000;
    let mut rng = Rng::from_number(1);
    let now = |ms: u64| Now { mono: Mono(ms * 1_000_000), wall: Wall(1_700_000_000_000 + ms) };
    let (mut store, _) = heap(|| Store::new(&Config::lan(), RecordHasher::new("heap")));
    let value: Arc<[u8]> = Arc::from([b'v'; 40]);
    let ((), bytes) = heap(|| {
        for n in 0..KEYS as u64 {
            let key = format!("{:016x}", rng.u64());
            store.set(now(n / 4), key.as_bytes(), value.clone(), None, MemberId(7)).unwrap();
        }
        // Let the change log expire, so that it is not counted.
        let later = now(KEYS as u64);
        store.settled_root(later, later.wall.second());
    });
    let over = (bytes as f64 - store.bytes() as f64) / KEYS as f64;
    println!("{over:.1} B beside each key and value");
    assert!(store.len() == KEYS && over <= 60.0, "{over:.1} B beside each key and value");
}

#[test]
fn a_write_takes_three_allocations_and_a_read_none() {
    const KEYS: usize = 20_000;
    let now = Now { mono: Mono(0), wall: Wall(1_700_000_000_000) };
    let mut store = Store::new(&Config::lan(), RecordHasher::new("heap"));
    let value: Arc<[u8]> = Arc::from([b'v'; 100]);
    let keys: Vec<String> = (0..KEYS).map(|n| format!("user/{:09}", n * 7_919 % KEYS)).collect();
    for round in ["new", "existing"] {
        let calls = allocations(|| {
            for key in &keys {
                store.set(now, key.as_bytes(), value.clone(), None, MemberId(7)).unwrap();
            }
        });
        // One allocation each for the returned entry, its key and its phases. Pages and indexes grow only
        // rarely.
        let each = calls as f64 / KEYS as f64;
        assert!(each < 3.5, "{each:.2} allocations for each {round} key");
    }
    let read = || assert!(keys.iter().all(|key| store.value(now, key.as_bytes()) == Some(&value)));
    assert_eq!(allocations(read), 0);
}

#[test]
fn a_store_without_peers_frees_its_change_log_by_a_timer() {
    const KEYS: isize = 10_000;
    let at = |mono: Mono| Now { mono, wall: Wall(1_700_000_000_000 + mono.0 / 1_000_000) };
    let mut store = Store::new(&Config::lan(), RecordHasher::new("heap"));
    for n in 0..KEYS {
        store.set(at(Mono(0)), format!("k{n}").as_bytes(), Arc::default(), None, MemberId(7)).unwrap();
    }
    let ((), change) = heap(|| {
        for _ in 0..20 {
            if store.deadline() != Mono::FAR {
                store.handle_timeout(at(store.deadline()));
            }
        }
    });
    assert_eq!(store.deadline(), Mono::FAR);
    // Each logged creation takes 24 to 40 B, and its bucket's sums take the rest.
    assert!((-80..=-60).contains(&(change / KEYS)), "{} B for each change", change / KEYS);
}
