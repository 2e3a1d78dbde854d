//! A member that has no room for entries of others: what the host says about memory, and how the writers learn of it (STORE_FULL).

use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::budget::Class;
use crate::member::MemberId;
use crate::store::{HeapUse, Intake};
use crate::tables::Recent;
use crate::time::{Mono, Now};
use crate::wire::Message;

/// Most members in each table. When full, the oldest makes room.
const MEMBERS_MAX: usize = 256;
/// A writer is notified at most this often.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);
/// A notice counts for this long, so it outlasts the loss of the next one.
const NOTICE_TTL: Duration = Duration::from_secs(15);
/// A writer is notified for this long after its last entry was refused, unless the store has room again.
const WRITER_TTL: Duration = Duration::from_secs(24 * 3600);
/// Time between two anti-entropy sessions of a member that lacks memory. Each fetches the refused entries again. After this time their
/// difference is forgotten, so the next session is not a full one (`S8`), which would cover only a few buckets.
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Capacity {
    /// Members whose entries this member has refused.
    refused_writers: Recent<MemberId>,
    /// Those of them that were notified lately.
    notified: Recent<MemberId>,
    /// Members that refuse entries of this member.
    full_members: Recent<MemberId>,
    /// When this member may start a session although it lacks memory.
    repair_at: Mono,
}

impl Default for Capacity {
    fn default() -> Capacity {
        Capacity {
            refused_writers: Recent::new(MEMBERS_MAX, WRITER_TTL),
            notified: Recent::new(MEMBERS_MAX, NOTICE_INTERVAL),
            full_members: Recent::new(MEMBERS_MAX, NOTICE_TTL),
            repair_at: Mono(0),
        }
    }
}

impl Gossip {
    /// While memory is exhausted, entries of others by which the store would grow are refused, as at `limits.storeBytesMax`.
    pub fn set_memory_exhausted(&mut self, is_exhausted: bool) {
        self.store.set_memory_exhausted(is_exhausted);
    }

    /// The entries of others that were stored since the previous call.
    pub fn take_intake(&mut self) -> Intake {
        self.store.take_intake()
    }

    /// How much memory the store takes, and has taken since the previous call.
    pub fn take_heap_use(&mut self) -> HeapUse {
        self.store.take_heap_use()
    }

    /// Whether this member starts no session for entries that differ, because it could not store them. One that lacks memory still starts
    /// some: the deletes that it has missed may be all that can free memory.
    pub(super) fn skips_repair(&self, now: Now) -> bool {
        self.store.is_at_limits() || self.store.lacks_memory() && now.mono < self.capacity.repair_at
    }

    /// Records the end of a session for entries. Returns whether this member had the memory to store what it fetched.
    pub(super) fn end_repair(&mut self, now: Now) -> bool {
        if self.store.lacks_memory() {
            self.capacity.repair_at = now.mono + REPAIR_INTERVAL;
        }
        !self.store.lacks_memory()
    }

    /// Counts an entry that was refused for lack of room, and notifies its writer.
    pub(super) fn record_no_room(&mut self, now: Now, writer: MemberId) {
        self.reports.entries_refused += 1;
        if self.roster.is_living(writer) {
            self.capacity.refused_writers.insert(now.mono, writer, ());
            self.notify_writer(now, writer);
        }
    }

    fn notify_writer(&mut self, now: Now, writer: MemberId) {
        if self.roster.is_living(writer) && self.capacity.notified.insert_new(now.mono, writer) {
            self.post(writer, Message::StoreFull, Class::Members);
        }
    }

    /// Notifies the writers of refused entries again, if that is due. The host calls this every second or two while the store is full.
    pub fn repeat_refusals(&mut self, now: Now) {
        let writers: Vec<MemberId> =
            self.capacity.refused_writers.iter(now.mono).map(|(id, ())| *id).collect();
        writers.into_iter().for_each(|writer| self.notify_writer(now, writer));
    }

    /// Forgets that entries were refused, because the store has room again and anti-entropy brings them.
    pub fn forget_refusals(&mut self) {
        self.reports.entries_refused = 0;
        self.capacity.refused_writers = Recent::new(MEMBERS_MAX, WRITER_TTL);
    }

    pub(super) fn handle_store_full(&mut self, now: Now, from: MemberId) {
        self.capacity.full_members.insert(now.mono, from, ());
    }

    /// The live members that refuse entries of this member for lack of room.
    pub(super) fn full_members(&self, now: Now) -> Vec<Arc<str>> {
        let ids = self.capacity.full_members.iter(now.mono).map(|(id, ())| *id);
        ids.filter(|id| self.roster.is_living(*id)).filter_map(|id| self.name_of(id)).collect()
    }
}
