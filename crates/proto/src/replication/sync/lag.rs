//! Measures how long this member's entries have been behind its peers' (`S11`), whatever the cause.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::shared::member::MemberId;
use crate::tables::{make_room, remove_and_shrink};
use crate::time::Mono;

const PEERS_MAX: usize = 64;
/// A peer is left out of the replication lag if its entries have not been compared for this long.
const PEER_TTL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
struct Peer {
    compared_at: Mono,
    /// When the peer's entries were first found to differ since they last matched. `None` while they match.
    unmatched_since: Option<Mono>,
}

/// Measures this member's replication lag from the latest comparison of entries with each peer.
#[derive(Default)]
pub struct Lag {
    peers: BTreeMap<MemberId, Peer>,
}

impl Lag {
    /// Records that the Merkle root of this peer's entries differs from the local one.
    pub fn record_difference(&mut self, now: Mono, peer: MemberId) {
        let known = self.peers.get(&peer).filter(|known| known.compared_at + PEER_TTL > now);
        self.record(now, peer, known.and_then(|known| known.unmatched_since).or(Some(now)));
    }

    /// Records that this member has caught up with a peer: their Merkle roots are equal, or anti-entropy has
    /// delivered every missing entry.
    pub fn record_match(&mut self, now: Mono, peer: MemberId) {
        self.record(now, peer, None);
    }

    fn record(&mut self, now: Mono, peer: MemberId, unmatched_since: Option<Mono>) {
        make_room(&mut self.peers, &peer, PEERS_MAX, |known| known.compared_at);
        self.peers.insert(peer, Peer { compared_at: now, unmatched_since });
    }

    /// Forgets a peer that is gone, or that does not compare its entries.
    pub fn forget(&mut self, peer: MemberId) {
        remove_and_shrink(&mut self.peers, &peer);
    }

    /// How long this member's entries have differed from those of more than half of its peers. Merkle roots
    /// do not show which side lacks entries, so the minority is assumed to be behind.
    pub fn behind(&self, now: Mono) -> Duration {
        let recent = self.peers.values().filter(|known| known.compared_at + PEER_TTL > now);
        let mut times: Vec<Duration> = recent
            .map(|known| known.unmatched_since.map_or(Duration::ZERO, |since| known.compared_at.since(since)))
            .collect();
        times.sort_unstable();
        times.get(times.len().saturating_sub(1) / 2).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds behind, after a minute in which `differing` out of `peers` had different roots.
    fn behind(differing: u64, peers: u64) -> u64 {
        let (mut lag, mut now) = (Lag::default(), Mono(0));
        for _ in 0..=60 {
            now = now + Duration::from_secs(1);
            (0..differing).for_each(|peer| lag.record_difference(now, MemberId(peer)));
            (differing..peers).for_each(|peer| lag.record_match(now, MemberId(peer)));
        }
        assert_eq!(lag.behind(now + PEER_TTL), Duration::ZERO, "old comparisons do not count");
        lag.behind(now).as_secs()
    }

    #[test]
    fn a_member_is_behind_if_it_differs_from_most_of_its_peers() {
        assert_eq!([behind(0, 0), behind(1, 2), behind(2, 4)], [0; 3]);
        assert_eq!([behind(1, 1), behind(2, 2), behind(3, 4)], [60; 3]);
    }
}
