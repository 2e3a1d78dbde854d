//! Health checks, which evaluate the engine's signals and the socket diagnostics.

mod causes;
mod finding;
mod watch;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hearsay_proto::gossip::{HealthSignals, Sign};

use crate::error::Error;
use crate::os::descriptors;
use crate::os::memory::{self, Memory};
use crate::shared::Shared;
use causes::{
    add_clock_findings, add_stream_findings, add_unresponsive_findings, bootstrap_findings, death_findings,
    detection_finding, discard_findings, divergence_finding, latency_finding,
};
pub use finding::Finding;
use finding::{finding, mismatch_code, ms};
pub(crate) use watch::watch;

/// Minimum time between two health checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a seed may respond over TCP but not over UDP before its UDP port is reported as blocked. The seed
/// may have just started, and the next join request (HELLO) reaches it within this time.
const HELLO_DELAY_MAX: Duration = Duration::from_secs(10);
/// Maximum number of members to list by name for one health problem.
const REPORTED_NAMES_MAX: usize = 8;
/// How long the replica must lag behind its peers before that is reported.
const REPLICA_LAG_THRESHOLD: Duration = Duration::from_secs(30);
/// The driver is reported as stuck when it misses a deadline by this much.
const DRIVER_STUCK_THRESHOLD: Duration = Duration::from_secs(10);

/// The health of one member.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Health {
    /// Whether the driver is meeting its deadlines.
    pub live: bool,
    /// Whether the member has joined and received the cluster's state, or found no member to join.
    pub joined: bool,
    /// The current problems, most important first.
    pub findings: Vec<Finding>,
}

/// The input of a health check, which also steers the probes and the engine.
pub(crate) struct Observations {
    signals: HealthSignals,
    /// See [`Finding::unjoinable`].
    unjoinable: Vec<(SocketAddr, Sign)>,
}

/// Records the limits that the engine has reached, and forgets the failed connections that have another explanation.
fn refresh_evidence(shared: &Shared, lacks_descriptors: bool) -> Result<(), Error> {
    let failing = shared.diagnostics.failing_addresses();
    let explained = shared.with(|gossip, at| {
        gossip.take_reached_limits().for_each(|limit| shared.limits.record(limit));
        // A confirmed failure survives a lost heartbeat, or the report would flap on a lossy network.
        let is_explained = |&(to, is_confirmed): &(SocketAddr, bool)| {
            lacks_descriptors || gossip.live_at(to).is_none() || !is_confirmed && !gossip.answers_at(at, to)
        };
        Vec::from_iter(failing.into_iter().filter(is_explained).map(|(to, _)| to))
    })?;
    shared.diagnostics.forget_failures(&explained);
    Ok(())
}

/// Runs a health check. Returns the result, and the observations from which it was derived.
///
/// # Errors
/// [`Error::Stopped`]; [`Error::Failed`].
pub(crate) fn check(shared: &Shared) -> Result<(Health, Observations), Error> {
    let now = Instant::now();
    // Without descriptors, a failed connection says nothing about the peer's port or this member's.
    let lacks_descriptors = shared.limits.lacks_descriptors(now);
    refresh_evidence(shared, lacks_descriptors)?;
    let mut streams = shared.diagnostics.failing_peers(now);
    streams.retain(|stream| stream.confirmed_at.is_some());
    let ((signals, is_last_member), streams, locks, unequal, behind) = shared.with(|gossip, at| {
        let named = streams.into_iter().filter_map(|s| gossip.live_at(s.address).map(|m| (s, m)));
        let named: Vec<_> = named.map(|(s, member)| (s, member.name().to_string())).collect();
        let signals = (gossip.health_signals(at), gossip.is_last_member());
        (signals, named, gossip.locks_problem(), gossip.divergences(at), gossip.behind(at))
    })?;
    let mut findings = Vec::new();
    if signals.late > DRIVER_STUCK_THRESHOLD {
        findings.push(finding("stuck", true).fact("lateMs", ms(signals.late)));
    }
    if lacks_descriptors {
        let found = finding("out-of-descriptors", true);
        findings
            .push(descriptors::limit().into_iter().fold(found, |found, max| found.fact("max", max as f64)));
    }
    add_unresponsive_findings(shared, now, &signals, &mut findings);
    findings.extend(signals.looped_seed.map(|seed| finding("seed-loops", false).with_address(seed)));
    findings.extend(signals.awaited_members.map(|(met, expected)| {
        finding("awaiting-members", true).fact("members", met as f64).fact("expected", expected as f64)
    }));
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
    if let Some(dropped) = shared.diagnostics.drops_during_overload() {
        let cause = if shared.diagnostics.is_short_of_bandwidth() { "bandwidth" } else { "cpu" };
        let found = finding("overload", true).with_detail(cause).fact("dropped", dropped as f64);
        findings.push(found.fact("backlogAgeMs", ms(signals.backlog)));
    }
    let reached = shared.limits.recently_reached(now).into_iter();
    findings.extend(
        reached.map(|(what, max)| finding("limit-reached", false).with_detail(what).fact("max", max as f64)),
    );
    findings
        .extend(shared.with(|gossip, _| death_findings(&signals.lost, |id| gossip.has_exit_evidence(id)))?);
    findings.extend(signals.refused_as_full.iter().map(|(name, address)| {
        finding("members-full", name.is_none()).with_member(name.as_ref()).with_address(*address)
    }));
    // A joining member can learn of the voters before it has their records.
    findings.extend(locks.map(|missing| finding("no-lock-quorum", signals.joined).with_detail(missing)));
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
    if let Some((size, by)) = signals.exceeded_size {
        findings.push(finding("deployment-size-exceeded", false).with_detail(by).fact("size", size as f64));
    }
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
    if let Some(memory) = memory::cached_usage(signals.store_bytes).filter(Memory::is_low) {
        let found = finding("memory-low", memory.is_out()).fact("limitBytes", memory.limit as f64);
        findings.push(
            found.fact("leftBytes", memory.left() as f64).fact("storeBytes", signals.store_bytes as f64),
        );
    }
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
    let unjoinable = findings.iter().filter_map(Finding::unjoinable).collect();
    if is_last_member {
        findings.retain(|found| !matches!(found.code, "seed-silent" | "seed-unresolved" | "seed-loops"));
    }
    let joined = signals.joined && !signals.has_slow_clock;
    let health = Health { live: signals.late <= DRIVER_STUCK_THRESHOLD, joined, findings };
    Ok((health, Observations { signals, unjoinable }))
}
