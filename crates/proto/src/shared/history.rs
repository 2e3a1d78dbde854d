//! Orders the versions of a key when two separately started histories meet (`S14`).
//!
//! A history begins with its first group of lock voters, and continues through restarts and later groups.
//! While it is young, an atomic update that finds no entry for its key marks its version with the history's
//! *birth*, and later updates of the key inherit that mark. Once an older history is known, marked versions
//! are *demoted*: they lose to the other versions of their key, whatever the timestamps.
//!
//! The mark is part of the version, so it reaches every member and disk together with the entry.

use std::cmp::{Ordering, Reverse};
use std::time::Duration;

use hearsay_base::codec::Maybe;
use hearsay_base::layout;

use crate::shared::entry::Version;
use crate::shared::entry::writer::{BIRTH_MASK, Writer};
use crate::time::{Wall, millis};

/// How long a history gives up its updates. A member that returns later must not roll it back.
const YOUTH_MAX: Duration = Duration::from_secs(3_600);
/// The resolution of births. With [`BIRTH_MASK`], a mark covers 70 minutes.
const TICK_MS: u64 = 256;
/// A mark's birth may be this far after its timestamp, because another clock has dated the birth.
const BIRTH_AHEAD_MAX_MS: u64 = 60_000;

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
        let Writer::Update { birth_low: Some(birth_low), .. } = Writer::of(version) else { return None };
        let latest = (version.stamp.wall().0 + BIRTH_AHEAD_MAX_MS) / TICK_MS;
        Some(Birth { ticks: latest.saturating_sub(latest.wrapping_sub(birth_low.into()) & BIRTH_MASK) })
    }
}

/// The births that a member knows. `own` and `oldest` only ever decrease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Births {
    /// The birth of the history that this member's group of voters continues.
    pub own: Birth,
    /// The oldest birth of any history. It precedes `own` until the groups of two histories have merged.
    pub oldest: Birth,
    /// Always written as `None`. It is still decoded, because directories of early releases have a value here.
    pub unused: Option<((u64, u64), (u64, u64))>,
}

layout! {
    struct Birth { ticks: u64 };
    struct Births { own: Birth, oldest: Birth, unused: Option<((u64, u64), (u64, u64))> as Maybe };
}

impl Births {
    pub const NONE: Births = Births { own: Birth::NONE, oldest: Birth::NONE, unused: None };

    /// The births of a member that continues both histories.
    pub fn merge(self, other: Births) -> Births {
        Births { own: self.own.min(other.own), oldest: self.oldest.min(other.oldest), unused: None }
    }
}

/// Marks the updates of a young history, and decides which of two versions wins.
pub struct Ranking {
    births: Births,
    youth_ms: u64,
    /// For simulations only: no version is marked or demoted.
    is_disabled: bool,
}

impl Ranking {
    pub fn new(tombstone_lifetime: Duration, is_disabled: bool) -> Ranking {
        // A key without an entry must prove that this history has never had it, so youth ends before the
        // first tombstone does.
        let youth_ms = millis(YOUTH_MAX.min(tombstone_lifetime / 2));
        Ranking { births: Births::NONE, youth_ms, is_disabled }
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

    /// Whether the ranking still applies to a history with this birth.
    pub fn is_young(&self, wall: Wall, birth: Birth) -> bool {
        let born_ms = birth.ticks.saturating_mul(TICK_MS);
        (born_ms.saturating_sub(BIRTH_AHEAD_MAX_MS)..born_ms.saturating_add(self.youth_ms)).contains(&wall.0)
            && !self.is_disabled
    }

    /// The version for an update that has reserved `version`, and has read the version `read`.
    pub fn mark(&self, version: Version, read: Option<Version>) -> Version {
        let birth =
            read.filter(|read| !read.stamp.is_default()).map_or(Some(self.births.own), Birth::of_version);
        let Some(birth) = birth.filter(|birth| self.is_young(version.stamp.wall(), *birth)) else {
            return version;
        };
        let (id_low, birth_low) = (version.writer.0 as u32, Some((birth.ticks & BIRTH_MASK) as u16));
        Version { writer: Writer::Update { id_low, birth_low }.encode(), ..version }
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
            (!stamp.is_default(), Reverse(demoted), stamp, version)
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
    /// They were deleted while this member was absent (`S7`).
    LongAbsence,
    /// They were atomic updates of a young history, and an older history has the same keys.
    YoungHistory,
}

impl DiscardReason {
    /// The name in logs and health reports.
    pub fn name(self) -> &'static str {
        match self {
            DiscardReason::LongAbsence => "long-absence",
            DiscardReason::YoungHistory => "young-history",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::member::MemberId;
    use crate::time::Stamp;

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
        let (old, young) = (born_at(0), born_at(100));
        let update = young.mark(plain(200), None);
        let default = Version { stamp: Stamp(1), writer: MemberId(7) };
        for established in [plain(150), old.mark(plain(50), None)] {
            assert!(old.compare(at(300), established, update).is_gt());
            assert!(old.compare(at(3_701), established, update).is_lt());
        }
        assert!(old.compare(at(300), default, update).is_lt());
        assert!(young.compare(at(300), plain(150), update).is_lt(), "within one history, timestamps decide");
    }

    #[test]
    fn marks_of_an_earlier_release_keep_their_writer_and_birth() {
        let marked = |mark: u64| Version { writer: MemberId(7 << 32 | mark), ..plain(200) };
        let birth = born_at(100).births.own;
        assert_eq!(Birth::of_version(marked(0x1_6c39 << 14 | birth.ticks & BIRTH_MASK)), Some(birth));
        let update = marked(0x1_6c3a << 14);
        assert!(update.is_written_by(MemberId(7)));
        assert!(born_at(0).compare(at(300), update, plain(150)).is_gt());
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
