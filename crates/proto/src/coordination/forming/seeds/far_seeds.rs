//! Pings and looks up far seeds before they are known to have exited (`L17`).
//!
//! A seed can restart and finish its wait for calls before a far member has confirmed the exit. Pings that are
//! already in flight reach the new process at their usual interval, however long the path is.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use hearsay_base::RoundTrip;

use super::calls::SEED_CALL_INTERVAL_MIN;
use crate::tables::make_room;
use crate::time::Mono;

/// A reaction to an exit reaches the restarted seed one round trip later. Beyond this distance that leaves too
/// little of the seed's wait, so the pings never stop.
const REACTION_ROUND_TRIP_MAX: Duration = Duration::from_millis(600);
/// Round trips that a member needs to confirm an exit. From then on, the regular calls take over.
const EXIT_ROUND_TRIPS: u32 = 6;
const PING_DURATION_MIN: Duration = Duration::from_secs(2);
/// Maximum number of addresses. When full, the one that expires first is dropped.
const ADDRESSES_MAX: usize = 256;

/// Whether a seed at this distance is pinged even while nothing suggests that it has exited.
pub fn is_always_pinged(round_trip: RoundTrip) -> bool {
    round_trip.duration() > REACTION_ROUND_TRIP_MAX
}

/// The far seeds that this member pings.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct FarSeeds {
    /// When the pings to each address stop.
    until: BTreeMap<SocketAddr, Mono>,
    next_round_at: Option<Mono>,
    lookups: Option<Lookups>,
}

/// The lookups of the seeds while an exit is being confirmed.
#[cfg_attr(feature = "explore", derive(Clone))]
struct Lookups {
    next_at: Mono,
    until: Mono,
    /// Whether the exit is that of a seed. Only a few members see that, so they cannot leave it to others.
    is_seed: bool,
}

impl FarSeeds {
    /// Pings `address` for as long as it takes to confirm an exit there.
    pub fn watch(&mut self, now: Mono, address: SocketAddr, round_trip: RoundTrip) {
        make_room(&mut self.until, &address, ADDRESSES_MAX, |until| *until);
        self.until.insert(address, now + round_trip.timeout(PING_DURATION_MIN, EXIT_ROUND_TRIPS));
    }

    /// Schedules a round of pings, unless one is due earlier.
    pub fn schedule(&mut self, at: Mono) {
        self.next_round_at = Some(self.deadline().min(at));
    }

    /// When the next round of pings is due.
    pub fn deadline(&self) -> Mono {
        self.next_round_at.unwrap_or(Mono::FAR)
    }

    /// Schedules lookups of the seeds for as long as it takes to confirm the exit of a peer at this distance.
    pub fn start_lookups(&mut self, now: Mono, round_trip: RoundTrip, is_seed: bool) {
        let until = now + round_trip.timeout(PING_DURATION_MIN, EXIT_ROUND_TRIPS);
        let lookups = self.lookups.get_or_insert(Lookups { next_at: now, until, is_seed });
        lookups.next_at = lookups.next_at.min(now + SEED_CALL_INTERVAL_MIN);
        lookups.until = lookups.until.max(until);
        lookups.is_seed |= is_seed;
    }

    pub fn lookup_deadline(&self) -> Mono {
        self.lookups.as_ref().map_or(Mono::FAR, |lookups| lookups.next_at)
    }

    /// Schedules the lookup after the one that is due. The argument of `delay` is whether a seed itself has exited.
    pub fn schedule_next_lookup(&mut self, now: Mono, delay: impl FnOnce(bool) -> Duration) {
        self.lookups.take_if(|lookups| {
            lookups.next_at = now + delay(lookups.is_seed).max(SEED_CALL_INTERVAL_MIN);
            lookups.next_at >= lookups.until
        });
    }

    /// Returns the addresses to ping now. The caller schedules the next round.
    pub fn take_round(&mut self, now: Mono) -> Vec<SocketAddr> {
        self.next_round_at = None;
        self.until.retain(|_, until| now < *until);
        self.until.keys().copied().collect()
    }
}
