//! [`Messenger`], the state machine for all messages of a member. It routes each input to a component, and
//! collects the actions for the host.

mod calls;
mod leave;
mod receive;
mod relay;
mod repair;
mod send;
mod streams;
mod topics;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::bucket::Bucket;
use hearsay_base::rng::Rng;
use hearsay_base::time::{Mono, Stamp};
use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::{ToEngine, View};
use hearsay_proto::metrics::LogMetrics;
use hearsay_proto::output::Event;

use crate::chunk::Seal;
use crate::delivery_acks::{DeliveryAcks, waiting_calls_max};
use crate::drain::Drain;
use crate::exchange::{DeferredEvent, Exchange};
use crate::frames::DatagramMessage;
use crate::host::{Delivery, MessengerAction, Sink};
use crate::incoming::IncomingStream;
use crate::interest::RelayTopics;
use crate::link::Link;
use crate::log::{Announcer, LocalLog, RemoteLog, RemoteLogs};
use crate::ring::Ring;
use crate::settings::Settings;
use crate::subscriptions::{QUERY_TOPIC, Subscriptions};

/// Interval of [`Messenger::tick`] while work is pending. The shorter interval applies while a caller waits
/// for a broadcast's delivery, or the rate limit has paused the streams.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
const SHORT_TICK_INTERVAL: Duration = Duration::from_millis(20);
/// How long a receiver waits for a missing message to arrive from its sender, before it requests the message
/// from peers.
const SENDER_GRACE_DELAY: Duration = Duration::from_secs(1);

/// All messaging of one member: its own log, the logs of its peers, and the point-to-point exchange.
pub struct Messenger {
    settings: Settings,
    me: MemberId,
    name: Arc<str>,
    started_at: Mono,
    /// The newest stamp of this member's clock, as of the last [`Messenger::set_stamp`].
    stamp: Stamp,
    /// Whether this member's log is closed to new messages.
    closed: bool,
    rng: Rng,
    ring: Ring,
    local: LocalLog,
    remote: RemoteLogs,
    /// Recently departed members whose logs were unknown when they left. Their request handlers may still
    /// broadcast.
    left: VecDeque<MemberId>,
    /// The outgoing and the incoming stream of each peer. `streams` is the last stream ID issued.
    links: BTreeMap<MemberId, Link>,
    incoming: BTreeMap<MemberId, IncomingStream>,
    streams: u64,
    /// Members with queued frames, until the host takes this list.
    ready: Vec<MemberId>,
    bucket: Bucket,
    /// Whether the rate limit has paused all streams. They resume at the first tick after the token bucket
    /// has refilled.
    throttled: bool,
    backlogged: bool,
    topics: Subscriptions,
    block: RelayTopics,
    /// When peers are next told which messages were filtered out for them.
    skipped_at: Mono,
    announcer: Announcer,
    delivery_acks: DeliveryAcks,
    drain: Option<Drain>,
    exchange: Exchange,
    for_engine: Vec<ToEngine>,
    /// Events about requests, which the next [`Messenger::tick`] delivers.
    deferred_events: Vec<DeferredEvent>,
    actions: VecDeque<MessengerAction>,
    next_tick_at: Mono,
    /// Whether [`Messenger::tick`] is due immediately.
    urgent: bool,
    metrics: LogMetrics,
}

impl Messenger {
    /// A messenger with an empty log and no peers.
    pub fn new(settings: Settings, me: MemberId, name: Arc<str>, now: Mono, rng: Rng) -> Messenger {
        let rate = settings.bytes_per_second as f64;
        let mut messenger = Messenger {
            settings,
            me,
            started_at: now,
            stamp: Stamp(0),
            closed: false,
            ring: Ring::new(me, settings.fanout),
            local: LocalLog::default(),
            remote: RemoteLogs::default(),
            left: VecDeque::new(),
            links: BTreeMap::new(),
            incoming: BTreeMap::new(),
            streams: 0,
            ready: Vec::new(),
            // One large frame may exceed the remaining budget. Sending then pauses until the bucket has
            // refilled.
            bucket: Bucket::new(rate, rate / 4.0, now),
            throttled: false,
            backlogged: false,
            topics: Subscriptions::default(),
            block: RelayTopics::default(),
            skipped_at: Mono::FAR,
            announcer: Announcer::new(now),
            delivery_acks: DeliveryAcks::default(),
            drain: None,
            exchange: Exchange::new(settings, me, Arc::clone(&name), rng.clone()),
            for_engine: Vec::new(),
            deferred_events: Vec::new(),
            actions: VecDeque::new(),
            next_tick_at: Mono::FAR,
            urgent: false,
            metrics: LogMetrics::default(),
            name,
            rng,
        };
        // The first subscription cannot exceed the limit.
        let _ = messenger.subscribe(now, QUERY_TOPIC);
        messenger
    }

    pub fn id(&self) -> MemberId {
        self.me
    }

    /// Whether the cluster is small enough for direct mode, in which each member sends its chunks to all
    /// others itself.
    pub fn is_direct(&self) -> bool {
        self.ring.is_direct()
    }

    /// Updates the list of live members, and this member's own ID, from the gossip engine.
    pub fn set_view(&mut self, view: View) {
        self.update_view(view, None);
    }

    /// Number of live members in the messenger's list, including this one.
    pub fn member_count(&self) -> usize {
        self.ring.others().len() + 1
    }

    /// Like [`Messenger::set_view`]. With `scope`, the view covers only these members, and the cost does not
    /// depend on the size of the cluster unless a member has joined or is gone.
    pub fn update_view(&mut self, mut view: View, scope: Option<&BTreeSet<MemberId>>) {
        let now = view.now.mono;
        if view.me != self.me {
            self.restart_as_new_member(now, view.me);
        }
        self.remote.round_trip = view.round_trips.farthest();
        let change = self.ring.set_peers(std::mem::take(&mut view.peers), scope);
        // Calls wait for a departed member by its round trip, which the new view no longer has.
        for id in change.iter().flat_map(|change| &change.gone) {
            self.handle_member_gone(now, *id);
        }
        self.exchange.set_view(&view, self.member_count());
        let Some(change) = change else { return };
        if change.ids_changed {
            self.block.schedule_rebuild(now);
            if change.mode_changed {
                self.links.values_mut().for_each(Link::reset_skip_tracking);
            }
            let linked: Vec<MemberId> = self.links.keys().copied().filter(|id| self.ring.has(*id)).collect();
            linked.into_iter().for_each(|id| self.backfill(id, None));
        }
        for peer in change.added {
            self.exchange.leaving.forget(peer.id);
            self.remote.retry_gaps(now, peer.id);
            self.catch_up_member(
                now,
                peer.id,
                Duration::from_millis(view.now.wall.0.saturating_sub(peer.started.0)),
            );
        }
        self.update_backlog();
    }

    /// Cleans up after a member that has died or left.
    fn handle_member_gone(&mut self, now: Mono, id: MemberId) {
        self.delivery_acks.handle_member_gone(id);
        // Requests that are still queued for the departed member were never sent, so they have not run.
        let unsent =
            self.links.get(&id).into_iter().flat_map(|link| link.queue.queued_request_numbers()).collect();
        self.exchange.outbound.fail_unsent(&mut self.exchange.common, unsent);
        // The gossip engine also reports the departure, but a message may have been sent to the member after
        // that report.
        self.exchange.handle_member_gone(now, id, true);
        if self.remote.get(id).is_some_and(RemoteLog::has_chunks) {
            // The departed member no longer serves its log, so tell the peers that this member has a copy.
            self.announcer.schedule(id);
        }
        self.repair_tail(now, id);
        if let Some(stream) = self.links.remove(&id).and_then(|link| link.live_stream()) {
            self.actions.push_back(MessengerAction::Close { to: id, stream });
        }
    }

    /// Continues under a new member ID, with an empty log. The old log is retained like that of any other
    /// sender, so that peers can still request its messages.
    fn restart_as_new_member(&mut self, now: Mono, me: MemberId) {
        let old = std::mem::replace(&mut self.me, me);
        let (end, retained) = self.local.start_new_log();
        if end > 0 {
            self.remote.adopt_own_log(now, old, end, retained, self.settings.log_bytes_max);
            self.announcer.schedule(old);
        }
        for (to, link) in std::mem::take(&mut self.links) {
            self.actions.push_back(MessengerAction::Close { to, stream: link.stream });
        }
        self.ring.reset_with_id(me);
    }

    /// Closes this member's log: [`Messenger::publish`] rejects all messages from now on.
    pub fn close(&mut self) {
        self.closed = true;
    }

    /// When [`Messenger::tick`] is due.
    pub fn deadline(&self) -> Mono {
        self.next_tick_at
    }

    /// Whether the host must call [`Messenger::tick`] now, because work has arisen since it last read
    /// [`Messenger::deadline`].
    pub fn needs_tick(&self, now: Mono) -> bool {
        self.is_urgent()
            || !self.deferred_events.is_empty()
            || self.topics.has_queries()
            || self.exchange.deadline() < self.next_tick_at
            || (self.next_tick_at > now + TICK_INTERVAL && self.is_busy())
    }

    /// Whether [`Messenger::tick`] is due immediately. Check it after [`Messenger::next_frame`].
    pub fn is_urgent(&self) -> bool {
        self.urgent || !self.actions.is_empty()
    }

    /// Whether pending work needs [`Messenger::tick`] at short intervals.
    fn is_busy(&self) -> bool {
        let end = self.log_end_if_direct();
        !self.delivery_acks.is_empty()
            || !self.announcer.is_empty()
            || self.throttled
            || self.links.values().any(|link| link.is_busy(end))
            || self.remote.has_gaps()
            || self
                .incoming
                .values()
                .any(|incoming| incoming.has_pending_subscriptions() || incoming.can_send_topics())
    }

    /// Runs the timers, and returns the actions for the host. This may deliver messages to `sink`, because
    /// giving up on missing messages releases the later ones.
    pub fn tick(&mut self, now: Mono, seal: &dyn Seal, sink: &mut dyn Sink) -> Vec<MessengerAction> {
        self.tick_drain(now, seal);
        self.urgent = false;
        let retention = u64::try_from(self.settings.retention.as_nanos()).unwrap_or(u64::MAX);
        let since = Mono(now.0.saturating_sub(retention));
        self.remote.expire(since);
        self.local.expire(since);
        self.abandon_stalled_replays(now);
        self.send_remaining_topics();
        self.tick_relay_topics(now);
        self.tick_links(now);
        self.tick_skipped(now);
        self.tick_gaps(now);
        self.tick_catch_ups(now);
        self.tick_announcements(now);
        self.tick_delivery_acks(now);
        self.next_tick_at = self.next_tick(now);
        self.report_lost(now);
        self.skip_gaps(&mut Delivery { now, seal, sink });
        self.tick_exchange(now, sink);
        self.next_tick_at = self.next_tick_at.min(self.exchange.deadline());
        self.actions.drain(..).collect()
    }

    /// When the next tick is due for broadcasts and streams. The timers of requests and queries are not
    /// included.
    fn next_tick(&self, now: Mono) -> Mono {
        if !self.delivery_acks.is_empty() || self.throttled {
            return now + SHORT_TICK_INTERVAL;
        }
        if self.is_busy() {
            return now + TICK_INTERVAL;
        }
        let oldest = self.local.oldest_chunk_time().into_iter().chain(self.remote.oldest_chunk_time()).min();
        let retained =
            oldest.map(|created_at| (created_at + self.settings.retention).min(self.announcer.reannounce_at));
        let idle = self.links.values().filter_map(Link::idle_at);
        idle.chain(retained)
            .chain(self.block.next_deadline())
            .min()
            .map_or(Mono::FAR, |at| at.max(now + TICK_INTERVAL))
    }

    fn send_datagram(&mut self, to: MemberId, datagram: &DatagramMessage) {
        if let Some(peer) = self.ring.get(to) {
            self.metrics.notes_sent += 1;
            self.actions.push_back(MessengerAction::Send { to: peer.address, message: datagram.encode() });
        }
    }

    /// Reports lost broadcasts to the application.
    fn report_lagged(&mut self, dropped: u64) {
        if dropped > 0 {
            self.metrics.lost = self.metrics.lost.saturating_add(dropped);
            match self.actions.back_mut() {
                // Thousands of chunks can be lost in a row.
                Some(MessengerAction::Emit(Event::BroadcastsLagged { dropped: total })) => {
                    *total = total.saturating_add(dropped);
                }
                _ => self.actions.push_back(MessengerAction::Emit(Event::BroadcastsLagged { dropped })),
            }
        }
    }

    /// Starts waiting until all live members have message `number` of this member's log. Returns the ID of
    /// the wait; `None` if there are too many waits. [`Event::Confirmed`] reports the result, at the latest
    /// after `timeout`.
    pub fn wait_for_delivery(&mut self, now: Mono, number: u64, timeout: Duration) -> Option<u64> {
        if self.delivery_acks.len() >= self.delivery_waits_max() {
            return None;
        }
        let wait = self.delivery_acks.wait(number, self.ring.others().collect(), now + timeout);
        self.send_marks();
        self.flush_skipped();
        self.next_tick_at = Mono::FAR;
        Some(wait)
    }

    /// How many calls of [`Messenger::wait_for_delivery`] may wait concurrently.
    pub fn delivery_waits_max(&self) -> usize {
        waiting_calls_max(self.ring.others().count() + 1)
    }

    /// Cancels a wait started by [`Messenger::wait_for_delivery`], without an event.
    pub fn cancel_delivery_wait(&mut self, wait: u64) {
        self.delivery_acks.cancel(wait);
    }

    /// Polls peers for their position in this member's log, and reports finished waits.
    fn tick_delivery_acks(&mut self, now: Mono) {
        for id in self.delivery_acks.due_polls(now) {
            self.send_datagram(id, &DatagramMessage::AskHeld);
        }
        for (waiter, count, of) in self.delivery_acks.take_finished(now) {
            self.actions.push_back(MessengerAction::Emit(Event::Confirmed {
                waiter,
                count,
                of,
                missing: Vec::new(),
            }));
        }
    }

    /// The counters and gauges for broadcasts and streams.
    pub fn metrics(&self) -> LogMetrics {
        LogMetrics {
            streams_open: self.links.values().filter(|link| link.is_open()).count() as i64,
            bytes_waiting: self.links.values().map(|link| link.queue.bytes).max().unwrap_or(0) as i64,
            bytes_kept: (self.local.bytes + self.remote.bytes) as i64,
            ..self.metrics
        }
    }
}
