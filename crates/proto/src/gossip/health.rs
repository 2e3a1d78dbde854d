//! Connects [`Health`](crate::health::Health) to the engine, and collects the signals from which the host
//! derives this member's health.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::Term;

use super::Gossip;
use crate::coordination::forming::{Forming, Sign};
use crate::health::{ClockOff, Lost, SeedMismatch, live_peers};
use crate::shared::budget::Class;
use crate::shared::member::{Member, MemberId};
use crate::shared::output::StreamId;
use crate::shared::seeds::SeedFailure;
use crate::shared::wire::{self, Cluster, Framing, Header, Message};
use crate::state::store::{Filling, Quota, Usage};
use crate::time::Now;

/// The current health signals. A field is empty, `None` or zero if it has nothing to report.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct HealthSignals {
    /// How long this member has received nothing, or no response, from any peer. Set only after a long silence,
    /// and only if some peer may still be running.
    pub silence: Option<Duration>,
    /// The number of live peers.
    pub others: usize,
    /// The number of dead members in the member table.
    pub dead: usize,
    /// Dead members that have not been replaced, most recent first, and then the seeds that have not returned
    /// after a restart.
    pub lost: Vec<Lost>,
    /// How much longer peers will reject this member's writes because its clock was ahead.
    pub stamps_ahead: Duration,
    /// Whether this member is ready for traffic; see [`Gossip::may_serve`].
    pub joined: bool,
    /// How long ago the host should have called [`Gossip::handle_timeout`].
    pub late: Duration,
    /// How much later than usual this member detects a lost host because it is short of CPU (`D20`).
    pub detection_delay: Duration,
    /// Wall clocks that differ too much from the others, each with its member's name.
    pub clocks: Vec<(ClockOff, Option<Arc<str>>)>,
    /// The addresses of unresponsive seeds. Reported only if this member is alone or not synced, or if there are
    /// more unresponsive seeds than live members.
    pub silent_seeds: Vec<SocketAddr>,
    /// The seeds that are not members, while a lock call waits for the first voters.
    pub awaited_seeds: Vec<SocketAddr>,
    /// Seeds that failed to resolve, each with the reason. Reported only while this member is alone.
    pub unresolved_seeds: Vec<SeedFailure>,
    /// See [`Gossip::lacks_cluster`].
    pub is_alone: bool,
    /// Whether this member waits indefinitely for a seed to respond.
    pub waits: bool,
    /// A seed address that has led only back to this member, if it has founded a cluster and is alone.
    pub looped_seed: Option<SocketAddr>,
    /// See [`Forming::searched_seeds`].
    pub searched_seeds: Vec<SocketAddr>,
    /// See [`Forming::unjoinable_seeds`].
    pub unjoinable_seeds: Vec<SocketAddr>,
    /// While this member waits for `bootstrapExpect` members, how many have met and how many are expected.
    pub awaited_members: Option<(usize, usize)>,
    /// See [`Forming::exceeded_size`].
    pub exceeded_size: Option<(usize, &'static str)>,
    /// Live members that respond to pings through other members but not directly (`D18`), and for how long.
    pub unreachable: Vec<(Member, Duration)>,
    /// Members beyond the supported round trip, farthest first, each with its round trip.
    pub out_of_range: Vec<(Arc<str>, Duration)>,
    /// Members that cannot open a stream to this one.
    pub no_stream: Vec<Arc<str>>,
    /// The name and address of each process whose streams reach this member but whose datagrams do not.
    pub no_datagram: Vec<(Arc<str>, SocketAddr)>,
    /// Joins that failed because the cluster had reached `limits.membersMax`. An item with a name is a
    /// process that this member rejected. An item without a name is a seed that rejected this member.
    pub refused_as_full: Vec<(Option<Arc<str>>, SocketAddr)>,
    /// Age of the oldest record queued for replication.
    pub backlog: Duration,
    /// Whether the store is full and rejects new keys.
    pub store_full: bool,
    /// Set if the store is about to reach one of its limits.
    pub filling: Option<Filling>,
    /// If the store is full, the namespace that is mainly responsible, with its usage.
    pub filled_by: Option<(String, Usage)>,
    /// The namespaces whose quotas reject writes.
    pub quotas_reached: Vec<(String, Usage, Quota)>,
    /// The total size of the stored keys and values, in bytes.
    pub store_bytes: usize,
    /// The number of replicated or restored entries rejected since the store became full.
    pub entries_refused: u64,
    /// Peers that reject this member's entries because their stores are full.
    pub full_members: Vec<Arc<str>>,
}

impl Gossip {
    /// The signals from which the host derives the health of this member.
    pub fn health_signals(&self, now: Now) -> HealthSignals {
        let others = live_peers(&self.member_table);
        let dead = self.member_table.dead();
        // Silence does not indicate a network problem if all peers are known to have exited.
        let may_be_running =
            || others > 0 || self.member_table.dead_ids().any(|id| !self.detector.is_exit_witnessed(id));
        let silence = self
            .detector
            .isolated_for(now)
            .max(self.detector.unanswered_through_revert(now.mono))
            .filter(|_| may_be_running() && !self.detector.was_recently_alone(now.mono));
        let health = &self.health;
        let findings =
            health.reports.findings(now, &self.member_table, |at| health.is_unjoinable(now.mono, at));
        let is_alone = self.lacks_cluster();
        let mut unresolved_seeds = if is_alone { self.join.unresolved_seeds() } else { Vec::new() };
        if self.join.is_ready()
            && self.with_view(|view| self.forming.awaits_listing(now.mono, view, &self.locking.locks))
        {
            unresolved_seeds.iter_mut().for_each(|(_, error)| error.text += "; claims wait for an address");
        }
        HealthSignals {
            is_alone,
            silence,
            others,
            dead,
            lost: findings.lost.into_iter().chain(self.missing_seeds(now)).collect(),
            stamps_ahead: self.stamps_ahead(now),
            joined: self.may_serve(),
            late: now.mono.since(self.wait_deadline.min(now.mono)),
            detection_delay: self.detector.detection_delay(),
            clocks: health.clocks.named_wrong_clocks(now.mono, &self.member_table),
            silent_seeds: health.silent_seeds(
                now.mono,
                self.join.silent_seeds(&self.member_table),
                is_alone || !self.join.has_all_it_can_store(),
                &self.member_table,
            ),
            awaited_seeds: self.awaited_seeds(),
            unresolved_seeds,
            waits: self.with_view(|view| self.forming.waits_for_seeds(view)),
            looped_seed: self.with_view(Forming::looped_seed),
            searched_seeds: self.with_view(Forming::searched_seeds),
            unjoinable_seeds: self.with_view(|view| self.forming.unjoinable_seeds(view)),
            awaited_members: self.with_view(|view| self.forming.awaited_members(view)),
            exceeded_size: self.with_view(Forming::exceeded_size),
            unreachable: (self.detector.unreachable(now))
                .filter_map(|(id, lasting)| Some((self.member_table.get(id)?, lasting)))
                .collect(),
            out_of_range: self
                .detector
                .peers_out_of_range(now.mono)
                .filter_map(|(round_trip, id)| Some((self.member_table.profile(id)?, round_trip)))
                // A slow peer on this machine is busy rather than far.
                .filter(|(peer, _)| peer.address.ip() != self.member_table.me().address().ip())
                .map(|(peer, round_trip)| (peer.name.clone(), round_trip.duration()))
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
            full_members: health.capacity.full_members(now.mono, &self.member_table),
        }
    }

    fn awaited_seeds(&self) -> Vec<SocketAddr> {
        let locks = &self.locking.locks;
        if !self.join.is_ready() || !locks.lacks_group() || locks.is_idle() {
            return Vec::new();
        }
        let missing = self.with_view(|view| self.forming.missing_seeds(view));
        missing.iter().filter_map(|seed| seed.parse().ok()).collect()
    }

    /// Records whether a TCP probe of `address` has found a process of another cluster. Only error messages use it.
    pub fn record_seed_mismatch(&mut self, now: Now, address: SocketAddr, mismatch: Option<SeedMismatch>) {
        self.health.foreign_seeds.record(now.mono, address, mismatch);
    }

    /// Takes the name and maximum of each limit that was reached since the last call.
    pub fn take_reached_limits(&mut self) -> impl Iterator<Item = (&'static str, usize)> + use<> {
        let coordinator = std::mem::take(&mut self.locking.has_met_full_coordinator)
            .then_some(("requests at the lock coordinator", hearsay_locks::types::COORDINATOR_REQUESTS_MAX));
        let transfers = std::mem::take(&mut self.transfer.reached_limits);
        transfers.into_iter().chain(coordinator).chain(self.updates.take_reached_limit())
    }

    /// Records whether this member has just been partitioned or paused. Call it for each datagram from a live
    /// member, before the failure detector sees that datagram.
    pub(super) fn detect_own_partition(&mut self, now: Now) {
        let was_silent = self.detector.silence(now) >= self.config.detector.patience;
        if was_silent || self.is_in_minority() || self.forming.missed_updates().is_cut_off() {
            self.health.heal.record_own_partition(now.mono);
        }
        if was_silent && self.has_missed_own_death(now) {
            self.report_own_death(now);
        }
    }

    /// Whether suspicions leave at most half of the members alive. That does not matter beside all lock voters.
    fn is_in_minority(&self) -> bool {
        let (alive, live) = (self.member_table.alive(), self.member_table.live_count());
        let has_all_voters = |term: &Term| term.voters.iter().all(|id| self.member_table.is_alive(*id));
        alive < live
            && 2 * alive <= live + self.member_table.dead()
            && !self.locks_term().is_some_and(has_all_voters)
    }

    /// Whether this member was paused for so long that it counted as dead, in a case where no peer says so (`D13`).
    /// A sole peer can take the silence for its own isolation, and after a day all peers have forgotten this member.
    fn has_missed_own_death(&self, now: Now) -> bool {
        let pause = self.detector.recent_pause(now.mono);
        let detection_time = self.config.detector.beat_period + self.config.detector.patience;
        let has_sole_peer = live_peers(&self.member_table) == 1;
        let is_untold = has_sole_peer || pause >= self.config.forget_dead_after;
        pause >= detection_time && is_untold && !self.leave.has_begun()
    }

    /// The time since this member learned that the member `id` died or left.
    pub fn gone_for(&self, now: Now, id: MemberId) -> Option<Duration> {
        self.member_table.gone_since(id).map(|since| now.mono.since(since))
    }

    /// Age of the oldest record queued for replication.
    pub(crate) fn backlog_age(&self, now: Now) -> Duration {
        self.rumors.backlog_age(now).max(self.relay.backlog_age(now.mono))
    }

    /// The live member that advertises this address.
    pub fn live_at(&self, address: SocketAddr) -> Option<Member> {
        let found = self
            .member_table
            .live_ids()
            .find(|id| self.member_table.profile(*id).is_some_and(|p| p.address == address));
        found.and_then(|id| self.member_table.get(id))
    }

    /// Whether a live member at this address answers datagrams. Otherwise a failed stream says nothing about its
    /// TCP port.
    pub fn answers_at(&self, now: Now, address: SocketAddr) -> bool {
        self.live_at(address).is_some_and(|member| !self.detector.doubts_link_to(now.mono, member.id()))
    }

    /// The addresses of up to `count` random live peers. The host probes them over streams when no datagrams
    /// arrive.
    pub fn pick_peer_addresses(&mut self, count: usize) -> Vec<SocketAddr> {
        let ids = self.member_table.pick_live(&mut self.rng, count);
        ids.into_iter().filter_map(|id| self.member_table.profile(id).map(|p| p.address)).collect()
    }

    /// Encodes an INQUIRY frame, which checks whether a member with the same encryption keys listens at an
    /// address. The host sends it over a separate stream; [`Gossip::is_inquiry_ack`] recognises the response.
    pub fn inquiry(&self) -> Vec<u8> {
        let me = self.member_table.me();
        let message = Message::Inquiry { name: me.name().clone(), address: me.address() };
        let mut bytes = Vec::new();
        wire::begin(&Header::new(self.label, me.id()), &mut bytes);
        wire::encode_message(&message, &mut bytes, Framing::Frame);
        bytes
    }

    /// Whether this frame is the response to a [`Gossip::inquiry`].
    pub fn is_inquiry_ack(&self, plain: &[u8]) -> bool {
        let limits = wire::Limits { value_bytes_max: self.config.limits.value_bytes_max };
        wire::decode(plain, &limits, Framing::Frame)
            .is_ok_and(|frame| frame.messages.iter().any(|m| matches!(m, Message::ClockReport { .. })))
    }

    /// Notifies the member at this address that this member cannot open a stream to it.
    pub fn report_no_stream(&mut self, now: Now, address: SocketAddr) {
        if self.answers_at(now, address) {
            self.post_to(address, Message::NoStream, Class::Members);
        }
    }

    /// Rejects an otherwise acceptable joining member because the member table is full.
    pub(crate) fn reject_join_as_full(&mut self, now: Now, member: &Member) {
        self.health.reports.record_refused_as_full(now.mono, member.address(), Some(member.name().clone()));
        let refusal = Cluster { refused: true, full: true, ..Cluster::default() };
        self.post_to(member.address(), Message::Cluster(refusal), Class::Detector);
    }

    /// Handles the rejection of this member's HELLO by a cluster that has reached its member limit.
    pub(crate) fn handle_cluster_full(&mut self, now: Now, from: SocketAddr) {
        if self.join.has_pending_hello(now, from) {
            self.forming.record_unjoinable(now.mono, from, Sign::Rejection);
            self.health.reports.record_refused_as_full(now.mono, from, None);
        }
    }

    /// Responds to a connectivity check (INQUIRY) that arrived over a stream. The sender may be a member, or
    /// a process that is unable to join.
    pub(crate) fn handle_inquiry(&mut self, now: Now, stream: StreamId, name: Arc<str>, address: SocketAddr) {
        // An INQUIRY from a non-member suggests that its datagrams are blocked. A live member's datagrams do
        // arrive; it may be checking because its streams failed earlier.
        match self.live_at(address) {
            Some(member) => self.health.reports.forget_no_stream(member.id()),
            None => self.health.reports.record_no_datagram(now.mono, address, name),
        }
        self.send_frame(now, stream, &[Message::ClockReport { wall_ms: now.wall.0 }]);
    }
}
