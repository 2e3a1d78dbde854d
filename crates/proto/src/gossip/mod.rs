//! The engine, [`Gossip`], which owns all protocol components and is their only connection to the host (the
//! runtime or a simulator).
//!
//! The engine dispatches messages, timers and user commands to the components, executes the actions that they
//! return, and packs outgoing messages into datagrams.

mod absent_seeds;
mod acks;
mod actions;
mod address;
mod admission;
mod anti_entropy;
mod arriving_peers;
mod beats;
mod blocked;
mod bulk;
mod capabilities;
mod capacity;
mod catch_up;
mod clock;
mod commands;
mod contents;
mod coverage;
mod ephemeral;
mod fetching;
mod forming;
mod frames;
mod handshakes;
mod header_flags;
mod health;
mod heartbeats;
mod history;
mod inbound;
mod leave;
mod leaving_entries;
mod liveness_connections;
mod locks;
mod logging;
mod long_absence;
mod lookup;
mod loopback;
mod matches;
mod merge;
mod messages;
mod mtu;
mod notice_limiter;
mod outbound;
mod persistence;
mod placement;
mod quorum_risk;
mod ready;
mod records;
mod replication_lag;
mod retention;
mod snapshot;
mod spreading;
mod statements;
mod tap;
#[cfg(test)]
mod tests;
mod updates;
mod voter_admission;
mod voters;
mod watchers;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::Locks;

use crate::coordination::catch_up::CatchUp;
use crate::coordination::forming::Forming;
pub use crate::coordination::forming::{RecoveryCall, RecoveryPlan, RecoveryStatus, Sign};
use crate::coordination::updates::Updates;
pub use crate::coordination::updates::{
    UpdateObstacle, UpdateRule, UpdateStatus, UpdateTtl, UpdateWrite, UpdateWritten,
};
pub use crate::health::{ClockOff, Discarded, Lost, SeedMismatch};
use crate::health::{Discards, Health};
use crate::membership::blocked::BlockedLoops;
pub use crate::membership::blocked::{BlockReport, OwnBlocks};
use crate::membership::detector::Detector;
use crate::membership::join::Join;
use crate::replication::acks::ReplicationAcks;
use crate::replication::leaving_entries::LeavingEntries;
use crate::replication::long_absence::LongAbsence;
use crate::replication::relay::Relay;
use crate::replication::rumors::Rumors;
use crate::replication::sync::Reconciler;
use crate::replication::sync::members::MemberIndex;
use crate::replication::transfer::Transfer;
use crate::rng::Rng;
use crate::shared::address::{OBSERVED_MAX, ObservedAddresses, OwnAddress};
use crate::shared::budget::Budget;
use crate::shared::config::Config;
pub use crate::shared::config::Seed;
pub use crate::shared::history::DiscardReason;
use crate::shared::member::{
    Generation, Incarnation, Liveness, Member, MemberId, Profile, TAGS_BYTES_MAX, Tags, tags_bytes,
};
use crate::shared::member_table::{GENERATION_AHEAD_MAX, MemberTable};
use crate::shared::metrics::{DetectorMetrics, MessageCounts, RumorMetrics, SyncMetrics, Traffic};
use crate::shared::mtu::MtuDiscovery;
use crate::shared::output::{CallError, Event, Output, StreamId};
use crate::shared::record::RecordHasher;
use crate::shared::wire;
use crate::state::persistence::Persistence;
use crate::state::store::Store;
use crate::time::{Mono, Now};

use arriving_peers::ArrivingPeers;
use beats::PendingBeats;
pub use forming::BootstrapProblem;
pub use health::HealthSignals;
use leave::Leave;
pub use liveness_connections::ConnectionPeer;
pub use locks::EarlierVoter;
use notice_limiter::NoticeLimiter;
use outbound::{Outbox, ReadyOutput};
pub use persistence::HashedRows;
pub use quorum_risk::QuorumRisk;
pub use tap::{MessageDetail, MessageSummary, PacketSummary};
pub use voters::Voter;

/// Name, address and tags of a new member.
#[derive(Clone, PartialEq, Debug)]
pub struct Identity {
    /// 1..=128 bytes of printable UTF-8.
    pub name: String,
    /// The generation saved by this member's previous instance. The new generation will be higher. Ignored if
    /// it is more than a day ahead of the wall clock.
    pub generation_stored: Option<Generation>,
    /// The address to advertise to other members.
    pub address: SocketAddr,
    pub tags: Tags,
}

/// Capacity to which the output queue shrinks when it is empty.
const OUTPUT_QUEUE_IDLE_CAPACITY: usize = 4;

/// Generates `handle_timeout` and `deadline` from one list of `deadline => handler` pairs. Due handlers run
/// in the order of the list.
macro_rules! timers {
    ($self:ident, $now:ident; $($due:expr => $act:expr,)*) => {
        /// Runs all timers that are due. Call it once the time in the last [`Output::Wait`] is reached.
        pub fn handle_timeout(&mut $self, $now: Now) {
            if !$self.has_stopped() {
                $self.reset_future_generation($now);
                $(if $due <= $now.mono {
                    $act;
                })*
            }
        }

        /// The earliest deadline of all timers.
        fn deadline(&$self) -> Mono {
            if $self.has_stopped() {
                return Mono::FAR;
            }
            [$($due),*].into_iter().min().unwrap_or(Mono::FAR)
        }
    };
}

/// The protocol state machine of one member. It performs no I/O: after each input (`handle_*`) or command,
/// call [`Gossip::poll_output`] until it returns [`Output::Wait`].
pub struct Gossip {
    config: Config,
    label: u16,
    rng: Rng,
    member_table: MemberTable,
    detector: Detector,
    rumors: Rumors,
    relay: Relay,
    store: Store,
    sync: Reconciler,
    index: MemberIndex,
    long_absence: LongAbsence,
    discards: Discards,
    join: Join,
    forming: Forming,
    own_address: OwnAddress,
    observed_addresses: ObservedAddresses,
    mtu: MtuDiscovery,
    transfer: Transfer,
    acks: ReplicationAcks,
    updates: Updates,
    persistence: Persistence,
    messenger: messages::MessengerLink,
    ephemerals: ephemeral::Ephemerals,
    budget: Budget,
    outbox: Outbox,
    /// Reusable buffer for encoding datagrams.
    encoding: Vec<u8>,
    /// Outputs that [`Gossip::poll_output`] returns next.
    ready: VecDeque<ReadyOutput>,
    /// The deadline in the most recent [`Output::Wait`].
    wait_deadline: Mono,
    traffic: Traffic,
    messages: MessageCounts,
    /// Failure detector and gossip events that the engine counts itself. They are added to the metrics of
    /// those components.
    detector_counts: DetectorMetrics,
    rumor_counts: RumorMetrics,
    /// Total number of changes to user keys.
    changes: u64,
    is_watched: bool,
    /// See [`Gossip::enable_bound_datagrams`].
    binds_datagrams: bool,
    notice_limiter: NoticeLimiter,
    beats: PendingBeats,
    arriving_peers: ArrivingPeers,
    blocked: BlockedLoops,
    health: Health,
    catch_up: CatchUp,
    leave: Leave,
    leaving_entries: LeavingEntries,
    /// The member from which the state was last downloaded, and the address used. A seed may be reached at an
    /// address other than the one it advertises.
    pull_source: Option<(MemberId, SocketAddr)>,
    locking: locks::Locking,
    holder_writes: locks::HolderWrites,
    risk_scan: quorum_risk::RiskScan,
    loopback: loopback::Loopback,
    /// Whether this member has stopped because of a name conflict.
    conflicted: bool,
}

impl Gossip {
    /// Creates a member that has no peers yet. `seed` initialises its random number generator.
    ///
    /// # Errors
    /// [`CallError`] if the configuration, name or tags are invalid.
    pub fn new(config: Config, identity: Identity, seed: [u8; 32], now: Now) -> Result<Gossip, CallError> {
        config.check().map_err(CallError::Config)?;
        check_name(&identity.name)?;
        check_tags(&identity.tags)?;
        let mut rng = Rng::from_seed(seed);
        // Ignore a generation that was saved while the clock was far ahead, because peers would reject it.
        let ahead = now.wall.0.saturating_add(GENERATION_AHEAD_MAX.as_millis() as u64);
        let next = identity.generation_stored.map(|g| g.0.saturating_add(1));
        let stored = next.filter(|next| *next <= ahead).unwrap_or(0);
        let profile = Profile {
            name: Arc::from(identity.name),
            generation: Generation(stored.max(now.wall.0).min(Generation::MAX.0)),
            id: placement::generate_member_id_with_host(&config, &mut rng),
            revision: capabilities::configured(&config),
            address: identity.address,
            tags: identity.tags,
        };
        let me =
            Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive };
        let hasher = RecordHasher::new(&config.label).with_hashes(config.hashes);
        let limits = config.limits;
        let mix = rng.u64();
        let mut store = Store::new(&config, hasher.clone());
        store.set_own_id(me.id());
        store.coverage.clear(now.wall.second());
        let locks = Locks::new(me.id(), config.locks.clone(), rng.fork());
        Ok(Gossip {
            label: wire::label_hash(&config.label),
            member_table: MemberTable::new(hasher, me, mix, limits.members_max, config.forget_dead_after),
            detector: Detector::new(&config.detector, config.rtt_initial, now, &mut rng),
            rumors: Rumors::new(&config),
            relay: Relay::new(&config),
            store,
            sync: Reconciler::new(&config, &mut rng),
            index: MemberIndex::default(),
            long_absence: LongAbsence::new(&config, now),
            discards: Discards::default(),
            join: Join::new(&config, now, &mut rng),
            own_address: OwnAddress::default(),
            observed_addresses: ObservedAddresses::default(),
            mtu: MtuDiscovery::new(limits.datagram_bytes_max, config.datagram_rate()),
            transfer: Transfer::new(&config, now),
            acks: ReplicationAcks::new(now),
            updates: Updates::new(&config),
            forming: Forming::new(&config, now),
            persistence: Persistence::new(now, &config),
            messenger: messages::MessengerLink::default(),
            ephemerals: ephemeral::Ephemerals::default(),
            budget: Budget::new(config.datagram_rate(), now.mono).with_bulk_rate(config.bulk_rate()),
            outbox: Outbox::default(),
            encoding: Vec::new(),
            ready: VecDeque::new(),
            wait_deadline: now.mono,
            traffic: Traffic::default(),
            messages: MessageCounts::default(),
            detector_counts: DetectorMetrics::default(),
            rumor_counts: RumorMetrics::default(),
            changes: 0,
            is_watched: true,
            binds_datagrams: false,
            notice_limiter: NoticeLimiter::new(),
            beats: PendingBeats::default(),
            arriving_peers: ArrivingPeers::default(),
            blocked: BlockedLoops::new(),
            health: Health::new(&config),
            catch_up: CatchUp::new(&config),
            leave: Leave::No,
            leaving_entries: LeavingEntries::new(&config),
            pull_source: None,
            locking: locks::Locking::new(locks),
            holder_writes: locks::HolderWrites::default(),
            risk_scan: quorum_risk::RiskScan::default(),
            loopback: loopback::Loopback::default(),
            conflicted: false,
            rng,
            config,
        })
    }

    /// Whether this member has finished leaving or was stopped by a name conflict. A stopped member neither
    /// sends nor accepts messages.
    fn has_stopped(&self) -> bool {
        self.conflicted || self.leave == Leave::Done
    }

    timers! {
        self, now;
        self.address_deadline() => self.address_timeout(now),
        self.detector.deadline() => self.detector.handle_timeout(now, &self.member_table, &mut self.rng),
        self.join.deadline() => self.join.handle_timeout(now, &self.member_table, &mut self.rng),
        self.ready_deadline() => self.ready_timeout(now),
        self.transfer.deadline() => self.transfer.handle_timeout(now, &self.member_table),
        self.acks.deadline() => self.acks_timeout(now),
        self.updates.deadline() => self.updates_timeout(now),
        self.rumors.deadline() => self.rumors_timeout(now),
        self.sync.deadline() => self.sync_timeout(now),
        self.store.deadline() => self.handle_expired_entries(now),
        self.renewal_deadline() => self.renew_ephemerals(now),
        self.member_table.deadline() => self.forget_members(now),
        self.catch_up.deadline() => self.catch_up_timeout(now),
        self.with_view(|view| self.forming.deadline(view, &self.locking.locks))
            => self.with_lock_input(now, Forming::handle_timeout),
        self.holder_writes.deadline() => self.holder_writes_timeout(now),
        self.split_brain_deadline() => self.split_brain_timeout(now),
        self.discards.deadline() => self.log_discards(),
        self.blocked.deadline() => self.blocked_timeout(now),
        self.leaving_entries.deadline() => self.offload_timeout(now),
        self.leave_deadline() => self.leave_timeout(now),
        // These timers need no handler. They only make the host call `poll_output`, which sends the relay
        // tree's datagrams and emits the batches to save to disk.
        self.relay.deadline(self.own_records_from()) => {},
        self.persistence.deadline(self.store.unsaved_counts().1) => {},
    }

    fn rumors_timeout(&mut self, now: Now) {
        self.rumors.set_rtt(self.detector.rtt_max_recent());
        self.rumors.handle_timeout(now);
    }

    /// Removes members that died or left long ago.
    fn forget_members(&mut self, now: Now) {
        for member in self.member_table.handle_timeout(now.mono) {
            self.remove_member_state(now, member.id());
            self.forming.forget(&mut self.locking.locks, member.id());
            self.emit(Event::MemberForgotten(member));
        }
    }

    /// Returns the next action for the host. Clears `buf`, and fills it with the bytes of a `Transmit` or
    /// `Send`.
    pub fn poll_output(&mut self, now: Now, buf: &mut Vec<u8>) -> Output {
        buf.clear();
        self.health.clocks.check_pause(now.mono, self.wait_deadline);
        self.detect_absence(now);
        // Limit how often timers run in one call, so that a deadline stuck in the past cannot cause a busy
        // loop. At the limit, the host is told to wait for a millisecond.
        let mut passes = 0;
        loop {
            if let Some(ready) = self.ready.pop_front() {
                return ready.into_output(buf);
            }
            if self.has_stopped() {
                return Output::Wait(Mono::FAR);
            }
            self.run_actions(now);
            self.update_writers();
            self.continue_group_history();
            let is_isolated = || self.detector.isolated_for(now).is_some();
            self.store.coverage.end_overdue_waits(now.wall.second(), is_isolated);
            if !self.ready.is_empty() || self.pack_next_datagrams(now) || self.queue_storage_batch(now) {
                continue;
            }
            let due = self.deadline();
            if due > now.mono {
                if self.queue_connection_checks(now) {
                    continue;
                }
                self.ready.shrink_to(OUTPUT_QUEUE_IDLE_CAPACITY);
                self.wait_deadline = due;
                return Output::Wait(due);
            }
            passes += 1;
            if passes > 8 {
                self.wait_deadline = now.mono + std::time::Duration::from_millis(1);
                return Output::Wait(self.wait_deadline);
            }
            self.handle_timeout(now);
        }
    }

    /// The higher of this member's send and receive rates in records per second, smoothed over 250 ms. The
    /// host uses it as a measure of load.
    pub fn records_per_second(&self, now: Now) -> f64 {
        self.relay.records_per_second(now.mono)
    }

    /// Queues an event for the user.
    fn emit(&mut self, event: Event) {
        match &event {
            Event::MemberJoined(_) => self.detector_counts.joins += 1,
            Event::MemberLeft(_) => self.detector_counts.leaves += 1,
            _ => {}
        }
        self.output(Output::Event(event));
    }

    /// Queues an output for the host. Not for datagrams or stream frames, which carry bytes.
    fn output(&mut self, output: Output) {
        self.ready.push_back(ReadyOutput::Other(output));
    }

    /// Handles the successful connection of a stream requested by [`Output::Open`].
    pub fn handle_stream_opened(&mut self, now: Now, stream: StreamId) {
        self.transfer.handle_opened(now, stream);
    }

    /// Handles an incoming stream, to which the host has assigned an odd ID.
    pub fn handle_stream_accepted(&mut self, now: Now, stream: StreamId, from: SocketAddr) {
        if self.has_stopped() {
            self.output(Output::Close { stream });
        } else {
            self.transfer.handle_accepted(now, stream, from);
        }
    }

    /// Signals that the previous frame was written, so the stream can take another.
    pub fn handle_stream_writable(&mut self, now: Now, stream: StreamId) {
        self.transfer.handle_writable(now, stream);
    }

    /// Handles a stream that failed to open, broke, or was closed by the peer.
    pub fn handle_stream_closed(&mut self, now: Now, stream: StreamId) {
        self.transfer.handle_closed(now, stream, &self.member_table);
    }

    /// The anti-entropy counters, including the records that sessions transferred over streams.
    fn sync_metrics(&self) -> SyncMetrics {
        let (metrics, streams) = (self.sync.metrics(), self.transfer.metrics);
        SyncMetrics {
            records_received: metrics.records_received + streams.repair_records_received,
            records_sent: metrics.records_sent + streams.repair_records_sent,
            bytes_received: metrics.bytes_received + streams.repair_bytes_received,
            bytes_sent: metrics.bytes_sent + streams.repair_bytes_sent,
            ..metrics
        }
    }
}

impl Gossip {
    /// Checks that every table that peers can grow is within its size limit. For tests.
    fn audit_tables(&self) -> Result<(), String> {
        let tables = [
            ("observed addresses", self.observed_addresses.len(), OBSERVED_MAX),
            self.beats.size(),
            self.catch_up.size(),
            ("outbox", self.outbox.len, outbound::OUTBOX_MAX),
            ("waits for confirmation", self.acks.len(), crate::replication::acks::WAITERS_MAX),
        ];
        let per_peer = self
            .long_absence
            .tables()
            .into_iter()
            .chain(self.health.tables())
            .chain(self.holder_writes.tables())
            .chain(self.notice_limiter.tables());
        let never_synced =
            ("members never synchronised", self.long_absence.never_synced(), self.config.limits.members_max);
        match tables.into_iter().chain(per_peer).chain([never_synced]).find(|(_, len, max)| len > max) {
            Some((name, len, max)) => Err(format!("{name} holds {len}, more than {max}")),
            None => self.outbox.audit().and_then(|()| self.relay.audit()),
        }
    }
}

fn check_name(name: &str) -> Result<(), CallError> {
    if wire::name_is_valid(name) { Ok(()) } else { Err(CallError::Name) }
}

fn check_tags(tags: &Tags) -> Result<(), CallError> {
    if wire::tags_are_valid(tags) {
        return Ok(());
    }
    Err(CallError::Tags { bytes: tags_bytes(tags), bytes_max: TAGS_BYTES_MAX })
}
