//! Handles the messages that arrive on streams, and reassembles those that arrive in parts.

use super::stream::{QueuedItem, UpstreamState};
use super::{
    CONCURRENT_RECORDS_MAX, INCOMING_MESSAGE_STREAMS_MAX, PULLS_SERVED_MAX, QUEUED_RESPONSES_MAX, Transfer,
    TransferAction,
};
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::output::StreamId;
use crate::shared::record::Record;
use crate::shared::wire::{self, Framing, Message, Page};
use crate::time::Now;

/// Maximum bytes of incomplete messages on all incoming streams, as a multiple of the maximum message size.
/// Outgoing streams, which receive the requested records, have the same limit separately, and so do the
/// application's messages.
const INCOMPLETE_MESSAGES_MAX: usize = 64;

/// The name of an encoded message that begins with this byte.
fn kind_name(kind: Option<&u8>) -> Option<&'static str> {
    kind.and_then(|kind| wire::kind_name(usize::from(*kind)))
}

/// Whether an encoded message that begins with this byte is a DIRECT_TO or an ANSWER.
fn is_application_kind(kind: Option<&u8>) -> bool {
    matches!(kind_name(kind), Some("direct_message_to_run" | "answer"))
}

/// What the engine must do with a message that arrived on a stream.
#[derive(Clone, PartialEq, Debug)]
pub enum Delivered {
    /// Nothing: [`Transfer`] has handled it.
    Nothing,
    /// Merge this requested record and gossip it with `hop` + 1, as if it had arrived in a datagram.
    Record {
        hop: u8,
        record: Record,
        /// Whether anti-entropy found the record (`S5`), as opposed to only a rumor announcing it.
        repair: bool,
    },
    /// Pass this page of the initial state download to the `join` component, and merge its records.
    Page(Page),
    /// Handle this message as if it had arrived in a datagram (DIRECT, ANSWER, DONE, HISTORY, LOCKS, CLAIMS),
    /// or as part of a bulk transfer.
    Message(Message),
    /// Record that this member lacks an entry, whose value is too large to be received. The stream is closed.
    OversizedEntry {
        /// The hash of the entry's key, if it is the response to a WRITES_WANT (`L35`).
        wanted_key_hash: Option<u64>,
    },
}

/// Why the parts of a message are not buffered.
enum PartError {
    /// A record or page exceeds the maximum message size.
    OversizedEntry { wanted_key_hash: Option<u64> },
    /// Another message exceeds that size, or too many messages are incomplete.
    OverLimit,
}

impl Transfer {
    /// Handles a message that the known peer `from` sent on a stream.
    pub fn handle_message(
        &mut self,
        now: Now,
        stream: StreamId,
        from: MemberId,
        message: Message,
        member_table: &MemberTable,
    ) -> Delivered {
        let is_served = |peer| self.reserved.is_none() || self.reserved == peer;
        let served = self.streams.values().filter(|s| is_served(s.peer)).map(|s| s.records_served());
        let records_served: usize = if is_served(Some(from)) { served.sum() } else { CONCURRENT_RECORDS_MAX };
        let pulls_served = self.streams.values().filter(|s| s.pull_served.is_some()).count();
        let Some(s) = self.streams.get_mut(&stream) else {
            self.metrics.dropped += 1;
            return Delivered::Nothing;
        };
        if *s.peer.get_or_insert(from) != from {
            self.refuse(now, stream, member_table);
            return Delivered::Nothing;
        }
        (s.active_at, s.received_at) = (now.mono, now.mono);
        if matches!(message, Message::Record { .. } | Message::Part { .. }) {
            s.requested.record_progress(now.mono);
        }
        match message {
            Message::Want { repair, ids, .. } => {
                let mut free_slots = CONCURRENT_RECORDS_MAX.saturating_sub(records_served);
                for id in ids {
                    if s.queue.len() >= QUEUED_RESPONSES_MAX {
                        self.metrics.dropped += 1;
                    } else if free_slots > 0 {
                        free_slots -= 1;
                        s.queue.push_back(QueuedItem::Record { id, repair });
                    } else {
                        s.queue.push_back(QueuedItem::Control(Message::Busy { tree: None, id: Some(id) }));
                        self.metrics.busy_sent += 1;
                    }
                }
                self.ready.insert(stream);
            }
            Message::Pull { tree, cursor } => {
                if pulls_served < PULLS_SERVED_MAX || s.pull_served.is_some() {
                    (s.pull_served, s.coverage) = (Some((tree, cursor)), None);
                } else if s.queue.len() < QUEUED_RESPONSES_MAX {
                    s.queue.push_back(QueuedItem::Control(Message::Busy { tree: Some(tree), id: None }));
                    self.metrics.busy_sent += 1;
                }
                self.ready.insert(stream);
            }
            Message::Record { hop, record } => {
                let id = member_table.hasher().rumor(&record);
                let skipped = s.requested.take_skipped(id);
                if let Some(id) = s.requested.take_answered(id, &record) {
                    self.record_lost_requests(now.mono, &skipped);
                    self.metrics.records_received += 1;
                    let want = self.wants.remove(&id);
                    let repair = want.as_ref().is_some_and(|want| want.repair);
                    if want.is_some_and(|want| want.is_requested_as_repair) {
                        self.metrics.repair_records_received += 1;
                        self.metrics.repair_bytes_received += wire::record_message_bytes(&record) as u64;
                    }
                    self.start_due_fetches(now.mono, member_table);
                    return Delivered::Record { hop, record, repair };
                }
                self.metrics.dropped += 1;
            }
            Message::Page(page) if self.pulls.get(&page.tree) == Some(&stream) => {
                if page.last || page.next <= page.from {
                    self.pulls.remove(&page.tree);
                }
                self.metrics.pages_received += 1;
                return Delivered::Page(page);
            }
            Message::Busy { tree: Some(tree), .. } if self.pulls.get(&tree) == Some(&stream) => {
                self.pulls.remove(&tree);
                self.actions.push_back(TransferAction::PullFailed { tree, busy: true });
            }
            Message::Busy { id: Some(id), .. } if s.requested.take_rejected(now.mono, id) => {
                self.record_failed_fetch(now.mono, id, 1);
                self.start_due_fetches(now.mono, member_table);
            }
            Message::Part { last, bytes } => match self.reassemble(stream, last, &bytes, member_table) {
                Ok(Some(message)) => return self.handle_message(now, stream, from, message, member_table),
                Ok(None) => {}
                Err(error) => {
                    self.refuse(now, stream, member_table);
                    if let PartError::OversizedEntry { wanted_key_hash } = error {
                        return Delivered::OversizedEntry { wanted_key_hash };
                    }
                }
            },
            Message::DirectTo { .. }
            | Message::Answer { .. }
            | Message::Done { .. }
            | Message::HybridClock(_)
            | Message::History { .. }
            | Message::Coverage { .. }
            | Message::Locks(_)
            | Message::LocksAfter { .. }
            | Message::Writes(_)
            | Message::WritesRecord(_)
            | Message::Batch { .. }
            | Message::BatchAck { .. }
            | Message::Repair
            | Message::Claims(_) => return Delivered::Message(message),
            _ => self.metrics.dropped += 1,
        }
        Delivered::Nothing
    }

    /// Buffers a part of a message, and forwards it to the peers that requested the same record. Returns the
    /// message once it is complete, unless it cannot be decoded.
    fn reassemble(
        &mut self,
        stream: StreamId,
        last: bool,
        bytes: &[u8],
        member_table: &MemberTable,
    ) -> Result<Option<Message>, PartError> {
        let Some(s) = self.streams.get(&stream) else { return Ok(None) };
        let is_application = is_application_kind(s.parts.first().or(bytes.first()));
        let incomplete = self.streams.values().filter(|other| {
            other.opened_here == s.opened_here
                && !other.parts.is_empty()
                && is_application_kind(other.parts.first()) == is_application
        });
        let (count, kept) = incomplete.fold((0, 0), |(count, kept), s| (count + 1, kept + s.parts.len()));
        let Some(s) = self.streams.get_mut(&stream) else { return Ok(None) };
        let bytes_max = INCOMPLETE_MESSAGES_MAX * self.parts_bytes_max;
        if s.parts.len() + bytes.len() > self.parts_bytes_max {
            let is_entry = matches!(kind_name(s.parts.first()), Some("record" | "page" | "writes_record"));
            let wanted_key_hash =
                wire::peek_writes_record_key(&s.parts).map(|key| member_table.hasher().key_hash(key));
            return Err(if is_entry {
                PartError::OversizedEntry { wanted_key_hash }
            } else {
                PartError::OverLimit
            });
        }
        if kept + bytes.len() > bytes_max {
            self.reached_limits.insert(("bytes of incomplete messages", bytes_max));
            return Err(PartError::OverLimit);
        }
        if is_application && s.parts.is_empty() && count >= INCOMING_MESSAGE_STREAMS_MAX {
            self.reached_limits
                .insert(("incoming gossip streams with messages", INCOMING_MESSAGE_STREAMS_MAX));
            return Err(PartError::OverLimit);
        }
        if s.parts.is_empty() && !last && s.requested.ids().len() == 1 {
            s.arriving_record = s.requested.ids().first().copied();
            self.actions.extend(s.arriving_record.map(|id| TransferAction::Began { id }));
        }
        s.parts.extend_from_slice(bytes);
        if !last {
            self.forward(stream, bytes, Some(UpstreamState::From(stream)));
            return Ok(None);
        }
        let (whole, coming) = (std::mem::take(&mut s.parts), s.arriving_record.take());
        let limits = wire::Limits { value_bytes_max: self.value_bytes_max };
        let message = wire::decode_message(&whole, &limits, Framing::Frame).ok().flatten();
        let message = message.filter(|m| !matches!(m, Message::Part { .. }));
        match &message {
            Some(Message::Record { record, .. }) if coming == Some(member_table.hasher().rumor(record)) => {
                self.forward(stream, bytes, None);
            }
            _ => self.forward(stream, &[], Some(UpstreamState::Broken)),
        }
        self.metrics.dropped += u64::from(message.is_none());
        Ok(message)
    }
}
