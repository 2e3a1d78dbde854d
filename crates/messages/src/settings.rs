//! Configuration of the messenger.

use std::time::Duration;

use hearsay_proto::config::Config;
use hearsay_proto::wire::{HYBRID_CLOCK_BYTES, label_hash};

/// Size limits, rate limits and simulation switches of a [`Messenger`](crate::Messenger).
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Settings {
    /// How long chunks are retained for members that lack them; default 60 s.
    pub retention: Duration,
    /// Maximum cluster size in which each member sends its chunks directly to all others; default 33.
    pub fanout: usize,
    /// Maximum payload size in bytes.
    pub payload_bytes_max: usize,
    /// Bytes per second that all streams together may send; default 2 GB/s.
    pub bytes_per_second: u64,
    /// The assumed network throughput: `bytes_per_second`, capped at 250 MB/s. Retries of large messages are
    /// delayed by their transfer time at this rate.
    pub network_bytes_per_second: u64,
    /// Bytes per second that the engine may send.
    pub engine_bytes_per_second: u64,
    /// Maximum size of a message that fits in one of the engine's datagrams.
    pub datagram_bytes: usize,
    /// The round-trip time to assume until one has been measured.
    pub rtt_initial: Duration,
    /// Hash of the cluster's label.
    pub label: u16,
    /// Maximum bytes retained for this member's log, and separately for all other logs together; default 64
    /// MiB.
    pub log_bytes_max: usize,
    /// Maximum bytes queued for one peer. Beyond this the oldest messages are dropped, and their count is
    /// reported to the peer. Default 64 MiB.
    pub queue_bytes_max: usize,
    /// Backpressure starts when more bytes than this are queued for the slowest member; default 4 MiB.
    pub backlog_bytes: usize,
    /// Whether chunks are sent only to subscribers of their topics and to the two backup replicas; default
    /// true.
    pub interest: bool,
    /// Fault injection, to check that the simulator detects it: an answered request runs again if it is
    /// retried. Default false.
    pub skips_request_dedup: bool,
    /// Fault injection: a duplicate reliable message is delivered again once its number is forgotten. Default
    /// false.
    pub skips_message_dedup: bool,
    /// Whether a member requests skipped messages of topics that it subscribes to; default true. Simulations
    /// disable it, to verify that they detect the resulting loss.
    pub repairs_skipped: bool,
}

impl Settings {
    /// Derives the settings from the cluster's configuration, with defaults for the rest.
    pub fn new(config: &Config) -> Settings {
        Settings {
            retention: config.broadcast_retention,
            fanout: 33,
            payload_bytes_max: config.limits.value_bytes_max,
            bytes_per_second: config.message_bytes_per_second_max,
            network_bytes_per_second: config.message_bytes_per_second_max.min(250_000_000),
            engine_bytes_per_second: config.datagram_rate(),
            datagram_bytes: config.max_payload() - HYBRID_CLOCK_BYTES,
            rtt_initial: config.rtt_initial,
            label: label_hash(&config.label),
            log_bytes_max: 64 << 20,
            queue_bytes_max: 64 << 20,
            backlog_bytes: 4 << 20,
            interest: true,
            skips_request_dedup: false,
            skips_message_dedup: false,
            repairs_skipped: true,
        }
    }
}
