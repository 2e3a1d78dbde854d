//! Reads from another thread how long an event loop has been idle, which does not wake that loop.

use std::ffi::c_void;
use std::time::Duration;

use napi::Env;

/// libuv's `uv_metrics_idle_time`, which returns nanoseconds.
type ReadIdleTime = unsafe extern "C" fn(*mut c_void) -> u64;

/// The idle time of one libuv loop.
pub(crate) struct IdleTime {
    event_loop: *mut c_void,
    read: ReadIdleTime,
}

// SAFETY: the pointer is passed only to `uv_metrics_idle_time`, which is thread-safe.
unsafe impl Send for IdleTime {}

impl IdleTime {
    /// Returns `None` if the process does not export the function.
    ///
    /// # Safety
    /// The environment must run on libuv, and the result must be dropped before the environment is.
    pub(crate) unsafe fn of(env: &Env) -> Option<IdleTime> {
        Some(IdleTime { read: find_function()?, event_loop: env.get_uv_event_loop().ok()?.cast() })
    }

    pub(crate) fn read(&self) -> Duration {
        // SAFETY: the loop lives as long as its environment.
        Duration::from_nanos(unsafe { (self.read)(self.event_loop) })
    }
}

/// Looks the function up at run time, so that the addon also loads in runtimes without libuv.
#[cfg(unix)]
fn find_function() -> Option<ReadIdleTime> {
    // SAFETY: the name is a C string, and the symbol is null or a function of this type.
    unsafe {
        let symbol = libc::dlsym(libc::RTLD_DEFAULT, c"uv_metrics_idle_time".as_ptr());
        std::mem::transmute::<*mut c_void, Option<ReadIdleTime>>(symbol)
    }
}

#[cfg(not(unix))]
fn find_function() -> Option<ReadIdleTime> {
    None
}
