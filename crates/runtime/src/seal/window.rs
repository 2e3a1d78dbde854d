//! A sliding replay window for one sender, as in IPsec (RFC 6479).

/// Number of recent counters that the window tracks. Older counters are rejected.
pub(super) const WINDOW_SIZE: u64 = 1_024;
/// Words in the bitmap. It covers twice the window, so that whole words can be cleared as the window
/// advances.
const BITMAP_WORDS: u64 = 2 * WINDOW_SIZE / 64;

/// The highest counter received, and a circular bitmap of the counters below it.
pub(super) struct ReplayWindow {
    next: u64,
    bits: [u64; BITMAP_WORDS as usize],
}

impl Default for ReplayWindow {
    fn default() -> ReplayWindow {
        ReplayWindow { next: 0, bits: [0; BITMAP_WORDS as usize] }
    }
}

impl ReplayWindow {
    /// Whether `counter` was already received, or is older than the window.
    pub(super) fn has(&self, counter: u64) -> bool {
        if counter >= self.next {
            return false;
        }
        self.next - 1 - counter >= WINDOW_SIZE || self.word(counter) & bit(counter) != 0
    }

    /// Records `counter` as received.
    pub(super) fn mark(&mut self, counter: u64) {
        if counter >= self.next {
            let (last, now) = (self.next.saturating_sub(1) / 64, counter / 64);
            for word in 1..=(now - last).min(BITMAP_WORDS) {
                if let Some(bits) = self.bits.get_mut(((last + word) % BITMAP_WORDS) as usize) {
                    *bits = 0;
                }
            }
            self.next = counter.saturating_add(1);
        }
        if let Some(bits) = self.bits.get_mut((counter / 64 % BITMAP_WORDS) as usize) {
            *bits |= bit(counter);
        }
    }

    fn word(&self, counter: u64) -> u64 {
        self.bits.get((counter / 64 % BITMAP_WORDS) as usize).copied().unwrap_or(u64::MAX)
    }
}

fn bit(counter: u64) -> u64 {
    1 << (counter % 64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn window_matches_a_set_on_random_counters() {
        for start in [0u64, 63, 64, 1_000_000, 1 << 60] {
            let (mut window, mut seen, mut largest) = (ReplayWindow::default(), BTreeSet::new(), start);
            let mut random = start.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
            for step in 0..50_000u64 {
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                let counter = match random % 10 {
                    0 => largest + random / 16 % 3_000,
                    1..=4 => largest + 1,
                    _ => largest.saturating_sub(random / 16 % 1_200),
                };
                let too_old = step > 0 && counter < largest && largest - counter >= WINDOW_SIZE;
                assert_eq!(window.has(counter), too_old || seen.contains(&counter), "{counter} at {largest}");
                if !window.has(counter) {
                    window.mark(counter);
                    seen.insert(counter);
                    largest = largest.max(counter);
                }
            }
        }
    }
}
