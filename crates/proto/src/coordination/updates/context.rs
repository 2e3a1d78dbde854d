//! What atomic updates need from the engine, and what they return to it.

use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::Locks;
use hearsay_locks::types::Time;

use crate::shared::entry::{Entry, Version};
use crate::shared::history::Ranking;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::Message;
use crate::time::{HybridClock, Mono, Now};

/// An action that atomic updates ask the engine to execute. The engine must execute all actions in order,
/// before the next input.
#[derive(Clone, PartialEq, Debug)]
pub enum UpdateAction {
    Send {
        to: MemberId,
        message: Message,
    },
    /// All live members have responded to the read phase of an update (`U12`).
    ReadCompleted,
    /// Emit `Event::UpdateAdvanced`, because the caller can now read the value, or its write is confirmed.
    Advanced {
        request: u64,
    },
    /// Release the lock with this request number, and report it to the caller as lost.
    RevokeLock {
        request: u64,
    },
}

/// The store operations that atomic updates need. It has no write method, because the engine writes the
/// results itself.
pub trait UpdateStore {
    /// The entry of a key, if it has a value.
    fn get(&self, now: Now, key: &[u8]) -> Option<Arc<Entry>>;
    /// The entry of the key with this hash, even if it is a tombstone.
    fn entry_at(&self, key_hash: u64) -> Option<Arc<Entry>>;
    fn version_of(&self, key: &[u8]) -> Option<Version>;
    fn version_at(&self, key_hash: u64) -> Option<Version>;
    fn ranking(&self) -> &Ranking;
    /// The clock that issues the timestamps of this member's writes.
    fn clock(&mut self) -> &mut HybridClock;
}

/// The failure detector operations that atomic updates need, to time retries and to probe unresponsive
/// members.
pub trait PeerProbes {
    /// How long a response may take, from recent round trips.
    fn response_timeout(&self) -> Duration;
    /// Whether a live member responds to pings through other members, but not directly (`D18`).
    fn is_unreachable(&self, id: MemberId) -> bool;
    /// Whether a member is being probed or is a suspect.
    fn is_probed_or_suspect(&self, id: MemberId) -> bool;
    /// Probes a member and the direct link to it.
    fn probe(&mut self, now: Mono, id: MemberId, member_table: &MemberTable);
}

/// The read-only engine state that decides whether an atomic update can advance to its next stage.
#[derive(Clone, Copy)]
pub struct UpdateView<'a> {
    pub now: Now,
    pub member_table: &'a MemberTable,
    pub store: &'a dyn UpdateStore,
    pub locks: &'a Locks,
    /// The current time on the clock of the locks.
    pub lock_time: Time,
}

impl UpdateView<'_> {
    /// Whether the version `a` wins against `b`.
    pub(super) fn outranks(self, a: Option<Version>, b: Option<Version>) -> bool {
        self.store.ranking().outranks(self.now.wall, a, b)
    }

    pub(super) fn holds_lock(self, request: u64) -> bool {
        self.locks.holds(self.lock_time, request)
    }
}

/// An [`UpdateView`] plus mutable access to the store's clock and the failure detector.
pub struct UpdateContext<'a> {
    pub now: Now,
    pub member_table: &'a MemberTable,
    pub store: &'a mut dyn UpdateStore,
    pub locks: &'a Locks,
    /// The current time on the clock of the locks.
    pub lock_time: Time,
    pub peers: &'a mut dyn PeerProbes,
    /// Whether reads must wait for a voter that is missing after a restart of all members (`U12`).
    pub awaits_voters: bool,
    /// The number of messages in the send queue.
    pub queued_messages: usize,
}

impl UpdateContext<'_> {
    pub fn view(&self) -> UpdateView<'_> {
        let UpdateContext { now, member_table, locks, lock_time, .. } = *self;
        UpdateView { now, member_table, store: self.store, locks, lock_time }
    }
}
