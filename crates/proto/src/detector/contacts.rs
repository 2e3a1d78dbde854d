//! Requests under way with their answers, and contacts: single BEATs to members without an edge (`D2`, `D11`, `D15`, `J4`).

use std::collections::VecDeque;
use std::time::Duration;

use super::{Detector, DetectorAction};
use crate::config::DetectorRule;
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::Roster;
use crate::time::{Mono, Now};

/// Set in the sequence numbers of requests and not in those of edges, so that an ACK shows what it answers.
pub(super) const REQUEST_BIT: u32 = 1 << 31;

/// Requests are remembered this long, for late answers.
const REQUEST_TTL: Duration = Duration::from_secs(10);

/// Most requests remembered, enough for 1,024 probes of five rounds with three relays; the oldest makes room.
const REQUESTS_MAX: usize = 32_768;

/// Most contacts that wait for their time, and that wait for their ACK; the oldest is dropped.
pub(super) const CONTACTS_MAX: usize = 64;

/// Most contacts that wait after a death (`D11`).
pub(super) const SWEEP: usize = 4;
/// The same while most relays are silent.
pub(super) const SWEEP_WHEN_CUT: usize = 16;

const KNOCK_DELAY_MAX: Duration = Duration::from_millis(500);

/// After a revival, members that are still dead are contacted within this span. Before it begins, the claims of a whole side have
/// usually arrived.
const REVIVAL_KNOCK_DELAY: Duration = Duration::from_millis(500);

const SWEEP_DELAY_MAX: Duration = Duration::from_millis(500);

/// The kind of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RequestKind {
    /// BEAT with `once`.
    Once,
    /// PING of a probe, or of the last questions (`D10`).
    Ping,
    /// PING_VIA for this subject.
    Via(MemberId),
}

#[derive(Clone, Copy, Debug)]
struct Request {
    to: MemberId,
    at: Mono,
    request_kind: RequestKind,
    answered: bool,
}

/// Requests of the last seconds, by sequence number; numbers are consecutive.
#[derive(Debug)]
pub(super) struct Requests {
    first: u32,
    list: VecDeque<Request>,
}

impl Requests {
    pub(super) fn new(rng: &mut Rng) -> Requests {
        Requests { first: rng.u32() & !REQUEST_BIT, list: VecDeque::new() }
    }

    /// Remembers a request and gives it its number.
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

    /// The request with this number to the member `from`, and when it was sent. `None` if it was answered before.
    pub(super) fn answer(&mut self, seq: u32, from: MemberId, to_beat: bool) -> Option<(RequestKind, Mono)> {
        let request = self.find(seq, from).filter(|r| (r.request_kind == RequestKind::Once) == to_beat)?;
        request.answered = true;
        Some((request.request_kind, request.at))
    }

    /// The subject of the PING_VIA with this number to the member `from`, and when it was sent. The request stays unanswered.
    pub(super) fn relay(&mut self, seq: u32, from: MemberId) -> Option<(MemberId, Mono)> {
        match self.find(seq, from) {
            Some(Request { request_kind: RequestKind::Via(subject), at, .. }) => Some((*subject, *at)),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Scheduled {
    at: Mono,
    /// `None`: a random living member, chosen when the contact is due.
    id: Option<MemberId>,
}

#[derive(Clone, Copy, Debug)]
struct Awaited {
    due: Mono,
    id: MemberId,
    confirm: bool,
}

/// Contacts that are planned, and contacts that wait for their ACK.
#[derive(Debug)]
pub(super) struct Contacts {
    scheduled: Vec<Scheduled>,
    awaited: Vec<Awaited>,
    /// When the contact period ends; FAR before `start`.
    period_ends_at: Mono,
    /// Earliest time of the next contact that is made because nothing is heard (`D15`).
    silence_next: Mono,
    /// When a dead member is contacted because another one came back; FAR if none did.
    knock_at: Mono,
    /// Sum of the shares of contacts that go to dead members. Whenever it reaches 1, a dead member is contacted.
    knock_share: f64,
}

impl Contacts {
    pub(super) fn new() -> Contacts {
        Contacts {
            scheduled: Vec::new(),
            awaited: Vec::new(),
            period_ends_at: Mono::FAR,
            silence_next: Mono::FAR,
            knock_at: Mono::FAR,
            knock_share: 0.0,
        }
    }

    /// Begins the contact period at a random phase.
    pub(super) fn start(&mut self, now: Mono, period: Duration, silence_max: Duration, rng: &mut Rng) {
        self.period_ends_at = now + rng.up_to(period);
        self.silence_next = now + silence_max;
        // Members that declared the same side dead at once must not all contact it in the same period.
        self.knock_share = rng.unit();
    }

    pub(super) fn stop(&mut self) {
        *self = Contacts::new();
    }

    pub(super) fn schedule(&mut self, at: Mono, id: Option<MemberId>) {
        if self.scheduled.len() >= CONTACTS_MAX {
            self.scheduled.remove(0);
        }
        self.scheduled.push(Scheduled { at, id });
    }

    fn sweeps(&self) -> usize {
        self.scheduled.iter().filter(|s| s.id.is_none()).count()
    }

    fn wait_for(&mut self, due: Mono, id: MemberId, confirm: bool) {
        if self.awaited.iter().filter(|a| a.confirm == confirm).count() >= CONTACTS_MAX
            && let Some(oldest) = self.awaited.iter().position(|a| a.confirm == confirm)
        {
            self.awaited.remove(oldest);
        }
        self.awaited.push(Awaited { due, id, confirm });
    }

    /// Stops waiting for ACKs of a member, because it has acknowledged something or is gone.
    pub(super) fn settle(&mut self, id: MemberId) {
        self.awaited.retain(|a| a.id != id);
    }

    pub(super) fn deadline(&self) -> Mono {
        let scheduled = self.scheduled.iter().map(|s| s.at);
        let awaited = self.awaited.iter().map(|a| a.due);
        scheduled.chain(awaited).chain([self.knock_at]).min().unwrap_or(Mono::FAR)
    }
}

impl Detector {
    /// Queues a BEAT with `once`; its ACK is due within the probe time (`D2`).
    pub(super) fn send_once(&mut self, now: Mono, id: MemberId, confirm: bool) {
        let seq = self.requests.push(now, id, RequestKind::Once);
        let deaf = self.is_deaf(now);
        self.actions.push_back(DetectorAction::Beat { to: id, seq, once: true, deaf });
        let due = now + self.probe_time(id);
        self.contacts.wait_for(due, id, confirm);
        self.metrics.contacts += u64::from(!confirm);
    }

    /// Plans contacts, so that up to `most` are due within 500 ms (`D11`).
    pub(super) fn sweep(&mut self, now: Mono, most: usize, rng: &mut Rng) {
        let sweep = if self.config.lacks(DetectorRule::Sweep) { 0 } else { most };
        for _ in self.contacts.sweeps()..sweep {
            self.contacts.schedule(now + rng.up_to(SWEEP_DELAY_MAX), None);
        }
    }

    /// A member held dead came back. Others of its side may live as well, though nobody here has met them yet (`J4`).
    pub fn handle_revival(&mut self, now: Now, rng: &mut Rng) {
        if self.running && self.contacts.knock_at == Mono::FAR {
            self.contacts.knock_at = now.mono + REVIVAL_KNOCK_DELAY + rng.up_to(KNOCK_DELAY_MAX);
        }
    }

    /// Silence after which a member is contacted (`D15`): two heartbeat periods.
    fn silence_max(&self) -> Duration {
        self.config.beat_period * 2
    }

    /// How long no member has been heard or has answered, once that is too long to be chance: about 6 s with the preset for a LAN. A member
    /// whose own datagrams are dropped still hears the others.
    pub fn long_silence(&self, now: Now) -> Option<Duration> {
        let unheard = self.is_deaf(now.mono).then(|| now.mono - self.last_received_at);
        let unanswered = self.unanswered_since(now.mono).map(|since| now.mono - since);
        unheard.or(unanswered.filter(|time| *time > self.deaf_after())).filter(|_| self.running)
    }

    fn deaf_after(&self) -> Duration {
        (self.config.beat_period + self.round_of(None) * self.config.probe_rounds) * 2
    }

    /// Whether this member has received nothing for twice the heartbeat period and probe time (`D15`).
    pub(super) fn is_deaf(&self, now: Mono) -> bool {
        now - self.last_received_at > self.deaf_after() && !self.config.lacks(DetectorRule::DeafFlag)
    }

    pub(super) fn start_contacts(&mut self, now: Mono, rng: &mut Rng) {
        let (period, silence_max) = (self.config.contact_period, self.silence_max());
        self.contacts.start(now, period, silence_max, rng);
    }

    /// When silence from everybody leads to a contact.
    fn silence_due(&self) -> Mono {
        if !self.running {
            return Mono::FAR;
        }
        (self.last_received_at + self.silence_max()).max(self.contacts.silence_next)
    }

    /// A contact period ends up to this much earlier or later, with the heartbeats that are due then: waking a process costs more
    /// than a datagram. By default it is half of the time between the heartbeats of two partners.
    fn contact_slack(&self) -> Duration {
        (self.config.beat_period / 4).min(self.config.contact_period / 10)
    }

    pub(super) fn contacts_deadline(&self) -> Mono {
        let period = self.contacts.period_ends_at + self.contact_slack();
        self.contacts.deadline().min(self.silence_due()).min(period)
    }

    /// Sends the contacts that are due, probes members whose ACK did not come, and ends the contact period.
    pub(super) fn run_contacts(&mut self, now: Now, roster: &Roster, rng: &mut Rng) {
        let now = now.mono;
        let scheduled = self.contacts.scheduled.extract_if(.., |s| s.at <= now);
        let due: Vec<_> = scheduled.map(|s| s.id).collect();
        for id in due {
            if let Some(id) = id.or_else(|| self.random_member(roster, rng)) {
                self.send_once(now, id, false);
            }
        }
        let late: Vec<_> = self.contacts.awaited.extract_if(.., |a| a.due <= now).map(|a| a.id).collect();
        for id in late {
            self.probe_living(now, id, roster);
        }
        if now + self.contact_slack() >= self.contacts.period_ends_at {
            self.contacts.period_ends_at = now + rng.jitter(self.config.contact_period, 0.1);
            self.actions.push_back(DetectorAction::ContactDue);
        }
        if now >= self.contacts.knock_at {
            self.contacts.knock_at = Mono::FAR;
            if let Some(id) = roster.pick_dead(rng) {
                self.send_once(now, id, false);
            }
        }
        if now >= self.silence_due() {
            self.contacts.silence_next = now + self.silence_max();
            if let Some(id) = self.random_member(roster, rng) {
                self.send_once(now, id, false);
            }
        }
    }

    /// A random alive member, or a suspect one if there is no other.
    fn random_member(&self, roster: &Roster, rng: &mut Rng) -> Option<MemberId> {
        let alive = roster.pick_alive(rng, 1, &[]).pop();
        alive.or_else(|| roster.pick_living(rng, 1).pop())
    }

    /// The member to contact when a contact is due, and no seed is greeted or nobody else lives (`J4`). A share of
    /// min(1/2, dead/(dead + living)) of the contacts goes to random dead members, or all if nobody else lives; the others go to random
    /// living members. While every pair is an edge, they go to members of which no heartbeat has come: `None` if there is none and nobody
    /// is dead. A share, not a chance: with few members a heal would wait for luck.
    pub fn contact_target(&mut self, roster: &Roster, rng: &mut Rng) -> Option<MemberId> {
        let (dead, living) = (roster.dead(), roster.living());
        let every_pair = living <= self.config.observe_all_up_to;
        let unheard = if every_pair { self.pick_unheard(roster, rng) } else { None };
        if dead == 0 && every_pair {
            return unheard;
        }
        self.contacts.knock_share += (dead as f64 / (dead + living) as f64).min(0.5);
        if living < 2 || self.contacts.knock_share >= 1.0 {
            self.contacts.knock_share %= 1.0;
            return roster.pick_dead(rng);
        }
        unheard.or_else(|| roster.pick_living(rng, 1).pop())
    }

    /// A living member that has to choose the edge to this one and sends no heartbeats. It may have ended before its first one, and then
    /// nobody else would miss it.
    fn pick_unheard(&self, roster: &Roster, rng: &mut Rng) -> Option<MemberId> {
        let me = roster.my_id();
        let unheard = roster.living_ids().filter(|&id| id != me && !self.edges.has_record(id));
        let unheard: Vec<MemberId> = unheard.collect();
        unheard.get(rng.below(unheard.len())).copied()
    }
}
