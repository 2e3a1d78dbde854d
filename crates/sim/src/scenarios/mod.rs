//! The scenarios of the command line, with what they measure. Each one is determined by its seed, and also
//! reports violated invariants.

mod leave;
mod messaging;
mod restart;
pub mod update;

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::rng::Rng;

use crate::network::{Loss, Network};
use crate::table::Row;
use crate::world::{LARGE, MemberEvent, Observation, World};

pub use leave::leave;
pub use messaging::{broadcast, query};
pub use restart::restart;

/// Settings shared by all scenarios.
#[derive(Clone, Debug)]
pub struct Settings {
    pub members: usize,
    /// Seed of all random choices.
    pub seed: u64,
    /// Share of datagrams lost, independently.
    pub loss: f64,
    /// Share of datagrams that arrive twice.
    pub duplicate: f64,
    /// Share of datagrams held back by up to 50 ms.
    pub reorder: f64,
    /// Whether one-way delays are 40 ms instead of 0.3 ms.
    pub wan: bool,
    /// Configuration of every member.
    pub config: Config,
    /// The host whose datagrams, decisions and events are printed.
    pub trace: Option<usize>,
    /// How many members are killed at once, or cut off; default half of all.
    pub apart: Option<usize>,
}

impl Settings {
    /// A local network without faults, and the defaults of the profile `lan`.
    pub fn lan(members: usize, seed: u64) -> Settings {
        Settings {
            members,
            seed,
            loss: 0.0,
            duplicate: 0.0,
            reorder: 0.0,
            wan: false,
            config: Config::lan(),
            trace: None,
            apart: None,
        }
    }

    fn apart(&self) -> usize {
        self.apart.unwrap_or(self.members / 2).min(self.members - 1)
    }

    /// A cluster whose members are not started yet.
    pub fn world(&self) -> World {
        let mut world = World::new(self.seed, self.members, self.config.clone());
        if self.wan {
            world.network = Network::wan(self.members);
        }
        world.network.loss = Loss::Independent(self.loss);
        world.network.duplicate = self.duplicate;
        world.network.reorder = self.reorder;
        if let Some(host) = self.trace {
            world.watch(host);
        }
        world
    }

    /// The figures of a scenario, to be filled in.
    fn row(&self, scenario: &str) -> Row {
        Row::new(scenario, self.members, format!("seed {}, loss {} %", self.seed, self.loss * 100.0))
    }

    /// A cluster in which all know each other. Its members join within 2 s, or have done so before if there
    /// are more than [`LARGE`].
    fn cluster(&self) -> World {
        let mut world = self.world();
        if self.members > LARGE {
            world.start_whole(self.members);
        } else {
            self.joined(&mut world, Duration::from_secs(2));
        }
        world
    }

    /// Starts all members within `within`; they join by host 0. Waits for full views, and returns the time
    /// since the first start.
    pub fn joined(&self, world: &mut World, within: Duration) -> Option<Duration> {
        let start = world.now;
        world.start_all(within);
        let every = Duration::from_millis(50);
        world.expect(Duration::from_secs(60), every, "full views", World::views_full)?;
        Some(world.now.since(start))
    }
}

/// A time in ms. Infinite if there is none.
fn ms(time: Option<Duration>) -> f64 {
    time.map_or(f64::INFINITY, |time| time.as_secs_f64() * 1e3)
}

/// All members join by one seed within 2 s. Then the idle load is measured for 60 s, and one of them starts
/// again.
pub fn join(settings: &Settings) -> Row {
    let mut world = settings.world();
    let full = settings.joined(&mut world, Duration::from_secs(2));
    let every = Duration::from_millis(50);
    let equal = world.expect(Duration::from_secs(30), every, "equal roots", World::roots_equal);
    let (seed_bytes, bytes) = (world.hosts[0].sent_bytes(), world.bytes_sent());
    world.run(Duration::from_secs(30));
    let idle = world.load(Duration::from_secs(60));
    if !world.views_full() {
        world.checker.fail("views did not stay full".into());
    }
    let newcomer = settings.members - 1;
    world.crash(newcomer);
    world.run(Duration::from_secs(10));
    let received = world.hosts[newcomer].received_bytes;
    world.start(newcomer, &[0]);
    world.run(Duration::from_secs(2));
    if !world.views_full() {
        world.checker.fail("the member that came last is not known to all after 2 s".into());
    }
    settings
        .row("join")
        .shown("ms to full views", ms(full))
        .shown("ms from then to equal roots", ms(equal))
        .shown("bytes sent by the seed", seed_bytes as f64)
        .shown("by the mean member", bytes as f64 / settings.members as f64)
        .shown("idle B/s", idle.0)
        .shown("idle datagrams/s", idle.1)
        .shown(
            "bytes that one more member receives",
            (world.hosts[newcomer].received_bytes - received) as f64,
        )
        .failures(world.checker.failures)
}

/// The process of one random member is killed, and half a minute later `Settings::apart` others at once.
pub fn crash(settings: &Settings) -> Row {
    let mut world = settings.cluster();
    let mut rng = Rng::from_number(settings.seed ^ 0xc0);
    world.run(Duration::from_secs(30) + rng.up_to(Duration::from_secs(4)));
    let victim = rng.below(settings.members);
    // When each host was killed.
    let mut killed = BTreeMap::from([(victim, world.now)]);
    kill(&mut world, &[victim]);
    let (suspected, died) = (MemberEvent::Suspected, MemberEvent::Died);
    let suspicions: Vec<f64> = world.seconds_to(suspected, killed[&victim], |host| host == victim).collect();
    let deaths: Vec<f64> = world.seconds_to(died, killed[&victim], |host| host == victim).collect();
    world.run(Duration::from_secs(30));
    let victims: Vec<usize> = world.up().take(settings.apart()).collect();
    let at = world.now;
    killed.extend(victims.iter().map(|&host| (host, at)));
    kill(&mut world, &victims);
    let is_false = |told: &&Observation| {
        told.event == died && killed.get(&(told.subject as usize)).is_none_or(|at| told.at < *at)
    };
    let false_deaths = world.member_events.iter().filter(is_false).count();
    let least = |times: &[f64]| times.iter().copied().fold(f64::INFINITY, f64::min);
    settings
        .row("crash")
        .shown("s to the first suspicion", least(&suspicions))
        .shown("to the first death", least(&deaths))
        .shown("until all know", deaths.iter().copied().fold(0.0, f64::max))
        .shown(
            "until all know of many that are killed at once",
            world.seconds_to(died, at, |host| killed.get(&host) == Some(&at)).fold(0.0, f64::max),
        )
        .none("false deaths", false_deaths)
        .failures(world.checker.failures)
}

/// Kills these processes at once, and waits until all other members know.
fn kill(world: &mut World, victims: &[usize]) {
    victims.iter().for_each(|&victim| world.crash(victim));
    let (minute, every) = (Duration::from_secs(60), Duration::from_millis(100));
    world.expect(minute, every, "killed members are dead everywhere", World::views_full);
    world.run(Duration::from_secs(2));
}

/// `Settings::apart` members are cut off from the others for 60 s. Each side writes 50 keys of its own and 10
/// that the other side writes, too. Then the partition heals.
pub fn partition_heal(settings: &Settings) -> Row {
    let mut world = settings.cluster();
    world.notes_members = false;
    world.run(Duration::from_secs(20));
    let apart = settings.apart();
    world.network.partition(|h| u32::from(h >= apart));
    let cut = world.now;
    let mut rng = Rng::from_number(settings.seed ^ 0x9a);
    for side in 0..2 {
        for key in 0..60 {
            let name = if key < 50 { format!("side{side}/{key}") } else { format!("both/{key}") };
            let writer =
                if side == 0 { rng.below(apart.max(1)) } else { apart + rng.below(settings.members - apart) };
            world.set(writer, &name, format!("{side}-{key}").into_bytes());
            world.run(Duration::from_millis(20));
        }
    }
    let (minute, every) = (Duration::from_secs(60), Duration::from_millis(50));
    let buried =
        world.expect(Duration::from_secs(40), every * 2, "both sides buried", |w| w.is_buried(apart));
    let buried = buried.map_or(f64::INFINITY, |_| world.now.since(cut).as_secs_f64());
    world.run(minute.saturating_sub(world.now.since(cut)));
    world.network.heal();
    let healed = world.now;
    let before = world.bytes_by_host();
    let views = world.seconds_until(healed, minute, every, World::views_full);
    let roots = world.seconds_until(healed, minute, every, World::roots_equal);
    let spent = world.bytes_by_host().into_iter().zip(before).map(|(now, then)| (now - then) as f64);
    let busiest = spent.fold(0.0, f64::max);
    if views.max(roots).is_infinite() {
        world.checker.fail("not healed within a minute".into());
    }
    for name in (0..100).map(|key| format!("side{}/{}", key / 50, key % 50)) {
        let missing = world.lacking(&name);
        if missing > 0 {
            world.checker.fail(format!("{name} is missing at {missing} members"));
        }
    }
    world.run(Duration::from_secs(10));
    if !world.views_full() {
        world.checker.fail("views did not stay full after the heal".into());
    }
    settings
        .row("partition-heal")
        .shown("s until buried", buried)
        .shown("s from the heal to full views", views)
        .shown("to equal roots", roots)
        .shown("bytes that the busiest member sent until then", busiest)
        .shown("most bytes in a second", world.busiest_second() as f64)
        .failures(world.checker.failures)
}

/// Runs a cluster with all kinds of faults twice: the traces must be byte-identical.
pub fn replay(settings: &Settings) -> Row {
    let run = || {
        let mut world = settings.world();
        world.trace_on = true;
        world.network.loss = Loss::Independent(settings.loss.max(0.05));
        world.network.duplicate = settings.duplicate.max(0.05);
        world.network.reorder = settings.reorder.max(0.05);
        settings.joined(&mut world, Duration::from_secs(2));
        let mut rng = Rng::from_number(settings.seed ^ 0x4e);
        for key in 0..20 {
            let writer = rng.below(settings.members);
            world.set(writer, &format!("k{key}"), [key as u8; 32]);
            world.run(Duration::from_millis(50));
        }
        let half = settings.members / 2;
        world.network.partition(|h| u32::from(h >= half));
        world.run(Duration::from_secs(15));
        world.network.heal();
        let victim = rng.below(settings.members);
        world.pause(victim);
        world.run(Duration::from_secs(3));
        world.resume(victim);
        let victim = rng.below(settings.members);
        world.crash(victim);
        world.run(Duration::from_secs(15));
        world.start(victim, &[(victim + 1) % settings.members]);
        world.run(Duration::from_secs(10));
        world
    };
    let first = run();
    let mut second = run();
    if first.trace() != second.trace() {
        second.checker.fail(format!("traces differ: {} and {}", first.trace(), second.trace()));
    }
    let row = Row::new("replay", settings.members, format!("trace {}", first.trace()));
    row.shown("steps", first.steps as f64).failures(second.checker.failures)
}
