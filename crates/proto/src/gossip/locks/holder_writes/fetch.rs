//! Exchanges the rows and the entries that a holder or the coordinator lacks (`L35`).

use super::large_releases::is_repeated_release;
use crate::gossip::Gossip;
use crate::replication::holder_writes::{DATAGRAM_ROWS_MAX, PullContext, Pulls};
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::record::Record;
use crate::shared::wire::{
    self, HOP_COLD, KeyVersion, LogId, LogScope, Message, Required, WRITE_ROWS_MAX, WriteList,
};
use crate::state::store::{Retention, Store};
use crate::time::Now;

/// Maximum bytes of entries that accompany a release or a grant.
const ATTACHED_BYTES_MAX: usize = 512;
/// Only rows with at least this much time left are so new that their entries may still be on their way.
const ATTACHED_LEFT_MS_MIN: u16 = 14_000;
/// A requested value up to this size is sent immediately. A larger one is announced, so that it is not sent twice.
const PUSHED_BYTES_MAX: usize = 16_384;

fn lacks(store: &Store, now: Now, write: KeyVersion) -> bool {
    let (stored, retention) = (store.version_at(write.key_hash), Retention::of(write.version));
    // A short tombstone can be gone before its row expires (`S10`).
    let is_forgotten = stored.is_none()
        && retention < Retention::FULL
        && write.version.stamp.wall().0.saturating_add(retention.ms()) <= now.wall.0;
    !is_forgotten && store.ranking.outranks(now.wall, Some(write.version), stored)
}

impl Gossip {
    /// Runs `input` on the pulls, and sends their requests.
    pub(super) fn with_pulls<T>(
        &mut self,
        now: Now,
        input: impl FnOnce(&mut Pulls, &mut PullContext<'_>) -> T,
    ) -> T {
        let mut cx = PullContext {
            now: now.mono,
            member_table: &self.member_table,
            rng: &mut self.rng,
            coordinator: self.holder_writes.coordinator,
            response_wait: self.detector.response_wait(None),
            lacks: &|write| lacks(&self.store, now, write),
            outbox: Vec::new(),
            abandoned: 0,
        };
        let result = input(&mut self.holder_writes.pulls, &mut cx);
        self.join.metrics.locks_before_catch_up += cx.abandoned;
        for (to, message) in cx.outbox {
            self.post(to, message, Class::Detector);
        }
        result
    }

    /// The small, new entries that an outgoing message lists. Sending them along saves the next holder a round trip.
    pub(super) fn attached_entries(&self, to: MemberId, message: &Message) -> Vec<Message> {
        let Message::LocksAfter { lists, .. } = message else { return Vec::new() };
        let rows = lists.iter().flat_map(|list| list.rows.iter().rev());
        let (mut attached, mut bytes) = (Vec::new(), 0);
        for row in rows.filter(|row| row.member != to && row.left_ms >= ATTACHED_LEFT_MS_MIN) {
            if let Required::Write(write) = row.required
                && let Some(entry) = self.store.small_entry_at(write.key_hash, ATTACHED_BYTES_MAX - bytes)
            {
                bytes += entry.key.len() + entry.value.len();
                attached.push(Message::entry(HOP_COLD, entry));
            }
        }
        attached
    }

    /// Sends a message in a datagram if it fits, and otherwise over a stream.
    pub(super) fn post_or_stream(&mut self, now: Now, to: MemberId, message: Message, class: Class) {
        if self.fits_in_datagram_to(to, wire::message_bytes(&message)) {
            self.post(to, message, class);
        } else {
            self.transfer.send(now, to, message, &self.member_table);
        }
    }

    /// Answers WRITES_POLL from a log of this member, or from the coordinator's copy of another member's log.
    pub(in crate::gossip) fn handle_writes_poll(
        &mut self,
        now: Now,
        from: MemberId,
        log: LogId,
        (after, until): (u64, u64),
        is_long: bool,
    ) {
        self.record_copy_progress(from);
        let (me, rows_max) =
            (self.member_table.my_id(), if is_long { WRITE_ROWS_MAX } else { DATAGRAM_ROWS_MAX });
        let list = if log == LogId::own(me) {
            let list = self.holder_writes.own.list(now.mono, me, (after, until), rows_max);
            if list.until < until {
                self.holder_writes.own.record_reader(now.mono, from, after);
            }
            list
        } else if self.coordinates_holder_writes() && (log.owner == me || log.scope == LogScope::Own) {
            let known = if log.owner == me { until } else { self.holder_writes.pulls.listed_until(log) };
            self.holder_writes.ledger.list(now.mono, log, (after, until.min(known)), rows_max)
        } else {
            return;
        };
        self.post_or_stream(now, from, Message::Writes(Box::new(list)), Class::Members);
    }

    pub(in crate::gossip) fn handle_writes(&mut self, now: Now, list: &WriteList) {
        if is_repeated_release(list) {
            return self.record_release(now, list);
        }
        let is_new = self.with_pulls(now, |pulls, cx| pulls.handle_list(cx, list));
        if is_new && list.log.scope == LogScope::Own && self.coordinates_holder_writes() {
            self.holder_writes.ledger.record_copy(now.mono, list);
        }
    }

    /// Answers WRITES_WANT. The fetch of an announced entry can hang on any member that has announced it (`R6`),
    /// so a stalled request gets one large entry directly.
    pub(in crate::gossip) fn handle_writes_want(
        &mut self,
        now: Now,
        from: MemberId,
        versions: Vec<KeyVersion>,
        mut is_stalled: bool,
    ) {
        self.record_copy_progress(from);
        let (absent, held): (Vec<_>, Vec<_>) =
            versions.into_iter().partition(|write| lacks(&self.store, now, *write));
        if !absent.is_empty() {
            self.post(from, Message::WritesAbsent(absent), Class::Members);
        }
        for write in held {
            let Some(entry) = self.store.entry_at(write.key_hash) else { continue };
            if self.updates.fits_datagram(&entry) {
                self.post(from, Message::entry(HOP_COLD, entry), Class::Members);
            } else if !self.transfer.is_crowded(from, &self.member_table)
                && (entry.value.len() <= PUSHED_BYTES_MAX || std::mem::take(&mut is_stalled))
            {
                self.transfer.send(
                    now,
                    from,
                    Message::WritesRecord(Record::Entry(entry)),
                    &self.member_table,
                );
            } else {
                let ids = vec![self.store.rumor_of(&entry)];
                self.post(from, Message::IHave { repair: false, large: true, ids }, Class::Members);
            }
        }
    }
}
