//! Orders the versions of a key when two separately started histories meet (`S14`).
//!
//! A history begins with its first group of lock voters, and continues through restarts and later groups.
//! While it is young, an atomic update that finds no entry for its key marks its version with the history's
//! *birth*, and later updates of the key inherit that mark. Once an older history is known, marked versions
//! are *demoted*: they lose to the other versions of their key, whatever the timestamps.
//!
//! A quorum recovery demotes the later updates of the processes that it gave up. Those processes cannot know
//! that, so every update is marked as *exposed* to a recovery, unless its writer continues a recent one.
//!
//! The mark is part of the version, so it reaches every member and disk together with the entry.
//!
//! ```text
//! writer of a marked version: low half of the member's id u32 | marker u18 | low bits of the birth u14
//! ```

use std::cmp::{Ordering, Reverse};
use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_base::codec::Maybe;
use hearsay_base::layout;

use crate::entry::Version;
use crate::member::MemberId;
use crate::time::{Stamp, Wall, millis};

/// How long a history gives up its updates. A member that returns later must not roll it back.
const YOUTH_MAX: Duration = Duration::from_secs(3_600);
/// The resolution of births. With [`BIRTH_BITS`], a mark covers 70 minutes.
const TICK_MS: u64 = 256;
const BIRTH_BITS: u32 = 14;
const BIRTH_MASK: u64 = (1 << BIRTH_BITS) - 1;
/// A mark's birth may be this far after its timestamp, because another clock has dated the birth.
const BIRTH_AHEAD_MAX_MS: u64 = 60_000;
/// The marker of a young history's update. New members avoid IDs that contain any marker.
const YOUNG: u32 = 0x1_6c38;
/// The marker of a young history's update that is also exposed to a recovery.
const YOUNG_EXPOSED: u32 = 0x1_6c39;
/// The whole mark of any other update that is exposed to a recovery.
const EXPOSED: u32 = 0x1_6c3a << BIRTH_BITS;

/// When a history began, in ticks since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Birth {
    ticks: u64,
}

impl Birth {
    /// The birth of a history that has not begun.
    pub const NONE: Birth = Birth { ticks: u64::MAX };

    fn at(wall: Wall) -> Birth {
        Birth { ticks: wall.0 / TICK_MS }
    }

    /// When this group of lock voters was bootstrapped. Groups merge in the same order (`L18`).
    pub fn of_group(group: u64) -> Birth {
        Birth::at(Wall(group >> 16))
    }

    /// The birth with which a version is marked.
    pub fn of_version(version: Version) -> Option<Birth> {
        has_birth(version.writer).then(|| {
            let latest = (version.stamp.wall().0 + BIRTH_AHEAD_MAX_MS) / TICK_MS;
            Birth { ticks: latest.saturating_sub(latest.wrapping_sub(version.writer.0) & BIRTH_MASK) }
        })
    }
}

/// Whether the writer field of a version holds a mark instead of a plain member ID.
pub fn is_marked(writer: MemberId) -> bool {
    has_birth(writer) || is_exposed(writer)
}

fn has_birth(writer: MemberId) -> bool {
    matches!(writer.0 as u32 >> BIRTH_BITS, YOUNG | YOUNG_EXPOSED)
}

fn is_exposed(writer: MemberId) -> bool {
    writer.0 as u32 == EXPOSED || writer.0 as u32 >> BIRTH_BITS == YOUNG_EXPOSED
}

/// A quorum recovery (`L24`). What the given-up processes do afterwards counts as a history that was born then.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Recovery {
    pub at: Birth,
    /// The oldest birth that the recovered side knew. The recovery has no effect on an older history.
    pub oldest: Birth,
    /// The group and the number of the forced term.
    pub term: (u64, u64),
}

impl Recovery {
    /// The later of two reports, with the oldest birth that either knows.
    pub fn merge(a: Option<Recovery>, b: Option<Recovery>) -> Option<Recovery> {
        a.zip(b).map_or(a.or(b), |(a, b)| Some(Recovery { oldest: a.oldest.min(b.oldest), ..a.max(b) }))
    }
}

/// The births that a member knows. `own` and `oldest` only ever decrease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Births {
    /// The birth of the history that this member's group of voters continues.
    pub own: Birth,
    /// The oldest birth of any history. It precedes `own` until the groups of two histories have merged.
    pub oldest: Birth,
    /// The last quorum recovery.
    pub recovery: Option<Recovery>,
}

layout! {
    struct Birth { ticks: u64 };
    struct Recovery { at: Birth, oldest: Birth, term: (u64, u64) };
    struct Births { own: Birth, oldest: Birth, recovery: Option<Recovery> as Maybe };
}

impl Births {
    pub const NONE: Births = Births { own: Birth::NONE, oldest: Birth::NONE, recovery: None };

    /// The births of a member that continues both histories.
    pub fn merge(self, other: Births) -> Births {
        let recovery = Recovery::merge(self.recovery, other.recovery);
        Births { own: self.own.min(other.own), oldest: self.oldest.min(other.oldest), recovery }
    }
}

/// Marks the updates of a young history, and decides which of two versions wins.
pub struct Ranking {
    births: Births,
    youth_ms: u64,
    /// The group and the number of this member's previous and current term.
    terms: [(u64, u64); 2],
    /// The last timestamp that this member can have reserved in the previous term.
    term_changed: Stamp,
    /// Whether the current term shows a recent recovery, of which this member may know nothing else.
    is_term_forced: bool,
    /// The live members that order versions only by timestamp. While there are any, all members must.
    unranking_members: BTreeSet<MemberId>,
    /// For simulations only: no version is marked or demoted.
    is_disabled: bool,
}

impl Ranking {
    pub fn new(tombstone_lifetime: Duration, is_disabled: bool) -> Ranking {
        // A key without an entry must prove that this history has never had it, so youth ends before the
        // first tombstone does.
        let youth_ms = millis(YOUTH_MAX.min(tombstone_lifetime / 2));
        Ranking {
            births: Births::NONE,
            youth_ms,
            terms: [(0, 0); 2],
            term_changed: Stamp(0),
            is_term_forced: false,
            unranking_members: BTreeSet::new(),
            is_disabled,
        }
    }

    pub fn births(&self) -> Births {
        self.births
    }

    /// Records that this member's history reaches back to `birth`.
    pub fn continue_from(&mut self, birth: Birth) {
        self.births.own = self.births.own.min(birth);
        self.record_history(birth);
    }

    /// Records that some history began at `birth`.
    pub fn record_history(&mut self, birth: Birth) {
        self.births.oldest = self.births.oldest.min(birth);
    }

    /// Adds the births that a storage directory has saved.
    pub fn restore(&mut self, saved: Births) {
        self.births = self.births.merge(saved);
    }

    /// How long a recovery can demote updates, with a margin for clock skew.
    pub fn recovery_lasts_ms(&self) -> u64 {
        self.youth_ms + BIRTH_AHEAD_MAX_MS
    }

    /// Records this member's term, by group and number. `newest` is its latest timestamp.
    pub fn record_term(&mut self, term: (u64, u64), is_forced: bool, newest: Stamp) {
        self.is_term_forced = is_forced;
        if term != self.terms[1] {
            (self.terms, self.term_changed) = ([self.terms[1], term], newest);
        }
    }

    /// Records that this member takes part in the recovery that has forced `term`. It has seen no update after `at`.
    pub fn begin_recovery(&mut self, at: Wall, term: (u64, u64)) {
        // A member of an earlier release would not remember the recovery when it is upgraded.
        if self.is_on() {
            self.record_recovery(at, Some(Recovery { at: Birth::at(at), oldest: self.births.oldest, term }));
        }
    }

    /// Records a recovery that a peer has reported. One from the future would hide all real ones.
    pub fn record_recovery(&mut self, wall: Wall, recovery: Option<Recovery>) {
        let latest = Birth::at(Wall(wall.0.saturating_add(BIRTH_AHEAD_MAX_MS)));
        self.births.recovery = Recovery::merge(self.births.recovery, recovery.filter(|of| of.at <= latest));
    }

    /// The recovery whose given-up processes are still a young history at `wall`.
    pub fn recent_recovery(&self, wall: Wall) -> Option<Recovery> {
        self.births.recovery.filter(|of| self.is_young(wall, of.at))
    }

    /// Whether a process wrote this update after a recovery had given it up.
    fn is_given_up(&self, wall: Wall, version: Version) -> bool {
        let written = version.stamp.wall();
        let applies = |of: Recovery| of.oldest <= self.births.oldest && Birth::at(written) > of.at;
        is_exposed(version.writer)
            && self.recent_recovery(wall).and(self.recent_recovery(written)).is_some_and(applies)
    }

    /// Why this version has lost to an earlier one.
    pub fn discard_reason(&self, wall: Wall, version: Version) -> DiscardReason {
        if self.is_given_up(wall, version) { DiscardReason::GivenUp } else { DiscardReason::YoungHistory }
    }

    /// Records whether `id` is a live member of a release that does not rank histories.
    pub fn set_unranking(&mut self, id: MemberId, is_unranking: bool) {
        if is_unranking {
            self.unranking_members.insert(id);
        } else {
            self.unranking_members.remove(&id);
        }
    }

    /// Whether the ranking still applies to a history with this birth.
    pub fn is_young(&self, wall: Wall, birth: Birth) -> bool {
        let born_ms = birth.ticks.saturating_mul(TICK_MS);
        (born_ms.saturating_sub(BIRTH_AHEAD_MAX_MS)..born_ms.saturating_add(self.youth_ms)).contains(&wall.0)
            && self.is_on()
    }

    pub(crate) fn has_older_members(&self) -> bool {
        !self.unranking_members.is_empty()
    }

    fn is_on(&self) -> bool {
        self.unranking_members.is_empty() && !self.is_disabled
    }

    /// The version for an update that has reserved `version`, and has read the version `read`.
    pub fn mark(&self, version: Version, read: Option<Version>) -> Version {
        let birth =
            read.filter(|read| !read.stamp.is_default()).map_or(Some(self.births.own), Birth::of_version);
        let wall = version.stamp.wall();
        // A given-up process can hear of the recovery while it still holds a lock of its old term.
        let is_current = version.stamp > self.term_changed;
        let (group, number) = self.terms[usize::from(is_current)];
        let is_superseded = |of: Recovery| of.term.0 == group && of.term.1 > number;
        let is_exposed = self.is_on()
            && self.recent_recovery(wall).map_or(!(is_current && self.is_term_forced), is_superseded);
        let marker = if is_exposed { YOUNG_EXPOSED } else { YOUNG };
        let mark = match birth.filter(|birth| self.is_young(wall, *birth)) {
            Some(birth) => marker << BIRTH_BITS | (birth.ticks & BIRTH_MASK) as u32,
            None if is_exposed => EXPOSED,
            None => return version,
        };
        Version { writer: MemberId(version.writer.0 << 32 | u64::from(mark)), ..version }
    }

    /// Learns of an older history from two versions of one key. A version with a birth descends from no entry,
    /// so a version that precedes that birth belongs to another history.
    pub fn observe(&mut self, a: Version, b: Version) {
        for (marked, other) in [(a, b), (b, a)] {
            if let Some(birth) = Birth::of_version(marked).filter(|_| !other.stamp.is_default()) {
                let began = Birth::of_version(other).unwrap_or(Birth::at(other.stamp.wall()));
                self.record_history(began.min(birth));
            }
        }
    }

    /// Compares two versions of a key. The greater one wins.
    pub fn compare(&self, wall: Wall, a: Version, b: Version) -> Ordering {
        let rank = |version: Version| {
            let demoted = Birth::of_version(version)
                .filter(|birth| *birth > self.births.oldest && self.is_young(wall, *birth));
            let stamp = version.ranked_stamp();
            (!stamp.is_default(), Reverse(demoted), !self.is_given_up(wall, version), stamp, version)
        };
        rank(a).cmp(&rank(b))
    }

    /// Whether `a` wins against `b`. Any version wins against none.
    pub fn outranks(&self, wall: Wall, a: Option<Version>, b: Option<Version>) -> bool {
        a.zip(b).map_or(a > b, |(a, b)| self.compare(wall, a, b).is_gt())
    }
}

/// Why entries were discarded.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DiscardReason {
    /// They were old, and this member may have missed their deletes (`S7`).
    LongAbsence,
    /// They were atomic updates of a young history, and an older history has the same keys.
    YoungHistory,
    /// They were atomic updates by processes that a quorum recovery had given up.
    GivenUp,
}

impl DiscardReason {
    /// The name in logs and health reports.
    pub fn name(self) -> &'static str {
        match self {
            DiscardReason::LongAbsence => "long-absence",
            DiscardReason::YoungHistory => "young-history",
            DiscardReason::GivenUp => "given-up",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Wall {
        Wall(1_700_000_000_000 + secs * 1_000)
    }

    fn plain(secs: u64) -> Version {
        Version { stamp: Stamp::at(at(secs)), writer: MemberId(7) }
    }

    fn born_at(secs: u64) -> Ranking {
        let mut ranking = Ranking::new(Duration::from_secs(86_400), false);
        ranking.continue_from(Birth::of_group(at(secs).0 << 16));
        ranking
    }

    #[test]
    fn only_updates_that_descend_from_no_entry_get_a_birth_and_only_for_an_hour() {
        let young = born_at(100);
        for secs in [91, 100, 3_699] {
            let first = young.mark(plain(secs), None);
            assert_eq!(Birth::of_version(first), Some(young.births.own));
            assert_eq!(born_at(0).mark(plain(secs), Some(first)), first);
        }
        assert_eq!(Birth::of_version(young.mark(plain(200), Some(plain(150)))), None);
        assert_eq!(Birth::of_version(young.mark(plain(3_701), None)), None);
    }

    #[test]
    fn young_updates_lose_to_an_older_history_for_an_hour() {
        let (mut old, young) = (born_at(0), born_at(100));
        let update = young.mark(plain(200), None);
        let default = Version { stamp: Stamp(1), writer: MemberId(7) };
        for established in [plain(150), old.mark(plain(50), None)] {
            assert!(old.compare(at(300), established, update).is_gt());
            assert!(old.compare(at(3_701), established, update).is_lt());
        }
        assert!(old.compare(at(300), default, update).is_lt());
        assert!(young.compare(at(300), plain(150), update).is_lt(), "within one history, timestamps decide");
        old.set_unranking(MemberId(1), true);
        assert!(old.compare(at(300), plain(150), update).is_lt());
        assert_eq!(old.mark(plain(300), None), plain(300));
    }

    #[test]
    fn updates_of_given_up_processes_lose_for_an_hour_after_the_recovery() {
        // The history is young in the first case, and old in the second.
        for start in [100, 10_000] {
            let (mut recovered, given_up) = (born_at(0), born_at(0));
            let shared = given_up.mark(plain(start), None);
            recovered.begin_recovery(at(start + 20), (1, 9));
            let update = |by: &Ranking, after| by.mark(plain(start + after), Some(shared));
            let wins =
                |version, against, after| recovered.compare(at(start + after), version, against).is_gt();
            for established in [shared, update(&recovered, 30), plain(start + 30)] {
                assert!(wins(established, update(&given_up, 40), 60));
                assert!(wins(update(&given_up, 40), established, 3_621), "a forgotten recovery");
                assert!(wins(plain(start + 40), established, 60), "a plain write");
                assert!(wins(update(&recovered, 40), established, 60));
            }
            assert!(wins(update(&given_up, 10), shared, 60), "it had the only quorum then");
            assert!(wins(update(&recovered, 3_621), shared, 3_615), "a clock that is behind");
        }
    }

    #[test]
    fn an_update_that_began_in_a_superseded_term_is_given_up() {
        let mut returned = born_at(0);
        returned.record_term((1, 8), false, plain(0).stamp);
        returned.begin_recovery(at(10_000), (1, 9));
        let is_given_up = |by: &Ranking, secs| by.is_given_up(at(secs), by.mark(plain(secs), None));
        assert!(is_given_up(&returned, 10_010));
        returned.record_term((1, 9), true, plain(10_010).stamp);
        assert!(is_given_up(&returned, 10_010) && !is_given_up(&returned, 10_011));
        let mut uninformed = born_at(0);
        uninformed.record_term((1, 9), true, plain(10_010).stamp);
        assert!(!returned.is_given_up(at(10_011), uninformed.mark(plain(10_011), None)));
    }

    #[test]
    fn a_recovery_gains_nothing_against_an_older_history() {
        let (old, mut young) = (born_at(0), born_at(10_000));
        young.begin_recovery(at(10_020), (1, 9));
        young.record_history(old.births.oldest);
        let established = old.mark(plain(10_030), Some(plain(50)));
        for loser in [young.mark(plain(10_040), None), plain(10_025)] {
            assert!(young.compare(at(10_060), established, loser).is_gt());
        }
    }

    #[test]
    fn a_value_from_before_the_birth_reveals_an_older_history() {
        let mut young = born_at(100);
        let update = young.mark(plain(200), None);
        young.observe(update, plain(150));
        assert_eq!(young.births.oldest, young.births.own);
        young.observe(update, plain(50));
        assert!(young.compare(at(300), plain(150), update).is_gt());
    }
}
