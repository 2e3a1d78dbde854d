//! Hashes a member's state, so that the model checker can recognize states it has already visited.

use std::hash::{Hash, Hasher};

use super::Locks;

/// Implemented by hand because `Rng` is not `Hash`. The generator's next output represents its state.
impl Hash for Locks {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Locks {
            id,
            config,
            rng,
            now,
            ticked_at,
            wall_ms,
            peers,
            round_trips,
            eligibility,
            profiles,
            peer_options,
            term,
            vote,
            promise,
            campaign,
            proposal,
            coordinator,
            client,
            bootstrap,
            saved_votes,
            leave_by,
            leave_began_at,
            has_left,
            handover,
            removal,
            inbox,
            outbox,
            events,
            keys_visited: _,
        } = self;
        (id, config, rng.clone().u64(), now, ticked_at, wall_ms, peers, eligibility, profiles, peer_options)
            .hash(state);
        (term, vote, promise, campaign, proposal, coordinator, client, bootstrap, saved_votes).hash(state);
        (round_trips, leave_by, leave_began_at, has_left, handover, removal, inbox, outbox, events)
            .hash(state);
    }
}
