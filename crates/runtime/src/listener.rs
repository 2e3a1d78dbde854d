//! The callbacks through which a member reports events.

use std::sync::Arc;

use hearsay_messages::ExchangeEvent;
use hearsay_proto::output::{Event, Payload};

/// Receives a member's events in order. Methods run on the `hearsay` thread without the engine's lock, and
/// may use the [`Handle`](crate::Handle). They must not block, because that delays heartbeats.
pub trait Listener: Send + Sync + 'static {
    /// Called for each protocol event.
    fn event(&self, event: Event);

    /// Called at most once, if the engine or this listener panicked. The member stops, but the process keeps
    /// running.
    fn failed(&self, reason: String) {
        let _ = reason;
    }

    /// Called with the reason when the store on disk starts failing, and with `None` when it recovers. The
    /// member keeps running in memory meanwhile. Runs on the `hearsay-disk` thread.
    fn storage(&self, failure: Option<String>) {
        let _ = failure;
    }

    /// Called when a health problem appears or is resolved. See [`Handle::health`](crate::Handle::health).
    fn problems_changed(&self) {}

    /// Called last, after the sockets are closed.
    fn stopped(&self) {}

    /// Delivers a peer's broadcast on a subscribed topic, in the order in which that peer sent it. May also
    /// run on the thread that calls [`Handle::received`](crate::Handle::received). Must not use the handle.
    fn message(&self, from: &str, topic: &str, payload: &[u8]) {
        let (from, topic) = (Arc::from(from), Arc::from(topic));
        self.event(Event::BroadcastReceived { from, topic, payload: Payload::new(Arc::from(payload), 0) });
    }

    /// Like [`Listener::message`], for a broadcast with a trace context.
    fn traced(&self, from: &str, topic: &str, payload: &[u8], context: &[u8]) {
        let _ = context;
        self.message(from, topic, payload);
    }

    /// Delivers an incoming request, or the outcome of an outgoing one. The rules of [`Listener::message`]
    /// apply.
    fn exchange_event(&self, event: ExchangeEvent<'_>) {
        let _ = event;
    }

    /// Called after each batch of messages.
    fn messages_end(&self) {}

    /// Whether the listener's buffer is full. Streams are not read while this returns true.
    fn is_congested(&self) -> bool {
        false
    }

    /// Signals the end of backpressure: after a send returned `backlogged`, the queue of outgoing messages
    /// has mostly drained.
    fn drained(&self) {}

    /// Offers the listener ownership of a stream's file descriptor. If it returns true, the listener must
    /// pass the stream's bytes to [`Handle::received`](crate::Handle::received) and close the descriptor.
    /// Otherwise the `hearsay` thread reads the stream. Called only on Unix.
    fn adopt(&self, stream: u32, descriptor: i32) -> bool {
        let _ = (stream, descriptor);
        false
    }

    /// Whether the listener reads streams itself, so that [`Listener::adopt`] would return true.
    fn adopts(&self) -> bool {
        false
    }
}

#[cfg(test)]
pub(crate) struct NoopListener;

#[cfg(test)]
impl Listener for NoopListener {
    fn event(&self, _: Event) {}
}
