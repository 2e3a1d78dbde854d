//! The sending side: this member's broadcasts and direct messages, and the frames that the host writes.

use hearsay_base::time::{Mono, Stamp};
use hearsay_proto::member::MemberId;
use hearsay_proto::output::CallError;

use super::Messenger;
use crate::chunk::Seal;
use crate::exchange::{CLOCK, REQUEST};
use crate::frames::Head;
use crate::host::{MessengerAction, Published};
use crate::link::Link;
use crate::queue::{Frame, QUEUE_LIMIT_NAME};
use crate::subscriptions::check_topic;

impl Messenger {
    /// Broadcasts a message. It is sent by the next [`Messenger::flush`], or when a chunk is full.
    ///
    /// # Errors
    /// [`CallError`]: invalid topic, too large payload, or this member has left.
    pub fn publish(
        &mut self,
        now: Mono,
        topic: &str,
        payload: &[u8],
        seal: &dyn Seal,
    ) -> Result<Published, CallError> {
        self.publish_traced(now, topic, (payload, &[]), seal)
    }

    /// Like [`Messenger::publish`], with a trace context. An empty context is not sent.
    ///
    /// # Errors
    /// As [`Messenger::publish`].
    pub fn publish_traced(
        &mut self,
        now: Mono,
        topic: &str,
        (payload, context): (&[u8], &[u8]),
        seal: &dyn Seal,
    ) -> Result<Published, CallError> {
        self.check_message(topic, payload)?;
        Ok(self.append(now, topic, (payload, context), seal))
    }

    /// Like [`Messenger::publish`], for a topic and payload that are already validated.
    pub(super) fn append(
        &mut self,
        now: Mono,
        topic: &str,
        (payload, context): (&[u8], &[u8]),
        seal: &dyn Seal,
    ) -> Published {
        let (number, full) = self.local.add(&self.name, topic, payload, context);
        self.metrics.sent += 1;
        if full {
            self.flush(now, seal);
        }
        Published { number, backlogged: self.backlogged, full }
    }

    pub(super) fn check_message(&self, topic: &str, payload: &[u8]) -> Result<(), CallError> {
        check_topic(topic)?;
        self.check_payload(payload)?;
        if self.closed { Err(CallError::Left) } else { Ok(()) }
    }

    pub(super) fn check_payload(&self, payload: &[u8]) -> Result<(), CallError> {
        let (bytes, bytes_max) = (payload.len(), self.settings.payload_bytes_max);
        if bytes <= bytes_max { Ok(()) } else { Err(CallError::Payload { bytes, bytes_max }) }
    }

    /// Sends what was published since the last flush, as one chunk.
    pub fn flush(&mut self, now: Mono, seal: &dyn Seal) {
        let Some(chunk) = self.local.close(self.me, now, seal, self.settings.log_bytes_max) else { return };
        self.metrics.chunks_sent += 1;
        if self.ring.is_alone() {
            return;
        }
        self.announcer.schedule(self.me);
        if self.is_direct() {
            for id in self.ring.others().collect::<Vec<_>>() {
                let (is_backup, bytes_max) = (self.is_backup(id), self.settings.queue_bytes_max);
                let link = self.links.entry(id).or_insert_with(|| Link::new(now));
                if link.queue_own_chunk(self.me, &chunk, is_backup, bytes_max) {
                    self.wake(id);
                } else {
                    self.metrics.chunks_skipped += 1;
                }
            }
        } else {
            for (id, span) in self.ring.own_recipients().iter() {
                self.forward(now, *id, *span, &chunk);
            }
        }
        if !self.delivery_acks.is_empty() {
            // A caller is waiting in [`Messenger::wait_for_delivery`]. Report filtered-out chunks
            // immediately, because peers cannot acknowledge them before that.
            self.send_marks();
            self.flush_skipped();
        }
        self.update_backlog();
    }

    /// Arranges for the frames queued for peer `id` to be written: notifies the host, or schedules a tick
    /// that opens a stream.
    pub(super) fn wake(&mut self, id: MemberId) {
        match self.links.get_mut(&id).and_then(Link::wake) {
            Some(true) => self.ready.push(id),
            Some(false) => self.urgent = true,
            None => {}
        }
    }

    /// Whether the member `id` is a backup replica of this member's log, and so gets every chunk.
    pub(super) fn is_backup(&self, id: MemberId) -> bool {
        !self.settings.interest || self.ring.backups(self.me).any(|backup| backup == id)
    }

    /// If the peer `to` has become a backup replica of this member's log, sends it the chunks that were
    /// filtered out for it earlier, optionally only those before `until`.
    pub(super) fn backfill(&mut self, to: MemberId, until: Option<u64>) {
        if !self.is_backup(to) {
            return;
        }
        let Some(link) = self.links.get_mut(&to) else { return };
        if let Some(count) =
            link.backfill(self.me, &self.local.retained, until, self.settings.queue_bytes_max)
        {
            self.metrics.chunks_repeated += count as u64;
            self.wake(to);
        }
    }

    /// Queues a direct message, ahead of all broadcasts for that member. It arrives at most once: it is lost
    /// if the stream breaks while it is in flight, or if it is not written before `until`.
    ///
    /// # Errors
    /// [`CallError`]: unknown member, or its queue is full.
    pub(super) fn send_direct(
        &mut self,
        now: Mono,
        to: MemberId,
        (kind, number): (u8, u64),
        topic: &str,
        payload: &[u8],
        until: Mono,
    ) -> Result<(), CallError> {
        if !self.ring.has(to) {
            return Err(CallError::UnknownMember);
        }
        let max = self.settings.queue_bytes_max;
        let link = self.links.entry(to).or_insert_with(|| Link::new(now));
        if !link.has_capacity(now, max) {
            self.record_limit(QUEUE_LIMIT_NAME, max);
            return Err(CallError::TooMany { what: QUEUE_LIMIT_NAME, max });
        }
        let head = Head::Direct { name: &self.name, kind, number, topic, payload }.encode();
        link.queue.push_direct(head, until, (kind == REQUEST).then_some(number));
        self.metrics.directs_sent += 1;
        self.wake(to);
        Ok(())
    }

    /// Takes the members that have frames queued on an open stream. Each appears once.
    pub fn take_ready(&mut self) -> Vec<MemberId> {
        let ready = std::mem::take(&mut self.ready);
        for id in &ready {
            if let Some(link) = self.links.get_mut(id) {
                link.ready = false;
            }
        }
        ready
    }

    /// Sets the newest stamp of this member's clock, which each stream sends before its next frame (`M23`). The
    /// host must call it between queueing a message and taking its frame.
    pub fn set_stamp(&mut self, stamp: Stamp) {
        self.stamp = stamp;
    }

    /// The next frame to write on this stream. `None` if the queue is empty, the rate limit is reached, or a
    /// newer stream has replaced this one. The host must then check [`Messenger::is_urgent`].
    pub fn next_frame(&mut self, now: Mono, to: MemberId, stream: u64) -> Option<Frame> {
        let link = self.links.get_mut(&to)?;
        if link.stream != stream || !link.is_open() || link.queue.is_empty() {
            return None;
        }
        if self.bucket.fill(now) < 0.0 {
            self.metrics.throttled += 1;
            self.urgent |= !std::mem::replace(&mut self.throttled, true);
            return None;
        }
        let frame = if link.record_stamp(self.stamp) {
            let head = Head::Direct { name: "", kind: CLOCK, number: self.stamp.0, topic: "", payload: &[] };
            Frame { head: head.encode(), chunk: None }
        } else {
            link.next_frame(now, self.me)?
        };
        self.bucket.left -= frame.len() as f64;
        self.metrics.bytes_sent += frame.len() as u64;
        if self.backlogged {
            self.update_backlog();
        }
        Some(frame)
    }

    /// Starts or ends backpressure, depending on the longest send queue of any peer that is not suspect.
    pub(super) fn update_backlog(&mut self) {
        let awaited = self.links.iter().filter(|(id, _)| self.ring.is_awaited(**id));
        let behind = awaited.map(|(_, link)| link.backlog_bytes()).max().unwrap_or(0);
        let (was, max) = (self.backlogged, self.settings.backlog_bytes);
        self.backlogged = behind > if was { max / 2 } else { max };
        if was && !self.backlogged {
            self.actions.push_back(MessengerAction::Drained);
        }
    }
}
