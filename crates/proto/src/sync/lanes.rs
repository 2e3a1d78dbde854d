//! Anti-entropy over TCP (`S9`). A session that finds many differences switches to a stream, which carries
//! the same messages in larger frames.

use std::collections::BTreeMap;
use std::time::Duration;

use super::outgoing::Outgoing;
use super::{RepairSource, Sync};
use crate::bulk::{BulkStreams, StreamState};
use crate::member::{MemberId, REPAIRS_BY_STREAM};
use crate::output::StreamId;
use crate::tables::take_out;
use crate::time::{Mono, Now};
use crate::wire::Message;

/// Maximum payload of a frame.
pub(super) const FRAME_ROOM: usize = 24_000;
/// Maximum open streams. A further peer's stream is closed, and that peer continues by datagram.
const LANES_MAX: usize = 16;
/// A stream is closed after this much silence, unless the local session uses it or records are outstanding.
const IDLE: Duration = Duration::from_secs(1);
/// Minimum response timeout while a stream is open, because frames are never lost but can queue behind each
/// other.
const WAIT_MIN: Duration = Duration::from_millis(250);
/// Minimum timeout for a record requested on a stream. Such a record is late rather than lost, so a retry
/// would deliver it twice.
const RECORD_WAIT_MIN: Duration = Duration::from_secs(4);
/// A session switches to a stream once this many records are waiting to be fetched.
const FETCHED_MIN: usize = 1_024;
/// Maximum peers remembered as having a failed stream.
pub(super) const FAILED_MAX: usize = 64;
/// How long sessions with a peer use datagrams after its stream has failed.
pub(super) const FAILED_FOR: Duration = Duration::from_secs(30);

/// A stream that carries all anti-entropy messages to one peer.
pub(super) struct Lane {
    stream: StreamId,
    pub outgoing: Outgoing,
    active_at: Mono,
    /// Whether a frame has arrived, which shows that the peer uses the stream too.
    pub has_received: bool,
}

/// The transport that a session uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Datagrams,
    /// The session continues by datagram until this stream connects, which never happens if TCP is blocked.
    Connecting(StreamId),
    Lane,
    /// No stream is available for this session.
    DatagramsOnly,
}

/// Returns the timeout for a requested record, as a function of the peer.
pub(super) fn record_wait(
    lanes: &BTreeMap<MemberId, Lane>,
    datagram_wait: Duration,
) -> impl Fn(MemberId) -> Duration {
    move |peer| if lanes.contains_key(&peer) { datagram_wait.max(RECORD_WAIT_MIN) } else { datagram_wait }
}

impl Sync {
    /// Registers a received frame, so that responses use the same stream. Returns `false` if too many streams
    /// are open.
    pub fn handle_frame(&mut self, now: Now, from: MemberId, stream: StreamId) -> bool {
        self.lane_to(now.mono, from, stream).map(|lane| lane.has_received = true).is_some()
    }

    fn lane_to(&mut self, now: Mono, peer: MemberId, stream: StreamId) -> Option<&mut Lane> {
        if self.lanes.len() >= LANES_MAX && !self.lanes.contains_key(&peer) {
            return None;
        }
        let new = || Lane { stream, outgoing: Outgoing::of_lane(), active_at: now, has_received: false };
        let lane = self.lanes.entry(peer).or_insert_with(new);
        lane.active_at = now;
        Some(lane)
    }

    /// The response timeout.
    pub(super) fn wait(&self) -> Duration {
        if self.lanes.is_empty() { self.datagram_wait } else { self.datagram_wait.max(WAIT_MIN) }
    }

    /// The queue of messages for this peer.
    pub(super) fn outgoing_to(&mut self, peer: MemberId) -> &mut Outgoing {
        self.lanes.get_mut(&peer).map_or(&mut self.outgoing, |lane| &mut lane.outgoing)
    }

    /// Maximum payload of a datagram or frame to this peer.
    pub(super) fn room_to(&self, peer: MemberId) -> usize {
        if self.lanes.contains_key(&peer) { FRAME_ROOM } else { self.room }
    }

    /// Opens and closes streams, and sends the next frame on each. Returns whether new actions may be
    /// pending.
    pub fn send_frames(
        &mut self,
        now: Now,
        streams: &mut dyn BulkStreams,
        source: &mut RepairSource<'_>,
    ) -> bool {
        self.open_lane(now.mono, streams);
        let mut has_acted = false;
        for peer in self.lanes.keys().copied().collect::<Vec<_>>() {
            let is_used =
                self.session.as_ref().is_some_and(|s| s.plan.peer == peer && s.route == Route::Lane);
            let Some(lane) = self.lanes.get_mut(&peer) else { continue };
            let (stream, state) = (lane.stream, streams.state(lane.stream));
            let is_needed = is_used || !lane.outgoing.is_empty() || self.fetches.open(peer) > 0;
            if state == StreamState::Closed || !is_needed && lane.active_at + IDLE <= now.mono {
                if take_out(&mut self.lanes, &peer).is_some_and(|lane| !lane.has_received) {
                    self.failed_lanes.insert(now.mono, peer, ());
                }
                if is_used {
                    self.end(now, false);
                    has_acted = true;
                }
            } else if state == StreamState::Ready && !lane.outgoing.is_empty() {
                let messages = match lane.outgoing.pop_parcel() {
                    Some(messages) => messages,
                    None => self.take_records(now, peer, FRAME_ROOM, true, source),
                };
                self.count_sent(&messages);
                streams.send(stream, std::iter::once(Message::Repair).chain(messages).collect());
                has_acted = true;
            }
        }
        has_acted
    }

    /// Switches the local session to a stream if it has enough work left.
    fn open_lane(&mut self, now: Mono, streams: &mut dyn BulkStreams) {
        let Some(session) = &self.session else { return };
        let peer = session.plan.peer;
        let route = match session.route {
            Route::Datagrams if session.is_large() || self.fetches.open(peer) >= FETCHED_MIN => {
                let has_failed = self.failed_lanes.contains(now, &peer);
                let stream = if has_failed { None } else { streams.open(peer, REPAIRS_BY_STREAM) };
                stream.map_or(Route::DatagramsOnly, Route::Connecting)
            }
            route => route,
        };
        let route = match route {
            Route::Connecting(stream) => match streams.state(stream) {
                StreamState::Connecting => route,
                StreamState::Closed => Route::DatagramsOnly,
                _ => self.lane_to(now, peer, stream).map_or(Route::DatagramsOnly, |_| Route::Lane),
            },
            route => route,
        };
        if let Some(session) = &mut self.session {
            session.route = route;
        }
    }
}
