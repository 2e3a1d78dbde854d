//! Topic filters for relayed broadcasts (`M20`).
//!
//! A member's *block* is the member and its neighbours on the ring. The member reports the block's topics to
//! the senders that use it as a relay, and they send it only chunks that some member of the block wants.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_base::time::Mono;

use crate::frames::{FILTER_WORDS, Head, Scope};

/// Maximum number of topics in the Bloom filter. With more, the filter would be nearly saturated, so the
/// relay requests every chunk instead.
const TOPICS_MAX: usize = FILTER_WORDS * 32;
/// Maximum number of the filter's 32-bit words in one INTEREST frame.
const WORDS_PER_FRAME_MAX: usize = 5_000;
/// Minimum interval between two updates of the topic filter that a relay sends to senders.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// Delays before the topic filter is rebuilt: after a stream to a ring neighbour has opened, and after an
/// unsubscribe.
const REBUILD_DELAY: Duration = Duration::from_secs(1);
const UNSUBSCRIBE_REBUILD_DELAY: Duration = Duration::from_secs(10);
/// How long a relay waits for the subscriptions of unreachable ring neighbours before it builds its topic
/// filter without them. Until then, senders send the relay every chunk.
const NEIGHBOUR_TIMEOUT: Duration = Duration::from_secs(3);

/// A Bloom filter of topics with one hash function and 2^20 bits. It has false positives, but no false
/// negatives.
#[derive(Default)]
pub struct TopicFilter {
    /// If true, the filter matches every topic.
    all: bool,
    words: Vec<u32>,
}

impl TopicFilter {
    fn bit_position(topic: u32) -> (usize, u32) {
        let bit = topic.wrapping_mul(0x9e37_79b1) >> 12;
        (bit as usize / 32, 1 << (bit % 32))
    }

    /// Adds a topic. Returns the index of the word that changed, if any.
    fn add(&mut self, topic: u32) -> Option<u16> {
        let (at, bit) = TopicFilter::bit_position(topic);
        self.words.resize(FILTER_WORDS, 0);
        let word = self.words.get_mut(at).filter(|word| **word & bit == 0)?;
        *word |= bit;
        u16::try_from(at).ok()
    }

    /// Overwrites the filter's words at the given indexes, ignoring indexes out of range. With `all`, the
    /// filter matches every topic.
    pub fn apply(&mut self, all: bool, words: &[(u16, u32)]) {
        self.all = all;
        self.words.resize(FILTER_WORDS, 0);
        for (at, bits) in words {
            if let Some(word) = self.words.get_mut(usize::from(*at)) {
                *word = *bits;
            }
        }
    }

    fn word(&self, at: u16) -> u32 {
        self.words.get(usize::from(at)).copied().unwrap_or(0)
    }

    pub fn has_any(&self, topics: &[u32]) -> bool {
        let has = |topic: &u32| {
            let (at, bit) = TopicFilter::bit_position(*topic);
            self.words.get(at).is_some_and(|word| word & bit != 0)
        };
        self.all || topics.iter().any(has)
    }
}

/// The combined topic filter of this member and of the ring neighbours that it relays to. It is maintained
/// only while a sender uses this member as a relay.
pub struct RelayTopics {
    wanted: TopicFilter,
    /// Indexes of the filter's words that have changed since the last update was sent.
    changed: BTreeSet<u16>,
    /// When a sender first needed the filter; `None` if none does.
    since: Option<Mono>,
    pub built: bool,
    /// Whether a member has unsubscribed since the filter was built, so that it may match too many topics.
    pub outdated: bool,
    /// When the filter is next rebuilt, and when the next update may be sent.
    build_at: Mono,
    send_at: Mono,
}

impl Default for RelayTopics {
    fn default() -> RelayTopics {
        RelayTopics {
            wanted: TopicFilter::default(),
            changed: BTreeSet::new(),
            since: None,
            built: false,
            outdated: false,
            build_at: Mono::FAR,
            send_at: Mono(0),
        }
    }
}

impl RelayTopics {
    /// Adds topics to which this member or a ring neighbour has subscribed. Returns true if the senders need
    /// an update of the filter.
    pub fn add(&mut self, topics: &[u32]) -> bool {
        let is_new = self.built && !self.wanted.all;
        for topic in topics.iter().filter(|_| is_new) {
            self.changed.extend(self.wanted.add(*topic));
        }
        !self.changed.is_empty()
    }

    /// Schedules a rebuild of the filter, because the members have changed or a stream to a ring neighbour
    /// has opened.
    pub fn schedule_rebuild(&mut self, now: Mono) {
        self.build_at = self.build_at.min(now + REBUILD_DELAY);
    }

    /// Discards the filter because no sender needs it. Returns false if it was already unused.
    pub fn stop(&mut self) -> bool {
        let was_needed = self.since.is_some();
        if was_needed {
            *self = RelayTopics::default();
        }
        was_needed
    }

    /// Whether the filter must be rebuilt now. `are_known` is true once all neighbours have sent their
    /// topics.
    pub fn is_outdated(&mut self, now: Mono, are_known: bool) -> bool {
        let since = *self.since.get_or_insert(now);
        if self.outdated {
            self.build_at = self.build_at.min(now + UNSUBSCRIBE_REBUILD_DELAY);
        }
        (are_known || since + NEIGHBOUR_TIMEOUT <= now) && !(self.built && self.build_at > now)
    }

    /// When the next rebuild or update is due.
    pub fn next_deadline(&self) -> Option<Mono> {
        self.since?;
        let send_at = if self.changed.is_empty() { Mono::FAR } else { self.send_at };
        Some(send_at.min(self.build_at)).filter(|at| *at < Mono::FAR)
    }

    /// Rebuilds the filter from `count` topics. If there are too many, the filter matches every topic.
    pub fn rebuild(&mut self, count: usize, topics: impl Iterator<Item = u32>) {
        let mut wanted = TopicFilter { all: count > TOPICS_MAX, words: Vec::new() };
        if !wanted.all {
            topics.for_each(|topic| {
                wanted.add(topic);
            });
        }
        let was = std::mem::replace(&mut self.wanted, wanted);
        let words = (0..=u16::MAX).take(FILTER_WORDS);
        self.changed.extend(words.filter(|at| was.word(*at) != self.wanted.word(*at)));
        if was.all != self.wanted.all {
            // Mark one word as changed to force an update, which tells the senders the new value of `all`.
            self.changed.insert(0);
        }
        (self.built, self.outdated, self.build_at) = (true, false, Mono::FAR);
    }

    /// Takes the incremental updates that are due, for senders that already have the filter.
    pub fn take_updates(&mut self, now: Mono) -> Vec<Vec<u8>> {
        if !self.built || self.changed.is_empty() || self.send_at > now {
            return Vec::new();
        }
        self.send_at = now + UPDATE_INTERVAL;
        let changed = std::mem::take(&mut self.changed);
        self.frames(changed.into_iter())
    }

    /// Encodes the full filter, for senders that do not have it yet.
    pub fn full_update(&self) -> Vec<Vec<u8>> {
        self.frames((0..=u16::MAX).take(FILTER_WORDS).filter(|at| self.wanted.word(*at) != 0))
    }

    fn frames(&self, words: impl Iterator<Item = u16>) -> Vec<Vec<u8>> {
        let scope = if self.wanted.all { Scope::All } else { Scope::Block };
        let words: Vec<(u16, u32)> = words.map(|at| (at, self.wanted.word(at))).collect();
        if words.is_empty() {
            return vec![Head::Interest { scope, words }.encode()];
        }
        words
            .chunks(WORDS_PER_FRAME_MAX)
            .map(|some| Head::Interest { scope, words: some.to_vec() }.encode())
            .collect()
    }
}
