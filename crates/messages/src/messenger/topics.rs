//! Subscribing and unsubscribing, and how senders are notified of it.

use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;
use hearsay_proto::output::CallError;

use super::Messenger;
use crate::host::MessengerAction;
use crate::incoming::IncomingStream;

impl Messenger {
    /// Subscribes to a topic: its broadcasts and messages are delivered from now on.
    ///
    /// # Errors
    /// [`CallError::Topic`], [`CallError::TooMany`].
    pub fn subscribe(&mut self, now: Mono, topic: &str) -> Result<(), CallError> {
        let Some(hash) = self.topics.add(topic)? else { return Ok(()) };
        self.urgent |= self.block.add(&[hash]);
        // Each sender replays the topic's chunks that it has filtered out in the meantime (`M10`).
        let replays = self.is_direct() && self.settings.interest;
        for (&from, incoming) in self.incoming.iter_mut().filter(|(_, incoming)| incoming.is_open()) {
            let replay_from = replays.then(|| self.remote.next(from).unwrap_or(0));
            if incoming.subscribe(now, hash, self.topics.turn, replay_from) {
                self.actions.push_back(MessengerAction::WriteReverse(from));
            }
        }
        Ok(())
    }

    pub fn unsubscribe(&mut self, topic: &str) {
        let Some(hash) = self.topics.remove(topic) else { return };
        self.block.outdated = true;
        for (&from, incoming) in self.incoming.iter_mut().filter(|(_, incoming)| incoming.is_open()) {
            if incoming.unsubscribe(hash, self.topics.turn) {
                self.actions.push_back(MessengerAction::WriteReverse(from));
            }
        }
    }

    /// Sends the subscriptions that were deferred for a batch.
    pub(super) fn send_remaining_topics(&mut self) {
        for (&from, incoming) in self.incoming.iter_mut().filter(|(_, incoming)| incoming.can_send_topics()) {
            incoming.send_remaining_topics(self.topics.next_turn());
            self.actions.push_back(MessengerAction::WriteReverse(from));
        }
    }

    /// Requests from peers the messages that `from` filtered out while subscriptions were unacknowledged
    /// (`M10`). Called when the sender's stream closes or stalls, and so will not replay them.
    pub(super) fn abandon_replays(&mut self, now: Mono, from: MemberId) {
        let held_end = self.incoming.get_mut(&from).and_then(IncomingStream::abandon_pending_subscriptions);
        if let Some(until) = held_end.filter(|until| self.remote.next(from) < Some(*until)) {
            self.remote.record_gap(now, from, from, until, Duration::ZERO);
        }
    }

    /// Calls [`Messenger::abandon_replays`] for each sender whose ack is overdue.
    pub(super) fn abandon_stalled_replays(&mut self, now: Mono) {
        let stuck =
            self.incoming.iter_mut().filter_map(|(id, incoming)| incoming.is_stalled(now).then_some(*id));
        stuck.collect::<Vec<_>>().into_iter().for_each(|id| self.abandon_replays(now, id));
    }
}
