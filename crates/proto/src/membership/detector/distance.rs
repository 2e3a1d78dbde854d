//! Measures the round trip to each peer, for the timers of the other components
//! (`docs/protocol/README.md#timers`).
//!
//! Heartbeats and probes supply the samples. Additional pings are sent only after a sample suggests that a
//! peer is far, so a LAN carries no extra traffic.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_base::{RoundTrip, RoundTrips};

use super::contacts::RequestKind;
use super::{Detector, DetectorAction};
use crate::rng::Rng;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Message;
use crate::tables::Timed;
use crate::time::{Mono, answer_wait};

/// Interval between the pings of one measurement. A response to any of them counts.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PINGS_MAX: u8 = 3;
/// Once a peer is far, up to this many unmeasured peers are pinged per [`SURVEY_PERIOD`].
const SURVEY_PEERS_MAX: usize = 32;
/// A survey starts with about this many pings in the whole cluster. Members that are short of CPU look far to
/// each other, and a full survey by all of them would keep a large cluster overloaded.
const FIRST_SURVEY_PINGS: usize = 3_200;
/// Also the interval at which the farthest peer is measured again, so that an outdated maximum does not last.
const SURVEY_PERIOD: Duration = Duration::from_secs(5);
/// A member that is short of CPU also responds slowly, so a distance is reported only after this time.
const OUT_OF_RANGE_DELAY: Duration = Duration::from_secs(30);

/// Allows an eighth for jitter.
fn is_out_of_range(round_trip: RoundTrip) -> bool {
    round_trip.duration() > RoundTrip::SUPPORTED.duration() * 9 / 8
}

/// How many peers a period pings, if the last one pinged `last` and found no estimate far too high.
fn survey_size(last: usize, live_count: usize) -> usize {
    (2 * last).max(FIRST_SURVEY_PINGS / live_count.max(1)).clamp(1, SURVEY_PEERS_MAX)
}

#[derive(Debug)]
struct Measurement {
    pings: u8,
    /// A sample well above the peer's estimate, and when it arrived.
    unconfirmed: Option<(RoundTrip, Mono)>,
}

/// The measurement of all peers, which runs while any peer is far.
#[derive(Debug)]
struct Survey {
    period_ends_at: Mono,
    /// When the survey began, or last found all peers within the supported round trip.
    in_range_at: Mono,
    /// How many peers this period pings in all; 0 once it has found signs of an overload.
    size: usize,
    /// How many more peers may be pinged in this period.
    allowance: usize,
    /// The peers that were measured in this period.
    fresh: BTreeSet<MemberId>,
}

/// Each table has at most one row per live peer.
#[derive(Debug, Default)]
pub(super) struct Distances {
    round_trips: RoundTrips,
    running: Timed<MemberId, Measurement>,
    survey: Option<Survey>,
    shortage: CpuShortage,
}

/// A member that waits for a CPU measures its own delay, and more pings would add to it. Its survey therefore
/// does not grow, and it checks only as many slow responses as the first period of a survey pings peers.
#[derive(Debug, Default)]
struct CpuShortage {
    until: Mono,
    period_ends_at: Mono,
    /// How many more measurements may start in this period.
    allowance: usize,
}

impl CpuShortage {
    fn take_allowance(&mut self, now: Mono) -> bool {
        let is_allowed = now >= self.until || self.allowance > 0;
        self.allowance = self.allowance.saturating_sub(1);
        is_allowed
    }
}

impl Distances {
    pub(super) fn deadline(&self) -> Mono {
        self.running.deadline().min(self.survey.as_ref().map_or(Mono::FAR, |survey| survey.period_ends_at))
    }

    /// Records how late a heartbeat was sent, which shows whether this member is short of CPU.
    pub(super) fn record_timer_delay(&mut self, now: Mono, delay: Duration, live_count: usize) {
        let shortage = &mut self.shortage;
        if delay >= RoundTrip::FAR_MIN / 2 {
            shortage.until = now + SURVEY_PERIOD;
        }
        if now >= shortage.period_ends_at {
            (shortage.period_ends_at, shortage.allowance) = (now + SURVEY_PERIOD, survey_size(0, live_count));
        }
    }

    fn is_unmeasured(&self, id: MemberId) -> bool {
        self.round_trips.measured(id).is_none() && !self.running.contains(&id)
    }

    fn measure(&mut self, now: Mono, id: MemberId) {
        if !self.running.contains(&id) {
            self.running.insert(id, now, Measurement { pings: 0, unconfirmed: None });
        }
    }
}

impl Detector {
    /// The round trips to the live peers. A paused peer does not raise them.
    pub fn round_trips(&self) -> &RoundTrips {
        &self.distances.round_trips
    }

    /// How long a call waits for a datagram from `peer`, or from any peer, before it retries. A slow
    /// response from a paused peer raises it only within the range of a LAN, or of the path's jitter.
    pub fn response_wait(&self, peer: Option<MemberId>) -> Duration {
        let round_trip = peer.map_or(self.round_trips().farthest(), |id| self.round_trips().to(id));
        let limit = round_trip.timeout(RoundTrip::FAR_MIN, 1);
        let longest = self.rtt_max_recent();
        answer_wait(if self.rtt_max.get().is_some() { longest.min(limit) } else { longest })
    }

    /// The peers beyond the supported round trip, farthest first, once there have been such peers for
    /// [`OUT_OF_RANGE_DELAY`].
    pub fn peers_out_of_range(&self, now: Mono) -> impl Iterator<Item = (RoundTrip, MemberId)> {
        let survey = self.distances.survey.as_ref();
        let has_lasted = survey.is_some_and(|survey| survey.in_range_at + OUT_OF_RANGE_DELAY <= now);
        self.round_trips()
            .far_peers()
            .take_while(move |(round_trip, _)| has_lasted && is_out_of_range(*round_trip))
    }

    /// Handles the direct response to a request that was sent at `sent_at`.
    pub(super) fn sample_distance(&mut self, now: Mono, from: MemberId, sent_at: Mono) {
        let sample = RoundTrip::new(now - sent_at);
        let known = self.round_trips().measured(from).unwrap_or_default();
        if sample.duration() <= known.duration() * 5 / 4 {
            return self.finish_measurement(now, from, sample.min(known));
        }
        // Either process may have been paused. A pause delays every request in flight, so only a request
        // that was sent after the slow response can confirm it.
        match self.distances.running.get(&from).and_then(|measurement| measurement.unconfirmed) {
            Some((first, arrived_at)) if sent_at >= arrived_at => {
                self.finish_measurement(now, from, sample.min(first));
            }
            Some(_) => {}
            None if !self.distances.running.contains(&from)
                && !self.distances.shortage.take_allowance(now) => {}
            None => {
                let measurement = Measurement { pings: 0, unconfirmed: Some((sample, now)) };
                self.distances.running.insert(from, now, measurement);
            }
        }
    }

    fn finish_measurement(&mut self, now: Mono, id: MemberId, round_trip: RoundTrip) {
        let was_pinged = self.distances.running.remove(&id).is_some();
        let before = self.round_trips().measured(id).unwrap_or_default();
        self.accept_round_trip(now, id, round_trip);
        // An estimate that was far too high came from an overload, which has probably affected others too.
        if round_trip.duration() < before.duration() / 2 {
            let farthest = self.round_trips().far_peers().next();
            if let Some((_, next)) = farthest.filter(|_| self.distances.shortage.take_allowance(now)) {
                self.distances.measure(now, next);
            }
            self.distances.survey.iter_mut().for_each(|survey| survey.size = 0);
        }
        let is_news = if round_trip.is_far() { was_pinged } else { before.is_far() };
        if is_news {
            self.send(id, Message::RoundTrip { millis: round_trip.millis() });
        }
    }

    /// The ROUND_TRIP message to send along with a heartbeat, if `to` is far. A member that only acknowledges
    /// heartbeats has no samples of its own.
    pub fn round_trip_report(&self, to: MemberId) -> Option<Message> {
        let round_trip = self.round_trips().measured(to).filter(|round_trip| round_trip.is_far())?;
        (!self.distances.running.contains(&to)).then_some(Message::RoundTrip { millis: round_trip.millis() })
    }

    /// Handles ROUND_TRIP, in which a peer reports its measurement.
    pub fn handle_round_trip(&mut self, now: Mono, from: MemberId, millis: u16, member_table: &MemberTable) {
        if member_table.is_live(from) {
            self.accept_round_trip(now, from, RoundTrip::new(Duration::from_millis(millis.into())));
        }
    }

    /// Uses the time of a join handshake as the estimate for `id`, until a ping has checked it.
    pub fn assume_round_trip(
        &mut self,
        now: Mono,
        id: MemberId,
        round_trip: RoundTrip,
        member_table: &MemberTable,
    ) {
        if round_trip.is_far() && member_table.is_live(id) && self.round_trips().measured(id).is_none() {
            self.set_round_trip(id, Some(round_trip));
            self.distances.measure(now, id);
        }
    }

    /// Measures `id` without waiting for its turn in the survey, because a timer depends on the result.
    pub fn measure_if_unknown(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if self.distances.survey.is_some() && self.distances.is_unmeasured(id) && member_table.is_alive(id) {
            self.distances.measure(now, id);
        }
    }

    fn accept_round_trip(&mut self, now: Mono, id: MemberId, round_trip: RoundTrip) {
        self.set_round_trip(id, Some(round_trip));
        if round_trip.is_far() {
            let start = || Survey {
                period_ends_at: now,
                in_range_at: now,
                size: 0,
                allowance: 0,
                fresh: BTreeSet::new(),
            };
            self.distances.survey.get_or_insert_with(start).fresh.insert(id);
        }
    }

    fn set_round_trip(&mut self, id: MemberId, round_trip: Option<RoundTrip>) {
        if self.distances.round_trips.set(id, round_trip) {
            self.actions.push_back(DetectorAction::RoundTrip { id, round_trip });
        }
    }

    /// Measures a new peer, or forgets one that is no longer live.
    pub(super) fn update_distance(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        if !member_table.is_live(id) {
            self.distances.running.remove(&id);
            self.set_round_trip(id, None);
        } else if id != member_table.my_id()
            && self.distances.is_unmeasured(id)
            && let Some(survey) = self.distances.survey.as_mut().filter(|survey| survey.allowance > 0)
        {
            survey.allowance -= 1;
            self.distances.measure(now, id);
        }
    }

    pub(super) fn run_distances(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        if let Some(last) = self.distances.survey.take_if(|survey| survey.period_ends_at <= now) {
            self.continue_survey(now, &last, member_table, rng);
        }
        while let Some((id, _, mut measurement)) = self.distances.running.take_due(now) {
            if measurement.pings < PINGS_MAX {
                measurement.pings += 1;
                // The response to the first ping takes about as long as the sample that it is to confirm.
                let expected = measurement.unconfirmed.map_or(RoundTrip::NEAR, |(sample, _)| sample);
                self.distances.running.insert(id, now + expected.timeout(PING_INTERVAL, 1), measurement);
                let seq = self.requests.push(now, id, RequestKind::Ping);
                self.send(id, Message::Ping { seq, origin: None });
            }
        }
    }

    fn continue_survey(&mut self, now: Mono, last: &Survey, member_table: &MemberTable, rng: &mut Rng) {
        let Some((round_trip, farthest)) = self.round_trips().far_peers().next() else { return };
        let in_range_at = if is_out_of_range(round_trip) { last.in_range_at } else { now };
        let distances = &mut self.distances;
        let last_size = if now < distances.shortage.until { 0 } else { last.size };
        let size = survey_size(last_size, member_table.live_count());
        let peers =
            member_table.pick(rng, size, |id| member_table.is_alive(id) && distances.is_unmeasured(id));
        let allowance = size - peers.len();
        let outdated = Some(farthest).filter(|id| !last.fresh.contains(id));
        peers.into_iter().chain(outdated).for_each(|id| distances.measure(now, id));
        distances.survey = Some(Survey {
            period_ends_at: now + SURVEY_PERIOD,
            in_range_at,
            size,
            allowance,
            fresh: BTreeSet::new(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{World, id};
    use super::*;

    fn with_far_peer(members: u64) -> World {
        let mut world = World::new(members, |_| {});
        world.d.handle_round_trip(world.now.mono, id(2), 300, &world.member_table);
        world
    }

    /// Runs a period of the survey, and counts the pinged peers other than the far one.
    fn surveyed_in_next_period(world: &mut World) -> usize {
        world.d.distances.running = Timed::default();
        world.d.actions.clear();
        world.now.mono = world.now.mono + SURVEY_PERIOD;
        world.d.run_distances(world.now.mono, &world.member_table, &mut world.rng);
        world.d.actions.len() - usize::from(world.d.distances.running.contains(&id(2)))
    }

    #[test]
    fn the_survey_of_a_large_cluster_starts_small_and_grows() {
        let mut world = with_far_peer(100);
        assert_eq!([(); 2].map(|()| surveyed_in_next_period(&mut world)), [32, 32]);
        let mut world = with_far_peer(1_000);
        assert_eq!([(); 6].map(|()| surveyed_in_next_period(&mut world)), [3, 6, 12, 24, 32, 32]);
    }

    #[test]
    fn the_survey_starts_over_when_an_estimate_was_far_too_high() {
        let mut world = with_far_peer(1_000);
        world.d.handle_round_trip(world.now.mono, id(3), 200, &world.member_table);
        assert_eq!([(); 3].map(|()| surveyed_in_next_period(&mut world)), [3, 6, 12]);
        world.d.sample_distance(world.now.mono, id(3), world.now.mono);
        assert_eq!(surveyed_in_next_period(&mut world), 3);
    }
}
