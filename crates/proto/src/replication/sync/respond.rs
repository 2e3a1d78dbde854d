//! The responder's side of an anti-entropy session (`S4`-`S6`). It compares the requester's Merkle digests
//! (WALK) and lists of records (LIST) with the local replica, and keeps no state.
//!
//! Each datagram of the response to a LIST offers records (IHAVE, CLAIMS), requests records (WANT), and ends
//! with a DIFF. The DIFF acknowledges the bucket ranges that the datagram covers, so that only lost parts are
//! retried. For this it reuses the fields of [`DiffItem`]:
//!
//! - `level` 3: `index` is the range's position in the LIST, and `bitmap` the number of records that will be
//!   requested from it.
//! - `level` 1, then `level` 0: `bitmap` is the first and then the last bucket covered. These follow only if
//!   the datagram covers part of the range.

use super::passes::ListScope;
use crate::algorithms::merkle::{BUCKETS, LEVEL_MAX, differing, list_level};
use crate::shared::config::{AntiEntropy, RepairRule};
use crate::shared::member::Statement;
use crate::shared::record::{RumorId, Tree};
use crate::shared::replica::{Offer, Replica, WRITTEN_SINCE};
use crate::shared::wire::{DiffItem, ListRange, ListTag, Message, STATEMENTS_MAX, WalkItem, statement_bytes};
use crate::time::Second;

/// Maximum datagrams in the response to one request.
pub(super) const RESPONSE_DATAGRAMS_MAX: usize = 8;
/// Maximum Merkle nodes whose children's digests are included in one response. This limits the work for a
/// large request on a stream. The requester asks about the remaining nodes later.
const DIGESTED_NODES_MAX: usize = 256;
const DIFF_HEADER_BYTES: usize = 12;
const DIFF_ITEM_BYTES: usize = 6;
const IDS_HEADER_BYTES: usize = 4;
const ID_BYTES: usize = 6;
/// Maximum local records compared with one list from a peer, to limit how long the engine's mutex is held.
/// The peer sends the rest of its list again.
const COMPARED_RECORDS_MAX: usize = 4_096;
/// A range of buckets is compared in slices of at most this many buckets and about `SLICE_RECORDS` records.
/// This avoids wasted work, because the response may be full long before a wide range ends.
const SLICE_BUCKETS: usize = 128;
const SLICE_RECORDS: usize = 512;

pub(super) struct RequestContext {
    pub seq: u32,
    pub tree: Tree,
    pub settled: Second,
    /// The second up to which the requester is believed to have all of this member's entries.
    pub synced: Option<Second>,
    pub scope: ListScope,
    pub options: AntiEntropy,
}

impl RequestContext {
    fn diff(&self, items: Vec<DiffItem>) -> Message {
        Message::Diff { seq: self.seq, tree: self.tree, settled: self.settled, items }
    }
}

/// Compares a peer's digests of Merkle nodes (a WALK message) with the local tree. The response names the
/// children that differ in each node, and includes the digests one level below them. It takes up to eight
/// datagrams.
pub(super) fn walk(
    context: &RequestContext,
    view: &dyn Replica,
    salt: u32,
    items: &[WalkItem],
    max_payload: usize,
) -> Vec<Vec<Message>> {
    let deepest = list_level(view.count()).min(LEVEL_MAX);
    let mut spare = (RESPONSE_DATAGRAMS_MAX * max_payload)
        .saturating_sub(items.len() * (DIFF_ITEM_BYTES + 80))
        .min(64 * DIGESTED_NODES_MAX);
    let mut payloads: Vec<Vec<Message>> = Vec::new();
    let mut items_now: Vec<DiffItem> = Vec::new();
    let mut bytes = DIFF_HEADER_BYTES;
    for item in items {
        let Some(local) = view.digests(salt, item.level, item.index) else { continue };
        let bitmap = differing(&local, &item.children);
        let mut children = Vec::new();
        for i in (0..16u16).filter(|i| bitmap >> i & 1 == 1) {
            if item.level + 1 >= deepest || spare < 64 {
                break;
            }
            let Some(digests) = view.digests(salt, item.level + 1, item.index << 4 | i) else { break };
            children.push(digests);
            spare -= 64;
        }
        let more = DIFF_ITEM_BYTES + 64 * children.len();
        if bytes + more > max_payload && !items_now.is_empty() {
            payloads.push(vec![context.diff(std::mem::take(&mut items_now))]);
            bytes = DIFF_HEADER_BYTES;
        }
        children.truncate(max_payload.saturating_sub(bytes + DIFF_ITEM_BYTES) / 64);
        bytes += more;
        items_now.push(DiffItem { level: item.level, index: item.index, bitmap, children });
    }
    if !items_now.is_empty() {
        payloads.push(vec![context.diff(items_now)]);
    }
    payloads.truncate(RESPONSE_DATAGRAMS_MAX);
    payloads
}

/// The contents of one datagram in the response to a peer's list of records.
#[derive(Default)]
struct DatagramPayload {
    have: Vec<RumorId>,
    large: Vec<RumorId>,
    statements: Vec<Statement>,
    wants: Vec<RumorId>,
    acks: Vec<DiffItem>,
}

impl DatagramPayload {
    fn bytes(&self) -> usize {
        let ids = |n: usize| if n > 0 { IDS_HEADER_BYTES + n * ID_BYTES } else { 0 };
        let statements: usize = self.statements.iter().map(statement_bytes).sum();
        ids(self.have.len())
            + ids(self.large.len())
            + ids(self.wants.len())
            + if statements > 0 { IDS_HEADER_BYTES + statements } else { 0 }
            + DIFF_HEADER_BYTES
            + self.acks.len() * DIFF_ITEM_BYTES
    }

    /// Acknowledges that the buckets `from..end` of the request's range number `k` have been compared. Does
    /// nothing if `from..end` is empty.
    fn acknowledge_buckets(&mut self, k: usize, wants: u16, from: u16, end: u16) {
        if from < end {
            self.acks.extend([ack(3, k, wants), ack(1, 0, from), ack(0, 0, end - 1)]);
        }
    }

    fn into_messages(
        self,
        context: &RequestContext,
        admit: &mut dyn FnMut(&[RumorId]) -> Vec<RumorId>,
    ) -> Vec<Message> {
        let mut messages = Vec::new();
        for (large, ids) in [(false, self.have), (true, self.large)] {
            if !ids.is_empty() {
                messages.push(Message::IHave { repair: true, large, ids });
            }
        }
        for statements in self.statements.chunks(STATEMENTS_MAX) {
            messages.push(Message::Claims(statements.to_vec()));
        }
        let ids = admit(&self.wants);
        if !ids.is_empty() {
            messages.push(Message::Want { repair: true, large: false, ids });
        }
        messages.push(context.diff(self.acks));
        messages
    }
}

/// The differences in one bucket: records to offer, and records to request.
#[derive(Default)]
struct BucketDiff {
    offers: Vec<Offer>,
    wants: Vec<RumorId>,
}

impl BucketDiff {
    fn bytes(&self) -> usize {
        let offers: usize = self
            .offers
            .iter()
            .map(|o| ID_BYTES + o.statement.as_ref().map_or(0, |c| statement_bytes(c) + 1))
            .sum();
        offers + self.wants.len() * ID_BYTES
    }
}

/// Compares the local and remote lists of one bucket.
fn compare_bucket(
    context: &RequestContext,
    view: &dyn Replica,
    local: &[ListTag],
    remote: &[ListTag],
) -> BucketDiff {
    let mut found = BucketDiff::default();
    let only_in = |these: &[ListTag], others: &[ListTag]| -> Vec<ListTag> {
        these.iter().filter(|tag| others.binary_search(tag).is_err()).copied().collect()
    };
    // Drop the versions that both sides have, so that they cannot mask a different key with the same short
    // hash (tag).
    let (all, all_remote) = (local, remote);
    let (mut local, mut remote) = (only_in(local, remote), only_in(remote, local));
    local.dedup();
    // A member that has a version from after the compared second needs no older version of that key.
    let is_recent = |list: &[ListTag], tag: &ListTag| {
        context.tree == Tree::Entries
            && list.binary_search(&ListTag { version: WRITTEN_SINCE, ..*tag }).is_ok()
    };
    local.retain(|tag| !is_recent(all_remote, tag) || view.is_ambiguous(tag));
    remote.retain(|tag| {
        !is_recent(all, tag) && (context.tree != Tree::Entries || tag.version != WRITTEN_SINCE)
    });
    let holds = |list: &[ListTag], tag: &ListTag| list.binary_search_by_key(&tag.tag, |t| t.tag).is_ok();
    local.retain(|tag| !context.scope.skips_offers || holds(all_remote, tag));
    remote.retain(|tag| !context.scope.skips_wants || holds(all, tag));
    let has = |these: &[ListTag], all: &[ListTag], tag: u16| {
        let these = if context.options.experiment_disables(RepairRule::Lists) { all } else { these };
        these.iter().any(|t| t.tag == tag)
    };
    // If both sides have different versions of an entry, the hashes do not show which is newer. Guess, and
    // either offer or request the entry, but not both. After a wrong guess, the side with the newer version
    // announces it, which costs one extra record. If two different keys share a short hash (tag), the next
    // session transfers the second.
    let mut requested = Vec::new();
    for tag in &local {
        let also_theirs = context.tree == Tree::Entries && has(&remote, all_remote, tag.tag);
        view.offers(tag, &mut |offer| {
            // The requester was synchronized after the local version was written, so the requester's version
            // must be the newer one.
            if also_theirs
                && offer.written.zip(context.synced).is_some_and(|(written, synced)| written <= synced)
            {
                requested.push(tag.tag);
            } else {
                found.offers.push(offer);
            }
        });
    }
    for tag in &remote {
        let is_offered =
            context.tree == Tree::Entries && !requested.contains(&tag.tag) && has(&local, all, tag.tag);
        if !is_offered {
            found.wants.push(RumorId { bucket: tag.bucket, tag: tag.version });
        }
    }
    found
}

fn ack(level: u8, index: usize, bitmap: u16) -> DiffItem {
    DiffItem { level, index: index as u16, bitmap, children: Vec::new() }
}

/// Compares a peer's list of records with the local replica, and builds a response of up to `responses_max`
/// datagrams or frames. `admit` is given the missing records. It returns those that the response may request
/// immediately, and queues the rest.
pub(super) fn list(
    context: &RequestContext,
    view: &dyn Replica,
    ranges: &[ListRange],
    max_payload: usize,
    responses_max: usize,
    admit: &mut dyn FnMut(&[RumorId]) -> Vec<RumorId>,
) -> Vec<Vec<Message>> {
    let mut payloads: Vec<Vec<Message>> = Vec::new();
    let mut payload = DatagramPayload::default();
    let (width, mut compared) = ((SLICE_RECORDS * BUCKETS / view.count().max(1)).clamp(1, SLICE_BUCKETS), 0);
    for (k, range) in ranges.iter().enumerate() {
        // `from` is the first bucket of this range that no earlier datagram covers. `wants` counts the
        // records of this range that the current datagram requests.
        let (mut from, mut wants) = (range.first, 0u16);
        for first in (range.first..=range.last).step_by(width) {
            if compared >= COMPARED_RECORDS_MAX {
                payload.acknowledge_buckets(k, wants, from, first);
                payloads.extend((!payload.acks.is_empty()).then(|| payload.into_messages(context, admit)));
                return payloads;
            }
            let last = first.saturating_add(width as u16 - 1).min(range.last);
            let (local, remote) = (view.list(first, last), tags_within(range, first, last));
            compared += local.len().max(1);
            for (bucket, found) in differing_buckets(context, view, &local, remote) {
                if payload.bytes() + found.bytes() + 3 * DIFF_ITEM_BYTES + 4 * IDS_HEADER_BYTES > max_payload
                    && (from < bucket || !payload.acks.is_empty())
                {
                    payload.acknowledge_buckets(k, wants, from, bucket);
                    payloads.push(std::mem::take(&mut payload).into_messages(context, admit));
                    if payloads.len() == responses_max {
                        return payloads;
                    }
                    (from, wants) = (bucket, 0);
                }
                wants = wants.saturating_add(found.wants.len() as u16);
                add_differences(
                    &mut payload,
                    found,
                    max_payload.saturating_sub(3 * DIFF_ITEM_BYTES + 4 * IDS_HEADER_BYTES),
                );
            }
        }
        payload.acks.push(ack(3, k, wants));
        if from > range.first {
            payload.acks.extend([ack(1, 0, from), ack(0, 0, range.last)]);
        }
        if payload.bytes() + 3 * DIFF_ITEM_BYTES + 4 * IDS_HEADER_BYTES > max_payload {
            payloads.push(std::mem::take(&mut payload).into_messages(context, admit));
            if payloads.len() == responses_max {
                return payloads;
            }
        }
    }
    if !payload.acks.is_empty() {
        payloads.push(payload.into_messages(context, admit));
    }
    payloads
}

/// The records of a range that lie in the buckets from `first` to `last`.
fn tags_within(range: &ListRange, first: u16, last: u16) -> &[ListTag] {
    let from = range.tags.partition_point(|t| t.bucket < first);
    let to = range.tags.partition_point(|t| t.bucket <= last);
    range.tags.get(from..to).unwrap_or(&[])
}

/// Adds one bucket's differences to a datagram. Differences that do not fit even in an empty datagram are
/// left for the next anti-entropy session.
fn add_differences(payload: &mut DatagramPayload, found: BucketDiff, max_payload: usize) {
    for offer in found.offers {
        let more = ID_BYTES + offer.statement.as_ref().map_or(0, |c| statement_bytes(c) + 1);
        if payload.bytes() + more > max_payload {
            return;
        }
        if offer.large {
            payload.large.push(offer.id);
        } else {
            payload.have.push(offer.id);
        }
        payload.statements.extend(offer.statement);
    }
    for id in found.wants {
        if payload.bytes() + ID_BYTES > max_payload {
            return;
        }
        payload.wants.push(id);
    }
}

/// Compares two sorted lists of records, and returns the differences of each bucket that has any, in bucket
/// order.
fn differing_buckets(
    context: &RequestContext,
    view: &dyn Replica,
    local: &[ListTag],
    remote: &[ListTag],
) -> Vec<(u16, BucketDiff)> {
    let (mut local, mut remote) = (local, remote);
    let mut all = Vec::new();
    while let Some(bucket) = local.first().into_iter().chain(remote.first()).map(|t| t.bucket).min() {
        let (a, b) =
            (local.partition_point(|t| t.bucket <= bucket), remote.partition_point(|t| t.bucket <= bucket));
        let (here, rest) = local.split_at(a);
        let (there, others) = remote.split_at(b);
        (local, remote) = (rest, others);
        if here != there {
            let found = compare_bucket(context, view, here, there);
            if !found.offers.is_empty() || !found.wants.is_empty() {
                all.push((bucket, found));
            }
        }
    }
    all
}
