//! The storage file: an append-only log of atomic batches.
//!
//! ```text
//! 0      "hearsay\n" | version u32 | nonce u64 | label length u8 | label | zeros
//! 4096   mark u64 | check u64         8192  the other mark
//! 12288  batch*                       batch length u32 | check u64 | body
//! ```
//!
//! Integers are little-endian. A *check* is a chained checksum: the first 8 bytes of BLAKE3 over the previous
//! check and the covered bytes. Each batch chains to the batch before it. The first batch and the marks chain
//! to the header's check, which is not stored. A batch is therefore valid only at its position in its own
//! file.
//!
//! A *mark* is written before each batch, and records how much of the file is known to be durable. The two
//! marks alternate, so one survives a torn write. An invalid batch before the larger mark is corruption. An
//! invalid batch after it was torn by a crash, and was never reported as saved.

use std::io::{self, BufReader, Read};

use super::Failure;
use super::files::OpenFile;

const MAGIC: &[u8; 8] = b"hearsay\n";
/// The format that a member writes. Formats differ only in their rows.
pub(super) const FORMAT: u32 = 2;
/// The format of early releases, which a member converts when it opens the file.
pub(super) const PREVIOUS_FORMAT: u32 = 1;
/// Offset of the label's length, which the label follows.
const LABEL_AT: usize = 20;
/// Length of the header that the first checksum covers.
const FILE_HEADER_BYTES: usize = 512;
/// File offsets of the two commit marks, which record how much of the file is durable.
const COMMIT_MARK_OFFSETS: [u64; 2] = [4_096, 8_192];
/// Offset of the first batch.
pub(super) const FIRST_BATCH_AT: u64 = 12_288;
/// Size of the length and checksum fields that precede each batch.
const BATCH_HEADER_BYTES: usize = 12;
/// Size of the read buffer.
const BUFFER_BYTES: usize = 256 << 10;

fn chain_checksum(before: u64, bytes: &[u8]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&before.to_le_bytes()).update(bytes);
    u64_at(hasher.finalize().as_bytes(), 0)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes.get(at..).and_then(|bytes| bytes.first_chunk()).map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// Reads a file sequentially from offset `at`.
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

/// A callback for each batch, which receives the body's file offset and the body.
pub(super) type BatchVisitor<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Result<(), Failure>;

/// An open log file.
pub(super) struct Log {
    bytes: Box<dyn OpenFile>,
    pub(super) format: u32,
    /// Offset of the next batch. Everything before it is durable, and any garbage after it is overwritten.
    pub(super) end: u64,
    /// Checksum of the last batch, from which the next batch's checksum is chained.
    last_checksum: u64,
    /// Checksum of the file header, from which the checksums of the first batch and of the commit marks are
    /// chained.
    header_checksum: u64,
    /// Which of the two alternating commit marks to overwrite next.
    next_mark: usize,
    /// End of the allocated disk space, which can be beyond `end`.
    allocated: u64,
}

impl Log {
    /// Creates an empty log. It is durable only after [`Log::commit`].
    pub(super) fn create(mut bytes: Box<dyn OpenFile>, label: &str, format: u32) -> Result<Log, Failure> {
        let nonce = getrandom::u64().map_err(io::Error::other)?;
        let short = u8::try_from(label.len())
            .map_err(|_| Failure::new("cannot store a cluster label over 255 bytes"))?;
        let (version, nonce) = (format.to_le_bytes(), nonce.to_le_bytes());
        let mut head = [&MAGIC[..], &version, &nonce, &[short], label.as_bytes()].concat();
        head.resize(FILE_HEADER_BYTES, 0);
        let sum = chain_checksum(0, &head);
        head.resize(FIRST_BATCH_AT as usize, 0);
        bytes.write(0, &head)?;
        Ok(Log {
            bytes,
            format,
            end: FIRST_BATCH_AT,
            last_checksum: sum,
            header_checksum: sum,
            next_mark: 0,
            allocated: 0,
        })
    }

    /// Opens and scans a log. On success, all of it is durable. An invalid log is left unchanged.
    pub(super) fn open(
        mut bytes: Box<dyn OpenFile>,
        label: &str,
        each: BatchVisitor<'_>,
    ) -> Result<Log, Failure> {
        let start = read_header(&mut *bytes)?;
        let format = u64_at(&start, 8) as u32;
        if !(PREVIOUS_FORMAT..=FORMAT).contains(&format) {
            let text = format!("was written by another version (format {format}, this one has {FORMAT})");
            return Err(Failure::Other(text));
        }
        let header_checksum = chain_checksum(0, &start[..FILE_HEADER_BYTES]);
        let found = label_in(&start);
        if found != label.as_bytes() {
            let found = String::from_utf8_lossy(found);
            return Err(Failure::OtherCluster { found: found.to_string(), expected: label.to_owned() });
        }
        let marks = COMMIT_MARK_OFFSETS.map(|at| {
            let mark = u64_at(&start, at as usize);
            (u64_at(&start, at as usize + 8) == chain_checksum(header_checksum, &mark.to_le_bytes()))
                .then_some(mark)
        });
        let Some(mark) = marks.into_iter().flatten().max() else {
            return Err(Failure::damaged("its header, or both of its commit marks"));
        };
        let len = bytes.len()?;
        let (end, last_checksum) = scan(&mut *bytes, header_checksum, len, each)?;
        if end < mark {
            return Err(damaged_batch(end));
        }
        // If an earlier fsync failed, some bytes may be readable without being durable, and later fsyncs will
        // not report that. So write the newest commit mark and all data after it again, before a later mark
        // declares that data durable or overwrites the other mark.
        let mut tail = Vec::new();
        ReadFrom { bytes: &mut *bytes, at: mark }.take(end - mark).read_to_end(&mut tail)?;
        bytes.write(mark, &tail)?;
        let next_mark = usize::from(marks[1] == Some(mark));
        let mut log =
            Log { bytes, format, end: mark, last_checksum, header_checksum, next_mark, allocated: 0 };
        log.commit()?;
        log.end = end;
        Ok(log)
    }

    /// Reads all batches again.
    pub(super) fn read(&mut self, each: BatchVisitor<'_>) -> Result<(), Failure> {
        let (end, _) = scan(&mut *self.bytes, self.header_checksum, self.end, each)?;
        if end < self.end { Err(damaged_batch(end)) } else { Ok(()) }
    }

    /// Appends a batch durably. After an error, the log does not contain the batch, and the call can be
    /// retried.
    pub(super) fn append(&mut self, body: &[u8]) -> io::Result<()> {
        self.write_commit_mark()?;
        let (end, last_checksum) = self.put(body)?;
        self.sync()?;
        (self.end, self.last_checksum) = (end, last_checksum);
        Ok(())
    }

    /// Like [`Log::append`], but also preallocates `spare` bytes of disk space after the batch, or fails. The
    /// space is filled with zeros, which never parse as a batch.
    pub(super) fn append_with_spare(&mut self, body: &[u8], spare: u64) -> io::Result<()> {
        let end = self.end + (BATCH_HEADER_BYTES + body.len()) as u64;
        let mut allocated = self.allocated;
        if spare > 0 && allocated < end + spare {
            // Allocate 50% extra, so that most small batches need no further allocation.
            let from = allocated.max(end);
            allocated = end + spare + spare / 2;
            self.bytes.write(from, &vec![0; (allocated - from) as usize])?;
        }
        self.append(body)?;
        self.allocated = allocated;
        Ok(())
    }

    /// Appends a batch that is durable only after [`Log::commit`]. For files that are not in use yet.
    pub(super) fn append_unsynced(&mut self, body: &[u8]) -> io::Result<()> {
        (self.end, self.last_checksum) = self.put(body)?;
        Ok(())
    }

    /// Makes the whole file durable, with a commit mark that covers all its batches.
    pub(super) fn commit(&mut self) -> io::Result<()> {
        self.write_commit_mark()?;
        self.sync()
    }

    fn write_commit_mark(&mut self) -> io::Result<()> {
        let mark = self.end.to_le_bytes();
        self.bytes.write(
            COMMIT_MARK_OFFSETS[self.next_mark],
            &[mark, chain_checksum(self.header_checksum, &mark).to_le_bytes()].concat(),
        )
    }

    /// Syncs the file, and switches to the other commit mark. A mark may be overwritten only when the other
    /// mark is durable.
    fn sync(&mut self) -> io::Result<()> {
        self.bytes.sync()?;
        self.next_mark = 1 - self.next_mark;
        Ok(())
    }

    /// Writes a batch at the end of the file, without syncing. Returns the new end and the batch's checksum.
    fn put(&mut self, body: &[u8]) -> io::Result<(u64, u64)> {
        let length = u32::try_from(body.len()).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        let sum = chain_checksum(self.last_checksum, body);
        let frame = [&length.to_le_bytes(), &sum.to_le_bytes()[..], body].concat();
        self.bytes.write(self.end, &frame)?;
        Ok((self.end + frame.len() as u64, sum))
    }
}

/// Reads everything before the first batch.
fn read_header(bytes: &mut dyn OpenFile) -> Result<Vec<u8>, Failure> {
    let mut header = Vec::new();
    ReadFrom { bytes, at: 0 }.take(FIRST_BATCH_AT).read_to_end(&mut header)?;
    if header.len() < FIRST_BATCH_AT as usize || header[..8] != *MAGIC {
        return Err(Failure::damaged("its header is not recognized"));
    }
    Ok(header)
}

fn label_in(header: &[u8]) -> &[u8] {
    &header[LABEL_AT + 1..][..usize::from(header[LABEL_AT])]
}

/// Reads the label of the cluster that a log belongs to.
#[cfg(any(test, feature = "fuzzing"))]
pub(super) fn read_label(bytes: &mut dyn OpenFile) -> Result<String, Failure> {
    Ok(String::from_utf8_lossy(label_in(&read_header(bytes)?)).into_owned())
}

fn damaged_batch(at: u64) -> Failure {
    Failure::damaged(format!("the batch at byte {at}"))
}

/// Reads batches until one is invalid. Returns the offset at which the valid batches end, and the checksum of
/// the last one.
fn scan(
    bytes: &mut dyn OpenFile,
    header_checksum: u64,
    len: u64,
    each: BatchVisitor<'_>,
) -> Result<(u64, u64), Failure> {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, ReadFrom { bytes, at: FIRST_BATCH_AT });
    let (mut at, mut last_checksum, mut buffer) = (FIRST_BATCH_AT, header_checksum, Vec::new());
    while let Some(rest) = len.checked_sub(at + BATCH_HEADER_BYTES as u64) {
        let mut frame = [0; BATCH_HEADER_BYTES];
        reader.read_exact(&mut frame)?;
        let (length, sum) = (u64_at(&frame, 0) as u32, u64_at(&frame, 4));
        if u64::from(length) > rest {
            break;
        }
        // The buffer never shrinks, so that it is not zeroed again for each large batch.
        if buffer.len() < length as usize {
            buffer = vec![0; length as usize];
        }
        let body = &mut buffer[..length as usize];
        reader.read_exact(body)?;
        if sum != chain_checksum(last_checksum, body) {
            break;
        }
        each(at + BATCH_HEADER_BYTES as u64, body)?;
        at += BATCH_HEADER_BYTES as u64 + u64::from(length);
        last_checksum = sum;
    }
    Ok((at, last_checksum))
}
