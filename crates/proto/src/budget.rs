//! The bandwidth budget: one limit for all datagrams and frames, divided among three token buckets. Bulk
//! transfers over streams may have a higher limit, of which they get what everything else leaves.

use std::time::Duration;

use crate::bucket::Bucket;
use crate::time::Mono;

/// Bytes of IPv4 and UDP headers charged with each datagram.
pub const DATAGRAM_OVERHEAD: usize = 28;

/// When an entry written here has waited for longer than this, `set` returns `backlogged: true`.
pub const BACKLOG_DELAY_MAX: Duration = Duration::from_secs(1);

/// The class by which a datagram is charged to the budget. Datagrams of earlier classes are held back less.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Class {
    /// Never held back, and charged to the bucket of `Members`: BEAT, ACK, PING, direct claims, HELLO,
    /// CHALLENGE, WELCOME.
    Detector,
    /// Checks through other members (`D5`), also charged to the bucket of `Members`. Held back once that is
    /// overdrawn by [`OVERDRAFT`], because each is made through several members, and again and again.
    Relayed,
    /// Claims and member records.
    Members,
    /// Users' entries.
    Entries,
    /// Anti-entropy.
    Repair,
}

/// The shares of the bandwidth that fill the buckets of `Members`, `Entries` and `Repair`.
const SHARES: [f64; 3] = [0.25, 0.5, 0.25];

/// A burst has a quarter of a second's bytes, but no more than this, which the smallest usual receive buffer
/// holds. If a 64th of a second's bytes is more, a burst has that, because a busy host sends only every 10
/// ms.
pub(crate) const BURST_BYTES: f64 = 64_000.0;

/// Seconds of the bulk rate that may leave at once.
const BULK_BURST_SECS: f64 = 1.0 / 64.0;

/// How far checks through other members may overdraw a budget: the bytes of a 32nd of a second.
const OVERDRAFT: f64 = 1.0 / 32.0;

/// Token buckets in bytes. What a full bucket cannot take goes to the others. A class may spend its own
/// tokens, and of each other bucket what it holds above half of its depth; `Members` may spend all of the
/// others. A class whose own bucket is full may send one datagram of any size, because with a very low limit
/// a datagram can be longer than the bucket is deep.
#[derive(Clone, Debug)]
pub struct Budget {
    bytes_per_second: f64,
    tokens: [f64; 3],
    filled_at: Mono,
    /// The limit of all traffic together, with its bytes per second. None if there are no bulk transfers.
    bulk: Option<(Bucket, f64)>,
}

impl Budget {
    /// A budget whose buckets are full.
    pub fn new(bytes_per_second_max: u64, now: Mono) -> Budget {
        let bytes_per_second = bytes_per_second_max as f64;
        let mut budget = Budget { bytes_per_second, tokens: [0.0; 3], filled_at: now, bulk: None };
        budget.tokens = [0, 1, 2].map(|bucket| budget.depth(bucket));
        budget
    }

    /// Allows bulk transfers, as long as all traffic together stays below this rate.
    pub fn with_bulk_rate(self, bytes_per_second: Option<u64>) -> Budget {
        let bucket = |rate: f64| (Bucket::new(rate, rate * BULK_BURST_SECS, self.filled_at), rate);
        Budget { bulk: bytes_per_second.map(|rate| bucket(rate as f64)), ..self }
    }

    /// How long a bulk transfer has to wait until it may send a frame of any length. None if there are no
    /// bulk transfers.
    pub fn bulk_wait(&mut self, now: Mono) -> Option<Duration> {
        let (bucket, rate) = self.bulk.as_mut()?;
        Some(Duration::from_secs_f64((-bucket.fill(now)).max(0.0) / *rate))
    }

    /// Charges a frame of a bulk transfer.
    pub fn spend_bulk(&mut self, now: Mono, bytes: usize) {
        if let Some((bucket, _)) = &mut self.bulk {
            bucket.left = bucket.fill(now) - bytes as f64;
        }
    }

    /// How many bytes may leave at once when all buckets are full.
    pub fn burst_bytes(&self) -> f64 {
        (self.bytes_per_second / 4.0).min(BURST_BYTES.max(self.bytes_per_second / 64.0))
    }

    fn depth(&self, bucket: usize) -> f64 {
        self.burst_bytes() * SHARES[bucket]
    }

    fn fill(&mut self, now: Mono) {
        if now > self.filled_at {
            let mut over = 0.0;
            let elapsed = now.since(self.filled_at).as_secs_f64();
            self.filled_at = now;
            for (b, share) in SHARES.iter().enumerate() {
                let depth = self.depth(b);
                let full = self.tokens[b] + elapsed * self.bytes_per_second * share;
                over += (full - depth).max(0.0);
                self.tokens[b] = full.min(depth);
            }
            for b in 0..3 {
                let take = over.min(self.depth(b) - self.tokens[b]).max(0.0);
                self.tokens[b] += take;
                over -= take;
            }
        }
        // The detector may have overdrawn its bucket. The others pay that back, so that the bytes of a second
        // keep the limit.
        for b in 1..3 {
            let take = self.tokens[b].min(-self.tokens[0]).max(0.0);
            self.tokens[b] -= take;
            self.tokens[0] += take;
        }
    }

    /// The index of the bucket of a class.
    fn bucket_of(class: Class) -> usize {
        match class {
            Class::Detector | Class::Relayed | Class::Members => 0,
            Class::Entries => 1,
            Class::Repair => 2,
        }
    }

    /// How many bytes `class` may spend now. Each datagram counts with [`DATAGRAM_OVERHEAD`].
    pub fn available(&mut self, now: Mono, class: Class) -> usize {
        self.fill(now);
        let own = Budget::bucket_of(class);
        let mut sum = self.tokens[own];
        for b in (0..3).filter(|&b| b != own) {
            let keep = if own == 0 { 0.0 } else { self.depth(b) / 2.0 };
            sum += (self.tokens[b] - keep).max(0.0);
        }
        sum.max(0.0) as usize
    }

    /// Spends `bytes` for `class`, from its own bucket first, even if more than is available.
    pub fn spend(&mut self, now: Mono, class: Class, bytes: usize) {
        self.fill(now);
        self.spend_bulk(now, bytes);
        let own = Budget::bucket_of(class);
        let mut rest = bytes as f64;
        let take = rest.min(self.tokens[own].max(0.0));
        self.tokens[own] -= take;
        rest -= take;
        for b in (0..3).filter(|&b| b != own) {
            let keep = if own == 0 { 0.0 } else { self.depth(b) / 2.0 };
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

    /// Whether `class` may spend `bytes` now, with `keep` more still available to it afterwards.
    pub fn allows(&mut self, now: Mono, class: Class, bytes: usize, keep: usize) -> bool {
        let available = self.available(now, class);
        let own = Budget::bucket_of(class);
        match class {
            Class::Detector => true,
            Class::Relayed => self.tokens[own] > -self.bytes_per_second * OVERDRAFT,
            _ => self.tokens[own] >= self.depth(own) || available >= bytes + keep,
        }
    }

    /// Spends `bytes` for `class` if `keep` more would still be available to it afterwards.
    pub fn try_spend_keeping(&mut self, now: Mono, class: Class, bytes: usize, keep: usize) -> bool {
        let ok = self.allows(now, class, bytes, keep);
        if ok {
            self.spend(now, class, bytes);
        }
        ok
    }

    /// When `bytes` will be available to `class` if nothing else is spent. Never later than the class's own
    /// share takes to fill them.
    pub fn available_at(&mut self, now: Mono, class: Class, bytes: usize) -> Mono {
        let lack = bytes as f64 - self.available(now, class) as f64;
        let own = Budget::bucket_of(class);
        let lack = lack.min(self.depth(own) - self.tokens[own]);
        if lack <= 0.0 {
            return now;
        }
        let rate = self.bytes_per_second * SHARES[own];
        now + Duration::from_secs_f64((lack / rate).clamp(0.001, 3600.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends datagrams of this size in every class but `Detector` until none may leave. Returns their bytes.
    fn all_that_goes(budget: &mut Budget, now: Mono, bytes: usize) -> usize {
        let classes = [Class::Members, Class::Entries, Class::Repair];
        let sent = classes.map(|class| {
            std::iter::from_fn(|| budget.try_spend(now, class, bytes).then_some(bytes)).sum::<usize>()
        });
        sent.iter().sum()
    }

    #[test]
    fn no_second_spends_more_than_the_rate_and_the_depth() {
        let mut budget = Budget::new(100_000, Mono(0));
        let mut spent = 0usize;
        for ms in 0..1000u64 {
            spent += all_that_goes(&mut budget, Mono(ms * 1_000_000), 1428);
        }
        assert!(spent <= 125_000, "{spent}");
        assert!(spent > 115_000, "{spent}");
    }

    #[test]
    fn a_burst_is_no_longer_than_a_receive_buffer() {
        for (bytes_per_second, burst) in
            [(10_000, 2_500), (256_000, 64_000), (4_000_000, 64_000), (64_000_000, 1_000_000)]
        {
            let mut budget = Budget::new(bytes_per_second, Mono(0));
            let sent = all_that_goes(&mut budget, Mono(0), 100);
            assert!(sent <= burst && sent + 500 > burst, "{bytes_per_second}: {sent}");
        }
    }

    #[test]
    fn what_the_detector_takes_is_held_back_from_all_others() {
        let mut budget = Budget::new(100_000, Mono(0));
        let mut spent = 0usize;
        for ms in 0..1000u64 {
            let now = Mono(ms * 1_000_000);
            if ms == 800 {
                assert!(budget.try_spend(now, Class::Detector, 20_000));
                spent += 20_000;
            }
            spent += all_that_goes(&mut budget, now, 500);
        }
        assert!((115_000..=126_000).contains(&spent), "{spent}");
    }

    #[test]
    fn checks_through_others_overdraw_the_budget_only_a_little() {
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
    fn shares_hold_under_pressure_from_all_sides() {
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
    fn a_datagram_larger_than_the_depth_leaves_when_the_bucket_is_full() {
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
    fn when_says_a_time_at_which_it_is_so() {
        let mut budget = Budget::new(10_000, Mono(0));
        budget.spend(Mono(0), Class::Entries, 2_500);
        assert!(!budget.try_spend(Mono(0), Class::Entries, 1_000));
        let at = budget.available_at(Mono(0), Class::Entries, 1_000);
        assert!(at <= Mono(0) + Duration::from_secs(1));
        assert!(budget.try_spend(at, Class::Entries, 1_000));
    }
}
