//! The interface through which anti-entropy sessions read a snapshot of a Merkle tree.

use crate::member::Claim;
use crate::merkle::FANOUT;
use crate::record::{RumorId, Tree};
use crate::time::{Now, Second};
use crate::wire::ListTag;

/// Replaces the version in a list of entries if the key was written after the compared second. The list's
/// sender then needs no version from that second (`S5`). The previous release reads it as a version, and gets
/// BUSY if it requests that version.
pub const WRITTEN_SINCE: u32 = u32::MAX;

/// Whether this member has a version that a peer announced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Known {
    /// It does not have the version.
    No,
    /// It has the version.
    Yes,
    /// It had the version, but recently replaced it with a newer one.
    Replaced {
        /// The newer version.
        newer: RumorId,
    },
}

/// The announcement of a record that a peer lacks (`S5`, `S6`).
#[derive(Clone, PartialEq, Debug)]
pub struct Offer {
    /// The ID to send in an IHAVE.
    pub id: RumorId,
    /// Whether the record is too large for a datagram, so the peer must request it over a stream (`R6`).
    pub large: bool,
    /// For members: the liveness claim to send with the ID.
    pub claim: Option<Claim>,
    /// For entries: the second in which this version was written.
    pub written: Option<Second>,
}

/// A snapshot of one Merkle tree: either the entries at the end of a settled second, or the live members.
pub trait Replica {
    /// The current number of records.
    fn count(&self) -> usize;
    /// Digests of a node's 16 children, hashed with `salt`. `None` if the tree has no such node.
    fn digests(&self, salt: u32, level: u8, index: u16) -> Option<[u32; FANOUT]>;
    /// The records in a range of buckets, ordered by bucket, tag and version. An entry may be listed with a
    /// later version. An entry written after the snapshot is also listed with [`WRITTEN_SINCE`].
    fn list(&self, first: u16, last: u16) -> Vec<ListTag>;
    /// Whether several records share this bucket and tag, which would make [`WRITTEN_SINCE`] ambiguous.
    fn is_ambiguous(&self, _tag: &ListTag) -> bool {
        false
    }
    /// Calls `take` with an offer for each record that [`Replica::list`] lists under `tag`. If an entry has
    /// been overwritten since the snapshot, its newer version is offered.
    fn offers(&self, tag: &ListTag, take: &mut dyn FnMut(Offer));
}

/// Access to this member's two Merkle trees, implemented by the engine.
pub trait Replicas {
    /// The current root of the member tree, or the root of the entry tree as of the second `settled`. `None`
    /// if that second is too old or in the future.
    fn root(&mut self, now: Now, tree: Tree, settled: Second) -> Option<u32>;
    /// The current members, or the entries as of the second `settled`. `None` if they are unavailable, in
    /// which case the peer gets BUSY.
    fn view(&mut self, now: Now, tree: Tree, settled: Second) -> Option<Box<dyn Replica + '_>>;
}
