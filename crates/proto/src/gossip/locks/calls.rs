//! Makes sure that restarted seeds hear of far members in time (`L17`). A running member pings and looks up
//! its far seeds, and a restarted seed reports an unknown caller to the members that the caller does not contact.

use hearsay_base::RoundTrip;
use hearsay_locks::types::LockRule;

use crate::bootstrap::is_always_pinged;
use crate::budget::Class;
use crate::census::SeedState;
use crate::gossip::Gossip;
use crate::join::{SEED_CALL_INTERVAL_MIN, seed_call_interval};
use crate::member::MemberId;
use crate::output::Event;
use crate::time::{Mono, Now};
use crate::wire::Message;

/// Beyond the supported distance, a member assumes that its region has at least one in this many members.
const REGIONS_MAX: usize = 16;

impl Gossip {
    /// Passes a new round-trip estimate to the locks, and starts the pings if the peer is very far.
    pub(crate) fn set_lock_round_trip(&mut self, now: Now, id: MemberId, round_trip: Option<RoundTrip>) {
        self.locking.locks.set_round_trip(id, round_trip);
        if round_trip.is_some_and(is_always_pinged) && self.locking.far_seeds.deadline() == Mono::FAR {
            self.locking.far_seeds.schedule(now.mono);
        }
    }

    /// Starts pinging the far seeds if the last liveness connection to a far peer has closed. The seeds may
    /// have exited with that peer, and this member need not be connected to any of them.
    pub(crate) fn handle_far_disconnect(&mut self, now: Now, id: MemberId) {
        if self.roster.is_live(id)
            && !self.detector.has_connection(id)
            && self.detector.round_trips().to(id).is_far()
        {
            self.watch_seeds(now, RoundTrip::is_far);
            self.locking.far_seeds.schedule(now.mono);
            let is_seed = self.join.live_seeds(&self.roster).contains(&id);
            self.locking.far_seeds.start_lookups(now.mono, self.detector.round_trips().to(id), is_seed);
        }
    }

    /// Has the host look up the seeds while all of them may have exited. No lookup is needed while a seed is
    /// near: restarted seeds find it, or its exit is confirmed in time.
    pub(super) fn look_up_far_seeds(&mut self, now: Now) {
        if now.mono < self.locking.far_seeds.lookup_deadline() {
            return;
        }
        let (seeds, near) = (self.join.live_seeds(&self.roster), self.count_near_members());
        let round_trips = self.detector.round_trips();
        let are_all_far = !seeds.is_empty() && seeds.iter().all(|id| round_trips.to(*id).is_far());
        self.locking.far_seeds.schedule_next_lookup(now.mono, |is_seed| {
            self.rng.up_to(seed_call_interval(if is_seed { near.min(seeds.len()) } else { near }))
        });
        if are_all_far
            && self.calls_seeds()
            && !self.leave.has_begun()
            && !self.seed_census().has(SeedState::Own)
        {
            self.emit(Event::SeedLookupDue);
        }
    }

    /// The number of live members in this member's region, including itself.
    fn count_near_members(&self) -> usize {
        let (me, round_trips) = (self.roster.my_id(), self.detector.round_trips());
        self.roster.live_ids().filter(|id| *id == me || !round_trips.to(*id).is_far()).count()
    }

    fn watch_seeds(&mut self, now: Now, is_watched: fn(RoundTrip) -> bool) {
        for id in self.join.live_seeds(&self.roster) {
            let round_trip = self.detector.round_trips().to(id);
            if let Some(address) = self.address_of(id).filter(|_| is_watched(round_trip)) {
                self.locking.far_seeds.watch(now.mono, address, round_trip);
            }
        }
    }

    pub(super) fn ping_far_seeds(&mut self, now: Now) {
        if now.mono < self.locking.far_seeds.deadline() {
            return;
        }
        self.watch_seeds(now, is_always_pinged);
        let addresses = self.locking.far_seeds.take_round(now.mono);
        let round_trips = self.detector.round_trips();
        if !addresses.is_empty() || is_always_pinged(round_trips.farthest()) {
            // Only the members of one region share the work, because all others may exit with the seeds.
            let near = self.count_near_members();
            // Members that are short of CPU all look very far from each other, and must still share it.
            let is_very_far = is_always_pinged(round_trips.farthest());
            let sharing = if is_very_far { near.max(self.roster.live_count() / REGIONS_MAX) } else { near };
            let interval = seed_call_interval(sharing);
            // Members start together when a seed exits, so their next rounds must spread over the interval.
            let is_shared = interval > SEED_CALL_INTERVAL_MIN;
            let delay = if is_shared { self.rng.up_to(interval) } else { self.rng.jitter(interval, 0.1) };
            self.locking.far_seeds.schedule(now.mono + delay);
        }
        if self.calls_seeds() && !self.leave.has_begun() && !self.config.locks.lacks(LockRule::CallSeeds) {
            for to in addresses {
                let seq = self.rng.u32();
                self.post_to(to, Message::Ping { seq, origin: None }, Class::Detector);
            }
        }
    }

    /// Records a datagram that may come from a running member that this one has yet to admit. `is_synced` is
    /// false for a process that is only just joining.
    pub(in crate::gossip) fn handle_caller(&mut self, now: Now, caller: MemberId, is_synced: bool) {
        self.record_caller(now, caller);
        let at = self.locking.clock(now);
        let is_awaited =
            is_synced && self.roster.liveness(caller).is_none() && self.may_precede_bootstrap(now);
        if is_awaited && self.bootstrap.take_caller_report(at) && self.seed_census().has(SeedState::Own) {
            let seeds = self.join.live_seeds(&self.roster);
            self.locking.locks.report_caller(caller, |id| !seeds.contains(&id));
        }
    }

    pub(super) fn record_caller(&mut self, now: Now, caller: MemberId) {
        self.bootstrap
            .record_caller(self.locking.clock(now), caller, |id| self.roster.liveness(id).is_some());
    }

    /// Whether this member has just started and knows no group, so that its peers may be about to bootstrap.
    pub(in crate::gossip) fn may_precede_bootstrap(&self, now: Now) -> bool {
        self.locks_term().is_none() && self.awaits_calls(self.locking.clock(now))
    }
}
