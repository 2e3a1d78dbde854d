//! Runs many detectors on a lossy network with idealised gossip: each statement reaches all members after 20 to
//! 220 ms. These tests check that the rules work together; `crates/sim` measures the whole protocol.

use hearsay_base::testing::{Network, Step};

use super::*;

enum Wire {
    Message(Message),
    Beat(Beat),
    Rumor(Statement),
}

struct Peer {
    d: Detector,
    member_table: MemberTable,
    up: bool,
    starts: Mono,
}

struct Cluster {
    members: BTreeMap<MemberId, Peer>,
    network: Network<(MemberId, MemberId, Wire)>,
    timers: BTreeSet<(Mono, MemberId)>,
    timer_of: BTreeMap<MemberId, Mono>,
    now: Now,
    rng: Rng,
    loss: f64,
    datagrams: u64,
    accusations: Vec<(Mono, MemberId)>,
    deaths: Vec<(Mono, MemberId, MemberId)>,
}

impl Cluster {
    fn new(n: u64, loss: f64, seed: u64) -> Cluster {
        let config = Config::lan();
        let mut rng = Rng::from_number(seed);
        let now = Now { mono: Mono(1_000_000_000), wall: Wall(1_700_000_000_000) };
        // Use random IDs, because their lowest bits decide which member initiates an edge.
        let ids: Vec<u64> = (0..n).map(|_| rng.u64() | 1 << 40).collect();
        let mut members = BTreeMap::new();
        for (at, &me) in ids.iter().enumerate() {
            let own = member(at as u64 + 1, 1, me);
            let mut member_table =
                MemberTable::new(RecordHasher::new("test"), own, 7, 16_384, Duration::from_secs(86_400));
            for (other, &id) in ids.iter().enumerate().filter(|(other, _)| *other != at) {
                member_table.merge(now, &member(other as u64 + 1, 1, id));
            }
            let d = Detector::new(&config.detector, config.rtt_initial, now, &mut rng);
            members.insert(id(me), Peer { d, member_table, up: true, starts: now.mono });
        }
        let mut cluster = Cluster {
            members,
            network: Network::default(),
            timers: BTreeSet::new(),
            timer_of: BTreeMap::new(),
            now,
            rng,
            loss,
            datagrams: 0,
            accusations: Vec::new(),
            deaths: Vec::new(),
        };
        let all: Vec<MemberId> = cluster.members.keys().copied().collect();
        for &id in &all {
            // Stagger the starts over two seconds, so that heartbeats are not in phase.
            let step = cluster.rng.up_to(MS(2_000));
            if let Some(peer) = cluster.members.get_mut(&id) {
                peer.starts = now.mono + step;
            }
            cluster.set_timer(id);
        }
        cluster
    }

    fn post(&mut self, from: MemberId, to: MemberId, wire: Wire) {
        let delay = match &wire {
            Wire::Rumor(_) => MS(20) + self.rng.up_to(MS(200)),
            _ => {
                self.datagrams += 1;
                if self.rng.chance(self.loss) {
                    return;
                }
                Duration::from_micros(150) + self.rng.up_to(Duration::from_micros(300))
            }
        };
        self.network.send(self.now.mono + delay, (from, to, wire));
    }

    fn spread(&mut self, from: MemberId, statement: &Statement) {
        let others: Vec<MemberId> = self.members.keys().copied().filter(|&m| m != from).collect();
        others.into_iter().for_each(|to| self.post(from, to, Wire::Rumor(statement.clone())));
    }

    fn with<T>(&mut self, me: MemberId, act: impl FnOnce(&mut Peer, Now, &mut Rng) -> T) -> Option<T> {
        let member = self.members.get_mut(&me).filter(|m| m.up)?;
        let mut rng = self.rng.clone();
        let out = act(member, self.now, &mut rng);
        self.rng = rng;
        Some(out)
    }

    fn receive_statement(&mut self, me: MemberId, statement: &Statement) {
        if statement.id == me {
            let alive = self.with(me, |m, now, _| {
                let mine = m.member_table.me().incarnation;
                if statement.liveness == Liveness::Alive || statement.incarnation < mine {
                    return None;
                }
                m.member_table.update_me(now.mono, |r| r.incarnation = statement.incarnation.next());
                Some(Statement::plain(me, statement.incarnation.next(), Liveness::Alive))
            });
            if let Some(Some(alive)) = alive {
                self.spread(me, &alive);
            }
            return;
        }
        let hot = self.with(me, |m, now, rng| {
            let (known, liveness) = m.member_table.status(statement.id)?;
            match statement.liveness {
                Liveness::Suspect if liveness.is_live() && statement.incarnation >= known => {
                    if m.d.handle_suspicion(now, statement, &m.member_table, rng)
                        == SuspicionOutcome::Unchanged
                    {
                        return None;
                    }
                    let hot = m.d.statement_of(statement.id);
                    let _ = m.member_table.merge_status(
                        now.mono,
                        statement.id,
                        statement.incarnation,
                        Liveness::Suspect,
                    );
                    m.d.handle_member(now, statement.id, &m.member_table, rng);
                    hot
                }
                Liveness::Dead if liveness.is_live() => {
                    m.d.handle_death_report(now, statement, &m.member_table);
                    None
                }
                Liveness::Alive => {
                    let _ = m.member_table.merge_status(
                        now.mono,
                        statement.id,
                        statement.incarnation,
                        Liveness::Alive,
                    );
                    m.d.handle_member(now, statement.id, &m.member_table, rng);
                    None
                }
                _ => None,
            }
        });
        // Only accusers gossip the statement, because idealised gossip needs no forwarding.
        if let Some(Some(hot)) = hot
            && hot.accusers.iter().any(|a| a.id == me)
        {
            self.spread(me, &hot);
        }
    }

    fn take(&mut self, from: MemberId, me: MemberId, wire: Wire) {
        match wire {
            Wire::Rumor(statement) => self.receive_statement(me, &statement),
            Wire::Beat(beat) => {
                let watched = self.with(me, |m, now, _| {
                    m.d.handle_sender_alive(now, from);
                    m.d.handle_beat(now, from, &beat, &m.member_table)
                });
                if let Some(watched) = watched {
                    let flags = AckFlags { to_beat: true, watched, ..AckFlags::default() };
                    let ack = Message::Ack { seq: beat.seq, flags, origin: None };
                    self.post(me, from, Wire::Message(ack));
                }
            }
            Wire::Message(Message::Claims(statements)) => {
                statements.iter().for_each(|c| self.receive_statement(me, c));
            }
            Wire::Message(message) => {
                self.with(me, |m, now, _| {
                    m.d.handle_sender_alive(now, from);
                    match message {
                        Message::Ack { seq, flags, origin } => {
                            m.d.handle_ack(now, from, seq, &flags, origin, &m.member_table);
                        }
                        Message::Ping { seq, origin } => {
                            m.d.handle_ping(now, from, seq, origin, &m.member_table)
                        }
                        Message::PingVia { seq, target } => {
                            m.d.handle_ping_via(now, from, seq, target, &m.member_table);
                        }
                        Message::Receipt { seq } => m.d.handle_receipt(now, from, seq),
                        _ => {}
                    }
                });
            }
        }
        self.drain(me);
    }

    fn drain(&mut self, me: MemberId) {
        while let Some(Some(action)) = self.with(me, |m, _, _| m.d.poll_action()) {
            match action {
                DetectorAction::Send { to, message } => self.post(me, to, Wire::Message(message)),
                DetectorAction::Beat { to, seq, once, deaf } => {
                    let beat =
                        Beat { seq, clock: Default::default(), settle_secs: 3, once, deaf, roots: None };
                    self.post(me, to, Wire::Beat(beat));
                }
                DetectorAction::AccuseNewcomer { .. } => panic!("no connection is refused here"),
                DetectorAction::Accuse { id, phi } => {
                    self.accusations.push((self.now.mono, id));
                    let statement = self.with(me, |m, _, _| Statement {
                        id,
                        incarnation: m.member_table.status(id).map_or(Incarnation(0), |l| l.0),
                        liveness: Liveness::Suspect,
                        accusers: vec![Accuser::new(me, phi)],
                    });
                    if let Some(statement) = statement {
                        self.receive_statement(me, &statement);
                        self.post(me, id, Wire::Message(Message::Claims(vec![statement])));
                    }
                }
                DetectorAction::Remind { id } => {
                    if let Some(statement) = self.members[&me].d.statement_of(id) {
                        self.spread(me, &statement);
                    }
                }
                DetectorAction::Declare { id } | DetectorAction::DeclareIsolated { id } => {
                    self.deaths.push((self.now.mono, me, id));
                    self.with(me, |m, now, rng| {
                        m.member_table.set_liveness(now.mono, id, Liveness::Dead);
                        m.d.handle_member(now, id, &m.member_table, rng);
                    });
                    let incarnation =
                        self.members[&me].member_table.status(id).map_or(Incarnation(0), |l| l.0);
                    if matches!(action, DetectorAction::Declare { .. }) {
                        let accusers = vec![Accuser::new(me, 0.0)];
                        self.spread(me, &Statement { id, incarnation, liveness: Liveness::Dead, accusers });
                    }
                }
                DetectorAction::UndoIsolated { id } => {
                    self.with(me, |m, now, rng| {
                        m.member_table.set_liveness(now.mono, id, Liveness::Alive);
                        m.d.handle_member(now, id, &m.member_table, rng);
                    });
                }
                DetectorAction::RoundTrip { .. } | DetectorAction::ResumeJoin { .. } => {}
                DetectorAction::ContactDue => {
                    self.with(me, |m, now, rng| {
                        if let Some(target) = m.d.contact_target(&m.member_table, rng) {
                            m.d.contact(now, target);
                        }
                    });
                }
            }
        }
        self.set_timer(me);
    }

    fn set_timer(&mut self, me: MemberId) {
        let due = self.members.get(&me).filter(|m| m.up).map_or(Mono::FAR, |m| m.d.deadline().min(m.starts));
        if let Some(old) = self.timer_of.insert(me, due) {
            self.timers.remove(&(old, me));
        }
        self.timers.insert((due, me));
    }

    fn run(&mut self, time: Duration) {
        let end = self.now.mono + time;
        loop {
            let (deadline, me) = self.timers.first().copied().unwrap();
            match self.network.step(&mut self.now.mono, deadline, end) {
                Some(Step::Deliver((from, to, wire))) => self.take(from, to, wire),
                Some(Step::Timeout) => self.handle_timeout(me),
                None => return,
            }
        }
    }

    fn handle_timeout(&mut self, me: MemberId) {
        self.with(me, |m, now, rng| {
            if m.starts <= now.mono {
                m.starts = Mono::FAR;
                m.d.start(now, &m.member_table, rng);
            } else {
                m.d.handle_timeout(now, &m.member_table, rng);
            }
        });
        self.drain(me);
    }

    fn crash(&mut self, at: usize) -> MemberId {
        let id = self.members.iter().filter(|(_, m)| m.up).nth(at).map(|(id, _)| *id).unwrap();
        self.members.get_mut(&id).unwrap().up = false;
        self.set_timer(id);
        id
    }
}

/// Crashes `count` members in turn. Returns for each the time until the first accusation, and until all
/// members consider it dead. Asserts that there are no false deaths.
fn crashes(n: u64, loss: f64, count: usize, seed: u64) -> Vec<(Duration, Duration)> {
    let mut cluster = Cluster::new(n, loss, seed);
    cluster.run(MS(60_000));
    let mut times = Vec::new();
    for _ in 0..count {
        let step = cluster.rng.up_to(MS(4_000));
        cluster.run(MS(6_000) + step);
        let began = cluster.now.mono;
        let (accusations, deaths) = (cluster.accusations.len(), cluster.deaths.len());
        let at = cluster.rng.below(cluster.members.values().filter(|m| m.up).count());
        let victim = cluster.crash(at);
        cluster.run(MS(16_000));
        let accused = cluster.accusations[accusations..].iter().find(|(_, member_id)| *member_id == victim);
        let dead: Vec<_> =
            cluster.deaths[deaths..].iter().filter(|(_, _, member_id)| *member_id == victim).collect();
        let know: BTreeSet<MemberId> = dead.iter().map(|(_, by, _)| *by).collect();
        assert!(cluster.members.iter().all(|(id, m)| !m.up || know.contains(id)), "all living members know");
        times.push((accused.unwrap().0 - began, dead.iter().map(|(at, _, _)| *at).max().unwrap() - began));
    }
    let wrong = cluster.deaths.iter().filter(|(_, _, member_id)| cluster.members[member_id].up).count();
    assert_eq!(wrong, 0, "false deaths");
    times
}

#[test]
fn idle_member_sends_under_2_5_datagrams_per_second_and_suspects_no_peer() {
    for n in [20, 100] {
        let mut cluster = Cluster::new(n, 0.0, n);
        cluster.run(MS(10_000));
        let before = cluster.datagrams;
        cluster.run(MS(300_000));
        let rate = (cluster.datagrams - before) as f64 / 300.0 / n as f64;
        println!("n {n}: {rate} datagrams per second");
        assert!((2.3..2.5).contains(&rate), "{rate}");
        assert!(cluster.accusations.is_empty() && cluster.deaths.is_empty());
    }
}

#[test]
fn small_cluster_has_exactly_one_edge_per_pair() {
    for n in [2u64, 3, 5, 8] {
        let mut cluster = Cluster::new(n, 0.0, n);
        cluster.run(MS(10_000));
        let edges: usize = cluster.members.values().map(|m| m.d.partners().count()).sum();
        assert_eq!(edges as u64, n * (n - 1) / 2);
        let before = cluster.datagrams;
        cluster.run(MS(100_000));
        let rate = (cluster.datagrams - before) as f64 / 100.0;
        // Each pair exchanges one BEAT and one ACK per heartbeat period, which is two seconds.
        let expected = (n * (n - 1) / 2) as f64;
        assert!((rate / expected - 1.0).abs() < 0.02, "{rate}");
    }
}

/// Simulates 200 crashes per cluster size and loss rate: ten per cluster of 100 members, two per cluster
/// of 10.
#[test]
fn slow_all_members_detect_crashes_within_the_target_times() {
    for (n, loss, first_ms, last_ms, p99_ms) in [
        (10, 0.0, 1_600, 5_800, 7_000),
        (10, 0.3, 1_600, 6_000, 8_000),
        (100, 0.05, 1_500, 5_800, 6_900),
        (100, 0.3, 1_500, 6_000, 7_800),
    ] {
        let each: usize = if n == 10 { 2 } else { 10 };
        let times: Vec<_> = (0..200 / each).flat_map(|seed| crashes(n, loss, each, seed as u64)).collect();
        let mut firsts: Vec<Duration> = times.iter().map(|t| t.0).collect();
        let mut lasts: Vec<Duration> = times.iter().map(|t| t.1).collect();
        firsts.sort();
        lasts.sort();
        let figures = (firsts[100], lasts[100], lasts[197]);
        println!("n {n} loss {loss}: first accusation, last member knows, p99: {figures:?}");
        assert!(figures.0 <= MS(first_ms) && figures.1 <= MS(last_ms) && figures.2 <= MS(p99_ms));
    }
}

#[test]
fn slow_packet_loss_causes_no_false_deaths() {
    for loss in [0.2, 0.3] {
        let mut cluster = Cluster::new(50, loss, 5);
        cluster.run(MS(720_000));
        let suspicions = cluster.accusations.len();
        println!(
            "50 members, 10 member-hours, loss {loss}: {suspicions} accusations, {} deaths",
            cluster.deaths.len()
        );
        assert!(cluster.deaths.is_empty());
        assert!(suspicions as f64 <= if loss < 0.25 { 5.0 } else { 60.0 });
    }
}
