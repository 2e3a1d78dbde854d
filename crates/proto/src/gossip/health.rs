//! Connects [`Health`](crate::health::Health) to the engine, and collects the signals from which the host
//! derives this member's health.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::budget::Class;
use crate::health::{ClockOff, Lost, live_peers};
use crate::member::{Member, MemberId};
use crate::output::{Event, StreamId};
use crate::store::{Filling, Quota, Usage};
use crate::time::Now;
use crate::wire::{self, Cluster, Framing, Header, Message};

/// The current health signals. Fields are empty, None or zero if there is nothing to report.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HealthSignals {
    /// How long no other member was heard or has answered, if that is too long and members are known that
    /// have not left.
    pub silence: Option<Duration>,
    /// How many other members are living.
    pub others: usize,
    /// How many dead members are remembered.
    pub dead: usize,
    /// Dead members in whose place nobody runs, the latest first.
    pub lost: Vec<Lost>,
    /// How long others will refuse what this member writes, because its clock was ahead. Zero if they take
    /// it.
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
    /// Processes that could not join here because as many members live as `limits.membersMax` allows, with
    /// their names; or, without a name, seeds where this member could not join for the same reason.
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

impl Gossip {
    /// The signals from which the host derives the health of this member.
    pub fn health_signals(&self, now: Now) -> HealthSignals {
        let others = live_peers(&self.roster);
        let dead = self.roster.dead();
        // That nobody is heard says nothing about the network if all others have certainly ended.
        let may_be_running =
            || others > 0 || self.roster.dead_ids().any(|id| !self.detector.is_exit_witnessed(id));
        let silence = self.detector.long_silence(now).filter(|_| may_be_running());
        let health = &self.health;
        let findings = health.reports.findings(now, &self.roster, |at| health.is_unjoinable(now.mono, at));
        HealthSignals {
            silence,
            others,
            dead,
            lost: findings.lost,
            stamps_ahead: self.stamps_ahead(now),
            joined: self.may_serve(),
            late: now.mono.since(self.waits_until.min(now.mono)),
            clocks: health.clocks.named_wrong_clocks(now.mono, &self.roster),
            silent_seeds: health.silent_seeds(now.mono, self.join.silent_seeds(&self.roster), &self.roster),
            unresolved_seeds: if others == 0 { self.join.unresolved_seeds() } else { Vec::new() },
            waits: self.join.waits_for_seeds(),
            unreachable: (self.detector.unreachable(now))
                .filter_map(|(id, lasting)| Some((self.roster.get(id)?, lasting)))
                .collect(),
            no_stream: findings.no_stream,
            no_datagram: findings.no_datagram,
            refused_as_full: findings.refused_as_full,
            backlog: self.backlog_age(now),
            store_full: self.is_store_full(now),
            filling: self.store.filling(now.mono),
            filled_by: self.store.filled_by(),
            quotas_reached: self.store.quotas_reached(),
            store_bytes: self.store.bytes(),
            entries_refused: health.capacity.entries_refused(),
            full_members: health.capacity.full_members(now.mono, &self.roster),
        }
    }

    /// Records whether this member was partitioned or paused until now. Call it for each datagram of a live
    /// member, before the failure detector sees that datagram.
    pub(super) fn check_cut_off(&mut self, now: Now) {
        let was_silent = self.detector.silence(now) >= self.config.detector.patience;
        self.health.heal.check_cut_off(now.mono, &self.roster, was_silent);
    }

    /// Records that both Merkle roots equal those of `peer`, which may complete the healing of a partition.
    pub(super) fn record_equal(&mut self, now: Now, peer: MemberId) {
        if self.health.heal.is_completed_by(now.mono, peer) {
            self.end_heal(now);
        }
    }

    /// Emits [`Event::PartitionHealed`] if a partition was healing.
    pub(super) fn end_heal(&mut self, now: Now) {
        let metrics = self.sync_metrics();
        if let Some(healed) = self.health.heal.finish(now.mono, metrics) {
            self.emit(Event::PartitionHealed(healed));
        }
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
    pub fn live_at(&self, address: SocketAddr) -> Option<Member> {
        let found =
            self.roster.live_ids().find(|id| self.roster.profile(*id).is_some_and(|p| p.address == address));
        found.and_then(|id| self.roster.get(id))
    }

    /// Addresses of a few living members, which the host can ask over a stream while no datagram arrives.
    pub fn pick_peer_addresses(&mut self, count: usize) -> Vec<SocketAddr> {
        let ids = self.roster.pick_live(&mut self.rng, count);
        ids.into_iter().filter_map(|id| self.roster.profile(id).map(|p| p.address)).collect()
    }

    /// The frame by which the host asks, over a stream of its own, whether a member with the same keys is
    /// there. It is answered by NOTED.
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
        if self.live_at(address).is_some() {
            self.post_to(address, Message::NoStream, Class::Members);
        }
    }

    /// A newcomer that would fit this cluster finds no room in the list of members.
    pub(crate) fn refuse_as_full(&mut self, now: Now, member: &Member) {
        self.health.reports.record_refused_as_full(now.mono, member.address(), Some(member.name().clone()));
        let refusal = Cluster { refused: true, full: true, ..Cluster::default() };
        self.post_to(member.address(), Message::Cluster(refusal), Class::Detector);
    }

    /// The members at this address have no room for this one.
    pub(crate) fn handle_full(&mut self, now: Now, from: SocketAddr) {
        if self.join.has_pending_hello(now, from) {
            self.join.record_unjoinable(now.mono);
            self.health.reports.record_refused_as_full(now.mono, from, None);
        }
    }

    /// INQUIRY, from a member or from a process that cannot become one: answers it.
    pub(crate) fn handle_inquiry(&mut self, now: Now, stream: StreamId, name: Arc<str>, address: SocketAddr) {
        // The datagrams of a living member do arrive. It may ask because streams failed before.
        if self.live_at(address).is_none() {
            self.health.reports.record_no_datagram(now.mono, address, name);
        }
        self.send_frame(now, stream, &[Message::Noted { wall_ms: now.wall.0 }]);
    }
}
