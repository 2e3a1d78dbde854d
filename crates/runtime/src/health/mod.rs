//! Health checks, which evaluate the engine's signals and the socket diagnostics.

mod assess;
mod causes;
mod finding;
mod watch;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hearsay_proto::gossip::{HealthSignals, Sign};

use crate::error::Error;
use crate::shared::Shared;
use assess::assess;
pub use finding::Finding;
pub(crate) use watch::watch;

/// Minimum time between two health checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a seed may respond over TCP but not over UDP before its UDP port is reported as blocked. The seed
/// may have just started, and the next join request (HELLO) reaches it within this time.
const HELLO_DELAY_MAX: Duration = Duration::from_secs(10);
/// Maximum number of members to list by name for one health problem.
const REPORTED_NAMES_MAX: usize = 8;
/// The driver is reported as stuck when it misses a deadline by this much.
const DRIVER_STUCK_THRESHOLD: Duration = Duration::from_secs(10);

/// The health of one member.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Health {
    /// Whether the driver is meeting its deadlines.
    pub live: bool,
    /// Whether the member has joined and received the cluster's state, or found no member to join.
    pub joined: bool,
    /// The current problems, most important first.
    pub findings: Vec<Finding>,
}

/// The input of a health check, which also steers the probes and the engine.
pub(crate) struct Observations {
    signals: HealthSignals,
    /// See [`Finding::unjoinable`].
    unjoinable: Vec<(SocketAddr, Sign)>,
}

/// Records the limits that the engine has reached, and forgets the failed connections that have another explanation.
fn refresh_evidence(shared: &Shared, lacks_descriptors: bool) -> Result<(), Error> {
    let failing = shared.diagnostics.failing_addresses();
    let explained = shared.with(|gossip, at| {
        gossip.take_reached_limits().for_each(|limit| shared.limits.record(limit));
        // A confirmed failure survives a lost heartbeat, or the report would flap on a lossy network.
        let is_explained = |&(to, is_confirmed): &(SocketAddr, bool)| {
            lacks_descriptors || gossip.live_at(to).is_none() || !is_confirmed && !gossip.answers_at(at, to)
        };
        Vec::from_iter(failing.into_iter().filter(is_explained).map(|(to, _)| to))
    })?;
    shared.diagnostics.forget_failures(&explained);
    Ok(())
}

/// Brings the evidence up to date, and assesses it. Returns the result, and the observations from which it was
/// derived.
///
/// # Errors
/// [`Error::Stopped`]; [`Error::Failed`].
pub(crate) fn check(shared: &Shared) -> Result<(Health, Observations), Error> {
    let now = Instant::now();
    // Without descriptors, a failed connection says nothing about the peer's port or this member's.
    let lacks_descriptors = shared.limits.lacks_descriptors(now);
    refresh_evidence(shared, lacks_descriptors)?;
    assess(shared, now, lacks_descriptors)
}
