//! The baseline for comparison: SWIM with the Lifeguard extensions, as memberlist runs it on a LAN, in the
//! same simulated network.
//!
//! Rules and defaults are memberlist's (`state.go`, `suspicion.go`, `awareness.go`, `DefaultLANConfig`).
//! Messages are not encoded: only the sizes of memberlist's messages are counted. At the start all members
//! know each other. The state exchange over a stream takes no time and never fails, which favours the
//! baseline. The ping over TCP, which runs beside the relayed pings, loses segments as often as datagrams.
//! Without it (`tcp` false) the rate of false suspicions has a closed form.

mod measure;
mod member;

use std::time::Duration;

use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

pub use measure::{crash, split};
pub use member::{Liveness, Member};

use crate::network::Network;
use crate::queue::Queue;
use member::Timer;

/// Sizes of encoded messages, measured on memberlist 0.7. A ping and its ack, 88 B together, are sent each
/// second.
mod bytes {
    pub const PING: usize = 58;
    pub const ACK: usize = 30;
    pub const NACK: usize = 12;
    pub const INDIRECT_PING: usize = 76;
    /// One suspect, alive or dead message with its length in a compound packet.
    pub const RUMOR: usize = 60;
    /// Header of a compound packet.
    pub const COMPOUND: usize = 2;
    /// One member in a state exchange.
    pub const STATE: usize = 60;
    /// Largest packet.
    pub const PACKET_MAX: usize = 1_400;
}

/// Settings as in memberlist's `DefaultLANConfig`.
mod settings {
    use std::time::Duration;

    /// Time between two probes.
    pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
    /// Time without an ack until relays are asked.
    pub const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
    /// Relays that are asked to ping a silent member.
    pub const INDIRECT_CHECKS: usize = 3;
    /// A suspicion lasts at least this x max(1, log10 n) probe intervals.
    pub const SUSPICION_MULT: u32 = 4;
    /// The longest suspicion is this many times the shortest.
    pub const SUSPICION_MAX_MULT: u32 = 6;
    /// The member's own health score (Lifeguard) stays below this.
    pub const AWARENESS_MAX: u32 = 8;
    /// Time between two rounds of gossip.
    pub const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);
    /// Members that get gossip in each round.
    pub const GOSSIP_NODES: usize = 3;
    /// The dead still get gossip for this long, then they are forgotten.
    pub const GOSSIP_TO_THE_DEAD: Duration = Duration::from_secs(30);
    /// Each broadcast is sent this x ceil(log10(n + 1)) times.
    pub const RETRANSMIT_MULT: u32 = 4;
    /// Time between two state exchanges of a member, in clusters of up to 32.
    pub const PUSH_PULL_INTERVAL: Duration = Duration::from_secs(30);
}

/// What one member says about the liveness of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rumor {
    subject: u32,
    liveness: Liveness,
    incarnation: u32,
    from: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Ping,
    Ack,
    Nack,
    IndirectPing { target: u32 },
    Gossip,
}

#[derive(Clone, Debug)]
struct Packet {
    from: u32,
    to: u32,
    kind: Kind,
    seq: u32,
    rumors: Vec<Rumor>,
}

impl Packet {
    fn bytes(&self) -> usize {
        let own = match self.kind {
            Kind::Ping => bytes::PING,
            Kind::Ack => bytes::ACK,
            Kind::Nack => bytes::NACK,
            Kind::IndirectPing { .. } => bytes::INDIRECT_PING,
            Kind::Gossip => 0,
        };
        own + if self.rumors.is_empty() { 0 } else { bytes::COMPOUND + self.rumors.len() * bytes::RUMOR }
    }
}

/// What a member needs to handle an input.
struct Context<'a> {
    /// Whether a silent member is also pinged over TCP.
    tcp: bool,
    now: Mono,
    rng: &'a mut Rng,
    out: Outputs,
}

/// What one member wants done after an input.
#[derive(Default)]
struct Outputs {
    packets: Vec<Packet>,
    timers: Vec<(Mono, Timer)>,
    tcp_ping: Option<(u32, u32, Mono)>,
    exchange_with: Option<u32>,
    view_changes: Vec<(u32, Liveness)>,
}

/// An event of the simulation.
enum SimEvent {
    Packet(Packet),
    Timer { member: u32, timer: Timer },
    TcpAnswered { member: u32, seq: u32 },
}

/// A member changed its view of another one (`subject`).
#[derive(Clone, Copy, Debug)]
pub struct ViewChange {
    pub at: Mono,
    pub member: u32,
    pub subject: u32,
    pub liveness: Liveness,
}

/// A cluster of the baseline in virtual time.
pub struct Cluster {
    /// Virtual time.
    pub now: Mono,
    /// The network and its faults.
    pub network: Network,
    /// The changes of all views, oldest first.
    pub view_changes: Vec<ViewChange>,
    /// Bytes of datagrams without IP and UDP headers.
    pub payload_bytes: u64,
    pub datagrams: u64,
    /// Bytes of state exchanges.
    pub exchange_bytes: u64,
    tcp: bool,
    members: Vec<Member>,
    up: Vec<bool>,
    queue: Queue<SimEvent>,
    rng: Rng,
    net_rng: Rng,
}

impl Cluster {
    /// A cluster in which all members know each other. Their timers start at random times.
    pub fn new(seed: u64, members: usize, tcp: bool) -> Cluster {
        let mut cluster = Cluster {
            now: Mono(0),
            network: Network::lan(members),
            view_changes: Vec::new(),
            payload_bytes: 0,
            datagrams: 0,
            exchange_bytes: 0,
            members: (0..members).map(|id| Member::new(id as u32, members)).collect(),
            up: vec![true; members],
            queue: Queue::new(None),
            rng: Rng::from_number(seed ^ 0x6261_7365),
            net_rng: Rng::from_number(seed ^ 0x6261_6e65),
            tcp,
        };
        for member in 0..members as u32 {
            for (timer, period) in [
                (Timer::Probe, settings::PROBE_INTERVAL),
                (Timer::Gossip, settings::GOSSIP_INTERVAL),
                (Timer::PushPull, member::push_pull_period(members)),
            ] {
                let at = cluster.now + cluster.rng.up_to(period);
                cluster.queue.push(at, SimEvent::Timer { member, timer });
            }
        }
        cluster
    }

    /// Ends a member's process.
    pub fn crash(&mut self, member: usize) {
        self.up[member] = false;
    }

    /// Members that are up.
    pub fn up(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.up.len()).filter(|&m| self.up[m])
    }

    /// Whether all members that run know exactly the running members as living.
    pub fn views_full(&self) -> bool {
        let up = self.up().count();
        self.up().all(|m| self.members[m].living == up)
    }

    /// Runs for this long.
    pub fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some((at, what)) = self.queue.pop(until) {
            self.now = self.now.max(at);
            self.handle(what);
        }
        self.now = until;
    }

    /// Runs until `done` is true, which is checked each 100 ms. Returns the time that took, or none after
    /// `at_most`.
    pub fn run_until(&mut self, at_most: Duration, done: impl Fn(&Cluster) -> bool) -> Option<Duration> {
        let start = self.now;
        while !done(self) {
            if self.now.since(start) >= at_most {
                return None;
            }
            self.run(Duration::from_millis(100));
        }
        Some(self.now.since(start))
    }

    fn handle(&mut self, what: SimEvent) {
        match what {
            SimEvent::Packet(packet) => self.with(packet.to, |member, cx| member.handle_packet(cx, packet)),
            SimEvent::Timer { member, timer } => {
                self.with(member, |member, cx| member.handle_timer(cx, timer))
            }
            SimEvent::TcpAnswered { member, seq } => {
                self.with(member, |member, _| member.handle_tcp_answer(seq))
            }
        }
    }

    /// Gives an input to a member that is up, and carries out what follows.
    fn with(&mut self, member: u32, act: impl FnOnce(&mut Member, &mut Context<'_>)) {
        if self.up[member as usize] {
            let out = Outputs::default();
            let mut cx = Context { tcp: self.tcp, now: self.now, rng: &mut self.rng, out };
            act(&mut self.members[member as usize], &mut cx);
            let out = cx.out;
            self.carry_out(member, out);
        }
    }

    fn carry_out(&mut self, member: u32, out: Outputs) {
        for (subject, liveness) in out.view_changes {
            self.view_changes.push(ViewChange { at: self.now, member, subject, liveness });
        }
        for (at, timer) in out.timers {
            self.queue.push(at, SimEvent::Timer { member, timer });
        }
        for packet in out.packets {
            self.payload_bytes += packet.bytes() as u64;
            self.datagrams += 1;
            let (from, to) = (packet.from as usize, packet.to as usize);
            if !self.network.connected(from, to) || self.network.draw_lost(&mut self.net_rng, from, to) {
                continue;
            }
            let at = self.now + self.network.draw_delay(&mut self.net_rng);
            self.queue.push(at, SimEvent::Packet(packet));
        }
        if let Some((target, seq, deadline)) = out.tcp_ping {
            self.tcp_ping(member, target, seq, deadline);
        }
        if let Some(peer) = out.exchange_with {
            self.exchange(member, peer);
        }
    }

    /// Simulates the four segments of a ping over TCP: SYN, SYN-ACK, ping, ack. A lost SYN is repeated after
    /// 1 s, a lost later segment after 200 ms.
    fn tcp_ping(&mut self, member: u32, target: u32, seq: u32, deadline: Mono) {
        let (from, to) = (member as usize, target as usize);
        if !self.up[to] || !self.network.connected(from, to) || !self.network.connected(to, from) {
            return;
        }
        let mut at = self.now;
        for (a, b, again_ms) in [(from, to, 1_000), (to, from, 1_000), (from, to, 200), (to, from, 200)] {
            let mut wait = Duration::from_millis(again_ms);
            while self.network.draw_lost(&mut self.net_rng, a, b) {
                at = at + wait;
                wait *= 2;
                if at > deadline {
                    return;
                }
            }
            at = at + self.network.draw_delay(&mut self.net_rng);
        }
        if at < deadline {
            self.queue.push(at, SimEvent::TcpAnswered { member, seq });
        }
    }

    fn exchange(&mut self, member: u32, peer: u32) {
        let (a, b) = (member as usize, peer as usize);
        if !self.up[b] || !self.network.connected(a, b) || !self.network.connected(b, a) {
            return;
        }
        let (of_a, of_b) = (self.members[a].states(), self.members[b].states());
        self.exchange_bytes += ((of_a.len() + of_b.len()) * bytes::STATE) as u64;
        self.with(member, |member, cx| member.merge(cx, &of_b));
        self.with(peer, |member, cx| member.merge(cx, &of_a));
    }
}
