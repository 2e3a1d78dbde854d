//! Tracks the messages that were filtered out for a peer (`M21`).
//!
//! The peer later gets one SKIPPED frame that lists the topics of many such chunks, and requests the messages
//! if it subscribes to one of them. An outdated view of the peer's subscriptions therefore costs time or
//! traffic, but loses no message.

use std::collections::BTreeSet;

use crate::chunk::Chunk;
use crate::ring::Span;

/// Maximum number of topics listed in one report of filtered-out messages. With more, the report lists none,
/// and the receiver must assume any topic.
pub const SKIPPED_TOPICS_MAX: usize = 8_192;

/// A range of one sender's messages that were filtered out for a peer, because it did not subscribe to their
/// topics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SkippedRange {
    /// Number of the first message, and the number after the last one.
    pub base: u64,
    pub until: u64,
    /// Hashes of the messages' topics; `None` if there are too many to list.
    pub topics: Option<BTreeSet<u32>>,
    /// The range of member IDs to which the peer must relay this report, if any.
    pub span: Option<Span>,
}

impl SkippedRange {
    pub fn new(chunk: &Chunk, span: Option<Span>) -> SkippedRange {
        let topics = Some(chunk.topics.iter().copied().collect());
        SkippedRange { base: chunk.name.first, until: chunk.name.end(), topics, span }
    }

    /// Merges `next` into this range. Returns `next` unchanged if the two ranges are not contiguous, or must
    /// be relayed to different members.
    pub fn join(&mut self, next: SkippedRange) -> Option<SkippedRange> {
        if next.span != self.span || next.base > self.until || self.base > next.until {
            return Some(next);
        }
        (self.base, self.until) = (self.base.min(next.base), self.until.max(next.until));
        match (&mut self.topics, next.topics) {
            (Some(topics), Some(more)) => topics.extend(more),
            (topics, _) => *topics = None,
        }
        if self.topics.as_ref().is_some_and(|topics| topics.len() > SKIPPED_TOPICS_MAX) {
            self.topics = None;
        }
        None
    }

    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.base == self.until && self.span.is_none()
    }
}
