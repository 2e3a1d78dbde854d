//! Saves the values that a member has discarded, to one backup file for each merge.

use std::io;
use std::sync::Arc;

use hearsay_proto::entry::Entry;
use hearsay_proto::saved_rows::Own;
use hearsay_proto::time::Wall;

use super::DiskStore;
use super::backup_file::BackupFile;
use super::files::Files;

/// The files that are kept, newest first.
const FILES: [&str; 3] = ["discarded-1.backup", "discarded-2.backup", "discarded-3.backup"];
const PARTIAL_FILE: &str = "discarded.partial";
const WARNING: &str =
    "the file has only the values that this member discarded, which may be outdated or deleted";
/// A merge discards its values in several batches, and is over after this time without one.
const MERGE_PAUSE_MS: u64 = 600_000;
/// A file grows beyond this size only while the disk keeps room for a compaction of the log.
const UNCHECKED_BYTES_MAX: u64 = 64 << 20;

/// Writes and rotates the files of discarded values.
#[derive(Default)]
pub(super) struct DiscardFiles {
    last_at: Wall,
    /// The file of the current merge.
    newest: Option<BackupFile>,
    /// Why that file lacks some values of the merge.
    failure: Option<String>,
}

impl DiscardFiles {
    /// Completes the newest file after a crash. If that fails, `hearsay restore` reports it as incomplete.
    pub(super) fn repair(files: &dyn Files) {
        if let Ok(Some(mut file)) = files.open(FILES[0]) {
            drop(BackupFile::repair(&mut *file));
        }
    }

    /// Durably adds `entries` to the first of [`FILES`], unless that needs the last `reserved` bytes of the disk.
    fn save(&mut self, files: &dyn Files, label: &str, own: &Own, entries: &[Arc<Entry>], reserved: u64) {
        if own.seen.0.abs_diff(self.last_at.0) >= MERGE_PAUSE_MS {
            *self = DiscardFiles::default();
        }
        self.last_at = own.seen;
        let saved = match self.extend(files, entries, reserved) {
            Ok(false) => self.begin(files, label, own, entries),
            extended => extended.map(drop),
        };
        if let Err(error) = saved {
            self.failure = Some(error.to_string());
        }
    }

    /// Returns false if the merge has no file yet, or an operator has moved or changed it.
    fn extend(&mut self, files: &dyn Files, entries: &[Arc<Entry>], reserved: u64) -> io::Result<bool> {
        let Some(backup) = &mut self.newest else { return Ok(false) };
        let Some(mut file) = files.open(FILES[0])? else { return Ok(false) };
        if file.len()? != backup.file_bytes() {
            return Ok(false);
        }
        if backup.bytes > UNCHECKED_BYTES_MAX && files.free_bytes().is_some_and(|free| free < reserved) {
            return Err(io::Error::other("the state needs the remaining disk space"));
        }
        backup.append(&mut *file, entries).map(|()| true)
    }

    /// Starts a new file. After an error, the earlier files still exist.
    fn begin(&mut self, files: &dyn Files, label: &str, own: &Own, entries: &[Arc<Entry>]) -> io::Result<()> {
        let written = files.create(PARTIAL_FILE).and_then(|mut file| {
            let mut backup = BackupFile::create(&mut *file, label, own, WARNING)?;
            backup.append(&mut *file, entries).map(|()| backup)
        });
        let backup = written.inspect_err(|_| drop(files.remove(PARTIAL_FILE)))?;
        DiscardFiles::repair(files);
        for pair in FILES.windows(2).rev() {
            if files.open(pair[0])?.is_some() {
                files.rename(pair[0], pair[1])?;
            }
        }
        files.rename(PARTIAL_FILE, FILES[0])?;
        self.newest = Some(backup);
        files.sync()
    }
}

impl DiskStore {
    /// Saves discarded values. A failure is only recorded, because it must not stop later writes.
    pub(super) fn save_discarded(&mut self, own: &Own, mut entries: Vec<Arc<Entry>>) {
        if !entries.is_empty() {
            entries.sort_by(|a, b| a.key.cmp(&b.key));
            let log_bytes = self.log.as_ref().map_or(0, |log| log.end);
            self.discard_files.save(&*self.files, &self.label, own, &entries, log_bytes);
            let path = self.path.with_file_name(FILES[0]).display().to_string();
            self.discard_file = Some(self.discard_files.failure.clone().map_or(Ok(path), Err));
        }
    }
}

#[cfg(test)]
mod tests {
    use hearsay_proto::entry::Version;
    use hearsay_proto::member::{Generation, Incarnation, MemberId};
    use hearsay_proto::rng::Rng;
    use hearsay_proto::time::Stamp;
    use ring::digest::{SHA256, digest};

    use super::*;
    use crate::storage::disk::Disk;

    /// Saves a value of this size for each letter of `keys`.
    fn save(discards: &mut DiscardFiles, files: &Disk, minute: u64, keys: &str, bytes: usize) {
        let (generation, id, incarnation, seen) =
            (Generation(1), MemberId(1), Incarnation(0), Wall(minute * 60_000));
        let own = Own { name: "api-1".into(), generation, id, incarnation, clock: Stamp(0), seen };
        let entry = |key: u8| {
            let (key, value, version) = ([key].into(), vec![7; bytes].into(), Version::default());
            Arc::new(Entry { key, value, version, tombstone: false, ttl_ms: None })
        };
        discards.save(files, "shop", &own, &keys.bytes().map(entry).collect::<Vec<_>>(), 0);
    }

    /// Verifies the footer of a file, and returns its keys.
    fn keys_of(files: &Disk, name: &str) -> String {
        let mut bytes = vec![0; files.len(name).unwrap()];
        files.open(name).unwrap().unwrap().read(0, &mut bytes).unwrap();
        let text = String::from_utf8(bytes).unwrap();
        let (lines, footer) = text.split_at(text.rfind('{').unwrap());
        let keys: String =
            lines.lines().skip(1).map(|line| &line.strip_prefix("{\"key\":\"").unwrap()[..1]).collect();
        let sum: Vec<String> =
            digest(&SHA256, lines.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(footer, format!("{{\"keys\":{},\"sha256\":\"{}\"}}\n", keys.len(), sum.concat()));
        keys
    }

    #[test]
    fn a_long_merge_shares_a_file_and_only_the_newest_files_are_kept() {
        let (files, mut discards) = (Disk::default(), DiscardFiles::default());
        for (key, minute) in [("a", 0), ("b", 10), ("c", 20), ("d", 30), ("e", 39), ("f", 48)] {
            save(&mut discards, &files, minute, key, 1);
        }
        assert_eq!(FILES.map(|name| keys_of(&files, name)), ["def", "c", "b"]);
        files.remove(FILES[0]).unwrap();
        save(&mut discards, &files, 49, "g", 1);
        assert_eq!(keys_of(&files, FILES[0]), "g");
    }

    #[test]
    fn slow_a_large_merge_shares_a_file() {
        let (files, mut discards) = (Disk::default(), DiscardFiles::default());
        save(&mut discards, &files, 0, "abcdefghijklm", 1 << 20);
        save(&mut discards, &files, 0, "n", 1);
        assert_eq!(keys_of(&files, FILES[0]), "abcdefghijklmn");
    }

    #[test]
    fn a_failed_batch_leaves_the_file_whole_and_is_reported_until_the_next_merge() {
        for step in 0..6 {
            let (files, mut discards) = (Disk::default(), DiscardFiles::default());
            save(&mut discards, &files, 0, "a", 500);
            files.fail_after(step, false);
            save(&mut discards, &files, 0, "b", 500);
            save(&mut discards, &files, 0, "c", 500);
            assert_eq!(
                (&*keys_of(&files, FILES[0]), discards.failure.is_some()),
                ("ac", true),
                "step {step}"
            );
            save(&mut discards, &files, 10, "d", 500);
            assert_eq!(discards.failure, None);
        }
    }

    #[test]
    fn earlier_values_survive_a_power_failure_at_any_step() {
        let mut rng = Rng::from_number(1);
        for step in (0..=6).cycle().take(140) {
            let (files, mut discards) = (Disk::default(), DiscardFiles::default());
            save(&mut discards, &files, 0, "ab", 50);
            files.fail_after(step, true);
            save(&mut discards, &files, 0, "cde", 50);
            files.lose_power(|below| rng.below(below));
            DiskStore::open("hearsay.log".into(), "shop", Box::new(files.clone())).unwrap();
            let keys = keys_of(&files, FILES[0]);
            let confirmed = if discards.failure.is_some() { "ab" } else { "abcde" };
            assert!(keys.starts_with(confirmed) && "abcde".starts_with(&keys), "{keys} at step {step}");
        }
    }
}
