use super::*;
use crate::algorithms::merkle::MerkleTree;
use crate::shared::member::{Generation, Tags};
use crate::time::{Now, Wall};
use std::collections::BTreeSet;
use std::net::SocketAddr;

fn profile(name: &str, generation: u64, id: u64, revision: u64) -> Arc<Profile> {
    Arc::new(Profile {
        name: Arc::from(name),
        generation: Generation(generation),
        id: MemberId(id),
        revision,
        address: SocketAddr::from(([127, 0, 0, 1], 1)),
        tags: Tags::new(),
    })
}

fn member(name: &str, generation: u64, id: u64, incarnation: u64, liveness: Liveness) -> Member {
    Member { profile: profile(name, generation, id, 0), incarnation: Incarnation(incarnation), liveness }
}

fn member_table() -> MemberTable {
    let me = member("me", 1, 1, 0, Liveness::Alive);
    MemberTable::new(RecordHasher::new("test"), me, 7, 64, Duration::from_secs(100))
}

/// Builds the full Merkle tree of the members, as anti-entropy does.
fn tree(member_table: &MemberTable) -> MerkleTree {
    let mut tree = MerkleTree::new();
    for &(_, slot) in &member_table.ring {
        let key_hash =
            member_table.hasher.key_hash(member_table.slots[slot as usize].profile.name.as_bytes());
        tree.add(RecordHasher::bucket(key_hash), member_table.merkle_element(slot));
    }
    tree
}

const NOW: Now = Now { mono: Mono(1_000), wall: Wall(1_000_000_000) };

#[test]
fn a_higher_generation_replaces_the_slot_and_retires_the_old_id() {
    let mut r = member_table();
    assert_eq!(r.merge(NOW, &member("a", 5, 50, 3, Liveness::Alive)), Merged::New);
    let replaced = Merged::Replaced { old: MemberId(50), was: Liveness::Alive };
    assert_eq!(r.merge(NOW, &member("a", 6, 40, 0, Liveness::Alive)), replaced);
    assert_eq!(r.merge(NOW, &member("a", 5, 50, 9, Liveness::Alive)), Merged::Outdated);
    assert!(r.is_retired(MemberId(50)) && r.get(MemberId(50)).is_none());
    assert_eq!(r.successor(MemberId(50)).map(|m| m.id()), Some(MemberId(40)));
    assert_eq!(
        r.merge(NOW, &member("a", 6, 41, 0, Liveness::Alive)),
        Merged::Replaced { old: MemberId(40), was: Liveness::Alive }
    );
    assert_eq!(r.live_count(), 2);
    r.audit().unwrap();
}

#[test]
fn merge_live_orders_by_incarnation_then_liveness_and_ignores_dead() {
    let mut r = member_table();
    r.merge(NOW, &member("a", 5, 50, 3, Liveness::Alive));
    let id = MemberId(50);
    assert_eq!(r.merge_status(NOW.mono, id, Incarnation(3), Liveness::Dead), Ok(None));
    assert_eq!(r.merge_status(NOW.mono, id, Incarnation(3), Liveness::Suspect), Ok(Some(Liveness::Alive)));
    assert_eq!(r.merge_status(NOW.mono, id, Incarnation(3), Liveness::Alive), Ok(None));
    assert_eq!(r.set_liveness(NOW.mono, id, Liveness::Dead), Some(Liveness::Suspect));
    assert_eq!(r.merge_status(NOW.mono, id, Incarnation(3), Liveness::Alive), Ok(None));
    assert_eq!(r.merge_status(NOW.mono, id, Incarnation(4), Liveness::Alive), Ok(Some(Liveness::Dead)));
    assert_eq!(
        r.merge_status(NOW.mono, id, Incarnation(4 + 65_537), Liveness::Alive),
        Err(Refusal::IncarnationJump)
    );
    r.audit().unwrap();
}

#[test]
fn root_covers_only_live_members_and_ignores_merge_order() {
    let (mut a, mut b) = (member_table(), member_table());
    let members: Vec<Member> =
        (0..20).map(|i| member(&format!("m{i}"), 5, 100 + i, i, Liveness::Alive)).collect();
    members.iter().for_each(|m| assert_eq!(a.merge(NOW, m), Merged::New));
    members.iter().rev().for_each(|m| assert_eq!(b.merge(NOW, m), Merged::New));
    assert_eq!(a.root(), b.root());
    assert_eq!(tree(&a).total(), a.sum());
    a.set_liveness(NOW.mono, MemberId(105), Liveness::Dead);
    assert_ne!(a.root(), b.root());
    b.set_liveness(NOW.mono, MemberId(105), Liveness::Left);
    assert_eq!(a.root(), b.root());
    let later = NOW.mono + Duration::from_secs(101);
    assert_eq!(a.handle_timeout(later).len(), 1);
    assert_eq!(a.root(), b.root(), "forgetting the dead changes no root");
    a.audit().unwrap();
}

#[test]
fn merge_rejects_far_future_generations_incarnation_jumps_and_bad_ids() {
    let mut r = member_table();
    let day = NOW.wall.0 + 86_400_000;
    assert_eq!(
        r.merge(NOW, &member("a", day + 1, 50, 0, Liveness::Alive)),
        Merged::Refused(Refusal::GenerationAhead)
    );
    assert_eq!(
        r.merge(NOW, &member("a", day, 50, 65_537, Liveness::Alive)),
        Merged::Refused(Refusal::IncarnationJump)
    );
    assert_eq!(r.merge(NOW, &member("a", day, 50, 65_536, Liveness::Alive)), Merged::New);
    assert_eq!(r.merge(NOW, &member("b", 5, 50, 0, Liveness::Alive)), Merged::Refused(Refusal::Id));
    assert_eq!(r.merge(NOW, &member("b", 5, 0, 0, Liveness::Alive)), Merged::Refused(Refusal::Id));
}

#[test]
fn full_table_evicts_a_dead_member_or_rejects_the_new_one() {
    let mut r = member_table();
    for i in 0..63 {
        assert_eq!(r.merge(NOW, &member(&format!("m{i}"), 5, 100 + i, 0, Liveness::Alive)), Merged::New);
    }
    assert_eq!(r.merge(NOW, &member("x", 5, 999, 0, Liveness::Alive)), Merged::Refused(Refusal::Full));
    r.set_liveness(NOW.mono, MemberId(120), Liveness::Dead);
    assert_eq!(r.merge(NOW, &member("x", 5, 999, 0, Liveness::Alive)), Merged::New);
    assert!(r.get(MemberId(120)).is_none());
    assert!(r.deadline() <= NOW.mono, "who was forgotten is told at once");
    assert_eq!(r.handle_timeout(NOW.mono).iter().map(Member::id).collect::<Vec<_>>(), [MemberId(120)]);
    assert_eq!((r.deadline(), r.dead(), r.left()), (Mono::FAR, 0, 0));
    r.audit().unwrap();
}

#[test]
fn newer_instance_with_own_name_is_reported_but_not_merged() {
    let mut r = member_table();
    assert_eq!(r.merge(NOW, &member("me", 9, 77, 0, Liveness::Alive)), Merged::MyName);
    assert_eq!(r.my_id(), MemberId(1));
    r.replace_own_instance(NOW.mono, Generation(10), MemberId(88));
    assert_eq!(r.me().id(), MemberId(88));
    assert_eq!(r.live_count(), 1);
    r.audit().unwrap();
}

#[test]
fn picks_are_distinct_live_peers() {
    let mut r = member_table();
    for i in 0..40 {
        r.merge(NOW, &member(&format!("m{i}"), 5, 100 + i, 0, Liveness::Alive));
    }
    r.set_liveness(NOW.mono, MemberId(107), Liveness::Dead);
    let mut rng = Rng::from_number(3);
    let mut seen = BTreeSet::new();
    for _ in 0..400 {
        let picked = r.pick_live(&mut rng, 4);
        assert_eq!(picked.len(), 4);
        let distinct: BTreeSet<_> = picked.iter().copied().collect();
        assert_eq!(distinct.len(), 4);
        assert!(!distinct.contains(&MemberId(1)) && !distinct.contains(&MemberId(107)));
        seen.extend(distinct);
    }
    assert_eq!(seen.len(), 39);
    assert_eq!(r.pick_live(&mut rng, 100).len(), 39);
    assert_eq!(r.pick_dead(&mut rng), Some(MemberId(107)));
}

#[test]
fn find_rumor_matches_only_the_latest_revision() {
    let mut r = member_table();
    r.merge(NOW, &member("a", 5, 50, 0, Liveness::Alive));
    r.index_rumors();
    let first = r.hasher().member_rumor(&profile("a", 5, 50, 0));
    assert_eq!(r.find_rumor(first).map(|m| m.id()), Some(MemberId(50)));
    let newer = Member { profile: profile("a", 5, 50, 1), ..member("a", 5, 50, 0, Liveness::Alive) };
    assert_eq!(r.merge(NOW, &newer), Merged::Updated { profile: true, live: None });
    assert_eq!(r.find_rumor(first), None);
    let second = r.hasher().member_rumor(&newer.profile);
    assert_eq!(r.find_rumor(second).map(|m| m.profile.revision), Some(1));
}
