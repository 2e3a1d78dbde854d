//! Finds a near member to download the entries from, if the member list came from a far one (`J1`).
//!
//! The joining member asks several members to admit it, and uses the first that does and has the full state.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};

use hearsay_base::RoundTrip;

use super::pull::PullSource;
use super::{HelloReason, Join};
use crate::rng::Rng;
use crate::shared::member::{Member, MemberId};
use crate::shared::member_table::MemberTable;
use crate::time::Mono;

/// Maximum number of members asked. Half are random. The others have the addresses most similar to this
/// member's, which finds a small region in a large cluster.
const CANDIDATES_MAX: usize = 24;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NearSearch {
    /// The search starts at the next timeout, when the last page of the member list has been merged.
    Due,
    Running,
}

fn common_prefix_bits(a: SocketAddr, b: SocketAddr) -> u32 {
    let bits = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    (bits(a) ^ bits(b)).leading_zeros()
}

impl Join {
    /// Starts the search, or continues with the far source if the search has timed out.
    pub(super) fn advance_near_search(&mut self, now: Mono, member_table: &MemberTable, rng: &mut Rng) {
        let Some(pull) = self.pull.as_mut() else { return };
        let (source, spread) = (pull.source, !pull.is_announced);
        let seed = self.welcomed_by.map(|seed| seed.id);
        let is_due = pull.near_search.take() == Some(NearSearch::Due);
        let addresses = if is_due { candidates(source.id, seed, member_table, rng) } else { Vec::new() };
        if addresses.is_empty() {
            self.metrics.pulls_from_far += 1;
            return self.resend_pull(now, member_table);
        }
        // A handshake takes two round trips, so this admits members at up to half the distance.
        (pull.near_search, pull.retry_at) = (Some(NearSearch::Running), now + source.round_trip.duration());
        for address in addresses {
            self.send_hello(now, address, HelloReason::Source, spread, member_table);
        }
    }

    /// Handles the admission by `member`, which has the full state, during a search for a near source.
    pub fn offer_source(
        &mut self,
        now: Mono,
        member: &Member,
        round_trip: RoundTrip,
        member_table: &MemberTable,
    ) {
        let Some(pull) = self.pull.as_mut() else { return };
        let is_nearer = round_trip.duration() <= pull.source.round_trip.duration() / 2;
        if is_nearer && pull.near_search.take().is_some() {
            pull.source = PullSource { round_trip, ..PullSource::new((member.id(), member.address()), true) };
            pull.tries = 0;
            self.metrics.pulls_from_far += u64::from(round_trip.is_far());
            self.resend_pull(now, member_table);
        }
    }
}

/// The addresses to ask. They include the seed that responded first, which is likely to be near.
fn candidates(
    source: MemberId,
    seed: Option<MemberId>,
    member_table: &MemberTable,
    rng: &mut Rng,
) -> Vec<SocketAddr> {
    let me = member_table.me().address();
    let is_other = |id| id != source && id != member_table.my_id() && member_table.is_alive(id);
    let mut others: Vec<_> = member_table.live_profiles().filter(|peer| is_other(peer.id)).collect();
    others.sort_by_key(|peer| Reverse((Some(peer.id) == seed, common_prefix_bits(me, peer.address))));
    let (similar, rest) = others.split_at(others.len().min(CANDIDATES_MAX / 2));
    let random = rng.distinct(rest.len().min(CANDIDATES_MAX / 2), rest.len());
    similar.iter().chain(random.into_iter().filter_map(|at| rest.get(at))).map(|peer| peer.address).collect()
}
