//! The summary that members exchange in HISTORY messages before sharing old entries, and how two summaries
//! are compared.

use std::collections::{BTreeMap, BTreeSet};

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
    /// Start time of the member, or of the member whose state it copied. Unaffected by a rejoin. On the wire,
    /// it is the second table row that has the sender's ID.
    pub up: Second,
    /// Number of live members, including the sender, that were synchronized with the sender within half of
    /// the tombstone lifetime. Members that have just gone still count.
    pub live_count: u16,
    /// When each member was last synchronized with the sender.
    pub table: BTreeMap<MemberId, Second>,
}

/// The result of comparing two members' histories, from the local member's point of view.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reconciliation {
    /// Undecided, because this member is still copying another member's state.
    Later,
    /// No conflict: entries of any age may replicate.
    Agree,
    /// One side may have missed deletes, and the peer must drop its old entries.
    Win,
    /// One side may have missed deletes, and this member must drop its old entries.
    Lose,
}

impl HistorySummary {
    /// Decodes a HISTORY message.
    pub fn from_message(from: MemberId, message: Message) -> Option<HistorySummary> {
        let Message::History { live_count, table: rows } = message else { return None };
        let mut own = rows.iter().filter(|(id, _)| *id == from).map(|(_, t)| *t);
        let (began, up) = (own.next().unwrap_or_default(), own.next().unwrap_or_default());
        let mut table = BTreeMap::new();
        for (id, t) in rows {
            let known = table.entry(id).or_insert_with(|| t);
            *known = t.max(*known);
        }
        Some(HistorySummary { live_count, began, up, table })
    }

    /// Whether the sender is still copying another member's state. The sender signals this with an empty
    /// history, which lists only the sender and begins at the current time.
    pub(super) fn is_in_takeover(&self) -> bool {
        self.table.len() <= 1 && self.table.values().all(|now| *now == self.began)
    }

    /// The sender and the members that were synchronized with it within `secs`.
    pub(super) fn side(&self, sender: MemberId, secs: u32) -> BTreeSet<MemberId> {
        let since = self.table.get(&sender).copied().unwrap_or_default().minus(secs);
        self.table.iter().filter(|(_, t)| **t >= since).map(|(id, _)| *id).chain([sender]).collect()
    }

    pub(super) fn message(&self, me: MemberId) -> Message {
        let HistorySummary { live_count, began, up, .. } = *self;
        let rows = self.table.iter().map(|(id, t)| (*id, *t));
        let table = [(me, began), (me, up)].into_iter().chain(rows);
        Message::History { live_count, table: table.collect() }
    }
}

/// Decides whether one of two members may have missed deletes, and if so which member must drop its old
/// entries. The peer computes the mirrored result. `old_secs` is half of the tombstone lifetime. See the
/// decision table in `docs/protocol/deletes.md`.
pub fn compare(
    me: MemberId,
    mine: &HistorySummary,
    peer: MemberId,
    theirs: &HistorySummary,
    old_secs: u32,
) -> Reconciliation {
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
    let is_conflict = were_apart || (are_unrelated && both_are_old);
    if !is_conflict {
        return Reconciliation::Agree;
    }
    // Ties in size go to the side that kept running while the other was down, and then to the side with the
    // smallest ID among the members that only one side has seen recently.
    let kept_running = |of: Second, other: Second| of.0.saturating_sub(other.0) > old_secs / 4;
    let newest = common.iter().fold((Second(0), Second(0)), |(a, b), (x, y)| (a.max(*x), b.max(*y)));
    let saw_recently = |of: &HistorySummary, id: &MemberId| of.table.get(id).is_some_and(|t| *t >= before);
    let smallest = |of: &HistorySummary, other: &HistorySummary| {
        of.table
            .keys()
            .find(|id| saw_recently(of, id) && !saw_recently(other, id))
            .copied()
            .unwrap_or(MemberId(u64::MAX))
    };
    let own = (mine.live_count, kept_running(newest.0, newest.1), smallest(theirs, mine), peer);
    let other = (theirs.live_count, kept_running(newest.1, newest.0), smallest(mine, theirs), me);
    if own > other { Reconciliation::Win } else { Reconciliation::Lose }
}
