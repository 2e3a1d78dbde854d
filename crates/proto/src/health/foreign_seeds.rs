//! Remembers the seeds at which a process of another cluster runs, so that errors do not call them stopped.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::tables::make_room;
use crate::time::Mono;

/// Maximum number of remembered seeds. A full table evicts its oldest entry.
const FOREIGN_SEEDS_MAX: usize = 16;

/// Why the process at a seed does not accept this member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SeedMismatch {
    Label,
    /// The encryption keys differ. They derive from the label too, so it may differ instead.
    KeysOrLabel,
}

/// The result of the last TCP probe of each seed that has rejected this member.
#[derive(Default)]
pub struct ForeignSeeds(BTreeMap<SocketAddr, (Mono, SeedMismatch)>);

impl ForeignSeeds {
    /// Records a probe. `mismatch` is `None` if it has shown no other cluster.
    pub fn record(&mut self, now: Mono, address: SocketAddr, mismatch: Option<SeedMismatch>) {
        self.0.remove(&address);
        if let Some(mismatch) = mismatch {
            make_room(&mut self.0, &address, FOREIGN_SEEDS_MAX, |(at, _)| *at);
            self.0.insert(address, (now, mismatch));
        }
    }

    pub fn mismatch_at(&self, address: &SocketAddr) -> Option<SeedMismatch> {
        self.0.get(address).map(|(_, mismatch)| *mismatch)
    }
}
