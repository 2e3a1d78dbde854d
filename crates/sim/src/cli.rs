//! The command line of the simulator.

use std::ops::Range;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::scenarios::Settings;

/// Runs hearsay members in virtual time. Exits with 1 if a check fails.
#[derive(Parser)]
#[command(name = "hearsay-sim")]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
    #[command(flatten)]
    pub options: Options,
}

#[derive(Subcommand)]
pub enum Command {
    /// Scenario: members join
    Join,
    /// Scenario: members leave
    Leave,
    /// Scenario: members crash
    Crash,
    /// Scenario: a partition begins and heals
    PartitionHeal,
    /// Scenario: the same seed gives the same trace
    Replay,
    /// Scenario: broadcasts
    Broadcast,
    /// Scenario: queries
    Query,
    /// Scenario: members restart from their disks
    Restart,
    /// Latency and traffic of 200 updates, two a second
    Update(UpdateOptions),
    /// Latency and traffic of 20 updates, one every 2 s
    Rumor(UpdateOptions),
    /// Randomized test of membership and state; prints a failure with its shrunk schedule
    ///
    /// --members N runs only the seeds that draw at most N members. Rules for --without: lists, whole,
    /// lifetimes.
    Swarm {
        /// Members use state, updates, locks and messages together, under deployments, limits and load
        ///
        /// Rules for --without: call-seeds, await-calls, synced-voters, saved-voters, collect, all-live,
        /// resume, numbers, health.
        #[arg(long)]
        system: bool,
        /// Most runs that shrinking a failure may take
        #[arg(long, default_value_t = 600)]
        shrink: usize,
        /// Seconds after the last fault within which the cluster must converge [default: 120]
        #[arg(long)]
        bound: Option<f64>,
        /// Runs the schedule in this JSON file
        #[arg(long)]
        case: Option<PathBuf>,
    },
    /// Randomized test of broadcasts, direct messages, requests and queries
    ///
    /// With --members N, members forward broadcasts as in a large cluster. Rules for --without: retention,
    /// numbers, repair, bound, farewell, refusals, and with --members 12 judging.
    Messages {
        /// Broadcasts carry trace context
        #[arg(long)]
        contexts: bool,
    },
    /// Randomized test of restarts: a ready member has the state
    ///
    /// Rules for --without: present, vouched, skipped.
    Starts,
    /// Randomized test of locks
    Locks {
        /// Draws only this kind of history
        #[arg(long)]
        only: Option<LockHistories>,
        /// The servers have storage and manual bootstrap, and nothing excuses a second group
        ///
        /// Works without --only, and with --only maintenance.
        #[arg(long)]
        manual: bool,
    },
    /// Randomized test of state.update, checked for linearizability
    Atomic {
        /// The servers have storage and manual bootstrap, and nothing excuses a second group
        #[arg(long)]
        manual: bool,
    },
    /// Randomized test of one faulty member: the others keep getting locks, leaders and updates
    ///
    /// Prints the longest delay and the lowest rate for each fault and role.
    Progress {
        /// Runs only the seeds that draw this fault
        #[arg(long)]
        only: Option<crate::histories::progress::Fault>,
    },
    /// Randomized test of members that write and leave: no write is lost silently
    ///
    /// Rule for --without: handover.
    Leaves,
    /// Randomized test of second histories and long absences: the established history wins
    ///
    /// Rule for --without: ranking.
    Meetings,
    /// Randomized test of long absences: each side keeps its writes and its deletes
    ///
    /// Rules for --without: repeated-deletes, complete-copy.
    Merges {
        /// Draws only this situation
        #[arg(long)]
        only: Option<crate::histories::merges::Situation>,
    },
    /// Randomized test of deletes, partitions and absences: no deleted value comes back
    ///
    /// Rule for --without, with --ttls: inheritance.
    Deletes {
        #[arg(long, default_value_t = 10_000)]
        histories: u64,
        /// Switches the check for long absences off; succeeds only if a value then comes back
        #[arg(long)]
        without_s7: bool,
        /// More members and more faults
        #[arg(long)]
        rough: bool,
        /// Keys with TTLs and short tombstones
        #[arg(long)]
        ttls: bool,
    },
    /// Traffic of a topic with three subscribers, sent to all members and only to subscribers
    Topics,
    /// Measured figures beside the required ones
    Acceptance {
        #[arg(required = true, value_parser = ["detector", "rumors", "sync", "heal", "join", "ring", "bulk"])]
        parts: Vec<String>,
        /// Number of partitions in `heal`
        #[arg(long)]
        splits: Option<usize>,
        /// Number of keys in `bulk`
        #[arg(long)]
        keys: Option<usize>,
        /// Runs only the rows with this name
        ///
        /// detector: idle, killed, crash, preset, blow, loss, split, stall. rumors: single, sustained,
        /// overload, burst. sync: repair, scattered, load, churn. heal: halves, 10/90, three ways, bridge,
        /// one way, flapping. join: mass-64, mass-300, mass-580, burst, restart, rolling, one, split, name,
        /// sleep. ring: balance, move, heal.
        #[arg(long)]
        only: Option<String>,
    },
    /// Traffic of each member in clusters of 10 to --members, idle and at --rate
    Load,
    /// Payload by message kind, over --hours
    Traffic,
    /// What a shorter `patienceMs` costs, over --crashes and --hours
    Patience,
    /// Table 1 of Demers et al. beside our results
    #[command(name = "demers-1")]
    Demers1,
    /// Table 2 of Demers et al. beside our results
    #[command(name = "demers-2")]
    Demers2,
    /// Table 3 of Demers et al. beside our results
    #[command(name = "demers-3")]
    Demers3,
    /// The bounds of Karp et al. beside our results
    Karp,
    /// How fast an update spreads
    Spread {
        /// Draws the spread beside serf's formula into this file
        #[arg(long)]
        svg: Option<PathBuf>,
    },
    /// Serf's convergence formula beside our results
    SerfFormula,
    /// The experiment of the phi-accrual paper beside our results
    PhiPaper,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum LockHistories {
    /// Ordinary deployments, whose locks must fail over within the documented times
    Deployments,
    /// Holders that must read the writes of earlier holders
    Reads,
    /// Faults while the group of voters bootstraps
    Foundings,
    /// Faults while the voters decide on a term
    Terms,
    /// Outdated records, reused addresses and firewalls that reject
    Exits,
    /// Restarts of all seeds together, beside running members
    Seeds,
    /// Restarts, moves and rollouts of servers, with rare locks, mixed storage and mixed profiles
    Maintenance,
}

#[derive(Args)]
pub struct UpdateOptions {
    /// Number of updates
    #[arg(long)]
    pub updates: Option<usize>,
    #[arg(long, default_value_t = 64)]
    pub value_bytes: usize,
    /// One member writes all updates
    #[arg(long)]
    pub one_writer: bool,
    /// Number of members without the relay tree
    #[arg(long, default_value_t = 0)]
    pub older: usize,
    /// Number of members that crash as the writes begin
    #[arg(long, default_value_t = 0)]
    pub crash: usize,
}

#[derive(Args)]
#[command(next_help_heading = "Common options")]
pub struct Options {
    /// Cluster size [default of scenarios: 100]
    #[arg(long, global = true)]
    pub members: Option<usize>,
    /// The first seed
    #[arg(long, global = true, default_value_t = 1)]
    pub seed: u64,
    /// Number of seeds
    #[arg(long, global = true, default_value_t = 1)]
    seeds: u64,
    /// Share of datagrams that are lost
    #[arg(long, global = true, default_value_t = 0.0)]
    pub loss: f64,
    /// Share of datagrams that arrive twice
    #[arg(long, global = true, default_value_t = 0.0)]
    duplicate: f64,
    /// Share of datagrams that arrive out of order
    #[arg(long, global = true, default_value_t = 0.0)]
    reorder: f64,
    /// A wide-area network
    #[arg(long, global = true)]
    pub wan: bool,
    /// Members that `crash` kills, or `partition-heal` separates [default: half]
    #[arg(long, global = true)]
    apart: Option<usize>,
    /// Updates a second
    #[arg(long, global = true)]
    rate: Option<f64>,
    /// Number of crashes to measure
    #[arg(long, global = true, default_value_t = 50)]
    pub crashes: usize,
    /// Member-hours to simulate
    #[arg(long, global = true, default_value_t = 50.0)]
    pub hours: f64,
    /// Smaller clusters and fewer runs, for tables
    #[arg(long, global = true)]
    pub small: bool,
    /// Switches a protocol rule off; a randomized test then succeeds only if its checks fail
    #[arg(long, global = true, value_name = "RULE")]
    without: Option<String>,
    /// Prints each datagram, decision and event of this host, counted from 0; in `locks` and `atomic`, each
    /// step
    #[arg(long, global = true, value_name = "HOST")]
    pub trace: Option<usize>,
    #[arg(long, global = true, default_value_t = 2)]
    pub threads: usize,
    /// Prints results as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

impl Options {
    pub fn cluster_size(&self) -> usize {
        self.members.unwrap_or(100)
    }

    pub fn seeds(&self) -> Range<u64> {
        self.seed..self.seed + self.seeds
    }

    pub fn settings(&self, seed: u64) -> Settings {
        Settings {
            loss: self.loss,
            duplicate: self.duplicate,
            reorder: self.reorder,
            wan: self.wan,
            trace: self.trace,
            apart: self.apart,
            ..Settings::lan(self.cluster_size(), seed)
        }
    }

    pub fn rate(&self) -> Option<f64> {
        self.rate.filter(|rate| *rate > 0.0)
    }

    /// Finds the rule that `--without` names.
    pub fn without<T: Copy>(&self, rules: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(name) = &self.without else { return Ok(None) };
        let names: Vec<&str> = rules.iter().map(|(name, _)| *name).collect();
        let known = rules.iter().find(|(known, _)| known == name);
        known
            .map(|(_, rule)| Some(*rule))
            .ok_or_else(|| format!("--without takes one of {}", names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nightly_workflow_uses_valid_commands() {
        let workflow = include_str!("../../../.github/workflows/nightly.yml");
        let commands = workflow.lines().filter_map(|line| Some(line.split_once("-p hearsay-sim -- ")?.1));
        let matrix = workflow.split_once("simulation:").unwrap().1.lines().skip(1);
        let matrix = matrix.map_while(|line| line.trim().strip_prefix("- "));
        let mut parsed = 0;
        for command in commands.filter(|command| !command.contains("matrix.")).chain(matrix) {
            let words = std::iter::once("hearsay-sim").chain(command.split_whitespace());
            assert!(Cli::try_parse_from(words).is_ok(), "{command}");
            parsed += 1;
        }
        assert!(parsed > 10);
    }
}
