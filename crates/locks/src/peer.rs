//! The lock protocol's record of another member.

use crate::types::{LastVote, Presence, Time};

/// The status of another member, as reported by the gossip layer.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Peer {
    pub presence: Presence,
    /// When `presence` last changed.
    pub since: Time,
    /// The time from which `presume_dead_after` counts: `since`, unless it was postponed.
    pub presumable_from: Time,
    /// The member has announced that it is leaving.
    pub is_leaving: bool,
    /// The surviving voters may exclude this member from the quorum: it has exited, and this voter has ruled
    /// out that other voters were elected before the exit (`L15`).
    pub is_excludable: bool,
    /// An operator declared the exit, with `forceLeave` or `locks.presumeDeadAfterMs` (`L14`).
    pub is_removed: bool,
    /// The exit is presumed without evidence, so the member's leases must not expire early (`L14`).
    pub presumed: bool,
    /// The last vote found in the exited member's storage directory (`L22`).
    pub last_vote: Option<LastVote>,
}

impl Peer {
    pub fn new(presence: Presence, since: Time) -> Peer {
        Peer {
            presence,
            since,
            presumable_from: since,
            is_leaving: false,
            is_excludable: false,
            is_removed: false,
            presumed: false,
            last_vote: None,
        }
    }

    pub fn has_exited(&self) -> bool {
        self.presence == Presence::Exited && !self.presumed
    }
}
