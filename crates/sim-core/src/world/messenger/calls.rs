//! The calls by which a scenario publishes and subscribes on a host.

use std::time::Duration;

use hearsay_messages::Messenger;

use crate::world::World;
use crate::world::checksum::Checksum;

impl World {
    /// Broadcasts a message to all other members. Returns its number in the log of its sender; none if the
    /// sender is down or has left.
    pub fn publish(&mut self, host: usize, topic: &str, payload: &[u8]) -> Option<u64> {
        self.publish_traced(host, topic, (payload, &[]))
    }

    /// As [`World::publish`], for a payload with its trace context.
    pub fn publish_traced(&mut self, host: usize, topic: &str, message: (&[u8], &[u8])) -> Option<u64> {
        self.renew_view(host);
        let publish = |messenger: &mut Messenger, now| {
            let published = messenger.publish_traced(now, topic, message, &Checksum);
            messenger.flush(now, &Checksum);
            published
        };
        self.print_logs(host, || format!("publishes under '{topic}'"));
        let published = self.lock_messenger(host, publish)?.ok()?;
        if published.backlogged {
            self.backlogged.insert(host);
        }
        Some(published.number)
    }

    /// Lets a host subscribe to a topic.
    pub fn subscribe(&mut self, host: usize, topic: &str) {
        self.lock_messenger(host, |messenger, now| messenger.subscribe(now, topic).is_ok());
    }

    /// Reverses [`World::subscribe`].
    pub fn unsubscribe(&mut self, host: usize, topic: &str) {
        self.lock_messenger(host, |messenger, _| messenger.unsubscribe(topic));
    }

    /// Waits until all members that live now have a broadcast of this host. The event `Confirmed` with the
    /// returned number follows.
    pub fn wait_for_delivery(&mut self, host: usize, number: u64, timeout: Duration) -> Option<u64> {
        self.read_view(host);
        self.lock_messenger(host, |messenger, now| messenger.wait_for_delivery(now, number, timeout))?
    }
}
