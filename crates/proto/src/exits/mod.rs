//! Decides what is evidence that a process instance has exited (`L14`). `docs/protocol/exit-evidence.md` has the assumption behind each rule.
//!
//! Evidence frees the locks of an instance before its lease expires, so it must be about that very instance. Records, names and addresses are
//! never evidence: they may be outdated, and they pass from one process to another. Two more kinds of evidence need no fact from the gossip,
//! so the locks apply them: a storage directory that was taken over (`L22`), and `locks.presumeDeadAfterMs`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::{LockRule, MS, Presence, Time, stretch};

use crate::budget::Class;
use crate::gossip::Gossip;
use crate::member::{HAS_LOCKS, Incarnation, Liveness, MemberId, Profile};
use crate::tables::Recent;
use crate::time::Now;
use crate::wire::Message;

/// Most entries of `checks` and of `refuted`. When full, the oldest makes room.
const RECENT_MAX: usize = 64;
/// Time in which a member that counts as exited must answer. Its next message after that starts another check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which health reports name a member that counted as exited while it ran.
const REFUTED_TTL: Duration = Duration::from_secs(600);

/// Time until an unanswered ping to an address is repeated. It doubles up to [`DOUBLINGS_MAX`] times.
const PING_RETRY_DELAY: Time = 100 * MS;
const DOUBLINGS_MAX: u32 = 3;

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
    has_announced_leave: bool,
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
            checks: Recent::new(RECENT_MAX, CHECK_TIMEOUT),
            refuted: Recent::new(RECENT_MAX, REFUTED_TTL),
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

impl Gossip {
    fn verdict(&self, id: MemberId) -> Verdict {
        let evidence = &self.locking.evidence;
        let (instance, liveness) = (evidence.instances.get(&id), self.roster.liveness(id));
        let displaced_at = instance.and_then(|instance| instance.displaced_at);
        // An instance that has lost its name cannot be suspected any more, so no second witness can come.
        let is_last_word = || liveness.is_none() && !self.detector.has_line(id);
        let facts = Facts {
            liveness,
            is_witnessed: self.detector.was_gone(id)
                || instance.is_some_and(|i| i.has_witness) && is_last_word(),
            is_forwarded: instance.is_some_and(|instance| instance.is_forwarded),
            displaced_at: displaced_at.filter(|_| !evidence.expiring.contains_key(&id)),
        };
        facts.verdict()
    }

    fn report_verdict(&mut self, now: Now, id: MemberId) {
        let (at, verdict) = (self.locking.time(now), self.verdict(id));
        if verdict != Verdict::Running {
            self.resume_calls(now);
        }
        if verdict == Verdict::Running && self.locking.locks.has_ended(id) {
            // The news that it runs may be older than its exit, so only its answer is reported.
            if let Some(address) = self.address_of(id) {
                self.check_runs(now, id, address);
            }
        }
        let locks = &mut self.locking.locks;
        match verdict {
            Verdict::Running => locks.handle_peer(at, id, Presence::Alive),
            Verdict::Silent => locks.handle_peer(at, id, Presence::Dead),
            Verdict::Displaced(since) => locks.presume_exit(at, id, since),
            Verdict::Exited => locks.handle_peer(at, id, Presence::Ended),
        }
    }

    /// Whether this member has evidence that another one has exited.
    pub fn has_exit_evidence(&self, id: MemberId) -> bool {
        self.verdict(id) == Verdict::Exited || self.locking.locks.has_exited(id)
    }

    /// The members that count as exited for the locks: by evidence, or only for revival (`L15`).
    pub fn locks_exited(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.locking.locks.exited()
    }

    /// Name and address of each member that counted as exited and then answered, within the last ten minutes.
    pub fn refuted_exits(&self, now: Now) -> Vec<(Arc<str>, SocketAddr)> {
        self.locking.evidence.refuted.iter(now.mono).map(|(_, member)| member.clone()).collect()
    }

    /// Tells the locks that a member is new, or that its liveness or its record has changed.
    pub(crate) fn locks_member(&mut self, now: Now, id: MemberId) {
        self.update_locks_line(id);
        self.update_placement(id);
        let Some(profile) = self.roster.profile(id).filter(|p| p.revision & HAS_LOCKS != 0) else { return };
        let Some((incarnation, liveness)) = self.roster.live(id) else { return };
        let (address, has_left) = (profile.address, liveness == Liveness::Left);
        let evidence = &mut self.locking.evidence;
        let before = evidence.instances.get(&id);
        let is_new = before.is_none();
        let known = before.and_then(|instance| instance.incarnation);
        let given_up = has_left && known == Some(incarnation);
        // An instance that has moved, or has refuted a suspicion, ran later than what is known of its address.
        let has_run = before.is_some_and(|instance| {
            instance.address != address || instance.displaced_at.is_some() && known < Some(incarnation)
        });
        let is_back = liveness.is_living() && before.is_some_and(|instance| !instance.is_living);
        let instance = Instance {
            address,
            incarnation: Some(incarnation).filter(|_| !has_left),
            is_living: liveness.is_living(),
            is_forwarded: profile.is_forwarded(),
            has_witness: known == Some(incarnation) && before.is_some_and(|instance| instance.has_witness),
            has_announced_leave: has_left && !given_up,
            is_contested: before.is_some_and(|instance| instance.is_contested),
            displaced_at: before.and_then(|instance| instance.displaced_at),
        };
        evidence.instances.insert(id, instance);
        if has_run {
            evidence.settle(id);
        }
        self.report_verdict(now, id);
        if given_up {
            let at = self.locking.time(now);
            self.locking.locks.give_up(at, id);
        }
        if is_new || has_run || is_back {
            self.contest(now, address, is_new.then_some(id));
        }
    }

    /// A newer instance has taken the name of `old`, which therefore counts as dead.
    pub(crate) fn locks_replaced(&mut self, now: Now, old: MemberId) {
        if let Some(instance) = self.locking.evidence.instances.get_mut(&old) {
            instance.is_living = false;
            self.report_verdict(now, old);
        }
    }

    /// A witness has seen this instance exit: this member just now (`None`), or another one that accuses this incarnation.
    pub(crate) fn locks_witnessed(&mut self, now: Now, id: MemberId, accused: Option<Incarnation>) {
        let Some(instance) = self.locking.evidence.instances.get_mut(&id) else { return };
        instance.has_witness |= accused.is_none() || accused >= instance.incarnation;
        if self.roster.liveness(id).is_none() {
            self.report_verdict(now, id);
        }
    }

    /// The address of an instance that has lost its name, at which this member can still witness its exit.
    pub(crate) fn replaced_address(&self, id: MemberId) -> Option<SocketAddr> {
        self.locking.evidence.address_of(id)
    }

    /// Finds out which instance is at this address, if several records name it. The order in which they arrived does not show that.
    fn contest(&mut self, now: Now, address: SocketAddr, newcomer: Option<MemberId>) {
        let at = self.locking.time(now);
        let is_mine = address == self.roster.me().address();
        let there = self.locking.evidence.instances.iter().filter(|(_, i)| i.address == address);
        let there: Vec<(MemberId, bool)> = there.map(|(id, instance)| (*id, instance.is_living)).collect();
        let living = there.iter().filter(|(_, is_living)| *is_living).count();
        for (id, _) in there.into_iter().filter(|(_, is_living)| is_mine || living > usize::from(*is_living))
        {
            let is_newcomer = newcomer == Some(id);
            if self.config.locks.lacks(LockRule::FirstHand) && newcomer.is_some() && !is_newcomer {
                self.locking.locks.handle_peer(at, id, Presence::Ended);
            }
            let evidence = &mut self.locking.evidence;
            let has_ended = self.locking.locks.has_ended(id);
            if self.locking.locks.has_exited(id) && self.roster.liveness(id).is_none() {
                evidence.forget(id);
                continue;
            }
            let Some(instance) = evidence.instances.get_mut(&id) else { continue };
            // A newcomer has no session yet whose answers another instance could take for its own.
            instance.is_contested |= !is_newcomer || has_ended;
            if has_ended || instance.displaced_at.is_some() {
                continue;
            }
            if is_mine {
                // This member would answer the ping itself.
                self.handle_displaced(now, id);
            } else {
                let ping = || AddressPing { seq: self.rng.u32(), tries: 0, due: at };
                evidence.pings.entry(id).or_insert_with(ping);
            }
        }
        self.ping_addresses(at);
    }

    fn ping_addresses(&mut self, at: Time) {
        let due = self.locking.evidence.pings.iter().filter(|(_, ping)| ping.due <= at);
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            let to = self.address_of(id).or(self.replaced_address(id));
            let evidence = &mut self.locking.evidence;
            if !evidence.has_rival(id) {
                evidence.settle(id);
            } else if self.locking.locks.has_exited(id) {
                evidence.pings.remove(&id);
            } else if let (Some(to), Some(ping)) = (to, evidence.pings.get_mut(&id)) {
                ping.due = at + (PING_RETRY_DELAY << ping.tries.min(DOUBLINGS_MAX));
                ping.tries = ping.tries.saturating_add(1);
                let message = Message::Ping { seq: ping.seq, origin: None };
                self.post_to(to, message, Class::Detector);
            }
        }
    }

    /// Repeats pings, and reports the displaced instances whose leases have expired.
    pub(in crate::gossip) fn evidence_timeout(&mut self, now: Now) {
        let at = self.locking.time(now);
        self.ping_addresses(at);
        let expired = self.locking.evidence.expiring.iter().filter(|(_, until)| **until <= at);
        for id in expired.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.locking.evidence.expiring.remove(&id);
            self.report_verdict(now, id);
        }
    }

    /// A datagram has come from `sender`, which need not be in the member table any more.
    pub(crate) fn locks_handle_sender(
        &mut self,
        now: Now,
        from: SocketAddr,
        sender: MemberId,
        messages: &[Message],
    ) {
        for message in messages {
            if let Message::Ack { seq, origin: None, .. } = message {
                self.handle_answer(now, from, sender, *seq);
            }
        }
        let instance = self.locking.evidence.instances.get(&sender);
        let is_doubted = match instance {
            Some(instance) if instance.has_announced_leave => false,
            Some(instance) if instance.is_living && instance.displaced_at.is_none() => false,
            Some(instance) if instance.displaced_at.is_some() => true,
            _ => self.locking.locks.has_ended(sender),
        };
        if is_doubted {
            self.check_runs(now, sender, from);
        }
    }

    /// Asks an instance that counts as exited or displaced for a fresh sign of life.
    fn check_runs(&mut self, now: Now, id: MemberId, address: SocketAddr) {
        let (checks, is_marked) = (&mut self.locking.evidence.checks, self.locking.locks.has_ended(id));
        if !checks.contains(now.mono, &id) {
            let seq = self.rng.u32();
            checks.insert(now.mono, id, (seq, is_marked));
            self.post_to(address, Message::Ping { seq, origin: None }, Class::Detector);
        }
    }

    fn handle_answer(&mut self, now: Now, from: SocketAddr, sender: MemberId, seq: u32) {
        let evidence = &mut self.locking.evidence;
        let check = evidence.checks.iter(now.mono).find(|(id, (asked, _))| **id == sender && *asked == seq);
        if let Some(was_marked) = check.map(|(_, (_, was_marked))| *was_marked) {
            evidence.checks.remove(&sender);
            return self.handle_running(now, from, sender, was_marked);
        }
        match evidence.pings.iter().find(|(_, ping)| ping.seq == seq).map(|(id, _)| *id) {
            Some(id) if id == sender => evidence.settle(id),
            Some(id) => self.handle_displaced(now, id),
            None => {}
        }
    }

    /// Another instance has answered at the address of this one, which may still run without a network and hold leases.
    fn handle_displaced(&mut self, now: Now, id: MemberId) {
        let at = self.locking.time(now);
        let evidence = &mut self.locking.evidence;
        evidence.pings.remove(&id);
        let Some(instance) = evidence.instances.get_mut(&id) else { return };
        (instance.is_contested, instance.displaced_at) = (true, Some(at));
        evidence.expiring.insert(id, at + stretch(self.config.locks.session));
        if self.config.locks.lacks(LockRule::AddressWait) {
            self.locking.locks.handle_peer(at, id, Presence::Ended);
        }
    }

    /// An instance has proved that it runs, so whatever said otherwise was wrong.
    fn handle_running(&mut self, now: Now, from: SocketAddr, id: MemberId, was_marked: bool) {
        let evidence = &mut self.locking.evidence;
        match evidence.instances.get_mut(&id) {
            Some(instance) if instance.has_announced_leave => return,
            Some(instance) => instance.has_witness = false,
            None => {}
        }
        evidence.settle(id);
        let address = evidence.address_of(id);
        let name = self.name_of(id).or_else(|| Some(self.roster.successor(id)?.name().clone()));
        if let Some(name) = name.filter(|_| was_marked) {
            self.locking.evidence.refuted.insert(now.mono, id, (name, from));
        }
        self.detector.doubt_end(id);
        let at = self.locking.time(now);
        self.locking.locks.clear_exit(at, id);
        if self.roster.is_living(id) {
            self.report_verdict(now, id);
        }
        // It may run at another address than that of its record.
        if let Some(address) = address {
            self.contest(now, address, None);
        }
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
