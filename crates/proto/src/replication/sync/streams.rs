//! Anti-entropy over TCP (`S9`). A session that finds many differences switches to a stream, which carries
//! the same messages in larger frames.

use std::collections::BTreeMap;
use std::time::Duration;

use super::outgoing::SendQueue;
use super::{Reconciler, RepairSource};
use crate::shared::bulk::{BulkStreams, StreamState};
use crate::shared::member::{MemberId, REPAIRS_BY_STREAM};
use crate::shared::output::StreamId;
use crate::shared::wire::Message;
use crate::tables::remove_and_shrink;
use crate::time::{Mono, Now};

/// Maximum size of the anti-entropy messages in one stream frame, in bytes.
pub(super) const FRAME_PAYLOAD_MAX: usize = 24_000;
/// Maximum peers with which anti-entropy uses a stream concurrently. Further peers' streams are closed, and
/// these peers continue by datagram.
const STREAMS_MAX: usize = 16;
/// Anti-entropy stops using a stream after this much silence, unless this member's own session needs it or
/// records are outstanding.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum response timeout while a stream is open, because frames are never lost but can queue behind each
/// other.
const STREAM_RESPONSE_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// Minimum timeout for a record requested on a stream. Such a record is late rather than lost, so a retry
/// would deliver it twice.
const STREAM_RECORD_TIMEOUT_MIN: Duration = Duration::from_secs(4);
/// An anti-entropy session switches from datagrams to a stream once this many records are waiting to be
/// fetched.
const FETCH_STREAM_THRESHOLD: usize = 1_024;
/// Maximum peers remembered as having a failed stream.
pub(super) const FAILED_PEERS_MAX: usize = 64;
/// After the stream to a peer has failed, anti-entropy with that peer uses datagrams for this long.
pub(super) const STREAM_RETRY_DELAY: Duration = Duration::from_secs(30);

/// A stream that carries all anti-entropy messages to one peer.
pub(super) struct SyncStream {
    stream: StreamId,
    pub outgoing: SendQueue,
    active_at: Mono,
    /// Whether a frame has arrived, which shows that the peer uses the stream too.
    pub has_received: bool,
}

/// The transport that an anti-entropy session uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Datagrams,
    /// The session continues by datagram until this stream connects, which never happens if TCP is blocked.
    Connecting(StreamId),
    Stream,
    /// No stream is available for this session.
    DatagramsOnly,
}

/// Returns a function that gives the timeout for a record requested from a peer. The timeout is longer if the
/// peer uses a stream.
pub(super) fn record_timeout(
    sync_streams: &BTreeMap<MemberId, SyncStream>,
    datagram_timeout: Duration,
) -> impl Fn(MemberId) -> Duration {
    move |peer| {
        if sync_streams.contains_key(&peer) {
            datagram_timeout.max(STREAM_RECORD_TIMEOUT_MIN)
        } else {
            datagram_timeout
        }
    }
}

impl Reconciler {
    /// Registers a received frame, so that responses use the same stream. Returns `false` if too many streams
    /// are open.
    pub fn handle_frame(&mut self, now: Now, from: MemberId, stream: StreamId) -> bool {
        let Some(sync_stream) = self.stream_to(now.mono, from, stream) else { return false };
        sync_stream.has_received = true;
        true
    }

    fn stream_to(&mut self, now: Mono, peer: MemberId, stream: StreamId) -> Option<&mut SyncStream> {
        if self.sync_streams.len() >= STREAMS_MAX && !self.sync_streams.contains_key(&peer) {
            return None;
        }
        let new =
            || SyncStream { stream, outgoing: SendQueue::for_stream(), active_at: now, has_received: false };
        let sync_stream = self.sync_streams.entry(peer).or_insert_with(new);
        sync_stream.active_at = now;
        Some(sync_stream)
    }

    /// How long to wait for the response to an anti-entropy request.
    pub(super) fn response_timeout(&self) -> Duration {
        if self.sync_streams.is_empty() {
            self.datagram_timeout
        } else {
            self.datagram_timeout.max(self.round_trip.timeout(STREAM_RESPONSE_TIMEOUT_MIN, 3))
        }
    }

    /// The queue of messages for this peer.
    pub(super) fn outgoing_to(&mut self, peer: MemberId) -> &mut SendQueue {
        self.sync_streams.get_mut(&peer).map_or(&mut self.outgoing, |sync_stream| &mut sync_stream.outgoing)
    }

    /// Maximum payload of a datagram or frame to this peer.
    pub(super) fn max_payload_to(&self, peer: MemberId) -> usize {
        if self.sync_streams.contains_key(&peer) { FRAME_PAYLOAD_MAX } else { self.max_payload }
    }

    /// Opens and closes anti-entropy streams, and sends the next frame on each. Returns whether the caller
    /// should poll for new actions.
    pub fn send_frames(
        &mut self,
        now: Now,
        streams: &mut dyn BulkStreams,
        source: &mut RepairSource<'_>,
    ) -> bool {
        if self.session.is_none() && self.sync_streams.is_empty() {
            return false;
        }
        self.open_stream(now.mono, streams);
        let mut has_acted = false;
        for peer in self.sync_streams.keys().copied().collect::<Vec<_>>() {
            let is_used =
                self.session.as_ref().is_some_and(|s| s.plan.peer == peer && s.route == Route::Stream);
            let Some(sync_stream) = self.sync_streams.get_mut(&peer) else { continue };
            let (stream, state) = (sync_stream.stream, streams.state(sync_stream.stream));
            if streams.round_trip(peer).is_far() {
                self.fetches.far_streams.insert(peer);
            }
            let is_needed =
                is_used || !sync_stream.outgoing.is_empty() || self.fetches.outstanding_count(peer) > 0;
            if state == StreamState::Closed
                || !is_needed
                    && sync_stream.active_at + self.round_trip.timeout(STREAM_IDLE_TIMEOUT, 3) <= now.mono
            {
                self.fetches.far_streams.remove(&peer);
                if remove_and_shrink(&mut self.sync_streams, &peer)
                    .is_some_and(|sync_stream| !sync_stream.has_received)
                {
                    self.failed_streams.insert(now.mono, peer, ());
                }
                if is_used {
                    self.end_session(now, false);
                    has_acted = true;
                }
            } else if state == StreamState::Ready && !sync_stream.outgoing.is_empty() {
                let messages = match sync_stream.outgoing.pop_payload() {
                    Some(messages) => messages,
                    None => self.take_records(now, peer, FRAME_PAYLOAD_MAX, true, source),
                };
                self.count_sent(&messages);
                streams.send(stream, std::iter::once(Message::Repair).chain(messages).collect());
                has_acted = true;
            }
        }
        has_acted
    }

    /// Switches this member's anti-entropy session from datagrams to a stream, if it has enough work left.
    fn open_stream(&mut self, now: Mono, streams: &mut dyn BulkStreams) {
        let Some(session) = &self.session else { return };
        let peer = session.plan.peer;
        let route = match session.route {
            Route::Datagrams
                if session.is_large() || self.fetches.outstanding_count(peer) >= FETCH_STREAM_THRESHOLD =>
            {
                let has_failed = self.failed_streams.contains(now, &peer);
                let stream = if has_failed { None } else { streams.open(peer, REPAIRS_BY_STREAM) };
                stream.map_or(Route::DatagramsOnly, Route::Connecting)
            }
            route => route,
        };
        let route = match route {
            Route::Connecting(stream) => match streams.state(stream) {
                StreamState::Connecting => route,
                StreamState::Closed => Route::DatagramsOnly,
                _ => self.stream_to(now, peer, stream).map_or(Route::DatagramsOnly, |_| Route::Stream),
            },
            route => route,
        };
        if let Some(session) = &mut self.session {
            session.route = route;
        }
    }
}
