//! The periodic gossip round, or *tick* (`R3`). It sends recent liveness statements and the IDs of recent records
//! to a few random peers. Each rumor is repeated for a limited number of rounds.

use std::time::Duration;

use super::content::{PayloadBuilder, PendingPayload};
use super::demers::{Outcome, Rule};
use super::flush::add_to_datagram;
use super::hot::Item;
use super::{Rumors, next_tick};
use crate::rng::Rng;
use crate::shared::budget::{Budget, Class};
use crate::shared::config::{Interest, Style};
use crate::shared::member_table::MemberTable;
use crate::time::Mono;

/// A gossip round skips rumors younger than this, because their first send is still in flight.
const TICK_RUMOR_AGE_MIN: Duration = Duration::from_millis(50);
/// Maximum gossip rounds for a rumor under the rules of Demers et al. These rules end a rumor based on peers'
/// feedback, which may be lost.
const ROUNDS_MAX: u8 = 64;

impl Rumors {
    /// Picks the peers and the rumors for a new gossip round. Rumors that the previous round had no bandwidth
    /// for go first.
    pub(super) fn start_tick(
        &mut self,
        now: Mono,
        member_table: &MemberTable,
        budget: &mut Budget,
        rng: &mut Rng,
    ) {
        self.tick_number = self.tick_number.wrapping_add(1);
        if self.hot.len() == 0 && !self.gossip.polls() {
            self.tick_due = Mono::FAR;
            return;
        }
        self.tick_due = next_tick(now, self.tick_phase.unwrap_or_default(), self.gossip.interval);
        let peers = member_table.pick_gossip_targets(rng, self.gossip.fanout);
        let entry_peers =
            peers.iter().copied().filter(|id| self.announces_entries_to(*id, member_table)).collect();
        self.tick_peers = [peers, entry_peers];
        for tree in 0..self.flush_queues.len() {
            let mut numbers = self.rumors_for_round(tree, now);
            if let Interest::Demers { feedback, loss, k } = self.gossip.interest {
                let rule = Rule { feedback, loss, k };
                numbers.retain(|&number| !self.goes_cold(number, rule, rng));
            }
            numbers.reverse();
            self.flush_queues[tree].tick = numbers;
        }
        self.poll_round_targets(now, member_table, budget);
    }

    /// Whether the rumors of this queue travel in pure rounds (`R9`). Statements and member records never do.
    fn has_pure_rounds(&self, tree: usize) -> bool {
        tree == 1 && !self.gossip.flush
    }

    /// The sequence numbers of the rumors that a round starting now sends, in order.
    fn rumors_for_round(&self, tree: usize, now: Mono) -> Vec<u64> {
        if self.has_pure_rounds(tree) {
            return self.hot.entries_to_offer(now, self.offer_delay());
        }
        let before = Mono(now.0.saturating_sub(TICK_RUMOR_AGE_MIN.as_nanos() as u64));
        self.hot.rumors_for_tick(tree, before)
    }

    /// How long another member's write waits before this member offers it to peers.
    pub(super) fn offer_delay(&self) -> Duration {
        // In the papers, what a member learns in one round counts from the next. The rounds of two members are
        // not aligned, and the next one is half an interval away on average.
        if self.waits_for_rounds() { self.gossip.interval / 2 } else { Duration::ZERO }
    }

    /// Decides from the peers' feedback since the last gossip round whether to stop gossiping a rumor. If so,
    /// removes the rumor and returns `true`.
    fn goes_cold(&mut self, number: u64, rule: Rule, rng: &mut Rng) -> bool {
        let (pushed, exchanges) = (self.gossip.style == Style::Push, self.gossip.exchanges());
        let Some(rumor) = self.hot.get_mut(number).filter(|rumor| !matches!(rumor.item, Item::Statement(_)))
        else {
            return false;
        };
        // An exchange ignores feedback until the rumor has had a round. With k = 1, the feedback on the flush
        // would otherwise end the rumor before any peer could poll for it.
        let ignores_seen = exchanges && rumor.rounds == 0;
        let outcome = if !rule.feedback {
            if rumor.contacts > 0 { Outcome::Useless } else { Outcome::Nothing }
        } else if rumor.wants > 0 || (pushed && rumor.seen < rumor.contacts) {
            // A peer lacked the record: either it requested the record, or it was sent the record and did not
            // report it as already known.
            Outcome::Useful
        } else if rumor.seen > 0 && !ignores_seen {
            Outcome::Useless
        } else {
            Outcome::Nothing
        };
        (rumor.contacts, rumor.wants, rumor.seen) = (0, 0, 0);
        let cold = rule.goes_cold(&mut rumor.demers_count, outcome, rng) || rumor.rounds >= ROUNDS_MAX;
        if cold {
            self.hot.remove(number);
        }
        cold
    }

    /// Builds the next datagram of the current gossip round.
    pub(super) fn build_tick(&mut self, tree: usize, now: Mono, budget: &mut Budget) -> PendingPayload {
        let mut content = PayloadBuilder::new(self.max_payload);
        self.fill_tick(&mut content, tree);
        let may_piggyback_entries = tree == 0
            && self.gossip.style != Style::Pull
            && self.flush_queues[1].pending.is_none()
            && budget.available(now, Class::Entries)
                >= (self.max_payload + self.overhead) * self.tick_peers[tree].len();
        if may_piggyback_entries {
            self.fill_tick(&mut content, 1);
        }
        PendingPayload { to: self.tick_peers[tree].clone(), content, class: self.flush_queues[tree].class }
    }

    fn fill_tick(&mut self, content: &mut PayloadBuilder, tree: usize) {
        let in_full = self.gossip.style == Style::Push;
        let demers = matches!(self.gossip.interest, Interest::Demers { .. });
        let mut rounds = self.spread.rounds;
        if tree == 1 && self.waits_for_rounds() {
            // Further rounds make up for the contacts of the flush.
            rounds += self.gossip.flush_peers.div_ceil(self.gossip.fanout) as u8;
        }
        if tree == 1 && self.is_poll_due && content.add_poll() {
            self.is_poll_due = false;
        }
        let has_pure_rounds = self.has_pure_rounds(tree);
        while let Some(&number) = self.flush_queues[tree].tick.last() {
            let contacts = self.tick_peers[tree].len() as u8;
            if let Some(rumor) = self.hot.get_mut(number).filter(|rumor| rumor.flushed || has_pure_rounds) {
                if !add_to_datagram(content, rumor, in_full) {
                    return;
                }
                rumor.rounds += 1;
                rumor.contacts = rumor.contacts.saturating_add(contacts);
                let adaptive = !demers || matches!(rumor.item, Item::Statement(_));
                if adaptive && rumor.rounds >= rounds {
                    self.hot.remove(number);
                }
            }
            self.flush_queues[tree].tick.pop();
        }
    }
}
