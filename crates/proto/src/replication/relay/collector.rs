//! Collectors (`T19`). Each batch has a fixed CPU cost on every member. In a busy cluster, writers therefore
//! send their small batches to a *collector*, which combines them and sends one batch to all members.

use std::mem::take;

use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::output::StreamId;
use crate::shared::wire::BATCH_BYTES_MAX;

/// This many adjacent members on the ring share a collector, which limits its incoming streams.
pub(super) const GROUP_MEMBERS: usize = 64;
/// How many members at the start of a group can be its collector.
const CANDIDATES_MAX: usize = 3;
/// The bandwidth limit that every member needs for collectors to be used. A forwarder in a collector's tree
/// sends two copies of each entry, and each member of the group may write 240 kB a second.
pub const COLLECTOR_BYTES_PER_SECOND_MIN: u64 = 32_000_000;

/// The members that can be this member's collector, in order of preference. They may include this member.
pub(super) fn candidates(member_table: &MemberTable) -> impl Iterator<Item = MemberId> + '_ {
    let index = member_table.ring_index(member_table.my_id()).unwrap_or_else(|index| index);
    let first = index - index % GROUP_MEMBERS;
    (first..first + CANDIDATES_MAX).filter_map(|index| member_table.live_at(index))
}

/// The entries of other writers that wait for this member's next batch. Holds at most one full batch.
#[derive(Debug, Default)]
pub(super) struct Collector {
    entries: Vec<u8>,
    count: usize,
    /// The stream of each batch in `entries`. A batch is acknowledged only once it is queued for forwarding,
    /// so that its writer sends it again if this member fails first.
    waiting_acks: Vec<StreamId>,
    /// The acknowledgements to send, as (stream, whether forwarding is refused).
    due_acks: Vec<(StreamId, bool)>,
}

impl Collector {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.entries.len() + bytes <= BATCH_BYTES_MAX
    }

    pub fn has_batch_from(&self, stream: StreamId) -> bool {
        self.waiting_acks.contains(&stream)
    }

    /// Adds a batch of `count` encoded entries that arrived on `stream`.
    pub fn add(&mut self, stream: StreamId, entries: &[u8], count: usize) {
        self.entries.extend_from_slice(entries);
        self.count += count;
        self.waiting_acks.push(stream);
    }

    /// Returns the encoded entries and their count, and makes their acknowledgements due.
    pub fn take_entries(&mut self) -> (Vec<u8>, usize) {
        self.due_acks.extend(self.waiting_acks.drain(..).map(|stream| (stream, false)));
        (take(&mut self.entries), take(&mut self.count))
    }

    /// Acknowledges a batch that was not collected.
    pub fn acknowledge(&mut self, stream: StreamId, is_refused: bool) {
        self.due_acks.push((stream, is_refused));
    }

    pub fn take_due_acks(&mut self) -> Vec<(StreamId, bool)> {
        take(&mut self.due_acks)
    }
}
