//! Measures how long updates take and what they cost.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_proto::Event;
use hearsay_proto::member::Tags;
use hearsay_proto::rng::Rng;
use hearsay_proto::time::Mono;

use crate::network::Loss;
use crate::observe::Meter;
use crate::scenarios::Settings;
use crate::stats::Quantiles;
use crate::table::Row;
use crate::world::World;

/// Updates that some member gets later than this are brought by anti-entropy.
const LATE_MS: f64 = 2_000.0;

/// IP and UDP headers of a datagram.
const HEADER_BYTES: u64 = 28;

/// A simulation in which random members write updates, each to a new key.
#[derive(Clone, Debug)]
pub struct Updates {
    pub settings: Settings,
    /// How many of the members behave like a version without the relay tree.
    pub older: usize,
    /// How many of the members vanish when the writes begin.
    pub crashes: usize,
    /// Number of updates.
    pub count: usize,
    /// Updates per second in the whole cluster.
    pub rate: f64,
    /// Length of a value.
    pub value_bytes: usize,
    /// Whether only the first member writes.
    pub one_writer: bool,
    /// How many times a member changes its tags meanwhile.
    pub tags: usize,
}

/// For each update when it was written, and after how many ms members had it.
type Arrivals = BTreeMap<String, (Mono, Vec<f64>)>;

fn arrived(arrivals: &mut Arrivals, at: Mono, event: &Event) {
    let update = match event {
        Event::StateChanged(change) => String::from_utf8_lossy(&change.entry.key).into_owned(),
        Event::MemberUpdated(member) => match member.profile.tags.get("v") {
            Some(version) => format!("{}/{version}", member.name()),
            None => return,
        },
        _ => return,
    };
    if let Some((written, times)) = arrivals.get_mut(&update) {
        times.push(at.since(*written).as_secs_f64() * 1e3);
    }
}

/// Bytes that each host has sent so far, IP and UDP headers included.
fn wire_bytes(world: &World) -> Vec<u64> {
    world.hosts.iter().map(|host| host.sent_bytes() + HEADER_BYTES * host.datagrams).collect()
}

impl Updates {
    /// Updates of 64 bytes, one at a time.
    pub fn new(settings: Settings, count: usize) -> Updates {
        let (older, crashes, rate, value_bytes) = (0, 0, 0.5, 64);
        Updates { settings, older, crashes, count, rate, value_bytes, one_writer: false, tags: 0 }
    }

    /// An idle cluster.
    fn world(&self) -> World {
        let Settings { members, config, .. } = &self.settings;
        let mut world = self.settings.world();
        for host in members - self.older..*members {
            let mut config = config.clone();
            config.gossip.relay = false;
            world.configure(host, config);
        }
        let loss = std::mem::replace(&mut world.network.loss, Loss::Independent(0.0));
        world.start_whole(*members);
        world.run(Duration::from_secs(15));
        world.network.loss = loss;
        world
    }

    /// Writes the updates, and measures how long they take and what they cost. Bytes have IP and UDP headers,
    /// and are those beyond the idle load.
    pub fn run(&self) -> Row {
        let mut world = self.world();
        let arrivals =
            world.collect_events(Arrivals::new(), |arrivals, at, _, event| arrived(arrivals, at, event));
        let meter = Meter::start(&mut world, Duration::from_secs(20));
        let Settings { members, seed, loss, .. } = self.settings;
        let living = members - self.crashes;
        (living..members).for_each(|host| world.vanish(host));
        let mut rng = Rng::from_number(seed ^ 0x7275_6d6f);
        let (records, by_host, start) = (world.records_sent(), wire_bytes(&world), world.now);
        let mut tagged = 0;
        for number in 0..self.count {
            let writer = if self.one_writer { 0 } else { rng.below(living) };
            let key = format!("write/{number:06}");
            arrivals.borrow_mut().insert(key.clone(), (world.now, Vec::new()));
            world.set(writer, &key, vec![7; self.value_bytes]);
            if tagged < self.tags && (number + 1) * self.tags >= (tagged + 1) * self.count {
                // The members change their tags in turn: if one did so twice in a row, the newer record would
                // replace the older one on its way.
                let host = tagged % living;
                let update = format!("{}/{tagged}", World::name(host));
                arrivals.borrow_mut().insert(update, (world.now, Vec::new()));
                let tags = Tags::from([("v".to_owned(), tagged.to_string())]);
                world.command(host, |g, now| g.update_tags(now, tags).is_ok());
                tagged += 1;
            }
            let next = start + Duration::from_secs_f64((number + 1) as f64 / self.rate);
            world.run(next.since(world.now));
        }
        let seconds = world.now.since(start).as_secs_f64();
        let rates =
            wire_bytes(&world).into_iter().zip(by_host).map(|(to, from)| (to - from) as f64 / seconds);
        let rates: Vec<f64> = rates.collect();
        // Messages about the last updates are counted, too.
        world.run(Duration::from_secs(1));
        let (payload, datagrams) = meter.per(&world, self.count);
        let copies = (world.records_sent() - records) as f64 / (self.count * living) as f64;
        world.run(Duration::from_secs(15));
        let arrivals = arrivals.borrow();
        // The times of each update, in ascending order, that all members have.
        let complete = |is_write: bool| -> Vec<&Vec<f64>> {
            let updates = arrivals.iter().filter(|(update, _)| update.starts_with("write/") == is_write);
            updates.map(|(_, (_, times))| times).filter(|times| times.len() >= living).collect()
        };
        let (writes, tags) = (complete(true), complete(false));
        // The times until this share of the members had an update.
        let reached = |updates: &[&Vec<f64>], share: f64| {
            let index = ((living as f64 * share).ceil() as usize).max(1) - 1;
            Quantiles::of(updates.iter().map(|times| times[index]).collect())
        };
        let (nearly_all, all) = (reached(&writes, 0.99), reached(&writes, 1.0));
        let busiest = world.busiest_second() as f64;
        let exposure = format!("{} updates, seed {seed}, loss {} %", self.count, loss * 100.0);
        Row::new("updates", members, exposure)
            .shown("mean ms to half", reached(&writes, 0.5).mean)
            .shown("median ms to 99 %", nearly_all.median)
            .shown("most ms to 99 %", nearly_all.max)
            .shown("mean ms to all", all.mean)
            .shown("p99 to all", all.p99)
            .shown("most to all", all.max)
            .shown("late", writes.iter().filter(|times| times[living - 1] > LATE_MS).count() as f64)
            .shown("incomplete", (self.count - writes.len()) as f64)
            .shown("copies", copies)
            .shown("bytes", payload + HEADER_BYTES as f64 * datagrams)
            .shown("datagrams", datagrams)
            .shown("kB/s", rates.iter().sum::<f64>() / living as f64 / 1e3)
            .shown("of the busiest member", rates.iter().copied().fold(0.0, f64::max) / 1e3)
            .shown("busiest second / B", busiest / world.config.datagram_rate() as f64)
            .shown("p99 ms of changed tags", reached(&tags, 1.0).p99)
            .shown("changed tags lost", (self.tags - tags.len()) as f64)
            .failures(std::mem::take(&mut world.checker.failures))
    }
}
