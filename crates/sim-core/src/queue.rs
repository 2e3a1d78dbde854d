//! The queue of events of a simulation, ordered by time.

use std::collections::BTreeMap;

use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

/// The events that are still to come, in order of time.
pub struct Queue<E> {
    /// The second number orders events at the same time.
    events: BTreeMap<(Mono, u64), E>,
    ties: u64,
    rng: Option<Rng>,
}

impl<E> Queue<E> {
    /// The seed decides the order of events at the same time. Without one they keep the order in which they
    /// were pushed.
    pub fn new(seed: Option<u64>) -> Queue<E> {
        let rng = seed.map(|seed| Rng::from_number(seed ^ 0x0074_6965));
        Queue { events: BTreeMap::new(), ties: 0, rng }
    }

    pub fn push(&mut self, at: Mono, event: E) {
        self.ties += 1;
        let draw = self.rng.as_mut().map_or(0, Rng::u32);
        let tie = u64::from(draw) << 32 | (self.ties & 0xffff_ffff);
        self.events.insert((at, tie), event);
    }

    /// The next event, if it is due at `until` or before.
    pub fn pop(&mut self, until: Mono) -> Option<(Mono, E)> {
        let next = self.events.first_entry().filter(|next| next.key().0 <= until)?;
        let ((at, _), event) = next.remove_entry();
        Some((at, event))
    }
}
