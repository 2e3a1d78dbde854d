//! Runs the handshake of a gossip or message stream on its socket (`H1` to `H3`).

use std::net::SocketAddr;
use std::time::Instant;

use hearsay_proto::member::MemberId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::read::read_sealed;
use crate::seal::{
    DropCause, FrameOpener, FrameSealer, Mismatch, OFFER_BYTES, Offer, PREAMBLE_BYTES, Preamble, Purpose,
    REPLY, REPLY_BYTES, Session,
};
use crate::shared::Shared;

/// Why the handshake of an outgoing stream failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    /// The connection closed, or the response failed authentication.
    Refused,
    /// A member without keys responded with a preamble that shows a different configuration.
    Mismatch(Mismatch),
    /// The peer does not speak the hearsay protocol.
    Foreign,
}

/// State of the receiving direction of a stream.
pub(crate) enum Inbound {
    Ready(FrameOpener),
    /// The stream is unencrypted, and the listening side has not sent its preamble yet.
    AfterPreamble,
}

/// An outgoing stream that is ready for its first frame.
pub(crate) struct Opened {
    pub(crate) sealer: FrameSealer,
    pub(crate) inbound: Inbound,
    /// Bytes to write before the first frame.
    pub(crate) unsent: Vec<u8>,
}

/// An incoming stream whose handshake succeeded.
pub(crate) struct Accepted {
    /// The address that the connecting member listens on.
    pub(crate) from: SocketAddr,
    pub(crate) session: Session,
    /// Bytes to write before the first frame.
    pub(crate) unsent: Vec<u8>,
    /// The connecting member's first frame. Set only on an unencrypted stream, where that frame is part of
    /// the handshake.
    pub(crate) first: Option<Vec<u8>>,
}

/// Runs the connecting side of the handshake: encrypted (Noise) if this member has keys, and unencrypted
/// otherwise. There is no fallback from one to the other. `to` is [`MemberId::NONE`] if any member may
/// respond.
pub(crate) async fn open(
    shared: &Shared,
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    purpose: Purpose,
    me: MemberId,
    to: MemberId,
) -> Result<Opened, Failure> {
    Opening::new(shared, purpose, me, to)?.finish(shared, socket).await
}

/// The connecting side's handshake before it has run.
pub(super) struct Opening {
    keys: OpeningKeys,
    /// Starts with the preamble. The caller may write some of these bytes itself, and remove them.
    pub(super) unsent: Vec<u8>,
}

enum OpeningKeys {
    Salted(FrameSealer),
    Noise(Offer),
}

impl Opening {
    pub(super) fn new(
        shared: &Shared,
        purpose: Purpose,
        me: MemberId,
        to: MemberId,
    ) -> Result<Opening, Failure> {
        let sender = (me.0, shared.local.port());
        if shared.sealer.has_keys() {
            let (offer, bytes) = shared.sealer.offer(purpose, sender, to.0).map_err(|_| Failure::Refused)?;
            return Ok(Opening { keys: OpeningKeys::Noise(offer), unsent: bytes.to_vec() });
        }
        let salt = random_salt().ok_or(Failure::Refused)?;
        let (sealer, preamble) =
            shared.sealer.begin_salted(purpose, sender, salt).map_err(|_| Failure::Refused)?;
        Ok(Opening { keys: OpeningKeys::Salted(sealer), unsent: preamble.to_vec() })
    }

    pub(super) async fn finish(
        self,
        shared: &Shared,
        socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<Opened, Failure> {
        match self.keys {
            OpeningKeys::Salted(sealer) => {
                Ok(Opened { sealer, inbound: Inbound::AfterPreamble, unsent: self.unsent })
            }
            OpeningKeys::Noise(offer) => {
                socket.write_all(&self.unsent).await.map_err(|_| Failure::Refused)?;
                read_reply(shared, socket, offer).await
            }
        }
    }
}

async fn read_reply(
    shared: &Shared,
    socket: &mut (impl AsyncRead + Unpin),
    offer: Offer,
) -> Result<Opened, Failure> {
    let mut reply = [0; REPLY_BYTES];
    let (start, rest) = reply.split_first_chunk_mut::<PREAMBLE_BYTES>().ok_or(Failure::Refused)?;
    read_response(socket, start).await?;
    if start[0] != REPLY {
        return Err(check_response(shared, start).err().unwrap_or(Failure::Refused));
    }
    socket.read_exact(rest).await.map_err(|_| Failure::Refused)?;
    let Session { sealer, opener } = offer.finish(&reply).map_err(|cause| refused(shared, cause))?;
    Ok(Opened { sealer, inbound: Inbound::Ready(opener), unsent: Vec::new() })
}

impl Inbound {
    /// Reads the peer's first frame, and returns it with the state for decrypting later frames.
    pub(crate) async fn read_first(
        self,
        shared: &Shared,
        socket: &mut (impl AsyncRead + Unpin),
        frame_bytes_max: usize,
    ) -> Result<(FrameOpener, Vec<u8>), Failure> {
        match self {
            Inbound::Ready(mut opener) => {
                let mut frame = read_sealed(shared, socket, frame_bytes_max).await.ok_or(Failure::Refused)?;
                shared.sealer.open_frame(&mut opener, &mut frame).map_err(|cause| refused(shared, cause))?;
                Ok((opener, frame))
            }
            Inbound::AfterPreamble => {
                let mut bytes = [0; PREAMBLE_BYTES];
                read_response(socket, &mut bytes).await?;
                let preamble = check_response(shared, &bytes)?;
                let mut frame = read_sealed(shared, socket, frame_bytes_max).await.ok_or(Failure::Refused)?;
                let opener = shared.sealer.open_salted(&preamble, &mut frame);
                Ok((opener.map_err(|cause| refused(shared, cause))?, frame))
            }
        }
    }
}

/// Reads the start of the listening side's response. The first byte is checked early, because another program
/// may never send a whole preamble.
async fn read_response(
    socket: &mut (impl AsyncRead + Unpin),
    bytes: &mut [u8; PREAMBLE_BYTES],
) -> Result<(), Failure> {
    let count = socket.read(bytes).await.ok().filter(|&count| count > 0).ok_or(Failure::Refused)?;
    if bytes[0] != REPLY && Purpose::of(bytes[0]).is_none() {
        return Err(Failure::Foreign);
    }
    let rest = bytes.get_mut(count..).unwrap_or_default();
    socket.read_exact(rest).await.map(drop).map_err(|_| Failure::Refused)
}

/// Decodes the listening side's preamble, and checks that its cluster label and use of keys match this
/// member's.
fn check_response(shared: &Shared, bytes: &[u8; PREAMBLE_BYTES]) -> Result<Preamble, Failure> {
    let preamble = Preamble::decode(bytes).ok_or(Failure::Foreign)?;
    shared.sealer.mismatch_of(&preamble).map_or(Ok(preamble), |mismatch| Err(Failure::Mismatch(mismatch)))
}

fn refused(shared: &Shared, cause: DropCause) -> Failure {
    shared.counters.dropped(cause);
    Failure::Refused
}

/// Runs the listening side of the handshake. Returns `None` if the connection must be closed. The caller
/// applies the timeout.
pub(crate) async fn accept(
    shared: &Shared,
    socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
    from: SocketAddr,
    frame_bytes_max: usize,
) -> Option<Accepted> {
    let count = |cause| shared.counters.dropped(cause);
    let mut bytes = [0; PREAMBLE_BYTES];
    socket.read_exact(&mut bytes).await.ok()?;
    let preamble = Preamble::decode(&bytes).ok_or(DropCause::Unauthentic).map_err(count).ok()?;
    let from = SocketAddr::new(from.ip(), preamble.port);
    if shared.faults.is_cut(from) {
        return None;
    }
    let mut offer = [0; OFFER_BYTES];
    if preamble.is_sealed() {
        socket.read_exact(&mut offer).await.ok()?;
    }
    if let Some(mismatch) = shared.sealer.mismatch_of(&preamble) {
        shared.diagnostics.record_mismatch(Instant::now(), from, mismatch);
        if let Some(mismatch_preamble) = shared.sealer.mismatch_preamble(shared.local.port()) {
            socket.write_all(&mismatch_preamble).await.ok()?;
        }
        if preamble.is_sealed() != shared.sealer.has_keys() {
            count(DropCause::Unauthentic);
            return None;
        }
    }
    let me = shared.with(|gossip, _| gossip.id()).ok()?;
    if preamble.is_sealed() {
        let (session, unsent) = shared.sealer.reply(&preamble, &offer, me.0).map_err(count).ok()?;
        return Some(Accepted { from, session, unsent, first: None });
    }

    let mut first = read_sealed(shared, socket, frame_bytes_max).await?;
    let opener = shared.sealer.open_salted(&preamble, &mut first).map_err(count).ok()?;
    let sender = (me.0, shared.local.port());
    let (sealer, unsent) = shared.sealer.begin_salted(Purpose::Gossip, sender, random_salt()?).ok()?;
    Some(Accepted { from, session: Session { sealer, opener }, unsent: unsent.to_vec(), first: Some(first) })
}

fn random_salt() -> Option<[u8; 16]> {
    let mut salt = [0; 16];
    getrandom::fill(&mut salt).ok().map(|()| salt)
}
