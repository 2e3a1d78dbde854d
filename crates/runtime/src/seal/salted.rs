//! The salted handshake of a stream (`H2`), without I/O. Only clusters without keys use it.
//!
//! Each side writes a preamble and then its frames. The frames have a checksum, and nothing is authenticated.
//! A member with keys neither starts nor accepts this handshake, so it cannot be downgraded (`H3`).

use super::preamble::{Handshake, PREAMBLE_BYTES, Preamble, Purpose};
use super::stream::{FrameOpener, FrameSealer};
use super::{DropCause, Mismatch, Sealer, Unsealable};

impl Sealer {
    /// Starts the sending direction of an unencrypted stream, and returns the preamble to write. Fails if
    /// this member has keys.
    pub(crate) fn begin_salted(
        &self,
        purpose: Purpose,
        (id, port): (u64, u16),
        salt: [u8; 16],
    ) -> Result<(FrameSealer, [u8; PREAMBLE_BYTES]), Unsealable> {
        if self.has_keys() {
            return Err(Unsealable);
        }
        let preamble =
            Preamble { purpose, label: self.label_hash, port, id, handshake: Handshake::Salted { salt } };
        Ok((FrameSealer::new(id, None), preamble.encode()))
    }

    /// Verifies the checksum of the first frame on an unencrypted stream, and returns the state for reading
    /// later frames. Fails if either side has keys.
    pub(crate) fn open_salted(
        &self,
        preamble: &Preamble,
        frame: &mut Vec<u8>,
    ) -> Result<FrameOpener, DropCause> {
        if self.has_keys() || preamble.is_sealed() {
            return Err(DropCause::Unauthentic);
        }
        let mut opener = FrameOpener::new(preamble.id, None);
        match self.open_frame(&mut opener, frame) {
            Ok(()) => Ok(opener),
            Err(DropCause::Size) => Err(DropCause::Size),
            Err(_) => Err(self.rejection_cause(preamble.label)),
        }
    }

    /// How the sender's configuration differs from this member's, as far as its preamble shows.
    pub(crate) fn mismatch_of(&self, preamble: &Preamble) -> Option<Mismatch> {
        match (self.has_keys(), preamble.is_sealed()) {
            _ if preamble.label != self.label_hash => Some(Mismatch::Label),
            (true, false) => Some(Mismatch::Unsealed),
            (false, true) => Some(Mismatch::Sealed),
            _ => None,
        }
    }

    /// The preamble to send to a connecting peer whose configuration differs, so that the peer can report the
    /// difference. Returns `None` if this member has keys, because it then reveals nothing to unauthenticated
    /// senders.
    pub(crate) fn mismatch_preamble(&self, port: u16) -> Option<[u8; PREAMBLE_BYTES]> {
        self.begin_salted(Purpose::Gossip, (0, port), [0; 16]).ok().map(|(_, preamble)| preamble)
    }
}
