//! Streams between members: large records (`R6`), complete lists for newcomers, messages that are too long for a datagram, and the
//! frames of bulk transfers.
//!
//! - `mod.rs` decides which streams are open
//! - `wants.rs` decides who is asked for large records
//! - `serve.rs` decides what is sent next
//! - `receive.rs` handles messages that arrive
//! - `stream.rs` is the state of one stream

mod receive;
mod serve;
mod stream;
mod wants;

pub use receive::Delivered;
use wants::{STRIKES_BROKEN, Want};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use crate::bucket::Bucket;
use crate::budget::BACKLOG_DELAY_MAX;
use crate::bulk::StreamState;
use crate::config::Config;
use crate::member::MemberId;
use crate::metrics::TransferMetrics;
use crate::output::StreamId;
use crate::record::{Record, RumorId, Tree};
use crate::roster::Roster;
use crate::tables::take_out;
use crate::time::{Mono, Now};
use crate::wire::{Message, Page};

use serve::{LargeRate, PAGE_BYTES, pull_rate};
use stream::{Forwarding, QueuedItem, Sending, Stream};

/// Gives access to the records that other members ask for over streams. The engine implements it.
pub trait StreamSource {
    /// The record with this id, or the newer version that has replaced it, and the hop count to send with it: that of the hot rumor, or
    /// else 200.
    fn record(&mut self, id: RumorId) -> Option<(u8, Record)>;
    /// The other entries that have the same id as this one by chance.
    fn namesakes(&mut self, _id: RumorId, _of: &Record) -> Vec<Record> {
        Vec::new()
    }
    /// The page of members or entries that begins at the key hash `from`. It has at most `bytes_max` bytes, but at least one record unless
    /// none is left.
    fn page(&mut self, tree: Tree, from: u64, bytes_max: usize) -> Page;
}

/// What [`Transfer`] asks the engine to do.
#[derive(Clone, PartialEq, Debug)]
pub enum TransferAction {
    /// Open a stream. Its id is even, as those of all streams opened by this member.
    Open { stream: StreamId, to: SocketAddr },
    /// Send this message as one frame.
    SendFrame { stream: StreamId, message: Message },
    /// Send these messages of a bulk transfer as one frame.
    SendBulk { stream: StreamId, messages: Vec<Message> },
    /// Close a stream.
    Close { stream: StreamId },
    /// Announce a large record that has begun to arrive, because this member can already pass it on (`R6`).
    Began { id: RumorId },
    /// No member delivered a large record. Anti-entropy will bring it.
    GaveUp { id: RumorId },
    /// Records were given up because all members that had announced them are gone. Let anti-entropy look for others that have them.
    SourcesGone,
    /// Tell `join` that a PULL was not answered completely.
    PullFailed {
        tree: Tree,
        /// Whether the reason is that the source serves too many others at present.
        busy: bool,
    },
    /// A message of [`Transfer::send`] was not sent: the stream could not be opened, or broke.
    SendFailed { to: MemberId, message: Message },
}

/// Most streams that this member opens.
const OPENED_MAX: usize = 64;
/// Most streams that this member accepts from others.
const ACCEPTED_MAX: usize = 256;
/// Most large records that this member fetches at once, and most that it serves at once (`R6`).
const RECORDS_MAX: usize = 4;
/// Large records that wait for bandwidth look again every 50 ms at the latest. So after this time without a lack of it they all have left.
const SHORTAGE_TTL: Duration = Duration::from_millis(200);
/// Most PULLs that this member serves at once.
const PULLS_SERVED_MAX: usize = 16;
/// Most messages that wait on one stream.
const QUEUE_MAX: usize = 32;
/// A member closes a stream that it opened after this idle time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The other side waits longer than [`IDLE_TIMEOUT`], so that not both close the stream at once.
const ACCEPTED_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// A stream that is not connected after this time is given up.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// A stream counts as broken if no frame comes for this long although one is expected.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Shorter than [`STALL_TIMEOUT`] for streams on which only records are expected, because other members have them, too. It is long enough
/// for the least share of the bandwidth (`LARGE_SHARE`) to give each of four receivers a piece.
const RECORD_STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// All streams of a member.
#[derive(Default)]
pub struct Transfer {
    actions: VecDeque<TransferAction>,
    pub metrics: TransferMetrics,
    wants_max: usize,
    waiting_max: usize,
    page_bytes_max: usize,
    next_stream: u64,
    /// Boxed, because a node of the map has room for eleven values, and most members have one stream or none.
    streams: BTreeMap<StreamId, Box<Stream>>,
    by_address: BTreeMap<SocketAddr, StreamId>,
    wants: BTreeMap<RumorId, Want>,
    /// Records that anti-entropy found, for which `wants` had no room yet, and who has them.
    waiting: BTreeMap<RumorId, MemberId>,
    pulls: BTreeMap<Tree, StreamId>,
    /// Streams that may have something to send now.
    ready: BTreeSet<StreamId>,
    /// Streams that wait for bandwidth until `wake_at`.
    blocked: BTreeSet<StreamId>,
    wake_at: Mono,
    pull_rate: Bucket,
    large_rate: LargeRate,
    /// Since when large records have waited for bandwidth without a gap of [`SHORTAGE_TTL`], and when one last did.
    short: Option<(Mono, Mono)>,
    /// Counts the frames that large records and messages have used, to give streams their turns.
    turns: u64,
    /// The only member that gets large records at present.
    reserved: Option<MemberId>,
    value_bytes_max: usize,
    /// The longest message that may come in pieces, in bytes.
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
            large_rate: LargeRate::new(config.datagram_rate(), now.mono),
            value_bytes_max: config.limits.value_bytes_max,
            parts_bytes_max: config.frame_bytes_max(),
            ..Transfer::default()
        }
    }

    /// Asks the member at `address` by PULL for all members or entries from the key hash `cursor` on. If a PULL of the same kind is still
    /// under way, it has stalled, and its stream is closed.
    pub fn pull(&mut self, now: Now, tree: Tree, address: SocketAddr, cursor: u64, roster: &Roster) {
        if let Some(stalled) = take_out(&mut self.pulls, &tree) {
            self.close(now, stalled, roster);
        }
        match self.stream_to(now.mono, address) {
            Some(stream) => {
                self.queue(now.mono, stream, QueuedItem::Control(Message::Pull { tree, cursor }));
                self.pulls.insert(tree, stream);
            }
            None => self.actions.push_back(TransferAction::PullFailed { tree, busy: false }),
        }
    }

    /// Whether large records have waited for bandwidth for longer than [`BACKLOG_DELAY_MAX`], so that another one would have to wait, too.
    pub fn is_backlogged(&self, now: Mono) -> bool {
        let lasts = |(since, latest): (Mono, Mono)| latest.since(since) > BACKLOG_DELAY_MAX;
        self.short.is_some_and(|short| lasts(short) && now.since(short.1) <= SHORTAGE_TTL)
    }

    /// Serves large records to this member alone from now on, or with None to all again. The others get them from that member (`J5`).
    pub fn reserve_for(&mut self, member: Option<MemberId>) {
        self.reserved = member;
    }

    /// Queues something on a stream.
    fn queue(&mut self, now: Mono, stream: StreamId, item: QueuedItem) {
        if let Some(s) = self.streams.get_mut(&stream) {
            s.restart_idle_time(now);
            s.queue.push_back(item);
            self.ready.insert(stream);
        }
    }

    /// Sends a message over a stream to a known member, as soon as the budget for entries allows. If that is not possible,
    /// [`TransferAction::SendFailed`] follows. Does nothing if the same message is still on its way to that member.
    pub fn send(&mut self, now: Now, to: MemberId, message: Message, roster: &Roster) {
        let address = roster.profile(to).map(|p| p.address);
        let stream = address.and_then(|a| self.stream_to(now.mono, a));
        match stream.and_then(|id| Some((id, self.streams.get(&id)?))) {
            Some((_, s)) if s.queue.len() < QUEUE_MAX && s.has(&message) => {}
            Some((id, s)) if s.queue.len() < QUEUE_MAX => {
                self.queue(now.mono, id, QueuedItem::Push { to, message });
            }
            _ => self.actions.push_back(TransferAction::SendFailed { to, message }),
        }
    }

    /// Answers on the stream that the member `to` has opened, or as [`Transfer::send`] does if that is closed. It waits for the budget
    /// too, because all members of a cluster may ask at once. If the stream breaks, no action follows, because the member asks again.
    pub fn answer(&mut self, now: Now, to: MemberId, message: Message, roster: &Roster) {
        let theirs = |s: &Stream| !s.opened_here && s.peer == Some(to) && s.queue.len() < QUEUE_MAX;
        let asked = self.streams.iter().filter(|(_, s)| theirs(s)).max_by_key(|(_, s)| s.active_at);
        match asked.map(|(stream, _)| *stream) {
            Some(stream) => self.queue(now.mono, stream, QueuedItem::Answer(message)),
            None => self.send(now, to, message, roster),
        }
    }

    /// Whether [`Transfer::poll_action`] has something to look at.
    pub fn has_work(&self) -> bool {
        !self.actions.is_empty() || !self.ready.is_empty()
    }

    /// Whether a stream can take a frame of a bulk transfer.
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

    /// Sends a short answer that the budget does not hold back. Closes the stream if its peer does not read the answers.
    pub fn reply(&mut self, now: Now, stream: StreamId, message: Message, roster: &Roster) {
        if self.streams.get(&stream).is_some_and(|s| s.queue.len() >= 2 * QUEUE_MAX) {
            return self.refuse(now, stream, roster);
        }
        self.queue(now.mono, stream, QueuedItem::Control(message));
    }

    /// The stream that this member has opened to an address, opened now if need be. None if there are too many, and none is idle.
    pub fn stream_to(&mut self, now: Mono, address: SocketAddr) -> Option<StreamId> {
        if let Some(&stream) = self.by_address.get(&address) {
            return Some(stream);
        }
        if self.by_address.len() >= OPENED_MAX {
            let pulls = &self.pulls;
            let idle = self
                .streams
                .iter()
                .filter(|(id, s)| s.opened_here && s.is_idle() && !pulls.values().any(|p| p == *id));
            let oldest = idle.min_by_key(|(_, s)| s.active_at).map(|(id, _)| *id)?;
            self.remove(oldest);
            self.actions.push_back(TransferAction::Close { stream: oldest });
        }
        let stream = StreamId(self.next_stream);
        self.next_stream += 2;
        self.streams.insert(stream, Box::new(Stream::new(now, address, true)));
        self.by_address.insert(address, stream);
        self.metrics.streams_opened += 1;
        self.actions.push_back(TransferAction::Open { stream, to: address });
        Some(stream)
    }

    fn remove(&mut self, stream: StreamId) -> Option<Box<Stream>> {
        let s = take_out(&mut self.streams, &stream)?;
        self.ready.remove(&stream);
        self.blocked.remove(&stream);
        if s.opened_here {
            take_out(&mut self.by_address, &s.address);
        }
        Some(s)
    }

    /// A stream that this member opened is connected.
    pub fn handle_opened(&mut self, now: Now, stream: StreamId) {
        if let Some(s) = self.streams.get_mut(&stream) {
            s.open = true;
            s.active_at = now.mono;
            self.ready.insert(stream);
        }
    }

    /// The host accepted a stream that another member opened.
    pub fn handle_accepted(&mut self, now: Now, stream: StreamId, from: SocketAddr) {
        let accepted = self.streams.values().filter(|s| !s.opened_here).count();
        if accepted >= ACCEPTED_MAX || self.streams.contains_key(&stream) {
            self.metrics.streams_refused += 1;
            self.actions.push_back(TransferAction::Close { stream });
            return;
        }
        self.metrics.streams_accepted += 1;
        self.streams.insert(stream, Box::new(Stream::new(now.mono, from, false)));
    }

    /// The last frame has been written, so the stream can take the next one.
    pub fn handle_writable(&mut self, now: Now, stream: StreamId) {
        if let Some(s) = self.streams.get_mut(&stream) {
            s.in_flight = false;
            s.sending_record = false;
            s.active_at = now.mono;
            self.ready.insert(stream);
        }
    }

    /// A stream was closed or broke.
    pub fn handle_closed(&mut self, now: Now, stream: StreamId, roster: &Roster) {
        let Some(s) = self.remove(stream) else { return };
        self.pass_on(stream, &[], Some(Forwarding::Broken));
        for &id in &s.requested {
            self.strike(now.mono, id, STRIKES_BROKEN);
        }
        let failed: Vec<Tree> = self.pulls.iter().filter(|(_, p)| **p == stream).map(|(t, _)| *t).collect();
        for tree in failed {
            take_out(&mut self.pulls, &tree);
            self.actions.push_back(TransferAction::PullFailed { tree, busy: false });
        }
        if let Some(Sending { message, to: Some(to), .. }) = s.sending {
            self.actions.push_back(TransferAction::SendFailed { to, message });
        }
        for out in s.queue {
            if let QueuedItem::Push { to, message } = out {
                self.actions.push_back(TransferAction::SendFailed { to, message });
            }
        }
        self.start_wants(now.mono, roster);
    }

    /// Closes a stream.
    fn close(&mut self, now: Now, stream: StreamId, roster: &Roster) {
        self.actions.push_back(TransferAction::Close { stream });
        self.handle_closed(now, stream, roster);
    }

    /// The member at this address was declared dead. Closes the stream to it, so that other members are asked for the missing records.
    pub fn handle_dead(&mut self, now: Now, address: SocketAddr, roster: &Roster) {
        if let Some(&stream) = self.by_address.get(&address) {
            self.close(now, stream, roster);
        }
    }

    /// Closes all streams, because this member takes a new id and they belong to the old one.
    pub fn close_all(&mut self, now: Now, roster: &Roster) {
        let all: Vec<StreamId> = self.streams.keys().copied().collect();
        all.into_iter().for_each(|stream| self.close(now, stream, roster));
    }

    /// Closes a stream whose frame was malformed or came from an unknown member.
    pub fn refuse(&mut self, now: Now, stream: StreamId, roster: &Roster) {
        if self.streams.contains_key(&stream) {
            self.metrics.streams_refused += 1;
            self.close(now, stream, roster);
        }
    }

    fn due_at(&self, id: StreamId, s: &Stream) -> Mono {
        let wait = if !s.open {
            OPEN_TIMEOUT
        } else if s.in_flight || self.pulls.values().any(|p| *p == id) {
            STALL_TIMEOUT
        } else if !s.requested.is_empty() {
            RECORD_STALL_TIMEOUT
        } else if !s.is_idle() {
            return Mono::FAR;
        } else if s.opened_here {
            IDLE_TIMEOUT
        } else {
            ACCEPTED_IDLE_TIMEOUT
        };
        s.active_at + wait
    }

    /// When [`Transfer::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        let streams = self.streams.iter().map(|(id, s)| self.due_at(*id, s)).min().unwrap_or(Mono::FAR);
        let wake = if self.blocked.is_empty() { Mono::FAR } else { self.wake_at };
        streams.min(self.next_want()).min(wake)
    }

    /// Closes streams that were idle or silent for too long, asks again for missing records, and goes on with streams that waited for
    /// bandwidth.
    pub fn handle_timeout(&mut self, now: Now, roster: &Roster) {
        if self.wake_at <= now.mono {
            self.wake_at = Mono::FAR;
            self.ready.append(&mut self.blocked);
        }
        let streams = self.streams.iter();
        let due: Vec<StreamId> =
            streams.filter(|(id, s)| self.due_at(**id, s) <= now.mono).map(|(id, _)| *id).collect();
        due.into_iter().for_each(|stream| self.close(now, stream, roster));
        self.start_wants(now.mono, roster);
    }
}

#[cfg(test)]
mod tests;
