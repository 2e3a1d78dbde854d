//! Carries broadcasts and direct messages between hosts, as the runtime does. Each host keeps the messages of
//! its member in a [`Messenger`] and sends them over streams to the messengers of other hosts.

mod calls;
mod trouble;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_messages::{
    Chunk, ExchangeEvent, Frame, KINDS, Malformed, Messenger, MessengerAction, Seal, Settings, Sink, hello,
};
use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::{Peer, VIEW_INTERVAL_MIN, VIEW_TTL, changes_view};
use hearsay_proto::output::Payload;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::{Mono, Stamp};
use hearsay_proto::wire::{self, HEADER_BYTES, Header};
use hearsay_proto::{Event, Gossip};

use super::checksum::Checksum;
use super::event::SimEvent;
use super::requests::RequestEvent;
use super::{Broken, Way, World};

/// Bytes that a stream takes before its reader has read some, unless the world has smaller windows.
const WINDOW_BYTES: usize = 256 << 10;
/// Pause before something that a stalled process could not take is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// The opener gives a stream up if no frame could pass it for this long. Its kernel goes on trying.
const BREAK_AFTER: Duration = Duration::from_secs(15);
/// Longest pause between two tries of a kernel to send what a blocked connection has held for long, and when
/// it gives up.
const BACK_OFF: Duration = Duration::from_secs(120);
const GIVE_UP_AFTER: Duration = Duration::from_secs(900);
/// An attempt to open a stream fails after this.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Probability that a stream breaks at once when the network is cut. Otherwise it goes on if the network
/// heals in time.
const BREAK_CHANCE: f64 = 0.3;
/// Time to hand something from one thread of a process to another.
const THREAD_SWITCH: Duration = Duration::from_micros(20);

/// The messenger of one host, and when it has to be called.
pub(super) struct HostMessenger {
    pub messenger: Messenger,
    /// Time of the next [`World::tick_messenger`] that is scheduled.
    due: Mono,
    view_changed: bool,
    /// When the messenger last got the list of living members; none until the first message.
    view_read_at: Option<Mono>,
}

/// Collects the messages that the subscribers of a host receive, and the stamps for its clock.
#[derive(Default)]
struct Inbox(Vec<Event>, Vec<RequestEvent>, Vec<Stamp>);

impl Sink for Inbox {
    fn message(&mut self, from: &str, topic: &str, payload: &[u8]) {
        let payload = Payload::new(Arc::from(payload), 0);
        self.0.push(Event::BroadcastReceived { from: Arc::from(from), topic: Arc::from(topic), payload });
    }

    /// The context follows the payload after a `|`, where histories check it.
    fn traced(&mut self, from: &str, topic: &str, payload: &[u8], context: &[u8]) {
        self.message(from, topic, &[payload, b"|", context].concat());
    }

    fn exchange_event(&mut self, told: ExchangeEvent<'_>) {
        self.1.push(RequestEvent::from(told));
    }

    fn stamp(&mut self, stamp: Stamp) {
        self.2.push(stamp);
    }
}

#[derive(Clone, Copy, Default)]
struct End {
    host: usize,
    runs: u64,
    id: MemberId,
    /// The number by which the messenger of this host knows the stream.
    stream: u64,
}

/// A stream that one member has opened to another.
#[derive(Default)]
struct MessageStream {
    opener: End,
    acceptor: End,
    /// Frames on their way to the acceptor.
    forth: VecDeque<Frame>,
    /// Frames on their way to the opener. The first one accepts the stream.
    back: VecDeque<Vec<u8>>,
    /// Bytes of the frames in `forth`.
    bytes: usize,
    /// When the last frame to the acceptor arrives.
    last_forth: Mono,
    /// When the last frame to the opener arrives.
    last_back: Mono,
    is_answered: bool,
    /// Since when no frame can pass.
    blocked_since: Option<Mono>,
    /// The opener has given the stream up or has ended, and what it has sent may still arrive.
    is_orphan: bool,
    /// The stream ends when its reader has read everything.
    drains: bool,
}

/// All streams between messengers.
#[derive(Default)]
pub(super) struct MessageStreams {
    all: BTreeMap<u64, MessageStream>,
    /// For each host the newest stream that it has opened to a member.
    opened: BTreeMap<(usize, MemberId), u64>,
    /// For each host the newest stream that it has accepted from a member.
    accepted: BTreeMap<(usize, MemberId), u64>,
    opened_so_far: u64,
    /// Pairs of hosts between which no stream carries anything, though datagrams pass.
    blocked: BTreeSet<(usize, usize)>,
    /// Hosts whose programs keep their event loop busy. Their members live on, but read no streams.
    busy: BTreeSet<usize>,
    /// Hosts whose members have left, and which end all streams in order.
    in_order: BTreeSet<usize>,
    window_bytes: Option<usize>,
}

impl World {
    fn streams_pass(&self, a: usize, b: usize) -> bool {
        self.passes_both_ways(a, b) && !self.message_streams.blocked.contains(&(a.min(b), a.max(b)))
    }

    fn window_bytes(&self) -> usize {
        self.message_streams.window_bytes.unwrap_or(WINDOW_BYTES)
    }

    pub(super) fn make_messenger(&self, host: usize, gossip: &Gossip) -> HostMessenger {
        let config = self.configs.get(&host).unwrap_or(&self.config);
        let fanout = self.fanout.unwrap_or(Settings::new(config).fanout);
        let mut settings = Settings {
            fanout,
            interest: self.interest,
            repairs_skipped: self.broken != Some(Broken::Judging),
            skips_request_dedup: self.broken == Some(Broken::Numbers),
            skips_message_dedup: self.broken == Some(Broken::Mail),
            ..Settings::new(config)
        };
        if let Some(bytes) = self.queue_bytes {
            (settings.queue_bytes_max, settings.backlog_bytes) = (bytes, bytes / 16);
        }
        let seed = self.seed ^ (host as u64) << 20 ^ (self.hosts[host].runs + 1) << 52 ^ 0x6c6f_6773;
        let name = gossip.me().map_or_else(|| Arc::from(""), |me| me.name().clone());
        let messenger =
            Messenger::new(settings, gossip.id(), name, self.clock(host).mono, Rng::from_number(seed));
        HostMessenger { messenger, due: Mono::FAR, view_changed: true, view_read_at: None }
    }

    /// The messenger of a host. None if its process is down.
    pub fn messenger(&self, host: usize) -> Option<&Messenger> {
        self.hosts[host].messenger.as_ref().map(|own| &own.messenger)
    }

    /// Calls the messenger of a host, and carries out what follows. None if the process is down.
    pub fn lock_messenger<R>(
        &mut self,
        host: usize,
        act: impl FnOnce(&mut Messenger, Mono) -> R,
    ) -> Option<R> {
        let now = self.clock(host).mono;
        let result = act(&mut self.hosts[host].messenger.as_mut()?.messenger, now);
        self.follow_messenger(host);
        Some(result)
    }

    /// Writes frames to streams that are ready, passes messages for the state machine on to it, and schedules
    /// the next tick of the messenger.
    fn follow_messenger(&mut self, host: usize) {
        let Some(own) = self.hosts[host].messenger.as_mut() else { return };
        let (ready, for_engine) = (own.messenger.take_ready(), own.messenger.take_for_engine());
        for to in ready {
            if let Some(&stream) = self.message_streams.opened.get(&(host, to)) {
                self.write_stream(stream);
            }
        }
        for wanted in for_engine {
            if !self.drops_wish(host, &wanted) {
                self.with(host, |g, now| g.handle_messenger(now, wanted));
            }
        }
        self.schedule_messenger(host);
    }

    fn schedule_messenger(&mut self, host: usize) {
        let now = self.clock(host).mono;
        let Some(own) = self.hosts[host].messenger.as_mut() else { return };
        let wait = if own.messenger.needs_tick(now) {
            THREAD_SWITCH
        } else if own.view_changed && own.view_read_at.is_some() {
            VIEW_INTERVAL_MIN
        } else if own.messenger.deadline() == Mono::FAR {
            return;
        } else {
            own.messenger.deadline().since(now).max(THREAD_SWITCH)
        };
        let at = self.now + wait;
        if at < own.due {
            own.due = at;
            self.queue.push(at, SimEvent::MessengerTick(host));
        }
    }

    /// Lets the messenger of a host do what is due, as a task of the runtime does.
    pub(super) fn tick_messenger(&mut self, host: usize) {
        let (now, stands_still) = (self.now, self.hosts[host].stands_still());
        // If another turn is scheduled, this one is out of date.
        let is_due = |own: &&mut HostMessenger| own.due == now;
        let Some(own) = self.hosts[host].messenger.as_mut().filter(is_due) else { return };
        if stands_still {
            own.due = now + RETRY_AFTER;
            self.queue.push(own.due, SimEvent::MessengerTick(host));
            return;
        }
        own.due = Mono::FAR;
        self.steps += 1;
        let now = self.clock(host).mono;
        let read_at = self.hosts[host].messenger.as_ref().and_then(|own| own.view_read_at);
        match read_at.map(|at| now.since(at)) {
            Some(age) if age > VIEW_TTL => self.read_view(host),
            Some(age) if age >= VIEW_INTERVAL_MIN => self.renew_view(host),
            _ => {}
        }
        let Some(own) = self.hosts[host].messenger.as_mut() else { return };
        let mut inbox = Inbox::default();
        let actions = own.messenger.tick(now, &Checksum, &mut inbox);
        let is_overdue = inbox.1.iter().any(|event| matches!(event, RequestEvent::Silent));
        self.hand_out(host, inbox);
        for action in actions {
            self.run_messenger_action(host, action);
        }
        if is_overdue && !self.is_busy(host) {
            self.repeat_requests(host);
        }
        self.follow_messenger(host);
    }

    fn run_messenger_action(&mut self, host: usize, action: MessengerAction) {
        match action {
            MessengerAction::Open { peer, stream } => {
                let target = self.host_at(peer.address).unwrap_or(host);
                let delay = self.network.draw_path_delay(&mut self.net_rng, host, target) * 3;
                let runs = self.hosts[host].runs;
                let dial = SimEvent::MessageDial { host, runs, peer, stream, since: self.now };
                self.queue.push(self.now + delay, dial);
            }
            MessengerAction::Close { to, stream } => {
                let own = self.message_streams.opened.get(&(host, to)).copied();
                if let Some(own) = own.filter(|own| self.message_streams.all[own].opener.stream == stream) {
                    self.drain_stream(own);
                    let after = self.message_streams.all[&own].last_forth.max(self.now) + THREAD_SWITCH;
                    self.queue.push(after, SimEvent::MessageStreamEnd { stream: own, since: after });
                }
            }
            MessengerAction::WriteReverse(from) => {
                if let Some(&stream) = self.message_streams.accepted.get(&(host, from)) {
                    self.write_back(stream);
                }
            }
            MessengerAction::CloseIncoming { stream, .. } => {
                let is_it = |own: &MessageStream| own.acceptor.host == host && own.acceptor.stream == stream;
                let ended =
                    self.message_streams.all.iter().find(|(_, own)| is_it(own)).map(|(stream, _)| *stream);
                ended.into_iter().for_each(|stream| self.end_message_stream(stream));
            }
            MessengerAction::Send { to, message } => {
                let id = self.hosts[host].messenger.as_ref().map_or(MemberId::NONE, |own| own.messenger.id());
                let mut plain = Vec::new();
                wire::begin(&Header::new(wire::label_hash(&self.config.label), id), &mut plain);
                plain.extend_from_slice(&message);
                self.transmit(host, to, &plain);
            }
            MessengerAction::Emit(event) => {
                self.print_event(host, &event);
                self.message_events.push((self.now, host as u32, event));
            }
            MessengerAction::Drained => {
                self.drained += usize::from(self.backlogged.remove(&host));
            }
        }
    }

    /// Sends the last broadcasts of a leave, and the position at which its log ends.
    fn end_messenger_leave(&mut self, host: usize) {
        let notices = self.lock_messenger(host, |messenger, now| messenger.end_leave(now, &Checksum));
        for (to, message) in notices.into_iter().flatten() {
            self.run_messenger_action(host, MessengerAction::Send { to, message });
        }
    }

    /// Records that the state machine has reported an event, which may change the list of living members.
    pub(super) fn notify_messenger(&mut self, host: usize, event: &Event) {
        if matches!(event, Event::LeaveEnded) {
            self.end_messenger_leave(host);
        }
        if let Some(own) = self.hosts[host].messenger.as_mut().filter(|_| changes_view(event)) {
            own.view_changed = true;
            self.schedule_messenger(host);
        }
    }

    fn renew_view(&mut self, host: usize) {
        if self.hosts[host].messenger.as_ref().is_some_and(|own| own.view_changed) {
            self.read_view(host);
        }
    }

    pub(super) fn read_view(&mut self, at: usize) {
        let now = self.clock(at);
        let host = &mut self.hosts[at];
        let (Some(gossip), Some(own)) = (host.gossip.as_mut(), host.messenger.as_mut()) else { return };
        (own.view_changed, own.view_read_at) = (false, Some(now.mono));
        let peers = gossip.peers();
        own.messenger.set_view(gossip.view(now));
        self.print_logs(at, || {
            let hosts = peers.iter().filter_map(|peer| self.host_at(peer.address));
            format!("sees {:?}", hosts.collect::<Vec<_>>())
        });
    }

    /// Passes what the state machine has for the messenger on to it.
    pub(super) fn handle_engine(&mut self, host: usize) {
        let Some(gossip) = self.hosts[host].gossip.as_mut() else { return };
        let news = gossip.take_for_messenger();
        if news.is_empty() {
            return;
        }
        self.renew_view(host);
        self.lock_messenger(host, |messenger, now| {
            news.into_iter().for_each(|news| messenger.handle_engine(now, news))
        });
    }

    /// Whether a datagram is meant for the messenger.
    pub(super) fn is_for_messenger(plain: &[u8]) -> bool {
        plain.get(HEADER_BYTES).is_some_and(|kind| KINDS.contains(kind))
    }

    pub(super) fn handle_datagram(&mut self, host: usize, from: SocketAddr, plain: &[u8]) {
        let Ok(header) = wire::peek_header(plain) else { return };
        self.renew_view(host);
        let message = plain.get(HEADER_BYTES..).unwrap_or_default();
        if !self.drops_messenger_datagram(host, header.sender, message) {
            self.lock_messenger(host, |messenger, now| {
                messenger.handle_datagram(now, (header.sender, from), message)
            });
        }
    }

    /// Opens a stream from a host to a member, whose messenger accepts or refuses it.
    pub(super) fn dial(&mut self, host: usize, runs: u64, peer: Peer, stream: u64, since: Mono) {
        let Some(own) = self.hosts[host].messenger.as_ref().filter(|_| self.hosts[host].runs == runs) else {
            return;
        };
        let opener = End { host, runs, id: own.messenger.id(), stream };
        let target = self.host_at(peer.address).filter(|&to| self.streams_pass(host, to));
        let awake = |host: usize| !self.hosts[host].is_stalled() && !self.hosts[host].has_vanished;
        let Some(to) = target.filter(|&to| awake(to) && awake(host)) else {
            // The attempt goes on for a while: the kernel accepts connections for a stalled process, and
            // sends lost packets again.
            if self.now.since(since) > CONNECT_TIMEOUT {
                self.report_stream_end(host, runs, LostStream::Opened(peer.id, stream));
            } else {
                self.queue.push(
                    self.now + RETRY_AFTER * 4,
                    SimEvent::MessageDial { host, runs, peer, stream, since },
                );
            }
            return;
        };
        self.renew_view(to);
        self.print_logs(host, || format!("connects to m{to}, as stream {stream}"));
        let accepted = self.lock_messenger(to, |messenger, now| {
            let id = messenger.id();
            messenger.accept(now, opener.id, &hello()).map(|(stream, answer)| (id, stream, answer))
        });
        let Some(Ok((id, theirs, answer))) = accepted else {
            return self.report_stream_end(host, runs, LostStream::Opened(peer.id, stream));
        };
        let acceptor = End { host: to, runs: self.hosts[to].runs, id, stream: theirs };
        if id != peer.id {
            // Another member answers at this address, such as a later run of the expected one, so the opener
            // closes the stream.
            self.report_stream_end(host, runs, LostStream::Opened(peer.id, stream));
            return self.report_stream_end(to, acceptor.runs, LostStream::Accepted(opener.id, theirs));
        }
        let streams = &mut self.message_streams;
        streams.opened_so_far += 1;
        let new = streams.opened_so_far;
        streams.accepted.insert((to, opener.id), new);
        streams.all.insert(new, MessageStream { opener, acceptor, ..MessageStream::default() });
        self.put_back(new, answer);
        self.write_back(new);
    }

    fn put_back(&mut self, stream: u64, frame: Vec<u8>) {
        let ends = self.message_streams.all.get(&stream).map(|own| (own.acceptor.host, own.opener.host));
        let (from, to) = ends.unwrap_or_default();
        let delay = self.network.draw_path_delay(&mut self.net_rng, from, to);
        let Some(own) = self.message_streams.all.get_mut(&stream).filter(|own| !own.is_orphan) else {
            return;
        };
        own.last_back = (self.now + delay).max(Mono(own.last_back.0 + 1));
        own.back.push_back(frame);
        self.queue.push(own.last_back, SimEvent::MessageFrame { stream, forth: false });
    }

    /// The messenger at this end of a stream, if the process still runs.
    fn messenger_at(&mut self, end: End) -> Option<&mut Messenger> {
        let host = self.hosts.get_mut(end.host).filter(|host| host.runs == end.runs)?;
        host.messenger.as_mut().map(|own| &mut own.messenger)
    }

    fn write_back(&mut self, stream: u64) {
        let Some(own) = self.message_streams.all.get(&stream) else { return };
        let (opener, acceptor) = (own.opener.id, own.acceptor);
        while let Some(frame) = self
            .messenger_at(acceptor)
            .and_then(|messenger| messenger.next_reverse_frame(opener, acceptor.stream))
        {
            self.put_back(stream, frame);
        }
    }

    fn write_stream(&mut self, stream: u64) {
        let Some(own) = self.message_streams.all.get(&stream) else { return };
        let (opener, to) = (own.opener, own.acceptor);
        if self.drops_frames(opener.host) {
            return;
        }
        let now = self.clock(opener.host).mono;
        let stamp = self.gossip(opener.host).map(|gossip| gossip.hybrid_clock().newest());
        if let Some((messenger, stamp)) = self.messenger_at(opener).zip(stamp) {
            messenger.set_stamp(stamp);
        }
        while self.message_streams.all.get(&stream).is_some_and(|own| own.bytes < self.window_bytes()) {
            let frame = self
                .messenger_at(opener)
                .and_then(|messenger| messenger.next_frame(now, to.id, opener.stream));
            let Some(frame) = frame else { return };
            self.count_frame(opener.host, frame.len(), true);
            let transfer =
                Duration::from_secs_f64(frame.len() as f64 / self.network.stream_rate(opener.host));
            let delay = self.frame_delay(opener.host, to.host, frame.len());
            let Some(own) = self.message_streams.all.get_mut(&stream) else { return };
            own.last_forth = own.last_forth.max(self.now + delay) + transfer + Duration::from_nanos(1);
            own.bytes += frame.len();
            own.forth.push_back(frame);
            self.queue.push(own.last_forth, SimEvent::MessageFrame { stream, forth: true });
        }
    }

    /// Delivers the next frame of this direction, or tries again later if the network or one of the processes
    /// does not let it pass.
    pub(super) fn deliver_message_frame(&mut self, stream: u64, forth: bool) {
        let Some(own) = self.message_streams.all.get(&stream).filter(|own| forth || !own.is_orphan) else {
            return;
        };
        let (from, to) = if forth { (own.opener, own.acceptor) } else { (own.acceptor, own.opener) };
        let (is_full, is_orphan) = (own.bytes >= self.window_bytes(), own.is_orphan);
        let Some(messenger) = self.messenger_at(to) else {
            // The receiving process has ended.
            return self.end_message_stream(stream);
        };
        let on_main_thread = forth && messenger.is_direct();
        let passes = self.streams_pass(from.host, to.host);
        let [sender, reader] = [from, to].map(|end| &self.hosts[end.host]);
        let is_lost = !passes || sender.has_vanished || reader.has_vanished || reader.is_asleep();
        let is_unread = reader.is_stalled() || on_main_thread && self.is_busy(to.host);
        let waits = is_lost || is_unread || sender.holds_sends();
        let now = self.now;
        let Some(own) = self.message_streams.all.get_mut(&stream) else { return };
        if !waits {
            own.blocked_since = None;
            return self.read_frame(stream, forth);
        }
        let is_new = own.blocked_since.is_none();
        let mut pause = RETRY_AFTER;
        if is_orphan && is_lost {
            if now.since(*own.blocked_since.get_or_insert(now)) > GIVE_UP_AFTER {
                return self.end_message_stream(stream);
            }
            pause = Duration::from_secs(1) + self.net_rng.up_to(BACK_OFF);
        } else if !is_orphan && (is_lost || is_full) {
            let since = *own.blocked_since.get_or_insert(now);
            if is_new && !passes && self.net_rng.chance(BREAK_CHANCE) {
                return self.end_message_stream(stream);
            }
            if now.since(since) > BREAK_AFTER {
                self.give_up_stream(stream);
            }
        }
        self.queue.push(now + pause, SimEvent::MessageFrame { stream, forth });
    }

    /// The opener of a stream gives it up or has ended. Its kernel still sends what the stream has taken,
    /// however late.
    fn give_up_stream(&mut self, stream: u64) {
        let Some(own) = self.message_streams.all.get_mut(&stream).filter(|own| !own.forth.is_empty()) else {
            return self.end_message_stream(stream);
        };
        if std::mem::replace(&mut own.is_orphan, true) {
            return;
        }
        let (opener, to) = (own.opener, own.acceptor.id);
        if self.message_streams.opened.get(&(opener.host, to)) == Some(&stream) {
            self.message_streams.opened.remove(&(opener.host, to));
        }
        self.report_stream_end(opener.host, opener.runs, LostStream::Opened(to, opener.stream));
    }

    fn drain_stream(&mut self, stream: u64) {
        if let Some(own) = self.message_streams.all.get_mut(&stream) {
            own.drains = true;
        }
    }

    fn read_frame(&mut self, stream: u64, forth: bool) {
        self.steps += 1;
        let Some(own) = self.message_streams.all.get_mut(&stream) else { return };
        let (opener, acceptor) = (own.opener, own.acceptor);
        let read = if forth {
            let Some(frame) = own.forth.pop_front() else { return };
            own.bytes -= frame.len();
            let said = || {
                let chunk =
                    frame.chunk.as_ref().map(|chunk| (chunk.name.sender, chunk.name.first, chunk.name.end()));
                format!(
                    "stream {stream} from m{} to m{}: frame {:?}, chunk {chunk:?}",
                    opener.host,
                    acceptor.host,
                    frame.head.first()
                )
            };
            self.print_logs(opener.host, said);
            self.print_logs(acceptor.host, said);
            let mut inbox = Inbox::default();
            let head = self.meddled(Way::Messengers, &frame.head);
            let sealed = frame.chunk.as_ref().map(|chunk| self.meddled_chunk(chunk)).unwrap_or_default();
            let read = self.lock_messenger(acceptor.host, |messenger, now| {
                read_forth(messenger, now, opener.id, &head, &sealed, &mut inbox)
            });
            self.hand_out(acceptor.host, inbox);
            self.write_stream(stream);
            if self.message_streams.all.get(&stream).is_some_and(|own| own.is_orphan && own.forth.is_empty())
            {
                self.end_message_stream(stream);
            }
            read
        } else {
            let Some(frame) = own.back.pop_front() else { return };
            let was_answered = std::mem::replace(&mut own.is_answered, true);
            let frame = self.meddled(Way::Messengers, &frame);
            let said = || {
                format!("stream {stream} from m{} to m{}: {} B back", opener.host, acceptor.host, frame.len())
            };
            self.print_logs(opener.host, said);
            self.print_logs(acceptor.host, said);
            if !was_answered {
                let now = self.clock(opener.host).mono;
                let messenger = self.messenger_at(opener);
                // The messenger refuses it if it wants no stream to this member any more, or another one.
                if messenger.is_some_and(|messenger| {
                    messenger.handle_opened(now, acceptor.id, opener.stream, &frame).is_ok()
                }) {
                    self.message_streams.opened.insert((opener.host, acceptor.id), stream);
                    self.follow_messenger(opener.host);
                } else {
                    self.end_message_stream(stream);
                }
                return;
            }
            self.lock_messenger(opener.host, |messenger, now| {
                messenger.handle_reverse_frame(now, acceptor.id, opener.stream, &frame)
            })
        };
        if read == Some(Err(Malformed)) {
            if self.meddler.is_none() {
                let hosts = [opener.host, acceptor.host];
                self.checker.fail(format!("a frame between the hosts {hosts:?} is refused"));
            }
            self.end_message_stream(stream);
        }
    }

    /// What leaves of a chunk, as if its sender had written that.
    fn meddled_chunk<'a>(&mut self, chunk: &'a Chunk) -> Cow<'a, [u8]> {
        if self.meddler.is_none() {
            return Cow::Borrowed(&chunk.sealed);
        }
        let text = Checksum.open(&chunk.name, &chunk.sealed, &mut Vec::new()).unwrap_or_default().to_vec();
        let mut text = self.meddled(Way::Messengers, &text).into_owned();
        Checksum.seal(&chunk.name, &mut text);
        Cow::Owned(text)
    }

    /// Removes a stream, and lets both ends know.
    fn end_message_stream(&mut self, stream: u64) {
        let Some(MessageStream { opener, acceptor, .. }) = self.message_streams.all.remove(&stream) else {
            return;
        };
        let said = || format!("stream {stream} from m{} to m{} is gone", opener.host, acceptor.host);
        self.print_logs(opener.host, said);
        self.print_logs(acceptor.host, said);
        let is_newest = |newest: &mut BTreeMap<(usize, MemberId), u64>, key| {
            if newest.get(&key) == Some(&stream) {
                newest.remove(&key);
            }
        };
        is_newest(&mut self.message_streams.opened, (opener.host, acceptor.id));
        is_newest(&mut self.message_streams.accepted, (acceptor.host, opener.id));
        self.report_stream_end(opener.host, opener.runs, LostStream::Opened(acceptor.id, opener.stream));
        self.report_stream_end(
            acceptor.host,
            acceptor.runs,
            LostStream::Accepted(opener.id, acceptor.stream),
        );
    }

    fn report_stream_end(&mut self, host: usize, runs: u64, lost: LostStream) {
        self.print_logs(host, || format!("loses {lost:?}"));
        self.queue.push(self.now + THREAD_SWITCH, SimEvent::MessageStreamLost { host, runs, lost });
    }

    pub(super) fn lose_message_stream(&mut self, host: usize, runs: u64, lost: LostStream) {
        if self.hosts[host].runs != runs {
            return;
        }
        if self.hosts[host].is_stalled() {
            self.queue.push(self.now + RETRY_AFTER, SimEvent::MessageStreamLost { host, runs, lost });
            return;
        }
        self.lock_messenger(host, |messenger, now| match lost {
            LostStream::Opened(to, stream) => messenger.handle_closed(now, to, stream),
            LostStream::Accepted(from, stream) => messenger.handle_incoming_closed(now, from, stream),
        });
    }

    /// Ends a stream that one end has closed, as soon as the network lets the other end know.
    pub(super) fn hang_up(&mut self, stream: u64, since: Mono) {
        let Some(own) = self.message_streams.all.get(&stream) else { return };
        let passes = self.streams_pass(own.opener.host, own.acceptor.host);
        if passes && (!own.drains || own.forth.is_empty()) {
            self.end_message_stream(stream);
        } else if self.now.since(since) > BREAK_AFTER {
            self.give_up_stream(stream);
        } else {
            self.queue.push(self.now + RETRY_AFTER * 4, SimEvent::MessageStreamEnd { stream, since });
        }
    }

    /// Ends the streams of a host whose process has ended or whose address has changed. What it has sent
    /// before still arrives on some of them.
    pub(super) fn end_message_streams_of(&mut self, host: usize) {
        let ends: Vec<(u64, Mono)> = self
            .message_streams
            .all
            .iter()
            .filter_map(|(stream, own)| {
                let is_opener = own.opener.host == host;
                let sent = if is_opener { own.last_forth } else { own.last_back };
                (is_opener || own.acceptor.host == host).then_some((*stream, sent))
            })
            .collect();
        for (stream, sent) in ends {
            // If the process has left received bytes unread, its kernel drops what it still has to send.
            let drops = !self.message_streams.in_order.contains(&host) && self.net_rng.chance(0.5);
            if !drops {
                self.drain_stream(stream);
            }
            let after = if drops { self.now } else { sent.max(self.now) } + THREAD_SWITCH;
            self.queue.push(after, SimEvent::MessageStreamEnd { stream, since: after });
        }
    }

    fn hand_out(&mut self, host: usize, inbox: Inbox) {
        let at = self.now;
        if let Some(gossip) = self.gossip(host) {
            inbox.2.iter().for_each(|stamp| _ = gossip.hybrid_clock().observe(self.clock(host).wall, *stamp));
        }
        for event in &inbox.0 {
            let Event::BroadcastReceived { from, topic, payload } = event else { continue };
            let start = || String::from_utf8_lossy(payload.get(..12).unwrap_or(payload)).into_owned();
            self.print_logs(host, || format!("tells its user: '{topic}' of {from}, {}", start()));
        }
        for event in &inbox.1 {
            self.print_logs(host, || format!("tells its user: {event:?}"));
        }
        self.message_events.extend(inbox.0.into_iter().map(|event| (at, host as u32, event)));
        self.request_events.extend(inbox.1.into_iter().map(|event| (at, host, event)));
    }
}

/// A stream that has ended, with the member at its other end and the number by which the messenger knows it.
#[derive(Clone, Copy, Debug)]
pub(super) enum LostStream {
    /// This host had opened the stream to that member.
    Opened(MemberId, u64),
    /// This host had accepted the stream from that member.
    Accepted(MemberId, u64),
}

fn read_forth(
    messenger: &mut Messenger,
    now: Mono,
    from: MemberId,
    head: &[u8],
    sealed: &[u8],
    inbox: &mut Inbox,
) -> Result<(), Malformed> {
    let Some(announced) = messenger.handle_frame(now, from, head, &Checksum, inbox)? else { return Ok(()) };
    messenger.handle_chunk(now, from, &announced, sealed, &Checksum, inbox)
}
