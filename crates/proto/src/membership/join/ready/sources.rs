//! Tracks the members that may hold entries that this member still lacks. While one of them may be running,
//! matching the entries of other peers that are not synced proves nothing: they may all hold the same part of
//! an interrupted download (`J1`).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::time::Mono;

/// When a peer reports (with AWAITS) that it needs the state of a member that is unknown here, this member
/// waits this long before it may become synced. Each comparison with the peer restarts the wait.
const UNKNOWN_SOURCE_WAIT: Duration = Duration::from_secs(10);

/// What a member last reported about having the cluster's full state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ReportedSyncStatus {
    Nothing,
    Unsynced,
    /// Synced, but has since rejected entries because of its limits.
    Partial,
    Synced,
}

#[derive(Default)]
pub(super) struct StateSources {
    members: BTreeMap<MemberId, ReportedSyncStatus>,
    /// Whether the cluster has had a member with the full state. If so, any peer may have copied more entries
    /// from it than this member has.
    pub(super) had_synced: bool,
    /// Until this time, a peer is assumed to need the state of a member that died before this member joined.
    pub(super) awaited_until: Mono,
}

impl StateSources {
    /// Records a known member's report of whether it has the full state.
    pub(super) fn record(
        &mut self,
        id: MemberId,
        is_synced: bool,
        is_partial: bool,
        member_table: &MemberTable,
    ) {
        let status = match (is_synced, is_partial) {
            (false, _) => ReportedSyncStatus::Unsynced,
            (true, true) => ReportedSyncStatus::Partial,
            (true, false) => ReportedSyncStatus::Synced,
        };
        self.members.insert(id, status);
        self.had_synced |= is_synced;
        if self.members.len() > 2 * (member_table.live_count() + member_table.dead() + member_table.left()) {
            self.members.retain(|id, _| member_table.liveness(*id).is_some());
        }
    }

    /// Starts tracking a member that has died, or whose state a peer is waiting for. Keeps what the member
    /// reported earlier.
    pub(super) fn record_missing(&mut self, id: MemberId) {
        self.members.entry(id).or_insert(ReportedSyncStatus::Nothing);
    }

    /// Records that a peer is waiting for the state of `id`. This member may not know `id`, because the
    /// member list that it downloaded omits dead members.
    pub(super) fn record_awaited(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if member_table.liveness(id).is_some() {
            self.record_missing(id);
        } else {
            (self.had_synced, self.awaited_until) = (true, now + UNKNOWN_SOURCE_WAIT);
        }
    }

    /// The dead members that may hold entries that this member lacks. Includes members whose process is known
    /// to have exited.
    pub(super) fn dead<'a>(&'a self, member_table: &'a MemberTable) -> impl Iterator<Item = MemberId> + 'a {
        let may_have_more = self
            .members
            .iter()
            .filter(|(_, reported)| self.had_synced || **reported != ReportedSyncStatus::Unsynced);
        may_have_more
            .map(|(id, _)| *id)
            .filter(|id| member_table.liveness(*id).is_some_and(|is| !is.is_live()))
    }

    /// Whether every live peer has reported that it does not have the full state.
    pub(super) fn are_all_unsynced(&self, member_table: &MemberTable) -> bool {
        let is_unsynced = |id| self.members.get(&id) == Some(&ReportedSyncStatus::Unsynced);
        member_table.live_ids().all(|id| id == member_table.my_id() || is_unsynced(id) || self.is_partial(id))
    }

    pub(super) fn is_partial(&self, id: MemberId) -> bool {
        self.members.get(&id) == Some(&ReportedSyncStatus::Partial)
    }
}
