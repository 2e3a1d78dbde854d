//! Decodes stream frames, and dispatches each message to its component.

use super::Gossip;
use super::bulk::is_session_message;
use super::inbound::Sender;
use super::records::Source;
use crate::replication::transfer::Delivered;
use crate::shared::output::StreamId;
use crate::shared::wire::{
    self, Framing, HEADER_FEEDBACK, HEADER_PARTIAL, HEADER_STALE, HEADER_UNREADY, Message,
};
use crate::time::Now;

impl Gossip {
    /// Handles a frame from a stream. The host must have decrypted and authenticated it.
    pub fn handle_frame(&mut self, now: Now, stream: StreamId, plain: &[u8]) {
        if self.has_stopped() {
            return;
        }
        let Some(decoded) = self.decode(plain, Framing::Frame) else {
            self.transfer.refuse(now, stream, &self.member_table);
            return;
        };
        self.traffic.frames_received += 1;
        wire::count_kinds(plain, Framing::Frame, &mut self.messages.received);
        self.traffic.frame_bytes_received += plain.len() as u64;
        let sender = decoded.header.sender;
        // A probe through a load balancer can reach its own sender, and a closed stream would look like a wrong key.
        if sender == self.member_table.my_id()
            && !matches!(decoded.messages.as_slice(), [Message::Inquiry { .. }])
        {
            self.traffic.dropped_own += 1;
            self.transfer.refuse(now, stream, &self.member_table);
            return;
        }
        self.join.handle_sender_alive(now, sender);
        if let [Message::Inquiry { name, address }] = decoded.messages.as_slice() {
            self.handle_inquiry(now, stream, name.clone(), *address);
            self.transfer.refuse(now, stream, &self.member_table);
            return;
        }
        let Some(address) = self.member_table.profile(sender).map(|p| p.address) else {
            self.transfer.refuse(now, stream, &self.member_table);
            return;
        };
        let is_ready = decoded.header.flags & HEADER_UNREADY == 0;
        let is_complete = is_ready && decoded.header.flags & HEADER_PARTIAL == 0;
        let from = Sender {
            id: sender,
            address,
            in_session: false,
            is_ready,
            is_complete,
            is_stale: decoded.header.flags & HEADER_STALE != 0,
            cluster: None,
            wall_ms: None,
        };
        self.rumors.begin_datagram(decoded.header.flags & HEADER_FEEDBACK != 0);
        self.relay.handle_header(sender, decoded.header.flags);
        let mut messages = decoded.messages.into_iter();
        while let Some(message) = messages.next() {
            if matches!(message, Message::Want { repair: true, .. }) {
                self.sync.record_large_fetch_progress();
            }
            match self.transfer.handle_message(now, stream, sender, message, &self.member_table) {
                Delivered::Nothing => {}
                Delivered::OversizedEntry { wanted_key_hash } => {
                    self.health.capacity.record_missing_entry(now);
                    if let Some(key_hash) = wanted_key_hash {
                        self.holder_writes.pulls.handle_oversized(now.mono, key_hash, None);
                    }
                }
                Delivered::Record { hop, record, repair } => {
                    let source = if repair { Source::Repair(hop) } else { Source::Rumor(hop) };
                    if self.handle_record(now, sender, &record, source) && repair {
                        self.sync.handle_streamed_record(sender, record.tree());
                    }
                }
                Delivered::Page(page) => self.handle_page(now, from, &page),
                Delivered::Message(Message::Batch { span, entries }) => {
                    self.handle_batch(now, stream, sender, span, entries);
                }
                Delivered::Message(Message::BatchAck { refused }) => {
                    self.relay.handle_batch_ack(now.mono, self.member_table.my_id(), sender, stream, refused);
                }
                Delivered::Message(Message::Repair) => {
                    self.sync.count_received(plain.len());
                    return self.handle_repair(now, stream, from, messages.collect());
                }
                Delivered::Message(message) => self.handle_message(now, from, message),
            }
        }
    }

    /// Handles anti-entropy messages that arrived over a stream, as if they had arrived in a datagram (`S9`).
    /// In the frame, they follow a REPAIR marker.
    fn handle_repair(&mut self, now: Now, stream: StreamId, from: Sender<'_>, mut messages: Vec<Message>) {
        // Accept the messages only if stream replication has a rate limit, because nothing else would limit
        // the responses.
        let is_allowed = self.config.bulk_rate().is_some() && messages.iter().all(is_session_message);
        if !is_allowed || !self.sync.handle_frame(now, from.id, stream) {
            return self.transfer.refuse(now, stream, &self.member_table);
        }
        messages.sort_by_key(|m| matches!(m, Message::Diff { .. }));
        for message in messages {
            if !self.has_stopped() {
                self.handle_message(now, Sender { in_session: true, ..from }, message);
            }
        }
    }
}
