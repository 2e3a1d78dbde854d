//! Notices from the `hearsay` thread that the application's event loop is blocked (`E1`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use hearsay_proto::time::Mono;

/// The loop is checked this long after its last sign of life. With [`PING_TIMEOUT`], that bounds the time until
/// a block is reported.
const CHECK_DELAY: Duration = Duration::from_secs(1);
/// A check pings the loop unless it has been idle within this time.
const PING_DELAY: Duration = Duration::from_millis(500);
/// A loop that leaves a ping unanswered for this long is blocked.
const PING_TIMEOUT: Duration = Duration::from_millis(900);
/// Minimum interval between readings of the idle time, for a driver that wakes often.
const READING_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// If a timer is later than this, the whole process was paused or is short of CPU. The event loop may then
/// have had no chance to answer.
const LATENESS_MAX: Duration = Duration::from_millis(200);

const ANSWERED: u8 = 0;
const PINGED: u8 = 1;
const REPORTED: u8 = 2;

/// The application's event loop. The `hearsay` thread calls these methods, so they must not block.
pub trait EventLoop: Send + Sync {
    /// Makes the event loop call [`PingState::answer`].
    fn ping(&self);
    /// The state that the event loop shares with the `hearsay` thread.
    fn ping_state(&self) -> &PingState;
    /// The total time for which the loop has waited for input, including its current wait. Zero if unknown.
    fn idle_time(&self) -> Duration;
}

/// Whether an event loop has answered its last ping, and whether it has been reported as blocked.
#[derive(Default)]
pub struct PingState(AtomicU8);

impl PingState {
    /// Records that the event loop is running. If this returns true, it was reported as blocked, and the caller
    /// must call `Gossip::handle_loop_resumed`.
    pub fn answer(&self) -> bool {
        !self.is(ANSWERED) && self.0.swap(ANSWERED, Ordering::SeqCst) == REPORTED
    }

    fn is(&self, state: u8) -> bool {
        self.0.load(Ordering::SeqCst) == state
    }

    fn advance(&self, from: u8, to: u8) -> bool {
        self.0.compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }
}

/// Watches an event loop without waking it while it is idle: idle time that grows is a sign of life too.
pub(crate) struct LoopWatch {
    event_loop: Arc<dyn EventLoop>,
    /// When the idle time was last read, and its value.
    reading: (Mono, Duration),
    /// No block that still lasts began before this time.
    alive_at: Mono,
    check_at: Mono,
}

impl LoopWatch {
    /// Pings the loop immediately, because it may have been blocked for long.
    pub(crate) fn new(now: Mono, event_loop: Arc<dyn EventLoop>) -> LoopWatch {
        let reading = (now, event_loop.idle_time());
        let mut watch = LoopWatch { event_loop, reading, alive_at: now, check_at: now };
        watch.ping(now);
        watch
    }

    fn ping(&mut self, now: Mono) {
        (self.alive_at, self.check_at) = (now, now + PING_TIMEOUT);
        if self.event_loop.ping_state().advance(ANSWERED, PINGED) {
            self.event_loop.ping();
        }
    }

    /// When [`LoopWatch::check`] is due. Earlier calls postpone this time while the loop is idle.
    pub(crate) fn deadline(&self) -> Mono {
        self.check_at
    }

    /// Pings the loop if it shows no sign of life. Returns whether a ping has timed out.
    pub(crate) fn check(&mut self, now: Mono) -> bool {
        let is_due = now >= self.check_at;
        if !self.event_loop.ping_state().is(ANSWERED) {
            let is_on_time = now.since(self.check_at) < LATENESS_MAX;
            if is_due {
                self.check_at = now + PING_TIMEOUT;
            }
            return is_due && is_on_time && self.event_loop.ping_state().is(PINGED);
        }
        if is_due || now >= self.reading.0 + READING_INTERVAL_MIN {
            self.read_idle_time(now);
        }
        if is_due && now >= self.alive_at + PING_DELAY {
            self.ping(now);
        } else {
            self.check_at = self.alive_at + CHECK_DELAY;
        }
        false
    }

    fn read_idle_time(&mut self, now: Mono) {
        let idle_time = self.event_loop.idle_time();
        let (read_at, earlier) = std::mem::replace(&mut self.reading, (now, idle_time));
        if idle_time > earlier {
            // In the worst case, the loop was idle first and has been blocked since.
            self.alive_at = self.alive_at.max(now.min(read_at + idle_time.saturating_sub(earlier)));
        }
    }

    /// Marks the loop as reported, and returns the time of the unanswered ping. Returns `None` if the loop has
    /// just answered. Call it under the engine's lock, so that a resume cannot overtake its block.
    pub(crate) fn begin_report(&self) -> Option<Mono> {
        self.event_loop.ping_state().advance(PINGED, REPORTED).then_some(self.alive_at)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[derive(Default)]
    struct FakeLoop {
        state: PingState,
        idle_ms: AtomicU64,
        pings: AtomicU64,
    }

    impl EventLoop for FakeLoop {
        fn ping(&self) {
            self.pings.fetch_add(1, Ordering::SeqCst);
        }
        fn ping_state(&self) -> &PingState {
            &self.state
        }
        fn idle_time(&self) -> Duration {
            Duration::from_millis(self.idle_ms.load(Ordering::SeqCst))
        }
    }

    #[derive(Clone, Copy, PartialEq)]
    enum Activity {
        Idle,
        Busy,
        Blocked,
        /// The whole process is paused while the loop is blocked.
        Paused,
    }

    #[derive(Default)]
    struct Outcome {
        pings: u64,
        /// The wakeups of the driver that only the watch caused.
        timers: u32,
        reported_at: Vec<u32>,
    }

    /// Runs for a minute, in which heartbeats wake the driver twice every 2 s.
    fn watch(activity: impl Fn(u32) -> Activity) -> Outcome {
        let (event_loop, mut outcome) = (Arc::new(FakeLoop::default()), Outcome::default());
        let mut watch = LoopWatch::new(Mono(0), event_loop.clone());
        for ms in 1..=60_000 {
            match activity(ms) {
                Activity::Paused => continue,
                Activity::Blocked => {}
                running => {
                    event_loop.idle_ms.fetch_add(u64::from(running == Activity::Idle), Ordering::SeqCst);
                    event_loop.state.answer();
                }
            }
            let (now, is_awake) = (Mono(0) + MS * ms, [0, 700].contains(&(ms % 2_000)));
            let is_due = now >= watch.deadline();
            outcome.timers += u32::from(is_due && !is_awake);
            if (is_awake || is_due) && watch.check(now) && watch.begin_report().is_some() {
                outcome.reported_at.push(ms);
            }
        }
        Outcome { pings: event_loop.pings.load(Ordering::SeqCst), ..outcome }
    }

    #[test]
    fn idle_loop_gets_only_the_first_ping_and_costs_one_timer_per_heartbeat() {
        let outcome = watch(|_| Activity::Idle);
        assert_eq!((outcome.pings, outcome.timers, outcome.reported_at.len()), (1, 30, 0));
    }

    #[test]
    fn busy_loop_gets_about_one_ping_a_second_and_is_not_reported() {
        for idle_every in [3, 20, u32::MAX] {
            let outcome = watch(|ms| if ms % idle_every == 0 { Activity::Idle } else { Activity::Busy });
            assert!(outcome.pings <= 67 && outcome.reported_at.is_empty(), "{} pings", outcome.pings);
        }
    }

    #[test]
    fn block_is_reported_after_900_to_1900_ms_and_a_shorter_one_never() {
        for (before, start) in [Activity::Idle, Activity::Busy]
            .into_iter()
            .flat_map(|before| (4_000..6_000).step_by(97).map(move |start| (before, start)))
        {
            let block = |length| {
                watch(|ms| if (start..start + length).contains(&ms) { Activity::Blocked } else { before })
            };
            let reported_at = block(10_000).reported_at;
            assert!(
                matches!(reported_at[..], [at] if (899..=1_900).contains(&(at - start))),
                "{start}: {reported_at:?}"
            );
            assert_eq!(block(898).reported_at, [0; 0]);
        }
    }

    #[test]
    fn pause_of_the_process_is_not_reported() {
        let outcome = watch(|ms| match ms {
            ..100 | 5_000..5_100 => Activity::Blocked,
            100..5_000 => Activity::Paused,
            _ => Activity::Idle,
        });
        assert_eq!(outcome.reported_at, [0; 0]);
    }
}
