//! Finds the seeds that have not returned after a restart of the whole cluster, such as a power cut. No member
//! table lists them, so only the saved peers show that they belong to the cluster.
//!
//! The result is only a warning. A seed counts as missing only while the cluster is smaller than it was.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::shared::member::{Generation, Incarnation, Liveness, MemberId, Profile};
use crate::shared::saved_rows::SavedPeer;
use crate::time::Mono;

/// Machines that got their power back together can boot this far apart.
const REPORT_DELAY: Duration = Duration::from_secs(30);

/// Compares the saved peers with the members that this process has met.
#[derive(Default)]
pub struct MissingPeers {
    /// The saved peers that have neither left nor returned, by name. A peer on this member's own host has an
    /// unspecified IP address, so it is never a seed: processes come and go on a developer's machine.
    absent: BTreeMap<Arc<str>, SavedPeer>,
    /// The names of the saved peers and of the newcomers.
    names: BTreeSet<Arc<str>>,
    /// The number of members with a new name and a new address. Each may replace any absent peer.
    newcomers: usize,
    /// The newest saved process at each address. It has replaced the others there.
    newest_at: BTreeMap<SocketAddr, Generation>,
    /// The saved peers that are known to have left.
    left: BTreeMap<MemberId, Incarnation>,
    /// Whether the previous process left gracefully. The peers that it saved as alive may have left after it.
    has_outdated_peers: bool,
    restored_at: Mono,
}

impl MissingPeers {
    pub fn restore(&mut self, now: Mono, peer: &SavedPeer) {
        self.restored_at = now;
        let newest = self.newest_at.entry(peer.address).or_default();
        *newest = peer.generation.max(*newest);
        self.names.insert(peer.name.clone());
        if peer.liveness == Liveness::Left {
            self.left.insert(peer.id, peer.incarnation);
        } else {
            self.absent.insert(peer.name.clone(), peer.clone());
        }
    }

    /// Records that the previous process left gracefully.
    pub fn restore_own_leave(&mut self) {
        self.has_outdated_peers = true;
    }

    /// Records a process that has entered the member table.
    pub fn record_member(&mut self, member: &Profile) {
        if self.absent.is_empty() {
            return;
        }
        let has_outlived_restart =
            self.absent.remove(&member.name).is_some_and(|saved| saved.id == member.id);
        let is_new_name = self.names.insert(member.name.clone());
        if is_new_name {
            let absent_before = self.absent.len();
            self.absent.retain(|_, saved| saved.address != member.address);
            self.newcomers += usize::from(self.absent.len() == absent_before);
        }
        // A process that kept running knows better who is gone, and reports the dead members itself.
        if has_outlived_restart || self.newcomers >= self.absent.len() {
            self.absent.clear();
            self.names.clear();
            self.newest_at.clear();
        }
    }

    /// Records that the process `id` has left. Returns whether it was an absent peer.
    pub fn record_left(&mut self, id: MemberId, incarnation: Incarnation) -> bool {
        let Some((name, _)) = self.absent.iter().find(|(_, saved)| saved.id == id) else { return false };
        self.absent.remove(&name.clone());
        self.left.insert(id, incarnation);
        true
    }

    /// The incarnation at which the saved peer `id` has left, if it has.
    pub fn left_at(&self, id: MemberId) -> Option<Incarnation> {
        self.left.get(&id).copied()
    }

    /// The missing seeds, including those that may still be booting.
    pub fn seeds(&self, is_seed: impl Fn(SocketAddr) -> bool) -> Vec<&SavedPeer> {
        let was_dead = |saved: &SavedPeer| saved.liveness == Liveness::Dead;
        let mut expected: Vec<&SavedPeer> = self.absent.values().collect();
        expected.retain(|saved| self.newest_at.get(&saved.address) == Some(&saved.generation));
        // Other dead peers have often been replaced before the restart.
        expected.retain(|saved| !was_dead(saved) || is_seed(saved.address));
        if expected.len() <= self.newcomers {
            return Vec::new();
        }
        expected.retain(|saved| is_seed(saved.address) && (was_dead(saved) || !self.has_outdated_peers));
        expected
    }

    /// The time since the restart, if missing seeds deserve a warning now. That lasts as long as a dead member is
    /// remembered.
    pub fn reportable_for(&self, now: Mono, forget_after: Duration) -> Option<Duration> {
        Some(now.since(self.restored_at)).filter(|time| (REPORT_DELAY..forget_after).contains(time))
    }
}
