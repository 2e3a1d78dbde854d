//! Operating system services: memory, descriptors, clocks, polling and the shared thread.

#[cfg(target_os = "linux")]
pub mod allocator;
pub(crate) mod descriptors;
pub(crate) mod host;
pub(crate) mod memory;
pub(crate) mod poll;
pub(crate) mod process;
pub(crate) mod reclaim;
pub(crate) mod sleep;
