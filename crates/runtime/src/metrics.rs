//! Socket and storage metrics. The protocol's metrics are in `hearsay_proto::metrics`.

use std::sync::atomic::{AtomicU64, Ordering};

use hearsay_proto::metrics::place;

use crate::seal::DropCause;

/// Declares counters and gauges like `hearsay_proto::metrics`, but generates two structs: atomics for
/// updating, and a plain snapshot for reading.
macro_rules! counters {
    (
        $(#[$doc:meta])* $name:ident in $part:ident { $($(#[$fdoc:meta])* $field:ident),* $(,)? }
        gauges { $($(#[$gdoc:meta])* $gauge:ident),* $(,)? }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct $name { $($(#[$fdoc])* pub $field: u64,)* $($(#[$gdoc])* pub $gauge: u64,)* }

        impl $name {
            /// Calls `f` for each counter with its part of `cluster.metrics()`, its name there, and its
            /// value.
            pub fn each(&self, mut f: impl FnMut(&'static str, &'static str, f64)) {
                for (name, value) in [
                    $((stringify!($field), self.$field),)*
                    $((stringify!($gauge), self.$gauge),)*
                ] {
                    let (part, name) = place(stringify!($part), name);
                    f(part, name, value as f64);
                }
            }
        }

        #[derive(Default)]
        pub(crate) struct Counters { $(pub(crate) $field: AtomicU64,)* $(pub(crate) $gauge: AtomicU64,)* }

        impl Counters {
            pub(crate) fn read(&self) -> $name {
                $name {
                    $($field: self.$field.load(Ordering::Relaxed),)*
                    $($gauge: self.$gauge.load(Ordering::Relaxed),)*
                }
            }
        }
    };
}

counters! {
    /// Sockets and storage, as the operating system and fault injection saw them.
    HostMetrics in socket {
        /// Datagrams that the kernel accepted.
        datagrams_sent,
        /// Bytes of datagrams sent, including encryption but not IP and UDP headers.
        datagram_bytes_sent,
        /// Datagrams received, including those dropped afterwards.
        datagrams_received,
        /// Bytes of datagrams received.
        datagram_bytes_received,
        /// Frames written.
        frames_sent,
        /// Bytes of frames written, including the length prefix and encryption.
        frame_bytes_sent,
        /// Authenticated frames read.
        frames_received,
        /// Bytes of frames read, including the length prefix and encryption.
        frame_bytes_received,
        /// Datagrams and streams from a cluster with another label.
        dropped_label,
        /// Datagrams and streams that no encryption key decrypts, or whose checksum is wrong.
        dropped_unauthentic,
        /// Datagrams and streams that are truncated or oversized.
        dropped_size,
        /// Datagrams and streams that are replays, too old to check, or meant for another process instance.
        dropped_replay,
        /// Datagrams dropped by fault injection, in either direction.
        dropped_fault,
        /// Outgoing datagrams dropped because the send queue was full.
        dropped_send_queue,
        /// Datagrams that the kernel dropped because the receive buffer was full; 0 if the OS does not report
        /// it.
        dropped_kernel,
        /// Send errors, including unreachable peers.
        send_errors,
        /// Receive errors, including ICMP errors for earlier sends.
        receive_errors,
        /// Streams opened or accepted so far.
        streams_total,
        /// Incoming connections closed because of a limit, fault injection, or a timeout before
        /// authentication.
        streams_refused,
        /// Streams that could not be opened.
        streams_failed,
        /// Outgoing frames dropped because their stream was closed or busy.
        frames_dropped,
        /// Batches written to disk.
        storage_batches,
        /// Failed writes of a batch, which are retried.
        storage_failures,
    } gauges {
        /// Streams that are currently open.
        streams_open,
        /// Receive buffer of the UDP socket in bytes, as the system reports it.
        receive_buffer_bytes,
        /// Send buffer of the UDP socket in bytes, as the system reports it.
        send_buffer_bytes,
    }
}

impl Counters {
    pub(crate) fn dropped(&self, cause: DropCause) {
        match cause {
            DropCause::Size => &self.dropped_size,
            DropCause::Label => &self.dropped_label,
            DropCause::Unauthentic => &self.dropped_unauthentic,
            DropCause::Replay => &self.dropped_replay,
        }
        .one();
    }
}

pub(crate) trait Count {
    fn add(&self, n: usize);
    fn one(&self) {
        self.add(1);
    }
}

impl Count for AtomicU64 {
    fn add(&self, n: usize) {
        self.fetch_add(n as u64, Ordering::Relaxed);
    }
}

/// A snapshot of all metrics of a member.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Metrics {
    /// Counters of the engine.
    pub protocol: hearsay_proto::metrics::Metrics,
    /// Counters of sockets, streams and storage.
    pub host: HostMetrics,
    /// Counters of the messenger.
    pub messenger: hearsay_proto::metrics::LogMetrics,
}
