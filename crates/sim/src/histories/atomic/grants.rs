//! Checks each grant of a lock as its users could: no other lease is valid, and the token is the highest so far.

use std::collections::BTreeMap;

use hearsay_locks::types::LockKey;

use crate::world::World;

/// A lock request of one process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    pub host: usize,
    /// The number of the host's process.
    run: u64,
    pub number: u64,
}

impl Request {
    /// A request of the process that now runs on `host`.
    pub fn new(world: &World, host: usize, number: u64) -> Request {
        Request { host, run: world.runs(host), number }
    }

    /// Whether its process still runs.
    pub fn is_current(&self, world: &World) -> bool {
        world.is_up(self.host) && world.runs(self.host) == self.run
    }

    /// What `held.valid` returns.
    pub fn is_held(&self, world: &World) -> bool {
        let now = world.clock(self.host);
        self.is_current(world) && world.gossip(self.host).is_some_and(|g| g.holds_lock(now, self.number))
    }
}

#[derive(Default)]
pub struct Grants {
    keys: BTreeMap<Request, LockKey>,
    /// The latest grant of each lock, with its token.
    latest: BTreeMap<LockKey, (Request, u64)>,
}

impl Grants {
    pub fn record_request(&mut self, request: Request, key: LockKey) {
        self.keys.insert(request, key);
    }

    /// Returns the violation, if this grant is one.
    pub fn check(&mut self, world: &World, request: Request, token: u64) -> Option<String> {
        let key = self.keys.remove(&request)?;
        let (earlier, earlier_token) = self.latest.insert(key, (request, token))?;
        let (now, host) = (world.now, request.host);
        if earlier.is_held(world) {
            Some(format!("{now:?}: a lock is held twice, by hosts {} and {host}", earlier.host))
        } else if token <= earlier_token {
            Some(format!("{now:?}: host {host} got token {token} after {earlier_token}"))
        } else {
            None
        }
    }
}
