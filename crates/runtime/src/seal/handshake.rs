//! The Noise handshake of a stream (`H1`), without I/O.
//!
//! ```text
//! offer   preamble 30 | ephemeral key 32 | tag 16
//! reply   2 u8 | ephemeral key 32 | encrypted id of the acceptor 8 | tag 16
//! ```
//! The prologue is the hash of the label and the preamble, so the session keys depend on both ids and on the
//! purpose of the stream.

use std::sync::Arc;

use super::key::Key;
use super::noise::{self, Initiator, Responder, Transport};
use super::preamble::{Handshake, Preamble, Purpose};
use super::stream::{FrameOpener, FrameSealer, Session};
use super::{DropCause, Sealer, Unsealable};
use crate::sync::lock::lock;

/// Length of the first handshake message (the offer), excluding its preamble.
pub(crate) const OFFER_BYTES: usize = noise::MESSAGE_BYTES;
/// Length of the second handshake message, the reply.
pub(crate) const REPLY_BYTES: usize = 1 + noise::MESSAGE_BYTES + 8;
/// First byte of a handshake reply. It distinguishes a reply from the unencrypted preamble with which a
/// member without keys responds.
pub(crate) const REPLY: u8 = 2;

/// The connecting side of a Noise handshake, after it has sent its offer and while it waits for the reply.
pub(crate) struct Offer {
    initiator: Initiator,
    key: Arc<Key>,
    sender: u64,
    receiver: u64,
}

impl Offer {
    /// Completes the handshake. Fails unless the reply matches this offer and comes from the intended
    /// receiver.
    pub(crate) fn finish(self, reply: &[u8; REPLY_BYTES]) -> Result<Session, DropCause> {
        let [REPLY, message @ ..] = reply else { return Err(DropCause::Unauthentic) };
        let (transport, payload) = self.initiator.finish(message).ok_or(DropCause::Unauthentic)?;
        let acceptor = u64::from_le_bytes(payload.try_into().map_err(|_| DropCause::Size)?);
        if acceptor == 0 || ![0, acceptor].contains(&self.receiver) {
            return Err(DropCause::Unauthentic);
        }
        Ok(session(self.key, transport, self.sender, acceptor))
    }
}

impl Sealer {
    /// Starts a handshake under the primary key, and returns the bytes to write. A `receiver` of 0 accepts
    /// any member.
    pub(crate) fn offer(
        &self,
        purpose: Purpose,
        (sender, port): (u64, u16),
        receiver: u64,
    ) -> Result<(Offer, Vec<u8>), Unsealable> {
        let (key, counter) = {
            let mut ring = lock(self.ring.as_ref().ok_or(Unsealable)?);
            ring.offers = ring.offers.checked_add(1).ok_or(Unsealable)?;
            (Arc::clone(ring.keys.first().ok_or(Unsealable)?), ring.offers)
        };
        let handshake = Handshake::Noise { receiver, counter };
        let preamble = Preamble { purpose, label: self.label_hash, port, id: sender, handshake };
        let mut bytes = preamble.encode().to_vec();
        let initiator =
            Initiator::start(&self.prologue(&preamble), &psk(&key), &mut bytes).ok_or(Unsealable)?;
        Ok((Offer { initiator, key, sender, receiver }, bytes))
    }

    /// Accepts the first message of a Noise handshake (the offer) if any current key authenticates it.
    /// Returns the session and the reply to write. `me` is this member's ID.
    ///
    /// # Errors
    /// [`DropCause::Replay`] if the offer is a duplicate, or is authentic but addressed to another process.
    pub(crate) fn reply(
        &self,
        preamble: &Preamble,
        offer: &[u8; OFFER_BYTES],
        me: u64,
    ) -> Result<(Session, Vec<u8>), DropCause> {
        let (Some(ring), Handshake::Noise { receiver, counter }, 1..) =
            (&self.ring, preamble.handshake, preamble.id)
        else {
            return Err(DropCause::Unauthentic);
        };
        let (keys, prologue) = (lock(ring).keys.clone(), self.prologue(preamble));
        let (responder, key) = keys
            .into_iter()
            .find_map(|key| Some((Responder::start(&prologue, &psk(&key), offer)?, key)))
            .ok_or_else(|| self.rejection_cause(preamble.label))?;
        // An offer contains no randomness from the listening side, so it could be replayed. Checking the
        // receiver's ID and the counter prevents that.
        if receiver != me && (receiver != 0 || preamble.purpose == Purpose::Messages) {
            return Err(DropCause::Replay);
        }
        {
            let mut ring = lock(ring);
            let window = &mut ring.openers.get_or_insert(preamble.id).window;
            if window.has(counter) {
                return Err(DropCause::Replay);
            }
            window.mark(counter);
        }
        let mut bytes = vec![REPLY];
        let transport = responder.finish(&me.to_le_bytes(), &mut bytes).ok_or(DropCause::Unauthentic)?;
        Ok((session(key, transport, me, preamble.id), bytes))
    }

    fn prologue(&self, preamble: &Preamble) -> Vec<u8> {
        [&self.label[..], &preamble.encode()].concat()
    }
}

fn psk(key: &Key) -> [u8; 32] {
    blake3::derive_key("hearsay v2 stream psk", &key.bytes)
}

fn session(key: Arc<Key>, transport: Transport, me: u64, peer: u64) -> Session {
    Session {
        sealer: FrameSealer::new(me, Some((Arc::clone(&key), transport.send))),
        opener: FrameOpener::new(peer, Some((key, transport.receive))),
    }
}
