//! The summary that members exchange in HISTORY messages before sharing old entries, and how two summaries
//! are compared.

use std::collections::BTreeMap;

use crate::shared::member::MemberId;
use crate::shared::wire::Message;
use crate::time::Second;

/// The content of a HISTORY message: how far back a member's state goes, and when each peer was last
/// synchronized with it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HistorySummary {
    /// Timestamp of the oldest entry that the member has or may have had. On the wire, it is the first table
    /// row that has the sender's ID.
    pub began: Second,
    /// Start time of the member, or of the member whose state it copied. On the wire,
    /// it is the second table row that has the sender's ID.
    pub up: Second,
    /// When each member was last synchronized with the sender.
    pub table: BTreeMap<MemberId, Second>,
}

/// The result of comparing two members' histories.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reconciliation {
    /// Undecided, because this member is still copying another member's state.
    Later,
    /// No conflict: entries of any age may replicate.
    Agree,
    /// One side may have missed deletes, which the other repeats while their entries replicate.
    Merge,
}

impl HistorySummary {
    /// Decodes a HISTORY message.
    pub fn from_message(from: MemberId, message: Message) -> Option<HistorySummary> {
        let Message::History { table: rows, .. } = message else { return None };
        let mut own = rows.iter().filter(|(id, _)| *id == from).map(|(_, t)| *t);
        let (began, up) = (own.next().unwrap_or_default(), own.next().unwrap_or_default());
        let mut table = BTreeMap::new();
        for (id, t) in rows {
            let known = table.entry(id).or_insert_with(|| t);
            *known = t.max(*known);
        }
        Some(HistorySummary { began, up, table })
    }

    /// Whether the sender is still copying another member's state. The sender signals this with an empty
    /// history, which lists only the sender and begins at the current time.
    pub(super) fn is_in_takeover(&self) -> bool {
        self.table.len() <= 1 && self.table.values().all(|now| *now == self.began)
    }

    pub(super) fn message(&self, me: MemberId) -> Message {
        let HistorySummary { began, up, .. } = *self;
        let rows = self.table.iter().map(|(id, t)| (*id, *t));
        let table = [(me, began), (me, up)].into_iter().chain(rows);
        Message::History { unused: 0, table: table.collect() }
    }
}

/// Whether one of two members may have missed deletes. The peer computes the same result. `old_secs` is half of the
/// tombstone lifetime. There is a conflict in two cases:
///
/// - Their last synchronized times for a common peer differ by more than `old_secs`.
/// - Both histories are older than `old_secs`, and no process has synchronized with both members in that
///   time. They also have no peer in common, or were not down together.
///
/// A peer gets such a time only from a match, because a member that has merely joined could have the state of
/// either side of a partition.
pub(super) fn conflict(
    me: MemberId,
    mine: &HistorySummary,
    peer: MemberId,
    theirs: &HistorySummary,
    old_secs: u32,
) -> bool {
    let now = mine.table.get(&me).max(theirs.table.get(&peer)).copied().unwrap_or_default();
    let before = now.minus(old_secs);
    let common: Vec<(Second, Second)> =
        mine.table.iter().filter_map(|(id, &t)| Some((t, *theirs.table.get(id)?))).collect();
    let were_apart = common.iter().any(|(a, b)| a.0.abs_diff(b.0) > old_secs);
    let share_recent_peer = common.iter().any(|(a, b)| *a.min(b) >= before);
    // If both members were down at the same time, neither can have missed a delete that the other made.
    let were_down_together =
        mine.up.min(theirs.up) >= before && common.iter().all(|(a, b)| a.0.abs_diff(b.0) <= old_secs / 4);
    let are_unrelated = !share_recent_peer && (common.is_empty() || !were_down_together);
    let both_are_old = mine.began < before && theirs.began < before;
    were_apart || (are_unrelated && both_are_old)
}
