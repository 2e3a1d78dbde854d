//! A simulated network of members, each with a member table, `Join`, `Transfer` and a minimal stand-in for the
//! engine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::testing::{Network, Step};

use crate::coordination::forming::{Census, Forming, LockClock, Observations, SeedState, View};
use crate::membership::join::{
    HOP_REFUSED, HelloVerdict, Join, JoinAction, Phase, PullProgress, WelcomeVerdict,
};
use crate::replication::transfer::{self, Delivered, Transfer};
use crate::rng::Rng;
use crate::shared::budget::{Budget, Class};
use crate::shared::config::{Config, Seed};
use crate::shared::entry::{Entry, Version};
use crate::shared::member::{Generation, Incarnation, Liveness, Member, MemberId, Profile};
use crate::shared::member_table::{MemberTable, Merged};
use crate::shared::output::StreamId;
use crate::shared::record::{Record, RecordHasher, RumorId, Tree};
use crate::shared::wire::{Cluster, Message, Page, message_bytes};
use crate::time::{Mono, Now, Stamp, Wall};

pub(super) const LATENCY: Duration = Duration::from_micros(500);
const START_MS: u64 = 1_700_000_000_000;

pub(super) fn address(n: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, (n >> 8) as u8, n as u8], 7946))
}

pub(super) fn member(name: &str, generation: u64, id: u64, address: SocketAddr) -> Member {
    let profile = Profile {
        name: name.into(),
        generation: Generation(generation),
        id: MemberId(id),
        revision: 0,
        address,
        tags: [("zone".to_owned(), "a".to_owned())].into(),
    };
    Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
}

pub(super) fn seed(address: SocketAddr) -> Seed {
    Seed { name: address.to_string(), addresses: Ok(vec![address]) }
}

/// The CLUSTER message that every member sends.
pub(super) fn cluster() -> Cluster {
    Cluster { ids: vec![1], ..Cluster::default() }
}

pub(super) struct Peer {
    /// The socket's actual address, which may differ from the advertised one.
    pub(super) bound: SocketAddr,
    /// A second address at which the socket receives, but from which it never responds.
    pub(super) alias: Option<SocketAddr>,
    pub(super) up: bool,
    pub(super) accepts_streams: bool,
    pub(super) island: u8,
    pub(super) member_table: MemberTable,
    pub(super) join: Join,
    pub(super) forming: Forming,
    config: Config,
    pub(super) transfer: Transfer,
    pub(super) budget: Budget,
    pub(super) rng: Rng,
    pub(super) entries: BTreeMap<u64, Arc<Entry>>,
    pub(super) log: Vec<(Mono, JoinAction)>,
    pub(super) contacts: usize,
    pub(super) readmitted: usize,
    pub(super) contact_every: Option<Duration>,
    contact_at: Mono,
    next_odd: u64,
    pub(super) pages: Vec<(u64, bool)>,
}

struct NoObservations;

impl Observations for NoObservations {}

impl Peer {
    pub(super) fn view(&self) -> View<'_> {
        View {
            config: &self.config,
            member_table: &self.member_table,
            seeds: self.join.seeds(),
            observed: &NoObservations,
            join: self.join.status(),
            is_leaving: false,
            clock: LockClock { offset: 1 },
            resumed_at: None,
        }
    }
    pub(super) fn census(&self, port_state: impl Fn(SocketAddr) -> SeedState) -> Census {
        Census::take(&self.view(), port_state)
    }
    pub(super) fn waits_for_seeds(&self) -> bool {
        self.forming.waits_for_seeds(&self.view())
    }
    pub(super) fn count(&self, fit: impl Fn(&JoinAction) -> bool) -> usize {
        self.log.iter().filter(|(_, a)| fit(a)).count()
    }
    pub(super) fn at(&self, fit: impl Fn(&JoinAction) -> bool) -> Option<Duration> {
        self.log.iter().find(|(_, a)| fit(a)).map(|(at, _)| at.since(Mono(0)))
    }
    pub(super) fn phase(&self) -> Phase {
        self.join.phase()
    }
    pub(super) fn failures(&self) -> Vec<String> {
        let failed = |a: &JoinAction| match a {
            JoinAction::SeedFailed { error, .. } => Some(error.text.clone()),
            _ => None,
        };
        self.log.iter().filter_map(|(_, a)| failed(a)).collect()
    }
}

pub(super) enum Event {
    Datagram { to: SocketAddr, from: SocketAddr, sender: MemberId, message: Message },
    Open { by: usize, stream: StreamId, to: SocketAddr },
    Frame { at: usize, stream: StreamId, sender: MemberId, message: Message },
    Writable { at: usize, stream: StreamId },
    Closed { at: usize, stream: StreamId },
}

pub(super) struct World {
    pub(super) config: Config,
    pub(super) now: Now,
    pub(super) peers: Vec<Peer>,
    pub(super) loss: f64,
    pub(super) lose_pages_only: bool,
    /// Breaks each stream after this many frames.
    pub(super) break_after: Option<usize>,
    pub(super) frames: BTreeMap<StreamId, usize>,
    pub(super) breaks: usize,
    /// Number of datagrams sent by member 0. `bytes` is their size, including headers and seal.
    pub(super) datagrams: u64,
    pub(super) bytes: u64,
    /// Whether new members are announced to all known members.
    pub(super) rumors: bool,
    pub(super) biggest: usize,
    network: Network<Event>,
    links: BTreeMap<(usize, StreamId), (usize, StreamId)>,
    last_timeout: Mono,
    same_time: u32,
    rng: Rng,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        World {
            config: Config::lan(),
            now: Now { mono: Mono(0), wall: Wall(START_MS) },
            peers: Vec::new(),
            loss: 0.0,
            lose_pages_only: false,
            break_after: None,
            frames: BTreeMap::new(),
            breaks: 0,
            datagrams: 0,
            bytes: 0,
            rumors: true,
            biggest: 0,
            network: Network::default(),
            links: BTreeMap::new(),
            last_timeout: Mono(0),
            same_time: 0,
            rng: Rng::from_number(seed),
        }
    }

    /// Adds a member whose name, address and ID derive from its index.
    pub(super) fn add(&mut self) -> usize {
        let n = self.peers.len();
        let generation = self.now.wall.0;
        self.add_as(member(&format!("m{n}"), generation, 1000 + n as u64, address(n)), address(n))
    }

    pub(super) fn add_as(&mut self, me: Member, bound: SocketAddr) -> usize {
        let n = self.peers.len();
        let mut rng = Rng::from_number(self.rng.u64());
        let hasher = RecordHasher::new("test");
        let member_table = MemberTable::new(hasher, me, rng.u64(), 16_384, Duration::from_secs(86_400));
        let mut join = Join::new(&self.config, self.now, &mut rng);
        join.restore_cluster(1);
        self.peers.push(Peer {
            bound,
            alias: None,
            up: true,
            accepts_streams: true,
            island: 0,
            member_table,
            join,
            forming: Forming::new(&self.config, self.now),
            config: self.config.clone(),
            transfer: Transfer::new(&self.config, self.now),
            budget: Budget::new(self.config.datagram_rate(), self.now.mono),
            rng,
            entries: BTreeMap::new(),
            log: Vec::new(),
            contacts: 0,
            readmitted: 0,
            contact_every: None,
            contact_at: Mono(0),
            next_odd: 1,
            pages: Vec::new(),
        });
        n
    }

    /// Creates `members` members that join through the first one, `pause` apart.
    pub(super) fn joined(seed_of_run: u64, members: usize, pause: Duration) -> World {
        let mut world = World::new(seed_of_run);
        for n in 0..members {
            world.add();
            world.start(n, if n == 0 { vec![] } else { vec![seed(address(0))] });
            world.run_for(pause);
        }
        world
    }

    pub(super) fn start(&mut self, n: usize, seeds: Vec<Seed>) {
        self.start_by(n, seeds, usize::MAX);
    }

    pub(super) fn start_by(&mut self, n: usize, seeds: Vec<Seed>, asked: usize) {
        let p = &mut self.peers[n];
        p.join.start(self.now, seeds, asked, &p.member_table, &mut p.rng);
        self.drain(n);
    }

    /// Gives member `n` `count` entries with values of `bytes` bytes.
    pub(super) fn fill(&mut self, n: usize, count: usize, bytes: usize) {
        for i in 0..count {
            let key = format!("key{i}");
            let version = Version { stamp: Stamp(i as u64 + 1), writer: MemberId(7) };
            let value = vec![i as u8; bytes].into();
            let entry = Entry { key: key.as_bytes().into(), value, version, tombstone: false, ttl_ms: None };
            let key_hash = self.peers[n].member_table.hasher().key_hash(key.as_bytes());
            self.peers[n].entries.insert(key_hash, Arc::new(entry));
        }
    }

    pub(super) fn run_for(&mut self, d: Duration) {
        let until = self.now.mono + d;
        self.run_until(until, |_| false);
    }

    /// Runs until `done` holds or the time reaches `until`. Returns whether `done` holds.
    pub(super) fn run_until(&mut self, until: Mono, done: impl Fn(&World) -> bool) -> bool {
        loop {
            if done(self) {
                return true;
            }
            let timer = self.peers.iter().filter(|p| p.up).map(deadline).min().unwrap_or(Mono::FAR);
            let mut now = self.now.mono;
            let step = self.network.step(&mut now, timer, until);
            self.set(now);
            match step {
                Some(Step::Deliver(event)) => self.handle(event),
                Some(Step::Timeout) => {
                    for n in 0..self.peers.len() {
                        if self.peers[n].up && deadline(&self.peers[n]) <= self.now.mono {
                            self.timeout(n);
                        }
                    }
                }
                None => return done(self),
            }
        }
    }

    fn set(&mut self, to: Mono) {
        let to = to.max(self.now.mono);
        self.now = Now { mono: to, wall: Wall(START_MS + to.0 / 1_000_000) };
    }

    fn timeout(&mut self, n: usize) {
        let now = self.now;
        let p = &mut self.peers[n];
        p.join.handle_timeout(now, &p.member_table, &mut p.rng);
        p.transfer.handle_timeout(now, &p.member_table);
        if let Some(every) = p.contact_every.filter(|_| p.contact_at <= now.mono) {
            p.contact_at = now.mono + every;
            p.join.contact_seed(now, &p.member_table, &mut p.rng);
        }
        self.drain(n);
        self.same_time = if self.last_timeout == now.mono { self.same_time + 1 } else { 0 };
        self.last_timeout = now.mono;
        assert!(self.same_time < 100, "a timer that stays due");
    }

    pub(super) fn push(&mut self, after: Duration, event: Event) {
        self.network.send(self.now.mono + after, event);
    }

    pub(super) fn send(&mut self, n: usize, to: SocketAddr, message: Message) {
        let (from, sender) = (self.peers[n].bound, self.peers[n].member_table.my_id());
        let bytes = message_bytes(&message);
        if n == 0 {
            self.datagrams += 1;
            self.bytes += bytes as u64 + 64;
        }
        self.biggest = self.biggest.max(bytes);
        let fits = !self.lose_pages_only || matches!(message, Message::Page(_));
        if fits && self.rng.chance(self.loss) {
            return;
        }
        self.push(LATENCY, Event::Datagram { to, from, sender, message });
    }

    fn by_address(&self, to: SocketAddr, island: u8) -> Option<usize> {
        self.peers.iter().position(|p| (p.bound == to || p.alias == Some(to)) && p.up && p.island == island)
    }

    fn handle(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::Datagram { to, from, sender, message } => {
                let island = self.peers.iter().find(|p| p.bound == from).map_or(0, |p| p.island);
                if let Some(n) = self.by_address(to, island) {
                    self.datagram(n, from, sender, message);
                    self.drain(n);
                }
            }
            Event::Open { by, stream, to } => {
                let other = self.by_address(to, self.peers[by].island);
                match other.filter(|&o| self.peers[o].accepts_streams) {
                    Some(other) => {
                        let theirs = StreamId(self.peers[other].next_odd);
                        self.peers[other].next_odd += 2;
                        self.links.insert((by, stream), (other, theirs));
                        self.links.insert((other, theirs), (by, stream));
                        let from = self.peers[by].bound;
                        self.peers[other].transfer.handle_accepted(now, theirs, from);
                        self.peers[by].transfer.handle_opened(now, stream);
                        self.drain(other);
                        self.drain(by);
                    }
                    None => self.handle(Event::Closed { at: by, stream }),
                }
            }
            Event::Writable { at, stream } => {
                self.peers[at].transfer.handle_writable(now, stream);
                self.drain(at);
            }
            Event::Closed { at, stream } => {
                let p = &mut self.peers[at];
                p.transfer.handle_closed(now, stream, &p.member_table);
                self.drain(at);
            }
            Event::Frame { at, stream, sender, message } => {
                if !self.peers[at].up || !self.links.contains_key(&(at, stream)) {
                    return;
                }
                let p = &mut self.peers[at];
                if p.member_table.liveness(sender).is_none() {
                    p.transfer.refuse(now, stream, &p.member_table);
                } else {
                    match p.transfer.handle_message(now, stream, sender, message, &p.member_table) {
                        Delivered::Page(page) => self.page(at, sender, &page, true),
                        Delivered::Nothing => {}
                        other => panic!("{other:?}"),
                    }
                }
                self.drain(at);
            }
        }
    }

    fn merge(&mut self, n: usize, record: &Member) -> Merged {
        let now = self.now;
        let p = &mut self.peers[n];
        let merged = p.member_table.merge(now, record);
        match merged {
            Merged::MyName => p.join.handle_name_rival(now, record, &p.member_table),
            Merged::Replaced { old, .. } => p.join.handle_gone(now, old),
            _ => {}
        }
        merged
    }

    fn page(&mut self, n: usize, from: MemberId, page: &Page, stream: bool) {
        let now = self.now;
        let p = &mut self.peers[n];
        if p.join.handle_page(now, from, page, &p.member_table) == PullProgress::Ignored {
            return;
        }
        p.pages.push((page.from, stream));
        for member in page.records.members() {
            self.merge(n, member);
        }
        for entry in page.records.entries() {
            let key_hash = self.peers[n].member_table.hasher().key_hash(entry.key);
            self.peers[n].entries.insert(key_hash, entry.to_entry().into());
        }
    }

    fn admit(&mut self, n: usize, record: &Member, spread: bool) {
        self.merge(n, record);
        let now = self.now;
        let p = &mut self.peers[n];
        if p.member_table.get(record.id()).is_none() {
            return;
        }
        if let Some(welcome) = p.join.welcome(now, record.id(), 0, &p.member_table, &mut p.rng) {
            self.send(n, record.address(), welcome);
        }
        if spread {
            self.flood(n, record);
        }
    }

    /// Stands in for gossip by sending the record to all known members.
    fn flood(&mut self, n: usize, record: &Member) {
        if !self.rumors {
            return;
        }
        let p = &self.peers[n];
        let known = p.member_table.iter().filter(|m| m.id() != p.member_table.my_id());
        let all: Vec<SocketAddr> = known.map(|m| m.address()).collect();
        for to in all {
            self.send(n, to, Message::member(0, record.clone()));
        }
    }

    fn datagram(&mut self, n: usize, from: SocketAddr, sender: MemberId, message: Message) {
        let now = self.now;
        let p = &mut self.peers[n];
        if sender == p.member_table.my_id() {
            p.join.handle_own_datagram(now, from, &p.member_table, &mut p.rng);
            return;
        }
        p.join.handle_sender_alive(now, sender);
        let known = p.member_table.liveness(sender).is_some();
        match message {
            Message::Hello { cookie, spread, member } => {
                match p.join.handle_hello(
                    now,
                    cookie,
                    spread,
                    &member,
                    Some(&cluster()),
                    &p.member_table,
                    &mut p.rng,
                ) {
                    HelloVerdict::Accept { spread } => self.admit(n, &member, spread),
                    HelloVerdict::Reply { message } => self.send(n, member.address(), message),
                    HelloVerdict::Drop => {}
                }
            }
            Message::Challenge { cookie } => {
                p.join.handle_challenge(now, from, sender, cookie, &p.member_table)
            }
            Message::Welcome { member, peers } => {
                let verdict = p.join.handle_welcome(now, from, &member, &peers, &cluster(), &p.member_table);
                p.contacts += usize::from(verdict == WelcomeVerdict::Contact);
                p.readmitted += usize::from(verdict == WelcomeVerdict::Readmitted);
                if verdict != WelcomeVerdict::Ignored {
                    self.merge(n, &member);
                }
            }
            Message::Record { hop: HOP_REFUSED, record: Record::Member(m) } => {
                p.join.handle_refusal(now, from, &m, &p.member_table);
            }
            _ if !known => {
                if let Some(challenge) = p.join.challenge(now, from, sender) {
                    self.send(n, from, challenge);
                }
            }
            Message::Record { record: Record::Member(m), .. } => {
                let news = self.merge(n, &m) == Merged::New;
                if news {
                    self.flood(n, &m);
                }
            }
            Message::Ping { seq, .. } => {
                let ack = Message::Ack { seq, flags: Default::default(), origin: None };
                let to = p.member_table.profile(sender).unwrap().address;
                self.send(n, to, ack);
            }
            Message::Ack { seq, .. } => _ = p.join.handle_ack(sender, seq),
            Message::Pull { tree, cursor } => {
                let allowance = p.budget.available(now.mono, Class::Members);
                let pages = p.join.serve_pull(now, tree, cursor, allowance, &p.member_table, &|_| None);
                let to = p.member_table.profile(sender).unwrap().address;
                for page in pages {
                    let bytes = message_bytes(&page) + 36 + 28;
                    assert!(self.peers[n].budget.try_spend(now.mono, Class::Members, bytes));
                    self.send(n, to, page);
                }
            }
            Message::Page(page) => self.page(n, sender, &page, false),
            _ => {}
        }
    }

    pub(super) fn drain(&mut self, n: usize) {
        let now = self.now;
        loop {
            let p = &mut self.peers[n];
            if p.forming.founds_at(&p.view()) <= now.mono {
                p.join.become_ready();
            }
            if let Some(action) = p.join.poll_action() {
                match &action {
                    JoinAction::SendTo { to, message } => {
                        let (to, message) = (*to, message.clone());
                        self.send(n, to, message);
                    }
                    JoinAction::PullStream { tree, address, cursor, .. } => {
                        p.transfer.pull(now, *tree, *address, *cursor, &p.member_table);
                    }
                    JoinAction::Admit { member, spread } => {
                        let (member, spread) = (member.clone(), *spread);
                        self.admit(n, &member, spread);
                    }
                    JoinAction::Renew { generation } => {
                        let id = MemberId(p.rng.u64().max(1));
                        p.member_table.replace_own_instance(now.mono, *generation, id);
                    }
                    _ => {}
                }
                self.peers[n].log.push((now.mono, action));
                continue;
            }
            let mut source =
                Served { now, join: &mut p.join, member_table: &p.member_table, entries: &p.entries };
            let Some(action) = p.transfer.poll_action(now, &mut p.budget, &mut source) else { return };
            match action {
                transfer::TransferAction::Open { stream, to } => {
                    self.push(LATENCY, Event::Open { by: n, stream, to })
                }
                transfer::TransferAction::SendFrame { stream, message } => self.frame(n, stream, message),
                transfer::TransferAction::Close { stream } => {
                    if let Some((at, stream)) = self.unlink(n, stream) {
                        self.push(LATENCY, Event::Closed { at, stream });
                    }
                }
                transfer::TransferAction::PullFailed { tree, busy } => {
                    p.join.handle_pull_failed(now, tree, busy)
                }
                transfer::TransferAction::Began { .. }
                | transfer::TransferAction::Missing { .. }
                | transfer::TransferAction::GaveUp { .. }
                | transfer::TransferAction::SourcesGone
                | transfer::TransferAction::SendBulk { .. }
                | transfer::TransferAction::SendFailed { .. } => {}
            }
        }
    }

    fn unlink(&mut self, n: usize, stream: StreamId) -> Option<(usize, StreamId)> {
        let other = self.links.remove(&(n, stream))?;
        self.links.remove(&other);
        Some(other)
    }

    fn frame(&mut self, n: usize, stream: StreamId, message: Message) {
        let Some(&(at, theirs)) = self.links.get(&(n, stream)) else { return };
        let sent = self.frames.entry(stream).or_default();
        *sent += 1;
        if self.break_after.is_some_and(|after| *sent > after) {
            *sent = 0;
            self.breaks += 1;
            self.unlink(n, stream);
            self.push(LATENCY, Event::Closed { at: n, stream });
            self.push(LATENCY, Event::Closed { at, stream: theirs });
            return;
        }
        let sender = self.peers[n].member_table.my_id();
        self.push(LATENCY, Event::Frame { at, stream: theirs, sender, message });
        self.push(LATENCY, Event::Writable { at: n, stream });
    }

    /// Whether the live members in the member table of `n` are exactly `ids`.
    pub(super) fn sees(&self, n: usize, ids: impl Iterator<Item = usize>) -> bool {
        let view: BTreeSet<MemberId> = self.peers[n].member_table.live_ids().collect();
        view == ids.map(|m| self.peers[m].member_table.my_id()).collect()
    }

    /// The members that `n` knows directly or transitively.
    pub(super) fn reached_from(&self, n: usize) -> BTreeSet<MemberId> {
        let mut reached = BTreeSet::from([self.peers[n].member_table.my_id()]);
        loop {
            let views = self.peers.iter().filter(|p| reached.contains(&p.member_table.my_id()));
            let next: BTreeSet<MemberId> = views.flat_map(|p| p.member_table.live_ids()).collect();
            if next == reached {
                return reached;
            }
            reached = next;
        }
    }

    pub(super) fn queue_is_empty(&self) -> bool {
        self.network.in_flight().next().is_none()
    }
}

fn deadline(p: &Peer) -> Mono {
    let contact = if p.contact_every.is_some() { p.contact_at } else { Mono::FAR };
    p.join.deadline().min(p.transfer.deadline()).min(contact).min(p.forming.founds_at(&p.view()))
}

struct Served<'a> {
    now: Now,
    join: &'a mut Join,
    member_table: &'a MemberTable,
    entries: &'a BTreeMap<u64, Arc<Entry>>,
}

impl transfer::StreamSource for Served<'_> {
    fn record(&mut self, _: RumorId) -> Option<(u8, Record)> {
        None
    }
    fn page(&mut self, tree: Tree, from: u64, bytes_max: usize) -> Page {
        if tree == Tree::Members {
            return self.join.members_page(self.now, from, bytes_max, self.member_table, &|_| None);
        }
        let mut page = Page {
            tree,
            from,
            next: u64::MAX,
            last: true,
            records: Default::default(),
            statements: Vec::new(),
        };
        let mut bytes = 0;
        for (&key_hash, entry) in self.entries.range(from..) {
            bytes += entry.key.len() + entry.value.len() + 32;
            if bytes > bytes_max && !page.records.is_empty() {
                (page.next, page.last) = (key_hash, false);
                break;
            }
            page.records.push(Record::Entry(entry.clone()));
        }
        page
    }
}
