//! Lets a lone process on loopback restart from its directory without waiting for old leases (`L33`). The directory
//! records that no other member can hold one.

use super::Locks;

impl Locks {
    /// Saves that only this process can hold a lease. That is true from the end of the takeover until a peer sends a
    /// message.
    pub(super) fn save_solitude(&mut self) {
        let votes = &self.saved_votes;
        let is_new = votes.has_storage && !votes.is_alone && !votes.has_heard_peer;
        if is_new && !self.bootstrap.joined.is_on_network && self.is_granting() {
            self.saved_votes.is_alone = true;
            self.save_vote();
        }
    }

    /// Answers no peer until the directory shows that one may hold a lease.
    pub(super) fn end_solitude(&mut self) {
        self.saved_votes.has_heard_peer = true;
        if std::mem::take(&mut self.saved_votes.is_alone) {
            self.save_vote();
            self.withhold_term_until_saved();
        }
    }

    /// Whether the newest vote in this directory proves that only its exited voter can have held a lease.
    pub(super) fn was_always_alone(&self) -> bool {
        self.term.is_none()
            && !self.saved_votes.has_heard_peer
            && self.has_saved_sole_vote()
            && self.saved_votes.newest().is_some_and(|newest| newest.was_alone)
    }
}
