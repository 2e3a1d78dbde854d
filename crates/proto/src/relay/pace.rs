//! The pace of the relay tree: how often datagrams leave to a neighbour (`T5`), how much a writer may send to all blocks at once
//! (`T4`), and how often others may be asked for help (`T9`).

use std::time::Duration;

use crate::bucket::Bucket;
use crate::time::Mono;

/// Seconds over which the rate of records is smoothed.
const SMOOTHING_SECS: f64 = 0.25;
/// Records per second up to which datagrams leave without any interval.
const QUIET_RATE: f64 = 100.0;
/// Records per second from which on the interval is [`INTERVAL_MAX`].
const BUSY_RATE: f64 = 1_500.0;
/// Longest interval between two datagrams to one neighbour.
const INTERVAL_MAX: Duration = Duration::from_millis(20);
/// How long an acknowledgement may be held back to share a datagram, unless the interval is shorter or more than four times as long.
const ACK_DELAY: Duration = Duration::from_millis(4);
/// The share of the bandwidth with which a writer's allowance refills.
const WRITER_SHARE: f64 = 1.0 / 8.0;
/// How many seconds of refilling a writer's allowance holds: together a 32nd of a second of the whole bandwidth.
const WRITER_SECONDS: f64 = 0.25;

/// Each copy that this member sends allows it this many more requests for help (`T9`).
const HELP_SHARE: f64 = 0.25;
/// Most requests for help that may be saved up.
const HELP_CREDIT_MAX: f64 = 16.0;

/// Records or bytes per second, smoothed over [`SMOOTHING_SECS`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rate {
    value: f64,
    counted_at: Mono,
}

impl Rate {
    pub fn count(&mut self, now: Mono, count: usize) {
        *self = Rate { value: self.per_second_with(now, count), counted_at: now };
    }

    /// The rate if `count` more were counted now.
    pub fn per_second_with(&self, now: Mono, count: usize) -> f64 {
        self.per_second(now) + count as f64 / SMOOTHING_SECS
    }

    pub fn per_second(&self, now: Mono) -> f64 {
        self.value * (-now.since(self.counted_at).as_secs_f64() / SMOOTHING_SECS).exp()
    }
}

/// The rates and allowances of one member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// Records that leave for the first time, and records that come along the tree.
    sent: Rate,
    pub arrivals: Rate,
    /// Bytes that this member may send to all blocks at once.
    allowance: Bucket,
    /// How many members may be asked for help now.
    help_credit: f64,
}

impl Pace {
    pub fn new(bytes_per_second: u64) -> Pace {
        let writer_rate = bytes_per_second as f64 * WRITER_SHARE;
        Pace {
            allowance: Bucket::new(writer_rate, writer_rate * WRITER_SECONDS, Mono(0)),
            help_credit: HELP_CREDIT_MAX,
            ..Pace::default()
        }
    }

    /// Records that this many records leave for the first time, and this many copies of records in all.
    pub fn count_sent(&mut self, now: Mono, records: usize, copies: usize) {
        self.sent.count(now, records);
        self.help_credit = (self.help_credit + copies as f64 * HELP_SHARE).min(HELP_CREDIT_MAX);
    }

    /// Whether another member may be asked to deliver a record to one that does not answer; uses up one such request. The number is limited
    /// because while many members do not answer, helpers do not reach them either.
    pub fn may_delegate(&mut self) -> bool {
        let ok = self.help_credit >= 1.0;
        if ok {
            self.help_credit -= 1.0;
        }
        ok
    }

    /// How many records leave in a second, smoothed. The number of neighbours that each goes to does not count, because records share a datagram
    /// only if they go to the same one.
    pub fn records_per_second(&self, now: Mono) -> f64 {
        self.sent.per_second(now)
    }

    /// Least time between two datagrams to one neighbour.
    pub fn interval(&self, now: Mono) -> Duration {
        let busy = ((self.records_per_second(now) - QUIET_RATE) / (BUSY_RATE - QUIET_RATE)).clamp(0.0, 1.0);
        INTERVAL_MAX.mul_f64(busy.powf(0.75))
    }

    /// How long an acknowledgement may be held back to share a datagram.
    pub fn ack_delay(&self, now: Mono) -> Duration {
        let interval = self.interval(now);
        interval.min(ACK_DELAY).max(interval / 4)
    }

    /// Takes this many bytes from the writer's allowance. Returns false if it has fewer.
    pub fn take_allowance(&mut self, now: Mono, bytes: usize) -> bool {
        let ok = self.allowance.fill(now) >= bytes as f64;
        if ok {
            self.allowance.left -= bytes as f64;
        }
        ok
    }
}
