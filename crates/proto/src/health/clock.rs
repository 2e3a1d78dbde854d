//! Compares this member's wall clock with those of other members, and decides by majority which clocks are
//! wrong.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::shared::member::{Member, MemberId};
use crate::shared::member_table::{GENERATION_AHEAD_MAX, MemberTable};
use crate::tables::{Recent, make_room};
use crate::time::{Mono, Now, Wall, millis};

/// A clock that differs from the others by more than this many milliseconds is reported as wrong.
const WRONG_OFFSET_MS: u64 = 10_000;

/// Two clocks agree if they differ by at most this many milliseconds. After this member's clock was reported
/// as wrong, it must agree with the others before it can be reported again.
const AGREEING_OFFSET_MAX_MS: u64 = 5_000;

/// Maximum peers whose clocks are compared. A full table evicts the peer with the oldest reading.
const PEER_CLOCKS_MAX: usize = 64;

/// The clocks are compared again only if the offset to a peer has changed by at least this many milliseconds.
const OFFSET_CHANGE_MIN_MS: u64 = 50;

/// Interval at which a member sends its clock to a peer from which it only receives heartbeats.
pub const CLOCK_SEND_INTERVAL: Duration = Duration::from_secs(10);

/// If no majority of the clocks agrees, the disagreement is reported only after this delay. Just after a
/// start, the readings of some peers are still missing.
const NO_MAJORITY_DELAY: Duration = Duration::from_secs(10);

/// A peer's clock reading expires after this multiple of the interval at which readings arrive.
const READING_TTL_INTERVALS: u32 = 3;

/// If this process misses a deadline by at least this much, it counts as having been paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

/// Time that a resumed process needs to read the datagrams that were queued during its pause.
const CATCH_UP_DELAY: Duration = Duration::from_secs(2);

/// The latest reading of a peer's clock.
struct PeerClock {
    received_at: Mono,
    /// How far this member's clock is ahead of the peer's, in milliseconds.
    off_ms: i64,
}

/// The result of comparing all clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ClockState {
    /// The majority agrees with this member's clock.
    #[default]
    Right,
    /// A majority of the clocks agree with each other, but not with this member's.
    Wrong,
    /// Since this time, no majority of the clocks has agreed with each other.
    Unclear(Mono),
}

/// Maximum number of processes remembered as unable to join because their clocks are too far off.
const FAR_CLOCKS_MAX: usize = 16;

/// How long a process is remembered as unable to join because its clock is too far off.
const FAR_CLOCKS_TTL: Duration = Duration::from_secs(60);

/// A clock that differs from the others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClockOff {
    /// This member's clock is wrong. It is ahead of the majority's by this many milliseconds.
    Own(i64),
    /// The clock of another member is wrong. It is ahead of the majority's by this many milliseconds.
    Member(MemberId, i64),
    /// This member's clock is ahead of another member's by this many milliseconds, and no majority decides
    /// which one is right.
    Unclear(MemberId, i64),
    /// The process with this name and address cannot join this member, because their clocks are too far
    /// apart. This member's clock is ahead by the given milliseconds.
    Far(Arc<str>, SocketAddr, i64),
}

/// The offset of this member's clock after a comparison.
pub struct OwnOffset {
    /// How far the clock is ahead of the majority's, in milliseconds.
    pub off_ms: i64,
    /// Whether the user must be notified that the clock is wrong. True only once, until the clock has been
    /// correct again.
    pub is_newly_wrong: bool,
}

/// The clocks of other members in comparison with this member's.
pub struct Clocks {
    peers: BTreeMap<MemberId, PeerClock>,
    /// Peers' clock readings are ignored until this time, because they may have been queued in the socket
    /// while this process was paused.
    outdated_until: Mono,
    /// An earlier reading of both local clocks. If the wall clock has since advanced by a different amount
    /// than the monotonic clock, it has jumped.
    steady_since: Option<Now>,
    /// Processes whose clock is too far off to join. Each has its name, and the milliseconds by which this
    /// member's clock is ahead.
    far_clocks: Recent<SocketAddr, (Arc<str>, i64)>,
    /// How far this member's clock is ahead of the majority's, in milliseconds.
    off_ms: i64,
    state: ClockState,
    /// Whether the user has been notified that this member's clock is wrong.
    is_reported: bool,
}

impl Default for Clocks {
    fn default() -> Clocks {
        let far_clocks = Recent::new(FAR_CLOCKS_MAX, FAR_CLOCKS_TTL);
        Clocks {
            peers: BTreeMap::new(),
            outdated_until: Mono(0),
            steady_since: None,
            far_clocks,
            off_ms: 0,
            state: ClockState::default(),
            is_reported: false,
        }
    }
}

/// Returns the longest range of `sorted` whose values lie within [`AGREEING_OFFSET_MAX_MS`] of each other.
fn largest_agreement(sorted: &[i64]) -> &[i64] {
    let mut best: &[i64] = &[];
    for (start, &first) in sorted.iter().enumerate() {
        let rest = sorted.get(start..).unwrap_or_default();
        let count = rest.partition_point(|&off| off.abs_diff(first) <= AGREEING_OFFSET_MAX_MS);
        if count > best.len() {
            best = rest.get(..count).unwrap_or_default();
        }
    }
    best
}

fn median(sorted: &[i64]) -> i64 {
    sorted.get(sorted.len() / 2).copied().unwrap_or(0)
}

impl Clocks {
    /// How far this member's clock is ahead of the majority's, in milliseconds. Without a majority, the
    /// reference is the median of the peers. Without peers, the result is 0.
    pub fn off_ms(&self) -> i64 {
        self.off_ms
    }

    /// The time that the majority's clocks show. It is right even if this member's clock has jumped since the last
    /// reading. `None` without readings.
    pub fn majority_time(&self, now: Mono) -> Option<Wall> {
        let since = self.steady_since.filter(|_| !self.peers.is_empty())?;
        let steady_ms = since.wall.0.saturating_add(millis(now.since(since.mono)));
        Some(Wall(steady_ms.saturating_add_signed(self.off_ms.saturating_neg())))
    }

    /// Whether the clock of a peer is so far behind that the peer rejects this member's writes.
    pub fn is_peer_behind(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.off_ms > WRONG_OFFSET_MS as i64)
    }

    /// Whether this member's clock is so far behind that it rejects the writes of most peers.
    pub fn is_behind(&self) -> bool {
        self.off_ms < -(WRONG_OFFSET_MS as i64)
    }

    /// Whether a majority agrees on an earlier time than this member's.
    pub fn is_ahead_of_majority(&self) -> bool {
        self.state == ClockState::Wrong && self.off_ms > 0
    }

    /// The name, length and limit of the table of clocks.
    pub(super) fn size(&self) -> (&'static str, usize, usize) {
        ("clocks", self.peers.len(), PEER_CLOCKS_MAX)
    }

    #[cfg(test)]
    pub fn knows(&self, id: MemberId) -> bool {
        self.peers.contains_key(&id)
    }

    /// Forgets the clock of a member that is gone.
    pub fn forget(&mut self, now: Mono, id: MemberId) {
        if self.peers.remove(&id).is_some() {
            self.compare_clocks(now);
        }
    }

    /// Decides whether this member's clock is right. If more than half of all clocks agree with each other,
    /// their time counts as correct.
    fn compare_clocks(&mut self, now: Mono) {
        let mut all: Vec<i64> = self.peers.values().map(|d| d.off_ms).collect();
        all.sort_unstable();
        let others = median(&all);
        all.insert(all.partition_point(|&off| off < 0), 0);
        let agreeing = largest_agreement(&all);
        let is_majority = agreeing.len() * 2 > all.len();
        self.off_ms = if is_majority { median(agreeing) } else { others };
        self.state = match self.state {
            _ if is_majority && agreeing.contains(&0) => ClockState::Right,
            _ if is_majority => ClockState::Wrong,
            ClockState::Unclear(since) => ClockState::Unclear(since),
            _ => ClockState::Unclear(now),
        };
    }

    /// Detects a jump of this member's wall clock, and shifts all peer offsets by it without waiting for new
    /// readings.
    fn adjust_for_clock_jump(&mut self, now: Now) {
        let since = self.steady_since.get_or_insert(now);
        let expected = since.wall.0.saturating_add(millis(now.mono.since(since.mono)));
        let jump_ms = (now.wall.0 as i64).saturating_sub(expected as i64);
        if jump_ms.unsigned_abs() >= OFFSET_CHANGE_MIN_MS {
            *since = now;
            self.peers.values_mut().for_each(|peer| peer.off_ms = peer.off_ms.saturating_add(jump_ms));
            self.compare_clocks(now.mono);
        }
    }

    /// Records how far this member's clock is ahead of the clock of `from`, and drops readings that are older
    /// than `ttl`.
    fn record(&mut self, now: Mono, from: MemberId, off_ms: i64, ttl: Duration) {
        let known = self.peers.len();
        self.peers.retain(|id, peer| *id == from || peer.received_at + ttl > now);
        let has_dropped_any = self.peers.len() < known;
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.received_at = now;
            if !has_dropped_any && peer.off_ms.abs_diff(off_ms) < OFFSET_CHANGE_MIN_MS {
                return;
            }
            peer.off_ms = off_ms;
        } else {
            make_room(&mut self.peers, &from, PEER_CLOCKS_MAX, |peer| peer.received_at);
            self.peers.insert(from, PeerClock { received_at: now, off_ms });
        }
        self.compare_clocks(now);
    }

    /// The clocks that are over 10 s off, including those of processes that cannot join.
    fn wrong_clocks(&self, now: Mono) -> Vec<ClockOff> {
        let mut wrong = self.wrong_member_clocks(now);
        wrong.extend(
            self.far_clocks.iter(now).map(|(at, (name, ms))| ClockOff::Far(Arc::clone(name), *at, *ms)),
        );
        wrong
    }

    /// Whether the process at this address is reachable, but cannot join because of its clock offset.
    pub(super) fn is_far(&self, now: Mono, address: &SocketAddr) -> bool {
        self.far_clocks.contains(now, address)
    }

    fn wrong_member_clocks(&self, now: Mono) -> Vec<ClockOff> {
        let far = |off_ms: &i64| off_ms.unsigned_abs() > WRONG_OFFSET_MS;
        match self.state {
            ClockState::Wrong => Some(self.off_ms).filter(far).map(ClockOff::Own).into_iter().collect(),
            ClockState::Unclear(since) if since + NO_MAJORITY_DELAY > now => Vec::new(),
            ClockState::Unclear(_) => {
                let off = self.peers.iter().filter(|(_, peer)| far(&peer.off_ms));
                off.map(|(id, peer)| ClockOff::Unclear(*id, peer.off_ms)).collect()
            }
            ClockState::Right => {
                let ahead = self.peers.iter().map(|(id, peer)| (*id, self.off_ms - peer.off_ms));
                ahead.filter(|(_, ms)| far(ms)).map(|(id, ms)| ClockOff::Member(id, ms)).collect()
            }
        }
    }

    /// The clocks that are over 10 s off, each with the name of its member.
    pub fn named_wrong_clocks(
        &self,
        now: Mono,
        member_table: &MemberTable,
    ) -> Vec<(ClockOff, Option<Arc<str>>)> {
        let name_of = |off: &ClockOff| match off {
            ClockOff::Own(_) => None,
            ClockOff::Member(id, _) | ClockOff::Unclear(id, _) => {
                member_table.profile(*id).map(|p| p.name.clone())
            }
            ClockOff::Far(name, ..) => Some(Arc::clone(name)),
        };
        let named = self.wrong_clocks(now).into_iter().map(|off| {
            let name = name_of(&off);
            (off, name)
        });
        named.collect()
    }

    /// Returns whether a joining process and this member would reject each other's records, because their
    /// clocks are too far apart. Health reports name such a process for a minute.
    pub fn check_excessive_skew(&mut self, now: Now, member: &Member, wall_ms: Option<u64>) -> bool {
        let Some(wall_ms) = wall_ms else { return false };
        let off_ms = (now.wall.0 as i64).saturating_sub(wall_ms as i64);
        let is_far = u128::from(off_ms.unsigned_abs()) > GENERATION_AHEAD_MAX.as_millis();
        if is_far {
            self.far_clocks.insert(now.mono, member.address(), (member.name().clone(), off_ms));
        } else {
            self.far_clocks.remove(&member.address());
        }
        is_far
    }

    /// Detects that this process was paused (by SIGSTOP, for example) because it missed `deadline`. If so,
    /// clock readings are ignored for a while. Call it before setting the next deadline.
    pub fn check_pause(&mut self, now: Mono, deadline: Mono) {
        if deadline < now && now.since(deadline) >= PAUSE_THRESHOLD {
            self.ignore_outdated_readings(now);
        }
    }

    /// Ignores the clocks of other members for [`CATCH_UP_DELAY`], because their datagrams have waited in the
    /// socket.
    pub fn ignore_outdated_readings(&mut self, now: Mono) {
        self.outdated_until = now + CATCH_UP_DELAY;
    }

    /// Records the wall clock of another member and compares all clocks. Returns `None` if the reading may be
    /// outdated.
    pub fn handle_reading(
        &mut self,
        now: Now,
        from: MemberId,
        wall_ms: u64,
        beat_period: Duration,
    ) -> Option<OwnOffset> {
        if now.mono < self.outdated_until {
            return None;
        }
        let ttl = CLOCK_SEND_INTERVAL.max(beat_period) * READING_TTL_INTERVALS;
        self.adjust_for_clock_jump(now);
        self.record(now.mono, from, (now.wall.0 as i64).saturating_sub(wall_ms as i64), ttl);
        let distance_ms = self.off_ms.unsigned_abs();
        let is_newly_wrong =
            self.state == ClockState::Wrong && distance_ms > WRONG_OFFSET_MS && !self.is_reported;
        if is_newly_wrong {
            self.is_reported = true;
        } else if distance_ms < AGREEING_OFFSET_MAX_MS {
            self.is_reported = false;
        }
        Some(OwnOffset { off_ms: self.off_ms, is_newly_wrong })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READING_TTL: Duration = Duration::from_secs(20);

    fn clock(offsets: &[i64]) -> Clocks {
        let mut clock = Clocks::default();
        for (id, &off_ms) in offsets.iter().enumerate() {
            clock.record(Mono(1), MemberId(id as u64 + 1), off_ms, READING_TTL);
        }
        clock
    }

    fn wrong_clocks(offsets: &[i64]) -> Vec<ClockOff> {
        clock(offsets).wrong_clocks(Mono(1) + NO_MAJORITY_DELAY)
    }

    #[test]
    fn majority_decides_regardless_of_the_order_of_readings() {
        let off = MemberId(2);
        assert_eq!(wrong_clocks(&[20, 60_000]), [ClockOff::Member(off, -59_980)]);
        assert_eq!(wrong_clocks(&[60_000, 20]), [ClockOff::Member(MemberId(1), -59_980)]);
        assert_eq!(wrong_clocks(&[-60_000, -60_030]), [ClockOff::Own(-60_000)]);
        assert_eq!(wrong_clocks(&[-40, 15, 9]), []);
        assert_eq!(wrong_clocks(&[-60_000, 60_000, 5, 0]).len(), 2);
    }

    #[test]
    fn local_clock_jump_is_reported_without_new_readings() {
        let mut clock = clock(&[20, 0, -10]);
        let at = |mono_ms: u64, wall: u64| Now { mono: Mono(mono_ms * 1_000_000), wall: Wall(wall) };
        clock.adjust_for_clock_jump(at(1_000, 500_000));
        clock.adjust_for_clock_jump(at(2_000, 501_000));
        assert_eq!(clock.off_ms(), 0);
        clock.adjust_for_clock_jump(at(3_000, 562_000));
        assert_eq!(clock.wrong_clocks(Mono(1)), [ClockOff::Own(60_000)]);
        clock.adjust_for_clock_jump(at(4_000, 503_000));
        assert_eq!(clock.wrong_clocks(Mono(1)), []);
    }

    #[test]
    fn expired_readings_are_dropped() {
        let mut clock = clock(&[60_000, 60_000, 0]);
        clock.record(Mono(2) + READING_TTL, MemberId(3), 0, READING_TTL);
        assert_eq!((clock.peers.len(), clock.wrong_clocks(Mono(2) + READING_TTL)), (1, vec![]));
    }

    #[test]
    fn offset_without_a_majority_is_reported_as_unclear_after_a_delay() {
        let two = clock(&[60_000]);
        assert_eq!(two.wrong_clocks(Mono(2)), [], "more readings may still arrive");
        assert_eq!(wrong_clocks(&[60_000]), [ClockOff::Unclear(MemberId(1), 60_000)]);
        assert_eq!(two.off_ms(), 60_000);
        assert_eq!(wrong_clocks(&[60_000, 60_000, 0]).len(), 2, "two against two");
        assert_eq!(clock(&[]).off_ms(), 0);
    }
}
