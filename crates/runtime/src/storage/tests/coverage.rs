//! What the coverage costs on disk, and what a crash or a rollback leaves of it.

use std::collections::BTreeSet;

use hearsay_proto::coverage::CoverageLoader;
use hearsay_proto::saved_rows::{Batch, SavedCoverage};
use hearsay_proto::time::{Mono, Now};
use hearsay_proto::wire::{CoverageRow, CoverageRows};
use hearsay_proto::{Config, Gossip, Identity, Output};

use super::*;

const FULL: u64 = 36_000;

/// A member without peers, whose directory starts with `keys` rows of keys and an eighth as many of writers.
struct Server {
    gossip: Gossip,
    store: DiskStore,
    ms: u64,
    /// The bytes of all batches and compactions.
    written: u64,
}

fn at(ms: u64) -> Now {
    Now { mono: Mono(ms * 1_000_000), wall: Wall(1_767_225_600_000 + ms) }
}

impl Server {
    fn start(keys: u64) -> Server {
        let table = |rows| (0..rows).map(|id| CoverageRow { id, until: Stamp(1), used: Second(1) }).collect();
        let rows = CoverageRows { writers: table(keys / 8), keys: table(keys), ..Default::default() };
        let mut store = DiskStore::open(FILE.into(), "test", Box::new(Disk::default())).unwrap();
        store.write(&[own(1), Write::Coverage(SavedCoverage { process: 7, rows })]).unwrap();
        Server::restart(store, 0)
    }

    fn restart(mut store: DiskStore, ms: u64) -> Server {
        let address = ([10, 0, 0, 1], 7946).into();
        let identity =
            Identity { name: "a".into(), generation_stored: None, address, tags: Default::default() };
        let mut gossip = Gossip::new(Config::lan(), identity, [(ms % 251) as u8; 32], at(ms)).unwrap();
        gossip.enable_persistence(at(ms));
        store.read(|rows| gossip.restore(at(ms), rows)).unwrap();
        let first = gossip.persist_own(at(ms));
        let mut server = Server { gossip, store, ms, written: 0 };
        server.save(&first);
        Server { written: 0, ..server }
    }

    fn save(&mut self, batch: &Batch) {
        let before = self.store.log().unwrap().end;
        self.store.write(&batch.writes).unwrap();
        let after = self.store.log().unwrap().end;
        self.written += after.checked_sub(before).unwrap_or(after);
        self.gossip.handle_persisted(batch.seq);
    }

    /// Saves what is due now and after `ms`.
    fn run(&mut self, ms: u64) {
        for now in [at(self.ms), at(self.ms + ms)] {
            loop {
                match self.gossip.poll_output(now, &mut Vec::new()) {
                    Output::Persist(batch) => self.save(&batch),
                    Output::Wait(_) => break,
                    _ => {}
                }
            }
        }
        self.ms += ms;
    }

    /// Deletes a default, which takes a row of its own.
    fn add_row(&mut self, key: usize) {
        let key = key.to_string();
        self.gossip.set_default(at(self.ms), key.as_bytes(), [1].into()).unwrap();
        self.gossip.delete(at(self.ms), key.as_bytes()).unwrap();
        self.run(100);
    }

    /// The number of valid rows of keys on disk, and of parts.
    fn saved(&mut self) -> (usize, usize) {
        let mut loader = CoverageLoader::default();
        self.store.read(|rows| rows.iter().for_each(|row| loader.read(row))).unwrap();
        let rows = loader.rows().into_iter().flatten().flat_map(|rows| &rows.keys);
        (rows.map(|row| row.id).collect::<BTreeSet<_>>().len(), loader.parts.len())
    }
}

#[test]
fn slow_full_tables_at_most_double_the_disk_writes() {
    let [new, aged] = [0, FULL].map(|rows| {
        let mut server = Server::start(rows);
        for _ in 0..15 * 3_600 {
            server.gossip.set(at(server.ms), b"last-seen", [1; 13].into(), None).unwrap();
            server.run(67);
        }
        server.written / (server.ms / 1_000)
    });
    println!("{new} B/s with empty tables, {aged} B/s with full ones");
    assert!(new > 0 && aged <= 2 * new, "{new} and {aged} B/s");
}

#[test]
fn an_idle_member_does_not_rewrite_its_tables_even_if_values_expire() {
    let mut server = Server::start(FULL);
    for hour in 25..48 {
        server.gossip.set(at(0), &[hour], [1].into(), Some(u64::from(hour) * 3_600_000)).unwrap();
    }
    (0..48 * 6).for_each(|_| server.run(600_000));
    assert!(server.gossip.is_empty() && server.written < 100_000, "{} bytes in two days", server.written);
}

#[test]
fn each_batch_has_the_rows_of_its_deletes_and_a_stop_moves_them_to_the_head() {
    let mut server = Server::start(0);
    for key in 1..=50 {
        server.add_row(key);
        assert_eq!(server.saved().0, key);
        if key % 20 == 0 {
            server = Server::restart(server.store, server.ms);
            assert_eq!(server.saved(), (key, 1));
        }
    }
    for _ in 0..200 {
        server.gossip.set(at(server.ms), b"last-seen", [1].into(), None).unwrap();
        server.run(1_000);
    }
    assert!(matches!(server.saved(), (50, 1..=50)), "the parts grow without a bound");
    while let Some(batch) = server.gossip.persist_rest(at(server.ms)) {
        server.save(&batch);
    }
    assert_eq!(server.saved(), (50, 0));
}

#[test]
fn parts_count_only_beside_the_head_of_their_process() {
    let mut server = Server::start(100);
    let mut began = None;
    let head = |row: &Write| if let Write::Coverage(head) = row { Some(head.rows.began) } else { None };
    server.store.read(|rows| began = rows.iter().find_map(head).or(began)).unwrap();
    assert_eq!(began, Some(Second(u32::MAX)), "the head alone must say that it knows no delete");
    // A compaction on a full disk writes this head.
    server.store.write(&[Write::Coverage(SavedCoverage::default())]).unwrap();
    assert_eq!(server.saved().0, 0);
    server.run(600_000);
    assert_eq!(server.saved().0, 100);
    // A release without parts has used the directory, perhaps with lower limits.
    server
        .store
        .write(&[own(2), Write::Coverage(SavedCoverage { process: 7, ..Default::default() })])
        .unwrap();
    assert_eq!(Server::restart(server.store, server.ms).saved(), (0, 0));
}
