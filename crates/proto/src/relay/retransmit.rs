//! Handles missing acknowledgements (`T7`-`T10`): retransmits records, delivers them through helpers, and
//! takes over the forwarding of unresponsive peers.

use std::time::Duration;

use super::outgoing::IDS_RETRY_DELAY;
use super::records::{Purpose, RecordCopy};
use super::{Relay, RelayContext, tree};
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::ring_position;
use crate::time::Mono;

/// After this many timeouts, the sender takes over the peer's span and uses helpers to reach the peer.
const ATTEMPTS_BEFORE_HELP: u8 = 2;
/// Maximum attempts to send a record to one peer.
const ATTEMPTS_MAX: u8 = 5;
/// Maximum attempts when sending as a helper.
const HELPER_ATTEMPTS_MAX: u8 = 3;
/// How long unacknowledged IDs are retransmitted.
const IDS_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

impl Relay {
    /// Takes over the spans that peers declined, and handles all datagrams that have timed out.
    pub(super) fn handle_timeouts(&mut self, now: Mono, context: &RelayContext<'_>, rng: &mut Rng) {
        for (from, copy) in std::mem::take(&mut self.takeovers) {
            self.take_over(now, context, from, &copy);
        }
        while let Some(sent) = self.in_flight.take_expired(now) {
            let is_live = context.roster.is_live(sent.to);
            let mut silent = false;
            if let Some(peer) = self.peers.get_mut(sent.to) {
                silent = peer.record_timeout(now);
                let fresh =
                    sent.ids.into_iter().filter(|(since, ..)| is_live && *since + IDS_RETRY_TIMEOUT > now);
                fresh.rev().for_each(|id| peer.queues().ids.push_front(id));
                if peer.has_ids() {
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
        // Skip the retry for a silent peer, because the members in its span are waiting for the record.
        copy.attempts = if silent { ATTEMPTS_BEFORE_HELP.max(copy.attempts + 1) } else { copy.attempts + 1 };
        let is_live = context.roster.is_live(to);
        if is_live && copy.attempts < ATTEMPTS_BEFORE_HELP {
            self.send(now, to, copy);
            return;
        }
        match copy.purpose {
            // The helper `to` is unresponsive too, so try another.
            Purpose::DeliverTo(_) => {
                if copy.attempts < ATTEMPTS_MAX {
                    self.delegate(now, context, to, &copy, rng);
                }
                return;
            }
            Purpose::Forward(_) => {
                self.take_over(now, context, to, &copy);
                copy.purpose = Purpose::Store;
            }
            Purpose::Store | Purpose::StoreFromHelper => {}
        }
        if !is_live {
            return;
        }
        if copy.attempts == ATTEMPTS_BEFORE_HELP && copy.purpose == Purpose::Store {
            let help = RecordCopy::new(&copy.relayed, Purpose::DeliverTo(ring_position(to)));
            for _ in 0..if silent { 2 } else { 1 } {
                self.delegate(now, context, to, &help, rng);
            }
        }
        let max = match copy.purpose {
            _ if silent => ATTEMPTS_BEFORE_HELP,
            Purpose::StoreFromHelper => HELPER_ATTEMPTS_MAX,
            _ => ATTEMPTS_MAX,
        };
        if copy.attempts < max {
            self.send(now, to, copy);
        }
    }

    /// Sends a copy to a random responsive helper other than `except`.
    fn delegate(
        &mut self,
        now: Mono,
        context: &RelayContext<'_>,
        except: MemberId,
        copy: &RecordCopy,
        rng: &mut Rng,
    ) {
        if !self.pace.may_delegate() {
            return;
        }
        let fit = |id: MemberId| {
            id != context.me
                && id != except
                && copy.purpose != Purpose::DeliverTo(ring_position(id))
                && self.can_take_span(now, context, id)
        };
        if let Some(helper) = context.roster.pick(rng, 1, fit).pop() {
            self.send(now, helper, copy.clone());
        }
    }

    /// Forwards a record on behalf of `member`. Uses the same blocks and spans as `member` would, so that
    /// peers that already have the record treat it as a duplicate (`T8`).
    fn take_over(&mut self, now: Mono, context: &RelayContext<'_>, member: MemberId, copy: &RecordCopy) {
        if let Purpose::Forward(span) = copy.purpose {
            let blocks = tree::blocks(context.roster, member, span, self.width);
            self.send_to_blocks(now, context, &copy.relayed, &blocks);
        }
    }

    /// Queues the takeover of the spans that `to` should have forwarded.
    pub(super) fn queue_takeover(&mut self, to: MemberId, copies: Vec<RecordCopy>) {
        let forwarded = copies.into_iter().filter(|copy| matches!(copy.purpose, Purpose::Forward(_)));
        self.takeovers.extend(forwarded.map(|copy| (to, copy)));
    }
}
