//! Chooses heartbeat partners, sends heartbeats and detects when they are overdue (`D1` to `D4`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::contacts::REQUEST_BIT;
use super::rtt::Rtt;
use super::tolerance::Tolerance;
use super::{Detector, DetectorAction, OBSERVED_MAX, TooManyObserved};
use crate::algorithms::phi::{ArrivalWindow, Threshold};
use crate::rng::Rng;
use crate::shared::config;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::time::{Mono, Now};

/// A heartbeat interval is sampled only if the sequence number grew by at most this much. A larger jump means
/// that the sender has restarted or rescheduled its heartbeats.
const SAMPLED_SEQ_STEP_MAX: u32 = 256;

/// A sender advances its heartbeat sequence number by this much to keep the receiver from sampling an
/// irregular interval.
const SKIP_SAMPLE_SEQ_STEP: u32 = 512;

/// Heartbeat sequence numbers never have [`REQUEST_BIT`] set.
const SEQ_MASK: u32 = !REQUEST_BIT;

/// Half of the sequence number range. Sequence numbers wrap around, so a jump of at least this size counts as
/// going backwards.
const SEQ_HALF_RANGE: u32 = 1 << 30;

/// Number of recent heartbeats per partner whose ACKs are still accepted.
const UNACKED_BEATS_MAX: usize = 4;

fn seq_step(from: u32, to: u32) -> u32 {
    to.wrapping_sub(from) & SEQ_MASK
}

/// Arrival statistics of one peer's heartbeats or heartbeat ACKs, from which phi is computed (`D3`).
#[derive(Debug)]
pub(super) struct HeartbeatArrivals {
    last: Mono,
    probe_ended_at: Mono,
    seq: Option<u32>,
    window: ArrivalWindow,
    threshold: Threshold,
    pub(super) limit: Duration,
    /// Whether the peer has been probed since its last heartbeat or ACK arrived.
    probed: bool,
    pub(super) rtt: Option<Rtt>,
}

impl HeartbeatArrivals {
    fn new(now: Mono, config: &config::Detector) -> HeartbeatArrivals {
        let h = config.beat_period;
        let window = ArrivalWindow::with_prior(config.window_size, h, h / 10);
        let threshold = Threshold::new(config.model, config.threshold);
        let mut arrivals = HeartbeatArrivals {
            last: now,
            probe_ended_at: now,
            seq: None,
            window,
            threshold,
            limit: h,
            probed: false,
            rtt: None,
        };
        arrivals.update_silence_limit(config);
        arrivals
    }

    fn update_silence_limit(&mut self, config: &config::Detector) {
        let limit = self.window.timeout(self.threshold, config.min_std_dev);
        self.limit = limit.unwrap_or(config.beat_period);
    }

    /// Records the arrival of a heartbeat or its ACK, and samples the interval since the previous arrival.
    /// The interval is divided by the increase of `seq`, so that lost packets do not inflate it. Old and
    /// duplicate sequence numbers are ignored.
    ///
    /// The interval is not sampled if:
    ///
    /// - it triggered a probe;
    /// - it exceeded the silence limit, because this process may have been paused;
    /// - it is very short, as in the burst after a pause;
    /// - `seq` grew by more than [`SAMPLED_SEQ_STEP_MAX`].
    fn record_arrival(&mut self, now: Mono, seq: u32, config: &config::Detector) {
        if let Some(known) = self.seq {
            let step = seq_step(known, seq);
            if step == 0 || step >= SEQ_HALF_RANGE {
                return;
            }
            let interval = now - self.last;
            let burst = interval < config.beat_period / 8;
            if step <= SAMPLED_SEQ_STEP_MAX && !self.probed && !burst && now <= self.overdue_at() {
                self.window.push(interval / step);
                self.update_silence_limit(config);
            }
        }
        self.seq = Some(seq);
        self.last = now;
        self.probed = false;
    }

    /// When the peer will be probed unless a heartbeat arrives (`D4`).
    fn probe_at(&self, tolerance: Option<Tolerance>) -> Mono {
        self.last.max(self.probe_ended_at) + tolerance.map_or(self.limit, |t| t.probe_after.min(self.limit))
    }

    /// When the silence reaches its limit.
    fn overdue_at(&self) -> Mono {
        self.last.max(self.probe_ended_at) + self.limit
    }

    fn phi(&self, now: Mono, config: &config::Detector) -> f64 {
        self.window.phi(now - self.last, config.model, config.min_std_dev)
    }

    #[cfg(test)]
    pub(super) fn samples(&self) -> usize {
        self.window.len()
    }
}

/// A heartbeat partner. This member sends it a BEAT every heartbeat interval, and expects an ACK.
#[derive(Debug)]
pub(super) struct Edge {
    pub(super) id: MemberId,
    /// Whether the detector selected this partner (`D1`). False if the member is a partner only because the
    /// user called `observe`.
    chosen: bool,
    permanent: bool,
    pub(super) arrivals: HeartbeatArrivals,
    seq: u32,
    /// Whether the next heartbeat interval will be irregular. If so, the next sequence number jumps by
    /// [`SKIP_SAMPLE_SEQ_STEP`], so that the interval is not sampled.
    restart: bool,
    sent: [(u32, Mono); UNACKED_BEATS_MAX],
    /// When the partner must have acknowledged the first heartbeat; `None` once it has.
    first_ack_deadline: Option<Mono>,
    /// Number of consecutive probes that this partner answered only indirectly, through other members.
    relayed: u8,
}

impl Edge {
    fn next_seq(&mut self, now: Mono) -> u32 {
        self.seq = self.seq.wrapping_add(if self.restart { SKIP_SAMPLE_SEQ_STEP } else { 1 }) & SEQ_MASK;
        self.restart = false;
        self.sent.rotate_right(1);
        self.sent[0] = (self.seq, now);
        self.seq
    }

    fn last_sent(&self) -> Mono {
        self.sent[0].1
    }

    /// Marks heartbeat `seq` as acknowledged, and returns when it was sent. Returns `None` if the heartbeat
    /// is unknown or already acknowledged.
    fn acknowledge_beat(&mut self, seq: u32) -> Option<Mono> {
        let sent = self.sent.iter_mut().find(|(s, _)| *s == seq && seq != 0)?;
        sent.0 = 0;
        Some(sent.1)
    }
}

/// The peers that this member exchanges heartbeats with, in both directions.
#[derive(Debug)]
pub(super) struct Edges {
    /// The partners that this member sends heartbeats to, in round-robin order. `turn` is the index of the
    /// next partner.
    list: Vec<Edge>,
    turn: usize,
    pub(super) next_beat: Mono,
    /// Arrival statistics of the members that send heartbeats to this member.
    pub(super) watched: BTreeMap<MemberId, Box<HeartbeatArrivals>>,
    observed: BTreeSet<MemberId>,
    /// Base for the heartbeat sequence numbers of a new partner. It is at least as high as the last number
    /// sent to any former partner.
    seq_base: u32,
    /// Number of live members when all heartbeat partners were last chosen anew; 0 before the first choice.
    size_at_last_choice: usize,
    is_full_mesh: bool,
    /// A heartbeat partner to replace, because it answered two consecutive probes only through other members.
    replace: Option<MemberId>,
}

impl Edges {
    pub(super) fn new(rng: &mut Rng) -> Edges {
        Edges {
            list: Vec::new(),
            turn: 0,
            next_beat: Mono::FAR,
            watched: BTreeMap::new(),
            observed: BTreeSet::new(),
            seq_base: rng.u32() & SEQ_MASK,
            size_at_last_choice: 0,
            is_full_mesh: false,
            replace: None,
        }
    }

    pub(super) fn get(&self, id: MemberId) -> Option<&Edge> {
        self.list.iter().find(|e| e.id == id)
    }

    fn get_mut(&mut self, id: MemberId) -> Option<&mut Edge> {
        self.list.iter_mut().find(|e| e.id == id)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.list.iter().map(|e| e.id)
    }

    pub(super) fn is_monitored(&self, id: MemberId) -> bool {
        self.get(id).is_some() || self.watched.contains_key(&id)
    }

    #[cfg(test)]
    pub(super) fn incoming_arrivals(&self, id: MemberId) -> Option<&HeartbeatArrivals> {
        self.watched.get(&id).map(|r| &**r)
    }

    fn all_arrivals(&self) -> impl Iterator<Item = (MemberId, &HeartbeatArrivals)> {
        let chosen = self.list.iter().map(|e| (e.id, &e.arrivals));
        chosen.chain(self.watched.iter().map(|(id, r)| (*id, &**r)))
    }

    fn arrivals_of(&mut self, id: MemberId) -> impl Iterator<Item = &mut HeartbeatArrivals> {
        let chosen = self.list.iter_mut().filter(move |e| e.id == id).map(|e| &mut e.arrivals);
        chosen.chain(self.watched.get_mut(&id).map(|r| &mut **r))
    }

    /// Records that a probe of `id` has started.
    pub(super) fn record_probe_start(&mut self, id: MemberId) {
        self.arrivals_of(id).for_each(|r| r.probed = true);
    }

    /// Restarts the silence timer of `id`, after a probe or suspicion has finished (`D4`).
    pub(super) fn probe_ended_at(&mut self, now: Mono, id: MemberId) {
        self.arrivals_of(id).for_each(|r| r.probe_ended_at = now);
    }

    /// The phi of `id`, if it is monitored. If heartbeats flow in both directions, returns the lower of the
    /// two values.
    pub(super) fn phi(&self, now: Mono, id: MemberId, config: &config::Detector) -> Option<f64> {
        let chosen = self.get(id).map(|e| e.arrivals.phi(now, config));
        let watched = self.watched.get(&id).map(|r| r.phi(now, config));
        match (chosen, watched) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        }
    }

    pub(super) fn rtt_of(&self, id: MemberId) -> Option<Rtt> {
        let chosen = self.get(id).and_then(|e| e.arrivals.rtt);
        chosen.or_else(|| self.watched.get(&id).and_then(|r| r.rtt))
    }

    /// The round-trip time estimate of the slowest monitored peer.
    pub(super) fn slowest_rtt(&self) -> Option<Rtt> {
        self.all_arrivals().filter_map(|(_, r)| r.rtt).max_by_key(|r| r.srtt)
    }

    pub(super) fn add_rtt_sample(&mut self, id: MemberId, sample: Duration) {
        self.arrivals_of(id).for_each(|r| Rtt::add(&mut r.rtt, sample));
    }

    /// Records a direct response, which shows that the link to the partner works.
    pub(super) fn record_direct_ack(&mut self, id: MemberId) {
        if let Some(edge) = self.get_mut(id) {
            edge.first_ack_deadline = None;
            edge.relayed = 0;
        }
    }

    /// Records that a heartbeat partner answered a probe only through a relay. After two such probes in a
    /// row, the partner is replaced (`D1`).
    pub(super) fn record_relayed_ack(&mut self, id: MemberId) {
        let is_full_mesh = self.is_full_mesh;
        let Some(edge) = self.get_mut(id) else { return };
        edge.relayed = edge.relayed.saturating_add(1);
        if edge.relayed >= 2 && edge.chosen && !is_full_mesh {
            self.replace = Some(id);
        }
    }

    /// Keeps the next heartbeat interval of every partner from being sampled, because the heartbeat schedule
    /// is changing.
    fn skip_next_samples(&mut self) {
        self.list.iter_mut().for_each(|e| e.restart = true);
    }

    fn remove(&mut self, id: MemberId) {
        let Some(at) = self.list.iter().position(|e| e.id == id) else { return };
        let edge = self.list.remove(at);
        if seq_step(self.seq_base, edge.seq) < SEQ_HALF_RANGE {
            self.seq_base = edge.seq;
        }
        if at < self.turn {
            self.turn -= 1;
        }
        if self.turn >= self.list.len() {
            self.turn = 0;
        }
        if self.list.is_empty() {
            self.next_beat = Mono::FAR;
        }
        self.skip_next_samples();
    }
}

/// In a fully connected cluster, decides whether `me` sends heartbeats to `other`, or the other way around.
/// The member with the smaller ID sends if the lowest bits of both IDs are equal, and otherwise the member
/// with the larger ID sends.
pub(super) fn initiates_edge(me: MemberId, other: MemberId) -> bool {
    if (me.0 ^ other.0) & 1 == 0 { me < other } else { me > other }
}

impl Detector {
    pub(super) fn start_edges(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        self.stop_edges();
        self.edges.size_at_last_choice = 0;
        self.choose_edges(now, member_table, rng);
    }

    pub(super) fn stop_edges(&mut self) {
        let ids: Vec<MemberId> = self.edges.ids().collect();
        ids.into_iter().for_each(|id| self.edges.remove(id));
        self.edges.replace = None;
    }

    /// Adds a heartbeat partner at the end of the round-robin order, and sends it a first heartbeat
    /// immediately (`D2`).
    fn add_edge(&mut self, now: Mono, id: MemberId, chosen: bool, permanent: bool) {
        let edges = &mut self.edges;
        edges.skip_next_samples();
        edges.seq_base = edges.seq_base.wrapping_add(SKIP_SAMPLE_SEQ_STEP) & SEQ_MASK;
        let edge = Edge {
            id,
            chosen,
            permanent,
            arrivals: HeartbeatArrivals::new(now, &self.config),
            seq: edges.seq_base,
            restart: false,
            sent: [(0, Mono::default()); UNACKED_BEATS_MAX],
            first_ack_deadline: None,
            relayed: 0,
        };
        edges.list.reserve_exact(1);
        edges.list.insert(edges.turn.min(edges.list.len()), edge);
        edges.turn = (edges.turn + 1) % edges.list.len();
        edges.next_beat = edges.next_beat.min(now + self.config.beat_period / edges.list.len() as u32);
        self.send_first_beat(now, id);
    }

    /// Sends the first heartbeat to a new partner, which is probed unless it acknowledges in time. Called
    /// again if the partner dropped the heartbeat because it did not know this member (`J3`).
    pub fn send_first_beat(&mut self, now: Mono, id: MemberId) {
        let first_ack_deadline = now + self.probe_time(id);
        let deaf = self.is_deaf(now);
        let Some(edge) = self.edges.get_mut(id) else { return };
        edge.first_ack_deadline = Some(first_ack_deadline);
        let seq = edge.next_seq(now);
        edge.restart = true;
        self.actions.push_back(DetectorAction::Beat { to: id, seq, once: false, deaf });
    }

    /// Adds and removes heartbeat partners to fit the current membership (`D1`). Cheap if nothing has to
    /// change.
    pub(super) fn choose_edges(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        if !self.running {
            return;
        }
        let gone: Vec<MemberId> = self.edges.ids().filter(|&id| !member_table.is_live(id)).collect();
        gone.into_iter().for_each(|id| self.edges.remove(id));
        let live_count = member_table.live_count();
        let k = self.config.partners;
        if live_count <= self.config.observe_all_up_to {
            self.edges.is_full_mesh = true;
            self.edges.size_at_last_choice = live_count;
            let me = member_table.my_id();
            for edge in &mut self.edges.list {
                edge.chosen = initiates_edge(me, edge.id);
            }
            for id in member_table.live_ids().filter(|&id| id != me && initiates_edge(me, id)) {
                if self.edges.get(id).is_none() {
                    self.add_edge(now, id, true, false);
                }
            }
        } else {
            let reshuffle = live_count >= self.edges.size_at_last_choice.saturating_mul(2);
            if reshuffle {
                self.edges.size_at_last_choice = live_count;
            }
            let mut chosen: Vec<MemberId> =
                self.edges.list.iter().filter(|e| e.chosen).map(|e| e.id).collect();
            if reshuffle || self.edges.is_full_mesh {
                self.edges.is_full_mesh = false;
                let picks = if reshuffle {
                    let permanent: Vec<MemberId> =
                        self.edges.list.iter().filter(|e| e.permanent).map(|e| e.id).collect();
                    member_table.pick_alive(rng, k, &permanent)
                } else {
                    rng.distinct(k, chosen.len())
                        .into_iter()
                        .filter_map(|at| chosen.get(at).copied())
                        .collect()
                };
                self.edges.list.iter_mut().for_each(|e| e.chosen = picks.contains(&e.id));
                for &id in &picks {
                    if self.edges.get(id).is_none() {
                        self.add_edge(now, id, true, false);
                    }
                }
                chosen = picks;
            }
            if chosen.len() < k {
                let except: Vec<MemberId> = self.edges.ids().collect();
                for id in member_table.pick_alive(rng, k - chosen.len(), &except) {
                    self.add_edge(now, id, true, false);
                }
            }
        }
        let missing: Vec<MemberId> = self.edges.observed.iter().copied().collect();
        for id in missing {
            match self.edges.get_mut(id) {
                Some(edge) => edge.permanent = true,
                None if member_table.is_live(id) && id != member_table.my_id() => {
                    self.add_edge(now, id, false, true)
                }
                None => {}
            }
        }
        self.drop_unwanted_edges();
    }

    fn drop_unwanted_edges(&mut self) {
        let unwanted: Vec<MemberId> =
            self.edges.list.iter().filter(|e| !e.chosen && !e.permanent).map(|e| e.id).collect();
        unwanted.into_iter().for_each(|id| self.edges.remove(id));
    }

    /// Replaces a heartbeat partner that is reachable only through relays, if another alive member is
    /// available.
    fn replace_relayed_partner(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        let Some(old) = self.edges.replace.take() else { return };
        let except: Vec<MemberId> = self.edges.ids().collect();
        let pick = member_table.pick_alive(rng, 1, &except).pop();
        let Some(edge) = self.edges.get_mut(old) else { return };
        edge.relayed = 0;
        if let Some(new) = pick {
            edge.chosen = false;
            self.drop_unwanted_edges();
            self.add_edge(now, new, true, false);
        }
    }

    /// Makes `id` a permanent heartbeat partner, so that its phi is always measured (`D1`). If the member
    /// restarts, its new instance is observed instead.
    ///
    /// # Errors
    /// [`TooManyObserved`] if [`OBSERVED_MAX`] other members are already observed.
    pub fn observe(
        &mut self,
        now: Now,
        id: MemberId,
        member_table: &MemberTable,
    ) -> Result<(), TooManyObserved> {
        if !self.edges.observed.contains(&id) && self.edges.observed.len() >= OBSERVED_MAX {
            return Err(TooManyObserved);
        }
        self.edges.observed.insert(id);
        match self.edges.get_mut(id) {
            Some(edge) => edge.permanent = true,
            None if self.running && member_table.is_live(id) && id != member_table.my_id() => {
                self.add_edge(now.mono, id, false, true);
            }
            None => {}
        }
        Ok(())
    }

    /// Reverts [`Detector::observe`].
    pub fn unobserve(&mut self, id: MemberId) {
        self.edges.observed.remove(&id);
        if let Some(edge) = self.edges.get_mut(id) {
            edge.permanent = false;
        }
        self.drop_unwanted_edges();
    }

    /// When an observed ID leaves the member table, observes the instance that replaced it, if there is one.
    pub(super) fn follow_observed(&mut self, id: MemberId, member_table: &MemberTable) {
        if member_table.status(id).is_none()
            && self.edges.observed.remove(&id)
            && let Some(next) = member_table.successor(id)
        {
            self.edges.observed.insert(next.id());
        }
    }

    /// Records a periodic heartbeat from a peer, and starts monitoring the peer if necessary. Returns false
    /// if the peer cannot be monitored, because it is not live or too many peers are monitored already.
    pub(super) fn record_beat(
        &mut self,
        now: Mono,
        from: MemberId,
        seq: u32,
        member_table: &MemberTable,
    ) -> bool {
        let watched = &mut self.edges.watched;
        if !watched.contains_key(&from) {
            if watched.len() >= crate::membership::detector::MONITORED_PEERS_MAX
                || !member_table.is_live(from)
            {
                return false;
            }
            watched.insert(from, Box::new(HeartbeatArrivals::new(now, &self.config)));
        }
        if let Some(arrivals) = watched.get_mut(&from) {
            arrivals.record_arrival(now, seq & SEQ_MASK, &self.config);
        }
        true
    }

    pub(super) fn is_watched(&self, id: MemberId) -> bool {
        self.edges.watched.contains_key(&id)
    }

    /// Records the ACK of a periodic BEAT, and returns when that BEAT was sent.
    pub(super) fn record_beat_ack(&mut self, now: Mono, from: MemberId, seq: u32) -> Option<Mono> {
        let edge = self.edges.get_mut(from)?;
        let at = edge.acknowledge_beat(seq)?;
        edge.arrivals.record_arrival(now, seq, &self.config);
        Some(at)
    }

    /// Until when the phi options tolerate the silence of `id`, whose probe starts now (`D4`).
    pub(super) fn tolerated_until(&self, now: Mono, id: MemberId) -> Option<Mono> {
        let tolerance = self.tolerance?;
        let measured =
            self.edges.all_arrivals().filter(|(peer, _)| *peer == id).map(|(_, r)| r.overdue_at()).max();
        // A peer that is not monitored gets as long as the least regular partner whose heartbeat is due now.
        let limit = self.edges.all_arrivals().map(|(_, r)| r.limit).fold(tolerance.limit, Duration::max);
        Some(measured.unwrap_or(now + limit.saturating_sub(self.config.beat_period)))
    }

    pub(super) fn edges_deadline(&self) -> Mono {
        if self.edges.replace.is_some() {
            return Mono::default();
        }
        let acks = self.edges.list.iter().filter_map(|e| e.first_ack_deadline);
        let next = acks.fold(self.edges.next_beat, Mono::min);
        // `is_probed_or_suspect` is the expensive check, so it runs only for a timer that would be the
        // earliest.
        let silences =
            self.edges.all_arrivals().map(|(id, arrivals)| (id, arrivals.probe_at(self.tolerance)));
        silences
            .fold(next, |next, (id, at)| if at < next && !self.is_probed_or_suspect(id) { at } else { next })
    }

    /// Sends due BEATs (`D2`), and probes members whose heartbeats are overdue (`D4`).
    pub(super) fn run_edges(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        self.replace_relayed_partner(now, member_table, rng);
        self.send_due_beats(now, member_table, rng);
        let mut silent: Vec<MemberId> = Vec::new();
        for edge in &mut self.edges.list {
            if edge.first_ack_deadline.is_some_and(|at| at <= now) {
                edge.first_ack_deadline = None;
                silent.push(edge.id);
            }
        }
        silent.extend(
            self.edges.all_arrivals().filter(|(_, r)| r.probe_at(self.tolerance) <= now).map(|(id, _)| id),
        );
        for id in silent {
            if !self.is_probed_or_suspect(id) {
                self.probe_if_live(now, id, member_table);
            }
        }
    }

    fn send_due_beats(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        if now < self.edges.next_beat {
            return;
        }
        let h = self.config.beat_period;
        let deaf = self.is_deaf(now);
        let edges = &mut self.edges;
        let count = edges.list.len();
        if count == 0 {
            edges.next_beat = Mono::FAR;
            return;
        }
        // If this process was paused, the next heartbeat interval of every partner will be irregular.
        let delay = now - edges.next_beat;
        self.distances.record_timer_delay(now, delay, member_table.live_count());
        self.lag.record(delay, member_table.live_count() + member_table.dead());
        if delay > h {
            self.lag.record_pause(now, delay);
        }
        let late = delay > h / 8;
        if late {
            edges.skip_next_samples();
        }
        let groups = count.min(self.config.partners);
        let end = ((edges.turn * groups / count + 1) * count).div_ceil(groups);
        for edge in edges.list.iter_mut().take(end).skip(edges.turn) {
            // Adding or removing partners shifts the schedule. An interval that was shortened by the shift
            // must not be sampled.
            edge.restart |= now - edge.last_sent() < h.mul_f64(0.9);
            let (to, seq) = (edge.id, edge.next_seq(now));
            self.actions.push_back(DetectorAction::Beat { to, seq, once: false, deaf });
        }
        edges.turn = end % count;
        edges.next_beat = now + rng.jitter(h / groups as u32, 0.02);
        if let Some(next) = edges.list.get(edges.turn).filter(|_| !late) {
            // After partners were removed, the next partner could wait much longer than one heartbeat
            // interval. Send its heartbeat earlier.
            if edges.next_beat > next.last_sent() + h.mul_f64(1.04) {
                edges.next_beat = (next.last_sent() + h).max(now);
            }
        }
    }
}
