//! Connects the [writes of lock holders](crate::replication::holder_writes) to the locks: adds the writes to
//! releases and grants, and withholds a grant until this member has them (`L35`).

mod fetch;
mod grants;
mod large_releases;
mod late_writers;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::LockKey;
use hearsay_locks::{Body, LockMessage};

use crate::gossip::Gossip;
use crate::replication::holder_writes::{Ledger, OwnWrites, Pulls};
use crate::shared::budget::{BACKLOG_DELAY_MAX, Class};
use crate::shared::entry::Entry;
use crate::shared::member::MemberId;
use crate::shared::wire::{KeyVersion, LogId, LogScope, Message, Required, WriteList};
use crate::tables::{Timed, remove_and_shrink};
use crate::time::{Mono, Now};
use grants::{Lag, WithheldGrant};
use large_releases::Repetition;
use report::PendingReport;

/// How long a try-lock waits for the writes of earlier holders.
const TRY_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A lock request whose writes are passed from holder to holder.
struct Request {
    lock: LogScope,
    timeout_at: Mono,
    /// The lists that came with the latest GRANT.
    lists: Vec<WriteList>,
}

#[derive(Default)]
pub(in crate::gossip) struct HolderWrites {
    own: OwnWrites,
    ledger: Ledger,
    pub pulls: Pulls,
    requests: BTreeMap<u64, Request>,
    /// By request. Due when the lock is to be returned, and afterwards when the request is to be refused.
    withheld: Timed<u64, WithheldGrant>,
    /// By lock. Due when it is to be forgotten.
    lags: Timed<LogScope, Lag>,
    coordinator: Option<MemberId>,
    report: Option<PendingReport>,
    repetition: Option<Repetition>,
    /// How long callers have waited for the writes of each member. Due when that is no longer reported.
    late_writers: Timed<MemberId, Duration>,
}

fn scope_of(lock: LockKey) -> LogScope {
    LogScope::Lock(lock as u64)
}

impl HolderWrites {
    pub(super) fn track(&mut self, now: Mono, request: u64, lock: LockKey, timeout: Duration) {
        let timeout_at = now + if timeout.is_zero() { TRY_LOCK_TIMEOUT } else { timeout };
        self.requests.insert(request, Request { lock: scope_of(lock), timeout_at, lists: Vec::new() });
    }

    /// Forgets a request that was refused or has lost its lock. Returns whether its grant was still withheld.
    pub(super) fn forget(&mut self, request: u64) -> bool {
        remove_and_shrink(&mut self.requests, &request);
        self.own.forget_hold(request);
        self.withheld.remove(&request).is_some()
    }

    pub fn deadline(&self) -> Mono {
        let report = self.report.as_ref().map_or(Mono::FAR, |report| report.send_at);
        let report = report.min(self.repetition.as_ref().map_or(Mono::FAR, |repetition| repetition.send_at));
        let logs = self.own.deadline().min(self.ledger.deadline());
        let grants = self.withheld.deadline().min(self.lags.deadline());
        logs.min(self.pulls.deadline()).min(grants).min(report)
    }

    /// The name, length and limit of each log, for audits.
    pub fn tables(&self) -> [(&'static str, usize, usize); 2] {
        [self.own.size(), self.ledger.size()]
    }
}

impl Gossip {
    /// Reports that the application has learned of this grant only now, so that the next holder does not wait for
    /// its earlier writes.
    pub fn begin_hold(&mut self, request: u64) {
        if self.holder_writes.own.is_held(request) {
            self.holder_writes.own.begin_hold(request);
        }
    }

    pub(in crate::gossip) fn record_write_under_locks(&mut self, now: Now, entry: &Arc<Entry>) {
        if self.holder_writes.own.holds_any() {
            let write = KeyVersion { key_hash: self.store.key_hash_of_write(entry), version: entry.version };
            self.holder_writes.own.record_write(now.mono, self.member_table.my_id(), write);
            if !self.updates.fits_datagram(entry) {
                self.holder_writes.own.mark_large();
            }
        }
    }

    fn coordinates_holder_writes(&self) -> bool {
        self.holder_writes.coordinator == Some(self.member_table.my_id())
    }

    /// Passes on the writes under a lock. Call it before the locks release that lock.
    pub(super) fn release_writes(&mut self, now: Now, request: u64) {
        let lock = self.holder_writes.requests.get(&request).map(|request| request.lock);
        let release = lock.and_then(|lock| {
            self.holder_writes.own.release(now.mono, self.member_table.my_id(), request, lock)
        });
        self.holder_writes.forget(request);
        match release {
            Some(release) if self.coordinates_holder_writes() => self.record_release(now, &release),
            Some(release) => self.holder_writes.own.await_confirmation(now.mono, request, release),
            None => {}
        }
    }

    /// Passes on the writes under all locks, and has the coordinator copy them, because this member leaves.
    pub(super) fn release_writes_for_leave(&mut self, now: Now) {
        for request in self.holder_writes.own.held_requests() {
            self.release_writes(now, request);
        }
        self.report_log(now, false);
    }

    fn record_release(&mut self, now: Now, release: &WriteList) {
        let me = self.member_table.my_id();
        self.holder_writes.ledger.record_release(now.mono, me, release);
        for row in release.rows.iter().filter(|row| row.member != me) {
            if let Required::Log(until) = row.required {
                self.holder_writes.pulls.begin(now.mono, LogId::own(row.member), until);
            }
        }
    }

    /// Sends a message of the locks, with the writes that the next holder needs.
    pub(super) fn send_with_writes(&mut self, now: Now, to: MemberId, message: LockMessage) {
        let message = self.attach_writes(now, to, message);
        let entries = self.attached_entries(to, &message);
        self.post_or_stream(now, to, message, Class::Detector);
        for entry in entries {
            self.post(to, entry, Class::Entries);
        }
    }

    fn attach_writes(&mut self, now: Now, to: MemberId, message: LockMessage) -> Message {
        let lists = match message.body {
            Body::Done { request, .. } => {
                Vec::from_iter(self.holder_writes.own.unconfirmed_release(request).cloned())
            }
            Body::Sync { .. } | Body::Handover(..) => self.pending_releases(now),
            Body::Grant { request, .. } => {
                self.locking.locks.granted_key(to, request).map_or(Vec::new(), |lock| {
                    self.holder_writes.ledger.lists_for_grant(
                        now.mono,
                        self.member_table.my_id(),
                        scope_of(lock),
                    )
                })
            }
            _ => Vec::new(),
        };
        let message = Box::new(message);
        if lists.is_empty() { Message::Locks(message) } else { Message::LocksAfter { lists, message } }
    }

    /// Records the writes that accompany a message of the locks, and then handles that message.
    pub(in crate::gossip) fn handle_locks_after(
        &mut self,
        now: Now,
        from: MemberId,
        lists: Vec<WriteList>,
        message: LockMessage,
    ) {
        let is_from_coordinator = self.locks_term().is_some_and(|term| term.coordinator == from);
        match message.body {
            Body::Ended { request } if is_from_coordinator => self.holder_writes.own.confirm(request),
            Body::Grant { request, .. } if is_from_coordinator => {
                self.holder_writes.requests.entry(request).and_modify(|request| request.lists = lists);
            }
            Body::Done { .. } | Body::Sync { .. } | Body::Handover(..) => {
                for release in lists.iter().filter(|list| list.log.scope != LogScope::Own) {
                    self.record_release(now, release);
                }
            }
            _ => {}
        }
        self.handle_locks(now, from, message);
    }

    pub(in crate::gossip) fn holder_writes_timeout(&mut self, now: Now) {
        self.withheld_grants_timeout(now);
        self.send_due_report(now);
        self.repeat_large_releases(now);
        if self.holder_writes.own.deadline() <= now.mono {
            self.trim_own_writes(now);
        }
        if self.holder_writes.ledger.deadline() <= now.mono {
            self.holder_writes.ledger.trim(now.mono);
        }
        self.holder_writes.pulls.trim(now.mono);
    }

    fn trim_own_writes(&mut self, now: Now) {
        let is_backlogged =
            self.backlog_age(now) > BACKLOG_DELAY_MAX || self.transfer.is_backlogged(now.mono);
        self.holder_writes.own.trim(now.mono, is_backlogged);
    }
}
