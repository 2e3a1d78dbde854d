//! The test harness: members with a store, a member table and anti-entropy, connected by a lossy network.

mod bounds;
mod collisions;
mod costs;
mod hold_offs;
mod rules;

use std::collections::BTreeMap;
use std::sync::Arc;

use hearsay_base::testing::{Network, Step};

use super::members::MemberIndex;
use super::*;
use crate::shared::budget::Class;
use crate::shared::entry::{Entry, Version};
use crate::shared::member::{Generation, Incarnation, Liveness, Member, Profile};
use crate::shared::member_table::{MemberTable, Merged};
use crate::shared::record::{Record, RecordHasher};
use crate::shared::replica::Replica;
use crate::shared::wire::{Compared, ListRange, WalkItem, message_bytes};
use crate::state::store::{MergedEntry, Store};
use crate::time::{Stamp, Wall};

const START_MS: u64 = 1_700_000_000_000;
/// Bytes of header and encryption overhead in each datagram.
const HEAD_BYTES: usize = 12 + 24;

struct Peer {
    id: MemberId,
    store: Store,
    member_table: MemberTable,
    index: MemberIndex,
    sync: Reconciler,
    budget: Budget,
    ended: Vec<(Tree, u64, bool)>,
    /// How many of the ended sessions count as a match.
    completed: usize,
    beats: Vec<MemberId>,
}

impl Peer {
    fn poll_action(&mut self, now: Now, max_payload: usize) -> Option<SyncAction> {
        let mut find = |id| {
            let entries = self.store.find_all(id).into_iter().map(Record::Entry).map(Found::Record);
            entries.chain(self.index.find(&self.member_table, id)).collect()
        };
        let mut source = RepairSource { find: &mut find, max_payload: &mut |_| max_payload };
        self.sync.poll_action(now, &mut self.budget, &mut source)
    }
}

struct TestReplicas<'a>(&'a mut Store, &'a MemberTable, &'a mut MemberIndex);

impl Replicas for TestReplicas<'_> {
    fn root(&mut self, now: Now, tree: Tree, settled: Second) -> Option<u32> {
        match tree {
            Tree::Members => Some(self.1.root()),
            Tree::Entries => self.0.settled_root(now, settled),
        }
    }
    fn view(&mut self, now: Now, tree: Tree, settled: Second) -> Option<Box<dyn Replica + '_>> {
        match tree {
            Tree::Members => Some(Box::new(self.2.view(self.1))),
            Tree::Entries => self.0.view(now, settled),
        }
    }
}

struct Net {
    peers: Vec<Peer>,
    /// Each packet holds a sender, a receiver and a datagram's messages. Times are in microseconds.
    network: Network<(usize, usize, Vec<Message>), u64>,
    now_us: u64,
    loss: f64,
    /// Drops the next datagram for which this returns `true`, given its sender and messages.
    lose_next: Option<fn(usize, &[Message]) -> bool>,
    /// The second up to which responders assume that the requester has all their entries.
    synced: Option<Second>,
    /// Whether the peers reject every received entry.
    refuse: bool,
    rng: Rng,
    config: Config,
    hasher: RecordHasher,
    datagrams: u64,
    bytes: u64,
    by_kind: BTreeMap<&'static str, (u64, u64)>,
}

fn member(i: usize) -> Member {
    let profile = Profile {
        name: format!("member-{i}").into(),
        generation: Generation(START_MS),
        id: MemberId(1000 + i as u64),
        revision: 0,
        address: std::net::SocketAddr::from(([127, 0, 0, 1], 1000 + i as u16)),
        tags: BTreeMap::new(),
    };
    Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
}

fn kind(message: &Message) -> &'static str {
    match message {
        Message::Walk { .. } => "walk",
        Message::Diff { .. } => "diff",
        Message::List { .. } | Message::PartialList { .. } => "list",
        Message::IHave { .. } => "ihave",
        Message::Want { .. } => "want",
        Message::Record { .. } => "record",
        Message::Claims(_) => "claims",
        _ => "other",
    }
}

impl Net {
    fn new(count: usize, loss: f64, seed: u64) -> Net {
        let mut config = Config::lan();
        config.datagram_bytes_per_second_max = 100_000_000;
        Net::with(config, count, loss, seed)
    }

    fn with(config: Config, count: usize, loss: f64, seed: u64) -> Net {
        Net::hashed(config, count, loss, seed, RecordHasher::new("sync"))
    }

    fn hashed(config: Config, count: usize, loss: f64, seed: u64, hasher: RecordHasher) -> Net {
        let mut rng = Rng::from_number(seed);
        let peers = (0..count)
            .map(|i| {
                let mut member_table = MemberTable::new(
                    hasher.clone(),
                    member(i),
                    7,
                    config.limits.members_max,
                    config.forget_dead_after,
                );
                for other in (0..count).filter(|&o| o != i) {
                    member_table.merge(Now { mono: Mono(0), wall: Wall(START_MS) }, &member(other));
                }
                let mut sync = Reconciler::new(&config, &mut rng);
                sync.set_rtt(Duration::from_millis(2));
                Peer {
                    id: member(i).id(),
                    store: Store::new(&config, hasher.clone()),
                    member_table,
                    index: MemberIndex::default(),
                    sync,
                    budget: Budget::new(config.datagram_rate(), Mono(0)),
                    ended: Vec::new(),
                    completed: 0,
                    beats: Vec::new(),
                }
            })
            .collect();
        Net {
            peers,
            network: Network::default(),
            now_us: 200_000_000,
            loss,
            lose_next: None,
            synced: None,
            refuse: false,
            rng,
            config,
            hasher,
            datagrams: 0,
            bytes: 0,
            by_kind: BTreeMap::new(),
        }
    }

    fn now(&self) -> Now {
        Now { mono: Mono(self.now_us * 1000), wall: Wall(START_MS + self.now_us / 1000) }
    }

    fn settled(&self) -> Second {
        self.now().wall.second().minus(3)
    }

    fn send(&mut self, from: usize, to: MemberId, messages: Vec<Message>) {
        let to = self.peers.iter().position(|p| p.id == to).expect("known");
        let mut bytes = 0;
        for message in &messages {
            bytes += message_bytes(message);
            let of_kind = self.by_kind.entry(kind(message)).or_default();
            *of_kind = (of_kind.0 + 1, of_kind.1 + message_bytes(message) as u64);
        }
        assert!(bytes <= self.config.max_payload(), "{bytes} B do not fit a datagram");
        self.datagrams += 1;
        self.bytes += (bytes + HEAD_BYTES) as u64;
        if self.lose_next.take_if(|like| like(from, &messages)).is_some() {
            return;
        }
        if !self.rng.chance(self.loss) {
            let delay_us = 300 + self.rng.below(700) as u64;
            self.network.send(self.now_us + delay_us, (from, to, messages));
        }
    }

    fn drain(&mut self, i: usize) {
        let (now, max_payload) = (self.now(), self.config.max_payload());
        while let Some(action) = self.peers[i].poll_action(now, max_payload) {
            match action {
                SyncAction::Send { to, messages } => {
                    let bytes: usize = messages.iter().map(message_bytes).sum::<usize>() + HEAD_BYTES + 28;
                    assert!(
                        self.peers[i].budget.try_spend(now.mono, Class::Repair, bytes),
                        "the budget allows it"
                    );
                    self.send(i, to, messages);
                }
                SyncAction::ConfirmBeat { to } => self.peers[i].beats.push(to),
                SyncAction::SessionEnded { tree, transferred, uninterrupted, complete, .. } => {
                    self.peers[i].completed += usize::from(complete);
                    self.peers[i].ended.push((tree, transferred, uninterrupted))
                }
            }
        }
    }

    fn receive(&mut self, from: usize, to: usize, message: Message) {
        let now = self.now();
        let from_id = self.peers[from].id;
        let p = &mut self.peers[to];
        let mut both = TestReplicas(&mut p.store, &p.member_table, &mut p.index);
        match message {
            Message::Walk { .. }
            | Message::Diff { .. }
            | Message::List { .. }
            | Message::PartialList { .. } => {
                p.sync.handle_message(now, from_id, &message, self.synced, &mut both);
            }
            Message::Busy { tree: Some(tree), .. } => p.sync.handle_busy(now, from_id, tree),
            Message::Busy { id: Some(id), .. } => p.sync.handle_missing(now, from_id, id),
            Message::IHave { repair: true, large: false, ids } => {
                let (store, member_table, index) = (&p.store, &p.member_table, &mut p.index);
                let mut known = |id| match store.known(id) {
                    Known::No if !index.find(member_table, id).is_empty() => Known::Yes,
                    known => known,
                };
                p.sync.handle_ihave(now, from_id, false, &ids, &mut known);
            }
            Message::Want { ids, .. } => p.sync.handle_want(now, from_id, &ids),
            Message::Record { record: Record::Entry(entry), .. } => {
                let id = self.hasher.entry_rumor(&entry);
                if self.refuse {
                    p.sync.handle_arrived(now, id, MergeOutcome::Rejected);
                    return;
                }
                match p.store.merge(now, &entry) {
                    MergedEntry::Accepted { .. } => {
                        p.sync.handle_arrived(now, id, MergeOutcome::Stored);
                    }
                    MergedEntry::Outdated { newer } => {
                        if p.sync.handle_arrived(now, id, MergeOutcome::Known).wanted {
                            p.sync.handle_outdated(now, from_id, newer);
                        }
                    }
                    MergedEntry::Known | MergedEntry::Refused(_) => {
                        p.sync.handle_arrived(now, id, MergeOutcome::Known);
                    }
                }
            }
            Message::Record { record: Record::Member(member), .. } => {
                let id = self.hasher.member_rumor(&member.profile);
                let is_new = p.member_table.merge(now, &member) != Merged::Unchanged;
                p.sync.handle_arrived(now, id, MergeOutcome::of(is_new));
            }
            Message::Claims(statements) => {
                for statement in statements {
                    let merged = p.member_table.merge_status(
                        now.mono,
                        statement.id,
                        statement.incarnation,
                        statement.liveness,
                    );
                    if merged.is_ok_and(|was| was.is_some()) {
                        p.sync.handle_statement(now, from_id);
                    }
                }
            }
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Delivers datagrams and fires timers for `max` of virtual time.
    fn run(&mut self, max: Duration) {
        let end = self.now_us + max.as_micros() as u64;
        loop {
            let (deadline, i) = (0..self.peers.len())
                .map(|i| (self.peers[i].sync.deadline().0.div_ceil(1000), i))
                .min()
                .expect("peers");
            match self.network.step(&mut self.now_us, deadline, end) {
                Some(Step::Deliver((from, to, messages))) => {
                    for message in messages {
                        self.receive(from, to, message);
                    }
                    self.drain(to);
                }
                Some(Step::Timeout) => {
                    let now = self.now();
                    let p = &mut self.peers[i];
                    let mut both = TestReplicas(&mut p.store, &p.member_table, &mut p.index);
                    p.sync.handle_timeout(now, &mut both, &mut self.rng);
                    self.drain(i);
                }
                None => return,
            }
        }
    }

    /// Peer `a` compares its roots with those of peer `b`, as a BEAT and its ACK do.
    fn compare(&mut self, a: usize, b: usize, quick: bool) -> (Compared, Compared) {
        let (now, settled) = (self.now(), self.settled());
        let local = |p: &mut Peer| LocalRoots {
            members: p.member_table.root(),
            live_count: p.member_table.live_count(),
            entries: p.store.settled_root(now, settled).filter(|_| !p.store.is_full()),
        };
        let own = local(&mut self.peers[a]);
        let roots = Roots {
            members: own.members,
            entries: own.entries.unwrap_or(0),
            live_count: own.live_count as u16,
        };
        let remote = local(&mut self.peers[b]);
        let (members, entries) = compare(Some(&roots), Some(&remote));
        let comparison =
            Comparison { peer: self.peers[b].id, sent_at: now.mono, roots, settled, members, entries, quick };
        self.peers[a].sync.handle_comparison(now, &comparison, &mut self.rng);
        (members, entries)
    }

    fn put(&mut self, i: usize, entry: &Arc<Entry>) {
        let now = self.now();
        let merged = self.peers[i].store.merge(now, entry);
        assert!(matches!(merged, MergedEntry::Accepted { .. }), "{merged:?}");
    }

    /// Gives both peers `n` common entries, then `d` differences: 2/5 are missing at each peer, 1/5 have
    /// different versions.
    fn differ(&mut self, n: usize, d: usize) {
        for k in 0..n {
            let entry = entry(k, 0);
            for i in 0..self.peers.len() {
                self.put(i, &entry);
            }
        }
        for k in 0..d {
            match k % 5 {
                0 | 1 => self.put(0, &entry(n + k, 0)),
                2 | 3 => self.put(1, &entry(n + k, 0)),
                _ => {
                    let key = k * 7919 % n;
                    self.put(k % 2, &entry(key, 1 + k as u64));
                    self.put((k + 1) % 2, &entry(key, 100_000 + k as u64));
                }
            }
        }
        self.datagrams = 0;
        self.bytes = 0;
    }

    fn is_equal(&mut self) -> bool {
        let sums: Vec<u128> = self.peers.iter().map(|p| p.store.live_sum()).collect();
        sums.iter().all(|s| *s == sums[0])
    }

    fn reset(&mut self) {
        (self.datagrams, self.bytes) = (0, 0);
        self.by_kind.clear();
    }
}

/// An entry whose record takes 104 B: key 16 B, value 60 B.
fn entry(k: usize, version: u64) -> Arc<Entry> {
    Arc::new(Entry {
        key: format!("key-{k:012}").as_bytes().into(),
        value: vec![b'v'; 60].into(),
        version: Version { stamp: Stamp(Stamp::at(Wall(START_MS)).0 + version), writer: MemberId(1000) },
        tombstone: false,
        ttl_ms: None,
    })
}
