//! The bootstrap policy: when a new member may act as if it knew the whole cluster. It adds waits and memory
//! to the [`Census`], for the first lock (`L17`) and the first claim (`C0`). Times are on the clock of the
//! locks, in microseconds.

mod disks;

use std::time::Duration;

use hearsay_base::RoundTrip;
use hearsay_locks::types::{MS, Time};

use crate::coordination::forming::{Census, SeedState};
use crate::shared::config::Config;
use crate::shared::member::MemberId;
pub use disks::DiskWait;

/// A seed that has run for this long has been found by all running members. The margin covers clock skew.
pub const ESTABLISHED_AGE: Time = 120_000 * MS;
/// A new member waits for this many calls from running members. Some may be lost, or arrive before the
/// process listens.
const CALLS_AWAITED: u32 = 4;
/// Maximum time that a new member waits for a heartbeat meant for its predecessor.
const HEARTBEAT_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a caller gets to finish its handshake: four tries at the longest measurable round trip. It also
/// limits the total delay by processes that are never admitted.
const HANDSHAKE_TIMEOUT: Time = 4 * RoundTrip::MAX.as_micros() as Time;
/// A caller that has been silent for this long is no longer awaited. Calls repeat much sooner at any distance.
const CALLER_TTL: Time = 2_500 * MS;
/// Minimum interval between a seed's reports of its callers.
const CALLER_REPORT_INTERVAL: Time = 200 * MS;
/// Maximum number of callers remembered. Further ones are ignored until they call again.
const CALLERS_MAX: usize = 16;

/// How long running members need to contact a restarted seed, if they call it every `interval`.
pub fn call_wait(config: &Config, interval: Duration, is_forwarded: bool) -> Time {
    // Without liveness connections, running members do not notice that the previous process at this address
    // has exited. Their first contact is then a regular heartbeat. A host that reboots within a heartbeat closes
    // no connection either. Only `bootstrapExpect` covers that, so that a development process starts quickly.
    let is_unnoticed = !config.detector.lines || is_forwarded || config.bootstrap_expect > 1;
    let heartbeat =
        if is_unnoticed { config.detector.beat_period.min(HEARTBEAT_WAIT_MAX) } else { Duration::ZERO };
    (interval * CALLS_AWAITED + config.rtt_initial * 2 + heartbeat).as_micros() as Time
}

/// What a member has concluded from its seeds so far.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct BootstrapPolicy {
    joined_at: Time,
    has_seen_majority: bool,
    /// Whether a majority that included another member has been seen, in this or an earlier list of seeds.
    has_met_cluster: bool,
    /// Whether DNS had no address for any seed at the last census, and no majority had been seen before.
    is_unlisted: bool,
    has_met: bool,
    may_claim: bool,
    skips_call_wait: bool,
    /// Unknown processes that have contacted this member or a seed, and until when each is awaited.
    callers: Vec<(MemberId, Time)>,
    next_caller_report_at: Time,
}

impl BootstrapPolicy {
    /// When this member finished contacting its seeds; 0 until then.
    pub fn joined_at(&self) -> Time {
        self.joined_at
    }

    /// Records that a join has finished. Only the first one starts the waits.
    pub fn record_join_end(&mut self, at: Time) {
        if self.joined_at == 0 {
            self.joined_at = at;
        }
    }

    /// Records that a lookup returned new addresses, so that conclusions from the earlier list no longer
    /// hold. A member that is still starting, or has never had an address to try, also restarts its waits.
    pub fn record_new_seeds(&mut self, at: Time, is_synced: bool) {
        let has_joined = self.joined_at > 0;
        let has_list_lasted = has_joined && at >= self.joined_at + ESTABLISHED_AGE;
        self.has_met_cluster |= self.has_seen_majority && has_list_lasted;
        self.has_seen_majority = false;
        let is_starting = !is_synced || self.is_unlisted;
        if has_joined && is_starting {
            (self.joined_at, self.has_met) = (at, false);
        }
    }

    /// Remembers a majority of the seeds. From then on, the member table is complete enough to show whether
    /// this member is on the majority side of a partition.
    pub fn record_census(&mut self, census: &Census, is_synced: bool) {
        self.has_seen_majority |= census.has_majority(is_synced);
        self.has_met_cluster |= self.has_seen_majority && census.has(SeedState::Live);
        self.is_unlisted = census.is_unlisted();
    }

    /// Whether more than half of the current seeds have been members at one time.
    pub fn has_seen_majority(&self) -> bool {
        self.has_seen_majority
    }

    /// Whether this member has been in the cluster that its seeds named, even if the list has grown since. A list
    /// that named only this member may have been incomplete, and counts only if it lasted.
    pub fn has_met_cluster(&self) -> bool {
        self.has_met_cluster
    }

    /// Whether seeds that have never responded are presumed dead, `after` the join (`L14`).
    pub fn presumes_seeds_dead(&self, at: Time, after: Option<Time>) -> bool {
        after.is_some_and(|after| at >= self.joined_at.saturating_add(after))
    }

    /// Turns off the wait for calls.
    pub fn skip_call_wait(&mut self) {
        self.skips_call_wait = true;
    }

    /// Whether running members may not have had time to contact this one. A paused process cannot be
    /// contacted, so the `wait` starts again at `resumed_at`.
    pub fn awaits_calls(&self, at: Time, resumed_at: Time, wait: Time) -> bool {
        !self.skips_call_wait && at < self.joined_at.max(resumed_at) + wait
    }

    /// Records a datagram from `caller`, unless it is a known member.
    pub fn record_caller(&mut self, at: Time, caller: MemberId, is_known: impl Fn(MemberId) -> bool) {
        self.callers.retain(|(id, until)| *id != caller && at < *until && !is_known(*id));
        if self.callers.len() < CALLERS_MAX && !is_known(caller) {
            self.callers.push((caller, at + CALLER_TTL));
        }
    }

    /// Whether a report of a caller is due. If so, the next one is postponed.
    pub fn take_caller_report(&mut self, at: Time) -> bool {
        let is_due = at >= self.next_caller_report_at;
        if is_due {
            self.next_caller_report_at = at + CALLER_REPORT_INTERVAL;
        }
        is_due
    }

    /// How much longer the wait for calls lasts because a caller has not been admitted yet. A far caller
    /// needs another round trip for that, and its distance is still unknown.
    pub fn handshake_wait(&self, at: Time, is_known: impl Fn(MemberId) -> bool) -> Time {
        let is_pending = self.callers.iter().any(|(id, until)| at < *until && !is_known(*id));
        if is_pending { HANDSHAKE_TIMEOUT } else { 0 }
    }

    /// Whether this member has probably found the members at all its seeds. This is a heuristic: it trusts
    /// closed ports on other machines, and gives up after [`Config::seed_discovery_timeout`].
    pub fn has_met(&self) -> bool {
        self.has_met
    }

    /// Updates [`BootstrapPolicy::has_met`]. `refused_at` is the time since which all addresses without a
    /// member have had closed ports, or `None` if there is no such address.
    pub fn record_search(&mut self, at: Time, census: &Census, refused_at: Option<Time>, config: &Config) {
        let has_joined = self.joined_at > 0;
        let has_checked = refused_at.is_none_or(|refused_at| has_joined && refused_at > self.joined_at);
        let has_found_all = has_checked && !census.has(SeedState::Unresolved);
        let timeout = config.seed_discovery_timeout.as_micros() as Time;
        let has_timed_out = || has_joined && at >= self.joined_at + timeout;
        self.has_met |= has_found_all || has_timed_out();
    }

    /// Whether the waits before the first claim are over.
    pub fn may_claim(&self) -> bool {
        self.may_claim
    }

    /// Updates [`BootstrapPolicy::may_claim`]. A sole seed does not wait for calls, so that a development
    /// process can claim immediately.
    pub fn record_claim_waits(&mut self, census: &Census, awaits_calls: bool, awaits_disks: bool) {
        let needs_calls = awaits_calls && census.has_several_seeds();
        let is_waiting = awaits_disks || needs_calls;
        self.may_claim |= self.has_met && !is_waiting;
    }
}

#[cfg(test)]
mod tests;
