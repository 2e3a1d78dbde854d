//! Replicated records (members and entries), and their hashes for Merkle trees and rumor IDs.

use std::sync::Arc;

use hearsay_base::codec::Sink;

use crate::algorithms::merkle::HashKey;
use crate::shared::entry::{Entry, EntryRef, Version};
use crate::shared::member::{Member, MemberId, Profile};

/// A record that is replicated to all members.
#[derive(Clone, PartialEq, Debug)]
pub enum Record {
    Member(Member),
    Entry(Arc<Entry>),
}

impl Record {
    /// The Merkle tree that holds this kind of record.
    pub fn tree(&self) -> Tree {
        match self {
            Record::Member(_) => Tree::Members,
            Record::Entry(_) => Tree::Entries,
        }
    }
}

/// Selects one of the two Merkle trees, and with it a kind of record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum Tree {
    /// The tree of live members.
    Members = 0,
    /// The tree of entries.
    Entries = 1,
}

/// A six-byte ID for one version of a member record or entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RumorId {
    /// The first 16 bits of the hash of the key or name, which are also the record's bucket in the Merkle
    /// tree.
    pub bucket: u16,
    /// A hash that identifies the version. It covers an entry's key, timestamp and writer, or a member's
    /// name, generation and revision.
    pub tag: u32,
}

/// The hashes of one version of an entry. Hashing is expensive compared with the rest of a merge, so callers
/// compute these once and pass them along.
#[derive(Clone, Copy, Debug)]
pub struct EntryHash {
    /// The 64-bit hash of the key, from [`RecordHasher::key_hash`].
    pub key_hash: u64,
    /// The 256-bit hash of the key, which is an input to the version's hashes.
    pub name: [u8; 32],
    /// The 32-bit hash that identifies this version of the key, as in [`RumorId::tag`].
    pub tag: u32,
}

impl EntryHash {
    /// The six-byte ID with which gossip announces this version.
    pub fn rumor(&self) -> RumorId {
        RumorId { bucket: RecordHasher::bucket(self.key_hash), tag: self.tag }
    }
}

/// The width of record hashes in messages. Simulations use short ones to provoke collisions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hashes {
    /// Full width: an anti-entropy list identifies a record with 32 bits for the key and 32 for the version.
    Whole,
    /// 8 bits for the key, and 32 for the version.
    ShortKeys,
    /// 8 bits for the key, and 8 for the version.
    Short,
}

/// Computes the hashes of records. The hash function is keyed only with the cluster's label (the `cluster`
/// option), so rotating encryption keys does not change the hashes.
#[derive(Clone, Debug)]
pub struct RecordHasher {
    key: HashKey,
    /// Bit masks that shorten key hashes and version hashes to provoke collisions in simulations. Otherwise
    /// all bits are set.
    key_hash_bits: u64,
    tag_bits: u32,
}

/// Mask that shortens key hashes in simulations. It keeps 4 of the 16 bits that select the Merkle bucket, and
/// 4 of the 16 bits that distinguish the keys within a bucket.
const SHORT_KEY_HASH_BITS: u64 = 0xf000_f000_ffff_ffff;
const SHORT_TAG_BITS: u32 = 0xff;

fn first_u64(b: &[u8; 32]) -> u64 {
    u64::from_be_bytes([b[0], b[1], b[2], b[3], b[4], b[5], b[6], b[7]])
}

/// Builds the 64-byte input of a record's hash: a domain separator, the hash of its key or name, and
/// `fields`.
fn hash_input(domain: u8, name: &[u8; 32], fields: &[u64]) -> [u8; 64] {
    let mut hash_input = [0u8; 64];
    hash_input[0] = domain;
    hash_input[1..24].copy_from_slice(&name[..23]);
    for (slot, field) in hash_input[24..].as_chunks_mut().0.iter_mut().zip(fields) {
        *slot = field.to_le_bytes();
    }
    hash_input
}

impl RecordHasher {
    /// Creates a hasher for the cluster with this label.
    pub fn new(label: &str) -> RecordHasher {
        RecordHasher { key: HashKey::new(label), key_hash_bits: u64::MAX, tag_bits: u32::MAX }
    }

    /// Sets the width of the hashes. All members of a cluster must use the same width.
    pub fn with_hashes(self, hashes: Hashes) -> RecordHasher {
        let key_hash_bits = if hashes == Hashes::Whole { u64::MAX } else { SHORT_KEY_HASH_BITS };
        let tag_bits = if hashes == Hashes::Short { SHORT_TAG_BITS } else { u32::MAX };
        RecordHasher { key_hash_bits, tag_bits, ..self }
    }

    /// The key of the keyed hash function.
    pub fn key(&self) -> &HashKey {
        &self.key
    }

    /// The 64-bit hash of a key or name. Record lists are sorted by it, and its first 16 bits select the
    /// bucket.
    pub fn key_hash(&self, name: &[u8]) -> u64 {
        self.key.name(name) & self.key_hash_bits
    }

    /// The bucket of a key hash in the Merkle tree.
    pub fn bucket(key_hash: u64) -> u16 {
        HashKey::bucket_of(key_hash)
    }

    /// The 16 bits of a key hash that distinguish the records of one Merkle bucket in an anti-entropy list.
    pub fn tag(key_hash: u64) -> u16 {
        (key_hash >> 32) as u16
    }

    /// The hashes of an entry.
    pub fn entry(&self, entry: &Entry) -> EntryHash {
        self.borrowed_entry(entry.borrowed())
    }

    /// The hashes of a borrowed entry.
    pub fn borrowed_entry(&self, entry: EntryRef<'_>) -> EntryHash {
        self.version(self.key_hash(entry.key), entry.key, entry.version)
    }

    /// The hashes of version `v` of `key`. `key_hash` must be the key's hash.
    pub fn version(&self, key_hash: u64, key: &[u8], v: Version) -> EntryHash {
        let name = self.key.long(key);
        let tag = self.key.element(&hash_input(3, &name, &[v.stamp.0, v.writer.0])) as u32 & self.tag_bits;
        EntryHash { key_hash, name, tag }
    }

    /// The hash that an entry contributes to the Merkle tree. It covers the key, version, tombstone flag and
    /// TTL. `name` is the key's 256-bit hash, [`EntryHash::name`].
    pub fn entry_element(&self, name: &[u8; 32], v: Version, tombstone: bool, ttl_ms: Option<u64>) -> u128 {
        let flags = u64::from(tombstone) | if ttl_ms.is_some() { 2 } else { 0 };
        self.key.element(&hash_input(2, name, &[v.stamp.0, v.writer.0, flags, ttl_ms.unwrap_or(0)]))
    }

    /// The hash of a member's profile.
    pub fn profile_hash(&self, p: &Profile) -> u64 {
        let mut bytes = Vec::with_capacity(256);
        bytes.u8(1);
        bytes.short_text(&p.name);
        [p.generation.0, p.id.0, p.revision].into_iter().for_each(|number| bytes.u64(number));
        bytes.address(p.address);
        p.tags.iter().flat_map(|(key, value)| [key, value]).for_each(|text| bytes.short_text(text));
        first_u64(&self.key.long(&bytes))
    }

    /// The hash that a member contributes to the Merkle tree. `profile_hash` comes from
    /// [`RecordHasher::profile_hash`].
    pub fn member_element(&self, id: MemberId, profile_hash: u64, incarnation: u64) -> u128 {
        self.key.element(&hash_input(1, &[0; 32], &[id.0, profile_hash, incarnation]))
    }

    pub fn entry_rumor(&self, entry: &Entry) -> RumorId {
        self.entry(entry).rumor()
    }

    pub fn rumor(&self, record: &Record) -> RumorId {
        match record {
            Record::Member(member) => self.member_rumor(&member.profile),
            Record::Entry(entry) => self.entry_rumor(entry),
        }
    }

    /// The ID with which gossip announces a member record. It is derived from the member's name, generation
    /// and revision.
    pub fn member_rumor(&self, p: &Profile) -> RumorId {
        let name = self.key.long(p.name.as_bytes());
        let tag =
            self.key.element(&hash_input(4, &name, &[p.generation.0, p.revision])) as u32 & self.tag_bits;
        RumorId { bucket: RecordHasher::bucket(self.key_hash(p.name.as_bytes())), tag }
    }

    /// The version hash that represents a member in an anti-entropy list. `element` comes from
    /// [`RecordHasher::member_element`].
    pub fn member_version(&self, element: u128) -> u32 {
        element as u32 & self.tag_bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Stamp;

    #[test]
    fn rumor_id_uses_the_keys_bucket_and_changes_with_the_version() {
        let hasher = RecordHasher::new("test");
        let entry = Entry {
            key: Arc::from(&b"key"[..]),
            value: Arc::from(&b"value"[..]),
            version: Version { stamp: Stamp(7), writer: MemberId(9) },
            tombstone: false,
            ttl_ms: None,
        };
        assert_eq!(hasher.entry_rumor(&entry).bucket, RecordHasher::bucket(hasher.key_hash(b"key")));
        let other = Entry { version: Version { stamp: Stamp(8), writer: MemberId(9) }, ..entry.clone() };
        assert_ne!(hasher.entry_rumor(&entry), hasher.entry_rumor(&other));
        let element = |entry: &Entry| {
            hasher.entry_element(&hasher.entry(entry).name, entry.version, entry.tombstone, entry.ttl_ms)
        };
        assert_ne!(element(&entry), element(&other));
    }
}
