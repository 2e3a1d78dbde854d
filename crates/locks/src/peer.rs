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
    /// The member has exited, and when this was learned, the known voters were certainly the current ones (`L15`).
    pub fresh: bool,
    /// An operator has asserted the exit, by `forceLeave` or `locks.presumeDeadAfterMs` (`L14`).
    pub given_up: bool,
    /// There is no evidence of the exit, so it shortens no lease (`L14`).
    pub presumed: bool,
    /// The last vote in the directory of the exited member (`L22`).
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
