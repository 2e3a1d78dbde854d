//! The interface through which anti-entropy sessions read a snapshot of a Merkle tree.

use crate::algorithms::merkle::FANOUT;
use crate::shared::member::Statement;
use crate::shared::record::{RumorId, Tree};
use crate::shared::wire::ListTag;
use crate::time::{Now, Second};

/// Special version hash in an anti-entropy list of entries: the key was written after the snapshot that is
/// being compared. The list's sender therefore does not need the key's version from that snapshot (`S5`).
pub const WRITTEN_SINCE: u32 = u32::MAX;

/// Whether this member has a version that a peer announced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Known {
    /// This member does not have the version.
    No,
    /// This member has the version.
    Yes,
    /// This member had the version, but recently replaced it with a newer one.
    Replaced {
        /// The newer version.
        newer: RumorId,
    },
}

/// The announcement of a record that a peer lacks (`S5`, `S6`).
#[derive(Clone, PartialEq, Debug)]
pub struct Offer {
    /// The ID with which the record is announced in an IHAVE message.
    pub id: RumorId,
    /// Whether the record is too large for a datagram, so the peer must request it over a stream (`R6`).
    pub large: bool,
    /// For a member record: the member's liveness, to send along with the ID.
    pub statement: Option<Statement>,
    /// For entries: the second in which this version was written.
    pub written: Option<Second>,
}

/// A snapshot of one Merkle tree for anti-entropy: either the entries as of a recent second, or the live
/// members.
pub trait Replica {
    /// The current number of records.
    fn count(&self) -> usize;
    /// Digests of a node's 16 children, hashed with `salt`. `None` if the tree has no such node.
    fn digests(&self, salt: u32, level: u8, index: u16) -> Option<[u32; FANOUT]>;
    /// Lists the records in the Merkle buckets `first` to `last`, ordered by bucket, key hash and version. An
    /// entry may be listed with a later version than it had in the snapshot. An entry written after the
    /// snapshot is also listed with [`WRITTEN_SINCE`].
    fn list(&self, first: u16, last: u16) -> Vec<ListTag>;
    /// Whether several records share this shortened key hash, so that [`WRITTEN_SINCE`] would not tell which
    /// key was written.
    fn is_ambiguous(&self, _tag: &ListTag) -> bool {
        false
    }
    /// Calls `take` with the announcement of each record that [`Replica::list`] lists as `tag`. If an entry
    /// has been overwritten since the snapshot, its newer version is announced.
    fn offers(&self, tag: &ListTag, take: &mut dyn FnMut(Offer));
}

/// Access to this member's two Merkle trees, implemented by the engine.
pub trait Replicas {
    /// The current root of the member tree, or the root of the entry tree as of the second `settled`. `None`
    /// if that second is too old or in the future.
    fn root(&mut self, now: Now, tree: Tree, settled: Second) -> Option<u32>;
    /// A snapshot of the current members, or of the entries as of the second `settled`. `None` if the
    /// snapshot is unavailable, in which case the requesting peer gets a BUSY response.
    fn view(&mut self, now: Now, tree: Tree, settled: Second) -> Option<Box<dyn Replica + '_>>;
}
