//! Records a member's gossip packets for the playground. While it is off, the overhead is one atomic load per
//! packet.

use std::mem::take;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hearsay_proto::member::MemberId;
use hearsay_proto::wire::{Framing, HEADER_BOUND, peek_header};

use super::faults::FaultAction;
use crate::sync::lock::lock;

/// Maximum packets between two drains. Further packets are only counted.
const PACKETS_MAX: usize = 4_096;
/// Maximum total size of those packets.
const BYTES_MAX: usize = 1 << 20;
/// The length that precedes a frame on its stream.
const FRAME_PREFIX_BYTES: usize = size_of::<u32>();

/// How the tap saw a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TapPoint {
    /// This member sent a datagram, which injected faults hold back for `delay`.
    Sent { to: SocketAddr, delay: Duration },
    /// This member sent a datagram, and an injected fault dropped it.
    Dropped { to: SocketAddr },
    /// This member received a frame. Its sender does not know the address of a peer that opened the stream.
    Frame,
}

/// A recorded datagram or frame.
#[derive(Debug)]
pub struct TappedPacket {
    pub at: Instant,
    pub point: TapPoint,
    /// Its size on the network, without IP, UDP and TCP headers.
    pub bytes: usize,
    pub plain: Vec<u8>,
}

impl TappedPacket {
    /// How `plain` is decoded.
    pub fn framing(&self) -> Framing {
        if self.point == TapPoint::Frame { Framing::Frame } else { Framing::Datagram }
    }
}

/// The packets since the last drain, oldest first.
#[derive(Default, Debug)]
pub struct Tapped {
    pub packets: Vec<TappedPacket>,
    /// The number of packets that did not fit.
    pub missed: u64,
    bytes: usize,
}

/// A bounded buffer of the datagrams that a member sends, and of the gossip frames that it receives.
#[derive(Default)]
pub struct Tap {
    is_on: AtomicBool,
    buffer: Mutex<Tapped>,
}

impl Tap {
    /// Records from now on, until the member stops.
    pub fn start(&self) {
        self.is_on.store(true, Ordering::Relaxed);
    }

    /// Empties the buffer.
    pub fn drain(&self) -> Tapped {
        take(&mut lock(&self.buffer))
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Records an outgoing datagram, to which sealing adds `seal_bytes`.
    #[cold]
    pub(crate) fn record_datagram(
        &self,
        to: SocketAddr,
        action: FaultAction,
        plain: &[u8],
        seal_bytes: usize,
    ) {
        let point = match action {
            FaultAction::Pass => TapPoint::Sent { to, delay: Duration::ZERO },
            FaultAction::Delay(delay) => TapPoint::Sent { to, delay },
            FaultAction::Drop => TapPoint::Dropped { to },
        };
        self.record(point, without_bound_receiver(plain), seal_bytes);
    }

    /// Records an incoming frame, whose seal had `seal_bytes`.
    #[cold]
    pub(crate) fn record_frame(&self, plain: &[u8], seal_bytes: usize) {
        self.record(TapPoint::Frame, plain, FRAME_PREFIX_BYTES + seal_bytes);
    }

    fn record(&self, point: TapPoint, plain: &[u8], overhead_bytes: usize) {
        let bytes = plain.len() + overhead_bytes;
        let mut buffer = lock(&self.buffer);
        if buffer.packets.len() >= PACKETS_MAX || buffer.bytes + bytes > BYTES_MAX {
            buffer.missed += 1;
            return;
        }
        buffer.bytes += bytes;
        buffer.packets.push(TappedPacket { at: Instant::now(), point, bytes, plain: plain.to_vec() });
    }
}

/// Removes the receiver's ID from a bound datagram, because that ID is authenticated but not sent (`H6`).
fn without_bound_receiver(plain: &[u8]) -> &[u8] {
    let is_bound = peek_header(plain).is_ok_and(|header| header.flags & HEADER_BOUND != 0);
    match plain.split_last_chunk::<{ size_of::<MemberId>() }>() {
        Some((sent, _)) if is_bound => sent,
        _ => plain,
    }
}

#[cfg(test)]
mod tests {
    use hearsay_proto::wire::Header;

    use super::*;

    #[test]
    fn packets_beyond_either_limit_are_counted_until_the_next_drain() {
        let tap = Tap::default();
        for (size, fitting) in [(1, PACKETS_MAX), (BYTES_MAX / 4 - FRAME_PREFIX_BYTES, 4)] {
            for _ in 0..fitting + 3 {
                tap.record_frame(&vec![0; size], 0);
            }
            let Tapped { packets, missed, .. } = tap.drain();
            assert_eq!((packets.len(), missed), (fitting, 3));
        }
        assert_eq!(tap.drain().missed, 0);
    }

    #[test]
    fn the_receiver_of_a_bound_datagram_is_not_counted() {
        let (tap, header) = (Tap::default(), Header { flags: HEADER_BOUND, ..Header::new(1, MemberId(1)) });
        let plain = [&header.encode()[..], &[9; 8]].concat();
        tap.record_datagram(([127, 0, 0, 1], 1).into(), FaultAction::Pass, &plain, 24);
        let packet = tap.drain().packets.remove(0);
        assert_eq!((packet.bytes, packet.plain), (header.encode().len() + 24, header.encode().to_vec()));
    }
}
