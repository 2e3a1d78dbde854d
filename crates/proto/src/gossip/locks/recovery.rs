//! Connects [`Recovery`](crate::recovery::Recovery) to the engine: answers its polls, forces its term, and
//! gives up the lost processes (`L24`).

use std::collections::BTreeSet;

use crate::budget::Class;
use crate::gossip::Gossip;
use crate::member::{Claim, FOLLOWS_RECOVERY, HAS_LOCKS, Liveness, MemberId};
use crate::output::CallError;
use crate::recovery::{REQUESTS_PER_STEP_MAX, RecoveryAction, RecoveryCall, RecoveryStatus, checksum};
use crate::time::{Mono, Now};
use crate::wire::{self, ForcedTerm, LOST_PROCESSES_MAX, LostProcess, Message, ProcessRecord, QuorumReport};

impl Gossip {
    /// Advances an operator's recovery of a lost quorum. Repeat it about every 50 ms while it returns
    /// [`RecoveryStatus::Polling`] or [`RecoveryStatus::Announcing`].
    ///
    /// # Errors
    /// [`CallError::Left`].
    pub fn recover_quorum(&mut self, now: Now, call: RecoveryCall) -> Result<RecoveryStatus, CallError> {
        self.check_not_leaving()?;
        let mut peers = self.live_lock_peers();
        let is_old =
            |id: &MemberId| self.roster.profile(*id).is_some_and(|p| p.revision & FOLLOWS_RECOVERY == 0);
        let old: Vec<MemberId> = peers.iter().copied().filter(is_old).collect();
        let is_isolated = !peers.iter().any(|id| self.is_heard(now, *id));
        if self.locking.recovery.has_forced(call) {
            peers.retain(|id| !is_old(id));
        } else if !old.is_empty() && !is_isolated {
            return Ok(RecoveryStatus::Unsupported(old));
        }
        // The only survivor takes a minute to declare its peers dead.
        if is_isolated && self.locking.recovery.is_unanswered(now.mono, call) {
            peers.clear();
        }
        let own = self.quorum_report(now, &peers);
        let mut missing = self.seed_census().missing();
        missing.extend(self.cold_start.missing(&self.roster).iter().map(ToString::to_string));
        let (status, action) =
            self.locking.recovery.step(now.mono, call, (self.roster.my_id(), &own), &peers, &missing);
        self.probe_lost(now);
        let poll = |forced: Option<ForcedTerm>| Message::QuorumPoll {
            asked: now.mono.0,
            forced: forced.map(Box::new),
        };
        match action {
            Some(RecoveryAction::Poll { to, forced }) => {
                for id in to {
                    // An older release cannot answer a poll, but can show that it still runs.
                    let message = if old.contains(&id) {
                        Message::Ping { seq: self.rng.u32(), origin: None }
                    } else {
                        poll(forced.clone())
                    };
                    self.post(id, message, Class::Detector);
                }
            }
            Some(RecoveryAction::Force { plan, known, base, candidates }) => {
                let at = self.locking.time(now);
                // Concurrent initiators must choose the same ID, so it holds the latest start of a member
                // instead of the current time.
                let started_ms = self.roster.live_profiles().map(|p| p.generation.0).fold(1, u64::max);
                let new_group = started_ms << 16 | own.view & 0xffff;
                let term = self.locking.locks.force_term(at, &known, new_group, base, candidates);
                // The call may end before its next step.
                for id in peers.into_iter().take(REQUESTS_PER_STEP_MAX) {
                    self.post(
                        id,
                        poll(Some(ForcedTerm { term: term.clone(), view: own.view })),
                        Class::Detector,
                    );
                }
                self.locking.recovery.record_forced(now.mono, plan, term, own.view);
                self.give_up_lost(now, &own.lost);
            }
            None => {}
        }
        Ok(status)
    }

    fn probe_lost(&mut self, now: Now) {
        let Some(addresses) = self.locking.recovery.take_pings() else { return };
        for to in addresses {
            let seq = self.rng.u32();
            self.post_to(to, Message::Ping { seq, origin: None }, Class::Detector);
        }
        for seed in self.join.addresses_to_find(&self.roster).into_iter().take(REQUESTS_PER_STEP_MAX) {
            self.join.send_hello_if_unseen(now, seed, &self.roster);
        }
    }

    pub(in crate::gossip) fn handle_quorum_poll(
        &mut self,
        now: Now,
        from: MemberId,
        asked: u64,
        forced: Option<Box<ForcedTerm>>,
    ) {
        let peers = self.live_lock_peers();
        if let Some(ForcedTerm { term, view }) = forced.map(|forced| *forced) {
            let (before, at) = (self.quorum_report(now, &peers), self.locking.time(now));
            self.locking.locks.adopt_forced_term(at, term);
            // With another view, this member could give up a process that the operator has not confirmed.
            self.give_up_lost(now, if before.view == view { &before.lost } else { &[] });
        }
        let mut report = self.quorum_report(now, &peers);
        let count = report.lost.len();
        report.lost.truncate(LOST_PROCESSES_MAX);
        loop {
            report.is_truncated = report.lost.len() < count;
            let message = Message::QuorumReport { asked, report: Box::new(report.clone()) };
            if self.fits_in_datagram_to(from, wire::message_bytes(&message)) || report.lost.pop().is_none() {
                return self.post(from, message, Class::Detector);
            }
        }
    }

    pub(in crate::gossip) fn handle_quorum_report(
        &mut self,
        from: MemberId,
        asked: u64,
        report: QuorumReport,
    ) {
        self.locking.recovery.handle_report(from, Mono(asked), report);
    }

    fn live_lock_peers(&self) -> BTreeSet<MemberId> {
        let with_locks = self.roster.live_profiles().filter(|profile| profile.revision & HAS_LOCKS != 0);
        with_locks.map(|profile| profile.id).filter(|id| *id != self.roster.my_id()).collect()
    }

    /// Whether the heartbeats of a peer arrive on time.
    fn is_heard(&self, now: Now, id: MemberId) -> bool {
        self.roster.liveness(id) == Some(Liveness::Alive)
            && self
                .detector
                .phi(now, id, &self.roster)
                .is_some_and(|phi| phi < self.config.detector.threshold)
    }

    fn quorum_report(&mut self, now: Now, peers: &BTreeSet<MemberId>) -> QuorumReport {
        let at = self.locking.time(now);
        self.update_locks_joined(at);
        let (locks, me) = (&self.locking.locks, self.roster.my_id());
        let voters: Vec<MemberId> = locks.state().into_iter().flat_map(|s| s.voters).map(|v| v.id).collect();
        let known = voters.iter().copied().chain(locks.possibly_running().filter(|id| !voters.contains(id)));
        let lost = known.filter(|id| *id != me && !peers.contains(id)).map(|id| {
            let record = self.exits.name_of(id).zip(self.exits.address_of(id));
            let record = record.map(|(name, address)| ProcessRecord { name, address });
            LostProcess { is_voter: voters.contains(&id), has_exited: locks.has_exited(id), id, record }
        });
        QuorumReport {
            is_blocked: locks.is_vote_blocked(),
            can_bootstrap: locks.can_bootstrap_with(&Vec::from_iter(peers.iter().copied())),
            is_synced: self.join.is_ready() && !self.health.heal.may_lack_updates(),
            lacks_seeds: !self.seed_census().missing().is_empty(),
            is_truncated: false,
            view: checksum(peers.iter().copied().chain([me])),
            token_floor: locks.token_floor(),
            term: locks.term().cloned(),
            lost: lost.collect(),
        }
    }

    /// Stops waiting for the lost processes, for their storage directories, and for missing seeds.
    fn give_up_lost(&mut self, now: Now, lost: &[LostProcess]) {
        let at = self.locking.time(now);
        for &LostProcess { id, .. } in lost {
            match self.roster.status(id) {
                Some((_, Liveness::Left)) => {}
                Some((incarnation, _)) => {
                    self.merge_status(now, &Claim::plain(id, incarnation, Liveness::Left))
                }
                None => self.locking.locks.presume_exit(at, id, at),
            }
        }
        self.cold_start.give_up_all(now.mono, &self.roster);
        self.join.give_up_seeds(&self.roster);
        self.resume_seed_calls(now);
    }
}
