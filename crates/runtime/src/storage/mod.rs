//! The optional store on disk: an append-only log in a locked directory.
//!
//! The state is held in memory, so the log is needed only at startup. Appending a batch costs two writes and
//! one sync. When about half of the rows are obsolete, the log is compacted by copying the valid rows to a
//! new file. A row is *valid* unless a later row replaces or removes it.

mod backup_file;
mod directories;
mod discarded;
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), allow(dead_code))]
#[allow(clippy::unwrap_used, reason = "a test double")]
mod disk;
mod files;
mod format1;
mod free_space;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod identity;
mod log;
mod merge;
mod migration;
mod reserve;
mod rows;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use hearsay_proto::saved_rows::{Own, Write};

use crate::error::Error;
pub(crate) use crate::error::StorageFailure as Failure;
use discarded::DiscardFiles;
use files::Files;
use log::{FORMAT, Log};
use reserve::CompactionReserve;
use rows::{Index, Indexer, Row};

pub(crate) use directories::open;
pub(crate) use identity::identity;
pub(crate) use writer::Writer;

/// Name of the log file.
const FILE: &str = "hearsay.log";
/// Name of the new file during a compaction, until it replaces [`FILE`].
const COMPACTION_FILE: &str = "hearsay.next";
/// Number of rows that are passed to the caller at a time when the store is read.
const ROWS_PER_READ: usize = 1_024;
/// Size of the batches in which a compaction copies rows to the new file.
const COMPACTION_BATCH_BYTES: usize = 256 << 10;
/// The file is compacted when it exceeds twice the size of its current rows by this many bytes. The current
/// rows are measured at each full read and compaction.
const COMPACTION_SLACK_BYTES: u64 = 1 << 20;

/// A callback that appends further rows to a compacted file before that file replaces the old one.
type Append<'a> = &'a dyn Fn(&mut Log) -> Result<(), Failure>;

impl Failure {
    fn new(text: impl Into<String>) -> Failure {
        Failure::Other(text.into())
    }

    fn damaged(what: impl std::fmt::Display) -> Failure {
        Failure::Other(format!("is damaged, or not a hearsay store: {what}"))
    }

    pub(crate) fn at(self, path: &Path) -> Error {
        Error::Storage { path: path.to_path_buf(), cause: self }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure::Other(format!("cannot be read or written: {error}"))
    }
}

/// A member's store: a log in a locked directory.
pub(crate) struct DiskStore {
    /// Path of the file.
    pub(crate) path: PathBuf,
    label: String,
    files: Box<dyn Files>,
    /// `None` if an error requires the file to be reopened.
    log: Option<Log>,
    /// Which rows are current. A write discards this index, and it is rebuilt on demand.
    index: Option<Index>,
    /// File size that triggers the next compaction.
    compact_at: u64,
    reserve: CompactionReserve,
    /// Whether this member is a lock voter, so that the file must reserve space for further votes.
    has_voted: bool,
    /// Whether the directory must be synced before the next write, because the file's name in the directory
    /// may not be durable yet.
    needs_directory_sync: bool,
    discard_files: DiscardFiles,
    /// The path of the file with the last discarded values, or why it could not be written.
    discard_file: Option<Result<String, String>>,
    /// The number of updates that were discarded when other stores were merged into this one.
    pub(crate) discarded_updates: u64,
    /// The number of values that such a merge removed, because one of the stores had deleted them.
    pub(crate) deleted_values: u64,
}

impl DiskStore {
    /// Opens or creates the store in a locked directory, and migrates a file of the previous format. Blocks.
    ///
    /// # Errors
    /// [`Error::Storage`] if the store is read-only, on a full disk, corrupt, or from another version or
    /// cluster. The file is unchanged then.
    fn open(path: PathBuf, label: &str, files: Box<dyn Files>) -> Result<DiskStore, Error> {
        let mut store = DiskStore::open_in_any_format(path, label, files)?;
        store.migrate().map_err(|failure| failure.at(&store.path))?;
        DiscardFiles::repair(&*store.files);
        Ok(store)
    }

    fn open_in_any_format(path: PathBuf, label: &str, files: Box<dyn Files>) -> Result<DiskStore, Error> {
        let label = label.to_owned();
        let reserve = CompactionReserve::default();
        let mut store = DiskStore {
            path,
            label,
            files,
            log: None,
            index: None,
            compact_at: 0,
            reserve,
            has_voted: false,
            needs_directory_sync: false,
            discard_files: DiscardFiles::default(),
            discard_file: None,
            discarded_updates: 0,
            deleted_values: 0,
        };
        let opened = store.open_file().and_then(|log| log.map_or_else(|| store.create_file(), Ok));
        store.log = Some(opened.map_err(|failure| failure.at(&store.path))?);
        Ok(store)
    }

    /// Opens and indexes the file, if it exists.
    fn open_file(&mut self) -> Result<Option<Log>, Failure> {
        let Some(bytes) = self.files.open(FILE)? else { return Ok(None) };
        let mut indexer = Indexer::default();
        let log = Log::open(bytes, &self.label, &mut |at, body| index_row(&mut indexer, at, body))?;
        self.index = Some(indexer.finish());
        // A crash may have interrupted a compaction.
        drop(self.files.remove(COMPACTION_FILE));
        self.adopt_log(&log);
        Ok(Some(log))
    }

    /// Creates a new file without rows.
    fn create_file(&mut self) -> Result<Log, Failure> {
        let mut log = Log::create(self.files.create(COMPACTION_FILE)?, &self.label, FORMAT)?;
        log.commit()?;
        self.files.rename(COMPACTION_FILE, FILE)?;
        self.adopt_log(&log);
        Ok(log)
    }

    /// Resets the bookkeeping for a newly opened or compacted log.
    fn adopt_log(&mut self, log: &Log) {
        self.compact_at = log.end * 2 + COMPACTION_SLACK_BYTES;
        self.reserve = CompactionReserve::default();
        // Sync the directory even for an existing file, because the process that renamed the file may have
        // been killed before it synced.
        self.needs_directory_sync = true;
    }

    /// Returns the log, reopening it if necessary.
    fn log(&mut self) -> Result<&mut Log, Failure> {
        let log = match self.log.take() {
            Some(log) => log,
            None => self.open_file()?.ok_or_else(|| Failure::new("is gone"))?,
        };
        Ok(self.log.insert(log))
    }

    /// Takes the index of the current rows, rebuilding it from the file if necessary.
    fn take_index(&mut self) -> Result<Index, Failure> {
        self.log()?;
        if let Some(index) = self.index.take() {
            return Ok(index);
        }
        let mut indexer = Indexer::default();
        self.log()?.read(&mut |at, body| index_row(&mut indexer, at, body))?;
        Ok(indexer.finish())
    }

    /// Returns the row that describes the last process that used this store, if any. Blocks.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub(crate) fn own(&mut self) -> Result<Option<Own>, Error> {
        Ok(self.singleton_rows()?.into_iter().find_map(|row| match row {
            Write::Own(own) => Some(own),
            _ => None,
        }))
    }

    /// Returns the two rows that a store has at most once: the description of its member, and its sync
    /// history.
    fn singleton_rows(&mut self) -> Result<Vec<Write>, Error> {
        self.index().map(Index::singleton_rows)
    }

    /// The number of saved state entries, including tombstones. Blocks.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub(crate) fn entries(&mut self) -> Result<usize, Error> {
        self.index().map(|index| index.entries)
    }

    fn index(&mut self) -> Result<&Index, Error> {
        let index = self.take_index().map_err(|failure| failure.at(&self.path))?;
        Ok(self.index.insert(index))
    }

    /// Passes all current rows to `chunk` in batches, starting with the row that describes this member.
    /// Blocks.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub(crate) fn read(&mut self, chunk: impl FnMut(&[Write])) -> Result<(), Error> {
        self.read_chunks(chunk).map_err(|failure| failure.at(&self.path))
    }

    fn read_chunks(&mut self, mut chunk: impl FnMut(&[Write])) -> Result<(), Failure> {
        let index = self.take_index()?;
        chunk(&index.singleton_rows());
        let (mut rows, mut valid_bytes) = (Vec::with_capacity(ROWS_PER_READ), 0);
        let mut has_voted = false;
        self.read_valid(&index, &mut |row| {
            valid_bytes += row.bytes.len() as u64;
            match row.parse()? {
                Write::Own(_) | Write::History(_) => {}
                row => {
                    has_voted |= row.is_cast_vote();
                    rows.push(row);
                }
            }
            if rows.len() >= ROWS_PER_READ {
                chunk(&rows);
                rows.clear();
            }
            Some(())
        })?;
        chunk(&rows);
        self.has_voted |= has_voted;
        self.compact_at = valid_bytes * 2 + COMPACTION_SLACK_BYTES;
        Ok(())
    }

    fn read_valid(
        &mut self,
        index: &Index,
        act: &mut dyn FnMut(&Row<'_>) -> Option<()>,
    ) -> Result<(), Failure> {
        self.log()?.read(&mut |at, body| {
            let mut act_on_valid =
                |at, row: &Row<'_>| if index.is_valid(at, row) { act(row) } else { Some(()) };
            rows::for_each_row(at, body, &mut act_on_valid).ok_or_else(|| damaged_row(at))
        })
    }

    /// Writes rows atomically and durably. Can be retried after an error. Blocks.
    pub(crate) fn write(&mut self, writes: &[Write]) -> Result<(), Failure> {
        self.add(&rows::body(writes))
    }

    /// Fails if the file was deleted, because writes to it would be lost at the next start.
    fn check_present(&self) -> Result<(), Failure> {
        if self.files.has(FILE)? { Ok(()) } else { Err(Failure::new("is gone")) }
    }

    /// Appends a batch of encoded rows.
    fn add(&mut self, body: &[u8]) -> Result<(), Failure> {
        self.add_with_spare(body, 0)
    }

    /// Appends a batch of encoded rows, and keeps `spare` bytes allocated after it.
    fn add_with_spare(&mut self, body: &[u8], spare: u64) -> Result<(), Failure> {
        self.check_present()?;
        let end = self.log()?.end;
        if end >= self.compact_at && !self.try_compact()? {
            // Retry the compaction later, when there may be enough space.
            self.compact_at = end + end / 4;
        }
        self.sync_directory()?;
        self.index = None;
        self.log()?.append_with_spare(body, spare)?;
        Ok(())
    }

    fn sync_directory(&mut self) -> Result<(), Failure> {
        if self.needs_directory_sync {
            self.files.sync()?;
            self.needs_directory_sync = false;
        }
        Ok(())
    }

    /// Removes the file durably.
    fn remove(mut self) -> Result<(), Failure> {
        // Some systems cannot remove an open file.
        self.log = None;
        self.files.remove(FILE)?;
        Ok(self.files.sync()?)
    }

    /// Compacts the file, and returns whether that succeeded. After a failure, the old file remains usable.
    fn try_compact(&mut self) -> Result<bool, Failure> {
        self.try_compact_with(&HashSet::new(), &|_| Ok(()))
    }

    /// Like [`DiskStore::try_compact`], but omits the entries whose key hashes are in `replaced`, and adds
    /// the rows from `append`.
    fn try_compact_with(&mut self, replaced: &HashSet<u64>, append: Append<'_>) -> Result<bool, Failure> {
        let index = self.take_index()?;
        let is_done = self.compact(&index, replaced, append).is_ok();
        if !is_done {
            drop(self.files.remove(COMPACTION_FILE));
            self.log()?;
        }
        Ok(is_done)
    }

    /// Copies the rows that are still current to a new file, which then replaces the old one.
    fn compact(&mut self, index: &Index, replaced: &HashSet<u64>, append: Append<'_>) -> Result<(), Failure> {
        self.replace_file(FORMAT, index, &|row| !row.is_entry_of(replaced), append)
    }

    /// Atomically replaces the file by one that has the current rows that `keep` accepts, and then the rows
    /// from `append`.
    fn replace_file(
        &mut self,
        format: u32,
        index: &Index,
        keep: &dyn Fn(&Row<'_>) -> bool,
        append: Append<'_>,
    ) -> Result<(), Failure> {
        let mut next = Log::create(self.files.create(COMPACTION_FILE)?, &self.label, format)?;
        let (mut body, mut written) = (Vec::new(), Ok(()));
        let read = self.read_valid(index, &mut |row| {
            if keep(row) {
                body.extend_from_slice(row.bytes);
            }
            if body.len() >= COMPACTION_BATCH_BYTES {
                written = next.append_unsynced(&body);
                body.clear();
            }
            written.is_ok().then_some(())
        });
        // A failed write also stops the read, and must not be reported as a damaged row.
        written?;
        read?;
        next.append_unsynced(&body)?;
        append(&mut next)?;
        next.commit()?;
        // Some systems cannot replace an open file.
        self.log = None;
        self.files.rename(COMPACTION_FILE, FILE)?;
        self.adopt_log(&next);
        self.log = Some(next);
        Ok(())
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        if let Some(log) = &mut self.log {
            // Write a final commit mark, so that later damage to the last batch is detected as corruption and
            // not taken for a torn write. An error is harmless, because all batches are already durable.
            drop(log.commit());
        }
    }
}

/// Adds the rows of a batch to the index.
fn index_row(indexer: &mut Indexer, at: u64, body: &[u8]) -> Result<(), Failure> {
    let mut unknown_tag = None;
    let indexed = rows::for_each_row(at, body, |at, row| {
        unknown_tag = row.unknown_tag();
        indexer.index_row(at, row)
    });
    indexed.ok_or_else(|| match unknown_tag {
        Some(tag) => Failure::Other(format!("was written by another version (row kind {tag} is unknown)")),
        None => damaged_row(at),
    })
}

fn damaged_row(at: u64) -> Failure {
    Failure::damaged(format!("a row of the batch at byte {at}"))
}
