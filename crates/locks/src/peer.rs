//! What the locks know of another member.

use crate::types::{LastVote, Presence, Time};

/// Another member, as the gossip reports it.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Peer {
    pub presence: Presence,
    /// When `presence` last changed.
    pub since: Time,
    /// The member has said that it is about to leave.
    pub is_leaving: bool,
    /// The member has ended, and when this was learned, the voters known here were certainly the current ones (`L15`).
    pub fresh: bool,
    /// The user has said that the member has ended, by `forceLeave` or `locks.presumeDeadAfterMs` (`L14`).
    pub given_up: bool,
    /// There is no evidence of the exit, so it shortens no lease (`L14`).
    pub presumed: bool,
    /// What the disk of the ended member says about its vote (`L22`).
    pub last_vote: Option<LastVote>,
}

impl Peer {
    pub fn new(presence: Presence, since: Time) -> Peer {
        Peer {
            presence,
            since,
            is_leaving: false,
            fresh: false,
            given_up: false,
            presumed: false,
            last_vote: None,
        }
    }

    pub fn has_exited(&self) -> bool {
        self.presence == Presence::Ended && !self.presumed
    }
}
