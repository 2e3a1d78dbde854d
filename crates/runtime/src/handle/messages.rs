//! The [`Handle`] methods for broadcasts, direct messages, requests and queries.

use std::time::Duration;

use hearsay_messages::{Messenger, Published};
use hearsay_proto::member::{Member, Tags};
use hearsay_proto::output::CallError;
use hearsay_proto::time::Mono;

use super::Handle;
use crate::error::Error;

impl Handle {
    /// Calls the messenger under its lock, then writes the queued frames.
    ///
    /// # Errors
    /// [`Error::Stopped`], or [`Error::Failed`] if this or an earlier call panicked.
    pub fn with_messenger<R>(&self, call: impl FnOnce(&mut Messenger, Mono) -> R) -> Result<R, Error> {
        self.messages.with_messenger(call)
    }

    /// Like [`Handle::with_messenger`], but queued frames are only written by the next
    /// [`Handle::flush_messages`].
    ///
    /// # Errors
    /// As [`Handle::with_messenger`].
    pub fn with_messenger_deferred<R>(
        &self,
        call: impl FnOnce(&mut Messenger, Mono) -> R,
    ) -> Result<R, Error> {
        self.messages.with_messenger_deferred(call)
    }

    /// Resolves a member name in the engine, then calls the messenger with that member as
    /// [`Handle::with_messenger_deferred`] does.
    ///
    /// # Errors
    /// [`Error::Call`]: unknown member, or the error of `call`; [`Error::Stopped`].
    pub fn call_member<R: PartialEq>(
        &self,
        name: &str,
        call: impl Fn(&mut Messenger, Mono, &Member) -> Result<R, CallError>,
    ) -> Result<R, Error> {
        // The messenger's view lags behind the engine, so it would still accept a message for a member that
        // is gone.
        let member = self.shared.with(|gossip, _| gossip.request_target(name))??;
        let mut called = self.with_messenger_deferred(|messenger, now| call(messenger, now, &member))?;
        if called == Err(CallError::UnknownMember) {
            // The member has just joined, or this is the first message and the messenger has no view yet.
            self.messages.refresh_view();
            called = self.with_messenger_deferred(|messenger, now| call(messenger, now, &member))?;
        }
        Ok(called?)
    }

    /// Queues a broadcast to all peers, which the next [`Handle::flush_messages`] sends. The caller must
    /// deliver it to local subscribers.
    ///
    /// # Errors
    /// [`Error::Call`] for an invalid topic or payload, or after leaving; [`Error::Stopped`].
    pub fn publish(&self, topic: &str, payload: &[u8]) -> Result<Published, Error> {
        self.publish_traced(topic, (payload, &[]))
    }

    /// As [`Handle::publish`], for a payload with its trace context.
    ///
    /// # Errors
    /// As [`Handle::publish`].
    pub fn publish_traced(&self, topic: &str, message: (&[u8], &[u8])) -> Result<Published, Error> {
        let seal = &self.messages.seal;
        // A message that fills a chunk is sent immediately, and must reach members that have just joined.
        self.messages.renew_view();
        Ok(self.with_messenger(|messenger, now| messenger.publish_traced(now, topic, message, seal))??)
    }

    /// Sends the broadcasts queued since the last call, as one chunk.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn flush_messages(&self) -> Result<(), Error> {
        self.messages.renew_view();
        self.with_messenger(|messenger, now| messenger.flush(now, &self.messages.seal))
    }

    /// Starts waiting until all live members have the broadcast `number`. `Event::Confirmed` with the
    /// returned number follows within `timeout`.
    ///
    /// # Errors
    /// [`Error::Call`] if too many waits are pending; [`Error::Stopped`].
    pub fn published(&self, number: u64, timeout: Duration) -> Result<u64, Error> {
        self.messages.refresh_view();
        let wait = self.with_messenger(|messenger, now| messenger.wait_for_delivery(now, number, timeout))?;
        let max = hearsay_messages::WAITS_MAX;
        Ok(wait.ok_or(CallError::TooMany { what: "calls waiting for acknowledgements", max })?)
    }

    /// Queries every live member with these tags. `Event::AnswerReceived` and `Event::QueryEnded` with the
    /// returned number follow. `message` is the payload with its trace context, which may be empty.
    ///
    /// # Errors
    /// [`Error::Call`] for an invalid topic, payload or filter, for too many queries, or after leaving;
    /// [`Error::Stopped`].
    pub fn query(
        &self,
        topic: &str,
        message: (&[u8], &[u8]),
        filter: &Tags,
        timeout: Duration,
    ) -> Result<u32, Error> {
        let members = self.shared.with(|gossip, _| gossip.query_targets(filter))??;
        // With a current view, the messenger is notified of each of these members that exits later.
        self.messages.refresh_view();
        let seal = &self.messages.seal;
        Ok(self.with_messenger(|messenger, now| {
            messenger.query_traced(now, members, topic, message, filter, timeout, seal)
        })??)
    }

    /// Rejects incoming requests and queries from now on, because this member leaves within `timeout`.
    /// [`Handle::leave`] does so too, but may start later. Returns whether answers or messages of this member
    /// are still in flight.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn begin_leave(&self, timeout: Duration) -> Result<bool, Error> {
        // The engine's lock is held so that the engine cannot receive "finished" before "busy".
        self.update(|gossip, now| {
            let is_busy = self.with_messenger_deferred(|messenger, now| messenger.leave(now, timeout))?;
            self.messages
                .take_for_engine()
                .into_iter()
                .for_each(|wanted| gossip.handle_messenger(now, wanted));
            Ok(is_busy)
        })?
    }

    /// Handles bytes read from an adopted stream. Returns false if they are malformed, and the listener must
    /// then close the stream.
    pub fn received(&self, stream: u32, bytes: &[u8]) -> bool {
        self.messages.received(stream, bytes)
    }

    /// Reports that a stream that the listener adopted is closed.
    pub fn stream_closed(&self, stream: u32) {
        self.messages.stream_closed(stream);
    }
}
