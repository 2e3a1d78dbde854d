//! The outgoing stream to one peer: the connection state, the peer's position in this member's log, and the
//! messages filtered out for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_base::time::{Mono, Stamp};
use hearsay_proto::member::MemberId;

use crate::chunk::{Chunk, Malformed};
use crate::frames::{self, Head, POSITIONS_PER_DATAGRAM_MAX};
use crate::log::{LocalLog, RetainedChunks};
use crate::peer_topics::PeerTopics;
use crate::queue::{Frame, QueuedChunk, SendQueue};
use crate::ring::Span;
use crate::sent::SentRanges;
use crate::skipped::SkippedRange;
use crate::subscriptions::TOPICS_MAX;

/// A peer with more queued bytes than this counts as overloaded, and gets no retransmissions. Reports of
/// filtered-out messages are postponed while either this limit or the frame limit below is reached.
const BUSY_QUEUE_BYTES: usize = 1 << 20;
const BUSY_QUEUE_FRAMES: usize = 1_024;
/// Maximum bytes per retransmission. A peer that lacks more sends another request.
const RETRANSMIT_BYTES_MAX: usize = 8 << 20;
/// Maximum subscription acks that may be queued for a peer.
const QUEUED_ACKS_MAX: usize = 8_192;
/// Time without a frame after which the sender closes a stream.
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);
/// Backoff before a stream is reopened after a failed connection attempt.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    /// No stream is open, and none is opened before `retry_at`.
    Closed { retry_at: Mono, failures: u32 },
    /// The host is connecting.
    Opening { since: Mono, failures: u32 },
    /// The peer has responded to the handshake, and frames can be written.
    Open,
}

/// The part of a log that a peer has requested.
pub struct Retransmission {
    pub sender: MemberId,
    /// The number of the first requested message.
    pub next: u64,
    /// The peer's limit in bytes, or 0 for none.
    pub bytes_max: u64,
    /// Chunks written before this time are exempt from the peer's limit, because they may be evicted before its
    /// next request.
    pub expiring_before: Mono,
}

impl Retransmission {
    /// Whether to stop before `chunk`, after `bytes` were queued.
    fn is_complete(&self, bytes: usize, chunk: &Chunk) -> bool {
        let is_limited = self.bytes_max > 0 && chunk.created_at >= self.expiring_before;
        bytes > RETRANSMIT_BYTES_MAX || is_limited && bytes as u64 >= self.bytes_max
    }
}

/// What the host must do with the outgoing stream to a peer.
pub enum StreamAction {
    Open,
    Close,
}

pub struct Link {
    state: State,
    /// ID of the newest stream to the peer. Events that the host reports for earlier streams are ignored.
    pub stream: u64,
    /// Whether the host has been notified of queued frames.
    pub ready: bool,
    pub used_at: Mono,
    pub queue: SendQueue,
    /// The newest stamp that the peer has reported, or that was written to the current stream (`M23`).
    peer_stamp: Stamp,
    /// Whether the full queue has dropped a chunk since the last tick.
    pub has_overflowed: bool,
    /// Bytes of this member's chunks that were published while no stream was open. They are queued when one
    /// opens.
    unsent: usize,
    pub peer_topics: PeerTopics,
    /// While no stream is open: the number up to which the peer is known to have this member's log.
    synced: u64,
    /// The end of this member's log at a time when the peer had all of it and every chunk had expired. If the
    /// log has not grown since, the peer needs nothing, so a broken stream is not reopened.
    settled: u64,
    /// The peer has been sent every message before this number that it subscribes to. `None` while no stream
    /// is open, or if the cluster is so large that broadcasts are relayed.
    base: Option<u64>,
    /// Every message of this member before this number was either sent to the peer or filtered out.
    passed: u64,
    /// The peer has been told about every message before this number. Messages from here to `passed` were
    /// filtered out and are not reported yet.
    marked: u64,
    /// The number of this member's first message that may have been filtered out for the peer.
    skipped: Option<u64>,
    /// Saves `skipped` while filtered-out chunks are resent to a new backup replica, so that it can be
    /// restored if the stream breaks.
    skipped_before_backfill: Option<u64>,
    /// For each sender, the messages that were filtered out for the peer and are not yet reported to it.
    skips: BTreeMap<MemberId, SkippedRange>,
    /// For each sender, the chunks that were queued on this stream: all of this member's own, except replays, and
    /// the retransmitted ones of other members.
    sent: BTreeMap<MemberId, SentRanges>,
    /// This member's chunks that were replayed on this stream. The peer ignores those that predate its
    /// subscription, so a repair may still need them.
    replayed: SentRanges,
    /// Whether the stream stays open even when idle, because this member relays to the peer and must track
    /// its subscriptions.
    pub tracks_topics: bool,
    /// Whether a stream to the peer has ever been open, so that its topics are known.
    pub was_open: bool,
    /// The earliest time at which the peer may have started, computed from the uptime in its handshake.
    started_at: Option<Mono>,
    /// Senders whose logs the peer wants retransmitted from its own start time on. These requests are
    /// deferred until `started_at` is known.
    deferred_repairs: BTreeSet<MemberId>,
    /// For each other member's log that was retransmitted while no stream was open, the requested number.
    deferred_ends: BTreeMap<MemberId, u64>,
}

impl Link {
    pub fn new(now: Mono) -> Link {
        Link {
            state: State::Closed { retry_at: now, failures: 0 },
            stream: 0,
            ready: false,
            used_at: now,
            queue: SendQueue::default(),
            peer_stamp: Stamp(0),
            has_overflowed: false,
            unsent: 0,
            peer_topics: PeerTopics::default(),
            synced: 0,
            settled: 0,
            base: None,
            passed: 0,
            marked: 0,
            skipped: Some(0),
            skipped_before_backfill: None,
            skips: BTreeMap::new(),
            sent: BTreeMap::new(),
            replayed: SentRanges::default(),
            tracks_topics: false,
            was_open: false,
            started_at: None,
            deferred_repairs: BTreeSet::new(),
            deferred_ends: BTreeMap::new(),
        }
    }

    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// The ID of the stream that is open or being opened, if any.
    pub fn live_stream(&self) -> Option<u64> {
        (!matches!(self.state, State::Closed { .. })).then_some(self.stream)
    }

    /// When the stream is closed if nothing more is written.
    pub fn idle_at(&self) -> Option<Mono> {
        self.is_open().then(|| self.used_at + IDLE_TIMEOUT)
    }

    /// Whether a stream must be opened, or filtered-out messages must be reported, so that a tick is needed.
    /// `end` is the end of this member's log, or `None` if broadcasts are relayed.
    pub fn is_busy(&self, end: Option<u64>) -> bool {
        self.passed > self.marked || self.wants_stream(end) || !self.skips.is_empty()
    }

    fn wants_stream(&self, end: Option<u64>) -> bool {
        matches!(self.state, State::Closed { .. })
            && (!self.queue.is_empty()
                || !self.skips.is_empty()
                || !self.deferred_repairs.is_empty()
                || !self.deferred_ends.is_empty()
                || self.tracks_topics
                || end.is_some_and(|end| self.synced < end))
    }

    /// Whether frames are queued that a leaving member should still write.
    pub fn has_unwritten_frames(&self) -> bool {
        self.queue.has_direct_messages() || self.is_open() && !self.queue.is_empty()
    }

    /// Decides how newly queued frames get written. Returns `Some(true)` if the host must be told to write
    /// them, `Some(false)` if a stream must be opened immediately, and `None` if nothing needs doing now.
    pub fn wake(&mut self) -> Option<bool> {
        match self.state {
            State::Open => (!std::mem::replace(&mut self.ready, true)).then_some(true),
            State::Closed { failures: 0, .. } => Some(false),
            _ => None,
        }
    }

    /// Checks whether a stream must be opened, or closes an idle one. Returns the action for the host.
    pub fn due_stream_action(&mut self, now: Mono, me: MemberId, end: Option<u64>) -> Option<StreamAction> {
        match self.state {
            State::Closed { retry_at, .. } if retry_at <= now && self.wants_stream(end) => {
                Some(StreamAction::Open)
            }
            State::Open
                if self.queue.is_empty()
                    && self.passed <= self.marked
                    && self.skips.is_empty()
                    && !self.tracks_topics
                    && self.used_at + IDLE_TIMEOUT <= now =>
            {
                self.close(me, 0, now);
                self.synced = self.passed;
                Some(StreamAction::Close)
            }
            _ => None,
        }
    }

    /// Records that the host is connecting `stream`.
    pub fn connect(&mut self, now: Mono, stream: u64) {
        if let State::Closed { failures, .. } = self.state {
            (self.state, self.stream) = (State::Opening { since: now, failures }, stream);
        }
    }

    /// Marks the stream as open after the peer's handshake response, which holds its uptime, its position
    /// `next` in this member's log, and its subscriptions. Returns the earliest time at which the peer may
    /// have started.
    pub fn open(&mut self, now: Mono, uptime_ms: u64, next: Option<u64>, topics: Vec<u32>) -> Mono {
        // The peer may have measured its uptime seconds ago. Subtracting it from the time of dialing errs
        // towards an earlier start, so the peer misses no message.
        let dialed_at = if let State::Opening { since, .. } = self.state { since } else { now };
        let started_at = Mono(dialed_at.0.saturating_sub(uptime_ms.saturating_mul(1_000_000)));
        (self.state, self.used_at, self.unsent) = (State::Open, now, 0);
        // The previous stream may have lost its last stamp.
        self.peer_stamp = Stamp(0);
        // The peer lacks a topic's messages from before it subscribed. After a reconnect, the time of a new
        // subscription is unknown, so assume the latest: the peer's current position.
        let since = if std::mem::replace(&mut self.was_open, true) { next.unwrap_or(0) } else { 0 };
        self.peer_topics.replace_topics(topics, since);
        self.started_at = self.started_at.max(Some(started_at));
        started_at
    }

    /// Records that the peer has `stamp`, or gets it before any later frame. Returns whether it was new.
    pub fn record_stamp(&mut self, stamp: Stamp) -> bool {
        let is_new = stamp > self.peer_stamp;
        self.peer_stamp = self.peer_stamp.max(stamp);
        is_new
    }

    /// Queues the chunks of this member's log that the peer lacks, ahead of everything else. A backup replica
    /// gets all topics. Returns the number from which the log resumes.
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
            self.queue.remove_own_chunks(me);
            self.sent.remove(&me);
        }
        let end = local.end();
        let until = self.queue.first_own_message(me).unwrap_or(end);
        let from = next.unwrap_or_else(|| local.retained.first_number_since(started_at)).min(end);
        self.queue.resume_at(from);
        if from == end && local.retained.is_empty() {
            self.settled = end;
        }
        if next.is_none() {
            // The peer is new to this log and starts reading here, so no message was filtered out for it.
            self.skipped = None;
        }
        let retained = local.retained.iter().next().map_or(end, |chunk| chunk.name.first);
        if from < retained {
            // The peer needs messages that were already evicted, so report them as lost.
            self.queue.record_lost(
                from,
                retained,
                if self.peer_topics.len() == 0 { 0 } else { retained - from },
            );
        }
        let (mut base, mut missing) = (from.max(retained), Vec::new());
        for chunk in local.retained.since(from).filter(|chunk| chunk.name.first < until) {
            if !direct || is_backup || self.peer_topics.has_any(&chunk.topics) {
                missing.push(QueuedChunk::new(chunk, base));
                self.record_sent(chunk);
                base = chunk.name.end();
            } else {
                self.skipped.get_or_insert(chunk.name.first);
            }
        }
        self.base = direct.then_some(base);
        (self.passed, self.marked) = (end, if direct { base } else { end });
        self.queue.push_front(next.is_none().then_some(&Head::Begin { sender: me, next: from }), missing);
        for (sender, next) in std::mem::take(&mut self.deferred_ends) {
            self.end_retransmission(me, sender, next);
        }
        from
    }

    /// Takes the retransmission requests that the peer made before the stream was open. Each is identified by
    /// the sender of the requested log.
    pub fn take_deferred_repairs(&mut self) -> BTreeSet<MemberId> {
        std::mem::take(&mut self.deferred_repairs)
    }

    /// Handles a closed stream or a failed connect. Returns false if the link was already closed.
    pub fn handle_closed(&mut self, now: Mono, me: MemberId) -> bool {
        let failures = match self.state {
            State::Closed { .. } => return false,
            State::Opening { failures, .. } => failures + 1,
            State::Open => 0,
        };
        self.close(me, failures, now + RECONNECT_BACKOFF.delay(failures));
        true
    }

    /// Resets the link after a close. Direct messages and other members' chunks stay queued for the next
    /// stream. This member's own chunks are dropped, and later resent from the peer's position.
    fn close(&mut self, me: MemberId, failures: u32, retry_at: Mono) {
        (self.state, self.unsent) = (State::Closed { retry_at, failures }, 0);
        self.queue.lost = None;
        self.queue.remove_own_chunks(me);
        self.peer_topics.block = None;
        (self.base, self.synced) = (None, self.settled);
        self.forget_sent();
        self.skips.remove(&me);
        self.skipped = self.skipped_before_backfill.take().or(self.skipped);
    }

    /// Resets the tracking of filtered-out messages when the cluster switches between direct and relayed
    /// broadcasts, because the two modes report them differently.
    pub fn reset_skip_tracking(&mut self) {
        (self.base, self.marked) = (None, self.passed);
    }

    /// The next frame to write.
    pub fn next_frame(&mut self, now: Mono, me: MemberId) -> Option<Frame> {
        self.used_at = now;
        let frame = self.queue.next_frame(now, me);
        if !self.queue.has_items() {
            self.skipped_before_backfill = None;
        }
        frame
    }

    fn add(&mut self, me: MemberId, queued: QueuedChunk, bytes_max: usize) {
        if queued.again.is_some() {
            self.replayed.insert(&queued.chunk.name);
        } else if queued.chunk.name.sender == me {
            self.record_sent(&queued.chunk);
        }
        if self.queue.add(me, queued, bytes_max) {
            self.forget_sent();
            self.has_overflowed = true;
        }
    }

    fn record_sent(&mut self, chunk: &Chunk) {
        self.sent.entry(chunk.name.sender).or_default().insert(&chunk.name);
    }

    fn was_sent(&self, chunk: &Chunk) -> bool {
        self.sent.get(&chunk.name.sender).is_some_and(|sent| sent.contains(&chunk.name))
    }

    /// Called when queued chunks may not reach the peer.
    fn forget_sent(&mut self) {
        self.sent.clear();
        self.replayed = SentRanges::default();
    }

    /// Whether at most `bytes_max` are queued, after dropping expired direct messages.
    pub fn has_capacity(&mut self, now: Mono, bytes_max: usize) -> bool {
        if self.queue.bytes > bytes_max {
            self.queue.drop_expired(now);
        }
        self.queue.bytes <= bytes_max
    }

    /// Queues a new chunk of this member for the peer, in a cluster that needs no relays. If no stream is
    /// open, the peer gets the chunk from the log once one opens. Returns false if the chunk was filtered out
    /// because the peer subscribes to none of its topics.
    pub fn queue_own_chunk(
        &mut self,
        me: MemberId,
        chunk: &Arc<Chunk>,
        is_backup: bool,
        bytes_max: usize,
    ) -> bool {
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
        self.add(me, QueuedChunk::new(chunk, self.base.unwrap_or(first)), bytes_max);
        (self.base, self.marked) = (Some(end), end);
        true
    }

    /// Queues a chunk in a cluster that uses relays. `span` is the range of members to which the peer must
    /// relay the chunk. Returns false if the chunk was filtered out, which happens if none of the recipients
    /// subscribes to it and `must` is false.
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
            self.add(me, QueuedChunk { span, skipped, ..QueuedChunk::new(chunk, first) }, bytes_max);
            return true;
        }
        if sender == me {
            self.skipped.get_or_insert(first);
        }
        self.skip(sender, SkippedRange::new(chunk, span));
        false
    }

    fn may_want(&self, chunk: &Chunk, block: bool) -> bool {
        !self.is_open() || self.peer_topics.may_want(&chunk.topics, block)
    }

    /// Sends a peer that has become a backup replica the chunks that were filtered out for it earlier,
    /// optionally only those before `until`. Returns the number of chunks queued; `None` if nothing was
    /// filtered out or no stream is open.
    pub fn backfill(
        &mut self,
        me: MemberId,
        local: &RetainedChunks,
        until: Option<u64>,
        bytes_max: usize,
    ) -> Option<usize> {
        if !self.is_open() {
            // Lower the peer's known position, so that a stream is opened for the backfill.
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
                // A full queue would drop the messages that the peer subscribes to, which are ahead of these.
                if bytes > RETRANSMIT_BYTES_MAX || self.queue.bytes + bytes > bytes_max {
                    break;
                }
                missing.push(QueuedChunk::new(chunk, chunk.name.first));
            }
        }
        let count = missing.len();
        self.skipped_before_backfill = (count > 0).then_some(since);
        missing.into_iter().rev().for_each(|queued| self.add(me, queued, bytes_max));
        Some(count)
    }

    /// Queues a MARK frame, which tells the peer that the latest messages were filtered out for it and are
    /// not missing. Returns false if there is nothing to report.
    pub fn send_mark(&mut self) -> bool {
        let Some(base) = self.base.filter(|_| self.is_open() && self.passed > self.marked) else {
            return false;
        };
        self.base = Some(self.passed);
        self.marked = self.passed;
        self.queue.push_frame(Head::Mark { base, until: self.passed }.encode());
        true
    }

    /// Records that messages of `sender` were filtered out for the peer. The peer learns of them from
    /// [`Link::send_skipped`], or before its next chunk of that sender.
    pub fn skip(&mut self, sender: MemberId, skipped: SkippedRange) {
        let left = match self.skips.get_mut(&sender) {
            Some(before) => before.join(skipped),
            None => Some(skipped),
        };
        if let Some(skipped) = left.and_then(|skipped| self.skips.insert(sender, skipped))
            && self.has_spare_capacity()
        {
            self.queue.push_frame(frames::skipped(sender, skipped));
        }
    }

    /// Whether the stream is open and the peer keeps up with it.
    pub fn has_spare_capacity(&self) -> bool {
        self.is_open() && self.queue.frames < BUSY_QUEUE_FRAMES && self.queue.bytes < BUSY_QUEUE_BYTES
    }

    /// The bytes waiting to be sent to the peer. A closed link counts as 0, so that a peer that may have
    /// crashed causes no backpressure.
    pub fn backlog_bytes(&self) -> usize {
        match self.state {
            State::Closed { .. } => 0,
            State::Opening { .. } | State::Open => self.queue.bytes + self.unsent,
        }
    }

    /// Whether so many bytes are queued for the peer that its retransmission requests are ignored.
    pub fn is_behind(&self) -> bool {
        self.queue.bytes > BUSY_QUEUE_BYTES
    }

    /// If messages of `sender` were filtered out, takes the SKIPPED frame that must precede that sender's
    /// next chunk.
    fn take_skipped(&mut self, sender: MemberId) -> Option<Vec<u8>> {
        let skipped = self.skips.remove(&sender).filter(|skipped| !skipped.is_empty())?;
        Some(frames::skipped(sender, skipped))
    }

    pub fn has_unreported_skips(&self) -> bool {
        !self.skips.is_empty()
    }

    /// Queues SKIPPED frames for all filtered-out messages that the peer does not know of yet. Returns
    /// whether there were any.
    pub fn send_skipped(&mut self) -> bool {
        let has_unreported_skips = self.has_unreported_skips();
        for sender in self.skips.keys().copied().collect::<Vec<_>>() {
            if let Some(frame) = self.take_skipped(sender) {
                self.queue.push_frame(frame);
            }
        }
        has_unreported_skips
    }

    /// The earliest time at which the peer may have started. While that is unknown, returns `None` and defers
    /// the peer's request to retransmit the log of `sender`.
    pub fn started_at(&mut self, sender: MemberId) -> Option<Mono> {
        if self.started_at.is_none() && self.deferred_repairs.len() < POSITIONS_PER_DATAGRAM_MAX {
            self.deferred_repairs.insert(sender);
        }
        self.started_at
    }

    /// Retransmits the requested `chunks` that were not queued on this stream before, and returns their count.
    /// Unless `all` is set, chunks that the peer does not subscribe to are filtered out.
    pub fn retransmit<'a>(
        &mut self,
        me: MemberId,
        request: &Retransmission,
        chunks: impl Iterator<Item = &'a Arc<Chunk>>,
        all: bool,
        bytes_max: usize,
    ) -> u64 {
        let Retransmission { sender, next, .. } = *request;
        let (mut base, mut bytes, mut count) = (next, 0, 0);
        for chunk in chunks.filter(|chunk| chunk.name.end() > next) {
            if request.is_complete(bytes, chunk) {
                break;
            }
            // If this member itself lacks the preceding messages, `begin` must not cover them. The requester
            // would otherwise take them as filtered out, and stop requesting them.
            let begin = if chunk.name.first <= base { base } else { chunk.name.first };
            base = chunk.name.end();
            if self.was_sent(chunk) {
                continue;
            }
            if all || chunk.topics.is_empty() || self.may_want(chunk, false) {
                let skipped = self.take_skipped(sender);
                self.record_sent(chunk);
                self.add(me, QueuedChunk { skipped, ..QueuedChunk::new(chunk, begin) }, bytes_max);
                count += 1;
                bytes += chunk.sealed.len();
            } else {
                self.skip(sender, SkippedRange::new(chunk, None));
            }
        }
        self.send_skipped();
        count
    }

    /// Queues the END frame that completes the response to a request from number `next`. Opening a stream drops
    /// the queued frames but keeps other members' chunks, so their END waits until then.
    pub fn end_retransmission(&mut self, me: MemberId, sender: MemberId, next: u64) {
        if self.is_open() || sender == me {
            self.queue.push_frame(Head::End { sender, next }.encode());
        } else {
            self.deferred_ends.insert(sender, next);
        }
    }

    /// Handles a subscription: replays the chunks with that topic from number `since`, unless they were already
    /// queued on this stream, and then queues the ack.
    ///
    /// # Errors
    /// [`Malformed`] if the peer has too many topics, or does not read its acks.
    pub fn subscribe(
        &mut self,
        me: MemberId,
        (topic, turn, since): (u32, u32, u64),
        local: &RetainedChunks,
        bytes_max: usize,
    ) -> Result<(), Malformed> {
        if self.peer_topics.len() >= 2 * TOPICS_MAX || self.queue.frames >= QUEUED_ACKS_MAX {
            return Err(Malformed);
        }
        self.peer_topics.subscribe(topic, since);
        // Messages that were filtered out earlier may have the new topic, so report them now.
        self.send_skipped();
        // Report all filtered-out messages before the ack. After the ack, the peer assumes that such messages
        // do not have the new topic.
        self.send_mark();
        for chunk in local.since(since).filter(|chunk| chunk.topics.contains(&topic)) {
            if !self.was_sent(chunk) && !self.replayed.contains(&chunk.name) {
                let again = Some((topic, turn));
                self.add(me, QueuedChunk { again, ..QueuedChunk::new(chunk, 0) }, bytes_max);
            }
        }
        self.queue.push_frame(Head::Answered { topic, turn }.encode());
        Ok(())
    }

    /// Records a batch of the peer's subscriptions, without replaying earlier messages of these topics.
    ///
    /// # Errors
    /// [`Malformed`] if the peer has too many topics.
    pub fn subscribe_many(&mut self, topics: Vec<u32>) -> Result<(), Malformed> {
        if self.peer_topics.len() + topics.len() > 2 * TOPICS_MAX {
            return Err(Malformed);
        }
        self.peer_topics.subscribe_many(topics);
        Ok(())
    }
}
