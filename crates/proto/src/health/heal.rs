//! Tracks the recovery from a partition.
//!
//! A *heal* starts when the first dead member returns, and finishes when this member has
//! caught up (`S15`). Its summary counts the missed entries that arrived in that time, and what
//! anti-entropy sent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::shared::member::MemberId;
use crate::shared::metrics::SyncMetrics;
use crate::shared::output::Healed;
use crate::tables::Recent;
use crate::time::{Mono, Now, Stamp};

/// For this long after a dead member returns, anti-entropy starts at the first Merkle root mismatch, without
/// rechecking it (`S2`).
const REVIVAL_FAST_SYNC_TTL: Duration = Duration::from_secs(60);
/// For this long after this member's join, anti-entropy also starts at the first mismatch, because many
/// members lack the same entries then.
const JOIN_FAST_SYNC_TTL: Duration = Duration::from_secs(10);
/// For this long after a member returns from a partition, its reports of dead members count as outdated.
/// While it was cut off, it declared all others dead.
const OUTDATED_VERDICT_TTL: Duration = Duration::from_secs(5);
/// How long after a partition this member still counts as recently cut off. Accusations against it in that
/// time are attributed to the partition.
const RECENT_PARTITION_WINDOW: Duration = Duration::from_secs(5);
/// Entries from the other side of a partition can overtake the news of its return by this much.
const EARLY_ENTRY_LEAD_MAX: Duration = Duration::from_secs(5);
/// Maximum number of members remembered as having returned from a partition.
const REVIVED_MAX: usize = 1_024;

/// Tracks the recovery from a partition: which members have returned, and when.
pub struct Heal {
    current: Option<CurrentHeal>,
    /// Members from the other side of a recent partition, each with the time until which its reports of dead
    /// members count as outdated.
    revived: Recent<MemberId, Mono>,
    /// When a dead member last returned, or this member last refuted a report of its own death.
    returned_at: Option<Mono>,
    joined_at: Option<Mono>,
    /// When this member last seemed partitioned from the majority, which may have declared it dead.
    partitioned_at: Option<Mono>,
    /// When the user last got the event that this member was declared dead.
    death_reported_at: Option<Mono>,
    /// The missed entries that have recently arrived outside a recovery: when the last did, and their number.
    early_entries: (Mono, u64),
}

struct CurrentHeal {
    since: Mono,
    /// When the latest dead member returned, by the wall clock. Entries that were written earlier were missed.
    missed_until: Stamp,
    entries_received: u64,
    members: BTreeSet<Arc<str>>,
    /// The anti-entropy counters when the recovery began.
    before: SyncMetrics,
}

impl Heal {
    pub(super) fn new() -> Heal {
        let revived = Recent::new(REVIVED_MAX, OUTDATED_VERDICT_TTL);
        Heal {
            current: None,
            revived,
            returned_at: None,
            joined_at: None,
            partitioned_at: None,
            death_reported_at: None,
            early_entries: (Mono(0), 0),
        }
    }

    /// Records that a dead member has returned.
    pub fn record_member_returned(&mut self, now: Mono, id: MemberId) {
        self.returned_at = Some(now);
        self.revived.insert(now, id, now + OUTDATED_VERDICT_TTL);
    }

    /// Records renewed contact with the member `id`: a seed has answered, or old entries may be exchanged
    /// with it again. That member needs at least `patience` to declare anyone dead anew, so its earlier
    /// reports of deaths are outdated.
    pub fn record_contact(&mut self, now: Mono, id: MemberId, patience: Duration) {
        self.returned_at = Some(now);
        let until = self.verdicts_outdated_until(now, id).max(now + patience.min(OUTDATED_VERDICT_TTL));
        self.revived.insert(now, id, until);
    }

    fn verdicts_outdated_until(&self, now: Mono, id: MemberId) -> Mono {
        self.revived.iter(now).find(|(known, _)| **known == id).map_or(now, |(_, until)| *until)
    }

    /// Whether this member was recently partitioned or paused, so that others may have declared it dead.
    pub fn was_recently_partitioned(&self, now: Mono) -> bool {
        self.partitioned_at.is_some_and(|at| at + RECENT_PARTITION_WINDOW > now)
    }

    /// Records that this member has refuted a report of its own death.
    pub fn record_own_death_refuted(&mut self, now: Mono) {
        self.returned_at = Some(now);
    }

    /// Whether to report to the user that this member was declared dead. Many peers send the same verdict, and
    /// none can reach a new one within `patience`.
    pub fn take_death_report(&mut self, now: Mono, patience: Duration) -> bool {
        let is_new = self.death_reported_at.is_none_or(|at| at + patience <= now);
        if is_new {
            self.death_reported_at = Some(now);
        }
        is_new
    }

    /// Whether a partition has healed after `time`.
    pub(super) fn has_returned_since(&self, time: Mono) -> bool {
        self.returned_at.is_some_and(|at| at > time)
    }

    /// Records that the peer `id` considered this member dead or did not know it. Ignored if that peer was the
    /// one that was cut off and has only just returned, because an isolated member declares all others dead.
    /// Returns false if it was ignored.
    pub fn record_considered_absent_by(&mut self, now: Mono, id: MemberId) -> bool {
        let counts = self.verdicts_outdated_until(now, id) <= now || self.was_recently_partitioned(now);
        if counts {
            self.revived.remove(&id);
        }
        counts
    }

    pub fn record_joined(&mut self, now: Mono) {
        self.joined_at = Some(now);
    }

    pub fn forget(&mut self, id: MemberId) {
        self.revived.remove(&id);
    }

    /// The name, length and limit of the table of returned members, for audits.
    pub(super) fn size(&self) -> (&'static str, usize, usize) {
        self.revived.size("revived")
    }

    /// Whether anti-entropy may start at the first Merkle root mismatch, without rechecking it (`S2`). True
    /// shortly after a partition or a join.
    pub fn may_skip_confirmation(&self, now: Mono) -> bool {
        let within = |at: Option<Mono>, time: Duration| at.is_some_and(|at| at + time > now);
        within(self.returned_at, REVIVAL_FAST_SYNC_TTL) || within(self.joined_at, JOIN_FAST_SYNC_TTL)
    }

    /// Records that the named member has returned from a partition, and starts tracking the recovery if it is
    /// the first to return.
    pub fn begin(&mut self, now: Now, name: Arc<str>, before: SyncMetrics) {
        let early_entries = self.take_early_entries(now.mono);
        let heal = self.current.get_or_insert_with(|| CurrentHeal {
            since: now.mono,
            missed_until: Stamp::at(now.wall),
            entries_received: early_entries,
            members: BTreeSet::new(),
            before,
        });
        heal.missed_until = Stamp::at(now.wall);
        heal.members.insert(name);
    }

    /// Counts a newly stored entry if this member has missed it, whether it came by anti-entropy or by gossip. If
    /// it is not `is_known_missed`, that depends on whether it was `written` before the partition healed.
    pub fn record_entry(&mut self, now: Mono, written: Stamp, is_known_missed: bool) {
        if let Some(heal) = &mut self.current {
            heal.entries_received += u64::from(is_known_missed || written < heal.missed_until);
        } else if is_known_missed {
            let earlier = self.take_early_entries(now);
            self.early_entries = (now, earlier + 1);
        }
    }

    fn take_early_entries(&mut self, now: Mono) -> u64 {
        let (last_at, count) = std::mem::replace(&mut self.early_entries, (now, 0));
        if now.since(last_at) <= EARLY_ENTRY_LEAD_MAX { count } else { 0 }
    }

    /// Records that this member seems partitioned from the peers that matter, which may declare it dead.
    pub fn record_own_partition(&mut self, now: Mono) {
        self.partitioned_at = Some(now);
    }

    /// Ends the current recovery from a partition, and returns its summary. `after` has the current
    /// anti-entropy counters.
    pub fn finish(&mut self, now: Mono, after: SyncMetrics) -> Option<Healed> {
        let CurrentHeal { since, members, before, entries_received, .. } = self.current.take()?;
        Some(Healed {
            members: members.into_iter().collect(),
            keys_received: entries_received,
            keys_sent: after.records_sent - before.records_sent,
            bytes: after.bytes_sent + after.bytes_received - before.bytes_sent - before.bytes_received,
            duration_ms: now.since(since).as_millis() as u64,
        })
    }
}
