//! This member's view of a peer's subscriptions, including those of the members that the peer relays to.

use std::collections::{BTreeMap, BTreeSet};

use crate::chunk::Chunk;
use crate::frames::Scope;
use crate::interest::TopicFilter;

/// Maximum number of topics for which the message number at subscription time is stored. Further topics are
/// stored as bare hashes, which take a quarter of the memory.
const TOPICS_WITH_POSITION_MAX: usize = 4_096;

#[derive(Default)]
pub struct PeerTopics {
    /// The peer's topic hashes, each with the number before which the peer may lack messages of that topic.
    topics: BTreeMap<u32, u64>,
    /// Hashes of further topics to which the peer subscribes, beyond [`TOPICS_WITH_POSITION_MAX`].
    overflow: BTreeSet<u32>,
    /// The combined topic filter of the peer and the members that it relays to. Until the peer has sent it,
    /// no chunk for relaying is filtered out.
    pub block: Option<TopicFilter>,
}

impl PeerTopics {
    /// Replaces the topics with those that the peer listed when a new stream opened. For topics that were not
    /// known before, the peer may lack the messages before `since`.
    pub fn replace_topics(&mut self, topics: Vec<u32>, since: u64) {
        self.overflow = BTreeSet::new();
        let known = std::mem::take(&mut self.topics);
        for topic in topics {
            self.subscribe(topic, known.get(&topic).copied().unwrap_or(since));
        }
    }

    /// Records a subscription. The peer may lack messages of this topic with numbers below `since`.
    pub fn subscribe(&mut self, topic: u32, since: u64) {
        self.overflow.remove(&topic);
        self.topics.insert(topic, since);
        if self.topics.len() > TOPICS_WITH_POSITION_MAX {
            self.overflow.extend(std::mem::take(&mut self.topics).into_keys());
        }
    }

    pub fn subscribe_many(&mut self, topics: Vec<u32>) {
        self.overflow.extend(topics.into_iter().filter(|topic| !self.topics.contains_key(topic)));
    }

    pub fn unsubscribe(&mut self, topic: u32) {
        self.topics.remove(&topic);
        self.overflow.remove(&topic);
    }

    /// Hashes of all topics to which the peer subscribes.
    pub fn topics(&self) -> impl Iterator<Item = u32> {
        self.topics.keys().chain(&self.overflow).copied()
    }

    /// Number of topics to which the peer subscribes.
    pub fn len(&self) -> usize {
        self.topics.len() + self.overflow.len()
    }

    /// Whether the peer subscribes to one of these topics.
    pub fn has_any(&self, topics: &[u32]) -> bool {
        topics.iter().any(|topic| self.topics.contains_key(topic) || self.overflow.contains(topic))
    }

    /// Whether the peer may subscribe to any of these topics. With `block`, the members that the peer relays
    /// to count too.
    pub fn may_want(&self, topics: &[u32], block: bool) -> bool {
        match &self.block {
            Some(filter) if block => filter.has_any(topics),
            _ => block || self.has_any(topics),
        }
    }

    /// Whether the peer was certainly sent this chunk, because it already subscribed to one of the chunk's
    /// topics at the time.
    pub fn was_sent(&self, chunk: &Chunk) -> bool {
        let since = chunk.topics.iter().filter_map(|topic| self.topics.get(topic));
        since.min().is_some_and(|since| *since < chunk.name.end())
    }

    /// Updates the topic filter of the members that the peer relays to, from an INTEREST frame.
    pub fn apply(&mut self, scope: Scope, words: &[(u16, u32)]) {
        self.block.get_or_insert_default().apply(scope == Scope::All, words);
    }
}
