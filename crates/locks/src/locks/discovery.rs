//! Finds an existing group of voters, and decides whether a known group is abandoned. A member bootstraps a new
//! group only if it finds no working one (`L17`).

use std::cmp::Reverse;

use hearsay_base::MemberId;

use super::Locks;
use crate::message::{Body, LockMessage};
use crate::peer::Peer;
use crate::types::*;

pub const GROUP_QUERY_INTERVAL: Time = 150 * MS;
/// Interval between the queries of a member that waits for an operator or for directories, which can take long.
const WAITING_QUERY_INTERVAL: Time = 2 * SECOND;
/// In a large cluster, the interval between queries to all peers is this long for each of them. Faster rounds
/// would overload the members, whose late agreements then never count.
const QUERY_INTERVAL_PER_PEER: Time = MS;
/// Number of peers to ask whether a group of voters exists, where asking all would be too costly. A member
/// that wants to bootstrap a group asks this many first, and only then all members. A non-voter asks this
/// many before it joins a new group.
pub const QUERIED_PEERS_MAX: usize = 8;
/// Interval at which a member attaches its group ID and term number to a heartbeat, so that peers discover
/// newer terms.
const TERM_PIGGYBACK_INTERVAL: Time = 2 * SECOND;
/// Maximum number of exited members whose addresses the coordinator pings at a time, to find processes that
/// restarted there.
const EXITED_PINGS_MAX: usize = 8;
/// Interval at which the coordinator pings the address of an exited member, so that a process that restarts
/// there finds the group. The pings stop after [`EXITED_PING_DURATION`].
pub const EXITED_PING_INTERVAL: Time = 250 * MS;
pub const EXITED_PING_DURATION: Time = 60 * SECOND;
/// After all known voters have exited, a member waits this long before it gives up on their group, in case a
/// peer reports a newer term.
const NEWER_TERM_TIMEOUT: Time = 2 * SECOND;

impl Locks {
    /// The message to piggyback on a heartbeat, if one is due: the term that this member knows.
    pub fn heartbeat_piggyback(&mut self, now: Time) -> Option<LockMessage> {
        let message = self.known_message().filter(|_| now >= self.bootstrap.next_piggyback_at)?;
        self.bootstrap.next_piggyback_at = now + TERM_PIGGYBACK_INTERVAL;
        Some(message)
    }

    /// Returns KNOWN, which a member with a later term answers with that term.
    pub fn known_message(&self) -> Option<LockMessage> {
        let term = self.term.as_ref()?;
        Some(LockMessage { group: term.group, term: term.number, body: Body::Known })
    }

    /// Returns a message with the current term, to attach to the WELCOME that admits a joining member. Even
    /// if that member is partitioned right afterwards, it then knows not to bootstrap a second group (`L17`).
    pub fn welcome_piggyback(&self) -> Option<LockMessage> {
        let term = self.term.clone().filter(|_| !self.is_term_withheld())?;
        Some(LockMessage { group: term.group, term: term.number, body: Body::Term(term) })
    }

    /// Handles KNOWN, which carries the sender's group ID and term number. Sends this member's term to a
    /// sender that is behind, and requests the sender's term if it is newer or of another group.
    pub(super) fn handle_known(&mut self, from: MemberId, group: u64, number: u64) {
        match &self.term {
            Some(mine) if (mine.group, mine.number) == (group, number) => {}
            Some(mine) if mine.group == group && mine.number > number => {
                let mine = mine.clone();
                self.send(from, Body::Term(mine));
            }
            _ if self.now < self.bootstrap.term_queried_at + GROUP_QUERY_INTERVAL => {}
            _ => {
                self.bootstrap.term_queried_at = self.now;
                self.send(from, Body::Ask { urgent: false, bootstrap_at: None });
            }
        }
    }

    /// Asks one random peer for its term, while this member may not bootstrap. Only some heartbeats carry a term, and
    /// those may always go to other members.
    pub(super) fn ask_for_running_group(&mut self) {
        if self.now >= self.bootstrap.term_queried_at + WAITING_QUERY_INTERVAL {
            self.bootstrap.term_queried_at = self.now;
            let asked = self.random_live_peers(1);
            self.send_all(asked, &Body::Ask { urgent: false, bootstrap_at: None });
        }
    }

    /// Handles ASK, a request for the current term. `group` and `number` are those of the sender's term.
    pub(super) fn handle_ask(
        &mut self,
        from: MemberId,
        (group, number): (u64, u64),
        urgent: bool,
        bootstrap_at: Option<Time>,
    ) {
        // The response counts toward the end of a probation, so it must not hide another group (`L23`).
        if self.term.as_ref().is_some_and(|term| term.coordinator == from)
            && let Some(rival) = self.bootstrap.forwarded_rival.clone()
        {
            self.send(from, Body::Term(rival));
        }
        // A younger group does not answer an older term with its own, which a stranded member needs (`L19`).
        if self.term.as_ref().is_some_and(|term| term.group < group) && !self.can_decide() {
            self.handle_known(from, group, number);
        }
        let must_report =
            |term: &Term| bootstrap_at.is_none() || self.precludes_bootstrap(term, group, number);
        if let Some(term) = self.term.clone().filter(must_report) {
            let could_campaign = self.is_voter() && self.coordinator.is_none();
            if urgent && could_campaign {
                self.vote.coordinator_needed_until = self.now + 2 * SECOND;
            }
            return self.send(from, Body::Term(term));
        }
        self.answer_without_group(from, urgent, bootstrap_at);
    }

    /// Whether this member's `term` must be reported to an initiator whose own term has this `group` and `number`.
    fn precludes_bootstrap(&self, term: &Term, group: u64, number: u64) -> bool {
        if !self.is_group_abandoned() {
            return true;
        }
        // Send the term to a member that has no group even if all its voters have exited, because locks
        // granted in that term may still be held.
        let is_comparable = term.group == group || group == 0;
        is_comparable && term.number > number
    }

    /// The interval between two rounds of queries that may go to all live peers.
    pub(super) fn query_round_interval(&self) -> Time {
        GROUP_QUERY_INTERVAL.max(QUERY_INTERVAL_PER_PEER * self.peers.live_count() as Time)
    }

    /// Reports to the live peers for which `is_recipient` is true that an unknown member is calling this one.
    pub fn report_caller(&mut self, id: MemberId, is_recipient: impl Fn(MemberId) -> bool) {
        let recipients = self.live_peers().into_iter().filter(|peer| is_recipient(*peer));
        self.send_all(recipients.collect(), &Body::Caller { id });
    }

    /// Pings the addresses of recently exited members, most recent first, if this member is the coordinator.
    /// A process that restarts there without a live seed then finds the cluster instead of bootstrapping a
    /// second group.
    pub(super) fn ping_exited_members(&mut self) {
        let pings = self.coordinator.is_some() && self.now < self.bootstrap.ping_until;
        if pings && self.now >= self.bootstrap.pinged_at + EXITED_PING_INTERVAL {
            self.bootstrap.pinged_at = self.now;
            let is_recent =
                |p: &Peer| p.presence != Presence::Alive && self.now < p.since + EXITED_PING_DURATION;
            let exited =
                self.peers.iter().filter(|(_, p)| is_recent(p)).map(|(id, p)| (Reverse(p.since), *id));
            let mut exited: Vec<_> = exited.collect();
            exited.sort_unstable();
            exited.into_iter().take(EXITED_PINGS_MAX).for_each(|(_, id)| self.send(id, Body::Known));
        }
    }

    /// Whether this member has a record of the process `id`, or is that process.
    fn knows(&self, id: MemberId) -> bool {
        id == self.id || self.peers.contains_key(&id)
    }

    /// Whether every voter of `term` that this member has a record of exited at least [`NEWER_TERM_TIMEOUT`] ago. The
    /// delay lets peers report a successor. False if this member is a voter itself.
    fn are_known_voters_long_gone(&self, term: &Term) -> bool {
        let is_long_gone =
            |peer: &Peer| peer.presence == Presence::Exited && self.now >= peer.since + NEWER_TERM_TIMEOUT;
        let mut known_voters = term.voters.iter().filter_map(|id| self.peers.get(id));
        !self.is_voter_in(term) && known_voters.all(is_long_gone)
    }

    fn knows_all_voters(&self, term: &Term) -> bool {
        term.voters.iter().all(|id| self.knows(*id))
    }

    /// Whether this member has joined, and has had time to meet the voters that are running.
    fn could_have_met_voters(&self) -> bool {
        self.bootstrap.joined.ready && self.now >= self.bootstrap.group_active_at + NEWER_TERM_TIMEOUT
    }

    /// Whether this member may ignore a term of another group, because no voter of that term is left to merge with.
    pub(super) fn may_ignore(&self, term: &Term) -> bool {
        if !self.are_known_voters_long_gone(term) {
            return false;
        }
        if self.knows_all_voters(term) {
            return true;
        }
        // An unknown voter may be running behind a partition. That matters if this member could bootstrap beside it.
        let could_bootstrap =
            self.is_group_abandoned() && !self.config.experiment_disables(LockRule::UnknownVoters);
        !could_bootstrap && self.could_have_met_voters()
    }

    /// The voters of the current term, and of a competing group that keeps a new one on probation (`L23`).
    pub fn known_voters(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.term.iter().chain(self.active_rival_term()).flat_map(|term| term.voters.iter().copied())
    }

    /// Whether every voter of the current term has exited, so that a new group may replace this one. A voter
    /// that this member has no record of may be running behind a partition.
    pub(super) fn is_group_abandoned(&self) -> bool {
        let Some(term) = &self.term else { return false };
        self.are_known_voters_long_gone(term)
            && (self.knows_all_voters(term) || self.presumes_unknown_voters_dead())
    }

    /// Whether `locks.presumeDeadAfterMs` has passed for the voters that this member has no record of.
    fn presumes_unknown_voters_dead(&self) -> bool {
        let has_passed = |after: Time| self.now >= self.bootstrap.group_active_at.saturating_add(after);
        let is_presumed = self.config.presume_dead_after.is_some_and(has_passed)
            || self.config.experiment_disables(LockRule::UnknownVoters);
        is_presumed && self.could_have_met_voters()
    }

    /// Whether, at time `now`, this member knows no group of voters that can still reach a quorum. Only then
    /// may the member bootstrap a new group.
    pub fn lacks_group_at(&mut self, now: Time) -> bool {
        self.now = self.now.max(now);
        self.lacks_group()
    }

    /// [`Locks::lacks_group_at`] as of the latest input.
    pub fn lacks_group(&self) -> bool {
        self.term.is_none() || self.is_group_abandoned()
    }
}
