//! Keeps members that restart from disk from bootstrapping a group beside the voters that they have saved (`L31`).
//!
//! Each member answers a search for a group with the newest term that it has saved, and with the exits that its
//! directory proves. The initiator needs an answer from every live member anyway, so it decides for all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hearsay_locks::Locks;
use hearsay_locks::types::{LockRule, VotedTerms};

use super::first_lock::trusts_refusal;
use super::{Action, Context, Forming, View};
use crate::shared::member::{Liveness, MemberId};
use crate::shared::output::SeedCheck;
use crate::shared::roster::Roster;
use crate::shared::saved_rows::{SavedPeer, VoterNote, VoterNotes, Write};
use crate::shared::wire::{Message, ProcessRecord, SAVED_EXITS_MAX, SavedTerm, VoterRecord};
use crate::time::Mono;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Number of random peers that each check asks for the processes that have used their directories.
const CHECK_FANOUT: usize = 4;
/// How often a member without lock requests sends SAVED_TERM after it has met a peer or learned something new.
const SHARING_ROUNDS: u32 = 3;

/// What the storage directories of the live members say about the last group of voters.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct SavedTermWait {
    /// The newest terms in this directory or in a peer's report.
    newest: Option<VotedTerms>,
    /// The processes that have used this directory, each with the first token of its last term.
    predecessors: BTreeMap<MemberId, u64>,
    /// The saved peers, and the voters of `newest` that peers have named. The IP address is unspecified for a
    /// neighbor on a machine that this directory may have left.
    records: BTreeMap<MemberId, ProcessRecord>,
    /// The processes that this directory saw leave, and the voters of `newest` that peers saw leave.
    left: BTreeSet<MemberId>,
    /// The other voters of `newest` that count as exited.
    exited: BTreeSet<MemberId>,
    /// The notes that this process has saved.
    written: VoterNotes,
    /// Whether a peer or a port check has added something that belongs in the notes.
    has_news: bool,
    check_at: Mono,
    checks: usize,
    share_at: Mono,
    sharing_rounds_left: u32,
}

impl SavedTermWait {
    /// Restores a stored row. Unlike a revival (`L22`), this also trusts the votes in a copy of a directory.
    pub fn restore(&mut self, row: &Write) {
        match row {
            Write::Own(own) => _ = self.predecessors.entry(own.id).or_default(),
            Write::Vote { saved, .. } => {
                self.predecessors.insert(saved.vote.id, saved.terms.as_ref().map_or(0, |t| t.current.base));
                if saved.has_left {
                    self.left.insert(saved.vote.id);
                }
                if let Some(terms) = &saved.terms {
                    self.adopt(terms);
                }
            }
            Write::VoterNotes(notes) => self.restore_notes(notes),
            _ => {}
        }
    }

    fn restore_notes(&mut self, notes: &VoterNotes) {
        if let Some(terms) = &notes.terms {
            self.adopt(terms);
        }
        for note in &notes.voters {
            if let Some(record) = &note.record {
                // A note says where the voter ran, so it replaces the address that the saved peer suggests.
                self.records.remove(&note.id);
                self.add_record(note.id, record);
            }
            if note.has_exited {
                self.exited.insert(note.id);
            }
            if note.has_left {
                self.left.insert(note.id);
            }
        }
    }

    pub fn restore_peer(&mut self, peer: &SavedPeer) {
        self.add_record(peer.id, &ProcessRecord { name: peer.name.clone(), address: peer.address });
        if peer.liveness == Liveness::Left {
            self.left.insert(peer.id);
        }
    }

    /// Keeps the first record of a process that has an IP address.
    pub fn add_record(&mut self, id: MemberId, record: &ProcessRecord) {
        let lacks_ip = |record: &ProcessRecord| record.address.ip().is_unspecified();
        if self.records.get(&id).is_none_or(|known| lacks_ip(known) && !lacks_ip(record)) {
            self.records.insert(id, record.clone());
            self.record_news();
        }
    }

    pub fn record_of(&self, id: MemberId) -> Option<ProcessRecord> {
        self.records.get(&id).cloned()
    }

    pub fn newest(&self) -> Option<&VotedTerms> {
        self.newest.as_ref()
    }

    fn adopt(&mut self, terms: &VotedTerms) {
        if self.newest.as_ref().is_none_or(|newest| newest.rank() < terms.rank()) {
            self.newest = Some(terms.clone());
            self.record_news();
        }
    }

    fn record_news(&mut self) {
        self.has_news = true;
        self.share_again();
    }

    pub fn share_again(&mut self) {
        self.sharing_rounds_left = SHARING_ROUNDS;
    }

    /// When [`Forming::share_saved_term`] is due. A search for a group exchanges the same reports.
    pub fn sharing_deadline(&self, locks: &Locks) -> Mono {
        let is_sharing = self.sharing_rounds_left > 0 && self.newest.is_some() && locks.is_idle();
        if is_sharing { self.share_at } else { Mono::FAR }
    }

    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.newest.iter().flat_map(VotedTerms::voters).collect()
    }

    /// Records that these processes have exited, or that an operator has given them up.
    pub fn record_exits(&mut self, ids: &[MemberId]) {
        let voters = self.voters();
        self.exited.retain(|id| voters.contains(id));
        for id in ids.iter().filter(|id| voters.contains(id)) {
            if self.exited.insert(*id) {
                self.record_news();
            }
        }
    }

    pub fn handle_record(&mut self, voter: &VoterRecord) {
        if !self.voters().contains(&voter.id) {
            return;
        }
        if let Some(record) = &voter.record {
            self.add_record(voter.id, record);
        }
        if voter.counts_as_exited {
            self.record_exits(&[voter.id]);
        }
    }

    /// Handles a check that found both ports closed at an address on this machine.
    pub fn handle_ports_closed(&mut self, address: SocketAddr) {
        let is_there = |id: &MemberId| self.records.get(id).is_some_and(|record| record.address == address);
        self.record_exits(&Vec::from_iter(self.voters().into_iter().filter(is_there)));
    }

    /// Whether the process `id` counts as exited: this member has its directory or its address, or has a report of its
    /// exit.
    fn has_exited(&self, view: &View<'_>, locks: &Locks, id: MemberId) -> bool {
        self.predecessors.contains_key(&id)
            || self.left.contains(&id)
            || self.exited.contains(&id)
            || locks.counts_as_exited(id)
            || self.records.get(&id).is_some_and(|record| record.address == view.roster.me().address())
    }

    fn report(&self, view: &View<'_>, locks: &Locks) -> SavedTerm {
        let voters = self.voters();
        // A process may have become a voter of a later term without learning of it.
        let mut others = Vec::from_iter(self.predecessors.iter().filter(|(id, _)| !voters.contains(id)));
        others.sort_by_key(|(_, base)| std::cmp::Reverse(**base));
        let exited = voters.iter().copied().filter(|id| self.has_exited(view, locks, *id));
        SavedTerm {
            terms: self.newest.clone(),
            exited: exited.chain(others.into_iter().map(|(id, _)| *id)).take(SAVED_EXITS_MAX).collect(),
            left: voters.intersection(&self.left).copied().collect(),
        }
    }
}

/// A live peer on the machine that has this IP address. Successive checks ask them in turn, in case one is silent.
fn pick_neighbor(roster: &Roster, ip: IpAddr, check: usize) -> Option<MemberId> {
    let peers = roster.live_profiles().filter(|peer| peer.id != roster.my_id() && !peer.is_forwarded());
    let neighbors = Vec::from_iter(peers.filter(|peer| peer.address.ip() == ip));
    Some(neighbors[check.checked_rem(neighbors.len())?].id)
}

impl Forming {
    /// The saved voters that keep this member from bootstrapping a group, because they may still be granting locks.
    pub(super) fn awaited_saved_voters(&self, view: &View<'_>, locks: &Locks) -> Vec<MemberId> {
        let saved = &self.saved_term;
        let is_newer = |terms: &&VotedTerms| locks.term().is_none_or(|term| term.base < terms.rank().0);
        let Some(terms) = saved.newest.as_ref().filter(is_newer) else { return Vec::new() };
        // A bootstrap needs an answer from each live member, so that member really has the address.
        let is_replaced =
            |id| saved.records.get(&id).is_some_and(|r| self.exits.has_live_member_at(r.address));
        let may_run = |id: &MemberId| {
            !view.roster.is_live(*id) && !saved.has_exited(view, locks, *id) && !is_replaced(*id)
        };
        let missing = Vec::from_iter(saved.voters().into_iter().filter(may_run));
        let waits = terms.may_continue(|id| missing.contains(&id), |id| saved.left.contains(&id))
            && !view.config.locks.experiment_disables(LockRule::UnknownVoters)
            && !view.config.locks.experiment_disables(LockRule::SavedVoters);
        if waits { missing } else { Vec::new() }
    }

    /// The earlier voters that locks wait for: those that may be running, and with manual bootstrap those whose
    /// directories have not returned.
    pub fn awaited_earlier_voters(&self, view: &View<'_>, locks: &Locks) -> BTreeSet<MemberId> {
        self.awaited_saved_voters(view, locks)
            .into_iter()
            .chain(self.missing_directories(view, locks))
            .collect()
    }

    /// Whether a bootstrap must wait for saved voters. If so, looks for evidence of their exits.
    pub(super) fn check_saved_voters(&mut self, cx: &mut Context<'_>) -> bool {
        if !cx.locks.lacks_group_at(cx.at()) {
            return false;
        }
        let awaited = self.awaited_saved_voters(&cx.view, cx.locks);
        if awaited.is_empty() || self.presumes_seeds_dead(cx) {
            return false;
        }
        if cx.now.mono >= self.saved_term.check_at {
            self.saved_term.check_at = cx.now.mono + CHECK_INTERVAL;
            self.saved_term.checks += 1;
            self.look_for_saved_voters(cx, &awaited);
        }
        true
    }

    fn look_for_saved_voters(&self, cx: &mut Context<'_>, awaited: &[MemberId]) {
        self.check_ports_of_voters(cx, awaited);
        // The answers name the processes that have used a directory, and the voters that an operator gave up.
        for to in cx.view.roster.pick_live(cx.rng, CHECK_FANOUT) {
            self.report_saved_voters(cx, to, true);
        }
    }

    /// Checks the ports of the voters on this machine, and has a peer on each other machine check those there.
    fn check_ports_of_voters(&self, cx: &mut Context<'_>, awaited: &[MemberId]) {
        let addresses = awaited.iter().filter_map(|id| Some(self.saved_term.record_of(*id)?.address));
        let addresses = addresses.filter(|at| !at.ip().is_unspecified());
        let (local, remote): (Vec<_>, Vec<_>) = addresses.partition(|at| trusts_refusal(&cx.view, *at));
        for at in local {
            let check = SeedCheck { at, requested_at: cx.at(), is_tcp_enough: false };
            cx.actions.push(Action::CheckPorts(check));
        }
        // Closed ports count only on the voter's own machine, whose members may have no saved term.
        for ip in BTreeSet::from_iter(remote.iter().map(SocketAddr::ip)) {
            if let Some(to) = pick_neighbor(cx.view.roster, ip, self.saved_term.checks) {
                self.report_saved_term(cx, to);
            }
        }
    }

    /// Spreads what the directories prove, because one of them may be retired before the next lock request.
    pub(super) fn share_saved_term(&mut self, cx: &mut Context<'_>) {
        self.saved_term.share_at = cx.now.mono + CHECK_INTERVAL;
        self.saved_term.sharing_rounds_left -= 1;
        for to in cx.view.roster.pick_live(cx.rng, CHECK_FANOUT) {
            self.report_saved_term(cx, to);
        }
    }

    /// Tells a peer what the directories say, unless this member knows a working group.
    pub fn report_saved_term(&self, cx: &mut Context<'_>, to: MemberId) {
        let has_restarted = self.saved_term.newest.is_some() || !self.saved_term.predecessors.is_empty();
        if has_restarted && cx.locks.lacks_group_at(cx.at()) {
            let report = Box::new(self.saved_term.report(&cx.view, cx.locks));
            let mut others = self.saved_term.voters();
            others.retain(|id| !report.exited.contains(id));
            cx.actions.push(Action::Send { to, message: Message::SavedTerm(report) });
            // The initiator needs their addresses to see which of them have been replaced.
            others.into_iter().for_each(|id| self.report_voter(cx, to, id));
        }
    }

    pub fn handle_saved_term(&mut self, report: &SavedTerm) {
        let saved = &mut self.saved_term;
        if let Some(terms) = &report.terms {
            saved.adopt(terms);
        }
        saved.record_exits(&report.exited);
        let voters = saved.voters();
        for id in report.left.iter().filter(|id| voters.contains(id)) {
            if saved.left.insert(*id) {
                saved.record_news();
            }
        }
    }

    pub fn has_unsaved_voter_notes(&self) -> bool {
        self.saved_term.has_news
    }

    /// Appends the row of the voter notes, if they have changed. `machine` identifies this member's machine.
    pub fn save_voter_notes(
        &mut self,
        roster: &Roster,
        locks: &Locks,
        machine: Option<u64>,
        writes: &mut Vec<Write>,
    ) {
        let notes = self.voter_notes(roster, locks, machine);
        self.saved_term.has_news = false;
        if notes != self.saved_term.written {
            self.saved_term.written = notes.clone();
            writes.push(Write::VoterNotes(Box::new(notes)));
        }
    }

    fn voter_notes(&self, roster: &Roster, locks: &Locks, machine: Option<u64>) -> VoterNotes {
        let (saved, own) = (&self.saved_term, locks.voted_terms());
        // A working group supersedes the saved term, and all that was known about its voters.
        let newest = saved.newest.iter().chain(&own).max_by_key(|terms| terms.rank());
        let awaited = newest.filter(|_| locks.lacks_group());
        let voters = BTreeSet::from_iter(awaited.or(own.as_ref()).into_iter().flat_map(VotedTerms::voters));
        let has_exited =
            |id| !roster.is_live(id) && (saved.exited.contains(&id) || locks.counts_as_exited(id));
        let note = |id: MemberId| {
            let record = self.record_of_any(roster, id);
            let is_neighbor = record.as_ref().is_some_and(|r| r.address.ip() == roster.me().address().ip());
            VoterNote {
                id,
                has_exited: awaited.is_some() && has_exited(id),
                has_left: saved.left.contains(&id),
                machine: machine.filter(|_| is_neighbor),
                record,
            }
        };
        VoterNotes { terms: awaited.cloned(), voters: voters.into_iter().map(note).collect() }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::shared::member::{Generation, Incarnation, Member, Profile, Tags};
    use crate::shared::record::RecordHasher;
    use crate::time::{Now, Wall};

    fn member(id: u8, host: u8) -> Member {
        let profile = Profile {
            name: Arc::from(id.to_string()),
            generation: Generation(1),
            id: MemberId(id.into()),
            revision: 0,
            address: SocketAddr::from(([10, 0, 0, host], id.into())),
            tags: Tags::new(),
        };
        Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
    }

    #[test]
    fn repeated_checks_ask_every_peer_on_the_machine_and_no_other() {
        let mut roster =
            Roster::new(RecordHasher::new("test"), member(1, 1), 7, 64, Duration::from_secs(100));
        for id in 2..=40 {
            roster.merge(Now { mono: Mono(1_000), wall: Wall(1_000_000_000) }, &member(id, id % 10));
        }
        let pick = |host, check| pick_neighbor(&roster, IpAddr::from([10, 0, 0, host]), check);
        let asked = BTreeSet::from_iter((0..3).filter_map(|check| pick(1, check)));
        assert_eq!(asked, BTreeSet::from([11, 21, 31].map(MemberId)));
        assert_eq!(pick(99, 0), None);
    }
}
