//! Withholds a grant until this member has the writes of earlier holders. A member that is slow to fetch them
//! returns the lock meanwhile, so that it does not block the other callers (`L35`).

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_locks::types::REQUESTS_MAX;

use super::HolderWrites;
use super::late_writers::WriterWait;
use crate::gossip::Gossip;
use crate::replication::holder_writes::{LIVE_WRITER_TIMEOUT, Pulls};
use crate::shared::output::{Event, LockRefusal};
use crate::shared::wire::{LogId, LogScope, WriteList};
use crate::time::{Mono, Now};

/// A member that lacks writes keeps a lock for this long, and for [`WAIT_RESPONSES`] response times.
const SHORT_WAIT: Duration = Duration::from_millis(250);
/// The same once it has returned the lock and caught up. With only short waits, busy writers would starve it.
const LONG_WAIT: Duration = Duration::from_secs(5);
const WAIT_RESPONSES: u32 = 4;
/// A returned lock is requested again after this time at the latest, before the rows of newer writes expire.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The logs whose writes are needed, and up to which position.
type NeededLogs = BTreeMap<LogId, u64>;

pub(super) struct WithheldGrant {
    token: u64,
    pub(super) lock: LogScope,
    pub(super) logs: NeededLogs,
    pub(super) granted_at: Mono,
}

/// What remains of the last grant of a lock whose writes did not arrive immediately.
pub(super) struct Lag {
    /// The coordinator stops listing these when their rows expire, even if this member still lacks the writes.
    logs: NeededLogs,
    /// Until then, this member does not keep the lock while it lacks writes. The other callers thus have the lock
    /// for at least as long as they have waited for this member.
    yields_until: Mono,
    pub(super) wait: Option<WriterWait>,
}

impl HolderWrites {
    /// The logs of an earlier grant of `lock` that this member is still fetching.
    fn unfinished_logs(&self, lock: LogScope) -> NeededLogs {
        let earlier = self.lags.get(&lock).into_iter().flat_map(|lag| &lag.logs);
        let logs = earlier.map(|(log, until)| (*log, *until));
        logs.filter(|(log, until)| self.pulls.is_running(*log) && !self.pulls.has(*log, *until)).collect()
    }

    /// Records that this member keeps a lock for up to `wait` without the writes in `logs`.
    fn record_lag(&mut self, now: Mono, lock: LogScope, logs: NeededLogs, wait: Duration) {
        let earlier = self.lags.get(&lock);
        let yields_until = earlier.map_or(now, |lag| lag.yields_until).max(now + 2 * wait);
        let lag = Lag { logs, yields_until, wait: earlier.and_then(|lag| lag.wait) };
        self.lags.insert(lock, now + LIVE_WRITER_TIMEOUT, lag);
        if self.lags.len() > REQUESTS_MAX {
            self.lags.take_due(Mono::FAR);
        }
    }

    /// Records that this member has the writes of `lock`, after it has kept that lock for `long_wait`, if any.
    fn end_lag(&mut self, now: Mono, lock: LogScope, long_wait: Option<Duration>) {
        self.lags.remove(&lock);
        if let Some(wait) = long_wait {
            let lag = Lag { logs: NeededLogs::new(), yields_until: now + wait, wait: None };
            self.lags.insert(lock, now + wait, lag);
        }
    }
}

impl Gossip {
    /// Reports an expired lease. If the grant was still withheld, the application only learns that it has no lock.
    pub(in crate::gossip::locks) fn report_lost_lock(&mut self, request: u64) {
        let refused = Event::LockRefused { request, why: self.missing_writes(request) };
        let event = if self.holder_writes.forget(request) { refused } else { Event::LockLost { request } };
        self.emit(event);
    }

    /// Reports a grant to the application, now or when the writes of earlier holders have arrived.
    pub(in crate::gossip::locks) fn grant_after_writes(&mut self, now: Now, request: u64, token: u64) {
        let Some(known) = self.holder_writes.requests.get_mut(&request) else {
            return self.emit(Event::LockGranted { request, token });
        };
        let (lock, timeout_at, received) = (known.lock, known.timeout_at, std::mem::take(&mut known.lists));
        let mut lists =
            if self.coordinates_holder_writes() { self.lists_for_own_grant(now, lock) } else { received };
        lists.retain(|list| !self.holder_writes.pulls.has(list.log, list.until));
        let mut logs = self.holder_writes.unfinished_logs(lock);
        let wait = self.wait_for_writes(now, lock, !logs.is_empty());
        logs.extend(lists.iter().map(|list| (list.log, list.until)));
        let grant = WithheldGrant { token, lock, logs, granted_at: now.mono };
        if grant.logs.is_empty() {
            return self.announce_grant(now, request, &grant);
        }
        self.holder_writes.record_lag(now.mono, lock, grant.logs.clone(), wait);
        self.holder_writes.withheld.insert(request, timeout_at.min(now.mono + wait), grant);
        self.with_pulls(now, |pulls, cx| {
            for list in &lists {
                pulls.begin(now.mono, list.log, list.until);
                pulls.handle_list(cx, list);
            }
        });
        self.advance_pulls(now);
        self.settle_grant(now, request);
    }

    /// The coordinator cannot poll itself, so it takes all rows that it has not read yet.
    fn lists_for_own_grant(&self, now: Now, lock: LogScope) -> Vec<WriteList> {
        let HolderWrites { ledger, pulls, .. } = &self.holder_writes;
        let unread = |tail: WriteList| {
            ledger.list(now.mono, tail.log, (pulls.complete_until(tail.log), tail.until), usize::MAX)
        };
        ledger.lists_for_grant(now.mono, self.member_table.my_id(), lock).into_iter().map(unread).collect()
    }

    /// How long this member may keep `lock` while it lacks writes. `is_fetching`: it lacks those of an earlier grant.
    fn wait_for_writes(&self, now: Now, lock: LogScope, is_fetching: bool) -> Duration {
        match self.holder_writes.lags.get(&lock) {
            None => self.with_response_times(SHORT_WAIT),
            Some(lag) if is_fetching || now.mono < lag.yields_until => Duration::ZERO,
            Some(_) => self.with_response_times(LONG_WAIT),
        }
    }

    fn with_response_times(&self, wait: Duration) -> Duration {
        wait + self.detector.response_wait(None) * WAIT_RESPONSES
    }

    /// Continues the pulls, and settles the withheld grants if any pull has an outcome.
    fn advance_pulls(&mut self, now: Now) {
        if self.with_pulls(now, Pulls::advance) {
            for request in Vec::from_iter(self.holder_writes.withheld.iter().map(|(request, _)| *request)) {
                self.settle_grant(now, request);
            }
        }
    }

    /// Announces or refuses a withheld grant, unless its pulls are still in progress.
    fn settle_grant(&mut self, now: Now, request: u64) {
        let HolderWrites { pulls, withheld, .. } = &self.holder_writes;
        let Some(grant) = withheld.get(&request) else { return };
        let lacking =
            || grant.logs.iter().filter(|(log, until)| !pulls.has(**log, **until)).map(|(log, _)| *log);
        let (lock, has_writes) = (grant.lock, lacking().next().is_none());
        if lacking().any(|log| pulls.is_oversized(log)) {
            let bytes_max = self.config.limits.value_bytes_max;
            self.refuse_withheld_grant(now, request, LockRefusal::OversizedWrite { bytes_max });
        } else if has_writes && self.holds_lock(now, request) {
            let Some(grant) = self.holder_writes.withheld.remove(&request) else { return };
            self.announce_grant(now, request, &grant);
        } else if has_writes {
            self.refuse_withheld_grant(now, request, self.missing_writes(request));
        } else if lacking().any(|log| !pulls.is_running(log)) {
            // After a failed pull, this member has not caught up, so a long wait would probably fail too.
            if let Some(lag) = self.holder_writes.lags.get_mut(&lock) {
                lag.yields_until = lag.yields_until.max(now.mono + RETRY_DELAY);
            }
            self.refuse_withheld_grant(now, request, self.missing_writes(request));
        }
    }

    fn announce_grant(&mut self, now: Now, request: u64, grant: &WithheldGrant) {
        let waited = now.mono.since(grant.granted_at);
        let long_wait = Some(waited).filter(|waited| *waited > self.with_response_times(SHORT_WAIT));
        self.holder_writes.end_lag(now.mono, grant.lock, long_wait);
        self.holder_writes.own.begin_hold(request);
        self.emit(Event::LockGranted { request, token: grant.token });
    }

    pub(super) fn refuse_withheld_grant(&mut self, now: Now, request: u64, why: LockRefusal) {
        self.unlock(now, request);
        self.emit(Event::LockRefused { request, why });
    }

    /// Returns the locks whose wait is over, while their pulls continue. Such a request is refused when its pulls
    /// have finished, or else after [`RETRY_DELAY`], and the application then repeats it.
    pub(super) fn withheld_grants_timeout(&mut self, now: Now) {
        self.advance_pulls(now);
        while let Some(request) = self.holder_writes.withheld.next_due(now.mono) {
            self.holder_writes.record_late_writer(now.mono, request);
            let timeout_at =
                self.holder_writes.requests.get(&request).map_or(now.mono, |known| known.timeout_at);
            if now.mono < timeout_at && self.holds_lock(now, request) {
                let at = self.locking.time(now);
                self.locking.locks.release(at, request);
                self.holder_writes.withheld.set_due(request, timeout_at.min(now.mono + RETRY_DELAY));
            } else {
                self.refuse_withheld_grant(now, request, self.missing_writes(request));
            }
        }
        while self.holder_writes.lags.take_due(now.mono).is_some() {}
    }
}
