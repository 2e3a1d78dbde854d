//! Applies the census to what needs a whole cluster: the first lock (`L17`), the first claim (`C0`) and backups.

use std::net::SocketAddr;
use std::time::Duration;

use hearsay_locks::types::{LockRule, MS, Time};
use hearsay_locks::{Joined, Locks, Vacancy};

use super::bootstrap::ESTABLISHED_AGE;
use super::exits::is_port_refusal_trusted;
use crate::coordination::forming::{Action, Census, Context, Forming, SeedState, View};
use crate::shared::output::SeedCheck;
use crate::time::Mono;

/// How long claims wait for DNS to list a seed. Resolvers such as CoreDNS repeat "no such name" for 30 s.
const NEGATIVE_CACHE_WAIT: Duration = Duration::from_secs(45);

/// Time within which members that restart together normally meet.
const RESTART_TIME: Time = 10_000 * MS;

pub(in crate::coordination::forming) fn trusts_refusal(view: &View<'_>, seed: SocketAddr) -> bool {
    is_port_refusal_trusted(seed, &view.member_table.me().profile, view.observed.has_interface(seed.ip()))
        || view.config.locks.experiment_disables(LockRule::LocalRefusal)
}

fn has_established_seed(View { member_table, seeds, .. }: &View<'_>) -> bool {
    let before = member_table.me().profile.generation.0.saturating_sub(ESTABLISHED_AGE / MS);
    seeds
        .live_seeds(member_table)
        .into_iter()
        .filter_map(|id| member_table.profile(id))
        .any(|seed| seed.generation.0 < before)
}

impl Forming {
    /// What this member knows about each of its seeds.
    pub fn census(&self, view: &View<'_>) -> Census {
        Census::take(view, |at| {
            if self.ports.is_vacant_for_locks(at) && trusts_refusal(view, at) {
                SeedState::Stopped
            } else if self.ports.is_vacant_for_readiness(at) {
                SeedState::Refusing
            } else {
                SeedState::Silent
            }
        })
    }

    /// Records that a join has finished, with or without a seed's response.
    pub fn handle_join_end(&mut self, cx: &mut Context<'_>) {
        if self.bootstrap.joined_at() == 0 {
            self.recall_last_vote(&cx.view, cx.locks);
        }
        self.bootstrap.record_join_end(cx.at());
    }

    /// Records that a lookup has returned new addresses.
    pub fn handle_new_seeds(&mut self, cx: &mut Context<'_>) {
        self.bootstrap.record_new_seeds(cx.at(), cx.view.join.is_synced);
    }

    /// Remembers whether more than half of the seeds are members. Call it before and after the seeds change, and
    /// when this member becomes synced.
    pub fn record_census(&mut self, Context { view, .. }: &mut Context<'_>) {
        if view.join.is_synced {
            self.objections.record_cluster();
        }
        if !self.bootstrap.has_seen_majority() {
            let census = self.census(view);
            self.bootstrap.record_census(&census, view.join.is_synced);
        }
    }

    /// Whether more than half of the current seeds have been members at one time.
    pub fn has_seen_majority(&self) -> bool {
        self.bootstrap.has_seen_majority()
    }

    /// Whether this member has reached the cluster that its seeds name: it has seen more than half of them, or
    /// knows a group of voters.
    pub fn has_reached_cluster(&self, view: &View<'_>, locks: &Locks) -> bool {
        if locks.term().is_some() {
            return true;
        }
        if view.join.is_synced && self.bootstrap.has_met_cluster() {
            return true;
        }
        if self.is_founding_forbidden(view) {
            return false;
        }
        self.has_seen_majority() || self.census(view).has_majority(view.join.is_synced)
    }

    /// Whether this member has no peers, or has found only processes on its own machine and no other seed.
    pub fn lacks_cluster(&self, view: &View<'_>, locks: &Locks) -> bool {
        if view.member_table.live_count() <= 1 || view.join.is_held {
            return true;
        }
        if self.has_reached_cluster(view, locks) {
            return false;
        }
        let ip = view.member_table.me().address().ip();
        if view.member_table.live_profiles().any(|profile| profile.address.ip() != ip) {
            return false;
        }
        let state = |at| if trusts_refusal(view, at) { SeedState::Stopped } else { SeedState::Silent };
        let census = Census::take(view, state);
        !census.has(SeedState::Live) && !census.missing().is_empty()
    }

    /// Continues the search for the members at the seeds. Returns whether it has probably found them all.
    pub fn has_met(&mut self, cx: &mut Context<'_>) -> bool {
        self.update_search(cx);
        self.bootstrap.has_met()
    }

    /// Keeps checking the ports of the seeds until their members have been found.
    fn update_search(&mut self, cx: &mut Context<'_>) {
        if self.bootstrap.has_met() {
            return;
        }
        cx.locks.request_seed_check(cx.at());
        self.update_bootstrap_evidence(cx);
        let View { member_table, seeds, .. } = cx.view;
        let is_member = |seed| seeds.live_at(seed, member_table).is_some();
        let refused_at = (!self.ports.is_empty()).then(|| self.ports.all_refused_at(is_member));
        let census = self.census(&cx.view);
        self.bootstrap.record_search(cx.at(), &census, refused_at, cx.view.config);
    }

    /// Continues the waits for the members that may know of earlier claims (`C0`). Returns whether they are over.
    pub fn may_claim(&mut self, cx: &mut Context<'_>) -> bool {
        self.update_claim_waits(cx);
        self.bootstrap.may_claim()
    }

    fn update_claim_waits(&mut self, cx: &mut Context<'_>) {
        if self.bootstrap.may_claim() {
            return;
        }
        self.update_search(cx);
        if !self.bootstrap.has_met() || self.awaits_listing(cx.now.mono, &cx.view, cx.locks) {
            return;
        }
        let (now, view) = (cx.now.mono, &cx.view);
        let (census, is_new) = (self.census(view), !has_established_seed(view));
        // Workers of earlier starts stay saved for a day. A single machine must not wait for them each time.
        let successors = if is_new {
            view.seeds.successors(view.member_table, census.has_several_seeds(), &self.memory.left)
        } else {
            Vec::new()
        };
        cx.actions.extend(self.disk_wait.take_comparisons(now, &successors).into_iter().map(Action::Compare));
        // The member that bootstrapped a group has already waited for calls.
        let awaits_calls = is_new && self.may_precede_bootstrap(cx);
        let awaits_disks = self.disk_wait.is_waiting(now, &successors);
        self.bootstrap.record_claim_waits(&census, awaits_calls, awaits_disks);
    }

    /// Whether the first claim waits, because DNS may be hiding the other members behind a cached "no such name".
    pub fn awaits_listing(&self, now: Mono, view: &View<'_>, locks: &Locks) -> bool {
        let since = view.seeds.unlisted_since();
        if now < since || self.bootstrap.may_claim() {
            return false;
        }
        let knows_cluster = self.has_seen_majority() || locks.term().is_some();
        if knows_cluster || view.seeds.has_found_peer(view.member_table) {
            return false;
        }
        // A directory that remembers other hosts shows that the empty answer is wrong, however long it lasts.
        now < since + NEGATIVE_CACHE_WAIT || self.memory.count_hosts(view) > 1
    }

    /// Reports to the locks whether this member may bootstrap a group. Call it before each lock request, because
    /// a lone member may bootstrap during that call.
    pub fn update_locks(&mut self, cx: &mut Context<'_>) {
        let is_bootstrapping = cx.locks.needs_unknown_seeds_at(cx.at());
        self.memory.was_last_voter &= is_bootstrapping;
        let counts = is_bootstrapping && !self.presumes_seeds_dead(cx);
        let unknown_seeds = if counts { self.unknown_seeds(&cx.view).len() } else { 0 };
        self.update_bootstrap_evidence(cx);
        let joined = self.join_progress(cx);
        cx.locks.set_joined(joined, unknown_seeds);
    }

    /// Whether missing seeds do not count, because `locks.presumeDeadAfterMs` has passed since the join (`L14`).
    pub(super) fn presumes_seeds_dead(&self, cx: &Context<'_>) -> bool {
        self.bootstrap.presumes_seeds_dead(cx.at(), cx.view.config.locks.presume_dead_after)
    }

    /// The seeds that are no live members, but at which a process may be running. During a DNS outage, a name stands
    /// for its last addresses.
    pub fn missing_seeds(&self, view: &View<'_>) -> Vec<String> {
        let mut missing = self.census(view).missing();
        missing.retain(|seed| !view.seeds.last_listed_only_members(seed, view.member_table));
        missing
    }

    /// Whether [`RESTART_TIME`] has passed since the join.
    pub fn is_restart_overdue(&self, at: Time) -> bool {
        at >= self.bootstrap.joined_at() + RESTART_TIME
    }

    /// The seeds that this member has never seen as members, but at which a process may be running.
    pub fn unknown_seeds(&self, view: &View<'_>) -> Vec<String> {
        let mut unknown = self.census(view).missing();
        if !unknown.is_empty() {
            let (me, known) = (view.member_table.me().address(), self.exits.addresses().collect());
            unknown.retain(|seed| !view.seeds.is_known(me, seed, &known));
        }
        unknown
    }

    /// Updates what [`Forming::join_progress`] reads: the seeds whose ports are checked, the census and the last voters.
    fn update_bootstrap_evidence(&mut self, cx: &mut Context<'_>) {
        let view = cx.view;
        if cx.locks.lacks_group_at(cx.at()) {
            self.ports.set(view.addresses_to_find());
            let is_name = |seed: &String| seed.parse::<SocketAddr>().is_err();
            let has_unresolved = !view.seeds.are_resolved() && self.unknown_seeds(&view).iter().any(is_name);
            self.ports.set_unresolved(has_unresolved);
        }
        if !self.is_founding_forbidden(&view) {
            if cx.locks.term().is_some() {
                self.objections.is_restarting = false;
            } else {
                self.record_census(cx);
            }
        }
        self.prepare_resumption(cx);
    }

    /// Whether this member may bootstrap a group of voters, or agree to a peer's bootstrap. Even a resumption or an
    /// operator's bootstrap needs more than half of the seeds that may be running.
    fn may_bootstrap(&self, cx: &Context<'_>) -> bool {
        // A member expects more peers, or has a sign of a cluster that it cannot join (`J11`).
        if self.is_founding_forbidden(&cx.view) {
            return false;
        }
        // The remaining waits apply only until this member knows its first group.
        if cx.locks.term().is_some() {
            return true;
        }
        // Too few members have met since this one restarted from disk.
        if self.awaited_for_locks(&cx.view).is_some() {
            return false;
        }
        if self.has_seen_majority() {
            return true;
        }
        // Only `locks.presumeDeadAfterMs` lets a minority of the seeds continue (`L14`).
        cx.view.join.is_synced && self.presumes_seeds_dead(cx)
    }

    /// The progress of the join and the results of the port checks, from which the locks decide whether to bootstrap
    /// a group of voters.
    fn join_progress(&self, cx: &Context<'_>) -> Joined {
        let view = cx.view;
        let View { member_table, seeds, .. } = view;
        let (joining_members, vacancy) = if cx.locks.needs_seed_check() {
            self.ports.summarize_results(
                |seed| seeds.live_at(seed, member_table),
                |seed| trusts_refusal(&view, seed),
            )
        } else {
            (Vec::new(), Vacancy::Unknown)
        };
        // A lone member delays its readiness, because its seeds might still start. Locks need not wait for that if
        // all seeds were found closed after the join.
        let are_seeds_closed =
            seeds.are_resolved() && matches!(vacancy, Vacancy::At(at) if at > self.bootstrap.joined_at());
        let is_alone = member_table.live_count() == 1 && are_seeds_closed;
        let may_bootstrap = self.may_bootstrap(cx);
        let is_presumed = self.presumes_seeds_dead(cx) && !cx.locks.is_bootstrap_manual();
        let is_rule_disabled = view.config.locks.experiment_disables(LockRule::EverySeed)
            || view.config.locks.experiment_disables(LockRule::SavedVoters);
        let needs_seeds = cx.locks.lacks_group() && !is_presumed && !is_rule_disabled;
        // Unlike this member's readiness, `ready` does not wait for unresponsive seeds, because the locks wait for
        // those themselves before they bootstrap.
        let has_state = view.join.is_synced_or_matched && !view.join.is_held;
        Joined {
            ready: may_bootstrap && (has_state || is_alone),
            objects: !may_bootstrap && !view.config.locks.experiment_disables(LockRule::OwnCensus),
            at: self.bootstrap.joined_at(),
            awaits_calls: self.awaits_calls(cx),
            lacks_seeds: needs_seeds && !self.missing_seeds(&view).is_empty(),
            seeds: if needs_seeds { Vec::from_iter(seeds.live_seeds(member_table)) } else { Vec::new() },
            is_on_network: !member_table.me().address().ip().is_loopback(),
            sees_all: self.ports.sees_all(),
            are_all_back: self.are_all_back(&view, cx.locks),
            missing_voters_heard_at: self.missing_voters_heard_at(&view, cx.locks),
            vacancy,
            joining_members,
            resumption: self.resumption(&view, cx.locks),
            must_resume: !is_presumed && self.must_resume(&view, cx.locks),
        }
    }

    /// The addresses whose ports the host must check, because the locks or this member's readiness depend on
    /// whether a process runs there. Call it after each input.
    pub fn take_port_checks(&mut self, cx: &mut Context<'_>) -> Vec<SeedCheck> {
        let is_join_waiting = self.waits_for_seeds(&cx.view);
        if is_join_waiting && cx.locks.term().is_none() {
            self.ports.set(cx.view.addresses_to_find());
            let census = self.census(&cx.view);
            self.record_vacancy(cx.now.mono, &census);
        }
        let is_lock_waiting = cx.locks.needs_seed_check();
        if !is_lock_waiting && !is_join_waiting {
            return Vec::new();
        }
        self.ports.take_checks(cx.at(), is_lock_waiting)
    }

    /// While a lock request waits for seeds, tries to join the seeds whose ports were not found closed. Members
    /// that started at the same moment may have formed separate clusters. The lock would otherwise wait until a
    /// periodic contact merges them (`J4`).
    pub fn search_open_seeds(&mut self, cx: &mut Context<'_>) {
        if cx.locks.needs_seed_check() {
            let open = self.ports.take_possibly_running_seeds(cx.at());
            cx.actions.extend(open.into_iter().map(Action::Search));
        }
    }

    /// Handles a port check that found an address that accepts connections and closes them, like a proxy without a
    /// backend.
    pub fn handle_empty_proxy(&mut self, check: SeedCheck) {
        self.ports.handle_closed(check);
    }

    /// Handles a port check that found both the UDP and the TCP port closed.
    pub fn handle_ports_closed(&mut self, cx: &mut Context<'_>, check: SeedCheck) {
        self.with_exits(cx, |exits, cx| exits.handle_ports_closed(cx, check.at));
        if !check.is_tcp_enough && trusts_refusal(&cx.view, check.at) {
            self.saved_term.handle_ports_closed(check.at);
        }
        if cx.view.config.locks.experiment_disables(LockRule::PortsProveNothing) {
            self.trust_closed_ports(cx, check.at);
        }
        if !check.is_tcp_enough && self.ports.handle_refused(check) {
            self.run_lock_timers(cx);
        }
    }
}
