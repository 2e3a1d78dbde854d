use std::collections::BTreeMap;

use proptest::prelude::*;

use super::remote::{MESSAGE_BYTES_MAX, seal};
use super::*;
use crate::rng::Rng;

fn key() -> HashKey {
    HashKey::new("test")
}

fn element(key: &HashKey, number: u64) -> (u16, u128) {
    let mut block = [0; 64];
    block[..8].copy_from_slice(&number.to_le_bytes());
    (HashKey::bucket_of(key.name(&number.to_le_bytes())), key.element(&block))
}

fn tree(elements: impl IntoIterator<Item = (u16, u128)>) -> MerkleTree {
    let mut tree = MerkleTree::new();
    elements.into_iter().for_each(|(bucket, element)| tree.add(bucket, element));
    tree
}

/// Checks every sum in the tree against a recomputation from the elements.
fn check<'a>(tree: &MerkleTree, elements: impl Iterator<Item = &'a (u16, u128)>) {
    let mut sums: Vec<Vec<u128>> = (0..=LEVEL_MAX).map(|level| vec![0; 1 << (4 * level)]).collect();
    for (bucket, element) in elements {
        for (level, sums) in sums.iter_mut().enumerate() {
            let sum = &mut sums[usize::from(*bucket) >> (16 - 4 * level)];
            *sum = sum.wrapping_add(*element);
        }
    }
    for (level, sums) in (0..).zip(&sums) {
        for (index, sum) in (0..=u16::MAX).zip(sums) {
            assert_eq!(
                tree.sum(level, index),
                *sum,
                "level {level}, node {index} of {} elements",
                tree.len()
            );
        }
    }
}

#[test]
fn hashes_depend_on_label_use_and_input() {
    let (a, b) = (key(), HashKey::new("other"));
    assert_eq!(a.element(&[7; 64]), key().element(&[7; 64]));
    assert_ne!(a.element(&[7; 64]), b.element(&[7; 64]));
    assert_ne!(a.element(&[7; 64]), a.element(&[8; 64]));
    assert_ne!(a.element(&[7; 64]) as u64, a.name(&[7; 64]));
    assert_eq!(HashKey::bucket_of(0x1234 << 48 | 5), 0x1234);
    assert_ne!(a.long(b"x"), a.long(b"y"));
    let root = a.root(1, 5);
    assert_eq!(root, a.node(1, 0, 0, 5));
    for other in [a.root(2, 5), a.root(1, 6), a.node(1, 1, 0, 5), a.node(1, 0, 1, 5), b.root(1, 5)] {
        assert_ne!(root, other);
    }
    // The hash of the protocol: BLAKE3 keyed, first bytes little-endian.
    let derived = blake3::derive_key("hearsay 2026 element v1", b"test");
    let hash = blake3::keyed_hash(&derived, &[7; 64]);
    assert_eq!(a.element(&[7; 64]).to_le_bytes(), hash.as_bytes()[..16]);
    assert_eq!(format!("{a:?}"), "HashKey");
}

#[test]
fn ranges_tile_the_buckets() {
    for level in 0..=LEVEL_MAX {
        let mut next = 0u32;
        for index in 0..16u32.pow(u32::from(level)) {
            assert!(node_exists(level, index as u16));
            let range = bucket_range(level, index as u16);
            assert_eq!(u32::from(*range.start()), next);
            next = u32::from(*range.end()) + 1;
        }
        assert_eq!(next, 65_536);
    }
    assert!(!node_exists(0, 1) && !node_exists(1, 16) && !node_exists(3, 4096) && !node_exists(5, 0));
    assert!(node_exists(4, u16::MAX));
    // An index out of range wraps around, and never panics.
    assert_eq!(bucket_range(1, 16), bucket_range(1, 0));
    assert_eq!(bucket_range(255, 7), 7..=7);
}

#[test]
fn list_level_follows_rule_s4() {
    for (n, level) in [
        (0, 0),
        (16, 0),
        (220, 0),
        (221, 1),
        (256, 1),
        (257, 2),
        (4096, 2),
        (4097, 3),
        (65_536, 3),
        (65_537, 4),
        (1_000_000, 4),
        (usize::MAX, 4),
    ] {
        assert_eq!(list_level(n), level, "n = {n}");
    }
}

#[test]
fn levels_follow_the_number_of_elements_and_sums_do_not_change() {
    let key = key();
    let elements: Vec<_> = (0..70_000).map(|n| element(&key, n)).collect();
    let mut tree = MerkleTree::new();
    assert_eq!((tree.levels(), tree.total()), (0, 0));
    let expect = [(16, 0), (17, 1), (256, 1), (257, 2), (4096, 2), (4097, 3), (16_384, 3), (16_385, 4)];
    for (count, (bucket, element)) in elements.iter().enumerate() {
        tree.add(*bucket, *element);
        if let Some((n, levels)) = expect.iter().find(|(n, _)| *n == count + 1) {
            assert_eq!(tree.levels(), *levels, "at {n}");
            check(&tree, elements[..*n].iter());
        }
    }
    // A level frees its array only below a quarter of its size, so that a few changes do not reallocate it.
    let mut seen = vec![];
    for (count, (bucket, element)) in elements.iter().enumerate().rev() {
        tree.remove(*bucket, *element);
        assert_eq!(tree.len(), count);
        if seen.last() != Some(&tree.levels()) {
            seen.push(tree.levels());
            check(&tree, elements[..count].iter());
        }
    }
    assert_eq!(seen, [4, 3, 2, 1, 0]);
    assert!(tree.is_empty() && tree.total() == 0);
}

#[test]
fn a_walk_finds_every_difference() {
    let key = key();
    for n in [300u64, 5000, 70_000] {
        let ours = tree((0..n).map(|i| element(&key, i)));
        let mut theirs = ours.clone();
        assert_eq!(key.root(3, ours.total()), key.root(3, theirs.total()));
        let changed: Vec<_> = (0..5).map(|i| element(&key, i * n / 5)).collect();
        for (bucket, old) in &changed {
            theirs.replace(*bucket, *old, !*old);
        }
        assert_ne!(key.root(3, ours.total()), key.root(3, theirs.total()));
        let none = |_: u8, _: u16| 0;
        let (mut open, mut asked) = (vec![0u16], 0);
        for level in 0..list_level(n as usize) {
            let mut next = vec![];
            for index in open {
                let a = ours.digests(&key, 99, level, index, &none).unwrap();
                let b = theirs.digests(&key, 99, level, index, &none).unwrap();
                asked += 1;
                next.extend((0..16u16).filter(|i| differing(&a, &b) & (1 << i) != 0).map(|i| index * 16 + i));
            }
            open = next;
        }
        let level = list_level(n as usize);
        for (bucket, _) in &changed {
            assert!(open.iter().any(|index| bucket_range(level, *index).contains(bucket)));
        }
        assert!(open.len() <= 5 && asked <= 5 * usize::from(level), "{asked} nodes asked");
    }
    assert_eq!(MerkleTree::new().digests(&key, 0, 4, 0, &|_, _| 0), None);
    assert_eq!(MerkleTree::new().digests(&key, 0, 1, 16, &|_, _| 0), None);
    assert!(MerkleTree::new().digests(&key, 0, 3, 4095, &|_, _| 0).is_some());
    assert_eq!(differing(&[0; 16], &[0; 16]), 0);
    assert_eq!(differing(&core::array::from_fn(|i| i as u32), &[0; 16]), 0xFFFE);
}

#[derive(Clone, Debug)]
enum Step {
    Set(u8, u64),
    Delete(u8),
    Bulk(Vec<u16>),
    Clear,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        12 => (any::<u8>(), 0..4u64).prop_map(|(name, version)| Step::Set(name, version)),
        6 => any::<u8>().prop_map(Step::Delete),
        1 => proptest::collection::vec(256..2000u16, 0..600).prop_map(Step::Bulk),
        1 => Just(Step::Clear),
    ];
    proptest::collection::vec(step, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// Compares the tree after random steps with a map of its elements, from which each sum is computed.
    #[test]
    fn slow_tree_sums_match_a_recomputation(steps in steps(), probe in any::<u16>()) {
        let key = key();
        let mut held: BTreeMap<(u16, u32), (u16, u128)> = BTreeMap::new();
        let mut tree = MerkleTree::new();
        let mut serial = 0;
        for step in steps {
            match step {
                Step::Set(name, version) => {
                    let bucket = element(&key, u64::from(name)).0;
                    let new = (bucket, element(&key, u64::from(name) << 8 | version).1);
                    match held.insert((u16::from(name), 0), new) {
                        Some(old) if version % 2 == 0 => tree.replace(bucket, old.1, new.1),
                        Some(old) => {
                            tree.remove(bucket, old.1);
                            tree.add(bucket, new.1);
                        }
                        None => tree.add(bucket, new.1),
                    }
                }
                Step::Delete(name) => {
                    if let Some((bucket, element)) = held.remove(&(u16::from(name), 0)) {
                        tree.remove(bucket, element);
                    }
                }
                Step::Bulk(names) => {
                    let new: Vec<_> = names.iter().map(|name| element(&key, u64::from(*name))).collect();
                    for (name, pair) in names.iter().zip(&new) {
                        serial += 1;
                        held.insert((*name, serial), *pair);
                    }
                    new.into_iter().for_each(|(bucket, element)| tree.add(bucket, element));
                }
                Step::Clear => {
                    let all = std::mem::take(&mut held).into_values();
                    all.for_each(|(bucket, element)| tree.remove(bucket, element));
                }
            }
            prop_assert_eq!(tree.len(), held.len());
            check(&tree, held.values());
        }
        let mut fresh = MerkleTree::new();
        held.values().for_each(|(bucket, element)| fresh.add(*bucket, *element));
        for level in 0..LEVEL_MAX {
            let index = if level == 0 { 0 } else { probe >> (4 * (4 - level)) };
            prop_assert_eq!(
                fresh.digests(&key, 5, level, index, &|_, _| 0),
                tree.digests(&key, 5, level, index, &|_, _| 0)
            );
        }
    }

    /// A tree without its late changes has the same digests as the tree before them, at every node.
    #[test]
    fn undoing_late_changes_gives_the_earlier_tree(
        early in proptest::collection::vec(any::<u16>(), 0..400),
        late in proptest::collection::vec((any::<u16>(), 0..3u8), 0..60),
        probe in any::<u16>()
    ) {
        let key = key();
        let mut tree = MerkleTree::new();
        let mut held: BTreeMap<u16, (u16, u128)> = BTreeMap::new();
        for name in early {
            let new = element(&key, u64::from(name));
            if held.insert(name, new).is_none() {
                tree.add(new.0, new.1);
            }
        }
        let before = tree.clone();
        let mut delta = Delta::default();
        for (version, (name, kind)) in late.into_iter().enumerate() {
            let name = held.keys().nth(usize::from(name) % held.len().max(1)).copied().filter(|_| kind > 0).unwrap_or(name);
            let bucket = element(&key, u64::from(name)).0;
            let old = held.get(&name).map(|(_, element)| *element);
            let new = (kind < 2).then(|| element(&key, u64::from(name) | (version as u64 + 1) << 20).1);
            match (old, new) {
                (Some(old), Some(new)) => tree.replace(bucket, old, new),
                (Some(old), None) => tree.remove(bucket, old),
                (None, Some(new)) => tree.add(bucket, new),
                (None, None) => {}
            }
            match new {
                Some(new) => held.insert(name, (bucket, new)),
                None => held.remove(&name),
            };
            delta.add(bucket, new.unwrap_or(0).wrapping_sub(old.unwrap_or(0)));
        }
        for level in 0..LEVEL_MAX {
            let index = if level == 0 { 0 } else { probe >> (4 * (4 - level)) };
            let mut added = [0; FANOUT];
            delta.add_children(level, index, &mut added);
            prop_assert_eq!(
                tree.digests(&key, 8, level, index, &|_, child| added[usize::from(child) % FANOUT]),
                before.digests(&key, 8, level, index, &|_, _| 0)
            );
        }
    }

    #[test]
    fn map_roots_are_equal_only_for_equal_content(
        steps in proptest::collection::vec((0..400u16, 0..4u8), 0..600), swap in any::<u64>()
    ) {
        let mut map = MerkleMap::new();
        let mut oracle: BTreeMap<Vec<u8>, Vec<u8>> = BTreeMap::new();
        for (name, value) in steps {
            let name = format!("key/{name}").into_bytes();
            if value == 3 {
                prop_assert_eq!(map.delete(&name), oracle.remove(&name).is_some());
            } else {
                let old = oracle.insert(name.clone(), vec![value]);
                prop_assert_eq!(map.set(&name, &[value]), old != Some(vec![value]));
            }
            prop_assert_eq!(map.len(), oracle.len());
        }
        // The same content in another order.
        let mut names: Vec<_> = oracle.iter().collect();
        names.sort_by_key(|(name, _)| blake3::hash(&[name.as_slice(), &swap.to_le_bytes()].concat()).as_bytes()[0]);
        let mut other = MerkleMap::new();
        for (name, value) in &names {
            other.set(name, value);
            prop_assert!(other.contains(name));
        }
        prop_assert_eq!(map.root(), other.root());
        prop_assert_eq!(map.diff(&other), Diff { keys: vec![], compared: 1 });
        if let Some((name, _)) = names.first() {
            other.set(name, b"another");
            prop_assert_ne!(map.root(), other.root());
            prop_assert_eq!(map.diff(&other).keys, vec![name.to_vec()]);
            other.delete(name);
            prop_assert_ne!(map.root(), other.root());
            prop_assert_eq!(map.diff(&other).keys, vec![name.to_vec()]);
        }
    }

    #[test]
    fn diff_returns_exactly_the_differing_keys(
        ours in proptest::collection::btree_map(0..2000u16, 0..3u8, 0..400),
        theirs in proptest::collection::btree_map(0..2000u16, 0..3u8, 0..400)
    ) {
        let build = |held: &BTreeMap<u16, u8>| {
            let mut map = MerkleMap::new();
            held.iter().for_each(|(name, value)| { map.set(&name.to_be_bytes(), &[*value]); });
            map
        };
        let want: Vec<Vec<u8>> = (0..2000u16)
            .filter(|name| ours.get(name) != theirs.get(name))
            .map(|name| name.to_be_bytes().to_vec())
            .collect();
        prop_assert_eq!(&build(&ours).diff(&build(&theirs)).keys, &want);
        prop_assert_eq!(&build(&theirs).diff(&build(&ours)).keys, &want);
    }
}

#[test]
fn diff_skips_equal_subtrees() {
    let mut ours = MerkleMap::new();
    for name in 0..100_000u32 {
        ours.set(&name.to_be_bytes(), b"value");
    }
    let mut theirs = ours.clone();
    theirs.set(&77_777u32.to_be_bytes(), b"other");
    let one = ours.diff(&theirs);
    assert_eq!(one.keys, vec![77_777u32.to_be_bytes().to_vec()]);
    // At most the root, and 16 children on each of log16(100,000 / 16) levels and one more.
    assert!(one.compared <= 1 + 16 * 5, "{}", one.compared);
    for name in 0..100u32 {
        theirs.delete(&(name * 1000).to_be_bytes());
    }
    let hundred = ours.diff(&theirs);
    assert_eq!(hundred.keys.len(), 101);
    assert!(hundred.compared < 101 * 16 * 4, "{}", hundred.compared);
    assert_eq!(ours.diff(&ours).compared, 1);
    assert_eq!(ours.diff(&MerkleMap::new()).keys.len(), 100_000);
    assert!(!ours.is_empty() && MerkleMap::new().is_empty());
    ours.clear();
    assert_eq!(ours.root(), MerkleMap::new().root());
    // Moving a byte from the value to the key changes the root.
    let (mut a, mut b) = (MerkleMap::new(), MerkleMap::new());
    a.set(b"ab", b"c");
    b.set(b"a", b"bc");
    assert_ne!(a.root(), b.root());
}

/// A map whose keys are these numbers, padded to `width` bytes.
fn numbered(numbers: impl Iterator<Item = usize>, width: usize) -> MerkleMap {
    let mut map = MerkleMap::new();
    for number in numbers {
        map.set(format!("{number:0width$}").as_bytes(), b"value");
    }
    map
}

const UNLIMITED: usize = usize::MAX;

fn next_question(comparison: &mut Comparison, map: &MerkleMap) -> Option<Vec<u8>> {
    assert!(comparison.prepare(map, UNLIMITED));
    comparison.question()
}

/// Returns the differing keys and the size of each message. `write` gets each map between its steps.
fn compare_in_steps(
    ours: &mut MerkleMap,
    theirs: &mut MerkleMap,
    work: usize,
    mut write: impl FnMut(&mut MerkleMap),
) -> (Vec<Vec<u8>>, Vec<usize>) {
    let (mut comparison, mut sizes) = (Comparison::default(), Vec::new());
    loop {
        while !comparison.prepare(ours, work) {
            write(ours);
        }
        let Some(question) = comparison.question() else { break };
        write(theirs);
        let answer = theirs.answer(&question, work).unwrap();
        write(ours);
        comparison.handle_answer(&answer).unwrap();
        sizes.extend([question.len(), answer.len()]);
    }
    let slices = std::iter::repeat_with(|| comparison.take_keys(work));
    (slices.take_while(|keys| !keys.is_empty()).flatten().collect(), sizes)
}

fn compare(ours: &mut MerkleMap, theirs: &mut MerkleMap) -> (Vec<Vec<u8>>, Vec<usize>) {
    compare_in_steps(ours, theirs, UNLIMITED, |_| {})
}

#[test]
fn a_comparison_is_exact_in_steps_of_any_size() {
    for work in [1, 7, 100] {
        for (a, b) in [(0..400, 0..0), (0..0, 0..400), (0..400, 0..400), (0..400, 390..420), (0..300, 5..400)]
        {
            let (mut ours, mut theirs) = (numbered(a, 1), numbered(b, 1));
            let (keys, _) = compare_in_steps(&mut ours, &mut theirs, work, |_| {});
            assert!(keys == ours.diff(&theirs).keys, "{work}: {} and {} keys", ours.len(), theirs.len());
        }
    }
}

#[test]
fn an_answer_spreads_the_hashing_of_new_entries_over_round_trips() {
    let (mut ours, mut theirs) = (numbered(0..2_000, 1), numbered(0..2_000, 1));
    let [first, second] = [(); 2].map(|()| compare_in_steps(&mut ours, &mut theirs, 500, |_| {}).1.len() / 2);
    assert!((4..=8).contains(&first) && second == 1, "{first} and {second} round trips");
}

#[test]
fn a_comparison_finishes_although_writes_outpace_its_hashing() {
    let (mut ours, mut steps) = (numbered(0..300, 1), 0u8);
    let (keys, _) = compare_in_steps(&mut ours, &mut MerkleMap::new(), 100, |map| {
        steps += 1;
        assert!(steps < 100);
        for number in 0..map.len() {
            map.set(number.to_string().as_bytes(), &[steps]);
        }
    });
    assert_eq!(keys.len(), 300);
}

#[test]
fn slow_ten_remote_differences_in_a_million_keys_take_8_round_trips_and_20_kb() {
    let mut ours = numbered(0..1_000_000, 36);
    let root = ours.root();
    let mut theirs = ours.clone();
    let mut rng = Rng::from_number(1);
    for _ in 0..50 {
        let changed: Vec<_> = (0..10).map(|_| format!("{:036}", rng.below(1_000_000)).into_bytes()).collect();
        for key in &changed {
            match rng.below(3) {
                0 => ours.delete(key),
                1 => theirs.delete(key),
                _ => theirs.set(key, b"other"),
            };
        }
        let (keys, sizes) = compare(&mut ours, &mut theirs);
        assert_eq!(keys.len(), 10);
        assert!(sizes.len() <= 2 * 8 && sizes.iter().sum::<usize>() <= 20_000, "{sizes:?}");
        for key in keys {
            ours.set(&key, b"value");
            theirs.set(&key, b"value");
        }
        assert_eq!((ours.root(), theirs.root()), (root, root));
    }
}

#[test]
fn remote_comparison_is_exact_in_bounded_messages() {
    // Long keys fill the answers, and many keys fill the questions.
    for (a, b, width) in [
        (0..0, 0..0, 1),
        (0..16, 0..17, 1),
        (0..0, 0..500, 500),
        (0..16, 2..60, 20_000),
        (0..100, 20..600, 2_000),
        (0..5_000, 2_500..7_500, 1),
    ] {
        let (mut ours, mut theirs) = (numbered(a, width), numbered(b, width));
        for _ in 0..2 {
            let (keys, sizes) = compare(&mut ours, &mut theirs);
            assert!(keys == ours.diff(&theirs).keys, "{} and {} keys", ours.len(), theirs.len());
            assert!(sizes.iter().all(|size| *size <= MESSAGE_BYTES_MAX), "{sizes:?}");
            std::mem::swap(&mut ours, &mut theirs);
        }
    }
}

#[test]
fn a_key_that_exceeds_a_message_travels_alone() {
    let (mut ours, mut theirs) = (numbered(0..40, 1), numbered(0..80, 1));
    for byte in 0..5 {
        theirs.set(&vec![byte; 100_000], b"value");
    }
    let (keys, sizes) = compare(&mut ours, &mut theirs);
    assert!(keys == ours.diff(&theirs).keys);
    assert_eq!(sizes.iter().max(), Some(&100_017));
}

#[test]
fn writes_during_a_remote_comparison_do_not_affect_other_keys() {
    for seed in 0..30 {
        let mut rng = Rng::from_number(seed);
        let (count, width) = ([10, 40, 300][rng.below(3)], [1, 5_000][rng.below(2)]);
        let mut ours = numbered((0..count).filter(|_| rng.below(5) > 0), width);
        let mut theirs = numbered((0..count).filter(|_| rng.below(5) > 0), width);
        let expected = ours.diff(&theirs).keys;
        // Enough keys come and go to split and merge the nodes that are being compared.
        let (mut keys, _) = compare_in_steps(&mut ours, &mut theirs, 1_000, |map| {
            let is_adding = rng.below(2) == 0;
            for number in 0..=u8::MAX {
                let key = [b'w', number];
                let _ = if is_adding { map.set(&key, &[rng.below(2) as u8]) } else { map.delete(&key) };
            }
        });
        keys.retain(|key| key[0] != b'w');
        assert!(keys == expected, "seed {seed}");
    }
}

#[test]
fn malformed_items_behind_a_valid_checksum_change_nothing() {
    let (ours, theirs) = (numbered(0..20, 1), numbered(5..40, 1));
    let mut rng = Rng::from_number(1);
    let mut mutate = |message: &[u8], question: &[u8]| {
        let mut items = message[1..message.len() - 8].to_vec();
        let place = rng.below(items.len());
        match rng.below(3) {
            0 => items.truncate(place),
            1 => items.insert(place, rng.below(3) as u8),
            _ => items[place] = rng.below(256) as u8,
        }
        seal(&items, question)
    };
    let (mut bad_questions, mut bad_answers) = (0, 0);
    for _ in 0..300 {
        let (mut comparison, mut is_misled) = (Comparison::default(), false);
        while let Some(question) = next_question(&mut comparison, &ours) {
            bad_questions += usize::from(theirs.answer(&mutate(&question, &[]), UNLIMITED).is_err());
            let answer = theirs.answer(&question, UNLIMITED).unwrap();
            if comparison.handle_answer(&mutate(&answer, &question)).is_ok() {
                is_misled = true;
            } else {
                bad_answers += 1;
                comparison.handle_answer(&answer).unwrap();
            }
        }
        assert!(is_misled || comparison.take_keys(UNLIMITED) == ours.diff(&theirs).keys);
    }
    assert!(bad_questions > 300 && bad_answers > 300, "{bad_questions} {bad_answers}");
}

#[test]
fn an_answer_without_progress_is_rejected() {
    let map = MerkleMap::new();
    let mut comparison = Comparison::default();
    let mut is_accepted = |items: &[u8]| {
        let answer = seal(items, &next_question(&mut comparison, &map).unwrap());
        comparison.handle_answer(&answer).is_ok()
    };
    let (different, empty_page, page) = ([1], [0, 0, 0, 1], [1, 1, b'k', 0, 0, 0, 1]);
    assert!(!is_accepted(&[]));
    assert!(is_accepted(&different));
    assert!(!is_accepted(&empty_page));
    assert!(is_accepted(&page));
    assert!(!is_accepted(&page));
}
