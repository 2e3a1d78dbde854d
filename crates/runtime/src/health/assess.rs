//! Reads the evidence for a health check, and lists the findings in their order of importance.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hearsay_proto::gossip::HealthSignals;

use super::causes::{
    add_clock_findings, add_stream_findings, add_unresponsive_findings, bootstrap_findings, death_findings,
    detection_finding, discard_findings, divergence_finding, latency_finding,
};
use super::finding::{Finding, finding, mismatch_code, ms};
use super::{DRIVER_STUCK_THRESHOLD, Health, Observations, REPORTED_NAMES_MAX};
use crate::error::Error;
use crate::os::descriptors;
use crate::os::memory::{self, Memory};
use crate::shared::Shared;

/// How long the replica must lag behind its peers before that is reported.
const REPLICA_LAG_THRESHOLD: Duration = Duration::from_secs(30);

/// Derives the member's health from the current evidence, which it leaves as it is.
pub(super) fn assess(
    shared: &Shared,
    now: Instant,
    lacks_descriptors: bool,
) -> Result<(Health, Observations), Error> {
    let mut streams = shared.diagnostics.failing_peers(now);
    streams.retain(|stream| stream.confirmed_at.is_some());
    let ((signals, is_last_member), streams, locks, unequal, behind) = shared.with(|gossip, at| {
        let named = streams.into_iter().filter_map(|s| gossip.live_at(s.address).map(|m| (s, m)));
        let named: Vec<_> = named.map(|(s, member)| (s, member.name().to_string())).collect();
        let signals = (gossip.health_signals(at), gossip.is_last_member());
        (signals, named, gossip.locks_problem(), gossip.divergences(at), gossip.behind(at))
    })?;
    let mut findings = Vec::new();
    add_process_findings(&signals, lacks_descriptors, &mut findings);
    add_unresponsive_findings(shared, now, &signals, &mut findings);
    add_join_findings(&signals, &mut findings);
    if !lacks_descriptors {
        add_stream_findings(&signals, streams, &mut findings);
    }
    add_clock_findings(&signals, &mut findings);
    findings.extend(latency_finding(&signals));
    findings.extend(detection_finding(&signals));
    findings.extend(divergence_finding(signals.others, &unequal));
    if behind >= REPLICA_LAG_THRESHOLD {
        findings.push(finding("state-behind", false).fact("behindMs", ms(behind)));
    }
    add_load_findings(shared, now, &signals, &mut findings);
    add_member_findings(shared, &signals, &mut findings)?;
    add_lock_findings(shared, &signals, locks, &mut findings)?;
    add_recovery_findings(shared, &mut findings)?;
    add_store_findings(&signals, &mut findings);
    findings.extend(memory_finding(&signals));
    add_traffic_findings(shared, now, &mut findings);
    let unjoinable = findings.iter().filter_map(Finding::unjoinable).collect();
    if is_last_member {
        findings.retain(|found| !matches!(found.code, "seed-silent" | "seed-unresolved" | "seed-loops"));
    }
    let health = Health { live: signals.late <= DRIVER_STUCK_THRESHOLD, joined: signals.joined, findings };
    Ok((health, Observations { signals, unjoinable }))
}

/// A stuck driver, and a lack of file descriptors.
fn add_process_findings(signals: &HealthSignals, lacks_descriptors: bool, findings: &mut Vec<Finding>) {
    if signals.late > DRIVER_STUCK_THRESHOLD {
        findings.push(finding("stuck", true).fact("lateMs", ms(signals.late)));
    }
    if lacks_descriptors {
        let found = finding("out-of-descriptors", true);
        findings
            .push(descriptors::limit().into_iter().fold(found, |found, max| found.fact("max", max as f64)));
    }
}

/// What keeps this member from finding or forming a cluster, although the network works.
fn add_join_findings(signals: &HealthSignals, findings: &mut Vec<Finding>) {
    findings.extend(signals.looped_seed.map(|seed| finding("seed-loops", false).with_address(seed)));
    findings.extend(signals.awaited_members.map(|(met, expected)| {
        finding("awaiting-members", true).fact("members", met as f64).fact("expected", expected as f64)
    }));
}

/// Overload, and the limits that were reached recently.
fn add_load_findings(shared: &Shared, now: Instant, signals: &HealthSignals, findings: &mut Vec<Finding>) {
    if let Some(dropped) = shared.diagnostics.drops_during_overload() {
        let cause = if shared.diagnostics.is_short_of_bandwidth() { "bandwidth" } else { "cpu" };
        let found = finding("overload", true).with_detail(cause).fact("dropped", dropped as f64);
        findings.push(found.fact("backlogAgeMs", ms(signals.backlog)));
    }
    let reached = shared.limits.recently_reached(now).into_iter();
    findings.extend(
        reached.map(|(what, max)| finding("limit-reached", false).with_detail(what).fact("max", max as f64)),
    );
}

/// Members that are dead, or were rejected because the member table is full.
fn add_member_findings(
    shared: &Shared,
    signals: &HealthSignals,
    findings: &mut Vec<Finding>,
) -> Result<(), Error> {
    findings
        .extend(shared.with(|gossip, _| death_findings(&signals.lost, |id| gossip.has_exit_evidence(id)))?);
    findings.extend(signals.refused_as_full.iter().map(|(name, address)| {
        finding("members-full", name.is_none()).with_member(name.as_ref()).with_address(*address)
    }));
    Ok(())
}

/// What stops or endangers the locks. `no_quorum` describes why they have no quorum.
fn add_lock_findings(
    shared: &Shared,
    signals: &HealthSignals,
    no_quorum: Option<String>,
    findings: &mut Vec<Finding>,
) -> Result<(), Error> {
    // A joining member can learn of the voters before it has their records.
    findings.extend(no_quorum.map(|missing| finding("no-lock-quorum", signals.joined).with_detail(missing)));
    if let Some(risk) = shared.with(|gossip, at| gossip.quorum_risk(at))? {
        let found =
            finding("quorum-at-risk", false).with_detail(risk.detail).fact("voters", risk.voters as f64);
        findings.push(found.fact("votersThere", risk.voters_there as f64));
    }
    if let Some(mismatch) = shared.with(|gossip, at| gossip.profile_mismatch(at))? {
        let found = finding("profiles-differ", false).with_member(Some(mismatch.member));
        let found = found.with_detail(if mismatch.is_wan { "wan" } else { "lan" });
        findings.push(found.fact("peers", mismatch.peers as f64));
    }
    let late_writers = shared.with(|gossip, at| gossip.late_lock_writers(at))?;
    findings.extend(late_writers.into_iter().take(REPORTED_NAMES_MAX).map(|(name, waited)| {
        finding("lock-writes-missing", false).with_member(Some(name)).fact("waitedMs", ms(waited))
    }));
    if let Some((size, by)) = signals.exceeded_size {
        findings.push(finding("deployment-size-exceeded", false).with_detail(by).fact("size", size as f64));
    }
    Ok(())
}

/// What this member still awaits, or has lost, after a start, an absence or the exit of peers.
fn add_recovery_findings(shared: &Shared, findings: &mut Vec<Finding>) -> Result<(), Error> {
    let awaited = shared.with(|gossip, at| gossip.awaited_sources(at))?;
    findings.extend(
        awaited
            .iter()
            .map(|(name, at)| finding("state-incomplete", true).with_member(Some(name)).with_address(*at)),
    );
    findings.extend(shared.with(bootstrap_findings)?);
    let missing = shared.with(|gossip, at| gossip.missing_update_values(at))?;
    if missing > 0 {
        findings.push(finding("update-value-missing", false).fact("keys", missing as f64));
    }
    findings.extend(discard_findings(shared)?);
    let refuted = shared.with(|gossip, at| gossip.refuted_exits(at))?;
    findings.extend(
        refuted
            .iter()
            .map(|(name, at)| finding("exit-refuted", false).with_member(Some(name)).with_address(*at)),
    );
    Ok(())
}

/// Stores and namespaces that are full, or soon will be.
fn add_store_findings(signals: &HealthSignals, findings: &mut Vec<Finding>) {
    if signals.store_full {
        let found = finding("store-full", true).fact("refused", signals.entries_refused as f64);
        findings.push(match &signals.filled_by {
            Some((namespace, usage)) => found.with_namespace_usage(namespace, usage),
            None => found,
        });
    } else if let Some(filling) = signals.filling {
        let found =
            finding("store-filling", false).with_detail(filling.limit).fact("max", filling.max as f64);
        let found =
            found.fact("used", filling.used as f64).fact("byTombstones", filling.by_tombstones as f64);
        findings
            .push(filling.full_in.into_iter().fold(found, |found, time| found.fact("fullInMs", ms(time))));
    }
    let full_members = signals.full_members.iter().take(REPORTED_NAMES_MAX);
    findings.extend(full_members.map(|name| finding("writes-refused", false).with_member(Some(name))));
    findings.extend(signals.quotas_reached.iter().map(|(namespace, usage, quota)| {
        let limits = [("entriesMax", quota.entries_max), ("bytesMax", quota.bytes_max)];
        let set = limits.into_iter().filter(|&(_, max)| max != usize::MAX);
        let found = finding("quota-reached", false).with_namespace_usage(namespace, usage);
        let found = found.fact("tombstoneBytes", usage.tombstone_bytes as f64);
        set.fold(found, |found, (name, max)| found.fact(name, max as f64))
    }));
}

fn memory_finding(signals: &HealthSignals) -> Option<Finding> {
    let memory = memory::cached_usage(signals.store_bytes).filter(Memory::is_low)?;
    let found = finding("memory-low", memory.is_out()).fact("limitBytes", memory.limit as f64);
    Some(found.fact("leftBytes", memory.left() as f64).fact("storeBytes", signals.store_bytes as f64))
}

/// Packets and connections from senders that are not authenticated members of this cluster.
fn add_traffic_findings(shared: &Shared, now: Instant, findings: &mut Vec<Finding>) {
    for (mismatch, mismatches) in shared.diagnostics.mismatches(now) {
        let from: Vec<String> = mismatches.examples.iter().map(SocketAddr::to_string).collect();
        let found = finding(mismatch_code(mismatch), false).fact("packets", mismatches.count as f64);
        let found = Finding { address: from.first().cloned(), ..found };
        findings.push(if from.len() > 1 { found.with_detail(from.join(", ")) } else { found });
    }
    if let Some((connections, from)) = shared.unauthenticated.problem(now) {
        let found = finding("idle-connections", false).fact("connections", connections as f64);
        findings.push(Finding { address: Some(from.to_string()), ..found });
    }
}
