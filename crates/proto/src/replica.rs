//! The interface by which anti-entropy sessions read records: one Merkle tree as it was at one moment.

use crate::member::Claim;
use crate::merkle::FANOUT;
use crate::record::{RumorId, Tree};
use crate::time::{Now, Second};
use crate::wire::ListTag;

/// In place of a version in a list of entries: the key was written after the compared second, so its holder
/// needs no version of that second (`S5`). An older member takes it for a version, and gets BUSY if it
/// requests that.
pub const WRITTEN_SINCE: u32 = u32::MAX;

/// Whether this member has a version that another one announced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Known {
    /// It does not have the version.
    No,
    /// It has the version.
    Yes,
    /// It had the version until lately, and has a newer one.
    Replaced {
        /// The newer version.
        newer: RumorId,
    },
}

/// What a member announces of a record that another one lacks (`S5`, `S6`).
#[derive(Clone, PartialEq, Debug)]
pub struct Offer {
    /// The id that an IHAVE announces.
    pub id: RumorId,
    /// Whether the record does not fit a datagram and must be asked for over a stream (`R6`).
    pub large: bool,
    /// For members: the claim about the member's liveness that is sent with the id.
    pub claim: Option<Claim>,
    /// For entries: the second in which this version was written.
    pub written: Option<Second>,
}

/// The records of one Merkle tree as they were at one moment: the entries at the end of a settled second, or
/// the living members.
pub trait Replica {
    /// How many records there are now.
    fn count(&self) -> usize;
    /// Digests of the 16 children of a node, hashed with `salt`. None if the tree has no such node.
    fn digests(&self, salt: u32, level: u8, index: u16) -> Option<[u32; FANOUT]>;
    /// The records of a range of buckets, ordered by bucket, tag and version. An entry may be listed in a
    /// later version, and one that was written since is also listed with [`WRITTEN_SINCE`].
    fn list(&self, first: u16, last: u16) -> Vec<ListTag>;
    /// Whether several records have the bucket and tag of this one, so that [`WRITTEN_SINCE`] does not say
    /// which of them is meant.
    fn is_ambiguous(&self, _tag: &ListTag) -> bool {
        false
    }
    /// Tells `take` what to announce of the records of [`Replica::list`] with this tag to a member that lacks
    /// them. Of an entry that was written again since, that is the newer version.
    fn offers(&self, tag: &ListTag, take: &mut dyn FnMut(Offer));
}

/// Gives access to both Merkle trees of this member. The engine implements it.
pub trait Replicas {
    /// The root of a tree: for members as it is now, for entries as of the second `settled`. None if that
    /// second is too old or in the future.
    fn root(&mut self, now: Now, tree: Tree, settled: Second) -> Option<u32>;
    /// The records of a tree: for members as they are now, for entries as of the second `settled`. None if
    /// they are not available, and then the other member is answered by BUSY.
    fn view(&mut self, now: Now, tree: Tree, settled: Second) -> Option<Box<dyn Replica + '_>>;
}
