//! Exposes this crate's private decoders to the targets in `crates/fuzz`. No data passes through a socket or
//! file.

#![allow(clippy::unwrap_used, reason = "a target reports a failure by a panic")]

use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, Waker};

use hearsay_messages::{Announced, Malformed};
use hearsay_proto::member::MemberId;
use hearsay_proto::wire::{Header, begin, label_hash};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, join};

use crate::messages::frames::FrameParser;
pub use crate::messages::frames::Piece;
use crate::net::socket::{Sockets, bind};
use crate::seal::{FrameSealer, Preamble, Purpose, Sealer};
use crate::shared::{Shared, without_driver};
pub use crate::storage::fuzzing::{MemoryStore, encode_rows};
use crate::stream::handshake::{Accepted, Opened, accept, open};

const LABEL: &str = "x";
const KEYS: &[[u8; 32]] = &[[1; 32], [2; 32]];
const OPENER: MemberId = MemberId(1);
/// Maximum plaintext length of a frame in the fuzz targets.
pub const FRAME_BYTES_MAX: usize = 2_048;

/// How a stream is protected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protection {
    /// A cluster without keys.
    Checksum,
    /// A downgrade attempt: the unencrypted handshake against a member that has keys. A [`MessageStream`]
    /// treats this case as `Checksum`.
    Salted,
    Noise,
}

impl Protection {
    fn opener_keys(self) -> &'static [[u8; 32]] {
        if self == Protection::Noise { KEYS } else { &[] }
    }

    fn acceptor_keys(self) -> &'static [[u8; 32]] {
        if self == Protection::Checksum { &[] } else { KEYS }
    }
}

fn plain(sender: MemberId, flags: u8, body: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    begin(&Header { flags, ..Header::new(label_hash(LABEL), sender) }, &mut plain);
    plain.extend_from_slice(body);
    plain
}

/// Both ends of a message stream after its handshake.
pub struct MessageStream {
    sealer: Sealer,
    writer: FrameSealer,
    frames: FrameParser,
}

impl MessageStream {
    pub fn new(protection: Protection) -> MessageStream {
        let sealer = Sealer::new(LABEL, protection.opener_keys(), 0, 4).unwrap();
        let (writer, opener) = if protection == Protection::Noise {
            let (offer, bytes) = sealer.offer(Purpose::Messages, (OPENER.0, 1), 2).unwrap();
            let (preamble, rest) = bytes.split_first_chunk().unwrap();
            let (accepted, reply) =
                sealer.reply(&Preamble::decode(preamble).unwrap(), rest.try_into().unwrap(), 2).unwrap();
            (offer.finish(reply[..].try_into().unwrap()).unwrap().sealer, accepted.opener)
        } else {
            let (mut writer, preamble) =
                sealer.begin_salted(Purpose::Messages, (OPENER.0, 1), [3; 16]).unwrap();
            let mut first = sealer.seal_frame(&mut writer, &plain(OPENER, 0, &[])).unwrap().split_off(4);
            (writer, sealer.open_salted(&Preamble::decode(&preamble).unwrap(), &mut first).unwrap())
        };
        MessageStream { sealer, writer, frames: FrameParser::new(opener, FRAME_BYTES_MAX) }
    }

    /// Returns the next sealed frame, with `flags` in its header.
    pub fn seal(&mut self, flags: u8, body: &[u8]) -> Vec<u8> {
        self.sealer.seal_frame(&mut self.writer, &plain(OPENER, flags, body)).unwrap()
    }

    /// Passes bytes to the frame splitter. Returns false if the stream must be closed.
    pub fn read(
        &mut self,
        bytes: &[u8],
        each: impl FnMut(Piece<'_>) -> Result<Option<Announced>, Malformed>,
    ) -> bool {
        self.frames.take(&self.sealer, bytes, each).is_ok()
    }
}

/// The outcome of a handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Handshaken {
    /// The listening side accepted the stream.
    pub is_accepted: bool,
    /// The listening side wrote a response.
    pub is_answered: bool,
    /// The connecting side read the first frame from the listening side.
    pub is_open: bool,
}

/// Fixtures that all handshakes share: bound sockets and a running `hearsay` thread, which creating a member
/// requires, and a tokio runtime for the timeouts.
static HOST: LazyLock<(Sockets, Arc<Shared>, tokio::runtime::Runtime)> = LazyLock::new(|| {
    let sockets = bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let shared = without_driver(&sockets, &[]);
    (sockets, shared, tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap())
});

/// Polls a future once, and returns its output if it is ready.
fn poll_once<T>(future: Pin<&mut impl Future<Output = T>>) -> Option<T> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

/// Runs both sides of a handshake in memory. `on_offer` may corrupt the connecting side's bytes, and
/// `on_answer` the listening side's. Each direction is closed after those bytes.
pub fn handshake(
    protection: Protection,
    is_for_messages: bool,
    on_offer: impl FnOnce(&mut Vec<u8>),
    on_answer: impl FnOnce(&mut Vec<u8>),
) -> Handshaken {
    let (sockets, _, runtime) = &*HOST;
    let _timers = runtime.enter();
    let sender = without_driver(sockets, protection.opener_keys());
    let shared = without_driver(sockets, protection.acceptor_keys());
    let id = shared.with(|gossip, _| gossip.id()).unwrap();
    let (mut socket, mut network) = duplex(1 << 20);
    let mut opener = pin!(async {
        let purpose = if is_for_messages { Purpose::Messages } else { Purpose::Gossip };
        let Opened { mut sealer, inbound, unsent } =
            open(&sender, &mut socket, purpose, OPENER, id).await.ok()?;
        let first = sender.sealer.seal_frame(&mut sealer, &plain(OPENER, 0, &[1])).ok()?;
        socket.write_all(&[unsent, first].concat()).await.ok()?;
        inbound.read_first(&sender, &mut socket, FRAME_BYTES_MAX).await.ok()
    });
    assert!(poll_once(opener.as_mut()).is_none(), "the opener waits for an answer");
    let (mut offer, mut answer) = (Vec::with_capacity(256), Vec::new());
    poll_once(pin!(network.read_buf(&mut offer))).unwrap().unwrap();
    on_offer(&mut offer);

    let accepted =
        poll_once(pin!(accept(&shared, &mut join(&offer[..], &mut answer), sockets.local, FRAME_BYTES_MAX)))
            .flatten();
    let is_accepted = accepted.is_some();
    if let Some(Accepted { mut session, unsent, .. }) = accepted {
        answer.extend(unsent);
        answer.extend(shared.sealer.seal_frame(&mut session.sealer, &plain(id, 0, &[2])).unwrap());
    }
    let is_answered = !answer.is_empty();
    on_answer(&mut answer);
    poll_once(pin!(network.write_all(&answer))).unwrap().unwrap();
    poll_once(pin!(network.shutdown())).unwrap().unwrap();
    Handshaken { is_accepted, is_answered, is_open: poll_once(opener).unwrap().is_some() }
}
