//! What happens in the simulation at a certain time.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::Peer;
use hearsay_proto::output::SeedCheck;
use hearsay_proto::output::StreamId;
use hearsay_proto::time::Mono;

use super::messenger::LostStream;

/// An event of the simulation. `conn` is the index of a connection, and `forward` means the direction away
/// from the host that opened it. `runs` tells which process of the host the event is for: if another one runs
/// by then, nothing happens.
pub(super) enum SimEvent {
    /// The timers of a host run.
    Timer(u32),
    /// A datagram arrives.
    Datagram { to: u32, from: SocketAddr, bytes: Rc<[u8]> },
    /// A slow host takes the next datagram from its socket.
    Take(u32),
    /// A host opens a stream.
    Connect { from: usize, stream: StreamId, to: SocketAddr, runs: u64 },
    /// The next frame of this direction arrives.
    Frame { conn: usize, forward: bool },
    /// The stream takes the next frame of this direction.
    Writable { conn: usize, forward: bool },
    /// One end has closed the stream.
    Closed { conn: usize, forward: bool },
    /// A host resolves its seeds again.
    Resolve { host: u32, runs: u64, pause: Duration },
    /// A lookup of the seeds that the member has requested returns.
    Lookup { host: u32 },
    /// A batch is on the disk.
    Saved { host: u32, runs: u64, seq: u64 },
    /// All hosts open and close lines (`D16`) as their state machines ask.
    Lines,
    /// One host does so, because somebody has joined.
    LinesOf(usize),
    /// The end of a line arrives, if the network lets it.
    LineEnd { host: usize, from: usize, runs: u64, id: MemberId, tries: u32 },
    /// A host looks at the ports of a member for the n-th time.
    Look { host: usize, runs: u64, id: MemberId, times: usize },
    /// A host has found that nobody has the address of a seed.
    Vacant { host: usize, runs: u64, look: SeedCheck },
    /// A host has found that the process of a member has ended.
    Gone { host: usize, runs: u64, id: MemberId },
    /// The messenger of a host has something to do.
    MessengerTick(usize),
    /// A host opens a stream of messages.
    MessageDial { host: usize, runs: u64, peer: Peer, stream: u64, since: Mono },
    /// The next frame of a stream of messages arrives: with `forth` at the end that accepted the stream,
    /// otherwise at the end that opened it.
    MessageFrame { stream: u64, forth: bool },
    /// One end has closed a stream of messages.
    MessageStreamEnd { stream: u64, since: Mono },
    /// A host finds out that a stream of messages has ended.
    MessageStreamLost { host: usize, runs: u64, lost: LostStream },
    /// A stream could not be opened, or has broken.
    OpenFailed { host: usize, stream: StreamId, runs: u64 },
}
