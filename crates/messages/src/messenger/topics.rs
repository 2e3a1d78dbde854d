//! Subscribing and unsubscribing, and how senders are notified of it.

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;
use hearsay_proto::output::CallError;

use super::Messenger;
use crate::host::MessengerAction;

impl Messenger {
    /// Subscribes to a topic: its broadcasts and messages are delivered from now on.
    ///
    /// # Errors
    /// [`CallError::Topic`], [`CallError::TooMany`].
    pub fn subscribe(&mut self, topic: &str) -> Result<(), CallError> {
        if let Some(hash) = self.topics.add(topic)? {
            self.urgent |= self.block.add(&[hash]);
            self.send_topic(hash, true);
        }
        Ok(())
    }

    pub fn unsubscribe(&mut self, topic: &str) {
        if let Some(hash) = self.topics.remove(topic) {
            self.remote.forget_topic(hash);
            self.block.stale = true;
            self.send_topic(hash, false);
        }
    }

    /// Notifies all senders of a subscribe or unsubscribe. For a new topic, each sender replays its retained
    /// chunks from this member's position. Until the replay is complete, this member ignores the topic in
    /// other chunks, to avoid duplicates (`M10`).
    fn send_topic(&mut self, topic: u32, wanted: bool) {
        let (turn, replays) = (self.topics.turn, self.is_direct() && self.settings.interest);
        for (&from, incoming) in self.incoming.iter_mut().filter(|(_, incoming)| incoming.is_open()) {
            if incoming.send_topic(topic, wanted, turn, replays, self.remote.get_mut(from)) {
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

    /// Rewinds the log of `from` to where the unacknowledged subscriptions began, so that their messages are
    /// still delivered (`M10`). Called when the sender's stream closes or goes silent, and so will not replay
    /// them.
    pub(super) fn rewind_log(&mut self, now: Mono, from: MemberId) {
        let pending = self
            .incoming
            .get_mut(&from)
            .map(|incoming| incoming.abandon_pending_subscriptions())
            .unwrap_or_default();
        if !pending.is_empty() {
            self.remote.rewind_log(now, from, pending);
        }
    }

    /// Calls [`Messenger::rewind_log`] for each sender whose stream went silent while subscriptions were
    /// waiting for an ack.
    pub(super) fn rewind_stalled_logs(&mut self, now: Mono) {
        let stuck =
            self.incoming.iter_mut().filter_map(|(id, incoming)| incoming.is_stalled(now).then_some(*id));
        stuck.collect::<Vec<_>>().into_iter().for_each(|id| self.rewind_log(now, id));
    }
}
