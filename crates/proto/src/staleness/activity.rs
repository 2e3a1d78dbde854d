//! Records when a history ran and wrote, so that a side that was down or idle loses a conflict (`S14`).
//!
//! The loser of a conflict drops only its old entries, so only activity that is as old counts. Members that
//! have just returned from a long absence therefore gain nothing by running and writing since.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::lineage::Lineage;
use crate::persistence::rows::SavedActivity;
use crate::time::Second;
use crate::wire::{Activity, FORGOTTEN_MAX};

/// Half of the tombstone lifetime is divided into this many periods, and each keeps only its latest time.
const PERIODS: u32 = 8;

/// A write this soon after the last synchronized time may still have reached the other side.
const WRITE_MARGIN_SECS: u32 = 60;

impl Activity {
    /// Whether this side was idle or down while the related side `other` kept writing. The two were still
    /// synchronized at `since`. A time that is too early never makes a side seem absent that was not.
    pub(super) fn was_absent(&self, other: &Activity, since: Second, old_secs: u32) -> bool {
        let apart = since.plus(WRITE_MARGIN_SECS.min(old_secs / PERIODS));
        let was_idle = self.wrote <= apart && other.wrote > apart;
        // A short outage must not outweigh a long time of running apart.
        let ran_apart = self.ran.0.saturating_sub(since.0).min(old_secs);
        was_idle || other.wrote > self.ran.plus(ran_apart)
    }
}

/// The latest time of some event in each recent period, and in the last old period that has one.
struct LatestTimes {
    old_secs: u32,
    by_period: BTreeMap<u32, Second>,
}

impl LatestTimes {
    fn period_secs(&self) -> u32 {
        (self.old_secs / PERIODS).max(1)
    }

    /// The last period that has begun to be old.
    fn old_period(&self, now: Second) -> u32 {
        now.minus(self.old_secs).0 / self.period_secs()
    }

    fn record(&mut self, now: Second, at: Second) {
        let (at, old) = (at.min(now), self.old_period(now));
        let latest = self.by_period.entry(at.0 / self.period_secs()).or_default();
        *latest = at.max(*latest);
        if self.by_period.len() > 2 * PERIODS as usize {
            let first = self.by_period.range(..=old).next_back().map_or(0, |(period, _)| *period);
            // Times in the future are left by a clock that was set back.
            self.by_period.retain(|period, at| *period >= first && *at <= now);
        }
    }

    fn last_old(&self, now: Second) -> Second {
        self.by_period.range(..=self.old_period(now)).next_back().map_or(Second(0), |(_, at)| now.min(*at))
    }

    fn forget_old(&mut self, now: Second) {
        let until = now.minus(self.old_secs);
        self.by_period.retain(|_, at| *at > until);
    }
}

/// The activity of this member, of its earlier processes, and of the members whose entries it has.
pub(super) struct ActivityLog {
    wrote: LatestTimes,
    ran: LatestTimes,
    pub lineage: Lineage,
    /// Newest first. They date a split after the members have forgotten each other.
    forgotten: Vec<(u32, Second)>,
    /// The process that dated the last conflict that this member lost. Losers take new IDs and may copy each
    /// other's state, so no other process might date their next comparison with the winner.
    pub lost_split: Option<(u32, Second)>,
    /// When the previous process last ran, until the first save.
    previous_ran: Option<Second>,
    /// The times of the restored entries, until the first save.
    restored: LatestTimes,
    /// When the directory's record of activity was saved. That of an earlier release has none.
    saved_at: Option<Second>,
}

impl ActivityLog {
    pub fn new(old_secs: u32) -> ActivityLog {
        let times = || LatestTimes { old_secs, by_period: BTreeMap::new() };
        ActivityLog {
            wrote: times(),
            ran: times(),
            lineage: Lineage::default(),
            forgotten: Vec::new(),
            lost_split: None,
            previous_ran: None,
            restored: times(),
            saved_at: None,
        }
    }

    pub fn record_write(&mut self, now: Second, at: Second) {
        self.wrote.record(now, at);
    }

    pub fn record_restored_write(&mut self, now: Second, at: Second) {
        self.restored.record(now, at);
    }

    pub fn record_running(&mut self, now: Second, at: Second) {
        self.ran.record(now, at);
    }

    pub fn record_previous_process(&mut self, now: Second, ran: Second) {
        self.record_running(now, ran);
        self.previous_ran = Some(ran);
    }

    /// Counts a side without activity records as writing up to `until`. Its deletes may have left no trace, so it
    /// must not appear idle.
    pub fn assume_writes(&mut self, now: Second, until: Second) {
        self.record_write(now, until.min(now.minus(self.wrote.old_secs)));
    }

    /// Adds forgotten members, and keeps those that were synchronized last.
    pub fn record_forgotten(&mut self, members: &[(u32, Second)]) {
        self.forgotten.extend(members);
        self.forgotten.sort_unstable_by_key(|(id, at)| (*id, Reverse(*at)));
        self.forgotten.dedup_by_key(|(id, _)| *id);
        self.forgotten.sort_by_key(|(_, at)| Reverse(*at));
        self.forgotten.truncate(FORGOTTEN_MAX);
    }

    /// Adds the activity of a peer whose entries this member has.
    pub fn merge(&mut self, now: Second, theirs: &Activity) {
        self.record_write(now, theirs.wrote);
        self.record_running(now, theirs.ran);
        self.lineage.merge(theirs.lineage);
        self.record_forgotten(&theirs.forgotten);
    }

    /// Forgets the activity behind the old entries, once this member has none.
    pub fn forget_old(&mut self, now: Second) {
        self.wrote.forget_old(now);
        self.ran.forget_old(now);
        self.forgotten = Vec::from_iter(self.lost_split);
    }

    /// The activity to report. This member's side has been running since `up`.
    pub fn summary(&self, now: Second, up: Second) -> Activity {
        let old_until =
            Second((self.ran.old_period(now) + 1).saturating_mul(self.ran.period_secs())).min(now);
        let wrote = self.wrote.last_old(now);
        let ran = if up < old_until { old_until } else { self.ran.last_old(now).max(wrote) };
        // A meeting takes far less than this, and a conflict needs an absence that is far longer.
        let lineage = self.lineage.filter(now.minus(self.ran.old_secs / 4));
        Activity { wrote, ran, lineage, forgotten: self.forgotten.clone() }
    }

    pub fn save(&mut self, now: Second) -> SavedActivity {
        if let Some(ran) = self.previous_ran.take().filter(|_| self.saved_at.is_none()) {
            self.assume_writes(now, ran);
        }
        // The record covers the earlier writes, and tells them from the entries of another side.
        for at in std::mem::take(&mut self.restored.by_period).into_values() {
            if Some(at) >= self.saved_at {
                self.record_write(now, at);
            }
        }
        self.record_running(now, now);
        let times = |of: &LatestTimes| of.by_period.values().copied().collect();
        let (lineage, forgotten) = (self.lineage, self.forgotten.clone());
        SavedActivity { lineage, forgotten, wrote: times(&self.wrote), ran: times(&self.ran) }
    }

    pub fn restore(&mut self, now: Second, saved: &SavedActivity) {
        saved.wrote.iter().for_each(|at| self.record_write(now, *at));
        saved.ran.iter().for_each(|at| self.record_running(now, *at));
        self.record_forgotten(&saved.forgotten);
        self.lineage = if saved.lineage.all == 0 { self.lineage } else { saved.lineage };
        self.saved_at = saved.ran.iter().max().copied();
    }
}
