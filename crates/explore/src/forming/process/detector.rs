//! A model of the failure detector. It has heartbeats and witnesses, and never reports a false exit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_proto::forming::{Observations, Witnesses};
use hearsay_proto::member::{Liveness, MemberId};
use hearsay_proto::time::{Mono, Now};
use hearsay_proto::wire::Message;

use super::join::CONTACT_INTERVAL;
use super::{CLOCK, Packet, Process};

/// Time until a peer has missed a heartbeat, and is probed once.
const SILENT_AFTER: Duration = Duration::from_millis(2_250);

#[derive(Clone, Default)]
pub struct Detector {
    heard_at: BTreeMap<MemberId, Mono>,
    /// The live peers that have missed a heartbeat.
    silent: BTreeSet<MemberId>,
    suspected_at: BTreeMap<MemberId, Mono>,
    /// The processes whose exit this member or a peer has witnessed.
    exited: BTreeSet<MemberId>,
}

impl Detector {
    pub fn watch(&mut self, id: MemberId, now: Mono) {
        self.heard_at.insert(id, now);
        self.silent.remove(&id);
        self.suspected_at.remove(&id);
    }
}

impl Observations for Detector {
    fn is_silent(&self, _now: Now, id: MemberId) -> bool {
        self.silent.contains(&id)
    }

    fn witnesses(&self, id: MemberId) -> Witnesses {
        let saw_exit = self.exited.contains(&id);
        Witnesses { saw_exit, is_connected: !saw_exit }
    }
}

impl Process {
    pub(super) fn tick_detector(&mut self) {
        self.judge_peers();
        if self.is_due(self.config.detector.beat_period) {
            // Only the first heartbeat can carry the term, so the peers take turns, as with the real detector's jitter.
            let mut peers = self.live_peers();
            let first = self.rng.below(peers.len().max(1));
            peers.rotate_left(first);
            peers.into_iter().for_each(|id| self.send_beat(id, false));
        }
        if self.is_due(CONTACT_INTERVAL) {
            self.member_table
                .dead_ids()
                .collect::<Vec<_>>()
                .into_iter()
                .for_each(|id| self.send_beat(id, false));
        }
    }

    fn judge_peers(&mut self) {
        let (now, peers) = (self.now.mono, self.live_peers());
        for &id in &peers {
            let Detector { heard_at, silent, exited, .. } = &mut self.detector;
            if (exited.contains(&id) || now.since(heard_at[&id]) >= SILENT_AFTER) && silent.insert(id) {
                self.send(id, Packet::Ping(0));
                self.with_forming(|forming, cx| forming.handle_probe(cx, id));
            }
        }
        let Detector { silent, exited, .. } = &self.detector;
        // A member that hears none of several peers blames its own network (`D6`), unless it saw them exit (`D19`).
        let is_isolated = peers.len() > 1
            && peers.iter().all(|id| silent.contains(id))
            && !peers.iter().all(|id| exited.contains(id));
        for id in peers {
            let Detector { heard_at, silent, exited, suspected_at } = &mut self.detector;
            if !silent.contains(&id) {
                continue;
            }
            let is_dead = if is_isolated {
                now.since(heard_at[&id]) >= SILENT_AFTER + self.config.detector.patience
            } else {
                exited.contains(&id)
                    || now.since(*suspected_at.entry(id).or_insert(now)) >= self.config.detector.patience
            };
            let is_suspect = !is_isolated || exited.contains(&id);
            let verdict =
                if is_dead { Some(Liveness::Dead) } else { is_suspect.then_some(Liveness::Suspect) };
            if verdict.is_some_and(|liveness| self.member_table.set_liveness(now, id, liveness).is_some()) {
                self.with_forming(|forming, cx| forming.handle_member(cx, id));
            }
        }
    }

    pub(super) fn record_heard(&mut self, id: MemberId) {
        if self.detector.exited.contains(&id) {
            return;
        }
        let now = self.now.mono;
        let silence = self.detector.heard_at.values().max().map_or(Duration::ZERO, |at| now.since(*at));
        self.with_forming(|forming, cx| forming.detect_absence(cx, Duration::ZERO, silence));
        self.detector.watch(id, now);
        if let Some((incarnation, Liveness::Suspect | Liveness::Dead)) = self.member_table.status(id) {
            _ = self.member_table.merge_status(now, id, incarnation.next(), Liveness::Alive);
            self.with_forming(|forming, cx| forming.handle_member(cx, id));
        }
    }

    /// Handles a closed liveness connection, or a peer's report of one.
    pub fn handle_exit(&mut self, id: MemberId) {
        if self.detector.heard_at.contains_key(&id) && self.detector.exited.insert(id) {
            self.with_forming(|forming, cx| forming.handle_witness(cx, id, None));
            self.with_forming(|forming, cx| forming.handle_member(cx, id));
            self.judge_peers();
        }
    }

    pub(super) fn handle_left(&mut self, id: MemberId) {
        if let Some((incarnation, liveness)) = self.member_table.status(id)
            && liveness != Liveness::Left
        {
            _ = self.member_table.merge_status(self.now.mono, id, incarnation.next(), Liveness::Left);
            self.with_forming(|forming, cx| forming.handle_member(cx, id));
        }
    }

    /// Whether this member knows that the process `id` was killed or has left.
    pub fn knows_of_exit(&self, id: MemberId) -> bool {
        self.detector.exited.contains(&id) || self.member_table.liveness(id) == Some(Liveness::Left)
    }

    pub fn resume(&mut self, pause: Duration) {
        let now = self.now.mono;
        self.resumed_at = (pause >= Duration::from_secs(1)).then_some(now).or(self.resumed_at);
        self.with_forming(|forming, cx| forming.detect_absence(cx, pause, Duration::ZERO));
        self.live_peers().into_iter().for_each(|id| self.detector.watch(id, now));
    }

    pub(super) fn send_beat(&mut self, to: MemberId, is_response: bool) {
        let live =
            self.member_table.live_ids().filter_map(|id| self.member_table.profile(id).cloned()).collect();
        let exited = self.detector.exited.iter().copied().collect();
        let gone = self.member_table.gone().map(|(id, _)| id);
        let left = gone.filter(|id| self.member_table.liveness(*id) == Some(Liveness::Left)).collect();
        self.send(to, Packet::Beat { is_response, live, exited, left });
        if self.forming.exits().is_addressable(to)
            && let Some(term) = self.locks.heartbeat_piggyback(CLOCK.at(self.now.mono))
        {
            self.send(to, Packet::Real(Box::new(Message::Locks(Box::new(term)))));
        }
    }
}
