//! Requests the records that peers announced and this member lacks, with WANT messages (`R4`). Also tells
//! peers which of their rumors were already known, with SEEN messages.

use std::collections::BTreeMap;
use std::time::Duration;

use super::content;
use crate::shared::member::MemberId;
use crate::shared::record::RumorId;
use crate::shared::wire::Message;
use crate::tables::Timed;
use crate::time::{Mono, answer_wait};

/// Maximum retries of a request for a record. Retries use a fixed interval: with exponential backoff, records
/// reached the last of 100 members later at 20% loss (361 ms instead of 281 ms), and nothing improved under
/// overload.
const RETRIES_MAX: u8 = 3;
/// Cap on the round-trip time that determines the retry interval.
const RTT_MAX: Duration = Duration::from_secs(60);
/// Maximum IDs of already known rumors that are queued for reporting to their senders. Further IDs are
/// dropped.
const QUEUED_SEEN_IDS_MAX: usize = 4_096;

/// A requested record that has not arrived yet.
pub(super) struct Want {
    target: MemberId,
    retries: u8,
}

/// The record IDs to send to one peer: those to request, and those to report as already known.
#[derive(Default)]
struct QueuedIds {
    wants: Vec<RumorId>,
    seen: Vec<RumorId>,
}

/// A datagram that requests records (WANT), reports rumors as already known (SEEN), or both.
pub(super) struct WantDatagram {
    pub to: MemberId,
    pub messages: Vec<Message>,
    pub bytes: usize,
    /// The number of records that the datagram requests.
    pub wanted: usize,
}

/// The outstanding requests, and the WANT and SEEN messages that are queued for sending.
#[derive(Default)]
pub(super) struct Wants {
    pub pending: Timed<RumorId, Want>,
    outbox: BTreeMap<MemberId, QueuedIds>,
    seen_waiting: usize,
    pending_max: usize,
    /// How long to wait for a requested record before requesting it again.
    retry_after: Duration,
    /// When there will be enough bandwidth to send the next datagram from `outbox`.
    pub bandwidth_available_at: Mono,
}

impl Wants {
    pub fn new(pending_max: usize, rtt: Duration) -> Wants {
        let mut wants = Wants { pending_max, ..Wants::default() };
        wants.set_rtt(rtt);
        wants
    }

    /// Sets the longest recent round-trip time. A request for a record is retried after 1.1 times this time,
    /// plus 20 ms.
    pub fn set_rtt(&mut self, rtt_max: Duration) {
        self.retry_after = answer_wait(rtt_max.min(RTT_MAX));
    }

    /// Requests a record that the peer `from` announced. If the record was already requested, the next retry
    /// goes to `from`.
    pub fn handle_announced(&mut self, now: Mono, from: MemberId, id: RumorId) {
        if let Some(want) = self.pending.get_mut(&id) {
            want.target = from;
        } else if self.pending.len() < self.pending_max {
            self.pending.insert(id, now + self.retry_after, Want { target: from, retries: 0 });
            self.request(from, id);
        }
    }

    fn request(&mut self, target: MemberId, id: RumorId) {
        let outgoing = self.outbox.entry(target).or_default();
        // Avoid a duplicate, because the previous request may still be waiting for bandwidth when its retry
        // is due.
        if !outgoing.wants.contains(&id) {
            outgoing.wants.push(id);
        }
    }

    /// Queues a report to the peer `to` that this member already knew these rumors. Drops the report if the
    /// queue is full.
    pub fn queue_seen(&mut self, to: MemberId, known: &[RumorId]) {
        if !known.is_empty() && self.seen_waiting + known.len() <= QUEUED_SEEN_IDS_MAX {
            self.seen_waiting += known.len();
            self.outbox.entry(to).or_default().seen.extend_from_slice(known);
        }
    }

    pub fn cancel(&mut self, id: RumorId) {
        self.pending.remove(&id);
    }

    /// If `id` was not requested, cancels a request to `from` in the same bucket. It is almost certainly for the same
    /// key, so each retry would fetch that key again.
    pub fn cancel_replaced(&mut self, from: MemberId, id: RumorId) {
        if self.pending.contains(&id) {
            return;
        }
        let replaced = self.pending.iter().find(|(old, want)| old.bucket == id.bucket && want.target == from);
        if let Some((&old, _)) = replaced {
            self.cancel(old);
        }
    }

    pub fn deadline(&self) -> Mono {
        self.pending.deadline()
    }

    /// Retries the overdue requests. Returns the number of records abandoned after too many retries.
    pub fn handle_timeout(&mut self, now: Mono) -> u64 {
        let mut abandoned = 0;
        while let Some((id, _, Want { target, retries })) = self.pending.take_due(now) {
            if retries >= RETRIES_MAX {
                abandoned += 1;
                continue;
            }
            self.pending.insert(id, now + self.retry_after, Want { target, retries: retries + 1 });
            self.request(target, id);
        }
        abandoned
    }

    pub fn outbox_is_empty(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Builds the next datagram, of up to `max_bytes` bytes. Skips records that have arrived meanwhile.
    pub fn poll(&mut self, max_bytes: usize) -> Option<WantDatagram> {
        loop {
            let (&to, outgoing) = self.outbox.iter_mut().next()?;
            let pending = &self.pending;
            outgoing.wants.retain(|id| pending.contains(id));
            let (wants, wants_bytes) = take_ids_that_fit(&mut outgoing.wants, max_bytes);
            let (seen, seen_bytes) =
                take_ids_that_fit(&mut outgoing.seen, max_bytes.saturating_sub(wants_bytes));
            self.seen_waiting = self.seen_waiting.saturating_sub(seen.len());
            if outgoing.wants.is_empty() && outgoing.seen.is_empty() {
                self.outbox.remove(&to);
            }
            let requested = wants.len();
            let mut messages = Vec::with_capacity(2);
            if requested > 0 {
                messages.push(Message::Want { repair: false, large: false, ids: wants });
            }
            if !seen.is_empty() {
                messages.push(Message::Seen(seen));
            }
            if !messages.is_empty() {
                return Some(WantDatagram {
                    to,
                    messages,
                    bytes: wants_bytes + seen_bytes,
                    wanted: requested,
                });
            }
        }
    }
}

/// Takes as many IDs from the front of `ids` as fit in a message of `max_bytes` bytes. Returns them with the
/// size of that message.
fn take_ids_that_fit(ids: &mut Vec<RumorId>, max_bytes: usize) -> (Vec<RumorId>, usize) {
    let taken: Vec<RumorId> = ids.drain(..content::ids_that_fit(max_bytes).min(ids.len())).collect();
    let bytes = if taken.is_empty() { 0 } else { content::id_message_bytes(taken.len()) };
    (taken, bytes)
}
