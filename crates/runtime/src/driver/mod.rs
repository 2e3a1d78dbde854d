//! The loop of one member. It waits for a datagram, a frame, a timer or a call of the handle, gives that to the state machine, and
//! carries out the outputs that follow. Nothing else carries out outputs.

mod datagrams;
mod outputs;
mod streams;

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

use hearsay_proto::border::FromEngine;
use hearsay_proto::gossip::Gossip;
use hearsay_proto::log_record::{Fact, LogLevel, LogRecord};
use hearsay_proto::output::{Event, Output, StreamId};
use hearsay_proto::time::{Mono, Now};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::coop::consume_budget;
use tokio::task::{JoinHandle, JoinSet};

use crate::listener::Listener;
use crate::messages::{Messages, run_messenger};
use crate::net::backoff::Backoff;
use crate::net::socket::Udp;
use crate::os::poll::Alarm;
use crate::shared::{Phase, Shared};
use crate::storage::Writer;
use crate::stream::{EVENTS_MAX, StreamEvent, Streams};
use crate::sync::lock::{lock, panic_text};
use crate::tasks::accept::Acceptor;
use crate::tasks::liveness::Lines;
use crate::tasks::seeds::{SeedLookup, run as look_up_seeds};
use datagrams::Delayed;
use outputs::gather;

/// Datagrams taken before the timers get a turn.
const DATAGRAMS_PER_TURN: usize = 256;
/// Datagrams taken before the timers after a stall: all that waits in the socket is read before anybody is suspected of silence (`D4`).
const DATAGRAMS_AFTER_STALL: usize = 16_384;
/// The process has stalled if a timer is this late.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);
/// Records a second from which a member is busy: it then reads its socket every [`POLL_INTERVAL`] instead of waking for each datagram.
const BUSY_FROM: f64 = 250.0;
/// Records a second below which a member is not busy any more.
const BUSY_UNTIL: f64 = 150.0;
/// Time between two reads of the socket of a busy member.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long [`Shared::second`] waits for something else to wake the driver. By default, heartbeats do so more often.
const SECOND_SLACK: Duration = Duration::from_millis(1_100);
/// Datagrams that the kernel did not take are tried again after this.
const SEND_RETRY_DELAY: Duration = Duration::from_millis(1);

/// Why the driver woke. Datagrams and deadlines are not recorded, because the driver checks them each time.
#[derive(Default)]
struct Woken {
    stream: Option<Box<StreamEvent>>,
    /// Whether a call of the handle, or another task, has set [`Shared::wake`].
    is_called: bool,
}

/// Drives one member until it is stopped.
pub(crate) struct Driver {
    shared: Arc<Shared>,
    messages: Arc<Messages>,
    listener: Arc<dyn Listener>,
    udp: Udp,
    backoff: Backoff,
    streams: HashMap<StreamId, mpsc::Sender<Vec<u8>>>,
    stream_host: Streams,
    /// The store on disk, if there is one.
    writer: Option<Writer>,
    stream_events: mpsc::Receiver<Box<StreamEvent>>,
    lines: Lines,
    /// Streams that are open, and background tasks.
    tasks: JoinSet<()>,
    accepting: JoinHandle<()>,
    stop_accepting: watch::Sender<bool>,
    /// Streams of the state machine that this member has opened and that have not ended.
    opened: usize,
    /// Streams that the driver could not open or write to. The state machine is still to be told that they are closed.
    broken: Vec<StreamId>,
    /// When the state machine wants to be called next.
    deadline: Mono,
    alarm: Alarm,
    /// When [`Shared::second`] is due.
    second: Instant,
    /// When the socket is read next; none while the member is not busy.
    poll_at: Option<Instant>,
    /// Since when the driver has been reading its socket without emptying it.
    reading_since: Option<Instant>,
    /// Records that pass through the member in a second.
    records_per_second: f64,
    /// Sealed datagrams that the kernel has not taken yet.
    send_queue: VecDeque<(SocketAddr, Vec<u8>)>,
    delayed: BinaryHeap<Reverse<Delayed>>,
    /// Numbers the delayed datagrams, so that those due at the same time keep their order.
    delayed_so_far: u64,
    /// Borrowed from the thread by [`Driver::with_buffers`]; empty while the driver waits.
    buffers: Buffers,
}

/// Space for one round of work. Old bytes may remain in it, which the next round overwrites.
#[derive(Default)]
struct Buffers {
    /// Buffer into which a datagram is received.
    datagram: Vec<u8>,
    /// Datagrams that arrived and are not handed in yet: their sources, and where they lie in `arrived_bytes`.
    arrived: Vec<(SocketAddr, Range<usize>)>,
    arrived_bytes: Vec<u8>,
    gathered: Vec<u8>,
    /// What the state machine asks for, and where the bytes of each lie in `gathered`.
    outputs: Vec<(Output, Range<usize>)>,
    /// The engine's outputs for the messenger.
    for_messenger: Vec<FromEngine>,
    output: Vec<u8>,
    sealed: Vec<u8>,
}

thread_local! {
    /// The members of a thread work one after the other, so they share their buffers.
    static BUFFERS: Cell<Buffers> = Cell::default();
}

/// Runs a driver until it ends, and then reports the end, also after a panic.
pub(crate) async fn supervise(shared: Arc<Shared>, listener: Arc<dyn Listener>, driver: Box<Driver>) {
    if let Err(error) = tokio::spawn(driver.run()).await {
        let reason = error.try_into_panic().map_or_else(|e| e.to_string(), |p| panic_text(p.as_ref()));
        shared.fail(reason);
    }
    shared.begin_stop();
    shared.wake.forget();
    let last_words = catch_unwind(AssertUnwindSafe(|| {
        if let Some(reason) = shared.failure() {
            listener.failed(reason);
        }
        listener.stopped();
    }));
    // A listener that panics now has nobody left to tell.
    drop(last_words);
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
        let (events, stream_events) = mpsc::channel(EVENTS_MAX);
        let stream_host = Streams { shared: Arc::clone(&shared), events, frame_bytes_max };
        let acceptor = Acceptor { streams: stream_host.clone(), messages: Arc::clone(&messages) };
        let (stop_accepting, stop) = watch::channel(false);
        let accepting = tokio::spawn(acceptor.run(tcp, stop, 1));
        let mut tasks = JoinSet::new();
        tasks.spawn(look_up_seeds(Arc::clone(&shared), seed_lookup));
        tasks.spawn(crate::health::watch(stream_host.clone(), Arc::clone(&listener)));
        tasks.spawn(run_messenger(Arc::clone(&messages), Arc::clone(&listener)));
        Driver {
            shared,
            messages,
            listener,
            udp,
            backoff: Backoff::default(),
            streams: HashMap::new(),
            stream_host,
            writer,
            stream_events,
            lines: Lines::default(),
            tasks,
            accepting,
            stop_accepting,
            opened: 0,
            broken: Vec::new(),
            deadline: Mono::FAR,
            alarm: Alarm::default(),
            second: Instant::now(),
            poll_at: None,
            reading_since: None,
            records_per_second: 0.0,
            send_queue: VecDeque::new(),
            delayed: BinaryHeap::new(),
            delayed_so_far: 0,
            buffers: Buffers::default(),
        }
    }

    /// What a task beside the driver needs to accept connections for it.
    pub(crate) fn acceptor(&self) -> Acceptor {
        Acceptor { streams: self.stream_host.clone(), messages: Arc::clone(&self.messages) }
    }

    /// Runs a task beside the member. If the task still runs when the member stops, it is aborted.
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Runs the member until it is stopped, and then closes everything.
    async fn run(mut self: Box<Driver>) {
        self.with_buffers(|driver| driver.turn(|_, _| ()));
        while !self.shared.is_stopping() {
            // Calls without a pause must not keep the other tasks of this thread waiting.
            consume_budget().await;
            let woken = self.wait().await;
            self.with_buffers(|driver| driver.work(woken));
        }
        self.with_buffers(Driver::give_locks_back);
        // Boxed, because the task would otherwise keep memory for this future all the time.
        Box::pin(self.end()).await;
    }

    /// Lends the driver the buffers of this thread. If `work` panics, they are dropped with their contents.
    fn with_buffers(&mut self, work: impl FnOnce(&mut Driver)) {
        self.buffers = BUFFERS.take();
        work(self);
        BUFFERS.set(take(&mut self.buffers));
    }

    /// Does all that there is to do until the next wait.
    fn work(&mut self, woken: Woken) {
        let has_read_much = woken.stream.is_some() && self.stream_events(woken.stream);
        if woken.is_called {
            let messages = Arc::clone(&self.messages);
            self.turn(|gossip, now| {
                // Under the lock, as in `Handle::begin_leave`: the state machine hears all in order.
                messages.take_for_engine().into_iter().for_each(|wanted| gossip.handle_messages(now, wanted));
            });
            for (to, plain) in self.messages.take_datagrams() {
                self.transmit(to, &plain);
            }
        }
        // While frames keep this task busy, tokio does not learn that datagrams have arrived.
        let next = if self.poll_at.is_some() || has_read_much { Udp::receive_direct } else { Udp::receive };
        let mut is_empty = self.receive(DATAGRAMS_PER_TURN, next);
        self.flush_queue();
        self.release_delayed();
        for stream in take(&mut self.broken) {
            self.turn(|gossip, now| gossip.handle_stream_closed(now, stream));
        }
        if let Some(late) = self.late_by() {
            if self.poll_at.is_none() || !is_empty {
                let most = if late > STALL_THRESHOLD { DATAGRAMS_AFTER_STALL } else { DATAGRAMS_PER_TURN };
                is_empty = self.receive(most, Udp::receive_direct);
            }
            self.turn(Gossip::handle_timeout);
        } else if self.poll_at.is_some() {
            self.turn(|_, _| ());
        }
        let now = Instant::now();
        if now >= self.second {
            self.second = now + crate::health::JUDGE_INTERVAL;
            while self.tasks.try_join_next().is_some() {}
            if let Some(dropped) = self.udp.dropped() {
                self.shared.counters.dropped_kernel.store(dropped, Ordering::Relaxed);
            }
            self.shared.second.notify_waiters();
            self.lines.follow(&self.shared, &mut self.tasks);
        } else if self.lines.due.is_some_and(|due| due <= now) {
            self.lines.follow(&self.shared, &mut self.tasks);
        }
        self.pace(now, is_empty);
    }

    async fn wait(&mut self) -> Woken {
        if !self.broken.is_empty() || self.poll_at.is_some_and(|at| at <= Instant::now()) {
            tokio::task::yield_now().await;
            return Woken::default();
        }
        let due = self.delayed.peek().map(|Reverse(delayed)| delayed.due);
        let pause = self.backoff.until(Instant::now());
        let send_again_at = (!self.send_queue.is_empty()).then(|| Instant::now() + SEND_RETRY_DELAY);
        let second = Some(self.second + SECOND_SLACK);
        let timers = [self.shared.instant(self.deadline), due, pause, send_again_at, second, self.lines.due]
            .into_iter()
            .flatten()
            .min();
        let at = self.poll_at.or(timers);
        let awaits_datagrams = pause.is_none() && self.poll_at.is_none();
        let mut alarm = pin!(self.alarm.ring(at, self.shared.origin));
        // One poll for all is much cheaper than a `select!` of as many futures, and most of what an idle member does is to wait.
        poll_fn(|context| {
            let stream = match self.stream_events.poll_recv(context) {
                Poll::Ready(event) => event,
                Poll::Pending => None,
            };
            let is_called = self.shared.wake.poll(context).is_ready();
            let is_heard = awaits_datagrams && self.udp.poll_readable(context).is_ready();
            if stream.is_some() || is_called || is_heard || alarm.as_mut().poll(context).is_ready() {
                Poll::Ready(Woken { stream, is_called })
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// A wake-up costs as much as handling several records. So a busy member sleeps for [`POLL_INTERVAL`] whatever arrives, is written or is
    /// due, and then does all of it at once.
    fn pace(&mut self, now: Instant, is_empty: bool) {
        let was_busy = self.poll_at.is_some();
        let is_busy = self.records_per_second >= if was_busy { BUSY_UNTIL } else { BUSY_FROM };
        if was_busy && !is_busy && self.udp.watch().is_ok() {
            self.poll_at = None;
            self.shared.is_polling.store(false, Ordering::SeqCst);
            // Writes did not wake the driver while it was polling.
            self.turn(|_, _| ());
        } else if was_busy || is_busy {
            self.poll_at = Some(if is_empty { now + POLL_INTERVAL } else { now });
            if !was_busy {
                self.udp.unwatch();
                self.shared.is_polling.store(true, Ordering::SeqCst);
            }
        }
    }

    /// How late the timer is; none if it is not due.
    fn late_by(&self) -> Option<Duration> {
        Instant::now().checked_duration_since(self.shared.instant(self.deadline)?)
    }

    /// Changes the state machine once, and carries out the outputs until `Wait` without the lock.
    fn turn(&mut self, input: impl FnOnce(&mut Gossip, Now)) {
        let mut input = Some(input);
        loop {
            let Buffers { output, gathered, outputs, for_messenger, .. } = &mut self.buffers;
            let records_per_second = &mut self.records_per_second;
            let turned = self.shared.with(|gossip, now| {
                if let Some(input) = input.take() {
                    input(gossip, now);
                }
                let wait = gather(gossip, now, output, gathered, outputs);
                for_messenger.extend(gossip.take_for_messages());
                *records_per_second = gossip.records_per_second(now);
                wait
            });
            self.carry_out();
            self.messages.handle_engine(self.buffers.for_messenger.drain(..));
            self.shared.give_way();
            let Ok(wait) = turned else { return };
            if let Some(wait) = wait {
                self.deadline = wait;
                return;
            }
        }
    }

    /// Tells the member that grants locks that those of this member are free, so that nobody has to wait until they run out.
    fn give_locks_back(&mut self) {
        let Buffers { output, gathered, outputs, .. } = &mut self.buffers;
        let has_output = self.shared.at_end(|gossip, now| {
            gossip.abandon_locks(now) && gather(gossip, now, output, gathered, outputs).is_some()
        });
        if has_output == Some(true) {
            self.carry_out();
        }
    }

    /// Ends all tasks and closes the sockets: the port is free when this is done.
    async fn end(mut self) {
        drop((self.streams, self.stream_events));
        self.stop_accepting.send_replace(true);
        self.tasks.shutdown().await;
        let _ = self.accepting.await;
        if let Some(writer) = self.writer {
            writer.close().await;
            let unsaved = self.shared.at_end(|gossip, _| gossip.flush().saturating_sub(gossip.persisted()));
            if let Some(changes) = unsaved.filter(|changes| *changes > 0) {
                let facts = vec![("changes", Fact::Number(changes as f64))];
                let text = "stopped before all writes were saved";
                self.listener.event(Event::Logged(LogRecord { level: LogLevel::Warn, text, facts }));
            }
        }
        // Dropped last: the next run with this configuration waits for the port, and then needs the folder of the store.
        drop(self.udp);
    }
}
