//! This member's subscriptions, and the dispatch of received broadcasts. Queries are buffered for the
//! [`Exchange`](crate::exchange), and all other messages go to the application.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hearsay_proto::output::CallError;
use hearsay_proto::wire::TOPIC_BYTES_MAX;

use crate::chunk::{ChunkMessage, topic_hash};
use crate::context::{CONTEXT_TOPIC, truncate_oversized};
use crate::host::Sink;

/// The reserved topic on which queries are broadcast. User topics cannot have this form.
pub const QUERY_TOPIC: &str = "\0hearsay/query\0";
/// Maximum subscriptions: 1,000,000 user topics, plus [`QUERY_TOPIC`].
pub const TOPICS_MAX: usize = 1_000_001;
/// Maximum bytes of received queries buffered until the next tick. Further queries are dropped.
pub const QUERY_BYTES_MAX: usize = 32 << 20;

pub fn check_topic(topic: &str) -> Result<(), CallError> {
    let (bytes, bytes_max) = (topic.len(), TOPIC_BYTES_MAX);
    if (1..=bytes_max).contains(&bytes) { Ok(()) } else { Err(CallError::Topic { bytes, bytes_max }) }
}

#[derive(Default)]
pub struct Subscriptions {
    topics: BTreeSet<Arc<str>>,
    /// Hashes of `topics`, each with the number of topics that share it.
    hashes: BTreeMap<u32, u32>,
    /// Sequence number of the newest subscription. Senders echo it in their acks.
    pub turn: u32,
    /// Received queries with their trace contexts, buffered until the next tick.
    queries: Vec<(Vec<u8>, Vec<u8>)>,
    query_bytes: usize,
    pub queries_dropped: u64,
    /// Whether a query was dropped since the last tick.
    pub has_overflowed: bool,
}

impl Subscriptions {
    /// Subscribes to a topic. Returns the topic's hash if senders must be notified; `None` if a topic with
    /// that hash was already subscribed.
    ///
    /// # Errors
    /// [`CallError::Topic`], [`CallError::TooMany`].
    pub fn add(&mut self, topic: &str) -> Result<Option<u32>, CallError> {
        check_topic(topic)?;
        if self.topics.contains(topic) {
            return Ok(None);
        }
        if self.topics.len() >= TOPICS_MAX {
            return Err(CallError::TooMany { what: "topics", max: TOPICS_MAX });
        }
        self.topics.insert(Arc::from(topic));
        self.next_turn();
        let hash = topic_hash(topic);
        let same = self.hashes.entry(hash).or_default();
        *same += 1;
        Ok((*same == 1).then_some(hash))
    }

    /// Unsubscribes from a topic. Returns the topic's hash if senders must be notified; `None` if the topic
    /// was not subscribed, or another subscribed topic has the same hash.
    pub fn remove(&mut self, topic: &str) -> Option<u32> {
        let hash = self.topics.remove(topic).then(|| topic_hash(topic))?;
        let same = self.hashes.get_mut(&hash)?;
        *same -= 1;
        if *same > 0 {
            return None;
        }
        self.hashes.remove(&hash);
        Some(hash)
    }

    pub fn has_hash(&self, hash: u32) -> bool {
        self.hashes.contains_key(&hash)
    }

    /// The hashes of all topics.
    pub fn hashes(&self) -> impl ExactSizeIterator<Item = u32> + Clone {
        self.hashes.keys().copied()
    }

    pub fn next_turn(&mut self) -> u32 {
        self.turn = self.turn.wrapping_add(1);
        self.turn
    }

    /// Delivers a chunk's messages of subscribed topics, from the number `since` on. Returns how many were
    /// delivered.
    pub fn deliver(
        &mut self,
        (from, messages): (&str, &[ChunkMessage<'_>]),
        since: u64,
        sink: &mut dyn Sink,
    ) -> u64 {
        let mut delivered = 0;
        let mut next_context: &[u8] = &[];
        for message in messages {
            let context = std::mem::take(&mut next_context);
            if message.topic == CONTEXT_TOPIC {
                next_context = truncate_oversized(message.payload);
                continue;
            }
            if message.number < since || !self.topics.contains(message.topic) {
                continue;
            }
            delivered += 1;
            if message.topic != QUERY_TOPIC {
                match context {
                    [] => sink.message(from, message.topic, message.payload),
                    _ => sink.traced(from, message.topic, message.payload, context),
                }
            } else if self.query_bytes + message.payload.len() > QUERY_BYTES_MAX {
                self.queries_dropped += 1;
                self.has_overflowed = true;
            } else {
                self.query_bytes += message.payload.len() + context.len();
                self.queries.push((message.payload.to_vec(), context.to_vec()));
            }
        }
        delivered
    }

    pub fn has_queries(&self) -> bool {
        !self.queries.is_empty()
    }

    pub fn take_queries(&mut self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.query_bytes = 0;
        std::mem::take(&mut self.queries)
    }
}
