//! The limits on authenticated connections, and the record of reached limits for the health checks.
//!
//! Each kind of connection has its own limit, so that messages cannot use up the streams that replication and
//! joins need. `docs/protocol/limits.md` lists all limits.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hearsay_proto::output::CallError;
use socket2::Socket;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::os::descriptors;
use crate::sync::lock::lock;

/// How long a reached limit is reported.
const REPORT_TTL: Duration = Duration::from_secs(60);
/// How long a lack of descriptors is reported. Connections are retried more often, which renews the report.
const SHORTAGE_TTL: Duration = Duration::from_secs(10);

/// A kind of incoming connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Incoming {
    Gossip,
    Messages,
    Liveness,
}

impl Incoming {
    /// The name of the limit in health reports, and its maximum.
    pub(crate) fn limit(self) -> (&'static str, usize) {
        match self {
            // The engine keeps fewer. The rest are waiting for their first frame, or closing.
            Incoming::Gossip => ("accepted gossip connections", 1_024),
            // Every member may open one, and briefly a second while it reconnects.
            Incoming::Messages => ("incoming message streams", 4_096),
            Incoming::Liveness => ("incoming liveness connections", 128),
        }
    }
}

/// The free connection slots of one member, and the limits that it has recently reached.
pub(crate) struct Limits {
    /// Indexed by [`Incoming`].
    slots: [Semaphore; 3],
    /// The maximum of each reached limit, and when it was last reached. The names are a fixed set.
    reached: Mutex<BTreeMap<&'static str, (usize, Instant)>>,
    /// When a connection last failed for lack of a descriptor.
    shortage_at: Mutex<Option<Instant>>,
}

impl Default for Limits {
    fn default() -> Limits {
        let kinds = [Incoming::Gossip, Incoming::Messages, Incoming::Liveness];
        Limits {
            slots: kinds.map(|kind| Semaphore::new(kind.limit().1)),
            reached: Mutex::default(),
            shortage_at: Mutex::default(),
        }
    }
}

impl Limits {
    /// Takes a slot for an authenticated connection. Returns `None` and records the limit if none is free.
    pub(crate) fn admit(&self, kind: Incoming) -> Option<SemaphorePermit<'_>> {
        self.slots.get(kind as usize)?.try_acquire().inspect_err(|_| self.record(kind.limit())).ok()
    }

    /// Whether a message stream may keep this new socket. Records a lack of descriptors otherwise.
    pub(crate) fn has_descriptor_for_messages(&self, socket: &Socket) -> bool {
        let is_reserved = descriptors::is_reserved(socket);
        if is_reserved {
            *lock(&self.shortage_at) = Some(Instant::now());
        }
        !is_reserved
    }

    /// Records a lack of descriptors, if that is the cause of `error`.
    pub(crate) fn record_socket_error(&self, error: &io::Error) {
        if descriptors::is_exhausted(error) {
            *lock(&self.shortage_at) = Some(Instant::now());
        }
    }

    /// Records the limit that rejected a call, if that is the cause of `error`.
    pub(crate) fn record_call_error(&self, error: &CallError) {
        if let CallError::TooMany { what, max } = *error {
            self.record((what, max));
        }
    }

    /// Records that the limit with this name and maximum was reached.
    pub(crate) fn record(&self, (what, max): (&'static str, usize)) {
        lock(&self.reached).insert(what, (max, Instant::now()));
    }

    /// The names and maximums of the limits that were reached within [`REPORT_TTL`].
    pub(crate) fn recently_reached(&self, now: Instant) -> Vec<(&'static str, usize)> {
        let reached = lock(&self.reached);
        let recent = reached.iter().filter(|(_, (_, at))| now <= *at + REPORT_TTL);
        recent.map(|(what, (max, _))| (*what, *max)).collect()
    }

    pub(crate) fn lacks_descriptors(&self, now: Instant) -> bool {
        lock(&self.shortage_at).is_some_and(|at| now <= at + SHORTAGE_TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_kind_of_connection_is_reported_for_a_minute_and_leaves_the_others_free() {
        let limits = Limits::default();
        let held: Vec<_> = std::iter::from_fn(|| limits.admit(Incoming::Messages)).collect();
        assert_eq!(held.len(), 4_096);
        assert!(limits.admit(Incoming::Gossip).is_some() && limits.admit(Incoming::Liveness).is_some());
        drop(held);
        assert!(limits.admit(Incoming::Messages).is_some());
        let now = Instant::now();
        assert_eq!(limits.recently_reached(now), [("incoming message streams", 4_096)]);
        assert_eq!(limits.recently_reached(now + 2 * REPORT_TTL), []);
    }
}
