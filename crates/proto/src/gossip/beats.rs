//! The heartbeats of this member that have no answer yet.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::member::MemberId;
use crate::tables::remove_and_shrink;
use crate::time::{Mono, Second};
use crate::wire::Roots;

/// When the roots of this many BEATs wait for an ACK, those older than [`ROOTS_TTL`] are forgotten.
const ROOTS_PRUNE_AT: usize = 256;
const ROOTS_TTL: Duration = Duration::from_secs(10);
/// Most BEATs whose roots are remembered at all.
const ROOTS_MAX: usize = 4 * ROOTS_PRUNE_AT;

/// Time, settled second and Merkle roots of each BEAT without an ACK, by receiver and sequence number.
#[derive(Default)]
pub(super) struct Beats(BTreeMap<(MemberId, u32), (Mono, Second, Roots)>);

impl Beats {
    pub(super) fn record(&mut self, now: Mono, (to, seq): (MemberId, u32), settled: Second, roots: Roots) {
        if self.0.len() >= ROOTS_PRUNE_AT {
            self.0.retain(|_, (at, ..)| *at + ROOTS_TTL > now);
        }
        if self.0.len() < ROOTS_MAX {
            self.0.insert((to, seq), (now, settled, roots));
        }
    }

    /// An ACK has come. Returns the settled second and the roots of its BEAT.
    pub(super) fn take(&mut self, from: MemberId, seq: u32) -> Option<(Second, Roots)> {
        remove_and_shrink(&mut self.0, &(from, seq)).map(|(_, settled, roots)| (settled, roots))
    }

    /// Forgets the BEATs to a member that is gone.
    pub(super) fn forget(&mut self, id: MemberId) {
        self.0.retain(|(to, _), _| *to != id);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    pub(super) fn size(&self) -> (&'static str, usize, usize) {
        ("heartbeats", self.0.len(), ROOTS_MAX)
    }
}
