//! Collects records, record IDs and liveness statements for one gossip datagram.

use crate::shared::budget::Class;
use crate::shared::member::{MemberId, Statement};
use crate::shared::record::{Record, RumorId};
use crate::shared::wire::{self, Message, STATEMENTS_MAX};

/// The header size of an IHAVE, WANT or CLAIMS message: its kind, its length, and one byte of flags or count.
/// The header of a SEEN message is one byte smaller.
const LIST_HEADER_BYTES: usize = 4;
const ID_BYTES: usize = 6;

/// The size in bytes of a message that announces (IHAVE) or requests (WANT) `count` records by ID. A SEEN
/// message is one byte smaller.
pub(super) fn id_message_bytes(count: usize) -> usize {
    LIST_HEADER_BYTES + ID_BYTES * count
}

/// The number of IDs that fit in a message of `max_bytes` bytes.
pub(super) fn ids_that_fit(max_bytes: usize) -> usize {
    max_bytes.saturating_sub(LIST_HEADER_BYTES) / ID_BYTES
}

/// A datagram under construction. It rejects items that do not fit.
#[derive(Clone, Default, Debug)]
pub(super) struct PayloadBuilder {
    max_payload: usize,
    pub bytes: usize,
    records: Vec<(u8, Record)>,
    ids: Vec<RumorId>,
    large_ids: Vec<RumorId>,
    has_poll: bool,
    statements: Vec<Statement>,
}

impl PayloadBuilder {
    pub fn new(max_payload: usize) -> PayloadBuilder {
        PayloadBuilder { max_payload, ..PayloadBuilder::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub fn records(&self) -> usize {
        self.records.len()
    }

    pub fn ids(&self) -> usize {
        self.ids.len() + self.large_ids.len()
    }

    pub fn has_statements(&self) -> bool {
        !self.statements.is_empty()
    }

    pub fn fits_record(&self, bytes: usize) -> bool {
        self.bytes + bytes <= self.max_payload
    }

    /// Adds a record whose RECORD message takes `bytes`. Returns `false` if it does not fit.
    pub fn add_record(&mut self, hop: u8, record: Record, bytes: usize) -> bool {
        let fits = self.fits_record(bytes);
        if fits {
            self.records.push((hop, record));
            self.bytes += bytes;
        }
        fits
    }

    pub fn add_id(&mut self, id: RumorId, large: bool) -> bool {
        let list = if large { &mut self.large_ids } else { &mut self.ids };
        let bytes = ID_BYTES + if list.is_empty() { LIST_HEADER_BYTES } else { 0 };
        let fits = self.bytes + bytes <= self.max_payload;
        if fits {
            list.push(id);
            self.bytes += bytes;
        }
        fits
    }

    pub fn add_statement(&mut self, statement: &Statement) -> bool {
        let head = if self.statements.is_empty() { LIST_HEADER_BYTES } else { 0 };
        let bytes = head + wire::statement_bytes(statement);
        let fits = self.bytes + bytes <= self.max_payload && self.statements.len() < STATEMENTS_MAX;
        if fits {
            self.statements.push(statement.clone());
            self.bytes += bytes;
        }
        fits
    }

    /// Adds RUMOR_POLL. Returns `false` if it does not fit.
    pub fn add_poll(&mut self) -> bool {
        let bytes = wire::message_bytes(&Message::RumorPoll);
        let fits = self.bytes + bytes <= self.max_payload;
        if fits {
            self.has_poll = true;
            self.bytes += bytes;
        }
        fits
    }

    /// Returns the messages in the order in which receivers should handle them: records, record IDs, the poll
    /// that those IDs are the summary for, and liveness statements.
    pub fn into_messages(self) -> Vec<Message> {
        let mut messages: Vec<Message> =
            self.records.into_iter().map(|(hop, record)| Message::Record { hop, record }).collect();
        for (large, ids) in [(false, self.ids), (true, self.large_ids)] {
            if !ids.is_empty() {
                messages.push(Message::IHave { repair: false, large, ids });
            }
        }
        if self.has_poll {
            messages.push(Message::RumorPoll);
        }
        if !self.statements.is_empty() {
            messages.push(Message::Claims(self.statements));
        }
        messages
    }
}

/// A datagram that is waiting for bandwidth.
pub struct PendingPayload {
    pub to: Vec<MemberId>,
    pub content: PayloadBuilder,
    pub class: Class,
}
