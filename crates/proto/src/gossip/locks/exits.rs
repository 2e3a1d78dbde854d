//! Connects the [`ExitDetector`] to the engine: sends its pings, and tells the locks which processes have
//! exited (`L14`).

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::types::{LockRule, Presence};

use crate::budget::Class;
use crate::exits::{ExitAction, ExitContext, ExitDetector, Verdict, Witnesses};
use crate::gossip::Gossip;
use crate::member::{Incarnation, MemberId};
use crate::time::Now;
use crate::wire::Message;

impl Gossip {
    /// Whether this member has evidence that the process of the member `id` has exited, and is not just
    /// unreachable.
    pub fn has_exit_evidence(&self, id: MemberId) -> bool {
        self.exit_verdict(id) == Verdict::Exited || self.locking.locks.has_exited(id)
    }

    /// The members whose processes the locks consider exited. This includes members that are only presumed to
    /// have exited, which is enough to restore a lost quorum of voters (`L15`).
    pub fn locks_exited(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.locking.locks.exited()
    }

    /// The name and address of each member that was wrongly considered exited and then answered a ping,
    /// within the last ten minutes.
    pub fn refuted_exits(&self, now: Now) -> Vec<(Arc<str>, SocketAddr)> {
        self.exits.refuted(now.mono)
    }

    /// Notifies the locks of a new member, or of a change of its liveness or record.
    pub(crate) fn update_locks_member(&mut self, now: Now, id: MemberId) {
        self.report_missing_connection(id);
        self.update_placement(id);
        self.with_exits(now, |exits, cx| exits.handle_member(id, cx.roster));
    }

    /// Records that this or another member has seen the process of `id` exit; see
    /// [`ExitDetector::handle_witness`].
    pub(crate) fn record_exit_witness(&mut self, now: Now, id: MemberId, accused: Option<Incarnation>) {
        self.with_exits(now, |exits, cx| exits.handle_witness(id, accused, cx.roster));
    }

    /// Runs `input` on the exit detector, and executes the actions that it returns.
    pub(in crate::gossip) fn with_exits<A: IntoIterator<Item = ExitAction>>(
        &mut self,
        now: Now,
        input: impl FnOnce(&mut ExitDetector, &mut ExitContext<'_>) -> A,
    ) {
        let mut cx = ExitContext {
            now: now.mono,
            lock_time: self.locking.clock(now),
            roster: &self.roster,
            locks: &self.locking.locks,
            rng: &mut self.rng,
        };
        for action in input(&mut self.exits, &mut cx) {
            self.run_exit_action(now, action);
        }
    }

    fn run_exit_action(&mut self, now: Now, action: ExitAction) {
        match action {
            ExitAction::Ping { to, seq } => {
                self.post_to(to, Message::Ping { seq, origin: None }, Class::Detector)
            }
            ExitAction::PingInstance { id, seq } => {
                if let Some(to) = self.address_of(id).or(self.exits.address_of(id)) {
                    self.post_to(to, Message::Ping { seq, origin: None }, Class::Detector);
                }
            }
            ExitAction::Report(id) => self.report_verdict(now, id),
            ExitAction::GiveUp(id) => {
                let at = self.locking.time(now);
                self.locking.locks.remove_by_operator(at, id);
                self.cold_start.record_removal(id);
            }
            ExitAction::Contest { address, new_id } => self.contest_address(now, address, new_id),
            ExitAction::Displaced(id) => {
                let at = self.locking.time(now);
                if self.config.locks.lacks(LockRule::AddressWait) {
                    self.locking.locks.handle_peer(at, id, Presence::Exited);
                }
            }
            ExitAction::Refuted(id) => {
                self.detector.doubt_exit(id);
                let at = self.locking.time(now);
                self.locking.locks.clear_exit(at, id);
            }
        }
    }

    fn exit_verdict(&self, id: MemberId) -> Verdict {
        let witnesses = Witnesses {
            saw_exit: self.detector.is_exit_witnessed(id),
            is_connected: self.detector.has_connection(id),
        };
        self.exits.verdict(id, &self.roster, witnesses)
    }

    fn report_verdict(&mut self, now: Now, id: MemberId) {
        let (at, verdict) = (self.locking.time(now), self.exit_verdict(id));
        if verdict != Verdict::Running {
            self.resume_seed_calls(now);
        } else if self.locking.locks.counts_as_exited(id)
            && let Some(address) = self.address_of(id)
        {
            // The process counts as exited, but the member table lists it as live. The table may be outdated,
            // so ping the process, and withdraw the exit only if it answers.
            self.with_exits(now, |exits, cx| exits.check_running(cx, id, address));
        }
        let locks = &mut self.locking.locks;
        match verdict {
            Verdict::Running => locks.handle_peer(at, id, Presence::Alive),
            Verdict::Silent => locks.handle_peer(at, id, Presence::Dead),
            Verdict::Displaced(since) => locks.presume_exit(at, id, since),
            Verdict::Exited => locks.handle_peer(at, id, Presence::Exited),
        }
    }

    fn contest_address(&mut self, now: Now, address: SocketAddr, new_id: Option<MemberId>) {
        let at = self.locking.time(now);
        // Only in experiments that disable the `FirstHand` rule: treat a new member record as evidence that
        // earlier processes at the same address have exited.
        if self.config.locks.lacks(LockRule::FirstHand) && new_id.is_some() {
            for id in self
                .exits
                .instances_sharing_address(address, &self.roster)
                .into_iter()
                .filter(|id| new_id != Some(*id))
            {
                self.locking.locks.handle_peer(at, id, Presence::Exited);
            }
        }
        self.with_exits(now, |exits, cx| exits.contest(cx, address, new_id));
    }
}
