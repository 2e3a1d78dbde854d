//! The coordinator's part in merging two groups that were bootstrapped separately (a split brain). The older
//! group survives, and the coordinator of the younger one drives the merge (`L18`).

use hearsay_base::MemberId;

use super::{Context, Coordinator};
use crate::message::Body;
use crate::types::*;

/// If the older group's coordinator does not respond within this time, the merge is aborted.
const ABSORB_TIMEOUT: Time = 3 * SECOND;

/// State of a coordinator whose group is merging into an older one, the rival.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct OutgoingMerge {
    rival: Term,
    /// The rival's coordinator has confirmed that it grants only tokens above those of this group.
    absorbed: bool,
    since: Time,
    sent_at: Time,
}

/// A pending merge of a younger group into this one. Once this group's tokens exceed `above`, the coordinator
/// confirms that to `from`, the younger group's coordinator.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct IncomingMerge {
    pub above: u64,
    from: MemberId,
}

impl Coordinator {
    /// The surviving group's term, once all locks of this group have been released.
    pub fn surviving_term(&self, now: Time) -> Option<Term> {
        let outgoing_merge = self.outgoing_merge.as_ref().filter(|c| c.absorbed)?;
        let held = self.locks.values().any(|l| l.holder.is_some());
        (!held && self.recovery.as_ref().is_none_or(|recovery| recovery.is_complete(now)))
            .then(|| outgoing_merge.rival.clone())
    }

    /// Starts merging into `rival`, a group with a smaller ID.
    pub fn yield_to(&mut self, now: Time, rival: Term) {
        // A merge into this group must finish first, by raising this group's tokens. The rival will be
        // encountered again soon.
        if self.incoming_merge.is_some() {
            return;
        }
        match &mut self.outgoing_merge {
            Some(outgoing_merge) if outgoing_merge.rival.group < rival.group => {}
            Some(outgoing_merge) if outgoing_merge.rival.group == rival.group => {
                if outgoing_merge.rival.number < rival.number {
                    outgoing_merge.rival = rival;
                }
            }
            _ => self.outgoing_merge = Some(OutgoingMerge { rival, absorbed: false, since: now, sent_at: 0 }),
        }
    }

    pub fn tick_merge(&mut self, context: &mut Context<'_>) {
        if let Some(IncomingMerge { above, from }) = self.incoming_merge
            && self.next_token > above
        {
            self.incoming_merge = None;
            self.absorb(context, from, above);
        }
        self.revoke_outdated(context);
        // A rival whose voters have all exited cannot take over the locks of this group.
        let all_voters_exited = |outgoing_merge: &OutgoingMerge| {
            outgoing_merge.rival.voters.iter().all(|v| context.counts_as_exited(*v))
        };
        if self.outgoing_merge.as_ref().is_some_and(all_voters_exited) {
            self.outgoing_merge = None;
        }
        if self.outgoing_merge.is_some() && self.has_lease(context) {
            self.drive_merge(context);
        }
    }

    /// Revokes locks that were granted before another group merged into this one, if that group granted the
    /// same key with a larger token. They are granted again with tokens above all of that group's.
    fn revoke_outdated(&mut self, context: &mut Context<'_>) {
        if self.recovery.is_none() && self.outgoing_merge.is_none() {
            let foreign = self.foreign_tokens.take();
            if let Some(largest) = foreign.values().max().copied().filter(|token| *token >= self.next_token) {
                // The other group had no coordinator left to send ABSORB.
                self.absorb(context, context.me, largest);
            }
            for (key, token) in foreign {
                if let Some(holder) = self.holder(&key).filter(|h| h.token < token) {
                    self.outdated.insert(key, (holder.member, holder.request));
                }
            }
        }
        if self.outdated.is_empty() || context.now < self.revoked_at + 2 * context.config.retry {
            return;
        }
        self.revoked_at = context.now;
        let mut outdated = std::mem::take(&mut self.outdated);
        outdated.retain(|key, (member, request)| self.holder(key).is_some_and(|h| h.is(*member, *request)));
        self.outdated = outdated;
        for (member, request) in self.outdated.values() {
            context.send(*member, Body::Ended { request: *request });
        }
    }

    /// Sends ABSORB until the rival's coordinator has raised its tokens above this group's, then revokes all
    /// locks of this group.
    fn drive_merge(&mut self, context: &mut Context<'_>) {
        let above = self.next_token.max(context.term.base + context.config.tokens);
        let Some(outgoing_merge) = &mut self.outgoing_merge else { return };
        if context.now < outgoing_merge.sent_at + 2 * context.config.retry {
            return;
        }
        outgoing_merge.sent_at = context.now;
        if !outgoing_merge.absorbed {
            context.send(outgoing_merge.rival.coordinator, Body::Absorb { above });
            if context.now >= outgoing_merge.since + ABSORB_TIMEOUT {
                self.outgoing_merge = None;
            }
            return;
        }
        for holder in self.locks.values().filter_map(|l| l.holder.as_ref()) {
            context.send(holder.member, Body::Ended { request: holder.request });
        }
    }

    /// Handles ABSORB: raises the next token past `above`, through a new term if necessary, and then confirms
    /// it.
    pub fn absorb(&mut self, context: &mut Context<'_>, from: MemberId, above: u64) {
        // This group is itself merging, and has reported its highest token to the survivor, so its tokens
        // must not grow.
        if self.outgoing_merge.is_some() || context.is_dissolving {
            return;
        }
        if self.next_token > above {
            context.send(from, Body::Absorbed(context.term.clone()));
        } else if above < context.term.base + context.config.tokens {
            self.next_token = above + 1;
            context.send(from, Body::Absorbed(context.term.clone()));
        } else {
            self.incoming_merge = Some(IncomingMerge { above, from });
        }
    }

    /// Handles ABSORBED: the surviving group's coordinator now grants only tokens above those of this group.
    pub fn handle_absorbed(&mut self, term: Term) {
        if let Some(outgoing_merge) =
            self.outgoing_merge.as_mut().filter(|outgoing_merge| outgoing_merge.rival.group == term.group)
        {
            outgoing_merge.absorbed = true;
            outgoing_merge.rival = term;
        }
    }
}
