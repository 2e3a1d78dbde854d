//! Seals: what keeps other clusters, outsiders and flipped bits out.
//!
//! ```text
//! datagram, sealed    header 12 | counter u64 | ciphertext | tag 16      24 B over the plain one
//! datagram, unsealed  header 12 | body | checksum u64                    8 B
//! frame, sealed       length u32 | ciphertext of header and body | tag 16
//! frame, unsealed     length u32 | header | body | checksum u64
//! ```
//! Sealed with ChaCha20-Poly1305 (RFC 8439) under a subkey of the cluster key: BLAKE3 in its key derivation mode over
//! (key, sender id), so a counter must only be unique per sender id. The nonce is the counter, the additional data label,
//! header and, with [`HEADER_BOUND`], the receiver's id. The checksum is BLAKE3 keyed with the label, cut to 64 bits: it keeps clusters apart and finds damage, but
//! it is no protection against attackers.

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
pub(crate) use handshake::{OFFER_BYTES, REPLY, REPLY_BYTES};
pub(crate) use key::Key;
pub(crate) use preamble::{Handshake, PREAMBLE_BYTES, Preamble, Purpose};
pub(crate) use salted::Salt;
pub(crate) use stream::{FrameOpener, FrameSealer, Session, StreamKeys};
use window::Window;

/// Most cluster keys in a ring: three would do for any rotation.
pub const KEYS_MAX: usize = 16;
/// Bytes a seal adds to a plain datagram.
pub(crate) const SEALED_BYTES: usize = COUNTER_BYTES + TAG_BYTES;
/// Bytes a checksum adds.
pub(crate) const CHECKSUM_BYTES: usize = 8;

const COUNTER_BYTES: usize = 8;
/// Bytes of the label's hash and the header.
const AAD_BYTES: usize = 32 + HEADER_BYTES;

/// Why bytes from the wire were dropped here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// Too short for header and seal.
    Size,
    /// Another cluster's label.
    Label,
    /// No key fits, or the checksum is wrong.
    Unauthentic,
    /// Seen before, too old to tell, or meant for another process.
    Replay,
}

/// Why this member cannot open what another process sends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Mismatch {
    /// Another cluster's label.
    Label,
    /// Sealed by a key that is not in the ring.
    Key,
    /// Not sealed, though this cluster has keys.
    Unsealed,
    /// Sealed, though this member has no keys.
    Sealed,
}

/// A datagram or frame could not be sealed: it names no sender, or all counters are used up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unsealable;

/// Seals what leaves and opens what arrives.
pub(crate) struct Sealer {
    label: [u8; 32],
    label_hash: u16,
    ring: Option<Mutex<KeyRing>>,
    rotations: watch::Sender<()>,
}

struct KeyRing {
    keys: Vec<Arc<Key>>,
    /// Counter of the next datagram. It never goes back, not even when the key or this member's id changes, so no nonce is used twice.
    counter: u64,
    /// Id of this member, and the cipher for what it sends.
    own: Option<(u64, Cipher)>,
    /// The sender id of the latest own datagram. Other members learn an id only from datagrams, so they bind theirs to this one.
    own_id: u64,
    peers: Peers,
    /// Number of the latest Noise handshake that this member began.
    offers: u64,
    /// The replay windows for the Noise handshakes of other members.
    openers: Peers,
    salts: salted::Salts,
}

impl Sealer {
    /// `counter` is the first one to use. It is the wall clock in nanoseconds, so that no counter repeats even if a later run gets the same
    /// sender id by chance. `peers_max` bounds how many replay windows are kept.
    pub(crate) fn new(
        label: &str,
        keys: &[[u8; 32]],
        counter: u64,
        peers_max: usize,
    ) -> Result<Sealer, Error> {
        let ring = if keys.is_empty() {
            None
        } else {
            check(keys)?;
            Some(Mutex::new(KeyRing {
                keys: key::replace(&[], keys),
                counter,
                own: None,
                own_id: 0,
                peers: Peers::new(peers_max),
                offers: counter,
                openers: Peers::new(peers_max),
                salts: salted::Salts::default(),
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
        if self.ring.is_some() { SEALED_BYTES } else { CHECKSUM_BYTES }
    }

    /// Replaces the keys, and keeps the replay windows. Once this returns, no frame of a removed key is sealed or opened.
    pub(crate) fn set_keys(&self, keys: &[[u8; 32]]) -> Result<(), Error> {
        check(keys)?;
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

    /// Notifies of each later call of [`Sealer::set_keys`].
    pub(crate) fn rotations(&self) -> watch::Receiver<()> {
        self.rotations.subscribe()
    }

    /// Resolves when this condition on keys holds, now or after a rotation.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        let _ = self.rotations().wait_for(|()| holds()).await;
    }

    /// Replaces `out` by the sealed datagram.
    pub(crate) fn seal(&self, plain: &[u8], out: &mut Vec<u8>) -> Result<(), Unsealable> {
        let (header, body) = plain.split_at_checked(HEADER_BYTES).ok_or(Unsealable)?;
        out.clear();
        out.reserve(plain.len() + SEALED_BYTES);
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
            Some((body, receiver)) if is_bound(header) => (body, u64::from_le_bytes(*receiver)),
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

    /// Decrypts a datagram in place, and returns the plain one.
    pub(crate) fn open<'a>(&self, datagram: &'a mut [u8]) -> Result<&'a [u8], Cause> {
        self.open_with_key(datagram).map(|(plain, _)| plain)
    }

    /// As [`Sealer::open`], and also returns the key that authenticated the datagram, if the cluster has keys.
    pub(crate) fn open_with_key<'a>(
        &self,
        datagram: &'a mut [u8],
    ) -> Result<(&'a [u8], Option<Arc<Key>>), Cause> {
        let length = datagram.len();
        if length < HEADER_BYTES + self.overhead() {
            return Err(Cause::Size);
        }
        let Some(ring) = &self.ring else {
            let (plain, sum) = datagram.split_at_checked(length - CHECKSUM_BYTES).ok_or(Cause::Size)?;
            return if sum == self.checksum(plain) { Ok((plain, None)) } else { Err(self.refuse(plain)) };
        };
        let (front, rest) = datagram.split_at_mut_checked(HEADER_BYTES + COUNTER_BYTES).ok_or(Cause::Size)?;
        let (header, counter_bytes) = front.split_at_mut_checked(HEADER_BYTES).ok_or(Cause::Size)?;
        let (text, tag) = rest.split_at_mut_checked(rest.len() - TAG_BYTES).ok_or(Cause::Size)?;
        let counter = u64::from_le_bytes((&*counter_bytes).try_into().map_err(|_| Cause::Size)?);
        let tag = (&*tag).try_into().map_err(|_| Cause::Size)?;
        let id = sender(header);
        let key = {
            let mut ring = lock(ring);
            let (aad, aad_bytes) = self.aad(header, ring.own_id);
            let aad = aad.get(..aad_bytes).ok_or(Cause::Size)?;
            if id == 0 { None } else { ring.open(id, counter, aad, text, tag)? }
        };
        if key.is_none() {
            // After a restart, datagrams for the previous process still arrive. They are no sign of a wrong key.
            return Err(match self.refuse(header) {
                Cause::Unauthentic if is_bound(header) => Cause::Replay,
                cause => cause,
            });
        }
        // Moves the header next to the body, so that the plain datagram is one piece again.
        datagram.copy_within(..HEADER_BYTES, COUNTER_BYTES);
        Ok((datagram.get(COUNTER_BYTES..length - TAG_BYTES).ok_or(Cause::Size)?, key))
    }

    /// How the sender of a datagram that [`Sealer::open`] has refused for this cause is configured differently. None if it is no datagram
    /// of hearsay, or if nothing differs.
    pub(crate) fn mismatch(&self, datagram: &[u8], cause: Cause) -> Option<Mismatch> {
        let (plain, sum) = datagram.split_at_checked(datagram.len().checked_sub(CHECKSUM_BYTES)?)?;
        wire::peek_header(plain).ok()?;
        match cause {
            Cause::Label => Some(Mismatch::Label),
            Cause::Unauthentic if self.ring.is_none() => Some(Mismatch::Sealed),
            Cause::Unauthentic if sum == self.checksum(plain) => Some(Mismatch::Unsealed),
            Cause::Unauthentic => Some(Mismatch::Key),
            Cause::Size | Cause::Replay => None,
        }
    }

    fn refuse(&self, header: &[u8]) -> Cause {
        self.refuse_label(label_hash(header))
    }

    fn refuse_label(&self, label_hash: u16) -> Cause {
        if self.label_hash == label_hash { Cause::Unauthentic } else { Cause::Label }
    }

    fn checksum(&self, plain: &[u8]) -> [u8; CHECKSUM_BYTES] {
        *blake3::keyed_hash(&self.label, plain).as_bytes().first_chunk().unwrap_or(&[0; CHECKSUM_BYTES])
    }

    /// The additional data of a datagram, and its length: only that of a bound datagram includes the receiver.
    fn aad(&self, header: &[u8], receiver: u64) -> ([u8; AAD_BYTES + 8], usize) {
        let mut aad = [0; AAD_BYTES + 8];
        let (label, rest) = aad.split_at_mut(32);
        let (own_header, id) = rest.split_at_mut(HEADER_BYTES);
        label.copy_from_slice(&self.label);
        own_header.copy_from_slice(header);
        id.copy_from_slice(&receiver.to_le_bytes());
        (aad, if is_bound(header) { AAD_BYTES + 8 } else { AAD_BYTES })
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

    /// Decrypts in place and marks the counter as seen. Returns the key that fits, if any.
    fn open(
        &mut self,
        id: u64,
        counter: u64,
        aad: &[u8],
        text: &mut [u8],
        tag: &[u8; TAG_BYTES],
    ) -> Result<Option<Arc<Key>>, Cause> {
        if let Some(peer) = self.peers.get(id) {
            if peer.window.has(counter) {
                return Err(Cause::Replay);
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

/// What is kept of each sender that has sent an authentic datagram.
#[derive(Default)]
struct Peer {
    cipher: Option<(Arc<Key>, Cipher)>,
    window: Window,
}

/// Senders in two halves: when the young half is full, it becomes the old one, and the old one is dropped. A sender that is heard moves to
/// the young half. So those that were silent longest go, roughly as in an LRU cache.
struct Peers {
    half_max: usize,
    young: HashMap<u64, Box<Peer>>,
    old: HashMap<u64, Box<Peer>>,
}

impl Peers {
    fn new(peers_max: usize) -> Peers {
        Peers { half_max: peers_max.div_ceil(2).max(1), young: HashMap::new(), old: HashMap::new() }
    }

    fn get(&mut self, id: u64) -> Option<&mut Peer> {
        if !self.young.contains_key(&id) {
            let peer = self.old.remove(&id)?;
            self.admit(id, peer);
        }
        self.young.get_mut(&id).map(|peer| &mut **peer)
    }

    fn get_or_insert(&mut self, id: u64) -> &mut Peer {
        if self.get(id).is_none() {
            self.admit(id, Box::default());
        }
        self.young.entry(id).or_default()
    }

    fn admit(&mut self, id: u64, peer: Box<Peer>) {
        if self.young.len() >= self.half_max {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(id, peer);
    }

    fn forget_ciphers(&mut self) {
        self.young.values_mut().chain(self.old.values_mut()).for_each(|peer| peer.cipher = None);
    }
}

fn check(keys: &[[u8; 32]]) -> Result<(), Error> {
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

fn is_bound(header: &[u8]) -> bool {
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
