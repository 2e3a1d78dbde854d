//! Distinguishes seeds that are merely not running, as in a rolling update or after a scale-down, from faults.
//! The result affects only logs and health.

use super::Seeds;
use crate::shared::member::{Liveness, Member};
use crate::shared::member_table::MemberTable;

impl Seeds {
    /// Records that a member's liveness has changed.
    pub fn record_liveness(&mut self, member: &Member, member_table: &MemberTable) {
        self.has_met_older_peer |= member.profile.generation < member_table.me().profile.generation;
        self.has_seen_leave |= member.liveness == Liveness::Left;
        self.have_peers_left = member.liveness == Liveness::Left
            && member_table.live_count() == 1
            && !self.has_dead_member(member_table);
    }

    /// Records that an older peer has never seen a majority of the seeds.
    pub fn record_minority(&mut self) {
        self.is_minority_reported = true;
    }

    /// Whether this member has had a peer that started before it, and no such peer has missed the cluster.
    pub fn has_joined_established_peer(&self) -> bool {
        self.has_met_older_peer && !self.is_minority_reported
    }

    /// Whether any member may have left. The oldest member has seen all leaves, but a younger one has not.
    pub fn may_have_had_leave(&self) -> bool {
        self.has_seen_leave || self.has_met_older_peer
    }

    /// Whether the last peer left gracefully while no seed was dead. It stays true after the member table has forgotten
    /// the peers.
    pub fn have_peers_left(&self) -> bool {
        self.have_peers_left
    }

    /// Whether a seed has died, or is live although the lookup of its name fails.
    pub fn has_fault(&self, member_table: &MemberTable) -> bool {
        // A failed lookup alone proves nothing: Docker's DNS can fail for the name of a stopped container.
        let mut unresolved = self.hosts.iter().filter(|host| !host.vacant && !host.former.is_empty());
        self.has_dead_member(member_table)
            || unresolved
                .any(|host| member_table.live_profiles().any(|live| host.former.contains(&live.address)))
    }

    /// Whether the newest member at some seed is dead.
    fn has_dead_member(&self, member_table: &MemberTable) -> bool {
        member_table.dead_ids().filter_map(|id| member_table.profile(id)).any(|dead| {
            let was_seed = || self.hosts.iter().any(|host| host.former.contains(&dead.address));
            (self.has_member(dead.id, dead.address) || was_seed())
                && member_table.name_at(dead.address) == Some(&dead.name)
        })
    }
}
