//! The storage reader. Each record of the input is the body of one batch, and gets a valid checksum, so that
//! damage reaches the decoder of rows. Rows that are read go on to a starting member.

#![allow(clippy::unwrap_used, reason = "a target reports a failure by a panic")]

use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::{LastVote, SavedVote};
use hearsay_proto::entry::Entry;
use hearsay_proto::gossip::Identity;
use hearsay_proto::member::{Generation, Incarnation, MemberId, Tags};
use hearsay_proto::output::Output;
use hearsay_proto::record::RecordHasher;
use hearsay_proto::saved_rows::{Own, SavedPeer, VoterList, Write};
use hearsay_proto::time::{Mono, Now, Stamp, Wall};
use hearsay_proto::wire::SavedVoter;
use hearsay_proto::{Config, Gossip};
use hearsay_runtime::fuzzing::{MemoryStore, encode_rows};

use crate::maker::{Maker, WALL_START_MS};
use crate::records::{put, records, sometimes_damaged};

const BATCHES_MAX: usize = 16;
/// More outputs at one instant mean an endless loop.
const OUTPUTS_MAX: usize = 1_000;
/// Identity of the storage directory, which saved votes contain.
const FOLDER: u64 = 1;

/// Returns how many rows were read; `None` if the store was rejected. Panics unless:
///
/// - rows survive encoding, a rewrite and a merge into another store;
/// - one damaged byte of the file causes an error or changes no row;
/// - a member starts from the rows, and what it saves can be read.
pub fn read_rows(data: &[u8]) -> Option<usize> {
    let bodies: Vec<&[u8]> = records(data).take(BATCHES_MAX).map(|(_, body)| body).collect();
    let store = MemoryStore::new(&bodies).unwrap();
    let rows = store.read().ok()?;
    store.rewrite().unwrap();
    assert_eq!(store.read().unwrap(), rows, "a rewrite keeps the rows");
    let copy = MemoryStore::new(&[&encode_rows(&rows)]).unwrap();
    assert_eq!(copy.read().unwrap(), rows, "rows survive encoding");

    let first = MemoryStore::new(bodies.get(..1).unwrap_or_default()).unwrap();
    if first.take_over(&store).is_ok() && first.read().is_ok() {
        first.rewrite().unwrap();
    }

    // In the previous format, damaged names of members reach the importer, which may then reject the file.
    store.downgrade().unwrap();
    if let Ok(migrated) = store.read() {
        let mut entries = rows.iter().filter(|row| matches!(row, Write::Entry { .. }));
        assert!(entries.all(|entry| migrated.contains(entry)), "a migration keeps the entries");
    }

    // Most of a small file is padding, so aim at its head, its marks and its batches.
    let mut maker = Maker::new(data.iter().map(|byte| u64::from(*byte)).sum());
    let (start, length) = maker.pick([(0, 32), (4_096, 16), (8_192, 16), (12_288, data.len() + 12)]);
    copy.damage(start + maker.below(length), 1 << maker.below(8)).unwrap();
    assert!(copy.read().ok().is_none_or(|read| read == rows), "damage is noticed or harmless");

    let saved = start_member(&rows);
    MemoryStore::new(&[&encode_rows(&rows), &encode_rows(&saved)]).unwrap().read().unwrap();
    Some(rows.len())
}

/// Starts a member from stored rows, runs it for some seconds, and returns what it saves.
fn start_member(rows: &[Write]) -> Vec<Write> {
    let at = |ms: u64| Now { mono: Mono(0) + Duration::from_millis(1 + ms), wall: Wall(WALL_START_MS + ms) };
    let generation_stored = rows.iter().find_map(|row| match row {
        Write::Own(own) => Some(own.generation),
        _ => None,
    });
    let address = ([10, 0, 0, 1], 7946).into();
    let identity = Identity { name: "m1".to_owned(), generation_stored, address, tags: Tags::new() };
    let Ok(mut gossip) = Gossip::new(Config::lan(), identity, [1; 32], at(0)) else { return Vec::new() };
    gossip.enable_persistence(at(0));
    gossip.use_directory(FOLDER);
    gossip.restore(at(0), rows);
    let own = gossip.persist_own(at(0));
    gossip.handle_persisted(own.seq);
    let (mut saved, mut buffer) = (own.writes, Vec::new());
    for now in [0, 500, 2_000, 15_000].map(at) {
        gossip.handle_timeout(now);
        drop(gossip.set(now, b"k1", vec![1].into(), None));
        for outputs in 0.. {
            assert!(outputs < OUTPUTS_MAX, "outputs never end; saved last: {:?}", saved.last());
            match gossip.poll_output(now, &mut buffer) {
                Output::Wait(_) => break,
                Output::Persist(batch) => {
                    gossip.handle_persisted(batch.seq);
                    saved.extend(batch.writes);
                }
                _ => {}
            }
        }
    }
    saved
}

fn row(maker: &mut Maker, hasher: &RecordHasher) -> Write {
    let id: MemberId = maker.any();
    let name: Arc<str> = match maker.below(6) {
        0 => format!("\u{2}{:016x}{FOLDER:016x}", id.0),
        _ => format!("m{}", maker.below(8)),
    }
    .into();
    let (mut generation, mut incarnation) = (maker.any(), maker.any());
    // A row has eight bytes for numbers that messages limit.
    if maker.one_in(8) {
        generation = Generation(maker.number());
        incarnation = Incarnation(maker.number());
    }
    let entry: Entry = maker.any();
    let place = if maker.one_in(8) { maker.number() } else { hasher.key_hash(&entry.key) };
    match maker.below(16) {
        0 | 1 => {
            let clock: Stamp = maker.any();
            let seen = Wall(if maker.one_in(2) { maker.number() } else { maker.wall_ms });
            Write::Own(Own { name, generation, id, incarnation, clock, seen })
        }
        2 => Write::History((0..maker.below(4)).map(|_| (maker.any(), maker.any())).collect()),
        3 | 4 => Write::Member(SavedPeer {
            name,
            generation,
            id,
            incarnation,
            liveness: maker.any(),
            address: maker.any(),
        }),
        5 if maker.one_in(2) => Write::NoMember(name),
        5 => Write::NoEntry { key_hash: place },
        6 => Write::Clusters(vec![id.0]),
        7 => {
            let vote = LastVote { id, group: incarnation.0, number: generation.0, accepted: maker.any() };
            Write::Vote { directory: FOLDER, saved: Box::new(SavedVote::new(vote, None)) }
        }
        8 => Write::Voters(VoterList {
            group: incarnation.0,
            base: generation.0,
            list: vec![SavedVoter { id, name }],
        }),
        9 => Write::FormerIds(vec![id]),
        10 => Write::Survivor(SavedVoter { id, name }),
        11 if maker.one_in(2) => Write::NoVote { directory: FOLDER, id },
        11 => Write::NoSurvivor(id),
        _ => Write::Entry { key_hash: place, entry: Arc::new(entry) },
    }
}

/// Batches of valid and of damaged rows.
pub fn batches(maker: &mut Maker) -> Vec<u8> {
    let hasher = RecordHasher::new(&Config::lan().label);
    let mut out = Vec::new();
    for _ in 0..=maker.below(3) {
        let rows: Vec<Write> = (0..maker.below(8)).map(|_| row(maker, &hasher)).collect();
        put(&mut out, 0, &sometimes_damaged(maker, 3, encode_rows(&rows)));
    }
    out
}
