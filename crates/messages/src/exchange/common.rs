//! State that all parts of the exchange share: this member's identity, the queue of actions, and the metrics.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::border::ToEngine;
use hearsay_proto::member::MemberId;
use hearsay_proto::metrics::MessagingMetrics;
use hearsay_proto::output::Event;
use hearsay_proto::wire::Message;

use super::events::DeferredEvent;
use crate::settings::Settings;

/// Kinds of direct message on a stream. An answer has [`ANSWER`] plus its status, and 255 is a message encoded as in a datagram.
pub const REQUEST: u8 = 1;
/// All requests with lower numbers are settled: their answers need not be cached.
pub const SETTLED: u8 = 2;
/// The sender is leaving, but will still answer this request; the payload says within how many milliseconds.
pub const STILL_RUNNING: u8 = 3;
pub const ANSWER: u8 = 16;

/// Each run numbers its requests from a random multiple of this, so that an answer for an earlier run matches no request of the next.
pub const NUMBERS_PER_RUN: u64 = 1 << 32;
/// How long one request or answer is retried by mail before others get their turn.
pub const MAIL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long answers are cached for retried requests.
pub const ANSWER_TTL: Duration = Duration::from_secs(30);
/// How long a member that has left may still answer, unless it announces that it needs longer.
pub const LEAVE_GRACE_DELAY: Duration = Duration::from_secs(1);

/// Identifies an inbound request: the local id of its requester, and the requester's number for it.
pub type Request = (u64, u64);

/// An output of the exchange, which the messenger carries out.
pub enum Action {
    /// Send a direct message over the stream to this member.
    Direct(Direct),
    /// Send this message over the stream if it can be written within `waits`, or else through the engine.
    Send {
        to: MemberId,
        message: Message,
        waits: Option<Duration>,
    },
    Engine(ToEngine),
    Defer(DeferredEvent),
    Event(Event),
}

/// A direct message to one member.
pub struct Direct {
    pub to: MemberId,
    pub kind: u8,
    pub number: u64,
    pub topic: String,
    pub payload: Arc<[u8]>,
    /// The message is dropped if it is not written by this time.
    pub until: Mono,
}

pub struct Common {
    pub settings: Settings,
    pub me: MemberId,
    pub name: Arc<str>,
    pub actions: VecDeque<Action>,
    pub metrics: MessagingMetrics,
}

impl Common {
    pub fn act(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub fn emit(&mut self, event: Event) {
        self.act(Action::Event(event));
    }
}

/// Extra time to allow for a message of this length at this rate limit: twice its transfer time at half the limit. An earlier retry would
/// only add to the congestion.
pub fn extra_time(bytes: usize, bytes_per_second: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 * 4.0 / bytes_per_second.max(1) as f64)
}
