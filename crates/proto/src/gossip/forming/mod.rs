//! Connects [`Forming`] to the engine: supplies its view, and executes its actions.

mod queries;
mod recovery;

use std::net::{IpAddr, SocketAddr};

use hearsay_base::RoundTrip;

use super::Gossip;
use crate::coordination::forming::{Action, Context, Forming, Observations, View, Witnesses};
use crate::membership::detector::Detector;
use crate::membership::join::Join;
use crate::shared::address::{ObservedAddresses, OwnAddress};
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::moment::Moment;
use crate::shared::output::{Event, Output, SeedCheck};
use crate::shared::wire::{self, Framing, HEADER_OBJECTS, Message};
use crate::time::{Mono, Now};
pub use queries::BootstrapProblem;

struct Observed<'a> {
    member_table: &'a MemberTable,
    detector: &'a Detector,
    phi_threshold: f64,
    join: &'a Join,
    own_address: &'a OwnAddress,
    addresses: &'a ObservedAddresses,
}

impl Observations for Observed<'_> {
    fn has_interface(&self, ip: IpAddr) -> bool {
        self.own_address.has_interface(ip)
    }

    fn route(&self, id: MemberId, advertised: SocketAddr) -> SocketAddr {
        self.addresses.address_of(id, advertised)
    }

    fn is_other_cluster_at(&self, now: Mono, address: SocketAddr) -> bool {
        self.join.is_other_cluster_at(now, address)
    }

    fn witnesses(&self, id: MemberId) -> Witnesses {
        Witnesses {
            saw_exit: self.detector.is_exit_witnessed(id),
            is_connected: self.detector.has_connection(id),
        }
    }

    fn is_heard(&self, now: Now, id: MemberId) -> bool {
        self.detector.phi(now, id, self.member_table).is_some_and(|phi| phi < self.phi_threshold)
    }

    fn is_silent(&self, now: Now, id: MemberId) -> bool {
        self.detector.has_other_witness(id, self.member_table.my_id()).is_some()
            || self.detector.isolated_for(now).is_some()
    }

    fn round_trip(&self, id: MemberId) -> RoundTrip {
        self.detector.round_trips().to(id)
    }

    fn farthest_round_trip(&self) -> RoundTrip {
        self.detector.round_trips().farthest()
    }
}

/// A macro borrows only the fields that it reads, so the locks and the random generator stay mutable.
macro_rules! view {
    ($gossip:ident) => {
        View {
            config: &$gossip.config,
            member_table: &$gossip.member_table,
            seeds: $gossip.join.seeds(),
            observed: &Observed {
                member_table: &$gossip.member_table,
                detector: &$gossip.detector,
                phi_threshold: $gossip.config.detector.threshold,
                join: &$gossip.join,
                own_address: &$gossip.own_address,
                addresses: &$gossip.observed_addresses,
            },
            join: $gossip.join.status(),
            is_leaving: $gossip.leave.has_begun(),
            clock: $gossip.locking.lock_clock(),
            resumed_at: $gossip.locking.resumed_at(),
        }
    };
}

impl Gossip {
    pub(super) fn with_view<R>(&self, query: impl FnOnce(&View<'_>) -> R) -> R {
        query(&view!(self))
    }

    /// Passes an input to [`Forming`], and executes the actions that it returns.
    pub(super) fn with_forming<R>(
        &mut self,
        now: Now,
        input: impl FnOnce(&mut Forming, &mut Context<'_>) -> R,
    ) -> R {
        let (view, mut actions) = (view!(self), Vec::new());
        let locks = &mut self.locking.locks;
        locks.set_wall_clock(now.wall.0);
        let result = input(
            &mut self.forming,
            &mut Context { now, view, locks, rng: &mut self.rng, actions: &mut actions },
        );
        actions.into_iter().for_each(|action| self.run_forming_action(now, action));
        result
    }

    fn run_forming_action(&mut self, now: Now, action: Action) {
        match action {
            Action::Ping { to, seq } => {
                self.post_to(to, Message::Ping { seq, origin: None }, Class::Detector)
            }
            // Responses to update reads (RESERVED) have this class, and must not overtake a voter list.
            Action::Send { to, message: message @ (Message::SavedVoters(_) | Message::Survivors(_)) } => {
                self.post(to, message, Class::Entries)
            }
            Action::Send { to, message } => self.post(to, message, Class::Detector),
            Action::Call(to) => self.join.call_seed(now.mono, to, &self.member_table),
            Action::Search(at) => self.join.send_hello_if_unseen(now, at, &self.member_table),
            Action::LookUpSeeds => self.emit(Event::SeedLookupDue),
            // Behind NAT, the advertised address may refuse traffic although the peer runs.
            Action::CheckPorts(check) if self.observed_addresses.address_for(check.at) != check.at => {}
            Action::CheckPorts(check) => self.output(Output::CheckSeed(check)),
            Action::Compare(id) => self.detector.confirm(now, id),
            Action::Found => self.join.become_ready(),
            Action::DoubtExit(id) => self.detector.doubt_exit(id),
            Action::Merge(statement) => self.merge_status(now, &statement),
            Action::GiveUp(statements) => {
                statements.iter().for_each(|statement| self.merge_status(now, statement));
                self.join.give_up_seeds(&self.member_table);
                self.with_forming(now, Forming::give_up_missing);
            }
        }
    }

    /// Notifies the locks of a new member, or of a change of its liveness or record.
    pub(crate) fn update_locks_member(&mut self, now: Now, id: MemberId) {
        self.report_missing_connection(id);
        self.update_placement(id);
        self.report_long_leases(id);
        self.with_forming(now, |forming, cx| forming.handle_member(cx, id));
    }

    /// The header flag that keeps peers from founding a cluster, if this member objects to that.
    pub(super) fn objection_flag(&self) -> u8 {
        if self.with_view(|view| self.forming.objects(view)) { HEADER_OBJECTS } else { 0 }
    }

    /// Notes an absence (`U13`) if this member has been paused or isolated, and whether it has lost updates.
    pub(super) fn detect_absence(&mut self, now: Now) {
        if self.locks_term().is_none() && !self.forming.missed_updates().is_stale() {
            return;
        }
        let (pause, silence) = (now.mono.since(self.wait_deadline.min(now.mono)), self.detector.silence(now));
        self.with_forming(now, |forming, cx| forming.check_missed_updates(cx, pause, silence));
    }

    /// Records that lock holders may have written without this member, up to now.
    pub(super) fn record_missed_writes(&mut self, now: Now) {
        let clock = self.advertised_clock(now).second();
        self.begin_lock_wait(now);
        self.forming.record_missed_writes(Moment::after(now, clock));
    }

    /// Records that the peer `id` considered this member dead, or did not know it.
    pub(super) fn record_considered_absent_by(&mut self, now: Now, id: MemberId) {
        if self.health.heal.record_considered_absent_by(now.mono, id) {
            self.record_missed_writes(now);
            self.add_catch_up_source(now, id);
        }
    }

    /// Datagrams that the host must encrypt and send, each from a new UDP port. They find the members behind a load
    /// balancer. Call it about once a second.
    pub fn take_new_flows(&mut self, now: Now) -> Vec<(SocketAddr, Vec<u8>)> {
        let addresses = self.with_forming(now, Forming::take_new_flows);
        let datagram = |to| {
            let hello = self.join.hello_for_new_flow(now.mono, to, &self.member_table);
            let mut plain = Vec::new();
            wire::begin(&self.header(), &mut plain);
            for message in [hello, self.join.cluster_for_hello(to, &self.member_table)] {
                wire::encode_message(&message, &mut plain, Framing::Datagram);
            }
            (to, plain)
        };
        addresses.into_iter().map(datagram).collect()
    }

    /// Lets this member bootstrap a group of voters without first waiting to be contacted by running members.
    /// Use it only if every member's seed knows all running members.
    pub fn skip_bootstrap_wait(&mut self) {
        self.forming.skip_call_wait();
    }

    /// Handles a port check that found an address that accepts connections and closes them, like a proxy
    /// without a backend.
    pub fn handle_empty_proxy(&mut self, check: SeedCheck) {
        self.forming.handle_empty_proxy(check);
    }

    /// Handles a port check that found both the UDP and the TCP port of a seed or peer closed.
    pub fn handle_seed_refused(&mut self, now: Now, check: SeedCheck) {
        if !check.is_tcp_enough {
            self.handle_ports_closed(now, check.at);
        }
        self.with_lock_input(now, |forming, cx| forming.handle_ports_closed(cx, check));
    }
}
