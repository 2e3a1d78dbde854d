//! The tokio runtime with one worker thread that all members of this process share.

use std::future::Future;
use std::sync::{Arc, Mutex, Weak};

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::error::Error;
use crate::sync::lock::lock;

/// Most threads for work that blocks, such as opening a store or listing interfaces. They are made on demand and end when idle.
const BLOCKING_THREADS_MAX: usize = 4;

static PROCESS: Mutex<Weak<Process>> = Mutex::new(Weak::new());

/// The runtime. It is made for the first member and shut down in the background with the last reference, wherever that is dropped, so that
/// the process can exit and a worker thread of Node.js can end.
pub(crate) struct Process {
    runtime: Option<Runtime>,
}

impl Process {
    /// The present runtime of this process, or a new one.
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

    /// Runs a future on the thread `hearsay`, which lives at least until the future ends.
    pub(crate) fn spawn<T: Send + 'static>(
        self: &Arc<Process>,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Option<JoinHandle<T>> {
        let runtime = self.runtime.as_ref()?;
        let process = Arc::clone(self);
        // Boxed, because the task would otherwise keep memory for the future twice: as an argument, and while it runs.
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

/// Runs a future on the thread `hearsay`, for callers without an executor. The thread lives at least until the future ends.
///
/// # Errors
/// [`Error::System`] if the thread cannot be made.
pub fn spawn<T: Send + 'static>(
    future: impl Future<Output = T> + Send + 'static,
) -> Result<JoinHandle<T>, Error> {
    Process::acquire()?.spawn(future).ok_or(Error::Stopped)
}
