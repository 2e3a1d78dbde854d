//! Compares histories with peers that may have been away for long (`S7`).

use super::Gossip;
use crate::replication::long_absence::{HistorySummary, Reconciliation};
use crate::shared::member::MemberId;
use crate::shared::wire::Message;
use crate::time::Now;

impl Gossip {
    /// Whether this member and `peer` may exchange old entries without the risk of resurrecting deleted keys.
    /// If not, asks the peer for its synchronization history, to find out whether either was away for too
    /// long.
    pub(super) fn may_exchange_old(&mut self, now: Now, peer: MemberId) -> bool {
        let is_allowed = self.long_absence.may_exchange_old(now, peer, &self.member_table);
        if !is_allowed {
            self.request_history(now, peer);
        }
        is_allowed
    }

    /// Sends this member's synchronization history to `peer`, which responds with its own. During a state
    /// download, it goes to the member that serves the download instead.
    pub(super) fn request_history(&mut self, now: Now, peer: MemberId) {
        let peer = self.long_absence.history_partner(peer);
        if let Some(message) = self.long_absence.next_request(now, peer, &self.member_table) {
            self.transfer.send(now, peer, message, &self.member_table);
        }
    }

    /// Handles a peer's synchronization history. The two can then exchange entries of any age.
    pub(super) fn handle_history(&mut self, now: Now, from: MemberId, message: Message) {
        if self.config.anti_entropy.long_absence_check
            && let Some(theirs) = HistorySummary::from_message(from, message)
        {
            self.compare_history(now, from, theirs);
        }
    }

    pub(super) fn compare_history(&mut self, now: Now, from: MemberId, theirs: HistorySummary) {
        let (verdict, reply) = self.long_absence.handle_history(now, from, theirs, &self.member_table);
        let was_requested = reply.is_none();
        if let Some(message) = reply {
            self.send_births_for_join(now, from);
            self.transfer.answer(now, from, message, &self.member_table);
        }
        if verdict != Reconciliation::Later && was_requested && !self.join.is_joining() {
            self.health.heal.record_contact(now.mono, from, self.config.detector.patience);
            self.detector.confirm(now, from);
        }
    }
}
