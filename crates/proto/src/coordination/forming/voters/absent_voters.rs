//! Keeps track of the voters that are not in the member table (`L30`).
//!
//! A joining member receives only the records of live members. Any other voter may have exited, or may be granting
//! locks behind a partition, and only the members that met it can tell.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use hearsay_locks::Locks;
use hearsay_locks::types::{LockRule, Presence, VOTERS_MAX};

use super::resumption::uses_directories;
use crate::coordination::forming::{Action, Context, Forming, View};
use crate::shared::member::{Liveness, MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::shared::wire::{Message, ProcessRecord, VoterRecord};
use crate::time::Mono;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Every member may poll, so a large cluster polls less often.
const POLL_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(5);
/// Number of random peers that each poll asks.
const POLL_FANOUT: usize = 4;
/// Maximum number of records that wait for their term. A full queue drops its oldest record.
const EARLY_RECORDS_MAX: usize = 2 * VOTERS_MAX;

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(in crate::coordination::forming) struct AbsentVoters {
    /// The voters whose records this member keeps outside the member table, for as long as they are voters.
    kept: BTreeSet<MemberId>,
    /// Records that have arrived before the term that names their voters.
    early: VecDeque<VoterRecord>,
    next_poll_at: Mono,
}

impl AbsentVoters {
    /// Keeps the record of a member that the member table has dropped, if it is a voter. Returns whether it is.
    pub fn keep(&mut self, locks: &Locks, id: MemberId) -> bool {
        let is_voter = is_voter(locks, id);
        if is_voter {
            self.kept.insert(id);
        }
        is_voter
    }

    /// A removal is not kept, because it applies only to the voters that the operator saw.
    fn keep_until_term_arrives(&mut self, voter: &VoterRecord) {
        self.early.truncate(EARLY_RECORDS_MAX - 1);
        self.early.push_front(VoterRecord { is_removed: false, ..voter.clone() });
    }

    fn postpone_poll(&mut self, cx: &Context<'_>) {
        let interval = POLL_INTERVAL_PER_MEMBER * cx.view.member_table.live_count() as u32;
        self.next_poll_at = cx.now.mono + interval.max(POLL_INTERVAL_MIN);
    }
}

fn is_voter(locks: &Locks, id: MemberId) -> bool {
    locks.known_voters().any(|voter| voter == id)
}

/// The voters that this member must ask its peers about: it has no record of them, and no evidence of their exits.
/// If voters have directories, this includes the dead voters of a competing group.
fn absent_voters<'a>(view: &'a View<'_>, locks: &'a Locks) -> impl Iterator<Item = MemberId> + 'a {
    let is_enabled = !view.config.locks.experiment_disables(LockRule::UnknownVoters);
    // The member table can list the voters of the previous group as dead, although their directories are back.
    let is_dead_rival = |id: MemberId| {
        uses_directories(view, locks)
            && !view.member_table.is_live(id)
            && locks.term().is_some_and(|term| !term.voters.contains(&id))
    };
    let is_absent = move |id: MemberId| !view.is_known(id) || is_dead_rival(id);
    locks.known_voters().filter(move |id| is_enabled && is_absent(*id) && !locks.counts_as_exited(*id))
}

/// Whether this member has the directory of the process `id`, which has therefore exited.
/// A resumed group needs this evidence when a member still reports the previous group's term (`L33`).
fn holds_directory_of(cx: &Context<'_>, id: MemberId) -> bool {
    cx.locks.saved_instances().iter().any(|saved| saved.vote.id == id)
}

impl Forming {
    pub(in crate::coordination::forming) fn absent_voters_deadline(
        &self,
        view: &View<'_>,
        locks: &Locks,
    ) -> Mono {
        let has_former_voter = self.absent.kept.iter().any(|id| !is_voter(locks, *id));
        let is_due = has_former_voter || absent_voters(view, locks).next().is_some();
        if is_due { self.absent.next_poll_at } else { Mono::FAR }
    }

    pub(in crate::coordination::forming) fn poll_for_absent_voters(&mut self, cx: &mut Context<'_>) {
        self.absent.postpone_poll(cx);
        let (kept, former): (BTreeSet<_>, _) =
            self.absent.kept.iter().partition(|id| is_voter(cx.locks, **id));
        self.absent.kept = kept;
        for id in former.into_iter().filter(|id| !cx.view.is_known(*id)) {
            self.exits.forget(id);
            // The locks remember an exit, because a late message can bring the old term up again (`L23`).
            if !cx.locks.counts_as_exited(id) {
                cx.locks.forget(id);
            }
        }
        for voter in std::mem::take(&mut self.absent.early).iter().rev() {
            self.handle_voter_record(cx, voter);
        }
        let (predecessors, absent): (Vec<_>, Vec<_>) =
            absent_voters(&cx.view, cx.locks).partition(|id| holds_directory_of(cx, *id));
        for id in predecessors {
            self.absent.kept.insert(id);
            cx.locks.handle_peer(cx.at(), id, Presence::Exited);
        }
        if absent.is_empty() {
            return;
        }
        for to in cx.view.member_table.pick_live(cx.rng, POLL_FANOUT) {
            let polls = absent.iter().map(|&id| Message::VoterPoll { id });
            cx.actions.extend(polls.map(|message| Action::Send { to, message }));
        }
    }

    /// The last name and address of a process, also if it is not in the member table.
    pub fn record_of(&self, id: MemberId) -> Option<ProcessRecord> {
        let known = self.exits.name_of(id).zip(self.exits.address_of(id));
        known.map(|(name, address)| ProcessRecord { name, address }).or_else(|| self.saved_term.record_of(id))
    }

    /// As [`Forming::record_of`], but `id` may also be this member.
    pub(super) fn record_of_any(&self, member_table: &MemberTable, id: MemberId) -> Option<ProcessRecord> {
        let me = member_table.me();
        if id == me.id() {
            return Some(ProcessRecord { name: me.name().clone(), address: me.address() });
        }
        self.record_of(id)
    }

    /// Sends what this member knows about the voter `id`, if anything.
    pub fn report_voter(&self, cx: &mut Context<'_>, to: MemberId, id: MemberId) {
        let has_exited = cx.locks.has_exited(id) || holds_directory_of(cx, id);
        let counts_as_exited = has_exited || cx.locks.counts_as_exited(id);
        let record = self.record_of_any(cx.view.member_table, id);
        if counts_as_exited || record.is_some() {
            let voter = VoterRecord { has_exited, counts_as_exited, is_removed: false, id, record };
            cx.actions.push(Action::Send { to, message: Message::VoterRecord(voter) });
        }
    }

    /// Reports the voters to a member that is about to learn the term, because this member may exit before it can answer a poll.
    pub(in crate::coordination::forming) fn introduce_voters(&self, cx: &mut Context<'_>, to: MemberId) {
        self.introduce_directories(cx, to);
        for id in cx.locks.term().map_or(Vec::new(), |term| term.voters.clone()) {
            self.report_voter(cx, to, id);
        }
    }

    /// Handles what a peer knows about a voter of the current term or of a saved one.
    pub fn handle_voter_record(&mut self, cx: &mut Context<'_>, voter: &VoterRecord) {
        self.handle_earlier_voter(cx, voter);
        if !is_voter(cx.locks, voter.id) {
            return self.absent.keep_until_term_arrives(voter);
        }
        if voter.is_removed {
            self.remove_voter(cx, voter.id);
        }
        if absent_voters(&cx.view, cx.locks).any(|absent| absent == voter.id) {
            self.adopt_absent_voter(cx, voter);
        }
    }

    /// Passes a peer's record to the waits after a restart (`L31`, `L33`).
    fn handle_earlier_voter(&mut self, cx: &Context<'_>, voter: &VoterRecord) {
        self.saved_term.handle_record(voter);
        if let Some(record) = &voter.record
            && self.last_voters.contains(voter.id)
        {
            self.saved_term.add_record(voter.id, record);
        }
        if voter.is_removed {
            self.give_up_last_voter(cx, voter.id);
        }
    }

    /// Adopts a voter's exit, and its last address, at which this member can find evidence itself.
    fn adopt_absent_voter(&mut self, cx: &mut Context<'_>, voter: &VoterRecord) {
        let id = voter.id;
        self.absent.postpone_poll(cx);
        self.absent.kept.insert(id);
        if voter.has_exited {
            cx.locks.handle_peer(cx.at(), id, Presence::Exited);
        } else if voter.counts_as_exited {
            cx.locks.presume_exit(cx.at(), id, cx.at());
        }
        if let Some(record) = &voter.record
            && !cx.view.is_known(id)
        {
            self.with_exits(cx, |exits, _| exits.handle_reported(id, record));
        }
    }

    /// Makes all members count the voters called `name` as exited, where the member table does not list them.
    /// Returns false if there is none.
    pub fn give_up_voter(&mut self, cx: &mut Context<'_>, name: &str) -> bool {
        let member_table = cx.view.member_table;
        let is_running = member_table.by_name(name).is_some_and(|member| member.liveness.is_live());
        let absent = cx.locks.known_voters().filter(|id| !is_running && !cx.view.is_known(*id));
        let mut ids = BTreeSet::from_iter(absent.chain(self.missing_directories(&cx.view, cx.locks)));
        if member_table.by_name(name).is_none() {
            // An error names several saved voters, of which the first may be enough to end the wait.
            ids.extend(self.saved_term.voters().into_iter().filter(|id| !cx.view.is_known(*id)));
        }
        ids.retain(|id| self.record_of(*id).is_some_and(|record| &*record.name == name));
        for &id in &ids {
            let voter =
                VoterRecord { has_exited: true, counts_as_exited: true, is_removed: true, id, record: None };
            self.handle_voter_record(cx, &voter);
            let peers = member_table.live_ids().filter(|to| *to != member_table.my_id());
            cx.actions
                .extend(peers.map(|to| Action::Send { to, message: Message::VoterRecord(voter.clone()) }));
        }
        !ids.is_empty()
    }

    /// Applies an operator's removal of a voter, unless this member still reaches that voter.
    fn remove_voter(&mut self, cx: &mut Context<'_>, id: MemberId) {
        match cx.view.member_table.status(id) {
            Some((incarnation, Liveness::Dead)) => {
                cx.actions.push(Action::Merge(Statement::plain(id, incarnation, Liveness::Left)));
            }
            Some(_) => {}
            None => {
                cx.locks.handle_peer(cx.at(), id, Presence::Exited);
                cx.locks.remove_by_operator(cx.at(), id);
                self.record_removal(id);
            }
        }
    }
}
