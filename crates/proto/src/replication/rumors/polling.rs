//! Polls, with which a member requests the hot entries of random peers in every gossip round.
//!
//! In the style `pull` (`R7`), a member announces entries unasked only to members that do not poll. In an
//! exchange (`R8`), it sends the IDs of its hot entries with the poll, so that entries move in both directions.

use super::content::PayloadBuilder;
use super::flush::add_to_datagram;
use super::hot::Rumor;
use super::{DatagramPayload, RESPONSE_RESERVE_DATAGRAMS, Rumors};
use crate::shared::budget::{Budget, Class};
use crate::shared::config::Style;
use crate::shared::member::{MemberId, POLLS_RUMORS};
use crate::shared::member_table::MemberTable;
use crate::shared::wire::{Message, message_bytes};
use crate::time::Mono;

/// Whether `peer` polls in its gossip rounds and responds to polls.
fn polls(peer: MemberId, member_table: &MemberTable) -> bool {
    member_table.profile(peer).is_some_and(|profile| profile.revision & POLLS_RUMORS != 0)
}

impl Rumors {
    /// Stops polling and announces entries to all peers from now on, because no peer polls a member that has
    /// left.
    pub fn stop_polling(&mut self) {
        if self.gossip.polls() {
            self.gossip.style = Style::LazyPush;
        }
    }

    /// Whether `peer` gets entries or their IDs without polling for them.
    pub(super) fn announces_entries_to(&self, peer: MemberId, member_table: &MemberTable) -> bool {
        self.gossip.style != Style::Pull || !polls(peer, member_table)
    }

    /// Polls the targets of the round that is starting. In an exchange with hot entries, the poll waits for
    /// the datagram with their IDs.
    pub(super) fn poll_round_targets(&mut self, now: Mono, member_table: &MemberTable, budget: &mut Budget) {
        self.is_poll_due = self.gossip.exchanges() && !self.flush_queues[1].tick.is_empty();
        if !self.gossip.polls() || self.is_poll_due {
            return;
        }
        for peer in self.tick_peers[0].clone() {
            if polls(peer, member_table) {
                self.send_if_affordable(now, peer, vec![Message::RumorPoll], budget);
            }
        }
    }

    /// Responds to RUMOR_POLL with the hot entries that the sender's summary omits, as far as the bandwidth
    /// allows. In an exchange, the first datagram has the entries in full. All other datagrams have only IDs,
    /// which limits the copies that a peer with an incomplete summary gets.
    pub fn handle_poll(&mut self, now: Mono, from: MemberId, budget: &mut Budget) {
        // Listing the rumors takes time, so the bandwidth must bound how often a peer can cause it.
        let reserve = RESPONSE_RESERVE_DATAGRAMS * (self.max_payload + self.overhead);
        if !self.gossip.polls() || !budget.allows(now, Class::Entries, self.overhead, reserve) {
            return;
        }
        let mut numbers = self.hot.entries_to_offer(now, self.offer_delay());
        numbers.retain(|&number| !self.is_in_summary(number));
        numbers.reverse();
        let mut in_full = self.gossip.exchanges();
        while !numbers.is_empty() {
            let content = self.build_poll_response(&mut numbers, in_full);
            let (records, ids) = (content.records() as u64, content.ids() as u64);
            if content.is_empty() || !self.send_if_affordable(now, from, content.into_messages(), budget) {
                return self.record_backlog(now, records + ids);
            }
            self.metrics.records_sent += records;
            self.metrics.ids_sent += ids;
            in_full = false;
        }
    }

    /// Whether the datagram being handled has announced this rumor.
    fn is_in_summary(&self, number: u64) -> bool {
        self.hot.get(number).and_then(Rumor::id).is_some_and(|id| self.sender.summary.contains(&id))
    }

    /// Fills a datagram with rumors from the end of `numbers`, and removes those that fit.
    fn build_poll_response(&mut self, numbers: &mut Vec<u64>, in_full: bool) -> PayloadBuilder {
        let mut content = PayloadBuilder::new(self.max_payload);
        while let Some(&number) = numbers.last() {
            if let Some(rumor) = self.hot.get_mut(number) {
                if !add_to_datagram(&mut content, rumor, in_full && rumor.in_full) {
                    break;
                }
                rumor.contacts = rumor.contacts.saturating_add(1);
            }
            numbers.pop();
        }
        content
    }

    /// Queues a datagram unless it would use the bandwidth that is reserved for requested records.
    fn send_if_affordable(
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
