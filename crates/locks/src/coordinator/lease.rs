//! The coordinator's leader lease. The coordinator sends RENEW messages to the voters, and may grant locks
//! only while a quorum has acknowledged a recent RENEW (`L3`). A RENEW also carries the list of lock holders
//! (`L8`) and any proposed change of voters.

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::session::Session;
use super::{Context, Coordinator};
use crate::message::Body;
use crate::types::*;

/// The coordinator's view of one voter, like `Progress` in Raft.
#[derive(Clone, Copy, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct VoterProgress {
    /// Send time of the newest RENEW that the voter has acknowledged.
    pub acked_sent_at: Time,
    /// When the voter's last ack arrived. Before the first, the latest time at which it can have answered an
    /// earlier coordinator.
    pub ack_received_at: Time,
    /// The newest timestamp in the voter's acks, on the voter's clock.
    pub voter_time: Time,
    /// The version of the holder list that the voter has.
    pub list_version: u64,
    /// The voter has agreed to the pending change of voters, by acknowledging a RENEW that proposes the
    /// change.
    pub agrees_to_change: bool,
    /// The invited member has caught up during this change, perhaps too late to agree to it.
    pub has_caught_up: bool,
    /// The coordinator has echoed one of the voter's acks in a later RENEW. The echo proves to the voter that
    /// it has not been replaced (`L13`).
    pub confirmed: bool,
    /// When the last RENEW was sent to the voter. The next two fields describe that RENEW: the version of its
    /// holder list, and whether it left the voters unchanged.
    pub renew_sent_at: Time,
    pub sent_list_version: u64,
    pub sent_no_change: bool,
    /// The last RENEW reported that locks are in use, so the voter expects the next one soon.
    pub sent_locks_in_use: bool,
}

impl Coordinator {
    /// When the lease expires: `lease` after the send time of the newest RENEW that a quorum has
    /// acknowledged (`L3`).
    pub fn lease_until(&self, me: MemberId, term: &Term, config: &LocksConfig, lease: Time) -> Time {
        let none_gone = BTreeSet::new();
        if term.is_quorum(&none_gone, |v| v == me) {
            return Time::MAX;
        }
        let mut acks: Vec<(Time, MemberId)> =
            self.progress.iter().map(|(id, s)| (s.acked_sent_at, *id)).collect();
        acks.retain(|(sent, id)| *sent > 0 && *id != me);
        acks.sort_unstable_by(|a, b| b.cmp(a));
        let mut have = BTreeSet::from([me]);
        for (sent, id) in acks {
            have.insert(id);
            let half = config.experiment_disables(LockRule::Majority) && have.len() * 2 >= term.voters.len();
            if half || term.is_quorum(&none_gone, |v| have.contains(&v)) {
                return self.first_lease_until.max(sent + lease);
            }
        }
        self.first_lease_until
    }

    /// [`Coordinator::lease_until`] in the term of `context`.
    pub(super) fn lease_end(&self, context: &Context<'_>) -> Time {
        let until = self.lease_until(context.me, context.term, context.config, context.agreed.lease);
        debug_assert!(
            until == Time::MAX || until <= context.now + context.config.lease,
            "the lease starts in the future"
        );
        until
    }

    pub fn has_lease(&self, context: &Context<'_>) -> bool {
        context.now < self.lease_end(context)
    }

    /// Whether a coordinator lease that expires at `until` is long enough for the coordinator to grant a lock
    /// to itself. The coordinator's own locks expire before its lease (`L7`), so a nearly expired lease must
    /// be renewed first. The lock must outlast the round trip of the next renewal.
    pub fn lease_covers_own_lock(context: &Context<'_>, until: Time) -> bool {
        let margin = context.agreed.margin;
        // Without the upper bound, no lease would be long enough if the voters are very far.
        let needed = (margin / 2 + context.voter_timeout(0, 1)).clamp(margin, 2 * margin);
        context.now.saturating_add(needed) < until
    }

    /// Whether the lease has expired, or is too short for a lock that the coordinator itself waits for.
    fn lacks_lease(&self, context: &Context<'_>) -> bool {
        let until = self.lease_end(context);
        if context.now >= until {
            return true;
        }
        if Coordinator::lease_covers_own_lock(context, until) {
            return false;
        }
        let is_mine = |key: &LockKey| {
            let first = self.locks.get(key).and_then(|lock| lock.queue.front());
            first.is_some_and(|(member, _)| *member == context.me)
        };
        let waits = |s: &Session| s.requests.len() > s.held_count;
        self.sessions.get(&context.me).is_some_and(waits) && self.grantable_keys.iter().any(is_mine)
    }

    /// Handles a voter's ack of a lease renewal (RENEWED). `sent` and `steady` are echoed from the renewal,
    /// `at` is the time on the voter's clock, and `list` is the version of the voter's holder list.
    pub fn handle_renewed(
        &mut self,
        now: Time,
        from: MemberId,
        (sent, at): (Time, Time),
        steady: bool,
        list: u64,
    ) {
        let Some(progress) = self.progress.get_mut(&from) else { return };
        if sent >= progress.acked_sent_at {
            progress.list_version = list;
        }
        progress.acked_sent_at = progress.acked_sent_at.max(sent.min(now));
        progress.ack_received_at = now;
        progress.voter_time = progress.voter_time.max(at);
        progress.agrees_to_change |=
            !steady && self.change.as_ref().is_some_and(|change| sent >= change.since);
    }

    fn lacks_newest_list(&self, voter: &VoterProgress) -> bool {
        self.knows_holders() && voter.list_version < self.list_version
    }

    /// Whether to send `voter` a RENEW now. `renew` is the interval while locks are in use, and `steady` means
    /// that no change of voters is planned.
    fn is_renewal_due(
        &self,
        context: &Context<'_>,
        voter: &VoterProgress,
        renew: Time,
        steady: bool,
    ) -> bool {
        if self.no_lease_since.is_some_and(|since| voter.renew_sent_at < since) {
            return true;
        }
        let lacks_list = self.lacks_newest_list(voter);
        let has_new_list = lacks_list && voter.sent_list_version < self.list_version;
        let has_new_plan = voter.sent_no_change != steady;
        let awaits_echo = voter.voter_time > 0 && !voter.confirmed;
        let has_news = has_new_list || has_new_plan || awaits_echo;
        let has_answered = voter.acked_sent_at >= voter.renew_sent_at;
        if has_news && has_answered {
            return true;
        }
        let must_agree = !steady && !voter.agrees_to_change;
        let is_ack_needed = self.no_lease_since.is_some() || must_agree || lacks_list;
        let interval = if is_ack_needed {
            context.config.retry
        } else if self.is_busy() || voter.sent_locks_in_use {
            renew
        } else {
            context.agreed.hold / 3
        };
        context.now >= voter.renew_sent_at + interval
    }

    /// Sends lease renewals (RENEW) to the voters: periodically, and immediately if pending work needs their
    /// acks.
    pub fn send_lease_renewals(&mut self, context: &mut Context<'_>) {
        let busy = self.is_busy();
        let has_work = busy && self.needs_lease();
        if has_work && self.lacks_lease(context) {
            self.no_lease_since.get_or_insert(context.now);
        } else {
            self.no_lease_since = None;
        }
        // A coordinator that has proposed the next term must not renew its lease in the current term.
        if context.is_proposing {
            return;
        }
        let next = self.change.as_ref().map_or(Vec::new(), |change| change.voters.clone());
        let steady = next.is_empty();
        let knows = self.knows_holders();
        // A RENEW assures the voter that it has not been replaced, but only up to the expiry of this lease.
        // After that, another coordinator may replace voters that still respond to this one (`L13`).
        let leased = self.lease_end(context).min(context.now);
        let mut holders = None;
        // The lease does not grow with distance, and each ack uses up one round trip of it. Renewing sooner
        // leaves as many tries before the expiry as on a LAN.
        let renew =
            context.agreed.renew.saturating_sub(context.voter_timeout(0, 1)).max(context.agreed.renew / 3);
        let due = |s: &VoterProgress| {
            self.is_renewal_due(context, s, renew, steady).then(|| self.lacks_newest_list(s))
        };
        let targets =
            self.progress.iter().filter(|(id, _)| **id != context.me && !context.counts_as_exited(**id));
        let targets: Vec<(MemberId, bool)> = targets.filter_map(|(id, s)| Some((*id, due(s)?))).collect();
        for (id, behind) in targets {
            if behind && holders.is_none() {
                holders = self.holders(context.me);
            }
            let Some(progress) = self.progress.get_mut(&id) else { continue };
            (progress.renew_sent_at, progress.sent_no_change) = (context.now, steady);
            if knows {
                progress.sent_list_version = self.list_version;
            }
            progress.sent_locks_in_use = busy;
            progress.confirmed = progress.voter_time > 0;
            let holders = holders.clone().filter(|_| behind);
            let heard = progress.voter_time.saturating_sub(progress.ack_received_at.saturating_sub(leased));
            let (sent, list) = (context.now, self.list_version);
            let next = next.clone();
            context.send(id, Body::Renew { sent, heard, next, busy, list, holders });
        }
    }
}
