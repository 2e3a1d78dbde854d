//! Marks peers as dead locally while no member answers this one, and reverts that afterwards (`D14`).

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Detector, DetectorAction, VerdictInfo};
use crate::rng::Rng;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::time::Mono;

/// Each local death starts probes of further peers, up to this many at a time. A peer dies only after its own
/// probe, because a few members of a large cluster may still be reachable.
const CONCURRENT_PROBES_MAX: usize = 16;

/// Most outages are short. For this long after the last death, the member contacts its peers as often as it sent
/// heartbeats, so that it notices the heal as soon.
const FREQUENT_CONTACTS_PERIOD: Duration = Duration::from_secs(60);

/// A member that can receive but not send would bury and revive its peers every few seconds. After a revert that no
/// response follows, it therefore waits this long.
const UNANSWERED_REVERT_DELAY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Isolation {
    /// Members marked as dead only locally.
    dead: BTreeSet<MemberId>,
    /// Members that have joined since those deaths. Their datagrams say nothing about the dead members.
    joined: BTreeSet<MemberId>,
    last_death_at: Mono,
    /// When this member last found a peer's ports closed.
    last_exit_at: Mono,
    /// When deaths were last reverted, and the detector's count of responses at that time.
    last_revert: Option<(Mono, u64)>,
}

impl Isolation {
    pub(super) fn record_newcomer(&mut self, id: MemberId) {
        if !self.dead.is_empty() {
            self.joined.insert(id);
        }
    }

    /// Postpones the local deaths, because this member may turn out to be a sole survivor (`D19`).
    pub(super) fn record_exit(&mut self, now: Mono) {
        self.last_exit_at = now;
    }

    pub(super) fn record_forgotten(&mut self, id: MemberId) {
        self.joined.remove(&id);
    }
}

impl Detector {
    /// When this member counts as isolated, if it gets no response to the pings that it has sent since `since`.
    pub(super) fn isolated_at(&self, now: Mono, since: Mono) -> Mono {
        let since = self.answered_at.max(since);
        let since = self.unanswered_since(now).map_or(since, |earlier| earlier.min(since));
        let at = since.max(self.isolation.last_exit_at) + self.config.patience + self.extra_patience();
        self.unanswered_revert_at().map_or(at, |reverted_at| at.max(reverted_at + UNANSWERED_REVERT_DELAY))
    }

    /// When local deaths were last reverted, if no member has responded since.
    fn unanswered_revert_at(&self) -> Option<Mono> {
        self.isolation.last_revert.filter(|(_, answers)| *answers == self.answers).map(|(at, _)| at)
    }

    /// The time since the last response, if a datagram has reverted the local deaths but no member has responded yet.
    /// That datagram shows only that this member can receive, so it may still be unable to send.
    pub fn unanswered_through_revert(&self, now: Mono) -> Option<Duration> {
        self.unanswered_revert_at().filter(|_| self.running).map(|_| now - self.answered_at)
    }

    /// Whether peers have died locally, and still no member answers.
    pub(super) fn is_isolated(&self) -> bool {
        !self.isolation.dead.is_empty() && self.answered_at < self.isolation.last_death_at
    }

    /// Marks a member as dead locally, without gossiping it.
    pub(super) fn declare_isolated(
        &mut self,
        now: Mono,
        id: MemberId,
        member_table: &MemberTable,
        rng: &mut Rng,
    ) {
        self.end_probe(now, id);
        self.suspicions.remove(id);
        self.contacts.stop_waiting_for(id);
        self.isolation.dead.insert(id);
        self.isolation.last_death_at = now;
        // This member is isolated from the later members too, so any sender ends the isolation.
        if self.isolation.joined.contains(&id) {
            self.isolation.joined.clear();
        }
        self.metrics.deaths += 1;
        self.record_verdict(id, || VerdictInfo::Isolated);
        self.actions.push_back(DetectorAction::DeclareIsolated { id });
        self.contacts.hasten_silence_contact(now + self.beat_gap());

        let room = CONCURRENT_PROBES_MAX.saturating_sub(self.probes.running_count());
        let is_unchecked = |peer| !self.isolation.dead.contains(&peer) && !self.is_probed_or_suspect(peer);
        for peer in member_table.pick(rng, room, is_unchecked) {
            self.probe_if_live(now, peer, member_table);
        }
    }

    /// Reverts the local deaths because a datagram has arrived from `from`. Returns whether there were any.
    pub(super) fn end_isolation(&mut self, now: Mono, from: MemberId) -> bool {
        let isolation = &mut self.isolation;
        if isolation.joined.contains(&from) {
            return false;
        }
        isolation.joined.clear();
        if isolation.dead.is_empty() {
            return false;
        }
        isolation.last_revert = Some((now, self.answers));
        let dead = std::mem::take(&mut isolation.dead);
        self.actions.extend(dead.into_iter().map(|id| DetectorAction::UndoIsolated { id }));
        true
    }

    /// Stops treating a death of `id` as local, so that only `id` itself can refute it.
    pub fn require_refutation(&mut self, id: MemberId) {
        self.isolation.dead.remove(&id);
    }

    /// Whether `id` is dead only because this member is isolated.
    pub fn is_dead_locally(&self, id: MemberId) -> bool {
        self.isolation.dead.contains(&id)
    }

    /// A peer to contact in place of the heartbeat partners that have recently died locally.
    pub(super) fn pick_recently_isolated(&self, now: Mono, rng: &mut Rng) -> Option<MemberId> {
        let Isolation { dead, last_death_at, .. } = &self.isolation;
        if dead.is_empty() || now - *last_death_at >= FREQUENT_CONTACTS_PERIOD {
            return None;
        }
        dead.iter().nth(rng.below(dead.len())).copied()
    }

    /// The time between two heartbeats of this member.
    pub(super) fn beat_gap(&self) -> Duration {
        self.config.beat_period / self.config.partners as u32
    }
}
