//! Sizes and rates of messages.

use std::time::Duration;

use hearsay_proto::config::Config;
use hearsay_proto::wire::label_hash;

/// Sizes and rates of messages.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Settings {
    /// How long chunks are retained for members that lack them; default 60 s.
    pub retention: Duration,
    /// Number of live members up to which each sends its chunks to all others itself; default 33.
    pub fanout: usize,
    /// Longest payload.
    pub payload_bytes_max: usize,
    /// Bytes per second that all streams together may send; default 2 GB/s.
    pub bytes_per_second: u64,
    /// Bytes per second that the network is expected to carry: `bytes_per_second`, but 250 MB/s at most. The longer a message takes at this
    /// rate, the later it is retried.
    pub network_bytes_per_second: u64,
    /// Bytes per second that the engine may send, and the longest message that fits a datagram of it.
    pub engine_bytes_per_second: u64,
    pub datagram_bytes: usize,
    /// The round trip that is assumed before one was measured.
    pub rtt_initial: Duration,
    /// Hash of the cluster's label.
    pub label: u16,
    /// Most bytes that a member retains of its own log, and most of all other logs together; default 64 MiB each.
    pub log_bytes_max: usize,
    /// Most bytes queued for one member. Beyond it the oldest messages are dropped, and the member is sent their count. Default 64 MiB.
    pub queue_bytes_max: usize,
    /// Backpressure starts when more bytes than this are queued for the slowest member; default 4 MiB.
    pub backlog_bytes: usize,
    /// Whether a chunk goes only to members that subscribe to one of its topics, and to the next two on the ring; default true.
    pub interest: bool,
    /// Fault injection, to check that the simulator detects it: an answered request runs again if it is retried. Default false.
    pub forgets_requests: bool,
    /// Fault injection: a duplicate of forgotten mail is delivered again. Default false.
    pub forgets_mail: bool,
    /// Whether a member requests skipped messages of its own topics; default true. Simulations switch it off, to check that they detect a
    /// sender with outdated subscriptions.
    pub judges: bool,
}

impl Settings {
    /// The defaults, with what the cluster's configuration says.
    pub fn new(config: &Config) -> Settings {
        Settings {
            retention: config.broadcast_retention,
            fanout: 33,
            payload_bytes_max: config.limits.value_bytes_max,
            bytes_per_second: config.message_bytes_per_second_max,
            network_bytes_per_second: config.message_bytes_per_second_max.min(250_000_000),
            engine_bytes_per_second: config.datagram_rate(),
            datagram_bytes: config.room(),
            rtt_initial: config.rtt_initial,
            label: label_hash(&config.label),
            log_bytes_max: 64 << 20,
            queue_bytes_max: 64 << 20,
            backlog_bytes: 4 << 20,
            interest: true,
            forgets_requests: false,
            forgets_mail: false,
            judges: true,
        }
    }
}
