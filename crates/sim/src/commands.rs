//! The commands of the simulator. Without a command it prints a list of them.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use hearsay_locks::types::LockRule;
use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;
use serde::Serialize;

use crate::acceptance::patience;
use crate::acceptance::{self, Scale, measure};
use crate::cli::{Cli, Command, LockHistories, Options, UpdateOptions};
use crate::histories::locks::{Kind, RunOptions};
use crate::histories::messages::{self, Broken, spread};
use crate::histories::swarm::{self, Case, system};
use crate::histories::{Figures, Rule, Summary, play_without};
use crate::histories::{deletes, merges, progress};
use crate::papers::phi;
use crate::papers::{self, Effort};
use crate::scenarios::update::Updates;
use crate::scenarios::{self, Settings};
use crate::table::{Row, table};

impl Options {
    fn print(&self, value: &impl Serialize, text: impl FnOnce() -> String) {
        if self.json {
            println!("{}", serde_json::to_string(value).unwrap_or_default());
        } else {
            println!("{}", text());
        }
    }

    /// Prints the result of a randomized test. With a rule switched off it must have failed, or its checks
    /// would prove nothing.
    fn sum_up(&self, summary: &Summary, is_broken: bool) -> bool {
        self.print(summary, || summary.to_string());
        (summary.failed > 0) == is_broken
    }

    fn play<R: Rule>(
        &self,
        without: Option<R>,
        history: impl Fn(u64, Option<R>) -> (Figures, Option<String>) + Sync,
    ) -> bool {
        self.sum_up(&play_without(self.seeds(), self.threads, without, history), without.is_some())
    }

    /// Prints a table. True if all figures are as required.
    fn show(&self, rows: &[Row]) -> bool {
        self.print(&rows, || table(rows));
        rows.iter().all(|row| row.pass)
    }

    /// Prints a table with one row for each seed.
    fn show_seeds(&self, row: impl Fn(&Settings) -> Row) -> bool {
        self.show(&self.seeds().map(|seed| row(&self.settings(seed))).collect::<Vec<_>>())
    }
}

fn locks(args: &Options, only: Option<LockHistories>, is_manual: bool) -> Result<bool, String> {
    let without = args.without(&LockRule::ALL.map(|(rule, name)| (name, rule)))?;
    let kind = match only {
        None => Kind::Random,
        Some(LockHistories::Deployments) => Kind::Deployments,
        Some(LockHistories::Reads) => Kind::Reads,
        Some(LockHistories::Foundings) => Kind::Foundings,
        Some(LockHistories::Terms) => Kind::Terms,
        Some(LockHistories::Exits) => Kind::Exits,
        Some(LockHistories::Seeds) => Kind::Seeds,
        Some(LockHistories::Maintenance) => Kind::Maintenance,
    };
    if is_manual && !matches!(kind, Kind::Random | Kind::Maintenance) {
        return Err("--manual works without --only, and with --only maintenance".to_owned());
    }
    let options = RunOptions { without, trace: args.trace.is_some(), kind, is_manual };
    let summary = crate::histories::locks::run_many(args.seeds(), args.threads, &options);
    Ok(args.sum_up(&summary, without.is_some()))
}

fn atomic(args: &Options, is_manual: bool) -> Result<bool, String> {
    let without = args.without(&crate::histories::atomic::RULES)?;
    let options = crate::histories::atomic::RunOptions { without, trace: args.trace.is_some(), is_manual };
    let summary = crate::histories::atomic::run_many(args.seeds(), args.threads, options);
    Ok(args.sum_up(&summary, without.is_some()))
}

fn leaves(args: &Options) -> Result<bool, String> {
    let without = args.without(&[("handover", RepairRule::Offload)])?;
    let run = |seed, without| crate::histories::leaves::run(seed, without, args.trace);
    Ok(args.play(without, run))
}

fn meetings(args: &Options) -> Result<bool, String> {
    let without = args.without(&[("ranking", RepairRule::Ranking)])?;
    let run = |seed, without| crate::histories::meetings::run(seed, without, args.trace);
    Ok(args.play(without, run))
}

fn messages(args: &Options, contexts: bool) -> Result<bool, String> {
    let broken = args.without(&Broken::ALL)?;
    let options = messages::Options { broken, trace: args.trace, members: args.members, contexts };
    let summary = messages::run_many(args.seeds(), args.threads, options);
    Ok(args.sum_up(&summary, broken.is_some()))
}

fn starts(args: &Options) -> Result<bool, String> {
    let without = args.without(&[
        ("present", RepairRule::Present),
        ("vouched", RepairRule::Vouched),
        ("skipped", RepairRule::Skipped),
    ])?;
    let run = |seed, without| crate::histories::starts::run(seed, without, args.trace);
    Ok(args.play(without, run))
}

fn swarm(
    args: &Options,
    is_system: bool,
    shrink: usize,
    bound: Option<f64>,
    case: Option<&Path>,
) -> Result<bool, String> {
    let bound = bound.map_or(swarm::WHOLE_WITHIN, Duration::from_secs_f64);
    let traced = args.trace;
    if let Some(path) = case {
        let text = std::fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()))?;
        let case: Case = serde_json::from_str(&text).map_err(|e| format!("{}: {e}", path.display()))?;
        let result = case.run_within(bound, traced);
        println!("{result:?}");
        return Ok(result.is_ok());
    }
    let rules =
        [("lists", RepairRule::Lists), ("whole", RepairRule::Whole), ("lifetimes", RepairRule::Lifetimes)];
    Ok(if is_system {
        swarm_seeds(args, args.without(&system::RULES)?, shrink, bound, system::draw)
    } else {
        swarm_seeds(args, args.without(&rules)?, shrink, bound, |seed, without| Case {
            without,
            ..swarm::draw(seed)
        })
    })
}

fn swarm_seeds<R: Rule>(
    args: &Options,
    without: Option<R>,
    shrink: usize,
    bound: Duration,
    draw: fn(u64, Option<R>) -> Case,
) -> bool {
    let (is_broken, traced) = (without.is_some(), args.trace);
    let most = args.members.unwrap_or(usize::MAX);
    let seeds = args.seeds().filter(|seed| draw(*seed, without).members <= most);
    let summary = play_without(seeds, args.threads, without, |seed, without| {
        let case = draw(seed, without);
        let failure = match case.run_within(bound, traced) {
            Ok(figures) => return (figures, None),
            Err(failure) => failure,
        };
        if !is_broken {
            // Shrinking can take minutes.
            eprintln!("seed {seed} fails: {failure}");
            let is_same = |other: String| swarm::kind(&other) == swarm::kind(&failure);
            let small = swarm::shrink(&case, shrink, |case| case.run_within(bound, None).is_err_and(is_same));
            println!("{}", small.reproduction());
        }
        (Figures::default(), Some(failure))
    });
    args.sum_up(&summary, is_broken)
}

/// Measures so many updates, unless the options say otherwise.
fn update(args: &Options, options: &UpdateOptions, count: usize, rate: f64) -> bool {
    args.show_seeds(|settings| {
        let config = if settings.wan { Config::wan() } else { Config::lan() };
        let updates = Updates {
            older: options.older.min(settings.members),
            crashes: options.crash.min(settings.members - 1),
            rate: args.rate().unwrap_or(rate),
            value_bytes: options.value_bytes,
            one_writer: options.one_writer,
            ..Updates::new(Settings { config, ..settings.clone() }, options.updates.unwrap_or(count))
        };
        updates.run().limit("incomplete", 0.0)
    })
}

fn acceptance_table(
    args: &Options,
    scale: &Scale,
    parts: &[String],
    only: Option<&str>,
) -> Result<bool, String> {
    let mut tasks = Vec::new();
    for part in parts {
        tasks.extend(acceptance::tasks(part, scale).ok_or_else(|| format!("no part {part} of the table"))?);
    }
    tasks.retain(|task| only.is_none_or(|only| task.name == only));
    Ok(args.show(&acceptance::run(tasks, args.threads, |row| eprintln!("{row}"))))
}

fn paper(args: &Options, name: &str) -> Result<bool, String> {
    let mut effort = if args.small { Effort::small(args.seed) } else { Effort::whole(args.seed) };
    effort.members_max = args.members.unwrap_or(effort.members_max);
    Ok(args.show(&papers::rows(name, &effort).ok_or_else(|| format!("no table {name}"))?))
}

fn run(command: Command, args: &Options) -> Result<bool, String> {
    let Options { seed, small, crashes, hours, .. } = *args;
    let members = args.cluster_size();
    Ok(match command {
        Command::Join => args.show_seeds(scenarios::join),
        Command::Leave => args.show_seeds(scenarios::leave),
        Command::Crash => args.show_seeds(scenarios::crash),
        Command::PartitionHeal => args.show_seeds(scenarios::partition_heal),
        Command::Replay => args.show_seeds(scenarios::replay),
        Command::Broadcast => args.show_seeds(scenarios::broadcast),
        Command::Query => args.show_seeds(scenarios::query),
        Command::Restart => args.show_seeds(scenarios::restart),
        Command::Update(options) => update(args, &options, 200, 2.0),
        Command::Rumor(options) => update(args, &options, 20, 0.5),
        Command::Swarm { system, shrink, bound, case } => {
            swarm(args, system, shrink, bound, case.as_deref())?
        }
        Command::Messages { contexts } => messages(args, contexts)?,
        Command::Starts => starts(args)?,
        Command::Locks { only, manual } => locks(args, only, manual)?,
        Command::Atomic { manual } => atomic(args, manual)?,
        Command::Progress { only } => {
            let (summary, table) = progress::run_many(args.seeds(), only, args.threads, args.trace);
            eprintln!("{table}");
            args.sum_up(&summary, false)
        }
        Command::Meetings => meetings(args)?,
        Command::Merges { only } => {
            let without = args.without(&merges::RULES)?;
            let situation = |seed| only.unwrap_or(merges::Situation::of_seed(seed));
            let run = |seed, without| merges::run(seed, situation(seed), without, args.trace.is_some());
            args.play(without, run)
        }
        Command::Leaves => leaves(args)?,
        Command::Deletes { histories, without_s7, rough, ttls } => {
            let without = args.without(&[("inheritance", RepairRule::Inheritance)])?;
            let style = deletes::Style {
                long_absence_check: !without_s7,
                rough,
                ttls,
                without,
                trace: args.trace.is_some(),
            };
            args.sum_up(&deletes::run(seed..seed + histories, style, args.threads), style.is_broken())
        }
        Command::Topics => {
            let cases = [(0, true), (0, false), (5_000, true), (5_000, false)];
            args.show(
                &cases.map(|(topics_each, everywhere)| spread(seed, members, 3, topics_each, everywhere)),
            )
        }
        Command::Acceptance { parts, splits, keys, only } => {
            let mut scale = Scale::new(small, seed);
            scale.sizes = args.members.map_or(scale.sizes, |members| vec![members]);
            scale.splits = splits.unwrap_or(scale.splits);
            scale.keys = keys.unwrap_or(scale.keys);
            acceptance_table(args, &scale, &parts, only.as_deref())?
        }
        Command::Load => {
            let most = args.members.unwrap_or(10_000);
            let sizes: Vec<usize> = [10, 100, 1_000, 10_000].into_iter().filter(|&n| n <= most).collect();
            let rates = args.rate().map_or(vec![0.0, 1.0, 10.0], |rate| vec![rate]);
            args.show(&acceptance::load::table_of(&sizes, &rates, 60.0, seed, args.threads))
        }
        Command::Traffic => args.show_seeds(|settings| measure::traffic(settings, hours)),
        Command::Patience => args.show(&patience::rows(members, crashes, hours, seed)),
        Command::Demers1 => paper(args, "demers-1")?,
        Command::Demers2 => paper(args, "demers-2")?,
        Command::Demers3 => paper(args, "demers-3")?,
        Command::Karp => paper(args, "karp")?,
        Command::Spread { svg: None } => paper(args, "spread")?,
        Command::Spread { svg: Some(path) } => {
            std::fs::write(&path, papers::plot(seed).svg())
                .map_err(|e| format!("{}: {e}", path.display()))?;
            true
        }
        Command::SerfFormula => paper(args, "serf-formula")?,
        Command::PhiPaper => args.show(&phi::rows(&phi::trace(seed))),
    })
}

pub fn main() -> ExitCode {
    let Cli { command, options } = Cli::parse();
    match run(command, &options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}
