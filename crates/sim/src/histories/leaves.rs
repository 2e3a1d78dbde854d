//! Random histories in which members write and leave at once: alone, together, or one just after the other. A
//! member that stays must have each write, unless a leave has counted it as unconfirmed, and that may happen
//! only if its time was short (`J5`).

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use hearsay_proto::config::RepairRule;
use hearsay_proto::entry::Version;
use hearsay_proto::messenger_interface::ToEngine;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;
use hearsay_proto::{Config, Event, Gossip};

use crate::histories::Figures;
use crate::world::World;

const ROUNDS: usize = 4;
/// The time of a leave that suffices whatever was written, and times that may not.
const AMPLE: Duration = Duration::from_secs(120);
const SHORT_MS: [u64; 3] = [20, 300, 2_000];
/// How many entries may wait to be spread. The default needs ten times as many writes for a backlog.
const UNFLUSHED_MAX: usize = 400;
/// Keys that all members write and delete.
const SHARED: usize = 5;
const WHOLE_WITHIN: Duration = Duration::from_secs(300);

struct History {
    world: World,
    rng: Rng,
    /// The writes of this round.
    written: Vec<(String, Version)>,
    keys: usize,
    /// Hosts that leave, each with the time at which it began.
    leaving: Vec<(usize, Mono)>,
    /// How many writes the leaves of this round have counted as unconfirmed.
    unconfirmed: Rc<RefCell<usize>>,
    figures: Figures,
}

impl History {
    /// Lets up to so many ms pass. A process ends as soon as its member has left.
    fn run(&mut self, most_ms: usize) {
        let until = self.world.now + Duration::from_millis(self.rng.below(most_ms + 1) as u64);
        loop {
            for (host, since) in std::mem::take(&mut self.leaving) {
                if self.world.gossip(host).is_some_and(Gossip::has_left) {
                    self.figures.time("left", self.world.now.since(since));
                    self.world.crash(host);
                } else {
                    self.leaving.push((host, since));
                }
            }
            if !self.world.step(until) {
                return;
            }
        }
    }

    /// Writes some entries of one kind: small, large, too many to spread, defaults, or of keys that others
    /// write too.
    fn write(&mut self, host: usize) {
        let kind = self.rng.below(6);
        let (count, bytes) = match kind {
            0 => (1 + self.rng.below(3), 2_000 + self.rng.below(300_000)),
            1 => (self.rng.below(UNFLUSHED_MAX * 4), 50),
            _ => (self.rng.below(4), [10, 1_300, 5_000][self.rng.below(3)]),
        };
        for _ in 0..count {
            self.keys += 1;
            let key = format!("k/{}", if kind >= 4 { self.rng.below(SHARED) } else { SHARED + self.keys });
            let written =
                self.world.command(host, |g, now| match (kind, key.as_bytes(), vec![7; bytes].into()) {
                    (2, key, value) => g.set_default(now, key, value),
                    (4, key, _) => g.delete(now, key),
                    (_, key, value) => g.set(now, key, value, None).map(Some),
                });
            if let Some(Ok(Some(written))) = written {
                self.figures.count("backlogged", usize::from(written.backlogged));
                self.written.push((key, written.version));
            }
        }
    }

    /// A host writes and leaves. Sometimes a responder still runs, and writes later.
    fn leave(&mut self, host: usize, timeout: Duration) {
        (0..self.rng.below(3)).for_each(|_| self.write(host));
        let pause_ms = [0, 0, 30, 5_000][self.rng.below(4)];
        self.run(pause_ms);
        let is_busy = self.rng.chance(0.3);
        self.leaving.push((host, self.world.now));
        self.world.command(host, |g, now| {
            g.handle_messenger(now, ToEngine::Busy(is_busy));
            g.leave(now, timeout);
        });
        if is_busy {
            self.run(300);
            self.write(host);
            self.world.command(host, |g, now| g.handle_messenger(now, ToEngine::Busy(false)));
        }
    }

    fn await_leaves(&mut self) -> Result<(), String> {
        while let Some(&(host, since)) = self.leaving.first() {
            if self.world.now.since(since) > AMPLE * 2 {
                return Err(format!("host {host} began to leave at {since:?}, and has not ended"));
            }
            self.run(10);
        }
        Ok(())
    }

    fn check(&mut self, is_ample: bool) -> Result<(), String> {
        let (written, unconfirmed) = (std::mem::take(&mut self.written), self.unconfirmed.take());
        let is_held = |key: &str, version| {
            self.world.members().any(|(_, gossip)| gossip.version_of(key.as_bytes()) >= Some(version))
        };
        let mut lost: Vec<&String> =
            written.iter().filter(|(key, version)| !is_held(key, *version)).map(|(key, _)| key).collect();
        lost.sort();
        lost.dedup();
        self.figures.count("writes", written.len());
        self.figures.count("lost as the time was short", lost.len());
        self.figures.count("unconfirmed", unconfirmed);
        let (now, count) = (self.world.now, lost.len());
        match lost.first() {
            Some(key) if count > unconfirmed => Err(format!(
                "at {now:?} {count} writes are lost, such as {key}, and {unconfirmed} were reported"
            )),
            _ if is_ample && unconfirmed > 0 => {
                Err(format!("at {now:?} {unconfirmed} writes are unconfirmed, although there was time"))
            }
            _ => Ok(()),
        }
    }

    /// Starts all hosts that are down, and waits until they have the state.
    fn restart(&mut self) -> Result<(), String> {
        let up: Vec<usize> = self.world.up().collect();
        (0..self.world.hosts.len())
            .filter(|host| !up.contains(host))
            .for_each(|host| self.world.start(host, &up));
        let is_whole =
            |world: &World| world.is_whole() && world.members().all(|(_, gossip)| gossip.is_ready());
        let whole = self.world.run_until(WHOLE_WITHIN, Duration::from_millis(100), is_whole);
        whole.map(|_| ()).ok_or_else(|| format!("the cluster is not whole at {:?}", self.world.now))
    }

    fn round(&mut self) -> Result<(), String> {
        self.restart()?;
        self.run(8_000);
        let hosts = self.world.hosts.len();
        let count = 1 + self.rng.below(hosts - 1);
        let mut leavers = self.rng.distinct(count, hosts);
        if leavers.len() > 1 && self.rng.chance(0.2) {
            // Nobody knows yet that this one will confirm nothing.
            leavers.pop().into_iter().for_each(|host| self.world.vanish(host));
        }
        let is_ample = self.rng.chance(0.7);
        let timeout = if is_ample { AMPLE } else { Duration::from_millis(SHORT_MS[self.rng.below(3)]) };
        for host in leavers {
            self.leave(host, timeout);
            match self.rng.below(4) {
                0 => self.await_leaves()?,
                1 => self.run(200),
                _ => {}
            }
        }
        self.await_leaves()?;
        self.check(is_ample)
    }
}

/// Sums up the writes that leaves count as unconfirmed from now on.
pub fn unconfirmed(world: &mut World) -> Rc<RefCell<usize>> {
    world.collect_events(0, |sum, _, _, event| {
        if let Event::WritesUnconfirmed { writes, .. } = event {
            *sum += *writes as usize;
        }
    })
}

/// Runs one history, in which members do `without` a rule. Prints what the host `traced` does. Returns the
/// figures, and what went wrong.
pub fn run(seed: u64, without: Option<RepairRule>, traced: Option<usize>) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(seed ^ 0x6c65_6176);
    let mut config = Config::lan();
    config.anti_entropy.without = without;
    config.limits.unflushed_max = UNFLUSHED_MAX;
    let hosts = 2 + rng.below(6);
    let mut world = World::new(seed, hosts, config);
    traced.into_iter().for_each(|host| world.watch(host));
    world.checker.audit_every_steps(10_000);
    world.start_whole(hosts);
    world.network.draw_quality(&mut rng, &[0.0, 0.01]);
    let unconfirmed = unconfirmed(&mut world);
    let (written, leaving, figures) = Default::default();
    let mut history = History { world, rng, written, keys: 0, leaving, unconfirmed, figures };
    let failure = (0..ROUNDS).try_for_each(|_| history.round()).err();
    (history.figures, failure.or_else(|| history.world.checker.failures.first().cloned()))
}
