//! What the user is told about requests.

use std::sync::Arc;

use super::format::RequestMail;

/// What became of a request that was answered. The first three are those of answers to queries.
pub mod status {
    /// The responder has answered.
    pub const OK: u8 = 0;
    /// Nobody responds to this topic there.
    pub const NONE: u8 = 1;
    /// The responder failed; the payload is the text of its error.
    pub const FAILED: u8 = 2;
    /// Too many requests run there.
    pub const BUSY: u8 = 3;
    /// The request may have been answered, but the answer is no longer kept.
    pub const LOST: u8 = 4;
    /// The member leaves.
    pub const LEFT: u8 = 5;
}

/// Why a request ends without an answer. The caller may still look for an answer that has arrived and was not read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ended {
    /// Its time is over.
    TimedOut,
    /// The run of the member that was asked has died or left, or was replaced.
    MemberGone,
    /// The same before the request could be sent, so it has not run.
    Unsent,
}

/// What the user is told about requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExchangeEvent<'a> {
    /// Run the responder of this topic, and call [`Messenger::answer_request`](crate::Messenger::answer_request) with the number `ticket`.
    Request { ticket: u64, from: &'a str, topic: &'a str, payload: &'a [u8] },
    /// The request with this number was answered, and is over.
    Answered {
        number: u64,
        /// One of [`status`], or one that a newer version knows.
        status: u8,
        /// How many other requests the responder has.
        load: u32,
        payload: &'a [u8],
    },
    /// Requests have waited long for their answers. When the user has read what has come meanwhile, it calls
    /// [`Messenger::repeat_requests`](crate::Messenger::repeat_requests).
    RetryDue,
    /// The request with this number waits in vain. It stays until the caller ends it by [`Messenger::end_request`](crate::Messenger::end_request).
    Failed { number: u64, why: Ended },
}

/// What the user is to be told as soon as the host lets the logs do so.
pub enum DeferredEvent {
    /// What a message that came by mail means.
    Mail {
        from: Arc<str>,
        mail: Arc<[u8]>,
        outcome: Outcome,
    },
    Failed(u64, Ended),
    RetryDue,
}

impl DeferredEvent {
    pub fn exchange_event(&self) -> Option<ExchangeEvent<'_>> {
        match self {
            DeferredEvent::Failed(number, why) => Some(ExchangeEvent::Failed { number: *number, why: *why }),
            DeferredEvent::RetryDue => Some(ExchangeEvent::RetryDue),
            DeferredEvent::Mail { from, mail, outcome } => {
                let mail = RequestMail::decode(mail)?;
                outcome.exchange_event(from, mail.number, mail.topic, mail.payload)
            }
        }
    }
}

/// What a message that has come means for the user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Nothing,
    /// Run the responder, and answer under this number.
    Request(u64),
    /// A request of this member was answered.
    Answered {
        status: u8,
        load: u32,
    },
}

impl Outcome {
    pub fn exchange_event<'a>(
        self,
        from: &'a str,
        number: u64,
        topic: &'a str,
        payload: &'a [u8],
    ) -> Option<ExchangeEvent<'a>> {
        match self {
            Outcome::Nothing => None,
            Outcome::Request(ticket) => Some(ExchangeEvent::Request { ticket, from, topic, payload }),
            Outcome::Answered { status, load } => {
                Some(ExchangeEvent::Answered { number, status, load, payload })
            }
        }
    }
}
