//! Probes a silent member with rounds of direct and relayed PINGs, and decides whether to suspect it (`D5`,
//! `D6`, `D14`).

use std::collections::VecDeque;
use std::time::Duration;

use super::contacts::{CONTACTS_AFTER_PARTITION, RequestKind};
use super::{Detector, DetectorAction, VerdictInfo};
use crate::rng::Rng;
use crate::shared::member::{Incarnation, MemberId, Statement};
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Message;
use crate::tables::Timed;
use crate::time::Mono;

/// Maximum running probes, and maximum queued probes. When the queue is full, its oldest probe is dropped.
pub(super) const PROBES_MAX: usize = 1_024;

/// Maximum retries of a probe when none of its relays responded, although other members did (`D6`).
const NO_RELAY_RETRIES_MAX: u32 = 3;

const ISOLATED_BACKOFF_STEPS_MAX: u32 = 7;

/// Delay before retrying a probe during which no member responded at all. The delay grows linearly, up to
/// eight times this value (`D6`).
const ISOLATED_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delay before repeating a probe while the phi options tolerate the silence (`D4`).
const TOLERATED_RETRY_DELAY: Duration = Duration::from_secs(2);

/// How long a probe without any response counts as evidence that this member is isolated. Must exceed the
/// longest delay between probe retries.
const ISOLATION_EVIDENCE_TTL: Duration = Duration::from_secs(15);

/// While no relay responds to a probe, this member pings random peers to find reachable ones. This is the
/// minimum time between those searches.
const PEER_SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// A search for reachable peers pings the live members divided by this number, and at most
/// [`PEER_SEARCH_PINGS_MAX`].
const PEER_SEARCH_DIVISOR: usize = 8;
const PEER_SEARCH_PINGS_MAX: usize = 256;

/// Minimum time that a probe waits for a response before it pings again.
const PROBE_ROUND_DURATION_MIN: Duration = Duration::from_millis(100);
/// Maximum time that a probe's first attempt waits for a response before it pings again.
pub(super) const PROBE_ROUND_DURATION_MAX: Duration = Duration::from_millis(250);

/// A running probe of a member (`D5`).
#[derive(Debug, Default)]
struct Probe {
    incarnation: Incarnation,
    /// A peer's report that the probed member is dead. It is sent with each PING, so that the member can
    /// refute it (`D12`).
    report: Option<Box<Statement>>,
    first_began_at: Mono,
    /// An attempt that begins before this time raises no suspicion (`D4`).
    tolerated_until: Option<Mono>,
    /// When the current attempt started.
    began: Mono,
    /// The detector's count of received responses when this attempt started. If the count is unchanged at the
    /// end, this member may be isolated.
    answers: u64,
    /// Number of rounds of pings sent in this attempt.
    round: u32,
    length: Duration,
    /// Number of times in this attempt that a relay confirmed a request to ping the probed member.
    receipts: usize,
    /// The members that were asked in this attempt to ping the probed member indirectly.
    relays: Vec<MemberId>,
    isolated_tries: u32,
    no_relay_retries: u32,
    /// The total duration, if this is the short probe of a newcomer that has refused a connection (`D21`).
    short_time: Option<Duration>,
}

#[derive(Debug)]
struct QueuedProbe {
    id: MemberId,
    incarnation: Incarnation,
    report: Option<Box<Statement>>,
}

/// Running and queued probes, by probed member.
#[derive(Debug, Default)]
pub(super) struct Probes {
    running: Timed<MemberId, Probe>,
    waiting: VecDeque<QueuedProbe>,
    /// Earliest time for the next search for reachable members.
    next_peer_search_at: Mono,
}

impl Probes {
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn contains(&self, id: MemberId) -> bool {
        self.running.contains(&id) || self.waiting.iter().any(|w| w.id == id)
    }

    pub(super) fn running_count(&self) -> usize {
        self.running.len()
    }

    #[cfg(test)]
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.running.len(), self.waiting.len())
    }

    /// The incarnation of `id` that is being probed, or `None` if `id` is not being probed.
    pub(super) fn incarnation(&self, id: MemberId) -> Option<Incarnation> {
        let running = self.running.get(&id).map(|p| p.incarnation);
        running.or_else(|| self.waiting.iter().find(|w| w.id == id).map(|w| w.incarnation))
    }

    /// Counts a relay's confirmation of the request, sent at `at`, to ping `target`. Confirmations for an
    /// earlier attempt of the probe are ignored.
    pub(super) fn record_receipt(&mut self, target: MemberId, at: Mono) {
        if let Some(probe) = self.running.get_mut(&target).filter(|p| p.began <= at) {
            probe.receipts += 1;
        }
    }

    pub(super) fn deadline(&self) -> Mono {
        self.running.deadline()
    }
}

impl Detector {
    /// How long a probe of `id` waits for a response to each round of pings. Derived from the round-trip time
    /// to `id`, or else to the slowest monitored peer, or else from `rtt_initial`.
    pub(super) fn probe_round_duration(&self, id: Option<MemberId>) -> Duration {
        let own = id.and_then(|id| self.edges.rtt_of(id));
        let rtt = own.or_else(|| self.edges.slowest_rtt());
        rtt.map_or(self.rtt_initial, |r| r.probe_round())
            .clamp(PROBE_ROUND_DURATION_MIN, PROBE_ROUND_DURATION_MAX)
    }

    /// Duration of all rounds of a probe of `id`.
    pub(super) fn probe_time(&self, id: MemberId) -> Duration {
        (self.probe_round_duration(Some(id)) + self.lag.extra_wait()) * self.config.probe_rounds
    }

    /// Whether `id` is a suspect, or has a running or queued probe. Missed heartbeats then start no further
    /// probe.
    pub fn is_probed_or_suspect(&self, id: MemberId) -> bool {
        self.suspicions.contains(id) || self.probes.contains(id)
    }

    /// Probes `id` if it is a live peer.
    pub fn probe_if_live(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if let Some((incarnation, liveness)) = member_table.status(id)
            && liveness.is_live()
            && id != member_table.my_id()
        {
            self.start_probe(now, id, incarnation, None);
        }
    }

    /// Starts a probe of `id`, or queues it if too many are running. If `id` already has a probe, only
    /// attaches the death report `report` to that probe.
    pub(super) fn start_probe(
        &mut self,
        now: Mono,
        id: MemberId,
        incarnation: Incarnation,
        report: Option<Box<Statement>>,
    ) {
        // The first accuser has already waited for the threshold.
        let is_accused = report.is_some() || self.suspicions.contains(id);
        if let Some(probe) = self.probes.running.get_mut(&id) {
            if report.is_some() {
                probe.incarnation = probe.incarnation.max(incarnation);
                probe.report = report;
            }
            if is_accused && probe.tolerated_until.take().is_some() && probe.round == 0 {
                self.begin_attempt(now, id);
            }
            return;
        }
        if let Some(waiting) = self.probes.waiting.iter_mut().find(|w| w.id == id) {
            if report.is_some() {
                waiting.incarnation = waiting.incarnation.max(incarnation);
                waiting.report = report;
            }
            return;
        }
        if self.probes.running.len() >= PROBES_MAX {
            if self.probes.waiting.len() >= PROBES_MAX {
                self.probes.waiting.pop_front();
            }
            self.probes.waiting.push_back(QueuedProbe { id, incarnation, report });
            return;
        }
        self.metrics.probes += 1;
        self.edges.record_probe_start(id);
        let tolerated_until = self.tolerated_until(now, id).filter(|_| !is_accused);
        let probe = Probe { incarnation, report, tolerated_until, first_began_at: now, ..Probe::default() };
        self.probes.running.insert(id, now, probe);
        self.begin_attempt(now, id);
    }

    /// Starts a probe of the newcomer `id` whose rounds take `time` together, in place of any other probe of
    /// that member (`D21`).
    pub(super) fn start_short_probe(
        &mut self,
        now: Mono,
        id: MemberId,
        time: Duration,
        member_table: &MemberTable,
    ) {
        self.probe_if_live(now, id, member_table);
        if let Some(probe) = self.probes.running.get_mut(&id) {
            probe.short_time = Some(time);
            self.begin_attempt(now, id);
        }
    }

    /// Cancels the probe of `id`. Returns whether it was running.
    pub(super) fn end_probe(&mut self, now: Mono, id: MemberId) -> bool {
        if self.probes.running.remove(&id).is_none() {
            self.probes.waiting.retain(|w| w.id != id);
            return false;
        }
        self.edges.probe_ended_at(now, id);
        if let Some(next) = self.probes.waiting.pop_front() {
            self.start_probe(now, next.id, next.incarnation, next.report);
        }
        true
    }

    /// Starts or retries the probe of `id`. The first round is a direct PING, without relays.
    fn begin_attempt(&mut self, now: Mono, id: MemberId) {
        let (round, answers) = (self.probe_round_duration(Some(id)), self.answers);
        let Some(probe) = self.probes.running.get_mut(&id) else { return };
        let round = probe.short_time.map_or(round, |time| time / self.config.probe_rounds);
        let length = round + self.lag.extra_wait();
        probe.began = now;
        probe.answers = answers;
        probe.round = 1;
        probe.length = length * (1 + probe.no_relay_retries);
        probe.receipts = 0;
        probe.relays.clear();
        let due = now + probe.length;
        self.probes.running.set_due(id, due);
        self.send_probe_ping(now, id);
    }

    /// Sends a PING to `id`. If `id` is suspected or reported dead, that accusation is sent first, so that
    /// `id` can refute it.
    fn send_probe_ping(&mut self, now: Mono, id: MemberId) {
        let report = self.probes.running.get(&id).and_then(|p| p.report.as_deref().cloned());
        if let Some(statement) = report.or_else(|| self.statement_of(id)) {
            self.send(id, Message::Claims(vec![statement]));
        }
        let seq = self.requests.push(now, id, RequestKind::Ping);
        self.send(id, Message::Ping { seq, origin: None });
    }

    /// Sends the next pings of the probes that are due, and concludes probes whose last pings have timed out.
    pub(super) fn run_probes(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        while let Some(id) = self.probes.running.next_due(now) {
            let Some(probe) = self.probes.running.get(&id) else { return };
            if probe.round == 0 {
                self.begin_attempt(now, id);
            } else if probe.round < self.config.probe_rounds {
                self.next_round(now, id, member_table, rng);
            } else {
                self.conclude_attempt(now, id, member_table, rng);
            }
        }
    }

    /// Continues a probe: pings `id` directly again, and asks a few new relays to ping it too.
    fn next_round(&mut self, now: Mono, id: MemberId, member_table: &MemberTable, rng: &mut Rng) {
        let Some(probe) = self.probes.running.get_mut(&id) else { return };
        probe.round += 1;
        let due = now + probe.length;
        let mut relays = member_table.pick(rng, self.config.relays, |relay| {
            relay != id && member_table.is_alive(relay) && !probe.relays.contains(&relay)
        });
        // No relay has responded yet, so few members may be reachable. Use the member that was heard from
        // last as a relay.
        let heard = self.last_sender;
        if probe.round > 2
            && probe.receipts == 0
            && heard != id
            && member_table.is_alive(heard)
            && !relays.contains(&heard)
        {
            relays.truncate(self.config.relays.saturating_sub(1));
            relays.push(heard);
        }
        // A small cluster soon runs out of unused relays, so reuse some.
        let except: Vec<MemberId> = relays.iter().copied().chain([id]).collect();
        relays.extend(member_table.pick_alive(rng, self.config.relays - relays.len(), &except));
        probe.relays.extend(&relays);
        self.probes.running.set_due(id, due);
        self.send_probe_ping(now, id);
        for relay in relays {
            let seq = self.requests.push(now, relay, RequestKind::Via(id));
            self.send(relay, Message::PingVia { seq, target: id });
        }
    }

    /// Handles a probe whose last pings have timed out. Suspects `id`, or retries if the fault may lie with
    /// this member's own network (`D6`).
    fn conclude_attempt(&mut self, now: Mono, id: MemberId, member_table: &MemberTable, rng: &mut Rng) {
        let (answers, unanswered_since) = (self.answers, self.unanswered_since(now));
        let Some(probe) = self.probes.running.get(&id) else { return };
        // The patience follows the silence that the phi options tolerate, as it does for a suspect.
        let isolated_at = match probe.tolerated_until {
            Some(until) => self.isolated_at(now, probe.first_began_at).max(until + self.config.patience),
            None => self.isolated_at(now, probe.first_began_at),
        };
        let (is_isolated, is_gone) =
            (self.is_isolated(), self.suspicions.is_found_gone(id, member_table.my_id()));
        let Some(probe) = self.probes.running.get_mut(&id) else { return };
        // Drop the probe if the probed member has left, died or announced a newer incarnation in the
        // meantime.
        let live = member_table.status(id).filter(|(_, liveness)| liveness.is_live());
        let Some((incarnation, _)) = live.filter(|(known, _)| *known <= probe.incarnation) else {
            self.end_probe(now, id);
            return;
        };
        let no_receipts = !probe.relays.is_empty() && probe.receipts == 0;
        let tolerated_until = probe.tolerated_until.filter(|until| probe.began < *until);
        if probe.short_time.is_some() {
            // No receipt is needed, because all relays may be newcomers that have exited too.
            let (pings, relays, relayed) = (probe.round, probe.relays.len(), probe.receipts > 0);
            self.end_probe(now, id);
            self.metrics.accusations += 1;
            self.record_verdict(id, || VerdictInfo::Probe { phi: 0.0, pings, relays, relayed });
            self.actions.push_back(DetectorAction::AccuseNewcomer { id });
        } else if (no_receipts || is_isolated) && answers == probe.answers {
            // No member responded, so this member may be isolated.
            self.metrics.isolated += 1;
            let pinging_since = self.answered_at.max(probe.first_began_at);
            self.unanswered = Some((unanswered_since.unwrap_or(pinging_since), now));
            // Only an attempt that began after the patience counts, so that a pause during it kills no peer.
            if probe.began >= isolated_at && !is_gone {
                self.declare_isolated(now, id, member_table, rng);
                return;
            }
            let retry_at = now + ISOLATED_RETRY_DELAY * (1 + probe.isolated_tries);
            let due = if is_gone { retry_at } else { isolated_at.clamp(now, retry_at) };
            probe.isolated_tries = (probe.isolated_tries + 1).min(ISOLATED_BACKOFF_STEPS_MAX);
            probe.round = 0;
            self.probes.running.set_due(id, due);
            self.search_reachable_peers(now, member_table, rng);
        } else if let Some(until) = tolerated_until {
            probe.round = 0;
            self.probes.running.set_due(id, until.min(now + TOLERATED_RETRY_DELAY));
            // No relay reaches the member either, so the fault is not in the direct link (`D18`).
            self.links.remove(&id);
        } else if no_receipts && probe.no_relay_retries < NO_RELAY_RETRIES_MAX {
            // Some members responded, but no relay did. Retry with longer rounds and other relays.
            probe.no_relay_retries += 1;
            self.begin_attempt(now, id);
            self.search_reachable_peers(now, member_table, rng);
        } else {
            // Suspect the probed member: a relay responded, no relay was available, or the retries are used
            // up.
            let (pings, relays, receipts) = (probe.round, probe.relays.len(), probe.receipts);
            let relayed = receipts > 0;
            self.end_probe(now, id);
            if relayed && receipts * 2 < relays {
                // Most relays are silent too, so the failure probably affects more members.
                self.schedule_random_contacts(now, CONTACTS_AFTER_PARTITION, rng);
            }
            if self.suspicions.accused_by(id, incarnation, member_table.my_id()) {
                return;
            }
            let phi = self.edges.phi(now, id, &self.config).unwrap_or(0.0);
            self.metrics.accusations += 1;
            self.record_verdict(id, || VerdictInfo::Probe { phi, pings, relays, relayed });
            self.actions.push_back(DetectorAction::Accuse { id, phi });
        }
    }

    /// When this member's probes stopped getting responses from any member; `None` if they get responses.
    pub(super) fn unanswered_since(&self, now: Mono) -> Option<Mono> {
        self.unanswered.filter(|(_, at)| now - *at <= ISOLATION_EVIDENCE_TTL).map(|(since, _)| since)
    }

    /// Pings a sample of members to find reachable ones (`D6`). On the small side of a partition, random
    /// relays would rarely find them.
    fn search_reachable_peers(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        if now < self.probes.next_peer_search_at {
            return;
        }
        self.probes.next_peer_search_at = now + PEER_SEARCH_INTERVAL;
        let asked = (member_table.live_count() / PEER_SEARCH_DIVISOR).clamp(1, PEER_SEARCH_PINGS_MAX);
        let others = member_table
            .pick(rng, asked, |id| member_table.is_alive(id) && !self.probes.running.contains(&id));
        for id in others {
            let seq = self.requests.push(now, id, RequestKind::Ping);
            self.send(id, Message::Ping { seq, origin: None });
        }
    }
}
