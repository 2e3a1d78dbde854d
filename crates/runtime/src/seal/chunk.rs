//! Encrypts chunks. A chunk holds one or more broadcasts of a member. It is encrypted once for all receivers,
//! which can also relay it to each other.
//!
//! - The key is derived with BLAKE3 from the cluster key and the sender ID.
//! - The nonce is the number of the chunk's first message, which a sender never reuses under one ID.
//! - The associated data is the hash of the cluster label, followed by the chunk's name: its sender, first
//!   message number and message count.
//!
//! A cluster without keys uses a checksum instead.
//!
//! A chunk is sent between the frames of a stream, so the stream's session key does not protect it. A removed
//! cluster key may therefore decrypt a chunk only if the preceding frame, which is protected, contains the
//! chunk's digest (`H4`).

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hearsay_messages::{ChunkName, Seal};

use super::cipher::{Cipher, TAG_BYTES};
use super::{CHECKSUM_BYTES, KEYS_MAX};
use crate::sync::lock::lock;

/// Maximum senders with a cached cipher. The cache is cleared when it is full.
const CACHED_CIPHERS_MAX: usize = 1_024;
/// Bytes of an encoded [`ChunkName`].
const CHUNK_NAME_BYTES: usize = 20;

/// Encrypts this member's chunks and decrypts those of its peers.
pub(crate) struct ChunkSealer {
    label: [u8; 32],
    ring: Option<Mutex<ChunkKeys>>,
    retention: Duration,
}

struct ChunkKeys {
    keys: Vec<[u8; 32]>,
    /// Removed keys with their removal times. Peers may still relay chunks that these keys encrypted.
    removed_keys: Vec<(Instant, [u8; 32])>,
    /// This member's ID, and the cipher for its chunks.
    own: Option<(u64, Cipher)>,
    /// Cached ciphers by sender ID. Only ciphers of the primary key are cached.
    peer_ciphers: HashMap<u64, Cipher>,
    /// When this member last changed its primary key, or received a chunk encrypted under another key.
    keys_differed_at: Option<Instant>,
}

fn cipher(key: &[u8; 32], sender: u64) -> Cipher {
    let mut hasher = blake3::Hasher::new_derive_key("hearsay v1 message log subkey");
    hasher.update(key).update(&sender.to_le_bytes());
    Cipher::new(hasher.finalize().as_bytes())
}

impl ChunkSealer {
    /// `keys` must already be validated. `retention` is how long members keep broadcasts for peers that
    /// missed them.
    pub(crate) fn new(label: &str, keys: &[[u8; 32]], retention: Duration) -> ChunkSealer {
        let ring = ChunkKeys {
            keys: keys.to_vec(),
            removed_keys: Vec::new(),
            own: None,
            peer_ciphers: HashMap::new(),
            keys_differed_at: None,
        };
        ChunkSealer {
            label: blake3::derive_key("hearsay v1 message log label", label.as_bytes()),
            ring: (!keys.is_empty()).then(|| Mutex::new(ring)),
            retention,
        }
    }

    /// Replaces the cluster keys. A removed key still decrypts chunks for as long as members keep old
    /// broadcasts (`retention`).
    pub(crate) fn set_keys(&self, keys: &[[u8; 32]]) {
        let Some(ring) = &self.ring else { return };
        let mut ring = lock(ring);
        let removed: Vec<[u8; 32]> = ring.keys.iter().filter(|key| !keys.contains(key)).copied().collect();
        let now = Instant::now();
        ring.removed_keys.retain(|(at, key)| now.duration_since(*at) < self.retention && !keys.contains(key));
        ring.removed_keys.extend(removed.into_iter().map(|key| (now, key)));
        let excess = ring.removed_keys.len().saturating_sub(KEYS_MAX);
        ring.removed_keys.drain(..excess);
        if ring.keys.first() != keys.first() {
            ring.keys_differed_at = Some(now);
        }
        ring.keys = keys.to_vec();
        ring.own = None;
        ring.peer_ciphers.clear();
    }

    /// Whether frames must carry the digest of their chunk, because a chunk may be encrypted with a key that
    /// the receiver has removed. This holds for twice `retention` after different keys were last in use,
    /// because a chunk can stay in a send queue after its retention expires.
    pub(crate) fn needs_digests(&self) -> bool {
        let keys_differed_at = self.ring.as_ref().and_then(|ring| lock(ring).keys_differed_at);
        keys_differed_at.is_some_and(|at| at.elapsed() < self.retention.saturating_mul(2))
    }

    /// Returns a sealer that does not accept removed keys for the chunk named `unverified`, which arrived
    /// without a digest. Other chunks were verified on arrival, so removed keys may still decrypt them.
    pub(crate) fn requiring_current_key_for(&self, unverified: Option<ChunkName>) -> impl Seal {
        StrictSealer { sealer: self, unverified }
    }

    fn aad(&self, name: &ChunkName) -> [u8; 32 + CHUNK_NAME_BYTES] {
        let mut aad = [0; 32 + CHUNK_NAME_BYTES];
        aad[..32].copy_from_slice(&self.label);
        aad[32..40].copy_from_slice(&name.sender.0.to_le_bytes());
        aad[40..48].copy_from_slice(&name.first.to_le_bytes());
        aad[48..].copy_from_slice(&name.count.to_le_bytes());
        aad
    }

    fn checksum(&self, name: &ChunkName, text: &[u8]) -> [u8; CHECKSUM_BYTES] {
        let mut sum = [0; CHECKSUM_BYTES];
        blake3::Hasher::new_keyed(&self.label)
            .update(&self.aad(name))
            .update(text)
            .finalize_xof()
            .fill(&mut sum);
        sum
    }
}

impl Seal for ChunkSealer {
    fn seal(&self, name: &ChunkName, text: &mut Vec<u8>) {
        let Some(ring) = &self.ring else {
            let sum = self.checksum(name, text);
            return text.extend_from_slice(&sum);
        };
        let cipher = {
            let mut ring = lock(ring);
            match &ring.own {
                Some((id, cipher)) if *id == name.sender.0 => cipher.clone(),
                _ => {
                    let cipher = cipher(ring.keys.first().unwrap_or(&[0; 32]), name.sender.0);
                    ring.own.insert((name.sender.0, cipher)).1.clone()
                }
            }
        };
        // Encryption fails only above 256 GiB. The tag is then invalid, so receivers reject the chunk.
        let tag = cipher.encrypt(name.first, &self.aad(name), text);
        text.extend_from_slice(&tag.unwrap_or_default());
    }

    fn open<'a>(&self, name: &ChunkName, sealed: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        self.decrypt(true, name, sealed, buffer)
    }

    /// With keys, every accepted chunk has matched its digest or was decrypted on arrival. An arriving chunk
    /// must therefore be opened through [`ChunkSealer::requiring_current_key_for`].
    fn is_verified(&self, _: &ChunkName) -> bool {
        self.ring.is_some()
    }
}

struct StrictSealer<'a> {
    sealer: &'a ChunkSealer,
    unverified: Option<ChunkName>,
}

impl Seal for StrictSealer<'_> {
    fn seal(&self, name: &ChunkName, text: &mut Vec<u8>) {
        self.sealer.seal(name, text);
    }

    fn open<'a>(&self, name: &ChunkName, sealed: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        self.sealer.decrypt(self.is_verified(name), name, sealed, buffer)
    }

    fn is_verified(&self, name: &ChunkName) -> bool {
        self.unverified != Some(*name) && self.sealer.is_verified(name)
    }
}

impl ChunkSealer {
    /// Decrypts a chunk with a current key, or, if the chunk is verified, with a recently removed one.
    fn decrypt<'a>(
        &self,
        is_verified: bool,
        name: &ChunkName,
        sealed: &'a [u8],
        buffer: &'a mut Vec<u8>,
    ) -> Option<&'a [u8]> {
        let Some(ring) = &self.ring else {
            let (text, sum) = sealed.split_last_chunk::<CHECKSUM_BYTES>()?;
            return (*sum == self.checksum(name, text)).then_some(text);
        };
        let (text, tag) = sealed.split_last_chunk::<TAG_BYTES>()?;
        let aad = self.aad(name);
        let known = lock(ring).peer_ciphers.get(&name.sender.0).cloned();
        let mut open = |cipher: &Cipher| {
            buffer.clear();
            buffer.extend_from_slice(text);
            cipher.decrypt(name.first, &aad, buffer, tag)
        };
        if known.is_some_and(|cipher| open(&cipher)) {
            return Some(buffer);
        }
        let keys: Vec<[u8; 32]> = {
            let ring = lock(ring);
            let grace = if is_verified { self.retention } else { Duration::ZERO };
            let removed_keys =
                ring.removed_keys.iter().filter(|(at, _)| at.elapsed() < grace).map(|(_, key)| key);
            ring.keys.iter().chain(removed_keys).copied().collect()
        };
        let found = keys.iter().map(|key| (key, cipher(key, name.sender.0))).find(|(_, cipher)| open(cipher));
        let mut ring = lock(ring);
        let Some((key, found)) = found else {
            if is_verified {
                // The chunk is retained for peers that have its key, and they need its digest.
                ring.keys_differed_at = Some(Instant::now());
            }
            return None;
        };
        if ring.keys.first() == Some(key) {
            if ring.peer_ciphers.len() >= CACHED_CIPHERS_MAX {
                ring.peer_ciphers.clear();
            }
            ring.peer_ciphers.insert(name.sender.0, found);
        } else {
            ring.keys_differed_at = Some(Instant::now());
        }
        drop(ring);
        Some(buffer)
    }
}

#[cfg(test)]
mod tests {
    use hearsay_proto::member::MemberId;

    use super::*;

    const A: [u8; 32] = [1; 32];
    const B: [u8; 32] = [2; 32];
    const HOUR: Duration = Duration::from_secs(3_600);

    fn name(first: u64) -> ChunkName {
        ChunkName { sender: MemberId(7), first, count: 2 }
    }

    fn sealed(by: &ChunkSealer, first: u64) -> Vec<u8> {
        let mut text = b"what was said".to_vec();
        by.seal(&name(first), &mut text);
        text
    }

    fn opens(by: &ChunkSealer, name: &ChunkName, sealed: &[u8]) -> bool {
        by.open(name, sealed, &mut Vec::new()) == Some(b"what was said")
    }

    #[test]
    fn open_rejects_corrupt_truncated_and_foreign_chunks() {
        for keys in [&[][..], &[A][..]] {
            let (one, two) = (ChunkSealer::new("x", keys, HOUR), ChunkSealer::new("x", keys, HOUR));
            let bytes = sealed(&one, 5);
            assert!(opens(&two, &name(5), &bytes));
            assert!(!opens(&two, &name(6), &bytes), "under another number");
            assert!(!opens(&ChunkSealer::new("y", keys, HOUR), &name(5), &bytes), "in another cluster");
            for at in 0..bytes.len() {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1;
                assert!(!opens(&two, &name(5), &damaged), "damaged at {at}");
                assert!(!opens(&two, &name(5), &bytes[..at]), "cut at {at}");
            }
        }
        assert!(!opens(
            &ChunkSealer::new("x", &[B], HOUR),
            &name(5),
            &sealed(&ChunkSealer::new("x", &[A], HOUR), 5)
        ));
    }

    #[test]
    fn a_removed_key_opens_chunks_during_the_retention() {
        let (old, new) = (ChunkSealer::new("x", &[A], HOUR), ChunkSealer::new("x", &[A, B], HOUR));
        let before = sealed(&old, 1);
        new.set_keys(&[B]);
        assert!(opens(&new, &name(1), &before));
        assert!(!opens(&old, &name(2), &sealed(&new, 2)), "the new key seals");
        let strict = ChunkSealer::new("x", &[A, B], Duration::ZERO);
        strict.set_keys(&[B]);
        assert!(!opens(&strict, &name(1), &before));
    }

    #[test]
    fn a_removed_key_is_not_cached_beyond_the_retention() {
        let (old, mut new) = (ChunkSealer::new("x", &[A], HOUR), ChunkSealer::new("x", &[A], HOUR));
        assert!(opens(&new, &name(1), &sealed(&old, 1)));
        new.set_keys(&[B]);
        assert!(opens(&new, &name(3), &sealed(&old, 3)));
        new.retention = Duration::ZERO;
        assert!(!opens(&new, &name(5), &sealed(&old, 5)));
    }

    #[test]
    fn needs_digests_after_a_chunk_under_an_unknown_key_only_if_it_is_verified() {
        let (chunk, peer) =
            (sealed(&ChunkSealer::new("x", &[A], HOUR), 1), ChunkSealer::new("x", &[B], HOUR));
        for (unverified, expected) in [(Some(name(1)), false), (None, true)] {
            let seal = peer.requiring_current_key_for(unverified);
            assert_eq!(seal.open(&name(1), &chunk, &mut Vec::new()), None);
            assert_eq!((seal.is_verified(&name(1)), peer.needs_digests()), (expected, expected));
        }
        assert!(!ChunkSealer::new("x", &[], HOUR).is_verified(&name(1)), "a wrong checksum is corruption");
    }

    #[test]
    fn needs_digests_after_a_rotation_or_a_chunk_under_a_secondary_key() {
        let (sender, relay) = (ChunkSealer::new("x", &[A], HOUR), ChunkSealer::new("x", &[B, A], HOUR));
        sender.set_keys(&[A, B]);
        assert!(!sender.needs_digests() && !relay.needs_digests());
        assert!(opens(&relay, &name(1), &sealed(&sender, 1)));
        sender.set_keys(&[B, A]);
        assert!(sender.needs_digests() && relay.needs_digests());
    }
}
