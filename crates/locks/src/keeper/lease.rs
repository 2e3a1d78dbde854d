//! The lease of the keeper: enough voters support it, and know who may hold locks (`L3`, `L8`).

use std::collections::BTreeSet;

use hearsay_base::MemberId;

use super::{Context, Keeper, Progress, Recovery, Session};
use crate::message::{Body, Holders};
use crate::types::*;

impl Keeper {
    /// Until when this keeper may grant: one lease after it sent the newest RENEW that enough voters have answered (`L3`).
    pub fn lease_until(&self, me: MemberId, term: &Term, config: &LocksConfig) -> Time {
        let none_gone = BTreeSet::new();
        if term.decides(&none_gone, |v| v == me) {
            return Time::MAX;
        }
        let mut acks: Vec<(Time, MemberId)> =
            self.progress.iter().map(|(id, s)| (s.acked_sent_at, *id)).collect();
        acks.retain(|(sent, id)| *sent > 0 && *id != me);
        acks.sort_unstable_by(|a, b| b.cmp(a));
        let mut have = BTreeSet::from([me]);
        for (sent, id) in acks {
            have.insert(id);
            let half = config.lacks(LockRule::Majority) && have.len() * 2 >= term.voters.len();
            if half || term.decides(&none_gone, |v| have.contains(&v)) {
                return self.first_lease_until.max(sent + config.lease);
            }
        }
        self.first_lease_until
    }

    pub fn has_lease(&self, context: &Context<'_>) -> bool {
        context.now < self.lease_until(context.me, context.term, context.config)
    }

    /// Whether a lease until then is long enough for a lock of the keeper itself. That one ends before the lease (`L7`), so it must not be
    /// granted just before the voters prolong that.
    pub fn covers_own_lock(context: &Context<'_>, until: Time) -> bool {
        context.now.saturating_add(context.config.margin) < until
    }

    /// Whether something has to wait until the voters have prolonged the lease.
    fn lacks_lease(&self, context: &Context<'_>) -> bool {
        let is_mine = |key: &LockKey| {
            let first = self.locks.get(key).and_then(|lock| lock.queue.front());
            first.is_some_and(|(member, _)| *member == context.me)
        };
        let until = self.lease_until(context.me, context.term, context.config);
        let waits = |s: &Session| s.requests.len() > s.held_count;
        let waits =
            || self.sessions.get(&context.me).is_some_and(waits) && self.grantable.iter().any(is_mine);
        context.now >= until || !Keeper::covers_own_lock(context, until) && waits()
    }

    /// Whether the keeper knows which members may hold locks, and may tell that.
    pub fn knows_holders(&self) -> bool {
        !matches!(self.recovery, Some(Recovery { missing: None, .. } | Recovery { is_probation: true, .. }))
    }

    /// Other members that may hold locks, also those that have not told this keeper yet, and this one for as long as it holds locks by its
    /// session with the keeper before (`L7`). `None` if it does not know all of them: then it must send no list, because the next keeper
    /// would take it for complete.
    pub fn holders(&self, me: MemberId) -> Option<Holders> {
        let missing = match &self.recovery {
            Some(Recovery { missing: None, .. } | Recovery { is_probation: true, .. }) => return None,
            Some(Recovery { missing: Some(missing), .. }) => missing.clone(),
            None => BTreeSet::new(),
        };
        let listed = self.sessions.iter().filter(|(_, s)| s.listed_in.is_some()).map(|(id, _)| *id);
        let own = (self.own_locks_until > 0).then_some(me);
        let all: BTreeSet<MemberId> = listed.chain(missing).filter(|id| *id != me).chain(own).collect();
        Some(if all.len() > self.holders_max {
            Holders::TooMany
        } else {
            Holders::These(all.into_iter().collect())
        })
    }

    /// The former keeper has told who may hold locks, after others had told of the new term.
    pub fn learn_holders(&mut self, holders: Holders) {
        if let Some(recovery) = self.recovery.as_mut().filter(|c| c.missing.is_none())
            && let Holders::These(holders) = holders
        {
            let known = |id: &MemberId| self.sessions.contains_key(id);
            recovery.missing = Some(holders.into_iter().filter(|id| !known(id)).collect());
        }
    }

    /// Version of the newest list of holders that enough voters have.
    pub fn committed_list_version(&self, context: &Context<'_>) -> u64 {
        let none_gone = BTreeSet::new();
        let hold = stretch(context.config.hold);
        // Of two voters the keeper alone decides. If the keeper ends, the other voter goes on with its own list of holders. So that list
        // must be complete for as long as this voter may believe that it still is one (`L8`).
        let may_lack =
            |s: &Progress| context.term.voters.len() == 2 && context.now < s.ack_received_at + hold;
        let has = |list: u64| {
            let knows = |v: MemberId| {
                v == context.me || self.progress.get(&v).is_some_and(|s| s.list_version >= list)
            };
            let lacks = |v: &MemberId| {
                !knows(*v) && !context.has_exited(*v) && self.progress.get(v).is_some_and(may_lack)
            };
            context.term.decides(&none_gone, knows) && !context.term.voters.iter().any(lacks)
        };
        let lists: BTreeSet<u64> =
            self.progress.values().map(|s| s.list_version).chain([self.list_version]).collect();
        lists.into_iter().rev().find(|list| has(*list)).unwrap_or(0)
    }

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
        progress.agrees |= !steady && self.change.as_ref().is_some_and(|change| sent >= change.since);
    }

    /// Asks the voters to prolong the lease: at regular intervals, and at once if something waits for their answer.
    pub fn renew(&mut self, context: &mut Context<'_>) {
        let busy = self.is_busy();
        if !(self.lacks_lease(context) && busy && self.needs_lease()) {
            self.no_lease_since = None;
        } else {
            self.no_lease_since.get_or_insert(context.now);
        }
        // While the next term is being decided, only that one can prolong the lease.
        if context.is_proposing {
            return;
        }
        let next = self.change.as_ref().map_or(Vec::new(), |change| change.voters.clone());
        let steady = next.is_empty();
        let knows = self.knows_holders();
        // Once the lease is over, another keeper may replace voters that still answer this one (`L13`).
        let leased = self.lease_until(context.me, context.term, context.config).min(context.now);
        let mut holders = None;
        let due = |s: &Progress| {
            let behind = knows && s.list_version < self.list_version;
            let lacks = self.no_lease_since.is_some() || !steady && !s.agrees || behind;
            let answered = s.acked_sent_at >= s.renew_sent_at;
            let confirms = s.voter_time > 0 && !s.confirmed;
            let has_update =
                s.sent_list_version < self.list_version && behind || s.sent_steady != steady || confirms;
            let since = self.no_lease_since.is_some_and(|since| s.renew_sent_at < since);
            let soon = busy || s.sent_busy;
            let every = if soon { context.config.renew } else { context.config.hold / 3 };
            let next = s.renew_sent_at + if lacks { context.config.retry } else { every };
            (context.now >= next || answered && has_update || since).then_some(behind)
        };
        let targets = self.progress.iter().filter(|(id, _)| **id != context.me && !context.has_ended(**id));
        let targets: Vec<(MemberId, bool)> = targets.filter_map(|(id, s)| Some((*id, due(s)?))).collect();
        for (id, behind) in targets {
            if behind && holders.is_none() {
                holders = self.holders(context.me);
            }
            let Some(progress) = self.progress.get_mut(&id) else { continue };
            (progress.renew_sent_at, progress.sent_steady) = (context.now, steady);
            if knows {
                progress.sent_list_version = self.list_version;
            }
            progress.sent_busy = busy;
            progress.confirmed = progress.voter_time > 0;
            let holders = holders.clone().filter(|_| behind);
            let heard = progress.voter_time.saturating_sub(progress.ack_received_at.saturating_sub(leased));
            let (sent, list) = (context.now, self.list_version);
            let next = next.clone();
            context.send(id, Body::Renew { sent, heard, next, busy, list, holders });
        }
    }
}
