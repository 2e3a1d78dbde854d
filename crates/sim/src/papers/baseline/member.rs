//! One member of the baseline: memberlist's rules for probes, suspicions, refutations and broadcasts.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use super::{Context, Kind, Packet, Rumor, bytes, settings};

/// What one member believes about another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// The member answers.
    Alive,
    /// The member has not answered a probe.
    Suspect,
    /// The suspicion was not refuted in time.
    Dead,
    /// The member was dead for longer than `gossip_to_the_dead`, and is not in the list any more.
    Forgotten,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    Probe,
    ProbeTimeout { seq: u32 },
    ProbeEnd { seq: u32 },
    RelayTimeout { seq: u32 },
    Gossip,
    PushPull,
    Suspicion { subject: u32, since: Mono },
}

#[derive(Clone, Copy, Debug)]
struct View {
    liveness: Liveness,
    incarnation: u32,
    changed_at: Mono,
}

#[derive(Clone, Debug)]
struct Suspicion {
    since: Mono,
    ends: Mono,
    /// Number of further accusers with which the suspicion is shortest.
    accusers_needed: u32,
    shortest: Duration,
    accusers: Vec<u32>,
}

impl Suspicion {
    /// How long the suspicion lasts: max - (max - min) log(c + 1) / log(k + 1), where c is the number of
    /// further accusers and k the number at which it is shortest (Lifeguard, LHA-Suspicion).
    fn lasts(&self) -> Duration {
        if self.accusers_needed == 0 {
            return self.shortest;
        }
        let confirmed = (self.accusers.len() as u32 - 1).min(self.accusers_needed);
        let share = f64::from(confirmed + 1).ln() / f64::from(self.accusers_needed + 1).ln();
        let longest = self.shortest * settings::SUSPICION_MAX_MULT;
        longest - (longest - self.shortest).mul_f64(share.min(1.0))
    }
}

#[derive(Clone, Debug)]
struct Probe {
    seq: u32,
    target: u32,
    ends: Mono,
    nacks_expected: u32,
    nacks: u32,
    tcp_answered: bool,
}

/// A broadcast that waits for packets with room.
#[derive(Clone, Copy, Debug)]
struct Queued {
    rumor: Rumor,
    /// How often the broadcast was sent so far.
    sent: u32,
    /// Grows with each broadcast, so that the newest can be sent first.
    number: u64,
}

/// A member with its view of all others.
#[derive(Default)]
pub struct Member {
    id: u32,
    /// Grows when probes fail, because then the member itself may be at fault (Lifeguard).
    health_score: u32,
    view: Vec<View>,
    /// Members that this one believes to be alive or suspect, itself included.
    pub living: usize,
    /// Members that are not forgotten. The dead are forgotten once they get no more gossip.
    known: usize,
    probe_order: Vec<u32>,
    next_probe: usize,
    probe: Option<Probe>,
    probe_waits: bool,
    /// For each ping sent for another member, that member and its own number of the ping.
    relays: BTreeMap<u32, (u32, u32)>,
    seq: u32,
    queue: Vec<Queued>,
    queued_so_far: u64,
    suspicions: BTreeMap<u32, Suspicion>,
}

/// Time between two state exchanges of a member: 30 s, and above 32 members 30 s x (ceil(log2 n - log2 32) +
/// 1).
pub(super) fn push_pull_period(members: usize) -> Duration {
    let scale = if members <= 32 { 1 } else { ((members as f64).log2() - 5.0).ceil() as u32 + 1 };
    settings::PUSH_PULL_INTERVAL * scale
}

impl Member {
    pub(super) fn new(id: u32, members: usize) -> Member {
        let view = vec![View { liveness: Liveness::Alive, incarnation: 1, changed_at: Mono(0) }; members];
        Member { id, view, living: members, known: members, ..Member::default() }
    }

    /// What this member believes about another one.
    pub fn sees(&self, member: usize) -> Liveness {
        self.view[member].liveness
    }

    pub(super) fn states(&self) -> Vec<(u32, Liveness, u32)> {
        let states = (0..).zip(&self.view).map(|(id, view)| (id, view.liveness, view.incarnation));
        states.filter(|(_, liveness, _)| *liveness != Liveness::Forgotten).collect()
    }

    pub(super) fn merge(&mut self, cx: &mut Context<'_>, states: &[(u32, Liveness, u32)]) {
        for &(subject, liveness, incarnation) in states {
            // The receiver of a state exchange takes a death in it as a suspicion only.
            let liveness = if liveness == Liveness::Dead { Liveness::Suspect } else { liveness };
            self.learn(cx, Rumor { subject, liveness, incarnation, from: self.id });
        }
    }

    pub(super) fn handle_tcp_answer(&mut self, seq: u32) {
        if let Some(probe) = self.probe.as_mut().filter(|p| p.seq == seq) {
            probe.tcp_answered = true;
        }
    }

    pub(super) fn handle_packet(&mut self, cx: &mut Context<'_>, packet: Packet) {
        let Packet { from, kind, seq, rumors, .. } = packet;
        match kind {
            Kind::Ping => self.send(cx, from, Kind::Ack, seq, None),
            Kind::IndirectPing { target } => {
                self.seq += 1;
                let own = self.seq;
                self.relays.insert(own, (from, seq));
                self.send(cx, target, Kind::Ping, own, None);
                cx.out.timers.push((cx.now + settings::PROBE_TIMEOUT, Timer::RelayTimeout { seq: own }));
            }
            Kind::Ack => {
                if let Some((asker, seq)) = self.relays.remove(&seq) {
                    self.send(cx, asker, Kind::Ack, seq, None);
                } else if self.probe.as_ref().is_some_and(|p| p.seq == seq) {
                    self.health_score = self.health_score.saturating_sub(1);
                    self.end_probe(cx);
                }
            }
            Kind::Nack => {
                if let Some(probe) = self.probe.as_mut().filter(|p| p.seq == seq) {
                    probe.nacks += 1;
                }
            }
            Kind::Gossip => {}
        }
        for rumor in rumors {
            self.learn(cx, rumor);
        }
    }

    pub(super) fn handle_timer(&mut self, cx: &mut Context<'_>, timer: Timer) {
        match timer {
            Timer::Probe => {
                cx.out.timers.push((cx.now + settings::PROBE_INTERVAL, Timer::Probe));
                if self.probe.is_some() {
                    self.probe_waits = true;
                } else {
                    self.start_probe(cx);
                }
            }
            Timer::ProbeTimeout { seq } => self.ask_relays(cx, seq),
            Timer::ProbeEnd { seq } => self.fail_probe(cx, seq),
            Timer::RelayTimeout { seq } => {
                if let Some((asker, seq)) = self.relays.remove(&seq) {
                    self.send(cx, asker, Kind::Nack, seq, None);
                }
            }
            Timer::Gossip => {
                cx.out.timers.push((cx.now + settings::GOSSIP_INTERVAL, Timer::Gossip));
                self.gossip(cx);
            }
            Timer::PushPull => {
                cx.out.timers.push((cx.now + push_pull_period(self.known), Timer::PushPull));
                cx.out.exchange_with =
                    self.pick_but(cx.rng, 1, self.id, |v| is_live(v.liveness)).first().copied();
            }
            Timer::Suspicion { subject, since } => {
                let Some(suspicion) = self.suspicions.get(&subject).filter(|s| s.since == since) else {
                    return;
                };
                if cx.now < suspicion.ends {
                    return;
                }
                self.learn(cx, self.rumor(subject, Liveness::Dead));
            }
        }
    }

    fn start_probe(&mut self, cx: &mut Context<'_>) {
        for _ in 0..=self.view.len() {
            let Some(&target) = self.probe_order.get(self.next_probe) else {
                self.reset_ring(cx);
                if self.probe_order.is_empty() {
                    return;
                }
                continue;
            };
            self.next_probe += 1;
            let view = self.view[target as usize];
            if !is_live(view.liveness) {
                continue;
            }
            self.seq += 1;
            let seq = self.seq;
            let ends = cx.now + settings::PROBE_INTERVAL * (self.health_score + 1);
            self.probe = Some(Probe { seq, target, ends, nacks_expected: 0, nacks: 0, tcp_answered: false });
            // The ping tells a suspected member of the suspicion, so that it can refute it at once
            // (Lifeguard, buddy system).
            let buddy = (view.liveness == Liveness::Suspect).then(|| self.rumor(target, Liveness::Suspect));
            self.send(cx, target, Kind::Ping, seq, buddy);
            cx.out.timers.push((cx.now + settings::PROBE_TIMEOUT, Timer::ProbeTimeout { seq }));
            cx.out.timers.push((ends, Timer::ProbeEnd { seq }));
            return;
        }
    }

    fn reset_ring(&mut self, cx: &mut Context<'_>) {
        for view in &mut self.view {
            if view.liveness == Liveness::Dead && cx.now.since(view.changed_at) > settings::GOSSIP_TO_THE_DEAD
            {
                view.liveness = Liveness::Forgotten;
                self.known -= 1;
            }
        }
        let id = self.id;
        self.probe_order = (0..self.view.len() as u32)
            .filter(|&m| m != id && self.view[m as usize].liveness != Liveness::Forgotten)
            .collect();
        for i in (1..self.probe_order.len()).rev() {
            let j = cx.rng.below(i + 1);
            self.probe_order.swap(i, j);
        }
        self.next_probe = 0;
    }

    fn ask_relays(&mut self, cx: &mut Context<'_>, seq: u32) {
        let Some((target, ends)) = self.probe.as_ref().filter(|p| p.seq == seq).map(|p| (p.target, p.ends))
        else {
            return;
        };
        let relays =
            self.pick_but(cx.rng, settings::INDIRECT_CHECKS, target, |v| v.liveness == Liveness::Alive);
        for &relay in &relays {
            self.send(cx, relay, Kind::IndirectPing { target }, seq, None);
        }
        if let Some(probe) = self.probe.as_mut() {
            probe.nacks_expected = relays.len() as u32;
        }
        if cx.tcp {
            cx.out.tcp_ping = Some((target, seq, ends));
        }
    }

    fn fail_probe(&mut self, cx: &mut Context<'_>, seq: u32) {
        let Some(probe) = self.probe.as_ref().filter(|p| p.seq == seq).cloned() else { return };
        if probe.tcp_answered {
            self.health_score = self.health_score.saturating_sub(1);
        } else {
            let missed =
                if probe.nacks_expected > 0 { probe.nacks_expected.saturating_sub(probe.nacks) } else { 1 };
            self.health_score = (self.health_score + missed).min(settings::AWARENESS_MAX - 1);
            self.learn(cx, self.rumor(probe.target, Liveness::Suspect));
        }
        self.end_probe(cx);
    }

    fn end_probe(&mut self, cx: &mut Context<'_>) {
        self.probe = None;
        // As Go's ticker does: one tick that came during the last probe is kept, and starts the next probe
        // now.
        if std::mem::take(&mut self.probe_waits) {
            self.start_probe(cx);
        }
    }

    fn gossip(&mut self, cx: &mut Context<'_>) {
        if self.queue.is_empty() {
            return;
        }
        let peers = self.pick_but(cx.rng, settings::GOSSIP_NODES, self.id, |v| {
            is_live(v.liveness)
                || (v.liveness == Liveness::Dead
                    && cx.now.since(v.changed_at) <= settings::GOSSIP_TO_THE_DEAD)
        });
        for peer in peers {
            if self.queue.is_empty() {
                return;
            }
            self.send(cx, peer, Kind::Gossip, 0, None);
        }
    }

    /// Sends a packet and fills it with waiting broadcasts: first those that were sent least often, and among
    /// them the newest.
    fn send(&mut self, cx: &mut Context<'_>, to: u32, kind: Kind, seq: u32, first: Option<Rumor>) {
        let mut packet = Packet { from: self.id, to, kind, seq, rumors: Vec::from_iter(first) };
        if !self.queue.is_empty() {
            let limit = settings::RETRANSMIT_MULT * ((self.known as f64 + 1.0).log10().ceil() as u32);
            let room = (bytes::PACKET_MAX - packet.bytes().max(bytes::COMPOUND)) / bytes::RUMOR;
            self.queue.sort_unstable_by_key(|q| (q.sent, u64::MAX - q.number));
            for queued in self.queue.iter_mut().take(room) {
                packet.rumors.push(queued.rumor);
                queued.sent += 1;
            }
            self.queue.retain(|q| q.sent < limit);
        }
        cx.out.packets.push(packet);
    }

    /// What this member says about another one, at the incarnation that it knows.
    fn rumor(&self, subject: u32, liveness: Liveness) -> Rumor {
        Rumor { subject, liveness, incarnation: self.view[subject as usize].incarnation, from: self.id }
    }

    fn broadcast(&mut self, rumor: Rumor) {
        self.queue.retain(|q| q.rumor.subject != rumor.subject);
        self.queued_so_far += 1;
        self.queue.push(Queued { rumor, sent: 0, number: self.queued_so_far });
    }

    /// Chooses random members, with up to 3 n draws as memberlist does.
    fn pick_but(&self, rng: &mut Rng, count: usize, but: u32, fits: impl Fn(&View) -> bool) -> Vec<u32> {
        let mut picked = Vec::with_capacity(count);
        for _ in 0..3 * self.view.len() {
            if picked.len() == count {
                break;
            }
            let at = rng.below(self.view.len());
            let m = at as u32;
            if m != self.id && m != but && !picked.contains(&m) && fits(&self.view[at]) {
                picked.push(m);
            }
        }
        picked
    }

    fn change(&mut self, cx: &mut Context<'_>, subject: u32, liveness: Liveness, incarnation: u32) {
        let view = &mut self.view[subject as usize];
        match (is_live(view.liveness), is_live(liveness)) {
            (true, false) => self.living -= 1,
            (false, true) => self.living += 1,
            _ => {}
        }
        if view.liveness == Liveness::Forgotten {
            self.known += 1;
        }
        if view.liveness != liveness {
            view.changed_at = cx.now;
            cx.out.view_changes.push((subject, liveness));
        }
        view.liveness = liveness;
        view.incarnation = incarnation;
        if liveness != Liveness::Suspect {
            self.suspicions.remove(&subject);
        }
    }

    fn learn(&mut self, cx: &mut Context<'_>, rumor: Rumor) {
        let Rumor { subject, liveness, incarnation, from } = rumor;
        if subject == self.id {
            let own = &mut self.view[subject as usize].incarnation;
            if liveness != Liveness::Alive && incarnation >= *own {
                *own = incarnation + 1;
                self.health_score = (self.health_score + 1).min(settings::AWARENESS_MAX - 1);
                self.broadcast(self.rumor(subject, Liveness::Alive));
            }
            return;
        }
        let view = self.view[subject as usize];
        let unknown = view.liveness == Liveness::Forgotten;
        match liveness {
            Liveness::Alive => {
                if unknown || incarnation > view.incarnation {
                    self.change(cx, subject, Liveness::Alive, incarnation);
                    self.broadcast(rumor);
                }
            }
            Liveness::Suspect => {
                if unknown || incarnation < view.incarnation {
                    return;
                }
                if let Some(suspicion) = self.suspicions.get_mut(&subject) {
                    let enough = suspicion.accusers.len() as u32 > suspicion.accusers_needed;
                    if !enough && !suspicion.accusers.contains(&from) {
                        suspicion.accusers.push(from);
                        suspicion.ends = (suspicion.since + suspicion.lasts()).max(cx.now);
                        let timer = Timer::Suspicion { subject, since: suspicion.since };
                        cx.out.timers.push((suspicion.ends, timer));
                        self.broadcast(rumor);
                    }
                    return;
                }
                if view.liveness != Liveness::Alive {
                    return;
                }
                self.change(cx, subject, Liveness::Suspect, incarnation);
                self.broadcast(rumor);
                let n = self.known as f64;
                let shortest = settings::PROBE_INTERVAL
                    .mul_f64(f64::from(settings::SUSPICION_MULT) * n.log10().max(1.0));
                let wanted = settings::SUSPICION_MULT - 2;
                let accusers_needed = if self.known.saturating_sub(2) < wanted as usize { 0 } else { wanted };
                let mut suspicion = Suspicion {
                    since: cx.now,
                    ends: cx.now,
                    accusers_needed,
                    shortest,
                    accusers: vec![from],
                };
                suspicion.ends = cx.now + suspicion.lasts();
                cx.out.timers.push((suspicion.ends, Timer::Suspicion { subject, since: cx.now }));
                self.suspicions.insert(subject, suspicion);
            }
            Liveness::Dead => {
                if unknown || incarnation < view.incarnation || view.liveness == Liveness::Dead {
                    return;
                }
                self.change(cx, subject, Liveness::Dead, incarnation);
                self.broadcast(rumor);
            }
            Liveness::Forgotten => {}
        }
    }
}

fn is_live(liveness: Liveness) -> bool {
    matches!(liveness, Liveness::Alive | Liveness::Suspect)
}
