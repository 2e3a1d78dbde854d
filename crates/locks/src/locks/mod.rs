//! [`Locks`], the lock state of one member, and the dispatch of its inputs.

mod bootstrap;
mod campaign;
mod client;
mod discovery;
#[cfg(feature = "explore")]
mod explore;
mod far_failover;
mod forced_term;
mod leave;
#[cfg(test)]
mod mass_release_tests;
mod merge;
mod non_voter;
mod offer;
mod peers;
mod permission;
mod probation;
mod removal;
mod resumption;
mod revival;
mod saved_votes;
mod solitude;
mod state;
mod succession;
mod terms;
#[cfg(test)]
mod tests;
mod tokens;
mod voter;
mod waits;

use std::collections::VecDeque;

use hearsay_base::rng::Rng;
use hearsay_base::{MemberId, RoundTrip, RoundTrips};

use crate::coordinator::{Context, Coordinator};
use crate::eligibility::Eligibility;
use crate::message::{Body, LockMessage};
use crate::peer_table::PeerTable;
use crate::profiles::{AgreedTimes, Profiles};
use crate::types::*;
use bootstrap::Bootstrap;
pub use bootstrap::{Joined, Vacancy};
use campaign::{Campaign, Proposal};
use client::Client;
use leave::Handover;
use permission::PeerOptions;
use removal::RemovalWait;
pub use resumption::Resumption;
use revival::HeirPromise;
use saved_votes::SavedVotes;
pub use state::{LocksState, VoterState};
use voter::Vote;
pub use waits::LockWait;

/// Maximum number of members to which a new term is announced directly. The others learn of the term from
/// heartbeats.
const ANNOUNCE_RECIPIENTS_MAX: usize = 64;
/// Maximum number of times that one input may loop to handle the messages that this member sends to itself.
/// Only a bug could reach this limit.
const LOOPBACK_ROUNDS_MAX: u32 = 10_000;

/// The lock state machine of one member, covering its roles as client, voter and coordinator.
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct Locks {
    id: MemberId,
    config: LocksConfig,
    rng: Rng,
    now: Time,
    /// When the timers of all roles last ran. Deadlines count from this time rather than from `now`, so that
    /// an input that runs no timers, such as [`Locks::report_event_loop`], does not postpone them.
    ticked_at: Time,
    wall_ms: u64,
    peers: PeerTable,
    round_trips: RoundTrips,
    eligibility: Eligibility,
    profiles: Profiles,
    peer_options: PeerOptions,
    term: Option<Term>,
    vote: Vote,
    promise: Option<HeirPromise>,
    campaign: Option<Campaign>,
    proposal: Option<Proposal>,
    coordinator: Option<Coordinator>,
    client: Client,
    bootstrap: Bootstrap,
    saved_votes: SavedVotes,
    /// The deadline of this member's leave; `None` if it is not leaving.
    leave_by: Option<Time>,
    /// When this member began to leave.
    leave_began_at: Time,
    /// This member has finished its graceful leave: it has released its locks, and never becomes coordinator
    /// again.
    has_left: bool,
    handover: Option<Handover>,
    removal: RemovalWait,
    inbox: VecDeque<(MemberId, LockMessage)>,
    outbox: VecDeque<(MemberId, LockMessage)>,
    events: VecDeque<LockEvent>,
    keys_visited: u64,
}

impl Locks {
    pub fn new(id: MemberId, config: LocksConfig, rng: Rng) -> Locks {
        Locks {
            id,
            config,
            rng,
            now: 0,
            ticked_at: 0,
            wall_ms: 0,
            peers: PeerTable::default(),
            round_trips: RoundTrips::default(),
            eligibility: Eligibility::default(),
            profiles: Profiles::default(),
            peer_options: PeerOptions::default(),
            term: None,
            vote: Vote::default(),
            promise: None,
            campaign: None,
            proposal: None,
            coordinator: None,
            client: Client::new(client::first_request(id)),
            bootstrap: Bootstrap::default(),
            saved_votes: SavedVotes::default(),
            leave_by: None,
            leave_began_at: 0,
            has_left: false,
            handover: None,
            removal: RemovalWait::default(),
            inbox: VecDeque::new(),
            outbox: VecDeque::new(),
            events: VecDeque::new(),
            keys_visited: 0,
        }
    }

    /// Whether this member is the coordinator and has finished collecting the locks that earlier coordinators
    /// granted.
    pub fn is_granting(&self) -> bool {
        self.coordinator.as_ref().is_some_and(|coordinator| coordinator.recovery.is_none())
    }

    /// Restarts the state machine under a new member ID. Peers consider the old ID exited, so the member
    /// loses its locks and its vote (`L14`). Waiting requests are rejected.
    pub fn restart_with_new_id(&mut self, now: Time, id: MemberId) {
        self.begin_input(now);
        self.lose_own_locks();
        for request in self.client.waiting() {
            self.events.push_back(LockEvent::Refused { request, why: Refusal::NoQuorum });
        }
        self.remember_last_vote();
        let next = Locks::new(id, self.config.clone(), self.rng.clone());
        let before = std::mem::replace(self, next);
        self.now = before.now;
        self.wall_ms = before.wall_ms;
        self.client = Client::new(before.client.next);
        self.peers = before.peers;
        self.round_trips = before.round_trips;
        self.eligibility = before.eligibility;
        self.profiles = before.profiles;
        self.peer_options = before.peer_options;
        self.bootstrap.joined = before.bootstrap.joined;
        self.inherit_saved_votes(before.saved_votes);
        self.events = before.events;
    }

    /// Handles a message from another member. Call [`Locks::poll_message`] and [`Locks::poll_event`] after
    /// each input.
    pub fn handle(&mut self, now: Time, from: MemberId, message: LockMessage) {
        self.begin_input(now);
        self.inbox.push_back((from, message));
        self.run_until_idle();
    }

    /// Runs the timers. Call it at [`Locks::deadline`] or later.
    pub fn handle_timeout(&mut self, now: Time) {
        self.begin_input(now);
        self.presume_dead_exited();
        self.run_until_idle();
    }

    /// Sets the wall clock, in Unix milliseconds. A new group derives its ID and its first fencing token from
    /// this clock (`L11`).
    pub fn set_wall_clock(&mut self, ms: u64) {
        self.wall_ms = ms;
    }

    /// Reports how far this member has got in joining the cluster. `unknown_seeds` is the number of seed
    /// addresses at which an unknown process may be running.
    pub fn set_joined(&mut self, joined: Joined, unknown_seeds: usize) {
        self.bootstrap.joined = joined;
        self.bootstrap.is_joined_outdated = !self.lacks_group();
        self.bootstrap.unknown_seeds = unknown_seeds;
    }

    /// Sets the measured round trip to a peer, or removes it. Retries and response timeouts follow it, but
    /// leases do not.
    pub fn set_round_trip(&mut self, id: MemberId, round_trip: Option<RoundTrip>) {
        self.round_trips.set(id, round_trip);
    }

    /// The leases on which this member may count in its current term (`L32`).
    fn agreed_times(&self) -> AgreedTimes {
        self.agreed_times_in(self.term.as_ref())
    }

    fn agreed_times_in(&self, term: Option<&Term>) -> AgreedTimes {
        self.profiles.agreed_times(&self.config, self.id, term)
    }

    /// The timeout for `trips` round trips to the farthest voter, and at least `floor`.
    fn voter_timeout(&self, floor: Time, trips: u32) -> Time {
        self.voter_round_trip().timeout_micros(floor, trips)
    }

    fn voter_round_trip(&self) -> RoundTrip {
        let Some(term) = &self.term else { return self.round_trips.farthest() };
        term.farthest_voter(self.id, &self.round_trips)
    }

    /// The lock that this coordinator has granted to a request of `member`, while that request holds it.
    pub fn granted_key(&self, member: MemberId, request: u64) -> Option<LockKey> {
        self.coordinator.as_ref()?.granted_key(member, request)
    }

    pub fn holds_any(&self) -> bool {
        self.client.holds_any_lock()
    }

    /// Whether any request or release waits for the send window.
    pub fn has_unsent(&self) -> bool {
        self.client.requests.has_unsent()
    }

    /// Whether this member has no requests and knows no group, so that it has nothing to do.
    pub fn is_idle(&self) -> bool {
        if self.term.is_some() || self.leave_by.is_some() {
            return false;
        }
        self.client.is_done() && !self.has_lock_demand()
    }

    pub fn poll_message(&mut self) -> Option<(MemberId, LockMessage)> {
        if self.is_term_withheld() {
            // Retries replace these messages, so a stalled disk cannot fill the queue.
            self.outbox.clear();
        }
        self.outbox.pop_front()
    }

    pub fn poll_event(&mut self) -> Option<LockEvent> {
        self.events.pop_front()
    }

    /// Number of times that this member, as coordinator, has examined a lock or a session for a grant, a resend
    /// or an ack. Tests use it as a measure of work.
    pub fn keys_visited(&self) -> u64 {
        self.keys_visited
    }

    pub fn term(&self) -> Option<&Term> {
        self.term.as_ref()
    }

    /// Every input starts here, so that expired locks are dropped before anything else happens (`L6`).
    fn begin_input(&mut self, now: Time) {
        self.now = self.now.max(now);
        if !self.config.experiment_disables(LockRule::ExpireFirst) {
            self.expire_own_locks();
        }
    }

    fn run_until_idle(&mut self) {
        self.ticked_at = self.now;
        for _ in 0..LOOPBACK_ROUNDS_MAX {
            while let Some((from, message)) = self.inbox.pop_front() {
                self.dispatch(from, message);
            }
            self.expire_directory_report();
            self.tick_saved_votes();
            self.tick_revival();
            self.tick_bootstrap();
            self.tick_client();
            self.tick_coordinator();
            self.save_solitude();
            self.tick_probation();
            self.tick_election();
            self.tick_leave();
            if self.inbox.is_empty() {
                break;
            }
        }
        self.expire_own_locks();
        self.debug_assert_roles();
    }

    fn debug_assert_roles(&self) {
        if self.coordinator.is_some() {
            debug_assert!(
                self.term.as_ref().is_some_and(|t| t.coordinator == self.id),
                "the term names another coordinator"
            );
            debug_assert!(self.is_voter(), "a coordinator must be a voter");
            debug_assert!(!self.has_left, "a member that has left must not coordinate");
            debug_assert!(self.campaign.is_none(), "a coordinator must not campaign");
        }
        if self.campaign.is_some() || self.proposal.is_some() {
            debug_assert!(self.is_voter(), "a proposer must be a voter");
            debug_assert!(self.campaign.is_none() || self.proposal.is_none(), "the two Paxos phases overlap");
        }
    }

    /// When to call [`Locks::handle_timeout`] next.
    pub fn deadline(&self) -> Time {
        if self.is_idle() {
            return Time::MAX;
        }
        [
            self.bootstrap_deadline(),
            self.probation_deadline(),
            self.client_deadline(),
            self.coordinator.as_ref().map_or(Time::MAX, |coordinator| coordinator.deadline(self.ticked_at)),
            self.election_deadline(),
            self.leave_deadline(),
            self.presumed_exit_deadline(),
            self.saved_votes_deadline(),
            self.poll_deadline(),
        ]
        .into_iter()
        .min()
        .unwrap_or(Time::MAX)
        .max(self.ticked_at + MS)
    }

    fn send(&mut self, to: MemberId, body: Body) {
        let (group, term) = self.term.as_ref().map_or((0, 0), |t| (t.group, t.number));
        let message = LockMessage { group, term, body };
        if to == self.id {
            self.inbox.push_back((to, message));
        } else {
            self.outbox.push_back((to, message));
        }
    }

    fn send_all(&mut self, to: Vec<MemberId>, body: &Body) {
        to.into_iter().for_each(|id| self.send(id, body.clone()));
    }

    /// A random duration in `low..high`.
    fn random_between(&mut self, low: Time, high: Time) -> Time {
        low + self.rng.below((high - low) as usize) as Time
    }

    fn dispatch(&mut self, from: MemberId, message: LockMessage) {
        let LockMessage { group, term, body } = message;
        if from != self.id {
            self.end_solitude();
        }
        self.record_probation_response(from, group, matches!(body, Body::Term(_)));
        self.record_poll_response(from, group, term);
        match body {
            Body::Known => return self.handle_known(from, group, term),
            Body::Former(vote) => return self.handle_former(vote),
            Body::Leaves => {
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.is_leaving = true;
                }
                return;
            }
            Body::Ask { urgent, bootstrap_at } => {
                return self.handle_ask(from, (group, term), urgent, bootstrap_at);
            }
            Body::Nothing { agrees } => return self.handle_nothing(from, agrees),
            Body::Extend { asked, by } => return self.record_agreement(from, asked, by),
            Body::NeedsGroup { permitted } => return self.handle_needs_group(from, permitted),
            // The gossip layer handles this message, because it owns the wait for calls.
            Body::Caller { .. } => return,
            Body::Withdraw { asked } => return self.bootstrap.handle_withdraw(from, asked),
            Body::Term(term) => {
                self.record_removal_response(from);
                self.learn_term(from, group, term, None);
                return self.record_probe_response(from);
            }
            Body::Handover(term, holders) => return self.learn_term(from, group, term, Some(holders)),
            // It is sent only once, and may cross a new term.
            Body::CaughtUp => {
                return self.with_coordinator(|coordinator, _| coordinator.handle_caught_up(from));
            }
            Body::Absorb { above } => return self.handle_absorb(from, above),
            Body::Absorbed(term) => {
                return self.with_coordinator(|coordinator, _| coordinator.handle_absorbed(term));
            }
            _ => {}
        }
        let Some(mine) = &self.term else {
            return self.send(from, Body::Ask { urgent: false, bootstrap_at: None });
        };
        let old_grant =
            matches!(body, Body::Grant { .. }) && self.config.experiment_disables(LockRule::OldMessages);
        let is_outdated = term < mine.number && !old_grant;
        if group != mine.group || is_outdated {
            // A sender with an outdated term is sent the current one, and then retries its message.
            let counts = self.final_term_of_merged_group(group).unwrap_or_else(|| mine.clone());
            return self.send(from, Body::Term(counts));
        }
        if term > mine.number {
            return self.send(from, Body::Ask { urgent: false, bootstrap_at: None });
        }
        match body {
            body @ Body::Renew { .. } => self.handle_renew(from, body),
            Body::Renewed { sent, at, steady, list } => self.with_coordinator(|coordinator, context| {
                coordinator.handle_renewed(context.now, from, (sent, at), steady, list);
            }),
            Body::Silent { voter, duration } => self.with_coordinator(|coordinator, context| {
                coordinator.handle_silent(context.now, voter, duration);
            }),
            Body::Prepare { ballot, gone } => {
                self.vote_for(from, |locks| locks.handle_prepare(from, ballot, &gone))
            }
            Body::Promise { ballot: Ballot(0, voter), accepted: Some(accepted), .. } => {
                self.handle_saved_proposal(voter, accepted);
            }
            Body::Promise { ballot, accepted, holders, forgot } => {
                self.handle_promise(from, ballot, (accepted, holders, forgot));
            }
            Body::Accept { ballot, term } => {
                self.vote_for(from, |locks| locks.handle_accept(from, ballot, term))
            }
            Body::Accepted { ballot } => self.handle_accepted(from, ballot),
            Body::Refuse { ballot, wait } => self.handle_refuse(ballot, wait),
            Body::Answer { .. }
            | Body::Grant { .. }
            | Body::Queued { .. }
            | Body::Ended { .. }
            | Body::Full { .. }
            | Body::Call { .. } => self.handle_coordinator_message(from, &body),
            Body::Beat { at, .. } if self.coordinator.is_none() => self.record_renewal(from, at),
            body => self.with_coordinator(|coordinator, context| coordinator.handle(context, from, body)),
        }
    }

    /// Handles a request for this voter's vote, and yields to the `candidate` if the voter has raised its promise.
    fn vote_for(&mut self, candidate: MemberId, handle: impl FnOnce(&mut Locks)) {
        let before = self.vote.promised;
        handle(self);
        let Vote { promised, accepted, .. } = &self.vote;
        debug_assert!(*promised >= before, "a promise must not go back");
        debug_assert!(
            accepted.as_ref().is_none_or(|(ballot, _)| ballot <= promised),
            "the accepted ballot is above the promise"
        );
        if candidate != self.id && self.vote.promised > before {
            self.yield_to_far_candidate();
        }
    }

    /// Runs `work` on the coordinator state and sends the resulting messages. Does nothing unless this member
    /// is the coordinator.
    fn with_coordinator(&mut self, work: impl FnOnce(&mut Coordinator, &mut Context<'_>)) {
        let is_blocked_by_probation = self.coordinator.is_some() && self.is_blocked_by_probation();
        let (Some(coordinator), Some(term)) = (&mut self.coordinator, &self.term) else { return };
        let mut context = Context {
            me: self.id,
            now: self.now,
            config: &self.config,
            agreed: self.profiles.agreed_times(&self.config, self.id, Some(term)),
            profiles: &self.profiles,
            term,
            peers: &self.peers,
            round_trips: &self.round_trips,
            eligibility: &self.eligibility,
            is_proposing: self.proposal.is_some(),
            is_dissolving: self.proposal.as_ref().is_some_and(|p| p.term.merged_into.is_some()),
            is_leaving: self.leave_by.is_some(),
            is_blocked_by_probation,
            outbox: Vec::new(),
            keys_visited: 0,
        };
        work(coordinator, &mut context);
        self.keys_visited += context.keys_visited;
        let outbox = context.outbox;
        for (to, body) in outbox {
            self.send(to, body);
        }
    }

    /// When this member's coordinator lease expires; 0 if it is not the coordinator.
    fn lease_until(&self) -> Time {
        match (&self.coordinator, &self.term) {
            (Some(coordinator), Some(term)) => {
                coordinator.lease_until(self.id, term, &self.config, self.agreed_times().lease)
            }
            _ => 0,
        }
    }
}
