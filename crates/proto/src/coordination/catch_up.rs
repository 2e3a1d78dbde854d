//! Decides when this member has caught up on the writes that it missed during a partition or a pause (`S15`).
//! Locks and the report of a healed partition wait for that.
//!
//! Members of one side can match while they all lack the same writes. A wait therefore needs a match with a
//! *source*: a peer from which this member was separated, or for locks also a voter.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::rng::Rng;
use crate::shared::config::Config;
use crate::shared::member::MemberId;
use crate::shared::moment::Moment;
use crate::time::{Mono, Now, Second};

/// A wait is abandoned once no missed write has arrived for this long.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the news of a return needs to reach the writers and the other returning members.
const QUIET_DELAY: Duration = Duration::from_secs(1);
/// If no source can prove anything, a weaker match counts after this time.
const FALLBACK_DELAY: Duration = Duration::from_secs(5);
/// A source is given up once it has not responded, and no missed write has arrived, for this long. Its liveness
/// says less: a congested link causes false deaths, and a live source may be reachable only through other members.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between two comparisons with sources.
const COMPARISON_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// A source gets at most about this many comparisons a second from all waiting members together.
const COMPARISONS_PER_SECOND_MAX: u64 = 500;
/// The bandwidth, in bytes per second, that a source needs for each comparison a second. Its responses then use a
/// tenth of that.
const BANDWIDTH_PER_COMPARISON: u64 = 1_000;
/// Further sources are ignored.
const SOURCES_MAX: usize = 1_024;

/// What a match with a source is worth.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Standing {
    /// The peer is not synced, has rejected entries for lack of room, or does not respond.
    Useless,
    /// The peer has the writes of its own side, but was separated from the lock voters too (`U13`).
    Stale,
    Current,
}

#[derive(Clone, Copy)]
enum Purpose {
    Locks,
    Heal,
}

/// The waits of this member for missed writes, and the sources that can prove that it has them.
pub struct CatchUp {
    /// Set while this member may lack writes, because lock holders could not reach it.
    locks: Option<Wait>,
    /// Set from the return of a dead member until the heal is reported.
    heal: Option<Wait>,
    /// Whether a missed write did not fit in the store, so that this member cannot catch up. It outlasts a restart of
    /// the waits, because anti-entropy is then paused and would not notice again.
    lacks_room: bool,
    /// Emptied when no wait is left.
    sources: BTreeMap<MemberId, Source>,
    /// When to compare Merkle roots with a source.
    compare_at: Mono,
    /// The least time between two comparisons that one source receives.
    comparison_gap: Duration,
}

struct Source {
    standing: Standing,
    /// False for a voter that is a source only for locks. It may be on this member's side, so it completes no heal.
    was_separated: bool,
    /// Whether this source has yet to acknowledge the heartbeat of a comparison.
    is_queried: bool,
    /// When the first comparison with any source was sent since this source's last datagram.
    silent_since: Option<Mono>,
}

struct Wait {
    /// When this member last learned that it had missed writes.
    since: Mono,
    /// The first snapshot that includes all missed writes.
    until: Moment,
    /// When one of the missed writes last arrived, or else when the wait began.
    progress_at: Mono,
}

impl Wait {
    fn new(now: Now, clock: Second) -> Wait {
        Wait { since: now.mono, until: Moment::after(now, clock), progress_at: now.mono }
    }

    fn abandoned_at(&self) -> Mono {
        self.progress_at + PROGRESS_TIMEOUT
    }
}

impl CatchUp {
    pub fn new(config: &Config) -> CatchUp {
        let per_second =
            (config.datagram_rate() / BANDWIDTH_PER_COMPARISON).clamp(1, COMPARISONS_PER_SECOND_MAX);
        CatchUp {
            locks: None,
            heal: None,
            lacks_room: false,
            sources: BTreeMap::new(),
            compare_at: Mono::FAR,
            comparison_gap: Duration::from_secs(1) / per_second as u32,
        }
    }

    /// Makes locks wait, because this member may have missed writes by lock holders up to the current second
    /// `clock`.
    pub fn begin_lock_wait(&mut self, now: Now, clock: Second) {
        self.lacks_room &= self.is_waiting(now.mono);
        self.locks = Some(Wait::new(now, clock));
        // The voters of an earlier wait may belong to another group.
        self.sources.retain(|_, source| source.was_separated);
    }

    /// Makes the report of a heal wait, because a dead member has returned in the second `clock`. A further return
    /// is no progress, or steady churn would postpone the report forever.
    pub fn begin_heal_wait(&mut self, now: Now, clock: Second) {
        self.lacks_room &= self.is_waiting(now.mono);
        let progress_at = self.heal.as_ref().map_or(now.mono, |wait| wait.progress_at);
        self.heal = Some(Wait { progress_at, ..Wait::new(now, clock) });
    }

    fn is_waiting(&self, now: Mono) -> bool {
        self.locks.iter().chain(&self.heal).any(|wait| wait.abandoned_at() > now)
    }

    /// Adds a live peer from which this member was separated, after a wait has begun. `members` is the number of
    /// live members.
    pub fn add_source(&mut self, now: Mono, id: MemberId, members: usize, rng: &mut Rng) {
        self.add_voter(now, id, members, rng);
        if let Some(source) = self.sources.get_mut(&id) {
            source.was_separated = true;
        }
    }

    /// Adds a live voter as a source for locks, after their wait has begun. A voter that is not stale has the writes
    /// of all lock holders, however far behind the peers are that considered this member dead.
    pub fn add_voter(&mut self, now: Mono, id: MemberId, members: usize, rng: &mut Rng) {
        if self.sources.len() < SOURCES_MAX && !self.sources.contains_key(&id) {
            let standing = Standing::Current;
            self.sources
                .insert(id, Source { standing, was_separated: false, is_queried: false, silent_since: None });
            self.compare_at =
                self.compare_at.min(now + QUIET_DELAY + rng.up_to(self.crowd_interval(members)));
        }
    }

    /// Records what a peer's heartbeat or acknowledgement reports about its entries.
    pub fn record_standing(&mut self, id: MemberId, standing: Standing) {
        if let Some(source) = self.sources.get_mut(&id) {
            source.standing = standing;
        }
    }

    /// Records the arrival of a datagram from a peer.
    pub fn record_heard(&mut self, id: MemberId) {
        if let Some(source) = self.sources.get_mut(&id) {
            source.silent_since = None;
        }
    }

    fn give_up_silent_sources(&mut self, now: Mono) {
        let progress_at = self.locks.iter().chain(&self.heal).map(|wait| wait.progress_at).max();
        for source in self.sources.values_mut() {
            if source.silent_since.zip(progress_at).is_some_and(|(a, b)| a.max(b) + SILENCE_MAX <= now) {
                source.standing = Standing::Useless;
            }
        }
    }

    /// Whether a match with `peer` shows that this member has the writes that `wait` is for. Without a source that
    /// must have them, the best peers that are left must do.
    fn is_proof(&self, now: Mono, wait: &Wait, peer: MemberId, purpose: Purpose) -> bool {
        let worth = |source: &Source| match purpose {
            Purpose::Heal if !source.was_separated => Standing::Useless,
            Purpose::Heal | Purpose::Locks => source.standing,
        };
        let needed = match purpose {
            Purpose::Heal => Standing::Stale,
            Purpose::Locks => Standing::Current,
        };
        let standing = self.sources.get(&peer).map_or(Standing::Useless, worth);
        standing >= needed
            || wait.since + FALLBACK_DELAY <= now
                && self.sources.values().all(|other| worth(other) <= standing)
    }

    fn best_standing(&self) -> Option<Standing> {
        self.sources.values().map(|source| source.standing).max()
    }

    fn is_current_source(&self, peer: MemberId) -> bool {
        self.sources.get(&peer).is_some_and(|source| source.standing == Standing::Current)
    }

    /// Records that this member's entries equal those of `peer` as of the snapshot `settled`. `has_voters` is
    /// whether any lock voters are known. Without them there was no lock holder whose side matters.
    pub fn record_match(&mut self, now: Mono, peer: MemberId, settled: Moment, has_voters: bool) {
        let has_caught_up = self.locks.as_ref().is_some_and(|wait| {
            let is_proof = self.is_proof(now, wait, peer, Purpose::Locks)
                || !has_voters && wait.since + FALLBACK_DELAY <= now;
            is_proof && settled.has_reached(wait.until)
        });
        if has_caught_up {
            self.locks = None;
            self.drop_unneeded_sources(now);
        }
    }

    /// Records a complete download of the entries from `peers`, by a member that was not synced and so belongs to
    /// no side. Under overload, a download can finish although no comparison does. It must start late enough that
    /// lock holders have heard of this member.
    pub fn record_copy(&mut self, now: Mono, started_at: Mono, peers: &[MemberId]) {
        let is_from_sources = peers.iter().all(|peer| self.is_current_source(*peer));
        let delay = if is_from_sources { QUIET_DELAY } else { FALLBACK_DELAY };
        self.locks.take_if(|wait| wait.since + delay <= started_at);
        self.drop_unneeded_sources(now);
    }

    /// Whether having the same members and entries as `peer`, in the snapshot `settled`, completes the heal.
    ///
    /// If the peer has acknowledged the match, the snapshot may be older than the return: a peer acknowledges none
    /// that omits its writes from before this member's return.
    pub fn completes_heal(&self, now: Mono, peer: MemberId, settled: Second, is_acknowledged: bool) -> bool {
        self.heal.as_ref().is_some_and(|wait| {
            wait.since + QUIET_DELAY <= now
                && (is_acknowledged || settled >= wait.until.stamped)
                && self.is_proof(now, wait, peer, Purpose::Heal)
        })
    }

    /// Whether the heal must be reported now, although no comparison has confirmed it.
    pub fn is_heal_overdue(&self, now: Mono) -> bool {
        self.heal.as_ref().is_some_and(|wait| wait.abandoned_at() <= now)
    }

    /// Records that the heal has been reported.
    pub fn finish_heal_wait(&mut self, now: Mono) {
        self.heal = None;
        self.drop_unneeded_sources(now);
    }

    fn drop_unneeded_sources(&mut self, now: Mono) {
        if !self.may_lack_lock_writes(now) {
            self.sources.retain(|_, source| self.heal.is_some() && source.was_separated);
        }
        if self.sources.is_empty() {
            self.compare_at = Mono::FAR;
        }
    }

    /// Whether this member may lack writes that lock holders made while they could not reach it.
    pub fn may_lack_lock_writes(&self, now: Mono) -> bool {
        self.locks.as_ref().is_some_and(|wait| wait.abandoned_at() > now)
    }

    /// Whether locks have stopped waiting for missed writes, although no comparison has confirmed them.
    pub fn has_abandoned_lock_wait(&self, now: Mono) -> bool {
        self.locks.is_some() && !self.may_lack_lock_writes(now)
    }

    /// Records the arrival of an entry that was written in the second `written`. A wait lasts while missed writes
    /// arrive, however slow the link is, unless this member lacks the room for all of them.
    pub fn record_entry(&mut self, now: Mono, written: Second) {
        for wait in self.locks.iter_mut().chain(&mut self.heal) {
            if wait.abandoned_at() > now && written < wait.until.stamped && !self.lacks_room {
                wait.progress_at = now;
            }
        }
    }

    /// Records that a repaired entry did not fit in the store. Each later delete makes room for one more
    /// missed write, which would prolong the wait for as long as the store is full.
    pub fn record_lack_of_room(&mut self) {
        self.lacks_room = true;
    }

    /// When the next comparison is due, or the heal is overdue.
    pub fn deadline(&self) -> Mono {
        self.heal.as_ref().map_or(Mono::FAR, Wait::abandoned_at).min(self.compare_at)
    }

    /// Picks the source that is due an extra heartbeat. In a large cluster, most members have no heartbeat partner
    /// among their sources. `members` is the number of live members.
    pub fn take_due_comparison(&mut self, now: Mono, members: usize, rng: &mut Rng) -> Option<MemberId> {
        self.drop_unneeded_sources(now);
        if self.compare_at > now {
            return None;
        }
        self.compare_at = now + rng.jitter(self.crowd_interval(members).max(COMPARISON_INTERVAL_MIN), 0.1);
        self.give_up_silent_sources(now);
        // One comparison tests all sources. Otherwise a side that vanishes again would be given up member by member.
        for source in self.sources.values_mut() {
            source.silent_since.get_or_insert(now);
        }
        let best = self.best_standing()?;
        let count = self.sources.values().filter(|source| source.standing == best).count();
        let (id, source) =
            self.sources.iter_mut().filter(|(_, source)| source.standing == best).nth(rng.below(count))?;
        source.is_queried = true;
        Some(*id)
    }

    /// The interval at which all members can compare with the sources without overloading one.
    fn crowd_interval(&self, members: usize) -> Duration {
        self.comparison_gap * u32::try_from(members / self.sources.len().max(1)).unwrap_or(u32::MAX)
    }

    /// Handles a peer's acknowledgement of a heartbeat with the snapshot `settled`. Returns whether a difference
    /// may start an anti-entropy session.
    ///
    /// After an extra heartbeat it usually may not: a whole side would fetch the same entries over the link
    /// between the sides. Locks need that session if no missed write arrives otherwise, or if the roots are never
    /// equal under load.
    pub fn handle_ack(&mut self, now: Mono, peer: MemberId, settled: Second, has_voters: bool) -> bool {
        let was_queried =
            self.sources.get_mut(&peer).is_some_and(|source| std::mem::take(&mut source.is_queried));
        let needs_session =
            |wait: &Wait| settled >= wait.until.stamped && wait.progress_at + QUIET_DELAY <= now;
        !was_queried || has_voters && self.locks.as_ref().is_some_and(needs_session)
    }

    /// The name, length and limit of the table of sources, for audits.
    pub fn size(&self) -> (&'static str, usize, usize) {
        ("catch-up sources", self.sources.len(), SOURCES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Wall;

    const SOURCE: MemberId = MemberId(1);
    const NEIGHBOUR: MemberId = MemberId(2);
    const FRESH: Moment = Moment { stamped: Second(101), local: Second(101) };

    fn at(seconds: u64) -> Mono {
        Mono(0) + Duration::from_secs(seconds)
    }

    /// Both waits begin at time 0, in second 100, for one source among `members`.
    fn waiting(members: usize) -> CatchUp {
        let mut catch_up = CatchUp::new(&Config::lan());
        let now = Now { mono: at(0), wall: Wall(100_000) };
        catch_up.begin_lock_wait(now, Second(100));
        catch_up.begin_heal_wait(now, Second(100));
        catch_up.add_source(now.mono, SOURCE, members, &mut Rng::from_number(1));
        catch_up
    }

    /// Whether a match with `peer` after this many seconds finishes the lock wait, and the heal.
    fn finishes(mut catch_up: CatchUp, seconds: u64, peer: MemberId) -> (bool, bool) {
        catch_up.record_match(at(seconds), peer, FRESH, true);
        (
            !catch_up.may_lack_lock_writes(at(seconds)),
            catch_up.completes_heal(at(seconds), peer, FRESH.stamped, false),
        )
    }

    #[test]
    fn neighbour_counts_only_after_5_s_and_if_no_source_can_have_the_writes() {
        let with = |standing| {
            let mut catch_up = waiting(5);
            catch_up.record_standing(SOURCE, standing);
            catch_up
        };
        assert_eq!(finishes(waiting(5), 4, SOURCE), (true, true));
        assert_eq!(finishes(waiting(5), 29, NEIGHBOUR), (false, false));
        assert_eq!(finishes(with(Standing::Stale), 4, SOURCE), (false, true));
        assert_eq!(finishes(with(Standing::Stale), 5, SOURCE), (true, true));
        assert_eq!(finishes(with(Standing::Stale), 5, NEIGHBOUR), (false, false));
        assert_eq!(finishes(with(Standing::Useless), 4, SOURCE), (false, false));
        assert_eq!(finishes(with(Standing::Useless), 4, NEIGHBOUR), (false, false));
        assert_eq!(finishes(with(Standing::Useless), 5, NEIGHBOUR), (true, true));
    }

    #[test]
    fn voter_finishes_the_wait_of_locks_unless_it_is_stale_but_completes_no_heal() {
        let with = |standing| {
            let mut catch_up = waiting(5);
            catch_up.add_voter(at(0), NEIGHBOUR, 5, &mut Rng::from_number(1));
            catch_up.record_standing(NEIGHBOUR, standing);
            catch_up
        };
        assert_eq!(finishes(with(Standing::Current), 2, NEIGHBOUR), (true, false));
        assert_eq!(finishes(with(Standing::Stale), 29, NEIGHBOUR), (false, false));
        assert!(!with(Standing::Current).completes_heal(at(29), NEIGHBOUR, FRESH.stamped, true));
    }

    #[test]
    fn source_is_given_up_only_if_it_is_silent_and_no_missed_write_arrives() {
        let is_given_up = |each_second: fn(&mut CatchUp, Mono)| {
            let mut catch_up = waiting(5);
            for second in 2..10 {
                catch_up.take_due_comparison(at(second), 5, &mut Rng::from_number(1));
                each_second(&mut catch_up, at(second));
            }
            finishes(catch_up, 10, NEIGHBOUR) == (true, true)
        };
        assert!(is_given_up(|_, _| {}));
        assert!(!is_given_up(|catch_up, _| catch_up.record_heard(SOURCE)));
        assert!(!is_given_up(|catch_up, now| catch_up.record_entry(now, Second(90))));
    }

    #[test]
    fn many_sources_are_given_up_together_unless_they_respond_to_comparisons() {
        let is_given_up = |responds: bool| {
            let (mut catch_up, mut rng) = (waiting(40), Rng::from_number(1));
            (10..30).for_each(|id| catch_up.add_source(at(0), MemberId(id), 40, &mut rng));
            for second in 2..=if responds { 25 } else { 7 } {
                let queried = catch_up.take_due_comparison(at(second), 40, &mut rng);
                queried.into_iter().filter(|_| responds).for_each(|id| catch_up.record_heard(id));
            }
            finishes(catch_up, 26, NEIGHBOUR) == (true, true)
        };
        assert!(is_given_up(false) && !is_given_up(true));
    }

    #[test]
    fn waits_last_for_as_long_as_missed_writes_arrive() {
        let mut catch_up = waiting(5);
        catch_up.record_entry(at(25), Second(90));
        catch_up.record_entry(at(50), Second(150));
        catch_up.begin_heal_wait(Now { mono: at(51), wall: Wall(151_000) }, Second(151));
        assert!(catch_up.may_lack_lock_writes(at(54)) && !catch_up.is_heal_overdue(at(54)));
        assert!(catch_up.has_abandoned_lock_wait(at(55)), "a new write is no progress");
        assert!(catch_up.is_heal_overdue(at(55)), "a further return is no progress");
    }

    #[test]
    fn writes_that_trickle_into_a_full_store_do_not_prolong_the_waits() {
        let mut catch_up = waiting(5);
        catch_up.record_lack_of_room();
        catch_up.record_entry(at(25), Second(90));
        assert!(catch_up.may_lack_lock_writes(at(29)));
        assert!(catch_up.has_abandoned_lock_wait(at(30)) && catch_up.is_heal_overdue(at(30)));
    }

    #[test]
    fn lack_of_room_outlasts_a_restart_of_the_waits_but_not_their_end() {
        let is_prolonged = |restart: u64| {
            let mut catch_up = waiting(5);
            catch_up.record_lack_of_room();
            catch_up.begin_lock_wait(Now { mono: at(restart), wall: Wall(100_000) }, Second(100));
            catch_up.record_entry(at(restart + 25), Second(90));
            catch_up.may_lack_lock_writes(at(restart + 30))
        };
        assert_eq!([1, 29, 30].map(is_prolonged), [false, false, true]);
    }

    #[test]
    fn copy_counts_only_if_it_must_include_the_missed_writes() {
        let counts = |started, peers: &[MemberId]| {
            let mut catch_up = waiting(5);
            catch_up.record_copy(at(10), at(started), peers);
            !catch_up.may_lack_lock_writes(at(10))
        };
        assert!(counts(1, &[SOURCE]) && counts(5, &[NEIGHBOUR]));
        assert!(!counts(0, &[SOURCE]) && !counts(4, &[NEIGHBOUR, SOURCE]));
    }

    #[test]
    fn comparisons_are_rarer_in_a_crowd_and_stop_with_the_waits() {
        for (members, expected) in [(5, 55..62), (1_000, 13..17)] {
            let (mut catch_up, mut rng, mut count) = (waiting(members), Rng::from_number(1), 0);
            while let Some(now) = Some(catch_up.deadline()).filter(|now| *now != Mono::FAR) {
                if catch_up.is_heal_overdue(now) {
                    catch_up.finish_heal_wait(now);
                }
                count += catch_up.take_due_comparison(now, members, &mut rng).iter().count();
            }
            assert!(expected.contains(&count), "{count} comparisons among {members} members");
        }
    }
}
