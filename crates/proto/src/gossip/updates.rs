//! Connects [`Updates`] to the engine: provides the commands behind `state.update`, and executes the
//! resulting actions. A *round* is one attempt to read, change and write a key under its lock.

use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::LockKey;

use super::Gossip;
use crate::coordination::updates::{
    PeerProbes, UpdateAction, UpdateContext, UpdateRule, UpdateStatus, UpdateStore, UpdateView, UpdateWrite,
    UpdateWritten, Updates, WritePlan,
};
use crate::membership::detector::Detector;
use crate::shared::budget::Class;
use crate::shared::entry::{Entry, Version};
use crate::shared::history::Ranking;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::output::{CallError, Event};
use crate::shared::wire::Message;
use crate::state::store::Store;
use crate::time::{HybridClock, Mono, Now};

impl UpdateStore for Store {
    fn get(&self, now: Now, key: &[u8]) -> Option<Arc<Entry>> {
        Store::get(self, now, key)
    }

    fn entry_at(&self, key_hash: u64) -> Option<Arc<Entry>> {
        Store::entry_at(self, key_hash)
    }

    fn version_of(&self, key: &[u8]) -> Option<Version> {
        Store::version_of(self, key)
    }

    fn version_at(&self, key_hash: u64) -> Option<Version> {
        Store::version_at(self, key_hash)
    }

    fn ranking(&self) -> &Ranking {
        &self.ranking
    }

    fn clock(&mut self) -> &mut HybridClock {
        &mut self.clock
    }
}

impl PeerProbes for Detector {
    fn response_timeout(&self) -> Duration {
        self.response_wait(None)
    }

    fn is_unreachable(&self, id: MemberId) -> bool {
        Detector::is_unreachable(self, id)
    }

    fn is_probed_or_suspect(&self, id: MemberId) -> bool {
        Detector::is_probed_or_suspect(self, id)
    }

    fn probe(&mut self, now: Mono, id: MemberId, member_table: &MemberTable) {
        self.probe_if_live(now, id, member_table);
        // Also check that the member receives this member's datagrams. Any datagram from the member completes
        // the probe above, so the probe misses a link that fails only in the outgoing direction.
        self.check_link(now, id);
    }
}

impl Gossip {
    /// Checks a key and a value length against the limits, without writing.
    ///
    /// # Errors
    /// [`CallError`] if the key is invalid or the value is too large.
    pub fn check_write(&self, key: &[u8], bytes: usize) -> Result<(), CallError> {
        self.store.check_user_key(key)?;
        let bytes_max = self.config.limits.value_bytes_max;
        if bytes > bytes_max { Err(CallError::Value { bytes, bytes_max }) } else { Ok(()) }
    }

    /// Like [`Gossip::lock`], for the lock that guards an atomic update of a key (`U1`). The lock is revoked,
    /// with [`Event::LockLost`], if the update stops making progress (`U9`).
    ///
    /// # Errors
    /// [`CallError`] if there are too many lock requests or this member has left.
    pub fn lock_for_update(&mut self, now: Now, key: LockKey, timeout: Duration) -> Result<u64, CallError> {
        let request = self.lock_without_writes(now, key, timeout)?;
        self.updates.track_lock(request);
        Ok(request)
    }

    /// Starts an atomic update of `key` under the lock with the number `request`. All updates of a key must
    /// use the same lock (`U1`). [`Event::UpdateAdvanced`] is emitted when the value can be read, unless the
    /// lock is lost first.
    ///
    /// # Errors
    /// [`CallError`] if the key is invalid or this member has left.
    pub fn begin_update(&mut self, now: Now, request: u64, key: &[u8]) -> Result<(), CallError> {
        self.check_can_write()?;
        self.store.check_user_key(key)?;
        self.forming.record_update();
        self.with_updates(now, |updates, cx| updates.begin(cx, request, key));
        Ok(())
    }

    /// Reads the current value for an atomic update. Call it after [`Event::UpdateAdvanced`].
    pub fn read_update(&mut self, now: Now, request: u64, key: &[u8]) -> Option<Arc<[u8]>> {
        self.with_updates(now, |updates, cx| updates.read(cx.view(), request, key))
    }

    /// Writes the result of an atomic update, provided that its locks are still held (`U3`).
    ///
    /// # Errors
    /// [`CallError`] if the value is too large, the store is full, or this member has left.
    pub fn write_update(
        &mut self,
        now: Now,
        request: u64,
        key: &[u8],
        write: UpdateWrite,
    ) -> Result<UpdateWritten, CallError> {
        self.check_can_write()?;
        self.check_write(key, write.value.as_ref().map_or(0, |value| value.len()))?;
        let (entry, had_value) =
            match self.with_updates(now, |updates, cx| updates.plan_write(cx, request, key, write)) {
                WritePlan::Done(outcome) => return Ok(outcome),
                WritePlan::Store { entry, had_value } => (entry, had_value),
            };
        let planned = self.store.mark_if_backdated(now, key, entry.version);
        let entry = self.store.write(now, Entry { version: planned, ..entry })?;
        if self.updates.fits_datagram(&entry) {
            // Bypass the usual replication, because the update sends the entry to every member itself. The
            // relay tree would batch the entry, which adds up to 20 ms to each hop.
            self.notify_local_write(now, &entry, had_value);
            self.rumors.drop_entry(&entry.key);
        } else {
            self.publish_local_write(now, entry.clone(), had_value);
        }
        self.with_updates(now, |updates, cx| updates.confirm_write(cx, planned, entry));
        Ok(UpdateWritten::Yes)
    }

    /// Resumes an atomic update that stalled and lost the lock `before`, using the new lock `request`
    /// (`U10`).
    ///
    /// The update reserves a new timestamp, and [`Event::UpdateAdvanced`] is emitted when the caller can
    /// write or repeat its write. If another update has written the key meanwhile, this update is discarded
    /// and [`Event::LockLost`] is emitted instead.
    pub fn resume_update(&mut self, now: Now, before: u64, request: u64, key: &[u8]) {
        self.with_updates(now, |updates, cx| updates.resume(cx, before, request, key));
    }

    /// What the atomic update under the lock `request` is waiting for; `None` if there is no such update.
    pub fn update_status(&self, now: Now, request: u64, key: &[u8]) -> Option<UpdateStatus> {
        let (locks, lock_time) = (&self.locking.locks, self.locking.clock(now));
        let view = UpdateView { now, member_table: &self.member_table, store: &self.store, locks, lock_time };
        self.updates.status(view, request, key)
    }

    /// Discards an atomic update, whether or not it has finished. Anti-entropy replicates anything that it
    /// wrote.
    pub fn end_update(&mut self, request: u64, key: &[u8]) {
        self.updates.remove(request, self.member_table.hasher().key_hash(key));
    }

    /// The number of keys whose updates wait for a value that no live member has (`U11`).
    pub fn missing_update_values(&self, now: Now) -> usize {
        self.updates.missing_values(now.mono, &self.store)
    }

    /// Disables a protocol rule. Has an effect only in the simulator's build.
    #[doc(hidden)]
    pub fn disable_update_rule(&mut self, rule: Option<UpdateRule>) {
        self.updates.disable(rule);
    }

    pub(super) fn updates_timeout(&mut self, now: Now) {
        for key_hash in self.updates.due_rounds(now.mono) {
            self.with_updates(now, |updates, cx| updates.retry(cx, key_hash));
        }
        self.with_updates(now, |updates, _| updates.finish_timeout(now.mono));
    }

    /// Runs `input` on [`Updates`], and then executes the actions that it queued.
    pub(super) fn with_updates<T>(
        &mut self,
        now: Now,
        input: impl FnOnce(&mut Updates, &mut UpdateContext<'_>) -> T,
    ) -> T {
        self.continue_group_history();
        let mut cx = UpdateContext {
            now,
            awaits_voters: self.awaits_voters(),
            queued_messages: self.outbox.len,
            lock_time: self.locking.clock(now),
            locks: &self.locking.locks,
            member_table: &self.member_table,
            store: &mut self.store,
            peers: &mut self.detector,
        };
        let result = input(&mut self.updates, &mut cx);
        while let Some(action) = self.updates.poll_action() {
            self.run_update_action(now, action);
        }
        result
    }

    fn run_update_action(&mut self, now: Now, action: UpdateAction) {
        match action {
            UpdateAction::Send { to, message } => {
                if let Message::Reserve { held, .. } = message {
                    self.send_births_for_update(now, to, held);
                }
                self.post(to, message, Class::Entries);
            }
            UpdateAction::ReadCompleted => {
                self.with_forming(now, |forming, cx| forming.record_completed_read(cx))
            }
            UpdateAction::Advanced { request } => self.emit(Event::UpdateAdvanced { request }),
            UpdateAction::RevokeLock { request } => {
                self.unlock(now, request);
                self.emit(Event::LockLost { request });
            }
        }
    }
}
