//! Tracks the large records that this member lacks, and chooses the peers to fetch them from (`R6`).

use std::ops::RangeInclusive;
use std::time::Duration;

use super::stream::QueuedItem;
use super::{CONCURRENT_RECORDS_MAX, Transfer, TransferAction};
use crate::shared::member::{Liveness, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::output::StreamId;
use crate::shared::record::RumorId;
use crate::shared::wire::Message;
use crate::tables::remove_and_shrink;
use crate::time::{Mono, Now};

/// After a failed fetch, the delay before the record is requested from another peer that announced it.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The delay before a record is requested again from a busy peer, if no other peer has announced the record.
pub(super) const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The penalty points (strikes) that a record's fetch gets when its stream breaks or its request is lost.
/// The fetch is abandoned at [`STRIKES_MAX`].
const STRIKES_PER_BROKEN_STREAM: u32 = 100;

/// The penalty points (strikes) per second of rejected requests, if a newer version has probably replaced the
/// record. At this rate the fetch is abandoned after 30 s.
const STRIKES_PER_SECOND_IF_REPLACED: u32 = 20;

/// Failed fetches earn a record penalty points (strikes), and it is abandoned at this total. A broken stream
/// counts 100. A BUSY response counts only 1, because it is normal: a member that sends a megabyte to four
/// peers is busy for 30 s.
const STRIKES_MAX: u32 = 600;

/// For each missing record, at most this many of the peers that announced it are remembered.
const ANNOUNCERS_MAX: usize = 4;

/// A large record that this member lacks.
#[derive(Default)]
pub(super) struct Want {
    /// The peers that announced the record, most recent last.
    announcers: Vec<MemberId>,
    /// A peer that announced the record and has left the cluster, but is still running to hand the record
    /// over (`J5`).
    leaver: Option<MemberId>,
    last_source: Option<MemberId>,
    /// Whether anti-entropy found the record (`S5`), as opposed to only a rumor announcing it.
    pub(super) repair: bool,
    /// Whether the latest request was marked as a repair. Both ends count the record by this mark.
    pub(super) is_requested_as_repair: bool,
    /// The stream on which the record is currently requested.
    stream: Option<StreamId>,
    /// When to request the record next, if no request is in flight.
    request_at: Mono,
    strikes: u32,
    /// Whether another record in the same Merkle bucket has arrived meanwhile. That is probably a newer
    /// version of the same key, so the missing record may no longer exist anywhere.
    replaced: bool,
}

impl Want {
    fn new(now: Mono, from: MemberId, repair: bool) -> Want {
        Want { announcers: vec![from], repair, request_at: now, ..Want::default() }
    }
}

/// All rumor IDs in a bucket. The range covers every version of the bucket's keys.
fn ids_of_bucket(bucket: u16) -> RangeInclusive<RumorId> {
    RumorId { bucket, tag: 0 }..=RumorId { bucket, tag: u32::MAX }
}

impl Transfer {
    /// Starts fetching a missing large record that `from` announced (`R6`). `repair` means that the
    /// announcement came from anti-entropy.
    ///
    /// At most `limits.wants_max` missing records are tracked. Beyond that, records that anti-entropy found
    /// are queued. Records that rumors announced are dropped, and anti-entropy finds them later.
    pub fn handle_announced(
        &mut self,
        now: Now,
        from: MemberId,
        id: RumorId,
        repair: bool,
        member_table: &MemberTable,
    ) {
        if !self.wants.contains_key(&id) && self.wants.len() >= self.wants_max {
            if repair && (self.waiting.len() < self.waiting_max || self.waiting.contains_key(&id)) {
                self.waiting.insert(id, from);
            } else {
                self.metrics.dropped += 1;
            }
            return;
        }
        remove_and_shrink(&mut self.waiting, &id);
        let at = now.mono;
        let want = self.wants.entry(id).or_insert_with(|| Want::new(at, from, repair));
        want.repair |= repair;
        let is_new = !want.announcers.contains(&from);
        if is_new {
            want.strikes = 0;
        }
        // Retry soon, because a peer that was busy before may now be offloading the record (`J5`).
        if is_new || repair {
            want.request_at = want.request_at.min(at + RETRY_DELAY);
        }
        want.announcers.retain(|&a| a != from);
        if want.announcers.len() >= ANNOUNCERS_MAX {
            want.announcers.remove(0);
        }
        want.announcers.push(from);
        if member_table.liveness(from) == Some(Liveness::Left) {
            want.leaver = Some(from);
        }
        self.start_due_fetches(now.mono, member_table);
    }

    /// Stops requesting a record that has arrived by any route.
    pub fn handle_arrived(&mut self, now: Now, id: RumorId, member_table: &MemberTable) {
        if self.waiting.is_empty() && self.wants.is_empty() {
            return;
        }
        remove_and_shrink(&mut self.waiting, &id);
        if let Some(want) = self.wants.remove(&id) {
            if let Some(s) = want.stream.and_then(|s| self.streams.get_mut(&s)) {
                s.requested.remove(id);
            }
            self.start_due_fetches(now.mono, member_table);
        }
        for (_, want) in self.wants.range_mut(ids_of_bucket(id.bucket)) {
            want.replaced = true;
        }
    }

    /// Handles a peer's report that it no longer has a record. If no other peer has announced that record, it is
    /// abandoned, which frees its slot in `wants`.
    pub fn handle_missing(&mut self, now: Now, from: MemberId, id: RumorId, member_table: &MemberTable) {
        let Some(want) = self.wants.get_mut(&id) else { return };
        want.announcers.retain(|announcer| *announcer != from);
        if want.announcers.is_empty() {
            self.abandon(id);
            self.start_due_fetches(now.mono, member_table);
        }
    }

    /// Whether records that the peer `id` announced during anti-entropy are still missing (`S5`).
    pub fn awaits_repair_records_from(&self, id: MemberId) -> bool {
        self.wants.values().any(|want| want.repair && want.announcers.contains(&id))
            // A record in the overflow queue remembers only the last peer that announced it, so `id` may have
            // announced any of them.
            || !self.waiting.is_empty()
    }

    /// When the next record should be requested.
    pub(super) fn next_fetch_at(&self) -> Mono {
        let in_flight = self.wants.values().filter(|w| w.stream.is_some()).count();
        let waiting =
            self.wants.values().filter(|w| w.stream.is_none() && in_flight < CONCURRENT_RECORDS_MAX);
        waiting.map(|w| w.request_at).min().unwrap_or(Mono::FAR)
    }

    /// Requests the records that are due, with at most [`CONCURRENT_RECORDS_MAX`] in flight.
    pub(super) fn start_due_fetches(&mut self, now: Mono, member_table: &MemberTable) {
        let mut orphans = 0;
        while self.wants.len() < self.wants_max
            && let Some((id, from)) = self.waiting.pop_first()
        {
            if member_table.is_live(from) {
                self.wants.insert(id, Want::new(now, from, true));
            } else {
                orphans += 1;
            }
        }
        orphans += self.request_due(now, member_table);
        if orphans > 0 {
            self.actions.push_back(TransferAction::SourcesGone);
        }
    }

    /// Requests the records that are due. Abandons a record if all peers that announced it are gone, and
    /// returns the number abandoned.
    fn request_due(&mut self, now: Mono, member_table: &MemberTable) -> usize {
        let mut in_flight = self.wants.values().filter(|w| w.stream.is_some()).count();
        if in_flight >= CONCURRENT_RECORDS_MAX {
            return 0;
        }
        let mut due: Vec<(Mono, RumorId)> = self
            .wants
            .iter()
            .filter(|(_, w)| w.stream.is_none() && w.request_at <= now)
            .map(|(id, w)| (w.request_at, *id))
            .collect();
        due.sort_unstable();
        let mut orphans = 0;
        for (_, id) in due {
            if in_flight >= CONCURRENT_RECORDS_MAX {
                break;
            }
            let Some(want) = self.wants.get_mut(&id) else { continue };
            want.announcers.retain(|&a| member_table.is_live(a) || want.leaver == Some(a));
            if want.announcers.is_empty() {
                self.abandon(id);
                orphans += 1;
            } else {
                in_flight += usize::from(self.start_fetch(now, id, member_table));
            }
        }
        orphans
    }

    /// Requests a record from one of the peers that announced it. Returns whether the request is now in
    /// flight.
    fn start_fetch(&mut self, now: Mono, id: RumorId, member_table: &MemberTable) -> bool {
        let Some(want) = self.wants.get_mut(&id) else { return false };
        let other = want.announcers.iter().rev().find(|a| want.last_source != Some(**a));
        let Some(&from) = other.or(want.announcers.last()) else { return false };
        let address = member_table.profile(from).map(|p| p.address);
        let stream = address.and_then(|a| self.stream_to(now, a));
        let Some(want) = self.wants.get_mut(&id) else { return false };
        want.last_source = Some(from);
        let Some(stream) = stream else {
            self.record_failed_fetch(now, id, STRIKES_PER_BROKEN_STREAM);
            return false;
        };
        want.stream = Some(stream);
        want.is_requested_as_repair = want.repair;
        let want = Message::Want { repair: want.repair, large: true, ids: vec![id] };
        self.queue(now, stream, QueuedItem::Control(want));
        if let Some(s) = self.streams.get_mut(&stream) {
            s.requested.add(now, id);
        }
        true
    }

    /// Records a failed fetch by adding penalty points (`strikes`) to the record, and schedules a retry, with
    /// another peer if possible. Abandons the record once it has too many points.
    pub(super) fn record_failed_fetch(&mut self, now: Mono, id: RumorId, strikes: u32) {
        let Some(want) = self.wants.get_mut(&id) else { return };
        let busy_alone = strikes < STRIKES_PER_BROKEN_STREAM && want.announcers.len() < 2;
        want.stream = None;
        if strikes >= STRIKES_PER_BROKEN_STREAM && want.leaver == want.last_source {
            want.leaver = None;
        }
        let (pause, cost) = if busy_alone {
            (BUSY_RETRY_DELAY, STRIKES_PER_SECOND_IF_REPLACED)
        } else {
            (RETRY_DELAY, STRIKES_PER_SECOND_IF_REPLACED / 4)
        };
        want.request_at = now + pause;
        want.strikes += if want.replaced { strikes.max(cost) } else { strikes };
        if want.strikes >= STRIKES_MAX {
            self.abandon(id);
        }
    }

    /// Schedules retries for requests that will get no response.
    pub(super) fn record_lost_requests(&mut self, now: Mono, ids: &[RumorId]) {
        ids.iter().for_each(|&id| self.record_failed_fetch(now, id, STRIKES_PER_BROKEN_STREAM));
    }

    fn abandon(&mut self, id: RumorId) {
        self.wants.remove(&id);
        self.metrics.given_up += 1;
        self.actions.push_back(TransferAction::GaveUp { id });
    }
}
