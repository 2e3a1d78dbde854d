//! The optional store on disk: a log in a folder that only this member uses, rewritten when about half of its rows are outdated.
//!
//! The state is in memory anyway, and the file is only read at a start. So rows are only ever added, a batch costs two writes and one sync,
//! and the valid rows are copied to a new file now and then. A row is valid if no later one has replaced or removed it.
//!
//! - `mod.rs` the store: opening, reading it whole, writing a batch, rewriting the file
//! - `log.rs` the file: a sequence of batches, each complete or ignored
//! - `rows.rs` encodes rows, and finds out which of them are valid
//! - `room.rs` keeps room for a rewrite and for votes, and recovers a full disk; `free.rs` asks the system for the free space
//! - `files.rs` the folder and its files, as traits that tests implement in memory
//! - `folders.rs` which folder a process takes, if several share one path
//! - `merge.rs` takes over what another folder holds
//! - `writer.rs` the thread that answers `Output::Persist` with `handle_persisted`

mod directories;
#[cfg(any(test, feature = "fuzzing"))]
#[cfg_attr(not(test), allow(dead_code))]
#[allow(clippy::unwrap_used, reason = "a test double")]
mod disk;
mod files;
mod free_space;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod identity;
mod log;
mod merge;
mod reserve;
mod rows;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use hearsay_proto::persistence::rows::{Own, Write};

use crate::error::Error;
use files::Files;
use log::Log;
use reserve::Room;
use rows::{Index, Row};

pub(crate) use directories::open;
pub(crate) use identity::identity;
pub(crate) use writer::Writer;

/// Name of the file in the folder.
const FILE: &str = "hearsay.log";
/// Name of a rewritten file until it replaces [`FILE`].
const NEXT: &str = "hearsay.next";
/// Rows read at a time.
const ROWS_PER_READ: usize = 1_024;
/// Bytes of rows copied at a time.
const COPY_BYTES: usize = 256 << 10;
/// A file is rewritten when it is longer than this plus twice the bytes that its valid rows had when it was last read or rewritten.
const SLACK_BYTES: u64 = 1 << 20;

/// Adds rows to a rewritten file before it replaces the old one.
type Append<'a> = &'a dyn Fn(&mut Log) -> Result<(), Failure>;

/// Why the file cannot be used, as the end of a sentence that begins with its path.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Failure(String);

impl Failure {
    fn new(text: impl Into<String>) -> Failure {
        Failure(text.into())
    }

    fn damaged(what: impl std::fmt::Display) -> Failure {
        Failure(format!("is damaged, or not a hearsay store: {what}"))
    }

    pub(crate) fn at(self, path: &Path) -> Error {
        Error::Storage { path: path.to_path_buf(), cause: self.0 }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        Failure(format!("cannot be read or written: {error}"))
    }
}

/// The store of one member: a log in a locked folder.
pub(crate) struct DiskStore {
    /// Path of the file.
    pub(crate) path: PathBuf,
    label: String,
    files: Box<dyn Files>,
    /// `None` after an error from which it has to be opened again.
    log: Option<Log>,
    /// Which rows are valid. `None` after a write, until it is needed again.
    index: Option<Index>,
    /// The file is rewritten when it has this many bytes.
    rewrite_at: u64,
    room: Room,
    /// Whether this member has voted for locks, so that its file keeps room for further votes.
    has_voted: bool,
    /// Whether the folder must be synced before the next write, because the name of the file may not be on the disk yet.
    is_name_due: bool,
}

impl DiskStore {
    /// Opens or makes the store of this cluster in a locked folder. Blocks.
    ///
    /// # Errors
    /// [`Error::Storage`]: read-only, full disk, not a store, of another version or cluster, damaged. The file is then as it was.
    fn open(path: PathBuf, label: &str, files: Box<dyn Files>) -> Result<DiskStore, Error> {
        let label = label.to_owned();
        let room = Room::default();
        let mut store = DiskStore {
            path,
            label,
            files,
            log: None,
            index: None,
            rewrite_at: 0,
            room,
            has_voted: false,
            is_name_due: false,
        };
        let opened = store.open_file().and_then(|log| log.map_or_else(|| store.make(), Ok));
        store.log = Some(opened.map_err(|failure| failure.at(&store.path))?);
        Ok(store)
    }

    /// Opens the file, if it exists, and finds out which rows are valid.
    fn open_file(&mut self) -> Result<Option<Log>, Failure> {
        let Some(bytes) = self.files.open(FILE)? else { return Ok(None) };
        let mut index = Index::default();
        let log = Log::open(bytes, &self.label, &mut |at, body| index_row(&mut index, at, body))?;
        self.index = Some(index);
        // A crash may have left a half-written new file.
        drop(self.files.remove(NEXT));
        self.begin(&log);
        Ok(Some(log))
    }

    /// Creates a new file without rows.
    fn make(&mut self) -> Result<Log, Failure> {
        let mut log = Log::create(self.files.create(NEXT)?, &self.label)?;
        log.settle()?;
        self.files.rename(NEXT, FILE)?;
        self.begin(&log);
        Ok(log)
    }

    /// Records that this log is the store's file from now on.
    fn begin(&mut self, log: &Log) {
        self.rewrite_at = log.end * 2 + SLACK_BYTES;
        self.room = Room::default();
        // This also holds for a file that was there: the process that renamed it may have been killed before the sync.
        self.is_name_due = true;
    }

    /// The log, opened again if it has to be.
    fn log(&mut self) -> Result<&mut Log, Failure> {
        let log = match self.log.take() {
            Some(log) => log,
            None => self.open_file()?.ok_or_else(|| Failure::new("is gone"))?,
        };
        Ok(self.log.insert(log))
    }

    /// Which rows are valid. Reads the file if that is not known.
    fn take_index(&mut self) -> Result<Index, Failure> {
        self.log()?;
        if let Some(index) = self.index.take() {
            return Ok(index);
        }
        let mut index = Index::default();
        self.log()?.read(&mut |at, body| index_row(&mut index, at, body))?;
        Ok(index)
    }

    /// The row about this member's last run, if there is one. Blocks.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub(crate) fn own(&mut self) -> Result<Option<Own>, Error> {
        Ok(self.single()?.into_iter().find_map(|row| match row {
            Write::Own(own) => Some(own),
            _ => None,
        }))
    }

    /// The rows of those kinds of which a store has at most one each.
    fn single(&mut self) -> Result<Vec<Write>, Error> {
        let index = self.take_index().map_err(|failure| failure.at(&self.path))?;
        let rows = index.single();
        self.index = Some(index);
        Ok(rows)
    }

    /// Passes all valid rows to `chunk`, some at a time, the row about this member's last run first. Blocks.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub(crate) fn read(&mut self, chunk: impl FnMut(&[Write])) -> Result<(), Error> {
        self.read_chunks(chunk).map_err(|failure| failure.at(&self.path))
    }

    fn read_chunks(&mut self, mut chunk: impl FnMut(&[Write])) -> Result<(), Failure> {
        let index = self.take_index()?;
        chunk(&index.single());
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
        self.rewrite_at = valid_bytes * 2 + SLACK_BYTES;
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

    /// Writes these rows, all or none; they survive a loss of power when this returns. After an error they may be written again.
    /// Blocks.
    pub(crate) fn write(&mut self, writes: &[Write]) -> Result<(), Failure> {
        self.add(&rows::body(writes))
    }

    /// What is written to a removed file would not be there at the next start.
    fn check_present(&self) -> Result<(), Failure> {
        if self.files.has(FILE)? { Ok(()) } else { Err(Failure::new("is gone")) }
    }

    /// Writes a body of rows.
    fn add(&mut self, body: &[u8]) -> Result<(), Failure> {
        self.add_with_spare(body, 0)
    }

    /// Writes a body of rows, and leaves `spare` bytes allocated after it.
    fn add_with_spare(&mut self, body: &[u8], spare: u64) -> Result<(), Failure> {
        self.check_present()?;
        let end = self.log()?.end;
        if end >= self.rewrite_at && !self.try_rewrite()? {
            // There may be room for a new file later.
            self.rewrite_at = end + end / 4;
        }
        self.sync_name()?;
        self.index = None;
        self.log()?.append_with_spare(body, spare)?;
        Ok(())
    }

    fn sync_name(&mut self) -> Result<(), Failure> {
        if self.is_name_due {
            self.files.sync()?;
            self.is_name_due = false;
        }
        Ok(())
    }

    /// Removes the file. Once this returns, not even a loss of power brings it back.
    fn remove(mut self) -> Result<(), Failure> {
        // Some systems do not remove a file that is open.
        self.log = None;
        self.files.remove(FILE)?;
        Ok(self.files.sync()?)
    }

    /// Rewrites the file, and returns whether that worked. If not, the old file can still be used.
    fn try_rewrite(&mut self) -> Result<bool, Failure> {
        self.try_rewrite_with(&HashSet::new(), &|_| Ok(()))
    }

    /// As [`DiskStore::try_rewrite`], without the entries of the key hashes `replaced`, and with the rows that `append` adds.
    fn try_rewrite_with(&mut self, replaced: &HashSet<u64>, append: Append<'_>) -> Result<bool, Failure> {
        let index = self.take_index()?;
        let is_done = self.rewrite(&index, replaced, append).is_ok();
        if !is_done {
            drop(self.files.remove(NEXT));
            self.log()?;
        }
        Ok(is_done)
    }

    /// Copies the valid rows to a new file, which then replaces the old one.
    fn rewrite(&mut self, index: &Index, replaced: &HashSet<u64>, append: Append<'_>) -> Result<(), Failure> {
        let mut next = Log::create(self.files.create(NEXT)?, &self.label)?;
        let mut body = Vec::new();
        self.read_valid(index, &mut |row| {
            if !row.is_entry_of(replaced) {
                body.extend_from_slice(row.bytes);
            }
            if body.len() >= COPY_BYTES {
                next.append_lazily(&body).ok()?;
                body.clear();
            }
            Some(())
        })?;
        next.append_lazily(&body)?;
        append(&mut next)?;
        next.settle()?;
        // Some systems do not replace a file that is open.
        self.log = None;
        self.files.rename(NEXT, FILE)?;
        self.begin(&next);
        self.log = Some(next);
        Ok(())
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        if let Some(log) = &mut self.log {
            // An error does not matter: all that was written is on the disk. Without this mark, damage to the last batch alone would look
            // like a write that a crash cut short.
            drop(log.settle());
        }
    }
}

/// Enters the rows of a batch in the index.
fn index_row(index: &mut Index, at: u64, body: &[u8]) -> Result<(), Failure> {
    rows::for_each_row(at, body, |at, row| index.index_row(at, row)).ok_or_else(|| damaged_row(at))
}

fn damaged_row(at: u64) -> Failure {
    Failure::damaged(format!("a row of the batch at byte {at}"))
}
