//! Streams between hosts. Frames arrive in order, and a stream takes one frame at a time.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::output::StreamId;
use hearsay_proto::time::Mono;
use hearsay_proto::wire::HEADER_BYTES;

use super::event::SimEvent;
use super::{Way, World};

/// After this time a kernel gives up a connection whose other end does not answer. In reality it takes
/// minutes.
const BROKEN_AFTER: Duration = Duration::from_secs(5);
/// A lost segment is sent again after this time.
const RETRANSMIT: Duration = Duration::from_millis(200);
const SEGMENT_BYTES: usize = 1_400;
/// Bytes of TCP and IP headers for each segment.
const SEGMENT_OVERHEAD: usize = 52;
/// Wire numbers of the messages by which a newcomer downloads the state.
const PULL: u8 = 13;
const PAGE: u8 = 14;
const COVERAGE: u8 = 91;

/// One end of a connection.
#[derive(Clone, Copy)]
pub(super) struct End {
    pub host: usize,
    pub runs: u64,
    pub stream: StreamId,
    pub open: bool,
    /// When all frames of this end have been sent.
    pub free_at: Mono,
    /// When the last frame of this end arrives. A later frame may not arrive before it.
    pub arrives_at: Mono,
    /// The other end has requested a download, and this one has sent no page yet.
    owes_first_page: bool,
}

pub(super) struct Conn {
    pub ends: [End; 2],
    /// Frames sent by each end that have not arrived yet, in order.
    pub frames: [VecDeque<Rc<[u8]>>; 2],
}

impl World {
    pub(super) fn open_stream(&mut self, host: usize, stream: StreamId, to: SocketAddr) {
        let target = self.host_at(to).unwrap_or(host);
        let delay = self.network.draw_path_delay(&mut self.net_rng, host, target) * 2;
        let runs = self.hosts[host].runs;
        self.queue.push(self.now + delay, SimEvent::Connect { from: host, stream, to, runs });
    }

    pub(super) fn connect(&mut self, from: usize, stream: StreamId, to: SocketAddr, runs: u64) {
        if self.hosts[from].gossip.is_none() || self.hosts[from].runs != runs {
            return;
        }
        let reachable = |&t: &usize| self.network.connected(from, t) && self.network.connected(t, from);
        let has_streams =
            |t: &usize| [from, *t].iter().all(|host| !self.network.without_streams.contains(host));
        let Some(target) = self.host_at(to).filter(reachable).filter(has_streams) else {
            self.queue.push(self.now + BROKEN_AFTER, SimEvent::OpenFailed { host: from, stream, runs });
            return;
        };
        if self.hosts[target].gossip.is_none() {
            let refused = self.now + Duration::from_millis(1);
            self.queue.push(refused, SimEvent::OpenFailed { host: from, stream, runs });
            return;
        }
        let conn = self.conns.len();
        let odd = StreamId(conn as u64 * 2 + 3);
        let ends = [(from, stream), (target, odd)].map(|(host, stream)| {
            let runs = self.hosts[host].runs;
            End {
                host,
                runs,
                stream,
                open: true,
                free_at: Mono(0),
                arrives_at: Mono(0),
                owes_first_page: false,
            }
        });
        self.conns.push(Conn { ends, frames: Default::default() });
        self.by_stream.insert((from, stream), (conn, true));
        self.by_stream.insert((target, odd), (conn, false));
        let source = self.address(from);
        self.with(target, |g, now| g.handle_stream_accepted(now, odd, source));
        self.with(from, |g, now| g.handle_stream_opened(now, stream));
    }

    pub(super) fn send_frame(&mut self, host: usize, stream: StreamId, plain: &[u8]) {
        // A download has its own limit. So have all frames if there are bulk transfers.
        let has_own_rate = self.advance_download(host, stream, plain) || self.config.bulk_rate().is_some();
        self.count_frame(host, plain.len(), has_own_rate);
        let Some(&(conn, forward)) = self.by_stream.get(&(host, stream)) else { return };
        let peer = self.conns[conn].ends[usize::from(forward)].host;
        let delay = self.frame_delay(host, peer, plain.len());
        let rate = self.network.stream_rate(host);
        let transfer = Duration::from_secs_f64(plain.len() as f64 / rate);
        let received_at = self.network.frame_passes_downlink_at(self.now, peer, plain.len());
        let own = &mut self.conns[conn].ends[usize::from(!forward)];
        let free = received_at.max(own.free_at.max(self.now) + transfer);
        own.free_at = free;
        let arrives = (free + delay).max(Mono(own.arrives_at.0 + 1));
        own.arrives_at = arrives;
        let bytes: Rc<[u8]> = self.meddled(Way::Frame, plain).into();
        self.queue.push(free, SimEvent::Writable { conn, forward });
        self.conns[conn].frames[usize::from(!forward)].push_back(bytes);
        self.queue.push(arrives, SimEvent::Frame { conn, forward });
    }

    /// Follows a download through the frames that its source sends. Returns whether this frame is part of
    /// one: a page, or the coverage that precedes the first page.
    fn advance_download(&mut self, host: usize, stream: StreamId, plain: &[u8]) -> bool {
        let kind = plain.get(HEADER_BYTES).copied();
        let Some(&(conn, forward)) = self.by_stream.get(&(host, stream)) else { return kind == Some(PAGE) };
        let own = &mut self.conns[conn].ends[usize::from(!forward)];
        match kind {
            Some(PAGE) => {
                own.owes_first_page = false;
                true
            }
            // Otherwise it answers a poll, within the limit of all other traffic.
            Some(COVERAGE) => own.owes_first_page,
            _ => false,
        }
    }

    /// Draws the time that a frame needs to its receiver, with the repetition of lost segments, but without
    /// the time to send its bytes.
    pub(super) fn frame_delay(&mut self, from: usize, to: usize, bytes: usize) -> Duration {
        let mut delay = self.network.draw_path_delay(&mut self.net_rng, from, to);
        for _ in 0..bytes / SEGMENT_BYTES + 1 {
            if self.network.draw_lost(&mut self.net_rng, from, to) {
                delay += RETRANSMIT;
            }
        }
        delay
    }

    /// Counts a frame of this length as sent by a host. `has_own_rate`: the rate of such frames is limited
    /// separately.
    pub(super) fn count_frame(&mut self, host: usize, bytes: usize, has_own_rate: bool) {
        self.hosts[host].stream_bytes += bytes as u64;
        let segments = bytes / SEGMENT_BYTES + 1;
        self.account(host, bytes + self.config.seal_bytes + segments * SEGMENT_OVERHEAD, has_own_rate);
    }

    pub(super) fn frame(&mut self, conn: usize, forward: bool) {
        let end = self.conns[conn].ends[usize::from(forward)];
        let sender = self.conns[conn].ends[usize::from(!forward)].host;
        let connected = self.network.connected(sender, end.host);
        if connected && (self.hosts[end.host].is_stalled() || self.hosts[sender].holds_sends()) {
            let later = self.now + Duration::from_millis(50);
            self.queue.push(later, SimEvent::Frame { conn, forward });
            return;
        }
        let Some(bytes) = self.conns[conn].frames[usize::from(!forward)].pop_front() else { return };
        self.trace_step(3, end.host, sender as u64, &bytes);
        if !connected {
            let later = self.now + BROKEN_AFTER;
            self.queue.push(later, SimEvent::Closed { conn, forward });
            self.queue.push(later, SimEvent::Closed { conn, forward: !forward });
        } else if end.open && self.hosts[end.host].runs == end.runs {
            self.hosts[end.host].received_bytes += bytes.len() as u64;
            self.conns[conn].ends[usize::from(forward)].owes_first_page |=
                bytes.get(HEADER_BYTES) == Some(&PULL);
            self.with(end.host, |g, now| g.handle_frame(now, end.stream, &bytes));
        }
    }

    pub(super) fn writable(&mut self, conn: usize, forward: bool) {
        let end = self.conns[conn].ends[usize::from(!forward)];
        if self.hosts[end.host].is_stalled() {
            let later = self.now + Duration::from_millis(50);
            self.queue.push(later, SimEvent::Writable { conn, forward });
        } else if end.open && self.hosts[end.host].runs == end.runs {
            self.with(end.host, |g, now| g.handle_stream_writable(now, end.stream));
        }
    }

    pub(super) fn close_stream(&mut self, host: usize, stream: StreamId) {
        let Some((conn, forward)) = self.by_stream.remove(&(host, stream)) else { return };
        self.conns[conn].ends[usize::from(!forward)].open = false;
        let peer = self.conns[conn].ends[usize::from(forward)].host;
        let delay = self.network.draw_path_delay(&mut self.net_rng, host, peer);
        let own = &self.conns[conn].ends[usize::from(!forward)];
        let after = (own.arrives_at + Duration::from_nanos(1)).max(own.free_at.max(self.now) + delay);
        self.queue.push(after, SimEvent::Closed { conn, forward });
    }

    /// Closes all streams of a host, and returns them.
    pub(super) fn close_streams_of(&mut self, host: usize) -> Vec<StreamId> {
        let own = (host, StreamId(0))..=(host, StreamId(u64::MAX));
        let gone: Vec<StreamId> = self.by_stream.range(own).map(|(&(_, s), _)| s).collect();
        for &stream in &gone {
            self.close_stream(host, stream);
        }
        gone
    }

    /// Breaks the streams for state of a host, and adds it to [`Network::without_streams`](crate::Network).
    pub fn block_state_streams(&mut self, host: usize) {
        self.network.without_streams.insert(host);
        let broken = self.close_streams_of(host);
        self.report_broken(host, broken);
    }

    /// Lets the process of a host know, after a while, that these streams are broken.
    pub(super) fn report_broken(&mut self, host: usize, streams: Vec<StreamId>) {
        let runs = self.hosts[host].runs;
        for stream in streams {
            self.queue.push(self.now + BROKEN_AFTER, SimEvent::OpenFailed { host, stream, runs });
        }
    }

    pub(super) fn closed(&mut self, conn: usize, forward: bool) {
        let end = &mut self.conns[conn].ends[usize::from(forward)];
        let was = std::mem::replace(&mut end.open, false);
        let end = *end;
        if was && self.by_stream.remove(&(end.host, end.stream)).is_some() {
            self.with(end.host, |g, now| g.handle_stream_closed(now, end.stream));
        }
    }
}
