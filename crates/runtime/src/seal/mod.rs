//! Encryption and integrity checks. To *seal* a packet is to encrypt it or, in a cluster without keys, to
//! append a checksum. To *open* it is to verify and decrypt it.
//!
//! ```text
//! datagram, sealed    header 12 | counter u64 | ciphertext | tag 16      24 B over the plain one
//! datagram, unsealed  header 12 | body | checksum u64                    8 B
//! frame, sealed       length u32 | ciphertext of header and body | tag 16
//! frame, unsealed     length u32 | header | body | checksum u64
//! ```
//! Datagrams use ChaCha20-Poly1305 (RFC 8439). Each sender has a subkey, derived with BLAKE3 from the cluster
//! key and its ID, so the nonce counter only has to be unique per sender. The associated data is the label,
//! the header and, with [`HEADER_BOUND`], the receiver's ID.
//!
//! The checksum is BLAKE3 keyed with the label, truncated to 64 bits. It separates clusters and detects
//! corruption, but does not stop attackers.

mod chunk;
mod cipher;
mod handshake;
mod key;
mod noise;
mod preamble;
mod salted;
mod stream;
mod window;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use hearsay_proto::wire::{self, HEADER_BOUND, HEADER_BYTES};
use tokio::sync::watch;

use crate::error::Error;
use crate::sync::lock::lock;
pub(crate) use chunk::ChunkSealer;
use cipher::{Cipher, TAG_BYTES};
pub(crate) use handshake::{OFFER_BYTES, Offer, REPLY, REPLY_BYTES};
pub(crate) use key::Key;
pub(crate) use preamble::{PREAMBLE_BYTES, Preamble, Purpose};
pub(crate) use stream::{FrameOpener, FrameSealer, Session, StreamKeys};
use window::ReplayWindow;

/// Maximum number of cluster keys that can be installed at once. A key rotation needs at most three.
pub const KEYS_MAX: usize = 16;
/// Bytes that encryption adds to a datagram.
pub(crate) const ENCRYPTION_OVERHEAD_BYTES: usize = COUNTER_BYTES + TAG_BYTES;
/// Bytes that the checksum adds to a packet in a cluster without keys.
pub(crate) const CHECKSUM_BYTES: usize = 8;

const COUNTER_BYTES: usize = 8;
/// Length of a datagram's associated data: the hash of the cluster label, and the header.
const AAD_BYTES: usize = 32 + HEADER_BYTES;

/// Why an incoming packet was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DropCause {
    /// The packet is too short for its header and its tag or checksum, or is oversized.
    Size,
    /// The packet has another cluster's label.
    Label,
    /// No key decrypts the packet, or its checksum is wrong.
    Unauthentic,
    /// A duplicate, older than the replay window, or addressed to another process.
    Replay,
}

/// How a sender's configuration differs from this member's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Mismatch {
    /// The sender has another cluster's label.
    Label,
    /// The sender encrypts with a key that this member does not have.
    Key,
    /// The sender has no keys, but this member has.
    Unsealed,
    /// The sender has keys, but this member has none.
    Sealed,
}

/// A datagram or frame could not be sealed, for example because its sender ID is invalid or the nonce counter
/// is exhausted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unsealable;

/// Encrypts (seals) outgoing packets and decrypts (opens) incoming ones. In a cluster without keys, it adds
/// and verifies checksums instead.
pub(crate) struct Sealer {
    label: [u8; 32],
    label_hash: u16,
    ring: Option<Mutex<KeyRing>>,
    rotations: watch::Sender<()>,
}

struct KeyRing {
    keys: Vec<Arc<Key>>,
    /// Counter of the next datagram. It survives changes of the key and of this member's ID, so no nonce is
    /// reused.
    counter: u64,
    /// This member's ID, and the cipher for its datagrams.
    own: Option<(u64, Cipher)>,
    /// This member's ID in its last outgoing datagram. A peer may authenticate a datagram for one specific
    /// receiver, and then uses this ID, because peers learn IDs only from datagrams.
    own_id: u64,
    peers: SenderCache,
    /// Counter of the last Noise handshake that this member started.
    offers: u64,
    /// Replay windows for the Noise handshakes of peers.
    openers: SenderCache,
}

impl Sealer {
    /// `counter` is the first nonce. Callers pass the wall clock in nanoseconds, so that nonces stay unique
    /// even if a later process picks the same sender ID. `peers_max` limits the number of replay windows.
    pub(crate) fn new(
        label: &str,
        keys: &[[u8; 32]],
        counter: u64,
        peers_max: usize,
    ) -> Result<Sealer, Error> {
        let ring = if keys.is_empty() {
            None
        } else {
            validate_keys(keys)?;
            Some(Mutex::new(KeyRing {
                keys: key::replace(&[], keys),
                counter,
                own: None,
                own_id: 0,
                peers: SenderCache::new(peers_max),
                offers: counter,
                openers: SenderCache::new(peers_max),
            }))
        };
        let label_hash = wire::label_hash(label);
        let label = blake3::derive_key("hearsay v1 cluster label", label.as_bytes());
        Ok(Sealer { label, label_hash, ring, rotations: watch::Sender::new(()) })
    }

    /// Whether the cluster has keys.
    pub(crate) fn has_keys(&self) -> bool {
        self.ring.is_some()
    }

    /// Bytes added to each plain datagram.
    pub(crate) fn overhead(&self) -> usize {
        if self.ring.is_some() { ENCRYPTION_OVERHEAD_BYTES } else { CHECKSUM_BYTES }
    }

    /// Replaces the keys, and keeps the replay windows. After this returns, no frame is sealed or opened with
    /// a removed key.
    pub(crate) fn set_keys(&self, keys: &[[u8; 32]]) -> Result<(), Error> {
        validate_keys(keys)?;
        let Some(ring) = &self.ring else {
            return Err(Error::Keys("the cluster was started without keys"));
        };
        let mut ring = lock(ring);
        ring.keys = key::replace(&ring.keys, keys);
        ring.own = None;
        ring.peers.forget_ciphers();
        self.rotations.send_replace(());
        Ok(())
    }

    /// Subscribes to later calls of [`Sealer::set_keys`].
    pub(crate) fn rotations(&self) -> watch::Receiver<()> {
        self.rotations.subscribe()
    }

    /// Waits until `holds` returns true. It is checked immediately and after each key rotation.
    pub(crate) async fn wait_for_key_condition(&self, holds: impl Fn() -> bool) {
        let _ = self.rotations().wait_for(|()| holds()).await;
    }

    /// Seals `plain` into `out`, replacing its contents.
    pub(crate) fn seal(&self, plain: &[u8], out: &mut Vec<u8>) -> Result<(), Unsealable> {
        let (header, body) = plain.split_at_checked(HEADER_BYTES).ok_or(Unsealable)?;
        out.clear();
        out.reserve(plain.len() + ENCRYPTION_OVERHEAD_BYTES);
        out.extend_from_slice(header);
        let Some(ring) = &self.ring else {
            out.extend_from_slice(body);
            out.extend_from_slice(&self.checksum(plain));
            return Ok(());
        };
        let id = sender(header);
        if id == 0 {
            return Err(Unsealable);
        }
        let (body, receiver) = match body.split_last_chunk() {
            Some((body, receiver)) if is_bound_to_receiver(header) => (body, u64::from_le_bytes(*receiver)),
            _ => (body, 0),
        };
        let (aad, aad_bytes) = self.aad(header, receiver);
        let aad = aad.get(..aad_bytes).ok_or(Unsealable)?;
        let mut ring = lock(ring);
        ring.own_id = id;
        let counter = ring.counter;
        ring.counter = counter.checked_add(1).ok_or(Unsealable)?;
        out.extend_from_slice(&counter.to_le_bytes());
        out.extend_from_slice(body);
        let cipher = ring.own_cipher(id).ok_or(Unsealable)?;
        let text = out.get_mut(HEADER_BYTES + COUNTER_BYTES..).ok_or(Unsealable)?;
        let tag = cipher.encrypt(counter, aad, text).ok_or(Unsealable)?;
        out.extend_from_slice(&tag);
        Ok(())
    }

    /// Verifies and decrypts a datagram in place, and returns the plaintext.
    pub(crate) fn open<'a>(&self, datagram: &'a mut [u8]) -> Result<&'a [u8], DropCause> {
        self.open_with_key(datagram).map(|(plain, _)| plain)
    }

    /// Like [`Sealer::open`], but also returns the key that authenticated the datagram, if the cluster has
    /// keys.
    pub(crate) fn open_with_key<'a>(
        &self,
        datagram: &'a mut [u8],
    ) -> Result<(&'a [u8], Option<Arc<Key>>), DropCause> {
        let length = datagram.len();
        if length < HEADER_BYTES + self.overhead() {
            return Err(DropCause::Size);
        }
        let Some(ring) = &self.ring else {
            let (plain, sum) = datagram.split_at_checked(length - CHECKSUM_BYTES).ok_or(DropCause::Size)?;
            return if sum == self.checksum(plain) {
                Ok((plain, None))
            } else {
                Err(self.rejection_cause_of(plain))
            };
        };
        let (front, rest) =
            datagram.split_at_mut_checked(HEADER_BYTES + COUNTER_BYTES).ok_or(DropCause::Size)?;
        let (header, counter_bytes) = front.split_at_mut_checked(HEADER_BYTES).ok_or(DropCause::Size)?;
        let (text, tag) = rest.split_at_mut_checked(rest.len() - TAG_BYTES).ok_or(DropCause::Size)?;
        let counter = u64::from_le_bytes((&*counter_bytes).try_into().map_err(|_| DropCause::Size)?);
        let tag = (&*tag).try_into().map_err(|_| DropCause::Size)?;
        let id = sender(header);
        let key = {
            let mut ring = lock(ring);
            let (aad, aad_bytes) = self.aad(header, ring.own_id);
            let aad = aad.get(..aad_bytes).ok_or(DropCause::Size)?;
            if id == 0 { None } else { ring.open(id, counter, aad, text, tag)? }
        };
        if key.is_none() {
            // After a restart, datagrams that were authenticated for the previous process still arrive. Count
            // them as replays, because they do not indicate a wrong key.
            return Err(match self.rejection_cause_of(header) {
                DropCause::Unauthentic if is_bound_to_receiver(header) => DropCause::Replay,
                cause => cause,
            });
        }
        // Overwrite the counter with the header, so that header and body are contiguous.
        datagram.copy_within(..HEADER_BYTES, COUNTER_BYTES);
        Ok((datagram.get(COUNTER_BYTES..length - TAG_BYTES).ok_or(DropCause::Size)?, key))
    }

    /// Infers how the sender's configuration differs, after [`Sealer::open`] rejected `datagram` with
    /// `cause`. Returns `None` if it is not a hearsay datagram, or if `cause` implies no difference.
    pub(crate) fn mismatch(&self, datagram: &[u8], cause: DropCause) -> Option<Mismatch> {
        let (plain, sum) = datagram.split_at_checked(datagram.len().checked_sub(CHECKSUM_BYTES)?)?;
        wire::peek_header(plain).ok()?;
        match cause {
            DropCause::Label => Some(Mismatch::Label),
            DropCause::Unauthentic if self.ring.is_none() => Some(Mismatch::Sealed),
            DropCause::Unauthentic if sum == self.checksum(plain) => Some(Mismatch::Unsealed),
            DropCause::Unauthentic => Some(Mismatch::Key),
            DropCause::Size | DropCause::Replay => None,
        }
    }

    fn rejection_cause_of(&self, header: &[u8]) -> DropCause {
        self.rejection_cause(label_hash(header))
    }

    fn rejection_cause(&self, label_hash: u16) -> DropCause {
        if self.label_hash == label_hash { DropCause::Unauthentic } else { DropCause::Label }
    }

    fn checksum(&self, plain: &[u8]) -> [u8; CHECKSUM_BYTES] {
        *blake3::keyed_hash(&self.label, plain).as_bytes().first_chunk().unwrap_or(&[0; CHECKSUM_BYTES])
    }

    /// Returns a datagram's associated data and its length. The receiver's ID is included only if the header
    /// has the [`HEADER_BOUND`] flag.
    fn aad(&self, header: &[u8], receiver: u64) -> ([u8; AAD_BYTES + 8], usize) {
        let mut aad = [0; AAD_BYTES + 8];
        let (label, rest) = aad.split_at_mut(32);
        let (own_header, id) = rest.split_at_mut(HEADER_BYTES);
        label.copy_from_slice(&self.label);
        own_header.copy_from_slice(header);
        id.copy_from_slice(&receiver.to_le_bytes());
        (aad, if is_bound_to_receiver(header) { AAD_BYTES + 8 } else { AAD_BYTES })
    }
}

impl KeyRing {
    fn own_cipher(&mut self, id: u64) -> Option<&Cipher> {
        if self.own.as_ref().is_none_or(|(known, _)| *known != id) {
            let key = self.keys.first()?;
            self.own = Some((id, subkey(&key.bytes, id)));
        }
        self.own.as_ref().map(|(_, cipher)| cipher)
    }

    /// Decrypts in place and records the counter in the replay window. Returns the matching key, if any.
    fn open(
        &mut self,
        id: u64,
        counter: u64,
        aad: &[u8],
        text: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> Result<Option<Arc<Key>>, DropCause> {
        if let Some(peer) = self.peers.get(id) {
            if peer.window.has(counter) {
                return Err(DropCause::Replay);
            }
            if let Some((key, cipher)) = &peer.cipher
                && cipher.try_decrypt(counter, aad, text, tag)
            {
                peer.window.mark(counter);
                return Ok(Some(Arc::clone(key)));
            }
        }
        for key in &self.keys {
            let cipher = subkey(&key.bytes, id);
            if cipher.try_decrypt(counter, aad, text, tag) {
                let peer = self.peers.get_or_insert(id);
                peer.cipher = Some((Arc::clone(key), cipher));
                peer.window.mark(counter);
                return Ok(Some(Arc::clone(key)));
            }
        }
        Ok(None)
    }
}

/// Cached cipher and replay window of an authenticated sender.
#[derive(Default)]
struct SenderState {
    cipher: Option<(Arc<Key>, Cipher)>,
    window: ReplayWindow,
}

/// An approximate LRU cache of senders, in two generations. A lookup moves a sender to `young`. When `young`
/// is full, it replaces `old`, whose senders are evicted.
struct SenderCache {
    half_max: usize,
    young: HashMap<u64, Box<SenderState>>,
    old: HashMap<u64, Box<SenderState>>,
}

impl SenderCache {
    fn new(peers_max: usize) -> SenderCache {
        SenderCache { half_max: peers_max.div_ceil(2).max(1), young: HashMap::new(), old: HashMap::new() }
    }

    fn get(&mut self, id: u64) -> Option<&mut SenderState> {
        if !self.young.contains_key(&id) {
            let peer = self.old.remove(&id)?;
            self.admit(id, peer);
        }
        self.young.get_mut(&id).map(|peer| &mut **peer)
    }

    fn get_or_insert(&mut self, id: u64) -> &mut SenderState {
        if self.get(id).is_none() {
            self.admit(id, Box::default());
        }
        self.young.entry(id).or_default()
    }

    fn admit(&mut self, id: u64, peer: Box<SenderState>) {
        if self.young.len() >= self.half_max {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(id, peer);
    }

    fn forget_ciphers(&mut self) {
        self.young.values_mut().chain(self.old.values_mut()).for_each(|peer| peer.cipher = None);
    }
}

pub(crate) fn validate_keys(keys: &[[u8; 32]]) -> Result<(), Error> {
    if keys.is_empty() {
        return Err(Error::Keys("at least one key is needed"));
    }
    if keys.len() > KEYS_MAX {
        return Err(Error::Keys("at most 16 keys"));
    }
    if keys.iter().any(|key| key.iter().all(|byte| *byte == 0)) {
        return Err(Error::Keys("a key must not be all zeros"));
    }
    Ok(())
}

fn subkey(key: &[u8; 32], id: u64) -> Cipher {
    let mut hasher = blake3::Hasher::new_derive_key("hearsay v1 datagram subkey");
    hasher.update(key).update(&id.to_le_bytes());
    Cipher::new(hasher.finalize().as_bytes())
}

fn is_bound_to_receiver(header: &[u8]) -> bool {
    header.get(1).is_some_and(|flags| flags & HEADER_BOUND != 0)
}

fn sender(header: &[u8]) -> u64 {
    header.get(4..12).and_then(|id| id.try_into().ok()).map_or(0, u64::from_le_bytes)
}

fn label_hash(header: &[u8]) -> u16 {
    header.get(2..4).and_then(|hash| hash.try_into().ok()).map_or(0, u16::from_le_bytes)
}

#[cfg(test)]
mod tests;
