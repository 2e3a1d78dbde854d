//! The users of locks: all members compete for shared locks, and each takes a lock of its own to show that
//! locks are available.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_locks::types::LockKey;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;
use hearsay_proto::{Event, Gossip};

use crate::histories::locks::{Checker, hold_for};
use crate::world::World;

const SHARED_KEYS: [LockKey; 2] = [1, 2];
/// The lock that only host `n` uses is this plus `n`.
const OWN_KEYS: LockKey = 100;
const TIMEOUT: Duration = Duration::from_secs(10);
/// Chance that a member without a request for a lock makes one in a call of [`Holders::act`].
const REQUEST_CHANCE: f64 = 0.1;

#[derive(Clone, Copy)]
struct Request {
    number: u64,
    /// When the holder releases the lock; `None` while it waits.
    release_at: Option<Mono>,
}

pub struct Holders {
    pub check: Checker,
    rng: Rng,
    requests: BTreeMap<(usize, LockKey), Request>,
    /// When each host last got its own lock.
    pub granted_at: BTreeMap<usize, Mono>,
}

impl Holders {
    pub fn new(seed: u64) -> Holders {
        let rng = Rng::from_number(seed ^ 0x686f_6c64);
        Holders { check: Checker::default(), rng, requests: BTreeMap::new(), granted_at: BTreeMap::new() }
    }

    /// Lets a member request and release locks.
    pub fn act(&mut self, world: &mut World, host: usize) {
        for key in SHARED_KEYS.into_iter().chain([OWN_KEYS + host as LockKey]) {
            match self.requests.get(&(host, key)).copied() {
                Some(Request { number, release_at: Some(at) }) if at <= world.now => {
                    self.requests.remove(&(host, key));
                    self.check.ended(host, number);
                    world.command(host, |gossip, now| gossip.unlock(now, number));
                }
                None if self.rng.chance(REQUEST_CHANCE) => {
                    let lock = |gossip: &mut Gossip, now| {
                        gossip.attend_locks(now);
                        gossip.lock(now, key, TIMEOUT).ok()
                    };
                    if let Some(number) = world.command(host, lock).flatten() {
                        self.check.requests.insert((host, number), key);
                        self.requests.insert((host, key), Request { number, release_at: None });
                    }
                }
                _ => {}
            }
        }
    }

    /// Handles an event about locks. `may_have_rival`: the schedule excuses a second group of voters.
    pub fn hear(&mut self, world: &World, (at, host, event): &(Mono, usize, Event), may_have_rival: bool) {
        let (at, host) = (*at, *host);
        let key_of = |request: &u64| self.check.requests.get(&(host, *request)).copied();
        match event {
            Event::LockGranted { request, token } => {
                let (Some(key), Some(gossip)) = (key_of(request), world.gossip(host)) else { return };
                let group = gossip.locks_term().map_or(0, |term| term.group);
                self.check.granted(at, host, *request, *token, group);
                if world.hosts[host].is_stalled() || world.is_busy(host) {
                    self.check.paused(host, true);
                }
                // The library releases a lock that it gets while the member may have missed writes.
                let is_usable = gossip.may_lock(world.clock(host));
                if is_usable && key >= OWN_KEYS {
                    self.granted_at.insert(host, at);
                }
                let time = if is_usable && key < OWN_KEYS { hold_for(&mut self.rng) } else { Duration::ZERO };
                self.requests.insert((host, key), Request { number: *request, release_at: Some(at + time) });
            }
            Event::LockLost { request } | Event::LockRefused { request, .. } => {
                self.requests.retain(|(of, _), own| *of != host || own.number != *request);
                self.check.ended(host, *request);
            }
            Event::LockTerm(term) => self.check.began(at, term, may_have_rival, false),
            _ => {}
        }
    }

    /// Call before a paused or blocked process continues. Its code may run first, and must not believe that
    /// it has a lock that failed over.
    pub fn record_resume(&mut self, world: &World, host: usize) {
        self.check.paused(host, false);
        if let Some(gossip) = world.gossip(host) {
            let holds = |request| gossip.holds_lock(world.clock(host), request);
            self.check.check_resumed(world.now, host, holds);
        }
    }

    pub fn record_exit(&mut self, host: usize) {
        self.requests.retain(|(of, _), _| *of != host);
        self.check.crashed(host);
    }
}
