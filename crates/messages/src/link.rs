//! The stream to another member, the *peer*: how much of this member's log the peer has, and what it was not sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use crate::chunk::{Chunk, Malformed};
use crate::frames::{self, HELD_MAX, Head, MANY};
use crate::log::{LocalLog, Retained};
use crate::peer_topics::PeerTopics;
use crate::queue::{Frame, Queue, QueuedChunk};
use crate::ring::Span;
use crate::skipped::Skipped;
use crate::subscriptions::TOPICS_MAX;

/// A peer for which more bytes than this wait gets no repetitions, and with these or more frames it is not told what was skipped.
const BUSY_BYTES: usize = 1 << 20;
const FRAMES_MAX: usize = 1_024;
/// Bytes after which a repetition ends; a member that lacks more asks again.
const REPEAT_BYTES: usize = 8 << 20;
/// Most answers to new topics that may wait for a member.
const ANSWERS_MAX: usize = 8_192;
/// Time without a frame after which the sender closes a stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);
/// Time until a stream that could not be opened is tried again, doubling up to the last.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// No stream is open, and none is opened before `retry_at`.
    Closed { retry_at: Mono, failures: u32 },
    /// The host connects.
    Opening { since: Mono, failures: u32 },
    /// The receiver has answered.
    Open,
}

/// An answer to a question for missing messages. What it has brought is not repeated when the peer asks again.
struct Repeated {
    /// Number from which on the peer has asked, and the number up to which everything was sent that this member had.
    next: u64,
    until: u64,
    /// How many chunks had come late by then.
    late: u64,
}

/// What is due for a stream.
pub enum Due {
    Open,
    Close,
}

pub struct Link {
    state: State,
    /// Number of the newest stream. What the host still reports of earlier ones is ignored.
    pub stream: u64,
    /// Whether the host was told that something waits to be written.
    pub ready: bool,
    pub used_at: Mono,
    pub queue: Queue,
    /// Bytes of this member's chunks that came while no stream was open. They are queued once one is.
    unsent: usize,
    pub peer_topics: PeerTopics,
    /// While no stream is open: the number up to which the peer is known to have this member's log.
    synced: u64,
    /// The end of this member's log when the peer had all of it and nothing was kept. A stream that breaks then is not opened again.
    settled: u64,
    /// While the peer gets this member's log over this stream alone: the number up to which it has all messages that are for it.
    base: Option<u64>,
    /// `passed`: number up to which this member's chunks were sent or skipped. `marked`: number up to which the peer knows that.
    passed: u64,
    marked: u64,
    /// `skipped`: first number of this member's log that may have been skipped for the peer. `filling`: that number, while the skipped
    /// chunks are sent after all.
    skipped: Option<u64>,
    filling: Option<u64>,
    /// What was skipped for the peer since it was told last, for each sender.
    skips: BTreeMap<MemberId, Skipped>,
    /// What was repeated for the peer on this stream, by the sender of the log.
    repeated: BTreeMap<MemberId, Repeated>,
    /// Whether the stream is kept open to hear of the peer's topics.
    pub watched: bool,
    /// Whether a stream to the peer has ever been open, so that its topics are known.
    pub was_open: bool,
    /// The peer did not start before this time, as it has said when a stream was opened.
    started_at: Option<Mono>,
    /// Senders whose log the peer has asked for without knowing where to begin. The answer waits until `started_at` is known.
    deferred_repairs: BTreeSet<MemberId>,
}

impl Link {
    pub fn new(now: Mono) -> Link {
        Link {
            state: State::Closed { retry_at: now, failures: 0 },
            stream: 0,
            ready: false,
            used_at: now,
            queue: Queue::default(),
            unsent: 0,
            peer_topics: PeerTopics::default(),
            synced: 0,
            settled: 0,
            base: None,
            passed: 0,
            marked: 0,
            skipped: Some(0),
            filling: None,
            skips: BTreeMap::new(),
            repeated: BTreeMap::new(),
            watched: false,
            was_open: false,
            started_at: None,
            deferred_repairs: BTreeSet::new(),
        }
    }

    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// The stream that is open or being opened.
    pub fn live_stream(&self) -> Option<u64> {
        (!matches!(self.state, State::Closed { .. })).then_some(self.stream)
    }

    /// When the stream is closed if nothing more is written.
    pub fn idle_at(&self) -> Option<Mono> {
        self.is_open().then(|| self.used_at + IDLE_TIMEOUT)
    }

    /// Whether anything is left to do soon. `end`: the end of this member's log, if the peer gets it over this stream alone.
    pub fn is_busy(&self, end: Option<u64>) -> bool {
        self.passed > self.marked || self.wants_stream(end) || !self.skips.is_empty()
    }

    fn wants_stream(&self, end: Option<u64>) -> bool {
        matches!(self.state, State::Closed { .. })
            && (!self.queue.is_empty()
                || !self.skips.is_empty()
                || !self.deferred_repairs.is_empty()
                || self.watched
                || end.is_some_and(|end| self.synced < end))
    }

    /// Whether anything waits that a member which leaves should still write.
    pub fn has_unwritten(&self) -> bool {
        self.queue.has_directs() || self.is_open() && !self.queue.is_empty()
    }

    /// Something waits to be written. `Some(true)`: the host must be told; `Some(false)`: a stream is to be opened at once.
    pub fn wake(&mut self) -> Option<bool> {
        match self.state {
            State::Open => (!std::mem::replace(&mut self.ready, true)).then_some(true),
            State::Closed { failures: 0, .. } => Some(false),
            _ => None,
        }
    }

    /// Whether the stream is to be opened, or was closed because nobody uses it.
    pub fn due(&mut self, now: Mono, me: MemberId, end: Option<u64>) -> Option<Due> {
        match self.state {
            State::Closed { retry_at, .. } if retry_at <= now && self.wants_stream(end) => Some(Due::Open),
            State::Open
                if self.queue.is_empty()
                    && self.passed <= self.marked
                    && self.skips.is_empty()
                    && !self.watched
                    && self.used_at + IDLE_TIMEOUT <= now =>
            {
                self.close(me, 0, now);
                self.synced = self.passed;
                Some(Due::Close)
            }
            _ => None,
        }
    }

    /// The host connects this stream.
    pub fn connect(&mut self, now: Mono, stream: u64) {
        if let State::Closed { failures, .. } = self.state {
            (self.state, self.stream) = (State::Opening { since: now, failures }, stream);
        }
    }

    /// The peer has answered the first frame: it has lived for `lived_ms`, has this member's log up to `next`, and subscribes to `topics`.
    /// Returns when it started, at the earliest.
    pub fn open(&mut self, now: Mono, lived_ms: u64, next: Option<u64>, topics: Vec<u32>) -> Mono {
        // The receiver has said how long it had lived when it answered, and that may take seconds to arrive.
        let dialed_at = if let State::Opening { since, .. } = self.state { since } else { now };
        let started_at = Mono(dialed_at.0.saturating_sub(lived_ms.saturating_mul(1_000_000)));
        (self.state, self.used_at, self.unsent) = (State::Open, now, 0);
        // The receiver lacks messages from before it subscribed to their topic. If it was gone meanwhile, nobody knows when that was.
        let since = if std::mem::replace(&mut self.was_open, true) { next.unwrap_or(0) } else { 0 };
        self.peer_topics.renew(topics, since);
        self.started_at = self.started_at.max(Some(started_at));
        started_at
    }

    /// Queues the chunks that the peer lacks of this member's log, before what waits already. `is_backup`: the peer gets all of it.
    pub fn resume(
        &mut self,
        me: MemberId,
        local: &LocalLog,
        next: Option<u64>,
        started_at: Mono,
        direct: bool,
        is_backup: bool,
    ) -> u64 {
        if direct {
            self.queue.forget_own(me);
        }
        let end = local.end();
        let until = self.queue.first_own(me).unwrap_or(end);
        let from = next.unwrap_or_else(|| local.retained.first_since(started_at)).min(end);
        self.queue.has_until(from);
        if from == end && local.retained.is_empty() {
            self.settled = end;
        }
        if next.is_none() {
            // The member begins to read here, so nothing was skipped for it.
            self.skipped = None;
        }
        let retained = local.retained.iter().next().map_or(end, |chunk| chunk.name.first);
        if from < retained {
            // These messages are no longer kept, because they are too old or too many came after them.
            self.queue.lose(from, retained, if self.peer_topics.len() == 0 { 0 } else { retained - from });
        }
        let (mut base, mut missing) = (from.max(retained), Vec::new());
        for chunk in local.retained.since(from).filter(|chunk| chunk.name.first < until) {
            if !direct || is_backup || self.peer_topics.has_any(&chunk.topics) {
                missing.push(QueuedChunk::plain(chunk, base));
                base = chunk.name.end();
            } else {
                self.skipped.get_or_insert(chunk.name.first);
            }
        }
        self.base = direct.then_some(base);
        (self.passed, self.marked) = (end, if direct { base } else { end });
        self.queue.put_first(next.is_none().then_some(&Head::Begin { sender: me, next: from }), missing);
        from
    }

    /// Says first that this member takes any number of topics, as members of the last release want to know. Returns the questions that had to wait for the stream.
    pub fn send_capabilities(&mut self) -> BTreeSet<MemberId> {
        self.queue.put_first(Some(&Head::Answered { topic: MANY.0, turn: MANY.1 }), Vec::new());
        std::mem::take(&mut self.deferred_repairs)
    }

    /// The stream is gone, or could not be opened. False if that is known.
    pub fn handle_closed(&mut self, now: Mono, me: MemberId) -> bool {
        let failures = match self.state {
            State::Closed { .. } => return false,
            State::Opening { failures, .. } => failures + 1,
            State::Open => 0,
        };
        self.close(
            me,
            failures,
            now + RETRY_DELAY.saturating_mul(1 << failures.min(10)).min(RETRY_DELAY_MAX),
        );
        true
    }

    /// Direct messages and the chunks of other members wait for the next stream. This member's own chunks are sent again, from the number up to
    /// which the peer has the log.
    fn close(&mut self, me: MemberId, failures: u32, retry_at: Mono) {
        (self.state, self.unsent) = (State::Closed { retry_at, failures }, 0);
        self.queue.lost = None;
        self.queue.forget_own(me);
        self.peer_topics.block = None;
        (self.base, self.synced) = (None, self.settled);
        self.repeated.clear();
        self.skips.remove(&me);
        self.skipped = self.filling.take().or(self.skipped);
    }

    /// Members send their chunks in another way now, and `base` only matters while all get this log directly.
    pub fn forget_base(&mut self) {
        (self.base, self.marked) = (None, self.passed);
    }

    /// The next frame to write.
    pub fn next(&mut self, now: Mono, me: MemberId) -> Option<Frame> {
        self.used_at = now;
        let frame = self.queue.next(now, me);
        if !self.queue.has_items() {
            self.filling = None;
        }
        frame
    }

    fn add(&mut self, me: MemberId, queued: QueuedChunk, bytes_max: usize) {
        if self.queue.add(me, queued, bytes_max) {
            self.repeated.clear();
        }
    }

    /// Whether no more than `bytes_max` wait, now that old direct messages are dropped.
    pub fn has_room(&mut self, now: Mono, bytes_max: usize) -> bool {
        if self.queue.bytes > bytes_max {
            self.queue.drop_late(now);
        }
        self.queue.bytes <= bytes_max
    }

    /// Queues a new chunk of this member, which all get directly. Without an open stream, the peer gets it from the log later. False if the
    /// chunk was skipped.
    pub fn offer(&mut self, me: MemberId, chunk: &Arc<Chunk>, is_backup: bool, bytes_max: usize) -> bool {
        let (first, end) = (chunk.name.first, chunk.name.end());
        if !self.is_open() {
            self.unsent += chunk.sealed.len();
            return true;
        }
        self.passed = end;
        if !is_backup && self.base.is_some() && !self.peer_topics.has_any(&chunk.topics) {
            self.skipped.get_or_insert(first);
            return false;
        }
        self.add(me, QueuedChunk::plain(chunk, self.base.unwrap_or(first)), bytes_max);
        (self.base, self.marked) = (Some(end), end);
        true
    }

    /// Queues a chunk for a peer that wants it, or reaches others that do: those of `span`. False if it was skipped.
    pub fn forward(
        &mut self,
        me: MemberId,
        chunk: &Arc<Chunk>,
        span: Option<Span>,
        must: bool,
        bytes_max: usize,
    ) -> bool {
        let (sender, first, end) = (chunk.name.sender, chunk.name.first, chunk.name.end());
        if sender == me {
            (self.passed, self.marked) = (end, end);
        }
        if must || self.may_want(chunk, span.is_some()) {
            let skipped = self.take_skipped(sender);
            self.add(me, QueuedChunk { span, skipped, ..QueuedChunk::plain(chunk, first) }, bytes_max);
            return true;
        }
        if sender == me {
            self.skipped.get_or_insert(first);
        }
        self.skip(sender, Skipped::new(chunk, span));
        false
    }

    fn may_want(&self, chunk: &Chunk, block: bool) -> bool {
        !self.is_open() || self.peer_topics.may_want(&chunk.topics, block)
    }

    /// Sends a new keeper the chunks of this member that were skipped for it, so that it holds the whole log; with `until` only those before
    /// that number. Returns how many; `None` if nothing was skipped, or no stream is open.
    pub fn fill(
        &mut self,
        me: MemberId,
        local: &Retained,
        until: Option<u64>,
        bytes_max: usize,
    ) -> Option<usize> {
        if !self.is_open() {
            // The member needs a stream to get these chunks, so it must count as lacking them.
            self.synced = self.skipped.filter(|_| !local.is_empty()).unwrap_or(self.synced).min(self.synced);
            return None;
        }
        let since = self.skipped.take()?;
        let (mut missing, mut bytes) = (Vec::new(), 0);
        let until = until.unwrap_or(self.passed);
        let skipped = local.iter().rev().skip_while(|chunk| chunk.name.end() > until);
        for chunk in skipped.take_while(|chunk| chunk.name.first >= since) {
            if !self.peer_topics.was_sent(chunk) {
                bytes += chunk.sealed.len();
                if bytes > REPEAT_BYTES {
                    break;
                }
                missing.push(QueuedChunk::plain(chunk, chunk.name.first));
            }
        }
        let count = missing.len();
        self.filling = (count > 0).then_some(since);
        missing.into_iter().rev().for_each(|queued| self.add(me, queued, bytes_max));
        Some(count)
    }

    /// If chunks were skipped because they were not for the receiver, tells it how far the log has come. False if there were none.
    pub fn mark(&mut self) -> bool {
        let Some(base) = self.base.filter(|_| self.is_open() && self.passed > self.marked) else {
            return false;
        };
        self.base = Some(self.passed);
        self.marked = self.passed;
        self.queue.push_frame(Head::Mark { base, until: self.passed }.encode());
        true
    }

    /// Notes that the peer was not sent some messages of a sender. It is told so by [`Link::say_skipped`], or before the next chunk.
    pub fn skip(&mut self, sender: MemberId, skipped: Skipped) {
        let left = match self.skips.get_mut(&sender) {
            Some(before) => before.join(skipped),
            None => Some(skipped),
        };
        if let Some(skipped) = left.and_then(|skipped| self.skips.insert(sender, skipped))
            && self.is_free()
        {
            self.queue.push_frame(frames::skipped(sender, skipped));
        }
    }

    /// Whether the peer is not behind with reading.
    pub fn is_free(&self) -> bool {
        self.is_open() && self.queue.frames < FRAMES_MAX && self.queue.bytes < BUSY_BYTES
    }

    /// Bytes that wait to be written. Nothing waits for a peer to which no stream can be opened: it may be gone.
    pub fn behind(&self) -> usize {
        match self.state {
            State::Closed { .. } => 0,
            State::Opening { .. } | State::Open => self.queue.bytes + self.unsent,
        }
    }

    /// Whether so much waits that the peer gets no repetitions.
    pub fn is_behind(&self) -> bool {
        self.queue.bytes > BUSY_BYTES
    }

    /// The frame to send before the next chunk of this sender, if something was skipped.
    fn take_skipped(&mut self, sender: MemberId) -> Option<Vec<u8>> {
        let skipped = self.skips.remove(&sender).filter(|skipped| !skipped.is_empty())?;
        Some(frames::skipped(sender, skipped))
    }

    pub fn has_skips(&self) -> bool {
        !self.skips.is_empty()
    }

    /// Tells the peer all that was skipped for it. Returns whether there was anything.
    pub fn send_skipped(&mut self) -> bool {
        let has_skips = self.has_skips();
        for sender in self.skips.keys().copied().collect::<Vec<_>>() {
            if let Some(frame) = self.take_skipped(sender) {
                self.queue.push_frame(frame);
            }
        }
        has_skips
    }

    /// The time before which the peer did not start. `None`: it is not known yet, and the question for this sender's log waits for it.
    pub fn started_at(&mut self, sender: MemberId) -> Option<Mono> {
        if self.started_at.is_none() && self.deferred_repairs.len() < HELD_MAX {
            self.deferred_repairs.insert(sender);
        }
        self.started_at
    }

    /// Repeats these chunks of a sender's log from the number `next` on, all or what the peer wants. `late`: how many have come after later ones.
    /// Returns how many were sent.
    pub fn repeat<'a>(
        &mut self,
        me: MemberId,
        (sender, next, late): (MemberId, u64, u64),
        chunks: impl Iterator<Item = &'a Arc<Chunk>>,
        all: bool,
        bytes_max: usize,
    ) -> u64 {
        // What was repeated already on this stream, and has not filled the gap, is not sent again.
        let repeated = self.repeated.get(&sender).filter(|before| before.next == next && before.late == late);
        let repeated = repeated.map_or(0, |before| before.until);
        let (mut base, mut bytes, mut count) = (next, 0, 0);
        for chunk in chunks.filter(|chunk| chunk.name.end() > next) {
            // Behind a hole in this copy the base is the chunk itself, so that the asker does not take the hole for skipped messages.
            let begin = if chunk.name.first <= base { base } else { chunk.name.first };
            base = chunk.name.end();
            if base <= repeated {
                continue;
            }
            if all || chunk.topics.is_empty() || self.may_want(chunk, false) {
                let skipped = self.take_skipped(sender);
                self.add(me, QueuedChunk { skipped, ..QueuedChunk::plain(chunk, begin) }, bytes_max);
                count += 1;
                bytes += chunk.sealed.len();
            } else {
                self.skip(sender, Skipped::new(chunk, None));
            }
            if bytes > REPEAT_BYTES {
                break;
            }
        }
        self.send_skipped();
        self.repeated.insert(sender, Repeated { next, until: base, late });
        count
    }

    /// The peer subscribes to a topic, and gets the chunks with it again, from the number `since` on.
    ///
    /// # Errors
    /// [`Malformed`]: it has too many topics, or does not read the answers.
    pub fn subscribe(
        &mut self,
        me: MemberId,
        (topic, turn, since): (u32, u32, u64),
        local: &Retained,
        bytes_max: usize,
    ) -> Result<(), Malformed> {
        if self.peer_topics.len() >= 2 * TOPICS_MAX || self.queue.frames >= ANSWERS_MAX {
            return Err(Malformed);
        }
        self.repeated.clear();
        self.peer_topics.subscribe(topic, since);
        // It may be among what was skipped.
        self.send_skipped();
        // The receiver must learn which messages were skipped so far before it gets the answer. Afterwards it believes that nothing skipped
        // was for it.
        self.mark();
        for chunk in local.since(since).filter(|chunk| chunk.topics.contains(&topic)) {
            let again = Some((topic, turn));
            self.add(me, QueuedChunk { again, ..QueuedChunk::plain(chunk, 0) }, bytes_max);
        }
        self.queue.push_frame(Head::Answered { topic, turn }.encode());
        Ok(())
    }

    /// The peer subscribes to more topics.
    ///
    /// # Errors
    /// [`Malformed`]: these are too many.
    pub fn subscribe_many(&mut self, topics: Vec<u32>) -> Result<(), Malformed> {
        if self.peer_topics.len() + topics.len() > 2 * TOPICS_MAX {
            return Err(Malformed);
        }
        self.repeated.clear();
        self.peer_topics.subscribe_many(topics);
        Ok(())
    }
}
