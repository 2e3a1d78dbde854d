//! Tests a member and its store on a disk of limited size.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hearsay_proto::Gossip;
use hearsay_proto::time::Now;

use super::crashes::{TestRng, kill};
use super::{StorageReports, entry, rows, store_on};
use crate::Handle;
use crate::options::Options;
use crate::storage::disk::Disk;
use crate::storage::*;

const DISK_BYTES: usize = 2_000_000;
const VALUE_BYTES: usize = 10_000;
const TIMEOUT: Duration = Duration::from_secs(60);

fn small_disk() -> Disk {
    let disk = Disk::default();
    disk.resize(DISK_BYTES);
    disk
}

async fn start(disk: &Disk) -> Handle {
    let reports = Arc::new(StorageReports::default());
    crate::start::start_on(Options::new("a"), reports, Some(store_on(disk))).await.unwrap()
}

fn set(handle: &Handle, key: usize, byte: u8) {
    let value = vec![byte; VALUE_BYTES].into();
    handle.write(|gossip, now| gossip.set(now, format!("k/{key}").as_bytes(), value, None)).unwrap().unwrap();
}

fn delete(handle: &Handle, key: usize) {
    handle.write(|gossip, now| gossip.delete(now, format!("k/{key}").as_bytes())).unwrap().unwrap();
}

fn state(handle: &Handle) -> Vec<(Arc<[u8]>, u8)> {
    let entries = handle.read(|gossip, now| gossip.scan(now, b"", None, usize::MAX)).unwrap();
    entries.iter().map(|entry| (entry.key.clone(), entry.value[0])).collect()
}

/// Writes new keys, starting at `first`, until a flush fails. Returns the number of keys and the error.
async fn fill(handle: &Handle, first: usize) -> (usize, String) {
    for key in first..DISK_BYTES / VALUE_BYTES {
        set(handle, key, 1);
        if let Err(error) = handle.flush(TIMEOUT).await {
            return (key + 1, error.to_string());
        }
    }
    panic!("the disk took more than its size");
}

async fn flush_again(handle: &Handle) {
    let end = Instant::now() + TIMEOUT;
    while let Err(error) = handle.flush(TIMEOUT).await {
        assert!(Instant::now() < end, "{error}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn assert_survives_restart(handle: Handle, disk: &Disk) {
    let before = state(&handle);
    handle.stop().await;
    disk.lose_power(|_| 0);
    let again = start(disk).await;
    assert_eq!(state(&again), before);
    again.stop().await;
}

#[tokio::test]
async fn slow_a_full_disk_recovers_when_keys_are_deleted_and_they_stay_deleted() {
    let disk = small_disk();
    let handle = start(&disk).await;
    let (keys, error) = fill(&handle, 0).await;
    assert!(keys * VALUE_BYTES > DISK_BYTES * 2 / 5, "{keys}");
    assert!(error.contains("full disk") && error.contains("Delete keys"), "{error}");
    // These writes are queued before the deletes.
    (keys..keys + 5).for_each(|key| set(&handle, key, 1));
    // One of these keys is in the failed batch.
    (keys - 20..keys).for_each(|key| delete(&handle, key));
    flush_again(&handle).await;
    assert_eq!(state(&handle).len(), keys - 15);
    assert_survives_restart(handle, &disk).await;
}

#[tokio::test]
async fn deletes_reach_a_full_disk_when_the_member_stops() {
    let disk = small_disk();
    let handle = start(&disk).await;
    let (keys, _) = fill(&handle, 0).await;
    (10..keys).for_each(|key| delete(&handle, key));
    assert_survives_restart(handle, &disk).await;
}

#[tokio::test]
async fn a_full_disk_saves_no_delete_without_the_write_before_it() {
    let disk = small_disk();
    let handle = start(&disk).await;
    let (keys, _) = fill(&handle, 0).await;
    // A flushed value moves to another key, as when counters are folded. The disk stays too small.
    (keys..keys + 20).for_each(|key| set(&handle, key, 1));
    set(&handle, 999, 1);
    delete(&handle, 0);
    handle.stop().await;
    let again = start(&disk).await;
    assert!(state(&again).iter().any(|(key, _)| [&b"k/0"[..], b"k/999"].contains(&&**key)));
    again.stop().await;
}

#[tokio::test]
async fn a_state_of_a_third_of_the_disk_can_be_overwritten_in_one_batch() {
    let disk = small_disk();
    let handle = start(&disk).await;
    for byte in 0..3 {
        let set_all = |gossip: &mut Gossip, now| {
            (0..66).try_for_each(|key| {
                gossip.set(now, &[b'k', key], vec![byte; VALUE_BYTES].into(), None).map(drop)
            })
        };
        handle.write(set_all).unwrap().unwrap();
        assert!(handle.flush(TIMEOUT).await.unwrap());
    }
    assert_survives_restart(handle, &disk).await;
}

#[tokio::test]
async fn slow_a_constant_state_of_two_fifths_of_the_disk_can_be_overwritten_indefinitely() {
    let disk = small_disk();
    let handle = start(&disk).await;
    for write in 0..600 {
        set(&handle, write % 80, write as u8);
        assert!(handle.flush(TIMEOUT).await.unwrap(), "write {write}");
    }
    assert_survives_restart(handle, &disk).await;
}

#[tokio::test]
async fn slow_a_disk_too_full_to_compact_accepts_writes_and_recovers_after_deletes() {
    let disk = Disk::default();
    let handle = start(&disk).await;
    (0..120).for_each(|key| set(&handle, key, 1));
    handle.stop().await;
    disk.resize(DISK_BYTES);
    let handle = start(&disk).await;
    let (keys, _) = fill(&handle, 120).await;
    assert!(keys > 160, "{keys}");
    (0..keys).filter(|key| key % 10 != 0).for_each(|key| delete(&handle, key));
    flush_again(&handle).await;
    assert!(disk.len(FILE).unwrap() < DISK_BYTES / 5);
    assert_survives_restart(handle, &disk).await;
}

async fn until(handle: &Handle, what: &str, holds: impl Fn(&Gossip, Now) -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !handle.read(&holds).unwrap() {
        assert!(Instant::now() < end, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn lock_and_release(handle: &Handle) {
    let key = hearsay_locks::types::key_of(b"job");
    let request = handle.update(|gossip, now| gossip.lock(now, key, TIMEOUT)).unwrap().unwrap();
    until(handle, "a lock", |gossip, now| gossip.holds_lock(now, request)).await;
    handle.update(|gossip, now| gossip.unlock(now, request)).unwrap();
}

#[tokio::test]
async fn slow_a_member_with_a_full_disk_votes_and_its_newest_vote_outlasts_the_recovery() {
    let disk = small_disk();
    let handle = start(&disk).await;
    // Votes are saved only if the directory has an identity, which an in-memory disk lacks.
    handle.update(|gossip, _| gossip.use_directory(1)).unwrap();
    lock_and_release(&handle).await;
    let (keys, _) = fill(&handle, 0).await;
    let mut others = Vec::new();
    for name in ["b", "c"] {
        let options = Options { seeds: vec![handle.local_addr().to_string()], ..Options::new(name) };
        others
            .push(crate::start::start_on(options, Arc::new(StorageReports::default()), None).await.unwrap());
        let voters = others.len() + 1;
        let has_voters =
            |gossip: &Gossip, _| gossip.locks_term().is_some_and(|term| term.voters.len() == voters);
        until(&handle, "a change of voters", has_voters).await;
        lock_and_release(&others[0]).await;
    }
    assert!(handle.flush(TIMEOUT).await.is_err(), "saving a vote does not complete the flush");
    (10..keys).for_each(|key| delete(&handle, key));
    flush_again(&handle).await;
    let term = handle.read(|gossip, _| gossip.locks_term().unwrap().clone()).unwrap();
    handle.stop().await;
    for other in others {
        other.stop().await;
    }
    let is_newest = |row: &Write| matches!(row, Write::Vote { saved, .. } if (saved.vote.group, saved.vote.number) == (term.group, term.number));
    assert!(rows(&mut store_on(&disk)).iter().any(is_newest));
}

/// A batch with the largest possible vote in term `number`.
fn vote(number: u64) -> Vec<Write> {
    vec![super::formats::vote(1, number + 1, true)]
}

#[test]
fn slow_votes_never_use_up_the_compaction_reserve() {
    let (_disk, mut store, batch) = nearly_full();
    store.write_within_reserve(&batch, &|_| Some(Vec::new())).unwrap_err();
    // Together they are larger than the disk.
    (0..8_000).for_each(|number| store.write_votes(&vote(number)).unwrap());
    let deletes: Vec<Write> = (0..12).map(|key_hash| Write::NoEntry { key_hash }).collect();
    store.write_within_reserve(&batch, &|from| Some(deletes[from..].to_vec())).unwrap();
    let found = rows(&mut store);
    assert!(vote(7_999).iter().chain(&values(12..100)).all(|row| found.contains(row)));
}

#[test]
fn a_voter_saves_votes_after_other_programs_have_filled_its_disk() {
    let disk = small_disk();
    let mut store = store_on(&disk);
    let none = |_| Some(Vec::new());
    store.write_within_reserve(&vote(0), &none).unwrap();
    disk.resize(disk.len(FILE).unwrap());
    let saved = (0..10).take_while(|key| store.write_within_reserve(&values(*key..key + 1), &none).is_ok());
    let saved = saved.count() as u64;
    assert!(saved < 10);
    (1..=30).for_each(|number| store.write_votes(&vote(number)).unwrap());
    kill(store);
    disk.lose_power(|_| 0);
    assert!(rows(&mut store_on(&disk)) == [values(0..saved), vote(30)].concat());
}

fn values(key_hashes: std::ops::Range<u64>) -> Vec<Write> {
    key_hashes.map(|key_hash| entry(key_hash, &[1; VALUE_BYTES], None)).collect()
}

/// Returns a store, and a batch that it has no space to append.
fn nearly_full() -> (Disk, DiskStore, Vec<Write>) {
    let disk = small_disk();
    let mut store = store_on(&disk);
    store.write(&values(0..90)).unwrap();
    (disk, store, values(90..100))
}

#[test]
fn a_member_failure_during_compaction_leaves_the_file_unchanged() {
    let (_disk, mut store, batch) = nearly_full();
    let waiting: Vec<Write> = (0..20).map(|key_hash| entry(key_hash, b"", None)).collect();
    let pages_left = std::cell::Cell::new(2);
    let page = |from: usize| (pages_left.replace(pages_left.get() - 1) > 0).then(|| waiting[from..].to_vec());
    store.write_within_reserve(&batch, &page).unwrap_err();
    assert_eq!(pages_left.get(), -1, "it failed after the changes were measured");
    assert!(rows(&mut store) == values(0..90));
}

#[test]
fn slow_a_full_disk_saves_a_batch_and_its_queued_changes_atomically() {
    let tombstones: Vec<Write> = (0..20).chain([99]).map(|key_hash| entry(key_hash, b"", None)).collect();
    let waiting = [values(100..102), vec![Write::NoEntry { key_hash: 20 }], tombstones.clone()].concat();
    let page = |from: usize| Some(waiting.iter().skip(from).take(10).cloned().collect());
    let no_coverage = vec![Write::Coverage(Default::default())];
    let after = [values(21..99), values(100..102), tombstones, no_coverage].concat();
    let mut completed = 0;
    for moment in 0..40 {
        let ((disk, mut store, batch), mut random) = (nearly_full(), TestRng(moment + 1));
        disk.fail_after(moment / 2, true);
        let is_done = store.write_within_reserve(&batch, &page).is_ok();
        kill(store);
        disk.lose_power(|end| random.below(end));
        let found = rows(&mut store_on(&disk));
        assert!(found == after || (!is_done && found == values(0..90)), "moment {moment}");
        completed += usize::from(is_done);
    }
    assert!((1..40).contains(&completed), "{completed}");
}

#[test]
fn a_real_directory_reports_its_free_space() {
    assert!(free_space::free_bytes(&std::env::temp_dir()).is_some_and(|free| free > 0));
}
