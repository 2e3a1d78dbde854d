//! Blocks atomic updates after the whole cluster restarts from disk, until the voters of the newest saved
//! term are back (`U12`). A voter that is still down may have continued alone, so its storage directory may
//! hold the only copy of the latest confirmed updates.
//!
//! Once a cluster has run an update, each member saves the list of voters that have storage. A process that
//! starts with such a list *waits* until each listed voter's directory is in use again, or until a member
//! that kept running (a *voucher*) can supply the state.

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
/// Once all voters have been back for this long, the wait finishes even without matching Merkle roots, which
/// a member with a full store never reaches.
const MATCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The voters of one term that have storage.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Voters {
    group: u64,
    /// The term's first fencing token. Tokens increase across terms and groups, so the newest list has the
    /// highest.
    base: u64,
    list: Vec<SavedVoter>,
}

/// A live member that may have newer entries: either it uses a listed voter's directory, or it is a voucher.
struct Successor {
    id: MemberId,
    /// Local wall time of its first report. Its directory has no later entries.
    reported: Second,
    /// Whether this member's entries have matched the successor's, as of `reported` or later.
    is_merged: bool,
}

struct Wait {
    /// The member that now uses each listed voter's directory, by the voter's ID.
    successors: BTreeMap<MemberId, Successor>,
    /// Listed voters that are no longer awaited, because an operator or timeout gave up on them.
    given_up: BTreeSet<MemberId>,
    /// A member that is not waiting, and therefore has all confirmed updates.
    voucher: Option<Successor>,
    /// Whether this member became synced without a voucher, and so may have copied only outdated state.
    is_synced_alone: bool,
    /// Whether updates were blocked at the last check, and when that last changed.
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
        self.voucher.as_ref().filter(|voucher| roster.is_live(voucher.id))
    }
}

/// Tracks which storage directories may hold confirmed updates that this member lacks.
#[derive(Default)]
pub struct ColdStart {
    /// `None` until this member learns that the cluster uses updates.
    voters: Option<Voters>,
    wait: Option<Wait>,
    /// IDs of the instances that have used this member's directory.
    former_ids: Vec<MemberId>,
    /// The group, term number and [`Roster::changes`] from which `voters` was last derived.
    derived_from: (u64, u64, u64),
    saved: rows::Saved,
}

impl ColdStart {
    /// Whether the cluster uses updates, and this member has all confirmed ones.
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
            !wait.successors.get(&id).is_some_and(|successor| roster.is_live(successor.id))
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

    /// Builds this member's report. If `is_request` is set, the receiver responds with its own.
    pub fn report(&self, is_request: bool, roster: &Roster) -> SavedVoters {
        let Voters { group, base, list } = self.voters.clone().unwrap_or_default();
        let given_up = self.wait.iter().flat_map(|wait| &wait.given_up).copied().collect();
        // Include the current ID, so that a listed voter that is still running counts as its own successor.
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

    /// Appends an ID. On overflow, drops the oldest ID that is not a listed voter's.
    fn add_id(&self, ids: &mut Vec<MemberId>, id: MemberId) {
        if !ids.contains(&id) {
            ids.push(id);
        }
        while ids.len() > FORMER_IDS_MAX {
            let is_listed = |id: &MemberId| self.voters.iter().flat_map(|v| &v.list).any(|v| v.id == *id);
            ids.remove(ids.iter().position(|id| !is_listed(id)).unwrap_or(0));
        }
    }

    /// Handles another member's report.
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
            // Entries merged from an earlier successor still count.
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

    /// Records that all live members have responded to an update round, which shows that none is waiting.
    /// Returns whether this is the first update that this member has seen.
    pub fn record_update(&mut self, term: &Term, roster: &Roster) -> bool {
        let is_first = self.voters.is_none();
        if is_first {
            self.follow(term, roster);
        }
        is_first
    }

    /// Stops waiting for the voter called `name`. Returns false if updates are not waiting for it.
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
            // Run immediately, to finish the wait or set `is_synced_alone` before the voucher can leave.
            Some(wait) if is_synced && !wait.is_synced_alone => Mono(0),
            Some(wait) => wait.report_at,
            None if self.voters.is_some() && term.is_some_and(is_outdated) => Mono(0),
            None => Mono::FAR,
        }
    }

    /// Finishes the wait if possible, and keeps the voter list up to date. `is_synced` is whether this member
    /// has copied its peers' state.
    ///
    /// Returns the successors that it must still compare entries with, or `None` if it is not waiting.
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
            // Members of older releases send no reports. A live voter of the same group shows that the
            // cluster has not restarted.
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
        term.into_iter().for_each(|term| self.follow(term, roster));
        None
    }

    /// Updates the voter list from `term`. A voter that was removed from the roster stays listed, because its
    /// directory may be the newest.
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
        // A peer's report can be newer than the locally known term.
        let is_older = known.group == term.group && term.base < known.base;
        let base = term.base.max(known.base);
        self.voters =
            Some(if is_same || is_older { known } else { Voters { group: term.group, base, list } });
    }
}

pub fn has_storage(id: MemberId, roster: &Roster) -> bool {
    roster.profile(id).is_some_and(|profile| profile.revision & HAS_STORAGE != 0)
}
