//! Tracks, for each key, the highest version that an atomic update has reserved for its write (`U6`).

use std::collections::{BTreeMap, BTreeSet};

use crate::shared::entry::Version;
use crate::shared::member::MemberId;
use crate::time::Wall;

/// Maximum number of keys whose reserved version is tracked. Beyond that, the lowest reservation is evicted,
/// and from then on counts as reserved for all keys.
const KEYS_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct Reservations {
    by_key_hash: BTreeMap<u64, Version>,
    by_version: BTreeSet<(Version, u64)>,
    /// A version that counts as reserved for every key. It is at least as high as every evicted reservation.
    floor: Version,
}

impl Reservations {
    /// The version reserved for a key, unless the reservation was evicted.
    pub(super) fn of(&self, key_hash: u64) -> Option<Version> {
        self.by_key_hash.get(&key_hash).copied()
    }

    /// Reserves `version` unless a higher one is reserved, and returns the highest reservation of the key.
    pub(super) fn reserve(&mut self, wall: Wall, key_hash: u64, version: Version) -> Version {
        // Ignore reservations made while this member's clock was far ahead. They would block the key until
        // that time, and no member accepts such a write.
        let is_valid = |version: &Version| !version.stamp.is_ahead(wall);
        let before = self.by_key_hash.get(&key_hash).copied();
        // Two callers must not both get the same timestamp, because a mark (`S14`) can reverse the order of
        // their writes. A writer above all others makes the later caller start over.
        let higher = |a: Version, b: Version| {
            if a.stamp == b.stamp && a != b { Version { writer: MemberId(u64::MAX), ..a } } else { a.max(b) }
        };
        let highest = before.into_iter().chain([self.floor]).filter(is_valid).fold(version, higher);
        if let Some(before) = before {
            self.by_version.remove(&(before, key_hash));
        }
        self.by_key_hash.insert(key_hash, highest);
        self.by_version.insert((highest, key_hash));
        if self.by_key_hash.len() > KEYS_MAX
            && let Some((lowest, key_hash)) = self.by_version.pop_first()
        {
            self.by_key_hash.remove(&key_hash);
            self.floor = if is_valid(&self.floor) { self.floor.max(lowest) } else { lowest };
        }
        highest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Stamp;

    const NOW: Wall = Wall(100_000);

    fn at(ms: u64) -> Version {
        Version { stamp: Stamp::at(Wall(ms)), writer: MemberId(1) }
    }

    #[test]
    fn reservation_overrides_lower_ones_of_the_same_key_only() {
        let mut table = Reservations::default();
        assert_eq!(table.reserve(NOW, 1, at(50)), at(50));
        assert_eq!(table.reserve(NOW, 1, at(40)), at(50));
        assert_eq!(table.reserve(NOW, 2, at(40)), at(40));
        assert_eq!(table.reserve(NOW, 1, at(60)), at(60));
    }

    #[test]
    fn second_caller_with_the_same_timestamp_must_start_over() {
        let mut table = Reservations::default();
        let second = Version { writer: MemberId(2), ..at(50) };
        assert_eq!([(); 2].map(|()| table.reserve(NOW, 1, at(50))), [at(50); 2]);
        assert!(table.reserve(NOW, 1, second) > second);
    }

    #[test]
    fn evicted_reservation_still_overrides_lower_ones() {
        let mut table = Reservations::default();
        for key_hash in 0..=KEYS_MAX as u64 {
            table.reserve(NOW, key_hash, at(1_000 + key_hash));
        }
        assert_eq!((table.by_key_hash.len(), table.by_version.len()), (KEYS_MAX, KEYS_MAX));
        assert_eq!(table.reserve(NOW, 0, at(999)), at(1_000));
    }

    #[test]
    fn a_reservation_made_with_a_wrong_clock_is_void_once_the_clock_is_corrected() {
        let mut table = Reservations::default();
        table.reserve(Wall(3_600_000), 1, at(3_600_000));
        assert_eq!(table.reserve(NOW, 1, at(NOW.0)), at(NOW.0));
    }
}
