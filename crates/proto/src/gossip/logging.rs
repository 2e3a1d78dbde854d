//! Builds and emits [`logging`] records from the evidence of the failure detector and the store.

use super::Gossip;
use crate::health::logging::{self, Rejection};
use crate::membership::detector::VerdictInfo;
use crate::shared::entry::Entry;
use crate::shared::member::MemberId;
use crate::shared::output::Event;
use crate::state::store::RefusedEntry;
use crate::time::Now;

impl Gossip {
    /// Switches [`Event::Logged`] on or off. It is off by default, to save time.
    pub fn set_logging(&mut self, on: bool) {
        if self.health.logger.is_on() != on {
            self.health.logger.switch(on);
            self.detector.record_verdicts(on);
        }
    }

    /// Logs that this member suspects a peer after a failed probe.
    pub(super) fn log_accusation(&mut self, id: MemberId) {
        if let Some(VerdictInfo::Probe { phi, pings, relays, relayed }) = self.detector.take_verdict(id) {
            self.emit(Event::Logged(logging::failed_probe(
                &self.member_table,
                id,
                phi,
                pings,
                relays,
                relayed,
            )));
        }
    }

    /// Logs that this member suspects a peer because it saw the peer's process exit.
    pub(super) fn log_process_exit(&mut self, id: MemberId) {
        if self.health.logger.is_on() {
            self.emit(Event::Logged(logging::process_exit(&self.member_table, id)));
        }
    }

    /// Logs that a member has become a suspect.
    pub(super) fn log_suspicion(&mut self, id: MemberId) {
        if self.health.logger.is_on() {
            let accusers =
                self.detector.statement_of(id).map(|statement| statement.accusers).unwrap_or_default();
            self.emit(Event::Logged(logging::suspicion(&self.member_table, id, &accusers)));
        }
    }

    /// Logs that a member was declared dead.
    pub(super) fn log_death(&mut self, id: MemberId) {
        let record = match self.detector.take_verdict(id) {
            Some(VerdictInfo::Death { accusers, suspected_for, final_pings, reported }) => {
                logging::death(&self.member_table, id, &accusers, suspected_for, final_pings, reported)
            }
            Some(VerdictInfo::Isolated) => logging::death_in_isolation(&self.member_table, id),
            _ => return,
        };
        self.emit(Event::Logged(record));
    }

    pub(super) fn log_discards(&mut self) {
        if let dropped @ 1.. = std::mem::take(&mut self.discards.removed) {
            self.emit(Event::Rejoined { dropped });
        }
        for record in self.discards.take_log_records() {
            self.emit(Event::Logged(record));
        }
    }

    /// Logs that the store has rejected an entry from another member.
    pub(super) fn log_rejected_entry(
        &mut self,
        now: Now,
        from: MemberId,
        entry: &Entry,
        refused: RefusedEntry,
    ) {
        if !self.health.logger.is_on() {
            return;
        }
        let writer = self.writer_of(entry.version);
        let rejection = Rejection { reason: reason(refused), key: &entry.key, writer, from };
        if let Some(record) = self.health.logger.record_rejection(now.mono, &rejection, &self.member_table) {
            self.emit(Event::Logged(record));
        }
    }
}

fn reason(refused: RefusedEntry) -> &'static str {
    match refused {
        RefusedEntry::Ahead => "its time is over 10 s ahead of the clock here",
        RefusedEntry::Size => "its key or value is over the limits here",
        RefusedEntry::Old => "its lifetime is over",
        RefusedEntry::Full => "the store is full",
        RefusedEntry::KeyHash => "another key has its place",
    }
}
