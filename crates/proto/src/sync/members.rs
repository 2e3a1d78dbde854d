//! The [`Replica`] of the member tree: the living members, as the roster has them now.

use super::Found;
use crate::member::{Claim, Liveness, MemberId};
use crate::merkle::{FANOUT, bucket_range, child_digests};
use crate::record::{Record, RecordHasher, RumorId};
use crate::replica::{Offer, Replica};
use crate::roster::Roster;
use crate::wire::ListTag;

#[derive(Clone, Copy, Debug)]
struct Living {
    element: u128,
    key_hash: u64,
    /// Hash of the version, as a LIST has it.
    version: u32,
    id: MemberId,
}

impl Living {
    fn tag(&self) -> ListTag {
        ListTag::new(self.key_hash, self.version)
    }

    fn rumor(&self, roster: &Roster) -> Option<RumorId> {
        roster.profile(self.id).map(|profile| roster.hasher().member_rumor(profile))
    }

    fn offer(&self, roster: &Roster) -> Option<Offer> {
        let claim = Claim::plain(self.id, roster.live(self.id)?.0, Liveness::Alive);
        Some(Offer { id: self.rumor(roster)?, large: false, claim: Some(claim), written: None })
    }
}

/// The living members in the order of a LIST, built when a session asks and kept until the roster changes or nobody asks any more.
#[derive(Debug, Default)]
pub struct MemberIndex {
    /// [`Roster::changes`] of the last build.
    built: Option<u64>,
    living: Vec<Living>,
    /// Whether a session has used the index since the last comparison that found the members equal.
    pub is_used: bool,
}

impl MemberIndex {
    /// A comparison found the members equal. If it is the second one since the index was last used, its memory is given back.
    pub fn handle_equal(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            *self = MemberIndex::default();
        }
    }

    fn build(&mut self, roster: &Roster) {
        self.is_used = true;
        if self.built == Some(roster.changes()) {
            return;
        }
        let hasher = roster.hasher();
        self.built = Some(roster.changes());
        self.living.clear();
        self.living.reserve_exact(roster.living());
        self.living.extend(roster.living_ids().filter_map(|id| {
            let (profile, (incarnation, _)) = (roster.profile(id)?, roster.live(id)?);
            let element = hasher.member_element(id, hasher.profile_hash(profile), incarnation.0);
            let (key_hash, version) =
                (hasher.key_hash(profile.name.as_bytes()), hasher.member_version(element));
            Some(Living { element, key_hash, version, id })
        }));
        self.living.sort_unstable_by_key(Living::tag);
    }

    /// The living members in these buckets.
    fn range(&self, first: u16, last: u16) -> &[Living] {
        let from = self.living.partition_point(|living| RecordHasher::bucket(living.key_hash) < first);
        let to = self.living.partition_point(|living| RecordHasher::bucket(living.key_hash) <= last);
        self.living.get(from..to).unwrap_or_default()
    }

    /// The living members as of now.
    pub fn view<'a>(&'a mut self, roster: &'a Roster) -> MemberView<'a> {
        self.build(roster);
        MemberView { index: self, roster }
    }

    /// Finds living members by rumor id, which gives their records, or by their version in a LIST, which gives offers (`S6`).
    pub fn find(&mut self, roster: &Roster, id: RumorId) -> Vec<Found> {
        self.build(roster);
        let members = self.range(id.bucket, id.bucket).iter().filter_map(|living| {
            if living.rumor(roster) == Some(id) {
                roster.get(living.id).map(|member| Found::Record(Record::Member(member)))
            } else if living.tag().version == id.tag {
                living.offer(roster).map(Found::Offer)
            } else {
                None
            }
        });
        members.collect()
    }
}

/// The living members of one moment.
pub struct MemberView<'a> {
    index: &'a MemberIndex,
    roster: &'a Roster,
}

impl Replica for MemberView<'_> {
    fn count(&self) -> usize {
        self.index.living.len()
    }

    fn digests(&self, salt: u32, level: u8, index: u16) -> Option<[u32; FANOUT]> {
        child_digests(self.roster.hasher().key(), salt, level, index, |level, index| {
            let (first, last) = bucket_range(level, index).into_inner();
            self.index.range(first, last).iter().fold(0, |sum, living| sum.wrapping_add(living.element))
        })
    }

    fn list(&self, first: u16, last: u16) -> Vec<ListTag> {
        self.index.range(first, last).iter().map(Living::tag).collect()
    }

    fn offers(&self, tag: &ListTag, take: &mut dyn FnMut(Offer)) {
        let same = self.index.range(tag.bucket, tag.bucket).iter().filter(|living| living.tag() == *tag);
        same.filter_map(|living| living.offer(self.roster)).for_each(take);
    }
}
