//! Tests one detector against scripted peers that respond directly, only through relays, or not at all.

mod cluster;
mod connections;
mod distance;
mod edges;
mod isolation;
mod lag;
mod newcomers;
mod probe;
mod suspicion;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::Config;
use crate::shared::member::{Accuser, Generation, Incarnation, Member, Profile, Tags};
use crate::shared::record::RecordHasher;
use crate::shared::wire::Compared;
use crate::time::Wall;

pub(super) const MS: fn(u64) -> Duration = Duration::from_millis;
const RTT: Duration = Duration::from_millis(2);

#[derive(Clone, Debug)]
enum Input {
    Ack { from: MemberId, seq: u32, flags: AckFlags },
    Receipt { from: MemberId, seq: u32 },
}

pub(super) struct World {
    pub d: Detector,
    pub member_table: MemberTable,
    pub rng: Rng,
    pub now: Now,
    pub log: Vec<(Mono, DetectorAction)>,
    inputs: BTreeMap<(Mono, u64), Input>,
    count: u64,
    /// Members that never respond.
    pub down: BTreeSet<MemberId>,
    /// Members that respond only through relays.
    pub cut: BTreeSet<MemberId>,
    /// The `watched` flag that peers set when they acknowledge a PING.
    pub watched: bool,
    /// Whether relays ignore every PING_VIA.
    pub receipts_lost: bool,
}

pub(super) fn id(n: u64) -> MemberId {
    MemberId(n)
}

pub(super) fn member(n: u64, generation: u64, id: u64) -> Member {
    let profile = Profile {
        name: Arc::from(format!("m{n}")),
        generation: Generation(generation),
        id: MemberId(id),
        revision: crate::shared::member::HAS_LIVENESS_CONNECTIONS,
        address: SocketAddr::from(([127, 0, 0, 1], n as u16)),
        tags: Tags::new(),
    };
    Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
}

impl World {
    /// Creates `n` members with IDs `1..=n`. Member 1 runs the detector under test.
    pub fn new(n: u64, change: impl FnOnce(&mut Config)) -> World {
        let mut config = Config::lan();
        change(&mut config);
        let mut rng = Rng::from_number(n);
        let now = Now { mono: Mono(1_000_000_000), wall: Wall(1_700_000_000_000) };
        let hasher = RecordHasher::new("test");
        let member_table = MemberTable::new(hasher, member(1, 1, 1), 7, 16_384, Duration::from_secs(86_400));
        let d = Detector::new(&config.detector, config.rtt_initial, now, &mut rng);
        let mut world = World {
            d,
            member_table,
            rng,
            now,
            log: Vec::new(),
            inputs: BTreeMap::new(),
            count: 0,
            down: BTreeSet::new(),
            cut: BTreeSet::new(),
            watched: true,
            receipts_lost: false,
        };
        (2..=n).for_each(|n| world.join(n));
        world
    }

    /// Creates a world with default options and starts its detector.
    pub fn started(n: u64) -> World {
        let mut world = World::new(n, |_| {});
        world.start();
        world
    }

    pub fn start(&mut self) {
        self.d.start(self.now, &self.member_table, &mut self.rng);
        self.drain();
    }

    pub fn join(&mut self, n: u64) {
        self.member_table.merge(self.now, &member(n, 1, n));
        self.changed(id(n));
    }

    pub fn restart(&mut self, n: u64, new: u64) {
        self.member_table.merge(self.now, &member(n, 2, new));
        self.changed(id(n));
        self.changed(id(new));
    }

    pub fn changed(&mut self, id: MemberId) {
        self.d.handle_member(self.now, id, &self.member_table, &mut self.rng);
        self.drain();
    }

    pub fn set(&mut self, id: MemberId, liveness: Liveness) {
        self.member_table.set_liveness(self.now.mono, id, liveness);
        self.changed(id);
    }

    pub fn refute(&mut self, n: u64, incarnation: u64) {
        let _ =
            self.member_table.merge_status(self.now.mono, id(n), Incarnation(incarnation), Liveness::Alive);
        self.changed(id(n));
    }

    pub fn suspect(&mut self, n: u64, incarnation: u64, accusers: &[u64]) -> SuspicionOutcome {
        let accusers = accusers.iter().map(|&a| Accuser::new(id(a), a as f64)).collect();
        let statement = Statement {
            id: id(n),
            incarnation: Incarnation(incarnation),
            liveness: Liveness::Suspect,
            accusers,
        };
        self.receive_statement(&statement)
    }

    fn receive_statement(&mut self, statement: &Statement) -> SuspicionOutcome {
        let news = self.d.handle_suspicion(self.now, statement, &self.member_table, &mut self.rng);
        if news != SuspicionOutcome::Unchanged {
            let _ = self.member_table.merge_status(
                self.now.mono,
                statement.id,
                statement.incarnation,
                Liveness::Suspect,
            );
            self.changed(statement.id);
        }
        self.drain();
        news
    }

    pub fn report_dead(&mut self, n: u64, incarnation: u64, by: u64) -> DeathReportOutcome {
        let statement = Statement {
            id: id(n),
            incarnation: Incarnation(incarnation),
            liveness: Liveness::Dead,
            accusers: vec![Accuser::new(id(by), 0.0)],
        };
        let news = self.d.handle_death_report(self.now, &statement, &self.member_table);
        self.drain();
        news
    }

    pub fn beat(&mut self, from: u64, seq: u32) -> bool {
        self.beat_with(from, seq, false, false)
    }

    pub fn beat_with(&mut self, from: u64, seq: u32, once: bool, deaf: bool) -> bool {
        let beat = Beat { seq, clock: Default::default(), settle_secs: 3, once, deaf, roots: None };
        self.d.handle_sender_alive(self.now, id(from));
        let watched = self.d.handle_beat(self.now, id(from), &beat, &self.member_table);
        self.drain();
        watched
    }

    pub fn ack(&mut self, from: u64, seq: u32, to_beat: bool, watched: bool) -> AckMatch {
        let flags = AckFlags { to_beat, watched, members: Compared::Not, entries: Compared::Not };
        self.d.handle_sender_alive(self.now, id(from));
        let matched = self.d.handle_ack(self.now, id(from), seq, &flags, None, &self.member_table);
        self.drain();
        matched
    }

    /// Executes the detector's actions as the engine would, and schedules the peers' responses.
    pub fn drain(&mut self) {
        while let Some(action) = self.d.poll_action() {
            self.log.push((self.now.mono, action.clone()));
            match action {
                DetectorAction::Beat { to, seq, .. } => self.answer(to, seq, true),
                DetectorAction::Send { to, message: Message::Ping { seq, origin: None } } => {
                    self.answer(to, seq, false)
                }
                DetectorAction::Send { to, message: Message::PingVia { seq, target } } => {
                    self.relay(to, seq, target)
                }
                DetectorAction::Send { .. }
                | DetectorAction::ContactDue
                | DetectorAction::RoundTrip { .. }
                | DetectorAction::ResumeJoin { .. }
                | DetectorAction::Remind { .. } => {}
                DetectorAction::Accuse { id, phi } => {
                    let Some((incarnation, _)) = self.member_table.status(id) else { continue };
                    let accusers = vec![Accuser::new(self.member_table.my_id(), phi)];
                    self.receive_statement(&Statement {
                        id,
                        incarnation,
                        liveness: Liveness::Suspect,
                        accusers,
                    });
                }
                DetectorAction::AccuseNewcomer { id } => {
                    let Some((incarnation, _)) = self.member_table.status(id) else { continue };
                    let accusers = vec![Accuser::refused(self.member_table.my_id())];
                    self.receive_statement(&Statement {
                        id,
                        incarnation,
                        liveness: Liveness::Suspect,
                        accusers,
                    });
                }
                DetectorAction::Declare { id } | DetectorAction::DeclareIsolated { id } => {
                    self.set(id, Liveness::Dead)
                }
                DetectorAction::UndoIsolated { id } => self.set(id, Liveness::Alive),
            }
        }
    }

    fn input(&mut self, after: Duration, input: Input) {
        self.count += 1;
        self.inputs.insert((self.now.mono + after, self.count), input);
    }

    fn answer(&mut self, from: MemberId, seq: u32, to_beat: bool) {
        if !self.down.contains(&from) && !self.cut.contains(&from) {
            let watched = to_beat || self.watched;
            let flags = AckFlags { to_beat, watched, members: Compared::Not, entries: Compared::Not };
            self.input(RTT, Input::Ack { from, seq, flags });
        }
    }

    fn relay(&mut self, relay: MemberId, seq: u32, target: MemberId) {
        if self.down.contains(&relay) || self.receipts_lost {
            return;
        }
        self.input(RTT, Input::Receipt { from: relay, seq });
        if !self.down.contains(&target) {
            let flags = AckFlags { watched: self.watched, ..AckFlags::default() };
            self.input(RTT * 2, Input::Ack { from: relay, seq, flags });
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Ack { from, seq, flags } => {
                self.d.handle_sender_alive(self.now, from);
                self.d.handle_ack(self.now, from, seq, &flags, None, &self.member_table);
            }
            Input::Receipt { from, seq } => {
                self.d.handle_sender_alive(self.now, from);
                self.d.handle_receipt(self.now, from, seq);
            }
        }
    }

    fn set_now(&mut self, to: Mono) {
        let step = to - self.now.mono;
        self.now = Now { mono: to, wall: Wall(self.now.wall.0 + step.as_millis() as u64) };
    }

    /// Advances the clock, running each input and timer when it is due.
    pub fn run(&mut self, time: Duration) {
        let end = self.now.mono + time;
        loop {
            let input = self.inputs.first_key_value().map_or(Mono::FAR, |((at, _), _)| *at);
            let due = self.d.deadline().max(self.now.mono);
            let next = input.min(due);
            if next > end {
                break;
            }
            self.set_now(next);
            if input <= due {
                let (_, input) = self.inputs.pop_first().unwrap();
                self.take(input);
            } else {
                self.d.handle_timeout(self.now, &self.member_table, &mut self.rng);
            }
            self.drain();
        }
        self.set_now(end);
    }

    /// Simulates a process pause: advances the clock, then delivers the queued inputs before any timer runs.
    pub fn stall(&mut self, time: Duration) {
        self.set_now(self.now.mono + time);
        while let Some(first) = self.inputs.first_entry().filter(|e| e.key().0 <= self.now.mono) {
            let input = first.remove();
            self.take(input);
        }
        self.drain();
    }

    /// Runs until an action matches `stop`, and returns the elapsed time. Panics after a simulated minute.
    pub fn run_until(&mut self, stop: impl Fn(&DetectorAction) -> bool) -> Duration {
        let (began, logged) = (self.now.mono, self.log.len());
        for _ in 0..60_000 {
            self.run(MS(1));
            if self.log[logged..].iter().any(|(_, a)| stop(a)) {
                return self.now.mono - began;
            }
        }
        panic!("never; log: {:?}", &self.log[logged..]);
    }

    /// The logged actions from index `from` that match `fits`.
    pub fn logged(&self, from: usize, fits: impl Fn(&DetectorAction) -> bool) -> Vec<(Mono, DetectorAction)> {
        self.log[from..].iter().filter(|(_, a)| fits(a)).cloned().collect()
    }

    pub fn partners(&self) -> BTreeSet<MemberId> {
        self.d.partners().collect()
    }

    /// Send times and sequence numbers of the periodic heartbeats to `peer`.
    pub fn beats_to(&self, from: usize, peer: MemberId) -> Vec<(Mono, u32)> {
        let mut beats = Vec::new();
        for (at, action) in &self.log[from..] {
            if let DetectorAction::Beat { to, seq, once: false, .. } = action
                && *to == peer
            {
                beats.push((*at, *seq));
            }
        }
        beats
    }

    pub fn contacts(&self, from: usize) -> Vec<(Mono, MemberId, u32)> {
        let mut contacts = Vec::new();
        for (at, action) in &self.log[from..] {
            if let DetectorAction::Beat { to, seq, once: true, .. } = action {
                contacts.push((*at, *to, *seq));
            }
        }
        contacts
    }
}

pub(super) fn is_ping(action: &DetectorAction, peer: MemberId) -> bool {
    matches!(action, DetectorAction::Send { to, message: Message::Ping { origin: None, .. } } if *to == peer)
}

pub(super) fn is_via(action: &DetectorAction, peer: MemberId) -> bool {
    matches!(action, DetectorAction::Send { message: Message::PingVia { target, .. }, .. } if *target == peer)
}

pub(super) fn is_statements(action: &DetectorAction, peer: MemberId) -> bool {
    matches!(action, DetectorAction::Send { to, message: Message::Claims(_) } if *to == peer)
}

pub(super) fn is_accuse(action: &DetectorAction, peer: MemberId) -> bool {
    matches!(action, DetectorAction::Accuse { id, .. } if *id == peer)
}
