//! Blocks atomic updates after the whole cluster restarts from disk, until the members that may have run last
//! are back (`U12`). Their storage directories may hold the only copy of the latest confirmed updates.
//!
//! Once a cluster has run an atomic update, each member saves the lock voters that have storage. The voters also
//! save the *survivors*: the other members with storage, which may outlive all voters and form a new group.
//!
//! A process that starts with a saved list *waits* until it has merged the directory of each voter in the newest
//! list, and those voters have heard from their survivors. It also stops waiting if a member that is not waiting
//! (a *voucher*) can supply the state.
//!
//! A running member waits in the same way if it may have been declared dead, and the voters that continued
//! without it are gone before it has caught up (`U13`).

mod saved;
mod steps;
#[cfg(test)]
mod tests;
mod wait;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::Term;

use self::saved::{FORMER_IDS_KEPT, Saved};
use self::wait::Wait;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::saved_rows::{VoterList, Write};
use crate::shared::wire::{GIVEN_UP_MAX, SURVIVORS_MAX, SavedVoter, SavedVoters, Survivors};
use crate::time::{Mono, Now, Second};

/// A waiting member reports its saved voter list at this interval. A voter that has saved a dead survivor checks
/// as often whether that process is now known to have exited.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The longest interval between the comparisons of a member that cannot catch up, for example for lack of room.
const COMPARISON_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How many members a voter asks at a time for the directories of its survivors, whose names may have changed.
const SURVIVOR_FANOUT: usize = 32;

/// What [`ColdStart::handle_timeout`] needs from the other components.
pub struct ColdStartView<'a> {
    pub member_table: &'a MemberTable,
    pub term: Option<&'a Term>,
    /// Whether this member has copied its peers' state.
    pub is_synced: bool,
    pub presume_dead_after: Option<Duration>,
    pub has_exited: &'a dyn Fn(MemberId) -> bool,
    /// While this member catches up with running voters after an absence: the time since its return, and the voters
    /// that it has yet to match. The saved voters then stay unchanged.
    pub catch_up: Option<(Duration, &'a [MemberId])>,
}

/// The peers that a member must contact to get the updates that it may lack. Some may no longer be live.
pub struct Contacts {
    /// Peers to compare entries with.
    pub unmerged: Vec<MemberId>,
    /// Peers to request a report from, besides a few random ones. `None` if no report is needed.
    pub asked: Option<Vec<MemberId>>,
}

/// Tracks which storage directories may hold confirmed atomic updates that this member lacks.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct ColdStart {
    saved: Saved,
    wait: Option<Wait>,
    /// Whether an operator has given up all missing members, including those that this member has yet to hear of.
    gives_up_all: bool,
    /// The [`inputs`] from which `saved` was last computed.
    derived_from: Option<Inputs>,
    check_at: Mono,
    /// The position on the ring from which to ask for survivors next.
    next_asked: usize,
}

/// The group and number of the election term, and the change counter of the member table.
type Inputs = (Option<(u64, u64)>, u64);

fn inputs(term: Option<&Term>, member_table: &MemberTable) -> Inputs {
    (term.map(|term| (term.group, term.number)), member_table.changes())
}

impl ColdStart {
    /// Restores a stored row. Rows can come in any order.
    pub fn restore(&mut self, now: Mono, row: &Write) {
        self.saved.restore(row);
        if self.saved.voters.is_some() {
            self.wait.get_or_insert_with(|| Wait::new(now));
        }
    }

    /// Whether [`ColdStart::save`] has rows to write.
    pub fn has_unsaved(&self, member_table: &MemberTable) -> bool {
        self.saved.has_unsaved(member_table)
    }

    /// Appends the rows that have changed to `writes`.
    pub fn save(&mut self, member_table: &MemberTable, writes: &mut Vec<Write>) {
        self.saved.save(member_table, writes);
    }

    /// Whether the cluster uses atomic updates, and this member waits for no directory.
    pub fn is_current(&self) -> bool {
        self.saved.voters.is_some() && self.wait.is_none()
    }

    /// Whether the directory of another member can hold updates that this member lacks.
    pub fn has_peer_directories(&self, member_table: &MemberTable) -> bool {
        self.saved.listed().any(|voter| voter.id != member_table.my_id())
    }

    pub fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// Restarts the comparisons, because this member has been absent.
    pub fn compare_again(&mut self, now: Mono) {
        match &mut self.wait {
            Some(wait) => wait.forget_sources_if_running(),
            None => self.check_at = self.check_at.min(now + CHECK_INTERVAL),
        }
    }

    /// Makes a running member wait for the directories of the saved voters, except those that are `given_up`.
    fn await_directories(&mut self, now: Mono, given_up: Vec<MemberId>) {
        self.wait = Some(Wait::after_absence(now, given_up));
    }

    /// Ends the wait of a running member, because `from` has offloaded the updates that it had missed.
    pub fn record_catch_up(&mut self, now: Now, from: MemberId) {
        if let Some(wait) = self.wait.as_mut().filter(|wait| wait.is_running) {
            wait.record_merged_voucher(now, from);
            self.check_at = now.mono;
        }
    }

    /// The sorted names of the members that must return before atomic updates may run.
    pub fn missing(&self, member_table: &MemberTable) -> Vec<Arc<str>> {
        let names: BTreeSet<Arc<str>> =
            self.missing_members(member_table).map(|member| member.name).collect();
        names.into_iter().collect()
    }

    fn missing_members<'a>(&'a self, member_table: &'a MemberTable) -> impl Iterator<Item = SavedVoter> + 'a {
        self.wait.iter().flat_map(move |wait| wait.missing(&self.saved, member_table))
    }

    /// Whether a directory is missing, or this member is still merging those that have returned.
    pub fn blocks_updates(&self, member_table: &MemberTable) -> bool {
        self.wait.as_ref().is_some_and(|wait| wait.blocks_updates(&self.saved, member_table))
    }

    /// For how long a directory has been missing; `None` if none is.
    pub fn blocked_for(&self, now: Mono, member_table: &MemberTable) -> Option<Duration> {
        let wait = self.wait.as_ref().filter(|_| self.missing_members(member_table).next().is_some())?;
        Some(if wait.is_complete { Duration::ZERO } else { now.since(wait.since) })
    }

    /// Builds the report of what this member has saved, as one or two messages. If `is_request` is set, the
    /// receiver responds with its own report.
    pub fn report(&self, is_request: bool, member_table: &MemberTable) -> (SavedVoters, Option<Survivors>) {
        let VoterList { group, base, list: voters } = self.saved.voters.clone().unwrap_or_default();
        let newest_given_up = self.wait.iter().flat_map(|wait| wait.given_up.iter().rev().copied());
        let (given_up, mut others): (Vec<MemberId>, Vec<MemberId>) =
            newest_given_up.partition(|id| self.saved.is_listed(*id));
        others.truncate(GIVEN_UP_MAX);
        let members = self.wait.iter().flat_map(|wait| wait.survivors(&self.saved, member_table));
        let members: Vec<SavedVoter> = members.take(SURVIVORS_MAX).collect();
        let reported_ids = || self.saved.reported_ids(member_table);
        let former_ids = if members.is_empty() { reported_ids() } else { Vec::new() };
        let survivors = (!members.is_empty() || !others.is_empty()).then(|| Survivors {
            base,
            members,
            given_up: others,
            former_ids: reported_ids(),
        });
        let is_current = self.is_current();
        (SavedVoters { is_request, is_current, group, base, voters, given_up, former_ids }, survivors)
    }

    /// Handles a peer's report of its saved voter list, and of the IDs that have used its storage directory.
    pub fn handle_report(
        &mut self,
        now: Now,
        from: MemberId,
        report: &SavedVoters,
        member_table: &MemberTable,
    ) {
        let has_no_list = report.base == 0 && self.saved.voters.is_none();
        if self.is_current() || has_no_list {
            return;
        }
        self.saved.adopt(VoterList { group: report.group, base: report.base, list: report.voters.clone() });
        let wait = self.wait.get_or_insert_with(|| Wait::new(now.mono));
        wait.give_up(&report.given_up);
        wait.record_directory(now, from, &report.former_ids, &[], &self.saved, member_table);
        if report.is_current {
            wait.record_voucher(now, from, member_table);
        }
    }

    /// Handles the second message of a report.
    pub fn handle_survivors(
        &mut self,
        now: Now,
        from: MemberId,
        report: &Survivors,
        member_table: &MemberTable,
    ) {
        // If the first message was lost, the sender may have a newer voter list.
        let has_list = self.saved.voters.as_ref().is_some_and(|voters| voters.base >= report.base);
        let Some(wait) = self.wait.as_mut().filter(|_| has_list) else { return };
        report.members.iter().for_each(|member| self.saved.prefer_former_id(member.id));
        wait.give_up(&report.given_up);
        wait.record_directory(now, from, &report.former_ids, &report.members, &self.saved, member_table);
    }

    /// Records that this member's entries match those of `peer` in the snapshot of second `settled`. Whatever
    /// the clock skew, the snapshot has the writes of an absence that ended before the second `proven`.
    pub fn record_match(&mut self, peer: MemberId, settled: Second, proven: Second) {
        if let Some(wait) = &mut self.wait {
            wait.record_match(peer, if wait.is_running { proven } else { settled });
        }
    }

    /// Records that an operator has removed the member `id`, which also gives up its directory.
    pub fn record_removal(&mut self, id: MemberId) {
        if let Some(wait) = self.wait.as_mut().filter(|wait| wait.is_running && self.saved.is_listed(id)) {
            wait.give_up(&[id]);
        }
    }

    /// Records that all live members have taken part in an atomic update, which shows that none of them is
    /// waiting for voters. Returns whether this is the first atomic update that this member has seen.
    pub fn record_update(&mut self, term: &Term, member_table: &MemberTable) -> bool {
        let is_first = self.saved.voters.is_none();
        if is_first {
            self.saved.update_voters(term, member_table);
        }
        is_first
    }

    /// Records that this member takes part in an atomic update, which the dead members miss.
    pub fn record_participation(&mut self, member_table: &MemberTable) {
        if self.is_current() && self.saved.record_missed_update(member_table) {
            self.derived_from = None;
        }
    }

    /// Stops waiting for the member called `name`. Returns false if it is not blocking atomic updates.
    pub fn give_up(&mut self, now: Mono, name: &str, member_table: &MemberTable) -> bool {
        self.check_at = now;
        self.give_up_where(member_table, |member| &*member.name == name)
    }

    /// Stops waiting for all members that are missing.
    pub fn give_up_all(&mut self, now: Mono, member_table: &MemberTable) {
        self.check_at = now;
        self.gives_up_all = self.give_up_where(member_table, |_| true);
    }

    /// Whether an operator or `locks.presumeDeadAfterMs` gives up all missing members now.
    fn is_giving_up(
        &self,
        now: Mono,
        presume_dead_after: Option<Duration>,
        member_table: &MemberTable,
    ) -> bool {
        let waited = self.blocked_for(now, member_table);
        self.gives_up_all || waited.zip(presume_dead_after).is_some_and(|(waited, after)| waited >= after)
    }

    fn give_up_where(&mut self, member_table: &MemberTable, is_lost: impl Fn(&SavedVoter) -> bool) -> bool {
        let ids: Vec<MemberId> =
            self.missing_members(member_table).filter(is_lost).map(|member| member.id).collect();
        if let Some(wait) = &mut self.wait {
            wait.give_up(&ids);
        }
        !ids.is_empty()
    }

    /// When [`ColdStart::handle_timeout`] is due.
    pub fn deadline(&self, term: Option<&Term>, is_synced: bool, member_table: &MemberTable) -> Mono {
        match &self.wait {
            // Run immediately, so that the wait finishes before the peer that supplied the current state can
            // leave. Without such a peer, this sets `is_synced_alone`.
            Some(wait) if is_synced && !wait.is_synced_alone => Mono(0),
            None if self.saved.voters.is_none() => Mono::FAR,
            None if self.derived_from != Some(inputs(term, member_table)) => Mono(0),
            _ => self.check_at,
        }
    }

    /// Stops waiting if possible, and from then on keeps the saved members up to date. Returns `None` if this
    /// member has all confirmed updates.
    pub fn handle_timeout(&mut self, now: Mono, view: &ColdStartView<'_>) -> Option<Contacts> {
        let ColdStartView { member_table, term, is_synced, presume_dead_after, has_exited, catch_up } = *view;
        if self.is_giving_up(now, presume_dead_after, member_table) {
            self.give_up_all(now, member_table);
        }
        if let Some(after) =
            presume_dead_after.filter(|_| self.wait.as_ref().is_some_and(|wait| wait.is_running))
        {
            // The wait began only when the locks resumed, which may have taken that time already.
            self.give_up_where(member_table, |voter| {
                member_table.presumable_from(voter.id).is_some_and(|from| from + after <= now)
            });
        }
        self.check_at = now + CHECK_INTERVAL;
        if let Some((age, voters)) = catch_up {
            self.derived_from = Some(inputs(term, member_table));
            // Back off from 16 s on, when an ordinary catch-up has finished.
            self.check_at = now + (age / 32).clamp(CHECK_INTERVAL, COMPARISON_INTERVAL_MAX);
            // Compare with one voter at a time, because half of a large cluster may be returning.
            self.next_asked += 1;
            let voter = self.next_asked.checked_rem(voters.len()).and_then(|index| voters.get(index));
            return Some(Contacts { unmerged: voter.copied().into_iter().collect(), asked: None });
        }
        if let Some(wait) = &mut self.wait {
            wait.update(now, is_synced, &self.saved, member_table);
            let has_updates = wait.is_over(now, &self.saved, member_table)
                || term.is_some_and(|term| self.saved.has_group_kept_running(term, member_table));
            if !is_synced || !has_updates {
                return self.contacts(member_table);
            }
        }
        let voters = self.saved.voters.as_mut()?;
        if let Some(wait) = self.wait.take() {
            voters.list.retain(|voter| !wait.given_up.contains(&voter.id));
            self.saved.trim_former_ids(FORMER_IDS_KEPT);
        }
        self.derived_from = Some(inputs(term, member_table));
        term.into_iter().for_each(|term| self.saved.update_voters(term, member_table));
        self.saved.update_survivors(has_exited, member_table);
        if self.saved.survivors.keys().all(|id| member_table.is_live(*id)) {
            self.check_at = Mono::FAR;
        }
        None
    }

    fn contacts(&mut self, member_table: &MemberTable) -> Option<Contacts> {
        let wait = self.wait.as_ref()?;
        let voters = wait.missing(&self.saved, member_table).filter(|member| self.saved.is_listed(member.id));
        let named = voters.filter_map(|voter| member_table.by_name(&voter.name));
        let mut asked: Vec<MemberId> = named.map(|member| member.id()).collect();
        // In a large cluster, only voters poll each other, and the other members wait for a voucher.
        let is_voter = self.saved.is_voter(member_table);
        if is_voter || member_table.live_count() <= SURVIVOR_FANOUT {
            asked.extend(wait.waiting_voters());
        }
        let lacks_survivor =
            || !wait.is_complete && wait.survivors(&self.saved, member_table).next().is_some();
        if is_voter && lacks_survivor() {
            let first = self.next_asked.checked_rem(member_table.live_count()).unwrap_or(0);
            self.next_asked = first + SURVIVOR_FANOUT;
            asked.extend((first..self.next_asked).filter_map(|index| member_table.live_at(index)));
        }
        Some(Contacts { unmerged: wait.unmerged(&self.saved, member_table), asked: Some(asked) })
    }
}

pub fn has_storage(id: MemberId, member_table: &MemberTable) -> bool {
    member_table.profile(id).is_some_and(|profile| profile.has_storage())
}
