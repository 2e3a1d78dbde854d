//! Connects the engine to the stream tasks.

use std::net::SocketAddr;

use hearsay_proto::output::StreamId;
use tokio::sync::mpsc;

use super::Driver;
use crate::metrics::Count;
use crate::stream::{EVENT_QUEUE_MAX, QUEUED_FRAMES_MAX, StreamEvent};

/// Maximum concurrent outgoing streams.
const OUTGOING_STREAMS_MAX: usize = 256;
/// Frame bytes to handle before returning to datagrams and timers, so that a bulk transfer does not delay
/// heartbeats (`D17`).
const FRAME_BYTES_PER_TURN: usize = 16 * 1024;

impl Driver {
    pub(super) fn open(&mut self, stream: StreamId, to: SocketAddr) {
        if self.outgoing_stream_count >= OUTGOING_STREAMS_MAX {
            self.shared.counters.streams_failed.one();
            self.shared.limits.record(("outgoing gossip connections", OUTGOING_STREAMS_MAX));
            self.broken_streams.push(stream);
            return;
        }
        let (frames, outgoing) = mpsc::channel(QUEUED_FRAMES_MAX);
        self.streams.insert(stream, frames);
        self.outgoing_stream_count += 1;
        self.tasks.spawn(self.stream_context.clone().open(stream, to, outgoing));
    }

    pub(super) fn send_frame(&mut self, stream: StreamId, plain: Vec<u8>) {
        let Some(frames) = self.streams.get(&stream) else {
            return self.shared.counters.frames_dropped.one();
        };
        if frames.try_send(plain).is_err() {
            self.shared.counters.frames_dropped.one();
            self.streams.remove(&stream);
            self.broken_streams.push(stream);
        }
    }

    /// Handles the stream event `first` and all queued stream events. Returns true if it stopped early, after
    /// [`FRAME_BYTES_PER_TURN`] bytes of frames.
    pub(super) fn handle_stream_events(&mut self, first: Option<Box<StreamEvent>>) -> bool {
        let (mut first, mut bytes) = (first, 0);
        for _ in 0..=EVENT_QUEUE_MAX {
            let Some(event) = first.take().or_else(|| self.stream_events.try_recv().ok()) else { break };
            if let StreamEvent::Frame(_, plain) = &*event {
                bytes += plain.len();
            }
            self.handle_stream_event(*event);
            if bytes >= FRAME_BYTES_PER_TURN {
                return true;
            }
        }
        false
    }

    fn handle_stream_event(&mut self, event: StreamEvent) {
        match event {
            StreamEvent::Opened(stream) if self.streams.contains_key(&stream) => {
                self.turn(|gossip, now| gossip.handle_stream_opened(now, stream));
            }
            StreamEvent::Accepted { stream, from, frames } => {
                self.streams.insert(stream, frames);
                self.turn(|gossip, now| gossip.handle_stream_accepted(now, stream, from));
            }
            StreamEvent::Frame(stream, plain) if self.streams.contains_key(&stream) => {
                if self.shared.tap.is_on() {
                    self.shared.tap.record_frame(&plain, self.shared.sealer.frame_overhead());
                }
                self.turn(|gossip, now| gossip.handle_frame(now, stream, &plain));
            }
            StreamEvent::Writable(stream) if self.streams.contains_key(&stream) => {
                self.turn(|gossip, now| gossip.handle_stream_writable(now, stream));
            }
            StreamEvent::Closed(stream) => {
                // Outgoing streams have even IDs.
                if stream.0.is_multiple_of(2) {
                    self.outgoing_stream_count = self.outgoing_stream_count.saturating_sub(1);
                }
                if self.streams.remove(&stream).is_some() {
                    self.turn(|gossip, now| gossip.handle_stream_closed(now, stream));
                }
            }
            // The engine has already closed this stream.
            StreamEvent::Opened(_) | StreamEvent::Frame(..) | StreamEvent::Writable(_) => {}
        }
    }
}
