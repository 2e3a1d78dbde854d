//! Runs one search and prints its outcome.

use std::process::ExitCode;

use hearsay_explore::{Bounds, Fault};
use hearsay_locks::types::LockRule;

const USAGE: &str =
    "usage: hearsay-explore [--members 3] [--joins 0] [--faults 2] [--kinds partition,kill,leave,restart]
                       [--seeds N] [--copy SECONDS] [--storage] [--recovery] [--without RULE] [--threads N]
With a rule switched off, the search succeeds only if it finds a violation.";
/// Most machines. The number of states grows exponentially with them.
const MACHINES_MAX: usize = 16;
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

fn main() -> ExitCode {
    let (bounds, threads) = match parse(std::env::args().skip(1)) {
        Ok(parsed) => parsed,
        Err(problem) => {
            eprintln!("{problem}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    let expects_violation = bounds.without.is_some();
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
    if outcome.violation.is_some() == expects_violation { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
