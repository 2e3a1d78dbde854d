//! Tracks the large records that are requested on one stream, and detects lost requests (`R6`).

use std::sync::Arc;
use std::time::Duration;

use crate::shared::record::{Record, RumorId};
use crate::time::Mono;

/// Requests fail if no part of a record arrives for this long. It is long enough for a sender with only its
/// guaranteed bandwidth (`LARGE_RECORD_BANDWIDTH_SHARE`) to send one part to each of four receivers.
pub(super) const RECORD_STALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The unanswered requests on a stream. They have their own timeout, because batches can keep the stream
/// itself active indefinitely.
#[derive(Default)]
pub(super) struct Requests {
    /// Oldest first, which is the order in which the peer sends the records.
    ids: Vec<RumorId>,
    progressed_at: Mono,
    /// The rumor ID and key of the last entry received. If other keys' entries have the same ID, the peer
    /// sends them next, and they are accepted without a request.
    last_entry: Option<(RumorId, Arc<[u8]>)>,
}

impl Requests {
    pub fn ids(&self) -> &[RumorId] {
        &self.ids
    }

    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    pub fn add(&mut self, now: Mono, id: RumorId) {
        if self.is_empty() {
            self.progressed_at = now;
        }
        self.ids.push(id);
    }

    pub fn remove(&mut self, id: RumorId) {
        self.ids.retain(|requested| *requested != id);
    }

    /// Removes a request that the peer has rejected. Returns whether there was one.
    pub fn take_rejected(&mut self, now: Mono, id: RumorId) -> bool {
        // Rejections of later requests would hide that the oldest is lost.
        if self.ids.first() == Some(&id) {
            self.progressed_at = now;
        }
        self.ids.extract_if(.., |requested| *requested == id).count() > 0
    }

    /// Restarts the timeout, because the stream has connected, or a record or a part has arrived.
    pub fn record_progress(&mut self, now: Mono) {
        self.progressed_at = now;
    }

    /// Removes and returns the request that this record answers. The request may be for an older version,
    /// because peers send the newest that they have.
    pub fn take_answered(&mut self, id: RumorId, record: &Record) -> Option<RumorId> {
        let entry_key = match record {
            Record::Entry(entry) => Some((id, entry.key.clone())),
            Record::Member(_) => None,
        };
        let is_collision =
            self.last_entry.as_ref().zip(entry_key.as_ref()).is_some_and(|(a, b)| a.0 == b.0 && a.1 != b.1);
        let older = || self.ids.iter().copied().find(|requested| requested.bucket == id.bucket);
        let answered = self.ids.contains(&id).then_some(id).or_else(older).or(is_collision.then_some(id))?;
        self.remove(answered);
        self.last_entry = entry_key;
        Some(answered)
    }

    /// Removes and returns the requests that the peer has skipped, given that the record `id` has arrived.
    pub fn take_skipped(&mut self, id: RumorId) -> Vec<RumorId> {
        // The record can be the response to an earlier request for another version of its key.
        let first = self.ids.iter().position(|requested| requested.bucket == id.bucket);
        let skipped = first.filter(|at| self.ids.get(*at) == Some(&id)).unwrap_or(0);
        self.ids.drain(..skipped).collect()
    }

    pub fn deadline(&self) -> Mono {
        if self.is_empty() { Mono::FAR } else { self.progressed_at + RECORD_STALL_TIMEOUT }
    }
}
