//! Synchronization between the driver and other threads.

pub(crate) mod fair_mutex;
pub(crate) mod lock;
pub(crate) mod signal;
