//! Feeds [`LastVoters`](super::LastVoters), and exchanges it with peers.

use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_locks::types::LockRule;
use hearsay_locks::{Locks, Resumption};

use super::{LastVoters, Report};
use crate::coordination::forming::voters::first_lock::trusts_refusal;
use crate::coordination::forming::{Action, Context, Forming, View};
use crate::shared::member::{BOOTSTRAPS_MANUALLY, MemberId};
use crate::shared::output::SeedCheck;
use crate::shared::wire::{Directories, Message, ProcessRecord};
use crate::time::Mono;

/// The interval between polls. It grows to 8 s while nothing changes.
const POLL_INTERVAL: Backoff = Backoff::with_doublings(Duration::from_millis(250), 5);
/// Number of random peers that each poll asks.
const POLL_FANOUT: usize = 3;
/// After this many polls without news, a restart is probably no longer in progress.
const SETTLED_POLLS: u32 = 3;

/// Whether this member takes part in the wait for directories. It must have one, or know of one.
pub(in crate::coordination::forming) fn uses_directories(view: &View<'_>, locks: &Locks) -> bool {
    view.config.locks.is_bootstrap_manual || locks.has_storage() || locks.knows_voter_directory()
}

fn needs_directories(view: &View<'_>, locks: &Locks) -> bool {
    uses_directories(view, locks) && locks.lacks_group()
}

fn may_resume(view: &View<'_>, locks: &Locks) -> bool {
    needs_directories(view, locks) && !view.is_leaving
}

/// Tells the locks whether the peer `id` has manual bootstrap, and a storage directory.
pub(in crate::coordination::forming) fn report_bootstrap_mode(cx: &mut Context<'_>, id: MemberId) {
    let member_table = cx.view.member_table;
    let Some(peer) = member_table.profile(id).filter(|_| id != member_table.my_id()) else { return };
    if peer.revision & BOOTSTRAPS_MANUALLY != 0 {
        cx.locks.record_manual_peer(id);
    }
    cx.locks.record_peer_storage(id, peer.has_storage());
}

impl Forming {
    /// Whether this member has last voters to wait for: a peer has reported them, or it knows both a term and a member
    /// with a directory.
    fn knows_last_voters(&self, locks: &Locks) -> bool {
        let knows_term = locks.term().is_some() || self.saved_term.newest().is_some();
        let knows_directory = locks.has_storage() || locks.knows_voter_directory();
        !self.last_voters.voters.is_empty() || (knows_term && knows_directory)
    }

    /// Adds this member's own terms and directory to the table.
    fn refresh_last_voters(&mut self, cx: &Context<'_>) {
        if !self.knows_last_voters(cx.locks) {
            return;
        }
        let (own, saved) = (cx.locks.voted_terms(), cx.locks.saved_instances());
        let saved_terms = saved.iter().filter_map(|instance| instance.terms.as_ref());
        for terms in saved_terms.chain(&own).chain(self.saved_term.newest()) {
            self.last_voters.add_terms(terms);
        }
        let me = cx.view.member_table.my_id();
        // Early releases saved a vote without its terms, so it may hide a later one.
        let complete = saved.iter().filter(|instance| instance.terms.is_some() || instance.vote.group == 0);
        for id in complete.map(|instance| instance.vote.id).chain([me]) {
            self.last_voters.add_holder(id, me, cx.view.member_table);
        }
        let waived =
            Vec::from_iter(self.last_voters.voters.keys().copied().filter(|id| self.may_waive(cx, *id)));
        self.last_voters.waive(&waived);
    }

    /// Whether the last voter `id` had no directory, and has exited. Every seed must then agree to the next group, as
    /// in a cluster without storage (`L31`). Manual bootstrap never relies on the seeds.
    fn may_waive(&self, cx: &Context<'_>, id: MemberId) -> bool {
        if cx.locks.is_bootstrap_manual() || !cx.locks.is_diskless(id) {
            return false;
        }
        if cx.view.member_table.is_live(id) {
            return false;
        }
        let is_replaced = |record: ProcessRecord| self.exits.has_live_member_at(record.address);
        self.saved_term.has_exited(&cx.view, cx.locks, id) || self.record_of(id).is_some_and(is_replaced)
    }

    /// Checks the ports of the missing voters on this machine. Only another member may know which had no directory.
    fn check_ports_of_missing(&self, cx: &mut Context<'_>) {
        let missing = self.last_voters.missing(cx.view.member_table);
        for at in missing.into_iter().filter_map(|id| Some(self.record_of(id)?.address)) {
            if !at.ip().is_unspecified() && trusts_refusal(&cx.view, at) {
                let check = SeedCheck { at, requested_at: cx.at(), is_tcp_enough: false };
                cx.actions.push(Action::CheckPorts(check));
            }
        }
    }

    /// Whether the next group needs every seed: there are no last voters, or one of them had no directory.
    pub fn needs_all_seeds(&self, view: &View<'_>, locks: &Locks) -> bool {
        if locks.is_bootstrap_manual() {
            return false;
        }
        !self.are_directories_back(view, locks) || self.last_voters.has_waived_voter()
    }

    /// The last voters whose directories locks wait for.
    pub fn missing_directories(&self, view: &View<'_>, locks: &Locks) -> Vec<MemberId> {
        if needs_directories(view, locks) { self.last_voters.missing(view.member_table) } else { Vec::new() }
    }

    /// Whether locks resume without an operator as soon as the members agree.
    pub fn are_directories_back(&self, view: &View<'_>, locks: &Locks) -> bool {
        needs_directories(view, locks) && self.last_voters.are_all_back(view.member_table)
    }

    /// Whether any other bootstrap could create a group beside that of the last voters, or beside the one that their
    /// directories resume.
    pub fn must_resume(&self, view: &View<'_>, locks: &Locks) -> bool {
        let is_disabled = |rule| view.config.locks.experiment_disables(rule);
        if is_disabled(LockRule::MustResume) || is_disabled(LockRule::SavedVoters) {
            return false;
        }
        needs_directories(view, locks) && self.last_voters.can_hide_group(view.member_table)
    }

    /// Whether no member has arrived and no directory has returned for about two seconds.
    pub fn have_directories_settled(&self) -> bool {
        self.last_voters.quiet_polls >= SETTLED_POLLS
    }

    /// Updates the table that [`Forming::resumption`] reads.
    pub(in crate::coordination::forming) fn prepare_resumption(&mut self, cx: &Context<'_>) {
        if may_resume(&cx.view, cx.locks) {
            self.refresh_last_voters(cx);
        }
    }

    /// The [`Resumption`], if this member may start the next group without an operator.
    pub(in crate::coordination::forming) fn resumption(
        &self,
        view: &View<'_>,
        locks: &Locks,
    ) -> Option<Resumption> {
        if !may_resume(view, locks) {
            return None;
        }
        self.last_voters.resumption(locks.has_storage(), view.member_table)
    }

    /// Records that an operator has given up the process `id`, unless this member still reaches it.
    pub(in crate::coordination::forming) fn give_up_last_voter(&mut self, cx: &Context<'_>, id: MemberId) {
        if uses_directories(&cx.view, cx.locks) && !cx.view.member_table.is_live(id) {
            self.refresh_last_voters(cx);
            self.last_voters.give_up(id);
            self.saved_term.record_exits(&[id]);
        }
    }

    pub(in crate::coordination::forming) fn directories_deadline(
        &self,
        view: &View<'_>,
        locks: &Locks,
    ) -> Mono {
        if !needs_directories(view, locks) || !self.knows_last_voters(locks) {
            return Mono::FAR;
        }
        self.last_voters.polled_at + POLL_INTERVAL.delay(self.last_voters.quiet_polls)
    }

    pub(in crate::coordination::forming) fn poll_for_directories(&mut self, cx: &mut Context<'_>) {
        self.last_voters.polled_at = cx.now.mono;
        self.last_voters.quiet_polls = self.last_voters.quiet_polls.saturating_add(1);
        self.try_weak_evidence(cx);
        self.prepare_resumption(cx);
        if self.resumption(&cx.view, cx.locks).is_some() {
            // Seeds that turn out to be stopped do not count, which may give this member its majority.
            cx.locks.request_seed_check(cx.at());
        }
        self.update_locks(cx);
        self.check_ports_of_missing(cx);
        let mut unnamed = self.last_voters.missing(cx.view.member_table);
        unnamed.retain(|id| self.record_of(*id).is_none());
        for to in cx.view.member_table.pick_live(cx.rng, POLL_FANOUT) {
            self.report_directories(cx, to, Report::Poll);
            cx.actions
                .extend(unnamed.iter().map(|&id| Action::Send { to, message: Message::VoterPoll { id } }));
        }
    }

    /// Sends the table to a peer.
    pub(in crate::coordination::forming) fn report_directories(
        &mut self,
        cx: &mut Context<'_>,
        to: MemberId,
        kind: Report,
    ) {
        if needs_directories(&cx.view, cx.locks) && self.knows_last_voters(cx.locks) {
            self.refresh_last_voters(cx);
            let report = Box::new(self.last_voters.report(kind));
            cx.actions.push(Action::Send { to, message: Message::Directories(report) });
        }
    }

    /// Tells a member that is about to learn the term that its voters have directories. It may never meet them.
    pub(in crate::coordination::forming) fn introduce_directories(&self, cx: &mut Context<'_>, to: MemberId) {
        let has_lost_quorum = || cx.locks.term().is_some() && !cx.locks.can_decide();
        if cx.locks.knows_voter_directory() && has_lost_quorum() {
            let report = Box::new(LastVoters::default().report(Report::Reply));
            cx.actions.push(Action::Send { to, message: Message::Directories(report) });
        }
    }

    pub fn handle_directories(&mut self, cx: &mut Context<'_>, from: MemberId, report: &Directories) {
        cx.locks.record_directory_report();
        if !uses_directories(&cx.view, cx.locks) || !cx.locks.lacks_group_at(cx.at()) {
            return;
        }
        self.last_voters.merge(from, report, cx.view.member_table);
        let given_up = report.voters.iter().filter(|voter| voter.is_given_up);
        self.saved_term.record_exits(&Vec::from_iter(given_up.map(|voter| voter.id)));
        self.update_locks(cx);
        if report.is_request {
            self.report_directories(cx, from, Report::Reply);
        }
    }
}
