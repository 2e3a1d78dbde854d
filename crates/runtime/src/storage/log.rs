//! The file: a log of batches, each complete or ignored.
//!
//! ```text
//! 0      "hearsay\n" | version u32 | nonce u64 | label length u8 | label | zeros
//! 4096   mark u64 | check u64         8192  the other mark
//! 12288  batch*                       batch length u32 | check u64 | body
//! ```
//!
//! Numbers are little-endian. A check is a chained checksum: the first 8 bytes of BLAKE3 over the previous check and the bytes that it
//! covers. Before the check of a batch comes that of the batch before it. Before those of the first batch and of the marks comes the check
//! of the head, which is not written down. So a batch is valid only in its place in its file.
//!
//! Before a batch is written, a mark says how far the file is known to be on the disk. The two marks are written in turn, so that a
//! half-written one leaves the other. A wrong check before the larger mark is damage. A wrong check after it belongs to a batch that a
//! crash cut short, and that was never reported as saved.

use std::io::{self, BufReader, Read};

use super::Failure;
use super::files::OpenFile;

const MAGIC: &[u8; 8] = b"hearsay\n";
/// Version of the file and its rows.
const VERSION: u32 = 1;
/// Bytes at the start of the file that its first checksum covers.
const HEAD_BYTES: usize = 512;
/// Where the marks stand.
const MARKS_AT: [u64; 2] = [4_096, 8_192];
/// Where the first batch stands.
pub(super) const FIRST_BATCH_AT: u64 = 12_288;
/// Length and check of a batch.
const FRAME_BYTES: usize = 12;
/// How the refusal of another cluster's store begins.
pub(super) const OTHER_CLUSTER: &str = "belongs to cluster";
/// Bytes read at a time.
const BUFFER_BYTES: usize = 256 << 10;

fn check(before: u64, bytes: &[u8]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&before.to_le_bytes()).update(bytes);
    u64_at(hasher.finalize().as_bytes(), 0)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..).and_then(|bytes| bytes.first_chunk()).map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// Reads a file from the place `at` on.
struct ReadFrom<'a> {
    bytes: &'a mut dyn OpenFile,
    at: u64,
}

impl Read for ReadFrom<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.bytes.read(self.at, out)?;
        self.at += read as u64;
        Ok(read)
    }
}

/// Is called for each batch with the place of its body in the file, and the body.
pub(super) type Each<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Result<(), Failure>;

/// The log, open.
pub(super) struct Log {
    bytes: Box<dyn OpenFile>,
    /// Where the next batch goes, over whatever a crash or an error left there. All before it is on the disk.
    pub(super) end: u64,
    /// Check of the last batch.
    last_check: u64,
    /// Check of the head.
    head_check: u64,
    /// Index of the mark to be written next.
    next_mark: usize,
    /// The file has blocks on the disk up to here, which can be beyond `end`.
    allocated: u64,
}

impl Log {
    /// Begins an empty log. It is on the disk only after [`Log::settle`].
    pub(super) fn create(mut bytes: Box<dyn OpenFile>, label: &str) -> Result<Log, Failure> {
        let nonce = getrandom::u64().map_err(io::Error::other)?;
        let short = u8::try_from(label.len())
            .map_err(|_| Failure::new("cannot store a cluster label over 255 bytes"))?;
        let (version, nonce) = (VERSION.to_le_bytes(), nonce.to_le_bytes());
        let mut head = [&MAGIC[..], &version, &nonce, &[short], label.as_bytes()].concat();
        head.resize(HEAD_BYTES, 0);
        let sum = check(0, &head);
        head.resize(FIRST_BATCH_AT as usize, 0);
        bytes.write(0, &head)?;
        Ok(Log { bytes, end: FIRST_BATCH_AT, last_check: sum, head_check: sum, next_mark: 0, allocated: 0 })
    }

    /// Reads a log from its beginning to its end. If nothing is wrong, all of it is on the disk when this returns; else nothing was
    /// written.
    pub(super) fn open(mut bytes: Box<dyn OpenFile>, label: &str, each: Each<'_>) -> Result<Log, Failure> {
        let mut start = Vec::new();
        ReadFrom { bytes: &mut *bytes, at: 0 }.take(FIRST_BATCH_AT).read_to_end(&mut start)?;
        if start.len() < FIRST_BATCH_AT as usize || start[..8] != *MAGIC {
            return Err(Failure::damaged("its header is not recognized"));
        }
        let version = u64_at(&start, 8) as u32;
        if version != VERSION {
            let text = format!("was written by another version (format {version}, this one has {VERSION})");
            return Err(Failure(text));
        }
        let head_check = check(0, &start[..HEAD_BYTES]);
        let found = &start[21..21 + usize::from(start[20])];
        if found != label.as_bytes() {
            let found = String::from_utf8_lossy(found);
            return Err(Failure(format!("{OTHER_CLUSTER} '{found}', not '{label}'")));
        }
        let marks = MARKS_AT.map(|at| {
            let mark = u64_at(&start, at as usize);
            (u64_at(&start, at as usize + 8) == check(head_check, &mark.to_le_bytes())).then_some(mark)
        });
        let Some(mark) = marks.into_iter().flatten().max() else {
            return Err(Failure::damaged("its header, or both of its commit marks"));
        };
        let len = bytes.len()?;
        let (end, last_check) = scan(&mut *bytes, head_check, len, each)?;
        if end < mark {
            return Err(damaged_batch(end));
        }
        // Bytes whose sync has failed may still be read here, and later syncs do not report them. So what lies behind the mark is
        // written again, and the mark too, before a newer mark covers those bytes or the other mark is overwritten.
        let mut tail = Vec::new();
        ReadFrom { bytes: &mut *bytes, at: mark }.take(end - mark).read_to_end(&mut tail)?;
        bytes.write(mark, &tail)?;
        let next_mark = usize::from(marks[1] == Some(mark));
        let mut log = Log { bytes, end: mark, last_check, head_check, next_mark, allocated: 0 };
        log.settle()?;
        log.end = end;
        Ok(log)
    }

    /// Reads all batches again.
    pub(super) fn read(&mut self, each: Each<'_>) -> Result<(), Failure> {
        let (end, _) = scan(&mut *self.bytes, self.head_check, self.end, each)?;
        if end < self.end { Err(damaged_batch(end)) } else { Ok(()) }
    }

    /// Adds a batch. It survives a loss of power once this returns. After an error the log does not hold it, and it may be added again.
    pub(super) fn append(&mut self, body: &[u8]) -> io::Result<()> {
        self.mark()?;
        let (end, last_check) = self.put(body)?;
        self.sync()?;
        (self.end, self.last_check) = (end, last_check);
        Ok(())
    }

    /// As [`Log::append`], but fails unless `spare` bytes after the batch are allocated too. They are zeros, which no reader takes for a batch.
    pub(super) fn append_with_spare(&mut self, body: &[u8], spare: u64) -> io::Result<()> {
        let end = self.end + (FRAME_BYTES + body.len()) as u64;
        let mut allocated = self.allocated;
        if spare > 0 && allocated < end + spare {
            // Half as much again, so that most small batches need no zeros.
            let from = allocated.max(end);
            allocated = end + spare + spare / 2;
            self.bytes.write(from, &vec![0; (allocated - from) as usize])?;
        }
        self.append(body)?;
        self.allocated = allocated;
        Ok(())
    }

    /// Adds a batch that is only certain to be on the disk when [`Log::settle`] has returned: for a file that is not in use yet.
    pub(super) fn append_lazily(&mut self, body: &[u8]) -> io::Result<()> {
        (self.end, self.last_check) = self.put(body)?;
        Ok(())
    }

    /// Writes a mark that covers the whole file, and syncs it.
    pub(super) fn settle(&mut self) -> io::Result<()> {
        self.mark()?;
        self.sync()
    }

    fn mark(&mut self) -> io::Result<()> {
        let mark = self.end.to_le_bytes();
        self.bytes
            .write(MARKS_AT[self.next_mark], &[mark, check(self.head_check, &mark).to_le_bytes()].concat())
    }

    /// Syncs the file. Only when a mark is on the disk may the other one be overwritten.
    fn sync(&mut self) -> io::Result<()> {
        self.bytes.sync()?;
        self.next_mark = 1 - self.next_mark;
        Ok(())
    }

    /// Writes a batch at the end of the file. Returns the new end and the check of the batch.
    fn put(&mut self, body: &[u8]) -> io::Result<(u64, u64)> {
        let length = u32::try_from(body.len()).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        let sum = check(self.last_check, body);
        let frame = [&length.to_le_bytes(), &sum.to_le_bytes()[..], body].concat();
        self.bytes.write(self.end, &frame)?;
        Ok((self.end + frame.len() as u64, sum))
    }
}

fn damaged_batch(at: u64) -> Failure {
    Failure::damaged(format!("the batch at byte {at}"))
}

/// Reads batches up to the first one with a wrong check. Returns its place, and the check of the batch before it.
fn scan(bytes: &mut dyn OpenFile, head_check: u64, len: u64, each: Each<'_>) -> Result<(u64, u64), Failure> {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, ReadFrom { bytes, at: FIRST_BATCH_AT });
    let (mut at, mut last_check, mut body) = (FIRST_BATCH_AT, head_check, Vec::new());
    while let Some(rest) = len.checked_sub(at + FRAME_BYTES as u64) {
        let mut frame = [0; FRAME_BYTES];
        reader.read_exact(&mut frame)?;
        let (length, sum) = (u64_at(&frame, 0) as u32, u64_at(&frame, 4));
        if u64::from(length) > rest {
            break;
        }
        body.resize(length as usize, 0);
        reader.read_exact(&mut body)?;
        if sum != check(last_check, &body) {
            break;
        }
        each(at + FRAME_BYTES as u64, &body)?;
        at += FRAME_BYTES as u64 + u64::from(length);
        last_check = sum;
    }
    Ok((at, last_check))
}
