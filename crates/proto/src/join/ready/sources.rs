//! The members that may have more state than this unsynced one. While one of them may be running, equal entries with other unsynced members
//! do not make this member synced: they may all have the same part of an interrupted copy (`J1`).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::member::MemberId;
use crate::roster::Roster;
use crate::time::Mono;

/// How long AWAITS holds this member back if it names a member without a record here. Each comparison with the sender repeats it.
const AWAITS_TTL: Duration = Duration::from_secs(10);

/// What a member has last said about its state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Heard {
    Nothing,
    Unsynced,
    Synced,
}

#[derive(Default)]
pub(super) struct Sources {
    members: BTreeMap<MemberId, Heard>,
    /// The cluster has had a synced member, so any other member may have copied more from it than this one.
    pub(super) had_synced: bool,
    /// Until this time another member waits for one that had died before this member joined.
    pub(super) awaited_until: Mono,
}

impl Sources {
    /// Records what a member of the roster has said about itself.
    pub(super) fn record(&mut self, id: MemberId, is_synced: bool, roster: &Roster) {
        self.members.insert(id, if is_synced { Heard::Synced } else { Heard::Unsynced });
        self.had_synced |= is_synced;
        if self.members.len() > 2 * (roster.living() + roster.dead() + roster.left()) {
            self.members.retain(|id, _| roster.liveness(*id).is_some());
        }
    }

    /// Records a member that has died, or whose state another member waits for. What it has said before still counts.
    pub(super) fn record_missing(&mut self, id: MemberId) {
        self.members.entry(id).or_insert(Heard::Nothing);
    }

    /// Records that another member waits for the state of this one. A member list has no dead members, so it may be unknown here.
    pub(super) fn record_awaited(&mut self, now: Mono, id: MemberId, roster: &Roster) {
        if roster.liveness(id).is_some() {
            self.record_missing(id);
        } else {
            (self.had_synced, self.awaited_until) = (true, now + AWAITS_TTL);
        }
    }

    /// The dead members that may have more state. Some of them may be known to have exited.
    pub(super) fn dead<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = MemberId> + 'a {
        let may_have_more =
            self.members.iter().filter(|(_, heard)| self.had_synced || **heard != Heard::Unsynced);
        may_have_more.map(|(id, _)| *id).filter(|id| roster.liveness(*id).is_some_and(|is| !is.is_living()))
    }

    /// Whether every other live member has said that it is not synced.
    pub(super) fn are_all_unsynced(&self, roster: &Roster) -> bool {
        roster.living_ids().all(|id| id == roster.my_id() || self.members.get(&id) == Some(&Heard::Unsynced))
    }
}
