//! Connects short tombstones (`S10`) to the member table and to replication.

use super::Gossip;
use crate::entry::Version;
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::{Roster, ring_position};
use crate::store::Retention;
use crate::time::Now;

/// Generates a random member ID. It is never 0, and never has the mark that denotes short retention in a
/// version's writer.
pub(super) fn draw_id(rng: &mut Rng) -> MemberId {
    let id = MemberId(rng.u64().max(1));
    if Retention::is_marked(id) { MemberId(id.0 ^ 1 << 8) } else { id }
}

/// The member that wrote this version. For an entry with short retention, the writer can be resolved only
/// while it is live.
pub(super) fn writer_of(version: Version, roster: &Roster) -> MemberId {
    let Some(place) = Retention::writer_place(version) else { return version.writer };
    let found = roster.live_at(roster.live_below(place));
    found.filter(|id| ring_position(*id) == place).unwrap_or(version.writer)
}

impl Gossip {
    /// Enables short tombstones for a namespace. When this member writes a value with a TTL there, or deletes
    /// such a value, the tombstone lasts only about as long as the TTL.
    ///
    /// If a partition outlasts such a tombstone, an older but longer-lived write from the other side
    /// survives.
    pub fn shorten_tombstones(&mut self, namespace: &[u8]) {
        self.store.shorten_tombstones(namespace);
    }

    /// Makes the key's current entry inherit the retention of the version `loser` that it has beaten, and
    /// replicates the result.
    pub(super) fn inherit_retention(&mut self, now: Now, key: &[u8], loser: Version) {
        if let Some(entry) = self.store.inherit_retention(now, key, loser) {
            self.acknowledge_entry(&entry);
            self.spread_own(now, entry);
        }
    }

    pub(super) fn writer_of(&self, version: Version) -> MemberId {
        writer_of(version, &self.roster)
    }
}
