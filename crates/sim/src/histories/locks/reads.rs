//! Checks that each holder of a lock reads what earlier holders wrote under it and released (`L35`).

use std::collections::BTreeMap;

use hearsay_locks::types::LockKey;
use hearsay_proto::Gossip;
use hearsay_proto::entry::Version;
use hearsay_proto::time::Mono;

use crate::world::World;

/// A write under a lock.
#[derive(Clone)]
pub struct Write {
    pub key: String,
    /// `None` for a delete.
    pub value: Option<Vec<u8>>,
    pub version: Version,
}

struct Released {
    write: Write,
    /// The writer's host, and the number of its process there.
    process: (usize, u64),
    at: Mono,
}

impl Released {
    fn is_stored_by(&self, gossip: &Gossip) -> bool {
        gossip.version_of(self.write.key.as_bytes()) >= Some(self.write.version)
    }
}

/// The writes that the guarantee covers, by lock and key, oldest first.
#[derive(Default)]
pub struct ReadChecker {
    released: BTreeMap<LockKey, BTreeMap<String, Vec<Released>>>,
}

impl ReadChecker {
    /// Records that `host` has released `lock` while its lease was valid.
    pub fn record_release(&mut self, world: &World, host: usize, lock: LockKey, writes: Vec<Write>) {
        for write in writes {
            let of_key = self.released.entry(lock).or_default().entry(write.key.clone()).or_default();
            of_key.push(Released { write, process: (host, world.runs(host)), at: world.now });
        }
    }

    /// Records that `host` crashes, or is separated from the quorum. It can lose the writes that have not reached
    /// all of `others`, which are the running members on the quorum's side. Returns the number of such writes.
    pub fn excuse_unreplicated(&mut self, world: &World, host: usize, others: &[usize]) -> usize {
        let others = Vec::from_iter(others.iter().filter_map(|other| world.gossip(*other)));
        let is_at_risk = |released: &mut Released| {
            released.process == (host, world.runs(host))
                && !others.iter().all(|other| released.is_stored_by(other))
        };
        let keys = self.released.values_mut().flat_map(BTreeMap::values_mut);
        keys.map(|writes| writes.extract_if(.., is_at_risk).count()).sum()
    }

    /// Checks the state of `host`, whose application has just got `lock`.
    ///
    /// # Errors
    /// Describes a write that the host lacks.
    pub fn check_holder(&self, world: &World, host: usize, lock: LockKey) -> Result<(), String> {
        let Some(gossip) = world.gossip(host) else { return Ok(()) };
        let newest = self.released.get(&lock).into_iter().flatten().filter_map(|(_, writes)| writes.last());
        for Released { write, process: (writer, _), at } in newest {
            let key = write.key.as_bytes();
            let (version, value) = (gossip.version_of(key), gossip.value(world.clock(host), key));
            if version <= Some(write.version) && value != write.value.as_deref() {
                return Err(format!(
                    "{:?}: host {host} holds lock {lock} without the write of {:?} that host {writer} released at {at:?}",
                    world.now, write.key
                ));
            }
        }
        Ok(())
    }
}
