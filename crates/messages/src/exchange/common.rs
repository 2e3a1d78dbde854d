//! What all parts of the exchange share: who this member is, what they want done, and what they count.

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

/// What a message over the stream is for: its `use`. 255 stands for one as in a datagram. An answer has [`ANSWER`] plus its status.
pub const REQUEST: u8 = 1;
/// All requests with lower numbers are settled: their answers need not be kept.
pub const SETTLED: u8 = 2;
/// The sender leaves, but still answers this request; the payload says within how many milliseconds.
pub const STILL_RUNNING: u8 = 3;
pub const ANSWER: u8 = 16;

/// Each run numbers its requests from a random multiple of this on, so an answer for an earlier run of a name fits no request of the next.
pub const NUMBERS_PER_RUN: u64 = 1 << 32;
/// How long one mail of a request or an answer is tried before others have their turn.
pub const MAIL_TIMEOUT: Duration = Duration::from_secs(5);
/// For how long answers are kept for repeated requests.
pub const ANSWER_TTL: Duration = Duration::from_secs(30);
/// Time in which a member that has left may still answer, unless it says that it needs longer.
pub const LEAVE_GRACE_DELAY: Duration = Duration::from_secs(1);

/// A request of another member: the number of its asker here, and its own.
pub type Request = (u64, u64);

/// What the exchange wants done.
pub enum Action {
    /// Send a direct message over the stream to this member.
    Direct(Direct),
    /// Send this message over the stream to this member, if it can leave within this time, or else by the engine.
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
    /// It is not sent any more after this time.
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

/// How long a message of this length may be under way beyond the usual time, at this limit of bytes per second: twice the time that its bytes
/// take at half the limit. Who repeats it sooner only adds to what holds it up.
pub fn extra_time(bytes: usize, bytes_per_second: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 * 4.0 / bytes_per_second.max(1) as f64)
}
