//! *Calls* are periodic HELLOs to seed addresses that have no live member (`L17`). A process that restarts at
//! such an address does not know the running members, so it waits for a call before it bootstraps a group of
//! lock voters or grants a claim.

use std::time::Duration;

use hearsay_base::RoundTrip;
use hearsay_locks::Locks;
use hearsay_locks::types::{LockRule, Time};

use super::far_seeds::is_always_pinged;
use crate::coordination::forming::voters::bootstrap::call_wait;
use crate::coordination::forming::{Action, Context, Forming, SeedState, View};
use crate::shared::member::MemberId;
use crate::shared::seeds::Sighting;
use crate::time::Mono;

/// Minimum interval at which a member calls, pings or looks up the seeds that may have restarted.
pub(super) const SEED_CALL_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The interval between HELLOs to a vacant seed address grows by this much per live member. The address
/// therefore gets eight HELLOs a second from a cluster of any size.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(125);
/// Maximum number of vacant seed addresses that get a HELLO at a time. If there are more, a random subset is
/// chosen.
const VACANT_SEEDS_PER_CALL_MAX: usize = 8;
/// Beyond the supported distance, a member assumes that its region has at least one in this many members.
const REGIONS_MAX: usize = 16;

/// The interval at which each of `members` members contacts a seed address, if they share that work.
fn seed_call_interval(members: usize) -> Duration {
    SEED_CALL_INTERVAL_MIN.max(INTERVAL_PER_MEMBER * u32::try_from(members).unwrap_or(u32::MAX))
}

/// Whether this member knows something that restarted seeds must learn: the state, or a group of voters.
fn knows_cluster(view: &View<'_>, locks: &Locks) -> bool {
    locks.term().is_some() || view.join.has_all_it_can_store
}

pub(super) fn may_call(view: &View<'_>, locks: &Locks) -> bool {
    knows_cluster(view, locks)
        && !view.is_leaving
        && !view.config.locks.experiment_disables(LockRule::CallSeeds)
}

/// How long running members need to contact a process that has restarted.
pub(super) fn wait_for_calls(view: &View<'_>) -> Time {
    call_wait(view.config, SEED_CALL_INTERVAL_MIN, view.member_table.me().profile.is_forwarded())
}

/// The number of live members in this member's region, including itself.
fn count_near_members(view: &View<'_>) -> usize {
    let me = view.member_table.my_id();
    view.member_table.live_ids().filter(|id| *id == me || !view.observed.round_trip(*id).is_far()).count()
}

impl Forming {
    /// Whether this member calls and looks up lost seeds at the highest rate. One member does so: the lock
    /// coordinator, or without a live one, the member with the smallest ID.
    pub fn is_first_caller(View { member_table, .. }: &View<'_>, locks: &Locks) -> bool {
        let coordinator = locks.term().map(|term| term.coordinator).filter(|id| member_table.is_live(*id));
        let me = member_table.my_id();
        coordinator.map_or_else(|| member_table.live_ids().all(|id| id >= me), |id| id == me)
    }

    /// Whether this member has been in a cluster and none of its seeds is live. The host must then look up the
    /// seeds often, because they may restart at new addresses.
    pub fn has_lost_seeds(view: &View<'_>, locks: &Locks) -> bool {
        let View { member_table, seeds, join, .. } = *view;
        let had_peers = join.has_joined || member_table.live_count() > 1;
        let had_cluster = had_peers || locks.term().is_some() || seeds.has_found_peer(member_table);
        if !had_cluster || !knows_cluster(view, locks) {
            return false;
        }
        if seeds.includes_me(member_table.me().address()) {
            return false;
        }
        let is_live = |seed: &Sighting<'_>| matches!(seed, Sighting::Member(_) | Sighting::PortOwner(_));
        !seeds.survey(member_table).iter().any(is_live)
    }

    /// Resumes the calls. Call it when the member at a seed address may have gone.
    pub fn resume_calls(&mut self, cx: &mut Context<'_>) {
        if self.called_at.is_none() && knows_cluster(&cx.view, cx.locks) {
            let phase = cx.rng.up_to(seed_call_interval(cx.view.member_table.live_count()));
            self.called_at = Some(Mono(cx.now.mono.0.saturating_sub(phase.as_nanos() as u64)));
        }
    }

    /// The interval depends on the current cluster size, so that the survivors of a mass exit call soon.
    pub(in crate::coordination::forming) fn next_call_at(&self, view: &View<'_>, locks: &Locks) -> Mono {
        let has_tried_seeds = view.join.has_joined || view.join.started_alone;
        let is_calling = |_: &Mono| has_tried_seeds && may_call(view, locks);
        // One member always uses the minimum interval. The other members send at random times, which can leave
        // long gaps in a large cluster.
        let members =
            || if Forming::is_first_caller(view, locks) { 1 } else { view.member_table.live_count() };
        self.called_at.filter(is_calling).map_or(Mono::FAR, |at| at + seed_call_interval(members()))
    }

    /// Calls the seed addresses without a live member. If there are none, the calls stop until
    /// [`Forming::resume_calls`].
    pub(in crate::coordination::forming) fn call_seeds(&mut self, cx: &mut Context<'_>) {
        let (now, view) = (cx.now.mono, cx.view);
        let mut vacant = view.seeds.unoccupied_seed_addresses(view.member_table, usize::MAX);
        vacant.retain(|at| !view.observed.is_other_cluster_at(now, *at));
        self.called_at = (!vacant.is_empty()).then_some(now);
        for _ in 0..vacant.len().min(VACANT_SEEDS_PER_CALL_MAX) {
            cx.actions.push(Action::Call(vacant.swap_remove(cx.rng.below(vacant.len()))));
        }
    }

    /// Lets this member bootstrap a group of voters without first waiting to be called. Use it only if every
    /// member's seed knows all running members.
    pub fn skip_call_wait(&mut self) {
        self.bootstrap.skip_call_wait();
    }

    /// Whether members of an existing cluster may not have had time to contact this one.
    pub(in crate::coordination::forming) fn awaits_calls(&self, cx: &Context<'_>) -> bool {
        let (at, view) = (cx.at(), &cx.view);
        let wait = wait_for_calls(view) + self.bootstrap.handshake_wait(at, |id| view.is_known(id));
        let resumed_at = view.resumed_at.map_or(0, |resumed| view.clock.at(resumed));
        self.bootstrap.awaits_calls(at, resumed_at, wait)
            && !view.config.locks.experiment_disables(LockRule::AwaitCalls)
    }

    /// Whether this member has just started and knows no group, so that its peers may be about to bootstrap.
    pub(in crate::coordination::forming) fn may_precede_bootstrap(&self, cx: &Context<'_>) -> bool {
        cx.locks.term().is_none() && self.awaits_calls(cx)
    }

    /// Whether this member is a seed whose peers must hear of the synced member `caller`, which calls only seeds.
    pub fn must_announce(&self, cx: &Context<'_>, caller: MemberId) -> bool {
        !cx.view.is_known(caller)
            && self.may_precede_bootstrap(cx)
            && self.census(&cx.view).has(SeedState::Own)
    }

    /// Records a datagram that may come from a running member that this one has yet to admit. `is_synced` is false
    /// for a process that is only just joining.
    pub fn handle_caller(&mut self, cx: &mut Context<'_>, caller: MemberId, is_synced: bool) {
        self.bootstrap.record_caller(cx.at(), caller, |id| cx.view.is_known(id));
        if !is_synced || !self.must_announce(cx, caller) {
            return;
        }
        if self.bootstrap.take_caller_report(cx.at()) {
            let seeds = cx.view.seeds.live_seeds(cx.view.member_table);
            cx.locks.report_caller(caller, |id| !seeds.contains(&id));
        }
    }

    /// Passes a new round-trip estimate to the locks, and starts the pings if the peer is very far.
    pub fn set_round_trip(&mut self, cx: &mut Context<'_>, id: MemberId, round_trip: Option<RoundTrip>) {
        cx.locks.set_round_trip(id, round_trip);
        if round_trip.is_some_and(is_always_pinged) && self.far_seeds.deadline() == Mono::FAR {
            self.far_seeds.schedule(cx.now.mono);
        }
    }

    /// Starts pinging the far seeds if the last liveness connection to a far peer has closed. The seeds may have
    /// exited with that peer, and this member need not be connected to any of them.
    pub fn handle_connection(&mut self, cx: &mut Context<'_>, id: MemberId) {
        let (now, View { member_table, seeds, observed, .. }) = (cx.now.mono, cx.view);
        let is_disconnected = member_table.is_live(id) && !observed.witnesses(id).is_connected;
        if is_disconnected && observed.round_trip(id).is_far() {
            self.watch_seeds(cx, RoundTrip::is_far);
            self.far_seeds.schedule(now);
            self.far_seeds.start_lookups(
                now,
                observed.round_trip(id),
                seeds.live_seeds(member_table).contains(&id),
            );
        }
    }

    /// Has the host look up the seeds while all of them may have exited. No lookup is needed while a seed is near:
    /// restarted seeds find it, or its exit is confirmed in time.
    pub(in crate::coordination::forming) fn look_up_far_seeds(&mut self, cx: &mut Context<'_>) {
        let (now, view) = (cx.now.mono, &cx.view);
        if now < self.far_seeds.lookup_deadline() {
            return;
        }
        let (seeds, near) = (view.seeds.live_seeds(view.member_table), count_near_members(view));
        let are_all_far = !seeds.is_empty() && seeds.iter().all(|id| view.observed.round_trip(*id).is_far());
        self.far_seeds.schedule_next_lookup(now, |is_seed| {
            cx.rng.up_to(seed_call_interval(if is_seed { near.min(seeds.len()) } else { near }))
        });
        let has_cluster_to_offer = knows_cluster(view, cx.locks) && !view.is_leaving;
        if are_all_far && has_cluster_to_offer && !self.census(view).has(SeedState::Own) {
            cx.actions.push(Action::LookUpSeeds);
        }
    }

    fn watch_seeds(&mut self, Context { now, view, .. }: &Context<'_>, is_watched: fn(RoundTrip) -> bool) {
        for id in view.seeds.live_seeds(view.member_table) {
            let round_trip = view.observed.round_trip(id);
            if let Some(address) = view.address_of(id).filter(|_| is_watched(round_trip)) {
                self.far_seeds.watch(now.mono, address, round_trip);
            }
        }
    }

    pub(in crate::coordination::forming) fn ping_far_seeds(&mut self, cx: &mut Context<'_>) {
        let (now, view) = (cx.now.mono, cx.view);
        if now < self.far_seeds.deadline() {
            return;
        }
        self.watch_seeds(cx, is_always_pinged);
        let addresses = self.far_seeds.take_round(now);
        let is_very_far = is_always_pinged(view.observed.farthest_round_trip());
        if !addresses.is_empty() || is_very_far {
            // Only the members of one region share the work, because all others may exit with the seeds.
            let near = count_near_members(&view);
            // Members that are short of CPU all look very far from each other, and must still share it.
            let sharing =
                if is_very_far { near.max(view.member_table.live_count() / REGIONS_MAX) } else { near };
            let interval = seed_call_interval(sharing);
            // Members start together when a seed exits, so their next rounds must spread over the interval.
            let is_shared = interval > SEED_CALL_INTERVAL_MIN;
            let delay = if is_shared { cx.rng.up_to(interval) } else { cx.rng.jitter(interval, 0.1) };
            self.far_seeds.schedule(now + delay);
        }
        if may_call(&view, cx.locks) {
            addresses.into_iter().for_each(|to| cx.ping(to));
        }
    }
}
