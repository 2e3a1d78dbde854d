//! The state of an incoming stream, on which a peer (the *sender*) delivers its log, and of this member's
//! subscriptions with that sender.
//!
//! Each subscription has a sequence number, its *turn*, which the sender echoes in its ack.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use hearsay_base::time::Mono;

use crate::frames::Head;
use crate::pending_topics::PendingTopics;
use crate::transfer::{SILENCE_TIMEOUT, Transfer};

/// Maximum unacknowledged subscriptions. Further topics are sent later in a batch.
const UNACKED_SUBSCRIPTIONS_MAX: usize = 256;
/// Maximum topics in one frame.
const TOPICS_PER_FRAME_MAX: usize = 8_000;
/// When a sender polls for this member's position in its log, the position is reported again after each of
/// this many further chunks. The poll is a datagram, and can overtake the chunk that the sender is waiting
/// for.
const ACK_REPEATS: u8 = 8;

#[derive(Default)]
pub struct IncomingStream {
    /// ID of the newest stream from the sender; 0 if none is open.
    stream: u64,
    /// Earlier streams of the sender that are still open.
    pub older: Vec<u64>,
    /// Whether the sender has outdated subscriptions for the `older` streams, and so may filter out messages
    /// that this member needs.
    outdated: bool,
    /// When the last frame arrived.
    pub received_at: Mono,
    /// When the last RPC request arrived from the sender.
    pub last_request_at: Option<Mono>,
    /// Set while the stream's latest chunks may be followed by messages that this member lacks.
    pub transfer: Option<Transfer>,
    reverse_frames: VecDeque<Vec<u8>>,
    /// The subscriptions for which the sender has yet to replay chunks.
    pub pending: PendingTopics,
    /// Since when subscriptions have been waiting for an ack, as first observed by a tick.
    pending_since: Option<Mono>,
    /// Topic hash and sequence number of the latest unacknowledged subscription that has no replay. Until its
    /// ack arrives, the sender may filter out messages that this member needs.
    unacked_topic: Option<(u32, u32)>,
    /// Subscriptions that are waiting to be sent in a batch. Until then, the sender may filter out messages
    /// that this member needs.
    unsent_topics: BTreeSet<u32>,
    /// Whether the sender uses this member as a relay.
    pub relays: bool,
    /// Whether the sender has been sent the whole topic filter of the members that this one relays to. From
    /// then on it gets only changes.
    has_relay_filter: bool,
    /// How many more chunks from the sender must be acknowledged with this member's position.
    acks_owed: u8,
}

impl IncomingStream {
    /// Resets the state for a new stream from the sender. Returns the topics to list in the handshake
    /// response, and whether further control frames are queued for the sender.
    pub fn reopen(
        &mut self,
        now: Mono,
        stream: u64,
        turn: u32,
        topics: impl Iterator<Item = u32> + Clone,
    ) -> (Vec<u32>, bool) {
        let former = std::mem::take(self);
        let unacked_topic =
            former.unacked_topic.or_else(|| former.unsent_topics.first().map(|topic| (*topic, turn)));
        let outdated = unacked_topic.is_some() || (former.outdated && !former.older.is_empty());
        let mut older = former.older;
        if former.stream != 0 {
            older.push(former.stream);
        }
        let named = topics.clone().take(TOPICS_PER_FRAME_MAX).collect();
        *self = IncomingStream {
            stream,
            older,
            outdated,
            received_at: now,
            unacked_topic,
            unsent_topics: topics.skip(TOPICS_PER_FRAME_MAX).collect(),
            ..IncomingStream::default()
        };
        if let Some((topic, turn)) = unacked_topic {
            // Frames that were filtered without this topic may still arrive on the previous stream, so wait
            // for an ack on the new one.
            self.reverse_frames
                .push_back(Head::Topic { wanted: true, topic, turn, since: u64::MAX }.encode());
        }
        (named, unacked_topic.is_some())
    }

    /// Records that a stream from the sender has closed. Returns true if it was the newest.
    pub fn record_stream_closed(&mut self, stream: u64) -> bool {
        self.older.retain(|older| *older != stream);
        self.stream == stream
    }

    /// The next control frame to send back to the sender. Only the newest stream carries these frames.
    pub fn next_reverse_frame(&mut self, stream: u64) -> Option<Vec<u8>> {
        if self.stream == stream { self.reverse_frames.pop_front() } else { None }
    }

    pub fn is_open(&self) -> bool {
        self.stream != 0
    }

    /// Whether the stream is open and has carried a frame recently.
    pub fn is_active(&self, now: Mono) -> bool {
        self.is_open() && self.received_at + SILENCE_TIMEOUT > now
    }

    /// Whether the sender may not know all of this member's subscriptions, and so may filter out messages
    /// that this member needs.
    pub fn may_skip_wanted(&self) -> bool {
        self.unacked_topic.is_some()
            || !self.unsent_topics.is_empty()
            || (self.outdated && !self.older.is_empty())
    }

    /// Queues a subscription. With `replay_from`, the sender replays its retained chunks of the topic from that
    /// message number on. Returns false if no frame was queued.
    pub fn subscribe(&mut self, now: Mono, topic: u32, turn: u32, replay_from: Option<u64>) -> bool {
        if self.pending.count() >= UNACKED_SUBSCRIPTIONS_MAX || !self.unsent_topics.is_empty() {
            self.unsent_topics.insert(topic);
            return false;
        }
        self.outdated |= !self.older.is_empty();
        match replay_from {
            Some(_) => self.pending.add(now, topic, turn),
            None => self.unacked_topic = Some((topic, turn)),
        }
        let since = replay_from.unwrap_or(u64::MAX);
        self.reverse_frames.push_back(Head::Topic { wanted: true, topic, turn, since }.encode());
        true
    }

    /// Queues the removal of a subscription. Returns false if no frame was queued.
    pub fn unsubscribe(&mut self, topic: u32, turn: u32) -> bool {
        if self.unsent_topics.remove(&topic) {
            return false;
        }
        self.pending.remove(topic);
        self.reverse_frames.push_back(Head::Topic { wanted: false, topic, turn, since: u64::MAX }.encode());
        true
    }

    /// Whether subscriptions are waiting for a batch, and enough acks have arrived to send it.
    pub fn can_send_topics(&self) -> bool {
        !self.unsent_topics.is_empty() && self.pending.count() < UNACKED_SUBSCRIPTIONS_MAX / 2
    }

    /// Queues the batch of deferred subscriptions for the sender. Messages that the sender filters out before
    /// it acknowledges the batch are requested again later.
    pub fn send_remaining_topics(&mut self, turn: u32) {
        let Some(last) = self.unsent_topics.pop_last() else { return };
        let topics: Vec<u32> = std::mem::take(&mut self.unsent_topics).into_iter().collect();
        self.reverse_frames
            .extend(topics.chunks(TOPICS_PER_FRAME_MAX).map(|some| Head::Topics(some.to_vec()).encode()));
        self.reverse_frames
            .push_back(Head::Topic { wanted: true, topic: last, turn, since: u64::MAX }.encode());
        self.unacked_topic = Some((last, turn));
    }

    /// Handles the sender's ack of a subscription. Returns the ranges of its log that are no longer held.
    pub fn handle_ack(&mut self, topic: u32, turn: u32) -> Vec<Range<u64>> {
        self.unacked_topic = self.unacked_topic.filter(|unacked_topic| *unacked_topic != (topic, turn));
        self.pending.handle_ack(topic, turn)
    }

    /// Whether any subscription is unacknowledged.
    pub fn has_pending_subscriptions(&self) -> bool {
        self.pending.is_waiting()
    }

    /// Whether the stream has been silent for too long while a subscription is unacknowledged, or messages
    /// have waited that long for the ack.
    pub fn is_stalled(&mut self, now: Mono) -> bool {
        self.pending_since = self.has_pending_subscriptions().then_some(self.pending_since.unwrap_or(now));
        let silent_since = self.pending_since.map(|since| since.max(self.received_at));
        self.pending.held_since().or(silent_since).is_some_and(|since| since + SILENCE_TIMEOUT <= now)
    }

    /// Stops waiting for the acks of pending subscriptions. Returns the end of the messages that were held.
    pub fn abandon_pending_subscriptions(&mut self) -> Option<u64> {
        let pending = std::mem::take(&mut self.pending);
        // Acks arrive in order, so the ack of the later subscription covers both.
        self.unacked_topic = match (pending.newest(), self.unacked_topic) {
            (Some(one), Some(other)) if one.1.wrapping_sub(other.1) > u32::MAX / 2 => Some(other),
            (one, other) => one.or(other),
        };
        pending.held_end()
    }

    /// Records that the sender has polled for this member's position in its log.
    pub fn request_acks(&mut self) {
        self.acks_owed = ACK_REPEATS;
    }

    /// Called after progress in the sender's log. Returns true if the sender polled recently, so that this
    /// member must report its position again.
    pub fn take_ack(&mut self) -> bool {
        let owes = self.acks_owed > 0;
        self.acks_owed = self.acks_owed.saturating_sub(1);
        owes
    }

    /// Records that the sender uses this member as a relay. Returns true the first time.
    pub fn mark_relay(&mut self) -> bool {
        !std::mem::replace(&mut self.relays, true)
    }

    /// Queues the topic filter of the members that this one relays to. The sender gets the `whole` filter the
    /// first time, and only the `changed` words afterwards. Returns false if there is nothing to send.
    pub fn send_relay_topics(&mut self, whole: impl FnOnce() -> Vec<Vec<u8>>, changed: &[Vec<u8>]) -> bool {
        let frames = if self.has_relay_filter { changed.to_vec() } else { whole() };
        if frames.is_empty() {
            return false;
        }
        self.has_relay_filter = true;
        self.reverse_frames.extend(frames);
        true
    }
}
