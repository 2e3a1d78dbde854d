//! The chunks of one log that a member retains to repair the gaps of its peers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;

use crate::chunk::Chunk;

/// Minimum time between two samples of evicted chunks. To save memory, older samples are thinned out to a
/// spacing of at most their age divided by [`SAMPLE_AGE_DIVISOR`].
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_AGE_DIVISOR: u32 = 8;

/// An evicted chunk: when it was written, and the number after its last message.
type TimedPosition = (Mono, u64);

/// Chunks of one sender in the order of their numbers.
#[derive(Default)]
pub struct RetainedChunks {
    chunks: VecDeque<Arc<Chunk>>,
    /// The message number at which this member's copy of the log begins.
    first: u64,
    /// The last evicted chunk.
    dropped: TimedPosition,
    /// Samples of earlier evicted chunks. They tell a member that returns from a long partition roughly how
    /// many messages it has lost.
    eviction_samples: Vec<TimedPosition>,
    /// When this member last advanced past messages that it never received, and the number after those
    /// messages.
    passed: TimedPosition,
}

impl RetainedChunks {
    /// Starts this copy of the log at message `next`, because earlier messages were sent before this member
    /// started.
    pub fn begin(&mut self, next: u64) {
        (self.first, self.dropped) = (next, (Mono(0), next));
        self.eviction_samples.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub fn len(&self) -> usize {
        self.chunks.len()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Chunk>> {
        self.chunks.iter()
    }

    /// The chunks that contain message `number` or later messages.
    pub fn since(&self, number: u64) -> impl Iterator<Item = &Arc<Chunk>> {
        self.chunks.range(self.chunks.partition_point(|chunk| chunk.name.end() <= number)..)
    }

    /// The number of the first message that may have been sent at or after `since`. Messages missing between
    /// two retained chunks are assumed to be as recent as the later chunk.
    pub fn first_number_since(&self, since: Mono) -> u64 {
        let retained = self.chunks.iter().take_while(|chunk| chunk.created_at < since).last();
        let gone = || {
            self.eviction_samples.iter().chain([&self.dropped]).rfind(|(created_at, _)| *created_at < since)
        };
        let held = retained.map(|chunk| chunk.name.end()).or_else(|| Some(gone()?.1)).unwrap_or(self.first);
        let (passed_at, passed) = self.passed;
        if passed_at < since { held.max(passed) } else { held }
    }

    /// Records that the messages before `next` were filtered out or lost. They have no timestamps here, but a
    /// member that starts after `now` certainly does not need them.
    pub fn record_skipped(&mut self, now: Mono, next: u64) {
        if next > self.passed.1 {
            self.passed = (now, next);
        }
    }

    /// Adds the last evicted chunk to the samples, and thins out older samples.
    fn sample_eviction(&mut self) {
        let (now, _) = self.dropped;
        if self.eviction_samples.last().is_some_and(|(created_at, _)| now < *created_at + SAMPLE_INTERVAL) {
            return;
        }
        self.eviction_samples.push(self.dropped);
        let mut at = 1;
        while let Some([(before, _), _, (after, _)]) = self.eviction_samples.get(at - 1..at + 2) {
            if after.since(*before) * SAMPLE_AGE_DIVISOR < now.since(*after) {
                self.eviction_samples.remove(at);
            } else {
                at += 1;
            }
        }
    }

    /// Whether the chunk that starts at message `first` is absent although it has not expired.
    pub fn lacks(&self, first: u64) -> bool {
        first >= self.dropped.1 && self.chunk_index(first).is_err()
    }

    /// The index of the chunk that starts at message `first`, or `Err` with the index at which to insert it.
    fn chunk_index(&self, first: u64) -> Result<usize, usize> {
        match self.chunks.back() {
            Some(last) if last.name.first >= first => {
                self.chunks.binary_search_by_key(&first, |chunk| chunk.name.first)
            }
            _ => Err(self.chunks.len()),
        }
    }

    /// Retains a chunk. Returns false if it is already retained.
    pub fn put(&mut self, chunk: Arc<Chunk>) -> bool {
        let Err(at) = self.chunk_index(chunk.name.first) else { return false };
        self.chunks.insert(at, chunk);
        true
    }

    /// Evicts the chunk that starts at `first`, and returns its length in bytes.
    pub fn evict(&mut self, first: u64) -> usize {
        let Some(gone) = self.chunk_index(first).ok().and_then(|at| self.chunks.remove(at)) else { return 0 };
        if gone.name.end() > self.dropped.1 {
            self.dropped = (gone.created_at, gone.name.end());
            self.sample_eviction();
        }
        gone.sealed.len()
    }

    /// Removes and returns all chunks.
    pub fn take(&mut self) -> VecDeque<Arc<Chunk>> {
        std::mem::take(&mut self.chunks)
    }
}

#[cfg(test)]
mod tests {
    use hearsay_proto::member::MemberId;

    use super::*;
    use crate::chunk::ChunkName;

    #[test]
    fn first_since_estimates_positions_of_long_evicted_chunks() {
        let mut retained = RetainedChunks::default();
        let at = |second: u64| Mono(second * 1_000_000_000);
        // Ten messages a second for a day.
        for second in 1..=86_400 {
            let name = ChunkName { sender: MemberId(1), first: (second - 1) * 10, count: 10 };
            retained.put(Arc::new(Chunk {
                name,
                sealed: Vec::new(),
                created_at: at(second),
                topics: Vec::new(),
            }));
            if second > 60 {
                retained.evict((second - 61) * 10);
            }
        }
        assert!(retained.eviction_samples.len() < 200, "{}", retained.eviction_samples.len());
        assert_eq!(retained.first_number_since(at(0)), 0);
        for ago in [10, 59, 61, 100, 1_000, 10_000, 80_000] {
            let (first, exact) = (retained.first_number_since(at(86_400 - ago)), (86_399 - ago) * 10);
            assert!(first <= exact, "{ago} s: none is left out");
            assert!((exact - first) * 4 <= ago * 10, "{ago} s: {} too many", exact - first);
        }
    }
}
