//! Neighbours: the members to which this one sends records, or from which it gets them. For each one what waits to be sent, how long its
//! answers take, and whether it answers at all.

use std::collections::VecDeque;
use std::time::Duration;

use super::records::RecordCopy;
use crate::member::MemberId;
use crate::record::{RumorId, Tree};
use crate::tables::Timed;
use crate::time::Mono;

/// Most neighbours remembered. Each member sends to about 2 log3 N others, a busy writer to one more at a time. When full, the
/// one idle for the longest time goes; if none is idle, a copy for another member is dropped.
pub(super) const NEIGHBOURS_MAX: usize = 1_024;
/// Most copies of records that wait for all neighbours together; beyond, they are dropped and left to ids and anti-entropy.
pub(super) const COPIES_MAX: usize = 16_384;
/// Most acknowledgements that wait for one neighbour; beyond, it repeats what was not acknowledged.
const ACKS_MAX: usize = 1_024;
/// Most ids that wait for one neighbour; beyond, they are left to anti-entropy.
pub(super) const IDS_MAX: usize = 4_096;
/// Datagrams in a row without an answer after which a neighbour counts as silent (`T10`).
pub(super) const SILENT_AFTER: u8 = 4;
/// How long a neighbour counts as silent.
const SILENT_TTL: Duration = Duration::from_secs(2);
/// Longest time-out, however late an overloaded neighbour answers. Two of these pass before a record is too old to be repeated.
const TIME_OUT_MAX: Duration = Duration::from_millis(900);
/// When the smoothed round trip is more than four times the last one plus this, an overload has ended. In microseconds.
const RECOVERY_MARGIN: u32 = 10_000;
/// Least time between two datagrams to a silent neighbour.
const SILENT_INTERVAL: Duration = Duration::from_millis(100);

/// The id of a new record that a neighbour is to be told, and since when the record is known here.
pub(super) type PendingId = (Mono, Tree, RumorId);

/// What waits to be sent to one neighbour.
#[derive(Debug, Default)]
pub(super) struct Queues {
    /// Member records, then entries.
    pub copies: [VecDeque<RecordCopy>; 2],
    /// Numbers of its datagrams that wait to be acknowledged: those whose spans this member took on, then those whose spans it refused.
    pub acks: [Vec<u16>; 2],
    pub ids: VecDeque<PendingId>,
}

/// One neighbour. Its queues are allocated only while something waits, since a member of a large cluster remembers many neighbours.
#[derive(Debug, Default)]
pub(super) struct Neighbour {
    /// None while nothing waits to be sent.
    queues: Option<Box<Queues>>,
    /// When the last datagram with records or ids left.
    pub last_sent_at: Option<Mono>,
    last_used_at: Mono,
    /// Smoothed round trip and its mean deviation, in microseconds.
    round_trip: Option<(u32, u32)>,
    /// Datagrams in a row without an answer.
    unanswered: u8,
    silent_until: Mono,
}

impl Neighbour {
    /// The queues of this neighbour, created if need be.
    pub fn queues(&mut self) -> &mut Queues {
        self.queues.get_or_insert_default()
    }

    /// Records that a RELAY or RELAYED came from this neighbour, so it is not silent.
    pub fn record_received(&mut self) {
        self.unanswered = 0;
        self.silent_until = Mono(0);
    }

    /// Takes the round trip of an acknowledgement into the smoothed one.
    pub fn record_round_trip(&mut self, sample: Duration) {
        self.record_received();
        let sample = u32::try_from(sample.as_micros()).unwrap_or(u32::MAX / 8);
        self.round_trip = Some(match self.round_trip {
            None => (sample, sample / 2),
            Some((mean, variation)) if mean / 4 > sample.saturating_add(RECOVERY_MARGIN) => {
                (mean / 2, variation / 2)
            }
            Some((mean, variation)) => {
                (mean - mean / 8 + sample / 8, variation - variation / 4 + mean.abs_diff(sample) / 4)
            }
        });
    }

    /// Takes the round trip of an acknowledgement that came after the datagram was given up. If it is longer than the smoothed one, it
    /// replaces that, so that this neighbour is given more time from now on.
    pub fn record_late_round_trip(&mut self, sample: Duration) {
        if self.round_trip.is_some_and(|(mean, _)| u128::from(mean) < sample.as_micros()) {
            self.round_trip = None;
        }
        self.record_round_trip(sample);
    }

    /// Records that an acknowledgement did not come in time. Returns whether the neighbour counts as silent now.
    pub fn record_timeout(&mut self, now: Mono) -> bool {
        self.unanswered = self.unanswered.saturating_add(1);
        let silent = self.unanswered >= SILENT_AFTER;
        if silent {
            self.silent_until = now + SILENT_TTL;
        }
        silent
    }

    pub fn is_silent(&self, now: Mono) -> bool {
        now < self.silent_until
    }

    /// How long to wait for an acknowledgement (`T7`), without the time for which the receiver may hold it back. `longest`: the longest
    /// recent round trip to any member, which stands in for a neighbour that has not answered yet.
    pub fn answer_timeout(&self, longest: Duration) -> Duration {
        let micros = |(mean, variation)| Duration::from_micros(u64::from(mean) + u64::from(variation) * 4);
        let wait = self.round_trip.map_or(longest.mul_f64(1.5), micros);
        wait.min(TIME_OUT_MAX) + Duration::from_millis(3)
    }

    /// Queues the acknowledgement of the datagram with this number. `refused`: this member does not pass its records on.
    pub fn acknowledge(&mut self, number: u16, refused: bool) {
        let [taken, not] = &mut self.queues().acks;
        let list = if refused { not } else { taken };
        if list.len() < ACKS_MAX {
            list.push(number);
        }
    }

    pub fn has_copies(&self) -> bool {
        self.copies() > 0
    }

    pub fn has_acks(&self) -> bool {
        self.queues.as_ref().is_some_and(|queues| queues.acks.iter().any(|list| !list.is_empty()))
    }

    pub fn has_ids(&self) -> bool {
        self.queues.as_ref().is_some_and(|queues| !queues.ids.is_empty())
    }

    /// Whether nothing waits to be sent to this neighbour.
    pub fn is_idle(&self) -> bool {
        !self.has_copies() && !self.has_acks() && !self.has_ids()
    }

    /// How many copies of records wait for this neighbour.
    fn copies(&self) -> usize {
        self.queues.as_ref().map_or(0, |queues| queues.copies.iter().map(VecDeque::len).sum())
    }
}

/// All neighbours, and when the next datagram to each is due.
#[derive(Debug, Default)]
pub(super) struct Neighbours {
    /// Each one is due when the next datagram to it is.
    all: Timed<MemberId, Neighbour>,
    /// How many copies of records wait for all neighbours together.
    pub copies: usize,
}

impl Neighbours {
    pub fn get(&self, id: MemberId) -> Option<&Neighbour> {
        self.all.get(&id)
    }

    pub fn get_mut(&mut self, id: MemberId) -> Option<&mut Neighbour> {
        self.all.get_mut(&id)
    }

    /// The neighbour of this id, added if need be. None if the table is full and no neighbour is idle.
    pub fn get_or_add(&mut self, now: Mono, id: MemberId) -> Option<&mut Neighbour> {
        if !self.all.contains(&id) {
            if self.all.len() >= NEIGHBOURS_MAX {
                let idle = self.all.iter().filter(|(_, neighbour)| neighbour.is_idle());
                let oldest = idle.min_by_key(|(_, neighbour)| neighbour.last_used_at).map(|(id, _)| *id)?;
                self.all.remove(&oldest);
            }
            self.all.insert(id, Mono::FAR, Neighbour::default());
        }
        let neighbour = self.all.get_mut(&id)?;
        neighbour.last_used_at = now;
        Some(neighbour)
    }

    pub fn is_silent(&self, now: Mono, id: MemberId) -> bool {
        self.all.get(&id).is_some_and(|neighbour| neighbour.is_silent(now))
    }

    /// Whether all have answered lately, as far as they were asked.
    pub fn all_answer(&self) -> bool {
        self.all.iter().all(|(_, neighbour)| neighbour.unanswered < SILENT_AFTER)
    }

    /// Queues a copy, in front if it is repeated. Returns false if there is no room.
    pub fn push(&mut self, now: Mono, id: MemberId, copy: RecordCopy, interval: Duration) -> bool {
        if self.copies >= COPIES_MAX {
            return false;
        }
        let Some(neighbour) = self.get_or_add(now, id) else { return false };
        let silent = neighbour.is_silent(now);
        let queue = &mut neighbour.queues().copies[copy.relayed.record.tree() as usize];
        if copy.tries > 0 {
            queue.push_front(copy);
        } else {
            // To a silent neighbour a record is sent only once before others are asked to bring it.
            queue.push_back(RecordCopy { tries: u8::from(silent), ..copy });
        }
        let interval = if silent { SILENT_INTERVAL } else { interval };
        let at = neighbour.last_sent_at.map_or(now, |last| now.max(last + interval));
        self.copies += 1;
        self.schedule(id, at);
        true
    }

    /// Puts copies that could not leave back to the front of their queue.
    pub fn put_back(&mut self, id: MemberId, tree: Tree, copies: Vec<RecordCopy>) {
        if let Some(neighbour) = self.all.get_mut(&id) {
            self.copies += copies.len();
            let queue = &mut neighbour.queues().copies[tree as usize];
            copies.into_iter().rev().for_each(|copy| queue.push_front(copy));
        }
    }

    /// Takes away all records and ids that wait for a neighbour, and returns the records.
    pub fn forget_records(&mut self, id: MemberId) -> Vec<RecordCopy> {
        let Some(neighbour) = self.all.get_mut(&id) else { return Vec::new() };
        let queues = neighbour.queues();
        queues.ids.clear();
        let copies: Vec<RecordCopy> = queues.copies.iter_mut().flat_map(|queue| queue.drain(..)).collect();
        self.copies -= copies.len();
        copies
    }

    /// Records that this many copies were taken out of a neighbour's queue.
    pub fn record_taken(&mut self, copies: usize) {
        self.copies -= copies;
    }

    /// Gives back the memory of a neighbour's empty queues.
    pub fn free_queues(&mut self, id: MemberId) {
        if let Some(neighbour) = self.all.get_mut(&id).filter(|neighbour| neighbour.is_idle()) {
            neighbour.queues = None;
        }
    }

    /// Makes a datagram to this neighbour due at `at`, unless one is due earlier.
    pub fn schedule(&mut self, id: MemberId, at: Mono) {
        self.all.hasten(id, at);
    }

    /// A neighbour to which a datagram is due now.
    pub fn next_due(&mut self, now: Mono) -> Option<MemberId> {
        let id = self.all.next_due(now)?;
        self.all.set_due(id, Mono::FAR);
        Some(id)
    }

    pub fn deadline(&self) -> Mono {
        self.all.deadline()
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Checks for tests that the count is right, and that whatever waits is due at some time.
    pub fn audit(&self) -> Result<(), String> {
        let copies: usize = self.all.iter().map(|(_, neighbour)| neighbour.copies()).sum();
        let forgotten = self.all.iter().find(|(id, n)| !n.is_idle() && self.all.due(id) == Mono::FAR);
        match forgotten {
            Some((id, _)) => Err(format!("something waits for {id:?} and is never due")),
            None if copies != self.copies => Err("relay: counts differ from a rebuild".into()),
            None => Ok(()),
        }
    }
}
