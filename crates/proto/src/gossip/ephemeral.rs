//! Ephemeral values, which live as long as their writer (docs/protocol/ephemeral.md): which of them this
//! member has to write again.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use crate::entry::{Entry, Key};
use crate::member::MemberId;
use crate::output::{CallError, Written};
use crate::time::{Mono, Now};

/// If the store was full, a value is written again after this time.
const STORE_FULL_DELAY: Duration = Duration::from_secs(2);

/// Least time between two such batches.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);

/// Most entries that are prolonged or written again at once. With [`RENEW_INTERVAL`] a hundred thousand take
/// six minutes.
const RENEWED_MAX: usize = 64;

/// Which ephemeral values this member still has to write again.
#[derive(Default)]
pub(super) struct Ephemerals {
    /// The state of the roster ([`Roster::changes`](crate::roster::Roster::changes)) of which the store was
    /// told last.
    roster_changes: Option<u64>,
    /// Values that this member wrote under an earlier id, and has to write again.
    orphans: BTreeMap<Key, Arc<Entry>>,
    /// Such values for which the store had no room. All of them are tried again at `refused_until`.
    refused: BTreeMap<Key, Arc<Entry>>,
    /// When the next batch may be written.
    next_batch: Mono,
    refused_until: Mono,
}

impl Ephemerals {
    /// Forgets the value that this member wrote under an earlier id, because the key was written or deleted
    /// since.
    pub(super) fn forget(&mut self, key: &[u8]) {
        self.orphans.remove(key);
        self.refused.remove(key);
    }
}

impl Gossip {
    /// Writes a key whose value lives as long as this member: when it leaves, dies or restarts, the value is
    /// gone on all members.
    ///
    /// # Errors
    /// As [`Gossip::set`].
    pub fn set_ephemeral(&mut self, now: Now, key: &[u8], value: Arc<[u8]>) -> Result<Written, CallError> {
        self.check_open()?;
        let me = self.roster.my_id();
        self.expect_writer(me);
        let had = self.store.is_known_to_watchers(key);
        let entry = self.store.set_ephemeral(now, key, value, me)?;
        Ok(self.spread_written(now, entry, had))
    }

    /// Tells the store whether this writer is living. To be called before an entry of it is written or
    /// merged.
    pub(crate) fn expect_writer(&mut self, writer: MemberId) {
        self.store.expect_writer(writer, self.roster.is_live(writer));
    }

    /// Tells watchers of an entry that has come. If it is ephemeral and its writer is not living, it has no
    /// value, and the key's old value has ended.
    pub(crate) fn emit_arrived(&mut self, entry: &Arc<Entry>, had: bool) {
        if entry.is_ephemeral() && !self.roster.is_live(entry.version.writer) {
            let ended = Entry { value: Arc::default(), tombstone: true, ..(**entry).clone() };
            self.emit_change(&Arc::new(ended), had);
        } else {
            self.emit_change(entry, had);
        }
    }

    /// After any change of members, lets the store hide the values of writers that are gone and show those of
    /// writers that are back.
    pub(crate) fn update_writers(&mut self) {
        let changes = Some(self.roster.changes());
        if self.ephemerals.roster_changes != changes {
            self.ephemerals.roster_changes = changes;
            self.update_live_writers();
        }
    }

    /// Tells the store which writers of ephemeral values are living.
    pub(crate) fn update_live_writers(&mut self) {
        let roster = &self.roster;
        self.store.update_writers(&|id| roster.is_live(id));
    }

    /// Called before this member takes a new id. Its ephemeral values will be written again under that id.
    pub(crate) fn keep_ephemerals(&mut self) {
        let own = self.store.ephemerals_of(self.roster.my_id());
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
            ephemerals if !ephemerals.refused.is_empty() => ephemerals.refused_until,
            _ => Mono::FAR,
        };
        self.store.renewal_deadline().min(orphans).max(self.ephemerals.next_batch)
    }

    /// Prolongs this member's ephemeral values, and writes those again that an earlier id has written.
    pub(crate) fn renew_ephemerals(&mut self, now: Now) {
        self.ephemerals.next_batch = now.mono + RENEW_INTERVAL;
        for entry in self.store.renew(now, RENEWED_MAX) {
            self.confirm_changed(&entry);
            self.spread_own(now, entry);
        }
        if self.join.is_joining() {
            return;
        }
        if self.ephemerals.refused_until <= now.mono {
            let again = take(&mut self.ephemerals.refused);
            self.ephemerals.orphans.extend(again);
        }
        for _ in 0..RENEWED_MAX {
            let Some((key, entry)) = self.ephemerals.orphans.pop_first() else { return };
            // A later write of this key wins.
            if self.store.version_of(&key).is_some_and(|version| version > entry.version) {
                continue;
            }
            if !self.store.has_capacity_for(&key, &entry.value)
                || self.set_ephemeral(now, &key, entry.value.clone()).is_err()
            {
                if self.ephemerals.refused.is_empty() {
                    self.ephemerals.refused_until = now.mono + STORE_FULL_DELAY;
                }
                self.ephemerals.refused.insert(key, entry);
            }
        }
    }
}
