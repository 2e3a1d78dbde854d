//! Relayed broadcasts, for clusters in which a sender cannot write to every member itself. A chunk goes only
//! to subscribers of its topics and to their relays. The other members later get one SKIPPED frame, which
//! lists the topics of many filtered-out chunks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use super::Messenger;
use crate::chunk::{Chunk, Malformed};
use crate::host::{Delivery, MessengerAction};
use crate::link::Link;
use crate::ring::Span;
use crate::skipped::SkippedRange;

/// Reports of filtered-out messages are batched for this long per member of the cluster, within the range
/// below. A member then receives at most 1,000 reports a second when all others are sending.
const SKIPPED_DELAY_PER_MEMBER: Duration = Duration::from_millis(1);
const SKIPPED_DELAY_RANGE: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

impl Messenger {
    /// How long reports of filtered-out messages are batched before they are sent.
    pub(super) fn skipped_delay(&self) -> Duration {
        let [min, max] = SKIPPED_DELAY_RANGE;
        (SKIPPED_DELAY_PER_MEMBER * u32::try_from(self.ring.len()).unwrap_or(u32::MAX)).clamp(min, max)
    }

    /// Sends a chunk to the member `to`, which must relay it to the range of IDs in `span`, if given. Returns
    /// false if `to` is gone, or if the chunk was filtered out because none of these members subscribes to
    /// it.
    pub(super) fn forward(
        &mut self,
        now: Mono,
        to: MemberId,
        span: Option<Span>,
        chunk: &Arc<Chunk>,
    ) -> bool {
        if !self.ring.has(to) {
            return false;
        }
        // A relay knows the subscriptions of its nearest neighbours only. If it relays to a wider range, it
        // must get every chunk. A chunk that this member cannot decrypt has no known topics to filter by.
        let must = !self.settings.interest
            || chunk.topics.is_empty()
            || (chunk.name.sender == self.me && self.is_backup(to))
            || span.is_some_and(|span| self.ring.exceeds_fanout(span));
        let link = self.links.entry(to).or_insert_with(|| Link::new(now));
        let is_sent = link.forward(self.me, chunk, span, must, self.settings.queue_bytes_max);
        if is_sent {
            self.wake(to);
        } else {
            self.metrics.chunks_skipped += 1;
        }
        is_sent
    }

    /// Tells the peers which messages were filtered out for them, once the batching delay has passed. Peers
    /// with a long send queue are told later.
    pub(super) fn tick_skipped(&mut self, now: Mono) {
        let has_unreported_skips = self.links.values().any(Link::has_unreported_skips);
        let at =
            if has_unreported_skips { self.skipped_at.min(now + self.skipped_delay()) } else { Mono::FAR };
        self.skipped_at = if at <= now { Mono::FAR } else { at };
        if at <= now {
            let free = self.links.iter_mut().filter(|(_, link)| link.has_spare_capacity());
            let flushed = free.filter_map(|(id, link)| link.send_skipped().then_some(*id));
            flushed.collect::<Vec<_>>().into_iter().for_each(|id| self.wake(id));
        }
    }

    /// Tells the peers immediately which messages were filtered out for them. A peer cannot acknowledge such
    /// a message before that, which would delay a caller that waits for delivery.
    pub(super) fn flush_skipped(&mut self) {
        if self.is_direct() {
            return;
        }
        let end = self.local.end();
        for &(to, span) in self.ring.own_recipients().iter() {
            let Some(link) = self.links.get_mut(&to) else { continue };
            if link.has_spare_capacity() {
                // Send even an empty report, because it makes a relay flush its own pending reports.
                link.skip(
                    self.me,
                    SkippedRange { base: end, until: end, topics: Some(BTreeSet::new()), span },
                );
                link.send_skipped();
                self.wake(to);
            }
        }
    }

    /// Handles a report that messages of `sender` were filtered out for this member and for the members that
    /// it relays to. Relays the report, and requests the messages if this member subscribes to one of their
    /// topics.
    ///
    /// # Errors
    /// [`Malformed`]: close the stream.
    pub(super) fn handle_skipped(
        &mut self,
        from: MemberId,
        sender: MemberId,
        skipped: SkippedRange,
        to: &mut Delivery<'_>,
    ) -> Result<(), Malformed> {
        if sender == self.me {
            return Ok(());
        }
        if let Some(span) = skipped.span {
            self.mark_relay(from);
            for (to, span) in self.ring.plan_recipients(span) {
                if let Some(link) = self.links.get_mut(&to) {
                    link.skip(sender, SkippedRange { span, ..skipped.clone() });
                    if link.has_spare_capacity() {
                        link.send_skipped();
                        self.wake(to);
                    }
                }
            }
        }
        let SkippedRange { base, until, topics, .. } = skipped;
        let wants = topics.is_none_or(|topics| topics.iter().any(|topic| self.topics.has_hash(*topic)));
        let next = self.remote.get_or_create(to.now, sender).record_received(to.now, base);
        if next.is_some_and(|next| until <= next) {
            return Ok(());
        }
        if next.is_none_or(|next| next < base) || (wants && self.settings.repairs_skipped) {
            self.remote.record_gap(to.now, sender, from, until, Duration::ZERO);
            return Ok(());
        }
        if self.remote.gaps.contains(&sender) {
            // Announce the new position: peers may have missed this report too, and the sender may have
            // exited before it could notify them.
            self.announcer.schedule(sender);
        }
        self.advance_to(sender, until, to)?;
        self.report_position(sender);
        Ok(())
    }

    /// Records that the sender of this stream uses this member as a relay.
    pub(super) fn mark_relay(&mut self, from: MemberId) {
        self.urgent |= self.incoming.get_mut(&from).is_some_and(|incoming| incoming.mark_relay());
    }

    /// While senders use this member as a relay, keeps them updated on the topics that it and its ring
    /// neighbours subscribe to.
    pub(super) fn tick_relay_topics(&mut self, now: Mono) {
        let relays = !self.is_direct() && self.incoming.values().any(|incoming| incoming.relays);
        if !relays && self.block.stop() {
            self.links.values_mut().for_each(|link| link.tracks_topics = false);
        }
        if relays {
            self.collect_neighbour_topics(now);
            self.send_relay_topics(now);
        }
    }

    /// Keeps streams to the ring neighbours open to receive their subscriptions, and rebuilds the combined
    /// topic filter when it is due.
    fn collect_neighbour_topics(&mut self, now: Mono) {
        let near = self.ring.neighbours();
        self.links.iter_mut().for_each(|(id, link)| link.tracks_topics = near.contains(id));
        for id in &near {
            self.links.entry(*id).or_insert_with(|| Link::new(now)).tracks_topics = true;
        }
        let links = || near.iter().filter_map(|id| self.links.get(id));
        if self.block.is_outdated(now, links().all(|link| link.was_open)) {
            let count =
                self.topics.hashes().len() + links().map(|link| link.peer_topics.len()).sum::<usize>();
            let topics = self.topics.hashes().chain(links().flat_map(|link| link.peer_topics.topics()));
            self.block.rebuild(count, topics);
        }
    }

    fn send_relay_topics(&mut self, now: Mono) {
        if !self.block.built {
            return;
        }
        let changed = self.block.take_updates(now);
        for (&from, incoming) in self.incoming.iter_mut().filter(|(_, incoming)| incoming.relays) {
            if incoming.send_relay_topics(|| self.block.full_update(), &changed) {
                self.actions.push_back(MessengerAction::WriteReverse(from));
            }
        }
    }
}
