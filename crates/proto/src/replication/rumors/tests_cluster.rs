//! Tests rumors in simulated clusters with constant latency and random loss, without failure detection or
//! anti-entropy.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::testing::Network;

use super::*;
use crate::shared::entry::Version;
use crate::shared::member::{Generation, Incarnation, Liveness, Profile};
use crate::shared::record::RecordHasher;
use crate::shared::wire::message_bytes;
use crate::time::{Stamp, Wall};

pub(super) fn member(number: u64) -> Member {
    Member {
        profile: Arc::new(Profile {
            name: format!("member-{number}").into(),
            generation: Generation(1),
            id: MemberId(number + 1),
            revision: 1,
            address: SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1),
            tags: Default::default(),
        }),
        incarnation: Incarnation(0),
        liveness: Liveness::Alive,
    }
}

pub(super) fn member_table(me: u64, live_count: u64) -> MemberTable {
    let mut member_table =
        MemberTable::new(RecordHasher::new("test"), member(me), 7, 16_384, Duration::from_secs(86_400));
    for other in (0..live_count).filter(|&other| other != me) {
        member_table.merge(at(0), &member(other));
    }
    member_table
}

pub(super) fn at(micros: u64) -> Now {
    Now { mono: Mono(micros * 1000), wall: Wall(micros / 1000) }
}

/// An entry whose RECORD message has 104 bytes.
pub(super) fn entry(key: &str, version: u64) -> Arc<Entry> {
    let version = Version { stamp: Stamp(version << 16), writer: MemberId(1) };
    let value = vec![7u8; 80 - key.len()];
    Arc::new(Entry {
        key: key.as_bytes().into(),
        value: value.into(),
        version,
        tombstone: false,
        ttl_ms: None,
    })
}

struct TestMember {
    rumors: Rumors,
    member_table: MemberTable,
    budget: Budget,
    held: BTreeMap<RumorId, Arc<Entry>>,
    members: BTreeMap<MemberId, ()>,
    timer: Mono,
}

enum Event {
    Arrival { to: usize, from: MemberId, messages: Vec<Message> },
    Timer { site: usize },
    Write { site: usize, count: usize },
    MemberNews { site: usize },
}

struct Cluster {
    sites: Vec<TestMember>,
    /// Also carries timers and scheduled writes, so that all events share one order.
    network: Network<Event>,
    loss: f64,
    rng: Rng,
    hasher: RecordHasher,
    written: Vec<(RumorId, Mono)>,
    arrived: BTreeMap<RumorId, Vec<Duration>>,
    news: Vec<(MemberId, Mono)>,
    news_arrived: BTreeMap<MemberId, Vec<Duration>>,
    bytes: u64,
    datagrams: u64,
    seconds: BTreeMap<(usize, u64), u64>,
    now: Now,
}

impl Cluster {
    fn new(n: usize, loss: f64, config: &Config, seed: u64) -> Cluster {
        let site = |me: usize| TestMember {
            rumors: Rumors::new(config),
            member_table: member_table(me as u64, n as u64),
            budget: Budget::new(config.datagram_rate(), Mono(0)),
            held: BTreeMap::new(),
            members: BTreeMap::new(),
            timer: Mono::FAR,
        };
        let mut cluster = Cluster {
            sites: (0..n).map(site).collect(),
            network: Network::default(),
            loss,
            rng: Rng::from_number(seed),
            hasher: RecordHasher::new("test"),
            written: Vec::new(),
            arrived: BTreeMap::new(),
            news: Vec::new(),
            news_arrived: BTreeMap::new(),
            bytes: 0,
            datagrams: 0,
            seconds: BTreeMap::new(),
            now: at(0),
        };
        for site in 0..n {
            cluster.sites[site].rumors.set_rtt(Duration::from_micros(600));
            cluster.drain(site);
        }
        cluster
    }

    fn drain(&mut self, site: usize) {
        let now = self.now;
        loop {
            let s = &mut self.sites[site];
            let Some(datagram) = s.rumors.poll_datagram(now, &s.member_table, &mut s.budget, &mut self.rng)
            else {
                break;
            };
            let bytes: usize = datagram.messages.iter().map(message_bytes).sum();
            assert!(bytes > 0 && bytes <= Config::lan().max_payload(), "{bytes}");
            assert!(!datagram.to.is_empty());
            let from = s.member_table.my_id();
            for to in datagram.to {
                let on_wire = (bytes + HEADER_BYTES + 24 + DATAGRAM_OVERHEAD) as u64;
                self.bytes += on_wire;
                self.datagrams += 1;
                *self.seconds.entry((site, now.mono.0 / 1_000_000_000)).or_default() += on_wire;
                if !self.rng.chance(self.loss) {
                    let messages = datagram.messages.clone();
                    let at = now.mono + Duration::from_micros(300);
                    self.network.send(at, Event::Arrival { to: to.0 as usize - 1, from, messages });
                }
            }
        }
        let deadline = self.sites[site].rumors.deadline();
        if deadline != Mono::FAR && (deadline < self.sites[site].timer || self.sites[site].timer <= now.mono)
        {
            self.sites[site].timer = deadline;
            self.network.send(deadline, Event::Timer { site });
        }
    }

    fn arrive(&mut self, site: usize, from: MemberId, messages: Vec<Message>) {
        let now = self.now;
        let s = &mut self.sites[site];
        for message in messages {
            match message {
                Message::Record { hop, record: Record::Entry(entry) } => {
                    let id = self.hasher.entry_rumor(&entry);
                    s.rumors.handle_arrived(id);
                    if s.held.insert(id, entry.clone()).is_some() {
                        s.rumors.handle_known_record(from, id);
                        continue;
                    }
                    s.rumors.put_entry(now, entry, id, hop.saturating_add(1), false, &mut self.rng);
                    if let Some(times) = self.arrived.get_mut(&id) {
                        let written = self.written.iter().rev().find(|w| w.0 == id).unwrap().1;
                        times.push(now.mono.since(written));
                    }
                }
                Message::Record { .. } => {}
                Message::IHave { ids, .. } => {
                    let (known, unknown): (Vec<_>, Vec<_>) =
                        ids.into_iter().partition(|id| s.held.contains_key(id));
                    s.rumors.handle_known_ids(from, &known);
                    s.rumors.handle_ihave(now, from, &unknown);
                }
                Message::Want { ids, .. } => {
                    let held = &s.held;
                    let mut find = |id| held.get(&id).cloned().map(Record::Entry);
                    s.rumors.handle_want(now, from, &ids, &mut s.budget, &mut find);
                }
                Message::Seen(ids) => s.rumors.handle_seen(&ids),
                Message::Claims(statements) => {
                    for statement in statements {
                        if s.members.insert(statement.id, ()).is_none() {
                            let started = self.news.iter().find(|n| n.0 == statement.id).unwrap().1;
                            self.news_arrived.entry(statement.id).or_default().push(now.mono.since(started));
                            s.rumors.put_statement(now, statement, &mut self.rng);
                        }
                    }
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn write(&mut self, site: usize, count: usize) {
        for _ in 0..count {
            let number = self.written.len();
            let entry = entry(&format!("key-{number:06}"), number as u64 + 1);
            let id = self.hasher.entry_rumor(&entry);
            let s = &mut self.sites[site];
            s.held.insert(id, entry.clone());
            self.written.push((id, self.now.mono));
            self.arrived.insert(id, vec![Duration::ZERO]);
            s.rumors.put_entry(self.now, entry, id, 0, true, &mut self.rng);
        }
    }

    fn member_news(&mut self, site: usize) {
        let id = MemberId(1_000_000 + self.news.len() as u64);
        self.news.push((id, self.now.mono));
        self.news_arrived.insert(id, vec![Duration::ZERO]);
        self.sites[site].members.insert(id, ());
        let statement = Statement::plain(id, Incarnation(1), Liveness::Alive);
        self.sites[site].rumors.put_statement(self.now, statement, &mut self.rng);
    }

    fn run(&mut self, until: Duration) {
        while let Some((at, event)) = self.network.pop_due(Mono(0) + until) {
            self.now = Now { mono: at, wall: Wall(at.0 / 1_000_000) };
            let site = match event {
                Event::Arrival { to, from, messages } => {
                    self.arrive(to, from, messages);
                    to
                }
                Event::Timer { site } => {
                    let s = &mut self.sites[site];
                    if s.timer != at {
                        continue;
                    }
                    s.timer = Mono::FAR;
                    s.rumors.handle_timeout(self.now);
                    site
                }
                Event::Write { site, count } => {
                    self.write(site, count);
                    site
                }
                Event::MemberNews { site } => {
                    self.member_news(site);
                    site
                }
            };
            self.drain(site);
        }
    }

    fn figures(&self) -> Spreading {
        let n = self.sites.len();
        let times = |share: f64| -> Vec<f64> {
            let mut times: Vec<f64> = self
                .written
                .iter()
                .filter_map(|(id, _)| {
                    let times = &self.arrived[id];
                    let need = (n as f64 * share).ceil() as usize;
                    (times.len() >= need).then(|| times[need - 1].as_secs_f64() * 1e3)
                })
                .collect();
            times.sort_by(f64::total_cmp);
            times
        };
        let mean = |t: &[f64]| t.iter().sum::<f64>() / t.len().max(1) as f64;
        let all = times(1.0);
        let per = (self.written.len() * n) as f64;
        let sent: u64 = self.sites.iter().map(|s| s.rumors.metrics.records_sent).sum();
        let reached: usize = self.arrived.values().map(Vec::len).sum();
        Spreading {
            t50: mean(&times(0.5)),
            t99: mean(&times(0.99)),
            t100: mean(&all),
            t100_p99: all.get(all.len() * 99 / 100).copied().unwrap_or(f64::NAN),
            complete: all.len() as f64 / self.written.len() as f64,
            reached: reached as f64 / per,
            copies: sent as f64 / per,
            bytes: self.bytes as f64 / per,
            datagrams: self.datagrams as f64 / n as f64,
            busiest_second: self.seconds.values().copied().max().unwrap_or(0),
        }
    }
}

#[derive(Debug)]
#[allow(dead_code, reason = "shown by {:?}")]
struct Spreading {
    t50: f64,
    t99: f64,
    t100: f64,
    t100_p99: f64,
    complete: f64,
    reached: f64,
    copies: f64,
    bytes: f64,
    datagrams: f64,
    busiest_second: u64,
}

/// Spreads `rumors` rumors from random members, 5 s apart so that they do not share datagrams.
fn single(n: usize, loss: f64, rumors: usize, config: &Config, seed: u64) -> (Cluster, Spreading) {
    let mut cluster = Cluster::new(n, loss, config, seed);
    let gap = 5_000;
    for i in 0..rumors {
        let jitter = cluster.rng.below(1_000_000) as u64 * 1000;
        let site = cluster.rng.below(n);
        let at = Mono((i as u64 * gap + 1_000) * 1_000_000 + jitter);
        cluster.network.send(at, Event::Write { site, count: 1 });
    }
    cluster.run(Duration::from_millis((rumors as u64 + 1) * gap));
    let figures = cluster.figures();
    (cluster, figures)
}

fn load(n: usize, loss: f64, per_second: u64, seconds: u64, config: &Config, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(n, loss, config, seed);
    for _ in 0..per_second * seconds {
        let site = cluster.rng.below(n);
        let at = cluster.rng.below((seconds * 1_000_000_000) as usize) as u64;
        cluster.network.send(Mono(1_000_000 + at), Event::Write { site, count: 1 });
    }
    cluster
}

#[test]
fn rumor_reaches_100_members_within_the_latency_and_traffic_targets() {
    let (cluster, f) = single(100, 0.0, 60, &Config::lan(), 1);
    assert_eq!(f.complete, 1.0, "{f:?}");
    // The byte limit is 950 B (measured with 24 B headers) plus 10%, plus 12 B for each of 14.4 datagrams,
    // because encrypted headers take 36 B.
    assert!(f.copies <= 1.3 && f.t100 <= 150.0 && f.bytes <= 1_217.0, "{f:?}");
    assert!(cluster.sites.iter().all(|s| s.rumors.hot() == 0 && s.rumors.wants.pending.is_empty()));
    assert!(cluster.sites.iter().all(|s| s.rumors.deadline() == Mono::FAR), "nothing hot, nothing due");
}

#[test]
fn two_members_exchange_a_rumor_in_the_first_flush() {
    let (_, f) = single(2, 0.0, 60, &Config::lan(), 3);
    assert_eq!((f.complete, f.copies <= 1.0), (1.0, true), "{f:?}");
    assert!(f.t100 <= 5.4, "{f:?}");
}

#[test]
fn slow_sustained_load_stays_within_the_budget_and_arrives() {
    let mut cluster = load(100, 0.05, 1000, 1, &Config::lan(), 4);
    cluster.run(Duration::from_secs(4));
    let f = cluster.figures();
    assert!(f.reached >= 0.9999 && f.copies <= 1.31, "{f:?}");
    assert!(f.t99 <= 150.0 && f.bytes <= 262.0, "{f:?}");
    assert!(f.busiest_second <= 320_000, "B + B/4: {f:?}");
}

#[test]
fn slow_overload_delays_entries_but_not_statements() {
    let config = Config { bytes_per_second_max: 100_000, ..Config::lan() };
    let mut cluster = load(100, 0.05, 1500, 1, &config, 4);
    for i in 0..30u64 {
        let site = cluster.rng.below(100);
        cluster.network.send(Mono((300 + i * 45) * 1_000_000), Event::MemberNews { site });
    }
    cluster.run(Duration::from_secs(4));
    let f = cluster.figures();
    assert!(f.busiest_second <= 125_000, "{f:?}");
    assert!(
        cluster.news_arrived.values().all(|times| times.len() == 100 && times[99] <= Duration::from_secs(1))
    );
}

#[test]
fn rumor_reaches_100_members_with_5_percent_loss() {
    let (_, f) = single(100, 0.05, 60, &Config::lan(), 2);
    assert_eq!(f.complete, 1.0, "{f:?}");
    assert!(f.copies <= 1.3 && f.t100 <= 185.0, "{f:?}");
}
