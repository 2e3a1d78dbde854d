//! The mode `pull-only` (`R7`): a member polls random peers for their rumors in every gossip round, and announces
//! entries unasked only to members that do not poll.

use super::content::PayloadBuilder;
use super::flush::add_to_datagram;
use super::{DatagramPayload, RESPONSE_RESERVE_DATAGRAMS, Rumors};
use crate::shared::budget::{Budget, Class};
use crate::shared::config::Mode;
use crate::shared::member::{MemberId, POLLS_RUMORS};
use crate::shared::roster::Roster;
use crate::shared::wire::{Message, message_bytes};
use crate::time::Mono;

impl Rumors {
    /// Whether this member polls its peers for entries.
    pub fn is_polling(&self) -> bool {
        self.gossip.mode == Mode::PullOnly
    }

    /// Announces entries to all peers from now on, because no peer polls a member that has left.
    pub fn stop_polling(&mut self) {
        if self.is_polling() {
            self.gossip.mode = Mode::Pull;
        }
    }

    /// Whether this member and `peer` poll each other, so that neither announces entries unasked.
    pub fn exchanges_polls(&self, peer: MemberId, roster: &Roster) -> bool {
        self.is_polling() && roster.profile(peer).is_some_and(|profile| profile.revision & POLLS_RUMORS != 0)
    }

    /// Responds to RUMOR_POLL with the IDs of the hot entries, as far as the bandwidth allows.
    pub fn handle_poll(&mut self, now: Mono, from: MemberId, budget: &mut Budget) {
        // Listing the rumors takes time, so the bandwidth must bound how often a peer can cause it.
        let reserve = RESPONSE_RESERVE_DATAGRAMS * (self.max_payload + self.overhead);
        if !self.is_polling() || !budget.allows(now, Class::Entries, self.overhead, reserve) {
            return;
        }
        // In the papers, what a member learns in one round counts from the next. The rounds of two members are not
        // aligned, and the next one is half an interval away on average.
        let age_min = self.gossip.interval / 2;
        let mut numbers = self.hot.rumors_for_poll(now, age_min).into_iter().peekable();
        while numbers.peek().is_some() {
            let mut content = PayloadBuilder::new(self.max_payload);
            while let Some(&number) = numbers.peek() {
                if let Some(rumor) = self.hot.get_mut(number) {
                    if !add_to_datagram(&mut content, rumor, false) {
                        break;
                    }
                    rumor.contacts = rumor.contacts.saturating_add(1);
                }
                numbers.next();
            }
            let ids = content.ids() as u64;
            if ids == 0 || !self.send_if_affordable(now, from, content.into_messages(), budget) {
                return self.record_backlog(now, ids);
            }
            self.metrics.ids_sent += ids;
        }
    }

    /// Queues a datagram unless it would use the bandwidth that is reserved for requested records.
    pub(super) fn send_if_affordable(
        &mut self,
        now: Mono,
        to: MemberId,
        messages: Vec<Message>,
        budget: &mut Budget,
    ) -> bool {
        let bytes = messages.iter().map(message_bytes).sum::<usize>() + self.overhead;
        let reserve = RESPONSE_RESERVE_DATAGRAMS * (self.max_payload + self.overhead);
        let is_paid = budget.try_spend_keeping(now, Class::Entries, bytes, reserve);
        if is_paid {
            self.replies.push_back(DatagramPayload { to: vec![to], messages, class: Class::Entries });
        }
        is_paid
    }
}
