//! The bounded event queue from the driver to JavaScript. The driver packs events into it. JavaScript is
//! woken once per burst, and copies them out in batches.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Mutex, PoisonError};

use hearsay_proto::entry::Key;
use hearsay_proto::output::{Change, Event, LockRefusal};

use crate::codes::QUERY_LOST;
use crate::convert::Packed;

/// Maximum queued events. Control events, such as the completion of a join or stop, are exempt.
pub const EVENTS_MAX: usize = 8_192;
/// Maximum bytes of queued events. A single event may exceed this.
pub const BYTES_MAX: usize = 8 << 20;
/// Maximum bytes of queued reliable messages. They have a separate, larger limit because they are already
/// acknowledged to their senders.
pub const RELIABLE_BYTES_MAX: usize = 64 << 20;
/// Capacity that an empty queue retains. A join needs far more memory than normal operation.
const SPARE_BYTES: usize = 512;
/// Coalesced changes are packed in batches of about this many bytes.
const CHUNK_BYTES: usize = 256 << 10;

/// Declares the event kinds: number, name, and fields in packing order. Each field names the method of
/// `Reader` in `ts/addon/reader.ts` that decodes it. `scripts/build/generate.mjs` generates the types and
/// decoder in `ts/addon/events.ts` from this.
///
/// A full queue drops events, except for the `control` group. Those are rare, and callers wait for them.
macro_rules! kinds {
    ($($(#[$doc:meta])* $number:literal $name:ident ($($field:ident: $read:ident),*) $($group:ident)?;)*) => {
        /// Kinds of packed events.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum Kind {
            $($(#[$doc])* $name = $number,)*
        }

        impl Kind {
            fn group(self) -> &'static str {
                match self {
                    $(Kind::$name => concat!($(stringify!($group))?),)*
                }
            }
        }
    };
}

kinds! {
    1 MemberJoined(member: later);
    2 MemberSuspected(member: later);
    3 MemberRefuted(member: later);
    4 MemberDied(member: later);
    5 MemberLeft(member: later);
    6 MemberUpdated(member: later);
    7 MemberRevived(member: later);
    8 MemberForgotten();
    /// A change of the local replica.
    9 Changed(change: change);
    10 PartitionHealed(healed: healed);
    11 SeedFailed(seed: text, reason: text, isBeyondLoopback: flag);
    /// `joined`: whether a seed answered.
    12 JoinEnded(joined: flag) control;
    13 NameConflict(member: member) control;
    /// This member has removed values that were deleted during its long absence. `dropped` is their number.
    14 Rejoined(dropped: number);
    /// The clock of this member minus the median of all clocks.
    15 ClockOff(offMs: number);
    /// This member has finished announcing its leave.
    16 LeaveEnded() control;
    /// The queue overflowed. Counts the dropped events, coalesced changes and dropped messages.
    /// `direct` counts what the limit of direct messages dropped, and `overflowed` what the other limits did.
    17 Lagged(events: number, changes: number, messages: number, direct: number, overflowed: number);
    /// The sockets are bound, and the member accepts commands.
    18 Started() control;
    /// `option` names the responsible option, or is empty.
    19 StartFailed(code: text, message: text, option: text, isDirectoryLocked: flag) control;
    /// The engine failed.
    20 Failed(reason: text) control;
    /// The sockets are closed, and no other event follows.
    21 Stopped() control;
    22 Broadcast(message: message) message;
    /// A reliable message, which is retried until it is acknowledged. Messages that are sent once over a
    /// stream use the inbox instead.
    23 Mail(message: message) message;
    /// `gone`: whether the receiver left or died before it was delivered.
    24 MailEnded(number: number, delivered: flag, gone: flag) control;
    /// `query` identifies the query in the call to `answer`.
    25 Query(query: number, message: message) message;
    /// The status can also be [`QUERY_LOST`].
    26 Answer(query: number, answer: answer);
    /// The members that did not answer, and those that left or died before they could.
    27 QueryEnded(query: number, silent: names, gone: names) control;
    /// A wait for acknowledgements has finished: `count` members acknowledged, out of `of`.
    28 Confirmed(waiter: number, count: number, of: number, missing: names) control;
    /// Why the store on disk is failing, or an empty string if it has recovered.
    29 Storage(failure: text) control;
    /// `code` and `message` describe the error, and are empty on success.
    30 Flushed(number: number, code: text, message: text) control;
    /// This member has joined and its replica is complete.
    31 Ready(member: member) control;
    /// A member of another cluster responds at an address. `member` is the address's previous owner, or an
    /// empty string.
    32 OtherCluster(address: text, member: text);
    /// A health problem has appeared or was resolved.
    33 Problems() control;
    /// This member is leaving, and no remaining member has confirmed this number of its writes.
    34 WritesUnconfirmed(writes: number, isIsolated: flag) control;
    /// Peers have declared this member dead, although it was running.
    35 DeclaredDead(member: member) control;
    /// This member has stopped without saving the changes of this number of keys.
    36 WritesUnsaved(changes: number) control;
    /// JavaScript must take over reading a message stream.
    40 Adopt(stream: number, fd: number) control;
    /// The send backlog has mostly drained.
    41 Drained() control;
    /// The address that this member advertises, and why it was chosen.
    44 AddressChosen(address: text, why: text);
    /// A log record of a protocol decision.
    50 Logged(level: level, message: text, facts: json);
    /// `token` is the fencing token.
    60 LockGranted(request: number, token: number) control;
    61 LockLost(request: number) control;
    62 LockRefused(request: number, code: text, message: text, holder: text) control;
    /// The atomic update under this lock can read its value or, on the second event, its write is confirmed.
    63 UpdateAdvanced(request: number) control;
    /// All seeds may have exited, so the seed function must be called now.
    64 SeedLookupDue();
    /// This member advertises loopback, which the member at `remote` cannot reach.
    65 LoopbackRejected(remote: text);
}

/// What the caller must do after it has added an event to [`EventQueue`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Wake {
    /// JavaScript is idle and must be woken.
    Now,
    /// JavaScript is awake or about to be.
    No,
}

/// The result of [`EventQueue::drain`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drained {
    /// Bytes of complete events copied. Zero means that the queue is empty, and that the next event wakes
    /// JavaScript.
    Bytes(usize),
    /// Nothing was copied, because the next event alone needs a buffer of this length.
    Needs(usize),
}

/// A bounded event queue. When it is full, events are dropped and counted. State changes are coalesced to the
/// newest per key instead, so a slow reader never misses the final value. The replica's keys bound their
/// number.
#[derive(Default)]
pub struct EventQueue {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Packed events. Those before `drained` have been passed to JavaScript.
    packed: Packed,
    drained: usize,
    /// Number of packed events that are not drained yet.
    queued: usize,
    /// Count and total bytes of the queued events that [`has_own_limit`] names.
    reliable: (usize, usize),
    /// The newest change of each key that did not fit into the queue.
    coalesced: BTreeMap<Key, Change>,
    /// Events dropped since the last [`Kind::Lagged`], excluding messages.
    dropped: u64,
    /// Changes replaced by a newer one of the same key since the last [`Kind::Lagged`].
    merged: u64,
    /// Messages dropped since the last [`Kind::Lagged`].
    messages_dropped: u64,
    /// How many of these were direct messages.
    direct_dropped: u64,
    /// Events, messages and payloads dropped for lack of room since then, except direct messages.
    overflowed: u64,
    /// Events, changes and messages lost since the start.
    lost_total: u64,
    /// Whether JavaScript was woken and has not drained everything yet.
    woken: bool,
    /// The watched prefixes, and how many watchers each has.
    watched: BTreeMap<Vec<u8>, usize>,
    closed: bool,
}

impl EventQueue {
    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a watcher for keys that start with `prefix`. Only changes of watched keys are queued.
    pub fn watch(&self, prefix: &str) {
        *self.lock().watched.entry(prefix.as_bytes().to_vec()).or_default() += 1;
    }

    /// Removes one watcher of this prefix.
    pub fn unwatch(&self, prefix: &str) {
        let mut inner = self.lock();
        if let Some(watchers) = inner.watched.get_mut(prefix.as_bytes()) {
            *watchers -= 1;
            if *watchers == 0 {
                inner.watched.remove(prefix.as_bytes());
            }
        }
        if inner.watched.is_empty() {
            inner.coalesced.clear();
        }
    }

    pub fn has_watchers(&self) -> bool {
        !self.lock().watched.is_empty()
    }

    /// Discards all queued and future events.
    pub fn close(&self) {
        *self.lock() = Inner { closed: true, ..Inner::default() };
    }

    /// Returns the number of queued events, and the total number lost.
    pub fn counts(&self) -> (usize, u64) {
        let inner = self.lock();
        (inner.queued + inner.coalesced.len(), inner.lost_total)
    }

    /// Queues an event of the runtime.
    pub fn event(&self, event: Event) -> Wake {
        match event {
            Event::MemberJoined(m) => self.pack(Kind::MemberJoined, |w| w.member(&m)),
            Event::MemberSuspected(m) => self.pack(Kind::MemberSuspected, |w| w.member(&m)),
            Event::MemberRefuted(m) => self.pack(Kind::MemberRefuted, |w| w.member(&m)),
            Event::MemberDied(m) => self.pack(Kind::MemberDied, |w| w.member(&m)),
            Event::MemberLeft(m) => self.pack(Kind::MemberLeft, |w| w.member(&m)),
            Event::MemberUpdated(m) => self.pack(Kind::MemberUpdated, |w| w.member(&m)),
            Event::MemberRevived(m) => self.pack(Kind::MemberRevived, |w| w.member(&m)),
            Event::MemberForgotten(_) => self.pack(Kind::MemberForgotten, |w| w),
            Event::StateChanged(change) => self.change(change),
            Event::PartitionHealed(healed) => self.pack(Kind::PartitionHealed, |w| w.healed(&healed)),
            Event::SeedFailed { seed, error } => self.pack(Kind::SeedFailed, |w| w.text(&seed).text(&error.text).flag(error.is_beyond_loopback)),
            Event::OtherCluster { address, name } => self.pack(Kind::OtherCluster, |w| {
                w.text(&address.to_string()).text(name.as_deref().unwrap_or_default())
            }),
            Event::Ready(m) => self.pack(Kind::Ready, |w| w.member(&m)),
            Event::DeclaredDead(m) => self.pack(Kind::DeclaredDead, |w| w.member(&m)),
            Event::JoinEnded { joined } => self.pack(Kind::JoinEnded, |w| w.flag(joined)),
            Event::NameConflict { other } => self.pack(Kind::NameConflict, |w| w.member(&other)),
            Event::Rejoined { dropped } => self.pack(Kind::Rejoined, |w| w.number(dropped as f64)),
            Event::ClockOff { off_ms } => self.pack(Kind::ClockOff, |w| w.number(off_ms as f64)),
            Event::Logged(note) => {
                let fields = serde_json::to_string(&note.fields()).unwrap_or_default();
                self.pack(Kind::Logged, |w| w.byte(note.level as u8).text(note.text).text(&fields))
            }
            Event::AddressChosen { address, why } => {
                self.pack(Kind::AddressChosen, |w| w.text(&address.to_string()).text(&why))
            }
            Event::WritesUnconfirmed { writes, is_isolated } => {
                self.pack(Kind::WritesUnconfirmed, |w| w.number(writes as f64).flag(is_isolated))
            }
            Event::WritesUnsaved { changes } => self.pack(Kind::WritesUnsaved, |w| w.number(changes as f64)),
            Event::LeaveEnded => self.pack(Kind::LeaveEnded, |w| w),
            Event::BroadcastReceived { from, topic, payload } => {
                self.pack(Kind::Broadcast, |w| w.message(&from, &topic, &payload))
            }
            Event::DirectReceived { from, topic, payload } => {
                self.pack(Kind::Mail, |w| w.message(&from, &topic, &payload))
            }
            Event::BroadcastsLagged { dropped } => self.messages_lost(dropped),
            Event::DirectEnded { number, delivered, gone } => {
                self.pack(Kind::MailEnded, |w| w.number(f64::from(number)).flag(delivered).flag(gone))
            }
            Event::QueryReceived { query, from, topic, payload } => {
                self.pack(Kind::Query, |w| w.number(query as f64).message(&from, &topic, &payload))
            }
            Event::AnswerReceived { query, from, status, payload } => {
                self.answer(query, &from, status as u8, &payload)
            }
            Event::QueryEnded { query, silent, gone } => {
                self.pack(Kind::QueryEnded, |w| w.number(f64::from(query)).names(&silent).names(&gone))
            }
            Event::Confirmed { waiter, count, of, missing } => self.pack(Kind::Confirmed, |w| {
                w.number(waiter as f64).number(count as f64).number(of as f64).names(&missing)
            }),
            Event::LockGranted { request, token } => {
                self.pack(Kind::LockGranted, |w| w.number(request as f64).number(token as f64))
            }
            Event::UpdateAdvanced { request } => {
                self.pack(Kind::UpdateAdvanced, |w| w.number(request as f64))
            }
            Event::LockLost { request } => self.pack(Kind::LockLost, |w| w.number(request as f64)),
            Event::LockRefused { request, why } => self.pack(Kind::LockRefused, |w| {
                let holder = if let LockRefusal::Held(name) = &why { name.clone() } else { None };
                let (code, message) = match why {
                    LockRefusal::Held(Some(name)) => ("ERR_HEARSAY_TIMEOUT", format!("{name} holds it")),
                    LockRefusal::Held(None) => {
                        let why = "the request was still queued and no holder is known, as after a start or a \
                                   failover of the lock coordinator; try again";
                        ("ERR_HEARSAY_TIMEOUT", why.to_owned())
                    }
                    // `MISSING_WRITES` in `ts/coordination/lock.ts`, which repeats the request and words the error.
                    LockRefusal::MissingWrites(writer) => ("MISSING_WRITES", writer.as_deref().unwrap_or_default().to_owned()),
                    LockRefusal::OversizedWrite { bytes_max } => {
                        let why = format!(
                            "an earlier holder wrote a value that exceeds limits.valueBytesMax of this member \
                             ({bytes_max} bytes); set the same limit on all members"
                        );
                        ("ERR_HEARSAY_VALUE", why)
                    }
                    LockRefusal::NoQuorum(missing) => ("ERR_HEARSAY_NO_QUORUM", missing),
                    LockRefusal::Full => {
                        ("ERR_HEARSAY_BUSY", "the lock coordinator has too many requests".to_owned())
                    }
                };
                w.number(request as f64).text(code).text(&message).text(holder.as_deref().unwrap_or_default())
            }),
            Event::LoopbackRejected { remote } => {
                self.pack(Kind::LoopbackRejected, |w| w.text(&remote.to_string()))
            }
            Event::SeedLookupDue => self.pack(Kind::SeedLookupDue, |w| w),
            Event::LockTerm(_) | Event::BlockedChanged => Wake::No,
        }
    }

    /// Requests a wakeup for messages in the inbox.
    pub fn request_wake(&self) -> Wake {
        let mut inner = self.lock();
        if inner.closed { Wake::No } else { inner.wake() }
    }

    fn messages_lost(&self, count: u64) -> Wake {
        let mut inner = self.lock();
        if inner.closed {
            return Wake::No;
        }
        inner.messages_dropped += count;
        inner.wake()
    }

    /// Queues a query's answer. A full queue drops only its payload, because the caller is waiting for the
    /// answer.
    fn answer(&self, query: u32, from: &str, status: u8, payload: &[u8]) -> Wake {
        let mut inner = self.lock();
        if inner.closed {
            return Wake::No;
        }
        let full = inner.is_full();
        inner.lost_total += u64::from(full);
        inner.overflowed += u64::from(full);
        let (status, payload) = if full { (QUERY_LOST, &[][..]) } else { (status, payload) };
        inner.write(Kind::Answer, |w| w.number(f64::from(query)).text(from).byte(status).bytes(payload));
        inner.wake()
    }

    fn change(&self, change: Change) -> Wake {
        let mut inner = self.lock();
        if inner.closed || !inner.is_watched(&change.entry.key) || change.entry.is_reserved() {
            return Wake::No;
        }
        if !inner.coalesced.is_empty() || inner.is_full() {
            let key = Key::clone(&change.entry.key);
            if inner.coalesced.insert(key, change).is_some() {
                inner.merged += 1;
                inner.lost_total += 1;
            }
        } else {
            inner.write(Kind::Changed, |w| w.change(&change));
        }
        inner.wake()
    }

    /// Queues an event whose fields `body` appends.
    pub fn pack(&self, kind: Kind, body: impl FnOnce(&mut Packed) -> &mut Packed) -> Wake {
        let mut inner = self.lock();
        if inner.closed {
            return Wake::No;
        }
        let is_full =
            if kind == Kind::Mail { inner.reliable.1 >= RELIABLE_BYTES_MAX } else { inner.is_full() };
        if is_full && kind.group() != "control" {
            *if kind.group() == "message" { &mut inner.messages_dropped } else { &mut inner.dropped } += 1;
            *if kind == Kind::Mail { &mut inner.direct_dropped } else { &mut inner.overflowed } += 1;
            inner.lost_total += 1;
        } else {
            inner.write(kind, body);
        }
        inner.wake()
    }

    /// Copies whole events to `out`, oldest first. Call it until it returns [`Drained::Bytes`]`(0)`: only
    /// then does a new event wake JavaScript again.
    pub fn drain(&self, out: &mut [u8]) -> Drained {
        let mut inner = self.lock();
        inner.refill();
        let (mut end, mut events, mut reliable) = (0, 0, (0, 0));
        while let Some(length) =
            inner.packed.record_at(inner.drained + end).filter(|length| end + length <= out.len())
        {
            if inner.packed.kind_at(inner.drained + end).is_some_and(has_own_limit) {
                reliable = (reliable.0 + 1, reliable.1 + length);
            }
            end += length;
            events += 1;
        }
        let at = inner.drained;
        match (inner.packed.0.get(at..at + end), out.get_mut(..end)) {
            (Some(from), Some(to)) if end > 0 => {
                to.copy_from_slice(from);
                inner.drained += end;
                inner.queued = inner.queued.saturating_sub(events);
                inner.reliable = (
                    inner.reliable.0.saturating_sub(reliable.0),
                    inner.reliable.1.saturating_sub(reliable.1),
                );
                Drained::Bytes(end)
            }
            _ => match inner.packed.record_at(at) {
                Some(length) => Drained::Needs(length),
                None => {
                    inner.woken = false;
                    Drained::Bytes(0)
                }
            },
        }
    }
}

/// Whether events of this kind leave the queue's room to others. Thousands of waiting calls can finish together when a
/// member dies, and must not displace the event of that death.
fn has_own_limit(kind: u8) -> bool {
    [Kind::Mail as u8, Kind::Confirmed as u8, Kind::QueryEnded as u8].contains(&kind)
}

impl Inner {
    /// Whether any watched prefix matches `key`.
    fn is_watched(&self, key: &[u8]) -> bool {
        let mut start = key;
        // `prefix` is the greatest one that does not sort after `start`. If `start` does not begin with it,
        // any other prefix of `start` is also a prefix of what the two have in common.
        while let Some((prefix, _)) =
            self.watched.range::<[u8], _>((Bound::Unbounded, Bound::Included(start))).next_back()
        {
            if start.starts_with(prefix) {
                return true;
            }
            let common = start.iter().zip(prefix).take_while(|(a, b)| a == b).count();
            start = start.get(..common).unwrap_or_default();
        }
        false
    }

    fn is_full(&self) -> bool {
        let (reliable, reliable_bytes) = self.reliable;
        self.queued >= EVENTS_MAX + reliable
            || self.packed.0.len() - self.drained >= BYTES_MAX + reliable_bytes
    }

    fn wake(&mut self) -> Wake {
        if std::mem::replace(&mut self.woken, true) { Wake::No } else { Wake::Now }
    }

    fn write(&mut self, kind: Kind, body: impl FnOnce(&mut Packed) -> &mut Packed) {
        let before = self.packed.0.len();
        self.packed.record(kind as u8, body);
        self.queued += 1;
        if has_own_limit(kind as u8) {
            self.reliable = (self.reliable.0 + 1, self.reliable.1 + self.packed.0.len() - before);
        }
    }

    /// If the queue is drained, shrinks its buffer, then packs the coalesced changes and a [`Kind::Lagged`]
    /// event for any losses.
    fn refill(&mut self) {
        if self.drained < self.packed.0.len() {
            return;
        }
        self.drained = 0;
        self.packed.0.clear();
        self.packed.0.shrink_to(SPARE_BYTES);
        (self.queued, self.reliable) = (0, (0, 0));
        while self.packed.0.len() < CHUNK_BYTES {
            let Some((_, change)) = self.coalesced.pop_first() else { break };
            self.write(Kind::Changed, |w| w.change(&change));
        }
        if self.dropped > 0 || self.merged > 0 || self.messages_dropped > 0 || self.overflowed > 0 {
            let lost = [
                &mut self.dropped,
                &mut self.merged,
                &mut self.messages_dropped,
                &mut self.direct_dropped,
                &mut self.overflowed,
            ]
            .map(std::mem::take);
            self.write(Kind::Lagged, |w| lost.iter().fold(w, |w, &count| w.number(count as f64)));
        }
    }
}

#[cfg(test)]
#[allow(clippy::indexing_slicing)]
mod tests {
    use std::sync::Arc;

    use hearsay_proto::entry::{Entry, Version};
    use hearsay_proto::output::ChangeKind;

    use super::*;

    fn change(key: &str, value: &[u8]) -> Event {
        Event::StateChanged(Change {
            number: 1,
            kind: ChangeKind::Set,
            entry: Arc::new(Entry {
                key: Arc::from(key.as_bytes()),
                value: Arc::from(value),
                version: Version::default(),
                tombstone: false,
                ttl_ms: None,
            }),
            origin: None,
        })
    }

    fn kinds(bytes: &[u8]) -> Vec<u8> {
        let (mut at, mut kinds) = (0, Vec::new());
        while at < bytes.len() {
            kinds.push(bytes[at + 4]);
            at += 4 + u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
        }
        kinds
    }

    fn drain_all(queue: &EventQueue) -> Vec<u8> {
        let (mut out, mut all) = (vec![0; 64 << 10], Vec::new());
        loop {
            match queue.drain(&mut out) {
                Drained::Bytes(0) => return all,
                Drained::Bytes(n) => all.extend_from_slice(&out[..n]),
                Drained::Needs(n) => out = vec![0; n],
            }
        }
    }

    #[test]
    fn javascript_is_woken_once_until_the_queue_is_drained() {
        let queue = EventQueue::default();
        assert_eq!(queue.event(Event::LeaveEnded), Wake::Now);
        assert_eq!(queue.event(Event::Rejoined { dropped: 3 }), Wake::No);
        let mut out = [0; 9];
        assert_eq!(queue.drain(&mut out), Drained::Bytes(5));
        assert_eq!(queue.event(Event::LeaveEnded), Wake::No, "not drained to the end yet");
        assert_eq!(queue.drain(&mut out), Drained::Needs(13), "13 bytes do not fit into 9");
        assert_eq!(kinds(&drain_all(&queue)), [Kind::Rejoined as u8, Kind::LeaveEnded as u8]);
        assert_eq!(queue.event(Event::LeaveEnded), Wake::Now);
    }

    #[test]
    fn a_full_queue_drops_and_counts_events_but_keeps_control_events() {
        let queue = EventQueue::default();
        for _ in 0..EVENTS_MAX + 10 {
            let _ = queue.event(Event::Rejoined { dropped: 1 });
        }
        let _ = queue.event(Event::JoinEnded { joined: true });
        assert_eq!(queue.counts(), (EVENTS_MAX + 1, 10));
        let all = kinds(&drain_all(&queue));
        assert_eq!(all.len(), EVENTS_MAX + 2);
        assert_eq!(all[EVENTS_MAX], Kind::JoinEnded as u8);
        assert_eq!(all[EVENTS_MAX + 1], Kind::Lagged as u8);
    }

    #[test]
    fn a_slow_reader_gets_the_newest_value_of_every_key() {
        let queue = EventQueue::default();
        assert_eq!(queue.event(change("k", b"nobody watches")), Wake::No);
        queue.watch("");
        for i in 0..EVENTS_MAX as u32 {
            let _ = queue.event(change("busy", &i.to_le_bytes()));
        }
        for i in 0..100u32 {
            let _ = queue.event(change("a", &i.to_le_bytes()));
            let _ = queue.event(change("b", &i.to_le_bytes()));
        }
        assert_eq!(queue.counts().1, 198);
        let all = drain_all(&queue);
        let kinds = kinds(&all);
        assert_eq!(kinds.len(), EVENTS_MAX + 3, "the queue, two coalesced changes and Lagged");
        assert_eq!(kinds.last(), Some(&(Kind::Lagged as u8)));
        let last_value = [&[4, 0, 0, 0][..], &99u32.to_le_bytes()].concat();
        assert_eq!(all.windows(8).filter(|w| *w == last_value).count(), 3, "99 appears once for each key");
    }

    #[test]
    fn only_watched_keys_are_packed() {
        let queue = EventQueue::default();
        for prefix in ["a", "ab", "ab", "abcd", "b/", "c"] {
            queue.watch(prefix);
        }
        queue.unwatch("c");
        queue.unwatch("ab");
        let is_packed = |key| {
            let _ = queue.event(change(key, b"1"));
            !drain_all(&queue).is_empty()
        };
        let packed = ["a", "ab", "abc", "abcde", "ac", "b", "b/", "b/1", "b0", "c", "d", ""].map(is_packed);
        assert_eq!(packed.map(u8::from), [1, 1, 1, 1, 1, 0, 1, 1, 0, 0, 0, 0]);
        queue.watch("e");
        queue.watch("e");
        queue.unwatch("e");
        assert!(is_packed("e"), "another watcher is left");
        queue.unwatch("e");
        assert!(!is_packed("e"));
        queue.watch("");
        assert!(is_packed("d") && is_packed(""));
    }

    #[test]
    fn a_full_queue_counts_dropped_messages_and_marks_answers_as_lost() {
        let queue = EventQueue::default();
        let payload = || hearsay_proto::output::Payload::new(Arc::from(&b"payload"[..]), 3);
        for _ in 0..EVENTS_MAX + 5 {
            let (from, topic) = (Arc::from("m1"), Arc::from("t"));
            let _ = queue.event(Event::BroadcastReceived { from, topic, payload: payload() });
        }
        let _ = queue.event(Event::BroadcastsLagged { dropped: 7 });
        let status = hearsay_proto::wire::AnswerStatus::Ok;
        let answer =
            Event::AnswerReceived { query: 1, from: Arc::from("m1"), status, payload: Arc::from(&b"x"[..]) };
        let _ = queue.event(answer);
        let _ = queue.event(Event::QueryEnded { query: 1, silent: Vec::new(), gone: Vec::new() });
        let all = drain_all(&queue);
        let kinds = kinds(&all);
        assert_eq!(kinds.len(), EVENTS_MAX + 3);
        assert_eq!(kinds[EVENTS_MAX..], [Kind::Answer as u8, Kind::QueryEnded as u8, Kind::Lagged as u8]);
        let lost = &all[all.len() - 40..];
        assert_eq!(lost, [0f64, 0.0, 12.0, 0.0, 6.0].map(f64::to_le_bytes).concat());
        assert!(all.windows(8).any(|w| w == [b'1', QUERY_LOST, 0, 0, 0, 0, 17, 0]), "without its payload");
    }

    #[test]
    fn reliable_messages_have_their_own_queue_limit() {
        let queue = EventQueue::default();
        let reliable = |bytes: usize| Event::DirectReceived {
            from: Arc::from("m1"),
            topic: Arc::from("t"),
            payload: hearsay_proto::output::Payload::new(Arc::from(vec![7; bytes]), 0),
        };
        for _ in 0..EVENTS_MAX * 3 {
            let _ = queue.event(reliable(10));
        }
        let _ = queue.event(Event::Rejoined { dropped: 1 });
        assert_eq!(queue.counts(), (EVENTS_MAX * 3 + 1, 0));
        assert_eq!(kinds(&drain_all(&queue)).len(), EVENTS_MAX * 3 + 1);
        for _ in 0..70 {
            let _ = queue.event(reliable(1 << 20));
        }
        assert_eq!(queue.counts(), (64, 6), "beyond 64 MiB it is dropped and counted");
        assert!(drain_all(&queue).ends_with(&[6f64, 6.0, 0.0].map(f64::to_le_bytes).concat()));
    }

    #[test]
    fn drain_reports_the_size_of_an_event_that_does_not_fit() {
        let queue = EventQueue::default();
        queue.watch("");
        let _ = queue.event(change("k", &vec![7; 1 << 20]));
        let mut out = vec![0; 1024];
        let Drained::Needs(length) = queue.drain(&mut out) else { panic!("must not fit") };
        assert!(length > 1 << 20);
        assert_eq!(queue.drain(&mut vec![0; length]), Drained::Bytes(length));
    }

    #[test]
    fn a_closed_queue_discards_events() {
        let queue = EventQueue::default();
        let _ = queue.event(Event::LeaveEnded);
        queue.close();
        assert_eq!(queue.event(Event::LeaveEnded), Wake::No);
        assert_eq!(queue.drain(&mut [0; 64]), Drained::Bytes(0));
    }
}
