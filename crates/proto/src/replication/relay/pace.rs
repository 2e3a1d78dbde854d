//! The rate limits of the relay tree:
//!
//! - how often a datagram is sent to each peer (`T5`),
//! - how much a writer may send to several forwarders itself, instead of through a single peer (`T4`),
//! - how often other members are asked to deliver a record to an unresponsive peer (`T9`),
//! - when the cluster is too busy for datagrams (`T19`).

use std::time::Duration;

use super::collector::GROUP_MEMBERS;
use crate::bucket::Bucket;
use crate::shared::member::MemberId;
use crate::time::Mono;

/// The time constant for smoothing rates, in seconds.
const SMOOTHING_SECS: f64 = 0.25;
/// After this time without a count, any rate has decayed to practically 0.
const RATE_FORGOTTEN_AFTER: Duration = Duration::from_secs(10);
/// Up to this many records per second, datagrams are sent immediately.
const QUIET_RECORDS_PER_SECOND: f64 = 100.0;
/// At this many records per second or more, datagrams to one peer are sent [`SEND_INTERVAL_MAX`] apart, so
/// that more records share each datagram.
const BUSY_RECORDS_PER_SECOND: f64 = 1_500.0;
/// Maximum interval between datagrams to one peer, which applies under heavy load.
pub(super) const SEND_INTERVAL_MAX: Duration = Duration::from_millis(20);
/// How long an acknowledgement may wait to share a datagram. The actual delay is clamped between a quarter of
/// the send interval and the full interval.
const ACK_DELAY: Duration = Duration::from_millis(4);
/// The share of the bandwidth that a writer may use to send its records to several forwarders itself. Beyond
/// this, it sends each record to a single peer that distributes it.
const DIRECT_SEND_BANDWIDTH_SHARE: f64 = 1.0 / 8.0;
/// The burst size of the `DIRECT_SEND_BANDWIDTH_SHARE` rate limit, in seconds of that rate. This amounts to
/// 1/32 s of the whole bandwidth.
const DIRECT_SEND_BURST_SECS: f64 = 0.25;

/// For each record sent to a peer, this member earns this fraction of a *helper request*: asking another
/// member to deliver a record to an unresponsive peer (`T9`).
const HELP_CREDIT_PER_RECORD: f64 = 0.25;
/// Maximum credit that can be saved up for asking other members to deliver records to unresponsive peers.
const HELP_CREDIT_MAX: f64 = 16.0;

/// Up to this many members, each has so few neighbors in the relay tree that datagrams stay cheap for longer.
const SMALL_CLUSTER_MEMBERS_MAX: usize = 9;
/// A small cluster is busy once this many records per second arrive, in datagrams and batches together.
const BUSY_SMALL_CLUSTER_RECORDS_PER_SECOND: f64 = 6_000.0;
/// To make the cluster busy, at least this share of the required rate must arrive in datagrams. Otherwise,
/// moving those records into batches would save little.
const BUSY_CLUSTER_DATAGRAM_SHARE: f64 = 0.25;
/// The cluster stays busy for this long after the rate drops. An overloaded member receives records in
/// bursts, and returning to datagrams between them would add to the overload.
const BUSY_CLUSTER_HOLD: Duration = Duration::from_secs(5);

/// Records or bytes per second, smoothed over [`SMOOTHING_SECS`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SmoothedRate {
    value: f64,
    counted_at: Mono,
}

impl SmoothedRate {
    pub fn count(&mut self, now: Mono, count: usize) {
        *self = SmoothedRate { value: self.per_second_with(now, count), counted_at: now };
    }

    /// What the rate would be if `count` more records or bytes were counted now.
    pub fn per_second_with(&self, now: Mono, count: usize) -> f64 {
        self.per_second(now) + count as f64 / SMOOTHING_SECS
    }

    pub fn per_second(&self, now: Mono) -> f64 {
        // The host asks after each input, so the two common cases avoid the exponential function.
        match now.since(self.counted_at) {
            Duration::ZERO => self.value,
            elapsed if elapsed > RATE_FORGOTTEN_AFTER => 0.0,
            elapsed => self.value * (-elapsed.as_secs_f64() / SMOOTHING_SECS).exp(),
        }
    }
}

/// Tracks whether the other members together write so much that moderate writers should use batches (`T19`).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClusterLoad {
    /// The rate of records received in datagrams and batches.
    records: SmoothedRate,
    busy_until: Mono,
    /// The last two distinct writers whose batches arrived, newest first.
    batch_writers: [Option<MemberId>; 2],
}

impl ClusterLoad {
    pub fn is_busy(&self, now: Mono) -> bool {
        now < self.busy_until
    }

    /// Keeps the cluster busy for [`BUSY_CLUSTER_HOLD`].
    pub fn mark_busy(&mut self, now: Mono) {
        self.busy_until = now + BUSY_CLUSTER_HOLD;
    }

    /// Records the writer of a received batch. Returns `false` if it is one of the last two writers. Its
    /// batch must then not count, so that a bulk load on one or two members does not keep the cluster busy.
    pub fn is_new_batch_writer(&mut self, writer: MemberId) -> bool {
        let [latest, previous] = self.batch_writers;
        if latest == Some(writer) {
            return false;
        }
        self.batch_writers = [Some(writer), latest];
        previous != Some(writer)
    }

    /// Counts received records. `datagram_rate` is the number of records per second that arrive in datagrams.
    pub fn count(&mut self, now: Mono, records: usize, datagram_rate: f64, members: usize) {
        self.records.count(now, records);
        let busy_rate = match members {
            ..=SMALL_CLUSTER_MEMBERS_MAX => BUSY_SMALL_CLUSTER_RECORDS_PER_SECOND,
            // Each group's collector sends its own batches, and needs enough records to make them worthwhile.
            _ => BUSY_RECORDS_PER_SECOND * members.div_ceil(GROUP_MEMBERS) as f64,
        };
        if self.records.value >= busy_rate
            && (self.is_busy(now) || datagram_rate >= busy_rate * BUSY_CLUSTER_DATAGRAM_SHARE)
        {
            self.mark_busy(now);
        }
    }
}

/// This member's measured rates of relayed records, and the state of its rate limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pacer {
    /// The rate of records sent for the first time.
    sent: SmoothedRate,
    /// The rate of records received along the relay tree.
    pub arrivals: SmoothedRate,
    /// A token bucket of the bytes that this member may spend on sending its writes to several forwarders
    /// itself.
    allowance: Bucket,
    /// How many more times this member may ask another member to deliver a record to an unresponsive peer.
    help_credit: f64,
}

impl Pacer {
    pub fn new(bytes_per_second: u64) -> Pacer {
        let writer_rate = bytes_per_second as f64 * DIRECT_SEND_BANDWIDTH_SHARE;
        Pacer {
            allowance: Bucket::new(writer_rate, writer_rate * DIRECT_SEND_BURST_SECS, Mono(0)),
            help_credit: HELP_CREDIT_MAX,
            ..Pacer::default()
        }
    }

    /// Counts a datagram with `copies` records, of which `records` have not been sent to any peer before.
    pub fn count_sent(&mut self, now: Mono, records: usize, copies: usize) {
        self.sent.count(now, records);
        self.help_credit = (self.help_credit + copies as f64 * HELP_CREDIT_PER_RECORD).min(HELP_CREDIT_MAX);
    }

    /// Spends the credit for asking another member to deliver a record to an unresponsive peer. Returns
    /// `false` if no credit is left. These requests are limited, because when many peers are unreachable,
    /// other members cannot reach them either.
    pub fn take_help_credit(&mut self) -> bool {
        let ok = self.help_credit >= 1.0;
        if ok {
            self.help_credit -= 1.0;
        }
        ok
    }

    /// The smoothed rate of distinct records sent. Fan-out does not count, because only records for the same
    /// peer can share a datagram.
    pub fn records_per_second(&self, now: Mono) -> f64 {
        self.sent.per_second(now)
    }

    /// The current minimum interval between datagrams to one peer.
    pub fn interval(&self, now: Mono) -> Duration {
        let busy = ((self.records_per_second(now) - QUIET_RECORDS_PER_SECOND)
            / (BUSY_RECORDS_PER_SECOND - QUIET_RECORDS_PER_SECOND))
            .clamp(0.0, 1.0);
        // This is `busy` to the power of 0.75, at a fraction of the cost of `powf`.
        SEND_INTERVAL_MAX.mul_f64((busy * busy.sqrt()).sqrt())
    }

    /// How long an acknowledgement may wait to share a datagram.
    pub fn ack_delay(&self, now: Mono) -> Duration {
        let interval = self.interval(now);
        interval.min(ACK_DELAY).max(interval / 4)
    }

    /// Charges `bytes` to the rate limit for sending local writes to several forwarders directly. Returns
    /// `false` if that would exceed the limit.
    pub fn try_spend_direct_allowance(&mut self, now: Mono, bytes: usize) -> bool {
        let ok = self.allowance.fill(now) >= bytes as f64;
        if ok {
            self.allowance.left -= bytes as f64;
        }
        ok
    }
}
