//! Tracks pending requests, and sends *contacts*: one-off BEATs to members that need not be partners (`D2`,
//! `D11`, `D15`, `J4`).

use std::collections::VecDeque;
use std::time::Duration;

use super::{Detector, DetectorAction};
use crate::rng::Rng;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::time::{Mono, Now};

/// This bit is set in the sequence numbers of pings and one-off heartbeats, but not of periodic heartbeats.
/// It tells which kind of message an ACK answers.
pub(super) const REQUEST_BIT: u32 = 1 << 31;

/// Interval at which a member contacts a seed or another member outside its heartbeat schedule (`J4`). A
/// jitter of 10% is added.
const CONTACT_PERIOD: Duration = Duration::from_secs(5);

/// How long a ping or one-off heartbeat is tracked, so that a late response still counts.
const REQUEST_TTL: Duration = Duration::from_secs(10);

/// Maximum number of tracked pings and one-off heartbeats; the oldest is evicted beyond this. It is enough
/// for 1,024 probes of five rounds with three relays each.
const REQUESTS_MAX: usize = 32_768;

/// Maximum number of one-off heartbeats that are scheduled, and also of those awaiting an ACK. Beyond this,
/// the oldest is dropped.
pub(super) const CONTACTS_MAX: usize = 64;

/// Number of random members that get a one-off heartbeat after a death, to find out whether more members have
/// failed (`D11`).
pub(super) const CONTACTS_AFTER_DEATH: usize = 4;
/// Number of random members that get a one-off heartbeat when a partition is likely, because fewer than half
/// of a probe's relays responded (`D6`).
pub(super) const CONTACTS_AFTER_PARTITION: usize = 16;

const REVIVAL_CONTACT_JITTER: Duration = Duration::from_millis(500);

/// When a dead member returns, minimum delay before another dead member is contacted. After a partition
/// heals, gossip usually revives the whole other side within this time.
const REVIVAL_CONTACT_DELAY: Duration = Duration::from_millis(500);

const RANDOM_CONTACT_DELAY_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestKind {
    /// A one-off BEAT.
    Once,
    /// A direct PING.
    Ping,
    /// A request (PING_VIA) that asks a relay to ping this member.
    Via(MemberId),
}

#[derive(Clone, Copy, Debug)]
struct Request {
    to: MemberId,
    at: Mono,
    request_kind: RequestKind,
    answered: bool,
}

/// Recently sent pings and one-off heartbeats, indexed by their consecutive sequence numbers.
#[derive(Debug)]
pub(super) struct Requests {
    first: u32,
    list: VecDeque<Request>,
}

impl Requests {
    pub(super) fn new(rng: &mut Rng) -> Requests {
        Requests { first: rng.u32() & !REQUEST_BIT, list: VecDeque::new() }
    }

    /// Records a request and returns its sequence number.
    pub(super) fn push(&mut self, now: Mono, to: MemberId, request_kind: RequestKind) -> u32 {
        while self.list.len() >= REQUESTS_MAX || self.list.front().is_some_and(|r| r.at + REQUEST_TTL < now) {
            self.list.pop_front();
            self.first = self.first.wrapping_add(1) & !REQUEST_BIT;
        }
        let seq = self.first.wrapping_add(self.list.len() as u32) | REQUEST_BIT;
        self.list.push_back(Request { to, at: now, request_kind, answered: false });
        seq
    }

    fn find(&mut self, seq: u32, from: MemberId) -> Option<&mut Request> {
        let place = seq.wrapping_sub(self.first) & !REQUEST_BIT;
        self.list.get_mut(place as usize).filter(|r| seq & REQUEST_BIT != 0 && r.to == from && !r.answered)
    }

    /// Marks the request `seq` as answered by `from`, and returns its kind and send time. Returns `None` if
    /// the request is unknown or already answered.
    pub(super) fn answer(&mut self, seq: u32, from: MemberId, to_beat: bool) -> Option<(RequestKind, Mono)> {
        let request = self.find(seq, from).filter(|r| (r.request_kind == RequestKind::Once) == to_beat)?;
        request.answered = true;
        Some((request.request_kind, request.at))
    }

    /// Looks up the request `seq`, which asked the relay `from` to ping another member. Returns that member
    /// and the send time, without marking the request as answered.
    pub(super) fn find_relay_request(&mut self, seq: u32, from: MemberId) -> Option<(MemberId, Mono)> {
        match self.find(seq, from) {
            Some(Request { request_kind: RequestKind::Via(target), at, .. }) => Some((*target, *at)),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct ScheduledContact {
    at: Mono,
    /// The member to contact. If `None`, a random live member is picked when the time comes.
    id: Option<MemberId>,
}

#[derive(Clone, Copy, Debug)]
struct PendingContact {
    due: Mono,
    id: MemberId,
    confirm: bool,
}

/// One-off heartbeats (*contacts*) that are scheduled or awaiting an ACK.
#[derive(Debug)]
pub(super) struct Contacts {
    scheduled: Vec<ScheduledContact>,
    awaited: Vec<PendingContact>,
    /// When the next periodic contact to a seed or random member is due; [`Mono::FAR`] until the detector
    /// starts.
    period_ends_at: Mono,
    /// While this member receives nothing, the earliest time at which it contacts another random member
    /// (`D15`).
    next_silence_contact_at: Mono,
    /// When to contact a dead member, because another dead member has returned; [`Mono::FAR`] if none has.
    dead_contact_at: Mono,
    /// Makes a fixed fraction of the periodic contacts go to dead members. Each contact adds that fraction,
    /// and a dead member is contacted whenever the sum reaches 1.
    dead_contact_credit: f64,
}

impl Contacts {
    pub(super) fn new() -> Contacts {
        Contacts {
            scheduled: Vec::new(),
            awaited: Vec::new(),
            period_ends_at: Mono::FAR,
            next_silence_contact_at: Mono::FAR,
            dead_contact_at: Mono::FAR,
            dead_contact_credit: 0.0,
        }
    }

    /// Starts the timer for periodic contacts, with a random first delay.
    pub(super) fn start(&mut self, now: Mono, silence_max: Duration, rng: &mut Rng) {
        self.period_ends_at = now + rng.up_to(CONTACT_PERIOD);
        self.next_silence_contact_at = now + silence_max;
        // Start at a random value, so that members that saw the same deaths do not all contact the dead
        // members at the same time.
        self.dead_contact_credit = rng.unit();
    }

    pub(super) fn stop(&mut self) {
        *self = Contacts::new();
    }

    pub(super) fn schedule(&mut self, at: Mono, id: Option<MemberId>) {
        if self.scheduled.len() >= CONTACTS_MAX {
            self.scheduled.remove(0);
        }
        self.scheduled.push(ScheduledContact { at, id });
    }

    pub(super) fn hasten_silence_contact(&mut self, at: Mono) {
        self.next_silence_contact_at = self.next_silence_contact_at.min(at);
    }

    fn random_contact_count(&self) -> usize {
        self.scheduled.iter().filter(|s| s.id.is_none()).count()
    }

    fn await_ack(&mut self, due: Mono, id: MemberId, confirm: bool) {
        if self.awaited.iter().filter(|a| a.confirm == confirm).count() >= CONTACTS_MAX
            && let Some(oldest) = self.awaited.iter().position(|a| a.confirm == confirm)
        {
            self.awaited.remove(oldest);
        }
        self.awaited.push(PendingContact { due, id, confirm });
    }

    /// Stops waiting for ACKs from a member that has responded or is no longer live.
    pub(super) fn stop_waiting_for(&mut self, id: MemberId) {
        self.awaited.retain(|a| a.id != id);
    }

    pub(super) fn deadline(&self) -> Mono {
        let scheduled = self.scheduled.iter().map(|s| s.at);
        let awaited = self.awaited.iter().map(|a| a.due);
        scheduled.chain(awaited).chain([self.dead_contact_at]).min().unwrap_or(Mono::FAR)
    }
}

impl Detector {
    /// Sends a one-off heartbeat to `id`, which is probed unless it acknowledges in time (`D2`).
    pub(super) fn send_one_off_beat(&mut self, now: Mono, id: MemberId, confirm: bool) {
        let seq = self.requests.push(now, id, RequestKind::Once);
        let deaf = self.is_deaf(now);
        self.actions.push_back(DetectorAction::Beat { to: id, seq, once: true, deaf });
        let due = now + self.probe_time(id);
        self.contacts.await_ack(due, id, confirm);
        self.metrics.contacts += u64::from(!confirm);
    }

    /// Looks for further failed members, by scheduling one-off heartbeats to random members within the next
    /// 500 ms. Those that are already scheduled count towards `count` (`D11`).
    pub(super) fn schedule_random_contacts(&mut self, now: Mono, count: usize, rng: &mut Rng) {
        for _ in self.contacts.random_contact_count()..count {
            self.contacts.schedule(now + rng.up_to(RANDOM_CONTACT_DELAY_MAX), None);
        }
    }

    /// Called when a dead member has returned. Schedules a heartbeat to another dead member, because a
    /// partition may have healed and more members may be reachable again (`J4`).
    pub fn handle_revival(&mut self, now: Now, rng: &mut Rng) {
        if self.running && self.contacts.dead_contact_at == Mono::FAR {
            self.contacts.dead_contact_at =
                now.mono + REVIVAL_CONTACT_DELAY + rng.up_to(REVIVAL_CONTACT_JITTER);
        }
    }

    /// How long this member may receive nothing before it contacts a random member (`D15`).
    fn silence_max(&self) -> Duration {
        self.config.beat_period * 2
    }

    /// How long this member has been isolated, or `None` if that is less than the threshold (about 6 s with
    /// LAN defaults). A member is isolated if it receives nothing, or if no member answers its probes because
    /// it cannot send.
    pub fn isolated_for(&self, now: Now) -> Option<Duration> {
        let unheard = self.is_deaf(now.mono).then(|| now.mono - self.last_received_at);
        let unanswered = self.unanswered_since(now.mono).map(|since| now.mono - since);
        unheard.or(unanswered.filter(|time| *time > self.isolation_threshold())).filter(|_| self.running)
    }

    /// Whether this member had no peer until recently, which explains why it has received nothing.
    pub fn was_recently_alone(&self, now: Mono) -> bool {
        now.since(self.first_peer_at) <= self.isolation_threshold()
    }

    fn isolation_threshold(&self) -> Duration {
        (self.config.beat_period + self.probe_round_duration(None) * self.config.probe_rounds) * 2
    }

    /// Whether this member has received nothing for so long that its incoming traffic may be blocked. The
    /// threshold is 2 x (heartbeat interval + probe duration) (`D15`).
    pub(super) fn is_deaf(&self, now: Mono) -> bool {
        now - self.last_received_at > self.isolation_threshold()
    }

    pub(super) fn start_contacts(&mut self, now: Mono, rng: &mut Rng) {
        self.contacts.start(now, self.silence_max(), rng);
    }

    /// When to contact a random member if nothing arrives until then.
    fn silence_contact_due_at(&self) -> Mono {
        if !self.running {
            return Mono::FAR;
        }
        (self.last_received_at + self.silence_max()).max(self.contacts.next_silence_contact_at)
    }

    /// How far a periodic contact may be moved in time to coincide with a heartbeat. This saves a timer
    /// wakeup, which costs more than a datagram. By default, half the time between two heartbeats.
    fn contact_slack(&self) -> Duration {
        (self.config.beat_period / 4).min(CONTACT_PERIOD / 10)
    }

    pub(super) fn contacts_deadline(&self) -> Mono {
        let period = self.contacts.period_ends_at + self.contact_slack();
        self.contacts.deadline().min(self.silence_contact_due_at()).min(period)
    }

    /// Sends the one-off heartbeats that are due, probes members that did not acknowledge theirs, and
    /// restarts the timer for periodic contacts.
    pub(super) fn run_contacts(&mut self, now: Now, member_table: &MemberTable, rng: &mut Rng) {
        let now = now.mono;
        let scheduled = self.contacts.scheduled.extract_if(.., |s| s.at <= now);
        let due: Vec<_> = scheduled.map(|s| s.id).collect();
        for id in due {
            if let Some(id) = id.or_else(|| self.random_member(member_table, rng)) {
                self.send_one_off_beat(now, id, false);
            }
        }
        let late: Vec<_> = self.contacts.awaited.extract_if(.., |a| a.due <= now).map(|a| a.id).collect();
        for id in late {
            self.probe_if_live(now, id, member_table);
        }
        if now + self.contact_slack() >= self.contacts.period_ends_at {
            self.contacts.period_ends_at = now + rng.jitter(CONTACT_PERIOD, 0.1);
            self.actions.push_back(DetectorAction::ContactDue);
        }
        if now >= self.contacts.dead_contact_at {
            self.contacts.dead_contact_at = Mono::FAR;
            if let Some(id) = member_table.pick_dead(rng) {
                self.send_one_off_beat(now, id, false);
            }
        }
        if now >= self.silence_contact_due_at() {
            let isolated_from = self.pick_recently_isolated(now, rng);
            let gap = if isolated_from.is_some() { self.beat_gap() } else { self.silence_max() };
            self.contacts.next_silence_contact_at = now + gap;
            if let Some(id) = isolated_from.or_else(|| self.random_member(member_table, rng)) {
                self.send_one_off_beat(now, id, false);
            }
        }
    }

    /// Picks a random alive member, falling back to a suspect.
    fn random_member(&self, member_table: &MemberTable, rng: &mut Rng) -> Option<MemberId> {
        let alive = member_table.pick_alive(rng, 1, &[]).pop();
        alive.or_else(|| member_table.pick_live(rng, 1).pop())
    }

    /// Picks the member that gets the next periodic one-off heartbeat (`J4`).
    ///
    /// Dead members are picked in min(1/2, dead / (dead + live)) of the calls, or always if no other member
    /// is live. They are picked at regular intervals instead of at random, so that a partition of a small
    /// cluster heals within a bounded time.
    ///
    /// The other calls pick a random live member. A fully connected cluster prefers members that have never
    /// sent a heartbeat. It returns `None` if there is no such member and no dead member.
    pub fn contact_target(&mut self, member_table: &MemberTable, rng: &mut Rng) -> Option<MemberId> {
        let (dead, live_count) = (member_table.dead(), member_table.live_count());
        let is_full_mesh = live_count <= self.config.observe_all_up_to;
        let unheard = if is_full_mesh { self.pick_unmonitored(member_table, rng) } else { None };
        if dead == 0 && is_full_mesh {
            return unheard;
        }
        self.contacts.dead_contact_credit += (dead as f64 / (dead + live_count) as f64).min(0.5);
        if live_count < 2 || self.contacts.dead_contact_credit >= 1.0 {
            self.contacts.dead_contact_credit %= 1.0;
            return member_table.pick_dead(rng);
        }
        unheard.or_else(|| member_table.pick_live(rng, 1).pop())
    }

    /// Picks a live member that should send heartbeats to this member but does not. If it crashed before its
    /// first heartbeat, no member is monitoring it.
    fn pick_unmonitored(&self, member_table: &MemberTable, rng: &mut Rng) -> Option<MemberId> {
        let me = member_table.my_id();
        let unheard = member_table.live_ids().filter(|&id| id != me && !self.edges.is_monitored(id));
        let unheard: Vec<MemberId> = unheard.collect();
        unheard.get(rng.below(unheard.len())).copied()
    }
}
