//! Decides what is evidence that a process instance has exited (`L14`). `docs/protocol/exit-evidence.md` has the assumption behind each rule.
//!
//! Evidence frees the locks of an instance before its lease expires, so it must be about that very instance. Records, names and addresses are
//! never evidence: they may be outdated, and they pass from one process to another. Two more kinds of evidence need no fact from the gossip,
//! so the locks apply them: a storage directory that was taken over (`L22`), and `locks.presumeDeadAfterMs`.

mod engine;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::Time;

use crate::member::{Incarnation, Liveness, MemberId, Profile};
use crate::tables::Recent;

/// Most entries of `checks` and of `refuted`. When full, the oldest makes room.
const RECENT_MAX: usize = 64;
/// Time in which a member that counts as exited must answer. Its next message after that starts another check.
const CHECK_FOR: Duration = Duration::from_secs(1);
/// Time for which health reports name a member that counted as exited while it ran.
const REFUTED_FOR: Duration = Duration::from_secs(600);

/// What this member knows about another instance.
#[derive(Clone, Copy, Debug)]
struct Facts {
    /// `None` if a newer instance has taken its name.
    liveness: Option<Liveness>,
    /// Its liveness connection closed and its ports then refused, as seen here or relayed (`D16`).
    is_witnessed: bool,
    /// A proxy or gateway is in front of it, so witnesses may have seen that exit instead.
    is_forwarded: bool,
    /// When another instance answered a ping to its address, if all leases from that time have expired.
    displaced_at: Option<Time>,
}

/// What the locks may conclude about an instance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Running,
    /// It may still run. That can start an election, but its leases run out first.
    Silent,
    /// It has lost its address at this time. That counts for revival (`L15`), and shortens no lease.
    Displaced(Time),
    /// Its leases are over.
    Exited,
}

impl Facts {
    fn verdict(self) -> Verdict {
        match (self.liveness, self.displaced_at) {
            // The instance said so after it had released its locks (`L16`), or an operator called `forceLeave`.
            (Some(Liveness::Left), _) => Verdict::Exited,
            (Some(Liveness::Dead) | None, _) if self.is_witnessed && !self.is_forwarded => Verdict::Exited,
            // Other members reach it, whatever answers here.
            (Some(Liveness::Alive), _) | (Some(Liveness::Suspect), None) => Verdict::Running,
            (_, Some(at)) => Verdict::Displaced(at),
            (Some(Liveness::Dead) | None, None) => Verdict::Silent,
        }
    }
}

/// Whether refused ports show that no process runs at a seed (`L17`). A firewall that rejects gives the same answers, so they count only on
/// this member's own machine. `is_interface`: a network interface of this machine has the seed's IP address.
pub(crate) fn refusal_counts(seed: SocketAddr, me: &Profile, is_interface: bool) -> bool {
    is_interface || seed.ip().is_loopback() || seed.ip() == me.address.ip() && !me.is_forwarded()
}

/// Another process instance that has locks.
struct Instance {
    /// The address in its latest record.
    address: SocketAddr,
    /// Its newest incarnation; `None` once it has left. A member that leaves raises it, and `forceLeave` does not.
    incarnation: Option<Incarnation>,
    is_living: bool,
    is_forwarded: bool,
    /// Whether a witness has accused this incarnation. The failure detector forgets that when a restarted process takes the name.
    has_witness: bool,
    /// Whether it has left by its own statement. It then still sends messages for a moment, which refute nothing.
    said_goodbye: bool,
    /// Whether another instance may have its address. Lock messages do not name their receiver, so none is sent there.
    is_contested: bool,
    /// When another instance answered a ping to its address.
    displaced_at: Option<Time>,
}

/// A ping that finds out which instance is at the address of a member. It is repeated until one answers.
struct AddressPing {
    seq: u32,
    tries: u32,
    due: Time,
}

/// The instances that this member knows, and its open questions about them.
pub(crate) struct Evidence {
    instances: BTreeMap<MemberId, Instance>,
    pings: BTreeMap<MemberId, AddressPing>,
    /// Displaced instances whose leases may still run, with the time at which all have expired.
    expiring: BTreeMap<MemberId, Time>,
    /// Pings to instances that were heard from although they count as exited or displaced. A message may be old, but the answer is fresh.
    /// Each has its sequence number, and whether the instance counted as exited.
    checks: Recent<MemberId, (u32, bool)>,
    /// Instances that counted as exited and then answered, with name and address.
    refuted: Recent<MemberId, (Arc<str>, SocketAddr)>,
}

impl Default for Evidence {
    fn default() -> Evidence {
        Evidence {
            instances: BTreeMap::new(),
            pings: BTreeMap::new(),
            expiring: BTreeMap::new(),
            checks: Recent::new(RECENT_MAX, CHECK_FOR),
            refuted: Recent::new(RECENT_MAX, REFUTED_FOR),
        }
    }
}

impl Evidence {
    /// Whether this member has locks, and lock messages to its address would reach no other instance.
    pub(super) fn is_addressable(&self, id: MemberId) -> bool {
        self.instances.get(&id).is_some_and(|instance| !instance.is_contested)
    }

    /// Whether another instance may have the address of this one.
    pub(super) fn is_contested(&self, id: MemberId) -> bool {
        self.instances.get(&id).is_some_and(|instance| instance.is_contested)
    }

    /// The address in the last record of this instance.
    pub(super) fn address_of(&self, id: MemberId) -> Option<SocketAddr> {
        self.instances.get(&id).map(|instance| instance.address)
    }

    /// The addresses at which this member has known an instance.
    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.instances.values().map(|instance| instance.address)
    }

    pub(super) fn deadline(&self) -> Time {
        let pings = self.pings.values().map(|ping| ping.due);
        pings.chain(self.expiring.values().copied()).min().unwrap_or(Time::MAX)
    }

    /// Drops every doubt about the address of this instance.
    fn settle(&mut self, id: MemberId) {
        self.pings.remove(&id);
        self.expiring.remove(&id);
        if let Some(instance) = self.instances.get_mut(&id) {
            (instance.is_contested, instance.displaced_at) = (false, None);
        }
    }

    pub(super) fn forget(&mut self, id: MemberId) {
        self.settle(id);
        self.instances.remove(&id);
    }

    /// Whether the record of another living instance has the address of this one.
    fn has_rival(&self, id: MemberId) -> bool {
        let Some(address) = self.address_of(id) else { return false };
        self.instances.iter().any(|(other, i)| *other != id && i.is_living && i.address == address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{Generation, IS_FORWARDED, Tags};

    #[test]
    fn only_a_leave_and_witnesses_of_the_instance_itself_are_evidence() {
        use Liveness::*;
        let verdict = |liveness, is_witnessed, is_forwarded, displaced_at| {
            Facts { liveness, is_witnessed, is_forwarded, displaced_at }.verdict()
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
    fn refusals_count_only_on_the_own_machine() {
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
            refusal_counts(seed.parse().unwrap(), &me, is_interface)
        };
        assert!(counts("127.0.0.1:7947", 0, false) && counts("[::1]:7947", 0, false));
        assert!(counts("10.0.0.1:7947", 0, false) && counts("192.168.0.1:7947", 0, true));
        assert!(!counts("10.0.0.2:7946", 0, false));
        assert!(!counts("10.0.0.1:7947", IS_FORWARDED, false), "that is the address of a gateway");
    }
}
