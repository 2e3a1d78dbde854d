//! Handles missing acknowledgements (`T7`-`T10`): retransmits records, delivers them through helpers, and
//! takes over the forwarding of unresponsive peers.

use std::time::Duration;

use super::outgoing::IDS_RETRY_DELAY;
use super::records::{Purpose, RecordCopy};
use super::{Relay, RelayContext, tree};
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::place_of;
use crate::time::Mono;

/// After this many timeouts, the sender takes over the peer's span and uses helpers to reach the peer.
const TRIES_BEFORE_HELP: u8 = 2;
/// Maximum attempts to send a record to one peer.
const TRIES_MAX: u8 = 5;
/// Maximum attempts when sending as a helper.
const TRIES_HELPER: u8 = 3;
/// How long unacknowledged IDs are retransmitted.
const IDS_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

impl Relay {
    /// Takes over the spans that peers declined, and handles all datagrams that have timed out.
    pub(super) fn handle_unanswered(&mut self, now: Mono, view: &RelayContext<'_>, rng: &mut Rng) {
        for (from, copy) in std::mem::take(&mut self.returned) {
            self.act_for(now, view, from, &copy);
        }
        while let Some(sent) = self.under_way.take_expired(now) {
            let living = view.roster.is_living(sent.to);
            let mut silent = false;
            if let Some(neighbour) = self.neighbours.get_mut(sent.to) {
                silent = neighbour.record_timeout(now);
                let fresh =
                    sent.ids.into_iter().filter(|(since, ..)| living && *since + IDS_RETRY_TIMEOUT > now);
                fresh.rev().for_each(|id| neighbour.queues().ids.push_front(id));
                if neighbour.has_ids() {
                    self.neighbours.schedule(sent.to, now + IDS_RETRY_DELAY);
                }
            }
            for copy in sent.copies {
                self.send_again(now, view, sent.to, copy, silent, rng);
            }
        }
    }

    fn send_again(
        &mut self,
        now: Mono,
        view: &RelayContext<'_>,
        to: MemberId,
        mut copy: RecordCopy,
        silent: bool,
        rng: &mut Rng,
    ) {
        // Skip the retry for a silent peer, because the members in its span are waiting for the record.
        copy.tries = if silent { TRIES_BEFORE_HELP.max(copy.tries + 1) } else { copy.tries + 1 };
        let living = view.roster.is_living(to);
        if living && copy.tries < TRIES_BEFORE_HELP {
            self.send(now, to, copy);
            return;
        }
        match copy.purpose {
            // The helper `to` is unresponsive too, so try another.
            Purpose::Reach(_) => {
                if copy.tries < TRIES_MAX {
                    self.delegate(now, view, to, &copy, rng);
                }
                return;
            }
            Purpose::Bring(_) => {
                self.act_for(now, view, to, &copy);
                copy.purpose = Purpose::Keep;
            }
            Purpose::Keep | Purpose::Help => {}
        }
        if !living {
            return;
        }
        if copy.tries == TRIES_BEFORE_HELP && copy.purpose == Purpose::Keep {
            let help = RecordCopy::new(&copy.relayed, Purpose::Reach(place_of(to)));
            for _ in 0..if silent { 2 } else { 1 } {
                self.delegate(now, view, to, &help, rng);
            }
        }
        let most = match copy.purpose {
            _ if silent => TRIES_BEFORE_HELP,
            Purpose::Help => TRIES_HELPER,
            _ => TRIES_MAX,
        };
        if copy.tries < most {
            self.send(now, to, copy);
        }
    }

    /// Sends a copy to a random responsive helper other than `except`.
    fn delegate(
        &mut self,
        now: Mono,
        view: &RelayContext<'_>,
        except: MemberId,
        copy: &RecordCopy,
        rng: &mut Rng,
    ) {
        if !self.pace.may_delegate() {
            return;
        }
        let fit = |id: MemberId| {
            id != view.me
                && id != except
                && copy.purpose != Purpose::Reach(place_of(id))
                && self.can_take_span(now, view, id)
        };
        if let Some(helper) = view.roster.pick(rng, 1, fit).pop() {
            self.send(now, helper, copy.clone());
        }
    }

    /// Forwards a record on behalf of `member`. Uses the same blocks and spans as `member` would, so that
    /// peers that already have the record treat it as a duplicate (`T8`).
    fn act_for(&mut self, now: Mono, view: &RelayContext<'_>, member: MemberId, copy: &RecordCopy) {
        if let Purpose::Bring(span) = copy.purpose {
            let blocks = tree::blocks(view.roster, member, span, self.width);
            self.send_to_blocks(now, view, &copy.relayed, &blocks);
        }
    }

    /// Queues the takeover of the spans that `to` should have forwarded.
    pub(super) fn give_back(&mut self, to: MemberId, copies: Vec<RecordCopy>) {
        let bring = copies.into_iter().filter(|copy| matches!(copy.purpose, Purpose::Bring(_)));
        self.returned.extend(bring.map(|copy| (to, copy)));
    }
}
