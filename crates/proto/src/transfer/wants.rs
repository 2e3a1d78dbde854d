//! Large records that are missing here, and the members that are asked for them (`R6`).

use std::ops::RangeInclusive;
use std::time::Duration;

use super::stream::QueuedItem;
use super::{RECORDS_MAX, Transfer, TransferAction};
use crate::member::{Liveness, MemberId};
use crate::output::StreamId;
use crate::record::RumorId;
use crate::roster::Roster;
use crate::tables::take_out;
use crate::time::{Mono, Now};
use crate::wire::Message;

/// Pause before another announcer is asked.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Pause before the only announcer is asked again after it answered BUSY.
pub(super) const BUSY_RETRY_DELAY: Duration = Duration::from_secs(1);

pub(super) const STRIKES_BROKEN: u32 = 100;

/// Strikes for each second of BUSY if a newer version has probably replaced the record, which is then given up after half a minute.
const STRIKES_REPLACED: u32 = 20;

/// A record is given up after this many strikes; a broken stream counts 100, a BUSY 1. BUSY is normal: a member that sends a megabyte to
/// four others is busy for half a minute.
const STRIKES_MAX: u32 = 600;

/// Most announcers that are remembered for each record.
const ANNOUNCERS_MAX: usize = 4;

/// A large record that is missing here.
#[derive(Default)]
pub(super) struct Want {
    /// Members that announced it, the latest last.
    announcers: Vec<MemberId>,
    /// An announcer that had left already, and so is still there to hand the record over (`J5`).
    leaver: Option<MemberId>,
    last_source: Option<MemberId>,
    /// Whether an anti-entropy session announced it (`S5`) and not a rumor.
    pub(super) repair: bool,
    /// The stream on which it was asked for, until that fails.
    stream: Option<StreamId>,
    /// When to ask next, if it is not asked for at the moment.
    request_at: Mono,
    strikes: u32,
    /// Whether another record of its bucket has arrived since. That is most likely a newer version, and then perhaps nobody has this one.
    replaced: bool,
}

impl Want {
    fn new(now: Mono, from: MemberId, repair: bool) -> Want {
        Want { announcers: vec![from], repair, request_at: now, ..Want::default() }
    }
}

/// The range of all rumor ids of a bucket, which contains those of all versions of a key.
pub(super) fn ids_of_bucket(bucket: u16) -> RangeInclusive<RumorId> {
    RumorId { bucket, tag: 0 }..=RumorId { bucket, tag: u32::MAX }
}

impl Transfer {
    /// Records that `from` announced a record that is missing here and too large for a datagram (`R6`). `repair`: it did so in an
    /// anti-entropy session. If `limits.wants_max` records are missing already, further ones of rumors are left to anti-entropy, and those of
    /// a session wait.
    pub fn handle_announced(&mut self, now: Now, from: MemberId, id: RumorId, repair: bool, roster: &Roster) {
        if !self.wants.contains_key(&id) && self.wants.len() >= self.wants_max {
            if repair && (self.waiting.len() < self.waiting_max || self.waiting.contains_key(&id)) {
                self.waiting.insert(id, from);
            } else {
                self.metrics.dropped += 1;
            }
            return;
        }
        take_out(&mut self.waiting, &id);
        let at = now.mono;
        let want = self.wants.entry(id).or_insert_with(|| Want::new(at, from, repair));
        want.repair |= repair;
        let is_new = !want.announcers.contains(&from);
        if is_new {
            want.strikes = 0;
        }
        // A member that was busy before may be handing the record over to this one now (`J5`).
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

    /// Stops asking for a record that has arrived, by whatever way.
    pub fn handle_arrived(&mut self, now: Now, id: RumorId, roster: &Roster) {
        take_out(&mut self.waiting, &id);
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

    /// Whether records are missing that the member `id` announced in an anti-entropy session (`S5`).
    pub fn is_repaired_by(&self, id: MemberId) -> bool {
        self.wants.values().any(|want| want.repair && want.announcers.contains(&id))
            // Only the latest announcer of a waiting record is known.
            || !self.waiting.is_empty()
    }

    /// When the next record is to be asked for.
    pub(super) fn next_want(&self) -> Mono {
        let under_way = self.wants.values().filter(|w| w.stream.is_some()).count();
        let waiting = self.wants.values().filter(|w| w.stream.is_none() && under_way < RECORDS_MAX);
        waiting.map(|w| w.request_at).min().unwrap_or(Mono::FAR)
    }

    /// Asks for records that are due, as long as fewer than [`RECORDS_MAX`] are being fetched.
    pub(super) fn start_wants(&mut self, now: Mono, roster: &Roster) {
        let mut orphans = 0;
        while self.wants.len() < self.wants_max
            && let Some((id, from)) = self.waiting.pop_first()
        {
            if roster.is_living(from) {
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

    /// Asks for records that are due. Gives those up whose announcers are all gone, and returns their number.
    fn request_due(&mut self, now: Mono, roster: &Roster) -> usize {
        let mut under_way = self.wants.values().filter(|w| w.stream.is_some()).count();
        if under_way >= RECORDS_MAX {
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
            if under_way >= RECORDS_MAX {
                break;
            }
            let Some(want) = self.wants.get_mut(&id) else { continue };
            want.announcers.retain(|&a| roster.is_living(a) || want.leaver == Some(a));
            if want.announcers.is_empty() {
                self.give_up(id);
                orphans += 1;
            } else {
                under_way += usize::from(self.start_want(now, id, roster));
            }
        }
        orphans
    }

    /// Asks a member for a record. Returns whether the record is being fetched now.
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

    /// Counts strikes for a failed attempt to fetch a record. After a pause another announcer is asked; after too many strikes the record
    /// is given up.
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
            self.give_up(id);
        }
    }

    fn give_up(&mut self, id: RumorId) {
        self.wants.remove(&id);
        self.metrics.given_up += 1;
        self.actions.push_back(TransferAction::GaveUp { id });
    }
}
