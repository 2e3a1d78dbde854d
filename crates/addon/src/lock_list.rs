//! Lists this member's held locks and lock requests by name, also while its event loop is blocked.
//!
//! The engine and the lock coordinator know only the hashes of lock names. The names are therefore kept here,
//! and the native thread answers the RPC requests on [`TOPIC`] without JavaScript.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use hearsay_messages::status;
use hearsay_proto::output::Event;
use hearsay_runtime::Handle;
use serde_json::json;

use crate::waker::lock;

/// `LOCKS_TOPIC` in `ts/messages/topic.ts`. The payload of a request is the maximum length of each list.
pub const TOPIC: &str = "\0hearsay/locks";
/// Maximum held locks, and maximum waiting requests, in one answer.
const LISTED_MAX: usize = 1_000;
/// Maximum RPC requests that await their answer. Further ones go to JavaScript, which has no responder.
const UNANSWERED_MAX: usize = 256;
/// How the namespaces of hearsay's own locks and elections begin (`ts/common/lock-names.ts`).
const INTERNAL_SPACES: [&str; 3] = ["hearsay/", "\0leadhearsay/", "\0ready"];

/// Whether a full lock name, `LENGTH\0NAMESPACEKEY`, is in one of hearsay's own namespaces.
fn is_internal(name: &str) -> bool {
    let Some((length, rest)) = name.split_once('\0') else { return false };
    let length = length.parse().unwrap_or(0);
    INTERNAL_SPACES.iter().any(|space| space.len() <= length && rest.starts_with(space))
}

struct NamedRequest {
    name: String,
    /// The fencing token, once the lock is held.
    token: Option<u64>,
    /// When the lock was granted, or else requested.
    since: Instant,
}

/// The lock requests of the application. Those of atomic updates are omitted, because they contain state keys.
/// Internal locks and the keys of `leadEach` are omitted too, because thousands of them would crowd out the rest.
#[derive(Default)]
pub struct LockList {
    /// By request number. The engine limits the number of open requests.
    requests: Mutex<BTreeMap<u64, NamedRequest>>,
    /// The prefixes of the names that are omitted. None begins with another.
    hidden: Mutex<BTreeSet<String>>,
    /// The ticket and list length of each RPC request that awaits its answer.
    unanswered: Mutex<Vec<(u64, usize)>>,
    has_unanswered: AtomicBool,
}

impl LockList {
    pub fn add(&self, request: u64, name: String) {
        if !is_internal(&name) && !self.is_hidden(&name) {
            lock(&self.requests).insert(request, NamedRequest { name, token: None, since: Instant::now() });
        }
    }

    fn is_hidden(&self, name: &String) -> bool {
        lock(&self.hidden)
            .range::<String, _>(..=name)
            .next_back()
            .is_some_and(|prefix| name.starts_with(prefix))
    }

    /// Sets whether further requests whose names begin with `prefix` are omitted.
    pub fn set_hidden(&self, prefix: String, is_hidden: bool) {
        let mut hidden = lock(&self.hidden);
        if is_hidden {
            hidden.insert(prefix);
        } else {
            hidden.remove(&prefix);
        }
    }

    pub fn remove(&self, request: u64) {
        lock(&self.requests).remove(&request);
    }

    /// Follows the grants and losses of locks. Ignores other events.
    pub fn handle_event(&self, event: &Event) {
        match *event {
            Event::LockGranted { request, token } => {
                if let Some(named) = lock(&self.requests).get_mut(&request) {
                    (named.token, named.since) = (Some(token), Instant::now());
                }
            }
            Event::LockLost { request } | Event::LockRefused { request, .. } => self.remove(request),
            _ => {}
        }
    }

    /// Returns up to `max` held locks and `max` waiting requests, oldest request first, as JSON:
    /// `{ "requests": [{ "name", "token", "ms" }], "held", "waiting" }`. The last two are the total counts.
    pub fn to_json(&self, max: usize) -> String {
        let (mut held, mut waiting) = (0, 0);
        let mut listed = Vec::new();
        for NamedRequest { name, token, since } in lock(&self.requests).values() {
            let count = if token.is_some() { &mut held } else { &mut waiting };
            *count += 1;
            if *count <= max {
                let ms = since.elapsed().as_millis() as u64;
                listed.push(match token {
                    Some(token) => json!({ "name": name, "token": token, "ms": ms }),
                    None => json!({ "name": name, "ms": ms }),
                });
            }
        }
        json!({ "requests": listed, "held": held, "waiting": waiting }).to_string()
    }

    /// Queues an RPC request, which arrives under the messenger's lock. Returns false if it is malformed or the
    /// queue is full.
    pub fn queue_request(&self, ticket: u64, payload: &[u8]) -> bool {
        let max = std::str::from_utf8(payload).ok().and_then(|text| text.parse::<usize>().ok());
        let mut unanswered = lock(&self.unanswered);
        let Some(max) = max.filter(|_| unanswered.len() < UNANSWERED_MAX) else { return false };
        unanswered.push((ticket, max.min(LISTED_MAX)));
        self.has_unanswered.store(true, Ordering::Relaxed);
        true
    }

    pub fn has_unanswered(&self) -> bool {
        self.has_unanswered.load(Ordering::Relaxed)
    }

    /// Answers the queued RPC requests. A list that exceeds `limits.valueBytesMax` is shortened.
    pub fn answer_requests(&self, handle: &Handle) {
        self.has_unanswered.store(false, Ordering::Relaxed);
        let unanswered = std::mem::take(&mut *lock(&self.unanswered));
        for (ticket, max) in unanswered {
            let answer = |status, payload: &[u8]| {
                let sent =
                    handle.with_messenger(|to, now| to.answer_request(now, ticket, status, 0, payload));
                !matches!(sent, Ok(Err(_)))
            };
            let mut lengths = std::iter::successors(Some(max), |length| (*length > 0).then_some(length / 2));
            if !lengths.any(|length| answer(status::OK, self.to_json(length).as_bytes())) {
                answer(status::NONE, &[]);
            }
        }
    }
}
