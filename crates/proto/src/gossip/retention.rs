//! Supports short tombstones (`S10`), which members keep only about as long as the TTL of the deleted value.
//! The version of such an entry encodes that duration in its writer field, in place of the full member ID.

use std::sync::Arc;

use super::Gossip;
use crate::rng::Rng;
use crate::shared::entry::Version;
use crate::shared::entry::writer::Writer;
use crate::shared::member::MemberId;
use crate::shared::member_table::{MemberTable, ring_position};
use crate::time::Now;

/// Generates a random member ID. The ID is never 0, and avoids the bit patterns that mark a short
/// tombstone (`S10`) or an update (`S14`) in the writer field of a version.
pub(super) fn generate_member_id(rng: &mut Rng) -> MemberId {
    let id = MemberId(rng.u64().max(1));
    let is_plain = Writer::of(Version { writer: id, ..Version::default() }).is_member();
    if is_plain { id } else { MemberId(id.0 ^ 1 << 20) }
}

/// The member that wrote this version. A marked version (`S10`, `S14`) stores only the writer's ring
/// position, so its writer can be found only while that member is live.
pub(super) fn writer_of(version: Version, member_table: &MemberTable) -> MemberId {
    let Some(place) = Writer::of(version).id_low() else { return version.writer };
    let found = member_table.live_at(member_table.live_count_below(place));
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

    /// Keeps the key's current entry at least as long as the superseded version `loser` would have been kept,
    /// so that the superseded value cannot reappear. Replicates the entry if this changes it.
    pub(super) fn inherit_retention(&mut self, now: Now, key: &[u8], loser: Version) {
        if let Some(entry) = self.store.inherit_retention(now, key, loser) {
            self.acknowledge_entry(now, &entry);
            self.spread_own(now, entry);
        }
    }

    pub(super) fn writer_of(&self, version: Version) -> MemberId {
        writer_of(version, &self.member_table)
    }

    /// The name of the member that wrote this version, if the member table still has that member.
    pub(super) fn origin_of(&self, version: Version) -> Option<Arc<str>> {
        let departed = || {
            let mut gone = Writer::of(version).is_update().then(|| self.member_table.gone())?;
            self.member_table.profile(gone.find(|(id, _)| version.is_written_by(*id))?.0)
        };
        self.member_table
            .profile(self.writer_of(version))
            .or_else(departed)
            .map(|profile| profile.name.clone())
    }
}
