//! Tests of the store: round trips, rejected files and disk failures.

mod coverage;
mod crashes;
mod formats;
mod full_disk;
mod histories;

use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hearsay_proto::Event;
use hearsay_proto::entry::{Entry, Version};
use hearsay_proto::member::{Generation, Incarnation, Liveness, MemberId};
use hearsay_proto::saved_rows::{Own, SavedPeer, Write};
use hearsay_proto::time::{Second, Stamp, Wall};

use super::disk::Disk;
use super::*;
use crate::listener::Listener;
use crate::options::Options;

/// Offset of the first batch in a file.
const FIRST_BATCH_AT: usize = log::FIRST_BATCH_AT as usize;
/// A flush timeout that is long enough for any disk.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// A temporary directory that is removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str) -> TempDir {
        let path = std::env::temp_dir().join(format!("hearsay-{}-{name}", std::process::id()));
        drop(fs::remove_dir_all(&path));
        TempDir(path)
    }
    fn file(&self) -> PathBuf {
        self.0.join(FILE)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.0));
    }
}

/// Opens a store whose path is not shared.
fn open(path: &Path, label: &str) -> Result<DiskStore, Error> {
    super::open(path, label, false, Duration::from_secs(86_400))
}

fn own(generation: u64) -> Write {
    Write::Own(Own {
        name: "a".into(),
        generation: Generation(generation),
        id: MemberId(7),
        incarnation: Incarnation(3),
        clock: Stamp(5),
        seen: Wall(9),
    })
}

fn member(name: &str, address: &str) -> Write {
    Write::Member(SavedPeer {
        name: name.into(),
        generation: Generation(1),
        id: MemberId(2),
        incarnation: Incarnation(0),
        liveness: Liveness::Dead,
        address: address.parse().unwrap(),
    })
}

fn entry(key_hash: u64, value: &[u8], ttl_ms: Option<u64>) -> Write {
    let entry = Entry {
        key: Arc::from(format!("key{key_hash}").as_bytes()),
        value: Arc::from(value),
        version: Version { stamp: Stamp(key_hash << 16), writer: MemberId(1) },
        tombstone: value.is_empty(),
        ttl_ms,
    };
    Write::Entry { key_hash, entry: Arc::new(entry) }
}

fn rows(store: &mut DiskStore) -> Vec<Write> {
    let mut rows = Vec::new();
    store.read(|chunk| rows.extend_from_slice(chunk)).unwrap();
    rows
}

fn open_error(directory: &TempDir, label: &str) -> String {
    let error = open(&directory.0, label).err().unwrap();
    assert_eq!(error.code(), "ERR_HEARSAY_STORAGE");
    error.to_string()
}

#[test]
fn rows_round_trip_through_a_restart() {
    let directory = TempDir::new("rows");
    let mut store = open(&directory.0, "test").unwrap();
    assert_eq!((store.own().unwrap(), rows(&mut store)), (None, vec![]));
    let kept = [
        own(4),
        Write::History(vec![(MemberId(1), Second(2)), (MemberId(u64::MAX), Second(u32::MAX))]),
        member("b", "10.0.0.1:7"),
        member("c", "[fe80::1]:65535"),
        entry(1, b"value", None),
        entry(2, b"", Some(10)),
        entry(u64::MAX, &[7; 70_000], Some(u64::MAX)),
    ];
    store.write(&kept).unwrap();
    store.write(&[entry(3, b"x", None), member("d", "1.2.3.4:5")]).unwrap();
    store.write(&[Write::NoEntry { key_hash: 3 }, Write::NoMember("d".into())]).unwrap();
    assert_eq!(rows(&mut store), kept);
    assert_eq!(store.own().unwrap().map(Write::Own), Some(own(4)));
    store.write(&[own(5)]).unwrap();
    assert_eq!(store.own().unwrap().map(Write::Own), Some(own(5)));
    store.write(&[own(4)]).unwrap();
    drop(store);
    assert_eq!(rows(&mut open(&directory.0, "test").unwrap()), kept);
}

#[test]
fn read_returns_rows_in_bounded_chunks() {
    let directory = TempDir::new("chunks");
    let mut store = open(&directory.0, "test").unwrap();
    let all: Vec<Write> = (0..2_500).map(|key_hash| entry(key_hash, b"v", None)).collect();
    store.write(&all).unwrap();
    let mut chunks = Vec::new();
    store.read(|chunk| chunks.push(chunk.len())).unwrap();
    assert!(
        chunks.iter().all(|&n| n <= ROWS_PER_READ) && chunks.iter().sum::<usize>() == 2_500,
        "{chunks:?}"
    );
}

#[test]
fn open_fails_while_another_store_holds_the_lock() {
    let directory = TempDir::new("lock");
    let store = open(&directory.0, "test").unwrap();
    assert!(open_error(&directory, "test").contains("in use by another member or process"));
    drop(store);
    open(&directory.0, "test").unwrap();
}

#[test]
fn write_fails_after_the_file_or_directory_is_deleted() {
    for whole in [false, true] {
        let directory = TempDir::new("removed");
        let mut store = open(&directory.0, "test").unwrap();
        store.write(&[own(1)]).unwrap();
        if whole { fs::remove_dir_all(&directory.0) } else { fs::remove_file(directory.file()) }.unwrap();
        assert_eq!(store.write(&[own(2)]), Err(Failure::new("is gone")));
        if whole {
            // Another process recreates the directory at the same path.
            let mut next = open(&directory.0, "test").unwrap();
            next.write(&[own(3)]).unwrap();
            assert_eq!(store.write(&[own(2)]), Err(Failure::new("is gone")));
            assert_eq!(rows(&mut next), [own(3)]);
        }
    }
}

#[test]
fn open_rejects_foreign_files_without_modifying_them() {
    let directory = TempDir::new("foreign");
    let mut store = open(&directory.0, "test").unwrap();
    store.write(&[own(4), entry(1, b"v", None)]).unwrap();
    drop(store);
    assert!(open_error(&directory, "other").contains("belongs to cluster 'test', not 'other'"));
    let bytes = fs::read(directory.file()).unwrap();

    let mut newer = bytes.clone();
    newer[8] = 3;
    fs::write(directory.file(), newer).unwrap();
    let text = open_error(&directory, "test");
    assert!(text.contains("written by another version (format 3, this one has 2)"), "{text}");

    for garbage in
        [&b"no store at all"[..], &[0; 100_000], &bytes[..bytes.len() / 2], &bytes[..FIRST_BATCH_AT]]
    {
        fs::write(directory.file(), garbage).unwrap();
        let text = open_error(&directory, "test");
        assert!(text.contains("damaged") && text.contains(FILE), "{text}");
        assert_eq!(fs::read(directory.file()).unwrap(), garbage, "{text}");
    }
}

#[test]
fn corruption_at_any_offset_is_detected_or_harmless() {
    let directory = TempDir::new("damage");
    let mut store = open(&directory.0, "test").unwrap();
    let kept: Vec<Write> = (0..500).map(|key_hash| entry(key_hash, &[key_hash as u8; 100], None)).collect();
    store.write(&kept).unwrap();
    drop(store);
    let whole = fs::read(directory.file()).unwrap();
    let mut found = 0;
    for at in (0..whole.len()).step_by(whole.len() / 40) {
        let mut bytes = whole.clone();
        bytes[at..(at + 64).min(whole.len())].iter_mut().for_each(|b| *b ^= 0x5a);
        fs::write(directory.file(), bytes).unwrap();
        match open(&directory.0, "test") {
            Err(error) => {
                assert_eq!(error.code(), "ERR_HEARSAY_STORAGE");
                found += 1;
            }
            // The damage hit unused bytes: the header's padding, or the mark that is overwritten next.
            Ok(mut store) => {
                let mut held = Vec::new();
                match store.read(|chunk| held.extend_from_slice(chunk)) {
                    Ok(()) => assert_eq!(held, kept, "damage at {at} changed what is read"),
                    Err(_) => found += 1,
                }
            }
        }
    }
    assert!(found > 0);
}

#[test]
fn open_rejects_reordered_batches() {
    let directory = TempDir::new("moved");
    let mut store = open(&directory.0, "test").unwrap();
    for turn in 0..3 {
        store.write(&[own(turn)]).unwrap();
    }
    drop(store);
    let mut bytes = fs::read(directory.file()).unwrap();
    let batch = (bytes.len() - FIRST_BATCH_AT) / 3;
    bytes[FIRST_BATCH_AT..].rotate_left(batch);
    fs::write(directory.file(), bytes).unwrap();
    assert!(open_error(&directory, "test").contains(&format!("the batch at byte {FIRST_BATCH_AT}")));
}

#[test]
fn open_fails_if_the_directory_cannot_be_created() {
    let directory = TempDir::new("blocked");
    fs::write(&directory.0, b"a file").unwrap();
    let error = open(&directory.0.join("below"), "test").err().unwrap();
    assert!(matches!(&error, Error::Storage { .. }), "{error}");
    assert!(error.to_string().starts_with("storage: "), "{error}");
    fs::remove_file(&directory.0).unwrap();
}

fn store_on(disk: &Disk) -> DiskStore {
    DiskStore::open(PathBuf::from("disk"), "test", Box::new(disk.clone())).unwrap()
}

#[test]
fn a_full_disk_loses_no_row_and_recovers_when_space_is_freed() {
    let disk = Disk::default();
    let mut store = store_on(&disk);
    store.write(&[entry(1, b"old", None)]).unwrap();
    disk.fill(true);
    let failure = store.write(&[entry(1, b"new", None), entry(2, b"new", None)]).unwrap_err();
    assert!(failure.clone().at(&store.path).to_string().contains("cannot be read or written"), "{failure:?}");
    assert!(store.write(&[entry(3, b"new", None)]).is_err());
    disk.fill(false);
    assert_eq!(rows(&mut store), [entry(1, b"old", None)]);
    store.write(&[entry(1, b"new", None), entry(2, b"new", None)]).unwrap();
    assert_eq!(rows(&mut store), [entry(1, b"new", None), entry(2, b"new", None)]);
}

/// Records the storage failures, log records and unsaved writes that a member reports.
#[derive(Default)]
struct StorageReports(Mutex<Vec<Option<String>>>, Mutex<Vec<Event>>);

impl Listener for StorageReports {
    fn event(&self, event: Event) {
        if matches!(event, Event::Logged(_) | Event::WritesUnsaved { .. }) {
            self.1.lock().unwrap().push(event);
        }
    }
    fn storage(&self, failure: Option<String>) {
        self.0.lock().unwrap().push(failure);
    }
}

fn write(handle: &crate::Handle, key: &[u8], value: &[u8]) {
    handle.write(|gossip, now| gossip.set(now, key, value.into(), None)).unwrap().unwrap();
}

#[tokio::test]
async fn a_member_survives_a_disk_failure_and_resumes_saving() {
    let disk = Disk::default();
    let store = store_on(&disk);
    let reports = Arc::new(StorageReports::default());
    let handle = crate::start::start_on(Options::new("a"), reports.clone(), Some(store)).await.unwrap();
    write(&handle, b"k", b"1");
    assert!(handle.flush(FLUSH_TIMEOUT).await.unwrap());
    disk.fill(true);
    write(&handle, b"k", b"2");
    let error = handle.flush(FLUSH_TIMEOUT).await.unwrap_err();
    assert_eq!(error.code(), "ERR_HEARSAY_STORAGE", "{error}");
    write(&handle, b"l", b"1");
    assert_eq!(handle.flush(FLUSH_TIMEOUT).await.unwrap_err().code(), "ERR_HEARSAY_STORAGE");
    assert_eq!(
        &*handle.read(|gossip, now| gossip.get(now, b"k")).unwrap().unwrap().value,
        b"2",
        "the member keeps running"
    );
    disk.fill(false);
    for _ in 0..100 {
        if reports.0.lock().unwrap().len() > 1 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    write(&handle, b"m", b"1");
    assert!(handle.flush(FLUSH_TIMEOUT).await.unwrap());
    handle.stop().await;
    assert!(reports.1.lock().unwrap().is_empty(), "all is saved");
    let reports = reports.0.lock().unwrap();
    assert!(matches!(&reports[..], [Some(_), None]), "one failure and one recovery: {reports:?}");
}

#[tokio::test]
async fn stopping_with_unsaved_writes_reports_their_number() {
    let disk = Disk::default();
    let store = store_on(&disk);
    let reports = Arc::new(StorageReports::default());
    let handle = crate::start::start_on(Options::new("a"), reports.clone(), Some(store)).await.unwrap();
    disk.fill(true);
    write(&handle, b"k", b"1");
    write(&handle, b"l", b"1");
    handle.stop().await;
    let notes = reports.1.lock().unwrap();
    assert!(matches!(&notes[..], [Event::WritesUnsaved { changes: 2 }]), "{notes:?}");
}

#[tokio::test]
async fn entries_that_expired_during_downtime_do_not_delay_a_flush() {
    let disk = Disk::default();
    let mut store = store_on(&disk);
    store.write(&[entry(1, b"over long ago", Some(10))]).unwrap();
    let reports = Arc::new(StorageReports::default());
    let handle = crate::start::start_on(Options::new("a"), reports, Some(store)).await.unwrap();
    assert!(handle.flush(Duration::ZERO).await.unwrap(), "all is on the disk already");
    handle.stop().await;
}

#[test]
fn write_reports_corruption_found_during_compaction() {
    let directory = TempDir::new("rot");
    let mut store = open(&directory.0, "test").unwrap();
    let write = |store: &mut DiskStore, turn: u64| store.write(&[entry(turn % 20, &[7; 100_000], None)]);
    (0..20).for_each(|turn| write(&mut store, turn).unwrap());
    let mut bytes = fs::read(directory.file()).unwrap();
    bytes[50_000] ^= 1;
    fs::write(directory.file(), bytes).unwrap();
    let failure = (0..200).find_map(|turn| write(&mut store, turn).err()).unwrap();
    assert!(failure.to_string().contains("damaged"), "{failure:?}");
}

#[test]
fn open_discards_the_file_of_an_interrupted_compaction() {
    let directory = TempDir::new("next");
    fs::create_dir_all(&directory.0).unwrap();
    fs::write(directory.0.join(COMPACTION_FILE), vec![7; 100_000]).unwrap();
    let mut store = open(&directory.0, "test").unwrap();
    store.write(&[own(1)]).unwrap();
    assert_eq!(fs::metadata(directory.file()).unwrap().len() as usize, FIRST_BATCH_AT + 12 + 7 + 40 + 1);
    drop(store);
    fs::write(directory.0.join(COMPACTION_FILE), vec![7; 100_000]).unwrap();
    assert_eq!(rows(&mut open(&directory.0, "test").unwrap()), [own(1)]);
    assert!(!directory.0.join(COMPACTION_FILE).exists());
}

#[test]
fn malformed_rows_are_reported_as_corruption() {
    let row = |tag: u8, key: &[u8], value: &[u8]| {
        let lengths = [&(key.len() as u16).to_le_bytes()[..], &(value.len() as u32).to_le_bytes()].concat();
        [&[tag][..], &lengths, key, value].concat()
    };
    let key_hash = 7_u64.to_le_bytes();
    let entry = |flags: u8, rest: &[u8]| [&[0; 16][..], &[flags], rest].concat();
    let known = |liveness: u8, family: u8, rest: &[u8]| [&[0; 24][..], &[liveness, family], rest].concat();
    let good = [
        row(4, &key_hash, &entry(0, b"\x01\0kv")),
        row(4, &key_hash, &entry(1, b"\x01\0k")),
        row(3, b"b", &known(Liveness::Dead as u8, 4, &[0; 6])),
        row(6, &key_hash, &[]),
    ];
    let bad = [
        ("a tag", row(0, &key_hash, &[])),
        ("half a cluster ID", row(7, &[], &[1; 4])),
        ("a vote cut short", row(8, &[1; 16], &[0; 16])),
        ("a voter list cut short", row(10, &[], &[1; 17])),
        ("a survivor without a name", row(12, &key_hash, &[])),
        ("a key's length", row(4, &key_hash[..7], &entry(0, b"\x01\0kv"))),
        ("an own row with a key", row(1, b"x", &[0; 41])),
        ("an own row without a name", row(1, &[], &[0; 40])),
        ("flags", row(4, &key_hash, &entry(4, b"\x01\0kv"))),
        ("a tombstone with a value", row(4, &key_hash, &entry(1, b"\x01\0kv"))),
        ("an entry without a key", row(4, &key_hash, &entry(0, b"\0\0v"))),
        ("an entry cut short", row(4, &key_hash, &[0; 16])),
        ("a liveness", row(3, b"b", &known(9, 4, &[0; 6]))),
        ("a family", row(3, b"b", &known(Liveness::Dead as u8, 5, &[0; 6]))),
        ("more than a member", row(3, b"b", &known(Liveness::Dead as u8, 4, &[0; 7]))),
        ("a member without a name", row(3, b"", &known(Liveness::Dead as u8, 4, &[0; 6]))),
        ("half a second", row(2, &[], &[0; 11])),
        ("a removal cut short", row(6, &key_hash[..7], &[])),
        ("more than its body", row(4, &key_hash, &[0; 30])[..20].to_vec()),
    ];
    let read = |body: &[u8]| {
        let disk = Disk::default();
        let mut store = store_on(&disk);
        store.log().unwrap().append(body).unwrap();
        drop(store);
        let opened = DiskStore::open(PathBuf::from("disk"), "test", Box::new(disk));
        opened.and_then(|mut store| store.read(|_| {})).map_err(|error| error.to_string())
    };
    good.iter().for_each(|row| assert_eq!(read(row), Ok(())));
    for (what, row) in bad {
        let refused = read(&row).unwrap_err();
        assert!(refused.contains("damaged") && refused.contains("a row of the batch"), "{what}: {refused}");
    }
}
