//! The state for each peer that this member exchanges records with: its send queues, its round-trip time, and
//! whether it is responsive.

use std::collections::VecDeque;
use std::time::Duration;

use super::records::RecordCopy;
use crate::shared::member::MemberId;
use crate::shared::record::{RumorId, Tree};
use crate::tables::Timed;
use crate::time::Mono;

/// Maximum peers for which send state is kept. In a cluster of N members, a member sends to about 2 log3 N
/// peers, plus one if it writes a lot. At this limit, the longest-idle peer is evicted. If no peer is idle,
/// records for new peers are dropped.
pub(super) const PEERS_MAX: usize = 1_024;
/// Maximum records in the send queues of all peers together. Further records are dropped, and peers learn of
/// them from ID announcements or from anti-entropy.
pub(super) const QUEUED_RECORDS_MAX: usize = 16_384;
/// Maximum acknowledgements queued for one peer. Further ones are dropped, and the peer retransmits.
const QUEUED_ACKS_MAX: usize = 1_024;
/// Maximum record IDs queued for announcing to one peer. Further IDs are dropped, and anti-entropy covers
/// their records.
pub(super) const QUEUED_IDS_MAX: usize = 4_096;
/// A peer counts as unresponsive (*silent*) after this many consecutive datagrams to it have timed out
/// (`T10`).
pub(super) const TIMEOUTS_UNTIL_SILENT: u8 = 4;
/// How long a peer counts as unresponsive after its last timeout, unless it responds earlier.
const SILENT_PEER_TTL: Duration = Duration::from_secs(2);
/// Maximum retransmission timeout, even for an overloaded peer. It is short enough for two attempts before a
/// queued record is dropped as too old.
const RETRANSMIT_TIMEOUT_MAX: Duration = Duration::from_millis(900);
/// A margin in microseconds for detecting that a peer is no longer overloaded. If the smoothed round-trip
/// time exceeds 4 x (latest sample + this margin), it is halved instead of decaying slowly.
const RTT_RECOVERY_MARGIN_MICROS: u32 = 10_000;
/// Minimum interval between datagrams to an unresponsive peer.
const SILENT_PEER_SEND_INTERVAL: Duration = Duration::from_millis(100);

/// How many of a peer's newest queued entries are searched for an awaited one. A longer queue waits for
/// bandwidth rather than for the send interval.
const EXPEDITE_SEARCH_MAX: usize = 256;

/// The ID of a new record that is waiting to be announced, as (time of arrival or write, kind of record, ID).
pub(super) type PendingId = (Mono, Tree, RumorId);

/// The send queues for one peer.
#[derive(Debug, Default)]
pub(super) struct SendQueues {
    /// The records to send: one queue for member records, and one for entries.
    pub copies: [VecDeque<RecordCopy>; 2],
    /// The numbers of received datagrams to acknowledge. The second list has the datagrams whose records this
    /// member declines to forward.
    pub acks: [Vec<u16>; 2],
    pub ids: VecDeque<PendingId>,
}

/// The state for one peer. Its queues are allocated on demand, because a member of a large cluster tracks
/// many peers.
#[derive(Debug, Default)]
pub(super) struct RelayPeer {
    /// `None` while nothing is queued.
    queues: Option<Box<SendQueues>>,
    /// When the last datagram with records or IDs was sent.
    pub last_sent_at: Option<Mono>,
    last_used_at: Mono,
    /// The smoothed round-trip time and its mean deviation, in microseconds.
    round_trip: Option<(u32, u32)>,
    /// The number of consecutive timeouts.
    timeouts: u8,
    silent_until: Mono,
}

impl RelayPeer {
    /// Returns the send queues, allocating them if necessary.
    pub fn queues(&mut self) -> &mut SendQueues {
        self.queues.get_or_insert_default()
    }

    /// Marks the peer as responsive, after it has relayed records or sent an acknowledgement.
    pub fn record_received(&mut self) {
        self.timeouts = 0;
        self.silent_until = Mono(0);
    }

    /// Updates the smoothed round-trip time with a new sample.
    pub fn record_round_trip(&mut self, sample: Duration) {
        self.record_received();
        let sample = u32::try_from(sample.as_micros()).unwrap_or(u32::MAX / 8);
        self.round_trip = Some(match self.round_trip {
            None => (sample, sample / 2),
            Some((mean, variation)) if mean / 4 > sample.saturating_add(RTT_RECOVERY_MARGIN_MICROS) => {
                (mean / 2, variation / 2)
            }
            Some((mean, variation)) => {
                (mean - mean / 8 + sample / 8, variation - variation / 4 + mean.abs_diff(sample) / 4)
            }
        });
    }

    /// Records the round-trip time of a datagram that was acknowledged after its timeout. A sample above the
    /// smoothed round-trip time replaces that average, so that the next timeout is long enough.
    pub fn record_late_round_trip(&mut self, sample: Duration) {
        if self.round_trip.is_some_and(|(mean, _)| u128::from(mean) < sample.as_micros()) {
            self.round_trip = None;
        }
        self.record_round_trip(sample);
    }

    /// Records that a datagram to this peer was not acknowledged in time. Returns whether the peer now counts
    /// as unresponsive.
    pub fn record_timeout(&mut self, now: Mono) -> bool {
        self.timeouts = self.timeouts.saturating_add(1);
        let silent = self.timeouts >= TIMEOUTS_UNTIL_SILENT;
        if silent {
            self.silent_until = now + SILENT_PEER_TTL;
        }
        silent
    }

    pub fn is_silent(&self, now: Mono) -> bool {
        now < self.silent_until
    }

    /// The retransmission timeout (`T7`), excluding the time for which the peer may delay its
    /// acknowledgement. Until this peer has responded, the timeout is based on `longest`, the longest recent
    /// round-trip time to any member.
    pub fn ack_timeout(&self, longest: Duration) -> Duration {
        let micros = |(mean, variation)| Duration::from_micros(u64::from(mean) + u64::from(variation) * 4);
        let wait = self.round_trip.map_or(longest.mul_f64(1.5), micros);
        wait.min(RETRANSMIT_TIMEOUT_MAX) + Duration::from_millis(3)
    }

    /// Queues the acknowledgement of a datagram. `refused` means that this member will not forward its
    /// records.
    pub fn acknowledge(&mut self, number: u16, refused: bool) {
        let [taken, not] = &mut self.queues().acks;
        let list = if refused { not } else { taken };
        if list.len() < QUEUED_ACKS_MAX {
            list.push(number);
        }
    }

    pub fn has_queued_records(&self) -> bool {
        self.copies() > 0
    }

    pub fn has_queued_acks(&self) -> bool {
        self.queues.as_ref().is_some_and(|queues| queues.acks.iter().any(|list| !list.is_empty()))
    }

    pub fn has_queued_ids(&self) -> bool {
        self.queues.as_ref().is_some_and(|queues| !queues.ids.is_empty())
    }

    /// Whether nothing is queued for this peer.
    pub fn is_idle(&self) -> bool {
        !self.has_queued_records() && !self.has_queued_acks() && !self.has_queued_ids()
    }

    /// The number of records queued for this peer.
    fn copies(&self) -> usize {
        self.queues.as_ref().map_or(0, |queues| queues.copies.iter().map(VecDeque::len).sum())
    }
}

/// The send state of all peers that this member relays records to or acknowledges.
#[derive(Debug, Default)]
pub(super) struct RelayPeers {
    /// The peers by ID, each with the time at which its next datagram is due.
    all: Timed<MemberId, RelayPeer>,
    /// The number of records in the send queues of all peers together.
    pub copies: usize,
}

impl RelayPeers {
    pub fn get(&self, id: MemberId) -> Option<&RelayPeer> {
        self.all.get(&id)
    }

    pub fn get_mut(&mut self, id: MemberId) -> Option<&mut RelayPeer> {
        self.all.get_mut(&id)
    }

    /// Returns a peer's state, creating it if necessary. Returns `None` if the table is full and no peer is
    /// idle.
    pub fn get_or_add(&mut self, now: Mono, id: MemberId) -> Option<&mut RelayPeer> {
        if !self.all.contains(&id) {
            if self.all.len() >= PEERS_MAX {
                let idle = self.all.iter().filter(|(_, peer)| peer.is_idle());
                let oldest = idle.min_by_key(|(_, peer)| peer.last_used_at).map(|(id, _)| *id)?;
                self.all.remove(&oldest);
            }
            self.all.insert(id, Mono::FAR, RelayPeer::default());
        }
        let peer = self.all.get_mut(&id)?;
        peer.last_used_at = now;
        Some(peer)
    }

    pub fn is_silent(&self, now: Mono, id: MemberId) -> bool {
        self.all.get(&id).is_some_and(|peer| peer.is_silent(now))
    }

    /// Whether no peer has had enough consecutive timeouts to count as unresponsive.
    pub fn all_responsive(&self) -> bool {
        self.all.iter().all(|(_, peer)| peer.timeouts < TIMEOUTS_UNTIL_SILENT)
    }

    /// Queues a record for a peer, at the front if it is a retransmission. Returns `false` if too many
    /// records are queued or too many peers are tracked.
    pub fn push(&mut self, now: Mono, id: MemberId, copy: RecordCopy, interval: Duration) -> bool {
        if self.copies >= QUEUED_RECORDS_MAX {
            return false;
        }
        let Some(peer) = self.get_or_add(now, id) else { return false };
        let silent = peer.is_silent(now);
        let queue = &mut peer.queues().copies[copy.relayed.record.tree() as usize];
        if copy.attempts > 0 {
            queue.push_front(copy);
        } else {
            // For an unresponsive peer, count one attempt as already failed, so that other members are asked
            // sooner to deliver the record.
            queue.push_back(RecordCopy { attempts: u8::from(silent), ..copy });
        }
        let interval = if silent { SILENT_PEER_SEND_INTERVAL } else { interval };
        let at = peer.last_sent_at.map_or(now, |last| now.max(last + interval));
        self.copies += 1;
        self.schedule(id, at);
        true
    }

    /// Puts records that could not be sent back at the front of the peer's queue.
    pub fn put_back(&mut self, id: MemberId, tree: Tree, copies: Vec<RecordCopy>) {
        if let Some(peer) = self.all.get_mut(&id) {
            self.copies += copies.len();
            let queue = &mut peer.queues().copies[tree as usize];
            copies.into_iter().rev().for_each(|copy| queue.push_front(copy));
        }
    }

    /// Clears the records and IDs that are queued for a peer, and returns the records.
    pub fn forget_records(&mut self, id: MemberId) -> Vec<RecordCopy> {
        let Some(peer) = self.all.get_mut(&id) else { return Vec::new() };
        let queues = peer.queues();
        queues.ids.clear();
        let copies: Vec<RecordCopy> = queues.copies.iter_mut().flat_map(|queue| queue.drain(..)).collect();
        self.copies -= copies.len();
        copies
    }

    /// Updates the total number of queued records after `copies` of them were taken from a peer's queue.
    pub fn count_dequeued(&mut self, copies: usize) {
        self.copies -= copies;
    }

    /// Frees a peer's queues if they are empty.
    pub fn free_queues(&mut self, id: MemberId) {
        if let Some(peer) = self.all.get_mut(&id).filter(|peer| peer.is_idle()) {
            peer.queues = None;
        }
    }

    /// Schedules a datagram to this peer for `at`, unless one is due earlier.
    pub fn schedule(&mut self, id: MemberId, at: Mono) {
        self.all.hasten(id, at);
    }

    /// Schedules a datagram for `now` to each responsive peer whose queue has an awaited entry.
    pub fn expedite(&mut self, now: Mono, is_awaited: impl Fn(RumorId) -> bool) {
        if self.copies == 0 {
            return;
        }
        let has_awaited = |peer: &RelayPeer| {
            let entries = peer.queues.iter().flat_map(|queues| &queues.copies[Tree::Entries as usize]);
            !peer.is_silent(now)
                && entries.rev().take(EXPEDITE_SEARCH_MAX).any(|copy| is_awaited(copy.relayed.id))
        };
        let due: Vec<MemberId> =
            self.all.iter().filter(|(_, peer)| has_awaited(peer)).map(|(id, _)| *id).collect();
        due.into_iter().for_each(|id| self.schedule(id, now));
    }

    /// Returns a peer whose next datagram is due, and clears its deadline.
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

    /// Checks that the total number of queued records is correct, and that every non-empty queue has a
    /// deadline. Used by tests.
    pub fn audit(&self) -> Result<(), String> {
        let copies: usize = self.all.iter().map(|(_, peer)| peer.copies()).sum();
        let forgotten = self.all.iter().find(|(id, n)| !n.is_idle() && self.all.due(id) == Mono::FAR);
        match forgotten {
            Some((id, _)) => Err(format!("something waits for {id:?} and is never due")),
            None if copies != self.copies => Err("relay: counts differ from a rebuild".into()),
            None => Ok(()),
        }
    }
}
