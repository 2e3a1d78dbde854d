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
            ticked_at: worked,
            wall_ms,
            peers,
            eligibility,
            term,
            vote,
            promise,
            campaign,
            proposal,
            keeper,
            client,
            founding,
            saved_votes: former,
            leave_by: leaving,
            has_left,
            handover,
            inbox,
            outbox: out,
            events,
            keys_visited: _,
        } = self;
        (id, config, rng.clone().u64(), now, worked, wall_ms, peers, eligibility).hash(state);
        (term, vote, promise, campaign, proposal, keeper, client, founding, former).hash(state);
        (leaving, has_left, handover, inbox, out, events).hash(state);
    }
}
