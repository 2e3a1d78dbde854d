//! Tests records whose short hashes collide.

use super::*;
use crate::shared::record::Hashes;
use crate::shared::wire::ListTag;

fn entry_of(key: &str, version: u64) -> Arc<Entry> {
    Arc::new(Entry { key: key.as_bytes().into(), ..(*entry(0, version)).clone() })
}

/// Runs sessions from alternating sides until the entries are equal, and returns how many it took.
fn repair(net: &mut Net, max: usize) -> usize {
    for round in 0..max {
        if net.is_equal() {
            return round;
        }
        net.compare(round % 2, (round + 1) % 2, true);
        net.run(Duration::from_secs(12));
    }
    assert!(net.is_equal(), "unequal after {max} sessions: {:?}", net.peers[0].store.len());
    max
}

/// The two keys have the same bucket and LIST tag. Both sides have one of them, and one side lacks the other.
#[test]
fn session_finds_a_key_whose_short_hash_collides() {
    let collisions = ["key/00013225", "key/00047962"];
    let hasher = RecordHasher::new("");
    let key_hashes = collisions.map(|key| hasher.key_hash(key.as_bytes()) >> 32);
    assert_eq!(key_hashes[0], key_hashes[1], "they are twins");
    for (held, missing) in [(0, 1), (1, 0)] {
        for lacks in 0..2 {
            let mut net = Net::hashed(Config::lan(), 2, 0.0, 1, hasher.clone());
            for peer in 0..2 {
                net.put(peer, &entry_of(collisions[held], 0));
            }
            net.put(1 - lacks, &entry_of(collisions[missing], 0));
            assert_eq!(repair(&mut net, 1), 1);
        }
    }
}

/// Each side has one of two colliding keys, and mistakes the other for a different version of its own.
#[test]
fn colliding_keys_on_opposite_sides_converge_in_two_sessions() {
    let collisions = ["key/00013225", "key/00047962"];
    for synced in [None, Some(Wall(START_MS).second())] {
        let mut net = Net::hashed(Config::lan(), 2, 0.0, 2, RecordHasher::new(""));
        net.synced = synced;
        net.put(0, &entry_of(collisions[0], 0));
        net.put(1, &entry_of(collisions[1], 0));
        assert!(repair(&mut net, 3) <= 2);
        assert_eq!(net.peers[0].store.len(), 2);
    }
}

/// With very short hashes, many records look identical in messages. The roots differ but the lists are equal,
/// so only a full session repairs them.
#[test]
fn full_sessions_repair_records_with_identical_hashes() {
    let mut config = Config::lan();
    config.limits.datagram_bytes_max = 1_232;
    let hasher = RecordHasher::new("short").with_hashes(Hashes::Short);
    for seed in 0..8 {
        let mut net = Net::hashed(config.clone(), 2, 0.05, seed, hasher.clone());
        net.differ(400, 100);
        let sessions = repair(&mut net, 30);
        assert_eq!(net.peers[0].store.len(), 480, "after {sessions} sessions");
        net.compare(0, 1, true);
        assert!(net.peers[0].sync.divergences(net.now()).is_empty());
    }
}

#[test]
fn sessions_find_a_member_whose_short_hashes_collide() {
    let hasher = RecordHasher::new("short").with_hashes(Hashes::Short);
    let mut net = Net::hashed(Config::lan(), 2, 0.0, 5, hasher.clone());
    let mut known = std::collections::BTreeSet::new();
    let mut collisions = 0;
    for other in (2..900).map(member) {
        let element = hasher.member_element(other.id(), hasher.profile_hash(&other.profile), 0);
        let key_hash = hasher.key_hash(other.name().as_bytes());
        let is_twin = !known.insert(ListTag::new(key_hash, hasher.member_version(element)));
        collisions += usize::from(is_twin);
        let now = net.now();
        for peer in &mut net.peers[usize::from(is_twin)..] {
            peer.member_table.merge(now, &other);
        }
    }
    assert!((1..20).contains(&collisions), "{collisions} twins");
    for round in 0..10 {
        net.compare(round % 2, (round + 1) % 2, true);
        net.run(Duration::from_secs(12));
    }
    assert_eq!(net.peers[0].member_table.live_count(), 900);
}

#[test]
fn unrepairable_difference_is_reported_with_its_peer() {
    let mut net = Net::new(2, 0.0, 3);
    net.differ(300, 1);
    net.refuse = true;
    for _ in 0..60 {
        net.compare(0, 1, false);
        net.run(Duration::from_secs(2));
    }
    let reported = net.peers[0].sync.divergences(net.now());
    assert_eq!(
        reported.iter().map(|u| (u.peer, u.tree)).collect::<Vec<_>>(),
        [(MemberId(1001), Tree::Entries)]
    );
    assert!(reported[0].lasting >= Duration::from_secs(60));
    net.refuse = false;
    for _ in 0..60 {
        net.compare(0, 1, false);
        net.run(Duration::from_secs(2));
    }
    assert!(net.is_equal());
    assert!(net.peers[0].sync.divergences(net.now()).is_empty());
}
