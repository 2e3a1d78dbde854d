//! The subscriptions that one sender has not acknowledged, and the part of its log that waits for them
//! (`M10`).
//!
//! Until the sender learns of a topic, it may filter out that topic's chunks. It replays them before its ack.
//! To keep the sender's order, this member passes over filtered-out messages only after that ack.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use hearsay_base::time::Mono;

/// Maximum held ranges. Further ranges count as missing, and are requested from peers.
const HELD_RANGES_MAX: usize = 1_024;
/// The age of a chunk is reduced by one part in this many, in case its sender's clock runs fast.
const CLOCK_RATE_TOLERANCE_DIVISOR: u32 = 8;

struct Subscription {
    /// The sequence number that the sender echoes in its ack.
    turn: u32,
    /// Orders the subscriptions. Unlike `turn`, it never wraps.
    number: u64,
    made_at: Mono,
}

/// Messages that the sender has either sent or filtered out, while it may not have known all topics.
struct HeldRange {
    messages: Range<u64>,
    /// The number of the newest subscription when the range arrived. Later subscriptions began after these
    /// messages were sent, so the range does not wait for them.
    waits_for: u64,
    since: Mono,
}

#[derive(Default)]
pub struct PendingTopics {
    /// By topic hash.
    subscriptions: BTreeMap<u32, Subscription>,
    last_number: u64,
    /// In order of arrival.
    held: VecDeque<HeldRange>,
}

impl PendingTopics {
    /// The number of unacknowledged subscriptions.
    pub fn count(&self) -> usize {
        self.subscriptions.len()
    }

    /// Whether a subscription or a held range waits for an ack.
    pub fn is_waiting(&self) -> bool {
        !self.subscriptions.is_empty() || !self.held.is_empty()
    }

    pub fn add(&mut self, now: Mono, topic: u32, turn: u32) {
        self.last_number += 1;
        self.subscriptions.insert(topic, Subscription { turn, number: self.last_number, made_at: now });
    }

    pub fn remove(&mut self, topic: u32) {
        self.subscriptions.remove(&topic);
    }

    fn get(&self, (topic, turn): (u32, u32)) -> Option<&Subscription> {
        self.subscriptions.get(&topic).filter(|subscription| subscription.turn == turn)
    }

    /// Whether a chunk that was replayed for this topic and turn is certainly older than the subscription.
    /// `age` excludes the time in transit, so a later chunk never seems older.
    pub fn predates(&self, now: Mono, replay: (u32, u32), age: Duration) -> bool {
        let age = age.saturating_sub(age / CLOCK_RATE_TOLERANCE_DIVISOR);
        self.get(replay).is_some_and(|subscription| now.since(subscription.made_at) < age)
    }

    /// Holds a range of the log until the current subscriptions are acknowledged. `next` is this member's
    /// position. Returns false if the caller must start a repair, because the range follows missing messages
    /// or cannot be held.
    pub fn hold(&mut self, now: Mono, next: u64, messages: Range<u64>) -> bool {
        let end = self.held.back().map_or(next, |last| last.messages.end.max(next));
        let (is_contiguous, is_full) = (messages.start <= end, self.held.len() >= HELD_RANGES_MAX);
        match self.held.back_mut() {
            _ if messages.end <= end => {}
            Some(last) if is_contiguous && last.waits_for == self.last_number => {
                last.messages.end = messages.end
            }
            _ if is_full => return false,
            _ => self.held.push_back(HeldRange { messages, waits_for: self.last_number, since: now }),
        }
        is_contiguous
    }

    /// When the oldest held range arrived.
    pub fn held_since(&self) -> Option<Mono> {
        self.held.front().map(|range| range.since)
    }

    /// Handles an ack. Returns the ranges of which all wanted chunks have now arrived.
    pub fn handle_ack(&mut self, topic: u32, turn: u32) -> Vec<Range<u64>> {
        if self.get((topic, turn)).is_some() {
            self.remove(topic);
        }
        let is_complete =
            |range: &&HeldRange| self.subscriptions.values().all(|s| s.number > range.waits_for);
        let count = self.held.iter().take_while(is_complete).count();
        self.held.drain(..count).map(|range| range.messages).collect()
    }

    /// The topic hash and turn of the newest subscription.
    pub fn newest(&self) -> Option<(u32, u32)> {
        let newest = self.subscriptions.iter().max_by_key(|(_, subscription)| subscription.number);
        newest.map(|(topic, subscription)| (*topic, subscription.turn))
    }

    /// The number after the last held message.
    pub fn held_end(&self) -> Option<u64> {
        self.held.back().map(|range| range.messages.end)
    }
}
