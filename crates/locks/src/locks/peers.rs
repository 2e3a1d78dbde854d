//! Tracks the liveness of other members, including exits that are only presumed or later prove false (`L14`).

use hearsay_base::MemberId;

use super::Locks;
use super::discovery::EXITED_PING_DURATION;
use crate::eligibility::Placement;
use crate::message::Body;
use crate::peer::Peer;
use crate::types::*;

/// Maximum exited members to remember. Beyond this, the oldest non-voter is evicted.
const EXITED_PEERS_MAX: usize = 1_024;

impl Locks {
    /// Handles a change in a peer's liveness, reported by the gossip layer.
    pub fn handle_peer(&mut self, now: Time, id: MemberId, presence: Presence) {
        self.begin_input(now);
        if self.record_peer(id, presence) && !self.is_idle() {
            self.run_until_idle();
        }
    }

    /// Reports that the expected liveness connection to a peer is missing, or has opened. Without that
    /// connection the peer's exit would go undetected, so the peer must wait longer to become a voter
    /// (`L12`). For a new peer, call this before [`Locks::handle_peer`].
    pub fn set_unwatched(&mut self, id: MemberId, is_unwatched: bool) {
        if is_unwatched {
            self.eligibility.unwatched.insert(id);
        } else if self.eligibility.unwatched.remove(&id) && self.coordinator.is_some() {
            // Tick immediately, so that the coordinator can propose this peer as a voter.
            self.ticked_at = 0;
        }
    }

    /// Reports where a peer or this member runs. For a new peer, call this before [`Locks::handle_peer`].
    pub fn set_placement(&mut self, id: MemberId, placement: Placement) {
        self.eligibility.placements.insert(id, placement);
    }

    /// Reports that a peer has announced long leases (`L32`). For a new peer, call this before [`Locks::handle_peer`].
    pub fn record_long_leases(&mut self, id: MemberId) {
        self.profiles.record_long_leases(id);
    }

    /// Reports whether this member has the full cluster state; the default is true. An unsynced member
    /// declines to become a voter (`L12`).
    pub fn set_synced(&mut self, is_synced: bool) {
        let had_lacked = std::mem::replace(&mut self.eligibility.lacks_state, !is_synced);
        // The coordinator may be waiting to make this member a voter. Any message will do, because each
        // datagram shows whether its sender has the full state.
        if had_lacked
            && is_synced
            && let Some(coordinator) =
                self.term.as_ref().map(|term| term.coordinator).filter(|id| *id != self.id)
        {
            self.send(coordinator, Body::Known);
        }
    }

    /// Reports whether a peer has the full cluster state. Call it before passing each of that peer's messages
    /// to [`Locks::handle`].
    pub fn set_peer_synced(&mut self, now: Time, id: MemberId, is_synced: bool) {
        let is_synced = is_synced || self.config.experiment_disables(LockRule::SyncedVoters);
        if self.eligibility.record_synced(now, id, is_synced) && is_synced && self.coordinator.is_some() {
            self.ticked_at = 0;
        }
    }

    /// Reports whether a peer or this member may have missed atomic updates (`L27`). The report expires after 5 s.
    pub fn set_stale(&mut self, now: Time, id: MemberId, is_stale: bool) {
        self.eligibility.record_stale(now, id, is_stale);
    }

    pub(super) fn is_stale(&self, id: MemberId) -> bool {
        self.eligibility.is_stale(self.now, id)
    }

    /// Records a peer's liveness. Returns true if it changed.
    pub(super) fn record_peer(&mut self, id: MemberId, presence: Presence) -> bool {
        let before = self.peers.get(&id).copied();
        // A member that was wrongly considered exited can become alive again, but a report that it is dead is
        // ignored.
        let exited = before.is_some_and(|p| p.presence == Presence::Exited);
        if presence == Presence::Exited
            && let Some(peer) = self.peers.get_mut(&id).filter(|p| p.presumed)
        {
            peer.presumed = false;
            return true;
        }
        let is_outdated = exited && presence == Presence::Dead;
        let is_known = before.is_some_and(|p| p.presence == presence) || is_outdated;
        if id == self.id || is_known {
            return false;
        }
        let counts_as_exited = presence == Presence::Exited;
        let is_excludable = counts_as_exited && self.is_certain_of_voters();
        self.peers.insert(id, Peer { is_excludable, ..Peer::new(presence, self.now) });
        self.recount_probation();
        if presence == Presence::Alive {
            // The peer may have joined a group while it was unreachable.
            self.bootstrap.peers_without_group.remove(&id);
        } else {
            self.bootstrap.ping_until = self.now + EXITED_PING_DURATION;
        }
        if counts_as_exited {
            if self.term.as_ref().is_some_and(|t| t.coordinator == id) {
                // The coordinator has exited, so the election need not wait for its lease.
                self.vote.campaign_at = None;
            }
            if let Some(coordinator) = &mut self.coordinator {
                coordinator.sessions_checked_at = 0;
            }
            self.evict_oldest_exited_peer();
        }
        true
    }

    /// Records an operator's assertion that a member has exited. The member must already be reported as
    /// exited (`L14`).
    pub fn remove_by_operator(&mut self, now: Time, id: MemberId) {
        self.begin_input(now);
        if let Some(peer) = self.peers.get_mut(&id).filter(|p| p.presence == Presence::Exited) {
            peer.is_removed = true;
            self.run_until_idle();
        }
    }

    /// Drops a peer that the gossip layer has removed from its member table. Voters and proposed voters are
    /// kept.
    pub fn forget(&mut self, id: MemberId) {
        self.eligibility.forget(id);
        self.profiles.forget(id);
        if self.term.as_ref().is_none_or(|t| !t.voters.contains(&id))
            && !self.vote.invited_voters.contains(&id)
        {
            self.peers.remove(&id);
            self.peer_options.forget(id);
            self.recount_probation();
        }
    }

    /// Makes `presume_dead_after` count from the later time `from` for a dead member.
    pub fn postpone_presumed_exit(&mut self, id: MemberId, from: Time) {
        if let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.presence == Presence::Dead) {
            peer.presumable_from = peer.presumable_from.max(from);
        }
    }

    /// Marks members that have been dead for `presume_dead_after` as exited (`L14`).
    pub(super) fn presume_dead_exited(&mut self) {
        let Some(after) = self.config.presume_dead_after else { return };
        let exited: Vec<MemberId> = self
            .presumable()
            .filter(|(_, p)| self.now >= p.presumable_from + after)
            .map(|(id, _)| id)
            .collect();
        for id in exited {
            self.handle_peer(self.now, id, Presence::Exited);
            self.remove_by_operator(self.now, id);
        }
    }

    pub(super) fn presumed_exit_deadline(&self) -> Time {
        let Some(after) = self.config.presume_dead_after else { return Time::MAX };
        self.presumable().map(|(_, p)| p.presumable_from.saturating_add(after)).min().unwrap_or(Time::MAX)
    }

    /// The peers to which `presume_dead_after` applies: the dead ones, and voters whose exit became known too
    /// late to continue without them (`L13`).
    fn presumable(&self) -> impl Iterator<Item = (MemberId, &Peer)> {
        let voters =
            self.term.iter().filter(|_| self.is_voter_without_quorum()).flat_map(|term| &term.voters);
        let is_late = |p: &Peer| p.presence == Presence::Exited && !p.is_excludable && !p.is_removed;
        let late = voters.copied().filter(move |id| self.peers.get(id).is_some_and(is_late));
        self.peers.dead().chain(late).filter_map(|id| Some((id, self.peers.get(&id)?)))
    }

    fn evict_oldest_exited_peer(&mut self) {
        if self.peers.exited_count() > EXITED_PEERS_MAX.min(self.config.tables) {
            let exited = self.peers.iter().filter(|(_, p)| p.presence == Presence::Exited);
            let voters = self.term.as_ref().map_or(&[][..], |t| &t.voters);
            let is_needed = |id| voters.contains(id) || self.bootstrap.previous_voters.contains(id);
            let oldest = exited.filter(|(id, _)| !is_needed(*id)).min_by_key(|(_, p)| p.since);
            if let Some(id) = oldest.map(|(id, _)| *id) {
                self.peers.remove(&id);
                self.eligibility.forget(id);
                self.profiles.forget(id);
                self.peer_options.forget(id);
            }
        }
    }

    pub(super) fn is_alive(&self, id: MemberId) -> bool {
        id == self.id || self.peers.get(&id).is_some_and(|p| p.presence == Presence::Alive)
    }

    /// Whether member `id` has exited or is presumed to have exited. [`Locks::has_exited`] requires evidence.
    pub fn counts_as_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|p| p.presence == Presence::Exited)
    }

    pub(super) fn live_peers(&self) -> Vec<MemberId> {
        self.peers.iter().filter(|(_, p)| p.presence == Presence::Alive).map(|(id, _)| *id).collect()
    }

    /// Draws `count` live peers, each independently of the others.
    pub(super) fn random_live_peers(&mut self, count: usize) -> Vec<MemberId> {
        let live = self.live_peers();
        (0..count).filter_map(|_| live.get(self.rng.below(live.len())).copied()).collect()
    }

    /// Presumes that member `id` has exited, without direct evidence. Called when another process responded
    /// at the member's address at time `since`, and all leases from that time have expired.
    ///
    /// The remaining voters may then continue without the member (`L15`). If the member still renews its
    /// lease, it keeps its locks.
    pub fn presume_exit(&mut self, now: Time, id: MemberId, since: Time) {
        self.begin_input(now);
        if self.counts_as_exited(id) || !self.record_peer(id, Presence::Exited) {
            return;
        }
        // The member may be excluded from the quorum if this voter was certain that the voters had not
        // changed (`L13`). Check that as of `since`, because the certainty may have lapsed during the wait
        // for the leases.
        let was_certain = since < self.certain_until();
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.presumed = true;
            peer.is_excludable |= was_certain;
        }
        if !self.is_idle() {
            self.run_until_idle();
        }
    }

    /// Reverts the exit of a member that turned out to be running. It counts as dead until the gossip layer
    /// reports it alive.
    pub fn clear_exit(&mut self, now: Time, id: MemberId) {
        self.begin_input(now);
        if self.counts_as_exited(id) {
            self.peers.insert(id, Peer::new(Presence::Dead, self.now));
            self.recount_probation();
        }
    }

    /// The members that have exited or are presumed to have exited.
    pub fn exited(&self) -> impl Iterator<Item = MemberId> + '_ {
        let exited = self.peers.iter().filter(|(_, p)| p.presence == Presence::Exited);
        exited.take(self.peers.exited_count()).map(|(id, _)| *id)
    }

    /// Whether there is evidence that member `id` has exited. Only then do its leases expire early.
    pub fn has_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(Peer::has_exited)
    }
}
