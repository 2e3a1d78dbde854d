//! An operator's commands: `hearsay bootstrap-locks`, and `hearsay recover` with the confirmation of its preview.

use std::time::Duration;

use hearsay_proto::gossip::{RecoveryCall, RecoveryStatus};
use hearsay_proto::time::Mono;

use super::groups::has_saved_term;
use crate::world::World;

const TIMEOUT: Duration = Duration::from_secs(60);

/// With manual bootstrap, permits the member of `host` to bootstrap one group for its next lock request.
pub fn permit_bootstrap(world: &mut World, host: usize) {
    if world.config.locks.is_bootstrap_manual {
        world.command(host, |gossip, now| gossip.permit_bootstrap(now, TIMEOUT));
    }
}

/// Repeats the command of [`permit_bootstrap`], and returns whether it did. It skips a member whose directory has no
/// term, because the manual says that the command creates a second group on new members.
pub fn repeat_bootstrap(world: &mut World, host: usize) -> bool {
    let is_repeated = world.config.locks.is_bootstrap_manual && has_saved_term(world, host);
    if is_repeated {
        permit_bootstrap(world, host);
    }
    is_repeated
}

/// Runs `hearsay recover` on one host.
pub struct Operator {
    host: usize,
    call: RecoveryCall,
    until: Mono,
}

impl Operator {
    /// The time between two steps.
    pub const INTERVAL: Duration = Duration::from_millis(50);

    pub fn new(world: &World, host: usize) -> Operator {
        let since = world.clock(host).mono;
        Operator { host, call: RecoveryCall { since, confirmed: None }, until: since + TIMEOUT }
    }

    /// Returns `None` while the command runs, and then whether it has recovered the quorum.
    pub fn step(&mut self, world: &mut World) -> Option<bool> {
        let (call, now) = (self.call, world.clock(self.host).mono);
        match world.command(self.host, |gossip, now| gossip.recover_quorum(now, call)) {
            Some(Ok(RecoveryStatus::Recovered(_))) => return Some(true),
            Some(Ok(RecoveryStatus::Polling(_) | RecoveryStatus::Announcing(_))) => {}
            Some(Ok(RecoveryStatus::Unconfirmed(plan))) => {
                self.call = RecoveryCall { since: now, confirmed: Some(plan.id) };
            }
            _ => return Some(false),
        }
        (now >= self.until).then_some(false)
    }
}
