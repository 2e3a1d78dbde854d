//! Tells a new coordinator which locks this member has released with large values (`L35`).
//!
//! After a failover, all locks wait for recent writes, but only for a limited time if their writer is stuck. These
//! releases keep the writer's own locks waiting.

use std::time::Duration;

use crate::gossip::Gossip;
use crate::shared::budget::Class;
use crate::shared::wire::{LogScope, Message, WriteList};
use crate::time::{Mono, Now};

/// The coordinator does not confirm these releases, so they are sent this many times.
const ROUNDS: u32 = 4;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Repetition {
    rounds_left: u32,
    pub(super) send_at: Mono,
}

/// Whether a WRITES message is a repeated release. It covers no position, so older members ignore it.
pub(super) fn is_repeated_release(list: &WriteList) -> bool {
    list.until == 0 && matches!(list.log.scope, LogScope::Lock(_))
}

impl Gossip {
    pub(super) fn begin_repetition(&mut self, now: Now) {
        let has_releases = self.holder_writes.own.large_releases().next().is_some();
        self.holder_writes.repetition =
            has_releases.then_some(Repetition { rounds_left: ROUNDS, send_at: now.mono });
    }

    pub(super) fn repeat_large_releases(&mut self, now: Now) {
        let is_due = |repetition: &mut Repetition| repetition.send_at <= now.mono;
        let Some(Repetition { rounds_left, .. }) = self.holder_writes.repetition.take_if(is_due) else {
            return;
        };
        let Some(coordinator) = self.holder_writes.coordinator else { return };
        for release in Vec::from_iter(self.holder_writes.own.large_releases().cloned()) {
            if self.coordinates_holder_writes() {
                self.record_release(now, &release);
            } else {
                let message = Message::Writes(Box::new(WriteList { until: 0, ..release }));
                self.post(coordinator, message, Class::Members);
            }
        }
        self.holder_writes.repetition = (rounds_left > 1)
            .then_some(Repetition { rounds_left: rounds_left - 1, send_at: now.mono + ROUND_INTERVAL });
    }
}
