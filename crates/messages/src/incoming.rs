//! The stream that another member, the *sender*, has opened to this one to bring its log, and what the sender knows of this member's topics.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use hearsay_base::time::Mono;

use crate::frames::Head;
use crate::log::RemoteLog;

/// New topics without an answer at most; more are named together later.
const PENDING_MAX: usize = 256;
/// Topics named in one frame.
const TOPICS_PER_FRAME_MAX: usize = 8_000;
/// A member repeats its answer to ASK_HELD after each of this many chunks, because the question can overtake the chunk that it is about.
const ACK_REPEATS: u8 = 8;
/// Time without a frame after which a sender's stream counts as silent, so that its log is asked for elsewhere.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// What the sender of a stream knows of this member's interest.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Knows {
    #[default]
    Nothing,
    /// That this member finds out by itself whether it wants messages that were skipped.
    SelfCheck,
    /// Also the topics of the members around this one.
    Block,
}

#[derive(Default)]
pub struct Incoming {
    /// The newest stream; 0: none is open.
    stream: u64,
    /// Earlier streams of the sender that have not ended. `outdated`: the sender skips messages on them that this member wants by now.
    pub older: Vec<u64>,
    outdated: bool,
    /// When the last frame came.
    pub received_at: Mono,
    /// When the last request came.
    pub last_request_at: Option<Mono>,
    reverse_frames: VecDeque<Vec<u8>>,
    /// New topics that the sender has not answered yet, each with the turn of its subscription and the first number wanted.
    pending: BTreeMap<u32, (u32, u64)>,
    /// When pending topics were first looked at.
    pending_since: Option<Mono>,
    /// Topic and turn of a subscription: until the sender answers it, it may skip messages that this member wants.
    unsure: Option<(u32, u32)>,
    /// Topics that the sender has not been told of yet, so that it may skip messages that this member wants. They are named together later.
    unsent_topics: BTreeSet<u32>,
    /// Whether the sender reaches others by way of this member, and what it knows of their topics and those of this member.
    pub relays: bool,
    knows: Knows,
    /// How often the sender must still be told how far this member holds its log.
    acks_owed: u8,
}

impl Incoming {
    /// The sender has opened another stream. Returns the topics to name in the answer, and whether frames wait to follow it.
    pub fn reopen(
        &mut self,
        now: Mono,
        stream: u64,
        turn: u32,
        topics: impl Iterator<Item = u32> + Clone,
    ) -> (Vec<u32>, bool) {
        let former = std::mem::take(self);
        let unsure = former.unsure.or_else(|| former.unsent_topics.first().map(|topic| (*topic, turn)));
        let outdated = unsure.is_some() || (former.outdated && !former.older.is_empty());
        let mut older = former.older;
        older.extend((former.stream != 0).then_some(former.stream));
        let named = topics.clone().take(TOPICS_PER_FRAME_MAX).collect();
        *self = Incoming {
            stream,
            older,
            outdated,
            received_at: now,
            unsure,
            unsent_topics: topics.skip(TOPICS_PER_FRAME_MAX).collect(),
            ..Incoming::default()
        };
        if let Some((topic, turn)) = unsure {
            // The end of the former stream may still come.
            self.reverse_frames
                .push_back(Head::Topic { wanted: true, topic, turn, since: u64::MAX }.encode());
        }
        (named, unsure.is_some())
    }

    /// A stream of the sender has ended. True if it was the newest one.
    pub fn end(&mut self, stream: u64) -> bool {
        self.older.retain(|older| *older != stream);
        self.stream == stream
    }

    /// The next frame that goes back on this stream.
    pub fn next_reverse_frame(&mut self, stream: u64) -> Option<Vec<u8>> {
        if self.stream == stream { self.reverse_frames.pop_front() } else { None }
    }

    pub fn is_open(&self) -> bool {
        self.stream != 0
    }

    /// Whether the stream is open, and a frame has come lately.
    pub fn is_fresh(&self, now: Mono) -> bool {
        self.is_open() && self.received_at + SILENCE_TIMEOUT > now
    }

    /// Whether the sender may skip messages that this member wants.
    pub fn is_unsure(&self) -> bool {
        self.unsure.is_some() || !self.unsent_topics.is_empty() || (self.outdated && !self.older.is_empty())
    }

    /// Tells the sender that this member subscribes to a topic, or no longer. `log`: what this member has of the sender's log. For a new topic
    /// the sender repeats what it keeps if `repeats`, from the number up to which this member has read the log. False if it is told later.
    pub fn send_topic(
        &mut self,
        topic: u32,
        wanted: bool,
        turn: u32,
        repeats: bool,
        log: Option<&mut RemoteLog>,
    ) -> bool {
        if !wanted && self.unsent_topics.remove(&topic) {
            return false;
        }
        if wanted && (self.pending.len() >= PENDING_MAX || !self.unsent_topics.is_empty()) {
            self.unsent_topics.insert(topic);
            return false;
        }
        self.outdated |= wanted && !self.older.is_empty();
        let since = log.as_ref().map_or(0, |log| log.known_of(topic));
        if wanted && repeats {
            self.pending.insert(topic, (turn, since));
        } else {
            if let (Some((_, since)), Some(log)) = (self.pending.remove(&topic), log) {
                // What the sender has repeated so far must not come once more after the next subscription.
                log.repeated(topic, since);
            }
            self.unsure = if wanted { Some((topic, turn)) } else { self.unsure };
        }
        let since = if repeats { since } else { u64::MAX };
        self.reverse_frames.push_back(Head::Topic { wanted, topic, turn, since }.encode());
        true
    }

    /// Whether the sender can be told now of topics that it does not know yet.
    pub fn can_send_topics(&self) -> bool {
        !self.unsent_topics.is_empty() && self.pending.len() < PENDING_MAX / 2
    }

    /// Tells the sender of the topics that it does not know yet. Messages that it skips before it answers are asked for later.
    pub fn send_remaining_topics(&mut self, turn: u32) {
        let Some(last) = self.unsent_topics.pop_last() else { return };
        let topics: Vec<u32> = std::mem::take(&mut self.unsent_topics).into_iter().collect();
        self.reverse_frames
            .extend(topics.chunks(TOPICS_PER_FRAME_MAX).map(|some| Head::Topics(some.to_vec()).encode()));
        self.reverse_frames
            .push_back(Head::Topic { wanted: true, topic: last, turn, since: u64::MAX }.encode());
        self.unsure = Some((last, turn));
    }

    /// The sender has answered a subscription. If it has repeated its messages of the topic, returns the number before which it did.
    pub fn answered(&mut self, topic: u32, turn: u32) -> Option<u64> {
        self.unsure = self.unsure.filter(|unsure| *unsure != (topic, turn));
        match self.pending.entry(topic) {
            Entry::Occupied(pending) if pending.get().0 == turn => Some(pending.remove().1),
            _ => None,
        }
    }

    /// Whether a new topic has no answer yet.
    pub fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether this topic has no answer yet. Its messages come again with the answer.
    pub fn awaits(&self, topic: u32) -> bool {
        self.pending.contains_key(&topic)
    }

    /// A chunk is repeated for a new topic. Returns the first number that is still wanted, and continues from `end` if the stream breaks.
    pub fn repeated(&mut self, (topic, turn): (u32, u32), end: u64) -> Option<u64> {
        let (_, since) = self.pending.get_mut(&topic).filter(|pending| pending.0 == turn)?;
        let first = *since;
        *since = end.max(first);
        Some(first)
    }

    /// This member begins to read the log at this number, so nothing before it is repeated.
    pub fn begin(&mut self, next: u64) {
        self.pending.values_mut().for_each(|(_, since)| *since = next.max(*since));
    }

    /// Whether nothing has come for long although a new topic has no answer.
    pub fn is_stuck(&mut self, now: Mono) -> bool {
        self.pending_since = self.is_pending().then_some(self.pending_since.unwrap_or(now));
        self.pending_since.is_some_and(|since| since.max(self.received_at) + SILENCE_TIMEOUT <= now)
    }

    /// Gives up waiting for answers to new topics. Returns these, each with the first number wanted.
    pub fn give_up(&mut self) -> Vec<(u32, u64)> {
        let pending = std::mem::take(&mut self.pending);
        let last = pending.iter().max_by_key(|(_, (turn, _))| *turn);
        self.unsure = last.map(|(&topic, &(turn, _))| (topic, turn)).or(self.unsure);
        pending.into_iter().map(|(topic, (_, since))| (topic, since)).collect()
    }

    /// The sender wants to know how far this member holds its log.
    pub fn request_acks(&mut self) {
        self.acks_owed = ACK_REPEATS;
    }

    /// Whether the sender must be told now how far this member holds its log.
    pub fn take_ack(&mut self) -> bool {
        let owes = self.acks_owed > 0;
        self.acks_owed = self.acks_owed.saturating_sub(1);
        owes
    }

    /// The sender reaches others by way of this member. Returns whether that is new.
    pub fn mark_relay(&mut self) -> bool {
        !std::mem::replace(&mut self.relays, true)
    }

    /// Says that this member judges what was skipped, as members of the last release want to know. False if it has said so.
    pub fn send_self_check(&mut self, frame: impl FnOnce() -> Vec<u8>) -> bool {
        let is_new = self.knows == Knows::Nothing;
        if is_new {
            self.reverse_frames.push_back(frame());
            self.knows = Knows::SelfCheck;
        }
        is_new
    }

    /// Tells the sender what the members around this one subscribe to: `whole` if it does not know that yet, and else what has changed. False
    /// if there is nothing to tell.
    pub fn send_block_interest(&mut self, whole: impl FnOnce() -> Vec<Vec<u8>>, changed: &[Vec<u8>]) -> bool {
        let frames = if self.knows < Knows::Block { whole() } else { changed.to_vec() };
        if frames.is_empty() {
            return false;
        }
        self.knows = Knows::Block;
        self.reverse_frames.extend(frames);
        true
    }
}
