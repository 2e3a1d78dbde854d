//! Manages the TCP streams between members. They carry large records (`R6`), the initial state for joining
//! members, messages that are too large for a datagram, and bulk transfers.

mod receive;
mod requests;
mod serve;
mod stream;
mod wants;

pub use receive::Delivered;
use wants::Want;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::bucket::Bucket;
use crate::shared::budget::BACKLOG_DELAY_MAX;
use crate::shared::bulk::StreamState;
use crate::shared::config::Config;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::metrics::TransferMetrics;
use crate::shared::output::StreamId;
use crate::shared::record::{Record, RumorId, Tree};
use crate::shared::wire::{Message, Page};
use crate::tables::remove_and_shrink;
use crate::time::{Mono, Now};

use requests::RECORD_STALL_TIMEOUT;
use serve::{LargeRecordLimiter, PAGE_BYTES, pull_rate};
use stream::{OutgoingMessage, QueuedItem, Stream, UpstreamState};

/// Looks up the records that peers request over streams. The engine implements it.
pub trait StreamSource {
    /// Returns the record with this ID, or the newer version that replaced it, and the hop count to send with
    /// it. The hop count is that of the rumor if the record is still being gossiped, and otherwise 200.
    fn record(&mut self, id: RumorId) -> Option<(u8, Record)>;
    /// Like [`StreamSource::record`], for an ID that this member neither remembers nor is receiving.
    fn probable_successor(&mut self, _id: RumorId) -> Option<(u8, Record)> {
        None
    }
    /// The other entries whose ID collides with this record's.
    fn id_collisions(&mut self, _id: RumorId, _of: &Record) -> Vec<Record> {
        Vec::new()
    }
    /// The COVERAGE messages for a peer that downloads the entries (`S7`).
    fn coverage(&self) -> Vec<Message> {
        Vec::new()
    }
    /// The page of members or entries that starts at the key hash `from`. It has up to `bytes_max` bytes, but
    /// includes the first record even if that is larger.
    fn page(&mut self, tree: Tree, from: u64, bytes_max: usize) -> Page;
}

/// An action that [`Transfer`] needs the engine to execute.
#[derive(Clone, PartialEq, Debug)]
pub enum TransferAction {
    /// Open a stream. Locally opened streams have even IDs.
    Open { stream: StreamId, to: SocketAddr },
    /// Send this message as one frame.
    SendFrame { stream: StreamId, message: Message },
    /// Send these messages of a bulk transfer as one frame.
    SendBulk { stream: StreamId, messages: Vec<Message> },
    /// Close a stream.
    Close { stream: StreamId },
    /// Announce to peers a large record that has started to arrive, because this member can forward its parts
    /// before it is complete (`R6`).
    Began { id: RumorId },
    /// Tell a peer that this member no longer has a record that it has announced.
    Missing { to: MemberId, id: RumorId },
    /// No peer delivered this large record, so it is left to anti-entropy.
    GaveUp { id: RumorId },
    /// Some large records could not be fetched, because all peers that announced them are gone. Anti-entropy
    /// should look for them on other peers.
    SourcesGone,
    /// Notify the `join` component that a download of the member list or the entries did not complete.
    PullFailed {
        tree: Tree,
        /// Whether the peer rejected the download because it is already serving too many.
        busy: bool,
    },
    /// A message from [`Transfer::send`] was not sent, because the stream broke or could not be opened.
    SendFailed { to: MemberId, message: Message },
}

/// Maximum outgoing streams.
const OUTGOING_STREAMS_MAX: usize = 64;
/// Maximum incoming streams. At the limit, a new stream replaces the one that has been idle longest.
const INCOMING_STREAMS_MAX: usize = 256;
/// Maximum streams in each direction that are busy with the application's messages. The other half stays
/// available for replication and joins.
const OUTGOING_MESSAGE_STREAMS_MAX: usize = OUTGOING_STREAMS_MAX / 2;
const INCOMING_MESSAGE_STREAMS_MAX: usize = INCOMING_STREAMS_MAX / 2;
/// Maximum large records fetched concurrently, and also served concurrently (`R6`).
const CONCURRENT_RECORDS_MAX: usize = 4;
/// Large records no longer count as backlogged once no send has waited for bandwidth for this long. Waiting
/// sends retry at least every 50 ms, so by then all of them have completed.
const BACKLOG_TTL: Duration = Duration::from_millis(200);
/// Maximum joining members that may download the state from this member concurrently.
const PULLS_SERVED_MAX: usize = 16;
/// Maximum messages queued on one stream.
const QUEUED_MESSAGES_MAX: usize = 32;
/// Maximum responses queued on one stream. They include the acknowledgements for a full window of batches
/// (`T17`), so only a peer that ignores flow control reaches this.
const QUEUED_RESPONSES_MAX: usize = 128;
/// Idle timeout of outgoing streams.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle timeout of incoming streams. It exceeds [`IDLE_TIMEOUT`], so that the two ends do not close
/// simultaneously.
const ACCEPTED_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for connecting a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// A stream is considered broken if an expected frame takes this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The state machine for all of the engine's streams.
#[derive(Default)]
pub struct Transfer {
    actions: VecDeque<TransferAction>,
    pub metrics: TransferMetrics,
    /// The name and maximum of each limit that has rejected work, until the health check takes them.
    pub reached_limits: BTreeSet<(&'static str, usize)>,
    wants_max: usize,
    waiting_max: usize,
    page_bytes_max: usize,
    next_stream: u64,
    /// Boxed, because a B-tree node has space for eleven values, and most members have at most one stream.
    streams: BTreeMap<StreamId, Box<Stream>>,
    by_address: BTreeMap<SocketAddr, StreamId>,
    wants: BTreeMap<RumorId, Want>,
    /// Missing large records that anti-entropy found while `wants` was full, each with a peer that has the
    /// record.
    waiting: BTreeMap<RumorId, MemberId>,
    pulls: BTreeMap<Tree, StreamId>,
    /// Streams that may have something to send now.
    ready: BTreeSet<StreamId>,
    /// Streams that are waiting for bandwidth until `wake_at`.
    blocked: BTreeSet<StreamId>,
    wake_at: Mono,
    pull_rate: Bucket,
    large_record_limiter: LargeRecordLimiter,
    /// The first and the latest time that a send had to wait for bandwidth. A gap longer than [`BACKLOG_TTL`]
    /// starts a new period.
    backlog: Option<(Mono, Mono)>,
    /// Counts the frames sent for large records and messages, to schedule the streams fairly.
    frames_sent: u64,
    /// If set, large records are served only to this peer, so that a leaving member can offload them
    /// quickly.
    reserved: Option<MemberId>,
    value_bytes_max: usize,
    /// Maximum size of a message that arrives in parts.
    parts_bytes_max: usize,
}

impl Transfer {
    pub fn new(config: &Config, now: Now) -> Transfer {
        Transfer {
            wants_max: config.limits.wants_max,
            waiting_max: config.limits.needs_max,
            page_bytes_max: PAGE_BYTES.min(config.frame_bytes_max() / 2),
            next_stream: 2,
            wake_at: Mono::FAR,
            pull_rate: pull_rate(now.mono),
            large_record_limiter: LargeRecordLimiter::new(config.datagram_rate(), now.mono),
            value_bytes_max: config.limits.value_bytes_max,
            parts_bytes_max: config.frame_bytes_max(),
            ..Transfer::default()
        }
    }

    /// Starts downloading all members or entries from the peer at `address`, beginning at the key hash
    /// `cursor`. An unfinished download of the same tree is assumed to have stalled, and its stream is
    /// closed.
    pub fn pull(
        &mut self,
        now: Now,
        tree: Tree,
        address: SocketAddr,
        cursor: u64,
        member_table: &MemberTable,
    ) {
        if let Some(stalled) = remove_and_shrink(&mut self.pulls, &tree) {
            self.close(now, stalled, member_table);
        }
        match self.stream_to(now.mono, address) {
            Some(stream) => {
                self.queue(now.mono, stream, QueuedItem::Control(Message::Pull { tree, cursor }));
                self.pulls.insert(tree, stream);
            }
            None => self.actions.push_back(TransferAction::PullFailed { tree, busy: false }),
        }
    }

    /// Whether large records have been short of bandwidth for over [`BACKLOG_DELAY_MAX`], so that a new one
    /// would be delayed too.
    pub fn is_backlogged(&self, now: Mono) -> bool {
        let lasts = |(since, latest): (Mono, Mono)| latest.since(since) > BACKLOG_DELAY_MAX;
        self.backlog.is_some_and(|period| lasts(period) && now.since(period.1) <= BACKLOG_TTL)
    }

    /// Serves large records only to `member`, or to all peers again if `None`. The other peers then get the
    /// records from that member (`J5`).
    pub fn reserve_for(&mut self, member: Option<MemberId>) {
        self.reserved = member;
    }

    /// Queues an item on a stream.
    fn queue(&mut self, now: Mono, stream: StreamId, item: QueuedItem) {
        if let Some(s) = self.streams.get_mut(&stream) {
            s.restart_idle_time(now);
            s.queue.push_back(item);
            self.ready.insert(stream);
        }
    }

    /// Sends a message to a known peer over a stream, as soon as the bandwidth budget for entries allows.
    /// Emits [`TransferAction::SendFailed`] on failure. Does nothing if the same message is already queued
    /// for that peer.
    pub fn send(&mut self, now: Now, to: MemberId, message: Message, member_table: &MemberTable) {
        let address = member_table.profile(to).map(|p| p.address);
        let address = address.filter(|a| !message.is_from_application() || self.admits_message_to(*a));
        let stream = address.and_then(|a| self.stream_to(now.mono, a));
        match stream.and_then(|id| Some((id, self.streams.get(&id)?))) {
            Some((_, s)) if s.queue.len() < QUEUED_MESSAGES_MAX && s.has_queued_duplicate(&message) => {}
            Some((id, s)) if s.queue.len() < QUEUED_MESSAGES_MAX => {
                self.queue(now.mono, id, QueuedItem::Push { to, message });
            }
            full => {
                self.reached_limits
                    .extend(full.map(|_| ("messages queued on a gossip stream", QUEUED_MESSAGES_MAX)));
                self.actions.push_back(TransferAction::SendFailed { to, message });
            }
        }
    }

    /// Whether half of the send queue to `to` is in use. The rest is for messages that have no other route.
    pub fn is_crowded(&self, to: MemberId, member_table: &MemberTable) -> bool {
        let stream =
            member_table.profile(to).and_then(|peer| self.streams.get(self.by_address.get(&peer.address)?));
        stream.is_some_and(|stream| 2 * stream.queue.len() >= QUEUED_MESSAGES_MAX)
    }

    /// Whether a message of the application is queued on this stream, or has parts left to send.
    pub fn has_application_messages(&self, stream: StreamId) -> bool {
        self.streams.get(&stream).is_some_and(|s| s.has_application_messages())
    }

    /// Whether a message of the application may occupy the outgoing stream to `address`.
    fn admits_message_to(&mut self, address: SocketAddr) -> bool {
        let others = self.streams.values().filter(|s| s.address != address && s.has_application_messages());
        let is_full = others.count() >= OUTGOING_MESSAGE_STREAMS_MAX;
        if is_full {
            self.reached_limits
                .insert(("outgoing gossip streams with messages", OUTGOING_MESSAGE_STREAMS_MAX));
        }
        !is_full
    }

    /// Sends a response on the stream that the peer `to` opened, or falls back to [`Transfer::send`] if there
    /// is none.
    ///
    /// Responses wait for bandwidth too, because all members may send a request at the same time. A broken
    /// stream is not reported, because the peer retries.
    pub fn answer(&mut self, now: Now, to: MemberId, message: Message, member_table: &MemberTable) {
        let theirs =
            |s: &Stream| !s.opened_here && s.peer == Some(to) && s.queue.len() < QUEUED_RESPONSES_MAX;
        let requested = self.streams.iter().filter(|(_, s)| theirs(s)).max_by_key(|(_, s)| s.active_at);
        match requested.map(|(stream, _)| *stream) {
            Some(stream) => self.queue(now.mono, stream, QueuedItem::Answer(message)),
            None => self.send(now, to, message, member_table),
        }
    }

    /// Whether [`Transfer::poll_action`] may have anything to do.
    pub fn has_work(&self) -> bool {
        !self.actions.is_empty() || !self.ready.is_empty()
    }

    /// Whether a stream is ready for the next frame of a bulk transfer, which is a batch of entries or
    /// anti-entropy traffic.
    pub fn bulk_state(&self, stream: StreamId) -> StreamState {
        match self.streams.get(&stream) {
            None => StreamState::Closed,
            Some(s) if !s.open => StreamState::Connecting,
            Some(s) if s.bulk.is_some() => StreamState::Busy,
            Some(_) => StreamState::Ready,
        }
    }

    /// Queues a frame of a bulk transfer on a stream that is [`StreamState::Ready`].
    pub fn send_bulk(&mut self, now: Mono, stream: StreamId, messages: Vec<Message>) {
        if let Some(s) = self.streams.get_mut(&stream) {
            s.restart_idle_time(now);
            s.bulk = Some(messages);
            self.ready.insert(stream);
        }
    }

    /// Sends a short response without waiting for bandwidth. Closes the stream if the peer is not reading its
    /// responses.
    pub fn reply(&mut self, now: Now, stream: StreamId, message: Message, member_table: &MemberTable) {
        if self.streams.get(&stream).is_some_and(|s| s.queue.len() >= QUEUED_RESPONSES_MAX) {
            return self.refuse(now, stream, member_table);
        }
        self.queue(now.mono, stream, QueuedItem::Control(message));
    }

    /// Returns the outgoing stream to an address, opening it if necessary. Returns `None` if the limit is
    /// reached and no stream is idle.
    pub fn stream_to(&mut self, now: Mono, address: SocketAddr) -> Option<StreamId> {
        if let Some(&stream) = self.by_address.get(&address) {
            return Some(stream);
        }
        if self.by_address.len() >= OUTGOING_STREAMS_MAX && !self.close_longest_idle(true) {
            self.reached_limits.insert(("outgoing gossip streams", OUTGOING_STREAMS_MAX));
            return None;
        }
        let stream = StreamId(self.next_stream);
        self.next_stream += 2;
        self.streams.insert(stream, Box::new(Stream::new(now, address, true)));
        self.by_address.insert(address, stream);
        self.metrics.streams_opened += 1;
        self.actions.push_back(TransferAction::Open { stream, to: address });
        Some(stream)
    }

    /// Closes the outgoing or incoming stream that has been idle longest. Returns false if none is idle.
    fn close_longest_idle(&mut self, opened_here: bool) -> bool {
        let is_idle = |id: &StreamId, s: &Stream| {
            // The first frame of a new incoming stream is still on its way to the engine.
            let is_receiving = !s.opened_here && (s.peer.is_none() || !s.parts.is_empty());
            s.is_idle() && !is_receiving && !self.pulls.values().any(|p| p == id)
        };
        let idle = self.streams.iter().filter(|(id, s)| s.opened_here == opened_here && is_idle(id, s));
        let Some(stream) = idle.min_by_key(|(_, s)| s.active_at).map(|(id, _)| *id) else { return false };
        self.remove(stream);
        self.actions.push_back(TransferAction::Close { stream });
        true
    }

    fn remove(&mut self, stream: StreamId) -> Option<Box<Stream>> {
        let s = remove_and_shrink(&mut self.streams, &stream)?;
        self.ready.remove(&stream);
        self.blocked.remove(&stream);
        if s.opened_here {
            remove_and_shrink(&mut self.by_address, &s.address);
        }
        Some(s)
    }

    /// Handles an outgoing stream that has connected.
    pub fn handle_opened(&mut self, now: Now, stream: StreamId) {
        if let Some(s) = self.streams.get_mut(&stream) {
            s.open = true;
            s.requested.record_progress(now.mono);
            s.active_at = now.mono;
            self.ready.insert(stream);
        }
    }

    /// Handles an incoming stream that the runtime has accepted.
    pub fn handle_accepted(&mut self, now: Now, stream: StreamId, from: SocketAddr) {
        let accepted = self.streams.values().filter(|s| !s.opened_here).count();
        let is_full = accepted >= INCOMING_STREAMS_MAX && !self.close_longest_idle(false);
        if is_full {
            self.reached_limits.insert(("incoming gossip streams", INCOMING_STREAMS_MAX));
        }
        if is_full || self.streams.contains_key(&stream) {
            self.metrics.streams_refused += 1;
            self.actions.push_back(TransferAction::Close { stream });
            return;
        }
        self.metrics.streams_accepted += 1;
        self.streams.insert(stream, Box::new(Stream::new(now.mono, from, false)));
    }

    /// Marks a stream as ready for the next frame, after the last one was written.
    pub fn handle_writable(&mut self, now: Now, stream: StreamId) {
        if let Some(s) = self.streams.get_mut(&stream) {
            s.in_flight = false;
            s.sending_record = false;
            s.active_at = now.mono;
            self.ready.insert(stream);
        }
    }

    /// Handles a closed or broken stream, and fails or reschedules the work that was on it.
    pub fn handle_closed(&mut self, now: Now, stream: StreamId, member_table: &MemberTable) {
        let Some(s) = self.remove(stream) else { return };
        self.forward(stream, &[], Some(UpstreamState::Broken));
        self.record_lost_requests(now.mono, s.requested.ids());
        let failed: Vec<Tree> = self.pulls.iter().filter(|(_, p)| **p == stream).map(|(t, _)| *t).collect();
        for tree in failed {
            remove_and_shrink(&mut self.pulls, &tree);
            self.actions.push_back(TransferAction::PullFailed { tree, busy: false });
        }
        if let Some(OutgoingMessage { message, to: Some(to), .. }) = s.sending {
            self.actions.push_back(TransferAction::SendFailed { to, message });
        }
        for out in s.queue {
            if let QueuedItem::Push { to, message } = out {
                self.actions.push_back(TransferAction::SendFailed { to, message });
            }
        }
        self.start_due_fetches(now.mono, member_table);
    }

    fn close(&mut self, now: Now, stream: StreamId, member_table: &MemberTable) {
        self.actions.push_back(TransferAction::Close { stream });
        self.handle_closed(now, stream, member_table);
    }

    /// Closes the stream to a peer that was declared dead, so that the records expected from it are requested
    /// from other peers.
    pub fn handle_dead(&mut self, now: Now, address: SocketAddr, member_table: &MemberTable) {
        if let Some(&stream) = self.by_address.get(&address) {
            self.close(now, stream, member_table);
        }
    }

    /// Closes all streams, because this member is taking a new ID and they belong to the old one.
    pub fn close_all(&mut self, now: Now, member_table: &MemberTable) {
        let all: Vec<StreamId> = self.streams.keys().copied().collect();
        all.into_iter().for_each(|stream| self.close(now, stream, member_table));
    }

    /// Closes a stream whose frame was malformed or came from an unknown member.
    pub fn refuse(&mut self, now: Now, stream: StreamId, member_table: &MemberTable) {
        if self.streams.contains_key(&stream) {
            self.metrics.streams_refused += 1;
            self.close(now, stream, member_table);
        }
    }

    fn stream_timeout_at(&self, id: StreamId, s: &Stream) -> Mono {
        let wait = if !s.open {
            OPEN_TIMEOUT
        } else if s.in_flight || self.pulls.values().any(|p| *p == id) {
            STALL_TIMEOUT
        } else if !s.is_idle() {
            return Mono::FAR;
        } else if s.opened_here {
            IDLE_TIMEOUT
        } else {
            ACCEPTED_IDLE_TIMEOUT
        };
        s.active_at + wait
    }

    /// Fails the requests for records that have timed out. Their stream stays open only if it still delivers
    /// other frames, or has the longer timeout of a state download.
    fn fail_overdue_requests(&mut self, now: Now, member_table: &MemberTable) {
        let overdue = self.streams.iter().filter(|(_, s)| s.requested.deadline() <= now.mono);
        let overdue: Vec<StreamId> = overdue.map(|(stream, _)| *stream).collect();
        for stream in overdue {
            let Some(s) = self.streams.get_mut(&stream) else { continue };
            if s.received_at + RECORD_STALL_TIMEOUT <= now.mono && !self.pulls.values().any(|p| *p == stream)
            {
                self.close(now, stream, member_table);
                continue;
            }
            let lost = std::mem::take(&mut s.requested);
            s.arriving_record = None;
            self.forward(stream, &[], Some(UpstreamState::Broken));
            self.record_lost_requests(now.mono, lost.ids());
        }
    }

    /// When [`Transfer::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        let timeouts =
            self.streams.iter().map(|(id, s)| self.stream_timeout_at(*id, s).min(s.requested.deadline()));
        let streams = timeouts.min().unwrap_or(Mono::FAR);
        let wake = if self.blocked.is_empty() { Mono::FAR } else { self.wake_at };
        streams.min(self.next_fetch_at()).min(wake)
    }

    /// Closes idle and stalled streams, retries missing records, and resumes the streams that were waiting
    /// for bandwidth.
    pub fn handle_timeout(&mut self, now: Now, member_table: &MemberTable) {
        if self.wake_at <= now.mono {
            self.wake_at = Mono::FAR;
            self.ready.append(&mut self.blocked);
        }
        self.fail_overdue_requests(now, member_table);
        let streams = self.streams.iter();
        let due: Vec<StreamId> = streams
            .filter(|(id, s)| self.stream_timeout_at(**id, s) <= now.mono)
            .map(|(id, _)| *id)
            .collect();
        due.into_iter().for_each(|stream| self.close(now, stream, member_table));
        self.start_due_fetches(now.mono, member_table);
    }
}

#[cfg(test)]
mod tests;
