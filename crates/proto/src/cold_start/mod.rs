//! After a restart of all members from disk, updates wait for the voters of the newest saved term (`U12`). A voter that is still down may
//! have continued alone, so only its directory may have the latest confirmed updates.
//!
//! Once a cluster has run an update, each member saves the voters that have storage. A process that starts with such a list *waits*, until
//! a member that kept running vouches for the cluster's state, or each listed voter's directory is back.

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::{Term, VOTERS_MAX};

use crate::member::{HAS_STORAGE, MemberId};
use crate::roster::Roster;
use crate::time::{Mono, Now, Second};
use crate::wire::{FORMER_IDS_MAX, SavedVoter, SavedVoters};
pub use rows::is_row;

/// Interval between the reports of a waiting member.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Once all voters are back for this long, the wait ends without equal Merkle roots, which a full member never has.
const MATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The voters with storage of one term.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Voters {
    group: u64,
    /// The first token of the term. Tokens increase across terms and groups, so the newest list has the highest.
    base: u64,
    list: Vec<SavedVoter>,
}

/// A live member that may have newer entries: it has the directory of a listed voter, or is not waiting.
struct Successor {
    id: MemberId,
    /// When it first reported, by this member's wall clock. Its directory has no later entries.
    reported: Second,
    /// Whether this member has had the same entries as of that time.
    is_merged: bool,
}

struct Wait {
    /// By the ID of the listed voter.
    successors: BTreeMap<MemberId, Successor>,
    /// Listed voters that an operator has given up.
    given_up: BTreeSet<MemberId>,
    /// A member that is not waiting, and so has the cluster's updates.
    voucher: Option<Successor>,
    /// This member became synced without a voucher, so it may have copied only other outdated directories.
    is_synced_alone: bool,
    /// Whether updates were blocked at the last check, and since when that has been so.
    blocked: (bool, Mono),
    report_at: Mono,
}

impl Wait {
    fn new(now: Mono) -> Wait {
        let (successors, given_up) = Default::default();
        Wait {
            successors,
            given_up,
            voucher: None,
            is_synced_alone: false,
            blocked: (true, now),
            report_at: now,
        }
    }

    fn live_voucher(&self, roster: &Roster) -> Option<&Successor> {
        self.voucher.as_ref().filter(|voucher| roster.is_living(voucher.id))
    }
}

/// What one member knows about the directories that may hold confirmed updates.
#[derive(Default)]
pub struct ColdStart {
    /// `None` until this member learns that the cluster uses updates.
    voters: Option<Voters>,
    wait: Option<Wait>,
    /// The IDs of the processes that have used this member's directory.
    former_ids: Vec<MemberId>,
    /// The group, term number and [`Roster::changes`] from which `voters` was last derived.
    derived_from: (u64, u64, u64),
    saved: rows::Saved,
}

impl ColdStart {
    /// Whether this member has the cluster's updates, and knows that there are some.
    pub fn is_current(&self) -> bool {
        self.voters.is_some() && self.wait.is_none()
    }

    /// Names of the voters that updates wait for. Empty if updates may run.
    pub fn missing(&self, roster: &Roster) -> Vec<Arc<str>> {
        self.missing_voters(roster).map(|voter| voter.name.clone()).collect()
    }

    pub fn blocks_updates(&self, roster: &Roster) -> bool {
        self.missing_voters(roster).next().is_some()
    }

    /// How long updates have been blocked; `None` if they are not.
    pub fn blocked_for(&self, now: Mono, roster: &Roster) -> Option<Duration> {
        let (was_blocked, since) = self.wait.as_ref().filter(|_| self.blocks_updates(roster))?.blocked;
        Some(if was_blocked { now.since(since) } else { Duration::ZERO })
    }

    fn missing_voters<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = &'a SavedVoter> {
        let is_missing = move |wait: &Wait, id: MemberId| {
            !wait.successors.get(&id).is_some_and(|successor| roster.is_living(successor.id))
        };
        let wait = self.wait.as_ref().filter(|wait| wait.live_voucher(roster).is_none());
        wait.into_iter()
            .flat_map(move |wait| self.awaited(wait, roster).filter(move |v| is_missing(wait, v.id)))
    }

    /// The listed voters whose entries this member needs from another member.
    fn awaited<'a>(&'a self, wait: &'a Wait, roster: &'a Roster) -> impl Iterator<Item = &'a SavedVoter> {
        let is_mine = |id: MemberId| id == roster.my_id() || self.former_ids.contains(&id);
        let listed = self.voters.iter().flat_map(|voters| &voters.list);
        listed.filter(move |voter| !is_mine(voter.id) && !wait.given_up.contains(&voter.id))
    }

    /// What this member reports to others. A request is answered by the receiver's report.
    pub fn report(&self, is_request: bool, roster: &Roster) -> SavedVoters {
        let Voters { group, base, list } = self.voters.clone().unwrap_or_default();
        let given_up = self.wait.iter().flat_map(|wait| &wait.given_up).copied().collect();
        // A listed voter that is still running stands for itself.
        let mut former_ids = self.former_ids.clone();
        self.add_id(&mut former_ids, roster.my_id());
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

    /// Appends an ID. When the list is full, it drops the first ID that no listed voter has.
    fn add_id(&self, ids: &mut Vec<MemberId>, id: MemberId) {
        if !ids.contains(&id) {
            ids.push(id);
        }
        while ids.len() > FORMER_IDS_MAX {
            let is_listed = |id: &MemberId| self.voters.iter().flat_map(|v| &v.list).any(|v| v.id == *id);
            ids.remove(ids.iter().position(|id| !is_listed(id)).unwrap_or(0));
        }
    }

    /// Handles the report of another member.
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
        let wait = self.wait.get_or_insert_with(|| Wait::new(now.mono));
        wait.given_up.extend(&report.given_up);
        wait.given_up.retain(|id| listed.contains(id));
        wait.successors.retain(|id, _| listed.contains(id));
        for id in report.former_ids.iter().filter(|id| listed.contains(id)) {
            // Entries that an earlier successor brought are still here.
            let is_merged = wait.successors.get(id).is_some_and(|known| known.is_merged);
            if wait.successors.get(id).is_none_or(|known| known.id != from) {
                wait.successors.insert(*id, Successor { id: from, reported: now.wall.second(), is_merged });
            }
        }
        if report.is_current && wait.live_voucher(roster).is_none() {
            wait.voucher = Some(Successor { id: from, reported: now.wall.second(), is_merged: false });
        }
    }

    /// Records that this member's entries equal those of `peer` as of the second `settled`.
    pub fn record_match(&mut self, peer: MemberId, settled: Second) {
        let Some(wait) = &mut self.wait else { return };
        for successor in wait.successors.values_mut().chain(&mut wait.voucher) {
            successor.is_merged |= successor.id == peer && settled >= successor.reported;
        }
    }

    /// Records that all live members have answered a round of this member, so none of them is waiting. Returns whether this is the first
    /// update that this member knows of.
    pub fn record_update(&mut self, term: &Term, roster: &Roster) -> bool {
        let is_first = self.voters.is_none();
        if is_first {
            self.follow(term, roster);
        }
        is_first
    }

    /// Stops waiting for the listed voter of this name. Returns false if updates do not wait for such a voter.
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
            // The timeout either ends the wait or sets the flag. It must not be late, because the voucher may be about to leave.
            Some(wait) if is_synced && !wait.is_synced_alone => Mono(0),
            Some(wait) => wait.report_at,
            None if self.voters.is_some() && term.is_some_and(is_outdated) => Mono(0),
            None => Mono::FAR,
        }
    }

    /// Ends the wait if it can, and keeps the list of voters up to date. `is_synced`: this member has copied the state of its peers.
    /// Returns the successors whose entries this member must still compare with its own; `None` if it is not waiting.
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
            let successors = self.awaited(wait, roster).filter_map(|voter| wait.successors.get(&voter.id));
            let sources: Vec<&Successor> = match wait.live_voucher(roster) {
                Some(voucher) => Some(voucher).filter(|_| wait.is_synced_alone).into_iter().collect(),
                None => successors.collect(),
            };
            let unmerged: Vec<MemberId> = sources.iter().filter(|s| !s.is_merged).map(|s| s.id).collect();
            let is_merged = unmerged.is_empty() || wait.blocked.1 + MATCH_TIMEOUT <= now;
            // Members of older releases do not report. If their group still has a live voter, the cluster has not restarted.
            let continues = |term: &Term| {
                self.voters.as_ref().is_some_and(|voters| voters.group == term.group)
                    && term.voters.iter().any(|id| roster.is_living(*id) && !has_storage(*id, roster))
            };
            let has_updates = missing.is_empty() && is_merged || term.is_some_and(continues);
            if !is_synced || !has_updates {
                return Some(unmerged);
            }
        }
        if let (Some(wait), Some(voters)) = (self.wait.take(), &mut self.voters) {
            voters.list.retain(|voter| !wait.given_up.contains(&voter.id));
        }
        term.into_iter().for_each(|term| self.follow(term, roster));
        None
    }

    /// Lists the voters of this term. A voter that has left the member table stays listed, because its directory may be the newest.
    fn follow(&mut self, term: &Term, roster: &Roster) {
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
        // Another member's report can arrive before its term.
        let is_older = known.group == term.group && term.base < known.base;
        let base = term.base.max(known.base);
        self.voters =
            Some(if is_same || is_older { known } else { Voters { group: term.group, base, list } });
    }
}

pub fn has_storage(id: MemberId, roster: &Roster) -> bool {
    roster.profile(id).is_some_and(|profile| profile.revision & HAS_STORAGE != 0)
}
