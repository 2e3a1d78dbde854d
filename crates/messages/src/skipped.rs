//! Tracks the messages that were filtered out for a peer (`M21`).
//!
//! The peer later gets one SKIPPED frame with the topics of many chunks, and requests any that it needs. A
//! stale view of its subscriptions therefore costs time or traffic, but loses no message.

use std::collections::BTreeSet;

use crate::chunk::Chunk;
use crate::ring::Span;

/// Maximum topics listed in SKIPPED. With more, the frame lists none, and any topic may be among them.
pub const SKIPPED_MAX: usize = 8_192;

/// Messages of one sender that a peer was not sent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Skipped {
    /// Number of the first message, and the number after the last one.
    pub base: u64,
    pub until: u64,
    /// Hashes of their topics; `None` if there are too many to list.
    pub topics: Option<BTreeSet<u32>>,
    /// The part of the ring to which the peer must forward the notice.
    pub span: Option<Span>,
}

impl Skipped {
    pub fn new(chunk: &Chunk, span: Option<Span>) -> Skipped {
        let topics = Some(chunk.topics.iter().copied().collect());
        Skipped { base: chunk.name.first, until: chunk.name.end(), topics, span }
    }

    /// Merges `next` into this range. Returns it unchanged if the two are not contiguous or have different
    /// spans.
    pub fn join(&mut self, next: Skipped) -> Option<Skipped> {
        if next.span != self.span || next.base > self.until || self.base > next.until {
            return Some(next);
        }
        (self.base, self.until) = (self.base.min(next.base), self.until.max(next.until));
        match (&mut self.topics, next.topics) {
            (Some(topics), Some(more)) => topics.extend(more),
            (topics, _) => *topics = None,
        }
        if self.topics.as_ref().is_some_and(|topics| topics.len() > SKIPPED_MAX) {
            self.topics = None;
        }
        None
    }

    /// Whether there is nothing to report.
    pub fn is_empty(&self) -> bool {
        self.base == self.until && self.span.is_none()
    }
}
