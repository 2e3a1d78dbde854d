//! Saves and shares the newest term, the names of its voters and their exits. Every member can then name a missing
//! voter (`L33`), and need not wait for an exited one that had no directory (`L31`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_locks::Locks;
use hearsay_locks::types::VotedTerms;

use crate::coordination::forming::{Action, Context, Forming, View};
use crate::shared::member::{Liveness, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::saved_rows::{SavedPeer, VoterNote, VoterNotes, Write};
use crate::shared::wire::{Message, ProcessRecord, SAVED_EXITS_MAX, SavedTerm, VoterRecord};
use crate::time::Mono;

const SHARING_INTERVAL: Duration = Duration::from_millis(500);
/// Number of random peers that get each round of SAVED_TERM.
const SHARING_FANOUT: usize = 4;
/// How often a member that searches for no group sends SAVED_TERM after it has met a peer or learned something new.
const SHARING_ROUNDS: u32 = 3;

/// What the storage directories of the live members say about the last group of voters.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(in crate::coordination::forming) struct SavedTerms {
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
    share_at: Mono,
    sharing_rounds_left: u32,
}

impl SavedTerms {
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
        if self.sharing_rounds_left == 0 || self.newest.is_none() {
            return Mono::FAR;
        }
        if locks.is_idle() || locks.awaits_operator() { self.share_at } else { Mono::FAR }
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
    pub fn has_exited(&self, view: &View<'_>, locks: &Locks, id: MemberId) -> bool {
        let has_directory = self.predecessors.contains_key(&id);
        let has_address =
            self.records.get(&id).is_some_and(|record| record.address == view.member_table.me().address());
        let has_report = self.left.contains(&id) || self.exited.contains(&id);
        has_directory || has_address || has_report || locks.counts_as_exited(id)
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

impl Forming {
    /// Spreads what the directories prove, because one of them may be retired before the next lock request.
    pub(in crate::coordination::forming) fn share_saved_term(&mut self, cx: &mut Context<'_>) {
        debug_assert!(self.saved_term.newest.is_some(), "there is no saved term to share");
        self.saved_term.share_at = cx.now.mono + SHARING_INTERVAL;
        self.saved_term.sharing_rounds_left -= 1;
        for to in cx.view.member_table.pick_live(cx.rng, SHARING_FANOUT) {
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
        member_table: &MemberTable,
        locks: &Locks,
        machine: Option<u64>,
        writes: &mut Vec<Write>,
    ) {
        let notes = self.voter_notes(member_table, locks, machine);
        self.saved_term.has_news = false;
        if notes != self.saved_term.written {
            self.saved_term.written = notes.clone();
            writes.push(Write::VoterNotes(Box::new(notes)));
        }
    }

    fn voter_notes(&self, member_table: &MemberTable, locks: &Locks, machine: Option<u64>) -> VoterNotes {
        let (saved, own) = (&self.saved_term, locks.voted_terms());
        // A working group supersedes the saved term, and all that was known about its voters.
        let newest = saved.newest.iter().chain(&own).max_by_key(|terms| terms.rank());
        let awaited = newest.filter(|_| locks.lacks_group());
        let voters = BTreeSet::from_iter(awaited.or(own.as_ref()).into_iter().flat_map(VotedTerms::voters));
        let has_exited =
            |id| !member_table.is_live(id) && (saved.exited.contains(&id) || locks.counts_as_exited(id));
        let note = |id: MemberId| {
            let record = self.record_of_any(member_table, id);
            let is_neighbor =
                record.as_ref().is_some_and(|r| r.address.ip() == member_table.me().address().ip());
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
