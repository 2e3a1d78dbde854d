//! Executes the engine's outputs. They are collected under the engine's lock, and executed after it is
//! released.

use std::mem::take;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use hearsay_proto::gossip::Gossip;
use hearsay_proto::output::{Event, Output};
use hearsay_proto::time::{Mono, Now};

use super::Driver;
use crate::shared::Phase;
use crate::sync::lock::panic_text;
use crate::tasks::liveness;

/// Maximum bytes of output to collect from the engine before releasing the engine's lock.
const OUTPUT_BATCH_BYTES: usize = 256 * 1024;
/// Maximum number of outputs to collect from the engine before releasing the engine's lock.
const OUTPUT_BATCH_MAX: usize = 1_024;

impl Driver {
    pub(super) fn execute_outputs(&mut self) {
        let mut outputs = take(&mut self.buffers.outputs);
        let gathered = take(&mut self.buffers.gathered);
        for (output, bytes) in outputs.drain(..) {
            let plain = gathered.get(bytes).unwrap_or_default();
            match output {
                Output::Transmit { to } => self.transmit(to, plain),
                Output::Open { stream, to } => self.open(stream, to),
                Output::Send { stream } => self.send_frame(stream, plain.to_vec()),
                // Dropping the sender makes the stream's task write its queued frames and close. Later events
                // from that task are ignored.
                Output::Close { stream } => drop(self.streams.remove(&stream)),
                Output::Persist(batch) => {
                    if let Some(writer) = &self.writer {
                        writer.write(batch);
                    }
                }
                Output::RefreshLivenessConnections => self.liveness.schedule_refresh(),
                Output::CheckPorts(member) => {
                    drop(self.tasks.spawn(liveness::confirm_exit(Arc::clone(&self.shared), member)))
                }
                Output::CheckSeed(check) => {
                    drop(self.tasks.spawn(liveness::check_seed(Arc::clone(&self.shared), check)))
                }
                Output::Event(event) => self.emit(event),
                Output::Wait(_) => {}
            }
        }
        self.buffers.outputs = outputs;
        self.buffers.gathered = gathered;
        self.buffers.gathered.clear();
    }

    fn emit(&mut self, event: Event) {
        self.messages.invalidate_view_on(&event);
        let (is_conflict, has_left) =
            (matches!(event, Event::NameConflict { .. }), matches!(event, Event::LeaveEnded));
        if matches!(event, Event::MemberDied(_) | Event::MemberLeft(_)) {
            self.shared.departed.notify_one();
        }
        if matches!(event, Event::SeedLookupDue) {
            self.shared.seed_lookup_due.notify_one();
        }
        if has_left {
            for (to, plain) in self.messages.end_leave() {
                self.transmit(to, &plain);
            }
        }
        let listener = &self.listener;
        if let Err(payload) = catch_unwind(AssertUnwindSafe(|| listener.event(event))) {
            self.shared.fail(format!("the listener panicked: {}", panic_text(payload.as_ref())));
        }
        if has_left {
            self.shared.phase.send_replace(Phase::Left);
        }
        if is_conflict {
            self.shared.begin_stop();
        }
    }
}

/// Collects the engine's pending outputs into `outputs`, and their payloads into `gathered`. Returns the
/// engine's next timer deadline, or `None` if a limit was reached and more outputs remain.
pub(super) fn collect_outputs(
    gossip: &mut Gossip,
    now: Now,
    output: &mut Vec<u8>,
    gathered: &mut Vec<u8>,
    outputs: &mut Vec<(Output, Range<usize>)>,
) -> Option<Mono> {
    while gathered.len() < OUTPUT_BATCH_BYTES && outputs.len() < OUTPUT_BATCH_MAX {
        let start = gathered.len();
        match gossip.poll_output(now, output) {
            Output::Wait(until) => return Some(until),
            next => {
                if matches!(next, Output::Transmit { .. } | Output::Send { .. }) {
                    gathered.extend_from_slice(output);
                }
                outputs.push((next, start..gathered.len()));
            }
        }
    }
    None
}
