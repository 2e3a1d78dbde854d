//! Wakes JavaScript from the native thread.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use hearsay_runtime::EventLoopWatch;
use napi::Status;
use napi::bindgen_prelude::Function;
use napi::threadsafe_function::{ThreadsafeFunction, ThreadsafeFunctionCallMode};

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
    pub(crate) watch: EventLoopWatch,
    pub(crate) waker: Mutex<Option<Waker>>,
    /// Counts the changes, so that JavaScript can check its copy without the engine's lock.
    pub(crate) version: AtomicU32,
}

impl LoopMonitor {
    pub(crate) fn ping(&self) {
        if let Some(waker) = &*lock(&self.waker) {
            // A full queue already contains a call.
            let _ = waker.call((), ThreadsafeFunctionCallMode::NonBlocking);
        }
    }

    pub(crate) fn handle_change(&self) {
        self.version.fetch_add(1, Ordering::SeqCst);
        self.ping();
    }

    pub(crate) fn close(&self) {
        drop(lock(&self.waker).take());
    }
}
