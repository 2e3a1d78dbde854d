//! WANT asks for records of which only the id was announced (`R4`). SEEN tells a sender that its rumor was known already.

use std::collections::BTreeMap;
use std::time::Duration;

use super::content;
use crate::member::MemberId;
use crate::record::RumorId;
use crate::tables::Timed;
use crate::time::{Mono, answer_wait};
use crate::wire::Message;

/// How many times a WANT is repeated, always after the same time. If that time doubled, records would reach the last of 100 members later
/// at 20 % loss (after 361 ms, not 281 ms), and nothing would be gained under overload.
const REPEATS_MAX: u8 = 3;
/// The longest round trip that the time between repeated WANTs is computed from.
const RTT_MAX: Duration = Duration::from_secs(60);
/// Most ids that may wait to be told by SEEN; further ones are not told.
const SEEN_MAX: usize = 4_096;

/// A record that was asked for and has not arrived.
pub(super) struct Want {
    target: MemberId,
    repeats: u8,
}

/// Ids that wait to be sent to one member.
#[derive(Default)]
struct Outgoing {
    wants: Vec<RumorId>,
    seen: Vec<RumorId>,
}

/// One datagram with a WANT, a SEEN or both.
pub(super) struct WantDatagram {
    pub to: MemberId,
    pub messages: Vec<Message>,
    pub bytes: usize,
    /// How many records its WANT asks for.
    pub wanted: usize,
}

/// The records that this member has asked for, and the WANTs and SEENs to be sent.
#[derive(Default)]
pub(super) struct Wants {
    pub pending: Timed<RumorId, Want>,
    outbox: BTreeMap<MemberId, Outgoing>,
    seen_waiting: usize,
    pending_max: usize,
    /// How long to wait for a record before its WANT is repeated.
    repeat_after: Duration,
    /// When the budget will allow a datagram from `outbox` again.
    pub tokens_at: Mono,
}

impl Wants {
    pub fn new(pending_max: usize, rtt: Duration) -> Wants {
        let mut wants = Wants { pending_max, ..Wants::default() };
        wants.set_rtt(rtt);
        wants
    }

    /// Sets the longest recent round trip: WANTs are repeated after 1.1 times that and 20 ms.
    pub fn set_rtt(&mut self, rtt_max: Duration) {
        self.repeat_after = answer_wait(rtt_max.min(RTT_MAX));
    }

    /// Asks `from` for a record that it announced; if another member was asked already, `from` is the next to be asked.
    pub fn handle_announced(&mut self, now: Mono, from: MemberId, id: RumorId) {
        if let Some(want) = self.pending.get_mut(&id) {
            want.target = from;
        } else if self.pending.len() < self.pending_max {
            self.pending.insert(id, now + self.repeat_after, Want { target: from, repeats: 0 });
            self.request(from, id);
        }
    }

    fn request(&mut self, target: MemberId, id: RumorId) {
        let outgoing = self.outbox.entry(target).or_default();
        // The first WANT may still wait for bandwidth when it is to be repeated.
        if !outgoing.wants.contains(&id) {
            outgoing.wants.push(id);
        }
    }

    /// Queues a SEEN that tells `to` which ids were known here; dropped when too many wait.
    pub fn queue_seen(&mut self, to: MemberId, known: &[RumorId]) {
        if !known.is_empty() && self.seen_waiting + known.len() <= SEEN_MAX {
            self.seen_waiting += known.len();
            self.outbox.entry(to).or_default().seen.extend_from_slice(known);
        }
    }

    pub fn stop_asking(&mut self, id: RumorId) {
        self.pending.remove(&id);
    }

    pub fn deadline(&self) -> Mono {
        self.pending.deadline()
    }

    /// Repeats the WANTs that are due. Returns how many records were given up.
    pub fn handle_timeout(&mut self, now: Mono) -> u64 {
        let mut given_up = 0;
        while let Some((id, _, Want { target, repeats })) = self.pending.take_due(now) {
            if repeats >= REPEATS_MAX {
                given_up += 1;
                continue;
            }
            self.pending.insert(id, now + self.repeat_after, Want { target, repeats: repeats + 1 });
            self.request(target, id);
        }
        given_up
    }

    pub fn outbox_is_empty(&self) -> bool {
        self.outbox.is_empty()
    }

    /// The next datagram for one member, of up to `room` bytes. Leaves out records that have arrived meanwhile.
    pub fn poll(&mut self, room: usize) -> Option<WantDatagram> {
        loop {
            let (&to, outgoing) = self.outbox.iter_mut().next()?;
            let pending = &self.pending;
            outgoing.wants.retain(|id| pending.contains(id));
            let (wants, wants_bytes) = take_first(&mut outgoing.wants, room);
            let (seen, seen_bytes) = take_first(&mut outgoing.seen, room.saturating_sub(wants_bytes));
            self.seen_waiting = self.seen_waiting.saturating_sub(seen.len());
            if outgoing.wants.is_empty() && outgoing.seen.is_empty() {
                self.outbox.remove(&to);
            }
            let asked = wants.len();
            let mut messages = Vec::with_capacity(2);
            if asked > 0 {
                messages.push(Message::Want { repair: false, large: false, ids: wants });
            }
            if !seen.is_empty() {
                messages.push(Message::Seen(seen));
            }
            if !messages.is_empty() {
                return Some(WantDatagram { to, messages, bytes: wants_bytes + seen_bytes, wanted: asked });
            }
        }
    }
}

/// Takes the first ids out of `ids`, as many as fit a message of `room` bytes. Returns them with the bytes of that message.
fn take_first(ids: &mut Vec<RumorId>, room: usize) -> (Vec<RumorId>, usize) {
    let taken: Vec<RumorId> = ids.drain(..content::ids_that_fit(room).min(ids.len())).collect();
    let bytes = if taken.is_empty() { 0 } else { content::ids_bytes(taken.len()) };
    (taken, bytes)
}
