//! The workloads that fill the coverage's tables: a queue of jobs, and scripts that import prices and exit.

use hearsay_proto::rng::Rng;
use hearsay_proto::{Config, Gossip};

use super::{Ledger, QUIET, SECOND, Situation};
use crate::histories::Figures;

const JOBS_PER_SECOND: u32 = 40;
/// How long jobs are queued before each change of the network.
const BUSY_SECS: u32 = 8;
const PRICES: usize = 60;

#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    pub members: usize,
    has_jobs: bool,
    has_importers: bool,
    /// The size of the table of keys, if it is not the default.
    rows: Option<usize>,
    /// A host that has no room for an import.
    full_host: Option<usize>,
}

impl Load {
    pub fn draw(rng: &mut Rng, situation: Situation) -> Load {
        Load {
            members: if rng.chance(0.3) { 9 + rng.below(8) } else { 3 + rng.below(3) },
            has_jobs: rng.chance(0.5),
            has_importers: rng.chance(0.5),
            rows: rng.chance(0.5).then(|| 32 << rng.below(4)),
            full_host: (situation == Situation::PartialStray).then_some(0),
        }
    }

    pub fn has_small_tables(self) -> bool {
        self.rows.is_some()
    }

    pub fn configure(self, config: &mut Config) {
        config.anti_entropy.coverage_rows = self.rows.unwrap_or(config.anti_entropy.coverage_rows);
    }

    pub fn count(self, figures: &mut Figures) {
        figures.count("with over eight members", usize::from(self.members > 8));
        figures.count("with jobs", usize::from(self.has_jobs));
        figures.count("with importers", usize::from(self.has_importers));
        figures.count("with small tables", usize::from(self.has_small_tables()));
    }
}

impl Ledger {
    /// Spends [`QUIET`] before a change of the network. No comparison covers the jobs that are open by then.
    pub(super) fn queue_jobs(&mut self, workers: &[usize]) {
        self.run(QUIET - BUSY_SECS * SECOND - SECOND / 2);
        self.run_jobs(workers, JOBS_PER_SECOND as usize);
        // A write that is on no disk yet would be lost if its side goes down.
        self.run(SECOND / 2);
    }

    /// Spends [`QUIET`] after a change of the network. The open jobs are finished before it is detected.
    pub(super) fn finish_jobs(&mut self, workers: &[usize]) {
        self.run_jobs(workers, 0);
        self.run(QUIET - BUSY_SECS * SECOND);
    }

    /// In each step, a worker deletes the oldest job if it sees more than `backlog`, and adds one.
    fn run_jobs(&mut self, workers: &[usize], backlog: usize) {
        if !self.load.has_jobs || workers.is_empty() {
            return self.run(BUSY_SECS * SECOND);
        }
        for _ in 0..BUSY_SECS * JOBS_PER_SECOND {
            let host = workers[self.rng.below(workers.len())];
            let open =
                self.world.gossip(host).map(|of| of.scan(self.world.clock(host), b"job/", None, backlog + 1));
            if let Some(open) = open.filter(|open| open.len() > backlog) {
                self.change(host, String::from_utf8_lossy(&open[0].key).into_owned(), true);
            }
            self.change(host, format!("job/{:06}", self.writes), false);
            self.run(SECOND / JOBS_PER_SECOND);
        }
    }

    pub(super) fn maybe_import_to_all(&mut self) {
        if self.load.has_importers {
            self.import(1);
        }
    }

    /// Sometimes runs an importer on the side of `seed`.
    pub(super) fn maybe_import(&mut self, seed: usize, sides: &[usize]) {
        if self.load.has_importers
            && self.world.is_up(seed)
            && self.load.full_host != Some(seed)
            && self.rng.chance(0.15)
        {
            self.world.network.partition(|host| *sides.get(host).unwrap_or(&sides[seed]) as u32);
            self.import(seed);
        }
    }

    /// A new process joins, rewrites most prices, withdraws some, and leaves at once or just exits.
    fn import(&mut self, seed: usize) {
        let host = self.hosts.len();
        self.world.hosts[host].disk = None;
        self.world.start(host, &[seed]);
        self.run_until(10, |world| world.gossip(host).is_some_and(Gossip::is_ready));
        let first = self.rng.below(PRICES / 2);
        for number in 0..PRICES {
            self.change(host, format!("price/{number}"), number < first);
        }
        if self.rng.chance(0.75) {
            self.world.leave(host, 5 * SECOND);
            self.run_until(6, |world| world.gossip(host).is_some_and(Gossip::has_left));
        } else {
            self.run(SECOND);
        }
        self.log(|| format!("the importer beside host {seed} exits"));
        self.world.crash(host);
    }
}
