//! Sends and receives datagrams, with queues for a full send buffer and for injected delays.

use std::cmp::Reverse;
use std::io::{self, ErrorKind};
use std::mem::take;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hearsay_proto::gossip::Gossip;

use super::Driver;
use crate::messages::Messages;
use crate::metrics::Count;
use crate::net::faults::{Direction, FaultAction};
use crate::net::socket::{DATAGRAM_BYTES_MAX, Udp};

/// Received datagrams are passed to the engine in batches of about this many bytes.
const RECEIVE_BATCH_BYTES: usize = 8 * 1024;
/// If the driver has been reading datagrams for this long without emptying the socket, the member is
/// overloaded. It then drops incoming state entries until it catches up (`D17`).
const READ_OVERLOAD_THRESHOLD: Duration = Duration::from_millis(250);
/// Maximum outgoing datagrams queued while the kernel's send buffer is full.
const SEND_QUEUE_MAX: usize = 1_024;
/// Maximum datagrams delayed by injected faults.
const DELAYED_DATAGRAMS_MAX: usize = 16_384;

/// A datagram that is held back by an injected network delay. An outgoing datagram is stored before
/// encryption, and an incoming one before decryption.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DelayedDatagram {
    pub(super) due: Instant,
    order: u64,
    is_out: bool,
    peer: SocketAddr,
    bytes: Vec<u8>,
}

/// The length and source of a received datagram.
type Received = io::Result<(usize, SocketAddr)>;

impl Driver {
    pub(super) fn transmit(&mut self, to: SocketAddr, plain: &[u8]) {
        let action = self.shared.faults.datagram(Direction::Out, to);
        if self.shared.tap.is_on() {
            self.shared.tap.record_datagram(to, action, plain, self.shared.sealer.overhead());
        }
        match action {
            FaultAction::Pass => self.send(to, plain),
            FaultAction::Drop => self.shared.counters.dropped_fault.one(),
            FaultAction::Delay(by) => self.delay(by, true, to, plain),
        }
    }

    fn send(&mut self, to: SocketAddr, plain: &[u8]) {
        if self.shared.sealer.seal(plain, &mut self.buffers.sealed).is_err() {
            return self.shared.counters.send_errors.one();
        }
        if self.send_queue.is_empty() {
            match self.udp.send(&self.buffers.sealed, to) {
                Ok(bytes) => return self.count_sent(bytes),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(_) => return self.shared.counters.send_errors.one(),
            }
        }
        if self.send_queue.len() < SEND_QUEUE_MAX {
            self.send_queue.push_back((to, self.buffers.sealed.clone()));
        } else {
            self.shared.counters.dropped_send_queue.one();
        }
    }

    pub(super) fn flush_send_queue(&mut self) {
        while let Some((to, sealed)) = self.send_queue.front() {
            match self.udp.send(sealed, *to) {
                Ok(bytes) => self.count_sent(bytes),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) => self.shared.counters.send_errors.one(),
            }
            self.send_queue.pop_front();
        }
    }

    fn count_sent(&self, bytes: usize) {
        self.shared.counters.datagrams_sent.one();
        self.shared.counters.datagram_bytes_sent.add(bytes);
    }

    /// Reads up to `limit` datagrams with `next`, one of [`Udp`]'s receive methods. Returns whether the
    /// socket was drained.
    pub(super) fn receive(&mut self, limit: usize, next: fn(&Udp, &mut [u8]) -> Received) -> bool {
        let mut buf = take(&mut self.buffers.datagram);
        if buf.is_empty() {
            buf = vec![0; DATAGRAM_BYTES_MAX];
        }
        let now = Instant::now();
        self.reading_since.get_or_insert(now);
        let mut left = if self.socket_errors.paused_until(now).is_some() { 0 } else { limit };
        let mut is_empty = left == 0;
        while left > 0 && !is_empty {
            let received = next(&self.udp, &mut buf);
            is_empty = !self.handle_read_result(received, &mut buf);
            if self.buffers.arrived_bytes.len() >= RECEIVE_BATCH_BYTES {
                self.deliver_received();
            }
            left -= 1;
        }
        self.buffers.datagram = buf;
        self.deliver_received();
        if is_empty {
            self.reading_since = None;
        }
        is_empty
    }

    /// Passes all buffered datagrams to the engine in one batch, so that the replies can be packed into fewer
    /// datagrams.
    fn deliver_received(&mut self) {
        if self.buffers.arrived.is_empty() {
            return;
        }
        let (mut arrived, mut bytes) =
            (take(&mut self.buffers.arrived), take(&mut self.buffers.arrived_bytes));
        let is_behind = self.reading_since.is_some_and(|since| since.elapsed() >= READ_OVERLOAD_THRESHOLD);
        let handle = if is_behind { Gossip::handle_late_datagram } else { Gossip::handle_datagram };
        self.turn(|gossip, now| {
            for (from, plain) in arrived.drain(..) {
                handle(gossip, now, from, bytes.get(plain).unwrap_or_default());
            }
        });
        arrived.clear();
        bytes.clear();
        (self.buffers.arrived, self.buffers.arrived_bytes) = (arrived, bytes);
    }

    /// Handles the result of one read. Returns false if reading should stop.
    fn handle_read_result(&mut self, received: Received, buf: &mut [u8]) -> bool {
        match received {
            Ok((bytes, from)) => {
                self.socket_errors.record_success();
                self.shared.counters.datagrams_received.one();
                self.shared.counters.datagram_bytes_received.add(bytes);
                if let Some(datagram) = buf.get_mut(..bytes) {
                    match self.shared.faults.datagram(Direction::In, from) {
                        FaultAction::Pass => self.open_datagram(from, datagram),
                        FaultAction::Drop => self.shared.counters.dropped_fault.one(),
                        FaultAction::Delay(by) => self.delay(by, false, from, datagram),
                    }
                }
                true
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.socket_errors.record_success();
                false
            }
            // Either an ICMP error for an earlier datagram, which some systems report here, or a broken
            // socket.
            Err(error) => {
                self.shared.counters.receive_errors.one();
                let now = Instant::now();
                if self.socket_errors.record_error(now, error.kind()) {
                    self.shared.fail(format!("the UDP socket failed: {error}"));
                }
                self.socket_errors.paused_until(now).is_none()
            }
        }
    }

    fn open_datagram(&mut self, from: SocketAddr, datagram: &mut [u8]) {
        match self.shared.sealer.open(datagram) {
            Ok(plain) if Messages::is_for_messenger(plain) => {
                self.has_callers |= Messages::is_delivery_poll(plain);
                self.messages.handle_datagram(from, plain);
            }
            Ok(plain) => {
                let start = self.buffers.arrived_bytes.len();
                self.buffers.arrived_bytes.extend_from_slice(plain);
                self.buffers.arrived.push((from, start..self.buffers.arrived_bytes.len()));
            }
            Err(cause) => {
                self.shared.counters.dropped(cause);
                if let Some(mismatch) = self.shared.sealer.mismatch(datagram, cause) {
                    self.shared.diagnostics.record_mismatch(Instant::now(), from, mismatch);
                }
            }
        }
    }

    fn delay(&mut self, by: Duration, is_out: bool, peer: SocketAddr, bytes: &[u8]) {
        if self.delayed.len() >= DELAYED_DATAGRAMS_MAX {
            return self.shared.counters.dropped_fault.one();
        }
        self.delayed_seq = self.delayed_seq.wrapping_add(1);
        let (due, order) = (Instant::now() + by, self.delayed_seq);
        self.delayed.push(Reverse(DelayedDatagram { due, order, is_out, peer, bytes: bytes.to_vec() }));
    }

    pub(super) fn release_delayed_datagrams(&mut self) {
        let now = Instant::now();
        while self.delayed.peek().is_some_and(|Reverse(delayed)| delayed.due <= now) {
            let Some(Reverse(mut delayed)) = self.delayed.pop() else { return };
            if delayed.is_out {
                self.send(delayed.peer, &delayed.bytes);
            } else {
                self.open_datagram(delayed.peer, &mut delayed.bytes);
                self.deliver_received();
            }
        }
    }
}
