//! Anti-entropy for logs (`M13`). Members announce their positions to a few peers, so that a gap is detected
//! even if the log's sender has exited.
//!
//! Each log is announced four times, at four distances on the ring. The distances are the same for all
//! members, so no member is left out by chance. After that, the log is announced every ten seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use hearsay_base::rng::Rng;
use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

use crate::frames::POSITIONS_PER_DATAGRAM_MAX;
use crate::ring::Ring;

/// How many times this member announces its position in a log to peers after that log grows.
const ANNOUNCE_ROUNDS: u8 = 4;
/// Interval between announcements of log positions to peers.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which every log with retained chunks is announced, for members that were partitioned when it
/// grew.
const REANNOUNCE_INTERVAL: Duration = Duration::from_secs(10);
/// When a member joins or returns, about this many peers send it their positions in all logs.
const CATCH_UP_SENDERS: f64 = 8.0;
/// Delays after which log positions are sent again to a member that has joined or returned. That member
/// ignores datagrams from peers that it does not know yet.
const CATCH_UP_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// An announcement of log positions to a member that has joined or returned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CatchUp {
    pub to: MemberId,
    pub age: Duration,
    /// Whether to announce the end of this member's own log, and whether to announce its positions in the
    /// logs of other members.
    pub own: bool,
    pub others: bool,
    /// Whether the recipient is asked to announce its own log positions in return.
    pub wants_reply: bool,
}

pub struct Announcer {
    /// The senders whose logs have grown, each with the number of announcements that remain.
    changed: BTreeMap<MemberId, u8>,
    /// When the next announcement is due.
    announce_at: Mono,
    /// When all retained logs are next announced.
    pub reannounce_at: Mono,
    /// The last sender listed in the previous announcement. If not all logs fit one datagram, the next
    /// announcement continues after this sender.
    last: MemberId,
    /// Number of announcements so far. It rotates the recipient through four distances on the ring.
    round: usize,
    /// Announcements to joining or returning members that must be sent again, ordered by due time.
    catch_ups: BTreeSet<(Mono, CatchUp)>,
}

impl Announcer {
    pub fn new(now: Mono) -> Announcer {
        Announcer {
            changed: BTreeMap::new(),
            announce_at: now,
            reannounce_at: now + REANNOUNCE_INTERVAL,
            last: MemberId::NONE,
            round: 0,
            catch_ups: BTreeSet::new(),
        }
    }

    /// Schedules announcements of a log, because it has grown or this member may have its last copy.
    pub fn schedule(&mut self, sender: MemberId) {
        self.changed.insert(sender, ANNOUNCE_ROUNDS);
    }

    pub fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.catch_ups.is_empty()
    }

    /// Decides at random whether this member is one of the few that send their log positions to a joining or
    /// returning member.
    pub fn should_catch_up(ring: &Ring, rng: &mut Rng) -> bool {
        rng.chance(CATCH_UP_SENDERS / ring.len() as f64)
    }

    /// Schedules two repetitions of an announcement to a joining or returning member.
    pub fn schedule_catch_ups(&mut self, now: Mono, catch_up: CatchUp) {
        self.catch_ups.extend(CATCH_UP_DELAYS.map(|after| (now + after, catch_up)));
    }

    /// Takes the next announcement to a joining or returning member whose repetition is due.
    pub fn next_catch_up(&mut self, now: Mono) -> Option<CatchUp> {
        self.catch_ups.first().filter(|(at, _)| *at <= now)?;
        self.catch_ups.pop_first().map(|(_, catch_up)| catch_up)
    }

    /// The senders whose logs are due to be announced. `retained` lists all senders with retained chunks.
    pub fn take_due_senders(&mut self, now: Mono, retained: impl Iterator<Item = MemberId>) -> Vec<MemberId> {
        if self.reannounce_at <= now {
            self.reannounce_at = now + REANNOUNCE_INTERVAL;
            retained.for_each(|id| {
                self.changed.entry(id).or_insert(1);
            });
        }
        if self.changed.is_empty() || self.announce_at > now {
            return Vec::new();
        }
        self.announce_at = now + ANNOUNCE_INTERVAL;
        let behind = self.changed.range((Excluded(self.last), Unbounded));
        let batch = behind.chain(self.changed.range(..=self.last)).map(|(id, _)| *id);
        let batch: Vec<MemberId> = batch.take(POSITIONS_PER_DATAGRAM_MAX).collect();
        self.last = batch.last().copied().unwrap_or(self.last);
        for id in &batch {
            self.changed.entry(*id).and_modify(|left| *left -= 1);
        }
        batch
    }

    /// Whether the log of `sender` is still scheduled for announcement.
    pub fn is_scheduled(&self, sender: MemberId) -> bool {
        self.changed.contains_key(&sender)
    }

    /// The recipients of an announcement: one at a fixed distance on the ring, and a random one.
    pub fn choose_recipients(
        &mut self,
        ring: &Ring,
        rng: &mut Rng,
    ) -> impl Iterator<Item = MemberId> + use<> {
        self.changed.retain(|_, left| *left > 0);
        let rounds = usize::from(ANNOUNCE_ROUNDS);
        let distance = (ring.len() * (1 + self.round % rounds) / (rounds + 1)).max(1);
        self.round = self.round.wrapping_add(1);
        let fixed = ring.member_at_distance(distance);
        let random = ring.others().nth(rng.below(ring.others().len()));
        fixed.into_iter().chain(random.filter(|id| Some(*id) != fixed))
    }
}
