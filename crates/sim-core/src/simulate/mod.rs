//! Runs `simulate()` of the TypeScript API: one scenario with the settings of the user. The figures are
//! returned as JSON.

mod failures;
mod spread;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::member::Tags;
use hearsay_proto::rng::Rng;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::network::{Loss, Network};
use crate::stats::Quantiles;
use crate::world::World;

/// How long the cluster rests before anything is measured.
const REST: Duration = Duration::from_secs(15);
/// How long the idle load is measured.
const IDLE: Duration = Duration::from_secs(20);
/// Longest wait for a state of the cluster.
const AT_MOST: Duration = Duration::from_secs(60);
/// The duration of something that did not finish in time. It sorts last, and is `null` in JSON.
const NEVER: f64 = f64::INFINITY;

/// Distant members first measure their round trips to 32 peers every 5 s, which is not idle traffic.
fn rest(request: &Request) -> Duration {
    let is_distant = request.delay >= Duration::from_millis(15);
    REST + Duration::from_secs(if is_distant { 25 + 5 * request.members.div_ceil(32) as u64 } else { 0 })
}

/// Lets something happen to the members, and measures it.
pub type Scenario = fn(&mut Bench) -> Figures;

/// What can happen, by its name.
pub const SCENARIOS: [(&str, Scenario); 6] = [
    // Random members write one key each, one after the other.
    ("rumor", Bench::rumor),
    // Random members broadcast, one after the other.
    ("broadcast", Bench::broadcast),
    // Random members ask everybody, one after the other; all respond.
    ("query", Bench::query),
    // Random members are killed and come back, one after the other. Then as many hosts are lost.
    ("crash", Bench::crash),
    // All members join by one of them. They start one after the other.
    (JOIN, Bench::join),
    // The cluster is cut in two, both sides write keys, and the cut heals.
    ("partition", Bench::partition),
];
const JOIN: &str = "join";

/// What a user asks to be simulated.
#[derive(Clone, Debug)]
pub struct Request {
    /// Members, 2..=2,000. Memory grows with their square, because each holds a record of every other.
    pub members: usize,
    /// Seed of all random choices.
    pub seed: u64,
    /// Share of datagrams lost, independently.
    pub loss: f64,
    /// Share of datagrams that arrive twice.
    pub duplicate: f64,
    /// Share of datagrams held back by up to 50 ms.
    pub reorder: f64,
    /// Mean one-way delay of the network. Its standard deviation is a third of it, and a fifth if the delay
    /// is above 1 ms.
    pub delay: Duration,
    /// Tags of every member.
    pub tags: Tags,
    /// Configuration of every member.
    pub config: Config,
    /// What happens: one of [`SCENARIOS`].
    pub scenario: (&'static str, Scenario),
    /// Number of writes, broadcasts, queries or crashes, or of keys that each side of a partition writes.
    pub count: usize,
    /// Length of a value or payload.
    pub bytes: usize,
    /// Time within which all members start to join, or for which the partition lasts.
    pub lasts: Duration,
    /// Share of the members on the smaller side of a partition, over 0 and at most 0.5.
    pub share: f64,
}

/// Figures of one simulation.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    kind: &'static str,
    members: usize,
    seed: u64,
    loss: f64,
    /// Virtual time that has passed.
    simulated_ms: f64,
    /// Events simulated.
    steps: u64,
    #[serde(serialize_with = "in_order")]
    figures: Figures,
    /// Violated invariants, and states that were not reached in time.
    failures: Vec<String>,
}

/// Figures with the names that `SimulationFigures` in `ts/tools/simulate.ts` describes.
pub type Figures = Vec<(&'static str, Value)>;

fn in_order<S: Serializer>(figures: &Figures, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(figures.iter().map(|(name, value)| (name, value)))
}

/// Quantiles of times in ms, rounded to microseconds.
fn quantiles(times: Vec<f64>) -> Value {
    let round = |ms: f64| (ms * 1e3).round() / 1e3;
    let Quantiles { count, median, p99, max, mean } = Quantiles::of(times);
    let [median, p99, max, mean] = [median, p99, max, mean].map(round);
    json!(Quantiles { count, median, p99, max, mean })
}

/// What an idle member sends per second.
fn load((bytes, datagrams): (f64, f64)) -> Value {
    json!({ "bytesPerSecond": bytes, "datagramsPerSecond": datagrams })
}

/// A simulated cluster with the request that it measures.
pub struct Bench {
    request: Request,
    world: World,
    rng: Rng,
}

impl Bench {
    /// A cluster whose members are not started yet.
    fn new(request: &Request, stop: Arc<AtomicBool>) -> Bench {
        let mut world = World::new(request.seed, request.members, request.config.clone());
        world.stop = stop;
        world.tags = request.tags.clone();
        let network: &mut Network = &mut world.network;
        network.delay = request.delay;
        network.delay_deviation =
            request.delay / if request.delay <= Duration::from_millis(1) { 3 } else { 5 };
        network.loss = Loss::Independent(request.loss);
        network.duplicate = request.duplicate;
        network.reorder = request.reorder;
        let rng = Rng::from_number(request.seed ^ 0x7573_6572);
        Bench { request: request.clone(), world, rng }
    }

    fn join(&mut self) -> Figures {
        let world = &mut self.world;
        let gap = self.request.lasts / self.request.members as u32;
        world.start(0, &[]);
        // No pause follows the last start, because the cluster could converge unobserved in it.
        for host in 1..self.request.members {
            world.run(gap);
            world.start(host, &[0]);
        }
        let every = Duration::from_millis(10);
        // The simulation begins with the first start.
        let ms = |world: &World| world.now.0 as f64 / 1e6;
        let full_views_ms = world.expect(AT_MOST, every, "full views", World::views_full).map(|_| ms(world));
        let equal_roots_ms =
            world.expect(AT_MOST, every, "equal roots", World::roots_equal).map(|_| ms(world));
        let (seed_bytes, all) = (world.hosts[0].sent_bytes(), world.bytes_sent());
        world.run(rest(&self.request));
        let idle = load(world.load(IDLE));
        let bytes_per_member = all as f64 / self.request.members as f64;
        vec![
            ("fullViewsMs", json!(full_views_ms)),
            ("equalRootsMs", json!(equal_roots_ms)),
            ("seedBytes", json!(seed_bytes)),
            ("bytesPerMember", json!(bytes_per_member)),
            ("idle", idle),
        ]
    }
}

/// Runs a simulation. Returns the figures as JSON, or none if `stop` was set meanwhile. Two runs of one
/// request give the same text.
pub fn run(request: &Request, stop: Arc<AtomicBool>) -> Option<String> {
    let &Request { members, seed, loss, scenario: (kind, scenario), .. } = request;
    let mut bench = Bench::new(request, stop);
    if kind != JOIN {
        bench.world.start_whole(members);
        bench.world.run(rest(request));
    }
    let figures = scenario(&mut bench);
    let world = bench.world;
    let (simulated_ms, steps) = (world.now.0 as f64 / 1e6, world.steps);
    let is_stopped = world.is_stopped();
    let failures = world.checker.failures;
    let report = Report { kind, members, seed, loss, simulated_ms, steps, figures, failures };
    if is_stopped { None } else { serde_json::to_string(&report).ok() }
}
