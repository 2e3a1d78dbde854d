//! Lets a lone process on loopback restart from its directory without waiting for old leases (`L33`). The directory
//! records that no other member can hold one.

use super::Locks;

impl Locks {
    /// Saves that only this process can hold a lease. That is true from the end of the takeover until a peer sends a
    /// message.
    pub(super) fn save_solitude(&mut self) {
        let is_unsaved = self.saved_votes.has_storage && !self.saved_votes.is_alone;
        if is_unsaved && self.is_provably_alone() {
            self.saved_votes.is_alone = true;
            self.save_vote();
        }
    }

    fn is_provably_alone(&self) -> bool {
        let may_have_peers = self.saved_votes.has_heard_peer || self.bootstrap.joined.is_on_network;
        !may_have_peers && self.is_granting()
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
