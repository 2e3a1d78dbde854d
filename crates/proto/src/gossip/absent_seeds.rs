//! Decides whether seeds that do not respond deserve a warning.

use super::Gossip;
use crate::health::Lost;
use crate::shared::budget::Class;
use crate::shared::member::{Liveness, MemberId, Statement};
use crate::shared::saved_rows::SavedPeer;
use crate::shared::wire::Message;
use crate::time::Now;

impl Gossip {
    /// Whether this member has been in a cluster, and is alone because its peers have left gracefully.
    pub fn is_last_member(&self) -> bool {
        self.join.seeds().have_peers_left() && self.has_found_cluster()
    }

    /// Whether this member has its cluster, and its failing seeds are probably just not running.
    pub fn tolerates_absent_seeds(&self) -> bool {
        let has_cluster = !self.lacks_cluster() && self.has_found_cluster();
        (has_cluster || self.is_last_member()) && !self.join.seeds().has_fault(&self.member_table)
    }

    /// Whether any member may have left. Otherwise an absent seed has never run, and may be misspelled.
    pub fn may_have_had_leave(&self) -> bool {
        self.join.seeds().may_have_had_leave()
    }

    /// The seeds that were members before this one restarted, and have neither returned nor left. They count as dead
    /// since that restart.
    pub(super) fn missing_seeds(&self, now: Now) -> Vec<Lost> {
        let Some(lasting) = self.health.missing.reportable_for(now.mono, self.config.forget_dead_after)
        else {
            return Vec::new();
        };
        let lost =
            |seed: &SavedPeer| Lost { id: seed.id, name: seed.name.clone(), address: seed.address, lasting };
        self.unreturned_seeds().into_iter().map(lost).collect()
    }

    /// As [`Gossip::missing_seeds`], but includes seeds that may still be booting.
    pub(super) fn unreturned_seeds(&self) -> Vec<&SavedPeer> {
        self.health.missing.seeds(|address| self.join.seeds().is_seed(address))
    }

    /// Marks a missing seed as left, on disk and on all members. Returns false if no such seed has this name.
    pub(super) fn give_up_missing_seed(&mut self, now: Now, name: &str) -> bool {
        let Some(seed) = self.unreturned_seeds().into_iter().find(|seed| &*seed.name == name).cloned() else {
            return false;
        };
        self.handle_unlisted_statement(now, &Statement::plain(seed.id, seed.incarnation, Liveness::Left));
        self.persistence.record_left(now.mono, seed);
        true
    }

    /// Applies a statement about a process that the member table lacks. It matters only if a saved peer has left.
    pub(super) fn handle_unlisted_statement(&mut self, now: Now, statement: &Statement) {
        if statement.liveness == Liveness::Left
            && self.health.missing.record_left(statement.id, statement.incarnation)
        {
            self.rumors.put_statement(now, statement.clone(), &mut self.rng);
        }
    }

    /// Tells a younger peer that the cluster is still missing, so that the warning outlasts a rolling update.
    pub(super) fn report_seed_minority(&mut self, to: MemberId) {
        let seeds = self.join.seeds();
        let generation = |id| self.member_table.profile(id).map(|profile| profile.generation);
        if !seeds.has_joined_established_peer()
            && self.join.is_ready()
            && generation(to) > generation(self.member_table.my_id())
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
            || seeds.has_joined_established_peer() && seeds.has_found_peer(&self.member_table)
    }
}
