//! Turns each kind of evidence into findings.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hearsay_proto::RoundTrip;
use hearsay_proto::UnverifiedValues;
use hearsay_proto::entry::NAMESPACED;
use hearsay_proto::gossip::{
    BootstrapProblem, ClockOff, DiscardReason, EarlierVoter, Gossip, HealthSignals, Lost,
};
use hearsay_proto::member::MemberId;
use hearsay_proto::record::Tree;
use hearsay_proto::time::Now;

use super::finding::{FACT_ACCEPTS_TCP, FACT_ANSWERS_TCP, FACT_SHARED, Finding, finding, mismatch_code, ms};
use super::{HELLO_DELAY_MAX, REPORTED_NAMES_MAX};
use crate::error::Error;
use crate::net::diagnostics::{Diagnosis, FailingPeer};
use crate::shared::Shared;

/// Maximum unresponsive seeds to report.
const SILENT_SEEDS_MAX: usize = 4;
/// How long atomic updates must have waited for missing voters before that is reported. Every restart from
/// disk causes a brief wait.
const AWAITED_VOTERS_DELAY: Duration = Duration::from_secs(3);
/// A delay of failure detection is reported once it about doubles the default detection time.
const DETECTION_DELAY_THRESHOLD: Duration = Duration::from_secs(5);
/// The deaths that one partition causes are usually this close together.
const PARTITION_SPREAD: Duration = Duration::from_secs(30);

/// Returns the problems of the group of lock voters: it is not bootstrapped, it was merged with another
/// group, or its voters have exited with updates that this member may lack.
pub(super) fn bootstrap_findings(gossip: &mut Gossip, now: Now) -> Vec<Finding> {
    let problem = gossip.bootstrap_problem().filter(|_| gossip.may_serve());
    let no_group = problem.map_or(Vec::new(), |problem| no_group_findings(problem, gossip, now));
    let diskless = gossip.voters_without_storage();
    let diskless = (!diskless.is_empty())
        .then(|| finding("voters-without-storage", false).with_detail(diskless.join(", ")));
    let only_seed = gossip.is_only_seed(now).then(|| finding("only-seed", false));
    let merged =
        gossip.groups_merged(now).map(|ago| finding("lock-groups-merged", false).fact("agoMs", ms(ago)));
    let lost = gossip.updates_lost(now).map(|ago| finding("updates-lost", false).fact("agoMs", ms(ago)));
    let awaited = gossip.awaited_voters(now).filter(|(_, waited)| *waited >= AWAITED_VOTERS_DELAY);
    let catch_up = gossip
        .awaited_catch_up(now)
        .filter(|waited| awaited.is_none() && *waited >= AWAITED_VOTERS_DELAY)
        .map(|waited| finding("updates-waiting", true).fact("waitedMs", ms(waited)));
    let awaited = awaited.into_iter().flat_map(|(names, waited)| {
        let found =
            move |name| finding("updates-waiting", true).with_member(Some(name)).fact("waitedMs", ms(waited));
        names.into_iter().map(found)
    });
    let warnings = diskless.into_iter().chain(only_seed);
    no_group.into_iter().chain(merged).chain(lost).chain(awaited).chain(catch_up).chain(warnings).collect()
}

/// A finding names a member only if `forceLeave` for that member helps. With manual bootstrap, a cluster that uses no
/// locks is healthy without voters, so that finding is an error only while a call waits.
fn no_group_findings(problem: BootstrapProblem, gossip: &Gossip, now: Now) -> Vec<Finding> {
    let is_call_waiting = gossip.has_stalled_call(now);
    let wait = match problem {
        BootstrapProblem::Manual => return vec![finding("locks-not-bootstrapped", is_call_waiting)],
        BootstrapProblem::NoQuorum(missing) => {
            return vec![finding("no-lock-quorum", true).with_detail(missing)];
        }
        BootstrapProblem::EarlierVoters(wait) => wait,
    };
    let found = finding("no-lock-quorum", is_call_waiting || gossip.is_restart_overdue(now));
    if !wait.is_force_leave_enough() {
        return vec![found.with_detail(wait.describe(&wait.voters))];
    }
    let for_voter = |voter: &EarlierVoter| {
        let found = found.clone().with_detail(wait.describe(std::slice::from_ref(voter)));
        let found = found.with_reason_if(voter.has_namesake, "name-reused");
        found.with_member(voter.name.as_ref()).fact("hadStorage", f64::from(u8::from(!voter.is_diskless)))
    };
    wait.voters.iter().map(for_voter).collect()
}

/// Of a key in a namespace, only the namespace is named, because the key can be a secret such as a session ID.
fn unverified_finding(values: &UnverifiedValues) -> Finding {
    let name =
        |key: &[u8]| match key.strip_prefix(NAMESPACED).and_then(|rest| rest.split(|byte| *byte == 0).next())
        {
            Some(namespace) => format!("keys of the namespace {:?}", String::from_utf8_lossy(namespace)),
            None => format!("{:?}", String::from_utf8_lossy(key)),
        };
    let mut names: Vec<String> = values.keys.iter().map(|key| name(key)).collect();
    names.sort();
    names.dedup();
    finding("deletes-unverified", false).fact("values", values.count as f64).with_detail(names.join(", "))
}

/// Reports the results of a merge: values that may have been deleted, and the discarded entries, with the file
/// that has them or the error that prevented it.
pub(super) fn discard_findings(shared: &Shared) -> Result<Vec<Finding>, Error> {
    let (discarded, now) = shared.with(|gossip, at| (gossip.discarded(at), at.mono))?;
    let values = shared.with(|gossip, at| gossip.unverified_values(at))?;
    let mut findings = Vec::from_iter((values.count > 0).then(|| unverified_finding(&values)));
    let Some(last) = discarded.iter().map(|of| of.at).max() else { return Ok(findings) };
    let count = |reason| discarded.iter().find(|of| of.reason == reason).map_or(0.0, |of| of.entries as f64);
    let found = finding("entries-discarded", false)
        .fact("afterAbsence", count(DiscardReason::LongAbsence))
        .fact("youngUpdates", count(DiscardReason::YoungHistory))
        .fact("agoMs", ms(now.since(last)));
    findings.push(match shared.saved.borrow().discard_file.clone() {
        Some(Ok(path)) => found.with_detail(path),
        Some(Err(error)) => found.with_detail(error).fact("saveFailed", 1.0),
        None => found,
    });
    Ok(findings)
}

/// Names one of the members that are too far away. It is the first by name, because jitter reorders their
/// round trips, and each change would be reported as a new problem.
pub(super) fn latency_finding(signals: &HealthSignals) -> Option<Finding> {
    let (name, round_trip) = signals.out_of_range.iter().min()?;
    let found = finding("high-latency", false).with_member(Some(name)).fact("roundTripMs", ms(*round_trip));
    let found = found.fact("supportedMs", ms(RoundTrip::SUPPORTED.duration()));
    Some(found.fact("members", signals.out_of_range.len() as f64))
}

pub(super) fn detection_finding(signals: &HealthSignals) -> Option<Finding> {
    (signals.detection_delay >= DETECTION_DELAY_THRESHOLD)
        .then(|| finding("detection-delayed", false).fact("delayMs", ms(signals.detection_delay)))
}

/// Adds a finding for each member or seed from which no datagrams arrive, with the reason if it is known.
pub(super) fn add_unresponsive_findings(
    shared: &Shared,
    now: Instant,
    signals: &HealthSignals,
    findings: &mut Vec<Finding>,
) {
    for (name, address) in &signals.no_datagram {
        findings.push(finding("udp-closed", false).with_member(Some(name)).with_address(*address));
    }
    if let Some(silence) = signals.silence {
        let found = finding("isolated", true).fact("silentMs", ms(silence));
        findings.push(found.fact("living", signals.others as f64).fact("dead", signals.dead as f64));
    } else {
        findings.extend(signals.unreachable.iter().take(REPORTED_NAMES_MAX).map(|(member, lasting)| {
            let found = finding("member-unreachable", false)
                .with_member(Some(member.name()))
                .with_address(member.address());
            found.fact("sinceMs", ms(*lasting))
        }));
    }
    let waits = |found: Finding| if signals.waits { found.fact("waits", 1.0) } else { found };
    for (seed, error) in signals.unresolved_seeds.iter().take(SILENT_SEEDS_MAX) {
        let found = Finding { address: Some(seed.clone()), ..finding("seed-unresolved", true) };
        let found = found.with_reason_if(error.is_beyond_loopback, "beyond-loopback");
        findings.push(waits(found.with_detail(&error.text)));
    }
    let seeds = signals.silent_seeds.iter().map(|&seed| {
        let found = match shared.diagnostics.diagnosis(now, seed) {
            None => finding("seed-silent", true),
            Some((lasting, Diagnosis::Member)) if lasting < HELLO_DELAY_MAX => {
                finding("seed-silent", true).fact(FACT_ANSWERS_TCP, ms(lasting))
            }
            Some((_, Diagnosis::Member)) => finding("udp-closed", true),
            Some((_, Diagnosis::Mismatch(mismatch))) => finding(mismatch_code(mismatch), true),
            // A member with keys never responds to an unauthenticated sender, so a silent rejection indicates
            // a key mismatch.
            Some((_, Diagnosis::Rejected)) if shared.sealer.has_keys() => finding("key-differs", true),
            Some((_, Diagnosis::Rejected)) => finding("key-missing-here", true),
            Some((_, Diagnosis::Unresponsive)) => finding("seed-silent", true)
                .fact(FACT_ACCEPTS_TCP, 1.0)
                .with_detail("it accepts connections but does not reply: its process may be paused"),
            Some((_, Diagnosis::EmptyProxy)) => finding("seed-silent", true)
                .with_detail("it closes every connection: a proxy listens there, with no member behind it"),
            Some((_, Diagnosis::Unreachable(why))) => finding("seed-silent", true).with_detail(why),
        };
        waits(found.with_address(seed))
    });
    // A member that has peers does not need every seed to respond. It reports only seeds with different
    // encryption keys, which indicate a split cluster.
    let shown = seeds.filter(|found| signals.is_alone || found.has_other_keys());
    // Another backend responds at a shared address, so that seed is not silent.
    let shared_seeds = signals.unjoinable_seeds.iter().filter(|at| signals.searched_seeds.contains(at));
    let rejecting =
        shared_seeds.map(|at| finding("key-differs", true).with_address(*at).fact(FACT_SHARED, 1.0));
    findings.extend(shown.chain(rejecting).take(SILENT_SEEDS_MAX));
}

/// Reports the dead members. Several that vanished together, without evidence of an exit, suggest a partition.
pub(super) fn death_findings(lost: &[Lost], has_exited: impl Fn(MemberId) -> bool) -> Vec<Finding> {
    let vanished: Vec<&Lost> = lost.iter().filter(|member| !has_exited(member.id)).collect();
    let describe = |member: &Lost| {
        let found = finding("member-dead", false).with_member(Some(&member.name));
        let found = found.with_address(member.address).fact("deadMs", ms(member.lasting));
        if has_exited(member.id) {
            return found;
        }
        let together =
            vanished.iter().filter(|other| other.lasting.abs_diff(member.lasting) <= PARTITION_SPREAD);
        found.fact("vanished", together.count() as f64)
    };
    lost.iter().map(describe).collect()
}

/// Adds a finding for each peer that is reachable over UDP but not over TCP.
pub(super) fn add_stream_findings(
    signals: &HealthSignals,
    streams: Vec<(FailingPeer, String)>,
    findings: &mut Vec<Finding>,
) {
    if !signals.no_stream.is_empty() {
        let names: Vec<&str> = signals.no_stream.iter().map(|name| &**name).collect();
        let found = finding("tcp-closed", true).fact("members", names.len() as f64);
        findings.push(found.with_detail(names.join(", ")));
    }
    if signals.silence.is_some() {
        return;
    }
    // If streams to all peers fail, this member is impaired, because some data travels only over streams.
    let own = streams.len() >= signals.others;
    findings.extend(streams.into_iter().map(|(stream, name)| {
        let found = finding("tcp-unreachable", own).with_member(Some(name)).with_address(stream.address);
        found.fact("failures", stream.failures as f64).fact("sinceMs", ms(stream.lasting))
    }));
}

/// Reports peers whose replicas still differ after anti-entropy. This member is considered at fault if it
/// differs from several peers, or if it has only one peer, so that the fault cannot be attributed.
pub(super) fn divergence_finding(others: usize, unequal: &[(Arc<str>, Tree, Duration)]) -> Option<Finding> {
    let (first, _, lasting) = unequal.first()?;
    let names: BTreeSet<&str> = unequal.iter().map(|(name, ..)| &**name).collect();
    let own = others == 1 || names.len() > 1;
    let found = finding("state-differs", own).fact("lastingMs", ms(*lasting));
    let names: Vec<&str> = names.into_iter().take(REPORTED_NAMES_MAX).collect();
    Some(found.with_member((!own).then_some(first)).with_detail(names.join(", ")))
}

pub(super) fn add_clock_findings(signals: &HealthSignals, findings: &mut Vec<Finding>) {
    if signals.stamps_ahead > Duration::ZERO {
        findings.push(finding("clock-off", true).fact("refusedForMs", ms(signals.stamps_ahead)));
    }
    findings.extend(signals.clocks.iter().map(|(off, name)| {
        match off {
            ClockOff::Own(ms) => finding("clock-off", true).fact("aheadMs", *ms as f64),
            // This member has peers that accept its clock, so the other member's clock is at fault and keeps
            // that member from joining.
            ClockOff::Far(name, at, ms) if signals.others > 0 => finding("clock-off", false)
                .with_member(Some(name))
                .with_address(*at)
                .fact("aheadMs", -*ms as f64),
            ClockOff::Far(name, at, ms) => finding("clocks-differ", !signals.joined)
                .with_member(Some(name))
                .with_address(*at)
                .fact("aheadMs", *ms as f64),
            ClockOff::Member(_, ms) => {
                finding("clock-off", false).with_member(name.as_ref()).fact("aheadMs", *ms as f64)
            }
            ClockOff::Unclear(_, ms) => finding("clocks-differ", !signals.joined)
                .with_member(name.as_ref())
                .fact("aheadMs", *ms as f64),
        }
    }));
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn divergence_is_attributed_to_this_member_if_it_differs_from_several_peers() {
        let at = |name: &str, tree| (Arc::from(name), tree, Duration::from_secs(90));
        let reported = |others, unequal: &[_]| {
            let found = divergence_finding(others, unequal);
            found.map(|found| (found.own, found.member, found.detail.unwrap_or_default()))
        };
        assert_eq!(reported(5, &[]), None);
        let one = [at("c", Tree::Entries), at("c", Tree::Members)];
        assert_eq!(reported(5, &one), Some((false, Some("c".to_owned()), "c".to_owned())));
        assert_eq!(reported(1, &one), Some((true, None, "c".to_owned())), "the fault cannot be attributed");
        let two = [at("c", Tree::Entries), at("b", Tree::Entries)];
        assert_eq!(reported(5, &two), Some((true, None, "b, c".to_owned())));
    }

    #[test]
    fn only_members_that_died_together_without_a_known_exit_count_as_vanished() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let lost = [(1, 5), (2, 9), (3, 9), (4, 600)].map(|(id, secs)| Lost {
            id: MemberId(id),
            name: "m".into(),
            address,
            lasting: Duration::from_secs(secs),
        });
        let vanished = |found: Finding| found.facts.iter().find(|(name, _)| *name == "vanished").map(|f| f.1);
        let counts = Vec::from_iter(death_findings(&lost, |id| id == MemberId(3)).into_iter().map(vanished));
        assert_eq!(counts, [Some(2.0), Some(2.0), None, Some(1.0)]);
    }

    #[test]
    fn unverified_keys_are_named_as_plain_text_and_without_secrets() {
        let session = |id: &[u8]| [NAMESPACED, b"sessions\0", id].concat().into();
        let keys = vec![session(b"a"), Arc::from(*b"job/\x1b\n"), session(b"b")];
        let detail = unverified_finding(&UnverifiedValues { count: 3, keys }).detail;
        assert_eq!(detail.as_deref(), Some(r#""job/\u{1b}\n", keys of the namespace "sessions""#));
    }

    #[test]
    fn delayed_detection_is_a_warning_from_five_seconds() {
        let reported = |ms| {
            let signals = HealthSignals { detection_delay: Duration::from_millis(ms), ..Default::default() };
            detection_finding(&signals).map(|found| (found.code, found.own, found.facts))
        };
        assert_eq!(reported(4_999), None);
        assert_eq!(reported(5_000), Some(("detection-delayed", false, vec![("delayMs", 5_000.0)])));
    }
}
