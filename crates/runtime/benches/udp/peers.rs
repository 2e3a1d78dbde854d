//! The load generator: members without streams that send PINGs to the measured member.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hearsay_runtime::proto::member::Tags;
use hearsay_runtime::proto::time::{Mono, Now, Wall};
use hearsay_runtime::proto::wire::{
    Framing, HEADER_BYTES, Header, Message, begin, encode_message, label_hash,
};
use hearsay_runtime::proto::{Config, Gossip, Identity, Output, Seed};

/// Number of members that send PINGs at the same time.
const PEERS: usize = 64;
/// Time allowed for all peers to join.
const JOIN_TIME: Duration = Duration::from_secs(3);
/// An unanswered PING is sent again after this time.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Interval at which the peers run their timers and outputs.
const TURN_INTERVAL: Duration = Duration::from_millis(20);
const DATAGRAM_BYTES: usize = 1_500;
/// Position of the sequence number in a PING or ACK datagram. It follows the message's kind and length.
const NUMBER: Range<usize> = HEADER_BYTES + 3..HEADER_BYTES + 7;
/// Length of the checksum at the end of each datagram in a cluster without keys.
const CHECKSUM_BYTES: usize = 8;

pub struct Peers {
    origin: Instant,
    peers: Vec<Peer>,
}

struct Peer {
    gossip: Gossip,
    socket: UdpSocket,
    wait: Mono,
    ping: Vec<u8>,
    sent_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Received {
    Nothing,
    Answer,
    Other,
}

impl Peers {
    /// Creates the peers and joins them to `member`, whose cluster must have no label and no keys.
    pub fn join(member: SocketAddr) -> io::Result<Peers> {
        let mut peers = Peers { origin: Instant::now(), peers: Vec::new() };
        for n in 0..PEERS {
            let peer = Peer::new(n, member, peers.now())?;
            peers.peers.push(peer);
        }
        while peers.origin.elapsed() < JOIN_TIME {
            peers.turn()?;
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(peers)
    }

    /// Runs a closed loop for `time`, with one outstanding PING per peer. Returns the number of PINGs and
    /// replies.
    ///
    /// This thread spins instead of sleeping, because the kernel charges the cost of a wakeup to the
    /// datagram's sender.
    pub fn run_load(&mut self, to: SocketAddr, time: Duration) -> io::Result<usize> {
        let (begun, mut moved) = (Instant::now(), 0);
        self.peers.iter_mut().for_each(|peer| peer.sent_at = None);
        let mut turned = begun;
        while begun.elapsed() < time {
            let now = self.now();
            for peer in &mut self.peers {
                let received = peer.receive(now)?;
                moved += usize::from(received == Received::Answer);
                if received == Received::Answer || peer.sent_at.is_none_or(|at| at.elapsed() > RETRY_DELAY) {
                    peer.socket.send_to(&peer.ping, to)?;
                    peer.sent_at = Some(Instant::now());
                    moved += 1;
                }
            }
            if turned.elapsed() > TURN_INTERVAL {
                turned = Instant::now();
                self.turn()?;
            }
        }
        std::thread::sleep(RETRY_DELAY);
        self.turn()?;
        Ok(moved)
    }

    fn turn(&mut self) -> io::Result<()> {
        let now = self.now();
        for peer in &mut self.peers {
            while peer.receive(now)? != Received::Nothing {}
            if peer.wait <= now.mono {
                peer.gossip.handle_timeout(now);
            }
            peer.execute_outputs(now)?;
        }
        Ok(())
    }

    fn now(&self) -> Now {
        let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Now { mono: Mono(self.origin.elapsed().as_nanos() as u64), wall: Wall(wall.as_millis() as u64) }
    }
}

impl Peer {
    fn new(n: usize, member: SocketAddr, now: Now) -> io::Result<Peer> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        let identity =
            Identity { name: format!("peer{n}"), generation_stored: None, address, tags: Tags::new() };
        let config = Config { seal_bytes: CHECKSUM_BYTES, ..Config::lan() };
        let mut gossip = Gossip::new(config, identity, [n as u8 + 1; 32], now).map_err(io::Error::other)?;
        gossip.join(now, vec![Seed { name: "member".to_owned(), addresses: Ok(vec![member]) }]);
        let mut ping = Vec::new();
        begin(&Header::new(label_hash(""), gossip.id()), &mut ping);
        encode_message(&Message::Ping { seq: 1, origin: None }, &mut ping, Framing::Datagram);
        seal(&mut ping);
        Ok(Peer { gossip, socket, wait: Mono(0), ping, sent_at: None })
    }

    /// Receives one datagram, and passes it to the engine unless it replies to [`Peer::ping`].
    fn receive(&mut self, now: Now) -> io::Result<Received> {
        let mut datagram = [0; DATAGRAM_BYTES];
        match self.socket.recv_from(&mut datagram) {
            // A member replies with an ACK that has the PING's number. The baseline echoes the PING itself.
            Ok(_) if datagram.get(NUMBER) == self.ping.get(NUMBER) => Ok(Received::Answer),
            Ok((bytes, from)) => {
                let plain = datagram.get(..bytes.saturating_sub(CHECKSUM_BYTES));
                self.gossip.handle_datagram(now, from, plain.unwrap_or_default());
                Ok(Received::Other)
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(Received::Nothing),
            Err(error) => Err(error),
        }
    }

    fn execute_outputs(&mut self, now: Now) -> io::Result<()> {
        let mut bytes = Vec::new();
        loop {
            match self.gossip.poll_output(now, &mut bytes) {
                Output::Wait(until) => {
                    self.wait = until;
                    return Ok(());
                }
                Output::Transmit { to } => {
                    seal(&mut bytes);
                    self.socket.send_to(&bytes, to)?;
                }
                Output::Open { stream, .. } => self.gossip.handle_stream_closed(now, stream),
                _ => {}
            }
        }
    }
}

fn seal(datagram: &mut Vec<u8>) {
    let label = blake3::derive_key("hearsay v1 cluster label", b"");
    let sum = blake3::keyed_hash(&label, datagram);
    datagram.extend(sum.as_bytes().iter().take(CHECKSUM_BYTES));
}
