//! Decides whether seeds that do not respond deserve a warning.

use super::Gossip;

impl Gossip {
    /// Whether this member has been in a cluster, and is alone because its peers have left gracefully.
    pub fn is_last_member(&self) -> bool {
        self.join.seeds().have_peers_left() && self.has_found_cluster()
    }

    /// Whether this member has its cluster, and its failing seeds are probably just not running.
    ///
    /// A new member does not learn which members left before it joined, so it cannot require a known leave.
    pub fn tolerates_absent_seeds(&self) -> bool {
        let has_cluster = !self.lacks_cluster() && self.has_found_cluster();
        (has_cluster || self.is_last_member()) && !self.join.seeds().has_fault(&self.roster)
    }

    /// A cluster with a minority of the seeds may be scaled down or partitioned. Only its oldest member knows which,
    /// so the others leave the warning to it.
    fn has_found_cluster(&self) -> bool {
        let seeds = self.join.seeds();
        self.has_reached_cluster() || seeds.has_met_older_peer() && seeds.has_found_peer(&self.roster)
    }
}
