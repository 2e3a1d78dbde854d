//! What happens when no acknowledgement comes (`T7`-`T10`): a record is sent again, other members are asked to deliver it, and this
//! member passes it on in place of one that does not answer.

use std::time::Duration;

use super::outgoing::IDS_RETRY_DELAY;
use super::records::{Purpose, RecordCopy};
use super::{Relay, RelayContext, tree};
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::place_of;
use crate::time::Mono;

/// After this many attempts without an answer this member brings the record to the receiver's span itself, or asks others to deliver it.
const TRIES_BEFORE_HELP: u8 = 2;
/// Most attempts to send a record to one member.
const TRIES_MAX: u8 = 5;
/// Most attempts of a helper to send a record to one member.
const TRIES_HELPER: u8 = 3;
/// How long ids are told again to a member that does not acknowledge them.
const IDS_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

impl Relay {
    /// Handles all records whose receivers refused to pass them on, and all datagrams whose time-out has passed.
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
        // A silent member does not get a second attempt, because the members of its span wait for the record.
        copy.tries = if silent { TRIES_BEFORE_HELP.max(copy.tries + 1) } else { copy.tries + 1 };
        let living = view.roster.is_living(to);
        if living && copy.tries < TRIES_BEFORE_HELP {
            self.send(now, to, copy);
            return;
        }
        match copy.purpose {
            // `to` is a helper and does not answer either, so another one is asked.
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

    /// Asks a random member that answers, other than `except`, to deliver a record.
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

    /// Passes a record on in place of `member`, which was to bring it to a span. It sends it to the members to which `member` would have
    /// sent it, with the same spans, so that those who have it already only acknowledge it (`T8`).
    fn act_for(&mut self, now: Mono, view: &RelayContext<'_>, member: MemberId, copy: &RecordCopy) {
        if let Purpose::Bring(span) = copy.purpose {
            let blocks = tree::blocks(view.roster, member, span, self.width);
            self.send_to_blocks(now, view, &copy.relayed, &blocks);
        }
    }

    /// This member passes on itself what another one was to bring to spans.
    pub(super) fn give_back(&mut self, to: MemberId, copies: Vec<RecordCopy>) {
        let bring = copies.into_iter().filter(|copy| matches!(copy.purpose, Purpose::Bring(_)));
        self.returned.extend(bring.map(|copy| (to, copy)));
    }
}
