//! Writes and renews ephemeral values, which exist only while their writer is live. See
//! docs/protocol/spreading.md#ephemeral-values.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::shared::entry::{Entry, Key};
use crate::shared::member::MemberId;
use crate::shared::output::{CallError, Written};
use crate::time::{Mono, Now};

/// Delay before retrying to write an ephemeral value that did not fit in the store.
const STORE_FULL_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Minimum time between two batches of TTL renewals for ephemeral values.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum entries renewed or rewritten per batch. At one batch per [`RENEW_INTERVAL`], 100,000 entries take
/// about six minutes.
const RENEW_BATCH_MAX: usize = 64;

/// Tracks the ephemeral values that this member must rewrite after its ID has changed.
#[derive(Default)]
pub(super) struct Ephemerals {
    /// The member table's change counter when the store was last told which writers are live. If the counter
    /// has changed, the store must be told again.
    member_table_changes: Option<u64>,
    /// Values that this member wrote under a previous ID and has not rewritten yet.
    orphans: BTreeMap<Key, Arc<Entry>>,
    /// Values from `orphans` that did not fit in the store when they were rewritten. They are all retried at
    /// `retry_at`.
    refused: BTreeMap<Key, Arc<Entry>>,
    /// The earliest time for the next batch of renewals and rewrites.
    next_batch: Mono,
    retry_at: Mono,
}

impl Ephemerals {
    /// Cancels the pending rewrite of a key that has since been written or deleted.
    pub(super) fn forget(&mut self, key: &[u8]) {
        self.orphans.remove(key);
        self.refused.remove(key);
    }
}

impl Gossip {
    /// Writes an ephemeral value, which disappears from all members when this member leaves, dies or
    /// restarts.
    ///
    /// # Errors
    /// Same as [`Gossip::set`].
    pub fn set_ephemeral(&mut self, now: Now, key: &[u8], value: Arc<[u8]>) -> Result<Written, CallError> {
        self.check_can_write()?;
        let me = self.member_table.my_id();
        self.expect_writer(me);
        let had_value = self.store.is_known_to_watchers(key);
        let entry = self.store.set_ephemeral(now, key, value, me)?;
        let written = self.publish_local_write(now, entry, had_value);
        // Leader announcements are ephemeral values, and a failover waits for them.
        self.relay.expedite_writes();
        Ok(written)
    }

    /// Tells the store whether `writer` is live, which decides whether its ephemeral values are visible. Call
    /// it before writing or merging an ephemeral entry of that writer.
    pub(crate) fn expect_writer(&mut self, writer: MemberId) {
        self.store.expect_writer(writer, self.member_table.is_live(writer));
    }

    /// Notifies watchers of a new entry. An ephemeral entry whose writer is not live has no visible value, so
    /// it is reported as the removal of the previous value.
    pub(crate) fn emit_stored_entry(&mut self, entry: &Arc<Entry>, had_value: bool) {
        if entry.is_ephemeral() && !self.member_table.is_live(entry.version.writer) {
            let tombstone_entry = Entry { value: Arc::default(), tombstone: true, ..(**entry).clone() };
            self.emit_change(&Arc::new(tombstone_entry), had_value);
        } else {
            self.emit_change(entry, had_value);
        }
    }

    /// Updates which ephemeral values are visible, if the member table has changed since the last call.
    pub(crate) fn update_writers(&mut self) {
        let changes = Some(self.member_table.changes());
        if self.ephemerals.member_table_changes != changes {
            self.ephemerals.member_table_changes = changes;
            self.update_live_writers();
        }
    }

    /// Makes the store hide the ephemeral values of writers that are gone, and show those of writers that
    /// have returned.
    pub(crate) fn update_live_writers(&mut self) {
        let member_table = &self.member_table;
        self.store.update_writers(&|id| member_table.is_live(id));
    }

    /// Queues this member's ephemeral values for rewriting under a new ID. Call it before the ID changes.
    pub(crate) fn queue_ephemerals_for_rewrite(&mut self) {
        let own = self.store.ephemerals_of(self.member_table.my_id());
        self.ephemerals.orphans.extend(own.into_iter().map(|entry| (entry.key.clone(), entry)));
    }

    /// When [`Gossip::renew_ephemerals`] is due.
    pub(crate) fn renewal_deadline(&self) -> Mono {
        if self.leave.has_begun() {
            return Mono::FAR;
        }
        let orphans = match &self.ephemerals {
            _ if self.join.is_joining() => Mono::FAR,
            ephemerals if !ephemerals.orphans.is_empty() => Mono(0),
            ephemerals if !ephemerals.refused.is_empty() => ephemerals.retry_at,
            _ => Mono::FAR,
        };
        self.store.renewal_deadline().min(orphans).max(self.ephemerals.next_batch)
    }

    /// Extends the TTL of a batch of this member's ephemeral values, and rewrites a batch of those written
    /// under a previous ID.
    pub(crate) fn renew_ephemerals(&mut self, now: Now) {
        self.ephemerals.next_batch = now.mono + RENEW_INTERVAL;
        for entry in self.store.renew_own_ephemerals(now, RENEW_BATCH_MAX) {
            self.acknowledge_entry(now, &entry);
            self.spread_own(now, entry);
        }
        if self.join.is_joining() {
            return;
        }
        if self.ephemerals.retry_at <= now.mono {
            let to_retry = take(&mut self.ephemerals.refused);
            self.ephemerals.orphans.extend(to_retry);
        }
        for _ in 0..RENEW_BATCH_MAX {
            let Some((key, entry)) = self.ephemerals.orphans.pop_first() else { return };
            // Do not overwrite a newer write of the key.
            if self.store.version_of(&key).is_some_and(|version| version > entry.version) {
                continue;
            }
            if !self.store.has_capacity_for(&key, &entry.value)
                || self.set_ephemeral(now, &key, entry.value.clone()).is_err()
            {
                if self.ephemerals.refused.is_empty() {
                    self.ephemerals.retry_at = now.mono + STORE_FULL_RETRY_DELAY;
                }
                self.ephemerals.refused.insert(key, entry);
            }
        }
    }
}
