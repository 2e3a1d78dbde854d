//! Exit marks other than by [`Locks::handle_peer`]: those that are only presumed, and those that turn out to be wrong (`L14`).

use hearsay_base::MemberId;

use super::Locks;
use crate::keeper::Peer;
use crate::types::{Presence, Time};

impl Locks {
    /// Another instance has answered at the address of this member at `since`, and all leases from that time have expired. The member then
    /// counts as exited for revival (`L15`), but a lease that it still renews is not shortened.
    pub fn presume_exit(&mut self, now: Time, id: MemberId, since: Time) {
        self.begin_input(now);
        if self.has_ended(id) || !self.record_peer(id, Presence::Ended) {
            return;
        }
        // The wait for the leases must not use up the time in which this member is certain of the voters (`L13`).
        let was_certain = since < self.certain_until();
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.presumed = true;
            peer.fresh |= was_certain;
        }
        if !self.is_idle() {
            self.process();
        }
    }

    /// A member that counts as exited has proved that it runs. It counts as dead until the gossip reports it alive.
    pub fn clear_exit(&mut self, now: Time, id: MemberId) {
        self.begin_input(now);
        if self.has_ended(id) {
            self.peers.insert(id, Peer::new(Presence::Dead, self.now));
        }
    }

    /// The members that count as exited, by evidence or by presumption.
    pub fn exited(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.peers.iter().filter(|(_, p)| p.presence == Presence::Ended).map(|(id, _)| *id)
    }

    /// Whether there is evidence that this member has exited. Only then are its leases over early.
    pub fn has_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(Peer::has_exited)
    }
}
