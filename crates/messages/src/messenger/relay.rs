//! Relayed broadcasts, in clusters too large for direct mode. A chunk goes only to the members and blocks
//! that want it. The others later get one SKIPPED frame for many chunks, which lists the topics.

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
use crate::skipped::Skipped;

/// SKIPPED is delayed by this much per member of the cluster, within the range below. A member then receives
/// at most 1,000 such frames a second when all others are sending.
const SKIPPED_DELAY_PER_MEMBER: Duration = Duration::from_millis(1);
const SKIPPED_DELAY_RANGE: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];

impl Messenger {
    /// The delay before skips are reported.
    pub(super) fn skipped_delay(&self) -> Duration {
        let [min, max] = SKIPPED_DELAY_RANGE;
        (SKIPPED_DELAY_PER_MEMBER * u32::try_from(self.ring.len()).unwrap_or(u32::MAX)).clamp(min, max)
    }

    /// Sends a chunk to a member that wants it, or that relays to members of `span` that do. False if it was
    /// skipped.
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
        // A relay knows only its own block's topics, so a longer span gets every chunk.
        let must = !self.settings.interest
            || (chunk.name.sender == self.me && self.is_backup(to))
            || span.is_some_and(|span| self.ring.exceeds_block(span));
        let link = self.links.entry(to).or_insert_with(|| Link::new(now));
        let is_sent = link.forward(self.me, chunk, span, must, self.settings.queue_bytes_max);
        if is_sent {
            self.wake(to);
        } else {
            self.metrics.chunks_skipped += 1;
        }
        is_sent
    }

    /// Reports skips, if that is due. Members with a backlog get theirs later.
    pub(super) fn tick_skipped(&mut self, now: Mono) {
        let has_skips = self.links.values().any(Link::has_skips);
        let at = if has_skips { self.skipped_at.min(now + self.skipped_delay()) } else { Mono::FAR };
        self.skipped_at = if at <= now { Mono::FAR } else { at };
        if at <= now {
            let free = self.links.iter_mut().filter(|(_, link)| link.has_spare_capacity());
            let flushed = free.filter_map(|(id, link)| link.send_skipped().then_some(*id));
            flushed.collect::<Vec<_>>().into_iter().for_each(|id| self.wake(id));
        }
    }

    /// Reports skips immediately. A delivery wait completes only once every member knows that the skipped
    /// messages were not for it.
    pub(super) fn flush_skipped(&mut self) {
        if self.is_direct() {
            return;
        }
        let end = self.local.end();
        for &(to, span) in self.ring.plan().iter() {
            let Some(link) = self.links.get_mut(&to) else { continue };
            if link.has_spare_capacity() {
                // A relay gets this even if nothing was skipped for it, so that it flushes its own skips too.
                link.skip(self.me, Skipped { base: end, until: end, topics: Some(BTreeSet::new()), span });
                link.send_skipped();
                self.wake(to);
            }
        }
    }

    /// Handles SKIPPED: messages of `sender` were filtered out for this member and its span. Forwards the
    /// notice, and requests the messages if this member subscribes to one of their topics.
    ///
    /// # Errors
    /// [`Malformed`]: close the stream.
    pub(super) fn handle_skipped(
        &mut self,
        from: MemberId,
        sender: MemberId,
        skipped: Skipped,
        to: &mut Delivery<'_>,
    ) -> Result<(), Malformed> {
        if sender == self.me {
            return Ok(());
        }
        if let Some(span) = skipped.span {
            self.mark_relay(from);
            for (to, span) in self.ring.divide(span) {
                if let Some(link) = self.links.get_mut(&to) {
                    link.skip(sender, Skipped { span, ..skipped.clone() });
                    if link.has_spare_capacity() {
                        link.send_skipped();
                        self.wake(to);
                    }
                }
            }
        }
        let Skipped { base, until, topics, .. } = skipped;
        let wants = topics.is_none_or(|topics| topics.iter().any(|topic| self.topics.has_hash(*topic)));
        let next = self.remote.log(to.now, sender).record_received(to.now, base);
        if next.is_some_and(|next| until <= next) {
            return Ok(());
        }
        if next.is_none_or(|next| next < base) || (wants && self.settings.repairs_skipped) {
            self.remote.record_gap(to.now, sender, from, until, Duration::ZERO);
            return Ok(());
        }
        if self.remote.gaps.contains(&sender) {
            // Other members may lack it too, and the sender may have exited before it could notify them.
            self.announcer.schedule(sender);
        }
        self.advance_to(sender, until, to)?;
        self.send_held(sender);
        Ok(())
    }

    /// Records that the sender of this stream uses this member as a relay.
    pub(super) fn mark_relay(&mut self, from: MemberId) {
        self.urgent |= self.incoming.get_mut(&from).is_some_and(|incoming| incoming.mark_relay());
    }

    /// Sends the topics of this member's block to the senders that need them.
    pub(super) fn tick_block(&mut self, now: Mono) {
        let relays = !self.is_direct() && self.incoming.values().any(|incoming| incoming.relays);
        if !relays && self.block.stop() {
            self.links.values_mut().for_each(|link| link.watched = false);
        }
        if relays {
            self.watch_block(now);
            self.send_block_interest(now);
        }
    }

    /// Keeps streams to the neighbours open to receive their topics, and rebuilds the block's set from them.
    fn watch_block(&mut self, now: Mono) {
        let near = self.ring.neighbours();
        self.links.iter_mut().for_each(|(id, link)| link.watched = near.contains(id));
        for id in &near {
            self.links.entry(*id).or_insert_with(|| Link::new(now)).watched = true;
        }
        let links = || near.iter().filter_map(|id| self.links.get(id));
        if self.block.is_stale(now, links().all(|link| link.was_open)) {
            let count =
                self.topics.hashes().len() + links().map(|link| link.peer_topics.len()).sum::<usize>();
            let topics = self.topics.hashes().chain(links().flat_map(|link| link.peer_topics.topics()));
            self.block.rebuild(count, topics);
        }
    }

    fn send_block_interest(&mut self, now: Mono) {
        if !self.block.built {
            return;
        }
        let changed = self.block.take_updates(now);
        for (&from, incoming) in self.incoming.iter_mut().filter(|(_, incoming)| incoming.relays) {
            if incoming.send_block_interest(|| self.block.full_update(), &changed) {
                self.actions.push_back(MessengerAction::WriteReverse(from));
            }
        }
    }
}
