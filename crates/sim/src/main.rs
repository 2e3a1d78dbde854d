//! The commands of the simulator. Without a command it prints a list of them.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use hearsay_locks::types::LockRule;
use hearsay_proto::Config;
use hearsay_proto::config::RepairRule;
use hearsay_sim::acceptance::{self, Scale, measure};
use hearsay_sim::acceptance::{ablation, patience};
use hearsay_sim::histories::deletes;
use hearsay_sim::histories::locks::{Kind, RunOptions};
use hearsay_sim::histories::messages::{Broken, Options, spread};
use hearsay_sim::histories::swarm::{self, Case};
use hearsay_sim::histories::{Figures, Summary, play};
use hearsay_sim::papers::{self, Effort};
use hearsay_sim::papers::{baseline, phi};
use hearsay_sim::scenarios::update::Updates;
use hearsay_sim::scenarios::{self, Settings};
use hearsay_sim::table::{Row, table};
use serde::Serialize;

const USAGE: &str = "hearsay-sim <command> [options]
  join | leave | crash | partition-heal | replay | broadcast | query | restart    one scenario
  update              what an update takes and costs: --updates N (200) at --rate updates/s (2) [--value-bytes N (64); --one-writer;
                      --older N: so many members of a version without the relay tree; --crash N: so many crash as the writes begin]
  rumor               the same with 20 updates, one each 2 s
  swarm               random faults; a failure is printed with its command and its shrunk schedule, which `swarm --case FILE` runs
                      [--bound S: whole within S seconds after the last fault instead of 120; --members N: only the seeds that draw so
                      many or fewer; --without lists | whole | lifetimes]
  messages            random histories of broadcasts, messages to one member, requests and queries [--members N: so many, which pass
                      broadcasts on as in large clusters; --without retention | numbers | repair | bound | farewell | refusals, and with
                      --members 12 judging; --contexts: broadcasts carry trace context]
  starts              random histories of restarts: whoever is ready has the state [--without present | vouched | skipped]
  locks               random histories of locks [--without RULE; --only deployments: ordinary deployments, whose locks must go on within
                      the documented times; --only foundings: faults just as a group is founded; --only terms: faults just as the
                      voters decide on a term; --only exits: stale records, reused addresses and firewalls that reject;
                      --trace 0: prints each step]
  atomic              randomized tests of state.update, checked for linearizability [--without RULE; --trace 0: prints each step]
  leaves              random histories of members that write and leave: no write is lost silently [--without handover]
  deletes             --histories N random histories of deletes, splits and absences: no value comes back [--without-s7; --rough: more
                      members and faults]
                      With a rule switched off (--without), these six succeed only if the checks notice it.
  topics              who gets broadcasts of a topic with three subscribers, and the bytes: sent to everybody, and only where needed
  acceptance detector | rumors | sync | heal | join | ring | bulk [more parts]    figures beside the required ones [--small; --splits TIMES;
                      --keys N for bulk; --only NAME: idle, killed, crash, preset, blow, loss, split, stall; single, sustained, overload,
                      burst; repair, scattered, load, churn; halves, 10/90, three ways, bridge, one way, flapping; mass-64, -300, -580,
                      burst, restart, rolling, one, split, name, sleep; balance, move, heal]
  load                what members send at 10 to --members members, idle and at --rate updates/s
  traffic             payload by kind of message, over --hours member-hours
  ablation [--small]  each rule of the detector switched off: what it buys
  patience            what a shorter `patienceMs` costs: --crashes N, --hours H member-hours with loss
  baseline crash | split    SWIM with Lifeguard in the same network [--crashes N --hours H --no-tcp]
  demers-1 | demers-2 | demers-3 | karp | spread | serf-formula | phi-paper    tables of papers and peers beside ours [--small]
  spread --svg FILE   draws how an update reaches the members in time, beside serf's formula
options: --members N --seed S --seeds COUNT --loss P --duplicate P --reorder P --wan --json --threads N --help
         --trace HOST: with one scenario or `swarm`, prints each datagram, decision and event of this host (0 is the first)
         --apart N: in `crash` and `partition-heal` so many members are killed at once, or cut off, instead of half";

/// Options without a value, with a number, and with another value.
const SWITCHES: &str = "-h --help --contexts --json --no-tcp --one-writer --rough --small --wan --without-s7";
const NUMBERS: &str = "--apart --bound --crash --crashes --duplicate --histories --hours --keys --loss --members --older --rate --reorder --seed \
                       --seeds --splits --threads --trace --updates --value-bytes";
const TEXTS: &str = "--case --only --svg --without";

struct Arguments {
    command: Vec<String>,
    options: BTreeMap<String, String>,
    seed: u64,
}

impl Arguments {
    fn read() -> Result<Arguments, String> {
        let is_in = |list: &str, word: &str| list.split(' ').any(|known| known == word);
        let (mut command, mut options) = (Vec::new(), BTreeMap::new());
        let mut words = std::env::args().skip(1);
        while let Some(word) = words.next() {
            if !word.starts_with('-') {
                command.push(word);
            } else if is_in(SWITCHES, &word) {
                options.insert(word, String::new());
            } else if is_in(NUMBERS, &word) || is_in(TEXTS, &word) {
                let value = words.next().ok_or_else(|| format!("{word} needs a value"))?;
                if is_in(NUMBERS, &word) {
                    value.parse::<f64>().map_err(|e| format!("{word}: {e}"))?;
                }
                options.insert(word, value);
            } else {
                return Err(format!("unknown option {word}\n{USAGE}"));
            }
        }
        let seed = options.get("--seed").map_or(Ok(1), |seed| seed.parse());
        Ok(Arguments { command, options, seed: seed.map_err(|e| format!("--seed: {e}"))? })
    }

    fn has(&self, name: &str) -> bool {
        self.options.contains_key(name)
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(String::as_str)
    }

    fn number(&self, name: &str, default: f64) -> f64 {
        self.text(name).and_then(|text| text.parse().ok()).unwrap_or(default)
    }

    fn count(&self, name: &str) -> Option<usize> {
        self.has(name).then(|| self.number(name, 0.0) as usize)
    }

    fn members(&self) -> usize {
        self.count("--members").unwrap_or(100)
    }

    fn seeds(&self) -> std::ops::Range<u64> {
        self.seed..self.seed + self.number("--seeds", 1.0) as u64
    }

    fn settings(&self, seed: u64) -> Settings {
        Settings {
            loss: self.number("--loss", 0.0),
            duplicate: self.number("--duplicate", 0.0),
            reorder: self.number("--reorder", 0.0),
            wan: self.has("--wan"),
            trace: self.count("--trace"),
            apart: self.count("--apart"),
            ..Settings::lan(self.members(), seed)
        }
    }

    /// Updates per second.
    fn rate(&self) -> Option<f64> {
        Some(self.number("--rate", 0.0)).filter(|rate| *rate > 0.0)
    }

    fn threads(&self) -> usize {
        self.count("--threads").unwrap_or(2)
    }

    /// The rule that is switched off, by its name.
    fn without<T: Copy>(&self, rules: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(name) = self.text("--without") else { return Ok(None) };
        let names: Vec<&str> = rules.iter().map(|(name, _)| *name).collect();
        let known = rules.iter().find(|(known, _)| *known == name);
        known
            .map(|(_, rule)| Some(*rule))
            .ok_or_else(|| format!("--without takes one of {}", names.join(", ")))
    }

    fn print(&self, value: &impl Serialize, text: impl FnOnce() -> String) {
        if self.has("--json") {
            println!("{}", serde_json::to_string(value).unwrap_or_default());
        } else {
            println!("{}", text());
        }
    }

    /// Prints what came of random histories. They must have failed if a rule was switched off, or the checks would prove nothing.
    fn sum_up(&self, summary: &Summary, is_broken: bool) -> bool {
        self.print(summary, || summary.to_string());
        (summary.failed > 0) == is_broken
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

fn locks(args: &Arguments) -> Result<bool, String> {
    let without = args.without(&LockRule::ALL.map(|(rule, name)| (name, rule)))?;
    let kind = match args.text("--only") {
        None => Kind::Random,
        Some("deployments") => Kind::Deployments,
        Some("foundings") => Kind::Foundings,
        Some("terms") => Kind::Terms,
        Some("exits") => Kind::Exits,
        Some(other) => {
            return Err(format!("--only takes deployments, foundings, terms or exits, not {other}"));
        }
    };
    let options = RunOptions { without, trace: args.has("--trace"), kind };
    let summary = hearsay_sim::histories::locks::run_many(args.seeds(), args.threads(), &options);
    Ok(args.sum_up(&summary, without.is_some()))
}

fn atomic(args: &Arguments) -> Result<bool, String> {
    let without = args.without(&hearsay_sim::histories::atomic::RULES)?;
    let summary =
        hearsay_sim::histories::atomic::run_many(args.seeds(), args.threads(), without, args.has("--trace"));
    Ok(args.sum_up(&summary, without.is_some()))
}

fn leaves(args: &Arguments) -> Result<bool, String> {
    let without = args.without(&[("handover", RepairRule::Handover)])?;
    let run = |seed| hearsay_sim::histories::leaves::run(seed, without, args.count("--trace"));
    Ok(args.sum_up(&play(args.seeds(), args.threads(), without.is_some(), run), without.is_some()))
}

fn messages(args: &Arguments) -> Result<bool, String> {
    let broken = args.without(&Broken::ALL)?;
    let options = Options {
        broken,
        trace: args.count("--trace"),
        members: args.count("--members"),
        contexts: args.has("--contexts"),
    };
    let summary = hearsay_sim::histories::messages::run_many(args.seeds(), args.threads(), options);
    Ok(args.sum_up(&summary, broken.is_some()))
}

fn starts(args: &Arguments) -> Result<bool, String> {
    let without = args.without(&[
        ("present", RepairRule::Present),
        ("vouched", RepairRule::Vouched),
        ("skipped", RepairRule::Skipped),
    ])?;
    let run = |seed| hearsay_sim::histories::starts::run(seed, without, args.count("--trace"));
    Ok(args.sum_up(&play(args.seeds(), args.threads(), without.is_some(), run), without.is_some()))
}

fn swarm(args: &Arguments) -> Result<bool, String> {
    let bound = Duration::from_secs_f64(args.number("--bound", swarm::WHOLE_WITHIN.as_secs_f64()));
    let traced = args.count("--trace");
    if let Some(path) = args.text("--case") {
        let text = std::fs::read_to_string(path).map_err(|e| format!("{path}: {e}"))?;
        let case: Case = serde_json::from_str(&text).map_err(|e| format!("{path}: {e}"))?;
        let result = case.run_within(bound, traced);
        println!("{result:?}");
        return Ok(result.is_ok());
    }
    let without = args.without(&[
        ("lists", RepairRule::Lists),
        ("whole", RepairRule::Whole),
        ("lifetimes", RepairRule::Lifetimes),
    ])?;
    let most = args.count("--members").unwrap_or(usize::MAX);
    let seeds = args.seeds().filter(|seed| swarm::draw(*seed).members <= most);
    let summary = play(seeds, args.threads(), without.is_some(), |seed| {
        let case = Case { without, ..swarm::draw(seed) };
        let failure = match case.run_within(bound, traced) {
            Ok(figures) => return (figures, None),
            Err(failure) => failure,
        };
        if without.is_none() {
            // Shrinking can take minutes.
            eprintln!("seed {seed} fails: {failure}");
            let is_same = |other: String| swarm::kind(&other) == swarm::kind(&failure);
            let small = swarm::shrink(&case, |case| case.run_within(bound, None).is_err_and(is_same));
            let text = serde_json::to_string(&small).unwrap_or_default();
            println!(
                "repeat: {}\n  or with {} faults: --case {text}",
                swarm::command(seed),
                small.schedule.len()
            );
        }
        (Figures::default(), Some(failure))
    });
    Ok(args.sum_up(&summary, without.is_some()))
}

/// Measures so many updates, unless the options say otherwise.
fn update(args: &Arguments, count: usize, rate: f64) -> bool {
    args.show_seeds(|settings| {
        let config = if settings.wan { Config::wan() } else { Config::lan() };
        let updates = Updates {
            older: args.count("--older").unwrap_or(0).min(settings.members),
            crashes: args.count("--crash").unwrap_or(0).min(settings.members - 1),
            rate: args.rate().unwrap_or(rate),
            value_bytes: args.count("--value-bytes").unwrap_or(64),
            one_writer: args.has("--one-writer"),
            ..Updates::new(Settings { config, ..settings.clone() }, args.count("--updates").unwrap_or(count))
        };
        updates.run().limit("incomplete", 0.0)
    })
}

fn acceptance_table(args: &Arguments, parts: &[&str]) -> Result<bool, String> {
    let mut scale = Scale::new(args.has("--small"), args.seed);
    scale.sizes = args.count("--members").map_or(scale.sizes, |members| vec![members]);
    scale.splits = args.count("--splits").unwrap_or(scale.splits);
    scale.keys = args.count("--keys").unwrap_or(scale.keys);
    let mut tasks = Vec::new();
    for part in parts {
        let more = acceptance::tasks(part, &scale);
        tasks.extend(more.ok_or_else(|| format!("no part {part} of the table\n{USAGE}"))?);
    }
    tasks.retain(|t| args.text("--only").is_none_or(|only| t.name == only));
    Ok(args.show(&acceptance::run(tasks, args.threads(), |row| eprintln!("{row}"))))
}

fn run(args: &Arguments) -> Result<bool, String> {
    if args.has("--help") || args.has("-h") {
        println!("{USAGE}");
        return Ok(true);
    }
    let words: Vec<&str> = args.command.iter().map(String::as_str).collect();
    let (members, seed, small) = (args.members(), args.seed, args.has("--small"));
    let (crashes, hours) = (args.count("--crashes").unwrap_or(50), args.number("--hours", 50.0));
    Ok(match words[..] {
        ["swarm"] => swarm(args)?,
        ["starts"] => starts(args)?,
        ["messages"] => messages(args)?,
        ["atomic"] => atomic(args)?,
        ["locks"] => locks(args)?,
        ["leaves"] => leaves(args)?,
        ["topics"] => {
            let cases = [(0, true), (0, false), (5_000, true), (5_000, false)];
            args.show(
                &cases.map(|(topics_each, everywhere)| spread(seed, members, 3, topics_each, everywhere)),
            )
        }
        ["update"] => update(args, 200, 2.0),
        ["rumor"] => update(args, 20, 0.5),
        ["deletes"] => {
            let style = deletes::Style { stale_check: !args.has("--without-s7"), rough: args.has("--rough") };
            let seeds = seed..seed + args.number("--histories", 10_000.0) as u64;
            args.sum_up(&deletes::run(seeds, style, args.threads()), !style.stale_check)
        }
        ["acceptance", ref parts @ ..] if !parts.is_empty() => acceptance_table(args, parts)?,
        ["load"] => {
            let most = args.count("--members").unwrap_or(10_000);
            let sizes: Vec<usize> = [10, 100, 1_000, 10_000].into_iter().filter(|&n| n <= most).collect();
            let rates = args.rate().map_or(vec![0.0, 1.0, 10.0], |rate| vec![rate]);
            args.show(&acceptance::load::table_of(&sizes, &rates, 60.0, seed, args.threads()))
        }
        ["phi-paper"] => args.show(&phi::rows(&phi_paper::trace(seed))),
        ["ablation"] => {
            let scale = if small { ablation::Scale::small(seed) } else { ablation::Scale::whole(seed) };
            args.show(&ablation::rows(&scale))
        }
        ["patience"] => args.show(&patience::rows(members, crashes, hours, seed)),
        ["traffic"] => args.show_seeds(|settings| measure::traffic(settings, hours)),
        ["baseline", "crash"] => {
            let (loss, wan, tcp) = (args.number("--loss", 0.0), args.has("--wan"), !args.has("--no-tcp"));
            args.show(&[baseline::crash(seed, members, loss, wan, tcp, crashes, hours)])
        }
        ["baseline", "split"] => args.show(&[baseline::split(seed, members)]),
        ["spread"] if args.has("--svg") => {
            let path = args.text("--svg").unwrap_or_default();
            std::fs::write(path, papers::plot(seed).svg()).map_err(|e| format!("{path}: {e}"))?;
            true
        }
        ["join"] => args.show_seeds(scenarios::join),
        ["leave"] => args.show_seeds(scenarios::leave),
        ["crash"] => args.show_seeds(scenarios::crash),
        ["partition-heal"] => args.show_seeds(scenarios::partition_heal),
        ["replay"] => args.show_seeds(scenarios::replay),
        ["broadcast"] => args.show_seeds(scenarios::broadcast),
        ["restart"] => args.show_seeds(scenarios::restart),
        ["query"] => args.show_seeds(scenarios::query),
        [name] => {
            let mut effort = if small { Effort::small(seed) } else { Effort::whole(seed) };
            effort.members_max = args.count("--members").unwrap_or(effort.members_max);
            let rows = papers::rows(name, &effort);
            args.show(&rows.ok_or_else(|| format!("no command {name}\n{USAGE}"))?)
        }
        _ => return Err(USAGE.to_owned()),
    })
}

fn main() -> ExitCode {
    match Arguments::read().and_then(|args| run(&args)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}
