//! Handles missing acknowledgements (`T7`-`T10`). The sender retransmits the record, asks other members
//! (*helpers*) to deliver it, and takes over the forwarding that the unresponsive peer should have done.

use std::time::Duration;

use super::outgoing::IDS_RETRY_DELAY;
use super::records::{ReceiverTask, RecordCopy};
use super::{Relay, RelayContext, tree};
use crate::rng::Rng;
use crate::shared::member::MemberId;
use crate::shared::member_table::ring_position;
use crate::time::Mono;

/// After a record to a peer has timed out this many times, the sender forwards the record in the peer's
/// place, and asks other members to deliver it to the peer.
const ATTEMPTS_BEFORE_HELP: u8 = 2;
/// Maximum attempts to send a record to one peer.
const ATTEMPTS_MAX: u8 = 5;
/// Maximum attempts to send a record on behalf of another member that cannot reach the receiver.
const HELPER_ATTEMPTS_MAX: u8 = 3;
/// How long an unacknowledged announcement of a record ID keeps being retransmitted.
const IDS_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

impl Relay {
    /// Forwards the records that peers declined to forward, and handles all datagrams that have timed out.
    pub(super) fn handle_timeouts(&mut self, now: Mono, context: &RelayContext<'_>, rng: &mut Rng) {
        for (from, copy) in std::mem::take(&mut self.takeovers) {
            self.take_over(now, context, from, &copy);
        }
        while let Some(sent) = self.in_flight.take_expired(now) {
            let is_live = context.member_table.is_live(sent.to);
            let mut silent = false;
            if let Some(peer) = self.peers.get_mut(sent.to) {
                silent = peer.record_timeout(now);
                let fresh =
                    sent.ids.into_iter().filter(|(since, ..)| is_live && *since + IDS_RETRY_TIMEOUT > now);
                fresh.rev().for_each(|id| peer.queues().ids.push_front(id));
                if peer.has_queued_ids() {
                    self.peers.schedule(sent.to, now + IDS_RETRY_DELAY);
                }
            }
            for copy in sent.copies {
                self.retransmit_copy(now, context, sent.to, copy, silent, rng);
            }
        }
    }

    fn retransmit_copy(
        &mut self,
        now: Mono,
        context: &RelayContext<'_>,
        to: MemberId,
        mut copy: RecordCopy,
        silent: bool,
        rng: &mut Rng,
    ) {
        // If the peer is unresponsive, skip the plain retry, because the members that it should forward to
        // are waiting for the record.
        copy.attempts = if silent { ATTEMPTS_BEFORE_HELP.max(copy.attempts + 1) } else { copy.attempts + 1 };
        let is_live = context.member_table.is_live(to);
        if is_live && copy.attempts < ATTEMPTS_BEFORE_HELP {
            self.send(now, to, copy);
            return;
        }
        match copy.purpose {
            // The member `to`, which was asked to deliver the record to an unresponsive peer, has not
            // responded either. Ask another member.
            ReceiverTask::DeliverTo(_) => {
                if copy.attempts < ATTEMPTS_MAX {
                    self.send_to_helper(now, context, to, &copy, rng);
                }
                return;
            }
            ReceiverTask::Forward(_) => {
                self.take_over(now, context, to, &copy);
                copy.purpose = ReceiverTask::Store;
            }
            ReceiverTask::Store | ReceiverTask::StoreFromHelper => {}
        }
        if !is_live {
            return;
        }
        if copy.attempts == ATTEMPTS_BEFORE_HELP && copy.purpose == ReceiverTask::Store {
            let help = RecordCopy::new(&copy.relayed, ReceiverTask::DeliverTo(ring_position(to)));
            for _ in 0..if silent { 2 } else { 1 } {
                self.send_to_helper(now, context, to, &help, rng);
            }
        }
        let max = match copy.purpose {
            _ if silent => ATTEMPTS_BEFORE_HELP,
            ReceiverTask::StoreFromHelper => HELPER_ATTEMPTS_MAX,
            _ => ATTEMPTS_MAX,
        };
        if copy.attempts < max {
            self.send(now, to, copy);
        }
    }

    /// Asks a random responsive member other than `except` to deliver a record to a peer that this member
    /// cannot reach.
    fn send_to_helper(
        &mut self,
        now: Mono,
        context: &RelayContext<'_>,
        except: MemberId,
        copy: &RecordCopy,
        rng: &mut Rng,
    ) {
        if !self.pace.take_help_credit() {
            return;
        }
        let fit = |id: MemberId| {
            id != context.me
                && id != except
                && copy.purpose != ReceiverTask::DeliverTo(ring_position(id))
                && self.can_forward(now, context, id)
        };
        if let Some(helper) = context.member_table.pick(rng, 1, fit).pop() {
            self.send(now, helper, copy.clone());
        }
    }

    /// Forwards a record in place of `member`, which failed to do so. The ring is divided exactly as `member`
    /// would divide it, so that peers that already have the record recognize it as a duplicate (`T8`).
    fn take_over(&mut self, now: Mono, context: &RelayContext<'_>, member: MemberId, copy: &RecordCopy) {
        if let ReceiverTask::Forward(span) = copy.purpose {
            let blocks = tree::blocks(context.member_table, member, span, self.width);
            self.send_to_blocks(now, context, &copy.relayed, &blocks);
        }
    }

    /// Queues the records that the peer `to` should have forwarded, so that this member forwards them
    /// instead.
    pub(super) fn queue_takeover(&mut self, to: MemberId, copies: Vec<RecordCopy>) {
        let forwarded = copies.into_iter().filter(|copy| matches!(copy.purpose, ReceiverTask::Forward(_)));
        self.takeovers.extend(forwarded.map(|copy| (to, copy)));
    }
}
