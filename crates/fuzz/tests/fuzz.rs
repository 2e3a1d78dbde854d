//! The targets over seeded inputs, and the canary that must fail.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::time::Duration;

use hearsay_fuzz::harness::{attempt, hunt, setting};
use hearsay_fuzz::machine::{Reach, pair, single};
use hearsay_fuzz::maker::Maker;
use hearsay_fuzz::targets::{TARGETS, Target, canary, datagrams, decode_datagram, scripts};
use hearsay_fuzz::{messages, storage, streams};
use hearsay_proto::Config;
use hearsay_sim_core::world::World;

fn hold(name: &str) {
    let target: &Target = TARGETS.iter().find(|t| t.name == name).unwrap();
    let cases = u64::from(target.cases) * setting("HEARSAY_FUZZ_CASES", 1);
    let cases = u32::try_from(cases).unwrap();
    if let Err(failure) = hunt(target.run, target.make, setting("HEARSAY_FUZZ_SEED", 1), cases) {
        panic!("{name}: {failure:?}");
    }
}

#[test]
fn decoding_any_datagram_is_total_and_canonical() {
    hold("decode_datagram");
}

#[test]
fn decoding_any_frame_is_total_and_canonical() {
    hold("decode_frame");
}

#[test]
fn arbitrary_messages_survive_the_way() {
    hold("round_trip");
}

#[test]
fn a_member_survives_any_inputs() {
    hold("gossip_inputs");
}

#[test]
fn two_members_survive_any_network() {
    hold("gossip_pair");
}

#[test]
fn a_messenger_survives_any_frames() {
    hold("message_frames");
}

#[test]
fn conversations_reach_every_kind_of_frame() {
    use hearsay_proto::wire::Layout;
    let reached: Vec<_> =
        (0..200).map(|seed| messages::play(&messages::conversations(&mut Maker::new(seed)))).collect();
    for row in hearsay_messages::Head::ROWS {
        let count = reached.iter().filter(|reach| reach.kinds.contains(&row.number)).count();
        assert!(count >= 10, "{} was accepted in {count} conversations", row.name);
    }
    assert!(reached.iter().filter(|reach| reach.delivered > 0).count() > 80);
    assert!(reached.iter().filter(|reach| reach.requests > 0).count() > 20);
}

#[test]
fn the_storage_reader_survives_any_rows_with_valid_checksums() {
    hold("storage_rows");
}

#[test]
fn stores_are_neither_all_read_nor_all_rejected() {
    let read: Vec<_> =
        (0..200).filter_map(|seed| storage::read_rows(&storage::batches(&mut Maker::new(seed)))).collect();
    assert!((60..170).contains(&read.len()), "{}", read.len());
    assert!(read.iter().sum::<usize>() > 300);
}

#[test]
fn a_handshake_survives_any_edits_and_accepts_none_with_keys() {
    hold("stream_handshake");
}

#[test]
fn the_splitter_finds_the_same_frames_however_a_stream_arrives() {
    hold("stream_frames");
}

#[test]
fn streams_get_past_the_handshake_and_the_first_frame() {
    use hearsay_runtime::fuzzing::Protection::{Checksum, Noise, Salted};
    let inputs = |make: fn(&mut Maker) -> Vec<u8>, protection| {
        (0..)
            .map(move |seed| make(&mut Maker::new(seed)))
            .filter(move |input| streams::protection(input) == protection)
            .take(100)
    };
    for protection in [Checksum, Noise] {
        let open = inputs(streams::edits, protection)
            .filter(|input| streams::edited_handshake(input).is_open)
            .count();
        assert!((25..75).contains(&open), "{protection:?}: {open}");
    }
    for protection in [Checksum, Salted, Noise] {
        let chunks: usize = inputs(streams::streams, protection)
            .map(|input| streams::split_stream(&input).chunks.len())
            .sum();
        assert!(chunks > 80, "{protection:?}: {chunks}");
    }
}

#[test]
fn the_harness_finds_the_planted_bug_and_cuts_it_down() {
    let failure = hunt(canary, datagrams, 1, 2_000).unwrap_err();
    assert!(failure.input.len() <= 16, "{failure:?}");
    assert!(failure.message.contains("out of range"), "{failure:?}");
    assert_eq!(attempt(canary, &failure.input), Err(failure.message.clone()), "a failure repeats");
    assert_eq!(attempt(decode_datagram, &failure.input), Ok(()), "the real decoder has no such bug");
    assert_eq!(hunt(canary, datagrams, 1, 2_000).unwrap_err(), failure, "equal seeds find equal failures");
}

#[test]
fn inputs_are_neither_all_valid_nor_all_refused() {
    use hearsay_proto::wire::{DecodeError, Framing, Limits, decode};
    let cause_of = |seed| {
        let bytes = datagrams(&mut Maker::new(seed));
        decode(&bytes, &Limits { value_bytes_max: 800 }, Framing::Datagram).err()
    };
    let valid = (0..100_000).filter(|seed| cause_of(*seed).is_none()).count();
    assert!((25_000..75_000).contains(&valid), "{valid}");
    // Damage rarely makes these; the wire's own tests do.
    let is_expected = |e: &DecodeError| !matches!(e, DecodeError::Messages | DecodeError::Length);
    let mut missed = Vec::from_iter(DecodeError::ALL.iter().copied().filter(is_expected));
    // Some causes need one particular value in one byte, so the search continues until it has found all.
    let found_all = (0..3_000_000).filter_map(cause_of).any(|cause| {
        missed.retain(|e| *e != cause);
        missed.is_empty()
    });
    assert!(found_all, "{missed:?}");
}

#[test]
fn the_maker_makes_messages_of_all_kinds() {
    use hearsay_proto::wire::{Layout, Message};
    let mut maker = Maker::new(1);
    let made: std::collections::BTreeSet<u8> = (0..5_000).map(|_| maker.any::<Message>().number()).collect();
    for row in Message::ROWS {
        assert!(made.contains(&row.number), "crates/fuzz/src/maker.rs never makes a {}", row.name);
    }
}

/// Over 250 scripts: runs that end with others known; runs that end with keys; datagrams of known members;
/// frames; suspicions and deaths.
fn reach(run: fn(&[u8]) -> Reach) -> [u64; 5] {
    (0..250).map(|seed| run(&scripts(&mut Maker::new(seed)))).fold([0; 5], |sum, r| {
        let of = [u64::from(r.members > 1), u64::from(r.keys > 0), r.datagrams, r.frames, r.deaths];
        std::array::from_fn(|i| sum[i] + of[i])
    })
}

#[test]
fn scripts_get_deep() {
    let [members, _, datagrams, frames, deaths] = reach(single);
    println!("single: {members} {datagrams} {frames} {deaths}");
    assert!(members > 150 && datagrams > 1_000 && frames > 500 && deaths > 200);
    let [members, _, datagrams, _, deaths] = reach(pair);
    println!("pair: {members} {datagrams} {deaths}");
    assert!(members > 100 && datagrams > 1_500 && deaths > 15);
}

#[test]
fn scripts_write_and_replicate_keys() {
    let keys = [reach(single)[1], reach(pair)[1]];
    println!("keys: {keys:?}");
    assert!(keys[0] > 50 && keys[1] > 20, "{keys:?}");
}

/// The gap between its HELLOs was once doubled from zero.
#[test]
fn a_founder_that_is_told_to_join_does_not_greet_without_end() {
    let mut world = World::new(1, 2, Config::lan());
    world.start(0, &[]);
    world.run(Duration::from_secs(1));
    world.join(0, 1);
    world.run(Duration::from_secs(60));
    let hellos = world.sum(|metrics| metrics.join.hellos_sent);
    // It also calls its vacant seed four times a second (`L17`).
    let calls = 4 * 60;
    assert!((calls + 10..calls + 100).contains(&hellos), "{hellos}");
}
