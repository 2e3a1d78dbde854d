//! How a member tells its user what happens.

use std::sync::Arc;

use hearsay_messages::ExchangeEvent;
use hearsay_proto::output::{Event, Payload};

/// Gets all events of a member, in the order in which they happened. It is called on the thread `hearsay` without the lock, and may
/// use the [`Handle`](crate::Handle). It must not block, because heartbeats wait for it.
pub trait Listener: Send + Sync + 'static {
    /// Something happened.
    fn event(&self, event: Event);

    /// The state machine or this listener panicked: the cluster stops, the process lives. At most once.
    fn failed(&self, reason: String) {
        let _ = reason;
    }

    /// The store on disk began to fail, for this reason, or works again. The member goes on in memory meanwhile. Called on the
    /// thread `hearsay-disk`.
    fn storage(&self, failure: Option<String>) {
        let _ = failure;
    }

    /// A problem has begun or ended: see [`Handle::health`](crate::Handle::health).
    fn problems_changed(&self) {}

    /// The sockets are closed. No other call follows.
    fn stopped(&self) {}

    /// A broadcast of another member for a topic that this one subscribes to, in the order of its sender. Also called on the thread that
    /// calls [`Handle::received`](crate::Handle::received). It must not use the handle.
    fn message(&self, from: &str, topic: &str, payload: &[u8]) {
        let (from, topic) = (Arc::from(from), Arc::from(topic));
        self.event(Event::BroadcastReceived { from, topic, payload: Payload::new(Arc::from(payload), 0) });
    }

    /// As [`Listener::message`], for a broadcast that came with a trace context.
    fn traced(&self, from: &str, topic: &str, payload: &[u8], context: &[u8]) {
        let _ = context;
        self.message(from, topic, payload);
    }

    /// News of a request of this member or to it. Called on the same threads as [`Listener::message`], and with the same rule.
    fn exchange_event(&self, event: ExchangeEvent<'_>) {
        let _ = event;
    }

    /// All messages that have arrived were passed on. More may follow later.
    fn messages_end(&self) {}

    /// Whether so many messages wait for the user that streams are not to be read for now.
    fn is_congested(&self) -> bool {
        false
    }

    /// After a call that returned `backlogged`: the other members have now taken most of what waited for them.
    fn drained(&self) {}

    /// Takes over the reading of a stream, whose bytes go to [`Handle::received`](crate::Handle::received), and with it the file
    /// descriptor, which the listener must close. If this returns false, the thread `hearsay` reads the stream. Only called on Unix.
    fn adopt(&self, stream: u32, descriptor: i32) -> bool {
        let _ = (stream, descriptor);
        false
    }

    /// Whether [`Listener::adopt`] would take a stream.
    fn adopts(&self) -> bool {
        false
    }
}
