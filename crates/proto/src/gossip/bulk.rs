//! Sends high-volume replication traffic over streams instead of datagrams: batches of entries for the relay
//! tree (`T15`), and anti-entropy messages (`S9`).

use std::sync::Arc;

use hearsay_base::{RoundTrip, RoundTrips};

use super::Gossip;
use super::lookup::find_for_repair;
use super::records::Source;
use crate::replication::relay::{BatchTask, COLLECTOR_BYTES_PER_SECOND_MIN, Relay};
use crate::replication::sync::RepairSource;
use crate::replication::transfer::Transfer;
use crate::shared::bulk::{BulkStreams, StreamState};
use crate::shared::config::Config;
use crate::shared::entry::EntryRef;
use crate::shared::member::{COLLECTS_BATCHES, MemberId, REPAIRS_BY_STREAM, TAKES_BATCHES};
use crate::shared::member_table::MemberTable;
use crate::shared::output::StreamId;
use crate::shared::record::{Record, Tree};
use crate::shared::wire::{Message, Span, append_to_batch, decode_batch};
use crate::time::{Mono, Now};

struct Streams<'a> {
    now: Mono,
    transfer: &'a mut Transfer,
    member_table: &'a MemberTable,
    round_trips: &'a RoundTrips,
}

impl BulkStreams for Streams<'_> {
    fn open(&mut self, to: MemberId, capability: u64) -> Option<StreamId> {
        let capable = |id| self.member_table.profile(id).filter(|profile| profile.revision & capability != 0);
        capable(self.member_table.my_id())?;
        self.transfer.stream_to(self.now, capable(to)?.address)
    }

    fn round_trip(&self, to: MemberId) -> RoundTrip {
        self.round_trips.to(to)
    }

    fn state(&self, stream: StreamId) -> StreamState {
        self.transfer.bulk_state(stream)
    }

    fn send(&mut self, stream: StreamId, messages: Vec<Message>) {
        self.transfer.send_bulk(self.now, stream, messages);
    }
}

/// The capability bits that tell peers which replication traffic this member accepts over streams.
pub(super) fn capabilities(config: &Config) -> u64 {
    match config.bulk_rate() {
        None => 0,
        Some(_) if !config.gossip.has_tree() => REPAIRS_BY_STREAM,
        Some(..COLLECTOR_BYTES_PER_SECOND_MIN) => REPAIRS_BY_STREAM | TAKES_BATCHES,
        Some(_) => REPAIRS_BY_STREAM | TAKES_BATCHES | COLLECTS_BATCHES,
    }
}

/// Whether this is an anti-entropy message. Only anti-entropy messages may follow the REPAIR marker in a
/// stream frame.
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

fn acknowledge_batches(now: Now, relay: &mut Relay, transfer: &mut Transfer, member_table: &MemberTable) {
    for (stream, refused) in relay.take_due_batch_acks() {
        transfer.reply(now, stream, Message::BatchAck { refused }, member_table);
    }
}

impl Gossip {
    /// Queues pending entry batches and anti-entropy frames on their streams. Returns true if the caller must
    /// poll the components for new actions.
    pub(super) fn send_bulk(&mut self, now: Now) -> bool {
        let own_records_from = self.own_records_from();
        if self.leave.has_begun() {
            self.relay.expedite_writes();
        }
        let Gossip { relay, sync, transfer, member_table, store, index, detector, .. } = self;
        let mut streams =
            Streams { now: now.mono, transfer, member_table, round_trips: detector.round_trips() };
        relay.send_batches(now.mono, member_table, own_records_from, &mut streams);
        acknowledge_batches(now, relay, streams.transfer, member_table);
        let mut find = |id| find_for_repair(store, member_table, index, id);
        sync.send_frames(now, &mut streams, &mut RepairSource { find: &mut find, max_payload: &mut |_| 0 })
            || self.transfer.has_work()
    }

    /// Handles a batch of replicated entries: forwards it down the relay tree, merges the entries, and
    /// acknowledges the batch.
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
            return self.transfer.refuse(now, stream, &self.member_table);
        };
        for of_writer in entries.chunk_by(|a, b| a.version.writer == b.version.writer) {
            if let Some(first) = of_writer.first() {
                self.relay.count_batch_arrival(
                    now.mono,
                    &self.member_table,
                    first.version.writer,
                    of_writer.len(),
                );
            }
        }
        if let Some(first) = entries.first().filter(|_| self.detector.round_trips().farthest().is_far()) {
            self.sync.late_batches.record(now, first.version.stamp);
        }
        let task = match span {
            _ if self.join.is_joining() => BatchTask::Refuse,
            None => BatchTask::Store,
            Some(span) => {
                let (entries, count) = self.filter_batch(now, from, encoded.clone(), &entries);
                BatchTask::Forward { entries, count, span }
            }
        };
        let lacks_room = !self.merge_entries(now, from, &entries, Source::Quiet) && span.is_none();
        // The batch may be a backup, which its writer must then send elsewhere (`T19`).
        let task = if lacks_room { BatchTask::Refuse } else { task };
        self.relay.handle_batch(now.mono, &self.member_table, stream, task);
        acknowledge_batches(now, &mut self.relay, &mut self.transfer, &self.member_table);
    }

    /// Whether batches that are still in flight probably explain why the entries differ from a peer's (`S2`).
    /// Repair after a join or a partition does not wait for them.
    pub(super) fn awaits_late_batches(&self, now: Now) -> bool {
        self.sync.late_batches.postpone_repair(now.mono) && !self.health.heal.may_skip_confirmation(now.mono)
    }

    /// Removes old entries that could resurrect deleted keys (`S7`) from a batch before it is forwarded. The
    /// next members in the relay tree trust this member, so they would accept such entries. Returns the
    /// encoded batch and its entry count.
    fn filter_batch(
        &self,
        now: Now,
        from: MemberId,
        encoded: Arc<[u8]>,
        entries: &[EntryRef<'_>],
    ) -> (Arc<[u8]>, usize) {
        let trusted =
            || entries.iter().filter(|entry| !self.may_be_deleted(now, from, **entry, Source::Quiet));
        let count = trusted().count();
        if count == entries.len() {
            return (encoded, count);
        }
        let mut part = Vec::new();
        trusted().for_each(|entry| append_to_batch(&entry.to_entry(), &mut part));
        (part.into(), count)
    }
}

/// Sheds load by dropping the messages that replicate entries from a received datagram. The sender retries
/// them, or anti-entropy repairs the entries later. Returns whether any message was dropped.
pub(super) fn shed_entries(messages: &mut Vec<Message>) -> bool {
    let has_entry = messages.iter().any(|m| matches!(m, Message::Record { record: Record::Entry(_), .. }));
    let before = messages.len();
    messages.retain(|message| match message {
        // A RELAY message has the forwarding instructions for all records in its datagram, so it must be
        // dropped together with them.
        Message::Relay { .. } | Message::Record { .. } | Message::IHave { .. } if has_entry => false,
        Message::Walk { tree: Tree::Entries, .. } | Message::List { tree: Tree::Entries, .. } => false,
        Message::PartialList { .. } | Message::RumorPoll => false,
        _ => true,
    });
    messages.len() < before
}
