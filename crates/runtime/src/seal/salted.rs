//! The salted handshake of a stream (`H2`), without I/O: each side writes a preamble and then its frames.
//!
//! Clusters without keys use it, and members that lack the Noise handshake. With keys, each direction derives its key from the writer's
//! primary key, the label, the role, the writer's preamble and the opener's salt. Nothing of the acceptor enters the opener's key, so a
//! recorded stream is valid at any member: `stream/handshake.rs` decides from which senders it is accepted.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use super::cipher::Cipher;
use super::key::Key;
use super::preamble::{Handshake, PREAMBLE_BYTES, Preamble, Purpose};
use super::stream::{FrameOpener, FrameSealer};
use super::{Cause, Mismatch, Sealer, Unsealable};
use crate::sync::lock::lock;

/// Most salts of openers that are remembered, so that a recorded stream cannot be replayed.
const SALTS_MAX: usize = 4_096;

pub(crate) type Salt = [u8; 16];

impl Sealer {
    /// Begins this member's direction of a stream, and returns the preamble to write. `salt` is random; `answers` is the opener's salt if
    /// the other end opened the stream.
    pub(crate) fn begin_salted(
        &self,
        purpose: Purpose,
        (id, port): (u64, u16),
        salt: Salt,
        answers: Option<Salt>,
    ) -> Result<(FrameSealer, [u8; PREAMBLE_BYTES]), Unsealable> {
        let handshake = Handshake::Salted { sealed: self.has_keys(), salt };
        let preamble = Preamble { purpose, label: self.label_hash, port, id, handshake };
        let keyed = match &self.ring {
            None => None,
            Some(ring) => {
                let key = Arc::clone(lock(ring).keys.first().filter(|_| id != 0).ok_or(Unsealable)?);
                let cipher = self.salted_cipher(&key, &preamble, salt, answers);
                Some((key, cipher))
            }
        };
        Ok((FrameSealer::new(id, keyed), preamble.encode()))
    }

    /// Decrypts the first frame after the other end's preamble in place, and returns what opens the following ones. `answers` is this
    /// member's salt if it opened the stream.
    pub(crate) fn open_salted(
        &self,
        preamble: &Preamble,
        answers: Option<Salt>,
        frame: &mut Vec<u8>,
    ) -> Result<FrameOpener, Cause> {
        let Handshake::Salted { sealed, salt } = preamble.handshake else { return Err(Cause::Unauthentic) };
        if sealed != self.has_keys() || (sealed && preamble.id == 0) {
            return Err(Cause::Unauthentic);
        }
        let refuse = |cause| if cause == Cause::Size { cause } else { self.refuse_label(preamble.label) };
        let Some(ring) = &self.ring else {
            let mut opener = FrameOpener::new(preamble.id, None);
            return self.open_frame(&mut opener, frame).map(|()| opener).map_err(refuse);
        };
        let (keys, mut cause) = (lock(ring).keys.clone(), Cause::Unauthentic);
        for key in keys {
            let cipher = self.salted_cipher(&key, preamble, salt, answers);
            // A failed attempt destroys the text.
            let (mut opener, mut text) = (FrameOpener::new(preamble.id, Some((key, cipher))), frame.clone());
            if let Err(failure) = self.open_frame(&mut opener, &mut text) {
                cause = failure;
                continue;
            }
            if answers.is_none() && !lock(ring).salts.insert(salt) {
                return Err(Cause::Replay);
            }
            *frame = text;
            return Ok(opener);
        }
        Err(refuse(cause))
    }

    /// Why this member cannot open the frames that follow this preamble; none if the preamble shows no reason.
    pub(crate) fn mismatch_of(&self, preamble: &Preamble) -> Option<Mismatch> {
        match (self.has_keys(), preamble.is_sealed()) {
            _ if preamble.label != self.label_hash => Some(Mismatch::Label),
            (true, false) => Some(Mismatch::Unsealed),
            (false, true) => Some(Mismatch::Sealed),
            _ => None,
        }
    }

    /// A preamble by which a member without keys shows a member of another cluster its label before it closes the stream. A member with
    /// keys tells outsiders nothing.
    pub(crate) fn greeting(&self, port: u16) -> Option<[u8; PREAMBLE_BYTES]> {
        let handshake = Handshake::Salted { sealed: false, salt: [0; 16] };
        let own = Preamble { purpose: Purpose::Gossip, label: self.label_hash, port, id: 0, handshake };
        self.ring.is_none().then(|| own.encode())
    }

    /// The cipher for the direction that begins with this preamble and salt.
    fn salted_cipher(&self, key: &Key, preamble: &Preamble, salt: Salt, answers: Option<Salt>) -> Cipher {
        let mut hasher = blake3::Hasher::new_derive_key("hearsay v1 stream key");
        hasher.update(&key.bytes).update(&self.label).update(&[u8::from(answers.is_some())]);
        // Older members derive the key from the same first byte for both purposes.
        hasher.update(&Preamble { purpose: Purpose::Gossip, ..*preamble }.encode());
        Cipher::new(hasher.update(&answers.unwrap_or(salt)).finalize().as_bytes())
    }
}

/// The latest salts of openers that have sent an authentic frame.
#[derive(Default)]
pub(super) struct Salts {
    known: HashSet<[u8; 16]>,
    oldest_first: VecDeque<[u8; 16]>,
}

impl Salts {
    /// Remembers a salt. False if it was used before.
    fn insert(&mut self, salt: [u8; 16]) -> bool {
        if !self.known.insert(salt) {
            return false;
        }
        if self.oldest_first.len() >= SALTS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.known.remove(&oldest);
        }
        self.oldest_first.push_back(salt);
        true
    }
}
