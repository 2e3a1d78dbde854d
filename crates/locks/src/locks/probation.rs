//! A new group starts on probation, during which it grants no locks (`L23`). The members that agreed to the
//! bootstrap may since have exited or found another group, so the coordinator confirms its majority again.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use super::Locks;
use crate::message::{Body, LockMessage};
use crate::types::*;

/// Interval at which the coordinator of a new group queries the members that do not count towards its
/// majority yet.
const PROBATION_QUERY_INTERVAL: Time = 300 * MS;
/// Number of responses, at least [`RESPONSE_INTERVAL_MIN`] apart, before a member counts towards a new
/// group's majority. This gives the member time to find an existing group through its seeds. A timer would
/// not do, because it also runs while either process is paused.
const RESPONSES_NEEDED: u32 = 8;
const RESPONSE_INTERVAL_MIN: Time = 250 * MS;

/// A voter's state while its new group is on probation: the group grants no locks until a majority of the
/// members has joined it (`L23`). Dropped when the coordinator finishes its recovery or sends a list of lock
/// holders.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Probation {
    /// The members that have joined this group, each with the number of its responses and the time of the
    /// last one.
    pub responses: BTreeMap<MemberId, (u32, Time)>,
    tally: Tally,
    /// Members that had reported having no group when this group was bootstrapped.
    pub peers_without_group: BTreeSet<MemberId>,
    /// The newest known term of another group, and when this member first received it.
    pub rival: Option<(Term, Time)>,
    /// When the coordinator next queries the members that have not joined.
    pub next_query_at: Time,
}

/// The totals of a probation. They are needed after every message, which is too often to count all peers.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
struct Tally {
    /// Live peers that have joined the group.
    joined: usize,
    /// Live peers that have responded [`RESPONSES_NEEDED`] times.
    confirmed: usize,
    /// Peers that may be running, and have neither joined the group nor reported having none.
    unknown: usize,
}

impl Probation {
    /// Whether member `id` has sent a message in a term of this group.
    pub fn has_joined(&self, id: MemberId) -> bool {
        self.responses.contains_key(&id)
    }

    fn has_responded(&self, id: MemberId, times: u32) -> bool {
        self.responses.get(&id).is_some_and(|(count, _)| *count >= times)
    }
}

impl Locks {
    /// Starts or ends the probation of a new group after this member adopts a term. `knows_holders` is true
    /// if an earlier coordinator of the group has sent a list of lock holders, which proves that the
    /// probation is over.
    pub(super) fn update_probation(&mut self, is_other_group: bool, knows_holders: bool) {
        let peers_without_group = std::mem::take(&mut self.bootstrap.peers_without_group);
        let is_first = self.term.as_ref().is_some_and(|term| term.number == 1);
        if is_first && self.is_voter() && !self.config.experiment_disables(LockRule::Probation) {
            self.bootstrap.probation = Some(Probation { peers_without_group, ..Probation::default() });
            self.recount_probation();
        } else if is_other_group || knows_holders || !self.is_voter() {
            self.bootstrap.probation = None;
        }
    }

    /// During a new group's probation, records that the sender has joined the group, if the message header
    /// names this group. Only the answer to ASK counts as a further response, because it cannot hide another group.
    pub(super) fn record_probation_response(&mut self, from: MemberId, group: u64, is_answer: bool) {
        if let Some(probation) = &mut self.bootstrap.probation
            && self.term.as_ref().is_some_and(|term| term.group == group)
            && let Some(peer) = self.peers.get(&from)
        {
            let (is_new, is_alive) = (!probation.has_joined(from), peer.presence == Presence::Alive);
            let was_unknown =
                is_new && peer.presence != Presence::Exited && !probation.peers_without_group.contains(&from);
            probation.tally.unknown -= usize::from(was_unknown);
            probation.tally.joined += usize::from(is_new && is_alive);
            let (count, at) = probation.responses.entry(from).or_insert((1, self.now));
            if is_answer && self.now >= *at + RESPONSE_INTERVAL_MIN {
                (*count, *at) = (count.saturating_add(1), self.now);
                probation.tally.confirmed += usize::from(*count == RESPONSES_NEEDED && is_alive);
            }
        }
    }

    /// Whether the message asks this member to support a new group of voters. If so, the caller must check
    /// this member's seeds for an older group.
    pub fn is_bootstrap_query(&self, from: MemberId, message: &LockMessage) -> bool {
        let is_coordinator =
            self.term.as_ref().is_some_and(|term| (term.coordinator, term.group) == (from, message.group));
        matches!(message.body, Body::Ask { bootstrap_at, .. } if bootstrap_at.is_some() || is_coordinator)
    }

    /// Remembers the term of a competing group while this member's new group is on probation. The new group
    /// grants no locks as long as the competing group can.
    pub(super) fn record_probation_rival(&mut self, term: &Term) {
        let is_newer = self
            .active_rival_term()
            .is_none_or(|known| known.group == term.group && known.number < term.number);
        if let Some(probation) = self.bootstrap.probation.as_mut().filter(|_| is_newer) {
            let known = probation
                .rival
                .take()
                .filter(|(known, _)| known.group == term.group && known.number >= term.number);
            probation.rival = known.or_else(|| Some((term.clone(), self.now)));
        }
    }

    /// The term of a competing group that was encountered during the probation, if that group may still grant
    /// locks. It may while its voters that have not joined this group could form a quorum, not counting
    /// exited voters (`L15`).
    pub(super) fn active_rival_term(&self) -> Option<&Term> {
        let probation = self.bootstrap.probation.as_ref()?;
        let (rival, seen_at) = probation.rival.as_ref()?;
        let is_overdue =
            self.config.presume_dead_after.is_some_and(|after| self.now >= seen_at.saturating_add(after))
                || self.config.experiment_disables(LockRule::UnknownVoters);
        let is_presumed_exited = |id: &MemberId| is_overdue && !self.peers.contains_key(id);
        let is_gone =
            |id: &MemberId| *id != self.id && (self.counts_as_exited(*id) || is_presumed_exited(id));
        let gone = rival.voters.iter().copied().filter(is_gone).collect();
        rival.is_quorum(&gone, |id| id != self.id && !probation.has_joined(id)).then_some(rival)
    }

    /// Whether this member's new group must not grant locks yet, because a majority of the members has not
    /// joined it, or another group may still grant locks.
    pub(super) fn is_blocked_by_probation(&self) -> bool {
        let Some(probation) = &self.bootstrap.probation else { return false };
        debug_assert!(self.peers.live_count() > 64 || probation.tally == self.count_responses(probation));
        let needed = self.responses_needed(probation);
        let Tally { joined, confirmed, .. } = probation.tally;
        let counted =
            self.peers.newest_live().map(|(id, _)| id).filter(|id| probation.has_responded(*id, needed));
        let count = if needed == RESPONSES_NEEDED { confirmed } else { joined };
        self.active_rival_term().is_some()
            || self.bootstrap.joined.objects
            || !self.is_majority(count, counted, &probation.peers_without_group)
    }

    fn count_responses(&self, probation: &Probation) -> Tally {
        let responded =
            |times| self.peers.newest_live().filter(|(id, _)| probation.has_responded(*id, times)).count();
        let may_have_group =
            |id: &MemberId| !probation.peers_without_group.contains(id) && !probation.has_joined(*id);
        Tally {
            joined: responded(1),
            confirmed: responded(RESPONSES_NEEDED),
            unknown: self.peers.possibly_running().filter(may_have_group).count(),
        }
    }

    /// Must be called when a peer that may be running is added, removed or changes its liveness.
    pub(super) fn recount_probation(&mut self) {
        if let Some(probation) = self.bootstrap.probation.take() {
            self.bootstrap.probation =
                Some(Probation { tally: self.count_responses(&probation), ..probation });
        }
    }

    /// After how many responses a peer counts towards a new group's majority. If another group could exist,
    /// they must show that the peer had time to find that group.
    fn responses_needed(&self, probation: &Probation) -> u32 {
        // A seed whose name does not resolve cannot be contacted, so waiting would not reveal a group there.
        let sees_all = self.bootstrap.unknown_seeds == 0 || self.bootstrap.joined.sees_all;
        let is_sure = sees_all && probation.tally.unknown == 0;
        if is_sure { 1 } else { RESPONSES_NEEDED }
    }

    /// Whether this member's group is new, and cannot start granting locks because the live members are not a
    /// majority.
    pub(super) fn lacks_majority(&self) -> bool {
        self.bootstrap.probation.as_ref().is_some_and(|p| !self.has_live_majority(&p.peers_without_group))
    }

    /// Whether enough members are live to bootstrap a group.
    pub fn has_bootstrap_majority(&self) -> bool {
        !self.lacks_majority() && self.has_live_majority(&self.bootstrap.peers_without_group)
    }

    /// Whether [`Locks::set_joined`] needs an accurate count of the seeds at which an unknown process may be
    /// running. The count matters only while this member may bootstrap a group, or its new group must still
    /// confirm its majority.
    pub fn needs_unknown_seeds_at(&mut self, now: Time) -> bool {
        self.lacks_group_at(now) || self.bootstrap.probation.is_some()
    }

    /// As coordinator of a new group, announces the term and asks the members for theirs, until a majority
    /// has confirmed that it joined this group.
    pub(super) fn tick_probation(&mut self) {
        let (Some(coordinator), Some(term)) = (&self.coordinator, &self.term) else { return };
        if coordinator.recovery.is_none() {
            self.bootstrap.probation = None;
        }
        let is_due = self.bootstrap.probation.as_ref().is_some_and(|p| self.now >= p.next_query_at);
        if !is_due || !self.is_blocked_by_probation() {
            return;
        }
        let (term, rival, live) = (term.clone(), self.active_rival_term().cloned(), self.live_peers());
        let Some(probation) = &self.bootstrap.probation else { return };
        // Any voter may become the next coordinator, so all voters must know of a competing group.
        let voters = live.iter().filter(|id| term.voters.contains(id) && probation.has_joined(**id));
        let (voters, needed) = (voters.copied().collect(), self.responses_needed(probation));
        let uncounted: Vec<_> = live.into_iter().filter(|id| !probation.has_responded(*id, needed)).collect();
        let interval = PROBATION_QUERY_INTERVAL.max(self.query_round_interval());
        if let Some(probation) = &mut self.bootstrap.probation {
            probation.next_query_at = self.now + interval;
        }
        if let Some(rival) = rival {
            self.send_all(voters, &Body::Term(rival));
        }
        self.send_all(uncounted.clone(), &Body::Term(term));
        self.send_all(uncounted, &Body::Ask { urgent: false, bootstrap_at: None });
    }

    pub(super) fn probation_deadline(&self) -> Time {
        let is_querying = |_: &&Probation| self.coordinator.is_some() && self.is_blocked_by_probation();
        self.bootstrap
            .probation
            .as_ref()
            .filter(is_querying)
            .map_or(Time::MAX, |probation| probation.next_query_at)
    }
}
