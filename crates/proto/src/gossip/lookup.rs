//! Finds a record by its rumor ID or key, mostly to respond to a peer's offer or request.

use super::Gossip;
use super::records::with_dead_as_suspect;
use crate::replication::sync::Found;
use crate::replication::sync::members::MemberIndex;
use crate::shared::entry::Version;
use crate::shared::member_table::MemberTable;
use crate::shared::record::{Record, RumorId};
use crate::state::store::Store;

/// The record with this ID, or the newer version that has replaced it.
pub(super) fn find_record(store: &Store, member_table: &MemberTable, id: RumorId) -> Option<Record> {
    let member = || member_table.find_rumor(id).map(with_dead_as_suspect).map(Record::Member);
    store.find(id).map(Record::Entry).or_else(member)
}

/// The entry that has probably replaced an unknown version. The change log keeps only the last two versions of a
/// key in each second.
pub(super) fn guess_successor(store: &Store, id: RumorId) -> Option<Record> {
    let entries = store.often_rewritten_in_bucket(id.bucket);
    // Each version has another tag, so busy keys that share a bucket take turns.
    let index = (id.tag as usize).checked_rem(entries.len())?;
    entries.into_iter().nth(index).map(Record::Entry)
}

/// The records that anti-entropy sends when a peer requests this ID.
pub(super) fn find_for_repair(
    store: &Store,
    member_table: &MemberTable,
    index: &mut MemberIndex,
    id: RumorId,
) -> Vec<Found> {
    let is_held = store.versions_of(id).next().is_some();
    let wrap = if is_held { Found::Record } else { Found::Successor };
    let mut found: Vec<Found> = store.find_all(id).into_iter().map(Record::Entry).map(wrap).collect();
    if found.is_empty() || index.is_used {
        found.extend(index.find(member_table, id));
    }
    if found.is_empty() {
        found.extend(
            store.often_rewritten_in_bucket(id.bucket).into_iter().map(Record::Entry).map(Found::Successor),
        );
    }
    found
}

impl Gossip {
    /// Whether this member has this version of a record or a newer one. `large` is whether the record is too
    /// large for a datagram.
    pub(super) fn knows_record(&self, id: RumorId, large: bool) -> bool {
        // Member records are never large, so a member record with the same ID would only be a collision.
        if large {
            self.store.knows_large_entry(id)
        } else {
            self.store.knows(id) || self.member_table.find_rumor(id).is_some()
        }
    }

    /// The newest known version of a key, even if the key has no value.
    pub fn version_of(&self, key: &[u8]) -> Option<Version> {
        self.store.version_of(key)
    }
}
