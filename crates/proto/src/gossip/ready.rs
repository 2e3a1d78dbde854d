//! Lets a member that has joined without the whole state compare its entries with those of others, until it
//! is ready (`J1`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::budget::Class;
use crate::config::RepairRule;
use crate::member::MemberId;
use crate::time::{Mono, Now, Second};
use crate::wire::{AWAITS_MAX, Message};

impl Gossip {
    pub(super) fn ready_deadline(&self) -> Mono {
        if self.leave.has_begun() { Mono::FAR } else { self.join.compare_at(&self.roster) }
    }

    pub(super) fn ready_timeout(&mut self, now: Now) {
        let has_met = self.has_met(now);
        self.send_hello_to_open_seeds(now);
        self.join.set_awaits(!self.awaited_members(now).is_empty());
        for id in self.join.take_comparisons(now.mono, has_met, &self.roster, &mut self.rng) {
            self.detector.confirm(now, id);
        }
    }

    /// Dead members that may be running and may have more state than this one, at most [`AWAITS_MAX`]. Empty
    /// once this member is ready.
    pub(super) fn awaited_members(&self, now: Now) -> Vec<MemberId> {
        if self.config.anti_entropy.lacks(RepairRule::Interrupted) {
            return Vec::new();
        }
        let is_presumed = |id| {
            let after = self.config.locks.presume_dead_after.map(Duration::from_micros);
            after.is_some_and(|after| self.gone_for(now, id) >= Some(after))
        };
        let is_displaced = |id| self.roster.profile(id).is_some_and(|p| self.live_at(p.address).is_some());
        let may_run = |id: &MemberId| !(self.has_exit_evidence(*id) || is_presumed(*id) || is_displaced(*id));
        self.join.dead_sources(&self.roster).filter(may_run).take(AWAITS_MAX).collect()
    }

    /// Name and address of the dead members whose state this member waits for.
    pub fn awaited_sources(&self, now: Now) -> Vec<(Arc<str>, SocketAddr)> {
        let profiles = self.awaited_members(now).into_iter().filter_map(|id| self.roster.profile(id));
        profiles.map(|profile| (profile.name.clone(), profile.address)).collect()
    }

    /// Names the awaited members to one that compares its entries with this member's. It may have joined
    /// after they died.
    pub(super) fn send_awaits(&mut self, now: Now, to: MemberId) {
        let awaited = self.awaited_members(now);
        if !awaited.is_empty() {
            self.post(to, Message::Awaits(awaited), Class::Detector);
        }
    }

    /// Whether equal entries as of the second `settled` must make nobody ready, although this member is.
    pub(super) fn is_too_new(&self, now: Now, settled: Second) -> bool {
        self.join.is_too_new(now, settled) && !self.config.anti_entropy.lacks(RepairRule::Skipped)
    }

    /// Records whether a member is ready that has compared its entries, or gives them.
    pub(super) fn record_ready(&mut self, id: MemberId, is_ready: bool) {
        let is_believed = is_ready || self.config.anti_entropy.lacks(RepairRule::Vouched);
        self.join.record_peer_synced(id, is_believed);
    }
}
