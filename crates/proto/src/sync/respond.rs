//! The responder's side of a session: answers WALK and LIST without keeping state (`S4`-`S6`).
//!
//! Each datagram of a LIST's response has IHAVE, CLAIMS and WANT, and then a DIFF. The DIFF acknowledges the
//! ranges that the datagram covers, so that only lost parts are retried. It reuses the fields of
//! [`DiffItem`]:
//!
//! - `level` 3: `index` is the range's position in the LIST, and `bitmap` the number of records that will be
//!   requested from it.
//! - `level` 1, then `level` 0: `bitmap` is the first and then the last bucket covered. These follow only if
//!   the datagram covers part of the range.

use super::passes::Scope;
use crate::config::{AntiEntropy, RepairRule};
use crate::member::Claim;
use crate::merkle::{BUCKETS, LEVEL_MAX, differing, list_level};
use crate::record::{RumorId, Tree};
use crate::replica::{Offer, Replica, WRITTEN_SINCE};
use crate::time::Second;
use crate::wire::{CLAIMS_MAX, DiffItem, ListRange, ListTag, Message, WalkItem, claim_bytes};

/// Maximum datagrams in the response to one request.
pub(super) const ANSWERS_MAX: usize = 8;
/// Maximum nodes whose child digests one response includes. This limits the work for a request on a stream;
/// the requester descends the other nodes itself.
const DIGESTED_MAX: usize = 256;
const DIFF_HEAD: usize = 12;
const DIFF_ITEM: usize = 6;
const IDS_HEAD: usize = 4;
const ID: usize = 6;
/// Maximum local records compared for one LIST, to limit the time under the engine's mutex. The requester
/// lists the rest again.
const COMPARED_MAX: usize = 4_096;
/// A range is compared in slices of at most this many buckets and about `SLICE_RECORDS` records, because the
/// response may fill up long before a wide range ends.
const SLICE_BUCKETS: usize = 128;
const SLICE_RECORDS: usize = 512;

pub(super) struct Head {
    pub seq: u32,
    pub tree: Tree,
    pub settled: Second,
    /// The second up to which the requester is believed to have all of this member's entries.
    pub synced: Option<Second>,
    pub scope: Scope,
    pub options: AntiEntropy,
}

impl Head {
    fn diff(&self, items: Vec<DiffItem>) -> Message {
        Message::Diff { seq: self.seq, tree: self.tree, settled: self.settled, items }
    }
}

/// Builds the response to a WALK, in up to eight datagrams: the differing children of each node, and the
/// digests of their children.
pub(super) fn walk(
    head: &Head,
    view: &dyn Replica,
    salt: u32,
    items: &[WalkItem],
    room: usize,
) -> Vec<Vec<Message>> {
    let deepest = list_level(view.count()).min(LEVEL_MAX);
    let mut spare =
        (ANSWERS_MAX * room).saturating_sub(items.len() * (DIFF_ITEM + 80)).min(64 * DIGESTED_MAX);
    let mut parcels: Vec<Vec<Message>> = Vec::new();
    let mut items_now: Vec<DiffItem> = Vec::new();
    let mut bytes = DIFF_HEAD;
    for item in items {
        let Some(mine) = view.digests(salt, item.level, item.index) else { continue };
        let bitmap = differing(&mine, &item.children);
        let mut children = Vec::new();
        for i in (0..16u16).filter(|i| bitmap >> i & 1 == 1) {
            if item.level + 1 >= deepest || spare < 64 {
                break;
            }
            let Some(digests) = view.digests(salt, item.level + 1, item.index << 4 | i) else { break };
            children.push(digests);
            spare -= 64;
        }
        let more = DIFF_ITEM + 64 * children.len();
        if bytes + more > room && !items_now.is_empty() {
            parcels.push(vec![head.diff(std::mem::take(&mut items_now))]);
            bytes = DIFF_HEAD;
        }
        children.truncate(room.saturating_sub(bytes + DIFF_ITEM) / 64);
        bytes += more;
        items_now.push(DiffItem { level: item.level, index: item.index, bitmap, children });
    }
    if !items_now.is_empty() {
        parcels.push(vec![head.diff(items_now)]);
    }
    parcels.truncate(ANSWERS_MAX);
    parcels
}

/// The contents of one datagram in the response to a LIST.
#[derive(Default)]
struct Parcel {
    have: Vec<RumorId>,
    large: Vec<RumorId>,
    claims: Vec<Claim>,
    wants: Vec<RumorId>,
    acks: Vec<DiffItem>,
}

impl Parcel {
    fn bytes(&self) -> usize {
        let ids = |n: usize| if n > 0 { IDS_HEAD + n * ID } else { 0 };
        let claims: usize = self.claims.iter().map(claim_bytes).sum();
        ids(self.have.len())
            + ids(self.large.len())
            + ids(self.wants.len())
            + if claims > 0 { IDS_HEAD + claims } else { 0 }
            + DIFF_HEAD
            + self.acks.len() * DIFF_ITEM
    }

    /// Acknowledges the buckets `from..end` of range `k`, unless that is empty.
    fn settle_part(&mut self, k: usize, wants: u16, from: u16, end: u16) {
        if from < end {
            self.acks.extend([ack(3, k, wants), ack(1, 0, from), ack(0, 0, end - 1)]);
        }
    }

    fn messages(self, head: &Head, admit: &mut dyn FnMut(&[RumorId]) -> Vec<RumorId>) -> Vec<Message> {
        let mut messages = Vec::new();
        for (large, ids) in [(false, self.have), (true, self.large)] {
            if !ids.is_empty() {
                messages.push(Message::IHave { repair: true, large, ids });
            }
        }
        for claims in self.claims.chunks(CLAIMS_MAX) {
            messages.push(Message::Claims(claims.to_vec()));
        }
        let ids = admit(&self.wants);
        if !ids.is_empty() {
            messages.push(Message::Want { repair: true, large: false, ids });
        }
        messages.push(head.diff(self.acks));
        messages
    }
}

/// The differences in one bucket: records to offer, and records to request.
#[derive(Default)]
struct Found {
    offers: Vec<Offer>,
    wants: Vec<RumorId>,
}

impl Found {
    fn bytes(&self) -> usize {
        let offers: usize =
            self.offers.iter().map(|o| ID + o.claim.as_ref().map_or(0, |c| claim_bytes(c) + 1)).sum();
        offers + self.wants.len() * ID
    }
}

/// Compares the local and remote lists of one bucket.
fn compare(head: &Head, view: &dyn Replica, mine: &[ListTag], theirs: &[ListTag]) -> Found {
    let mut found = Found::default();
    let only_in = |these: &[ListTag], others: &[ListTag]| -> Vec<ListTag> {
        these.iter().filter(|tag| others.binary_search(tag).is_err()).copied().collect()
    };
    // Drop the records that both sides have, so that they cannot mask another record with the same tag.
    let (all, all_theirs) = (mine, theirs);
    let (mut mine, mut theirs) = (only_in(mine, theirs), only_in(theirs, mine));
    mine.dedup();
    // A member that has a version from after the compared second needs no older version of that key.
    let is_recent = |list: &[ListTag], tag: &ListTag| {
        head.tree == Tree::Entries && list.binary_search(&ListTag { version: WRITTEN_SINCE, ..*tag }).is_ok()
    };
    mine.retain(|tag| !is_recent(all_theirs, tag) || view.is_ambiguous(tag));
    theirs.retain(|tag| !is_recent(all, tag) && (head.tree != Tree::Entries || tag.version != WRITTEN_SINCE));
    let holds = |list: &[ListTag], tag: &ListTag| list.binary_search_by_key(&tag.tag, |t| t.tag).is_ok();
    mine.retain(|tag| !head.scope.skips_offers || holds(all_theirs, tag));
    theirs.retain(|tag| !head.scope.skips_wants || holds(all, tag));
    let has = |these: &[ListTag], all: &[ListTag], tag: u16| {
        let these = if head.options.lacks(RepairRule::Lists) { all } else { these };
        these.iter().any(|t| t.tag == tag)
    };
    // If both sides have different versions of an entry, either offer or request it, but not both. After a
    // wrong guess, the side with the newer version announces it, which costs one extra record. If two
    // different entries share a tag, the next session transfers the second.
    let mut requested = Vec::new();
    for tag in &mine {
        let also_theirs = head.tree == Tree::Entries && has(&theirs, all_theirs, tag.tag);
        view.offers(tag, &mut |offer| {
            // The requester once had this version, so its current one must be newer.
            if also_theirs
                && offer.written.zip(head.synced).is_some_and(|(written, synced)| written <= synced)
            {
                requested.push(tag.tag);
            } else {
                found.offers.push(offer);
            }
        });
    }
    for tag in &theirs {
        let is_offered =
            head.tree == Tree::Entries && !requested.contains(&tag.tag) && has(&mine, all, tag.tag);
        if !is_offered {
            found.wants.push(RumorId { bucket: tag.bucket, tag: tag.version });
        }
    }
    found
}

fn ack(level: u8, index: usize, bitmap: u16) -> DiffItem {
    DiffItem { level, index: index as u16, bitmap, children: Vec::new() }
}

/// Compares a LIST with the view, and builds a response of up to `answers_max` datagrams or frames. `admit`
/// returns the records that the response may request immediately, and queues the rest.
pub(super) fn list(
    head: &Head,
    view: &dyn Replica,
    ranges: &[ListRange],
    room: usize,
    answers_max: usize,
    admit: &mut dyn FnMut(&[RumorId]) -> Vec<RumorId>,
) -> Vec<Vec<Message>> {
    let mut parcels: Vec<Vec<Message>> = Vec::new();
    let mut parcel = Parcel::default();
    let (width, mut compared) = ((SLICE_RECORDS * BUCKETS / view.count().max(1)).clamp(1, SLICE_BUCKETS), 0);
    for (k, range) in ranges.iter().enumerate() {
        // The range's first bucket that no earlier datagram covers, and the range's WANTs in the current
        // datagram.
        let (mut from, mut wants) = (range.first, 0u16);
        for first in (range.first..=range.last).step_by(width) {
            if compared >= COMPARED_MAX {
                parcel.settle_part(k, wants, from, first);
                parcels.extend((!parcel.acks.is_empty()).then(|| parcel.messages(head, admit)));
                return parcels;
            }
            let last = first.saturating_add(width as u16 - 1).min(range.last);
            let (mine, theirs) = (view.list(first, last), tags_within(range, first, last));
            compared += mine.len().max(1);
            for (bucket, found) in differences(head, view, &mine, theirs) {
                if parcel.bytes() + found.bytes() + 3 * DIFF_ITEM + 4 * IDS_HEAD > room
                    && (from < bucket || !parcel.acks.is_empty())
                {
                    parcel.settle_part(k, wants, from, bucket);
                    parcels.push(std::mem::take(&mut parcel).messages(head, admit));
                    if parcels.len() == answers_max {
                        return parcels;
                    }
                    (from, wants) = (bucket, 0);
                }
                wants = wants.saturating_add(found.wants.len() as u16);
                put(&mut parcel, found, room.saturating_sub(3 * DIFF_ITEM + 4 * IDS_HEAD));
            }
        }
        parcel.acks.push(ack(3, k, wants));
        if from > range.first {
            parcel.acks.extend([ack(1, 0, from), ack(0, 0, range.last)]);
        }
        if parcel.bytes() + 3 * DIFF_ITEM + 4 * IDS_HEAD > room {
            parcels.push(std::mem::take(&mut parcel).messages(head, admit));
            if parcels.len() == answers_max {
                return parcels;
            }
        }
    }
    if !parcel.acks.is_empty() {
        parcels.push(parcel.messages(head, admit));
    }
    parcels
}

/// The records of a range that lie in the buckets from `first` to `last`.
fn tags_within(range: &ListRange, first: u16, last: u16) -> &[ListTag] {
    let from = range.tags.partition_point(|t| t.bucket < first);
    let to = range.tags.partition_point(|t| t.bucket <= last);
    range.tags.get(from..to).unwrap_or(&[])
}

/// Adds one bucket's differences to a datagram. Any that do not fit in an empty datagram are left for the
/// next session.
fn put(parcel: &mut Parcel, found: Found, room: usize) {
    for offer in found.offers {
        let more = ID + offer.claim.as_ref().map_or(0, |c| claim_bytes(c) + 1);
        if parcel.bytes() + more > room {
            return;
        }
        if offer.large {
            parcel.large.push(offer.id);
        } else {
            parcel.have.push(offer.id);
        }
        parcel.claims.extend(offer.claim);
    }
    for id in found.wants {
        if parcel.bytes() + ID > room {
            return;
        }
        parcel.wants.push(id);
    }
}

/// The buckets that differ, in order.
fn differences(head: &Head, view: &dyn Replica, mine: &[ListTag], theirs: &[ListTag]) -> Vec<(u16, Found)> {
    let (mut mine, mut theirs) = (mine, theirs);
    let mut all = Vec::new();
    while let Some(bucket) = mine.first().into_iter().chain(theirs.first()).map(|t| t.bucket).min() {
        let (a, b) =
            (mine.partition_point(|t| t.bucket <= bucket), theirs.partition_point(|t| t.bucket <= bucket));
        let (here, rest) = mine.split_at(a);
        let (there, others) = theirs.split_at(b);
        (mine, theirs) = (rest, others);
        if here != there {
            let found = compare(head, view, here, there);
            if !found.offers.is_empty() || !found.wants.is_empty() {
                all.push((bucket, found));
            }
        }
    }
    all
}
