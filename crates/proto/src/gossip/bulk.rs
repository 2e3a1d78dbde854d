//! Connects bulk transfers to the streams. They carry relay tree batches (`T15`) and anti-entropy sessions
//! (`S9`).

use std::sync::Arc;

use super::Gossip;
use super::records::{Source, find_for_repair};
use crate::bulk::{BulkStreams, StreamState};
use crate::config::Config;
use crate::entry::Entry;
use crate::member::{MemberId, REPAIRS_BY_STREAM, TAKES_BATCHES};
use crate::output::StreamId;
use crate::record::{Record, Tree};
use crate::roster::Roster;
use crate::sync::RepairSource;
use crate::time::{Mono, Now};
use crate::transfer::Transfer;
use crate::wire::{Message, Span, append_to_batch, decode_batch};

struct Streams<'a> {
    now: Mono,
    transfer: &'a mut Transfer,
    roster: &'a Roster,
}

impl BulkStreams for Streams<'_> {
    fn open(&mut self, to: MemberId, capability: u64) -> Option<StreamId> {
        let capable = |id| self.roster.profile(id).filter(|profile| profile.revision & capability != 0);
        capable(self.roster.my_id())?;
        self.transfer.stream_to(self.now, capable(to)?.address)
    }

    fn state(&self, stream: StreamId) -> StreamState {
        self.transfer.bulk_state(stream)
    }

    fn send(&mut self, stream: StreamId, messages: Vec<Message>) {
        self.transfer.send_bulk(self.now, stream, messages);
    }
}

/// The capability bits for the bulk transfers that this configuration supports.
pub(super) fn capabilities(config: &Config) -> u64 {
    match config.bulk_rate() {
        None => 0,
        Some(_) if config.gossip.has_tree() => REPAIRS_BY_STREAM | TAKES_BATCHES,
        Some(_) => REPAIRS_BY_STREAM,
    }
}

/// Whether this is an anti-entropy message. No others may follow REPAIR in a frame.
pub(super) fn is_session_message(message: &Message) -> bool {
    matches!(
        message,
        Message::Walk { .. }
            | Message::Diff { .. }
            | Message::List { .. }
            | Message::PartialList { .. }
            | Message::IHave { repair: true, .. }
            | Message::Want { repair: true, .. }
            | Message::Record { .. }
            | Message::Busy { .. }
            | Message::Claims(_)
    )
}

impl Gossip {
    /// Queues the next batch and repair frames on their streams. Returns whether a component may have new
    /// actions.
    pub(super) fn send_bulk(&mut self, now: Now) -> bool {
        let own_records_from = self.own_records_from();
        let Gossip { relay, sync, transfer, roster, store, index, .. } = self;
        let mut streams = Streams { now: now.mono, transfer, roster };
        relay.send_batches(now.mono, roster, own_records_from, &mut streams);
        let mut find = |id| find_for_repair(store, roster, index, id);
        sync.send_frames(now, &mut streams, &mut RepairSource { find: &mut find, max_payload: &mut |_| 0 })
            || self.transfer.has_work()
    }

    /// Handles BATCH: forwards it, merges its entries, and acknowledges it.
    pub(super) fn handle_batch(
        &mut self,
        now: Now,
        stream: StreamId,
        from: MemberId,
        span: Option<Span>,
        encoded: Arc<[u8]>,
    ) {
        let Ok(entries) = decode_batch(&encoded) else {
            self.traffic.dropped_malformed += 1;
            return self.transfer.refuse(now, stream, &self.roster);
        };
        let refused = self.join.is_joining();
        if let Some(span) = span.filter(|_| !refused) {
            let (encoded, count) = self.filter_batch(now, from, encoded, &entries);
            self.relay.forward_batch(now.mono, encoded, count, span);
        }
        for entry in entries {
            self.handle_record(now, from, &Record::Entry(entry), Source::Quiet);
        }
        self.transfer.reply(now, stream, Message::BatchAck { refused }, &self.roster);
    }

    /// Returns the batch without entries that may have been deleted (`S7`), and the number of remaining
    /// entries. Downstream members trust this member, so they would not reject those entries themselves.
    fn filter_batch(
        &self,
        now: Now,
        from: MemberId,
        encoded: Arc<[u8]>,
        entries: &[Arc<Entry>],
    ) -> (Arc<[u8]>, usize) {
        let trusted = || entries.iter().filter(|entry| !self.may_be_deleted(now, from, entry, Source::Quiet));
        let count = trusted().count();
        if count == entries.len() {
            return (encoded, count);
        }
        let mut part = Vec::new();
        trusted().for_each(|entry| append_to_batch(entry, &mut part));
        (part.into(), count)
    }
}

/// Sheds load by removing the messages that replicate entries from a datagram. Their senders retry, or
/// anti-entropy repairs the entries later. Returns whether any were removed.
pub(super) fn shed_entries(messages: &mut Vec<Message>) -> bool {
    let has_entry = messages.iter().any(|m| matches!(m, Message::Record { record: Record::Entry(_), .. }));
    let before = messages.len();
    messages.retain(|message| match message {
        // A RELAY describes all records in its datagram, so they must be dropped together.
        Message::Relay { .. } | Message::Record { .. } | Message::IHave { .. } if has_entry => false,
        Message::Walk { tree: Tree::Entries, .. } | Message::List { tree: Tree::Entries, .. } => false,
        Message::PartialList { .. } => false,
        _ => true,
    });
    messages.len() < before
}
