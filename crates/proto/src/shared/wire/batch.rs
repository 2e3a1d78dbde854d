//! Encodes and decodes the entries of a BATCH message, which replicates many writes over a stream. The
//! entries stay encoded while they are queued and forwarded.

use hearsay_base::codec::{Decode, Field, Limits, Reader};

use crate::shared::entry::{Entry, EntryRef};

/// Maximum total size of the entries in one BATCH message. This keeps the frame below 64 KiB, a size that
/// every member accepts.
pub const BATCH_BYTES_MAX: usize = 60_000;

/// Encodes an entry and appends it to the body of a BATCH.
pub fn append_to_batch(entry: &Entry, entries: &mut Vec<u8>) {
    entry.put(entries);
}

/// Decodes the entries of a BATCH.
///
/// # Errors
/// [`DecodeError`](super::DecodeError) if any entry is malformed.
pub fn decode_batch(entries: &[u8]) -> Decode<Vec<EntryRef<'_>>> {
    let (mut reader, mut decoded) = (Reader::new(entries), Vec::new());
    while !reader.is_empty() {
        let entry = EntryRef::read(&mut reader)?;
        entry.check(&Limits { value_bytes_max: BATCH_BYTES_MAX })?;
        decoded.push(entry);
    }
    Ok(decoded)
}
