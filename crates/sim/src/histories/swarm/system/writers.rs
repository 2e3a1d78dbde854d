//! The users of the shared state, and the checks of what each member reads.

use std::collections::BTreeMap;
use std::ops::Range;

use hearsay_proto::entry::Version;
use hearsay_proto::rng::Rng;

use super::Application;
use super::availability::Feature;
use crate::fault::{Fault, Lasts, key_name};
use crate::histories::swarm::is_over;
use crate::world::World;

/// Keys that are written and deleted so rarely that only repair brings a missed change. All values have the
/// same size.
const TOKENS: Range<u32> = 0..200;
/// Keys that take most of the writes.
const HOT: Range<u32> = 1_000..1_200;
const EXPIRING: Range<u32> = 2_000..2_100;
/// Host `n` writes the ephemeral key that is this plus `n`.
const EPHEMERAL: u32 = 3_000;
const LARGE: Range<u32> = 4_000..4_004;
/// The first of the keys that are written once, and make the state large.
const DOCUMENTS: u32 = 5_000;
const SMALL_BYTES: usize = 40;
const LARGE_BYTES: usize = 20_000;
pub const DOCUMENT_BYTES: usize = 4_000;
/// Writes and deletes of tokens each second.
const TOKEN_RATE: f64 = 2.0;

/// The most entries and bytes that the application stores.
pub fn state_size(documents: u32) -> (usize, usize) {
    let small = TOKENS.len() + HOT.len() + EXPIRING.len() + 20;
    let entries = small + LARGE.len() + documents as usize;
    (
        entries,
        entries * 10 + small * SMALL_BYTES + LARGE.len() * LARGE_BYTES + documents as usize * DOCUMENT_BYTES,
    )
}

/// The version of each tracked key.
type Versions = Vec<Option<Version>>;

pub struct Writers {
    rng: Rng,
    rate: f64,
    documents: u32,
    written: u32,
    /// The tokens and some of the documents.
    tracked: Vec<String>,
    /// What the process of each host had at the last sample.
    versions: BTreeMap<usize, Versions>,
    /// What a host must reach to count as up to date: the newest versions at the time when it last did.
    targets: BTreeMap<(usize, Feature), Versions>,
    /// The newest versions that all running members have had.
    replicated: Versions,
}

impl Writers {
    pub fn new(seed: u64, application: &Application) -> Writers {
        let documents = (DOCUMENTS..DOCUMENTS + application.documents).step_by(8);
        let tracked: Vec<String> = TOKENS.chain(documents).map(key_name).collect();
        Writers {
            rng: Rng::from_number(seed ^ 0x7772_6974),
            rate: f64::from(application.writes_per_second),
            documents: application.documents,
            written: 0,
            replicated: vec![None; tracked.len()],
            tracked,
            versions: BTreeMap::new(),
            targets: BTreeMap::new(),
        }
    }

    fn write(&mut self, world: &mut World, host: usize, key: u32, bytes: usize, lasts: Lasts) {
        self.written += 1;
        world.apply(&Fault::Write { host, key, value: self.written, bytes, lasts });
    }

    fn pick(&mut self, keys: Range<u32>) -> u32 {
        keys.start + self.rng.below(keys.len()) as u32
    }

    /// Writes the initial state of a cluster that has none.
    pub fn populate(&mut self, world: &mut World, host: usize) {
        self.replicated.fill(None);
        TOKENS.for_each(|key| self.write(world, host, key, SMALL_BYTES, Lasts::Always));
        for key in DOCUMENTS..DOCUMENTS + self.documents {
            self.write(world, host, key, DOCUMENT_BYTES, Lasts::Always);
        }
    }

    /// Lets a member make its share of the cluster's writes for this many seconds.
    pub fn act(&mut self, world: &mut World, host: usize, seconds: f64) {
        if self.rng.chance(TOKEN_RATE * seconds) {
            let key = self.pick(TOKENS);
            if self.rng.chance(0.4) {
                world.apply(&Fault::Delete { host, key });
            } else {
                self.write(world, host, key, SMALL_BYTES, Lasts::Always);
            }
        }
        if self.rng.chance(0.2 * seconds) {
            let key = self.pick(LARGE);
            self.write(world, host, key, LARGE_BYTES, Lasts::Always);
        }
        for _ in 0..(self.rate * seconds + self.rng.unit()) as usize {
            let (key, lasts) = match self.rng.below(10) {
                0 => (EPHEMERAL + host as u32, Lasts::WhileWriterLives),
                1..4 => (self.pick(EXPIRING), Lasts::ForMs(500 + self.rng.below(20_000) as u64)),
                _ => (self.pick(HOT), Lasts::Always),
            };
            self.write(world, host, key, SMALL_BYTES, lasts);
        }
    }

    pub fn record_exit(&mut self, host: usize) {
        self.versions.remove(&host);
        self.targets.retain(|(of, _), _| *of != host);
    }

    /// Reads the state on these hosts.
    ///
    /// # Errors
    /// The violated guarantee.
    pub fn sample(&mut self, world: &World, hosts: &[usize]) -> Result<(), String> {
        for (host, gossip) in world.members().filter(|(host, _)| hosts.contains(host)) {
            let versions: Versions =
                self.tracked.iter().map(|key| gossip.version_of(key.as_bytes())).collect();
            let before = self.versions.get(&host).unwrap_or(&versions);
            if let Some(at) = (0..versions.len()).find(|at| versions[*at] < before[*at]) {
                let (key, before, now) = (&self.tracked[at], before[at], versions[at]);
                return Err(format!(
                    "last writer wins: a member went back to an older version: host {host}, {key}, {before:?} to {now:?}"
                ));
            }
            self.versions.insert(host, versions);
            let read = |key| world.get(host, &key_name(key));
            if let Some(entry) = EXPIRING.filter_map(read).find(|entry| is_over(world, host, entry)) {
                return Err(format!(
                    "TTL: a member returns a value after its expiry: host {host}, {entry:?}"
                ));
            }
            let members = gossip.members();
            let is_live = |id| members.iter().any(|member| member.id() == id && member.liveness.is_live());
            let mut ephemerals = (EPHEMERAL..EPHEMERAL + world.hosts.len() as u32).filter_map(read);
            if let Some(entry) = ephemerals.find(|entry| !is_live(entry.version.writer)) {
                return Err(format!(
                    "ephemeral values: a member shows the value of a dead writer: host {host}, {entry:?}"
                ));
            }
        }
        if hosts.iter().copied().eq(world.up()) {
            for (at, replicated) in self.replicated.iter_mut().enumerate() {
                *replicated =
                    self.versions.values().map(|versions| versions[at]).min().flatten().max(*replicated);
            }
        }
        Ok(())
    }

    /// Those of `hosts` that have a version which `host` has lacked since it was last up to date. Call it
    /// after [`Writers::sample`].
    pub fn ahead_of(&mut self, world: &World, host: usize, feature: Feature, hosts: &[usize]) -> Vec<usize> {
        let Some(own) = self.versions.get(&host) else { return Vec::new() };
        let others = || self.versions.iter().filter(|(other, _)| hosts.contains(other));
        let target = self.targets.entry((host, feature)).or_default();
        let is_due = |at: &usize| feature == Feature::State || world.get(host, &self.tracked[*at]).is_some();
        let missed: Vec<usize> =
            (0..target.len()).filter(|at| own[*at] < target[*at]).filter(is_due).collect();
        let is_ahead = |versions: &Versions| missed.iter().any(|at| versions[*at] >= target[*at]);
        let ahead: Vec<usize> =
            others().filter(|(_, versions)| is_ahead(versions)).map(|(other, _)| *other).collect();
        if ahead.is_empty() {
            *target =
                (0..own.len()).map(|at| others().filter_map(|(_, versions)| versions[at]).max()).collect();
        }
        ahead
    }

    /// Checks that a converged cluster has every write and delete that had reached all members.
    ///
    /// # Errors
    /// The violated guarantee.
    pub fn check_kept(&self, world: &World) -> Result<(), String> {
        for (host, gossip) in world.members() {
            let mut keys = self.tracked.iter().zip(&self.replicated);
            if let Some((key, version)) =
                keys.find(|(key, version)| gossip.version_of(key.as_bytes()) < **version)
            {
                return Err(format!(
                    "convergence: a write or delete that all members had is lost: host {host}, {key}, {version:?}"
                ));
            }
        }
        Ok(())
    }
}
