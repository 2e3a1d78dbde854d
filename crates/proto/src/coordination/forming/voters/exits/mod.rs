//! Decides whether another member's process (an *instance*) has exited, as opposed to being unreachable
//! (`L14`). `docs/protocol/forming.md#exit-evidence` has the assumption behind each rule.
//!
//! Evidence frees the locks of an instance before its lease expires, so it must identify that exact instance.
//! Member records, names and addresses are never evidence: they may be outdated, and another process can
//! reuse them. The locks crate itself applies two more kinds of evidence, which need no input from gossip: a
//! storage directory that was taken over (`L22`), and `locks.presumeDeadAfterMs`.

mod reboots;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_locks::Locks;
use hearsay_locks::types::{Time, with_drift_margin};

use crate::rng::Rng;
use crate::shared::config::Config;
use crate::shared::member::{Generation, HAS_LOCKS, Incarnation, Liveness, MemberId, Profile};
use crate::shared::member_table::MemberTable;
use crate::shared::rows_read;
use crate::shared::wire::ProcessRecord;
use crate::tables::Recent;
use crate::time::Mono;

/// Maximum number of pending pings to supposedly exited processes, and of wrong exits remembered for health
/// reports. A full table evicts its oldest entry.
const DOUBTED_EXITS_MAX: usize = 64;
/// How long a supposedly exited process has to answer a ping. After this time, its next message triggers
/// another ping.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long health reports name a member that was wrongly considered exited.
const REFUTED_TTL: Duration = Duration::from_secs(600);

/// The retry delays for a ping that finds out which process is at an address that several members advertise.
const PING_RETRY: Backoff = Backoff::with_doublings(Duration::from_millis(100), 3);

/// An action that the exit detector asks [`Forming`](crate::coordination::forming::Forming) to execute. Actions must be executed in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExitAction {
    /// Send a PING to this address.
    Ping { to: SocketAddr, seq: u32 },
    /// Send a PING to the last known address of this process.
    PingInstance { id: MemberId, seq: u32 },
    /// Tell the locks whether this process is running or has exited, because the
    /// [verdict](ExitDetector::verdict) may have changed.
    Report(MemberId),
    /// Notify the locks that an operator has called `forceLeave` for this instance.
    GiveUp(MemberId),
    /// Check which process is at this address, by calling [`ExitDetector::contest`] once the earlier actions
    /// have been executed.
    Contest { address: SocketAddr, new_id: Option<MemberId> },
    /// Another process has answered at the address of this process. This process may still be running, so its
    /// lock leases stay valid until they expire.
    Displaced(MemberId),
    /// This process has answered a ping, so the failure detector and the locks must drop their evidence that
    /// it has exited.
    Refuted(MemberId),
}

/// What the [`ExitDetector`] needs to handle an input.
pub struct ExitContext<'a> {
    pub now: Mono,
    /// The current time on the clock of the locks.
    pub lock_time: Time,
    pub member_table: &'a MemberTable,
    /// The locks, which know the processes that are already considered exited.
    pub locks: &'a Locks,
    pub rng: &'a mut Rng,
}

/// What the failure detector knows about the exit of an instance (`D16`).
#[derive(Clone, Copy)]
pub struct Witnesses {
    /// The process was declared dead because other members saw it exit.
    pub saw_exit: bool,
    /// This member's liveness connection to the instance is open.
    pub is_connected: bool,
}

/// The evidence from which this member decides whether another process has exited.
#[derive(Clone, Copy, Debug)]
struct InstanceFacts {
    /// The liveness in the member table, or `None` if a newer process has taken the member's name.
    liveness: Option<Liveness>,
    /// Whether this or another member saw the process's liveness connection close, and then found its ports
    /// closed (`D16`).
    is_witnessed: bool,
    /// Whether the process is behind a proxy or gateway. If so, an observed exit may have been that of the
    /// proxy.
    is_forwarded: bool,
    /// When a different process answered a ping to this process's address. Stays `None` until all lock leases
    /// granted before that time have expired.
    displaced_at: Option<Time>,
}

/// Whether another member's process is running or has exited, as reported to the locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Running,
    /// The process is unreachable but may still be running. A new lock coordinator can be elected, but the
    /// process's leases must expire first.
    Silent,
    /// Another process has had this process's address since the given time. That is enough to restore a lost
    /// quorum of voters (`L15`), but ends no lease early.
    Displaced(Time),
    /// The process has exited, so its lock leases end immediately.
    Exited,
}

impl InstanceFacts {
    fn verdict(self) -> Verdict {
        match (self.liveness, self.displaced_at) {
            // The instance announced its leave after releasing its locks (`L16`), or an operator called
            // `forceLeave`.
            (Some(Liveness::Left), _) => Verdict::Exited,
            (Some(Liveness::Dead) | None, _) if self.is_witnessed && !self.is_forwarded => Verdict::Exited,
            // Other members still reach the process, so it is running even if a different process answered
            // this member's ping.
            (Some(Liveness::Alive), _) | (Some(Liveness::Suspect), None) => Verdict::Running,
            (_, Some(at)) => Verdict::Displaced(at),
            (Some(Liveness::Dead) | None, None) => Verdict::Silent,
        }
    }
}

/// Whether closed ports prove that no process runs at a seed (`L17`). A firewall can make ports look closed,
/// so this holds only for seeds on this member's own machine. `is_interface` is true if a local network
/// interface has the seed's IP address.
pub fn is_port_refusal_trusted(seed: SocketAddr, me: &Profile, is_interface: bool) -> bool {
    // The address that a forwarded member advertises is that of a gateway.
    let is_own_ip = seed.ip() == me.address.ip() && !me.is_forwarded();
    is_own_ip || is_interface || seed.ip().is_loopback()
}

/// What the exit detector tracks about the process of another member that supports locks.
#[cfg_attr(feature = "explore", derive(Clone))]
struct Instance {
    name: Arc<str>,
    generation: Generation,
    /// The address in the process's latest member record.
    address: SocketAddr,
    /// The newest incarnation number, or `None` once the member has left. It distinguishes a graceful leave,
    /// which raises the number, from `forceLeave`, which does not.
    incarnation: Option<Incarnation>,
    is_live: bool,
    is_forwarded: bool,
    /// Whether some member saw the process exit during its current incarnation. This is tracked here because
    /// the failure detector forgets it when a restarted process takes the name.
    has_witness: bool,
    /// Whether the process announced a graceful leave. It keeps sending for a moment afterwards, which must
    /// not count as proof that it is still running.
    has_announced_leave: bool,
    /// Whether another process may now have this address. If so, no lock messages are sent there, because
    /// they do not name their receiver.
    is_contested: bool,
    /// When a different process answered a ping to this address.
    displaced_at: Option<Time>,
}

/// A ping that finds out which process is at an address that several members advertise. It is repeated until
/// some process answers.
#[cfg_attr(feature = "explore", derive(Clone))]
struct AddressPing {
    seq: u32,
    tries: u32,
    due: Time,
}

/// Tracks the other process instances, and pings them when their exit or their address is in doubt.
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct ExitDetector {
    /// The longest time for which a lock lease can outlast its last renewal.
    lease_max: Time,
    instances: BTreeMap<MemberId, Instance>,
    /// The keys of `instances`, by address. Each join looks up its address.
    by_address: BTreeSet<(SocketAddr, MemberId)>,
    pings: BTreeMap<MemberId, AddressPing>,
    /// Processes that have lost their address to another process, each with the time at which its lock leases
    /// will all have expired.
    expiring: BTreeMap<MemberId, Time>,
    /// The latest addresses that an instance has lost to another process, each with the time of that loss.
    rebooted: BTreeMap<SocketAddr, Time>,
    ports_checked_at: Time,
    /// Addresses that a check found closed, each with the sequence number of the ping that must confirm it.
    refusals: Recent<SocketAddr, u32>,
    /// Pending pings to processes that sent a message after they had supposedly exited or lost their address.
    /// The message may have been delayed, so only an answer proves that they run. Each value is the ping's
    /// sequence number, and whether the locks considered the process exited.
    checks: Recent<MemberId, (u32, bool)>,
    /// The name and address of each process that was wrongly considered exited and then answered a ping.
    refuted: Recent<MemberId, (Arc<str>, SocketAddr)>,
}

impl ExitDetector {
    pub fn new(config: &Config) -> ExitDetector {
        ExitDetector {
            lease_max: with_drift_margin(config.locks.session),
            instances: BTreeMap::new(),
            by_address: BTreeSet::new(),
            pings: BTreeMap::new(),
            expiring: BTreeMap::new(),
            rebooted: BTreeMap::new(),
            ports_checked_at: 0,
            refusals: Recent::new(DOUBTED_EXITS_MAX, CHECK_TIMEOUT),
            checks: Recent::new(DOUBTED_EXITS_MAX, CHECK_TIMEOUT),
            refuted: Recent::new(DOUBTED_EXITS_MAX, REFUTED_TTL),
        }
    }

    /// Whether lock messages can be sent to the member `id`: it supports locks, and no other process may have
    /// its address.
    pub fn is_addressable(&self, id: MemberId) -> bool {
        self.instances.get(&id).is_some_and(|instance| !instance.is_contested)
    }

    /// Whether another process may now have the address of the member `id`.
    pub fn is_contested(&self, id: MemberId) -> bool {
        self.instances.get(&id).is_some_and(|instance| instance.is_contested)
    }

    /// The address in the last record of this instance.
    pub fn address_of(&self, id: MemberId) -> Option<SocketAddr> {
        self.instances.get(&id).map(|instance| instance.address)
    }

    /// The addresses at which this member has known an instance.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.instances.values().map(|instance| instance.address)
    }

    pub fn deadline(&self, locks: &Locks) -> Time {
        let pings = self.pings.values().map(|ping| ping.due);
        pings.chain(self.expiring.values().copied()).fold(self.port_checks_at(locks), Time::min)
    }

    /// Drops all doubt about whether the process `id` still has its address, and stops pinging that address.
    fn clear_contest(&mut self, id: MemberId) {
        self.pings.remove(&id);
        self.expiring.remove(&id);
        if let Some(instance) = self.instances.get_mut(&id) {
            (instance.is_contested, instance.displaced_at) = (false, None);
        }
    }

    pub fn forget(&mut self, id: MemberId) {
        self.clear_contest(id);
        if let Some(instance) = self.instances.remove(&id) {
            self.by_address.remove(&(instance.address, id));
        }
    }

    fn instances_at(&self, address: SocketAddr) -> impl Iterator<Item = (MemberId, &Instance)> {
        let ids = self.by_address.range((address, MemberId(0))..=(address, MemberId(u64::MAX)));
        ids.inspect(rows_read::count).filter_map(|(_, id)| Some((*id, self.instances.get(id)?)))
    }

    /// Whether a live peer advertises this address.
    pub fn has_live_member_at(&self, address: SocketAddr) -> bool {
        self.instances_at(address).any(|(_, instance)| instance.is_live)
    }

    /// Whether another live member advertises the same address as the member `id`.
    fn has_live_member_at_same_address(&self, id: MemberId) -> bool {
        let Some(address) = self.address_of(id) else { return false };
        self.instances_at(address).any(|(other, instance)| other != id && instance.is_live)
    }

    /// Decides whether the process of the member `id` is running, unreachable or has exited.
    pub fn verdict(&self, id: MemberId, member_table: &MemberTable, witnesses: Witnesses) -> Verdict {
        let (instance, liveness) = (self.instances.get(&id), member_table.liveness(id));
        let displaced_at = instance.and_then(|instance| instance.displaced_at);
        debug_assert!(
            displaced_at.is_some() || !self.expiring.contains_key(&id),
            "leases expire for a process that has kept its address"
        );
        debug_assert!(
            displaced_at.is_none() || !self.is_addressable(id),
            "lock messages go to an address that another process has taken"
        );
        // Normally a second member must confirm an exit. That cannot happen once a newer process has taken
        // the name, because the old process can no longer be suspected.
        let is_one_witness_enough = liveness.is_none() && !witnesses.is_connected;
        let has_one_witness = is_one_witness_enough && instance.is_some_and(|instance| instance.has_witness);
        let facts = InstanceFacts {
            liveness,
            is_witnessed: witnesses.saw_exit || has_one_witness,
            is_forwarded: instance.is_some_and(|instance| instance.is_forwarded),
            displaced_at: displaced_at.filter(|_| !self.expiring.contains_key(&id)),
        };
        facts.verdict()
    }

    /// The name and address of each member that was wrongly considered exited and then answered a ping,
    /// within [`REFUTED_TTL`].
    pub fn refuted(&self, now: Mono) -> Vec<(Arc<str>, SocketAddr)> {
        self.refuted.iter(now).map(|(_, member)| member.clone()).collect()
    }

    /// Handles a new member, or a change of a member's liveness or record.
    pub fn handle_member(&mut self, id: MemberId, member_table: &MemberTable) -> Vec<ExitAction> {
        let profile = member_table.profile(id).filter(|p| p.revision & HAS_LOCKS != 0);
        let Some((profile, (incarnation, liveness))) = profile.zip(member_table.status(id)) else {
            return Vec::new();
        };
        let (address, has_left) = (profile.address, liveness == Liveness::Left);
        let before = self.instances.get(&id);
        let is_new = before.is_none();
        let known = before.and_then(|instance| instance.incarnation);
        let is_forced_leave = has_left && known == Some(incarnation);
        // A new address or a higher incarnation number shows that the process was still running after another
        // one seemed to take its address.
        let has_run_since = before.is_some_and(|instance| {
            let has_refuted = instance.displaced_at.is_some() && known < Some(incarnation);
            instance.address != address || has_refuted
        });
        let is_back = liveness.is_live() && before.is_some_and(|instance| !instance.is_live);
        let instance = Instance {
            name: profile.name.clone(),
            generation: profile.generation,
            address,
            incarnation: (!has_left).then_some(incarnation),
            is_live: liveness.is_live(),
            is_forwarded: profile.is_forwarded(),
            has_witness: known == Some(incarnation) && before.is_some_and(|instance| instance.has_witness),
            has_announced_leave: has_left && !is_forced_leave,
            is_contested: before.is_some_and(|instance| instance.is_contested),
            displaced_at: before.and_then(|instance| instance.displaced_at),
        };
        let old_address = self.instances.insert(id, instance).map(|old| old.address);
        if old_address != Some(address) {
            self.by_address.remove(&(old_address.unwrap_or(address), id));
            self.by_address.insert((address, id));
        }
        if has_run_since {
            self.clear_contest(id);
        }
        let mut actions = vec![ExitAction::Report(id)];
        if is_forced_leave {
            actions.push(ExitAction::GiveUp(id));
        }
        if is_new || has_run_since || is_back {
            actions.push(ExitAction::Contest { address, new_id: is_new.then_some(id) });
        }
        actions
    }

    /// Handles a peer's record of a process that was lost before this member joined (`L30`).
    pub fn handle_reported(&mut self, id: MemberId, record: &ProcessRecord) -> Vec<ExitAction> {
        if self.instances.contains_key(&id) {
            return Vec::new();
        }
        let instance = Instance {
            name: record.name.clone(),
            generation: Generation(0),
            address: record.address,
            incarnation: None,
            is_live: false,
            // The record does not rule out a proxy, so closed ports prove nothing.
            is_forwarded: true,
            has_witness: false,
            has_announced_leave: false,
            is_contested: false,
            displaced_at: None,
        };
        self.instances.insert(id, instance);
        self.by_address.insert((record.address, id));
        vec![ExitAction::Report(id), ExitAction::Contest { address: record.address, new_id: None }]
    }

    /// The name of a process, also after a newer instance has taken that name.
    pub fn name_of(&self, id: MemberId) -> Option<Arc<str>> {
        self.instances.get(&id).map(|instance| instance.name.clone())
    }

    /// Records that a newer instance has taken the name of `old`, which therefore counts as dead.
    pub fn handle_replaced(&mut self, old: MemberId) -> Option<ExitAction> {
        self.instances.get_mut(&old)?.is_live = false;
        Some(ExitAction::Report(old))
    }

    /// Records that this or another member has seen the process `id` exit. `accused` is the incarnation
    /// number in the other member's report, or `None` if this member saw the exit itself.
    pub fn handle_witness(
        &mut self,
        id: MemberId,
        accused: Option<Incarnation>,
        member_table: &MemberTable,
    ) -> Option<ExitAction> {
        let instance = self.instances.get_mut(&id)?;
        instance.has_witness |= accused.is_none() || accused >= instance.incarnation;
        member_table.liveness(id).is_none().then_some(ExitAction::Report(id))
    }

    /// The processes that may have lost this address, because this member or another live member advertises
    /// it too.
    pub fn instances_sharing_address(
        &self,
        address: SocketAddr,
        member_table: &MemberTable,
    ) -> Vec<MemberId> {
        let is_own = address == member_table.me().address();
        let live = self.instances_at(address).filter(|(_, instance)| instance.is_live).count();
        self.instances_at(address)
            .filter(|(_, instance)| is_own || live > usize::from(instance.is_live))
            .map(|(id, _)| id)
            .collect()
    }

    /// If several members advertise this address, pings it to find out which process is there now. The order
    /// in which their records arrived proves nothing. `new_id` is the member whose first record has just
    /// arrived, if any.
    pub fn contest(
        &mut self,
        cx: &mut ExitContext<'_>,
        address: SocketAddr,
        new_id: Option<MemberId>,
    ) -> Vec<ExitAction> {
        let is_own = address == cx.member_table.me().address();
        let mut actions = Vec::new();
        for id in self.instances_sharing_address(address, cx.member_table) {
            if cx.locks.has_exited(id) && cx.member_table.liveness(id).is_none() {
                self.forget(id);
                continue;
            }
            let Some(instance) = self.instances.get_mut(&id) else { continue };
            let counts_as_exited = cx.locks.counts_as_exited(id);
            // Keep sending lock messages to a newly seen process. It has no lock session yet, so another
            // process at its address could not mistake the replies for its own.
            instance.is_contested |= new_id != Some(id) || counts_as_exited;
            if counts_as_exited || instance.displaced_at.is_some() {
                continue;
            }
            if is_own {
                // No ping is needed, because the address is this member's own.
                actions.extend(self.record_takeover(cx.lock_time, id));
            } else {
                let ping = || AddressPing { seq: cx.rng.u32(), tries: 0, due: cx.lock_time };
                self.pings.entry(id).or_insert_with(ping);
            }
        }
        actions.extend(self.ping_addresses(cx));
        actions
    }

    fn ping_addresses(&mut self, cx: &ExitContext<'_>) -> Vec<ExitAction> {
        let mut actions = Vec::new();
        let due = self.pings.iter().filter(|(_, ping)| ping.due <= cx.lock_time);
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            if !self.has_live_member_at_same_address(id) {
                self.clear_contest(id);
            } else if cx.locks.has_exited(id) {
                self.pings.remove(&id);
            } else if let Some(ping) = self.pings.get_mut(&id) {
                ping.due = cx.lock_time + PING_RETRY.delay(ping.tries).as_micros() as Time;
                ping.tries = ping.tries.saturating_add(1);
                actions.push(ExitAction::PingInstance { id, seq: ping.seq });
            }
        }
        actions
    }

    /// Repeats unanswered pings. Also reports the processes that lost their address, once their lock leases
    /// have expired.
    pub fn handle_timeout(&mut self, cx: &ExitContext<'_>) -> Vec<ExitAction> {
        let mut actions = self.ping_addresses(cx);
        self.expiring.retain(|id, until| {
            let has_expired = *until <= cx.lock_time;
            if has_expired {
                actions.push(ExitAction::Report(*id));
            }
            !has_expired
        });
        actions
    }

    /// Handles a datagram from `sender`, which need not be in the member table. If the sender has supposedly
    /// exited or lost its address, it is pinged to check whether it is still running.
    pub fn handle_sender(
        &mut self,
        cx: &mut ExitContext<'_>,
        from: SocketAddr,
        sender: MemberId,
    ) -> Option<ExitAction> {
        let is_doubted = match self.instances.get(&sender) {
            Some(instance) if instance.has_announced_leave => false,
            Some(instance) if instance.displaced_at.is_some() => true,
            Some(instance) if instance.is_live => false,
            _ => cx.locks.counts_as_exited(sender),
        };
        if is_doubted { self.check_running(cx, sender, from) } else { None }
    }

    /// Pings a process that has supposedly exited or lost its address, unless such a ping is pending. Only a
    /// fresh answer proves that the process is running.
    pub fn check_running(
        &mut self,
        cx: &mut ExitContext<'_>,
        id: MemberId,
        address: SocketAddr,
    ) -> Option<ExitAction> {
        if self.checks.contains(cx.now, &id) {
            return None;
        }
        let seq = cx.rng.u32();
        self.checks.insert(cx.now, id, (seq, cx.locks.counts_as_exited(id)));
        Some(ExitAction::Ping { to: address, seq })
    }

    /// Handles an ACK that was not relayed, which may answer one of the exit detector's pings.
    pub fn handle_ack(
        &mut self,
        cx: &ExitContext<'_>,
        from: SocketAddr,
        sender: MemberId,
        seq: u32,
    ) -> Vec<ExitAction> {
        let check = self.checks.iter(cx.now).find(|(id, (sent, _))| **id == sender && *sent == seq);
        if let Some(counted_as_exited) = check.map(|(_, (_, counted_as_exited))| *counted_as_exited) {
            self.checks.remove(&sender);
            return self.handle_running(cx, from, sender, counted_as_exited);
        }
        match self.pings.iter().find(|(_, ping)| ping.seq == seq).map(|(id, _)| *id) {
            Some(id) if id == sender => {
                self.clear_contest(id);
                Vec::new()
            }
            Some(id) => self.record_takeover(cx.lock_time, id).into_iter().collect(),
            None => self.confirm_refusal(cx, seq),
        }
    }

    /// Records that another process has answered at the address of `id`. The process `id` may still be
    /// running without a network and holding locks, so its leases must expire first.
    fn record_address_lost(&mut self, at: Time, id: MemberId) -> Option<ExitAction> {
        self.pings.remove(&id);
        let instance = self.instances.get_mut(&id)?;
        (instance.is_contested, instance.displaced_at) = (true, Some(at));
        self.expiring.insert(id, at + self.lease_max);
        Some(ExitAction::Displaced(id))
    }

    /// Drops all evidence that the process `id` has exited, because it has answered a ping.
    /// `counted_as_exited` is true if the locks considered it exited.
    fn handle_running(
        &mut self,
        cx: &ExitContext<'_>,
        from: SocketAddr,
        id: MemberId,
        counted_as_exited: bool,
    ) -> Vec<ExitAction> {
        match self.instances.get_mut(&id) {
            Some(instance) if instance.has_announced_leave => return Vec::new(),
            Some(instance) => instance.has_witness = false,
            None => {}
        }
        self.clear_contest(id);
        if counted_as_exited
            && let Some(member) = cx.member_table.get(id).or_else(|| cx.member_table.successor(id))
        {
            self.refuted.insert(cx.now, id, (member.name().clone(), from));
        }
        let mut actions = vec![ExitAction::Refuted(id)];
        if cx.member_table.is_live(id) {
            actions.push(ExitAction::Report(id));
        }
        // The instance may have answered from a different address than the one in its record.
        actions.extend(self.address_of(id).map(|address| ExitAction::Contest { address, new_id: None }));
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::member::{Generation, IS_FORWARDED, Tags};

    #[test]
    fn verdict_is_exited_only_after_a_leave_or_a_witnessed_exit_without_a_proxy() {
        use Liveness::*;
        let verdict = |liveness, is_witnessed, is_forwarded, displaced_at| {
            InstanceFacts { liveness, is_witnessed, is_forwarded, displaced_at }.verdict()
        };
        assert_eq!(verdict(Some(Left), false, true, None), Verdict::Exited);
        assert_eq!(verdict(Some(Dead), true, false, Some(7)), Verdict::Exited);
        assert_eq!(verdict(Some(Dead), true, true, None), Verdict::Silent, "a proxy may have exited");
        assert_eq!(verdict(Some(Dead), false, false, None), Verdict::Silent);
        assert_eq!(verdict(None, false, false, None), Verdict::Silent, "it has only lost its name");
        assert_eq!(verdict(None, true, false, None), Verdict::Exited);
        for liveness in [Some(Suspect), Some(Dead), None] {
            assert_eq!(verdict(liveness, false, false, Some(7)), Verdict::Displaced(7));
        }
        assert_eq!(verdict(Some(Alive), false, false, Some(7)), Verdict::Running);
    }

    #[test]
    fn port_refusals_count_only_on_the_local_machine() {
        let counts = |seed: &str, revision, is_interface| {
            let (address, generation) = ("10.0.0.1:7946".parse().unwrap(), Generation(1));
            let me = Profile {
                name: "a".into(),
                generation,
                id: MemberId(1),
                revision,
                address,
                tags: Tags::new(),
            };
            is_port_refusal_trusted(seed.parse().unwrap(), &me, is_interface)
        };
        assert!(counts("127.0.0.1:7947", 0, false) && counts("[::1]:7947", 0, false));
        assert!(counts("10.0.0.1:7947", 0, false) && counts("192.168.0.1:7947", 0, true));
        assert!(!counts("10.0.0.2:7946", 0, false));
        assert!(!counts("10.0.0.1:7947", IS_FORWARDED, false), "that is the address of a gateway");
    }
}
