//! What a member keeps on disk for the next restart of all members, and the rows that save it.

use std::collections::BTreeMap;
use std::sync::Arc;

use hearsay_locks::types::{Term, VOTERS_MAX};

use super::has_storage;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::saved_rows::{Own, VoterList, Write};
use crate::shared::wire::{FORMER_IDS_MAX, SavedVoter};

/// How many former IDs a directory keeps once no member waits for it.
pub(super) const FORMER_IDS_KEPT: usize = 128;
/// How many it keeps until then. A directory can take over the IDs of all processes that share its path.
const FORMER_IDS_KEPT_WHILE_WAITING: usize = 16_384;

/// Member names by ID.
pub(super) type Names = BTreeMap<MemberId, Arc<str>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum DeadMember {
    /// It died before the first update, so it waits for no directory.
    Unaware,
    /// It has missed no update yet.
    Current,
    /// It has missed an update. It cannot continue without a saved voter's directory (`U13`), so it is not awaited.
    Behind,
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct Saved {
    /// `None` until this member learns that the cluster uses atomic updates.
    pub voters: Option<VoterList>,
    pub survivors: Names,
    /// What each dead member knows of the updates. `None` until the survivors are first derived.
    dead: Option<BTreeMap<MemberId, DeadMember>>,
    /// The process that last used this directory.
    pub previous: Option<Own>,
    /// The member IDs of the processes that have used this directory, oldest first.
    former_ids: Vec<MemberId>,
    /// What is on disk or being written.
    written_voters: Option<VoterList>,
    written_survivors: Names,
    written_id: Option<MemberId>,
    /// Whether `survivors` differs from `written_survivors`, which is too slow to check after each input.
    has_new_survivors: bool,
}

impl Saved {
    pub fn restore(&mut self, row: &Write) {
        match row {
            Write::Own(own) => self.previous = Some(own.clone()),
            Write::Voters(voters) if !voters.list.is_empty() => {
                self.voters = Some(voters.clone());
                self.written_voters = Some(voters.clone());
            }
            Write::FormerIds(ids) => self.former_ids.clone_from(ids),
            Write::Survivor(SavedVoter { id, name }) => {
                self.survivors.insert(*id, name.clone());
                self.written_survivors.insert(*id, name.clone());
            }
            _ => {}
        }
        // The voters may have saved the previous process as a survivor before it saved any list itself.
        if let Some(id) = self.previous.as_ref().map(|own| own.id) {
            self.add_former_id(id);
        }
    }

    pub fn has_unsaved(&self, member_table: &MemberTable) -> bool {
        if self.voters.is_none() {
            return false;
        }
        let has_new_id = self.written_id != Some(member_table.my_id());
        has_new_id || self.has_new_survivors || self.written_voters != self.voters
    }

    pub fn save(&mut self, member_table: &MemberTable, writes: &mut Vec<Write>) {
        if !self.has_unsaved(member_table) {
            return;
        }
        if self.written_voters != self.voters {
            self.written_voters.clone_from(&self.voters);
            writes.extend(self.voters.clone().map(Write::Voters));
        }
        if self.written_id != Some(member_table.my_id()) {
            self.add_former_id(member_table.my_id());
            self.trim_former_ids(FORMER_IDS_KEPT_WHILE_WAITING);
            self.written_id = Some(member_table.my_id());
            writes.push(Write::FormerIds(self.former_ids.clone()));
        }
        let gone = self.written_survivors.keys().filter(|id| !self.survivors.contains_key(id));
        writes.extend(gone.map(|id| Write::NoSurvivor(*id)));
        let added = self.survivors.iter().filter(|(id, _)| !self.written_survivors.contains_key(id));
        writes.extend(added.map(|(id, name)| Write::Survivor(SavedVoter { id: *id, name: name.clone() })));
        self.written_survivors.clone_from(&self.survivors);
        self.has_new_survivors = false;
    }

    pub fn listed(&self) -> impl Iterator<Item = &SavedVoter> {
        self.voters.iter().flat_map(|voters| &voters.list)
    }

    pub fn is_listed(&self, id: MemberId) -> bool {
        self.voters.as_ref().is_some_and(|voters| voters.contains(id))
    }

    /// Whether the process `id` used this member's directory.
    pub fn is_mine(&self, id: MemberId, member_table: &MemberTable) -> bool {
        id == member_table.my_id() || self.former_ids.contains(&id)
    }

    /// Whether this member has the directory of a listed voter.
    pub fn is_voter(&self, member_table: &MemberTable) -> bool {
        self.listed().any(|voter| self.is_mine(voter.id, member_table))
    }

    /// Whether `term` is of the saved group and has a live voter without storage, so that the cluster has not
    /// restarted. Such a member may never have heard of the saved voters, and then cannot vouch.
    pub fn has_group_kept_running(&self, term: &Term, member_table: &MemberTable) -> bool {
        if self.voters.as_ref().is_none_or(|voters| voters.group != term.group) {
            return false;
        }
        term.voters.iter().any(|id| member_table.is_live(*id) && !has_storage(*id, member_table))
    }

    fn add_former_id(&mut self, id: MemberId) {
        if !self.former_ids.contains(&id) {
            self.former_ids.push(id);
        }
    }

    /// Drops all but the newest `count` former IDs, and those of listed voters.
    pub fn trim_former_ids(&mut self, count: usize) {
        let excess = self.former_ids.len().saturating_sub(count);
        let is_unlisted = |id: &mut MemberId| self.voters.as_ref().is_none_or(|voters| !voters.contains(*id));
        if self.former_ids.extract_if(..excess, is_unlisted).count() > 0 {
            self.written_id = None;
        }
    }

    /// Makes the next reports include `id`, if it is a former ID. A peer is waiting for it.
    pub fn prefer_former_id(&mut self, id: MemberId) {
        if let Some(at) = self.former_ids.iter().position(|former| *former == id) {
            self.former_ids.remove(at);
            self.former_ids.push(id);
        }
    }

    /// The IDs of this directory that fit in a report: the current one, those of listed voters, and the newest.
    pub fn reported_ids(&self, member_table: &MemberTable) -> Vec<MemberId> {
        let former = || self.former_ids.iter().rev().copied().filter(|id| *id != member_table.my_id());
        let listed = former().filter(|id| self.is_listed(*id));
        let unlisted = former().filter(|id| !self.is_listed(*id));
        [member_table.my_id()].into_iter().chain(listed).chain(unlisted).take(FORMER_IDS_MAX).collect()
    }

    /// Adopts a peer's voter list if it is newer.
    pub fn adopt(&mut self, reported: VoterList) {
        if self.voters.as_ref().is_some_and(|mine| mine.base >= reported.base) {
            return;
        }
        if !self.voters.as_ref().is_some_and(|mine| mine.keeps_survivors(&reported, &self.former_ids)) {
            self.set_survivors(Names::new());
        }
        self.voters = Some(reported);
    }

    /// Updates the voter list from the election term `term`. A voter that was removed from the member table
    /// stays listed, because its storage directory may have the newest entries.
    pub fn update_voters(&mut self, term: &Term, member_table: &MemberTable) {
        let known = self.voters.take().unwrap_or_default();
        let voter = |id: &MemberId| match member_table.profile(*id) {
            Some(profile) => {
                has_storage(*id, member_table).then(|| SavedVoter { id: *id, name: profile.name.clone() })
            }
            None => known.list.iter().find(|voter| voter.id == *id).cloned(),
        };
        let list: Vec<SavedVoter> = term.voters.iter().take(VOTERS_MAX).filter_map(voter).collect();
        let is_same = known.group == term.group && known.list == list;
        // A voter list that a peer reported can be newer than the election term that is known here.
        let is_older = known.group == term.group && term.base < known.base;
        let base = term.base.max(known.base);
        let known_base = known.base;
        let voters = if is_same || is_older { known } else { VoterList { group: term.group, base, list } };
        debug_assert!(voters.base >= known_base, "the first token of the saved voters has decreased");
        self.voters = Some(voters);
    }

    /// Updates the survivors from the member table. A voter saves all other members with storage that may be
    /// running with all updates. Any other member saves only the next one on the ring. These links lead to the members that join
    /// after the last voter has stopped.
    pub fn update_survivors(&mut self, has_exited: &dyn Fn(MemberId) -> bool, member_table: &MemberTable) {
        let me = member_table.my_id();
        if !has_storage(me, member_table) {
            return;
        }
        let known = self.dead.take();
        let state = |id| match &known {
            Some(known) => known.get(&id).copied().unwrap_or(DeadMember::Current),
            None => DeadMember::Unaware,
        };
        let dead: BTreeMap<_, _> = member_table.dead_ids().map(|id| (id, state(id))).collect();
        let survivor = |id: MemberId| {
            let profile = member_table
                .profile(id)
                .filter(|_| id != me && has_storage(id, member_table) && !self.is_listed(id))?;
            Some((id, profile.name.clone()))
        };
        let survivors = if self.is_voter(member_table) {
            let unreachable =
                member_table.dead_ids().filter(|id| !has_exited(*id) && state(*id) != DeadMember::Behind);
            member_table.live_ids().chain(unreachable).filter_map(survivor).collect()
        } else {
            let first = member_table.ring_index(me).unwrap_or_else(|index| index);
            let ring =
                (first..first + member_table.live_count()).filter_map(|index| member_table.live_at(index));
            ring.filter_map(survivor).take(1).collect()
        };
        self.set_survivors(survivors);
        self.dead = Some(dead);
    }

    /// Records that an update runs without the dead members. Returns whether the survivors may have changed.
    pub fn record_missed_update(&mut self, member_table: &MemberTable) -> bool {
        let mut current =
            self.dead.iter_mut().flatten().filter(|(_, state)| **state == DeadMember::Current).peekable();
        // A member without storage could pass the state on to a dead member that returns, and leave no record.
        if current.peek().is_none() || !member_table.live_ids().all(|id| has_storage(id, member_table)) {
            return false;
        }
        current.for_each(|(_, state)| *state = DeadMember::Behind);
        true
    }

    fn set_survivors(&mut self, survivors: Names) {
        self.has_new_survivors = survivors != self.written_survivors;
        self.survivors = survivors;
    }
}
