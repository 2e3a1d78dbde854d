//! Compares histories with peers that may have been away for long (`S7`).

use super::Gossip;
use crate::membership::join::Matched;
use crate::replication::staleness::{HistorySummary, Reconciliation};
use crate::shared::member::MemberId;
use crate::shared::moment::Moment;
use crate::shared::wire::Message;
use crate::time::{CLOCK_AHEAD_MAX, Now, Second};

impl Gossip {
    /// Records that this member and `peer` had the same entries in their snapshots of the second `settled`.
    pub(super) fn record_match(&mut self, now: Now, peer: MemberId, settled: Second, how: Matched) {
        self.staleness.handle_match(now, peer, settled, &self.roster);
        // Timestamps follow the fastest clock, so a snapshot is older by its lead than it seems.
        let lead_ms = self.advertised_clock(now).wall().0.saturating_sub(now.wall.0);
        let moment = Moment { stamped: settled, local: settled.minus(((lead_ms + 500) / 1_000) as u32) };
        self.health.catch_up.record_match(now.mono, peer, moment, self.locks_term().is_some());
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
        self.forming.record_match(now, peer, moment.local, proven, &self.roster);
        if how != Matched::Session || !lacks_entries {
            for voter in self.forming.take_comparisons(now, moment.local, &self.roster) {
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
                self.forming.record_synced_from(&[peer], &self.roster);
            }
        }
    }

    /// Whether this member and `peer` may exchange old entries without the risk of resurrecting deleted keys.
    /// If not, asks the peer for its synchronization history, to find out whether either was away for too
    /// long.
    pub(super) fn may_exchange_old(&mut self, now: Now, peer: MemberId) -> bool {
        let is_allowed = self.staleness.may_exchange_old(now, peer, &self.roster);
        if !is_allowed {
            self.request_history(now, peer);
        }
        is_allowed
    }

    /// Sends this member's synchronization history to `peer`, which responds with its own. During a state
    /// download, it goes to the member that serves the download instead.
    pub(super) fn request_history(&mut self, now: Now, peer: MemberId) {
        let peer = self.staleness.history_partner(peer);
        if let Some(message) = self.staleness.next_request(now, peer, &self.roster) {
            self.transfer.send(now, peer, message, &self.roster);
        }
    }

    /// Handles a peer's synchronization history. The two can then exchange entries of any age.
    pub(super) fn handle_history(&mut self, now: Now, from: MemberId, message: Message) {
        if self.config.anti_entropy.stale_check
            && let Some(theirs) = HistorySummary::from_message(from, message)
        {
            self.compare_history(now, from, theirs);
        }
    }

    pub(super) fn compare_history(&mut self, now: Now, from: MemberId, theirs: HistorySummary) {
        let (verdict, reply) = self.staleness.handle_history(now, from, theirs, &self.roster);
        let was_requested = reply.is_none();
        if let Some(message) = reply {
            self.send_births_for_join(now, from);
            self.transfer.answer(now, from, message, &self.roster);
        }
        if verdict != Reconciliation::Later && was_requested && !self.join.is_joining() {
            self.health.heal.record_contact(now.mono, from, self.config.detector.patience);
            self.detector.confirm(now, from);
        }
    }
}
