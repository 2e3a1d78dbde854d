//! Reliable messages: direct messages that are retried until the receiver acknowledges them with DONE, and
//! that the receiver deduplicates.
//!
//! They carry `cluster.send`, answers to queries, and requests and answers that a broken stream may have
//! lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::Backoff;
use hearsay_base::tables::Timed;
use hearsay_base::time::{Mono, answer_wait};
use hearsay_proto::RoundTrip;
use hearsay_proto::member::MemberId;
use hearsay_proto::output::CallError;
use hearsay_proto::wire::{Message, message_bytes};

use super::common::{Action, Request, SharedState, transfer_allowance};
use super::dedup::{Dedup, DedupVerdict, REMEMBERED_NUMBERS_MAX, SENDERS_MAX};

/// Set in the numbers of direct messages, and clear in the numbers of queries. One kind of ack (DONE) covers
/// both direct messages and answers to queries, so their numbers must differ.
pub const DIRECT_BIT: u32 = 1 << 31;
/// Maximum number and total bytes of unacknowledged messages. Answers to queries are still accepted up to
/// twice these limits.
pub const IN_FLIGHT_MESSAGES_MAX: usize = 4_096;
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
/// Up to this total, the application's messages and answers count against [`IN_FLIGHT_MESSAGES_MAX`] per
/// receiver, so that a lost host leaves room for the other members.
const ALL_RECEIVERS_MESSAGES_MAX: usize = 32_768;
/// Number of attempts with exponential backoff, which starts at the expected time for an ack. Later retries
/// follow every [`SLOW_RETRY_INTERVAL`].
const BACKOFF_ATTEMPTS: u32 = 3;
const SLOW_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The attempt, after about a second, in which a connectionless message uses the stream after all. The path may
/// drop all datagrams.
const CONNECTIONLESS_STREAM_ATTEMPT: u32 = BACKOFF_ATTEMPTS + 2;
/// Minimum time for which a message's first attempt stays queued while its stream is being opened.
const STREAM_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Delay before retrying a message that the gossip engine could not send.
const FAILED_RETRY_DELAY: Duration = Duration::from_millis(500);

/// What a reliable message carries, which determines where its result is reported.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessagePurpose {
    /// A message of `cluster.send`; the application gets the result.
    User,
    /// The answer to a query; the result is ignored.
    Query,
    /// The outbound request with this number.
    Request(u64),
    /// The answer to an inbound request.
    Answer(Request),
    /// As `Request` and `Answer`, but a message that fits in a datagram opens no stream.
    ConnectionlessRequest(u64),
    ConnectionlessAnswer(Request),
    /// A leaving member's rejection of a request, its notice that it will still answer, or a caller's notice of
    /// abandoned requests. It never uses the stream, which has its own copy. The result is ignored.
    Notice,
}

/// The result of sending a reliable message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendOutcome {
    Delivered,
    /// The message was not acknowledged in time.
    TimedOut,
    /// The receiver has died or left.
    Gone,
}

/// Identifies an unacknowledged message by its receiver and its number. An answer reuses the number of its
/// query, so it needs both. A direct message has a unique number, so its receiver is given as
/// [`MemberId::NONE`].
type InFlightKey = (MemberId, u32);

fn key(to: MemberId, number: u32) -> InFlightKey {
    (if number & DIRECT_BIT == 0 { to } else { MemberId::NONE }, number)
}

struct InFlightMessage {
    to: MemberId,
    purpose: MessagePurpose,
    message: Message,
    bytes: usize,
    tries: u32,
    until: Mono,
}

/// The outbound reliable messages in flight, and the deduplication of inbound ones.
pub struct ReliableChannel {
    last: u32,
    in_flight: Timed<InFlightKey, InFlightMessage>,
    count_by_receiver: BTreeMap<MemberId, usize>,
    /// The application's messages that have timed out, but whose acks may wait unread in a stream.
    overdue: Vec<InFlightKey>,
    bytes: usize,
    /// The expected time for an ack: the longest round-trip time plus a margin.
    pub wait: Duration,
    dedup: Dedup,
}

impl ReliableChannel {
    /// Direct messages are numbered consecutively, starting after `last`.
    pub fn new(last: u32, wait: Duration, is_dedup_disabled: bool) -> ReliableChannel {
        ReliableChannel {
            last,
            in_flight: Timed::default(),
            count_by_receiver: BTreeMap::new(),
            overdue: Vec::new(),
            bytes: 0,
            wait,
            dedup: Dedup::new(is_dedup_disabled),
        }
    }

    /// Allocates the number for the next direct message.
    pub fn next_number(&mut self) -> u32 {
        self.last = self.last.wrapping_add(1);
        DIRECT_BIT | self.last
    }

    fn remove(&mut self, key: InFlightKey) -> Option<InFlightMessage> {
        let item = self.in_flight.remove(&key)?;
        self.bytes -= item.bytes;
        if let Some(count @ 2..) = self.count_by_receiver.remove(&item.to) {
            self.count_by_receiver.insert(item.to, count - 1);
        }
        Some(item)
    }

    /// Stops retrying the direct message with this number.
    pub fn cancel(&mut self, number: u32) {
        self.remove(key(MemberId::NONE, number));
    }

    /// Schedules all messages whose first attempt was postponed to be sent immediately.
    pub fn send_delayed_now(&mut self, now: Mono) {
        let later = self.in_flight.iter().filter(|(_, item)| item.tries == 0).map(|(key, _)| *key);
        later.collect::<Vec<InFlightKey>>().into_iter().for_each(|key| self.in_flight.set_due(key, now));
    }

    /// The receiver and the number of each message in flight.
    pub fn receivers(&self) -> impl Iterator<Item = (MemberId, u32)> + '_ {
        self.in_flight.iter().map(|((_, number), item)| (item.to, *number))
    }

    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether a message is in flight that a leave must wait for. A notice matters only until its answer.
    pub fn delays_leave(&self) -> bool {
        self.in_flight.iter().any(|(_, item)| item.purpose != MessagePurpose::Notice)
    }

    pub fn deadline(&self) -> Mono {
        self.in_flight.deadline()
    }

    /// Sends a direct message, retries it until it is acknowledged or `timeout` has passed, and returns its
    /// number.
    ///
    /// # Errors
    /// [`CallError`]: too many messages in flight, or the payload is too large.
    pub fn send(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        to: MemberId,
        topic: &str,
        payload: Arc<[u8]>,
        timeout: Duration,
        purpose: MessagePurpose,
    ) -> Result<u32, CallError> {
        let (bytes, bytes_max) = (payload.len(), common.settings.payload_bytes_max);
        if bytes > bytes_max {
            return Err(CallError::Payload { bytes, bytes_max });
        }
        let seq = self.next_number();
        // The message need not name its receiver. A stream is tied to one process, and the gossip engine adds
        // the receiver's ID to a datagram.
        let message = Message::Direct { seq, topic: Arc::from(topic), payload };
        self.schedule_message(now, common, (to, seq), message, (now, now + timeout), purpose)?;
        Ok(seq)
    }

    /// Schedules a message's first attempt for `at`, and retries it until it is acknowledged or `until` has
    /// passed.
    pub fn schedule_message(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        (to, number): (MemberId, u32),
        message: Message,
        (at, until): (Mono, Mono),
        purpose: MessagePurpose,
    ) -> Result<(), CallError> {
        let bytes = message_bytes(&message);
        let factor = if purpose == MessagePurpose::Query { 2 } else { 1 };
        let is_per_receiver = matches!(purpose, MessagePurpose::User | MessagePurpose::Query)
            && self.len() < ALL_RECEIVERS_MESSAGES_MAX * factor;
        let count =
            if is_per_receiver { self.count_by_receiver.get(&to).copied().unwrap_or(0) } else { self.len() };
        if count >= IN_FLIGHT_MESSAGES_MAX * factor || self.bytes + bytes > IN_FLIGHT_BYTES_MAX * factor {
            let (what, max) = ("unacknowledged messages", IN_FLIGHT_MESSAGES_MAX);
            common.reached_limits.insert((what, max));
            return Err(CallError::TooMany { what, max });
        }
        let key = key(to, number);
        self.remove(key);
        self.bytes += bytes;
        *self.count_by_receiver.entry(to).or_default() += 1;
        let item = InFlightMessage { to, purpose, message, bytes, tries: 0, until };
        self.in_flight.insert(key, at.min(until), item);
        if at <= now {
            self.transmit(now, common, key);
        }
        Ok(())
    }

    /// The delay after attempt number `tries`: 1, 2 and 4 times `wait`, then at least a second. A message too
    /// large for a datagram waits a second plus its transfer time.
    fn retry_delay(&self, common: &SharedState, to: MemberId, tries: u32, bytes: usize) -> Duration {
        if bytes > common.settings.datagram_bytes {
            return common.round_trips.to(to).timeout(SLOW_RETRY_INTERVAL, 4)
                + transfer_allowance(bytes, common.settings.engine_bytes_per_second);
        }
        // `self.wait` allows for the farthest peer.
        let limit =
            common.round_trips.measured(to).map(|known| answer_wait(known.timeout(RoundTrip::FAR_MIN, 1)));
        let wait = limit.map_or(self.wait, |limit| limit.min(self.wait));
        let delay = Backoff::with_doublings(wait, BACKOFF_ATTEMPTS - 1).delay(tries - 1);
        if tries <= BACKOFF_ATTEMPTS { delay } else { delay.max(SLOW_RETRY_INTERVAL) }
    }

    /// Sends a message once, and schedules its next retry. At most one attempt uses the message stream,
    /// normally the first. The others go through the gossip engine.
    fn transmit(&mut self, now: Mono, common: &mut SharedState, key: InFlightKey) {
        let Some(item) = self.in_flight.get_mut(&key) else { return };
        item.tries += 1;
        let (to, message, tries) = (item.to, item.message.clone(), item.tries);
        let (bytes, until) = (item.bytes, item.until);
        // The gossip engine adds the receiver's ID.
        let fits_in_datagram = bytes + size_of::<MemberId>() <= common.settings.datagram_bytes;
        let by_stream = match item.purpose {
            MessagePurpose::Notice => false,
            MessagePurpose::ConnectionlessRequest(_) | MessagePurpose::ConnectionlessAnswer(_)
                if fits_in_datagram =>
            {
                tries == CONNECTIONLESS_STREAM_ATTEMPT
            }
            _ => tries == 1,
        };
        let delay = self.retry_delay(common, to, tries, bytes);
        self.in_flight.set_due(key, until.min(now + delay));
        if matches!(message, Message::Answer { .. }) {
            common.metrics.answers_sent += 1;
        } else {
            common.metrics.mail_sent += 1;
        }
        let waits = by_stream.then(|| delay.max(STREAM_TIMEOUT_MIN));
        common.push_action(Action::Send { to, message, waits });
    }

    /// Retries the messages that are due, until it finds one that has timed out. Removes that message, and
    /// returns its number and purpose. A message of the application stays until
    /// [`ReliableChannel::take_overdue`].
    pub fn next_timed_out(&mut self, now: Mono, common: &mut SharedState) -> Option<(u32, MessagePurpose)> {
        loop {
            let key = self.in_flight.next_due(now)?;
            match self.in_flight.get(&key) {
                Some(item) if item.until > now => self.transmit(now, common, key),
                Some(item) if item.purpose == MessagePurpose::User => {
                    self.in_flight.set_due(key, Mono::FAR);
                    self.overdue.push(key);
                    return Some((key.1, MessagePurpose::User));
                }
                _ => return self.remove(key).map(|item| (key.1, item.purpose)),
            }
        }
    }

    /// Removes the application's messages that have timed out and still have no ack, and returns their numbers.
    pub fn take_overdue(&mut self) -> Vec<u32> {
        let overdue = std::mem::take(&mut self.overdue);
        overdue.into_iter().filter_map(|key| self.remove(key).map(|_| key.1)).collect()
    }

    /// Handles an ack, and stops retrying its message. Returns the message's purpose; `None` if no such
    /// message is in flight.
    pub fn handle_ack(&mut self, from: MemberId, number: u32) -> Option<MessagePurpose> {
        let key = key(from, number);
        self.in_flight.get(&key).filter(|item| item.to == from)?;
        self.remove(key).map(|item| item.purpose)
    }

    /// Cancels all messages to a member that is gone. Returns each number with its purpose.
    pub fn cancel_to(&mut self, to: MemberId) -> Vec<(u32, MessagePurpose)> {
        let numbers: Vec<u32> =
            self.receivers().filter(|(receiver, _)| *receiver == to).map(|(_, number)| number).collect();
        let end = |number| Some((number, self.remove(key(to, number))?.purpose));
        numbers.into_iter().filter_map(end).collect()
    }

    /// Schedules a retry of a message that the gossip engine could not send.
    pub fn handle_send_failure(&mut self, now: Mono, to: MemberId, message: &Message) {
        let (Message::DirectTo { seq: number, .. } | Message::Answer { query: number, .. }) = message else {
            return;
        };
        let key = key(to, *number);
        if let Some(until) = self.in_flight.get(&key).map(|item| item.until) {
            self.in_flight.set_due(key, until.min(now + FAILED_RETRY_DELAY));
        }
    }

    /// Checks whether a received direct message is new or a duplicate, and updates the metrics.
    pub fn deduplicate(
        &mut self,
        now: Mono,
        common: &mut SharedState,
        from: MemberId,
        number: u32,
    ) -> DedupVerdict {
        let verdict = self.dedup.check(now, from, number);
        if verdict == DedupVerdict::Rejected && self.dedup.is_full() {
            common.reached_limits.insert(("recently received direct messages", REMEMBERED_NUMBERS_MAX));
        }
        if std::mem::take(&mut self.dedup.has_evicted_early) {
            common.reached_limits.insert(("senders of direct messages", SENDERS_MAX));
        }
        match verdict {
            DedupVerdict::New => common.metrics.mail_received += 1,
            DedupVerdict::Duplicate => common.metrics.mail_known += 1,
            DedupVerdict::Rejected => common.metrics.mail_refused += 1,
        }
        verdict
    }
}
