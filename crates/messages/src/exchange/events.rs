//! The events about requests that the host passes to the application.

use std::sync::Arc;

use super::format::RequestEnvelope;

/// The status of an answer. The first three are shared with answers to queries.
pub mod status {
    /// The responder has answered.
    pub const OK: u8 = 0;
    /// The member has no responder for this topic.
    pub const NONE: u8 = 1;
    /// The responder failed; the payload is the text of its error.
    pub const FAILED: u8 = 2;
    /// The member has too many running requests.
    pub const BUSY: u8 = 3;
    /// The request may have been answered, but the answer is no longer cached.
    pub const LOST: u8 = 4;
    /// The member is leaving.
    pub const LEFT: u8 = 5;
}

/// Why a request failed without an answer. The caller may still check for an answer that has arrived but was
/// not read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureReason {
    /// The timeout has passed.
    TimedOut,
    /// The requested member has died, left or restarted. The request may have run.
    MemberGone,
    /// The requested member was gone before the request could be sent, so the request has not run.
    Unsent,
}

/// An event about an inbound or outbound request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExchangeEvent<'a> {
    /// Run the responder of this topic, then call
    /// [`Messenger::answer_request`](crate::Messenger::answer_request) with the `ticket`.
    Request { ticket: u64, from: &'a str, topic: &'a str, payload: &'a [u8] },
    /// The request with this number was answered, and is finished.
    Answered {
        number: u64,
        /// One of [`status`], or a value defined by a newer release.
        status: u8,
        /// How many other requests the responding member has, for load balancing.
        load: u32,
        payload: &'a [u8],
    },
    /// Requests are due for a retry, a query or direct message has timed out, or the wait for a member that has
    /// left is over. The application must first read all pending input, which may contain the answers, and then
    /// call [`Messenger::repeat_requests`](crate::Messenger::repeat_requests).
    RetryDue,
    /// The request with this number has failed. It stays registered until the caller removes it by
    /// [`Messenger::end_request`](crate::Messenger::end_request).
    Failed { number: u64, why: FailureReason },
    /// The requester of the inbound request with this ticket has stopped waiting. The request must still be
    /// answered.
    Abandoned { ticket: u64 },
}

/// An [`ExchangeEvent`] that arose during a call that cannot deliver events to the application. The next tick
/// delivers it.
pub enum DeferredEvent {
    /// A request or an answer that arrived as a reliable message.
    Reliable {
        from: Arc<str>,
        encoded: Arc<[u8]>,
        outcome: ReceiveOutcome,
    },
    Failed(u64, FailureReason),
    Abandoned(u64),
    RetryDue,
}

impl DeferredEvent {
    pub fn exchange_event(&self) -> Option<ExchangeEvent<'_>> {
        match self {
            DeferredEvent::Failed(number, why) => Some(ExchangeEvent::Failed { number: *number, why: *why }),
            DeferredEvent::Abandoned(ticket) => Some(ExchangeEvent::Abandoned { ticket: *ticket }),
            DeferredEvent::RetryDue => Some(ExchangeEvent::RetryDue),
            DeferredEvent::Reliable { from, encoded, outcome } => {
                let envelope = RequestEnvelope::decode(encoded)?;
                outcome.exchange_event(from, envelope.number, envelope.topic, envelope.payload)
            }
        }
    }
}

/// What a received direct message means for the application.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReceiveOutcome {
    Nothing,
    /// A new request arrived. The application runs the responder, and passes this ticket with its answer.
    Request(u64),
    /// A request of this member was answered.
    Answered {
        status: u8,
        load: u32,
    },
}

impl ReceiveOutcome {
    pub fn exchange_event<'a>(
        self,
        from: &'a str,
        number: u64,
        topic: &'a str,
        payload: &'a [u8],
    ) -> Option<ExchangeEvent<'a>> {
        match self {
            ReceiveOutcome::Nothing => None,
            ReceiveOutcome::Request(ticket) => Some(ExchangeEvent::Request { ticket, from, topic, payload }),
            ReceiveOutcome::Answered { status, load } => {
                Some(ExchangeEvent::Answered { number, status, load, payload })
            }
        }
    }
}
