//! The counters of sockets and storage, which the protocol crate does not have.

use std::sync::atomic::{AtomicU64, Ordering};

use hearsay_proto::metrics::place;

use crate::seal::Cause;

/// Declares counters and gauges as `hearsay_proto::metrics` does, but as two structs: an atomic one for the driver, and a plain copy to
/// read.
macro_rules! counters {
    (
        $(#[$doc:meta])* $name:ident in $part:ident { $($(#[$fdoc:meta])* $field:ident),* $(,)? }
        gauges { $($(#[$gdoc:meta])* $gauge:ident),* $(,)? }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct $name { $($(#[$fdoc])* pub $field: u64,)* $($(#[$gdoc])* pub $gauge: u64,)* }

        impl $name {
            /// Calls `f` for each counter with its part of `cluster.metrics()`, its name there, and its value.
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
        /// Datagrams the kernel took.
        datagrams_sent,
        /// Bytes of datagrams sent, encryption included, IP and UDP headers not.
        datagram_bytes_sent,
        /// Datagrams received, also those that are dropped afterwards.
        datagrams_received,
        /// Bytes of datagrams received.
        datagram_bytes_received,
        /// Frames written.
        frames_sent,
        /// Bytes of frames written, length and encryption included.
        frame_bytes_sent,
        /// Authentic frames read.
        frames_received,
        /// Bytes of frames read, length and encryption included.
        frame_bytes_received,
        /// Datagrams and streams of a cluster with another label.
        dropped_label,
        /// Datagrams and streams that no key of the ring opens, or whose checksum is wrong.
        dropped_unauthentic,
        /// Datagrams and streams that are too short for header and seal, or over the limit.
        dropped_size,
        /// Datagrams and streams seen before, too old to tell, or meant for another process, as after a restart.
        dropped_replay,
        /// Datagrams dropped on purpose by fault injection, both ways.
        dropped_fault,
        /// Own datagrams dropped because the send queue was full.
        dropped_send_queue,
        /// Datagrams the kernel dropped because the receive buffer was full; 0 where the system does not say.
        dropped_kernel,
        /// Sends the system refused, unreachable peers included.
        send_errors,
        /// Receive errors, among them ICMP answers to what was sent.
        receive_errors,
        /// Streams opened or accepted so far.
        streams_total,
        /// Accepted connections refused: too many, cut, or without one authentic frame in time.
        streams_refused,
        /// Streams that could not be opened.
        streams_failed,
        /// Own frames dropped because their stream was gone or busy.
        frames_dropped,
        /// Batches saved to the store on disk.
        storage_batches,
        /// Times the disk refused a batch; it is tried again.
        storage_failures,
    } gauges {
        /// Streams open now.
        streams_open,
        /// Receive buffer of the UDP socket in bytes, as the system reports it.
        receive_buffer_bytes,
        /// Send buffer of the UDP socket in bytes, as the system reports it.
        send_buffer_bytes,
    }
}

impl Counters {
    pub(crate) fn dropped(&self, cause: Cause) {
        match cause {
            Cause::Size => &self.dropped_size,
            Cause::Label => &self.dropped_label,
            Cause::Unauthentic => &self.dropped_unauthentic,
            Cause::Replay => &self.dropped_replay,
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

/// The protocol's counters and the host's.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Metrics {
    /// Counters of the state machine.
    pub protocol: hearsay_proto::metrics::Metrics,
    /// Counters of sockets, streams and storage.
    pub host: HostMetrics,
    /// Counters of the messenger.
    pub messenger: hearsay_proto::metrics::LogMetrics,
}
