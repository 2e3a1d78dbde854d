//! The bandwidth budget: one limit for all datagrams and frames, divided among three token buckets. Bulk
//! transfers over streams may have a second, higher limit, of which they get what other traffic does not use.

use std::time::Duration;

use crate::bucket::Bucket;
use crate::time::Mono;

/// Bytes of IPv4 and UDP headers charged with each datagram.
pub const DATAGRAM_OVERHEAD: usize = 28;

/// `set` returns `backlogged: true` once a local write has been queued for longer than this.
pub const BACKLOG_DELAY_MAX: Duration = Duration::from_secs(1);

/// The traffic class of a datagram, in order of decreasing priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Class {
    /// Failure detection and the join handshake: BEAT, ACK, PING, direct liveness statements, HELLO, CHALLENGE
    /// and WELCOME. Charged to the `Members` bucket, but never delayed.
    Detector,
    /// Pings through relays (`D5`), also charged to the `Members` bucket. They can be numerous, because each
    /// probe uses several relays and is retried. They are therefore delayed once the bucket is overdrawn by
    /// [`RELAYED_OVERDRAFT_SECS`].
    Relayed,
    /// Member records, and statements about the liveness of members.
    Members,
    /// Entries of the shared state.
    Entries,
    /// Anti-entropy.
    Repair,
}

/// The shares of the bandwidth that refill the `Members`, `Entries` and `Repair` buckets.
const BANDWIDTH_SHARES: [f64; 3] = [0.25, 0.5, 0.25];

/// Cap on the burst size, which is otherwise 1/4 s of bandwidth. A burst of this size fits the smallest
/// common socket receive buffer. At high rates the cap rises to 1/64 s of bandwidth, because a busy process
/// sends only every 10 ms.
pub(crate) const BURST_BYTES: f64 = 64_000.0;

/// Burst size of bulk transfers, as the number of seconds of traffic at their rate limit.
const BULK_BURST_SECS: f64 = 1.0 / 64.0;

/// How far pings through relays may overdraw their token bucket, in seconds of bandwidth.
const RELAYED_OVERDRAFT_SECS: f64 = 1.0 / 32.0;

/// Limits outgoing bandwidth with three token buckets that count bytes. A full bucket overflows into the
/// others.
///
/// A traffic [`Class`] spends the tokens of its own bucket first. It may then borrow from the other buckets
/// until they are half empty; `Members` may borrow all their tokens. A class whose bucket is full may send
/// one datagram of any size, because under a very low limit a datagram can exceed the bucket's capacity.
#[derive(Clone, Debug)]
pub struct Budget {
    bytes_per_second: f64,
    tokens: [f64; 3],
    filled_at: Mono,
    /// The limit for bulk transfers: a token bucket that all traffic is charged to, and its rate in bytes per
    /// second. `None` disables bulk transfers.
    bulk: Option<(Bucket, f64)>,
}

impl Budget {
    /// Creates a budget with full buckets.
    pub fn new(bytes_per_second_max: u64, now: Mono) -> Budget {
        let bytes_per_second = bytes_per_second_max as f64;
        let mut budget = Budget { bytes_per_second, tokens: [0.0; 3], filled_at: now, bulk: None };
        budget.tokens = [0, 1, 2].map(|bucket| budget.bucket_capacity(bucket));
        budget
    }

    /// Enables bulk transfers, and limits all traffic combined to this rate.
    pub fn with_bulk_rate(self, bytes_per_second: Option<u64>) -> Budget {
        let bucket = |rate: f64| (Bucket::new(rate, rate * BULK_BURST_SECS, self.filled_at), rate);
        Budget { bulk: bytes_per_second.map(|rate| bucket(rate as f64)), ..self }
    }

    /// How long a bulk transfer must wait before it sends a frame of any size. `None` if bulk transfers are
    /// disabled.
    pub fn bulk_wait(&mut self, now: Mono) -> Option<Duration> {
        let (bucket, rate) = self.bulk.as_mut()?;
        Some(Duration::from_secs_f64((-bucket.fill(now)).max(0.0) / *rate))
    }

    /// Charges `bytes` to the limit for bulk transfers.
    pub fn spend_bulk(&mut self, now: Mono, bytes: usize) {
        if let Some((bucket, _)) = &mut self.bulk {
            bucket.left = bucket.fill(now) - bytes as f64;
        }
    }

    /// The number of bytes that can be sent immediately when all buckets are full.
    pub fn burst_bytes(&self) -> f64 {
        (self.bytes_per_second / 4.0).min(BURST_BYTES.max(self.bytes_per_second / 64.0))
    }

    fn bucket_capacity(&self, bucket: usize) -> f64 {
        self.burst_bytes() * BANDWIDTH_SHARES[bucket]
    }

    fn fill(&mut self, now: Mono) {
        if now > self.filled_at {
            let mut over = 0.0;
            let elapsed = now.since(self.filled_at).as_secs_f64();
            self.filled_at = now;
            for (b, share) in BANDWIDTH_SHARES.iter().enumerate() {
                let depth = self.bucket_capacity(b);
                let full = self.tokens[b] + elapsed * self.bytes_per_second * share;
                over += (full - depth).max(0.0);
                self.tokens[b] = full.min(depth);
            }
            for b in 0..3 {
                let take = over.min(self.bucket_capacity(b) - self.tokens[b]).max(0.0);
                self.tokens[b] += take;
                over -= take;
            }
        }
        // The failure detector may have overdrawn its bucket. Repay that from the others, so that total
        // traffic stays within the limit.
        for b in 1..3 {
            let take = self.tokens[b].min(-self.tokens[0]).max(0.0);
            self.tokens[b] -= take;
            self.tokens[0] += take;
        }
    }

    /// The index of the bucket to which `class` is charged.
    fn bucket_of(class: Class) -> usize {
        match class {
            Class::Detector | Class::Relayed | Class::Members => 0,
            Class::Entries => 1,
            Class::Repair => 2,
        }
    }

    /// The number of bytes that `class` may spend now. Callers must add [`DATAGRAM_OVERHEAD`] for each
    /// datagram.
    pub fn available(&mut self, now: Mono, class: Class) -> usize {
        self.fill(now);
        let own = Budget::bucket_of(class);
        let mut sum = self.tokens[own];
        for b in (0..3).filter(|&b| b != own) {
            let keep = if own == 0 { 0.0 } else { self.bucket_capacity(b) / 2.0 };
            sum += (self.tokens[b] - keep).max(0.0);
        }
        sum.max(0.0) as usize
    }

    /// Charges `bytes` to `class`, overdrawing its bucket if it cannot borrow enough.
    pub fn spend(&mut self, now: Mono, class: Class, bytes: usize) {
        self.fill(now);
        self.spend_bulk(now, bytes);
        let own = Budget::bucket_of(class);
        let mut rest = bytes as f64;
        let take = rest.min(self.tokens[own].max(0.0));
        self.tokens[own] -= take;
        rest -= take;
        for b in (0..3).filter(|&b| b != own) {
            let keep = if own == 0 { 0.0 } else { self.bucket_capacity(b) / 2.0 };
            let take = rest.min((self.tokens[b] - keep).max(0.0));
            self.tokens[b] -= take;
            rest -= take;
        }
        self.tokens[own] -= rest;
    }

    /// Spends `bytes` for `class` if they are available.
    pub fn try_spend(&mut self, now: Mono, class: Class, bytes: usize) -> bool {
        self.try_spend_keeping(now, class, bytes, 0)
    }

    /// Whether `class` may spend `bytes` now and still have `keep` bytes available.
    pub fn allows(&mut self, now: Mono, class: Class, bytes: usize, keep: usize) -> bool {
        let available = self.available(now, class);
        let own = Budget::bucket_of(class);
        match class {
            Class::Detector => true,
            Class::Relayed => self.tokens[own] > -self.bytes_per_second * RELAYED_OVERDRAFT_SECS,
            _ => self.tokens[own] >= self.bucket_capacity(own) || available >= bytes + keep,
        }
    }

    /// Spends `bytes` for `class` if that leaves it at least `keep` bytes.
    pub fn try_spend_keeping(&mut self, now: Mono, class: Class, bytes: usize, keep: usize) -> bool {
        let ok = self.allows(now, class, bytes, keep);
        if ok {
            self.spend(now, class, bytes);
        }
        ok
    }

    /// When `class` can spend `bytes`, assuming no other traffic. The estimate counts only the class's own
    /// refill rate, so the bytes may be available sooner.
    pub fn available_at(&mut self, now: Mono, class: Class, bytes: usize) -> Mono {
        let lack = bytes as f64 - self.available(now, class) as f64;
        let own = Budget::bucket_of(class);
        let lack = lack.min(self.bucket_capacity(own) - self.tokens[own]);
        if lack <= 0.0 {
            return now;
        }
        let rate = self.bytes_per_second * BANDWIDTH_SHARES[own];
        now + Duration::from_secs_f64((lack / rate).clamp(0.001, 3600.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends datagrams of this size as `Members`, `Entries` and `Repair` until the budget is exhausted.
    /// Returns the total bytes sent.
    fn drain(budget: &mut Budget, now: Mono, bytes: usize) -> usize {
        let classes = [Class::Members, Class::Entries, Class::Repair];
        let sent = classes.map(|class| {
            std::iter::from_fn(|| budget.try_spend(now, class, bytes).then_some(bytes)).sum::<usize>()
        });
        sent.iter().sum()
    }

    #[test]
    fn one_second_spends_at_most_the_rate_plus_one_burst() {
        let mut budget = Budget::new(100_000, Mono(0));
        let mut spent = 0usize;
        for ms in 0..1000u64 {
            spent += drain(&mut budget, Mono(ms * 1_000_000), 1428);
        }
        assert!(spent <= 125_000, "{spent}");
        assert!(spent > 115_000, "{spent}");
    }

    #[test]
    fn burst_size_follows_the_rate_and_the_receive_buffer_cap() {
        for (bytes_per_second, burst) in
            [(10_000, 2_500), (256_000, 64_000), (4_000_000, 64_000), (64_000_000, 1_000_000)]
        {
            let mut budget = Budget::new(bytes_per_second, Mono(0));
            let sent = drain(&mut budget, Mono(0), 100);
            assert!(sent <= burst && sent + 500 > burst, "{bytes_per_second}: {sent}");
        }
    }

    #[test]
    fn detector_overdraft_is_repaid_by_the_other_classes() {
        let mut budget = Budget::new(100_000, Mono(0));
        let mut spent = 0usize;
        for ms in 0..1000u64 {
            let now = Mono(ms * 1_000_000);
            if ms == 800 {
                assert!(budget.try_spend(now, Class::Detector, 20_000));
                spent += 20_000;
            }
            spent += drain(&mut budget, now, 500);
        }
        assert!((115_000..=126_000).contains(&spent), "{spent}");
    }

    #[test]
    fn indirect_probes_stop_at_the_overdraft_limit() {
        let mut budget = Budget::new(100_000, Mono(0));
        let mut spent = 0;
        for ms in 0..1000u64 {
            let now = Mono(ms * 1_000_000);
            while budget.try_spend(now, Class::Relayed, 80) {
                spent += 80;
            }
            assert!(budget.try_spend(now, Class::Detector, 10));
            spent += 10;
        }
        assert!((125_000..129_000).contains(&spent), "{spent}");
    }

    #[test]
    fn each_class_keeps_its_share_under_contention() {
        let mut budget = Budget::new(100_000, Mono(0));
        let mut by = [0usize; 3];
        for ms in 0..20_000u64 {
            let now = Mono(ms * 1_000_000);
            for (i, class) in [Class::Repair, Class::Entries, Class::Members].into_iter().enumerate() {
                while (class != Class::Members || by[i] < 20 * ms as usize)
                    && budget.try_spend(now, class, 500)
                {
                    by[i] += 500;
                }
            }
        }
        assert!(by[0] >= 450_000, "repair keeps its quarter: {by:?}");
        assert!(by[1] >= 900_000, "entries keep their half: {by:?}");
    }

    #[test]
    fn full_bucket_allows_a_datagram_larger_than_its_depth() {
        let mut budget = Budget::new(10_000, Mono(0));
        let mut spent = 0;
        for ms in 0..10_000u64 {
            let now = Mono(ms * 1_000_000);
            for class in [Class::Repair, Class::Members, Class::Entries] {
                if budget.try_spend(now, class, 1428) {
                    spent += 1428;
                } else {
                    let at = budget.available_at(now, class, 1428);
                    assert!(at > now && budget.clone().try_spend(at, class, 1428), "{class:?}");
                }
            }
        }
        assert!((95_000..=110_000).contains(&spent), "{spent}");
    }

    #[test]
    fn try_spend_succeeds_at_the_time_that_available_at_returns() {
        let mut budget = Budget::new(10_000, Mono(0));
        budget.spend(Mono(0), Class::Entries, 2_500);
        assert!(!budget.try_spend(Mono(0), Class::Entries, 1_000));
        let at = budget.available_at(Mono(0), Class::Entries, 1_000);
        assert!(at <= Mono(0) + Duration::from_secs(1));
        assert!(budget.try_spend(at, Class::Entries, 1_000));
    }
}
