//! Records socket problems for the health checks: undecryptable packets, failed connections and overload. All
//! records are bounded and expire, because unauthenticated senders can cause them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::seal::Mismatch;
use crate::sync::lock::lock;

/// Minimum undecryptable packets to report. The count resets after [`MISMATCH_TTL`] without one.
const MISMATCHES_MIN: u64 = 3;
const MISMATCH_TTL: Duration = Duration::from_secs(60);
/// Maximum number of sender addresses to keep as examples for each kind of key or label mismatch.
const EXAMPLE_ADDRESSES_MAX: usize = 4;
/// Maximum number of addresses for which connection failures and probe results are kept. The least recently
/// updated address is evicted.
const PEER_RECORDS_MAX: usize = 64;
/// How long after a failed stream a probe checks whether the failure lasts.
const STREAM_FAILURE_THRESHOLD: Duration = Duration::from_secs(4);
/// The recorded failures and probe result of an address expire after this long without an update.
const PEER_RECORD_TTL: Duration = Duration::from_secs(120);
/// Overload detection considers this many recent samples of the dropped-packet count.
const OVERLOAD_WINDOW_SAMPLES: u32 = 12;
/// A member is overloaded if it dropped packets in at least this many of the last [`OVERLOAD_WINDOW_SAMPLES`]
/// sampling intervals.
const OVERLOADED_SAMPLES_MIN: u32 = 3;
/// The bandwidth limit can explain drops only if a member sent this many seconds' worth of it between two
/// samples. A record is dropped after being queued that long.
const SATURATED_SECS_MIN: u64 = 2;
/// Time between two samples of the dropped-packet count.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Statistics of the packets that were rejected for one kind of key or label mismatch.
#[derive(Clone, Debug)]
pub(crate) struct MismatchStats {
    pub(crate) count: u64,
    pub(crate) examples: Vec<SocketAddr>,
    last_at: Instant,
}

/// What a diagnostic TCP probe found at an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Diagnosis {
    /// No member is reachable, for the given reason.
    Unreachable(String),
    /// The peer read the handshake and closed without a response, like a member with other keys.
    Rejected,
    /// The peer closes every connection, like a proxy without a backend.
    EmptyProxy,
    /// The peer accepted the connection but never responded. It is a paused process or another program.
    Unresponsive,
    /// A member with a different label or key configuration.
    Mismatch(Mismatch),
    /// A member of this cluster.
    Member,
}

#[derive(Clone, Debug)]
struct Peer {
    updated_at: Instant,
    /// Time of the first failure since the last successful connection.
    failing_since: Option<Instant>,
    failures: u64,
    /// When a probe last confirmed these failures.
    confirmed_at: Option<Instant>,
    /// The latest diagnosis, and when it was first made.
    diagnosis: Option<(Instant, Diagnosis)>,
}

impl Peer {
    fn clear_failures(&mut self) {
        (self.failing_since, self.failures, self.confirmed_at) = (None, 0, None);
    }
}

/// A peer to which the latest streams failed.
#[derive(Clone, Debug)]
pub(crate) struct FailingPeer {
    pub(crate) address: SocketAddr,
    pub(crate) failures: u64,
    /// Time since the first failure.
    pub(crate) lasting: Duration,
    /// When a probe last failed too. Until then, the cause may be an outage that is already over.
    pub(crate) confirmed_at: Option<Instant>,
}

#[derive(Default)]
struct DropHistory {
    /// Total dropped packets at the last sample.
    dropped: Option<u64>,
    /// One bit per recent sample, set if packets were dropped in that sample's interval.
    grew: u32,
    /// Packets dropped since the current overload began.
    dropped_in_overload: u64,
    /// Total bytes of datagrams sent at the last sample.
    sent_bytes: u64,
    /// One bit per recent sample, set if this member used much of its bandwidth in that sample's interval.
    saturated: u32,
}

#[derive(Default)]
struct Inner {
    mismatches: BTreeMap<Mismatch, MismatchStats>,
    peers: BTreeMap<SocketAddr, Peer>,
    load: DropHistory,
}

/// The recent socket problems of one member.
#[derive(Default)]
pub(crate) struct SocketDiagnostics(Mutex<Inner>);

impl Inner {
    fn peer(&mut self, address: SocketAddr, now: Instant) -> &mut Peer {
        if self.peers.len() >= PEER_RECORDS_MAX && !self.peers.contains_key(&address) {
            let oldest =
                self.peers.iter().min_by_key(|(_, peer)| peer.updated_at).map(|(address, _)| *address);
            oldest.and_then(|address| self.peers.remove(&address));
        }
        let peer = self.peers.entry(address).or_insert(Peer {
            updated_at: now,
            failing_since: None,
            failures: 0,
            confirmed_at: None,
            diagnosis: None,
        });
        peer.updated_at = now;
        peer
    }
}

impl SocketDiagnostics {
    /// Records a datagram or stream that could not be decrypted.
    pub(crate) fn record_mismatch(&self, now: Instant, from: SocketAddr, why: Mismatch) {
        let mut inner = lock(&self.0);
        let fresh = || MismatchStats { count: 0, examples: Vec::new(), last_at: now };
        let mismatches = inner.mismatches.entry(why).or_insert_with(fresh);
        if mismatches.last_at + MISMATCH_TTL < now {
            *mismatches = fresh();
        }
        mismatches.last_at = now;
        mismatches.count += 1;
        if mismatches.examples.len() < EXAMPLE_ADDRESSES_MAX && !mismatches.examples.contains(&from) {
            mismatches.examples.push(from);
        }
    }

    /// Returns the causes of undecryptable packets that are frequent and recent enough to report.
    pub(crate) fn mismatches(&self, now: Instant) -> Vec<(Mismatch, MismatchStats)> {
        let inner = lock(&self.0);
        let lasts = |s: &MismatchStats| s.count >= MISMATCHES_MIN && s.last_at + MISMATCH_TTL >= now;
        inner.mismatches.iter().filter(|(_, s)| lasts(s)).map(|(why, s)| (*why, s.clone())).collect()
    }

    /// Records the outcome of a connection attempt.
    pub(crate) fn record_connect(&self, now: Instant, to: SocketAddr, connected: bool) {
        let mut inner = lock(&self.0);
        if connected && !inner.peers.contains_key(&to) {
            return;
        }
        let peer = inner.peer(to, now);
        if connected {
            peer.clear_failures();
        } else {
            peer.failing_since.get_or_insert(now);
            peer.failures += 1;
        }
    }

    /// Addresses to which the latest stream failed, each with whether a probe has confirmed that.
    pub(crate) fn failing_addresses(&self) -> Vec<(SocketAddr, bool)> {
        let inner = lock(&self.0);
        let failing = inner.peers.iter().filter(|(_, peer)| peer.failing_since.is_some());
        failing.map(|(at, peer)| (*at, peer.confirmed_at.is_some())).collect()
    }

    /// Clears failures that have another cause than a closed TCP port, so that they do not outlive that cause.
    pub(crate) fn forget_failures(&self, explained: &[SocketAddr]) {
        let mut inner = lock(&self.0);
        for at in explained {
            if let Some(peer) = inner.peers.get_mut(at) {
                peer.clear_failures();
            }
        }
    }

    /// Returns the addresses whose streams have failed repeatedly for at least [`STREAM_FAILURE_THRESHOLD`].
    pub(crate) fn failing_peers(&self, now: Instant) -> Vec<FailingPeer> {
        let inner = lock(&self.0);
        let failing = inner.peers.iter().filter_map(|(address, peer)| {
            let lasting = now.saturating_duration_since(peer.failing_since?);
            let is_due = peer.failures > 1
                && lasting >= STREAM_FAILURE_THRESHOLD
                && peer.updated_at + PEER_RECORD_TTL >= now;
            let Peer { failures, confirmed_at, .. } = *peer;
            is_due.then_some(FailingPeer { address: *address, failures, lasting, confirmed_at })
        });
        failing.collect()
    }

    /// Confirms the failures of `address` if they have outlasted a probe that started at `began`, and returns
    /// whether they have. Call it after [`SocketDiagnostics::record_diagnosis`].
    pub(crate) fn confirm_failures(&self, began: Instant, address: SocketAddr) -> bool {
        let mut inner = lock(&self.0);
        let has_lasted = |since| since + STREAM_FAILURE_THRESHOLD <= began;
        let peer = inner.peers.get_mut(&address).filter(|peer| peer.failing_since.is_some_and(has_lasted));
        let Some(peer) = peer else { return false };
        peer.confirmed_at = Some(began);
        true
    }

    /// Records the result of a diagnostic TCP probe of `address`.
    pub(crate) fn record_diagnosis(&self, now: Instant, address: SocketAddr, diagnosis: Diagnosis) {
        let connected = !matches!(diagnosis, Diagnosis::Unreachable(_) | Diagnosis::EmptyProxy);
        {
            let mut inner = lock(&self.0);
            let peer = inner.peer(address, now);
            let since =
                peer.diagnosis.take().filter(|(_, before)| *before == diagnosis).map(|(since, _)| since);
            peer.diagnosis = Some((since.unwrap_or(now), diagnosis));
        }
        self.record_connect(now, address, connected);
    }

    /// Returns the latest probe result for `address`, and for how long probes have had that result. `None` if
    /// there is no recent result.
    pub(crate) fn diagnosis(&self, now: Instant, address: SocketAddr) -> Option<(Duration, Diagnosis)> {
        let inner = lock(&self.0);
        let peer = inner.peers.get(&address).filter(|peer| peer.updated_at + PEER_RECORD_TTL >= now)?;
        peer.diagnosis.clone().map(|(since, diagnosis)| (now.saturating_duration_since(since), diagnosis))
    }

    pub(crate) fn forget_diagnosis(&self, address: SocketAddr) {
        if let Some(peer) = lock(&self.0).peers.get_mut(&address) {
            peer.diagnosis = None;
        }
    }

    /// Whether the latest probe of `address` found a proxy with no member behind it.
    pub(crate) fn is_empty_proxy(&self, now: Instant, address: SocketAddr) -> bool {
        matches!(self.diagnosis(now, address), Some((_, Diagnosis::EmptyProxy)))
    }

    /// Records the total number of packets dropped because of overload so far. Must be called every
    /// [`SAMPLE_INTERVAL`].
    pub(crate) fn sample(&self, dropped: u64) {
        let load = &mut lock(&self.0).load;
        let grew = dropped.saturating_sub(load.dropped.replace(dropped).unwrap_or(dropped));
        load.grew = (load.grew << 1 | u32::from(grew > 0)) & ((1 << OVERLOAD_WINDOW_SAMPLES) - 1);
        load.dropped_in_overload = if load.grew == 0 { 0 } else { load.dropped_in_overload + grew };
    }

    /// Records the total bytes of datagrams sent so far. `rate` is their limit in bytes per second. Must be
    /// called every [`SAMPLE_INTERVAL`].
    pub(crate) fn sample_bandwidth(&self, sent_bytes: u64, rate: u64) {
        let load = &mut lock(&self.0).load;
        let sent = sent_bytes.saturating_sub(std::mem::replace(&mut load.sent_bytes, sent_bytes));
        load.saturated = load.saturated << 1 | u32::from(sent / SATURATED_SECS_MIN >= rate);
    }

    /// Whether this member used much of its bandwidth while it dropped packets.
    pub(crate) fn is_short_of_bandwidth(&self) -> bool {
        let load = &lock(&self.0).load;
        load.saturated & load.grew != 0
    }

    /// Packets dropped since the current overload began, or `None` if the member is not overloaded.
    pub(crate) fn drops_during_overload(&self) -> Option<u64> {
        let load = &lock(&self.0).load;
        (load.grew.count_ones() >= OVERLOADED_SAMPLES_MIN).then_some(load.dropped_in_overload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(n: u16) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, 1], n))
    }

    #[test]
    fn mismatches_are_reported_above_a_threshold_stay_bounded_and_expire() {
        let (diagnostics, start) = (SocketDiagnostics::default(), Instant::now());
        diagnostics.record_mismatch(start, address(1), Mismatch::Key);
        diagnostics.record_mismatch(start, address(1), Mismatch::Key);
        assert!(diagnostics.mismatches(start).is_empty(), "below the threshold");
        for port in 0..10_000 {
            diagnostics.record_mismatch(start, address(port), Mismatch::Key);
        }
        let reported = diagnostics.mismatches(start);
        assert!(matches!(&reported[..], [(Mismatch::Key, s)]
                if s.count == 10_002 && s.examples.len() == EXAMPLE_ADDRESSES_MAX));
        let later = start + MISMATCH_TTL + Duration::from_millis(1);
        assert!(diagnostics.mismatches(later).is_empty());
        diagnostics.record_mismatch(later, address(7), Mismatch::Key);
        assert!(diagnostics.mismatches(later).is_empty(), "the count restarts after it expires");
    }

    #[test]
    fn failing_peers_are_reported_until_a_stream_connects() {
        let (diagnostics, start) = (SocketDiagnostics::default(), Instant::now());
        diagnostics.record_connect(start, address(1), false);
        assert!(
            diagnostics.failing_peers(start + STREAM_FAILURE_THRESHOLD).is_empty(),
            "below the threshold"
        );
        diagnostics.record_connect(start + STREAM_FAILURE_THRESHOLD, address(1), false);
        let reported = diagnostics.failing_peers(start + STREAM_FAILURE_THRESHOLD);
        assert!(matches!(&reported[..], [n] if n.address == address(1) && n.failures == 2));
        diagnostics.record_connect(start + STREAM_FAILURE_THRESHOLD, address(1), true);
        assert!(diagnostics.failing_peers(start + STREAM_FAILURE_THRESHOLD).is_empty());
        diagnostics.record_connect(start, address(2), false);
        diagnostics.record_connect(start, address(2), false);
        assert_eq!(diagnostics.failing_addresses(), [(address(2), false)]);
        diagnostics.forget_failures(&[address(2)]);
        diagnostics.record_connect(start + STREAM_FAILURE_THRESHOLD, address(2), false);
        assert!(
            diagnostics.failing_peers(start + STREAM_FAILURE_THRESHOLD).is_empty(),
            "the earlier failures were cleared"
        );
        for port in 0..1_000 {
            diagnostics.record_connect(start, address(port), false);
        }
        assert_eq!(lock(&diagnostics.0).peers.len(), PEER_RECORDS_MAX);
    }

    #[test]
    fn only_a_probe_that_began_after_lasting_failures_confirms_them() {
        let (diagnostics, start) = (SocketDiagnostics::default(), Instant::now());
        let later = start + STREAM_FAILURE_THRESHOLD;
        let probe = |began, diagnosis| {
            diagnostics.record_diagnosis(later, address(1), diagnosis);
            diagnostics.confirm_failures(began, address(1))
        };
        let refused = || Diagnosis::Unreachable("refused".into());
        diagnostics.record_connect(start, address(1), false);
        assert!(!probe(start, refused()), "it began during the same outage");
        assert!(probe(later, refused()));
        assert_eq!(diagnostics.failing_peers(later)[0].confirmed_at, Some(later));
        assert!(!probe(later, Diagnosis::Member));
        assert!(!probe(later, refused()), "a connection has cleared the failures");
    }

    #[test]
    fn bandwidth_is_short_only_if_it_is_used_while_packets_are_dropped() {
        for (sent, is_short) in [([0, 100, 200], false), ([500, 600, 700], false), ([0, 100, 500], true)] {
            let diagnostics = SocketDiagnostics::default();
            for (dropped, sent) in (0..).zip(sent) {
                diagnostics.sample(dropped);
                diagnostics.sample_bandwidth(sent, 100);
            }
            assert_eq!(diagnostics.is_short_of_bandwidth(), is_short, "{sent:?}");
        }
    }

    #[test]
    fn sustained_overload_is_reported_and_clears_within_a_minute() {
        let diagnostics = SocketDiagnostics::default();
        for dropped in [0, 0, 50, 50] {
            diagnostics.sample(dropped);
        }
        assert_eq!(diagnostics.drops_during_overload(), None, "a single burst is not overload");
        for dropped in [60, 70, 80] {
            diagnostics.sample(dropped);
        }
        assert_eq!(diagnostics.drops_during_overload(), Some(80));
        for _ in 0..OVERLOAD_WINDOW_SAMPLES {
            diagnostics.sample(80);
        }
        assert_eq!(diagnostics.drops_during_overload(), None);
    }
}
