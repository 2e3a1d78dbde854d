//! Merkle trees, which two replicas compare to find the records that differ. This module handles only hashes.
//!
//! [`MerkleTree`] is the tree used by anti-entropy (`S1`-`S4`). Records fall into 2^16 buckets by the keyed
//! hash of their name. A bucket is the sum of its records' keyed hashes, and each inner node is the sum of
//! its 16 children.
//!
//! [`MerkleMap`] is a standalone map with a collision-resistant root. The TypeScript API exposes it as
//! `MerkleTree`. A [`Comparison`] finds its differences from a map in another process.
//!
//! # Why sums are safe here
//!
//! A sum of hashes modulo 2^128 is not collision-resistant: an attacker who knows the hash function can
//! search for sets with equal sums (Wagner's generalized birthday attack). Here, element hashes are keyed
//! with the cluster's [`HashKey`], authentication keeps outsiders out, and members are trusted (crash faults,
//! not Byzantine ones). Two different sets therefore have equal sums with probability 2^-128.
//!
//! In return, an update costs one hash and a few additions, nothing is hashed lazily, and a past state is the
//! current one minus the later changes.
//!
//! On the wire, a node is a 32-bit keyed digest of its sum, salted per session. A digest collision
//! (probability 2^-32) hides a difference only until the next session.

mod comparison;
mod delta;
mod key;
mod map;
mod remote;
mod sorter;
mod tree;

#[cfg(test)]
mod tests;

pub use comparison::Comparison;
pub use delta::Delta;
#[cfg(test)]
pub(crate) use key::HASHES;
pub use key::HashKey;
pub use map::{Diff, MerkleMap};
pub use remote::MessageError;
pub use tree::{
    BUCKETS, FANOUT, LEVEL_MAX, MerkleTree, bucket_range, child_digests, differing, list_level, node_exists,
};
