//! Sockets, address resolution, fault injection and connection bookkeeping.

pub(crate) mod diagnostics;
pub(crate) mod faults;
pub(crate) mod interfaces;
pub(crate) mod limits;
pub(crate) mod outage;
pub(crate) mod resolve;
pub(crate) mod socket;
pub(crate) mod socket_errors;
pub(crate) mod tap;
pub(crate) mod unauthenticated;
#[cfg(windows)]
mod winsock;
