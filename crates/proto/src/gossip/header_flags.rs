//! Passes what a datagram's header says about its sender's state to the components that depend on it.

use super::Gossip;
use crate::shared::wire::{
    HEADER_CLUSTER, HEADER_OBJECTS, HEADER_PARTIAL, HEADER_STALE, HEADER_UNREADY, Header,
};
use crate::time::Now;

impl Gossip {
    /// Records whether the sender of a datagram has the complete state, as its header flags say. Returns
    /// whether the sender is a known member.
    pub(super) fn record_sender_synced(&mut self, now: Now, header: &Header) -> bool {
        let is_member = self.member_table.liveness(header.sender).is_some();
        // Some probes set no header flags at all, so they do not say whether their sender has the complete
        // state.
        if is_member && header.flags & HEADER_CLUSTER != 0 {
            let (at, is_synced) = (self.locking.clock(now), header.flags & HEADER_UNREADY == 0);
            let is_partial = header.flags & HEADER_PARTIAL != 0;
            self.join.record_source(header.sender, is_synced, is_partial, &self.member_table);
            let is_stale = header.flags & HEADER_STALE != 0;
            self.leaving_entries.record_sender(header.sender, is_stale && !is_partial);
            if let Some(term) = self
                .locking
                .locks
                .term()
                .filter(|_| self.join.is_ready() || self.forming.missed_updates().is_stale())
            {
                self.forming.record_sender(header.sender, is_synced && !is_stale, is_partial, term);
            }
            self.locking.locks.set_stale(
                at,
                header.sender,
                is_stale && self.forming.missed_updates().has_seen_update(),
            );
            self.forming.record_objection(header.sender, header.flags & HEADER_OBJECTS != 0);
            self.locking.locks.set_peer_synced(at, header.sender, is_synced);
        }
        is_member
    }
}
