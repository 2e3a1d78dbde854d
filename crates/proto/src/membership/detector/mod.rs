//! The failure detector: rules `D1` to `D16`, and `D18` to `D22`. The engine implements `D13`.
//!
//! Each member exchanges heartbeats (BEAT) with a few partners; each such pair is an *edge*. Missed
//! heartbeats start a probe. If the target ignores the probe while other members respond, it becomes a
//! suspect. A suspect that does not refute the suspicion in time is declared dead.
//!
//! The detector does no I/O: it queues [`DetectorAction`]s for the engine. It tracks only edges, probes and
//! suspicions, so its work does not grow with the cluster size.

mod connections;
mod contacts;
mod crash_loops;
mod distance;
mod edges;
mod isolation;
mod lag;
mod late_witnesses;
mod newcomers;
mod probe;
mod relayed;
mod rtt;
mod survivor;
mod suspicion;
#[cfg(test)]
mod tests;
mod tolerance;
mod unreachable;
mod verdicts;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::RoundTrip;
pub use verdicts::VerdictInfo;

use crate::rng::Rng;
use crate::shared::config;
use crate::shared::member::{Liveness, MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::shared::metrics::DetectorMetrics;
use crate::shared::wire::{AckFlags, Beat, Message};
use crate::time::{Mono, Now};

/// Maximum number of peers whose incoming heartbeats this member monitors. Heartbeats from further peers are
/// acknowledged, but not timed.
pub const MONITORED_PEERS_MAX: usize = 64;
/// Maximum members monitored through [`Detector::observe`].
pub const OBSERVED_MAX: usize = 64;
/// A generous upper bound on the time to suspect an unresponsive member with default options, which usually takes
/// about 1.5 s.
const SUSPICION_DELAY_MAX: Duration = Duration::from_secs(10);

/// Work for the engine, which must execute actions in the order they were queued.
#[derive(Clone, PartialEq, Debug)]
pub enum DetectorAction {
    /// Send a message. Consecutive messages to one member should share a datagram, so that a suspect receives
    /// a PING together with the accusation that it must refute (`D5`).
    Send { to: MemberId, message: Message },
    /// Send a heartbeat (BEAT). The engine adds this member's clock, and the Merkle roots and snapshot age
    /// that anti-entropy compares (`D2`).
    Beat {
        to: MemberId,
        /// Sequence number, echoed by the ACK.
        seq: u32,
        /// Whether this is a one-off heartbeat, instead of a periodic one to a heartbeat partner.
        once: bool,
        /// Whether this member has received nothing for a long time (`D15`).
        deaf: bool,
    },
    /// Suspect a member (`D7`). The engine builds the suspect statement and passes it to
    /// [`Detector::handle_suspicion`]. It then gossips the statement and sends it to the suspect.
    Accuse {
        id: MemberId,
        /// The member's current phi, or 0 if this member does not monitor it.
        phi: f64,
    },
    /// Like [`DetectorAction::Accuse`], for a newcomer that has refused a connection and ignored a short probe
    /// (`D21`).
    AccuseNewcomer { id: MemberId },
    /// Send a CHALLENGE to a process whose join was delayed, so that it repeats its HELLO if it still runs
    /// (`D22`).
    ResumeJoin { id: MemberId, at: SocketAddr },
    /// Gossip the suspicion of this member a second time, because too few members have confirmed it (`D9`).
    Remind { id: MemberId },
    /// Mark a member as dead, gossip its death and call [`Detector::handle_member`] (`D11`).
    Declare { id: MemberId },
    /// Mark a member as dead and call [`Detector::handle_member`], but gossip nothing, because this member is
    /// isolated (`D14`).
    DeclareIsolated { id: MemberId },
    /// Revert [`DetectorAction::DeclareIsolated`]: mark the member as alive at its known incarnation, and
    /// call [`Detector::handle_member`].
    UndoIsolated { id: MemberId },
    /// Time for the periodic attempt to find members beyond the heartbeat partners (`J4`). The engine sends a
    /// join request (HELLO) to a seed, or calls [`Detector::contact`] with [`Detector::contact_target`].
    ContactDue,
    /// The round trip to a peer has changed, or is `None` because the peer is gone.
    RoundTrip { id: MemberId, round_trip: Option<RoundTrip> },
}

/// The kind of request that an ACK answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckMatch {
    /// The first ACK for one of this member's heartbeats. The ACK says whether the Merkle roots differ, so
    /// the engine may need to start anti-entropy (`S2`).
    Beat {
        /// Whether the heartbeat was a one-off, instead of a periodic one.
        once: bool,
        /// When the heartbeat was sent.
        at: Mono,
    },
    Ping,
    /// A relayed PING. Either the ACK arrived through a relay, or this member is the relay and has forwarded
    /// it.
    Relay,
    /// No pending request: the ACK is late, duplicated or unsolicited.
    None,
}

/// The result of [`Detector::handle_suspicion`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SuspicionOutcome {
    /// A new suspicion started (`D8`). The engine should gossip [`Detector::statement_of`].
    New,
    /// Another member has confirmed an existing suspicion. The engine should gossip [`Detector::statement_of`].
    MoreAccusers,
    /// The suspect statement was outdated or already known.
    Unchanged,
}

/// The result of [`Detector::handle_death_report`] (`D12`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeathReportOutcome {
    /// The member was already a suspect. The report confirms the suspicion, so the shorter timeout applies.
    Corroborated,
    /// The reportedly dead member is being probed, and gets the report so that it can refute it. Nothing is
    /// gossiped.
    Probing,
    /// The death report is outdated.
    Ignored,
}

/// Error of [`Detector::observe`]: [`OBSERVED_MAX`] members are already observed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooManyObserved;

/// Failure detector of one member.
pub struct Detector {
    config: config::Detector,
    tolerance: Option<tolerance::Tolerance>,
    extra_detection_time: Duration,
    rtt_initial: Duration,
    running: bool,
    actions: VecDeque<DetectorAction>,
    edges: edges::Edges,
    requests: contacts::Requests,
    contacts: contacts::Contacts,
    probes: probe::Probes,
    relayed: relayed::RelayedPings,
    suspicions: suspicion::Suspicions,
    isolation: isolation::Isolation,
    connections: connections::LivenessConnections,
    survivor: survivor::SurvivorChecks,
    newcomers: newcomers::Newcomers,
    crash_loops: crash_loops::CrashLoops,
    late_witnesses: late_witnesses::LateWitnesses,
    links: unreachable::LinkChecks,
    rtt_max: rtt::RecentMaxRtt,
    distances: distance::Distances,
    lag: lag::LocalLag,
    /// When a datagram last arrived from any member.
    last_received_at: Mono,
    /// When a new member last became this member's only live peer.
    first_peer_at: Mono,
    last_sender: MemberId,
    /// When any member last responded to a request, and the total number of responses.
    answered_at: Mono,
    answers: u64,
    /// Evidence that this member is isolated: when its probes stopped getting responses from any member, and
    /// when the latest unanswered probe finished (`D6`).
    unanswered: Option<(Mono, Mono)>,
    /// The engine updates `revived` and `refuted_self`; the detector updates the other counters.
    pub metrics: DetectorMetrics,
    verdicts: verdicts::VerdictLog,
}

impl Detector {
    /// Creates a detector that sends no heartbeats until [`Detector::start`] is called. It already answers
    /// pings, and can probe and suspect members. `rtt_initial` is the assumed round-trip time until one has
    /// been measured.
    pub fn new(config: &config::Detector, rtt_initial: Duration, now: Now, rng: &mut Rng) -> Detector {
        Detector {
            config: *config,
            tolerance: tolerance::Tolerance::beyond_defaults(config),
            extra_detection_time: tolerance::extra_detection_time(config),
            rtt_initial,
            running: false,
            actions: VecDeque::new(),
            edges: edges::Edges::new(rng),
            requests: contacts::Requests::new(rng),
            contacts: contacts::Contacts::new(),
            probes: probe::Probes::default(),
            relayed: relayed::RelayedPings::default(),
            suspicions: suspicion::Suspicions::default(),
            isolation: isolation::Isolation::default(),
            connections: connections::LivenessConnections::default(),
            survivor: survivor::SurvivorChecks::new(),
            newcomers: newcomers::Newcomers::default(),
            crash_loops: crash_loops::CrashLoops::new(),
            late_witnesses: late_witnesses::LateWitnesses::new(),
            links: unreachable::LinkChecks::default(),
            rtt_max: rtt::RecentMaxRtt::default(),
            distances: distance::Distances::default(),
            lag: lag::LocalLag::default(),
            last_received_at: now.mono,
            first_peer_at: now.mono,
            last_sender: MemberId::NONE,
            answered_at: now.mono,
            answers: 0,
            unanswered: None,
            metrics: DetectorMetrics::default(),
            verdicts: verdicts::VerdictLog::default(),
        }
    }

    /// Starts sending heartbeats: periodic ones to newly chosen partners (`D1`), and occasional ones to other
    /// members. Must be called again after this member's ID changes.
    pub fn start(&mut self, now: Now, member_table: &MemberTable, rng: &mut Rng) {
        self.running = true;
        self.last_received_at = self.last_received_at.max(now.mono);
        self.start_edges(now.mono, member_table, rng);
        self.start_contacts(now.mono, rng);
        self.connections.has_new_partners = true;
    }

    /// Stops sending heartbeats until the next [`Detector::start`], because this member is rejoining or
    /// leaving. It still answers pings, and running probes and suspicions continue.
    pub fn stop(&mut self) {
        self.running = false;
        self.stop_edges();
        self.contacts.stop();
    }

    /// The time needed to declare a member dead after its host vanishes, including a safety margin.
    pub fn detection_time(&self) -> Duration {
        let extra = Duration::from_secs((self.extra_detection_time + self.detection_delay()).as_secs());
        // A suspect that only one peer accuses gets twice the patience.
        SUSPICION_DELAY_MAX + extra + self.config.patience * 2
    }

    /// Time since the last datagram arrived, or since probes stopped getting responses, whichever is longer.
    pub fn silence(&self, now: Now) -> Duration {
        let unanswered_since = self.unanswered_since(now.mono).unwrap_or(now.mono);
        now.mono - self.last_received_at.min(unanswered_since)
    }

    /// Records that an authenticated datagram arrived from a known member, which proves that this member is
    /// not isolated (`D14`, `D15`). Peers that it marked as dead while isolated are restored, unless the
    /// sender has joined since. Returns whether any are; the caller must then execute the queued actions before it
    /// handles the datagram's messages.
    pub fn handle_sender_alive(&mut self, now: Now, from: MemberId) -> bool {
        self.last_received_at = now.mono;
        self.last_sender = from;
        self.end_isolation(now.mono, from)
    }

    /// Handles a BEAT. Returns whether this member monitors the sender, which the engine reports in the ACK's
    /// `watched` flag.
    pub fn handle_beat(&mut self, now: Now, from: MemberId, beat: &Beat, member_table: &MemberTable) -> bool {
        let watched = if beat.once {
            self.is_watched(from)
        } else {
            self.record_beat(now.mono, from, beat.seq, member_table)
        };
        if self.unanswered_since(now.mono).is_some() && member_table.is_live(from) {
            // The heartbeat finishes the probe, but only a response shows that this member can send again.
            let seq = self.requests.push(now.mono, from, contacts::RequestKind::Ping);
            self.send(from, Message::Ping { seq, origin: None });
        }
        if self.suspicions.contains(from) {
            return watched;
        }
        if !beat.deaf {
            self.end_probe(now.mono, from);
        } else if self.edges.is_monitored(from) {
            // The sender reports that it has received nothing for a long time, so check that it can be
            // reached (`D15`).
            self.probe_if_live(now.mono, from, member_table);
        }
        watched
    }

    /// Handles an ACK, or forwards it if this member relayed the PING.
    pub fn handle_ack(
        &mut self,
        now: Now,
        from: MemberId,
        seq: u32,
        flags: &AckFlags,
        origin: Option<MemberId>,
        member_table: &MemberTable,
    ) -> AckMatch {
        let now = now.mono;
        if let Some(origin) = origin {
            if origin == member_table.my_id() || member_table.status(origin).is_none() {
                return AckMatch::None;
            }
            self.end_probe(now, from);
            if !self.relayed.was_relayed(from, origin, seq) {
                return AckMatch::None;
            }
            self.send(origin, Message::Ack { seq, flags: *flags, origin: None });
            return AckMatch::Relay;
        }
        if flags.to_beat
            && seq & contacts::REQUEST_BIT == 0
            && let Some(at) = self.record_beat_ack(now, from, seq)
        {
            self.handle_answer(now, from, at, member_table);
            return AckMatch::Beat { once: false, at };
        }
        match self.requests.answer(seq, from, flags.to_beat) {
            Some((contacts::RequestKind::Once, at)) => {
                self.handle_answer(now, from, at, member_table);
                AckMatch::Beat { once: true, at }
            }
            Some((contacts::RequestKind::Ping, at)) => {
                self.handle_answer(now, from, at, member_table);
                self.apply_watched_flag(from, flags);
                AckMatch::Ping
            }
            Some((contacts::RequestKind::Via(target), _)) => {
                self.count_answer(now);
                self.apply_watched_flag(target, flags);
                if self.end_probe(now, target) {
                    self.edges.record_relayed_ack(target);
                    self.check_link(now, target);
                }
                AckMatch::Relay
            }
            None => AckMatch::None,
        }
    }

    /// Handles a direct response to a request sent at `at`.
    fn handle_answer(&mut self, now: Mono, from: MemberId, at: Mono, member_table: &MemberTable) {
        if member_table.is_live(from) {
            self.sample_distance(now, from, at);
        }
        self.count_answer(now);
        self.rtt_max.add(now, now - at);
        self.edges.add_rtt_sample(from, now - at);
        self.edges.record_direct_ack(from);
        self.links.remove(&from);
        self.contacts.stop_waiting_for(from);
        self.end_probe(now, from);
    }

    fn count_answer(&mut self, now: Mono) {
        self.answers += 1;
        self.answered_at = now;
        self.unanswered = None;
    }

    /// Stops monitoring `target` if its ACK reports that it no longer sends heartbeats to this member (`D3`).
    fn apply_watched_flag(&mut self, target: MemberId, flags: &AckFlags) {
        if !flags.watched {
            self.edges.watched.remove(&target);
        }
    }

    fn send(&mut self, to: MemberId, message: Message) {
        self.actions.push_back(DetectorAction::Send { to, message });
    }

    /// Answers a PING with an ACK. The ACK's `watched` flag says whether this member sends heartbeats to the
    /// member that started the probe. If not, that member stops expecting heartbeats (`D3`).
    pub fn handle_ping(
        &mut self,
        now: Now,
        from: MemberId,
        seq: u32,
        origin: Option<MemberId>,
        member_table: &MemberTable,
    ) {
        let prober = origin.unwrap_or(from);
        if member_table.status(from).is_none() || prober == member_table.my_id() {
            return;
        }
        if member_table.is_alive(from) {
            self.edges.probe_ended_at(now.mono, from);
        }
        // The prober had to use a relay, so the direct link to the prober may have failed. Check the link,
        // because the prober's heartbeats would still arrive if only one direction is broken (`D18`).
        if origin.is_some() && member_table.is_alive(prober) {
            self.check_link(now.mono, prober);
        }
        let watched = self.edges.get(prober).is_some();
        let flags = AckFlags { watched, ..AckFlags::default() };
        self.send(from, Message::Ack { seq, flags, origin });
    }

    /// Handles a request (PING_VIA) to ping `target` on the sender's behalf. Confirms the request with a
    /// RECEIPT, and sends the PING if `target` is a known member.
    pub fn handle_ping_via(
        &mut self,
        now: Now,
        from: MemberId,
        seq: u32,
        target: MemberId,
        member_table: &MemberTable,
    ) {
        if member_table.status(from).is_none() {
            return;
        }
        self.send(from, Message::Receipt { seq });
        if target != member_table.my_id() && target != from && member_table.status(target).is_some() {
            self.relayed.push(now.mono, from, seq, target);
            self.send(target, Message::Ping { seq, origin: Some(from) });
        }
    }

    /// Handles a RECEIPT, with which a relay confirms that it got this member's request to ping another
    /// member.
    pub fn handle_receipt(&mut self, now: Now, from: MemberId, seq: u32) {
        if let Some((target, at)) = self.requests.find_relay_request(seq, from) {
            self.count_answer(now.mono);
            self.probes.record_receipt(target, at);
        }
    }

    /// Must be called after every change to the member table record of `id`. When a restarted member replaces its
    /// old instance, call it for both IDs.
    pub fn handle_member(&mut self, now: Now, id: MemberId, member_table: &MemberTable, rng: &mut Rng) {
        let mono = now.mono;
        let live = member_table.status(id);
        self.connections.handle_liveness(id, live.map(|(_, liveness)| liveness));
        if let Some((incarnation, _)) = live.filter(|(_, liveness)| liveness.is_live()) {
            if self.suspicions.incarnation(id).is_some_and(|at| at < incarnation) {
                self.cancel_refuted_suspicion(mono, id);
            }
            if self.probes.incarnation(id).is_some_and(|at| at < incarnation) {
                self.end_probe(mono, id);
            }
            self.require_refutation(id);
            // A newcomer that has refuted its accusation runs, whatever its port does.
            if member_table.is_alive(id) && self.is_refusing_newcomer(id) {
                self.newcomers.forget(id);
            }
            // A small cluster is fully connected, so this member may have to open a liveness connection to a
            // member that has just joined.
            if member_table.live_count() <= self.config.observe_all_up_to && !self.connections.is_open(id) {
                self.connections.has_new_partners = true;
            }
        } else {
            self.record_dead_newcomer(mono, id, member_table);
            self.suspicions.remove(id);
            self.end_probe(mono, id);
            self.edges.watched.remove(&id);
            self.contacts.stop_waiting_for(id);
            self.links.remove(&id);
            self.survivor.forget(id);
            if live.is_none_or(|(_, liveness)| liveness == Liveness::Left) {
                self.require_refutation(id);
            }
            if live.is_none() {
                self.isolation.record_forgotten(id);
            }
            self.follow_observed(id, member_table);
        }
        self.update_distance(mono, id, member_table);
        self.update_accusers_needed(mono, member_table);
        self.choose_edges(mono, member_table, rng);
    }

    /// Runs the timers that are due. The caller must first read all pending datagrams, so that no member is
    /// suspected while its messages wait in the socket buffer.
    pub fn handle_timeout(&mut self, now: Now, member_table: &MemberTable, rng: &mut Rng) {
        self.newcomers.expire(now.mono);
        self.run_contacts(now, member_table, rng);
        self.run_edges(now.mono, member_table, rng);
        self.run_probes(now.mono, member_table, rng);
        self.run_suspicions(now.mono, member_table, rng);
        self.run_links(now.mono, member_table);
        self.run_distances(now.mono, member_table, rng);
        self.resume_joins(now.mono, member_table);
    }

    /// When [`Detector::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        self.contacts_deadline()
            .min(self.edges_deadline())
            .min(self.probes.deadline())
            .min(self.suspicions.deadline())
            .min(self.links.deadline())
            .min(self.distances.deadline())
            .min(self.crash_loops.deadline())
    }

    pub fn poll_action(&mut self) -> Option<DetectorAction> {
        self.actions.pop_front()
    }

    /// Sends a one-off heartbeat to `id`. A live member that does not acknowledge it in time is probed
    /// (`D2`).
    pub fn contact(&mut self, now: Now, id: MemberId) {
        self.send_one_off_beat(now.mono, id, false);
    }

    /// Schedules a one-off heartbeat to `id` (`J1`). If 64 are already scheduled, the oldest is dropped.
    pub fn contact_at(&mut self, at: Mono, id: MemberId) {
        self.contacts.schedule(at, Some(id));
    }

    /// Sends a one-off heartbeat to check whether the Merkle roots still differ (`S2`). Unlike
    /// [`Detector::contact`], it does not count in the `contacts` metric.
    pub fn confirm(&mut self, now: Now, id: MemberId) {
        self.send_one_off_beat(now.mono, id, true);
    }

    /// The members that this member sends heartbeats to.
    pub fn partners(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.edges.ids()
    }

    /// The current suspicion of `id` in the form that is gossiped, or `None` if `id` is not suspected.
    pub fn statement_of(&self, id: MemberId) -> Option<Statement> {
        self.suspicions.statement(id)
    }

    #[cfg(test)]
    fn suspicions(&self) -> Vec<Statement> {
        self.suspicions.statements().collect()
    }

    /// The value of `cluster.phi()`.
    ///
    /// - This member: 0.
    /// - A monitored live member: the measured phi.
    /// - Any other suspect: the highest phi that an accuser reported, or infinity if a member saw its process
    ///   exit.
    /// - A dead member: infinity.
    /// - All other members, including unknown ones: `None`.
    pub fn phi(&self, now: Now, id: MemberId, member_table: &MemberTable) -> Option<f64> {
        if id == member_table.my_id() {
            return Some(0.0);
        }
        match member_table.liveness(id)? {
            Liveness::Left => None,
            Liveness::Dead => Some(f64::INFINITY),
            Liveness::Alive => self.edges.phi(now.mono, id, &self.config),
            Liveness::Suspect => {
                self.edges.phi(now.mono, id, &self.config).or_else(|| self.suspicions.phi(id))
            }
        }
    }

    /// The longest round trip of the last 15 to 30 s, capped at 1 s. Keeps its value while there are no new
    /// samples, and is `rtt_initial` before the first. It is never below the round trip to the farthest peer.
    ///
    /// It includes the time that datagrams were queued, so replication uses it to slow down under load.
    pub fn rtt_max_recent(&self) -> Duration {
        self.rtt_max.get().unwrap_or(self.rtt_initial).max(self.round_trips().farthest().duration())
    }
}
