//! Starts the replication of a record that originates here, through the relay tree or else as a rumor.

use std::sync::Arc;

use super::Gossip;
use crate::shared::entry::Entry;
use crate::shared::member::Member;
use crate::shared::record::{Record, RumorId};
use crate::time::Now;

impl Gossip {
    /// Starts replicating an entry that this member wrote. Returns true if the replication queue is so long
    /// that the entry may not be sent, and reach peers only through anti-entropy.
    pub(super) fn spread_own(&mut self, now: Now, entry: Arc<Entry>) -> bool {
        let id = self.store.rumor_of(&entry);
        self.extend_leave(now);
        self.notify_offload_of_entry(now, &entry, id);
        let record = Record::Entry(entry.clone());
        if self.relay.carries(&record)
            || self.relay.should_batch_large_entry(now.mono, &record, &self.member_table)
        {
            self.rumors.drop_entry(&entry.key);
            // Without peers, there is no need to queue the entry. A leaving member does not count itself as
            // live, so a count of 1 then means one peer.
            if self.member_table.live_count() <= 1
                && !self.leave.has_begun()
                && self.own_records_from() <= now.mono
            {
                self.relay.put_unsent(now.mono, id);
                return false;
            }
            let is_queued = self.relay.put_entry(now.mono, record, id);
            self.relay.make_full_batches(now.mono, &self.member_table);
            return !is_queued || self.relay.is_batch_queue_nearly_full();
        }
        !self.rumors.put_entry(now, entry, id, 0, true, &mut self.rng)
            || self.transfer.is_backlogged(now.mono)
    }

    /// Replicates a member record to the cluster: either this member's own (`own`), or that of a member it
    /// has just admitted.
    pub(super) fn replicate_member_record(&mut self, now: Now, member: Member, id: RumorId, own: bool) {
        let record = Record::Member(member.clone());
        match self.relay.carries(&record) {
            true if own => self.relay.put_own_member(now.mono, record, id),
            true => self.relay.put_joining_member(now.mono, record, id),
            false => self.rumors.put_member(now, member, id, 0, own, &mut self.rng),
        }
    }

    /// Replicates this member's own record after a change.
    pub(super) fn replicate_own_record(&mut self, now: Now) {
        let me = self.member_table.me();
        let id = self.member_table.hasher().member_rumor(&me.profile);
        self.replicate_member_record(now, me, id, true);
    }
}
