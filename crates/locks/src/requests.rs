//! The table of a member's own lock requests.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::types::*;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum RequestState {
    /// `queued`: the coordinator has acknowledged the request.
    Waiting {
        queued: bool,
    },
    Held {
        token: u64,
    },
    /// Released or cancelled; the coordinator has not acknowledged that yet.
    Finished,
}

#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Request {
    pub key: LockKey,
    pub state: RequestState,
    /// When the request times out if it is still waiting.
    pub until: Time,
    /// The request is a try-lock, which fails as soon as the coordinator reports another holder.
    pub is_try_lock: bool,
    /// The lock's current holder, as last reported by the coordinator.
    pub holder: Option<MemberId>,
    /// When to next send the request (LOCK) or its release (DONE) to the coordinator; 0 before the first try.
    pub resend_at: Time,
    pub tries: u32,
}

impl Request {
    pub fn is_unacked(&self) -> bool {
        matches!(self.state, RequestState::Waiting { queued: false } | RequestState::Finished)
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.state, RequestState::Waiting { .. })
    }

    /// This request's contribution to the checksum with which the member and the coordinator compare their
    /// lists of requests.
    pub fn checksum_part(&self, id: u64) -> u64 {
        match self.state {
            RequestState::Finished => 0,
            state => splitmix64(id << 1 | u64::from(matches!(state, RequestState::Held { .. }))),
        }
    }
}

/// A member's requests by number, with indexes so that no input has to scan them all.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct RequestTable {
    pub all: BTreeMap<u64, Request>,
    pub held: BTreeSet<u64>,
    /// Requests whose current state the coordinator has not acknowledged, by resend time.
    pub unacked: BTreeSet<(Time, u64)>,
    /// How many of those have been sent.
    in_flight: usize,
    /// Waiting requests, by timeout.
    pub waiting: BTreeSet<(Time, u64)>,
    pub checksum: u64,
}

impl RequestTable {
    pub fn put(&mut self, id: u64, request: Request) {
        debug_assert!(!self.all.contains_key(&id), "the request number is in use");
        if matches!(request.state, RequestState::Held { .. }) {
            self.held.insert(id);
        }
        if request.is_unacked() {
            self.unacked.insert((request.resend_at, id));
            self.in_flight += usize::from(request.resend_at > 0);
        }
        if request.is_waiting() {
            self.waiting.insert((request.until, id));
        }
        self.checksum = self.checksum.wrapping_add(request.checksum_part(id));
        self.all.insert(id, request);
    }

    pub fn take(&mut self, id: u64) -> Option<Request> {
        let request = self.all.remove(&id)?;
        self.held.remove(&id);
        if self.unacked.remove(&(request.resend_at, id)) {
            self.in_flight -= usize::from(request.resend_at > 0);
        }
        self.waiting.remove(&(request.until, id));
        self.checksum = self.checksum.wrapping_sub(request.checksum_part(id));
        debug_assert!(
            self.held.len() + self.waiting.len() <= self.all.len(),
            "an index lists a removed request"
        );
        debug_assert!(self.in_flight <= self.unacked.len(), "an acknowledged request counts as in flight");
        debug_assert!(!self.all.is_empty() || self.checksum == 0, "the checksum counts a removed request");
        Some(request)
    }

    pub fn edit(&mut self, id: u64, edit: impl FnOnce(&mut Request)) {
        if let Some(mut request) = self.take(id) {
            edit(&mut request);
            self.put(id, request);
        }
    }

    pub fn state(&self, id: u64) -> Option<RequestState> {
        self.all.get(&id).map(|request| request.state)
    }

    /// The next request to send, and when it is due. Only retries are due while `window` requests are in flight.
    pub fn next_unacked(&self, window: usize) -> Option<(Time, u64)> {
        let due_from = Time::from(self.in_flight >= window);
        self.unacked.range((due_from, 0)..).next().copied()
    }

    pub fn has_unsent(&self) -> bool {
        self.unacked.len() > self.in_flight
    }

    pub fn drop_finished(&mut self) {
        let over = |(_, id): &(Time, u64)| (self.state(*id) == Some(RequestState::Finished)).then_some(*id);
        for id in self.unacked.iter().filter_map(over).collect::<Vec<_>>() {
            self.take(id);
        }
    }
}
