//! What the heal of a partition costs, by its shape, its length, the loss and the number of members.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::rng::Rng;

use super::measure::{FULL_WITHIN, SECOND_BYTES_MAX, low_bandwidth_cluster};
use super::{Scale, Task, by_size, push};
use crate::network::{BRIDGE, Loss};
use crate::table::Row;
use crate::world::{MemberEvent, World};

/// This long after the heal, traffic must be as low as before the partition.
const IDLE_AFTER: Duration = Duration::from_secs(30);
/// Idle traffic is measured for this long, before and after. Members that wait longest between two
/// anti-entropy sessions have three of them in this time.
const IDLE_OVER: Duration = Duration::from_secs(30);
/// Most traffic that counts as idle again, as a multiple of the traffic before.
const IDLE_AGAIN: f64 = 1.25;
/// Events about deaths are wrong when they come later than this after the heal.
const DEATHS_END: Duration = Duration::from_secs(2);

/// Who is cut off from whom.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shape {
    /// Two sides of equal size.
    Halves,
    /// A tenth and the rest.
    Tenth,
    /// Three sides.
    Thirds,
    /// Halves that cannot reach each other, and one member that reaches both.
    Bridge,
    /// One half is heard by the other but does not hear it.
    OneWay,
    /// Halves that are cut off and connected in turn, each time for as long as a suspicion lasts.
    Flapping,
}

impl Shape {
    fn group(self, members: usize, host: usize) -> u32 {
        match self {
            Shape::Halves | Shape::OneWay | Shape::Flapping => u32::from(host >= members / 2),
            Shape::Tenth => u32::from(host >= members.div_ceil(10)),
            Shape::Thirds => (host * 3 / members.max(1)) as u32,
            Shape::Bridge if host == 0 => BRIDGE,
            Shape::Bridge => u32::from(host > members / 2),
        }
    }

    fn cut(self, world: &mut World) {
        let members = world.hosts.len();
        let group = |host| self.group(members, host);
        match self {
            Shape::OneWay => world.network.partition_one_way(group),
            _ => world.network.partition(group),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Shape::Halves => "halves",
            Shape::Tenth => "10/90",
            Shape::Thirds => "three ways",
            Shape::Bridge => "bridge",
            Shape::OneWay => "one way",
            Shape::Flapping => "flapping",
        }
    }
}

/// A partition that heals.
#[derive(Clone, Copy, Debug)]
struct Split {
    members: usize,
    shape: Shape,
    /// How long the partition lasts.
    time: Duration,
    /// Share of datagrams lost, all the time.
    loss: f64,
    /// Keys that only one side writes, for each side. In addition, all sides write a tenth as many common
    /// keys.
    keys: usize,
    /// Longest allowed times to full views and to equal roots, s.
    required: (f64, f64),
}

impl Split {
    /// Writes on all sides, and returns the names of the keys.
    fn write(&self, world: &mut World, rng: &mut Rng) -> Vec<String> {
        const BURST: usize = 20;
        let mut sides: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
        for host in 0..self.members {
            sides.entry(self.shape.group(self.members, host)).or_default().push(host);
        }
        let mut written = Vec::new();
        let all = self.keys + self.keys / 10;
        for from in (0..all).step_by(BURST) {
            for (side, hosts) in &sides {
                let writer = hosts[rng.below(hosts.len())];
                for key in from..(from + BURST).min(all) {
                    let name =
                        if key < self.keys { format!("side{side}/{key}") } else { format!("common/{key}") };
                    if world.set(writer, &name, format!("{side:08}-{key:056}").into_bytes()) {
                        written.push(name);
                    }
                }
            }
            world.run(Duration::from_millis(50));
        }
        written
    }

    /// Cuts the cluster apart, writes on all sides, heals it, and adds what that took and cost until the
    /// cluster is idle.
    fn heal(&self, row: Row, seed: u64) -> Row {
        let mut world = low_bandwidth_cluster(self.members, 0, seed);
        world.network.loss = Loss::Independent(self.loss);
        world.run(Duration::from_secs(15));
        let (idle, _) = world.load(IDLE_OVER);
        let mut rng = Rng::from_number(seed ^ 0x6865_616c);
        let start = world.now;
        world.hosts.iter_mut().for_each(|h| (h.busiest_second, h.busiest_with_streams) = (0, 0));
        self.shape.cut(&mut world);
        let written = self.write(&mut world, &mut rng);
        if self.shape == Shape::Flapping {
            let patience = world.config.detector.patience;
            while world.now.since(start) < self.time {
                world.network.heal();
                world.run(patience);
                self.shape.cut(&mut world);
                world.run(patience);
            }
        } else {
            world.run(self.time.saturating_sub(world.now.since(start)));
        }
        world.network.heal();
        let (healed, before) = (world.now, world.bytes_by_host());
        let every = Duration::from_millis(50);
        let views = world.seconds_until(healed, FULL_WITHIN, every, World::views_full);
        let roots = world.seconds_until(healed, FULL_WITHIN, every, World::is_whole);
        let spent: Vec<u64> =
            world.bytes_by_host().iter().zip(&before).map(|(now, then)| now - then).collect();
        for name in &written {
            let missing = world.lacking(name);
            if missing > 0 {
                world.checker.fail(format!("{name} is missing at {missing} members"));
            }
        }
        world.run(IDLE_AFTER.saturating_sub(world.now.since(healed)));
        let (idle_again, _) = world.load(IDLE_OVER);
        if !world.is_whole() {
            world.checker.fail("not whole after a minute".into());
        }
        let late_deaths = world.seconds_to(MemberEvent::Died, healed, |_| true);
        let late_deaths = late_deaths.filter(|&after| after > DEATHS_END.as_secs_f64()).count();
        let busiest = spent.iter().max().map_or(0.0, |&bytes| bytes as f64);
        row.at_most("views s", views, self.required.0)
            .at_most("roots s", roots, self.required.1)
            .at_most("busiest second kB", world.busiest_second() as f64 / 1e3, SECOND_BYTES_MAX as f64 / 1e3)
            .at_most("idle again x", idle_again / idle, IDLE_AGAIN)
            .none("late deaths", late_deaths)
            .shown("busiest kB", busiest / 1e3)
            .shown("mean kB", spent.iter().sum::<u64>() as f64 / self.members as f64 / 1e3)
            .shown("busiest second with streams kB", world.busiest_with_streams() as f64 / 1e3)
            .failures(world.checker.failures)
    }
}

pub(super) fn add(scale: &Scale, tasks: &mut Vec<Task>) {
    let [short, minute, hour] = [10, 60, 3_600].map(Duration::from_secs);
    for &members in scale.sizes.iter().filter(|&&n| n <= 1_000) {
        let thousand = members >= 1_000;
        let mut cases = [0.0, 0.05, 0.2].map(|loss| (Shape::Halves, minute, loss)).to_vec();
        cases.push((Shape::Halves, short, 0.0));
        for shape in [Shape::Tenth, Shape::Thirds, Shape::Bridge, Shape::OneWay, Shape::Flapping] {
            cases.push((shape, minute, 0.0));
            if !scale.few && !thousand {
                cases.extend([0.05, 0.2].map(|loss| (shape, minute, loss)));
                cases.push((shape, short, 0.0));
            }
        }
        if !scale.few {
            cases.push((Shape::Halves, hour, 0.0));
        }
        if scale.few && members > 10 {
            cases.retain(|&(shape, _, loss)| loss == 0.0 || shape == Shape::Halves);
            cases.truncate(5);
        }
        for (shape, time, loss) in cases {
            let required = match loss {
                0.0 if shape == Shape::Halves && time >= minute => {
                    by_size(members, [(6.0, 8.0), (2.0, 5.0), (4.0, 8.0)])
                }
                0.2 => (10.0, 10.0),
                _ => by_size(members, [(6.0, 8.0), (6.0, 6.0), (10.0, 10.0)]),
            };
            let keys = if thousand { 500 } else { 1_000 };
            let split = Split { members, shape, time, loss, keys, required };
            let (seed, count) = (scale.seed, if thousand || time == hour { 1 } else { scale.splits as u64 });
            let cost = members as f64 * count as f64 * (200.0 + time.as_secs_f64() + 300.0 * loss);
            push(tasks, shape.name(), cost, move || {
                let what = format!("heal of {} after {time:?}, loss {} %", shape.name(), loss * 100.0);
                let row = Row::new(what, members, format!("{count} heals, {keys} keys a side"));
                vec![(seed..seed + count).fold(row, |row, seed| split.heal(row, seed))]
            });
        }
    }
}
