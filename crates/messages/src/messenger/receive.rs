//! The receiving side: accepts streams, handles their frames and chunks, and delivers each sender's new
//! messages in order.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::{Mono, Stamp};
use hearsay_proto::member::MemberId;

use super::Messenger;
use crate::chunk::{Chunk, ChunkContent, ChunkMessage, ChunkName, Malformed, Seal, read, topic_hash};
use crate::context::CONTEXT_TOPIC;
use crate::exchange::CLOCK;
use crate::frames::{Announced, ChunkHead, DatagramMessage, Head};
use crate::host::{Delivery, MessengerAction, Sink};
use crate::incoming::IncomingStream;
use crate::log::OUT_OF_ORDER_BYTES_MAX;
use crate::skipped::SkippedRange;
use crate::transfer::Transfer;

/// How far a chunk may exceed the maximum payload size. This leaves room for earlier messages in the chunk,
/// the topic, the sender's name and the authentication tag.
const CHUNK_OVERHEAD_BYTES: usize = 128 << 10;
/// How far a frame may exceed the maximum payload size, to leave room for its other fields.
const FRAME_OVERHEAD_BYTES: usize = 64 << 10;

impl Messenger {
    /// Accepts a stream that a peer opened, given its first frame. Returns an ID for the stream, and the
    /// encoded WELCOME frame that the host must send in response.
    ///
    /// # Errors
    /// [`Malformed`]: close the stream.
    pub fn accept(&mut self, now: Mono, from: MemberId, frame: &[u8]) -> Result<(u64, Vec<u8>), Malformed> {
        if Head::decode(frame) != Some(Head::Hello) || from == self.me {
            return Err(Malformed);
        }
        self.abandon_replays(now, from);
        self.streams += 1;
        let incoming = self.incoming.entry(from).or_default();
        let (topics, has_more) = incoming.reopen(now, self.streams, self.topics.turn, self.topics.hashes());
        self.urgent |= incoming.can_send_topics() || !self.ring.is_direct();
        if has_more {
            self.actions.push_back(MessengerAction::WriteReverse(from));
        }
        let (uptime_ms, next) = (self.uptime_ms(now), self.remote.next(from));
        Ok((self.streams, Head::Welcome { uptime_ms, next, topics }.encode()))
    }

    /// The next control frame to send back to the peer that opened this stream.
    pub fn next_reverse_frame(&mut self, from: MemberId, stream: u64) -> Option<Vec<u8>> {
        self.incoming.get_mut(&from)?.next_reverse_frame(stream)
    }

    /// Handles the close of an accepted stream.
    pub fn handle_incoming_closed(&mut self, now: Mono, from: MemberId, stream: u64) {
        if self.incoming.get_mut(&from).is_some_and(|incoming| incoming.record_stream_closed(stream)) {
            self.abandon_replays(now, from);
            self.repair_tail(now, from);
            let older = self.incoming.remove(&from).map_or(Vec::new(), |incoming| incoming.older);
            // Close the older streams too, so that the peer reconnects. It may have abandoned the newest
            // stream and kept an older one, on which it would receive no new subscriptions.
            self.actions
                .extend(older.into_iter().map(|stream| MessengerAction::CloseIncoming { from, stream }));
        }
    }

    /// Maximum size of a plaintext frame.
    pub fn frame_bytes_max(&self) -> usize {
        self.settings.payload_bytes_max + FRAME_OVERHEAD_BYTES
    }

    /// Handles a frame on a stream that the member `from` has opened. Returns `Some` if a chunk follows the
    /// frame. The host must then read the chunk and pass it to [`Messenger::handle_chunk`].
    ///
    /// # Errors
    /// [`Malformed`]: close the stream.
    pub fn handle_frame(
        &mut self,
        now: Mono,
        from: MemberId,
        frame: &[u8],
        seal: &dyn Seal,
        sink: &mut dyn Sink,
    ) -> Result<Option<Announced>, Malformed> {
        if let Some(incoming) = self.incoming.get_mut(&from) {
            incoming.received_at = now;
        }
        let to = &mut Delivery { now, seal, sink };
        match Head::decode(frame).ok_or(Malformed)? {
            Head::Chunk(head) => {
                let bytes = head.bytes as usize;
                let fits = bytes <= self.settings.payload_bytes_max + CHUNK_OVERHEAD_BYTES;
                if !fits {
                    return Err(Malformed);
                }
                self.track_transfer(now, from, &head);
                return Ok(Some(Announced { bytes, head }));
            }
            Head::Direct { kind: CLOCK, number, .. } => {
                // An answer need not carry this stamp back.
                if let Some(link) = self.links.get_mut(&from) {
                    link.record_stamp(Stamp(number));
                }
                to.sink.stamp(Stamp(number));
            }
            Head::Direct { name, kind, number, topic, payload } => {
                self.metrics.directs_received += 1;
                self.handle_direct(now, (from, name), (kind, number), topic, payload, to.sink);
            }
            Head::Lost { sender, until, mut lost } if sender == from => {
                let next = self.remote.get_or_create(now, sender).next;
                let is_new = until > 0 && next.is_none_or(|next| next < until);
                if is_new && self.incoming.get(&from).is_some_and(IncomingStream::has_pending_subscriptions) {
                    // The replay of a new topic will come too late for the messages that were filtered out.
                    lost = next.map_or(lost, |next| lost.max(until - next));
                }
                // Deliver the chunks that are buffered before `until` first. The sender's count of lost
                // messages may not include the gaps between these chunks, so count the missing messages here.
                // Use the sender's count only if this member has no position in the log yet.
                while is_new && self.remote.get(sender).is_some_and(|log| log.has_out_of_order_before(until))
                {
                    self.skip_gap(sender, to)?;
                    let missing = until.saturating_sub(self.remote.next(sender).unwrap_or(0));
                    lost = next.map_or(lost, |_| missing);
                }
                if is_new || until == 0 {
                    self.report_lagged(lost);
                }
                if is_new {
                    self.advance_to(sender, until, to)?;
                }
            }
            Head::Mark { base, until } => {
                self.finish_transfer(from);
                let next = self.remote.get_or_create(now, from).next;
                if next.is_none_or(|next| next >= until) {
                    return Ok(None);
                }
                if self.knows_all_topics(from) {
                    if next.is_some_and(|next| base <= next) {
                        self.pass_filtered(from, base..until, to)?;
                    }
                } else if !self.hold(now, from, base..until) {
                    self.remote.record_gap(now, from, from, until, Duration::ZERO);
                }
            }
            Head::Skipped { sender, base, until, topics, span } => {
                let topics = topics.map(|topics| topics.into_iter().collect());
                let skipped = SkippedRange { base, until, topics, span };
                self.handle_skipped(from, sender, skipped, to)?;
            }
            Head::Begin { sender, next } => {
                if self.remote.get_or_create(now, sender).begin(next) {
                    self.deliver_buffered(sender, to)?;
                }
            }
            Head::End { sender, next } => {
                self.finish_transfer(from);
                if let Some(log) = self.remote.get_mut(sender) {
                    self.urgent |=
                        log.record_response(now, (from, sender == from), next, self.ring.others().len());
                }
            }
            Head::Answered { topic, turn } => {
                let released = self.incoming.get_mut(&from).map(|incoming| incoming.handle_ack(topic, turn));
                for messages in released.unwrap_or_default() {
                    self.pass_filtered(from, messages, to)?;
                }
            }
            Head::Lost { .. }
            | Head::Hello
            | Head::Welcome { .. }
            | Head::Topic { .. }
            | Head::Topics(_)
            | Head::Interest { .. } => return Err(Malformed),
        }
        Ok(None)
    }

    /// Records that a chunk has begun to arrive. If it follows missing messages, the stream will not bring them.
    fn track_transfer(&mut self, now: Mono, from: MemberId, head: &ChunkHead) {
        let is_in_order = self.trusted_base(from, head) <= self.remote.next(head.name.sender).unwrap_or(0);
        if let Some(IncomingStream { transfer, .. }) = self.incoming.get_mut(&from) {
            *transfer = is_in_order.then(|| Transfer::with_next_chunk(*transfer, now, head.name.sender));
        }
    }

    /// Records that `from` has no further chunks queued for its current transfer.
    fn finish_transfer(&mut self, from: MemberId) {
        if let Some(incoming) = self.incoming.get_mut(&from) {
            incoming.transfer = None;
        }
    }

    /// Records that the first `bytes` of the chunk that `from` announced last have arrived. On a slow link, one
    /// chunk can take longer than the delay between two requests for it.
    pub fn handle_partial_chunk(&mut self, now: Mono, from: MemberId, bytes: usize) {
        if let Some(transfer) = self.incoming.get_mut(&from).and_then(|incoming| incoming.transfer.as_mut()) {
            transfer.advance(now, bytes);
        }
    }

    /// The position that a log must reach before this chunk can be delivered. The peer's report that it filtered
    /// out the messages in between counts only if it knows all of this member's subscriptions.
    fn trusted_base(&self, from: MemberId, head: &ChunkHead) -> u64 {
        if self.knows_all_topics(from) { reported_base(head) } else { head.name.first }
    }

    /// Handles the chunk that follows a frame.
    ///
    /// # Errors
    /// [`Malformed`]: close the stream.
    pub fn handle_chunk<'a>(
        &mut self,
        now: Mono,
        from: MemberId,
        announced: &Announced,
        sealed: impl Into<Cow<'a, [u8]>>,
        seal: &dyn Seal,
        sink: &mut dyn Sink,
    ) -> Result<(), Malformed> {
        let sealed = sealed.into();
        self.handle_partial_chunk(now, from, sealed.len());
        let ChunkHead { name, again, span, .. } = announced.head;
        let log = self.remote.get(name.sender);
        let is_read = log.is_some_and(|log| log.next >= Some(name.end()));
        let is_retained = is_read && log.is_some_and(|log| !log.lacks(&name));
        if name.sender == self.me || (span.is_none() && is_retained) {
            return Ok(());
        }
        let mut space = Vec::new();
        let content = read(&name, &sealed, seal, &mut space)?;
        // Only a member that forwards chunks needs their topics.
        let has_topics = span.is_some() || !self.is_direct();
        let topics = match &content {
            Some((_, messages)) if has_topics => topics_of(messages),
            _ => Vec::new(),
        };
        let created_at = Mono(now.0.saturating_sub(u64::from(announced.head.age_ms) * 1_000_000));
        let chunk = |sealed, topics| Arc::new(Chunk { name, sealed, created_at, topics });
        let age = Duration::from_millis(announced.head.age_ms.into());
        if let Some(replay) = again
            && self.incoming.get(&from).is_some_and(|incoming| incoming.pending.predates(now, replay, age))
        {
            // The sender counts on this copy if this member becomes its backup replica.
            self.retain_skipped(chunk(sealed.into_owned(), topics));
            return Ok(());
        }
        let mut retained = None;
        if let Some(span) = span {
            let chunk = retained.insert(chunk(sealed.to_vec(), topics.clone()));
            self.mark_relay(from);
            for (to, span) in self.ring.plan_recipients(span) {
                self.metrics.chunks_relayed += u64::from(self.forward(now, to, span, chunk));
            }
        }
        let next = self.remote.get_or_create(now, name.sender).record_received(now, name.first);
        if next >= Some(name.end()) {
            if !is_retained {
                self.metrics.chunks_received += 1;
                self.retain_skipped(retained.unwrap_or_else(|| chunk(sealed.into_owned(), topics)));
            }
            return Ok(());
        }
        self.metrics.chunks_received += 1;
        let base = self.trusted_base(from, &announced.head);
        let next = next.filter(|next| base <= *next);
        let to = &mut Delivery { now, seal, sink };
        if let Some(next) = next {
            self.deliver_chunk((name, created_at), content, next, to.sink);
        }
        // The messages are no longer borrowed, so an owned buffer need not be copied.
        let chunk = retained.unwrap_or_else(|| chunk(sealed.into_owned(), topics));
        if next.is_none() {
            if from != name.sender || !self.hold(now, from, reported_base(&announced.head)..name.end()) {
                self.remote.record_gap(now, name.sender, from, 0, Duration::ZERO);
            }
            return self.buffer_out_of_order(base, chunk, to);
        }
        self.remote.retain(chunk, self.settings.log_bytes_max);
        self.announcer.schedule(name.sender);
        self.deliver_buffered(name.sender, to)?;
        self.report_position(name.sender);
        Ok(())
    }

    /// Whether `sender` knows all subscriptions of this member, and so filters out only unwanted messages.
    fn knows_all_topics(&self, sender: MemberId) -> bool {
        let incoming = self.incoming.get(&sender);
        incoming.is_none_or(|incoming| !incoming.may_skip_wanted() && !incoming.has_pending_subscriptions())
    }

    /// Holds messages that `sender` has sent or filtered out, until it has replayed the new topics (`M10`).
    /// Returns false if the caller must start a repair, because no replay will supply all that is missing.
    fn hold(&mut self, now: Mono, sender: MemberId, messages: Range<u64>) -> bool {
        let (Some(incoming), Some(next)) = (self.incoming.get_mut(&sender), self.remote.next(sender)) else {
            return false;
        };
        incoming.has_pending_subscriptions()
            && !incoming.may_skip_wanted()
            && incoming.pending.hold(now, next, messages)
    }

    /// Delivers the buffered chunks within a range of a sender's log, and passes over its other messages,
    /// which are unwanted. If earlier messages are missing, the chunks are delivered after their repair.
    fn pass_filtered(
        &mut self,
        sender: MemberId,
        messages: Range<u64>,
        to: &mut Delivery<'_>,
    ) -> Result<(), Malformed> {
        let log = self.remote.get_or_create(to.now, sender);
        log.record_filtered(&messages);
        if log.next.is_none_or(|next| next < messages.start) {
            self.remote.record_gap(to.now, sender, sender, messages.end, Duration::ZERO);
            return Ok(());
        }
        if log.has_out_of_order_before(messages.end) {
            self.announcer.schedule(sender);
            self.deliver_buffered(sender, to)?;
        }
        self.advance_to(sender, messages.end, to)?;
        self.report_position(sender);
        Ok(())
    }

    /// Retains a chunk that was filtered out for this member earlier, without delivering it. Such chunks
    /// arrive when this member becomes a backup replica of their sender.
    fn retain_skipped(&mut self, chunk: Arc<Chunk>) {
        self.remote.retain(chunk, self.settings.log_bytes_max);
        // If this is the only retained chunk, no timer is running yet to evict it. A tick sets one.
        self.urgent = true;
    }

    /// Buffers a chunk that arrived out of order.
    fn buffer_out_of_order(
        &mut self,
        base: u64,
        chunk: Arc<Chunk>,
        to: &mut Delivery<'_>,
    ) -> Result<(), Malformed> {
        let sender = chunk.name.sender;
        let is_full = self.remote.put_out_of_order(base, chunk);
        if !self.ring.has(sender) {
            self.announcer.schedule(sender);
        }
        if !is_full {
            return Ok(());
        }
        self.record_limit("bytes of out-of-order broadcasts", OUT_OF_ORDER_BYTES_MAX);
        self.skip_gap(sender, to)
    }

    /// Delivers the new messages of a sender's next chunk, from the number `next` on. `content` is `None` if
    /// this member lacks the key. The chunk is then skipped, because every copy needs that key (`H4`).
    fn deliver_chunk(
        &mut self,
        (name, created_at): (ChunkName, Mono),
        content: Option<ChunkContent<'_>>,
        next: u64,
        sink: &mut dyn Sink,
    ) {
        let Some(log) = self.remote.get_mut(name.sender) else { return };
        log.advance_to(name.end());
        if let Some((sender_name, messages)) = content {
            self.metrics.delivered += self.topics.deliver((sender_name, &messages), next, sink);
        } else if created_at > self.started_at {
            self.report_lagged(name.end().saturating_sub(next.max(name.first)));
        }
    }

    /// Advances the position in a sender's log, and delivers the buffered chunks that are now in order.
    pub(super) fn advance_to(
        &mut self,
        sender: MemberId,
        next: u64,
        to: &mut Delivery<'_>,
    ) -> Result<(), Malformed> {
        let log = self.remote.get_or_create(to.now, sender);
        log.received_at = to.now;
        log.advance_to(next);
        log.retained.record_skipped(to.now, next);
        self.deliver_buffered(sender, to)
    }

    /// Delivers a sender's chunks that arrived out of order, as far as no messages are missing before them.
    pub(super) fn deliver_buffered(
        &mut self,
        sender: MemberId,
        to: &mut Delivery<'_>,
    ) -> Result<(), Malformed> {
        while let Some(chunk) = self.remote.pop_deliverable_chunk(sender) {
            let next = self.remote.next(sender).unwrap_or(0);
            if next >= chunk.name.end() {
                continue;
            }
            let mut space = Vec::new();
            let content = read(&chunk.name, &chunk.sealed, to.seal, &mut space)?;
            self.deliver_chunk((chunk.name, chunk.created_at), content, next, to.sink);
            self.remote.retain(chunk, self.settings.log_bytes_max);
        }
        self.remote.record_progress(to.now, sender);
        Ok(())
    }

    /// Gives up on a sender's first range of missing messages, reports the loss, and delivers the chunks
    /// buffered after it.
    pub(super) fn skip_gap(&mut self, sender: MemberId, to: &mut Delivery<'_>) -> Result<(), Malformed> {
        let log = self.remote.get_or_create(to.now, sender);
        let lost = log.skip_gap();
        log.retained.record_skipped(to.now, log.next.unwrap_or(0));
        self.report_lagged(lost);
        self.deliver_buffered(sender, to)
    }

    /// Reports this member's position in the log of `sender` to that sender, if it has recently polled for
    /// it.
    pub(super) fn report_position(&mut self, sender: MemberId) {
        if self.incoming.get_mut(&sender).is_some_and(IncomingStream::take_ack) {
            let next = self.remote.next(sender).unwrap_or(0);
            self.send_datagram(sender, &DatagramMessage::Held(vec![(sender, next)]));
        }
    }

    /// This member's uptime.
    pub(super) fn uptime_ms(&self, now: Mono) -> u64 {
        u64::try_from(now.since(self.started_at).as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether the member `id` can be expected to deliver its broadcasts itself: the cluster uses no relays,
    /// and its stream carried a frame within the last three seconds.
    pub(super) fn is_streaming_from(&self, now: Mono, id: MemberId) -> bool {
        self.is_direct() && self.incoming.get(&id).is_some_and(|incoming| incoming.is_active(now))
    }
}

/// The number from which a peer says that it has filtered out the messages before a chunk. A replay says nothing
/// about the preceding messages.
fn reported_base(head: &ChunkHead) -> u64 {
    if head.again.is_some() { head.name.first } else { head.base.min(head.name.first) }
}

/// The hashes of the topics in a chunk.
fn topics_of(messages: &[ChunkMessage<'_>]) -> Vec<u32> {
    let messages = messages.iter().filter(|message| message.topic != CONTEXT_TOPIC);
    let mut topics: Vec<u32> = messages.map(|message| topic_hash(message.topic)).collect();
    topics.sort_unstable();
    topics.dedup();
    topics
}
