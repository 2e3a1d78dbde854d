//! A new group starts on probation, during which it grants no locks (`L23`). The members that agreed to the
//! bootstrap may since have exited or found another group, so the coordinator confirms its majority again.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use super::Locks;
use crate::message::{Body, LockMessage};
use crate::peer::Peer;
use crate::types::*;

/// Interval between queries to a member that is not known to be in the group.
const QUERY_INTERVAL: Time = 300 * MS;
/// Responses needed from a member, at least [`RESPONSE_INTERVAL_MIN`] apart, to show that it has had time to
/// find a group through its other seeds. A timer would not do, because it also runs while either process is
/// paused.
const RESPONSES_NEEDED: u32 = 8;
const RESPONSE_INTERVAL_MIN: Time = 250 * MS;
/// Time allowed for the gossip layer to report a rival group's voters, whose term may arrive first.
const RIVAL_VOTER_TIMEOUT: Time = 5 * SECOND;

/// A first-term voter's probation state. It is dropped once a coordinator of the group knows who may hold
/// locks (`L23`).
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Probation {
    /// Members that have sent messages under a term of this group: the number of counted responses, and the
    /// time of the last.
    pub responses: BTreeMap<MemberId, (u32, Time)>,
    /// Members that had reported having no group when this group was bootstrapped.
    pub groupless: BTreeSet<MemberId>,
    /// The newest known term of another group, and when this member first received it.
    pub rival: Option<(Term, Time)>,
    /// When the coordinator next queries the members that have not joined.
    pub next_query_at: Time,
}

impl Probation {
    /// Whether member `id` has sent a message in a term of this group.
    pub fn has_joined(&self, id: MemberId) -> bool {
        self.responses.contains_key(&id)
    }
}

impl Locks {
    /// Starts or ends the probation after this member adopts a term. `knows_holders` is true if an earlier
    /// coordinator of the group has sent a holder list.
    pub(super) fn update_probation(&mut self, is_other_group: bool, knows_holders: bool) {
        let groupless = std::mem::take(&mut self.bootstrap.groupless);
        let is_first = self.term.as_ref().is_some_and(|term| term.number == 1);
        if is_first && self.is_voter() && !self.config.lacks(LockRule::Probation) {
            self.bootstrap.probation = Some(Probation { groupless, ..Probation::default() });
        } else if is_other_group || knows_holders || !self.is_voter() {
            self.bootstrap.probation = None;
        }
    }

    /// Counts a message as a response if its header names this member's group.
    pub(super) fn record_probation_response(&mut self, from: MemberId, group: u64) {
        if let Some(probation) = &mut self.bootstrap.probation
            && self.term.as_ref().is_some_and(|term| term.group == group)
            && self.peers.contains_key(&from)
        {
            let (count, at) = probation.responses.entry(from).or_insert((1, self.now));
            if self.now >= *at + RESPONSE_INTERVAL_MIN {
                (*count, *at) = (count.saturating_add(1), self.now);
            }
        }
    }

    /// Whether the message asks for this member's support for a new group. If so, the host must check its
    /// seeds for an older group.
    pub fn is_bootstrap_query(&self, from: MemberId, message: &LockMessage) -> bool {
        let is_coordinator =
            self.term.as_ref().is_some_and(|term| (term.coordinator, term.group) == (from, message.group));
        matches!(message.body, Body::Ask { bootstrap_at, .. } if bootstrap_at.is_some() || is_coordinator)
    }

    /// Remembers a rival group's term during probation.
    pub(super) fn record_probation_rival(&mut self, term: &Term) {
        let is_newer =
            self.rival().is_none_or(|known| known.group == term.group && known.number < term.number);
        if let Some(probation) = self.bootstrap.probation.as_mut().filter(|_| is_newer) {
            let known = probation
                .rival
                .take()
                .filter(|(known, _)| known.group == term.group && known.number >= term.number);
            probation.rival = known.or_else(|| Some((term.clone(), self.now)));
        }
    }

    /// The rival group encountered during probation, if it may still grant locks. It may as long as its
    /// voters that have not joined this group could form a quorum, if necessary through a revival (`L15`).
    pub(super) fn rival(&self) -> Option<&Term> {
        let probation = self.bootstrap.probation.as_ref()?;
        let (rival, seen_at) = probation.rival.as_ref()?;
        let is_presumed_exited =
            |id: &MemberId| !self.peers.contains_key(id) && self.now >= *seen_at + RIVAL_VOTER_TIMEOUT;
        let is_gone =
            |id: &MemberId| *id != self.id && (self.counts_as_exited(*id) || is_presumed_exited(id));
        let gone = rival.voters.iter().copied().filter(is_gone).collect();
        rival.decides(&gone, |id| id != self.id && !probation.has_joined(id)).then_some(rival)
    }

    /// Whether the group is on probation, and does not meet the conditions to pass it.
    pub(super) fn is_blocked_by_probation(&self) -> bool {
        let Some(probation) = &self.bootstrap.probation else { return false };
        let (counted, _) = self.partition_by_responses(probation);
        self.rival().is_some() || !self.is_majority(&counted, &probation.groupless)
    }

    /// Splits the live peers into those that count towards the majority and the rest. If an unknown process
    /// could have a group, a peer counts only after it has had time to find that group.
    fn partition_by_responses(&self, probation: &Probation) -> (Vec<MemberId>, Vec<MemberId>) {
        let has_none = |(id, peer): (&MemberId, &Peer)| {
            peer.presence == Presence::Exited || probation.has_joined(*id) || probation.groupless.contains(id)
        };
        // A seed name without an address cannot be contacted.
        let sees_all = self.bootstrap.unknown_seeds == 0 || self.bootstrap.joined.sees_all;
        let is_sure = sees_all && self.peers.iter().all(has_none);
        let needed = if is_sure || self.config.lacks(LockRule::Newcomers) { 1 } else { RESPONSES_NEEDED };
        let counts = |id: &MemberId| probation.responses.get(id).is_some_and(|(count, _)| *count >= needed);
        self.live_peers().into_iter().partition(counts)
    }

    /// Whether the group is on probation, and too few members are alive to pass it.
    pub(super) fn lacks_majority(&self) -> bool {
        self.bootstrap.probation.as_ref().is_some_and(|p| !self.is_majority(&self.live_peers(), &p.groupless))
    }

    /// Whether [`Locks::set_joined`] needs an accurate count of unknown seeds: this member may bootstrap a
    /// group, or has one on probation.
    pub fn needs_unknown_seeds_at(&mut self, now: Time) -> bool {
        self.lacks_group_at(now) || self.bootstrap.probation.is_some()
    }

    /// The coordinator announces its term and queries the members for theirs, until a majority has responded
    /// with this group.
    pub(super) fn tick_probation(&mut self) {
        let (Some(coordinator), Some(term)) = (&self.coordinator, &self.term) else { return };
        if coordinator.recovery.is_none() {
            self.bootstrap.probation = None;
        }
        if self.now < self.probation_deadline() {
            return;
        }
        let (term, rival, live) = (term.clone(), self.rival().cloned(), self.live_peers());
        let Some(probation) = &self.bootstrap.probation else { return };
        // Any voter may become the next coordinator, so all must know of the rival.
        let voters = live.iter().filter(|id| term.voters.contains(id) && probation.has_joined(**id));
        let (voters, (_, uncounted)) = (voters.copied().collect(), self.partition_by_responses(probation));
        if let Some(probation) = &mut self.bootstrap.probation {
            probation.next_query_at = self.now + QUERY_INTERVAL;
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
