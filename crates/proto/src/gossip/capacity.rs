//! Handles a full store: takes the host's reports about memory, pauses anti-entropy, and sends STORE_FULL to
//! the writers of rejected entries.

use super::Gossip;
use crate::budget::Class;
use crate::health::StoreLevel;
use crate::member::MemberId;
use crate::store::{HeapUse, Intake};
use crate::time::Now;
use crate::wire::Message;

impl Gossip {
    /// While memory is exhausted, the store rejects replicated entries that would make it grow, as it does at
    /// `limits.storeBytesMax`.
    pub fn set_memory_exhausted(&mut self, is_exhausted: bool) {
        self.health.capacity.set_memory_exhausted(is_exhausted);
        self.store.set_memory_exhausted(is_exhausted);
    }

    /// The replicated entries that were stored since the previous call.
    pub fn take_intake(&mut self) -> Intake {
        self.store.take_intake()
    }

    /// How much memory the store takes, and has taken since the previous call.
    pub fn take_heap_use(&mut self) -> HeapUse {
        self.store.take_heap_use()
    }

    /// Notifies the writers of rejected entries again, if that is due. The host calls this every second or
    /// two while the store is full.
    pub fn repeat_refusals(&mut self, now: Now) {
        for writer in self.health.capacity.take_due_notices(now.mono, &self.roster) {
            self.post(writer, Message::StoreFull, Class::Members);
        }
    }

    /// Forgets the rejected entries, because the store has space again and anti-entropy will fetch them.
    pub fn forget_refusals(&mut self) {
        self.health.capacity.forget_refusals();
    }

    fn store_level(&self) -> StoreLevel {
        StoreLevel { bytes: self.store.bytes(), is_full: self.store.is_full() }
    }

    /// Whether anti-entropy of entries is paused because the store is full.
    pub(super) fn skips_repair(&self, now: Now) -> bool {
        self.health.capacity.skips_repair(now.mono, self.store_level(), &self.health.heal)
    }

    /// Whether running anti-entropy sessions repair only the keys that this member holds.
    pub(super) fn skips_missing(&self, now: Now) -> bool {
        self.health.capacity.skips_missing(now.mono, self.store_level(), &self.health.heal)
    }

    /// Whether the store rejects entries, or cannot fit the missing ones. The first test alone would miss the
    /// moments after an overwrite, in which a full store accepts entries.
    pub(super) fn is_store_full(&self, now: Now) -> bool {
        self.store.rejects_writes() || self.health.capacity.has_missing_entries(now.mono, self.store_level())
    }

    /// Pauses anti-entropy, because a session with `peer` found an entry that does not fit in the store.
    pub(super) fn pause_repair(&mut self, now: Now, peer: MemberId) {
        let level = self.store_level();
        self.health.capacity.pause_repair(now.mono, peer, level, &self.health.heal);
        self.sync.handle_store_full();
    }

    /// Counts a replicated entry that did not fit in the store, and notifies its writer.
    pub(super) fn record_rejected_write(&mut self, now: Now, writer: MemberId) {
        if self.health.capacity.record_refused(now.mono, writer, &self.roster) {
            self.post(writer, Message::StoreFull, Class::Members);
        }
    }
}
