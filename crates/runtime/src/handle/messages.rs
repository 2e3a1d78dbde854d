//! Calls of the [`Handle`] for messages: broadcasts, messages to one member, requests and queries.

use std::time::Duration;

use hearsay_messages::{Messenger, Published};
use hearsay_proto::member::{Member, Tags};
use hearsay_proto::output::CallError;
use hearsay_proto::time::Mono;

use super::Handle;
use crate::error::Error;

impl Handle {
    /// Any call of the logs, by which all messages go. What has no method of its own goes here.
    ///
    /// # Errors
    /// [`Error::Stopped`]; [`Error::Failed`] if it panicked, now or before.
    pub fn with_messenger<R>(&self, call: impl FnOnce(&mut Messenger, Mono) -> R) -> Result<R, Error> {
        self.messages.with_messenger(call)
    }

    /// Like [`Handle::with_messenger`], but what the call queues leaves with the next [`Handle::flush_messages`].
    ///
    /// # Errors
    /// As [`Handle::with_messenger`].
    pub fn with_messenger_deferred<R>(
        &self,
        call: impl FnOnce(&mut Messenger, Mono) -> R,
    ) -> Result<R, Error> {
        self.messages.with_messenger_deferred(call)
    }

    /// Finds the member of this name, and calls the logs with it, as [`Handle::with_messenger_deferred`] does.
    ///
    /// # Errors
    /// [`Error::Call`]: unknown member, and what the call refuses; [`Error::Stopped`].
    pub fn call_member<R: PartialEq>(
        &self,
        name: &str,
        call: impl Fn(&mut Messenger, Mono, &Member) -> Result<R, CallError>,
    ) -> Result<R, Error> {
        // The logs learn a moment later that a member is gone, and would still take the message.
        let member = self.shared.with(|gossip, _| gossip.request_target(name))??;
        let mut called = self.with_messenger_deferred(|messenger, now| call(messenger, now, &member))?;
        if called == Err(CallError::UnknownMember) {
            // The member has joined just now, or this is the first message, before which the logs know no members.
            self.messages.refresh_view();
            called = self.with_messenger_deferred(|messenger, now| call(messenger, now, &member))?;
        }
        Ok(called?)
    }

    /// Broadcasts to all other members. The message leaves with the next [`Handle::flush_messages`]. The caller must pass it to the
    /// subscribers of this member.
    ///
    /// # Errors
    /// [`Error::Call`]: topic, payload, left; [`Error::Stopped`].
    pub fn publish(&self, topic: &str, payload: &[u8]) -> Result<Published, Error> {
        self.publish_traced(topic, (payload, &[]))
    }

    /// As [`Handle::publish`], for a payload with its trace context.
    ///
    /// # Errors
    /// As [`Handle::publish`].
    pub fn publish_traced(&self, topic: &str, message: (&[u8], &[u8])) -> Result<Published, Error> {
        let seal = &self.messages.seal;
        // A message that fills a chunk leaves with this call, and must reach members that came a moment ago.
        self.messages.renew_view();
        Ok(self.with_messenger(|messenger, now| messenger.publish_traced(now, topic, message, seal))??)
    }

    /// Sends what was published since the last call, as one chunk.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn flush_messages(&self) -> Result<(), Error> {
        self.messages.renew_view();
        self.with_messenger(|messenger, now| messenger.flush(now, &self.messages.seal))
    }

    /// Waits until all members that live now hold the message that this member has published under this number. `Event::Confirmed` with the
    /// returned number follows, at the latest after `timeout`.
    ///
    /// # Errors
    /// [`Error::Call`]: too many waits; [`Error::Stopped`].
    pub fn published(&self, number: u64, timeout: Duration) -> Result<u64, Error> {
        self.messages.refresh_view();
        let wait = self.with_messenger(|messenger, now| messenger.wait_for_delivery(now, number, timeout))?;
        let max = hearsay_messages::WAITS_MAX;
        Ok(wait.ok_or(CallError::TooMany { what: "waits for confirmation", max })?)
    }

    /// Asks every living member with these tags; `Event::AnswerReceived` and `Event::QueryEnded` with the returned number
    /// follow. `message` is the payload with its trace context, which may be empty.
    ///
    /// # Errors
    /// [`Error::Call`]: topic, payload, tags, too many, left; [`Error::Stopped`].
    pub fn query(
        &self,
        topic: &str,
        message: (&[u8], &[u8]),
        filter: &Tags,
        timeout: Duration,
    ) -> Result<u32, Error> {
        let members = self.shared.with(|gossip, _| gossip.query_targets(filter))??;
        // The logs then hear of each of these members that is gone later.
        self.messages.refresh_view();
        let seal = &self.messages.seal;
        Ok(self.with_messenger(|messenger, now| {
            messenger.query_traced(now, members, topic, message, filter, timeout, seal)
        })??)
    }

    /// Refuses requests and queries of others from now on, because this member leaves within `timeout`. [`Handle::leave`] does so too, but may
    /// begin later. Returns whether answers to others or messages of this member are under way.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub fn begin_leave(&self, timeout: Duration) -> Result<bool, Error> {
        // Under the lock of the state machine, so that it does not hear that all is finished before it hears that something is under way.
        self.update(|gossip, now| {
            let is_busy = self.with_messenger_deferred(|messenger, now| messenger.leave(now, timeout))?;
            self.messages
                .take_for_engine()
                .into_iter()
                .for_each(|wanted| gossip.handle_messages(now, wanted));
            Ok(is_busy)
        })?
    }

    /// Takes bytes read from a stream that the listener adopted. False if they are malformed: the listener must then close the stream.
    pub fn received(&self, stream: u32, bytes: &[u8]) -> bool {
        self.messages.received(stream, bytes)
    }

    /// Tells that a stream that the listener adopted is closed.
    pub fn stream_closed(&self, stream: u32) {
        self.messages.stream_closed(stream);
    }
}
