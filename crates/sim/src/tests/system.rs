//! Runs a few histories of the whole system, and tests their checks. Times are virtual.

#![allow(clippy::panic)]

use std::collections::BTreeSet;

use hearsay_locks::types::LockRule;

use crate::fault::{Fault, Timed};
use crate::histories::swarm::Case;
use crate::histories::swarm::system::{Application, Rule, draw};
use crate::histories::{Figures, play};

const SECOND_GROUP: &str = "excusable: seeds started out of reach";
const LOST_STATE: &str = "excusable: all copies of a write may be lost";
const LOST_VOTERS: &str = "excusable: voters may be lost without evidence";

fn run(case: &Case) -> Figures {
    case.run().unwrap_or_else(|failure| panic!("{failure}\n{}", case.reproduction()))
}

fn fault_kinds(case: &Case) -> Vec<String> {
    let kind = |timed: &Timed| Some(serde_json::to_value(&timed.fault).ok()?["fault"].as_str()?.to_owned());
    case.schedule.iter().filter_map(kind).collect()
}

/// Three seeds on three machines under a light load.
fn scripted(disks: bool, faults: impl IntoIterator<Item = (u64, Fault)>) -> Case {
    let application = Application {
        seeds: 3,
        machines: vec![0, 1, 2],
        has_new_addresses: false,
        documents: 0,
        writes_per_second: 2,
        limit: None,
        without: None,
    };
    let mut schedule: Vec<Timed> =
        faults.into_iter().map(|(at, fault)| Timed { at_ms: at * 1_000, fault }).collect();
    schedule.sort_by_key(|timed| timed.at_ms);
    let length_ms = schedule.last().map_or(0, |last| last.at_ms + 1);
    Case { members: 3, disks, schedule, length_ms, application: Some(application), ..draw(1, None) }
}

#[test]
fn slow_the_whole_system_keeps_its_guarantees() {
    let seeds = [1, 2, 32, 73, 90, 112];
    let kinds = BTreeSet::from_iter(seeds.into_iter().flat_map(|seed| fault_kinds(&draw(seed, None))));
    for kind in ["cut", "one-way", "vanish", "slow", "memory", "fill"] {
        assert!(kinds.contains(kind), "the seeds no longer draw {kind}");
    }
    let summary = play(seeds.into_iter(), 1, false, |seed| (run(&draw(seed, None)), None));
    let seen = [
        "locks",
        "updates",
        "broadcasts delivered",
        "requests answered",
        "long outages that health() explained",
    ];
    assert!(seen.iter().all(|name| summary.figures.of(name) > 0), "{summary}");
}

#[test]
fn slow_health_explains_updates_that_wait_for_a_lost_value() {
    // All copies of an updated value are lost, while a member without room remembers its version.
    let figures = run(&draw(1004, None));
    assert!(figures.of("long outages that health() explained") > 0);
    assert_eq!(figures.of("lost values that an operator replaced"), 1);
    assert_eq!(figures.of("quorums that an operator recovered"), 0);
}

#[test]
fn slow_only_schedules_that_violate_an_assumption_are_excused() {
    let excuses = |disks, faults: Vec<(u64, Fault)>| {
        let figures = run(&scripted(disks, faults));
        let all = [SECOND_GROUP, LOST_STATE, LOST_VOTERS];
        all.into_iter().filter(|excuse| figures.of(excuse) > 0).collect::<Vec<_>>()
    };
    let all = |fault: fn(usize) -> Fault| (0..3).map(|host| (30 + host as u64, fault(host))).collect();
    assert_eq!(excuses(true, all(|host| Fault::Leave { host })), [""; 0]);
    assert_eq!(excuses(true, all(|host| Fault::Crash { host })), [LOST_STATE]);
    assert_eq!(excuses(false, vec![(30, Fault::Vanish { host: 0 })]), [""; 0]);
    assert_eq!(excuses(false, (0..2).map(|host| (30, Fault::Vanish { host })).collect()), [LOST_VOTERS]);
    let restarts = (0..2).flat_map(|host| [(15, Fault::Crash { host }), (45, Fault::Start { host })]);
    let hidden = [(44, Fault::Partition { hosts: vec![2] }), (70, Fault::Heal)];
    assert_eq!(excuses(false, restarts.chain(hidden).collect()), [SECOND_GROUP]);
}

#[test]
fn slow_the_checks_notice_rules_that_are_switched_off() {
    let failure = |rule, mut case: Case| {
        case.application.iter_mut().for_each(|application| application.without = Some(rule));
        case.run().err().unwrap_or_default()
    };
    let partition = [(30, Fault::Partition { hosts: vec![2] }), (100, Fault::Heal)];
    let silent = failure(Rule::Health, scripted(false, partition));
    assert!(silent.contains("silent failure"), "{silent}");
    // The last member to stop has the newest updates, and returns last.
    let stops = (0..3).map(|host| (30 + 10 * host as u64, Fault::Leave { host }));
    let starts = [(60, 0), (60, 1), (100, 2)].map(|(at, host)| (at, Fault::Start { host }));
    let undone = failure(Rule::Lock(LockRule::SavedVoters), scripted(true, stops.chain(starts)));
    assert!(undone.starts_with("atomic update"), "{undone}");
}

#[test]
fn cases_survive_json_and_draw_all_kinds_of_faults() {
    let mut kinds = BTreeSet::new();
    for seed in 0..200 {
        let case = draw(seed, None);
        assert_eq!(serde_json::from_str::<Case>(&serde_json::to_string(&case).unwrap()).unwrap(), case);
        kinds.extend(fault_kinds(&case));
    }
    assert_eq!(kinds.len(), 19, "{kinds:?}");
}
