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
        self.lease_until(context.me, context.term, context.config, context.agreed.lease)
    }

    pub fn has_lease(&self, context: &Context<'_>) -> bool {
        context.now < self.lease_end(context)
    }

    /// Whether a coordinator lease that expires at `until` is long enough for the coordinator to grant a lock
    /// to itself. The coordinator's own locks expire before its lease (`L7`), so a nearly expired lease must
    /// be renewed first.
    pub fn lease_covers_own_lock(context: &Context<'_>, until: Time) -> bool {
        context.now.saturating_add(context.agreed.margin) < until
    }

    /// Whether the lease has expired, or is too short for a lock that the coordinator itself waits for.
    fn lacks_lease(&self, context: &Context<'_>) -> bool {
        let is_mine = |key: &LockKey| {
            let first = self.locks.get(key).and_then(|lock| lock.queue.front());
            first.is_some_and(|(member, _)| *member == context.me)
        };
        let until = self.lease_end(context);
        let waits = |s: &Session| s.requests.len() > s.held_count;
        let waits =
            || self.sessions.get(&context.me).is_some_and(waits) && self.grantable_keys.iter().any(is_mine);
        context.now >= until || !Coordinator::lease_covers_own_lock(context, until) && waits()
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

    /// Sends lease renewals (RENEW) to the voters: periodically, and immediately if pending work needs their
    /// acks.
    pub fn send_lease_renewals(&mut self, context: &mut Context<'_>) {
        let busy = self.is_busy();
        if !(self.lacks_lease(context) && busy && self.needs_lease()) {
            self.no_lease_since = None;
        } else {
            self.no_lease_since.get_or_insert(context.now);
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
            let behind = knows && s.list_version < self.list_version;
            let lacks = self.no_lease_since.is_some() || !steady && !s.agrees_to_change || behind;
            let answered = s.acked_sent_at >= s.renew_sent_at;
            let confirms = s.voter_time > 0 && !s.confirmed;
            let has_update =
                s.sent_list_version < self.list_version && behind || s.sent_no_change != steady || confirms;
            let since = self.no_lease_since.is_some_and(|since| s.renew_sent_at < since);
            let soon = busy || s.sent_locks_in_use;
            let every = if soon { renew } else { context.agreed.hold / 3 };
            let next = s.renew_sent_at + if lacks { context.config.retry } else { every };
            (context.now >= next || answered && has_update || since).then_some(behind)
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
