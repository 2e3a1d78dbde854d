//! Graceful leaves: draining this member's own messages, and reporting the lost messages of peers that have
//! left.

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::ToEngine;

use super::Messenger;
use crate::chunk::Seal;
use crate::drain::Drain;
use crate::frames::DatagramMessage;
use crate::incoming::IncomingStream;
use crate::link::Link;

/// When the log of a member that has left makes no progress for this long, its missing messages are reported
/// as lost.
const LOSS_REPORT_DELAY: Duration = Duration::from_secs(2);
/// Used instead of [`LOSS_REPORT_DELAY`] while the departed member's stream is still open, because the stream
/// may hold unread messages.
const OPEN_STREAM_LOSS_REPORT_DELAY: Duration = Duration::from_secs(15);
/// A peer that sent an RPC request within this time may have another one in flight, so a leaving member stays
/// to reject it.
const RECENT_REQUEST_TTL: Duration = Duration::from_secs(1);
/// Maximum number of departed members to remember whose logs this member never saw. They may still announce
/// late broadcasts, so their datagrams are accepted. Beyond this limit, the oldest is forgotten.
const DEPARTED_MEMBERS_MAX: usize = 1_024;

impl Messenger {
    /// Starts this member's graceful leave, to finish within `timeout`. Running requests may finish; later
    /// ones are rejected. Returns whether answers or messages are in flight. The host must pass
    /// [`Messenger::take_for_engine`] to the gossip engine before it tells the engine to leave.
    pub fn leave(&mut self, now: Mono, timeout: Duration) -> bool {
        if self.drain.is_none() {
            let is_draining = !self.ring.is_alone() && self.local.has_any();
            self.drain = Some(Drain::new(now, timeout, is_draining, self.local.end()));
            self.for_engine.push(ToEngine::Draining(is_draining));
            self.urgent = true;
        }
        let is_busy = self.exchange.leave(now, timeout);
        self.run_exchange_actions(now);
        is_busy
    }

    /// During this member's leave, checks whether the peers have all its messages, and reports the progress
    /// to the gossip engine.
    pub(super) fn tick_drain(&mut self, now: Mono, seal: &dyn Seal) {
        if self.drain.is_some() {
            self.flush(now, seal);
        }
        let Some(drain) = &mut self.drain else { return };
        let (end, may_write) = (self.local.end(), drain.may_write(now));
        let step = drain.step(now, end, &mut self.delivery_acks, &self.ring);
        if step.begins {
            self.send_marks();
            self.flush_skipped();
        }
        for id in step.targets {
            self.send_datagram(id, &DatagramMessage::Held(vec![(self.me, end)]));
        }
        if step.is_over {
            self.for_engine.push(ToEngine::Draining(false));
        }
        let waits = |(id, link): (&MemberId, &Link)| self.ring.is_awaited(*id) && link.has_unwritten_frames();
        // A peer may keep sending requests until it learns of the leave and closes its stream. Stay to reject
        // them explicitly, because the peer must otherwise assume that they may have run.
        let may_send_request = |(id, incoming): (&MemberId, &IncomingStream)| {
            self.ring.is_awaited(*id)
                && incoming.last_request_at.is_some_and(|at| {
                    now < at + self.exchange.common.round_trips.to(*id).timeout(RECENT_REQUEST_TTL, 2)
                })
        };
        let has_unsent = self.exchange.inbound.has_unsent() || self.links.iter().any(waits);
        let writes = may_write && (has_unsent || self.incoming.iter().any(may_send_request));
        self.for_engine.extend(self.drain.as_mut().and_then(|drain| drain.set_writing(writes)));
    }

    /// Closes and flushes this member's log, because its leave has ended. Returns the datagrams that tell peers
    /// the log's final position. The host must send them before it stops, since no tick may follow.
    pub fn end_leave(&mut self, now: Mono, seal: &dyn Seal) -> Vec<(SocketAddr, Vec<u8>)> {
        self.close();
        self.flush(now, seal);
        let end = self.local.end();
        if !self.drain.as_ref().is_some_and(|drain| drain.has_pending_notice(end)) {
            return Vec::new();
        }
        self.metrics.notes_sent += self.ring.others().len() as u64;
        let notice = DatagramMessage::Held(vec![(self.me, end)]).encode();
        let peers = self.ring.others().filter_map(|id| self.ring.get(id));
        peers.map(|peer| (peer.address, notice.clone())).collect()
    }

    /// Records that a peer has left.
    pub(super) fn record_left(&mut self, id: MemberId) {
        if let Some(log) = self.remote.get_mut(id) {
            log.has_left = true;
        }
        if self.remote.next(id).is_none() {
            self.left.truncate(DEPARTED_MEMBERS_MAX - 1);
            self.left.push_front(id);
        }
    }

    /// Reports the last messages of departed members as lost if no member has them. If they arrive when a
    /// partition heals, they are still delivered.
    pub(super) fn report_lost(&mut self, now: Mono) {
        let mut gaps = self.remote.gaps();
        gaps.retain(|sender| !self.ring.has(*sender));
        for sender in gaps {
            let is_open = self.incoming.get(&sender).is_some_and(IncomingStream::is_open);
            let pause = if is_open { OPEN_STREAM_LOSS_REPORT_DELAY } else { LOSS_REPORT_DELAY };
            let pause = self.remote.round_trip.timeout(pause, 4);
            let lost = self.remote.get_mut(sender).map_or(0, |log| log.take_loss_to_report(now, pause));
            self.report_lagged(lost);
        }
    }
}
