//! Path MTU discovery, after RFC 8899.
//!
//! Every network carries packets of 1,280 bytes, the minimum MTU of IPv6, but may silently drop larger ones.
//! A datagram larger than [`BASE_DATAGRAM_BYTES`] is therefore sent only to an address that has acknowledged
//! a full-size probe. Other addresses get smaller datagrams, and records that do not fit go over a stream.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use crate::rng::Rng;
use crate::shared::member::MemberId;
use crate::shared::record::RumorId;
use crate::tables::Timed;
use crate::time::Mono;

/// The datagram size that fits every path: 1,280 bytes minus the IPv6 and UDP headers.
pub const BASE_DATAGRAM_BYTES: usize = 1_232;
/// Maximum number of addresses whose MTU is tracked. Beyond this, the address with the earliest deadline is
/// evicted.
const PATHS_MAX: usize = 4_096;
/// After this many unanswered full-size probes, datagrams to an address are limited to
/// [`BASE_DATAGRAM_BYTES`].
const MTU_PROBE_COUNT: u8 = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long the discovered MTU of a path is valid. After that, the next large datagram triggers a new probe.
const PATH_TTL: Duration = Duration::from_secs(600);
/// Maximum number of recent responses that are remembered to detect a repeated request.
const RECENT_RESPONSES_MAX: usize = 64;

/// What is known about the MTU of the network path to an address.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PathState {
    /// The path is being probed with full-size PINGs that have the sequence number `seq`. `left` more will be
    /// sent.
    Probing { seq: u32, left: u8 },
    /// The path delivers full-size datagrams.
    FullSize,
    /// The path drops full-size datagrams.
    BaseSizeOnly,
}

/// Tracks the datagram size that each path supports. Inactive unless the configured size exceeds
/// [`BASE_DATAGRAM_BYTES`].
pub struct MtuDiscovery {
    /// The configured maximum size of an encrypted datagram.
    datagram_bytes_max: usize,
    /// Minimum time between probes, which limits them to 1/16 of the bandwidth.
    probe_interval: Duration,
    next_probe: Mono,
    /// The state of each path, with a timer for its next probe or for the expiry of its result.
    paths: Timed<SocketAddr, PathState>,
    /// The records that were most recently sent on request, with their requesters. A repeated request
    /// suggests that a datagram was too large.
    answered: VecDeque<(MemberId, RumorId)>,
}

impl MtuDiscovery {
    /// Starts with no known paths. `datagram_bytes_max` is the maximum size of an encrypted datagram.
    pub fn new(datagram_bytes_max: usize, bytes_per_second_max: u64) -> MtuDiscovery {
        let probe_interval =
            Duration::from_secs_f64(16.0 * datagram_bytes_max as f64 / bytes_per_second_max.max(1) as f64);
        let (paths, answered) = (Timed::default(), VecDeque::new());
        MtuDiscovery { datagram_bytes_max, probe_interval, next_probe: Mono(0), paths, answered }
    }

    /// The current maximum datagram size for `to`. This starts probing an unknown path, so call it only when
    /// a large datagram would be useful.
    pub fn bytes_max_to(&mut self, to: SocketAddr, rng: &mut Rng) -> usize {
        if self.datagram_bytes_max <= BASE_DATAGRAM_BYTES {
            return self.datagram_bytes_max;
        }
        match self.paths.get(&to) {
            Some(PathState::FullSize) => self.datagram_bytes_max,
            Some(_) => BASE_DATAGRAM_BYTES,
            None => {
                self.probe(to, rng);
                BASE_DATAGRAM_BYTES
            }
        }
    }

    /// Starts probing a path. The first probe is due immediately.
    fn probe(&mut self, to: SocketAddr, rng: &mut Rng) {
        if self.paths.len() >= PATHS_MAX {
            self.paths.take_due(Mono::FAR);
        }
        self.paths.insert(to, Mono(0), PathState::Probing { seq: rng.u32(), left: MTU_PROBE_COUNT });
    }

    /// Handles the ACK of a probe. Returns `false` if no probe has this sequence number.
    pub fn handle_ack(&mut self, now: Mono, seq: u32) -> bool {
        let is_probed = |state: &PathState| matches!(state, PathState::Probing { seq: s, .. } if *s == seq);
        let asked = self.paths.iter().find(|(_, state)| is_probed(state)).map(|(to, _)| *to);
        asked.into_iter().for_each(|to| self.paths.insert(to, now + PATH_TTL, PathState::FullSize));
        asked.is_some()
    }

    /// Records that the record `id` is being sent in response to a request from `by`. A repeated request
    /// means that the response was lost, so the path is probed again.
    pub fn record_answer(&mut self, to: SocketAddr, by: MemberId, id: RumorId, rng: &mut Rng) {
        if self.datagram_bytes_max <= BASE_DATAGRAM_BYTES {
            return;
        }
        if let Some(at) = self.answered.iter().position(|&(m, i)| (m, i) == (by, id)) {
            self.answered.remove(at);
            if self.paths.get(&to) == Some(&PathState::FullSize) {
                self.probe(to, rng);
            }
            return;
        }
        if self.answered.len() >= RECENT_RESPONSES_MAX {
            self.answered.pop_front();
        }
        self.answered.push_back((by, id));
    }

    /// When [`MtuDiscovery::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        self.paths.deadline().max(self.next_probe)
    }

    /// Removes expired results. If a probe is due, returns its sequence number, destination and size.
    pub fn handle_timeout(&mut self, now: Mono) -> Option<(u32, SocketAddr, usize)> {
        if self.deadline() > now {
            return None;
        }
        while let Some((to, _, state)) = self.paths.take_due(now) {
            let PathState::Probing { seq, left } = state else { continue };
            if left == 0 {
                self.paths.insert(to, now + PATH_TTL, PathState::BaseSizeOnly);
                return None;
            }
            self.paths.insert(to, now + PROBE_INTERVAL, PathState::Probing { seq, left: left - 1 });
            self.next_probe = now + self.probe_interval;
            return Some((seq, to, self.datagram_bytes_max));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: usize = 1_400;

    fn to() -> SocketAddr {
        SocketAddr::from(([10, 0, 0, 1], 7946))
    }

    fn discovery(datagram_bytes_max: usize) -> (MtuDiscovery, Rng) {
        (MtuDiscovery::new(datagram_bytes_max, 256_000), Rng::from_seed([7; 32]))
    }

    /// Runs the timers until probing ends, and acknowledges each probe if `answers` is set. Returns the
    /// number of probes and the final time.
    fn probe(discovery: &mut MtuDiscovery, answers: bool) -> (usize, Mono) {
        let (mut probes, mut now) = (0, Mono(0));
        while discovery.deadline() < Mono(0) + PATH_TTL {
            now = now.max(discovery.deadline());
            if let Some((seq, at, bytes)) = discovery.handle_timeout(now) {
                assert_eq!((at, bytes), (to(), FULL));
                probes += 1;
                assert!(!discovery.handle_ack(now, seq ^ 1));
                if answers {
                    assert!(discovery.handle_ack(now, seq));
                }
            }
        }
        (probes, now)
    }

    #[test]
    fn no_path_is_probed_at_the_base_datagram_size() {
        let (mut discovery, mut rng) = discovery(BASE_DATAGRAM_BYTES);
        assert_eq!(discovery.bytes_max_to(to(), &mut rng), BASE_DATAGRAM_BYTES);
        assert!(discovery.paths.is_empty() && discovery.deadline() == Mono::FAR);
    }

    #[test]
    fn acknowledged_probe_allows_large_datagrams_until_it_expires() {
        let (mut discovery, mut rng) = discovery(FULL);
        assert_eq!(discovery.bytes_max_to(to(), &mut rng), BASE_DATAGRAM_BYTES);
        assert_eq!(probe(&mut discovery, true).0, 1);
        assert_eq!(discovery.bytes_max_to(to(), &mut rng), FULL);
        let later = discovery.deadline();
        assert_eq!(discovery.handle_timeout(later), None);
        assert_eq!(discovery.bytes_max_to(to(), &mut rng), BASE_DATAGRAM_BYTES, "it is looked at again");
    }

    #[test]
    fn unanswered_probes_keep_the_base_size() {
        let (mut discovery, mut rng) = discovery(FULL);
        discovery.bytes_max_to(to(), &mut rng);
        let (probes, over) = probe(&mut discovery, false);
        assert_eq!(probes, usize::from(MTU_PROBE_COUNT));
        assert!(over < Mono(0) + PROBE_INTERVAL * 4);
        assert_eq!(discovery.bytes_max_to(to(), &mut rng), BASE_DATAGRAM_BYTES);
    }

    #[test]
    fn repeated_request_resets_the_path_to_the_base_size() {
        let (mut discovery, mut rng) = discovery(FULL);
        discovery.bytes_max_to(to(), &mut rng);
        probe(&mut discovery, true);
        let id = |tag| RumorId { bucket: 1, tag };
        for tag in 0..2 * RECENT_RESPONSES_MAX as u32 {
            discovery.record_answer(to(), MemberId(5), id(tag), &mut rng);
        }
        assert_eq!(discovery.bytes_max_to(to(), &mut rng), FULL);
        discovery.record_answer(to(), MemberId(5), id(2 * RECENT_RESPONSES_MAX as u32 - 1), &mut rng);
        assert_eq!(discovery.bytes_max_to(to(), &mut rng), BASE_DATAGRAM_BYTES);
    }

    #[test]
    fn path_table_never_exceeds_its_limit() {
        let (mut discovery, mut rng) = discovery(FULL);
        for port in 1..=PATHS_MAX as u16 + 9 {
            discovery.bytes_max_to(SocketAddr::from(([10, 0, 0, 1], port)), &mut rng);
        }
        assert_eq!(discovery.paths.len(), PATHS_MAX);
    }
}
