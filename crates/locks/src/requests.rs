//! The requests of a member for locks, and what it knows of the keeper's answers.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::token_history::TokenHistory;
use crate::types::*;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum State {
    /// `queued`: the keeper knows of the request.
    Waiting {
        queued: bool,
    },
    Held {
        token: u64,
    },
    /// Released or given up; the keeper must still be told.
    Finished,
}

#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Request {
    pub key: LockKey,
    pub state: State,
    /// When the request is given up if it still waits.
    pub until: Time,
    /// The request is given up as soon as the keeper says that somebody else has the lock.
    pub only_free: bool,
    /// The member that the keeper last named as holder of the lock.
    pub holder: Option<MemberId>,
    /// When the keeper must next be told of the request.
    pub resend_at: Time,
    pub tries: u32,
}

impl Request {
    pub fn is_unacked(&self) -> bool {
        matches!(self.state, State::Waiting { queued: false } | State::Finished)
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting { .. })
    }

    /// What this request adds to the checksum in a BEAT.
    pub fn checksum_part(&self, id: u64) -> u64 {
        match self.state {
            State::Finished => 0,
            state => mix(id << 1 | u64::from(matches!(state, State::Held { .. }))),
        }
    }
}

/// The requests of a member, with an index for each question that comes up at every input.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Requests {
    pub all: BTreeMap<u64, Request>,
    pub held: BTreeSet<u64>,
    /// Requests of which the keeper does not know the current state, by the time of the next message about them.
    pub unacked: BTreeSet<(Time, u64)>,
    /// Requests that wait, by the time at which they are given up.
    pub waiting: BTreeSet<(Time, u64)>,
    pub checksum: u64,
}

impl Requests {
    pub fn put(&mut self, id: u64, request: Request) {
        if matches!(request.state, State::Held { .. }) {
            self.held.insert(id);
        }
        if request.is_unacked() {
            self.unacked.insert((request.resend_at, id));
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
        self.unacked.remove(&(request.resend_at, id));
        self.waiting.remove(&(request.until, id));
        self.checksum = self.checksum.wrapping_sub(request.checksum_part(id));
        Some(request)
    }

    pub fn edit(&mut self, id: u64, edit: impl FnOnce(&mut Request)) {
        if let Some(mut request) = self.take(id) {
            edit(&mut request);
            self.put(id, request);
        }
    }

    pub fn state(&self, id: u64) -> Option<State> {
        self.all.get(&id).map(|request| request.state)
    }

    /// Removes requests that are over.
    pub fn drop_finished(&mut self) {
        let over = |(_, id): &(Time, u64)| (self.state(*id) == Some(State::Finished)).then_some(*id);
        for id in self.unacked.iter().filter_map(over).collect::<Vec<_>>() {
            self.take(id);
        }
    }
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Client {
    pub next: u64,
    pub requests: Requests,
    /// When all locks that this member holds end, if the keeper does not answer before.
    pub held_until: Time,
    /// Timestamp of the newest message to the keeper; it differs from all earlier ones.
    pub last_timestamp: Time,
    /// The current keeper must get a SYNC with all requests.
    pub needs_sync: bool,
    pub synced_at: Time,
    /// Number of the first request that was made after the last SYNC had left.
    pub synced_next: u64,
    /// When the last SYNC left; 0 if it no longer holds, and the next one is due at once.
    pub sync_sent_at: Time,
    /// Since when this member has had requests and has sent the keeper no sum over them.
    pub checksum_sent_at: Time,
    /// `beat`: when this member last sent a BEAT or got a lock. `beats`: the keeper has not answered the BEAT yet.
    pub beat_at: Time,
    pub is_beat_pending: bool,
    /// When the oldest message was sent that the keeper has not answered; `None` if it owes no answer.
    pub unanswered_since: Option<Time>,
    /// When the voters were last told that the keeper does not answer.
    pub silence_reported_at: Time,
    /// When the last message of the keeper came.
    pub received_at: Time,
    /// When the event loop of the user's process last turned (`L21`).
    pub event_loop_seen_at: Time,
    pub token_history: TokenHistory,
    /// The keeper of another group than before must still learn `past`.
    pub must_send_history: bool,
}

impl Client {
    /// `next`: number of the first request. A process that takes a new id goes on counting, so that no number is used twice.
    pub fn new(next: u64) -> Client {
        Client { next: next.max(1), ..Client::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.requests.all.is_empty()
    }

    pub fn holds(&self) -> bool {
        !self.requests.held.is_empty()
    }

    pub fn is_done(&self) -> bool {
        self.is_empty() && !self.needs_sync
    }

    pub fn wants(&self) -> bool {
        !self.requests.waiting.is_empty()
    }

    /// Requests that have neither been granted nor ended.
    pub fn waiting(&self) -> Vec<u64> {
        self.requests.waiting.iter().map(|(_, id)| *id).collect()
    }

    pub fn next_timestamp(&mut self, now: Time) -> Time {
        self.last_timestamp = now.max(self.last_timestamp + 1);
        self.last_timestamp
    }
}
