//! The coordinator's part in merging two groups that were bootstrapped separately (a split brain). The older
//! group survives, and the coordinator of the younger one drives the merge (`L18`).

use hearsay_base::MemberId;

use super::{Context, Keeper};
use crate::message::Body;
use crate::types::*;

/// If the older group's coordinator does not respond within this time, the merge is aborted.
const ABSORB_TIMEOUT: Time = 3 * SECOND;

/// State of a coordinator whose group is merging into an older one, the rival.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Closing {
    rival: Term,
    /// The rival's coordinator has confirmed that it grants only tokens above those of this group.
    absorbed: bool,
    since: Time,
    sent_at: Time,
}

/// A pending merge of a younger group into this one. Once this group's tokens exceed `above`, the coordinator
/// confirms that to `from`, the younger group's coordinator.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Absorbing {
    pub above: u64,
    from: MemberId,
}

impl Keeper {
    /// The surviving group's term, once all locks of this group have been released.
    pub fn heir(&self, now: Time) -> Option<Term> {
        let closing = self.closing.as_ref().filter(|c| c.absorbed)?;
        let held = self.locks.values().any(|l| l.holder.is_some());
        (!held && self.recovery.as_ref().is_none_or(|recovery| recovery.is_complete(now)))
            .then(|| closing.rival.clone())
    }

    /// Starts merging into `rival`, a group with a smaller ID.
    pub fn yield_to(&mut self, now: Time, rival: Term) {
        // A merge into this group must finish first, by raising this group's tokens. The rival will be
        // encountered again soon.
        if self.absorbing.is_some() {
            return;
        }
        match &mut self.closing {
            Some(closing) if closing.rival.group < rival.group => {}
            Some(closing) if closing.rival.group == rival.group => {
                if closing.rival.number < rival.number {
                    closing.rival = rival;
                }
            }
            _ => self.closing = Some(Closing { rival, absorbed: false, since: now, sent_at: 0 }),
        }
    }

    pub fn tick_merge(&mut self, context: &mut Context<'_>) {
        if let Some(Absorbing { above, from }) = self.absorbing
            && self.next_token > above
        {
            self.absorbing = None;
            self.absorb(context, from, above);
        }
        self.revoke_outdated(context);
        // A rival whose voters have all exited cannot take over the locks of this group.
        let is_over = |closing: &Closing| closing.rival.voters.iter().all(|v| context.has_ended(*v));
        if self.closing.as_ref().is_some_and(is_over) {
            self.closing = None;
        }
        if self.closing.is_some() && self.has_lease(context) {
            self.close(context);
        }
    }

    /// Revokes locks that were granted before another group merged into this one, if that group granted the
    /// same key with a larger token. They are granted again with tokens above all of that group's.
    fn revoke_outdated(&mut self, context: &mut Context<'_>) {
        if self.recovery.is_none() && self.closing.is_none() {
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
    fn close(&mut self, context: &mut Context<'_>) {
        let above = self.next_token.max(context.term.base + context.config.tokens);
        let Some(closing) = &mut self.closing else { return };
        if context.now < closing.sent_at + 2 * context.config.retry {
            return;
        }
        closing.sent_at = context.now;
        if !closing.absorbed {
            context.send(closing.rival.keeper, Body::Absorb { above });
            if context.now >= closing.since + ABSORB_TIMEOUT {
                self.closing = None;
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
        if self.closing.is_some() || context.is_ending_group {
            return;
        }
        if self.next_token > above {
            context.send(from, Body::Absorbed(context.term.clone()));
        } else if above < context.term.base + context.config.tokens {
            self.next_token = above + 1;
            context.send(from, Body::Absorbed(context.term.clone()));
        } else {
            self.absorbing = Some(Absorbing { above, from });
        }
    }

    /// Handles ABSORBED: the surviving group's coordinator now grants only tokens above those of this group.
    pub fn handle_absorbed(&mut self, term: Term) {
        if let Some(closing) = self.closing.as_mut().filter(|closing| closing.rival.group == term.group) {
            closing.absorbed = true;
            closing.rival = term;
        }
    }
}
