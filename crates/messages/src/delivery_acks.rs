//! Delivery acknowledgements for broadcasts (`M17`). Peers are polled for their position in this member's
//! log, until all have the message or the wait times out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_base::tables::Timed;
use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

/// Maximum number of calls that may wait for all of so many members. It holds 5,000 calls a second until a lost
/// host is declared dead. Each call lists the members, so a large cluster allows fewer.
pub fn waiting_calls_max(members: usize) -> usize {
    ((1 << 20) / members.max(1)).clamp(1_024, 65_536)
}

/// Maximum members polled per 20 ms tick, which covers 1,000 members in half a second.
const POLLS_PER_TICK_MAX: usize = 50;
/// Backoff between polls of one member for its position in this member's log.
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// IDs of delivery waits start here. Waits for the replication of a state key are reported by the same event,
/// so the two ranges of IDs must not overlap.
const FIRST_WAIT_ID: u64 = 1 << 52;

struct DeliveryWait {
    number: u64,
    missing: BTreeSet<MemberId>,
    counted: u64,
    of: u64,
}

/// A finished wait: its id, how many members have the message, and out of how many.
pub type FinishedWait = (u64, u64, u64);

#[derive(Default)]
pub struct DeliveryAcks {
    /// Due when they time out, or immediately once they are complete.
    waits: Timed<u64, DeliveryWait>,
    /// The message numbers that each member has yet to acknowledge, with their waits.
    owed: BTreeMap<MemberId, BTreeSet<(u64, u64)>>,
    /// When each member was last polled, and the interval until its next poll.
    polls: BTreeMap<MemberId, (Mono, Duration)>,
    last_id: u64,
}

impl DeliveryAcks {
    /// Starts waiting until `members` have message `number` of this member's log. Returns the wait's ID.
    pub fn wait(&mut self, number: u64, members: BTreeSet<MemberId>, until: Mono) -> u64 {
        self.last_id += 1;
        let wait = FIRST_WAIT_ID + self.last_id;
        // The total includes this member, which already has the message.
        let of = members.len() as u64 + 1;
        self.polls.retain(|id, _| !members.contains(id));
        for id in &members {
            self.owed.entry(*id).or_default().insert((number, wait));
        }
        let due = if members.is_empty() { Mono(0) } else { until };
        self.waits.insert(wait, due, DeliveryWait { number, missing: members, counted: 1, of });
        wait
    }

    /// The members that have not acknowledged this wait's message yet.
    pub fn missing(&self, wait: u64) -> impl Iterator<Item = MemberId> + '_ {
        self.waits.get(&wait).into_iter().flat_map(|wait| wait.missing.iter().copied())
    }

    pub fn cancel(&mut self, wait: u64) {
        self.remove(wait);
    }

    fn remove(&mut self, id: u64) -> Option<FinishedWait> {
        let wait = self.waits.remove(&id)?;
        for member in &wait.missing {
            if let Some(owed) = self.owed.get_mut(member) {
                owed.remove(&(wait.number, id));
            }
        }
        Some((id, wait.counted, wait.of))
    }

    pub fn len(&self) -> usize {
        self.waits.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    /// Records that the peer `from` has passed all messages before `next` in this member's log. `has_missed`
    /// identifies messages that were dropped for the peer, which do not count as delivered. Returns true if
    /// any wait is complete.
    pub fn record_position(&mut self, from: MemberId, next: u64, has_missed: impl Fn(u64) -> bool) -> bool {
        let mut is_complete = false;
        let Some(owed) = self.owed.get_mut(&from) else { return false };
        while let Some((number, id)) = owed.first().copied().filter(|(number, _)| *number < next) {
            owed.pop_first();
            let Some(wait) = self.waits.get_mut(&id) else { continue };
            wait.counted += u64::from(wait.missing.remove(&from) && !has_missed(number));
            if wait.missing.is_empty() {
                is_complete = true;
                self.waits.set_due(id, Mono(0));
            }
        }
        is_complete
    }

    /// Stops waiting for a member that has died or left.
    pub fn handle_member_gone(&mut self, id: MemberId) {
        self.record_position(id, u64::MAX, |_| true);
        self.owed.remove(&id);
        self.polls.remove(&id);
    }

    /// Removes and returns the waits that have completed or timed out.
    pub fn take_finished(&mut self, now: Mono) -> Vec<FinishedWait> {
        let finished = std::iter::from_fn(|| self.remove(self.waits.next_due(now)?)).collect();
        if self.waits.is_empty() {
            self.polls.clear();
        }
        finished
    }

    pub fn due_polls(&mut self, now: Mono) -> Vec<MemberId> {
        self.owed.retain(|_, owed| !owed.is_empty());
        let polls = &mut self.polls;
        let mut due = Vec::new();
        for &id in self.owed.keys() {
            let (at, interval) = polls.get(&id).copied().unwrap_or((Mono(0), Duration::ZERO));
            if due.len() < POLLS_PER_TICK_MAX && (interval.is_zero() || at + interval <= now) {
                polls.insert(id, (now, POLL_BACKOFF.next(interval)));
                due.push(id);
            }
        }
        due
    }
}
