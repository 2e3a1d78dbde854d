//! Two groups that were founded apart and meet: the older one stays, and the keeper of the younger one sees to it (`L18`).

use hearsay_base::MemberId;

use super::{Context, Keeper};
use crate::message::Body;
use crate::types::*;

/// Time without an answer of the older group's keeper after which the younger group stays after all.
const ABSORB_TIMEOUT: Time = 3 * SECOND;

/// State of a keeper whose group gives way to another one.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Closing {
    rival: Term,
    /// The keeper of the other group has confirmed that it grants only tokens above those of this group.
    absorbed: bool,
    since: Time,
    sent_at: Time,
}

/// Another group gives way to this one. Once this keeper's tokens are above `above`, it confirms that to the other keeper, `from`.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Absorbing {
    pub above: u64,
    from: MemberId,
}

impl Keeper {
    /// The term of the group that stays, once nobody holds a lock of this one any more.
    pub fn heir(&self, now: Time) -> Option<Term> {
        let closing = self.closing.as_ref().filter(|c| c.absorbed)?;
        let held = self.locks.values().any(|l| l.holder.is_some());
        (!held && self.recovery.as_ref().is_none_or(|recovery| recovery.is_complete(now)))
            .then(|| closing.rival.clone())
    }

    /// Begins to give way to `rival`, a group with a smaller number.
    pub fn yield_to(&mut self, now: Time, rival: Term) {
        // First this group must have tokens above those of a group that gives way to it. The two groups meet again soon.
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
        // A group whose voters have all ended cannot go on with the locks of this one.
        let is_over = |closing: &Closing| closing.rival.voters.iter().all(|v| context.has_ended(*v));
        if self.closing.as_ref().is_some_and(is_over) {
            self.closing = None;
        }
        if self.closing.is_some() && self.has_lease(context) {
            self.close(context);
        }
    }

    /// Ends locks that were granted before another group gave way to this one, if somebody there has had the key with a larger token. They are
    /// granted anew, with tokens above all of that group.
    fn revoke_outdated(&mut self, context: &mut Context<'_>) {
        if self.recovery.is_none() && self.closing.is_none() {
            let foreign = self.foreign_tokens.take();
            if let Some(largest) = foreign.values().max().copied().filter(|token| *token >= self.next_token) {
                // The other group had no keeper any more that could have said so.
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

    /// Ends all locks of this group, and asks the other keeper to go on above its tokens.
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

    pub fn absorb(&mut self, context: &mut Context<'_>, from: MemberId, above: u64) {
        // The group to which this one gives way knows the highest token of this one already.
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

    /// The keeper of the group that stays has confirmed that it grants only tokens above those of this group.
    pub fn handle_absorbed(&mut self, term: Term) {
        if let Some(closing) = self.closing.as_mut().filter(|closing| closing.rival.group == term.group) {
            closing.absorbed = true;
            closing.rival = term;
        }
    }
}
