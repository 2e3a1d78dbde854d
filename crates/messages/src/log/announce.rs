//! Who is told which logs have grown, so that nobody lacks a message only because its sender has ended.
//!
//! Each log is told four times, at four distances on the ring, which are the same for all members: so nobody is left out by chance. Then it is
//! told every ten seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use hearsay_base::rng::Rng;
use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use crate::frames::HELD_MAX;
use crate::ring::Ring;

/// How often others are told that a log has grown.
const ANNOUNCE_ROUNDS: u8 = 4;
/// Time between two messages that tell others of logs that grew.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two reminders of every log of which chunks are kept, for members that were cut off when it grew.
const REMIND_INTERVAL: Duration = Duration::from_secs(10);
/// Members that tell a newcomer of logs, on average.
const CATCH_UP_SENDERS: f64 = 8.0;
/// Times after which these members tell the newcomer again. The first time it may not have known this member yet, and ignored it.
const CATCH_UP_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// What a member that came is told of logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CatchUp {
    pub to: MemberId,
    pub age: Duration,
    /// Whether it is told of this member's log, and whether of all others.
    pub own: bool,
    pub others: bool,
    /// Whether it is asked for the same.
    pub wants_reply: bool,
}

pub struct Announcer {
    /// Logs that grew, and how often others are still to be told.
    changed: BTreeMap<MemberId, u8>,
    /// When the next members are told, and when they are next told of every log of which this member keeps chunks.
    announce_at: Mono,
    pub remind_at: Mono,
    /// Sender whose log others were told of last. The next message to them begins with the one after it.
    last: MemberId,
    /// Number of messages that told others of logs; it decides which member is told next.
    round: usize,
    /// Members that came lately, and when they are told again of logs that they may lack.
    catch_ups: BTreeSet<(Mono, CatchUp)>,
}

impl Announcer {
    pub fn new(now: Mono) -> Announcer {
        Announcer {
            changed: BTreeMap::new(),
            announce_at: now,
            remind_at: now + REMIND_INTERVAL,
            last: MemberId::NONE,
            round: 0,
            catch_ups: BTreeSet::new(),
        }
    }

    /// The log of this sender has grown, or may be all that is left of it.
    pub fn grew(&mut self, sender: MemberId) {
        self.changed.insert(sender, ANNOUNCE_ROUNDS);
    }

    pub fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.catch_ups.is_empty()
    }

    /// Draws whether this member is one of those that tell a newcomer of all logs.
    pub fn should_catch_up(ring: &Ring, rng: &mut Rng) -> bool {
        rng.chance(CATCH_UP_SENDERS / ring.len() as f64)
    }

    /// Plans the repetitions of a greeting.
    pub fn schedule_catch_ups(&mut self, now: Mono, catch_up: CatchUp) {
        self.catch_ups.extend(CATCH_UP_DELAYS.map(|after| (now + after, catch_up)));
    }

    /// A greeting that must be repeated now.
    pub fn next_catch_up(&mut self, now: Mono) -> Option<CatchUp> {
        self.catch_ups.first().filter(|(at, _)| *at <= now)?;
        self.catch_ups.pop_first().map(|(_, catch_up)| catch_up)
    }

    /// The senders of whose logs others are told now. `retained`: all of whose logs this member keeps chunks.
    pub fn due(&mut self, now: Mono, retained: impl Iterator<Item = MemberId>) -> Vec<MemberId> {
        if self.remind_at <= now {
            self.remind_at = now + REMIND_INTERVAL;
            retained.for_each(|id| {
                self.changed.entry(id).or_insert(1);
            });
        }
        if self.changed.is_empty() || self.announce_at > now {
            return Vec::new();
        }
        self.announce_at = now + ANNOUNCE_INTERVAL;
        let behind = self.changed.range((Excluded(self.last), Unbounded));
        let turn = behind.chain(self.changed.range(..=self.last)).map(|(id, _)| *id);
        let turn: Vec<MemberId> = turn.take(HELD_MAX).collect();
        self.last = turn.last().copied().unwrap_or(self.last);
        for id in &turn {
            self.changed.entry(*id).and_modify(|left| *left -= 1);
        }
        turn
    }

    /// Whether others are still to be told of this log.
    pub fn has(&self, sender: MemberId) -> bool {
        self.changed.contains_key(&sender)
    }

    /// The members that are told: one at a distance on the ring, and a random one.
    pub fn targets(&mut self, ring: &Ring, rng: &mut Rng) -> impl Iterator<Item = MemberId> + use<> {
        self.changed.retain(|_, left| *left > 0);
        let rounds = usize::from(ANNOUNCE_ROUNDS);
        let distance = (ring.len() * (1 + self.round % rounds) / (rounds + 1)).max(1);
        self.round = self.round.wrapping_add(1);
        let fixed = ring.at(distance);
        let random = ring.others().nth(rng.below(ring.others().len()));
        fixed.into_iter().chain(random.filter(|id| Some(*id) != fixed))
    }
}
