//! The keyed hashes of a cluster.

/// The BLAKE3 keys for all hashes that members compare: hashes of records, of record names and of Merkle
/// nodes.
///
/// They are derived only from the cluster label, so rotating the encryption keys changes no hash. Each use
/// has its own key, for domain separation. The hash is keyed BLAKE3, which processes up to 64 bytes in one
/// block.
#[derive(Clone)]
pub struct HashKey {
    element: [u8; 32],
    name: [u8; 32],
    long: [u8; 32],
    node: [u8; 32],
}

impl HashKey {
    /// Derives the hash keys from the cluster's label.
    #[must_use]
    pub fn new(label: &str) -> Self {
        Self {
            element: blake3::derive_key("hearsay 2026 element v1", label.as_bytes()),
            name: blake3::derive_key("hearsay 2026 name v1", label.as_bytes()),
            long: blake3::derive_key("hearsay 2026 long v1", label.as_bytes()),
            node: blake3::derive_key("hearsay 2026 node v1", label.as_bytes()),
        }
    }

    /// Hashes a record's 64-byte summary into the 128-bit value that the record adds to a Merkle tree.
    #[must_use]
    pub fn element(&self, block: &[u8; 64]) -> u128 {
        first_u128(&keyed_hash(&self.element, block))
    }

    /// Hashes a member name or a state key. Records are ordered by this hash.
    #[must_use]
    pub fn name(&self, name: &[u8]) -> u64 {
        first_u64(&keyed_hash(&self.name, name))
    }

    /// The Merkle bucket of a record: the first 16 bits of its name hash, so that buckets are in the same
    /// order as the hashes.
    #[must_use]
    pub fn bucket_of(name_hash: u64) -> u16 {
        (name_hash >> 48) as u16
    }

    /// Hashes input of any length to 256 bits. Used for fields that are too long for the 64-byte summary that
    /// [`Self::element`] takes.
    #[must_use]
    pub fn long(&self, bytes: &[u8]) -> [u8; 32] {
        *keyed_hash(&self.long, bytes).as_bytes()
    }

    /// The 32-bit digest of a Merkle node with this sum, as sent to peers. Costs one BLAKE3 block.
    #[must_use]
    pub fn node(&self, salt: u32, level: u8, index: u16, sum: u128) -> u32 {
        let mut block = [0u8; 23];
        block[..4].copy_from_slice(&salt.to_le_bytes());
        block[4] = level;
        block[5..7].copy_from_slice(&index.to_le_bytes());
        block[7..].copy_from_slice(&sum.to_le_bytes());
        first_u64(&keyed_hash(&self.node, &block)) as u32
    }

    /// The Merkle root digest that a heartbeat carries, computed from [`super::MerkleTree::total`].
    ///
    /// For the tree of entries, `salt` is the past second that the heartbeat refers to, and `total` excludes
    /// later changes. For the tree of members, `salt` is 0.
    #[must_use]
    pub fn root(&self, salt: u32, total: u128) -> u32 {
        self.node(salt, 0, 0, total)
    }
}

impl core::fmt::Debug for HashKey {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("HashKey")
    }
}

#[cfg(test)]
thread_local! {
    /// How many hashes this thread has computed.
    pub(crate) static HASHES: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

fn keyed_hash(key: &[u8; 32], bytes: &[u8]) -> blake3::Hash {
    #[cfg(test)]
    HASHES.set(HASHES.get() + 1);
    blake3::keyed_hash(key, bytes)
}

fn first_u64(hash: &blake3::Hash) -> u64 {
    let (bytes, _) = hash.as_bytes().split_first_chunk().unwrap_or((&[0; 8], &[]));
    u64::from_le_bytes(*bytes)
}

fn first_u128(hash: &blake3::Hash) -> u128 {
    let (bytes, _) = hash.as_bytes().split_first_chunk().unwrap_or((&[0; 16], &[]));
    u128::from_le_bytes(*bytes)
}
