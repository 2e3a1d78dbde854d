//! Has the coordinator copy this member's log of writes: after a failover, and before a leave (`L35`).

use crate::gossip::Gossip;
use crate::replication::holder_writes::{OwnWrites, Pulls};
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::wire::{LogId, LogReport, Message, WriteList};
use crate::time::{Mono, Now};

/// The interval between two reports doubles this many times.
const DOUBLINGS_MAX: u32 = 4;
/// A leave continues without the copy after this many reports in a row that led to no request: 1.3 s on a LAN.
const UNANSWERED_REPORTS_MAX: u32 = 8;

/// A report that is repeated until the coordinator has the copy.
pub(super) struct PendingReport {
    report: LogReport,
    unanswered: u32,
    pub(super) send_at: Mono,
}

impl Gossip {
    /// Notices a change of the coordinator. Call it before any message or event of the locks is taken.
    pub(in crate::gossip::locks) fn follow_coordinator(&mut self, now: Now) {
        let coordinator = self.locks_term().map(|term| term.coordinator);
        if coordinator == self.holder_writes.coordinator {
            return;
        }
        self.holder_writes.coordinator = coordinator;
        // Only the previous coordinator could list what these grants need.
        for request in Vec::from_iter(self.holder_writes.withheld.iter().map(|(request, _)| *request)) {
            self.refuse_withheld_grant(now, request, self.missing_writes(request));
        }
        if self.coordinates_holder_writes() {
            // This member has not copied the logs that it read earlier.
            self.holder_writes.pulls = Pulls::default();
        } else {
            self.holder_writes.own.inherit(self.holder_writes.ledger.take_writes());
        }
        self.begin_repetition(now);
        self.report_log(now, true);
    }

    /// Starts to report this member's released writes, if it has any.
    pub(super) fn report_log(&mut self, now: Now, is_for_all_locks: bool) {
        let earlier = self.holder_writes.report.take().map(|pending| pending.report);
        let is_for_all_locks = is_for_all_locks || earlier.is_some_and(|report| report.is_for_all_locks);
        let Some(until) = self.holder_writes.own.released_until() else { return };
        let report = LogReport { until, is_for_all_locks };
        if self.coordinates_holder_writes() {
            self.record_report(now, self.member_table.my_id(), report);
            self.holder_writes.own.confirm_until(until);
        } else {
            self.holder_writes.report = Some(PendingReport { report, unanswered: 0, send_at: now.mono });
        }
    }

    /// What accompanies a SYNC or HANDOVER. Both free locks without naming them, and can overtake the report.
    pub(super) fn pending_releases(&mut self, now: Now) -> Vec<WriteList> {
        if self.report_for_all_locks().is_none() {
            // A release of all locks would make unrelated locks wait for a member that may be unreachable.
            if let Some(releases) = self.holder_writes.own.few_unconfirmed_releases() {
                return releases;
            }
        }
        if self.holder_writes.own.has_unconfirmed_releases() {
            self.report_log(now, true);
        }
        let release = |report: LogReport| {
            OwnWrites::release_of_all_locks(now.mono, self.member_table.my_id(), report.until)
        };
        Vec::from_iter(self.report_for_all_locks().map(release))
    }

    fn report_for_all_locks(&self) -> Option<LogReport> {
        self.holder_writes
            .report
            .as_ref()
            .map(|pending| pending.report)
            .filter(|report| report.is_for_all_locks)
    }

    pub(super) fn send_due_report(&mut self, now: Now) {
        let Some(mut pending) = self.holder_writes.report.take_if(|pending| pending.send_at <= now.mono)
        else {
            return;
        };
        // A report that outlived its rows would make all locks wait a second time.
        self.trim_own_writes(now);
        if !self.holder_writes.own.has_rows_until(pending.report.until) {
            return;
        }
        let wait = self.detector.response_wait(self.holder_writes.coordinator);
        pending.send_at = now.mono + wait * (1 << pending.unanswered.min(DOUBLINGS_MAX));
        pending.unanswered = pending.unanswered.saturating_add(1);
        if let Some(coordinator) = self.holder_writes.coordinator {
            self.post(coordinator, Message::WritesReport(pending.report), Class::Detector);
        }
        self.holder_writes.report = Some(pending);
    }

    fn record_report(&mut self, now: Now, member: MemberId, report: LogReport) {
        if report.is_for_all_locks {
            self.record_release(now, &OwnWrites::release_of_all_locks(now.mono, member, report.until));
        }
    }

    pub(in crate::gossip) fn handle_writes_report(&mut self, now: Now, from: MemberId, report: LogReport) {
        if !self.coordinates_holder_writes() {
            return;
        }
        self.record_report(now, from, report);
        self.holder_writes.pulls.begin(now.mono, LogId::own(from), report.until);
        if self.holder_writes.pulls.has(LogId::own(from), report.until) {
            self.post(from, Message::WritesCopied(report), Class::Detector);
        }
    }

    pub(in crate::gossip) fn handle_writes_copied(&mut self, from: MemberId, report: LogReport) {
        if self.holder_writes.coordinator == Some(from) {
            self.holder_writes.report.take_if(|pending| pending.report == report);
            if report.is_for_all_locks {
                self.holder_writes.own.confirm_until(report.until);
            }
        }
    }

    /// Records that a peer has requested rows or entries. If it is the coordinator, the copy is in progress.
    pub(super) fn record_copy_progress(&mut self, from: MemberId) {
        if let Some(pending) =
            self.holder_writes.report.as_mut().filter(|_| self.holder_writes.coordinator == Some(from))
        {
            pending.unanswered = 0;
        }
    }

    /// Whether a leaving member must keep running, because the coordinator is still copying its writes.
    pub(in crate::gossip) fn awaits_copy_of_writes(&self) -> bool {
        self.holder_writes.report.as_ref().is_some_and(|pending| pending.unanswered < UNANSWERED_REPORTS_MAX)
            && self.holder_writes.coordinator.is_some_and(|id| self.member_table.is_live(id))
    }
}
