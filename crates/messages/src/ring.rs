//! The broadcast topology: the live members on a ring, ordered by id. The ring is divided into blocks, and
//! the middle member of each relays a chunk to the rest of its block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::Peer;

/// Number of backup replicas, which are the members after the sender on the ring. They receive the whole log
/// regardless of their subscriptions, so that it survives a crash of the sender.
const BACKUP_REPLICA_COUNT: usize = 2;

/// A clockwise range of member IDs on the ring, including both ends.
pub type Span = (u64, u64);
/// A recipient of a chunk, and the range of member IDs to which that recipient must relay the chunk, if any.
type ChunkRecipient = (MemberId, Option<Span>);

/// The live members, including this one, arranged in a circle by ID. It determines who relays a chunk to
/// whom.
pub struct Ring {
    me: MemberId,
    others: BTreeMap<MemberId, Peer>,
    /// The IDs of all live members, including this one, sorted.
    ids: Vec<u64>,
    /// Maximum cluster size in which each member sends its chunks to all others itself, without relays.
    fanout: usize,
    /// The members to which this member sends its own chunks when the cluster uses relays.
    own_recipients: Arc<[ChunkRecipient]>,
}

/// The membership changes caused by [`Ring::set_peers`].
pub struct RingChange {
    pub gone: Vec<MemberId>,
    pub added: Vec<Peer>,
    /// Whether any member was added or removed.
    pub ids_changed: bool,
    /// Whether the cluster has become large enough to need relays, or small enough to do without them.
    pub mode_changed: bool,
}

impl Ring {
    pub fn new(me: MemberId, fanout: usize) -> Ring {
        Ring { me, others: BTreeMap::new(), ids: vec![me.0], fanout, own_recipients: Arc::default() }
    }

    /// Switches to a new member ID, and clears the peers.
    pub fn reset_with_id(&mut self, me: MemberId) {
        self.me = me;
        self.others.clear();
    }

    /// Replaces the live peers, and returns what has changed; `None` if nothing has. With `scope`, `peers` has
    /// only the live members among these IDs, and all other peers stay as they are.
    pub fn set_peers(
        &mut self,
        mut peers: Vec<Peer>,
        scope: Option<&BTreeSet<MemberId>>,
    ) -> Option<RingChange> {
        peers.sort_unstable_by_key(|peer| peer.id);
        let is_gone = |id: &MemberId| peers.binary_search_by_key(id, |peer| peer.id).is_err();
        let gone: Vec<MemberId> = match scope {
            Some(scope) => scope.iter().copied().filter(|id| self.has(*id) && is_gone(id)).collect(),
            None => self.others().filter(is_gone).collect(),
        };
        peers.retain(|peer| self.others.get(&peer.id) != Some(peer));
        if gone.is_empty() && peers.is_empty() {
            return None;
        }
        let was_direct = self.is_direct();
        for id in &gone {
            self.others.remove(id);
        }
        let added: Vec<Peer> =
            peers.into_iter().filter(|peer| self.others.insert(peer.id, *peer).is_none()).collect();
        let ids_changed = !gone.is_empty() || !added.is_empty();
        if ids_changed {
            self.ids = self.others.keys().map(|id| id.0).collect();
            self.ids.insert(self.ids.partition_point(|id| *id < self.me.0), self.me.0);
            self.own_recipients = plan_recipients(&self.ids, self.me.0, None, self.fanout).into();
        }
        Some(RingChange { gone, added, ids_changed, mode_changed: was_direct != self.is_direct() })
    }

    /// Whether the cluster is small enough for direct mode, in which each member sends its chunks to all
    /// others itself.
    pub fn is_direct(&self) -> bool {
        self.ids.len() <= self.fanout
    }

    /// Number of members, this one included.
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Whether this member has no live peers.
    pub fn is_alone(&self) -> bool {
        self.others.is_empty()
    }

    pub fn has(&self, id: MemberId) -> bool {
        self.others.contains_key(&id)
    }

    pub fn get(&self, id: MemberId) -> Option<Peer> {
        self.others.get(&id).copied()
    }

    /// Whether the peer is alive and not suspect. Only such peers cause backpressure or delay this member's
    /// leave.
    pub fn is_awaited(&self, id: MemberId) -> bool {
        self.others.get(&id).is_some_and(|peer| !peer.suspect)
    }

    /// The ids of the other members.
    pub fn others(&self) -> impl ExactSizeIterator<Item = MemberId> {
        self.others.keys().copied()
    }

    /// The members that follow `sender` on the ring, and so receive its whole log as backup replicas.
    pub fn backups(&self, sender: MemberId) -> impl Iterator<Item = MemberId> {
        let at = self.ids.partition_point(|other| *other <= sender.0);
        let (before, after) = self.ids.split_at(at);
        let others = after.iter().chain(before).map(|id| MemberId(*id)).filter(move |id| *id != sender);
        others.take(BACKUP_REPLICA_COUNT)
    }

    /// The members that this one relays to: the nearest `fanout / 2` on each side of the ring.
    pub fn neighbours(&self) -> BTreeSet<MemberId> {
        let reach = (self.fanout / 2).max(1).min(self.len());
        let near = (1..=reach)
            .flat_map(|far| [far, self.len() - far])
            .filter_map(|far| self.member_at_distance(far));
        near.filter(|id| *id != self.me).collect()
    }

    /// The member `distance` steps clockwise from this one.
    pub fn member_at_distance(&self, distance: usize) -> Option<MemberId> {
        let me = self.ids.partition_point(|id| *id < self.me.0);
        self.ids.get((me + distance) % self.len()).map(|id| MemberId(*id))
    }

    /// The members to which this member sends its own chunks when the cluster uses relays.
    pub fn own_recipients(&self) -> Arc<[ChunkRecipient]> {
        Arc::clone(&self.own_recipients)
    }

    /// The members to which this member must send a chunk, so that it reaches all IDs in `span`.
    pub fn plan_recipients(&self, span: Span) -> Vec<ChunkRecipient> {
        plan_recipients(&self.ids, self.me.0, Some(span), self.fanout)
    }

    /// Whether this range of IDs has more members than one relay can reach directly.
    pub fn exceeds_fanout(&self, (first, last): Span) -> bool {
        let (from, to) =
            (self.ids.partition_point(|id| *id < first), self.ids.partition_point(|id| *id <= last));
        let count = if first <= last { to - from } else { self.len() - from + to };
        count > self.fanout
    }
}

/// Splits one side of the ring, nearest member first, into groups whose size grows by a factor of `fanout`.
/// Appends each group's middle member to `out`, as the relay for that group's range of IDs.
fn assign_relays(side: &[u64], clockwise: bool, fanout: usize, out: &mut Vec<ChunkRecipient>) {
    let (mut rest, mut size) = (side, 1usize);
    while !rest.is_empty() {
        for _ in 0..(fanout / 2).max(1) {
            let (block, left) = rest.split_at(size.min(rest.len()));
            rest = left;
            let (Some(&near), Some(&far), Some(&middle)) =
                (block.first(), block.last(), block.get(block.len() / 2))
            else {
                return;
            };
            let span = if clockwise { (near, far) } else { (far, near) };
            out.push((MemberId(middle), (block.len() > 1).then_some(span)));
        }
        size = size.saturating_mul(fanout.max(2));
    }
}

/// Plans how `me` sends a chunk to the ID range `span`, or to the whole sorted ring. Returns each recipient
/// with the range to which it must relay the chunk. With at most `fanout` members, no relays are needed.
fn plan_recipients(ring: &[u64], me: u64, span: Option<Span>, fanout: usize) -> Vec<ChunkRecipient> {
    let mut targets = Vec::new();
    let at = ring.partition_point(|id| *id <= me);
    let (before, after) = ring.split_at(at);
    let others: Vec<u64> = after.iter().chain(before).copied().filter(|id| *id != me).collect();
    let inside =
        |id: &&u64| span.is_none_or(|(first, last)| id.wrapping_sub(first) <= last.wrapping_sub(first));
    let (right, left): (Vec<u64>, Vec<u64>) = if span.is_none() {
        let (right, left) = others.split_at(others.len().div_ceil(2));
        (right.to_vec(), left.iter().rev().copied().collect())
    } else {
        let right: Vec<u64> = others.iter().take_while(inside).copied().collect();
        let left = others.iter().rev().take(others.len() - right.len()).take_while(inside).copied().collect();
        (right, left)
    };
    assign_relays(&right, true, fanout, &mut targets);
    assign_relays(&left, false, fanout, &mut targets);
    targets
}

#[cfg(test)]
mod tests {
    use hearsay_base::rng::Rng;

    use super::*;

    /// Simulates a broadcast. Returns how many copies each member receives, and the maximum number of hops.
    fn spread(ring: &[u64], from: u64, fanout: usize) -> (BTreeMap<MemberId, usize>, usize) {
        let mut got = BTreeMap::new();
        let mut hop: Vec<_> = plan_recipients(ring, from, None, fanout);
        let mut hops = 0;
        while !hop.is_empty() {
            hops += 1;
            let mut next = Vec::new();
            for (to, span) in hop {
                *got.entry(to).or_insert(0) += 1;
                if span.is_some() {
                    next.extend(plan_recipients(ring, to.0, span, fanout));
                }
            }
            hop = next;
        }
        (got, hops)
    }

    #[test]
    fn broadcast_reaches_every_member_exactly_once() {
        let mut rng = Rng::from_number(3);
        for (members, fanout, hops_max) in [
            (1, 33, 0),
            (2, 33, 1),
            (33, 33, 1),
            (34, 33, 2),
            (700, 33, 2),
            (1_000, 33, 2),
            (9, 3, 2),
            (200, 3, 5),
        ] {
            let mut ring: Vec<u64> = (0..members).map(|_| rng.u64()).collect();
            ring.sort_unstable();
            for &from in ring.iter().step_by(7) {
                let (got, hops) = spread(&ring, from, fanout);
                assert_eq!(got.len(), members - 1, "{members} members, fanout {fanout}");
                assert!(got.values().all(|count| *count == 1));
                assert!(hops <= hops_max, "{hops} hops for {members} members");
                assert!(
                    plan_recipients(&ring, from, None, fanout).len()
                        <= 2 * (fanout - 1).max(members.ilog2() as usize)
                );
            }
        }
    }
}
