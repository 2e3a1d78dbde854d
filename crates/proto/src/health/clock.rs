//! Compares this member's wall clock with those of other members, and finds out which ones are wrong.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use super::notice_limiter::Notice;
use crate::budget::Class;
use crate::join::JoinAction;
use crate::member::{Generation, Member, MemberId};
use crate::output::Event;
use crate::roster::GENERATION_AHEAD_MAX;
use crate::tables::{Recent, make_room};
use crate::time::{CLOCK_AHEAD_MAX, Mono, Now, Stamp, millis};
use crate::wire::Message;

/// A clock that is off by more than this is wrong, and users are told.
const WRONG_MS: u64 = 10_000;

/// Clocks that differ by no more than this agree. Users are told again of a wrong clock only after it was this right.
const AGREE_MS: u64 = 5_000;

/// Most members whose clocks are compared. When full, the one that was not heard for longest makes room.
pub(super) const DRIFTS_MAX: usize = 64;

/// If a member's clock has moved by less than this, the clocks are not compared anew.
const DRIFT_STEP_MS: u64 = 50;

/// A member that gets heartbeats from another one and sends it none tells it its clock this often.
pub(super) const CLOCK_SEND_INTERVAL: Duration = Duration::from_secs(10);

/// Clocks that differ without a majority are reported after this time, because at a start not all clocks have been heard yet.
const NO_MAJORITY_DELAY: Duration = Duration::from_secs(10);

/// A member whose clock was not heard for this many periods no longer counts.
const PERIODS_MAX: u32 = 3;

/// A process that is this late for a deadline was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

/// It has read the datagrams that waited for it after this time.
const CATCH_UP_DELAY: Duration = Duration::from_secs(2);

/// The clock of another member.
struct Drift {
    /// When it was last heard.
    received_at: Mono,
    /// How far this member's clock is ahead of it.
    off_ms: i64,
}

/// What comparing the clocks has shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ClockState {
    /// Most clocks agree with this member's.
    #[default]
    Right,
    /// Most clocks agree with each other, and not with this member's.
    Wrong,
    /// Since this time there is no majority of clocks that agree.
    Unclear(Mono),
}

/// Most processes that are remembered because their clock is so far off that they and this member cannot join each other.
const FAR_CLOCKS_MAX: usize = 16;

/// How long a process in `far_clocks` is remembered.
const FAR_CLOCKS_TTL: Duration = Duration::from_secs(60);

/// A clock that differs from the others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClockOff {
    /// This member's clock is wrong. It is ahead of the majority's by this many milliseconds.
    Mine(i64),
    /// The clock of another member is wrong. It is ahead of the majority's by this many milliseconds.
    Member(MemberId, i64),
    /// This member's clock is ahead of that of another member by this many milliseconds, and there is no majority to tell which is right.
    Unclear(MemberId, i64),
    /// This member's clock is ahead of that of the process with this name and address by so many milliseconds that the two cannot join each
    /// other.
    Far(Arc<str>, SocketAddr, i64),
}

/// The clocks of other members in comparison with this member's.
pub(super) struct Clock {
    drifts: BTreeMap<MemberId, Drift>,
    /// Until then datagrams may arrive that have waited for this process, because it stood still. Their clocks are those of before.
    stale_until: Mono,
    /// A time since which this member's clock has not jumped.
    steady_since: Option<Now>,
    /// Processes whose clock is too far off to join: name, and by how many milliseconds this member's clock is ahead.
    far_clocks: Recent<SocketAddr, (Arc<str>, i64)>,
    /// How far this member's clock is ahead of the right time.
    off_ms: i64,
    state: ClockState,
    /// Whether the user was told that this member's clock is wrong.
    is_reported: bool,
}

impl Default for Clock {
    fn default() -> Clock {
        let far_clocks = Recent::new(FAR_CLOCKS_MAX, FAR_CLOCKS_TTL);
        Clock {
            drifts: BTreeMap::new(),
            stale_until: Mono(0),
            steady_since: None,
            far_clocks,
            off_ms: 0,
            state: ClockState::default(),
            is_reported: false,
        }
    }
}

/// The largest group of sorted values that lie within [`AGREE_MS`] of each other.
fn agreeing(sorted: &[i64]) -> &[i64] {
    let mut best: &[i64] = &[];
    for (start, &first) in sorted.iter().enumerate() {
        let rest = sorted.get(start..).unwrap_or_default();
        let count = rest.partition_point(|&off| off.abs_diff(first) <= AGREE_MS);
        if count > best.len() {
            best = rest.get(..count).unwrap_or_default();
        }
    }
    best
}

fn median(sorted: &[i64]) -> i64 {
    sorted.get(sorted.len() / 2).copied().unwrap_or(0)
}

impl Clock {
    /// How far this member's clock is ahead of that of the majority, in milliseconds. Without a majority it is compared with the median of
    /// the others; without others the result is 0.
    pub(super) fn off_ms(&self) -> i64 {
        self.off_ms
    }

    /// How many members' clocks are compared.
    pub(super) fn len(&self) -> usize {
        self.drifts.len()
    }

    #[cfg(test)]
    pub(super) fn knows(&self, id: MemberId) -> bool {
        self.drifts.contains_key(&id)
    }

    /// Forgets the clock of a member that is gone.
    pub(super) fn forget(&mut self, now: Mono, id: MemberId) {
        if self.drifts.remove(&id).is_some() {
            self.compare(now);
        }
    }

    /// Compares all clocks, including this member's. If more than half of them agree, these are right.
    fn compare(&mut self, now: Mono) {
        let mut all: Vec<i64> = self.drifts.values().map(|d| d.off_ms).collect();
        all.sort_unstable();
        let others = median(&all);
        all.insert(all.partition_point(|&off| off < 0), 0);
        let most = agreeing(&all);
        let is_majority = most.len() * 2 > all.len();
        self.off_ms = if is_majority { median(most) } else { others };
        self.state = match self.state {
            _ if is_majority && most.contains(&0) => ClockState::Right,
            _ if is_majority => ClockState::Wrong,
            ClockState::Unclear(since) => ClockState::Unclear(since),
            _ => ClockState::Unclear(now),
        };
    }

    /// If this member's clock has jumped, it has jumped away from all others.
    fn follow_jump(&mut self, now: Now) {
        let since = self.steady_since.get_or_insert(now);
        let expected = since.wall.0.saturating_add(millis(now.mono.since(since.mono)));
        let jump_ms = (now.wall.0 as i64).saturating_sub(expected as i64);
        if jump_ms.unsigned_abs() >= DRIFT_STEP_MS {
            *since = now;
            self.drifts.values_mut().for_each(|drift| drift.off_ms = drift.off_ms.saturating_add(jump_ms));
            self.compare(now.mono);
        }
    }

    /// Records how far this member's clock is ahead of that of `from`. Forgets clocks that were not heard for `keep`.
    fn record(&mut self, now: Mono, from: MemberId, off_ms: i64, keep: Duration) {
        let known = self.drifts.len();
        self.drifts.retain(|id, drift| *id == from || drift.received_at + keep > now);
        let some_left = self.drifts.len() < known;
        if let Some(drift) = self.drifts.get_mut(&from) {
            drift.received_at = now;
            if !some_left && drift.off_ms.abs_diff(off_ms) < DRIFT_STEP_MS {
                return;
            }
            drift.off_ms = off_ms;
        } else {
            make_room(&mut self.drifts, &from, DRIFTS_MAX, |drift| drift.received_at);
            self.drifts.insert(from, Drift { received_at: now, off_ms });
        }
        self.compare(now);
    }

    /// Clocks that are over 10 s off.
    pub(super) fn wrong_clocks(&self, now: Mono) -> Vec<ClockOff> {
        let mut wrong = self.wrong_members(now);
        wrong.extend(
            self.far_clocks.iter(now).map(|(at, (name, ms))| ClockOff::Far(Arc::clone(name), *at, *ms)),
        );
        wrong
    }

    /// Whether only its clock keeps the process at this address from joining this member. Its datagrams arrive.
    pub(super) fn is_far(&self, now: Mono, address: &SocketAddr) -> bool {
        self.far_clocks.contains(now, address)
    }

    fn wrong_members(&self, now: Mono) -> Vec<ClockOff> {
        let far = |off_ms: &i64| off_ms.unsigned_abs() > WRONG_MS;
        match self.state {
            ClockState::Wrong => Some(self.off_ms).filter(far).map(ClockOff::Mine).into_iter().collect(),
            ClockState::Unclear(since) if since + NO_MAJORITY_DELAY > now => Vec::new(),
            ClockState::Unclear(_) => {
                let off = self.drifts.iter().filter(|(_, drift)| far(&drift.off_ms));
                off.map(|(id, drift)| ClockOff::Unclear(*id, drift.off_ms)).collect()
            }
            ClockState::Right => {
                let ahead = self.drifts.iter().map(|(id, drift)| (*id, self.off_ms - drift.off_ms));
                ahead.filter(|(_, ms)| far(ms)).map(|(id, ms)| ClockOff::Member(id, ms)).collect()
            }
        }
    }
}

impl Gossip {
    /// Whether the clocks of this member and another one are so far apart that one of them would refuse the other's record. Health reports
    /// name such a process for a minute.
    pub(crate) fn is_clock_far(&mut self, now: Now, member: &Member, wall_ms: Option<u64>) -> bool {
        let Some(wall_ms) = wall_ms else { return false };
        let off_ms = (now.wall.0 as i64).saturating_sub(wall_ms as i64);
        let is_far = u128::from(off_ms.unsigned_abs()) > GENERATION_AHEAD_MAX.as_millis();
        if is_far {
            self.clock.far_clocks.insert(now.mono, member.address(), (member.name().clone(), off_ms));
        } else {
            self.clock.far_clocks.remove(&member.address());
        }
        is_far
    }

    /// A member that started while its clock was far ahead has a generation that others refuse. If it is alone when the clock is right, it
    /// takes a new one, by which it can join.
    pub(crate) fn leave_future(&mut self, now: Now) {
        if self.roster.living() > 1 {
            return;
        }
        let latest = now.wall.0.saturating_add(GENERATION_AHEAD_MAX.as_millis() as u64 / 2);
        if self.roster.profile(self.roster.my_id()).is_some_and(|me| me.generation.0 > latest) {
            self.run_join(now, JoinAction::Renew { generation: Generation(now.wall.0) });
            self.run_join(now, JoinAction::StartDetector);
        }
    }

    /// How long others will refuse what this member writes. While its clock was ahead it issued stamps that now lie in the future, and those
    /// of later writes are greater still. Zero if the others take them.
    pub(crate) fn stamps_ahead(&self, now: Now) -> Duration {
        let newest = self.store.clock.read(now.wall).wall().0;
        let refused_ms = newest.saturating_sub(now.wall.0).saturating_sub(CLOCK_AHEAD_MAX.as_millis() as u64);
        Duration::from_millis(refused_ms)
    }

    /// The time that heartbeats tell others. Stamps that this member issued while its clock was ahead are left out once others refuse them:
    /// they would compare no entries as of such a time.
    pub(crate) fn advertised_clock(&self, now: Now) -> Stamp {
        let clock = self.store.clock.read(now.wall);
        if clock.is_ahead(now.wall) { Stamp::at(now.wall) } else { clock }
    }

    /// Tells another member this member's clock now and then, together with an ACK. Of two members that watch each other only one sends
    /// heartbeats, which have its clock.
    pub(crate) fn send_clock(&mut self, now: Now, to: MemberId) {
        if self.notice_limiter.is_due(now.mono, Notice::Clock, to) {
            self.post(to, Message::Noted { wall_ms: now.wall.0 }, Class::Detector);
        }
    }

    /// Finds out whether this process was paused, for example by SIGSTOP or with its machine. To be called before the next
    /// deadline is set.
    pub(crate) fn record_lateness(&mut self, now: Mono) {
        if self.waits_until < now && now.since(self.waits_until) >= PAUSE_THRESHOLD {
            self.ignore_clocks(now);
        }
    }

    /// Ignores the clocks of other members for a while, because their datagrams have waited in the socket.
    pub(super) fn ignore_clocks(&mut self, now: Mono) {
        self.clock.stale_until = now + CATCH_UP_DELAY;
    }

    /// Records the clock of another member. If this member's clock turns out to be wrong, the user is told once.
    pub(crate) fn record_clock(&mut self, now: Now, from: MemberId, wall_ms: u64) {
        self.record_lateness(now.mono);
        if now.mono < self.clock.stale_until {
            return;
        }
        let off_ms = (now.wall.0 as i64).saturating_sub(wall_ms as i64);
        let keep = CLOCK_SEND_INTERVAL.max(self.config.detector.beat_period) * PERIODS_MAX;
        self.clock.follow_jump(now);
        self.clock.record(now.mono, from, off_ms, keep);
        let off_ms = self.clock.off_ms();
        self.store.set_clock_off(off_ms);
        if self.clock.state == ClockState::Wrong
            && off_ms.unsigned_abs() > WRONG_MS
            && !self.clock.is_reported
        {
            self.clock.is_reported = true;
            self.emit(Event::ClockOff { off_ms });
        } else if off_ms.unsigned_abs() < AGREE_MS {
            self.clock.is_reported = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Wall;

    const KEEP: Duration = Duration::from_secs(20);

    fn clock(offs: &[i64]) -> Clock {
        let mut clock = Clock::default();
        for (id, &off_ms) in offs.iter().enumerate() {
            clock.record(Mono(1), MemberId(id as u64 + 1), off_ms, KEEP);
        }
        clock
    }

    fn wrong_clocks(offs: &[i64]) -> Vec<ClockOff> {
        clock(offs).wrong_clocks(Mono(1) + NO_MAJORITY_DELAY)
    }

    #[test]
    fn the_majority_is_right_in_whatever_order_it_is_heard() {
        let off = MemberId(2);
        assert_eq!(wrong_clocks(&[20, 60_000]), [ClockOff::Member(off, -59_980)]);
        assert_eq!(wrong_clocks(&[60_000, 20]), [ClockOff::Member(MemberId(1), -59_980)]);
        assert_eq!(wrong_clocks(&[-60_000, -60_030]), [ClockOff::Mine(-60_000)]);
        assert_eq!(wrong_clocks(&[-40, 15, 9]), []);
        assert_eq!(wrong_clocks(&[-60_000, 60_000, 5, 0]).len(), 2);
    }

    #[test]
    fn a_jump_of_the_own_clock_shows_at_once_whoever_is_heard_first() {
        let mut clock = clock(&[20, 0, -10]);
        let at = |mono_ms: u64, wall: u64| Now { mono: Mono(mono_ms * 1_000_000), wall: Wall(wall) };
        clock.follow_jump(at(1_000, 500_000));
        clock.follow_jump(at(2_000, 501_000));
        assert_eq!(clock.off_ms(), 0);
        clock.follow_jump(at(3_000, 562_000));
        assert_eq!(clock.wrong_clocks(Mono(1)), [ClockOff::Mine(60_000)]);
        clock.follow_jump(at(4_000, 503_000));
        assert_eq!(clock.wrong_clocks(Mono(1)), []);
    }

    #[test]
    fn a_clock_that_is_not_heard_any_more_does_not_count() {
        let mut clock = clock(&[60_000, 60_000, 0]);
        clock.record(Mono(2) + KEEP, MemberId(3), 0, KEEP);
        assert_eq!((clock.len(), clock.wrong_clocks(Mono(2) + KEEP)), (1, vec![]));
    }

    #[test]
    fn without_a_majority_nobody_is_blamed_and_not_at_once() {
        let two = clock(&[60_000]);
        assert_eq!(two.wrong_clocks(Mono(2)), [], "others may be heard yet");
        assert_eq!(wrong_clocks(&[60_000]), [ClockOff::Unclear(MemberId(1), 60_000)]);
        assert_eq!(two.off_ms(), 60_000);
        assert_eq!(wrong_clocks(&[60_000, 60_000, 0]).len(), 2, "two against two");
        assert_eq!(clock(&[]).off_ms(), 0);
    }
}
