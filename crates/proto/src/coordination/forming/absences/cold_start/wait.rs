//! The wait of a member that may lack updates: which directories are missing, and whose entries it has yet to merge.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::saved::{Names, Saved};
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::SavedVoter;
use crate::time::{Mono, Now, Second};

/// Once all directories are back, updates wait at most this long for this member to merge them. After that,
/// updates run for as long as the members with those directories are live.
pub(super) const MERGE_HOLD: Duration = Duration::from_secs(10);
/// Once all directories have been back for this long, a member stops waiting even if its entries do not match
/// theirs. The entries of a member whose store is full never match.
pub(super) const ENTRY_MATCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum survivors that a member learns of from peers, and maximum members that peers make it give up. Further
/// reports have no effect, so the wait continues.
const REPORTED_MEMBERS_MAX: usize = 16_384;

/// A live member that may have newer entries than this member. It either uses the storage directory of a saved
/// voter, or is not waiting.
#[cfg_attr(feature = "explore", derive(Clone))]
struct Source {
    id: MemberId,
    /// When the member first reported its saved voter list, by the local wall clock. The entries that it
    /// restored from disk are no newer than this.
    reported: Second,
    /// Whether this member's entries have matched that member's, in a snapshot taken at `reported` or later.
    is_merged: bool,
    /// The first of the survivors that the member is still waiting for.
    awaits: Vec<SavedVoter>,
}

impl Source {
    fn new(now: Now, id: MemberId) -> Source {
        Source { id, reported: now.wall.second(), is_merged: false, awaits: Vec::new() }
    }

    /// Whether the member's directory counts as returned: the member is live, or is no longer needed.
    fn is_back(&self, member_table: &MemberTable) -> bool {
        let is_finished = self.is_merged && self.awaits.is_empty();
        is_finished || member_table.is_live(self.id)
    }
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct Wait {
    /// For each saved voter, the member that now uses that voter's storage directory.
    successors: BTreeMap<MemberId, Source>,
    /// A peer that is not waiting, and therefore has all confirmed atomic updates.
    voucher: Option<Source>,
    /// The survivors that returned survivors have named.
    linked: Names,
    /// The survivors whose directories have reported no newer voter list than this member's.
    returned: BTreeSet<MemberId>,
    /// Members that this member has stopped waiting for, because of an operator's command or a timeout, oldest
    /// first.
    pub given_up: Vec<MemberId>,
    /// Whether this member finished copying its peers' state while there was no `voucher`. If so, it may have
    /// copied only outdated state.
    pub is_synced_alone: bool,
    /// Whether no directory was missing at the last check.
    pub is_complete: bool,
    /// When `is_complete` last changed, or the wait began.
    pub since: Mono,
    /// Whether [`MERGE_HOLD`] had passed at the last check.
    is_merge_slow: bool,
    /// Whether this process missed the updates while it was running, and not during a restart (`U13`).
    pub is_running: bool,
}

impl Wait {
    pub fn new(now: Mono) -> Wait {
        Wait { since: now, ..Wait::default() }
    }

    /// The wait of a running member. It has its state already, so only a match with a peer completes that.
    pub fn after_absence(now: Mono, given_up: Vec<MemberId>) -> Wait {
        Wait { given_up, is_synced_alone: true, is_running: true, ..Wait::new(now) }
    }

    /// Makes a running member merge all entries again, because it may have missed further updates.
    pub fn forget_sources_if_running(&mut self) {
        if self.is_running {
            (self.successors, self.voucher) = (BTreeMap::new(), None);
        }
    }

    /// Whether survivors may have formed a new group. They cannot while this process is a listed voter.
    fn awaits_survivors(&self, saved: &Saved, member_table: &MemberTable) -> bool {
        !(self.is_running && saved.is_listed(member_table.my_id()))
    }

    fn voucher(&self, member_table: &MemberTable) -> Option<&Source> {
        self.voucher.as_ref().filter(|voucher| voucher.is_merged || member_table.is_live(voucher.id))
    }

    /// The saved voters whose entries this member must get from a peer.
    fn awaited_voters<'a>(
        &'a self,
        saved: &'a Saved,
        member_table: &'a MemberTable,
    ) -> impl Iterator<Item = &'a SavedVoter> {
        saved
            .listed()
            .filter(move |voter| !saved.is_mine(voter.id, member_table) && !self.given_up.contains(&voter.id))
    }

    /// The survivors that this member knows of, and that it does not know to have returned.
    pub fn survivors<'a>(
        &'a self,
        saved: &'a Saved,
        member_table: &'a MemberTable,
    ) -> impl Iterator<Item = SavedVoter> + 'a {
        let is_open = move |id: MemberId| {
            if !self.awaits_survivors(saved, member_table) {
                return false;
            }
            if self.returned.contains(&id) || self.given_up.contains(&id) {
                return false;
            }
            // A listed voter is awaited as a voter.
            !saved.is_listed(id) && !saved.is_mine(id, member_table)
        };
        let linked = self.linked.iter().filter(move |(id, _)| !saved.survivors.contains_key(id));
        let open = saved.survivors.iter().chain(linked).filter(move |(id, _)| is_open(**id));
        open.map(|(id, name)| SavedVoter { id: *id, name: Arc::clone(name) })
    }

    /// The directories that may have newer updates than any that has returned. Can contain duplicates.
    fn absent<'a>(
        &'a self,
        saved: &'a Saved,
        member_table: &'a MemberTable,
    ) -> impl Iterator<Item = SavedVoter> + 'a {
        let of_voters = self.awaited_voters(saved, member_table).flat_map(move |voter| {
            match self.successors.get(&voter.id) {
                Some(source) if source.is_back(member_table) => source.awaits.as_slice(),
                _ => std::slice::from_ref(voter),
            }
        });
        let own = saved.is_voter(member_table).then(|| self.survivors(saved, member_table));
        of_voters.cloned().chain(own.into_iter().flatten())
    }

    /// The directories that must return before updates may run. Can contain duplicates.
    pub fn missing<'a>(
        &'a self,
        saved: &'a Saved,
        member_table: &'a MemberTable,
    ) -> impl Iterator<Item = SavedVoter> + 'a {
        self.voucher(member_table).is_none().then(|| self.absent(saved, member_table)).into_iter().flatten()
    }

    fn sources<'a>(
        &'a self,
        saved: &'a Saved,
        member_table: &'a MemberTable,
    ) -> impl Iterator<Item = &'a Source> {
        self.awaited_voters(saved, member_table).filter_map(move |voter| self.successors.get(&voter.id))
    }

    /// The members with a voter's directory that are still waiting for survivors.
    pub fn waiting_voters(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.successors.values().filter(|source| !source.awaits.is_empty()).map(|source| source.id)
    }

    /// The peers that this member must still compare entries with.
    pub fn unmerged(&self, saved: &Saved, member_table: &MemberTable) -> Vec<MemberId> {
        let voucher = self.voucher(member_table);
        if voucher.is_some() && !self.is_synced_alone {
            return Vec::new();
        }
        self.sources(saved, member_table)
            .chain(voucher)
            .filter(|source| !source.is_merged)
            .map(|source| source.id)
            .collect()
    }

    /// Whether this member has all confirmed updates as soon as it is synced.
    fn has_merged(&self, saved: &Saved, member_table: &MemberTable) -> bool {
        let has_directories = || {
            self.absent(saved, member_table).next().is_none()
                && self.sources(saved, member_table).all(|source| source.is_merged)
        };
        let Some(voucher) = self.voucher(member_table) else { return has_directories() };
        // A member that becomes synced beside a voucher copies a current state.
        if voucher.is_merged || !self.is_synced_alone {
            return true;
        }
        saved.listed().next().is_some() && has_directories()
    }

    /// Whether updates must wait. They also wait for the merge, because they would otherwise stop again when
    /// one of the returned members leaves.
    pub fn blocks_updates(&self, saved: &Saved, member_table: &MemberTable) -> bool {
        if self.missing(saved, member_table).next().is_some() {
            return true;
        }
        // No directory is missing. Only a restarted member waits for the merge, and only for `MERGE_HOLD`.
        if self.is_running || self.is_merge_slow {
            return false;
        }
        // A member that restarts beside running members does not hold up their updates.
        let kept_running = |voucher: &Source| {
            let started = member_table.profile(voucher.id).map_or(0, |profile| profile.generation.0);
            saved.previous.as_ref().is_none_or(|previous| started < previous.seen.0)
        };
        if self.voucher(member_table).is_some_and(kept_running) {
            return false;
        }
        !self.has_merged(saved, member_table)
    }

    /// Records that `from` has the directory of the processes `ids`, and names these survivors. Its voter list
    /// must be no newer than the saved one.
    pub fn record_directory(
        &mut self,
        now: Now,
        from: MemberId,
        ids: &[MemberId],
        survivors: &[SavedVoter],
        saved: &Saved,
        member_table: &MemberTable,
    ) {
        self.successors.retain(|id, _| saved.is_listed(*id));
        let awaits_survivors = self.awaits_survivors(saved, member_table);
        let mut is_from_voter = false;
        for id in ids.iter().filter(|id| saved.is_listed(**id)) {
            let source = self.successors.entry(*id).or_insert_with(|| Source::new(now, from));
            if source.id != from {
                // Entries that were merged through an earlier process need not be merged again.
                *source = Source { is_merged: source.is_merged, ..Source::new(now, from) };
            }
            source.awaits = if awaits_survivors { survivors.to_vec() } else { Vec::new() };
            is_from_voter = true;
        }
        if !saved.is_voter(member_table) || self.linked.len() >= REPORTED_MEMBERS_MAX {
            return;
        }
        for id in ids {
            let is_survivor = saved.survivors.contains_key(id) || self.linked.contains_key(id);
            if !is_survivor {
                continue;
            }
            let is_new = self.returned.insert(*id);
            // A voter waits for its survivors itself.
            if is_new && !is_from_voter {
                self.linked.extend(survivors.iter().map(|member| (member.id, Arc::clone(&member.name))));
            }
        }
    }

    pub fn record_voucher(&mut self, now: Now, from: MemberId, member_table: &MemberTable) {
        if self.voucher(member_table).is_none() {
            self.voucher = Some(Source::new(now, from));
        }
    }

    pub fn record_merged_voucher(&mut self, now: Now, from: MemberId) {
        self.voucher = Some(Source { is_merged: true, ..Source::new(now, from) });
    }

    pub fn record_match(&mut self, peer: MemberId, settled: Second) {
        for source in self.successors.values_mut().chain(&mut self.voucher) {
            source.is_merged |= source.id == peer && settled >= source.reported;
        }
    }

    pub fn give_up(&mut self, ids: &[MemberId]) {
        for id in ids {
            if !self.given_up.contains(id) && self.given_up.len() < REPORTED_MEMBERS_MAX {
                self.given_up.push(*id);
            }
        }
    }

    /// Advances the timers.
    pub fn update(&mut self, now: Mono, is_synced: bool, saved: &Saved, member_table: &MemberTable) {
        self.is_synced_alone |= is_synced && self.voucher(member_table).is_none();
        let is_complete = self.missing(saved, member_table).next().is_none();
        if self.is_complete != is_complete {
            (self.is_complete, self.since) = (is_complete, now);
        }
        self.is_merge_slow = is_complete && self.since + MERGE_HOLD <= now;
    }

    /// Whether this member can assume that it has all confirmed updates, once it is synced. Call [`Wait::update`] first.
    pub fn is_over(&self, now: Mono, saved: &Saved, member_table: &MemberTable) -> bool {
        let has_timed_out = self.is_complete && self.since + ENTRY_MATCH_TIMEOUT <= now;
        has_timed_out || self.has_merged(saved, member_table)
    }
}
