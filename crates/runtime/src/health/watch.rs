//! The task that runs a health check every one to two seconds, when the driver is awake anyway. It probes
//! addresses over TCP where datagrams or streams fail.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hearsay_proto::gossip::{Gossip, SeedMismatch, Sign};
use tokio::task::JoinSet;

use super::finding::Finding;
use super::{DRIVER_STUCK_THRESHOLD, HELLO_DELAY_MAX, Observations, check};
use crate::listener::Listener;
use crate::net::diagnostics::{Diagnosis, SAMPLE_INTERVAL};
use crate::os::reclaim::TrimSchedule;
use crate::seal::Mismatch;
use crate::shared::Shared;
use crate::stream::StreamContext;
use crate::tasks::{reclaim, seeds};

/// Minimum time between two diagnostic TCP probes of the same address.
const PROBE_INTERVAL_MIN: Duration = Duration::from_secs(15);
/// Maximum number of diagnostic TCP probes that run concurrently.
const CONCURRENT_PROBES_MAX: usize = 3;

/// Runs a health check about once a second until the member stops, and notifies the listener when the set of
/// problems changes.
pub(crate) async fn watch(streams: StreamContext, listener: Arc<dyn Listener>) {
    let shared = streams.shared.clone();
    let (mut inquiries, mut inquired) = (JoinSet::new(), Vec::<(Instant, SocketAddr)>::new());
    let mut blamed = Vec::<SocketAddr>::new();
    let mut sampled_at = Instant::now();
    let (mut reported, mut checked_at) = (Vec::new(), Instant::now());
    let mut trims = TrimSchedule::default();
    while !shared.is_stopping() {
        shared.each_second.notified().await;
        while inquiries.try_join_next().is_some() {}
        let now = Instant::now();
        if now >= sampled_at + SAMPLE_INTERVAL {
            sampled_at = now;
            sample_load(&shared);
        }
        expire_probes(&shared, now, &mut inquired);
        reclaim::tick(&shared, &mut trims).await;
        seeds::send_from_new_ports(&shared);
        let Ok((health, Observations { signals, unjoinable })) = check(&shared) else { return };
        if !signals.store_full && signals.entries_refused > 0 {
            let _ = shared.with(|gossip, _| gossip.clear_rejections());
        } else if signals.entries_refused > 0 {
            let _ = shared.with(Gossip::repeat_store_full);
            shared.wake.set();
        }
        for (address, sign) in unjoinable {
            let _ = shared.with(|gossip, now| gossip.record_unjoinable(now, address, sign));
        }
        let mut to_inquire = signals.silent_seeds;
        to_inquire.extend(signals.awaited_seeds);
        // Each connection to a shared address may reach another backend, so these probes repeat.
        inquired.retain(|(_, address)| !signals.searched_seeds.contains(address));
        to_inquire.extend(&signals.searched_seeds);
        if signals.silence.is_some() {
            to_inquire.extend(shared.with(|gossip, _| gossip.pick_peer_addresses(1)).unwrap_or_default());
        }
        // Only a few probes run at a time, so the failing peers take turns.
        let mut failing = shared.diagnostics.failing_peers(now);
        failing.sort_by_key(|stream| stream.confirmed_at);
        to_inquire.extend(failing.iter().map(|stream| stream.address));
        // A probe that reaches a peer withdraws the report of its closed port.
        for address in blamed.drain(..).filter(|at| failing.iter().all(|stream| stream.address != *at)) {
            inquired.retain(|(_, inquired_address)| *inquired_address != address);
            to_inquire.push(address);
        }
        blamed.extend(
            failing.iter().filter(|stream| stream.confirmed_at.is_some()).map(|stream| stream.address),
        );
        for address in to_inquire {
            if inquiries.len() >= CONCURRENT_PROBES_MAX
                || inquired.iter().any(|(_, inquired_address)| *inquired_address == address)
            {
                continue;
            }
            inquired.push((now, address));
            let (streams, is_shared) = (streams.clone(), signals.searched_seeds.contains(&address));
            inquiries.spawn(async move {
                let diagnosis = streams.probe_address(address, is_shared).await;
                // Members with the same wrong key would found a cluster before the next health check.
                if rejects_keys(&diagnosis) {
                    let _ = streams
                        .shared
                        .with(|gossip, now| gossip.record_unjoinable(now, address, Sign::Rejection));
                }
                let shared = &streams.shared;
                let _ = shared
                    .with(|gossip, now| gossip.record_seed_mismatch(now, address, mismatch_of(&diagnosis)));
                shared.diagnostics.record_diagnosis(Instant::now(), address, diagnosis);
                if shared.diagnostics.confirm_failures(now, address) {
                    let _ = shared.with(|gossip, now| gossip.report_no_stream(now, address));
                    shared.wake.set();
                }
            });
        }
        let keys: Vec<_> = health.findings.iter().map(Finding::key).collect();
        // Also notify after a long gap between checks: the event loop was stuck and has recovered, which no
        // check could observe.
        if keys != reported || checked_at.elapsed() > DRIVER_STUCK_THRESHOLD {
            reported = keys;
            listener.problems_changed();
        }
        checked_at = Instant::now();
    }
}

/// Removes the addresses that may be probed again from `inquired`, which has the time of each probe.
///
/// A member that responds only over TCP may be starting or leaving. That result must not turn into `udp-closed`, so
/// it is checked again in time, and is dropped when the member joins.
fn expire_probes(shared: &Shared, now: Instant, inquired: &mut Vec<(Instant, SocketAddr)>) {
    inquired.retain(|&(at, address)| {
        if let Some((lasting, Diagnosis::Member)) = shared.diagnostics.diagnosis(now, address) {
            if shared.with(|gossip, _| gossip.live_at(address).is_some()).unwrap_or(false) {
                shared.diagnostics.forget_diagnosis(address);
            } else if lasting < HELLO_DELAY_MAX {
                return at + HELLO_DELAY_MAX / 2 > now;
            }
        }
        at + PROBE_INTERVAL_MIN > now
    });
}

/// Total datagrams and rumors dropped because of overload.
fn overload_drop_count(shared: &Shared) -> u64 {
    let protocol = shared.with(|gossip, now| gossip.metrics(now)).unwrap_or_default();
    let host = shared.counters.read();
    let rumors = protocol.rumors.hot_dropped + protocol.rumors.unflushed_dropped;
    protocol.traffic.dropped_overload + rumors + host.dropped_send_queue + host.dropped_kernel
}

/// Records the drops and the used bandwidth, from which `overload` and its cause are derived.
fn sample_load(shared: &Shared) {
    shared.diagnostics.sample(overload_drop_count(shared));
    shared.diagnostics.sample_bandwidth(shared.counters.read().datagram_bytes_sent, shared.datagram_rate);
}

fn mismatch_of(diagnosis: &Diagnosis) -> Option<SeedMismatch> {
    match diagnosis {
        Diagnosis::Mismatch(Mismatch::Label) => Some(SeedMismatch::Label),
        _ => rejects_keys(diagnosis).then_some(SeedMismatch::KeysOrLabel),
    }
}

fn rejects_keys(diagnosis: &Diagnosis) -> bool {
    matches!(
        diagnosis,
        Diagnosis::Rejected | Diagnosis::Mismatch(Mismatch::Key | Mismatch::Sealed | Mismatch::Unsealed)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Count;

    #[test]
    fn an_overload_blames_bandwidth_only_if_it_was_used() {
        let sockets = crate::net::socket::bind(([127, 0, 0, 1], 0).into()).unwrap();
        for (seconds_of_bandwidth, cause) in [(0, "cpu"), (SAMPLE_INTERVAL.as_secs(), "bandwidth")] {
            let shared = crate::shared::without_driver(&sockets, &[]);
            for _ in 0..4 {
                shared.counters.dropped_kernel.add(10);
                shared
                    .counters
                    .datagram_bytes_sent
                    .add((seconds_of_bandwidth * shared.datagram_rate) as usize);
                sample_load(&shared);
            }
            let (health, _) = check(&shared).unwrap();
            let found = health.findings.into_iter().find(|found| found.code == "overload");
            assert_eq!(found.unwrap().detail.as_deref(), Some(cause));
        }
    }

    #[test]
    fn a_seed_that_was_starting_or_leaving_is_not_blamed_for_a_closed_udp_port() {
        let sockets = crate::net::socket::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let shared = crate::shared::without_driver(&sockets, &[]);
        let joined = shared.with(|gossip, _| gossip.me().unwrap().address()).unwrap();
        let (leaving, at) = (SocketAddr::from(([127, 0, 0, 1], 9)), Instant::now());
        let mut inquired = vec![(at, joined), (at, leaving)];
        for (at, address) in &inquired {
            shared.diagnostics.record_diagnosis(*at, *address, Diagnosis::Member);
        }
        expire_probes(&shared, at + HELLO_DELAY_MAX / 2, &mut inquired);
        assert_eq!(inquired, [(at, joined)]);
        assert!(shared.diagnostics.diagnosis(at, joined).is_none());
    }
}
