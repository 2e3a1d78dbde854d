//! A member's event loop. It waits for a datagram, frame, timer or handle call, passes that input to the
//! engine, and executes the resulting outputs. Only the driver executes outputs.

mod datagrams;
mod outputs;
mod streams;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::future::poll_fn;
use std::mem::take;
use std::net::SocketAddr;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use hearsay_proto::gossip::Gossip;
use hearsay_proto::messenger_interface::FromEngine;
use hearsay_proto::output::{Event, Output, StreamId};
use hearsay_proto::time::{Mono, Now};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::coop::consume_budget;
use tokio::task::{JoinHandle, JoinSet};

use crate::event_loop::LoopWatch;
use crate::listener::Listener;
use crate::messages::{Messages, run_messenger, uncork_overdue};
use crate::net::socket::Udp;
use crate::net::socket_errors::SocketErrors;
use crate::os::poll::DeadlineTimer;
use crate::shared::{Phase, Shared};
use crate::storage::Writer;
use crate::stream::{EVENT_QUEUE_MAX, StreamContext, StreamEvent};
use crate::sync::lock::{lock, panic_text};
use crate::tasks::accept::Acceptor;
use crate::tasks::liveness::LivenessConnections;
use crate::tasks::seeds::{SeedLookup, run as look_up_seeds};
use datagrams::DelayedDatagram;
use outputs::collect_outputs;

/// Maximum datagrams to read before running timers.
const DATAGRAMS_PER_TURN: usize = 256;
/// Maximum datagrams to read before running timers, after the process has stalled. The limit is high because
/// the queued heartbeats must be read before any peer is suspected (`D4`).
const DATAGRAMS_AFTER_STALL: usize = 16_384;
/// The process has stalled if a timer is this late.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// A member that handles this many records (state entries and member updates) per second counts as busy. A
/// busy member polls its socket every [`POLL_INTERVAL`] instead of waking for each datagram.
const BUSY_ENTER_RATE: f64 = 250.0;
/// A busy member stops polling, and wakes for each datagram again, below this many records per second.
const BUSY_EXIT_RATE: f64 = 150.0;
/// Interval at which a busy member polls for datagrams and writes, instead of waking for each.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// After a caller has waited for this member's datagrams, a busy member wakes for each datagram for this long.
/// A peer cannot announce its next call, so recent calls have to predict it.
const CALLERS_EXPECTED_FOR: Duration = Duration::from_secs(30);
/// How long the once-a-second housekeeping may wait for another event to wake the driver, which saves a
/// wakeup. With default settings, a heartbeat arrives within this time.
const HOUSEKEEPING_DELAY_MAX: Duration = Duration::from_millis(1_100);
/// How much received traffic makes the socket's drop counter worth reading. A full buffer holds far more.
const DROPS_READ_INTERVAL_BYTES: u64 = 8 << 10;
/// The least that a datagram occupies in the kernel's buffer, besides its payload.
const BUFFER_BYTES_PER_DATAGRAM: u64 = 256;
/// Retry delay when the kernel's send buffer is full.
const SEND_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Why the driver woke. Datagrams and deadlines are not recorded, because the driver checks them each time.
#[derive(Default)]
struct WakeReason {
    stream: Option<Box<StreamEvent>>,
    /// Whether a handle or another task has set [`Shared::wake`].
    is_signaled: bool,
    /// Whether only the check of the application's event loop is due.
    is_loop_check: bool,
}

/// Drives one member until it is stopped.
pub(crate) struct Driver {
    shared: Arc<Shared>,
    messages: Arc<Messages>,
    listener: Arc<dyn Listener>,
    udp: Udp,
    socket_errors: SocketErrors,
    streams: HashMap<StreamId, mpsc::Sender<Vec<u8>>>,
    stream_context: StreamContext,
    /// Saves state changes to disk; `None` if the member has no storage.
    writer: Option<Writer>,
    stream_events: mpsc::Receiver<Box<StreamEvent>>,
    liveness: LivenessConnections,
    /// The tasks of the outgoing streams, and the member's background tasks.
    tasks: JoinSet<()>,
    accepting: JoinHandle<()>,
    stop_accepting: watch::Sender<bool>,
    /// Number of outgoing gossip streams that are still open.
    outgoing_stream_count: usize,
    /// Streams that failed to open or to queue a frame. The engine has yet to be told that they are closed.
    broken_streams: Vec<StreamId>,
    /// The engine's next timer deadline.
    deadline: Mono,
    deadline_timer: DeadlineTimer,
    /// When [`Shared::each_second`] is due.
    next_housekeeping_at: Instant,
    /// The amount of received traffic at which to read the socket's drop counter again.
    drops_due_at_bytes: u64,
    /// `None` while there is no peer to report a blocked event loop to.
    loop_watch: Option<LoopWatch>,
    has_peers: bool,
    /// When to poll the socket next. `None` unless the member is busy.
    poll_at: Option<Instant>,
    /// Whether only polling finds datagrams, because they do not wake the driver.
    is_socket_unwatched: bool,
    /// Whether a caller here or on a peer has waited for a datagram during this iteration.
    has_callers: bool,
    /// Until when further such calls are expected.
    callers_expected_until: Instant,
    /// When the driver started reading, if it has not drained the socket since.
    reading_since: Option<Instant>,
    /// How many records (state entries and member updates) this member currently handles per second.
    records_per_second: f64,
    /// Datagrams that are ready to send, and wait for space in the kernel's send buffer.
    send_queue: VecDeque<(SocketAddr, Vec<u8>)>,
    delayed: BinaryHeap<Reverse<DelayedDatagram>>,
    /// Sequence counter that preserves the order of delayed datagrams with equal deadlines.
    delayed_seq: u64,
    /// Borrowed from the thread by [`Driver::with_buffers`]; empty while the driver waits.
    buffers: Buffers,
}

/// Scratch buffers for one iteration of the loop. Their contents may be outdated.
#[derive(Default)]
struct Buffers {
    /// The receive buffer.
    datagram: Vec<u8>,
    /// Source and range in `arrived_bytes` of each datagram that is buffered for the engine.
    arrived: Vec<(SocketAddr, Range<usize>)>,
    arrived_bytes: Vec<u8>,
    gathered: Vec<u8>,
    /// The engine's outputs, each with the range of its payload in `gathered`.
    outputs: Vec<(Output, Range<usize>)>,
    /// The engine's outputs for the messenger, which handles broadcasts and direct messages.
    for_messenger: Vec<FromEngine>,
    output: Vec<u8>,
    sealed: Vec<u8>,
}

thread_local! {
    /// Members on one thread never run concurrently, so they share their buffers.
    static BUFFERS: Cell<Buffers> = Cell::default();
}

/// Runs a driver to completion, and notifies the listener that it stopped, even after a panic.
pub(crate) async fn supervise(shared: Arc<Shared>, listener: Arc<dyn Listener>, driver: Box<Driver>) {
    if let Err(error) = tokio::spawn(driver.run()).await {
        let reason = error.try_into_panic().map_or_else(|e| e.to_string(), |p| panic_text(p.as_ref()));
        shared.fail(reason);
    }
    shared.begin_stop();
    shared.wake.forget();
    let notified = catch_unwind(AssertUnwindSafe(|| {
        if let Some(reason) = shared.failure() {
            listener.failed(reason);
        }
        listener.stopped();
    }));
    // A panic in these final callbacks cannot be reported anywhere.
    drop(notified);
    lock(&shared.process).take();
    shared.phase.send_replace(Phase::Stopped);
}

impl Driver {
    /// Must be called within the runtime.
    pub(crate) fn new(
        shared: Arc<Shared>,
        messages: Arc<Messages>,
        listener: Arc<dyn Listener>,
        udp: Udp,
        tcp: TcpListener,
        frame_bytes_max: usize,
        seed_lookup: SeedLookup,
        writer: Option<Writer>,
    ) -> Driver {
        let (events, stream_events) = mpsc::channel(EVENT_QUEUE_MAX);
        let stream_context = StreamContext { shared: Arc::clone(&shared), events, frame_bytes_max };
        let acceptor = Acceptor { streams: stream_context.clone(), messages: Arc::clone(&messages) };
        let (stop_accepting, stop) = watch::channel(false);
        let accepting = tokio::spawn(acceptor.run(tcp, stop, 1));
        let mut tasks = JoinSet::new();
        tasks.spawn(look_up_seeds(Arc::clone(&shared), seed_lookup));
        tasks.spawn(crate::health::watch(stream_context.clone(), Arc::clone(&listener)));
        tasks.spawn(run_messenger(Arc::clone(&messages), Arc::clone(&listener)));
        tasks.spawn(uncork_overdue(Arc::clone(&messages)));
        Driver {
            shared,
            messages,
            listener,
            udp,
            socket_errors: SocketErrors::default(),
            streams: HashMap::new(),
            stream_context,
            writer,
            stream_events,
            liveness: LivenessConnections::default(),
            tasks,
            accepting,
            stop_accepting,
            outgoing_stream_count: 0,
            broken_streams: Vec::new(),
            deadline: Mono::FAR,
            deadline_timer: DeadlineTimer::default(),
            next_housekeeping_at: Instant::now(),
            drops_due_at_bytes: 0,
            loop_watch: None,
            has_peers: false,
            poll_at: None,
            is_socket_unwatched: false,
            has_callers: false,
            callers_expected_until: Instant::now(),
            reading_since: None,
            records_per_second: 0.0,
            send_queue: VecDeque::new(),
            delayed: BinaryHeap::new(),
            delayed_seq: 0,
            buffers: Buffers::default(),
        }
    }

    /// Returns an [`Acceptor`] that passes incoming TCP connections to this driver.
    pub(crate) fn acceptor(&self) -> Acceptor {
        Acceptor { streams: self.stream_context.clone(), messages: Arc::clone(&self.messages) }
    }

    /// Spawns a background task, which is aborted when the member stops.
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Runs the member until it is stopped, and then closes everything.
    async fn run(mut self: Box<Driver>) {
        self.with_buffers(|driver| driver.turn(|_, _| ()));
        while !self.shared.is_stopping() {
            // Yield occasionally, so that a steady flow of calls cannot starve the other tasks on this
            // thread.
            consume_budget().await;
            let woken = self.wait().await;
            if !woken.is_loop_check {
                self.with_buffers(|driver| {
                    let (now, is_empty) = driver.handle_inputs(woken);
                    driver.update_polling(now, is_empty);
                });
            }
            self.check_event_loop();
        }
        self.with_buffers(Driver::release_locks);
        // Boxed, because the task would otherwise reserve memory for this future for its whole life.
        Box::pin(self.shut_down()).await;
    }

    /// Runs `work` with this thread's buffers. A panic drops them, so no outdated contents remain.
    fn with_buffers(&mut self, work: impl FnOnce(&mut Driver)) {
        self.buffers = BUFFERS.take();
        work(self);
        BUFFERS.set(take(&mut self.buffers));
    }

    /// Handles streams, handle calls, datagrams, then timers. Returns the time, and whether the socket is empty.
    fn handle_inputs(&mut self, woken: WakeReason) -> (Instant, bool) {
        let hit_frame_limit = woken.stream.is_some() && self.handle_stream_events(woken.stream);
        if woken.is_signaled {
            let messages = Arc::clone(&self.messages);
            self.turn(|gossip, now| {
                // Pass the messenger's outputs on while holding the engine's lock. `Handle::begin_leave` does
                // the same from another thread, and the lock keeps the outputs in order.
                messages
                    .take_for_engine()
                    .into_iter()
                    .for_each(|wanted| gossip.handle_messenger(now, wanted));
            });
            for (to, plain) in self.messages.take_datagrams() {
                self.has_callers |= Messages::is_delivery_poll(&plain);
                self.transmit(to, &plain);
            }
        }
        // Bypass tokio's readiness tracking when it may be outdated: while the driver polls, or is so busy with
        // frames that tokio does not get to update it.
        let next =
            if self.is_socket_unwatched || hit_frame_limit { Udp::receive_direct } else { Udp::receive };
        let mut is_empty = self.receive(DATAGRAMS_PER_TURN, next);
        self.flush_send_queue();
        self.release_delayed_datagrams();
        for stream in take(&mut self.broken_streams) {
            self.turn(|gossip, now| gossip.handle_stream_closed(now, stream));
        }
        if let Some(late) = self.timer_overdue_by() {
            if !self.is_socket_unwatched || !is_empty {
                let limit = if late > STALL_THRESHOLD { DATAGRAMS_AFTER_STALL } else { DATAGRAMS_PER_TURN };
                is_empty = self.receive(limit, Udp::receive_direct);
            }
            self.turn(Gossip::handle_timeout);
        } else if self.poll_at.is_some() {
            self.turn(|_, _| ());
        }
        let now = Instant::now();
        if now >= self.next_housekeeping_at {
            self.next_housekeeping_at = now + crate::health::CHECK_INTERVAL;
            while self.tasks.try_join_next().is_some() {}
            self.count_kernel_drops();
            self.shared.each_second.notify_waiters();
            self.liveness.refresh(&self.shared, &mut self.tasks);
        } else if self.liveness.due.is_some_and(|due| due <= now) {
            self.liveness.refresh(&self.shared, &mut self.tasks);
        }
        (now, is_empty)
    }

    /// Reads the socket's drop counter. The kernel drops datagrams when the buffer is full, so an idle member can
    /// save most of these system calls.
    fn count_kernel_drops(&mut self) {
        let counters = &self.shared.counters;
        let received = counters.datagram_bytes_received.load(Ordering::Relaxed)
            + BUFFER_BYTES_PER_DATAGRAM * counters.datagrams_received.load(Ordering::Relaxed);
        if received >= self.drops_due_at_bytes
            && let Some(dropped) = self.udp.dropped()
        {
            counters.dropped_kernel.store(dropped, Ordering::Relaxed);
            self.drops_due_at_bytes = received + DROPS_READ_INTERVAL_BYTES;
        }
    }

    /// Has the engine report the application's event loop if that is blocked (`E1`).
    fn check_event_loop(&mut self) {
        let Some(event_loop) = self.shared.event_loop.get().filter(|_| self.has_peers) else {
            self.loop_watch = None;
            return;
        };
        let now = self.shared.mono();
        let watch = self.loop_watch.get_or_insert_with(|| LoopWatch::new(now, Arc::clone(event_loop)));
        if watch.check(now) {
            let _ = self.shared.with(|gossip, now| {
                if let Some(since) = watch.begin_report() {
                    gossip.handle_loop_blocked(now, since);
                }
            });
            self.shared.wake.set();
        }
    }

    async fn wait(&mut self) -> WakeReason {
        if !self.broken_streams.is_empty() || self.poll_at.is_some_and(|at| at <= Instant::now()) {
            tokio::task::yield_now().await;
            return WakeReason::default();
        }
        // A backlog of datagrams must not keep the other members on this thread from answering probes.
        if self.reading_since.is_some() {
            tokio::task::yield_now().await;
        }
        let due = self.delayed.peek().map(|Reverse(delayed)| delayed.due);
        let pause = self.socket_errors.paused_until(Instant::now());
        let send_again_at = (!self.send_queue.is_empty()).then(|| Instant::now() + SEND_RETRY_DELAY);
        let next_housekeeping_at = Some(self.next_housekeeping_at + HOUSEKEEPING_DELAY_MAX);
        let timers = [
            self.shared.instant(self.deadline),
            due,
            pause,
            send_again_at,
            next_housekeeping_at,
            self.liveness.due,
        ]
        .into_iter()
        .flatten()
        .min();
        let loop_check_at = self.loop_watch.as_ref().and_then(|watch| self.shared.instant(watch.deadline()));
        let at = self.poll_at.or(timers.into_iter().chain(loop_check_at).min());
        let others_at = self.poll_at.or(timers);
        let awaits_datagrams = pause.is_none() && !self.is_socket_unwatched;
        let mut deadline_timer = pin!(self.deadline_timer.sleep_until(at, self.shared.origin));
        // One hand-written poll is much cheaper than `select!`, and waiting dominates an idle member's CPU
        // time.
        poll_fn(|context| {
            let stream = match self.stream_events.poll_recv(context) {
                Poll::Ready(event) => event,
                Poll::Pending => None,
            };
            let is_signaled = self.shared.wake.poll(context).is_ready();
            let is_readable = awaits_datagrams && self.udp.poll_readable(context).is_ready();
            if stream.is_some() || is_signaled || is_readable {
                return Poll::Ready(WakeReason { stream, is_signaled, is_loop_check: false });
            }
            deadline_timer.as_mut().poll(context).map(|()| {
                let is_loop_check = at < others_at && Some(Instant::now()) < others_at;
                WakeReason { is_loop_check, ..WakeReason::default() }
            })
        })
        .await
    }

    /// Switches between waking for each input and polling, depending on the load. A wakeup costs as much as
    /// handling several records. A busy member therefore sleeps for [`POLL_INTERVAL`], and then handles all
    /// datagrams, writes and timers in one batch. While callers wait for datagrams, these still wake it.
    fn update_polling(&mut self, now: Instant, is_empty: bool) {
        if take(&mut self.has_callers) {
            self.callers_expected_until = now + CALLERS_EXPECTED_FOR;
        }
        let was_busy = self.poll_at.is_some();
        let is_busy = self.records_per_second >= if was_busy { BUSY_EXIT_RATE } else { BUSY_ENTER_RATE };
        if is_busy && now >= self.callers_expected_until {
            self.udp.unwatch();
            self.is_socket_unwatched = true;
        } else if self.is_socket_unwatched {
            // Keep polling if the socket cannot be watched.
            self.is_socket_unwatched = self.udp.watch().is_err();
        }
        if is_busy || self.is_socket_unwatched {
            // Datagrams that wake the driver leave the time unchanged, which saves resetting the timer.
            let pending = self.poll_at.filter(|at| *at > now && !self.is_socket_unwatched);
            self.poll_at = Some(if is_empty { pending.unwrap_or(now + POLL_INTERVAL) } else { now });
            self.shared.is_polling.store(true, Ordering::SeqCst);
        } else if was_busy {
            self.poll_at = None;
            self.shared.is_polling.store(false, Ordering::SeqCst);
            // Pick up the latest writes, which did not wake the driver while it was polling.
            self.turn(|_, _| ());
        }
    }

    /// How overdue the engine's timer is, or `None` if it is not due.
    fn timer_overdue_by(&self) -> Option<Duration> {
        Instant::now().checked_duration_since(self.shared.instant(self.deadline)?)
    }

    /// Applies `input` to the engine under the engine's lock, then executes the resulting outputs outside the
    /// lock until none are left.
    fn turn(&mut self, input: impl FnOnce(&mut Gossip, Now)) {
        let mut input = Some(input);
        loop {
            let Buffers { output, gathered, outputs, for_messenger, .. } = &mut self.buffers;
            let (records_per_second, has_peers) = (&mut self.records_per_second, &mut self.has_peers);
            let has_callers = &mut self.has_callers;
            let turned = self.shared.with(|gossip, now| {
                if let Some(input) = input.take() {
                    input(gossip, now);
                }
                let wait = collect_outputs(gossip, now, output, gathered, outputs);
                for_messenger.extend(gossip.take_for_messenger());
                *records_per_second = gossip.records_per_second(now);
                *has_peers = gossip.live_count() > 1;
                *has_callers |= gossip.take_has_callers();
                wait
            });
            self.execute_outputs();
            self.messages.handle_engine(self.buffers.for_messenger.drain(..));
            self.shared.yield_if_starved();
            let Ok(wait) = turned else { return };
            if let Some(wait) = wait {
                self.deadline = wait;
                return;
            }
        }
    }

    /// Releases this member's distributed locks when it stops, so that other members need not wait for its
    /// lease to expire.
    fn release_locks(&mut self) {
        let Buffers { output, gathered, outputs, .. } = &mut self.buffers;
        let has_output = self.shared.with_while_stopping(|gossip, now| {
            gossip.abandon_locks(now) && collect_outputs(gossip, now, output, gathered, outputs).is_some()
        });
        if has_output == Some(true) {
            self.execute_outputs();
        }
    }

    /// Stops all tasks and closes the sockets. The port is free when this completes.
    async fn shut_down(mut self) {
        drop((self.streams, self.stream_events));
        self.stop_accepting.send_replace(true);
        self.tasks.shutdown().await;
        let _ = self.accepting.await;
        if let Some(writer) = self.writer {
            writer.close().await;
            let unsaved = self
                .shared
                .with_while_stopping(|gossip, _| gossip.flush().saturating_sub(gossip.persisted()));
            if let Some(changes) = unsaved.filter(|changes| *changes > 0) {
                self.listener.event(Event::WritesUnsaved { changes });
            }
        }
        // Release the port last. A replacement process waits for the port, and then expects the storage
        // directory to be unlocked.
        drop(self.udp);
    }
}
