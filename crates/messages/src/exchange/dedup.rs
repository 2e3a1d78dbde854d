//! Deduplicates received reliable messages by their number.
//!
//! A duplicate can be minutes late, because a stalled TCP connection still delivers its data after the sender
//! has retried by datagram. Forgetting a number therefore raises a low-water mark, below which all messages
//! are rejected.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use hearsay_base::tables::make_room;
use hearsay_base::time::Mono;
use hearsay_proto::member::MemberId;

/// How long a received message's number is remembered to detect duplicates. When the table is full, the
/// shorter time applies. Once a number is forgotten, messages with lower numbers are rejected without an ack.
const NUMBER_TTL: Duration = Duration::from_secs(60);
const NUMBER_TTL_MIN: Duration = Duration::from_secs(5);
/// Maximum message numbers to remember. If the table is full of numbers too recent to forget, new messages
/// are neither delivered nor acknowledged.
pub const REMEMBERED_NUMBERS_MAX: usize = 65_536;
/// Maximum number of senders to track for deduplication. Beyond it, the least recently seen is evicted.
pub const SENDERS_MAX: usize = 16_384;
/// No duplicate arrives later than this, because TCP gives up within 20 minutes.
pub const DUPLICATE_DELAY_MAX: Duration = Duration::from_secs(3_600);

/// What to do with a received reliable message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DedupVerdict {
    /// The message is new: deliver and acknowledge it.
    New,
    /// The message was delivered before: only acknowledge it again.
    Duplicate,
    /// The message is too old to check for duplicates, or the table is full. It is neither delivered nor
    /// acknowledged, so its sender retries.
    Rejected,
}

struct SenderHistory {
    numbers: BTreeSet<u32>,
    /// Messages with lower numbers are rejected, because their numbers may have been forgotten.
    below: Option<u32>,
    received_at: Mono,
}

#[derive(Default)]
pub struct Dedup {
    senders: BTreeMap<MemberId, SenderHistory>,
    /// The remembered message numbers of all senders, with their arrival times, oldest first.
    order: VecDeque<(Mono, MemberId, u32)>,
    /// Fault injection for the simulator: a duplicate is delivered again once its number is forgotten.
    is_dedup_disabled: bool,
    /// Set when a sender is evicted whose duplicates may still arrive.
    pub has_evicted_early: bool,
}

/// Whether `number` was issued before `other`. Message numbers have 31 bits and wrap around.
fn is_before(number: u32, other: u32) -> bool {
    ((number << 1).wrapping_sub(other << 1) as i32) < 0
}

impl Dedup {
    pub fn new(is_dedup_disabled: bool) -> Dedup {
        Dedup { is_dedup_disabled, ..Dedup::default() }
    }

    /// Classifies a received message, and records its number if it is new.
    pub fn check(&mut self, now: Mono, from: MemberId, number: u32) -> DedupVerdict {
        self.forget_old(now);
        if let Some((_, old)) = make_room(&mut self.senders, &from, SENDERS_MAX, |sender| sender.received_at)
        {
            self.has_evicted_early |= now < old.received_at + DUPLICATE_DELAY_MAX;
        }
        let new = || SenderHistory { numbers: BTreeSet::new(), below: None, received_at: now };
        let sender = self.senders.entry(from).or_insert_with(new);
        sender.received_at = now;
        if sender.numbers.contains(&number) {
            return DedupVerdict::Duplicate;
        }
        if self.order.len() >= REMEMBERED_NUMBERS_MAX
            || sender.below.is_some_and(|below| is_before(number, below))
        {
            return DedupVerdict::Rejected;
        }
        sender.numbers.insert(number);
        self.order.push_back((now, from, number));
        DedupVerdict::New
    }

    pub fn is_full(&self) -> bool {
        self.order.len() >= REMEMBERED_NUMBERS_MAX
    }

    fn forget_old(&mut self, now: Mono) {
        while let Some(&(at, from, number)) = self.order.front() {
            let age = now.since(at);
            if age < NUMBER_TTL && (self.order.len() < REMEMBERED_NUMBERS_MAX || age < NUMBER_TTL_MIN) {
                return;
            }
            self.order.pop_front();
            let Some(sender) = self.senders.get_mut(&from) else { continue };
            sender.numbers.remove(&number);
            if !self.is_dedup_disabled && sender.below.is_none_or(|below| !is_before(number, below)) {
                sender.below = Some(number.wrapping_add(1));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn duplicate_is_recognized_for_a_minute_and_rejected_afterwards() {
        // The two numbers before the wraparound, and the first after it.
        let (mut dedup, a, b) = (Dedup::default(), MemberId(1), MemberId(2));
        let numbers = [u32::MAX - 1, u32::MAX, 1 << 31];
        for (second, number) in (0..).zip(numbers) {
            assert_eq!(dedup.check(Mono(0) + SECOND * second, a, number), DedupVerdict::New);
        }
        for second in [3, 59, 70, 600, 86_400] {
            let now = Mono(0) + SECOND * second;
            let known = if second < 60 { DedupVerdict::Duplicate } else { DedupVerdict::Rejected };
            assert_eq!(numbers.map(|number| dedup.check(now, a, number)), [known; 3], "after {second} s");
        }
        let now = Mono(0) + SECOND * 86_400;
        assert_eq!(dedup.check(now, a, (1 << 31) + 1), DedupVerdict::New);
        assert_eq!(dedup.check(now, b, u32::MAX), DedupVerdict::New, "each instance has its own numbers");
    }

    #[test]
    fn reordered_message_is_accepted_until_a_later_number_is_forgotten() {
        let (mut dedup, a) = (Dedup::default(), MemberId(1));
        assert_eq!(dedup.check(Mono(0), a, 9), DedupVerdict::New);
        assert_eq!(dedup.check(Mono(0) + SECOND * 50, a, 7), DedupVerdict::New);
        assert_eq!(dedup.check(Mono(0) + SECOND * 61, a, 8), DedupVerdict::Rejected);
        assert_eq!(dedup.check(Mono(0) + SECOND * 61, a, 7), DedupVerdict::Duplicate);
    }

    #[test]
    fn full_table_rejects_new_messages_until_entries_reach_the_minimum_ttl() {
        let (mut dedup, a) = (Dedup::default(), MemberId(1));
        for number in 0..REMEMBERED_NUMBERS_MAX as u32 {
            assert_eq!(dedup.check(Mono(0), a, number), DedupVerdict::New);
        }
        let next = REMEMBERED_NUMBERS_MAX as u32;
        assert_eq!(dedup.check(Mono(0) + SECOND * 4, a, next), DedupVerdict::Rejected);
        assert_eq!(dedup.check(Mono(0) + SECOND * 5, a, next), DedupVerdict::New);
        assert_eq!(dedup.check(Mono(0) + SECOND * 5, a, 0), DedupVerdict::Rejected, "it was evicted");
    }
}
