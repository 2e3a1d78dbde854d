//! Handles a full store: reports its usage, receives the host's memory reports, pauses anti-entropy, and sends
//! STORE_FULL to the writers of rejected entries.

use super::Gossip;
use crate::health::StoreLevel;
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::wire::Message;
use crate::state::store::{HeapUse, Intake, Usage, UsageScan};
use crate::time::Now;

impl Gossip {
    /// Sets whether memory is exhausted. While it is, the store rejects replicated entries that would make it
    /// grow, as it does at `limits.storeBytesMax`.
    pub fn set_memory_exhausted(&mut self, is_exhausted: bool) {
        self.health.capacity.set_memory_exhausted(is_exhausted);
        self.store.set_memory_exhausted(is_exhausted);
    }

    /// Returns how much replicated data has been stored since the previous call.
    pub fn take_intake(&mut self) -> Intake {
        self.store.take_intake()
    }

    /// Returns the store's current memory use, and its peak since the previous call.
    pub fn take_heap_use(&mut self) -> HeapUse {
        self.store.take_heap_use()
    }

    /// The usage of each namespace that has entries. The empty name stands for the keys outside namespaces.
    pub fn usage_by_namespace(&self) -> Vec<(String, Usage)> {
        self.store.usage_by_namespace()
    }

    /// Runs the next step of a scan for the largest key prefixes and keys.
    pub fn continue_usage_scan(&self, scan: &mut UsageScan) {
        self.store.continue_usage_scan(scan);
    }

    /// Reminds the writers of rejected entries that this member's store is still full. The reminders are
    /// rate-limited. The host calls this every second or two while the store is full.
    pub fn repeat_store_full(&mut self, now: Now) {
        for writer in self.health.capacity.take_due_notices(now.mono, &self.member_table) {
            self.post(writer, Message::StoreFull, Class::Members);
        }
    }

    /// Resets the count of rejected entries, and stops notifying their writers. Call it when the store has
    /// space again.
    pub fn clear_rejections(&mut self) {
        self.health.capacity.clear_rejections();
    }

    fn store_fill_level(&self) -> StoreLevel {
        StoreLevel { bytes: self.store.bytes(), is_full: self.store.is_full() }
    }

    /// Whether anti-entropy of entries is paused because the store is full.
    pub(super) fn is_repair_paused(&self, now: Now) -> bool {
        self.health.capacity.is_repair_paused(now.mono, self.store_fill_level(), &self.health.heal)
    }

    /// Whether anti-entropy must skip the keys that this member lacks, because the store has no space for
    /// them. Existing keys are still repaired.
    pub(super) fn skips_missing(&self, now: Now) -> bool {
        self.health.capacity.skips_missing(now.mono, self.store_fill_level(), &self.health.heal)
    }

    /// Whether the store rejects writes, or recently had no space for entries that anti-entropy found. The
    /// second check keeps the result stable after an overwrite, when a full store briefly accepts entries.
    pub(super) fn is_store_full(&self, now: Now) -> bool {
        self.store.rejects_writes()
            || self.health.capacity.has_missing_entries(now.mono, self.store_fill_level())
    }

    /// Pauses anti-entropy, because an entry fetched from `peer` did not fit in the store.
    pub(super) fn pause_repair(&mut self, now: Now, peer: MemberId) {
        let level = self.store_fill_level();
        self.health.capacity.pause_repair(now.mono, peer, level, &self.health.heal);
        self.catch_up.record_lack_of_room();
        self.sync.handle_store_full();
    }

    /// Counts a replicated entry that did not fit in the store, and notifies its writer.
    pub(super) fn record_rejected_write(&mut self, now: Now, writer: MemberId) {
        self.health.capacity.record_missing_entry(now);
        if self.health.capacity.record_refused(now.mono, writer, &self.member_table) {
            self.post(writer, Message::StoreFull, Class::Members);
        }
    }
}
