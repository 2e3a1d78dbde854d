use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use hearsay_base::testing::{Network, Step};

use super::*;
use crate::shared::entry::{Entry, Version};
use crate::shared::member::{Generation, Incarnation, Liveness, Member, Profile};
use crate::shared::record::RecordHasher;
use crate::shared::wire::message_bytes;
use crate::time::{Now, Stamp, Wall};

/// Ids of `count` members, spread over the ring.
pub(super) fn ids(count: usize, seed: u64) -> Vec<MemberId> {
    let mut rng = Rng::from_number(seed);
    (0..count).map(|_| MemberId(rng.u64().max(1))).collect()
}

fn member(id: MemberId) -> Member {
    let profile = Profile {
        name: format!("member-{}", id.0).into(),
        generation: Generation(1),
        id,
        revision: crate::shared::member::TAKES_BATCHES,
        address: SocketAddr::from(([127, 0, 0, 1], 1)),
        tags: Default::default(),
    };
    Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
}

const START: Now = Now { mono: Mono(0), wall: Wall(1_000) };

/// The member table of the member `ids[0]`.
pub(super) fn member_table(members: &[MemberId]) -> MemberTable {
    let me = member(members[0]);
    let mut member_table =
        MemberTable::new(RecordHasher::new("test"), me, 7, 16_384, Duration::from_secs(86_400));
    for id in &members[1..] {
        member_table.merge(START, &member(*id));
    }
    member_table
}

pub(super) fn entry(key: &str, version: u64, writer: MemberId) -> Record {
    Record::Entry(Arc::new(Entry {
        key: key.as_bytes().into(),
        value: vec![7; 64].into(),
        version: Version { stamp: Stamp(version << 16), writer },
        tombstone: false,
        ttl_ms: None,
    }))
}

/// Forwards a record from `centre` through a span, and counts each member's copies in `got`. Returns the
/// depth of the tree.
fn deliver(
    member_table: &MemberTable,
    centre: MemberId,
    span: Span,
    got: &mut BTreeMap<MemberId, usize>,
) -> usize {
    let mut depth = 0;
    for block in tree::blocks(member_table, centre, span, 3) {
        let head = block.candidates(member_table).next().unwrap();
        *got.entry(head).or_default() += 1;
        if block.members > 1 {
            depth = depth.max(deliver(member_table, head, block.span, got));
        }
    }
    depth + 1
}

#[test]
fn tree_delivers_a_record_to_every_member_exactly_once() {
    for count in (1..60).chain([100, 101, 1000]) {
        let members = ids(count, count as u64);
        let member_table = member_table(&members);
        let (mut got, mut peers) = (BTreeMap::new(), BTreeSet::new());
        let depth = deliver(&member_table, members[0], tree::ring_after(ring_position(members[0])), &mut got);
        assert_eq!((got.len(), got.values().copied().max().unwrap_or(1)), (count - 1, 1), "{count} members");
        assert!(!got.contains_key(&members[0]));
        assert!(depth as f64 <= (count as f64).log(3.0) + 2.0, "{count} members, depth {depth}");
        for block in tree::blocks(&member_table, members[0], tree::ring_after(ring_position(members[0])), 3) {
            peers.extend(block.candidates(&member_table).next());
        }
        assert!(peers.len() as f64 <= 2.0 * (count as f64).log(3.0) + 2.0, "{count}: {}", peers.len());
    }
}

#[test]
fn spans_leave_no_gap_for_a_member_that_the_sender_does_not_know() {
    let members = ids(100, 1);
    let member_table = member_table(&members);
    let blocks = tree::blocks(&member_table, members[0], tree::ring_after(ring_position(members[0])), 3);
    let inside =
        |span: Span, place: u32| place.wrapping_sub(span.first) <= span.last.wrapping_sub(span.first);
    let mut spans: Vec<Span> = blocks.iter().map(|block| block.span).collect();
    spans.sort_by_key(|span| span.first.wrapping_sub(ring_position(members[0])));
    for pair in spans.windows(2) {
        assert_eq!(pair[1].first, pair[0].last.wrapping_add(1), "{pair:?}");
    }
    for id in &members[1..] {
        assert_eq!(spans.iter().filter(|span| inside(**span, ring_position(*id))).count(), 1);
    }
}

#[test]
fn members_compute_the_same_blocks_for_a_span() {
    let members = ids(200, 3);
    let (mine, theirs) = (member_table(&members), {
        let mut other = members.clone();
        other.swap(0, 7);
        member_table(&other)
    });
    let span = Span {
        first: ring_position(members[7]).wrapping_sub(1 << 30),
        last: ring_position(members[7]).wrapping_add(1 << 29),
    };
    let spans = |member_table: &MemberTable| -> Vec<Span> {
        tree::blocks(member_table, members[7], span, 3).iter().map(|block| block.span).collect()
    };
    assert!(spans(&mine).len() > 4 && spans(&mine) == spans(&theirs));
    // If that member is dead, the others still get one copy each.
    let mut without = member_table(&members);
    without.set_liveness(Mono(1), members[7], Liveness::Dead);
    let mut got = BTreeMap::new();
    deliver(&without, members[7], tree::ring_after(ring_position(members[7])), &mut got);
    assert_eq!((got.len(), got.values().copied().max()), (199, Some(1)));
}

#[test]
fn blocks_tolerate_shared_places_and_empty_spans() {
    let same =
        [MemberId(5), MemberId(1 << 40 | 9), MemberId(2 << 40 | 9), MemberId(3 << 40 | 9), MemberId(77)];
    let member_table = member_table(&same);
    for first in [0, 5, 6, 9, 10, 78, u32::MAX] {
        for last in [0, 4, 5, 9, 77, u32::MAX] {
            let span = Span { first, last };
            let blocks = tree::blocks(&member_table, same[0], span, 3);
            assert!(blocks.iter().map(|block| block.members).sum::<usize>() <= 5, "{span:?}");
            tree::member_at(&member_table, first);
        }
    }
    let mut got = BTreeMap::new();
    deliver(&member_table, same[0], tree::ring_after(5), &mut got);
    assert_eq!(got.len(), 4);
}

/// Members that run only the relay tree, on a network with a delay of 0.3 ms.
struct Cluster {
    members: Vec<MemberId>,
    relays: Vec<Relay>,
    member_tables: Vec<MemberTable>,
    budgets: Vec<Budget>,
    got: Vec<BTreeSet<RumorId>>,
    /// The record IDs announced to each member.
    announced_ids: Vec<BTreeSet<RumorId>>,
    /// Each packet holds a sender and its datagram.
    network: Network<(usize, Datagram)>,
    /// Returns whether datagrams are lost between this sender and receiver.
    broken: Box<dyn Fn(usize, usize) -> bool>,
    loss: f64,
    rng: Rng,
    now: Mono,
    datagrams: usize,
    hasher: RecordHasher,
}

impl Cluster {
    fn new(count: usize, config: &Config) -> Cluster {
        let members = ids(count, 11);
        let member_tables = (0..count).map(|me| {
            let mut order = members.clone();
            order.swap(0, me);
            member_table(&order)
        });
        Cluster {
            member_tables: member_tables.collect(),
            relays: (0..count).map(|_| Relay::new(config)).collect(),
            budgets: (0..count).map(|_| Budget::new(config.datagram_rate(), Mono(0))).collect(),
            got: vec![BTreeSet::new(); count],
            announced_ids: vec![BTreeSet::new(); count],
            members,
            network: Network::default(),
            broken: Box::new(|_, _| false),
            loss: 0.0,
            rng: Rng::from_number(5),
            now: Mono(0),
            datagrams: 0,
            hasher: RecordHasher::new("test"),
        }
    }

    fn id(&self, record: &Record) -> RumorId {
        match record {
            Record::Entry(entry) => self.hasher.entry_rumor(entry),
            Record::Member(member) => self.hasher.member_rumor(&member.profile),
        }
    }

    fn write(&mut self, site: usize, key: &str) -> RumorId {
        let record = entry(key, 1, self.members[site]);
        let id = self.id(&record);
        self.got[site].insert(id);
        assert!(self.relays[site].put_entry(self.now, record, id));
        self.drain(site);
        id
    }

    fn drain(&mut self, site: usize) {
        let now = self.now;
        let context = RelayContext {
            me: self.members[site],
            member_table: &self.member_tables[site],
            is_replaced: &|_, _, _| false,
            own_records_from: Mono(0),
            round_trip: Duration::from_millis(1),
        };
        while let Some(datagram) =
            self.relays[site].poll_datagram(now, &context, &mut self.budgets[site], &mut self.rng)
        {
            assert!(datagram.to != context.me);
            assert!(
                datagram.messages.iter().map(message_bytes).sum::<usize>() <= Config::lan().max_payload()
            );
            let to = self.members.iter().position(|id| *id == datagram.to).unwrap();
            self.datagrams += 1;
            if !self.rng.chance(self.loss) && !(self.broken)(site, to) {
                self.network.send(now + Duration::from_micros(300), (site, datagram));
            }
        }
        assert!(self.relays[site].deadline(Mono(0)) > now, "everything due was sent");
        self.relays[site].audit().unwrap();
    }

    fn arrive(&mut self, from: usize, datagram: Datagram) {
        let site = self.members.iter().position(|id| *id == datagram.to).unwrap();
        let now = self.now;
        self.relays[site].handle_header(self.members[from], HEADER_RELAYS);
        for message in datagram.messages {
            match message {
                Message::Relay { number, groups } => {
                    self.relays[site].handle_relay(now, self.members[from], number, groups, false);
                }
                Message::Relayed { refused, numbers } => {
                    self.relays[site].handle_relayed(now, self.members[from], refused, &numbers);
                }
                Message::Record { hop, record } => {
                    assert_eq!(hop, HOP_RELAYED);
                    let (id, span) = (self.id(&record), self.relays[site].next_record().unwrap());
                    let is_new = self.got[site].insert(id);
                    self.relays[site].handle_record(now, record, id, span, is_new);
                }
                Message::IHave { ids, .. } => self.announced_ids[site].extend(ids),
                other => panic!("{other:?}"),
            }
        }
        self.drain(site);
    }

    fn run(&mut self, until_ms: u64) {
        let until = Mono(until_ms * 1_000_000);
        loop {
            let timer = |site: usize| (self.relays[site].deadline(Mono(0)), site);
            let (deadline, site) = (0..self.relays.len()).map(timer).min().unwrap();
            match self.network.step(&mut self.now, deadline, until) {
                Some(Step::Deliver((from, datagram))) => self.arrive(from, datagram),
                Some(Step::Timeout) => self.drain(site),
                None => return,
            }
        }
    }

    /// The number of members that have this record.
    fn have(&self, id: RumorId) -> usize {
        self.got.iter().filter(|got| got.contains(&id)).count()
    }
}

#[test]
fn write_reaches_100_members_with_one_copy_each() {
    let mut cluster = Cluster::new(100, &Config::lan());
    let id = cluster.write(3, "a");
    cluster.run(2);
    assert_eq!(cluster.have(id), 100);
    cluster.run(900);
    let copies: u64 = cluster.relays.iter().map(|relay| relay.metrics.records_sent).sum();
    assert_eq!((copies, cluster.datagrams), (99, 198), "one copy each, each acknowledged");
    cluster.run(20_000);
    assert!(
        cluster.announced_ids.iter().all(|ids| ids.contains(&id)),
        "every member gets the ID on the ring"
    );
    assert!(
        cluster.relays.iter().all(|relay| relay.deadline(Mono(0)) == Mono::FAR),
        "nothing is due any more"
    );
}

#[test]
fn writes_arrive_despite_loss_and_broken_links() {
    let mut cluster = Cluster::new(60, &Config::lan());
    cluster.loss = 0.2;
    let lossy: Vec<RumorId> = (0..20).map(|n| cluster.write(n, &format!("k{n}"))).collect();
    cluster.run(400);
    assert!(lossy.iter().all(|id| cluster.have(*id) == 60));
    // Three members cannot send to half of the others.
    let mut cluster = Cluster::new(60, &Config::lan());
    cluster.broken = Box::new(|from, to| from % 20 == 1 && to % 2 == 0);
    let broken: Vec<RumorId> = (0..20).map(|n| cluster.write(n, &format!("k{n}"))).collect();
    cluster.run(400);
    let have: usize = broken.iter().map(|id| cluster.have(*id)).sum();
    assert!(have >= 60 * 20 - 6, "{have} of 1,200 by the help of others");
    cluster.run(2_000);
    let known = |site: usize, id| cluster.got[site].contains(id) || cluster.announced_ids[site].contains(id);
    assert!(broken.iter().all(|id| (0..60).all(|site| known(site, id))), "the rest get the ID");
}

#[test]
fn unreachable_member_delays_no_others_and_catches_up_on_return() {
    let mut cluster = Cluster::new(60, &Config::lan());
    cluster.broken = Box::new(|from, to| from == 7 || to == 7);
    let ids: Vec<RumorId> = (0..10).map(|n| cluster.write(n * 5, &format!("k{n}"))).collect();
    cluster.run(100);
    assert!(ids.iter().all(|id| cluster.have(*id) == 59));
    cluster.run(3_000);
    cluster.broken = Box::new(|_, _| false);
    cluster.run(4_000);
    assert!(ids.iter().all(|id| cluster.announced_ids[7].contains(id) || cluster.got[7].contains(id)));
    assert!(cluster.datagrams < 60 * 40, "{}", cluster.datagrams);
}
