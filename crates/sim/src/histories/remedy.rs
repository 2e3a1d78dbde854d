//! The command that `health()` names while locks are stopped. This follows `bootstrap_findings` in `hearsay-runtime`.

use std::sync::Arc;

use hearsay_proto::gossip::BootstrapProblem;

use super::operator::{Operator, permit_bootstrap};
use crate::world::World;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Remedy {
    BootstrapLocks,
    /// One command for each name.
    ForceLeave(Vec<Arc<str>>),
    Recover,
}

impl Remedy {
    /// The remedy of this member's first error about locks or updates. `None` if it has only warnings.
    pub fn of(world: &World, host: usize) -> Option<Remedy> {
        let (gossip, now) = (world.gossip(host)?, world.clock(host));
        let is_call_waiting = gossip.has_stalled_call(now);
        let sources = gossip.awaited_sources(now);
        if gossip.locks_problem().is_some() {
            return Some(Remedy::Recover);
        }
        if !sources.is_empty() {
            return Some(Remedy::ForceLeave(sources.into_iter().map(|(name, _)| name).collect()));
        }
        match gossip.bootstrap_problem().filter(|_| gossip.may_serve()) {
            Some(BootstrapProblem::Manual) => is_call_waiting.then_some(Remedy::BootstrapLocks),
            Some(BootstrapProblem::EarlierVoters(_))
                if !is_call_waiting && !gossip.is_restart_overdue(now) =>
            {
                None
            }
            Some(BootstrapProblem::EarlierVoters(wait)) if wait.is_force_leave_enough() => {
                Some(Remedy::ForceLeave(wait.voters.into_iter().filter_map(|voter| voter.name).collect()))
            }
            Some(_) => Some(Remedy::Recover),
            None => gossip.awaited_voters(now).map(|(names, _)| Remedy::ForceLeave(names)),
        }
    }

    /// Runs the command on `host`. Returns the operator of a recovery, which the caller must step to its end.
    pub fn run(&self, world: &mut World, host: usize) -> Option<Operator> {
        match self {
            Remedy::BootstrapLocks => permit_bootstrap(world, host),
            Remedy::ForceLeave(names) => {
                for name in names {
                    world.command(host, |gossip, now| gossip.force_leave(now, name));
                }
            }
            Remedy::Recover => return Some(Operator::new(world, host)),
        }
        None
    }

    /// The name of the figure that counts this command.
    pub fn figure(&self) -> &'static str {
        match self {
            Remedy::BootstrapLocks => "resumed by bootstrap-locks",
            Remedy::ForceLeave(_) => "resumed by force-leave",
            Remedy::Recover => "resumed by recover",
        }
    }
}
