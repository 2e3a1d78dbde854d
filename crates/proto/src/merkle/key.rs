//! The keyed hashes of a cluster.

/// The keys for all hashes that members compare: those of elements, names and nodes.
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
    /// The key of the cluster with this label.
    #[must_use]
    pub fn new(label: &str) -> Self {
        Self {
            element: blake3::derive_key("hearsay 2026 element v1", label.as_bytes()),
            name: blake3::derive_key("hearsay 2026 name v1", label.as_bytes()),
            long: blake3::derive_key("hearsay 2026 long v1", label.as_bytes()),
            node: blake3::derive_key("hearsay 2026 node v1", label.as_bytes()),
        }
    }

    /// Hashes a record's 64-byte summary into the element that represents it in a tree.
    #[must_use]
    pub fn element(&self, block: &[u8; 64]) -> u128 {
        first_u128(&keyed_hash(&self.element, block))
    }

    /// The hash of a record's name or key, which orders records.
    #[must_use]
    pub fn name(&self, name: &[u8]) -> u64 {
        first_u64(&keyed_hash(&self.name, name))
    }

    /// The bucket of a record: the first 16 bits of [`Self::name`], so that buckets keep its order.
    #[must_use]
    pub fn bucket_of(name_hash: u64) -> u16 {
        (name_hash >> 48) as u16
    }

    /// Hashes input of any length to 256 bits, for input that is too long for the block of [`Self::element`].
    #[must_use]
    pub fn long(&self, bytes: &[u8]) -> [u8; 32] {
        *keyed_hash(&self.long, bytes).as_bytes()
    }

    /// The wire digest of a node with this sum. Costs one BLAKE3 block.
    #[must_use]
    pub fn node(&self, salt: u32, level: u8, index: u16, sum: u128) -> u32 {
        let mut block = [0u8; 23];
        block[..4].copy_from_slice(&salt.to_le_bytes());
        block[4] = level;
        block[5..7].copy_from_slice(&index.to_le_bytes());
        block[7..].copy_from_slice(&sum.to_le_bytes());
        first_u64(&keyed_hash(&self.node, &block)) as u32
    }

    /// The root that a BEAT carries: [`Self::node`] at level 0, over [`super::MerkleTree::total`].
    ///
    /// For entries, `salt` is the second that the BEAT names, and `total` excludes later changes. For
    /// members, `salt` is 0.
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
