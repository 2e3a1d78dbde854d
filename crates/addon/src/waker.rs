//! Wakes JavaScript from the native thread.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hearsay_runtime::{EventLoop, PingState};
use napi::Status;
use napi::bindgen_prelude::Function;
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};

use crate::idle_time::IdleTime;

/// A callback that wakes JavaScript. It does not keep the process alive.
pub(crate) type Waker = ThreadsafeFunction<(), (), (), Status, false, true, 2>;

pub(crate) fn waker_of(callback: &Function<'_, (), ()>) -> napi::Result<Waker> {
    let builder = callback.build_threadsafe_function().callee_handled::<false>();
    builder.weak::<true>().max_queue_size::<2>().build()
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Calls JavaScript to test its event loop, and when the reports of blocked event loops have changed.
#[derive(Default)]
pub(crate) struct LoopMonitor {
    pub(crate) ping_state: PingState,
    pub(crate) idle_time: Mutex<Option<IdleTime>>,
    pub(crate) waker: Mutex<Option<Waker>>,
    /// Counts the changes, so that JavaScript can check its copy without the engine's lock.
    pub(crate) version: AtomicU32,
}

impl EventLoop for LoopMonitor {
    fn ping(&self) {
        if let Some(waker) = &*lock(&self.waker) {
            // A full queue already contains a call.
            let _ = waker.call((), ThreadsafeFunctionCallMode::NonBlocking);
        }
    }

    fn ping_state(&self) -> &PingState {
        &self.ping_state
    }

    fn idle_time(&self) -> Duration {
        lock(&self.idle_time).as_ref().map_or(Duration::ZERO, IdleTime::read)
    }
}

impl LoopMonitor {
    pub(crate) fn handle_change(&self) {
        self.version.fetch_add(1, Ordering::SeqCst);
        self.ping();
    }

    pub(crate) fn close(&self) {
        *lock(&self.idle_time) = None;
        drop(lock(&self.waker).take());
    }
}
