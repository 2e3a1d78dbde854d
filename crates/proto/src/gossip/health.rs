//! Health signals, from which the host derives the health of this member and its network.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use super::clock::ClockOff;
use crate::budget::Class;
use crate::member::{Liveness, Member, MemberId};
use crate::output::StreamId;
use crate::store::{Filling, Quota, Usage};
use crate::tables::Recent;
use crate::time::{Mono, Now};
use crate::wire::{self, Cluster, Framing, Header, Message};

/// Most reports of each kind that are remembered. When full, the oldest makes room.
const REPORTS_MAX: usize = 64;

/// A report is remembered for this long. Its sender repeats it each 30 s while the cause lasts.
const REPORT_TTL: Duration = Duration::from_secs(90);

/// Most dead members that are named.
const LOST_MAX: usize = 64;

/// A member that is dead and has no successor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lost {
    pub name: Arc<str>,
    pub address: SocketAddr,
    /// Time since this member learned of the death.
    pub lasting: Duration,
}

/// The current health signals. Fields are empty, None or zero if there is nothing to report.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HealthSignals {
    /// How long no other member was heard or has answered, if that is too long and members are known that have not left.
    pub silence: Option<Duration>,
    /// How many other members are living.
    pub others: usize,
    /// How many dead members are remembered.
    pub dead: usize,
    /// Dead members in whose place nobody runs, the latest first.
    pub lost: Vec<Lost>,
    /// How long others will refuse what this member writes, because its clock was ahead. Zero if they take it.
    pub stamps_ahead: Duration,
    /// Whether the host may put this member into service; see [`Gossip::may_serve`].
    pub joined: bool,
    /// How late the host is in calling [`Gossip::handle_timeout`].
    pub late: Duration,
    /// Clocks that differ, each with the name of its member.
    pub clocks: Vec<(ClockOff, Option<Arc<str>>)>,
    /// Addresses of seeds that do not answer, if no other member is known.
    pub silent_seeds: Vec<SocketAddr>,
    /// Seeds that do not resolve, each with the reason, if no other member is known.
    pub unresolved_seeds: Vec<(String, String)>,
    /// Whether this member waits for its seeds for as long as that takes.
    pub waits: bool,
    /// Live members that answer only through relays (`D18`), each with the time for which that has lasted.
    pub unreachable: Vec<(Member, Duration)>,
    /// Members that cannot open a stream to this one.
    pub no_stream: Vec<Arc<str>>,
    /// Name and address of processes whose datagrams do not arrive here, though their streams do.
    pub no_datagram: Vec<(Arc<str>, SocketAddr)>,
    /// Processes that could not join here because as many members live as `limits.membersMax` allows, with their names; or, without a name,
    /// seeds where this member could not join for the same reason.
    pub refused_as_full: Vec<(Option<Arc<str>>, SocketAddr)>,
    /// Age of the oldest record that waits to be spread.
    pub backlog: Duration,
    /// Whether the store is full and takes no new keys.
    pub store_full: bool,
    /// The limit that the store is about to reach.
    pub filling: Option<Filling>,
    /// The namespace that fills the store, if one does.
    pub filled_by: Option<(String, Usage)>,
    /// The namespaces whose quotas reject writes.
    pub quotas_reached: Vec<(String, Usage, Quota)>,
    /// Bytes of keys and values.
    pub store_bytes: usize,
    /// How many entries of other members, or of the disk, were refused since the store is full.
    pub entries_refused: u64,
    /// Members that refuse entries of this one for lack of room.
    pub full_members: Vec<Arc<str>>,
}

/// The addresses and names of the live members.
#[derive(Default)]
struct LiveAddresses {
    addresses: BTreeSet<SocketAddr>,
    names: BTreeSet<Arc<str>>,
}

impl LiveAddresses {
    /// Whether a living member has this address, or runs under this name at another one.
    fn has(&self, address: &SocketAddr, name: &Arc<str>) -> bool {
        self.addresses.contains(address) || self.names.contains(name)
    }
}

/// Reports of other members about this one.
pub(super) struct Reports {
    /// Members that cannot open a stream to this one.
    no_stream: Recent<MemberId>,
    /// Processes whose datagrams do not arrive here, though their streams do, with their names.
    no_datagram: Recent<SocketAddr, Arc<str>>,
    /// Processes that were refused, or seeds that refused this member, because too many members live.
    full: Recent<SocketAddr, Option<Arc<str>>>,
    /// Entries of other members, or of the disk, that were refused because the store is full.
    pub(super) entries_refused: u64,
}

impl Default for Reports {
    fn default() -> Reports {
        Reports {
            no_stream: Recent::new(REPORTS_MAX, REPORT_TTL),
            no_datagram: Recent::new(REPORTS_MAX, REPORT_TTL),
            full: Recent::new(REPORTS_MAX, REPORT_TTL),
            entries_refused: 0,
        }
    }
}

impl Reports {
    /// Name, length and limit of all tables.
    pub(super) fn tables(&self) -> [(&'static str, usize, usize); 3] {
        [
            self.no_stream.size("reports of streams"),
            self.no_datagram.size("reports of datagrams"),
            self.full.size("refusals of newcomers"),
        ]
    }
}

impl Gossip {
    /// The signals from which the host derives the health of this member.
    pub fn health_signals(&self, now: Now) -> HealthSignals {
        let others = self.roster.living() - usize::from(self.roster.is_living(self.roster.my_id()));
        let dead = self.roster.dead();
        // That nobody is heard says nothing about the network if all others have certainly ended.
        let may_be_heard = || others > 0 || self.roster.dead_ids().any(|id| !self.detector.was_gone(id));
        let silence = self.detector.long_silence(now).filter(|_| may_be_heard());
        let name = |id: MemberId| self.name_of(id);
        let clocks = self.clock.wrong_clocks(now.mono).into_iter().map(|off| {
            let name = match &off {
                ClockOff::Mine(_) => None,
                ClockOff::Member(id, _) | ClockOff::Unclear(id, _) => name(*id),
                ClockOff::Far(name, ..) => Some(Arc::clone(name)),
            };
            (off, name)
        });
        let living = self.live_addresses();
        let refused_as_full = || self.reports.full.iter(now.mono);
        let is_heard = |address: &SocketAddr| {
            self.clock.is_far(now.mono, address) || refused_as_full().any(|(at, _)| at == address)
        };
        let mut silent_seeds = self.join.silent_seeds(&self.roster);
        silent_seeds.retain(|address| !is_heard(address));
        // Some members may have the same wrong keys, and have found only each other. Those that are fewer than the rest are taken to be at fault.
        let outnumber = |seeds: &[SocketAddr]| others == 0 || seeds.len() > others + 1;
        if others > 0 && outnumber(&silent_seeds) {
            silent_seeds.retain(|&address| self.living_at(address).is_none());
        }
        if !outnumber(&silent_seeds) {
            silent_seeds.clear();
        }
        HealthSignals {
            silence,
            others,
            dead,
            lost: self.lost(now, &living),
            stamps_ahead: self.stamps_ahead(now),
            joined: self.may_serve(),
            late: now.mono.since(self.waits_until.min(now.mono)),
            clocks: clocks.collect(),
            silent_seeds,
            unresolved_seeds: if others == 0 { self.join.unresolved_seeds() } else { Vec::new() },
            waits: self.join.waits_for_seeds(),
            unreachable: (self.detector.unreachable(now))
                .filter_map(|(id, lasting)| Some((self.roster.get(id)?, lasting)))
                .collect(),
            no_stream: self.reports.no_stream.iter(now.mono).filter_map(|(id, ())| name(*id)).collect(),
            no_datagram: (self.reports.no_datagram.iter(now.mono))
                .filter(|(address, name)| !is_heard(address) && !living.has(address, name))
                .map(|(address, name)| (name.clone(), *address))
                .collect(),
            refused_as_full: refused_as_full()
                .filter(|(address, name)| match name {
                    Some(name) => !living.has(address, name),
                    None => others == 0,
                })
                .map(|(address, name)| (name.clone(), *address))
                .collect(),
            backlog: self.backlog_age(now),
            store_full: self.is_store_full(now),
            filling: self.store.filling(now.mono),
            filled_by: self.store.filled_by(),
            quotas_reached: self.store.quotas_reached(),
            store_bytes: self.store.bytes(),
            entries_refused: self.reports.entries_refused,
            full_members: self.full_members(now),
        }
    }

    /// Addresses and names of the living members, if there is anything to compare with them.
    fn live_addresses(&self) -> LiveAddresses {
        let reports = &self.reports;
        let are_none =
            reports.no_datagram.iter(Mono(0)).next().is_none() && reports.full.iter(Mono(0)).next().is_none();
        if self.roster.dead() == 0 && are_none {
            return LiveAddresses::default();
        }
        let profiles = || self.roster.living_ids().filter_map(|id| self.roster.profile(id));
        LiveAddresses {
            addresses: profiles().map(|p| p.address).collect(),
            names: profiles().map(|p| Arc::clone(&p.name)).collect(),
        }
    }

    fn lost(&self, now: Now, living: &LiveAddresses) -> Vec<Lost> {
        if self.roster.dead() == 0 {
            return Vec::new();
        }
        let replaced = self.replaced(now);
        let is_lost = |id| self.roster.liveness(id) == Some(Liveness::Dead) && !replaced.contains(&id);
        let dead = self.roster.gone().filter(|(id, _)| is_lost(*id));
        let lost = dead.filter_map(|(id, since)| {
            let profile = self.roster.profile(id)?;
            let (name, address) = (Arc::clone(&profile.name), profile.address);
            (!living.has(&address, &name)).then(|| Lost { name, address, lasting: now.mono.since(since) })
        });
        lost.take(LOST_MAX).collect()
    }

    /// The time since this member learned that the member with this id is dead or has left.
    pub fn gone_for(&self, now: Now, id: MemberId) -> Option<Duration> {
        self.roster.gone_since(id).map(|since| now.mono.since(since))
    }

    /// Age of the oldest record that waits to be spread.
    pub(crate) fn backlog_age(&self, now: Now) -> Duration {
        self.rumors.backlog_age(now).max(self.relay.backlog_age(now.mono))
    }

    /// The living member whose record has this address.
    pub fn living_at(&self, address: SocketAddr) -> Option<Member> {
        let found = self
            .roster
            .living_ids()
            .find(|id| self.roster.profile(*id).is_some_and(|p| p.address == address));
        found.and_then(|id| self.roster.get(id))
    }

    /// Addresses of a few living members, which the host can ask over a stream while no datagram arrives.
    pub fn some_others(&mut self, count: usize) -> Vec<SocketAddr> {
        let ids = self.roster.pick_living(&mut self.rng, count);
        ids.into_iter().filter_map(|id| self.roster.profile(id).map(|p| p.address)).collect()
    }

    /// The frame by which the host asks, over a stream of its own, whether a member with the same keys is there. It is answered by NOTED.
    pub fn inquiry(&self) -> Vec<u8> {
        let me = self.roster.me();
        let message = Message::Inquiry { name: me.name().clone(), address: me.address() };
        let mut bytes = Vec::new();
        wire::begin(&Header::new(self.label, me.id()), &mut bytes);
        wire::encode_message(&message, &mut bytes, Framing::Frame);
        bytes
    }

    /// Whether this frame is the answer to an [`Gossip::inquiry`].
    pub fn is_inquiry_ack(&self, plain: &[u8]) -> bool {
        let limits = wire::Limits { value_bytes_max: self.config.limits.value_bytes_max };
        wire::decode(plain, &limits, Framing::Frame)
            .is_ok_and(|frame| frame.messages.iter().any(|m| matches!(m, Message::Noted { .. })))
    }

    /// Tells the member at this address that no stream can be opened to it.
    pub fn report_no_stream(&mut self, address: SocketAddr) {
        if self.living_at(address).is_some() {
            self.post_to(address, Message::NoStream, Class::Members);
        }
    }

    /// A newcomer that would fit this cluster finds no room in the list of members.
    pub(crate) fn refuse_as_full(&mut self, now: Now, newcomer: &Member) {
        self.reports.full.insert(now.mono, newcomer.address(), Some(newcomer.name().clone()));
        let refusal = Cluster { refused: true, full: true, ..Cluster::default() };
        self.post_to(newcomer.address(), Message::Cluster(refusal), Class::Detector);
    }

    /// The members at this address have no room for this one.
    pub(crate) fn handle_full(&mut self, now: Now, from: SocketAddr) {
        if self.join.has_pending_hello(now, from) {
            self.join.record_unjoinable(now.mono);
            self.reports.full.insert(now.mono, from, None);
        }
    }

    pub(crate) fn handle_no_stream(&mut self, now: Now, from: MemberId) {
        self.reports.no_stream.insert(now.mono, from, ());
    }

    /// INQUIRY, from a member or from a process that cannot become one: answers it.
    pub(crate) fn handle_inquiry(&mut self, now: Now, stream: StreamId, name: Arc<str>, address: SocketAddr) {
        // The datagrams of a living member do arrive. It may ask because streams failed before.
        if self.living_at(address).is_none() {
            self.reports.no_datagram.insert(now.mono, address, name);
        }
        self.send_frame(now, stream, &[Message::Noted { wall_ms: now.wall.0 }]);
    }
}
