//! Runs one search and prints its outcome.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use hearsay_explore::{Bounds, Fault, forming};
use hearsay_locks::types::LockRule;

const USAGE: &str =
    "usage: hearsay-explore [--members 3] [--joins 0] [--faults 2] [--kinds partition,kill,leave,restart,redeploy]
                       [--seeds N] [--copy SECONDS] [--storage] [--recovery] [--without RULE] [--threads N]
       hearsay-explore forming [--hosts 3] [--seeds N] [--form addresses|name|virtual-ip|unequal] [--storage]
                       [--keep-names] [--expect 1] [--idle] [--faults 1] [--delays 0,1,9,32,71] [--violations 1]
                       [--kinds kill,leave,power-off,pause,partition,start,new-key,misroute,bootstrap,heal]
                       [--without RULE] [--fixed-size] [--manual] [--visitor job|votes,storage,late]
                       [--diskless N] [--run KIND:HOST+HOST:SECONDS,...]
With a rule switched off, the search succeeds only if it finds a violation.";
/// Most machines. The number of states grows exponentially with them.
const MACHINES_MAX: usize = 16;
/// Most hosts of `forming`. A fault can strike every set of them.
const HOSTS_MAX: usize = 7;
/// Most faults of a search of `forming`, most faults of `--run`, and the longest delay.
const FAULTS_MAX: usize = 8;
const STEPS_MAX: usize = 64;
const DELAY_MAX: Duration = Duration::from_secs(3_600);
/// A longer copy would outlast every run just the same.
const COPY_SECS_MAX: usize = 3_600;

fn named<T: Copy>(all: &[(T, &str)], name: &str) -> Result<T, String> {
    let names = || all.iter().map(|(_, known)| *known).collect::<Vec<_>>().join(", ");
    let found = all.iter().find(|(_, known)| *known == name);
    found.map(|(value, _)| *value).ok_or_else(|| format!("'{name}' is not one of {}", names()))
}

/// Returns the bounds and the number of threads.
fn parse(mut args: impl Iterator<Item = String>) -> Result<(Bounds, usize), String> {
    let mut bounds = Bounds::default();
    let mut threads = std::thread::available_parallelism().map_or(1, usize::from);
    while let Some(option) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{option} needs a value"));
        let number = |text: String| {
            text.parse::<usize>().map_err(|_| format!("{option} needs a number, not '{text}'"))
        };
        match option.as_str() {
            "--members" => bounds.members = number(value()?)?,
            "--joins" => bounds.joins = number(value()?)?,
            "--copy" => bounds.copy_secs = number(value()?)?.min(COPY_SECS_MAX),
            "--seeds" => bounds.seeds = Some(number(value()?)?),
            "--faults" => bounds.faults = number(value()?)?,
            "--threads" => threads = number(value()?)?.max(1),
            "--kinds" => {
                bounds.kinds =
                    value()?.split(',').map(|name| named(&Fault::ALL, name)).collect::<Result<_, _>>()?
            }
            "--without" => bounds.without = Some(named(&LockRule::ALL, &value()?)?),
            "--storage" => bounds.has_storage = true,
            "--recovery" => bounds.checks_recovery = true,
            _ => return Err(format!("unknown option '{option}'")),
        }
    }
    if bounds.members == 0 || bounds.members.saturating_add(bounds.joins) > MACHINES_MAX {
        return Err(format!(
            "--members must be at least 1, and at most {MACHINES_MAX} together with --joins"
        ));
    }
    if bounds.seeds.is_some_and(|seeds| !(1..=bounds.members).contains(&seeds)) {
        return Err("--seeds must be from 1 to --members".to_owned());
    }
    Ok((bounds, threads))
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    let delay = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    delay.filter(|delay| *delay <= DELAY_MAX).ok_or_else(|| format!("'{text}' is not 0 to 3600 seconds"))
}

fn parse_step(text: &str) -> Result<forming::Step, String> {
    let [kind, hosts, delay] = text.split(':').collect::<Vec<_>>()[..] else {
        return Err(format!("'{text}' is not KIND:HOST+HOST:SECONDS"));
    };
    let host = |text: &str| text.parse().map_err(|_| format!("'{text}' is not the number of a host"));
    let hosts = hosts.split('+').map(host).collect::<Result<BTreeSet<usize>, _>>()?.into_iter().collect();
    Ok(forming::Step { fault: named(&forming::Fault::ALL, kind)?, hosts, delay: parse_delay(delay)? })
}

fn parse_delays(text: &str) -> Result<Vec<Duration>, String> {
    let mut delays = text.split(',').map(parse_delay).collect::<Result<Vec<_>, _>>()?;
    delays.sort_unstable();
    Ok(delays)
}

/// Parses the traits of a visitor, which are separated by commas. A `job` has none of them.
fn parse_visitor(text: &str) -> Result<forming::Visitor, String> {
    let mut visitor = forming::Visitor::default();
    for name in text.split(',') {
        match name {
            "job" => {}
            "votes" => visitor.votes = true,
            "storage" => visitor.has_storage = true,
            "late" => visitor.joins_late = true,
            _ => return Err(format!("--visitor takes job, votes, storage and late, not '{name}'")),
        }
    }
    Ok(visitor)
}

/// Returns the bounds, and the steps of `--run`.
fn parse_forming(
    mut args: impl Iterator<Item = String>,
) -> Result<(forming::Bounds, Vec<forming::Step>), String> {
    let (mut bounds, mut steps) = (forming::Bounds::default(), Vec::new());
    let deployment = &mut bounds.deployment;
    while let Some(option) = args.next() {
        let mut value = || args.next().ok_or_else(|| format!("{option} needs a value"));
        let number = |text: String, max: usize| {
            let number = text.parse().ok().filter(|number| (1..=max).contains(number));
            number.ok_or_else(|| format!("{option} needs a number from 1 to {max}, not '{text}'"))
        };
        match option.as_str() {
            "--hosts" => deployment.hosts = number(value()?, HOSTS_MAX)?,
            "--seeds" => deployment.seeds = Some(number(value()?, HOSTS_MAX)?),
            "--form" => deployment.form = named(&forming::SeedForm::ALL, &value()?)?,
            "--expect" => deployment.expect = number(value()?, HOSTS_MAX)?,
            "--storage" => deployment.has_storage = true,
            "--diskless" => {
                (deployment.diskless, deployment.has_storage) = (number(value()?, HOSTS_MAX)?, true)
            }
            "--manual" => (deployment.is_manual, deployment.has_storage) = (true, true),
            "--visitor" => deployment.visitor = Some(parse_visitor(&value()?)?),
            "--fixed-size" => deployment.states_size = true,
            "--keep-names" => deployment.keeps_names = true,
            "--without" => deployment.without = Some(named(&LockRule::ALL, &value()?)?),
            "--run" => steps = value()?.split(',').map(parse_step).collect::<Result<_, _>>()?,
            "--idle" => bounds.is_idle = true,
            "--faults" => bounds.faults = number(value()?, FAULTS_MAX)?,
            "--delays" => bounds.delays = parse_delays(&value()?)?,
            "--violations" => bounds.violations_max = number(value()?, 100_000)?,
            "--kinds" => {
                let kind = |name: &str| named(&forming::Fault::ALL, name);
                bounds.kinds = value()?.split(',').map(kind).collect::<Result<_, _>>()?
            }
            _ => return Err(format!("unknown option '{option}'")),
        }
    }
    if deployment.seeds > Some(deployment.hosts) || deployment.expect > deployment.hosts {
        return Err("--seeds and --expect must be from 1 to --hosts".to_owned());
    }
    if deployment.visitor.is_some() && (deployment.hosts < 2 || deployment.seeds.is_some()) {
        return Err("--visitor needs at least two hosts, and excludes --seeds".to_owned());
    }
    if steps.len() > STEPS_MAX || steps.iter().flat_map(|step| &step.hosts).any(|at| *at >= deployment.hosts)
    {
        return Err(format!("--run takes at most {STEPS_MAX} faults, on hosts from 0 to below --hosts"));
    }
    Ok((bounds, steps))
}

/// Returns whether the outcome is the expected one.
fn search_forming((mut bounds, steps): (forming::Bounds, Vec<forming::Step>)) -> bool {
    let outcome = if steps.is_empty() { bounds.search() } else { bounds.replay(&steps) };
    let forming::Outcome { runs, documented_splits, documented_outages, violations, .. } = outcome;
    for found in &violations {
        println!("'{}' is violated:\n{}\n", found.property, found.trace.join("\n"));
    }
    println!(
        "{runs} runs: {} with a violation, {documented_splits} with a documented split, {documented_outages} with a documented outage",
        violations.len()
    );
    if bounds.deployment.without.take().is_some() {
        // A violation shows the missing rule only if the same search passes with that rule.
        return !violations.is_empty() && search_forming((bounds, steps));
    }
    violations.is_empty()
}

/// Returns whether the outcome is the expected one.
fn search_locks((bounds, threads): (Bounds, usize)) -> bool {
    let with_rule = bounds.without.map(|_| Bounds { without: None, ..bounds.clone() });
    let outcome = bounds.search(threads);
    match &outcome.violation {
        Some(found) => println!(
            "{} states, '{}' is violated:\n{}",
            outcome.states,
            found.property,
            found.trace.join("\n")
        ),
        None => println!("{} states, no violation", outcome.states),
    }
    match with_rule {
        Some(bounds) => outcome.violation.is_some() && search_locks((bounds, threads)),
        None => outcome.violation.is_none(),
    }
}

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1).peekable();
    let result = match args.next_if_eq("forming") {
        Some(_) => parse_forming(args).map(search_forming),
        None => parse(args).map(search_locks),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(problem) => {
            eprintln!("{problem}\n{USAGE}");
            ExitCode::from(2)
        }
    }
}
