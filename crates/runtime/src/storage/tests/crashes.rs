//! Tests durability across kills, power failures and I/O errors at arbitrary points.

use std::collections::BTreeMap;

use hearsay_proto::member::MemberId;
use hearsay_proto::time::Second;

use super::{FIRST_BATCH_AT, entry, member, own, rows, store_on};
use crate::storage::disk::Disk;
use crate::storage::*;

/// Drops the store like a killed process, without writing the final mark.
pub(super) fn kill(mut store: DiskStore) {
    store.log = None;
}

/// A deterministic random number generator (xorshift64).
pub(super) struct TestRng(pub(super) u64);

impl TestRng {
    pub(super) fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % end as u64) as usize
    }
}

/// A batch that writes or removes a few random entries. Some of them are long.
fn batch(random: &mut TestRng, turn: u64) -> Vec<Write> {
    let first = random.below(8) as u64;
    let rows = (0..1 + random.below(3) as u64).map(|i| {
        let (key_hash, bytes) = (first + i, [3, 30, 60_000][random.below(3)]);
        if random.below(4) == 0 {
            Write::NoEntry { key_hash }
        } else {
            let mut value = vec![i as u8; bytes];
            value.extend_from_slice(&turn.to_le_bytes());
            entry(key_hash, &value, None)
        }
    });
    let mut rows: Vec<Write> = rows.collect();
    rows.push(own(turn));
    rows
}

type Contents = BTreeMap<Option<u64>, Write>;

fn apply(contents: &mut Contents, rows: &[Write]) {
    for row in rows {
        match row {
            Write::Entry { key_hash, .. } => drop(contents.insert(Some(*key_hash), row.clone())),
            Write::NoEntry { key_hash } => drop(contents.remove(&Some(*key_hash))),
            row => drop(contents.insert(None, row.clone())),
        }
    }
}

fn contents(store: &mut DiskStore) -> Contents {
    let (mut contents, found) = (Contents::new(), rows(store));
    apply(&mut contents, &found);
    assert_eq!(contents.len(), found.len(), "duplicate row");
    contents
}

#[test]
fn slow_batches_are_atomic_and_durable_across_kills_and_power_failures() {
    let (mut cuts, mut unwritten, mut compactions) = (0, 0, 0);
    for seed in 1..=60 {
        let (disk, mut random) = (Disk::default(), TestRng(seed));
        let mut expected = Contents::new();
        let mut turn = 0;
        for _ in 0..8 {
            // The disk may fail so early that the store cannot even be created.
            disk.fail_after(random.below(400) as u64, true);
            let opened = DiskStore::open(PathBuf::from("disk"), "test", Box::new(disk.clone()));
            let mut tried = None;
            if let Ok(mut store) = opened {
                assert!(contents(&mut store) == expected, "seed {seed}, turn {turn}");
                loop {
                    turn += 1;
                    let (rows, bytes) = (batch(&mut random, turn), disk.len(FILE));
                    if store.write(&rows).is_err() {
                        tried = Some(rows);
                        break;
                    }
                    apply(&mut expected, &rows);
                    compactions += usize::from(disk.len(FILE) < bytes);
                }
            }
            cuts += 1;
            if random.below(3) == 0 {
                disk.kill();
            } else {
                disk.lose_power(|end| random.below(end));
            }
            let mut store = store_on(&disk);
            let found = contents(&mut store);
            if found != expected {
                // A batch whose write failed may still be on the disk, but only as a whole.
                apply(&mut expected, &tried.unwrap_or_default());
                assert!(found == expected, "seed {seed}, turn {turn}");
            } else {
                unwritten += usize::from(tried.is_some());
            }
        }
    }
    assert!(
        cuts == 480 && unwritten > 100 && unwritten < 470 && compactions > 200,
        "{unwritten} {compactions}"
    );
}

#[test]
fn slow_intermittent_io_errors_lose_no_data() {
    let mut failed = 0;
    for seed in 1..=40 {
        let (disk, mut random) = (Disk::default(), TestRng(seed));
        let (mut store, mut expected) = (store_on(&disk), Contents::new());
        for turn in 0..150 {
            let rows = batch(&mut random, turn);
            disk.fail_after(random.below(40) as u64, false);
            while store.write(&rows).is_err() {
                failed += 1;
                // An operator may restart a member that reports a failing disk.
                if random.below(3) == 0 {
                    drop(store);
                    store = store_on(&disk);
                }
            }
            assert_eq!(disk.len(COMPACTION_FILE), None);
            apply(&mut expected, &rows);
            // Every successful write is durable, even if an earlier error left garbage in the file.
            if random.below(20) == 0 {
                drop(store);
                disk.lose_power(|end| random.below(end));
                store = store_on(&disk);
                assert!(contents(&mut store) == expected, "seed {seed}, turn {turn}");
            }
        }
    }
    assert!(failed > 200, "{failed}");
}

#[test]
fn compaction_bounds_the_file_size_and_leaves_no_temporary_file() {
    let disk = Disk::default();
    let mut store = store_on(&disk);
    store.write(&(0..100).map(|key_hash| entry(key_hash, &[1; 1_000], None)).collect::<Vec<_>>()).unwrap();
    let mut longest = 0;
    for turn in 0..1_000_u32 {
        store.write(&[entry(7, &turn.to_le_bytes().repeat(2_500), None)]).unwrap();
        longest = longest.max(disk.len(FILE).unwrap());
    }
    // The upper bound is twice the valid rows, plus 1 MiB, plus the last batch before the compaction.
    assert!((1 << 20..(1 << 20) + 2 * 130_000 + 20_000).contains(&longest), "{longest}");
    assert_eq!(rows(&mut store).len(), 100);
    assert_eq!(disk.len(COMPACTION_FILE), None);
}

#[test]
fn corruption_before_the_last_batch_is_detected_after_a_kill() {
    let disk = Disk::default();
    let mut store = store_on(&disk);
    for turn in 0..3 {
        store.write(&[own(turn)]).unwrap();
    }
    kill(store);
    let whole = disk.len(FILE).unwrap();
    let batch = (whole - FIRST_BATCH_AT) / 3;
    disk.cut(FILE, whole - 1);
    let mut store = store_on(&disk);
    assert_eq!(rows(&mut store), [own(1)], "the last one was cut short");
    kill(store);
    disk.cut(FILE, whole - batch - 1);
    let refused = DiskStore::open(PathBuf::from("disk"), "test", Box::new(disk)).err().unwrap().to_string();
    assert!(
        refused.contains(&format!(
            "damaged, or not a hearsay store: the batch at byte {}",
            FIRST_BATCH_AT + batch
        )),
        "{refused}"
    );
}

#[test]
fn open_syncs_the_data_of_a_killed_process_before_a_mark_covers_it() {
    let disk = Disk::default();
    let mut store = store_on(&disk);
    store.write(&[own(0)]).unwrap();
    // The mark and the batch are written, but the process is killed before the sync.
    disk.fail_after(2, true);
    store.write(&[own(1)]).unwrap_err();
    kill(store);
    disk.kill();
    let mut store = store_on(&disk);
    assert_eq!(rows(&mut store), [own(1)]);
    disk.fail_after(2, true);
    store.write(&[own(2)]).unwrap_err();
    drop(store);
    // The first number selects the directory's state. Each later 2 keeps an unsynced write, and each 0 drops
    // it.
    let mut choices = [0, 2, 0, 2, 2].into_iter();
    disk.lose_power(|_| choices.next().unwrap_or_default());
    assert_eq!(rows(&mut store_on(&disk)), [own(1)]);
}

#[test]
fn open_rewrites_a_batch_whose_sync_failed() {
    let disk = Disk::default();
    let mut store = store_on(&disk);
    store.write(&[own(0)]).unwrap();
    // The mark and the batch are written, but the sync fails. Afterwards the system counts them as synced.
    disk.fail_after(2, false);
    store.write(&[own(1)]).unwrap_err();
    drop(store);
    let mut store = store_on(&disk);
    assert_eq!(rows(&mut store), [own(1)]);
    store.write(&[own(2)]).unwrap();
    drop(store);
    disk.lose_power(|_| 0);
    assert_eq!(rows(&mut store_on(&disk)), [own(2)]);
}

#[test]
fn a_kill_before_the_directory_sync_loses_no_later_write() {
    let disk = Disk::default();
    kill(store_on(&disk));
    disk.kill();
    store_on(&disk).write(&[own(1)]).unwrap();
    disk.lose_power(|_| 0);
    assert_eq!(rows(&mut store_on(&disk)), [own(1)]);
    for moment in 0..20 {
        let disk = Disk::default();
        let mut store = store_on(&disk);
        (0..2).for_each(|turn| store.write(&[entry(1, &[turn; 600_000], None)]).unwrap());
        disk.fail_after(moment, true);
        drop(store.write(&[own(1)]));
        kill(store);
        disk.kill();
        let mut store = store_on(&disk);
        store.write(&[own(2)]).unwrap();
        kill(store);
        disk.lose_power(|_| 0);
        assert!(rows(&mut store_on(&disk)).contains(&own(2)), "moment {moment}");
    }
}

/// Rows of all kinds, large enough that a compaction needs several batches.
fn rows_of_all_kinds() -> Vec<Write> {
    let heard = Write::History(vec![(MemberId(1), Second(2))]);
    let mut rows = vec![own(1), heard, member("b", "10.0.0.1:7")];
    rows.extend((0..12).map(|key_hash| entry(key_hash, &[key_hash as u8 + 1; 100_000], None)));
    rows
}

#[test]
fn slow_a_failed_compaction_loses_no_row() {
    for moment in 0..25 {
        let (disk, kept) = (Disk::default(), rows_of_all_kinds());
        let mut store = store_on(&disk);
        store.write(&kept).unwrap();
        store.compact_at = 0;
        disk.fail_after(moment, false);
        while store.write(&[own(2)]).is_err() {}
        disk.kill();
        store.write(&[own(1)]).unwrap();
        assert!(rows(&mut store) == kept, "moment {moment}");
        store.compact_at = 0;
        store.write(&[own(1)]).unwrap();
        assert!(rows(&mut store) == kept, "moment {moment}");
        let end = disk.len(FILE).unwrap() as u64;
        assert!(end < 1_300_000, "{end}");
    }
}

#[test]
fn a_failed_compaction_is_retried_after_the_file_grows_by_a_quarter() {
    for moment in 0..8 {
        let disk = Disk::default();
        let mut store = store_on(&disk);
        store.write(&rows_of_all_kinds()).unwrap();
        let end = store.log().unwrap().end;
        store.compact_at = 0;
        disk.fail_after(moment, false);
        drop(store.write(&[own(2)]));
        assert_eq!(store.compact_at, end + end / 4, "moment {moment}");
    }
}

/// Injects a kill or I/O error, reopens the store, and then injects a power failure.
#[test]
fn saved_writes_survive_a_kill_followed_by_a_power_failure() {
    let mut random = TestRng(0x9e37_79b9_7f4a_7c15);
    for round in 0..4_000 {
        let (first, second, is_permanent) =
            (random.below(4) as u64, random.below(9) as u64, random.below(2) == 0);
        let disk = Disk::default();
        let mut store = store_on(&disk);
        store.write(&[own(0)]).unwrap();
        store.write(&[own(1)]).unwrap();
        disk.fail_after(first, is_permanent);
        let mut saved = if store.write(&[own(2)]).is_ok() { 2 } else { 1 };
        kill(store);
        disk.kill();
        disk.fail_after(second, true);
        if let Ok(mut store) = DiskStore::open(PathBuf::from("disk"), "test", Box::new(disk.clone())) {
            for run in 3..5 {
                if store.write(&[own(run)]).is_ok() {
                    saved = run;
                }
            }
            kill(store);
        }
        disk.lose_power(|end| random.below(end));
        let found = DiskStore::open(PathBuf::from("disk"), "test", Box::new(disk.clone()));
        let found = found.map(|mut store| store.own().unwrap());
        let contents = matches!(&found, Ok(Some(own)) if own.generation.0 >= saved);
        assert!(contents, "round {round}: {first}, {second}, {is_permanent}: {found:?}, not {saved}");
    }
}
