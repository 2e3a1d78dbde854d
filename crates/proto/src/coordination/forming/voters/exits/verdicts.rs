//! Feeds the [`ExitDetector`], and reports to the locks which processes have exited (`L14`).

use std::net::SocketAddr;

use hearsay_locks::Locks;
use hearsay_locks::types::{LockRule, Presence};

use super::{ExitAction, ExitContext, ExitDetector, Verdict};
use crate::coordination::forming::voters::resumption::report_bootstrap_mode;
use crate::coordination::forming::{Action, Context, Forming, View};
use crate::shared::member::{Incarnation, MemberId};

impl Forming {
    /// Whether this member has evidence that the process of the member `id` has exited, and is not just
    /// unreachable.
    pub fn has_exit_evidence(&self, view: &View<'_>, locks: &Locks, id: MemberId) -> bool {
        self.verdict(view, id) == Verdict::Exited || locks.has_exited(id)
    }

    /// Handles a new member, or a change of a member's liveness or record.
    pub fn handle_member(&mut self, cx: &mut Context<'_>, id: MemberId) {
        self.objections.record_members(cx.view.member_table);
        if cx.view.member_table.is_live(id) {
            self.saved_term.share_again();
        }
        self.last_voters.record_news();
        report_bootstrap_mode(cx, id);
        self.with_exits(cx, |exits, cx| exits.handle_member(id, cx.member_table));
    }

    /// Records that a newer instance has taken the name of `old`.
    pub fn handle_replaced(&mut self, cx: &mut Context<'_>, old: MemberId) {
        self.with_exits(cx, |exits, _| exits.handle_replaced(old));
    }

    /// Records that this or another member has seen the process `id` exit. `accused` is the incarnation number in
    /// the other member's report.
    pub fn handle_witness(&mut self, cx: &mut Context<'_>, id: MemberId, accused: Option<Incarnation>) {
        self.with_exits(cx, |exits, cx| exits.handle_witness(id, accused, cx.member_table));
    }

    /// Handles a datagram from any process. `acks` are the sequence numbers of its ACKs that were not relayed.
    pub fn handle_datagram(
        &mut self,
        cx: &mut Context<'_>,
        from: SocketAddr,
        sender: MemberId,
        acks: impl IntoIterator<Item = u32>,
    ) {
        self.recovery.handle_sender(sender);
        self.record_voter_heard(cx, sender);
        for seq in acks {
            self.with_exits(cx, |exits, cx| exits.handle_ack(cx, from, sender, seq));
        }
        self.with_exits(cx, |exits, cx| exits.handle_sender(cx, from, sender));
    }

    /// Drops a member that the member table has forgotten. A voter keeps its name and address (`L30`).
    pub fn forget(&mut self, locks: &mut Locks, id: MemberId) {
        if !self.absent.keep(locks, id) {
            self.exits.forget(id);
        }
        self.objections.forget(id);
        locks.forget(id);
    }

    /// Runs `input` on the exit detector, and executes the actions that it returns.
    pub(in crate::coordination::forming) fn with_exits<A: IntoIterator<Item = ExitAction>>(
        &mut self,
        cx: &mut Context<'_>,
        input: impl FnOnce(&mut ExitDetector, &mut ExitContext<'_>) -> A,
    ) {
        let (now, lock_time, member_table) = (cx.now.mono, cx.at(), cx.view.member_table);
        let actions = input(
            &mut self.exits,
            &mut ExitContext { now, lock_time, member_table, locks: cx.locks, rng: cx.rng },
        );
        for action in actions {
            self.run_exit_action(cx, action);
        }
    }

    fn run_exit_action(&mut self, cx: &mut Context<'_>, action: ExitAction) {
        match action {
            ExitAction::Ping { to, seq } => cx.actions.push(Action::Ping { to, seq }),
            ExitAction::PingInstance { id, seq } => {
                let address = cx.view.address_of(id).or(self.exits.address_of(id));
                cx.actions.extend(address.map(|to| Action::Ping { to, seq }));
            }
            ExitAction::Report(id) => self.report_verdict(cx, id),
            ExitAction::GiveUp(id) => {
                cx.locks.remove_by_operator(cx.at(), id);
                self.record_removal(id);
                self.give_up_last_voter(cx, id);
            }
            ExitAction::Contest { address, new_id } => self.contest_address(cx, address, new_id),
            ExitAction::Displaced(id) => {
                if cx.view.config.locks.experiment_disables(LockRule::AddressWait) {
                    cx.locks.handle_peer(cx.at(), id, Presence::Exited);
                }
            }
            ExitAction::Refuted(id) => {
                cx.actions.push(Action::DoubtExit(id));
                cx.locks.clear_exit(cx.at(), id);
            }
        }
    }

    fn verdict(&self, view: &View<'_>, id: MemberId) -> Verdict {
        self.exits.verdict(id, view.member_table, view.observed.witnesses(id))
    }

    fn report_verdict(&mut self, cx: &mut Context<'_>, id: MemberId) {
        let (at, verdict) = (cx.at(), self.verdict(&cx.view, id));
        if verdict != Verdict::Running {
            self.resume_calls(cx);
        } else if cx.locks.counts_as_exited(id)
            && let Some(address) = cx.view.address_of(id)
        {
            // The process counts as exited, but the member table lists it as live. The table may be outdated,
            // so ping the process, and withdraw the exit only if it answers.
            self.with_exits(cx, |exits, cx| exits.check_running(cx, id, address));
        }
        match verdict {
            Verdict::Running => cx.locks.handle_peer(at, id, Presence::Alive),
            Verdict::Silent => cx.locks.handle_peer(at, id, Presence::Dead),
            Verdict::Displaced(since) => cx.locks.presume_exit(at, id, since),
            Verdict::Exited => cx.locks.handle_peer(at, id, Presence::Exited),
        }
    }

    fn contest_address(&mut self, cx: &mut Context<'_>, address: SocketAddr, new_id: Option<MemberId>) {
        // Only in experiments that disable the `FirstHand` rule: treat a new member record as evidence that
        // earlier processes at the same address have exited.
        if cx.view.config.locks.experiment_disables(LockRule::FirstHand) && new_id.is_some() {
            let sharing = self.exits.instances_sharing_address(address, cx.view.member_table);
            for id in sharing.into_iter().filter(|id| new_id != Some(*id)) {
                cx.locks.handle_peer(cx.at(), id, Presence::Exited);
            }
        }
        self.with_exits(cx, |exits, cx| exits.contest(cx, address, new_id));
    }
}
