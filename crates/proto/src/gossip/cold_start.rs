//! Connects [`ColdStart`](crate::cold_start::ColdStart) to the engine. After all members have restarted,
//! atomic updates are blocked until the members that may have run last are back, because their storage
//! may have the newest values (`U12`). Members exchange their saved voter lists to learn whom to wait for.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::LockRule;

use super::Gossip;
use crate::budget::Class;
use crate::cold_start::{ColdStartView, Contacts, has_storage};
use crate::member::{Incarnation, MemberId};
use crate::time::{Mono, Now};
use crate::wire::{Message, SavedVoters};

/// Number of random peers to which a member periodically sends its saved voter list while voters are missing.
const VOTER_LIST_FANOUT: usize = 3;

impl Gossip {
    /// The names of the missing voters that block updates, and how long updates
    /// have been blocked. `None` if updates can run.
    pub fn awaited_voters(&self, now: Now) -> Option<(Vec<Arc<str>>, Duration)> {
        let waited = self.cold_start.blocked_for(now.mono, &self.roster).filter(|_| self.awaits_voters())?;
        Some((self.cold_start.missing(&self.roster), waited))
    }

    /// Explains to the user why atomic updates cannot run, for example which voters are missing. `None` if
    /// there is no known problem.
    pub fn updates_problem(&self, now: Now) -> Option<String> {
        if let Some((names, _)) = self.awaited_voters(now) {
            let names = names.join(", ");
            return Some(format!(
                "updates wait for {names}, whose storage may have newer values; start that member with its \
                 directory, or call forceLeave for it"
            ));
        }
        let merging = "updates wait until the members have merged their stored data";
        self.describe_missing_quorum().or_else(|| self.awaits_voters().then(|| merging.to_owned()))
    }

    /// Whether the voters for which `is_away` holds could confirm updates on their own.
    fn could_continue_without_me(&self, is_away: impl Fn(MemberId) -> bool) -> bool {
        let Some(term) = self.locks_term() else { return false };
        let exited: BTreeSet<MemberId> =
            term.voters.iter().copied().filter(|id| self.has_exit_evidence(*id)).collect();
        term.is_quorum(&exited, |id| id != self.roster.my_id() && is_away(id))
    }

    /// Records that the other voters may have declared this member dead, and confirmed updates without it (`U13`).
    pub(super) fn record_absence(&mut self, now: Now) {
        if self.cold_start.has_peer_directories(&self.roster)
            && self.could_continue_without_me(|_| true)
            && let Some(term) = self.locking.locks.term()
        {
            self.cold_start.record_absence(now, term);
        }
    }

    /// Checks whether this member has been paused or isolated for long enough to be declared dead. It cannot
    /// rely on being told, because the members that declared it dead may have exited.
    pub(super) fn detect_absence(&mut self, now: Now) {
        if !self.cold_start.has_peer_directories(&self.roster) {
            return;
        }
        let (patience, beat_period) = (self.config.detector.patience, self.config.detector.beat_period);
        let was_paused = self.wait_deadline + patience <= now.mono;
        if was_paused || self.detector.silence(now) >= patience.max(beat_period * 3 / 2) {
            self.record_absence(now);
        }
    }

    /// Checks whether a peer still suspects this member long after its refutation, because that peer cannot hear it.
    pub(super) fn detect_unheard_refutation(&mut self, now: Now, incarnation: Incarnation) {
        if self.cold_start.track_suspicion(now.mono, incarnation) >= self.config.detector.patience / 2 {
            self.record_absence(now);
        }
    }

    /// Checks whether this member is on the minority side of a partition. The other side may have suspected it
    /// first, so half of the patience counts.
    fn detect_minority(&mut self, now: Now) {
        let is_cut_off = self.could_continue_without_me(|id| !self.roster.is_alive(id));
        let lasted = self.cold_start.track_cut_off(now.mono, is_cut_off);
        if lasted.is_some_and(|lasted| lasted >= self.config.detector.patience / 2) {
            self.record_absence(now);
        }
    }

    /// Whether atomic updates are blocked because a storage directory may have newer values. If so, this member
    /// neither completes the reads of its own updates nor responds to those of peers.
    pub(super) fn awaits_voters(&self) -> bool {
        self.cold_start.blocks_updates(&self.roster) && !self.config.locks.lacks(LockRule::SavedVoters)
    }

    /// Sends this member's saved voter list to a peer, unless neither member has storage. `is_request` asks
    /// the peer to respond with its own list.
    fn report_saved_voters(&mut self, to: MemberId, is_request: bool) {
        if has_storage(to, &self.roster) || self.persistence.is_on() {
            let (report, survivors) = self.cold_start.report(is_request, &self.roster);
            // Use the traffic class of responses to update reads (RESERVED), so that such a response cannot
            // overtake the voter list.
            self.post(to, Message::SavedVoters(report), Class::Entries);
            if let Some(survivors) = survivors {
                self.post(to, Message::Survivors(survivors), Class::Entries);
            }
        }
    }

    fn report_saved_voters_to_all(&mut self) {
        let others = self.roster.live_ids().filter(|id| *id != self.roster.my_id());
        others.collect::<Vec<_>>().into_iter().for_each(|to| self.report_saved_voters(to, false));
    }

    /// Sends the saved voter list to a joining member if this member has all confirmed updates. A member that
    /// restarts into a running cluster thus learns that it need not wait for missing voters.
    pub(super) fn piggyback_saved_voters(&mut self, to: MemberId) {
        if self.cold_start.is_current() {
            self.report_saved_voters(to, false);
        }
    }

    /// Returns whether this member may respond to the read request (RESERVE) of a peer's atomic update. If
    /// this member may lack confirmed updates, it first sends its saved voter list, so that a requester
    /// without storage also waits for the missing voters.
    pub(super) fn may_answer_update_read(&mut self, from: MemberId) -> bool {
        if !self.cold_start.is_current() {
            self.report_saved_voters(from, true);
        }
        !self.awaits_voters()
    }

    /// Records that all live members have responded to the read phase of a local update.
    pub(super) fn record_completed_read(&mut self) {
        let term = self.locking.locks.term();
        if term.is_some_and(|term| self.cold_start.record_update(term, &self.roster)) {
            self.report_saved_voters_to_all();
        }
    }

    pub(super) fn handle_saved_voters(&mut self, now: Now, from: MemberId, report: &SavedVoters) {
        self.cold_start.handle_report(now, from, report, &self.roster);
        if report.is_request {
            self.report_saved_voters(from, false);
        }
    }

    /// Makes all members stop waiting for the named voter. Returns false if updates were not waiting for it.
    pub(super) fn give_up_saved_voter(&mut self, now: Now, name: &str) -> bool {
        let was_awaited = self.cold_start.give_up(now.mono, name, &self.roster);
        if was_awaited {
            self.report_saved_voters_to_all();
        }
        was_awaited
    }

    pub(super) fn cold_start_deadline(&self) -> Mono {
        self.cold_start.deadline(self.locks_term(), self.join.has_all_it_can_store(), &self.roster)
    }

    pub(super) fn cold_start_timeout(&mut self, now: Now) {
        self.detect_minority(now);
        let view = ColdStartView {
            roster: &self.roster,
            term: self.locking.locks.term(),
            is_synced: self.join.has_all_it_can_store(),
            presume_dead_after: self.config.locks.presume_dead_after.map(Duration::from_micros),
            has_exited: &|id| self.locking.locks.counts_as_exited(id),
        };
        let Some(Contacts { unmerged, asked }) = self.cold_start.handle_timeout(now.mono, &view) else {
            return;
        };
        // Ask these members to compare entries now. In a large cluster, regular heartbeats might never reach
        // them.
        for id in unmerged.into_iter().filter(|id| self.roster.is_live(*id)) {
            self.detector.confirm(now, id);
        }
        let Some(mut peers) = asked else { return };
        peers.extend(self.roster.pick_live(&mut self.rng, VOTER_LIST_FANOUT));
        peers.retain(|id| *id != self.roster.my_id() && self.roster.is_live(*id));
        peers.sort_unstable();
        peers.dedup();
        peers.into_iter().for_each(|to| self.report_saved_voters(to, true));
    }
}
