//! The [`Handle`] methods for broadcasts, direct messages, requests and queries.

use std::time::Duration;

use hearsay_messages::{Messenger, Published};
use hearsay_proto::member::{Member, Tags};
use hearsay_proto::output::CallError;
use hearsay_proto::time::Mono;

use super::Handle;
use crate::error::Error;
use crate::messages::Transmit;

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
        // Look the member up in the engine. The messenger's copy of the member list lags behind, and may
        // still include a member that is gone.
        let member = self.shared.with(|gossip, _| gossip.request_target(name))??;
        let mut called = self.with_messenger_deferred(|messenger, now| call(messenger, now, &member))?;
        if called == Err(CallError::UnknownMember) {
            // The messenger does not know the member yet, because it has just joined or this is the first
            // message. Update the messenger's member list and retry.
            self.messages.refresh_view();
            called = self.with_messenger_deferred(|messenger, now| call(messenger, now, &member))?;
        }
        self.checked(called)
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
        // Update the member list first. A message that fills the current batch is sent immediately, and must
        // also reach members that have just joined.
        self.messages.refresh_view_if_outdated();
        Ok(self.with_messenger(|messenger, now| messenger.publish_traced(now, topic, message, seal))??)
    }

    /// Sends the broadcasts that were queued since the last call, as one batch (a chunk).
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn flush_messages(&self) -> Result<(), Error> {
        self.messages.flush(Transmit::Now)
    }

    /// Like [`Handle::flush_messages`], but lets the kernel wait for further messages. It transmits them at the next
    /// call of that method, after a few milliseconds, or when the process exits, whichever comes first.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn flush_corked(&self) -> Result<(), Error> {
        self.messages.flush(Transmit::Later)
    }

    /// Starts waiting until all live members have received the broadcast with sequence number `number`.
    /// Returns an ID for the wait. An `Event::Confirmed` with that ID follows within `timeout`.
    ///
    /// # Errors
    /// [`Error::Call`] if too many waits are pending; [`Error::Stopped`].
    pub fn published(&self, number: u64, timeout: Duration) -> Result<u64, Error> {
        self.messages.refresh_view();
        let (wait, max) = self.with_messenger(|messenger, now| {
            (messenger.wait_for_delivery(now, number, timeout), messenger.delivery_waits_max())
        })?;
        self.checked(wait.ok_or(CallError::TooMany { what: "calls waiting for acknowledgements", max }))
    }

    /// Sends a query to every live member whose tags match `filter`, and returns the query's ID.
    /// `Event::AnswerReceived` and `Event::QueryEnded` follow with that ID. `message` is the payload and its
    /// trace context, which may be empty.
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
        // Update the messenger's member list, so that the messenger notices if one of the queried members
        // exits later.
        self.messages.refresh_view();
        let seal = &self.messages.seal;
        self.checked(self.with_messenger(|messenger, now| {
            messenger.query_traced(now, members, topic, message, filter, timeout, seal)
        })?)
    }

    /// Prepares to leave within `timeout`, by rejecting incoming requests and queries from now on.
    /// [`Handle::leave`] does so too, but may be called later. Returns whether this member still has answers
    /// or messages in flight.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn begin_leave(&self, timeout: Duration) -> Result<bool, Error> {
        // The messenger tells the engine that it is busy, and later that it has finished. Hold the engine's
        // lock, so that the driver cannot deliver the second notice first.
        self.update(|gossip, now| {
            let is_busy = self.with_messenger_deferred(|messenger, now| messenger.leave(now, timeout))?;
            self.messages
                .take_for_engine()
                .into_iter()
                .for_each(|wanted| gossip.handle_messenger(now, wanted));
            Ok(is_busy)
        })?
    }

    /// Calls `Messenger::is_abandoned` without the follow-up work of a change, because it runs for every request.
    pub fn is_abandoned(&self, ticket: u64) -> bool {
        self.messages.is_abandoned(ticket)
    }

    /// Handles bytes from a stream that the listener took over with
    /// [`Listener::adopt`](crate::Listener::adopt). Returns false if the bytes are malformed, and the
    /// listener must then close the stream.
    pub fn received(&self, stream: u32, bytes: &[u8]) -> bool {
        self.messages.received(stream, bytes)
    }

    /// Reports that a stream that the listener took over with [`Listener::adopt`](crate::Listener::adopt) has
    /// closed.
    pub fn stream_closed(&self, stream: u32) {
        self.messages.stream_closed(stream);
    }
}
