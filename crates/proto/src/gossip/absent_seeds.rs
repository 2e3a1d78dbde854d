//! Decides whether seeds that do not respond deserve a warning.

use super::Gossip;
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::wire::Message;

impl Gossip {
    /// Whether this member has been in a cluster, and is alone because its peers have left gracefully.
    pub fn is_last_member(&self) -> bool {
        self.join.seeds().have_peers_left() && self.has_found_cluster()
    }

    /// Whether this member has its cluster, and its failing seeds are probably just not running.
    pub fn tolerates_absent_seeds(&self) -> bool {
        let has_cluster = !self.lacks_cluster() && self.has_found_cluster();
        (has_cluster || self.is_last_member()) && !self.join.seeds().has_fault(&self.roster)
    }

    /// Whether any member may have left. Otherwise an absent seed has never run, and may be misspelled.
    pub fn may_have_had_leave(&self) -> bool {
        self.join.seeds().may_have_had_leave()
    }

    /// Tells a younger peer that the cluster is still missing, so that the warning outlasts a rolling update.
    pub(super) fn report_seed_minority(&mut self, to: MemberId) {
        let seeds = self.join.seeds();
        let generation = |id| self.roster.profile(id).map(|profile| profile.generation);
        if !seeds.has_joined_established_peer()
            && self.join.is_ready()
            && generation(to) > generation(self.roster.my_id())
            && !self.has_reached_cluster()
        {
            self.post(to, Message::SeedMinority, Class::Detector);
        }
    }

    /// A cluster with a minority of the seeds may be scaled down or partitioned. Only its oldest member knows which,
    /// and tells the others.
    fn has_found_cluster(&self) -> bool {
        let seeds = self.join.seeds();
        self.has_reached_cluster()
            || seeds.has_joined_established_peer() && seeds.has_found_peer(&self.roster)
    }
}
