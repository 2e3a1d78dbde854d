//! Reports a match of this member's entries with a peer's to every component that waits for one.

use super::Gossip;
use crate::membership::join::Matched;
use crate::shared::member::MemberId;
use crate::shared::moment::Moment;
use crate::time::{CLOCK_AHEAD_MAX, Now, Second};

impl Gossip {
    /// Records that this member and `peer` had the same entries in their snapshots of the second `settled`.
    pub(super) fn record_match(&mut self, now: Now, peer: MemberId, settled: Second, how: Matched) {
        self.long_absence.handle_match(now, peer, settled, &self.member_table);
        // Timestamps follow the fastest clock, so a snapshot is older by its lead than it seems.
        let lead_ms = self.advertised_clock(now).wall().0.saturating_sub(now.wall.0);
        let moment = Moment { stamped: settled, local: settled.minus(((lead_ms + 500) / 1_000) as u32) };
        self.catch_up.record_match(now.mono, peer, moment, self.locks_term().is_some());
        if self.vouches_for_updates(peer) {
            self.forming.record_voter_match(moment);
            self.report_catch_up();
        }
        let lacks_entries = self.health.capacity.lacks_entries();
        // The lead is unknown once the fast member has exited. Only the peer knows its newest write at this member's
        // return, and it acknowledges no earlier snapshot.
        let proven = match how {
            Matched::Ack => moment.local,
            // A session also finishes if the missed values exceed this member's limit.
            Matched::Session if lacks_entries => Second(0),
            Matched::Beat | Matched::Session => settled.minus(CLOCK_AHEAD_MAX.as_secs() as u32),
        };
        self.forming.record_match(now, peer, moment.local, proven, &self.member_table);
        if how != Matched::Session || !lacks_entries {
            for voter in self.forming.take_comparisons(now, moment.local, &self.member_table) {
                self.detector.confirm(now, voter);
            }
        }
        self.health.capacity.end_pause(peer);
        // Count the match towards readiness only if its time is not far in the future. A member whose clock
        // is far behind rejects newer entries, so such a match does not prove that it has them all.
        if settled <= now.wall.second().plus(CLOCK_AHEAD_MAX.as_secs() as u32) {
            let was_ready = self.join.is_ready();
            self.join.handle_match(now, peer, settled, how);
            if !was_ready && self.join.is_ready() && how == Matched::Ack {
                self.forming.record_synced_from(&[peer], &self.member_table);
            }
        }
    }
}
