//! Shared test fixtures.

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::types::{LocksConfig, Presence, Time};
use hearsay_locks::{Joined, Locks};

/// Three members with IDs 1 to 3, each of which knows the others as alive.
pub fn three_members(now: Time) -> [Locks; 3] {
    three_members_with(now, &LocksConfig::lan())
}

/// Like [`three_members`], with this configuration.
pub fn three_members_with(now: Time, config: &LocksConfig) -> [Locks; 3] {
    [1, 2, 3].map(|id| {
        let mut member = Locks::new(MemberId(id), config.clone(), Rng::from_number(id));
        for other in (1..=3).filter(|other| *other != id) {
            member.handle_peer(now, MemberId(other), Presence::Alive);
        }
        member.set_joined(Joined { ready: true, at: now, sees_all: true, ..Joined::default() }, 0);
        member
    })
}
