//! Records why a member was suspected or declared dead, for log messages. Disabled unless a logger reads it.

use std::time::Duration;

use super::Detector;
use crate::shared::member::{Accuser, MemberId};

/// Maximum number of entries queued for the logger, which normally takes each entry immediately.
const VERDICTS_MAX: usize = 1_024;

/// The observations behind a suspicion or death.
#[derive(Clone, PartialEq, Debug)]
pub enum VerdictInfo {
    /// This member suspects the peer because a probe failed.
    Probe {
        /// Phi when the probe finished, or 0 if the peer is not monitored.
        phi: f64,
        /// Number of unanswered direct pings.
        pings: u32,
        /// Number of requests to other members to ping the peer indirectly.
        relays: usize,
        /// Whether any of the members that were asked to ping the peer confirmed the request.
        relayed: bool,
    },
    /// The peer was declared dead, and the death is gossiped.
    Death {
        /// The members that suspected the peer, with the phi that each measured.
        accusers: Vec<Accuser>,
        /// Time since the first accusation.
        suspected_for: Duration,
        /// Number of last-chance pings that the peer ignored before it was declared dead (`D10`).
        final_pings: u32,
        /// Whether another member had already reported the death.
        reported: bool,
    },
    /// This member is isolated, and marked the peer as dead only locally (`D14`).
    Isolated,
}

/// The reasons for recent suspicions and deaths, queued for the logger. `None` if recording is disabled.
#[derive(Debug, Default)]
pub(super) struct VerdictLog(Option<Vec<(MemberId, VerdictInfo)>>);

impl Detector {
    /// Enables or disables recording why members are suspected or declared dead.
    pub fn record_verdicts(&mut self, on: bool) {
        self.verdicts = VerdictLog(on.then(Vec::new));
    }

    /// Removes and returns the reason why `id` was last suspected or declared dead.
    pub fn take_verdict(&mut self, id: MemberId) -> Option<VerdictInfo> {
        let queue = self.verdicts.0.as_mut()?;
        let at = queue.iter().rposition(|(of, _)| *of == id)?;
        Some(queue.swap_remove(at).1)
    }

    pub(super) fn record_verdict(&mut self, id: MemberId, info: impl FnOnce() -> VerdictInfo) {
        if let Some(queue) = &mut self.verdicts.0
            && queue.len() < VERDICTS_MAX
        {
            queue.push((id, info()));
        }
    }
}
