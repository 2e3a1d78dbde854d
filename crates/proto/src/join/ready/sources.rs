//! Tracks the members that may have more state than this unsynced member. While one of them may be running,
//! matching other unsynced peers proves nothing: they may all hold the same part of an interrupted copy
//! (`J1`).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::member::MemberId;
use crate::roster::Roster;
use crate::time::Mono;

/// How long an AWAITS that names an unknown member keeps this member unsynced. Each comparison with the
/// sender renews it.
const AWAITS_TTL: Duration = Duration::from_secs(10);

/// The synced status that a member last reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reported {
    Nothing,
    Unsynced,
    Synced,
}

#[derive(Default)]
pub(super) struct Sources {
    members: BTreeMap<MemberId, Reported>,
    /// Whether the cluster has had a synced member, from which any peer may have copied more than this
    /// member.
    pub(super) had_synced: bool,
    /// Until this time, a peer is waiting for a member that died before this member joined.
    pub(super) awaited_until: Mono,
}

impl Sources {
    /// Records the synced status that a known member has reported.
    pub(super) fn record(&mut self, id: MemberId, is_synced: bool, roster: &Roster) {
        self.members.insert(id, if is_synced { Reported::Synced } else { Reported::Unsynced });
        self.had_synced |= is_synced;
        if self.members.len() > 2 * (roster.live_count() + roster.dead() + roster.left()) {
            self.members.retain(|id, _| roster.liveness(*id).is_some());
        }
    }

    /// Adds a member that has died, or that a peer is waiting for. Keeps any status that it reported earlier.
    pub(super) fn record_missing(&mut self, id: MemberId) {
        self.members.entry(id).or_insert(Reported::Nothing);
    }

    /// Records that a peer is waiting for the state of `id`. That member may be unknown here, because pulled
    /// member lists omit dead members.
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
            self.members.iter().filter(|(_, reported)| self.had_synced || **reported != Reported::Unsynced);
        may_have_more.map(|(id, _)| *id).filter(|id| roster.liveness(*id).is_some_and(|is| !is.is_live()))
    }

    /// Whether every live peer has reported that it is unsynced.
    pub(super) fn are_all_unsynced(&self, roster: &Roster) -> bool {
        roster.live_ids().all(|id| id == roster.my_id() || self.members.get(&id) == Some(&Reported::Unsynced))
    }
}
