//! The tokio runtime with one worker thread that all members of this process share.

use std::future::Future;
use std::sync::{Arc, Mutex, Weak};

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::error::Error;
use crate::sync::lock::lock;

/// Maximum threads for blocking work, such as opening a store or listing interfaces. They start on demand and
/// exit when idle.
const BLOCKING_THREADS_MAX: usize = 4;

static PROCESS: Mutex<Weak<Process>> = Mutex::new(Weak::new());

/// The shared tokio runtime. The first member creates it. Dropping the last reference, on any thread, shuts
/// it down in the background, so that the process or a Node.js worker can exit.
pub(crate) struct Process {
    runtime: Option<Runtime>,
}

impl Process {
    /// Returns the process's runtime, creating it if necessary.
    pub(crate) fn acquire() -> Result<Arc<Process>, Error> {
        let mut slot = lock(&PROCESS);
        if let Some(process) = slot.upgrade() {
            return Ok(process);
        }
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(BLOCKING_THREADS_MAX)
            .thread_name("hearsay")
            .enable_io()
            .enable_time()
            .build()
            .map_err(Error::System)?;
        let process = Arc::new(Process { runtime: Some(runtime) });
        *slot = Arc::downgrade(&process);
        Ok(process)
    }

    /// Spawns a future on the `hearsay` thread, and keeps the thread running until the future completes.
    pub(crate) fn spawn<T: Send + 'static>(
        self: &Arc<Process>,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<JoinHandle<T>> {
        let runtime = self.runtime.as_ref()?;
        let process = Arc::clone(self);
        // Boxed, because the task would otherwise store the future twice: as a capture and while awaiting it.
        let future = Box::pin(future);
        Some(runtime.spawn(async move {
            let value = future.await;
            drop(process);
            value
        }))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Spawns a future on the `hearsay` thread, for callers without an executor. The thread runs at least until
/// the future completes.
///
/// # Errors
/// [`Error::System`] if the thread cannot be started.
pub fn spawn<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> Result<JoinHandle<T>, Error> {
    Process::acquire()?.spawn(future).ok_or(Error::Stopped)
}
