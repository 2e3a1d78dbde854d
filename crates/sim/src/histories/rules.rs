//! Shows that the checks notice a rule that is switched off.

use hearsay_locks::types::LockRule;
use hearsay_proto::config::RepairRule;
use hearsay_proto::gossip::UpdateRule;

use super::swarm::system;
use super::{Figures, Summary, play};
use crate::world::Broken;

/// A protocol rule that a history can do without.
pub trait Rule: Copy + Sync {
    /// Phrases of the failures that this rule prevents.
    fn symptoms(self) -> &'static [&'static str];

    fn prevents(self, failure: &str) -> bool {
        self.symptoms().iter().any(|symptom| failure.contains(symptom))
    }
}

/// Like [`play`]. Without a rule, a failure counts only if it is of a kind that the rule prevents, and its
/// seed passes with the rule.
pub fn play_without<R: Rule>(
    seeds: impl Iterator<Item = u64>,
    threads: usize,
    without: Option<R>,
    history: impl Fn(u64, Option<R>) -> (Figures, Option<String>) + Sync,
) -> Summary {
    play(seeds, threads, without.is_some(), |seed| {
        let (mut figures, mut failure) = history(seed, without);
        if let Some(rule) = without
            && let Some(other) = failure.take_if(|why| !rule.prevents(why) || history(seed, None).1.is_some())
        {
            eprintln!("unrelated failure of seed {seed}: {other:.600}");
            figures.count("unrelated failures", 1);
        }
        (figures, failure)
    })
}

const NOT_LINEARIZABLE: &[&str] = &["stale read", "lost update"];

impl Rule for LockRule {
    fn symptoms(self) -> &'static [&'static str] {
        match self {
            LockRule::AckOnlyListed => &["free locks of host"],
            LockRule::KeepOwn => &["lost a lock"],
            LockRule::NewTokens => &["largest token"],
            LockRule::Tokens => &["got token"],
            LockRule::ExpireFirst => &["held after a pause"],
            LockRule::FirstHand | LockRule::AddressWait => &["counts as exited"],
            LockRule::CallSeeds | LockRule::AwaitCalls | LockRule::SilentSeeds => &["beside group"],
            LockRule::PortsProveNothing
            | LockRule::AddressesProveNothing
            | LockRule::LocalRefusal
            | LockRule::EverySeed
            | LockRule::EveryDirectory
            | LockRule::MustResume => &["beside group", "held twice", "got token"],
            LockRule::SavedVoters => NOT_LINEARIZABLE,
            _ => &["held twice", "two terms", "got token"],
        }
    }
}

impl Rule for UpdateRule {
    fn symptoms(self) -> &'static [&'static str] {
        match self {
            UpdateRule::Fence => &["of a later holder"],
            UpdateRule::AllLive => &["the live host"],
            UpdateRule::WriteBack => &["the live host", "stale read", "lost update"],
            _ => NOT_LINEARIZABLE,
        }
    }
}

impl Rule for RepairRule {
    fn symptoms(self) -> &'static [&'static str] {
        match self {
            RepairRule::Lists | RepairRule::Whole => &["roots differ", "views not full"],
            RepairRule::Offload => &["writes are lost"],
            RepairRule::Lifetimes => &["before the end of its lifetime", "roots are equal", "roots differ"],
            RepairRule::Present | RepairRule::Vouched | RepairRule::Skipped => &["instead of"],
            RepairRule::Ranking => &[" follows ", " reads ", " counts "],
            RepairRule::RepeatedDeletes => &["not None"],
            RepairRule::CompleteCopy => &["is None", "vanished"],
            // The tests of the other rules judge their own results.
            _ => &[],
        }
    }
}

impl Rule for Broken {
    fn symptoms(self) -> &'static [&'static str] {
        match self {
            Broken::Retention => &["never got broadcast", "old broadcasts", "the wait for broadcast"],
            Broken::Judging | Broken::Repair | Broken::Farewell => &["never got broadcast", "old broadcasts"],
            Broken::Numbers => &["for the second time"],
            Broken::Mail => &["arrived twice"],
            Broken::Refusals => &["never arrived at"],
        }
    }
}

impl Rule for system::Rule {
    fn symptoms(self) -> &'static [&'static str] {
        match self {
            system::Rule::Lock(rule) => rule.symptoms(),
            system::Rule::Update(rule) => rule.symptoms(),
            system::Rule::Messages(rule) => rule.symptoms(),
            system::Rule::SyncedVoters => NOT_LINEARIZABLE,
            system::Rule::Health => &["silent failure"],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_that_the_rule_prevents_counts_as_its_detection() {
        let summary = play_without(0..9, 1, Some(LockRule::SaveFirst), |seed, without| {
            let failure = match seed {
                0 => without.map(|_| "host 3 lost a lock"),
                1 => Some("key 1 is held twice"),
                _ => without.map(|_| "key 1 is held twice"),
            };
            (Figures::default(), failure.map(str::to_owned))
        });
        assert_eq!((summary.failures[0].0, summary.figures.of("unrelated failures")), (2, 2));
    }
}
