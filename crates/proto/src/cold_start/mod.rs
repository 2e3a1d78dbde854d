//! Blocks atomic updates after the whole cluster restarts from disk, until the most recent lock voters are
//! back (`U12`). A voter that is still down may have kept running after the others stopped, so its storage
//! directory may hold the only copy of the latest confirmed updates.
//!
//! Once a cluster has run an atomic update, each member saves the list of voters that have storage. A process
//! that starts with a saved list *waits* until each listed voter's directory is in use again. It also stops
//! waiting if a member that kept running (a *voucher*) can supply the state.

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::{Term, VOTERS_MAX};

use crate::member::{HAS_STORAGE, MemberId};
use crate::roster::Roster;
use crate::time::{Mono, Now, Second};
use crate::wire::{FORMER_IDS_MAX, SavedVoter, SavedVoters};
pub use rows::is_cold_start_row;

/// While atomic updates are blocked after a restart, a member reports its saved voter list to its peers at
/// this interval.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Once all saved voters have been back for this long, a member stops waiting even if its entries do not
/// match theirs. The entries of a member whose store is full never match.
const ENTRY_MATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The lock voters that have a storage directory, as of one election term.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Voters {
    group: u64,
    /// The first fencing token of the election term. Tokens only increase, even across voter groups, so the
    /// newest voter list has the highest value.
    base: u64,
    list: Vec<SavedVoter>,
}

/// A live member that may have newer entries than this member. It either uses the storage directory of a
/// saved voter, or kept running while this member was down.
struct Successor {
    id: MemberId,
    /// When the member first reported its saved voter list, by the local wall clock. The entries that it
    /// restored from disk are no newer than this.
    reported: Second,
    /// Whether this member's entries have matched that member's, in a snapshot taken at `reported` or later.
    is_merged: bool,
}

struct VoterWait {
    /// For each saved voter, the member that now uses that voter's storage directory.
    successors: BTreeMap<MemberId, Successor>,
    /// Saved voters that this member has stopped waiting for, because of an operator's command or a timeout.
    given_up: BTreeSet<MemberId>,
    /// A peer that is not waiting for any voter, and therefore has all confirmed atomic updates.
    voucher: Option<Successor>,
    /// Whether this member finished copying its peers' state while there was no `voucher`. If so, it may have
    /// copied only outdated state.
    is_synced_alone: bool,
    /// Whether atomic updates were blocked at the last check, and when that last changed.
    blocked: (bool, Mono),
    report_at: Mono,
}

impl VoterWait {
    fn new(now: Mono) -> VoterWait {
        let (successors, given_up) = Default::default();
        VoterWait {
            successors,
            given_up,
            voucher: None,
            is_synced_alone: false,
            blocked: (true, now),
            report_at: now,
        }
    }

    fn live_voucher(&self, roster: &Roster) -> Option<&Successor> {
        self.voucher.as_ref().filter(|voucher| roster.is_live(voucher.id))
    }
}

/// Tracks which storage directories may hold confirmed atomic updates that this member lacks.
#[derive(Default)]
pub struct ColdStart {
    /// The lock voters to wait for after a restart. `None` until this member learns that the cluster uses
    /// atomic updates.
    voters: Option<Voters>,
    wait: Option<VoterWait>,
    /// The member IDs of the processes that have used this member's storage directory.
    former_ids: Vec<MemberId>,
    /// The voter group, election term and member table change counter from which `voters` was last computed.
    /// If any of them differs, `voters` may be stale.
    derived_from: (u64, u64, u64),
    saved: rows::SavedRows,
}

impl ColdStart {
    /// Whether the cluster uses atomic updates, and this member has all the confirmed ones.
    pub fn is_current(&self) -> bool {
        self.voters.is_some() && self.wait.is_none()
    }

    /// Names of the voters that must return before atomic updates may run. Empty if updates are not blocked.
    pub fn missing(&self, roster: &Roster) -> Vec<Arc<str>> {
        self.missing_voters(roster).map(|voter| voter.name.clone()).collect()
    }

    pub fn blocks_updates(&self, roster: &Roster) -> bool {
        self.missing_voters(roster).next().is_some()
    }

    /// How long atomic updates have been blocked; `None` if they are not.
    pub fn blocked_for(&self, now: Mono, roster: &Roster) -> Option<Duration> {
        let (was_blocked, since) = self.wait.as_ref().filter(|_| self.blocks_updates(roster))?.blocked;
        Some(if was_blocked { now.since(since) } else { Duration::ZERO })
    }

    fn missing_voters<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = &'a SavedVoter> {
        let is_missing = move |wait: &VoterWait, id: MemberId| {
            !wait.successors.get(&id).is_some_and(|successor| roster.is_live(successor.id))
        };
        let wait = self.wait.as_ref().filter(|wait| wait.live_voucher(roster).is_none());
        wait.into_iter()
            .flat_map(move |wait| self.awaited_voters(wait, roster).filter(move |v| is_missing(wait, v.id)))
    }

    /// The saved voters whose entries this member must get from a peer. Excludes its own former IDs, and
    /// voters that it has given up on.
    fn awaited_voters<'a>(
        &'a self,
        wait: &'a VoterWait,
        roster: &'a Roster,
    ) -> impl Iterator<Item = &'a SavedVoter> {
        let is_mine = |id: MemberId| id == roster.my_id() || self.former_ids.contains(&id);
        let listed = self.voters.iter().flat_map(|voters| &voters.list);
        listed.filter(move |voter| !is_mine(voter.id) && !wait.given_up.contains(&voter.id))
    }

    /// Builds the report of this member's saved voter list and former IDs. If `is_request` is set, the
    /// receiver responds with its own report.
    pub fn report(&self, is_request: bool, roster: &Roster) -> SavedVoters {
        let Voters { group, base, list } = self.voters.clone().unwrap_or_default();
        let given_up = self.wait.iter().flat_map(|wait| &wait.given_up).copied().collect();
        // Include the current ID, so that peers see that a saved voter that never restarted still uses its
        // directory.
        let mut former_ids = self.former_ids.clone();
        self.push_former_id(&mut former_ids, roster.my_id());
        SavedVoters {
            is_request,
            is_current: self.is_current(),
            group,
            base,
            voters: list,
            given_up,
            former_ids,
        }
    }

    /// Appends `id` to the list of former IDs. If the list is too long, drops the oldest ID that does not
    /// belong to a saved voter.
    fn push_former_id(&self, ids: &mut Vec<MemberId>, id: MemberId) {
        if !ids.contains(&id) {
            ids.push(id);
        }
        while ids.len() > FORMER_IDS_MAX {
            let is_listed = |id: &MemberId| self.voters.iter().flat_map(|v| &v.list).any(|v| v.id == *id);
            ids.remove(ids.iter().position(|id| !is_listed(id)).unwrap_or(0));
        }
    }

    /// Handles a peer's report of its saved voter list, and of the IDs that have used its storage directory.
    pub fn handle_report(&mut self, now: Now, from: MemberId, report: &SavedVoters, roster: &Roster) {
        if self.is_current() || report.base == 0 && self.voters.is_none() {
            return;
        }
        if self.voters.as_ref().is_none_or(|mine| mine.base < report.base) {
            self.voters =
                Some(Voters { group: report.group, base: report.base, list: report.voters.clone() });
        }
        let listed = self.voters.iter().flat_map(|voters| &voters.list);
        let listed: BTreeSet<MemberId> = listed.map(|voter| voter.id).collect();
        let wait = self.wait.get_or_insert_with(|| VoterWait::new(now.mono));
        wait.given_up.extend(&report.given_up);
        wait.given_up.retain(|id| listed.contains(id));
        wait.successors.retain(|id, _| listed.contains(id));
        for id in report.former_ids.iter().filter(|id| listed.contains(id)) {
            // If this member has already merged this directory's entries through an earlier process, it need
            // not do so again.
            let is_merged = wait.successors.get(id).is_some_and(|known| known.is_merged);
            if wait.successors.get(id).is_none_or(|known| known.id != from) {
                wait.successors.insert(*id, Successor { id: from, reported: now.wall.second(), is_merged });
            }
        }
        if report.is_current && wait.live_voucher(roster).is_none() {
            wait.voucher = Some(Successor { id: from, reported: now.wall.second(), is_merged: false });
        }
    }

    /// Records that this member's entries match those of `peer` in the snapshot of second `settled`.
    pub fn record_match(&mut self, peer: MemberId, settled: Second) {
        let Some(wait) = &mut self.wait else { return };
        for successor in wait.successors.values_mut().chain(&mut wait.voucher) {
            successor.is_merged |= successor.id == peer && settled >= successor.reported;
        }
    }

    /// Records that all live members have taken part in an atomic update, which shows that none of them is
    /// waiting for voters. Returns whether this is the first atomic update that this member has seen.
    pub fn record_update(&mut self, term: &Term, roster: &Roster) -> bool {
        let is_first = self.voters.is_none();
        if is_first {
            self.update_voters(term, roster);
        }
        is_first
    }

    /// Stops waiting for the voter called `name`. Returns false if that voter is not blocking atomic updates.
    pub fn give_up(&mut self, now: Mono, name: &str, roster: &Roster) -> bool {
        let named = self.missing_voters(roster).filter(|voter| &*voter.name == name);
        let ids: Vec<MemberId> = named.map(|voter| voter.id).collect();
        if let Some(wait) = &mut self.wait {
            wait.given_up.extend(&ids);
            wait.report_at = now;
        }
        !ids.is_empty()
    }

    /// When [`ColdStart::handle_timeout`] is due.
    pub fn deadline(&self, term: Option<&Term>, is_synced: bool, roster: &Roster) -> Mono {
        let is_outdated = |term: &Term| self.derived_from != (term.group, term.number, roster.changes());
        match &self.wait {
            // Run immediately, so that the wait finishes before the peer that supplied the current state can
            // leave. Without such a peer, this sets `is_synced_alone`.
            Some(wait) if is_synced && !wait.is_synced_alone => Mono(0),
            Some(wait) => wait.report_at,
            None if self.voters.is_some() && term.is_some_and(is_outdated) => Mono(0),
            None => Mono::FAR,
        }
    }

    /// Stops waiting for the saved voters if possible, and keeps the voter list up to date. `is_synced` is
    /// whether this member has copied its peers' state.
    ///
    /// Returns the peers that this member must still compare entries with, or `None` if it is not waiting.
    pub fn handle_timeout(
        &mut self,
        now: Mono,
        term: Option<&Term>,
        is_synced: bool,
        presume_dead_after: Option<Duration>,
        roster: &Roster,
    ) -> Option<Vec<MemberId>> {
        let missing: Vec<MemberId> = self.missing_voters(roster).map(|voter| voter.id).collect();
        if let Some(wait) = &mut self.wait {
            wait.report_at = now + REPORT_INTERVAL;
            wait.is_synced_alone |= is_synced && wait.live_voucher(roster).is_none();
            if wait.blocked.0 == missing.is_empty() {
                wait.blocked = (!missing.is_empty(), now);
            }
            if presume_dead_after.is_some_and(|after| wait.blocked.1 + after <= now) {
                wait.given_up.extend(&missing);
            }
        }
        if let Some(wait) = &self.wait {
            let successors =
                self.awaited_voters(wait, roster).filter_map(|voter| wait.successors.get(&voter.id));
            let sources: Vec<&Successor> = match wait.live_voucher(roster) {
                Some(voucher) => Some(voucher).filter(|_| wait.is_synced_alone).into_iter().collect(),
                None => successors.collect(),
            };
            let unmerged: Vec<MemberId> = sources.iter().filter(|s| !s.is_merged).map(|s| s.id).collect();
            let is_merged = unmerged.is_empty() || wait.blocked.1 + ENTRY_MATCH_TIMEOUT <= now;
            // Members of older releases do not report their saved voters. If a voter of the saved group is
            // live and does not report, the cluster has not restarted.
            let continues = |term: &Term| {
                self.voters.as_ref().is_some_and(|voters| voters.group == term.group)
                    && term.voters.iter().any(|id| roster.is_live(*id) && !has_storage(*id, roster))
            };
            let has_updates = missing.is_empty() && is_merged || term.is_some_and(continues);
            if !is_synced || !has_updates {
                return Some(unmerged);
            }
        }
        if let (Some(wait), Some(voters)) = (self.wait.take(), &mut self.voters) {
            voters.list.retain(|voter| !wait.given_up.contains(&voter.id));
        }
        term.into_iter().for_each(|term| self.update_voters(term, roster));
        None
    }

    /// Updates the voter list from the election term `term`. A voter that was removed from the member table
    /// stays listed, because its storage directory may have the newest entries.
    fn update_voters(&mut self, term: &Term, roster: &Roster) {
        self.derived_from = (term.group, term.number, roster.changes());
        let known = self.voters.take().unwrap_or_default();
        let voter = |id: &MemberId| match roster.profile(*id) {
            Some(profile) => {
                has_storage(*id, roster).then(|| SavedVoter { id: *id, name: profile.name.clone() })
            }
            None => known.list.iter().find(|voter| voter.id == *id).cloned(),
        };
        let list: Vec<SavedVoter> = term.voters.iter().take(VOTERS_MAX).filter_map(voter).collect();
        let is_same = known.group == term.group && known.list == list;
        // A voter list that a peer reported can be newer than the election term that is known here.
        let is_older = known.group == term.group && term.base < known.base;
        let base = term.base.max(known.base);
        self.voters =
            Some(if is_same || is_older { known } else { Voters { group: term.group, base, list } });
    }
}

pub fn has_storage(id: MemberId, roster: &Roster) -> bool {
    roster.profile(id).is_some_and(|profile| profile.revision & HAS_STORAGE != 0)
}
