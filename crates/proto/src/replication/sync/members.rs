//! The [`Replica`] for the member tree: a view of the member table's current live members.

use super::Found;
use crate::algorithms::merkle::{FANOUT, bucket_range, child_digests};
use crate::shared::member::{Liveness, MemberId, Statement};
use crate::shared::member_table::{MemberHashes, MemberTable};
use crate::shared::record::{Record, RecordHasher, RumorId};
use crate::shared::replica::{Offer, Replica};
use crate::shared::wire::ListTag;

#[derive(Clone, Copy, Debug)]
struct LiveMember {
    element: u128,
    key_hash: u64,
    /// The 32-bit hash by which anti-entropy lists this version of the member's record.
    version: u32,
    id: MemberId,
}

impl LiveMember {
    fn tag(&self) -> ListTag {
        ListTag::new(self.key_hash, self.version)
    }

    fn rumor(&self, member_table: &MemberTable) -> Option<RumorId> {
        member_table.profile(self.id).map(|profile| member_table.hasher().member_rumor(profile))
    }

    fn offer(&self, member_table: &MemberTable) -> Option<Offer> {
        let statement = Statement::plain(self.id, member_table.status(self.id)?.0, Liveness::Alive);
        Some(Offer { id: self.rumor(member_table)?, large: false, statement: Some(statement), written: None })
    }
}

/// The live members, sorted by hash as anti-entropy lists them. The index is built when a session needs it,
/// rebuilt when a live member changes, and freed when unused.
#[derive(Debug, Default)]
pub struct MemberIndex {
    /// The sum of the live members' hashes when this index was built. A suspicion does not change it.
    built: Option<u128>,
    members: Vec<LiveMember>,
    /// Whether anti-entropy has used the index since a comparison last found the member lists equal.
    pub is_used: bool,
}

impl MemberIndex {
    /// Frees the index when anti-entropy no longer needs it. Call this whenever a peer's member list is found
    /// equal to the local one. The index is freed if it was not used since the previous call.
    pub fn handle_equal(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            *self = MemberIndex::default();
        }
    }

    fn build(&mut self, member_table: &MemberTable) {
        self.is_used = true;
        if self.built == Some(member_table.sum()) {
            return;
        }
        let hasher = member_table.hasher();
        self.built = Some(member_table.sum());
        self.members.clear();
        self.members.reserve_exact(member_table.live_count());
        self.members.extend(member_table.live_hashes().map(|MemberHashes { id, key_hash, element }| {
            LiveMember { element, key_hash, version: hasher.member_version(element), id }
        }));
        self.members.sort_unstable_by_key(LiveMember::tag);
    }

    /// The live members in the buckets `first..=last`.
    fn range(&self, first: u16, last: u16) -> &[LiveMember] {
        let from = self.members.partition_point(|live| RecordHasher::bucket(live.key_hash) < first);
        let to = self.members.partition_point(|live| RecordHasher::bucket(live.key_hash) <= last);
        self.members.get(from..to).unwrap_or_default()
    }

    /// A view of the current live members.
    pub fn view<'a>(&'a mut self, member_table: &'a MemberTable) -> MemberView<'a> {
        self.build(member_table);
        MemberView { index: self, member_table }
    }

    /// Looks up the live members that a peer requested. If `id` is a rumor ID, the result is the member's
    /// record. If `id` is a version hash from an anti-entropy list, the result is the member's rumor ID and
    /// liveness, so that the peer can decide whether it needs the record (`S6`).
    pub fn find(&mut self, member_table: &MemberTable, id: RumorId) -> Vec<Found> {
        self.build(member_table);
        let members = self.range(id.bucket, id.bucket).iter().filter_map(|live| {
            if live.rumor(member_table) == Some(id) {
                member_table.get(live.id).map(|member| Found::Record(Record::Member(member)))
            } else if live.tag().version == id.tag {
                live.offer(member_table).map(Found::Offer)
            } else {
                None
            }
        });
        members.collect()
    }
}

/// The live members at one point in time.
pub struct MemberView<'a> {
    index: &'a MemberIndex,
    member_table: &'a MemberTable,
}

impl Replica for MemberView<'_> {
    fn count(&self) -> usize {
        self.index.members.len()
    }

    fn digests(&self, salt: u32, level: u8, index: u16) -> Option<[u32; FANOUT]> {
        child_digests(self.member_table.hasher().key(), salt, level, index, |level, index| {
            let (first, last) = bucket_range(level, index).into_inner();
            self.index.range(first, last).iter().fold(0, |sum, live| sum.wrapping_add(live.element))
        })
    }

    fn list(&self, first: u16, last: u16) -> Vec<ListTag> {
        self.index.range(first, last).iter().map(LiveMember::tag).collect()
    }

    fn offers(&self, tag: &ListTag, take: &mut dyn FnMut(Offer)) {
        let same = self.index.range(tag.bucket, tag.bucket).iter().filter(|live| live.tag() == *tag);
        same.filter_map(|live| live.offer(self.member_table)).for_each(take);
    }
}
