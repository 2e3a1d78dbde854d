//! Notices from the `hearsay` thread that the application's event loop is blocked (`E1`).

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use tokio::time::timeout_at;

use crate::error::Error;
use crate::handle::Handle;
use crate::os::process::spawn;
use crate::shared::{Phase, Shared};

/// Time between two pings. A block is reported after one to two intervals.
const PING_INTERVAL: Duration = Duration::from_millis(900);
/// If a timer is later than this, the whole process was paused or is short of CPU. The event loop may then
/// have had no chance to answer.
const LATENESS_MAX: Duration = Duration::from_millis(200);

const ANSWERED: u8 = 0;
const PINGED: u8 = 1;
const REPORTED: u8 = 2;

/// Pings an event loop, and has the engine report it while it does not answer.
#[derive(Default)]
pub struct EventLoopWatch(Arc<AtomicU8>);

impl EventLoopWatch {
    /// Calls `ping` periodically until the member stops. It must make the event loop call
    /// [`EventLoopWatch::answer`], and must not block.
    ///
    /// # Errors
    /// As [`spawn`].
    pub fn start(&self, handle: &Handle, ping: impl Fn() + Send + 'static) -> Result<(), Error> {
        spawn(watch(Arc::clone(&handle.shared), Arc::clone(&self.0), ping)).map(drop)
    }

    /// Records that the event loop is running. If this returns true, it was reported as blocked, and the caller
    /// must call `Gossip::handle_loop_resumed`.
    pub fn answer(&self) -> bool {
        self.0.load(Ordering::SeqCst) != ANSWERED && self.0.swap(ANSWERED, Ordering::SeqCst) == REPORTED
    }
}

/// The time of the next ping. It is the same for all members of a process, so that they share one wakeup.
fn next_ping_at() -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let origin = *ORIGIN;
    let now = Instant::now();
    let passed = now.duration_since(origin).as_nanos() % PING_INTERVAL.as_nanos();
    now + PING_INTERVAL.saturating_sub(Duration::from_nanos(passed as u64))
}

async fn watch(shared: Arc<Shared>, state: Arc<AtomicU8>, ping: impl Fn()) {
    let advance = |from, to| state.compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst).is_ok();
    let mut stopped = std::pin::pin!(shared.wait_for_phase(Phase::Stopped));
    let (mut pinged_at, mut was_on_time) = (shared.mono(), false);
    loop {
        let due = next_ping_at();
        if timeout_at(due.into(), &mut stopped).await.is_ok() {
            return;
        }
        let is_on_time = due.elapsed() < LATENESS_MAX;
        if advance(ANSWERED, PINGED) {
            pinged_at = shared.mono();
            ping();
        } else if is_on_time && was_on_time {
            // The state changes under the engine's lock, so that a resume cannot overtake its block.
            let _ = shared.with(|gossip, now| {
                if advance(PINGED, REPORTED) {
                    gossip.handle_loop_blocked(now, pinged_at);
                }
            });
            shared.wake.set();
        }
        was_on_time = is_on_time;
    }
}
