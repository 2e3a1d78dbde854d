//! Records when a history ran and wrote, so that a side that was down or idle loses a conflict (`S14`).
//!
//! The loser of a conflict drops only its old entries, so only activity that is as old counts. Members that
//! have just returned from a long absence therefore gain nothing by running and writing since.

use std::collections::BTreeMap;

use crate::persistence::rows::SavedActivity;
use crate::time::Second;

/// Half of the tombstone lifetime is divided into this many periods, and each keeps only its latest time.
const PERIODS: u32 = 8;

/// Times this close count as equal: a write that soon after a separation may still have reached the other side,
/// and the first members of a cluster start one after the other.
fn margin_secs(old_secs: u32) -> u32 {
    60.min(old_secs / PERIODS)
}

/// What a HISTORY message reports about the activity of the sender's side. Unknown times are 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Activity {
    /// The last write that is old by now.
    pub wrote: Second,
    /// The last time at which a member was running, among the times that are old by now.
    pub ran: Second,
    /// When the side last lost a member.
    pub parted: Second,
    /// When the side's state began. Members copy it with the state and save it, so related sides agree on it.
    pub origin: Second,
}

impl Activity {
    /// Whether this side has evidently split off from `other`, although the two have forgotten each other. A
    /// process that started with the cluster and missed it has the same origin, but has not lost a member.
    pub(super) fn has_split_from(self, other: Activity, old_secs: u32) -> bool {
        self.parted > Second(0) && self.origin.0.abs_diff(other.origin.0) <= margin_secs(old_secs)
    }

    /// Whether this side was idle or down while `other` kept writing. The two separated at `since`.
    pub(super) fn was_absent(self, other: Activity, since: Second, old_secs: u32) -> bool {
        let margin = margin_secs(old_secs);
        let was_idle = self.wrote <= since.plus(margin);
        // A short outage must not outweigh a long time of running apart.
        let ran_apart = self.ran.0.saturating_sub(since.0).min(old_secs);
        let was_down = other.wrote > self.ran.plus(ran_apart);
        was_down || was_idle && other.wrote > since.plus(margin)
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
    parted: Second,
    /// The earliest origin that a peer or the disk has reported.
    origin: Option<Second>,
    /// When the previous process last ran, until the first save.
    previous_ran: Option<Second>,
}

impl ActivityLog {
    pub fn new(old_secs: u32) -> ActivityLog {
        let times = || LatestTimes { old_secs, by_period: BTreeMap::new() };
        ActivityLog { wrote: times(), ran: times(), parted: Second(0), origin: None, previous_ran: None }
    }

    pub fn record_write(&mut self, now: Second, at: Second) {
        self.wrote.record(now, at);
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

    pub fn record_parting(&mut self, at: Second) {
        self.parted = self.parted.max(at);
    }

    fn record_origin(&mut self, at: Second) {
        if at > Second(0) {
            self.origin = Some(self.origin_with(at));
        }
    }

    fn origin_with(&self, began: Second) -> Second {
        self.origin.map_or(began, |origin| origin.min(began))
    }

    /// Adds the activity of a peer whose entries this member has.
    pub fn merge(&mut self, now: Second, theirs: Activity) {
        self.record_write(now, theirs.wrote);
        self.record_running(now, theirs.ran);
        self.record_parting(theirs.parted);
        self.record_origin(theirs.origin);
    }

    /// Forgets the activity behind the old entries, once this member has none.
    pub fn forget_old(&mut self, now: Second) {
        self.wrote.forget_old(now);
        self.ran.forget_old(now);
        (self.parted, self.origin) = (Second(0), None);
    }

    /// The activity to report. This member's side has been running since `up`, and its entries go back to `began`.
    pub fn summary(&self, now: Second, up: Second, began: Second) -> Activity {
        let old_until =
            Second((self.ran.old_period(now) + 1).saturating_mul(self.ran.period_secs())).min(now);
        let wrote = self.wrote.last_old(now);
        let ran = if up < old_until { old_until } else { self.ran.last_old(now).max(wrote) };
        Activity { wrote, ran, parted: self.parted.min(now), origin: self.origin_with(began).min(now) }
    }

    pub fn save(&mut self, now: Second, began: Second) -> SavedActivity {
        // Only a directory of an earlier release has no origin.
        if let Some(ran) = self.previous_ran.take().filter(|_| self.origin.is_none()) {
            self.assume_writes(now, ran);
        }
        self.record_running(now, now);
        let times = |of: &LatestTimes| of.by_period.values().copied().collect();
        SavedActivity {
            parted: self.parted,
            origin: self.origin_with(began),
            wrote: times(&self.wrote),
            ran: times(&self.ran),
        }
    }

    pub fn restore(&mut self, now: Second, saved: &SavedActivity) {
        saved.wrote.iter().for_each(|at| self.record_write(now, *at));
        saved.ran.iter().for_each(|at| self.record_running(now, *at));
        self.record_parting(saved.parted);
        self.record_origin(saved.origin);
    }
}
