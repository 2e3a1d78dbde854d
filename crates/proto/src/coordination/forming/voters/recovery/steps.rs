//! Runs a [`Recovery`](super::Recovery): builds its reports, forces its term, and gives up the lost processes.

use std::collections::BTreeSet;

use hearsay_locks::Locks;

use super::{REQUESTS_PER_STEP_MAX, RecoveryAction, RecoveryCall, RecoveryStatus, checksum};
use crate::coordination::forming::{Action, Context, Forming, View};
use crate::shared::member::{Liveness, MemberId, Statement};
use crate::shared::wire::{ForcedTerm, LostProcess, Message, QuorumReport};
use crate::time::Mono;

fn live_peers(View { member_table, .. }: &View<'_>) -> BTreeSet<MemberId> {
    member_table.live_ids().filter(|id| *id != member_table.my_id()).collect()
}

fn give_up_lost(cx: &mut Context<'_>, lost: &[LostProcess]) {
    let mut statements = Vec::new();
    for &LostProcess { id, .. } in lost {
        match cx.view.member_table.status(id) {
            Some((_, Liveness::Left)) => {}
            Some((incarnation, _)) => statements.push(Statement::plain(id, incarnation, Liveness::Left)),
            None => cx.locks.presume_exit(cx.at(), id, cx.at()),
        }
    }
    cx.actions.push(Action::GiveUp(statements));
}

impl Forming {
    /// Advances an operator's recovery of a lost quorum. `has_updates` is whether this member has missed no update.
    pub fn recover(&mut self, cx: &mut Context<'_>, call: RecoveryCall, has_updates: bool) -> RecoveryStatus {
        let (now, view) = (cx.now, cx.view);
        let member_table = view.member_table;
        let mut peers = live_peers(&view);
        let is_isolated =
            !peers.iter().any(|id| member_table.is_alive(*id) && view.observed.is_heard(now, *id));
        // The only survivor may not have declared its peers dead yet.
        if is_isolated && self.recovery.is_unanswered(now.mono, call) {
            peers.clear();
        }
        let mut own = self.report_among(cx, &peers, has_updates);
        let awaited = self.missing_directories(&view, cx.locks);
        if !awaited.is_empty() {
            own.can_bootstrap = false;
            own.lost.extend(awaited.into_iter().map(|id| self.describe_lost(cx.locks, id, true)));
        }
        let mut missing = self.census(&view).missing();
        missing.extend(self.cold_start.missing(member_table).iter().map(ToString::to_string));
        let (status, action) =
            self.recovery.step(now.mono, call, (member_table.my_id(), &own), &peers, &missing);
        if let Some(addresses) = self.recovery.take_pings() {
            addresses.into_iter().for_each(|to| cx.ping(to));
            cx.actions
                .extend(view.addresses_to_find().into_iter().take(REQUESTS_PER_STEP_MAX).map(Action::Search));
        }
        let poll = |forced: Option<ForcedTerm>| Message::QuorumPoll {
            asked: now.mono.0,
            forced: forced.map(Box::new),
        };
        match action {
            Some(RecoveryAction::Poll { to, forced }) => {
                for to in to {
                    cx.actions.push(Action::Send { to, message: poll(forced.clone()) });
                }
            }
            Some(RecoveryAction::Force { plan, known, base, candidates }) => {
                // Concurrent initiators must choose the same ID, so it holds the latest start of a member instead
                // of the current time.
                let started_ms = member_table.live_profiles().map(|p| p.generation.0).fold(1, u64::max);
                let new_group = started_ms << 16 | own.view & 0xffff;
                let term = cx.locks.force_term(cx.at(), &known, new_group, base, candidates);
                // The call may end before its next step.
                for to in peers.into_iter().take(REQUESTS_PER_STEP_MAX) {
                    let message = poll(Some(ForcedTerm { term: term.clone(), view: own.view }));
                    cx.actions.push(Action::Send { to, message });
                }
                self.recovery.record_forced(now.mono, plan, term, own.view);
                give_up_lost(cx, &own.lost);
            }
            None => {}
        }
        status
    }

    /// Adopts the term that a peer's recovery has forced.
    pub fn handle_forced_term(&mut self, cx: &mut Context<'_>, ForcedTerm { term, view }: ForcedTerm) {
        let before = self.quorum_report(cx, false);
        cx.locks.adopt_forced_term(cx.at(), term);
        // With another view, this member could give up a process that the operator has not confirmed.
        give_up_lost(cx, if before.view == view { &before.lost } else { &[] });
    }

    /// Handles a peer's response to the poll that this member sent at `asked`.
    pub fn handle_quorum_report(&mut self, from: MemberId, asked: Mono, report: QuorumReport) {
        self.recovery.handle_report(from, asked, report);
    }

    /// This member's response to a poll. `has_updates` is whether it has missed no update.
    pub fn quorum_report(&mut self, cx: &mut Context<'_>, has_updates: bool) -> QuorumReport {
        let peers = live_peers(&cx.view);
        self.report_among(cx, &peers, has_updates)
    }

    fn report_among(
        &mut self,
        cx: &mut Context<'_>,
        peers: &BTreeSet<MemberId>,
        has_updates: bool,
    ) -> QuorumReport {
        self.update_locks(cx);
        let (locks, me) = (&*cx.locks, cx.view.member_table.my_id());
        let voters: Vec<MemberId> = locks.state().into_iter().flat_map(|s| s.voters).map(|v| v.id).collect();
        let known = voters.iter().copied().chain(locks.possibly_running().filter(|id| !voters.contains(id)));
        let lost = known.filter(|id| *id != me && !peers.contains(id));
        let lost = lost.map(|id| self.describe_lost(locks, id, voters.contains(&id)));
        QuorumReport {
            is_blocked: locks.is_vote_blocked(),
            can_bootstrap: locks.can_bootstrap_with(&Vec::from_iter(peers.iter().copied())),
            is_synced: cx.view.join.is_synced && has_updates,
            lacks_seeds: !self.census(&cx.view).missing().is_empty()
                || self.objects(&cx.view)
                || self.awaited_for_locks(&cx.view).is_some(),
            is_truncated: false,
            view: checksum(peers.iter().copied().chain([me])),
            token_floor: locks.token_floor(),
            term: locks.term().cloned(),
            lost: lost.collect(),
        }
    }

    fn describe_lost(&self, locks: &Locks, id: MemberId, is_voter: bool) -> LostProcess {
        LostProcess { is_voter, has_exited: locks.has_exited(id), id, record: self.record_of(id) }
    }

    /// Stops waiting for missing storage directories and seeds, after [`Action::GiveUp`].
    pub fn give_up_missing(&mut self, cx: &mut Context<'_>) {
        self.give_up_updates(cx.now.mono, cx.view.member_table);
        self.cold_start.give_up_all(cx.now.mono, cx.view.member_table);
        self.founding.has_found_cluster = true;
        self.objections.record_cluster();
        self.resume_calls(cx);
    }
}
