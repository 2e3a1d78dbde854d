//! State that all components of point-to-point messaging share: this member's ID and name, the queue of
//! actions, and the metrics.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hearsay_base::time::Mono;
use hearsay_proto::RoundTrips;
use hearsay_proto::member::MemberId;
use hearsay_proto::messenger_interface::ToEngine;
use hearsay_proto::metrics::MessagingMetrics;
use hearsay_proto::output::Event;
use hearsay_proto::wire::Message;

use super::events::DeferredEvent;
use crate::settings::Settings;

/// Kinds of direct message on a stream. An answer's kind is [`ANSWER`] plus its status, and 255 marks a
/// message in datagram encoding.
pub const REQUEST: u8 = 1;
/// The requester has finished all requests with lower numbers, so their cached answers can be evicted. The
/// payload can list [abandoned](super::abandoned) requests.
pub const SETTLED: u8 = 2;
/// The sender is leaving, but will still answer this request; the payload says within how many milliseconds.
pub const STILL_RUNNING: u8 = 3;
/// The number is the newest stamp of the sender's clock (`M23`). Version 0.3.0 ignores this kind, but would close the
/// stream after a new kind of frame.
pub const CLOCK: u8 = 4;
pub const ANSWER: u8 = 16;

/// Each process numbers its requests from a random multiple of this, so that a late answer meant for the
/// member's previous process matches no new request.
pub const NUMBERS_PER_INSTANCE: u64 = 1 << 32;
/// How long a request or answer is retried as a reliable message. The number of such messages in flight is
/// limited, so it then makes room for others.
pub const RELIABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long answers are cached for retried requests.
pub const ANSWER_TTL: Duration = Duration::from_secs(30);
/// How long callers keep waiting for answers from a member that has left, unless that member announces that
/// it needs longer.
pub const LEAVE_GRACE_DELAY: Duration = Duration::from_secs(1);

/// Identifies an inbound request: the local id of its requester, and the requester's number for it.
pub type Request = (u64, u64);

/// A message to send or an event to emit, which the messenger carries out for the
/// [`Exchange`](super::Exchange).
pub enum Action {
    /// Send a direct message over the stream to this member.
    Direct(Direct),
    /// Send this message over the stream to `to`, and drop it if it is still queued after `waits`. If `waits`
    /// is `None` or the stream's queue is full, send it through the gossip engine instead.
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

pub struct SharedState {
    pub settings: Settings,
    pub me: MemberId,
    pub name: Arc<str>,
    pub actions: VecDeque<Action>,
    pub metrics: MessagingMetrics,
    pub round_trips: RoundTrips,
    /// The name and maximum of each limit that has dropped or rejected work, until the host takes them.
    pub reached_limits: BTreeSet<(&'static str, usize)>,
}

impl SharedState {
    pub fn push_action(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub fn emit(&mut self, event: Event) {
        self.push_action(Action::Event(event));
    }
}

/// Extra retry delay for a large message: twice its transfer time at half of `bytes_per_second`. An earlier
/// retry would only add to the congestion.
pub fn transfer_allowance(bytes: usize, bytes_per_second: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 * 4.0 / bytes_per_second.max(1) as f64)
}
