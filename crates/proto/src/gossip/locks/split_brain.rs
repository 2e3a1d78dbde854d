//! Detects that two groups of voters have merged after both had granted locks (`L18`), so that every member
//! can report it.
//!
//! When a member switches away from a group that has granted locks, it notifies the voters of its new group.
//! If such a voter knows that its own group has granted locks too, it reports the split brain to all members.

use std::time::Duration;

use crate::gossip::Gossip;
use crate::shared::budget::Class;
use crate::shared::member::MemberId;
use crate::shared::wire::Message;
use crate::time::{Mono, Now};

/// How long health reports mention that two groups of voters have merged.
const SPLIT_BRAIN_REPORT_TTL: Duration = Duration::from_secs(600);
/// How many times each split-brain notice is sent, because datagrams can be lost.
const NOTICE_COPIES: u8 = 3;
const NOTICE_INTERVAL: Duration = Duration::from_millis(200);
/// A group of voters counts towards a split brain only if it has granted locks for at least this long.
/// Otherwise its first grant may have come after the merge.
const GRANTING_DURATION_MIN: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SplitBrain {
    /// The ID of this member's group of voters if it is known to have granted locks, and when this member
    /// learned that.
    granting: Option<(u64, Mono)>,
    /// The pending split-brain notice: when to send it next, how many copies are left, and whether the split
    /// brain is confirmed or only suspected.
    notice: Option<(Mono, u8, bool)>,
    merged_at: Option<Mono>,
}

impl Gossip {
    /// Time since this member learned of a split brain, in which two groups of voters had both granted locks
    /// before they merged. `None` after ten minutes.
    pub fn groups_merged(&self, now: Now) -> Option<Duration> {
        self.locking
            .split_brain
            .merged_at
            .map(|at| now.mono.since(at))
            .filter(|ago| *ago < SPLIT_BRAIN_REPORT_TTL)
    }

    /// Records that this member's group of voters has granted a lock.
    pub(super) fn record_group_has_granted(&mut self, now: Now) {
        let Some(group) = self.locks_term().map(|term| term.group) else { return };
        let granting = &mut self.locking.split_brain.granting;
        if granting.is_none_or(|(known, _)| known != group) {
            *granting = Some((group, now.mono));
        }
    }

    /// Schedules a split-brain notice if this member has switched away from a group of voters that granted
    /// locks. Call it after each lock message. `was_working` is whether this member had a group before that
    /// message, with at least one voter that had not exited.
    pub(super) fn detect_group_switch(&mut self, now: Now, was_working: bool) {
        let group = self.locks_term().map(|term| term.group);
        let split_brain = &mut self.locking.split_brain;
        if split_brain.granting.take_if(|(known, _)| Some(*known) != group).is_some() && was_working {
            split_brain.notice.get_or_insert((now.mono, NOTICE_COPIES, false));
        }
        if self.locking.locks.is_granting() {
            self.record_group_has_granted(now);
        }
    }

    /// Handles a peer's notice that two groups of voters have merged. If the split brain is only suspected
    /// and this member's group has granted locks too, confirms it to all members.
    pub(in crate::gossip) fn handle_groups_merged(&mut self, now: Now, is_confirmed: bool) {
        let split_brain = &mut self.locking.split_brain;
        let has_granted =
            split_brain.granting.is_some_and(|(_, since)| since + GRANTING_DURATION_MIN <= now.mono);
        let is_new_merge = split_brain.merged_at.is_none_or(|at| at + GRANTING_DURATION_MIN * 10 <= now.mono);
        if is_new_merge && (is_confirmed || has_granted) {
            split_brain.merged_at = Some(now.mono);
            if !is_confirmed {
                split_brain.notice = Some((now.mono, NOTICE_COPIES, true));
            }
        }
    }

    pub(in crate::gossip) fn split_brain_deadline(&self) -> Mono {
        self.locking.split_brain.notice.map_or(Mono::FAR, |(at, ..)| at)
    }

    pub(in crate::gossip) fn split_brain_timeout(&mut self, now: Now) {
        let Some((_, left, confirmed)) = self.locking.split_brain.notice.take() else { return };
        self.locking.split_brain.notice =
            (left > 1).then(|| (now.mono + NOTICE_INTERVAL, left - 1, confirmed));
        let is_voter = |id: &MemberId| self.locks_term().is_some_and(|term| term.voters.contains(id));
        let others = self.member_table.live_ids().filter(|id| *id != self.member_table.my_id());
        for to in others.filter(|id| confirmed || is_voter(id)).collect::<Vec<_>>() {
            self.post(to, Message::GroupsMerged { confirmed }, Class::Members);
        }
    }
}
