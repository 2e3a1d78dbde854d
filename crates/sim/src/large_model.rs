//! The large model, for clusters that are too large for a [`hearsay_proto::Gossip`] of each member. It runs
//! only the protocol's code that spreads updates, [`Relay`] and [`Rumors`]. All members share one membership
//! table, and there is neither failure detection nor anti-entropy. Sizes of datagrams, bandwidth limit,
//! delays and losses are as in the other simulations.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::budget::{Budget, DATAGRAM_OVERHEAD};
use hearsay_proto::entry::{Entry, Version};
use hearsay_proto::member::{Generation, Incarnation, Liveness, Member, MemberId, POLLS_RUMORS, Profile};
use hearsay_proto::member_table::MemberTable;
use hearsay_proto::record::{Record, RecordHasher, RumorId};
use hearsay_proto::relay::{Relay, RelayContext};
use hearsay_proto::rng::Rng;
use hearsay_proto::rumors::Rumors;
use hearsay_proto::time::{Mono, Now, Stamp, Wall};
use hearsay_proto::wire::{HEADER_BYTES, HEADER_RELAYS, Message, message_bytes};

use crate::network::Network;
use crate::queue::Queue;

/// Members that poll never stop sending, even if the rumor has gone cold.
const DURATION_MAX: Duration = Duration::from_secs(600);

/// How one update spread.
#[derive(Clone, Debug, Default)]
pub struct Spread {
    /// When each member had the update, ms from the write, ascending.
    pub times_ms: Vec<f64>,
    pub members: usize,
    /// Payloads sent per member.
    pub copies: f64,
    /// Datagrams sent per member.
    pub datagrams: f64,
    /// Bytes sent per member, IP and UDP headers included.
    pub bytes: f64,
}

impl Spread {
    /// When this share of all members had the update, in ms; infinite if that never happened.
    pub fn reached_ms(&self, share: f64) -> f64 {
        let index = ((self.members as f64 * share).ceil() as usize).max(1) - 1;
        self.times_ms.get(index).copied().unwrap_or(f64::INFINITY)
    }

    /// When all members had the update, in ms.
    pub fn all_ms(&self) -> f64 {
        self.reached_ms(1.0)
    }
}

/// One member.
struct Site {
    /// Created when the first message arrives.
    parts: Option<Box<(Relay, Rumors)>>,
    budget: Budget,
    has_update: bool,
    /// When the member's timer runs next.
    timer: Mono,
}

/// How a member got the update.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ArrivedBy {
    /// The member wrote the update itself.
    Own,
    /// Along the relay tree.
    Relay,
    /// As a rumor that had passed this many members.
    Rumor(u8),
}

/// An event of the simulation.
enum SimEvent {
    Timer(u32),
    Arrival { to: u32, from: u32, messages: Rc<Vec<Message>> },
}

struct LargeModel<'a> {
    config: Config,
    sites: Vec<Site>,
    member_table: &'a MemberTable,
    entry: Arc<Entry>,
    id: RumorId,
    queue: Queue<SimEvent>,
    now: Now,
    rng: Rng,
    net_rng: Rng,
    network: Network,
    loss: f64,
    spread: Spread,
    /// Datagrams and bytes that all members together have sent.
    sent: [u64; 2],
}

fn member(number: u64) -> Member {
    let [_, _, _, _, _, a, b, c] = number.to_be_bytes();
    let profile = Profile {
        name: format!("m{number}").into(),
        generation: Generation(1),
        id: MemberId(number + 1),
        // Only members that poll read this bit.
        revision: POLLS_RUMORS,
        address: SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, a, b, c)), 7946),
        tags: Default::default(),
    };
    Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive }
}

fn at(mono: Mono) -> Now {
    Now { mono, wall: Wall(mono.0 / 1_000_000) }
}

/// The membership table that all members share. A table belongs to one member, which it never draws. So that
/// all can use it, it belongs to an additional one that has left. Therefore a member sometimes draws itself,
/// and then sends nothing.
pub fn member_table(members: usize) -> MemberTable {
    let hasher = RecordHasher::new("lean");
    let nobody = member(members as u64);
    let mut member_table = MemberTable::new(hasher, nobody, 7, members + 1, Duration::from_secs(86_400));
    for number in 0..members as u64 {
        member_table.merge(at(Mono(0)), &member(number));
    }
    member_table.update_me(Mono(0), |me| me.liveness = Liveness::Left);
    member_table
}

/// Simulates one write of 64 bytes by a random member, until all members have it or nothing more is sent.
pub fn spread(config: &Config, member_table: &MemberTable, loss: f64, seed: u64) -> Spread {
    let members = member_table.live_count();
    let mut rng = Rng::from_number(seed);
    let origin = rng.below(members);
    let entry = Entry {
        key: b"lean/key"[..].into(),
        value: vec![7; 64].into(),
        version: Version { stamp: Stamp(1 << 16), writer: MemberId(origin as u64 + 1) },
        tombstone: false,
        ttl_ms: None,
    };
    let site = || Site {
        parts: None,
        budget: Budget::new(config.datagram_rate(), Mono(0)),
        has_update: false,
        timer: Mono::FAR,
    };
    let id = member_table.hasher().entry_rumor(&entry);
    let mut model = LargeModel {
        config: config.clone(),
        sites: (0..members).map(|_| site()).collect(),
        member_table,
        entry: Arc::new(entry),
        id,
        queue: Queue::new(None),
        now: at(Mono(0)),
        net_rng: Rng::from_number(seed ^ 0x6e65),
        rng,
        network: Network::lan(0),
        loss,
        spread: Spread { members, ..Spread::default() },
        sent: [0; 2],
    };
    if config.gossip.polls() {
        for site in 0..members {
            model.parts(site);
            model.drain(site);
        }
    }
    model.receive_update(origin, ArrivedBy::Own);
    model.drain(origin);
    while model.spread.times_ms.len() < members && model.step() {}
    let sent = |(relay, rumors): &(Relay, Rumors)| relay.metrics.records_sent + rumors.metrics.records_sent;
    let records: u64 = model.sites.iter().filter_map(|s| s.parts.as_deref()).map(sent).sum();
    let n = members as f64;
    model.spread.copies = records as f64 / n;
    model.spread.datagrams = model.sent[0] as f64 / n;
    model.spread.bytes = model.sent[1] as f64 / n;
    model.spread
}

impl LargeModel<'_> {
    fn parts(&mut self, site: usize) -> (&mut Relay, &mut Rumors) {
        let LargeModel { sites, config, member_table, rng, now, .. } = self;
        let Site { parts, budget, .. } = &mut sites[site];
        let (relay, rumors) = &mut **parts.get_or_insert_with(|| {
            let mut rumors = Rumors::new(config);
            // By this call the rumors learn the size of the cluster.
            rumors.poll_datagram(*now, member_table, budget, rng);
            Box::new((Relay::new(config), rumors))
        });
        (relay, rumors)
    }

    /// Notes that a member has the update now, and lets it pass the update on.
    fn receive_update(&mut self, site: usize, way: ArrivedBy) {
        self.sites[site].has_update = true;
        self.spread.times_ms.push(self.now.mono.0 as f64 / 1e6);
        let (now, entry, id) = (self.now, self.entry.clone(), self.id);
        let mut rng = self.rng.clone();
        let (relay, rumors) = self.parts(site);
        let record = Record::Entry(entry.clone());
        match way {
            ArrivedBy::Relay => {}
            ArrivedBy::Own if relay.carries(&record) => {
                relay.put_entry(now.mono, record, id);
            }
            ArrivedBy::Own => {
                rumors.put_entry(now, entry, id, 0, true, &mut rng);
            }
            ArrivedBy::Rumor(hop) => {
                rumors.put_entry(now, entry, id, hop.saturating_add(1), false, &mut rng);
            }
        }
        self.rng = rng;
    }

    fn step(&mut self) -> bool {
        let Some((due, event)) = self.queue.pop(Mono(0) + DURATION_MAX) else { return false };
        self.now = at(due);
        match event {
            SimEvent::Timer(site) => {
                let site = site as usize;
                if self.sites[site].timer != due {
                    return true;
                }
                self.sites[site].timer = Mono::FAR;
                let now = self.now;
                if let Some((_, rumors)) = self.sites[site].parts.as_deref_mut() {
                    rumors.handle_timeout(now);
                }
                self.drain(site);
            }
            SimEvent::Arrival { to, from, messages } => {
                self.arrive(to as usize, MemberId(u64::from(from) + 1), &messages);
                self.drain(to as usize);
            }
        }
        true
    }

    fn arrive(&mut self, site: usize, from: MemberId, messages: &[Message]) {
        let (now, id, entry) = (self.now, self.id, self.entry.clone());
        let flags = if self.parts(site).0.is_on() { HEADER_RELAYS } else { 0 };
        let (relay, rumors) = self.parts(site);
        relay.handle_header(from, flags);
        // All members have the same options, so the sender wants feedback if the receiver does.
        rumors.begin_datagram(rumors.wants_feedback());
        for message in messages {
            let has_update = self.sites[site].has_update;
            let (relay, rumors) = self.parts(site);
            match message {
                Message::Relay { number, groups } => {
                    relay.handle_relay(now.mono, from, *number, groups.clone(), false);
                }
                Message::Relayed { refused, numbers } => {
                    relay.handle_relayed(now.mono, from, *refused, numbers);
                }
                Message::Record { hop, record } => {
                    rumors.handle_arrived(id);
                    let way = match relay.next_record() {
                        Some(span) => {
                            relay.handle_record(now.mono, record.clone(), id, span, !has_update);
                            ArrivedBy::Relay
                        }
                        None => ArrivedBy::Rumor(*hop),
                    };
                    if !has_update {
                        self.receive_update(site, way);
                    } else if way != ArrivedBy::Relay {
                        rumors.handle_known_record(from, id);
                    }
                }
                Message::IHave { ids, .. } if has_update => rumors.handle_known_ids(from, ids),
                Message::IHave { ids, .. } => rumors.handle_ihave(now, from, ids),
                Message::Want { ids, .. } => {
                    let Site { parts: Some(parts), budget, .. } = &mut self.sites[site] else { continue };
                    let mut find = |_| has_update.then(|| Record::Entry(entry.clone()));
                    parts.1.handle_want(now, from, ids, budget, &mut find);
                }
                Message::RumorPoll => {
                    let Site { parts: Some(parts), budget, .. } = &mut self.sites[site] else { continue };
                    parts.1.handle_poll(now.mono, from, budget);
                }
                Message::Seen(ids) => rumors.handle_seen(ids),
                _ => {}
            }
        }
    }

    fn drain(&mut self, site: usize) {
        let overhead = HEADER_BYTES + self.config.seal_bytes + DATAGRAM_OVERHEAD;
        let now = self.now;
        loop {
            let Site { parts: Some(parts), budget, .. } = &mut self.sites[site] else { return };
            let (relay, rumors) = &mut **parts;
            let round_trip = self.network.delay * 3;
            rumors.set_rtt(round_trip);
            let me = MemberId(site as u64 + 1);
            let view = RelayContext {
                me,
                member_table: self.member_table,
                is_replaced: &|_, _, _| false,
                round_trip,
                own_records_from: Mono(0),
            };
            let relayed = relay.poll_datagram(now.mono, &view, budget, &mut self.rng);
            let (to, messages) = match relayed {
                Some(datagram) => (vec![datagram.to], datagram.messages),
                None => match rumors.poll_datagram(now, self.member_table, budget, &mut self.rng) {
                    Some(parcel) => (parcel.to, parcel.messages),
                    None => break,
                },
            };
            let bytes: usize = messages.iter().map(message_bytes).sum();
            let messages = Rc::new(messages);
            for to in to {
                let to = to.0 as usize - 1;
                if to == site || to >= self.sites.len() {
                    continue;
                }
                self.sent[0] += 1;
                self.sent[1] += (bytes + overhead) as u64;
                if !self.net_rng.chance(self.loss) {
                    let arrives = now.mono + self.network.draw_delay(&mut self.net_rng);
                    let arrival =
                        SimEvent::Arrival { to: to as u32, from: site as u32, messages: messages.clone() };
                    self.queue.push(arrives, arrival);
                }
            }
        }
        let Some((relay, rumors)) = self.sites[site].parts.as_deref() else { return };
        let deadline = relay.deadline(Mono(0)).min(rumors.deadline());
        if deadline != self.sites[site].timer && deadline != Mono::FAR {
            let at = deadline.max(Mono(now.mono.0 + 1));
            self.sites[site].timer = at;
            self.queue.push(at, SimEvent::Timer(site as u32));
        }
    }
}
