//! Histories in which holders write under their locks, through failovers, partitions and deployments.

use std::time::Duration;

use hearsay_proto::Config;
use hearsay_proto::config::Style;
use hearsay_proto::rng::Rng;

use super::RunOptions;
use super::cluster::Cluster;
use super::writers::Writers;
use crate::Loss;
use crate::histories::Figures;

const STYLES: [Style; 5] = [Style::Tree, Style::PushPull, Style::Push, Style::LazyPush, Style::Pull];
const EPISODES: usize = 4;
/// After an episode, every member must hold a lock within this time.
const RECOVERY_MAX: Duration = Duration::from_secs(90);

/// What happens to the cluster. The servers vote, and the workers do not.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Episode {
    Calm,
    /// The coordinator or another member crashes and restarts.
    Crash,
    /// The coordinator or another member is paused.
    Pause,
    /// All members leave and restart, one at a time.
    Deployment,
    /// A minority is cut off for up to 8 s, so that some members never declare it dead.
    BriefPartition,
    Partition,
    /// A member restarts on the minority side.
    RestartInPartition,
    /// The servers are deployed while the workers are cut off.
    DeploymentInPartition,
}

impl Episode {
    pub const ALL: [Episode; 8] = [
        Episode::Calm,
        Episode::Crash,
        Episode::Pause,
        Episode::Deployment,
        Episode::BriefPartition,
        Episode::Partition,
        Episode::RestartInPartition,
        Episode::DeploymentInPartition,
    ];
}

pub fn run(seed: u64, options: &RunOptions) -> (Figures, Option<String>) {
    let mut rng = Rng::from_number(!seed);
    let episodes = Vec::from_iter((0..EPISODES).map(|_| Episode::ALL[rng.below(Episode::ALL.len())]));
    run_episodes(seed, &episodes, options)
}

/// Runs these episodes on a cluster that the seed decides.
pub fn run_episodes(seed: u64, episodes: &[Episode], options: &RunOptions) -> (Figures, Option<String>) {
    let mut w = Writers::new(start_cluster(seed, options));
    recover(&mut w);
    for episode in episodes {
        if w.cluster.has_failed() {
            break;
        }
        if options.trace {
            println!("{:?} {episode:?}", w.cluster.world.now);
        }
        w.pause_max_ms = [50, 500, 3_000][w.cluster.rng.below(3)];
        w.write_chance = [0.1, 0.7][w.cluster.rng.below(2)];
        w.run_between(500, 3_000);
        play(&mut w, *episode);
        recover(&mut w);
        if let Some(failure) = &mut w.cluster.check.borrow_mut().failure {
            *failure = format!("{episode:?}, {:?}: {failure}", w.cluster.world.config.gossip.style);
        }
    }
    w.cluster.end(Some(Duration::ZERO))
}

fn start_cluster(seed: u64, options: &RunOptions) -> Cluster {
    let mut rng = Rng::from_number(seed);
    let (servers, workers) = ([3, 5][rng.below(2)], 1 + rng.below(3));
    let mut config = Config::lan();
    config.gossip.style = STYLES[(seed % 5) as usize];
    config.locks.without = options.without;
    let mut c = Cluster::new(rng.u64(), servers + workers, config.clone(), false);
    config.locks.declines_to_vote = true;
    (servers..c.hosts()).for_each(|host| c.world.configure(host, config.clone()));
    (c.trace, c.servers, c.seeds) = (options.trace, servers, Some((0..servers).collect()));
    c.world.network.loss = Loss::Independent([0.0, 0.0, 0.02][rng.below(3)]);
    if rng.chance(0.2) {
        c.world.network.delay = Duration::from_millis(75);
    }
    if rng.chance(0.3) {
        c.add_disks(Duration::from_millis(5));
    }
    (0..c.hosts()).for_each(|host| c.start(host));
    c.bootstrap();
    c
}

fn play(w: &mut Writers, episode: Episode) {
    let (servers, hosts) = (w.cluster.servers, w.cluster.hosts());
    match episode {
        Episode::Calm => w.run_between(3_000, 6_000),
        Episode::Crash => {
            let host = pick_victim(&mut w.cluster);
            restart(w, host);
        }
        Episode::Pause => pause(w),
        Episode::Deployment => deploy(w, 0..hosts),
        Episode::BriefPartition => {
            let minority = pick_minority(&mut w.cluster);
            partition(w, minority, |w| w.run_between(500, 8_000));
        }
        Episode::Partition => {
            let minority = pick_minority(&mut w.cluster);
            partition(w, minority, |w| w.run_between(8_000, 40_000));
        }
        Episode::RestartInPartition => {
            let minority = pick_minority(&mut w.cluster);
            let host = minority[w.cluster.rng.below(minority.len())];
            partition(w, minority, |w| {
                w.run_between(8_000, 25_000);
                restart(w, host);
                w.run_between(2_000, 20_000);
            });
        }
        Episode::DeploymentInPartition => partition(w, (servers..hosts).collect(), |w| {
            w.run_between(7_000, 12_000);
            deploy(w, 0..servers);
        }),
    }
}

/// The coordinator, or a random member.
fn pick_victim(c: &mut Cluster) -> usize {
    let other = c.rng.below(c.hosts());
    c.coordinator().filter(|_| c.rng.chance(0.6)).unwrap_or(other)
}

/// At least one member, and less than half of the servers.
fn pick_minority(c: &mut Cluster) -> Vec<usize> {
    let count = c.rng.below(c.servers / 2 + 1);
    let mut minority = c.rng.distinct(count, c.servers);
    let workers = usize::from(count == 0).max(c.rng.below(c.hosts() - c.servers + 1));
    minority.extend(c.servers..c.servers + workers);
    minority
}

fn restart(w: &mut Writers, host: usize) {
    w.excuse(host);
    w.cluster.crash(host);
    w.run_between(100, 3_000);
    w.cluster.start(host);
}

fn pause(w: &mut Writers) {
    let host = pick_victim(&mut w.cluster);
    w.excuse(host);
    w.cluster.pause(host);
    w.run_between(500, 20_000);
    w.cluster.resume(host);
}

fn deploy(w: &mut Writers, hosts: std::ops::Range<usize>) {
    for host in hosts {
        w.leave(host);
        while w.cluster.world.is_up(host) && !w.cluster.has_failed() {
            w.run_between(50, 50);
        }
        w.run_between(0, 1_000);
        w.cluster.start(host);
        w.run_between(3_000, 9_000);
    }
}

fn partition(w: &mut Writers, minority: Vec<usize>, meanwhile: impl FnOnce(&mut Writers)) {
    let sides = Vec::from_iter((0..w.cluster.hosts()).map(|host| u32::from(minority.contains(&host))));
    w.minority.clone_from(&minority);
    minority.into_iter().for_each(|host| w.excuse(host));
    w.cluster.partition(&sides);
    meanwhile(w);
    w.cluster.world.network.heal();
    w.minority.clear();
}

/// Runs until every member has held a lock, and all servers vote.
fn recover(w: &mut Writers) {
    let began = w.cluster.world.now;
    let has_recovered = |w: &Writers| {
        let c = &w.cluster;
        let voters = c.coordinator().and_then(|host| c.world.gossip(host)?.locks_term()).map(|t| &t.voters);
        c.ids().iter().all(|(id, host)| {
            let has_role = voters.is_some_and(|voters| voters.contains(id) == (*host < c.servers));
            has_role && w.read_at.get(host).is_some_and(|at| *at > began)
        })
    };
    while !has_recovered(w) && !w.cluster.has_failed() {
        w.run_between(250, 250);
        if w.cluster.world.now > began + RECOVERY_MAX {
            let failure = format!("no recovery since {began:?}: {:?}; {}", w.read_at, w.cluster.states());
            w.cluster.check.borrow_mut().failure.get_or_insert(failure);
        }
    }
}
