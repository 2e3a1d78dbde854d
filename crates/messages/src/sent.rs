//! The parts of a log that were already queued on a stream. A stream loses nothing while it is open, so a
//! second copy on it would only delay the messages behind it.

use std::collections::VecDeque;
use std::ops::Range;

use crate::chunk::ChunkName;

/// Maximum ranges remembered. Beyond it the oldest is forgotten, and its chunks may be sent again.
const RANGES_MAX: usize = 256;

/// Ranges of message numbers, in ascending order, that neither overlap nor touch.
#[derive(Default)]
pub struct SentRanges(VecDeque<Range<u64>>);

impl SentRanges {
    pub fn contains(&self, chunk: &ChunkName) -> bool {
        let at = self.0.partition_point(|range| range.end < chunk.end());
        self.0.get(at).is_some_and(|range| range.start <= chunk.first)
    }

    pub fn insert(&mut self, chunk: &ChunkName) {
        let mut merged = chunk.first..chunk.end();
        let at = self.0.partition_point(|range| range.end < merged.start);
        while let Some(range) = self.0.get(at).filter(|range| range.start <= merged.end) {
            merged = merged.start.min(range.start)..merged.end.max(range.end);
            self.0.remove(at);
        }
        self.0.insert(at, merged);
        if self.0.len() > RANGES_MAX {
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use hearsay_proto::member::MemberId;

    use super::*;

    fn chunk(first: u64) -> ChunkName {
        ChunkName { sender: MemberId(1), first, count: 2 }
    }

    #[test]
    fn adjacent_chunks_merge_in_any_order() {
        let mut sent = SentRanges::default();
        [8, 0, 4, 2].into_iter().for_each(|first| sent.insert(&chunk(first)));
        assert_eq!(sent.0, [0..6, 8..10]);
        assert_eq!(
            [0, 4, 6, 8, 10].map(|first| sent.contains(&chunk(first))),
            [true, true, false, true, false]
        );
    }

    #[test]
    fn oldest_range_is_forgotten_at_the_limit() {
        let mut sent = SentRanges::default();
        (0..=RANGES_MAX as u64).for_each(|n| sent.insert(&chunk(n * 4)));
        assert_eq!(
            (sent.0.len(), sent.contains(&chunk(0)), sent.contains(&chunk(4))),
            (RANGES_MAX, false, true)
        );
    }
}
