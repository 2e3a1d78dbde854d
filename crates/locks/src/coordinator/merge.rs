//! The coordinator's part in merging two groups that were bootstrapped separately (a split brain). The older
//! group survives, and the coordinator of the younger one drives the merge (`L18`).

use hearsay_base::MemberId;

use super::{Context, Coordinator};
use crate::message::Body;
use crate::types::*;

/// If the older group's coordinator does not respond within this time, the merge is aborted.
const MERGE_REQUEST_TIMEOUT: Time = 3 * SECOND;

/// State of a coordinator whose group of voters is merging into an older group, called the rival.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct OutgoingMerge {
    rival: Term,
    /// The older group's coordinator has confirmed that it will only grant fencing tokens above those of this
    /// group.
    absorbed: bool,
    since: Time,
    sent_at: Time,
}

/// A pending merge of a younger group of voters into this one. This coordinator must raise its fencing tokens
/// past `above`, and then confirm to `from`, the younger group's coordinator.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct IncomingMerge {
    pub above: u64,
    from: MemberId,
}

impl Coordinator {
    /// Returns the current term of the group that this group is merging into. Returns `None` until that group
    /// has raised its tokens and all locks of this group are released.
    pub fn surviving_term(&self, now: Time) -> Option<Term> {
        let outgoing_merge = self.outgoing_merge.as_ref().filter(|c| c.absorbed)?;
        let held = self.locks.values().any(|l| l.holder.is_some());
        (!held && self.recovery.as_ref().is_none_or(|recovery| recovery.is_complete(now)))
            .then(|| outgoing_merge.rival.clone())
    }

    /// Starts merging this group into an older group (one with a smaller ID), whose current term is `rival`.
    pub fn begin_merge_into(&mut self, now: Time, rival: Term) {
        // First finish the pending merge of a younger group into this one. The older group will be
        // encountered again soon, and that merge can start then.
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
        debug_assert!(self.incoming_merge.is_none() || self.outgoing_merge.is_none(), "two merges overlap");
        if let Some(IncomingMerge { above, from }) = self.incoming_merge
            && self.next_token > above
        {
            self.incoming_merge = None;
            self.raise_tokens_above(context, from, above);
        }
        self.revoke_outdated_locks(context);
        // Cancel the merge if all voters of the other group have exited, because that group cannot grant
        // locks any more.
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

    /// After a merge, revokes each held lock for which the other group had issued a larger fencing token. A
    /// database that saw the larger token would reject the holder's writes. The next grant has a token above
    /// all of the other group's.
    fn revoke_outdated_locks(&mut self, context: &mut Context<'_>) {
        if self.recovery.is_none() && self.outgoing_merge.is_none() {
            let foreign = self.foreign_tokens.take();
            if let Some(largest) = foreign.values().max().copied().filter(|token| *token >= self.next_token) {
                // Raise this group's tokens now. The other group's coordinator normally requests that with
                // ABSORB, but that group had no coordinator left.
                self.raise_tokens_above(context, context.me, largest);
            }
            for (key, token) in foreign {
                if let Some(holder) = self.holder(&key).filter(|h| h.token < token) {
                    self.locks_to_revoke.insert(key, (holder.member, holder.request));
                }
            }
        }
        if self.locks_to_revoke.is_empty() || context.now < self.revoked_at + context.retry_interval() {
            return;
        }
        self.revoked_at = context.now;
        let mut locks_to_revoke = std::mem::take(&mut self.locks_to_revoke);
        locks_to_revoke
            .retain(|key, (member, request)| self.holder(key).is_some_and(|h| h.is(*member, *request)));
        self.locks_to_revoke = locks_to_revoke;
        for (member, request) in self.locks_to_revoke.values() {
            context.send(*member, Body::Ended { request: *request });
        }
    }

    /// Advances the merge into an older group. First asks that group's coordinator (with ABSORB) to raise its
    /// fencing tokens above this group's. Once it confirms, revokes all locks of this group.
    fn drive_merge(&mut self, context: &mut Context<'_>) {
        let above = self.next_token.max(context.term.base + context.config.tokens);
        let Some(outgoing_merge) = &mut self.outgoing_merge else { return };
        if context.now < outgoing_merge.sent_at + context.retry_interval() {
            return;
        }
        outgoing_merge.sent_at = context.now;
        if !outgoing_merge.absorbed {
            context.send(outgoing_merge.rival.coordinator, Body::Absorb { above });
            if context.now >= outgoing_merge.since + MERGE_REQUEST_TIMEOUT {
                self.outgoing_merge = None;
            }
            return;
        }
        for holder in self.locks.values().filter_map(|l| l.holder.as_ref()) {
            context.send(holder.member, Body::Ended { request: holder.request });
        }
    }

    /// Handles a merging group's request (ABSORB) to issue only fencing tokens greater than `above`. Raises
    /// the next token, which may take a new term, and then confirms to `from`.
    pub fn raise_tokens_above(&mut self, context: &mut Context<'_>, from: MemberId, above: u64) {
        // This group is itself merging into an older group, and has already reported its highest token to
        // that group. Its tokens must not grow past the reported one.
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
