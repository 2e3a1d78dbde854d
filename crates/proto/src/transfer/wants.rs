//! Tracks the large records that this member lacks, and chooses the peers to fetch them from (`R6`).

use std::ops::RangeInclusive;
use std::time::Duration;

use super::stream::QueuedItem;
use super::{RECORDS_MAX, Transfer, TransferAction};
use crate::member::{Liveness, MemberId};
use crate::output::StreamId;
use crate::record::RumorId;
use crate::roster::Roster;
use crate::tables::remove_and_shrink;
use crate::time::{Mono, Now};
use crate::wire::Message;

/// Delay before a record is requested from another announcer.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Delay before retrying the only announcer after it responded with BUSY.
pub(super) const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Strikes for a broken stream.
pub(super) const STRIKES_BROKEN: u32 = 100;

/// Strikes per second of BUSY if the record has probably been replaced, so that it is abandoned after 30 s.
const STRIKES_REPLACED: u32 = 20;

/// A record is abandoned after this many strikes. A broken stream counts 100 and a BUSY only 1, because BUSY
/// is normal: a member that sends a megabyte to four peers is busy for 30 s.
const STRIKES_MAX: u32 = 600;

/// Maximum announcers remembered for each record.
const ANNOUNCERS_MAX: usize = 4;

/// A large record that this member lacks.
#[derive(Default)]
pub(super) struct Want {
    /// The peers that announced it, most recent last.
    announcers: Vec<MemberId>,
    /// An announcer that has left the cluster, but is still running to hand the record over (`J5`).
    leaver: Option<MemberId>,
    last_source: Option<MemberId>,
    /// Whether it was announced by anti-entropy (`S5`) rather than only by a rumor.
    pub(super) repair: bool,
    /// The stream on which it is currently requested.
    stream: Option<StreamId>,
    /// When to request it next, if no request is in flight.
    request_at: Mono,
    strikes: u32,
    /// Whether another record in its bucket has arrived since. That is probably a newer version, so this one
    /// may no longer exist anywhere.
    replaced: bool,
}

impl Want {
    fn new(now: Mono, from: MemberId, repair: bool) -> Want {
        Want { announcers: vec![from], repair, request_at: now, ..Want::default() }
    }
}

/// All rumor IDs in a bucket. The range covers every version of the bucket's keys.
pub(super) fn ids_of_bucket(bucket: u16) -> RangeInclusive<RumorId> {
    RumorId { bucket, tag: 0 }..=RumorId { bucket, tag: u32::MAX }
}

impl Transfer {
    /// Starts fetching a missing large record that `from` announced (`R6`). `repair` means that the
    /// announcement came from anti-entropy.
    ///
    /// Beyond `limits.wants_max` missing records, those from anti-entropy are queued, and those from rumors
    /// are dropped and left to anti-entropy.
    pub fn handle_announced(&mut self, now: Now, from: MemberId, id: RumorId, repair: bool, roster: &Roster) {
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
        // Retry soon, because a peer that was busy before may now be handing the record over (`J5`).
        if is_new || repair {
            want.request_at = want.request_at.min(at + RETRY_DELAY);
        }
        want.announcers.retain(|&a| a != from);
        if want.announcers.len() >= ANNOUNCERS_MAX {
            want.announcers.remove(0);
        }
        want.announcers.push(from);
        if roster.liveness(from) == Some(Liveness::Left) {
            want.leaver = Some(from);
        }
        self.start_wants(now.mono, roster);
    }

    /// Stops requesting a record that has arrived by any route.
    pub fn handle_arrived(&mut self, now: Now, id: RumorId, roster: &Roster) {
        remove_and_shrink(&mut self.waiting, &id);
        if let Some(want) = self.wants.remove(&id) {
            if let Some(s) = want.stream.and_then(|s| self.streams.get_mut(&s)) {
                s.requested.remove(&id);
            }
            self.start_wants(now.mono, roster);
        }
        for (_, want) in self.wants.range_mut(ids_of_bucket(id.bucket)) {
            want.replaced = true;
        }
    }

    /// Whether records that the peer `id` announced during anti-entropy are still missing (`S5`).
    pub fn is_repaired_by(&self, id: MemberId) -> bool {
        self.wants.values().any(|want| want.repair && want.announcers.contains(&id))
            // A queued record keeps only its latest announcer, so any of them might be from `id`.
            || !self.waiting.is_empty()
    }

    /// When the next record should be requested.
    pub(super) fn next_want(&self) -> Mono {
        let in_flight = self.wants.values().filter(|w| w.stream.is_some()).count();
        let waiting = self.wants.values().filter(|w| w.stream.is_none() && in_flight < RECORDS_MAX);
        waiting.map(|w| w.request_at).min().unwrap_or(Mono::FAR)
    }

    /// Requests the records that are due, with at most [`RECORDS_MAX`] in flight.
    pub(super) fn start_wants(&mut self, now: Mono, roster: &Roster) {
        let mut orphans = 0;
        while self.wants.len() < self.wants_max
            && let Some((id, from)) = self.waiting.pop_first()
        {
            if roster.is_live(from) {
                self.wants.insert(id, Want::new(now, from, true));
            } else {
                orphans += 1;
            }
        }
        orphans += self.request_due(now, roster);
        if orphans > 0 {
            self.actions.push_back(TransferAction::SourcesGone);
        }
    }

    /// Requests the records that are due. Abandons those whose announcers are all gone, and returns their
    /// number.
    fn request_due(&mut self, now: Mono, roster: &Roster) -> usize {
        let mut in_flight = self.wants.values().filter(|w| w.stream.is_some()).count();
        if in_flight >= RECORDS_MAX {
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
            if in_flight >= RECORDS_MAX {
                break;
            }
            let Some(want) = self.wants.get_mut(&id) else { continue };
            want.announcers.retain(|&a| roster.is_live(a) || want.leaver == Some(a));
            if want.announcers.is_empty() {
                self.abandon(id);
                orphans += 1;
            } else {
                in_flight += usize::from(self.start_want(now, id, roster));
            }
        }
        orphans
    }

    /// Requests a record from one of its announcers. Returns whether the request is now in flight.
    fn start_want(&mut self, now: Mono, id: RumorId, roster: &Roster) -> bool {
        let Some(want) = self.wants.get_mut(&id) else { return false };
        let other = want.announcers.iter().rev().find(|a| want.last_source != Some(**a));
        let Some(&from) = other.or(want.announcers.last()) else { return false };
        let address = roster.profile(from).map(|p| p.address);
        let stream = address.and_then(|a| self.stream_to(now, a));
        let Some(want) = self.wants.get_mut(&id) else { return false };
        want.last_source = Some(from);
        let Some(stream) = stream else {
            self.strike(now, id, STRIKES_BROKEN);
            return false;
        };
        want.stream = Some(stream);
        let want = Message::Want { repair: want.repair, large: true, ids: vec![id] };
        self.queue(now, stream, QueuedItem::Control(want));
        if let Some(s) = self.streams.get_mut(&stream) {
            s.requested.insert(id);
        }
        true
    }

    /// Adds strikes for a failed fetch, and schedules a retry, with another announcer if possible. Abandons
    /// the record after too many strikes.
    pub(super) fn strike(&mut self, now: Mono, id: RumorId, strikes: u32) {
        let Some(want) = self.wants.get_mut(&id) else { return };
        let busy_alone = strikes < STRIKES_BROKEN && want.announcers.len() < 2;
        want.stream = None;
        if strikes >= STRIKES_BROKEN && want.leaver == want.last_source {
            want.leaver = None;
        }
        let (pause, cost) = if busy_alone {
            (BUSY_RETRY_DELAY, STRIKES_REPLACED)
        } else {
            (RETRY_DELAY, STRIKES_REPLACED / 4)
        };
        want.request_at = now + pause;
        want.strikes += if want.replaced { strikes.max(cost) } else { strikes };
        if want.strikes >= STRIKES_MAX {
            self.abandon(id);
        }
    }

    fn abandon(&mut self, id: RumorId) {
        self.wants.remove(&id);
        self.metrics.given_up += 1;
        self.actions.push_back(TransferAction::GaveUp { id });
    }
}
