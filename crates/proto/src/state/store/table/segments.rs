//! The bytes of one page, split into fixed-size segments. Growing a page copies nothing, and any page can
//! reuse a freed segment, so the heap does not fragment.

/// The capacity of one segment in bytes. It must be enough for the longest possible row.
const SEGMENT_BYTES: usize = if cfg!(test) { 2 << 10 } else { 16 << 10 };

/// A byte buffer whose rows are addressed by offset. No row spans two segments.
#[derive(Default)]
pub(super) struct Segments {
    segments: Vec<Vec<u8>>,
    /// The total size of all rows, in bytes.
    pub len: usize,
}

impl Segments {
    /// An empty buffer with capacity for `bytes`, up to one segment.
    pub fn with_capacity(bytes: usize) -> Segments {
        Segments { segments: vec![Vec::with_capacity(bytes.min(SEGMENT_BYTES))], len: 0 }
    }

    /// The bytes from an offset to the end of its segment.
    pub fn from(&self, offset: usize) -> Option<&[u8]> {
        self.segments.get(offset / SEGMENT_BYTES)?.get(offset % SEGMENT_BYTES..)
    }

    /// Overwrites the row at `offset`. The new row must not be longer than the old one.
    pub fn overwrite(&mut self, offset: usize, parts: &[&[u8]]) {
        let (segment, mut at) = (&mut self.segments[offset / SEGMENT_BYTES], offset % SEGMENT_BYTES);
        for part in parts {
            segment[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
    }

    /// Appends the concatenation of `parts` as a row, and returns its offset.
    pub fn append(&mut self, parts: &[&[u8]]) -> usize {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if self.segments.last().is_none_or(|last| last.len() + len > SEGMENT_BYTES) {
            self.segments.push(Vec::with_capacity(SEGMENT_BYTES));
        }
        let number = self.segments.len() - 1;
        let segment = &mut self.segments[number];
        let at = segment.len();
        if segment.capacity() < at + len {
            // Only the first segment starts small, so that a small store stays small.
            segment.reserve_exact((len + at / 4).min(SEGMENT_BYTES - at));
        }
        parts.iter().for_each(|part| segment.extend_from_slice(part));
        self.len += len;
        number * SEGMENT_BYTES + at
    }
}
