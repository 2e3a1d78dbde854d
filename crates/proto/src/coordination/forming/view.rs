//! The inputs and outputs of [`Forming`](super::Forming).

use std::net::{IpAddr, SocketAddr};

use hearsay_base::RoundTrip;
use hearsay_locks::Locks;
use hearsay_locks::types::Time;

use super::voters::exits::Witnesses;
use crate::rng::Rng;
use crate::shared::config::Config;
use crate::shared::join_status::JoinStatus;
use crate::shared::member::{MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::shared::output::SeedCheck;
use crate::shared::seeds::Seeds;
use crate::shared::wire::Message;
use crate::time::{Mono, Now};

/// What a member has observed about its machine and its peers. The defaults describe near peers without liveness
/// connections.
pub trait Observations {
    /// Whether a network interface of this machine has this address.
    fn has_interface(&self, _ip: IpAddr) -> bool {
        false
    }

    /// Where a datagram reaches the member `id`, if that is not its `advertised` address (`J8`).
    fn route(&self, _id: MemberId, advertised: SocketAddr) -> SocketAddr {
        advertised
    }

    /// Whether the process at `address` has turned out to belong to another cluster (`J9`).
    fn is_other_cluster_at(&self, _now: Mono, _address: SocketAddr) -> bool {
        false
    }

    fn witnesses(&self, _id: MemberId) -> Witnesses {
        Witnesses { saw_exit: false, is_connected: false }
    }

    /// Whether the heartbeats of a peer arrive on time.
    fn is_heard(&self, _now: Now, _id: MemberId) -> bool {
        true
    }

    /// Whether a live peer has stopped responding: it is suspect or being probed, or this member is isolated.
    fn is_silent(&self, _now: Now, _id: MemberId) -> bool {
        false
    }

    fn round_trip(&self, _id: MemberId) -> RoundTrip {
        RoundTrip::NEAR
    }

    fn farthest_round_trip(&self) -> RoundTrip {
        RoundTrip::NEAR
    }
}

/// The clock of the locks, which keeps counting while the machine sleeps (`L20`).
#[derive(Clone, Copy, Debug)]
pub struct LockClock {
    /// Its value at `Mono(0)`. Must be above 0.
    pub offset: Time,
}

impl LockClock {
    pub fn at(self, now: Mono) -> Time {
        self.offset + now.0 / 1_000
    }

    /// The first instant after `at`.
    pub fn deadline(self, at: Time) -> Mono {
        match at {
            Time::MAX => Mono::FAR,
            at => Mono(at.saturating_sub(self.offset).saturating_add(1).saturating_mul(1_000)),
        }
    }
}

/// What a member knows about its peers and seeds.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub config: &'a Config,
    pub member_table: &'a MemberTable,
    pub seeds: &'a Seeds,
    pub observed: &'a dyn Observations,
    pub join: JoinStatus,
    pub is_leaving: bool,
    pub clock: LockClock,
    /// When this process last resumed from a pause.
    pub resumed_at: Option<Mono>,
}

impl View<'_> {
    pub(super) fn address_of(&self, id: MemberId) -> Option<SocketAddr> {
        self.member_table.profile(id).map(|profile| self.observed.route(id, profile.address))
    }

    pub(super) fn is_known(&self, id: MemberId) -> bool {
        self.member_table.liveness(id).is_some()
    }

    /// The seed addresses that have no live member. If this member is alone, also those of its saved peers.
    pub(super) fn addresses_to_find(&self) -> Vec<SocketAddr> {
        self.seeds.addresses_to_find(self.member_table, usize::MAX)
    }
}

/// What an input needs besides its arguments. The caller must execute `actions` in order, and poll the locks.
pub struct Context<'a> {
    pub now: Now,
    pub view: View<'a>,
    pub locks: &'a mut Locks,
    pub rng: &'a mut Rng,
    pub actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    /// The current time on the clock of the locks.
    pub(super) fn at(&self) -> Time {
        self.view.clock.at(self.now.mono)
    }

    pub(super) fn ping(&mut self, to: SocketAddr) {
        self.actions.push(Action::Ping { to, seq: self.rng.u32() });
    }
}

/// Work for the engine.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Send a PING to this address.
    Ping {
        to: SocketAddr,
        seq: u32,
    },
    /// Send a message to a member.
    Send {
        to: MemberId,
        message: Message,
    },
    /// Send HELLO to this seed address, so that a process that has restarted there finds this cluster.
    Call(SocketAddr),
    /// Send HELLO to this address, unless it has a live member or has just been tried.
    Search(SocketAddr),
    LookUpSeeds,
    /// Check the ports at an address, and call [`Forming::handle_ports_closed`](super::Forming::handle_ports_closed)
    /// if both are closed.
    CheckPorts(SeedCheck),
    /// Compare entries with this member now.
    Compare(MemberId),
    /// Mark this member as synced, because it founds a cluster.
    Found,
    /// Drop the failure detector's evidence that this process has exited, because it has answered a ping.
    DoubtExit(MemberId),
    /// Merge and gossip this statement.
    Merge(Statement),
    /// An operator has recovered the quorum. Merge these statements, and then call
    /// [`Forming::give_up_missing`](super::Forming::give_up_missing).
    GiveUp(Vec<Statement>),
}
