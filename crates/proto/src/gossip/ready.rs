//! Decides when a member that joined without the complete state becomes ready. Until then, the member keeps
//! comparing its entries with those of its peers (`J1`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use super::inbound::Sender;
use crate::coordination::forming::Forming;
use crate::shared::budget::Class;
use crate::shared::config::RepairRule;
use crate::shared::member::MemberId;
use crate::shared::wire::{AWAITS_MAX, Message};
use crate::time::{Mono, Now, Second};

impl Gossip {
    pub(super) fn ready_deadline(&self) -> Mono {
        if self.leave.has_begun() { Mono::FAR } else { self.join.compare_at(&self.member_table) }
    }

    pub(super) fn ready_timeout(&mut self, now: Now) {
        let has_met = self.with_forming(now, Forming::has_met);
        self.with_forming(now, Forming::search_open_seeds);
        self.join.set_awaits_dead_source(!self.awaited_members(now).is_empty());
        let is_held = self.with_forming(now, |forming, cx| forming.holds_cold_start(now.mono, &cx.view));
        self.join.set_held(is_held);
        let mut peers = self.join.take_comparisons(now.mono, has_met, &self.member_table, &mut self.rng);
        // Heartbeats bypass the bandwidth limit, which the handshakes of a mass restart may have used up.
        if peers.len() > 1 && self.budget.available(now.mono, Class::Members) == 0 {
            peers.truncate(1);
        }
        for id in peers {
            self.detector.confirm(now, id);
        }
    }

    /// Up to [`AWAITS_MAX`] dead members that may still be running and may have state that this member lacks.
    /// Empty once this member is ready.
    pub(super) fn awaited_members(&self, now: Now) -> Vec<MemberId> {
        if self.config.anti_entropy.experiment_disables(RepairRule::Interrupted) {
            return Vec::new();
        }
        let is_presumed = |id| {
            let after = self.config.locks.presume_dead_after.map(Duration::from_micros);
            self.member_table
                .presumable_from(id)
                .zip(after)
                .is_some_and(|(from, after)| from + after <= now.mono)
        };
        let is_displaced =
            |id| self.member_table.profile(id).is_some_and(|p| self.live_at(p.address).is_some());
        let may_run = |id: &MemberId| !(self.has_exit_evidence(*id) || is_presumed(*id) || is_displaced(*id));
        self.join.dead_sources(&self.member_table).filter(may_run).take(AWAITS_MAX).collect()
    }

    /// The names and addresses of the dead members whose state this member is waiting for.
    pub fn awaited_sources(&self, now: Now) -> Vec<(Arc<str>, SocketAddr)> {
        let profiles = self.awaited_members(now).into_iter().filter_map(|id| self.member_table.profile(id));
        profiles.map(|profile| (profile.name.clone(), profile.address)).collect()
    }

    /// Tells a peer for which dead members' state this member is still waiting. The peer may not know those
    /// members, if it joined after they died.
    pub(super) fn send_awaited_members(&mut self, now: Now, to: MemberId) {
        let awaited = self.awaited_members(now);
        if !awaited.is_empty() {
            self.post(to, Message::Awaits(awaited), Class::Detector);
        }
    }

    /// Whether this member became ready so recently that its state snapshot for the second `settled` may be
    /// incomplete. A peer whose entries match that snapshot must not conclude that it has the complete state.
    pub(super) fn is_snapshot_unreliable(&self, now: Now, settled: Second) -> bool {
        self.join.is_snapshot_unreliable(now, settled)
            && !self.config.anti_entropy.experiment_disables(RepairRule::Skipped)
    }

    /// Records that this member may become synced from the state of `sender`, and would then lack the same updates.
    pub(super) fn record_state_source(&mut self, sender: Sender<'_>) {
        if sender.is_stale && !self.join.is_ready() {
            self.forming.record_stale_source(sender.id, &self.member_table);
        }
    }

    /// Records whether a peer had the complete state when it compared or sent its entries.
    pub(super) fn record_peer_readiness(&mut self, id: MemberId, is_ready: bool) {
        let counts_as_ready = is_ready || self.config.anti_entropy.experiment_disables(RepairRule::Vouched);
        self.join.record_peer_synced(id, counts_as_ready);
    }
}
