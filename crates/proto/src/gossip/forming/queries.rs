//! What the host can read from [`Forming`].

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::types::LockRule;

use crate::coordination::forming::{Census, Forming};
use crate::gossip::Gossip;
use crate::gossip::locks::EarlierVotersWait;
use crate::shared::member::MemberId;
use crate::shared::wire::GapReport;
use crate::time::Now;

/// Why a member that needs a lock has no group of voters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapProblem {
    /// Bootstrap is manual, and no operator has bootstrapped the locks.
    Manual,
    /// Locks wait for voters from before a restart.
    EarlierVoters(EarlierVotersWait),
    /// Too few members or seeds are reachable. The text names the missing ones.
    NoQuorum(String),
}

impl Gossip {
    /// What this member knows about each of its seeds.
    pub fn seed_census(&self) -> Census {
        self.with_view(|view| self.forming.census(view))
    }

    /// See [`Forming::has_reached_cluster`].
    pub fn has_reached_cluster(&self) -> bool {
        self.with_view(|view| self.forming.has_reached_cluster(view, &self.locking.locks))
    }

    /// See [`Forming::lacks_cluster`].
    pub fn lacks_cluster(&self) -> bool {
        self.with_view(|view| self.forming.lacks_cluster(view, &self.locking.locks))
    }

    /// See [`Forming::may_serve`].
    pub fn may_serve(&self) -> bool {
        self.with_view(|view| self.forming.may_serve(view))
    }

    /// See [`Forming::may_claim`].
    pub fn may_claim(&mut self, now: Now) -> bool {
        self.with_forming(now, Forming::may_claim)
    }

    /// See [`Forming::is_first_caller`].
    pub fn is_first_caller(&self) -> bool {
        self.with_view(|view| Forming::is_first_caller(view, &self.locking.locks))
    }

    /// See [`Forming::has_lost_seeds`].
    pub fn has_lost_seeds(&self) -> bool {
        self.with_view(|view| Forming::has_lost_seeds(view, &self.locking.locks))
    }

    /// See [`Forming::has_exit_evidence`].
    pub fn has_exit_evidence(&self, id: MemberId) -> bool {
        self.with_view(|view| self.forming.has_exit_evidence(view, &self.locking.locks, id))
    }

    /// As [`Self::has_exit_evidence`], but also trusts a closed port behind NAT or a proxy, which locks must not.
    pub fn has_probably_exited(&self, id: MemberId) -> bool {
        self.detector.is_exit_witnessed(id) || self.has_exit_evidence(id)
    }

    /// The members whose processes the locks consider exited. This includes members that are only presumed to
    /// have exited, which is enough to restore a lost quorum of voters (`L15`).
    pub fn locks_exited(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.locking.locks.exited()
    }

    /// The name and address of each member that was wrongly considered exited and then answered a ping,
    /// within the last ten minutes.
    pub fn refuted_exits(&self, now: Now) -> Vec<(Arc<str>, SocketAddr)> {
        self.forming.exits().refuted(now.mono)
    }

    /// Why this member has no group of voters, if that needs an operator's attention.
    pub fn bootstrap_problem(&self) -> Option<BootstrapProblem> {
        if self.needs_manual_bootstrap() {
            return Some(BootstrapProblem::Manual);
        }
        if let Some(wait) = self.earlier_voters_wait() {
            return Some(BootstrapProblem::EarlierVoters(wait));
        }
        if !self.locking.locks.is_bootstrap_stalled() || self.locks_state().is_some() {
            return None;
        }
        self.describe_missing_voters().map(BootstrapProblem::NoQuorum)
    }

    /// Whether this member's calls have waited for a group of voters for 10 s, and one did so in the last 10 s.
    pub fn has_stalled_call(&self, now: Now) -> bool {
        self.locking.locks.is_search_stalled(self.locking.clock(now))
    }

    /// Whether a wait for earlier voters has lasted longer than a restart of all members normally takes.
    pub fn is_restart_overdue(&self, now: Now) -> bool {
        self.forming.is_restart_overdue(self.locking.clock(now))
    }

    /// Whether this member may have missed updates (`U13`).
    pub(in crate::gossip) fn is_stale(&self) -> bool {
        self.forming.missed_updates().is_stale()
            && !self.config.locks.experiment_disables(LockRule::SavedVoters)
    }

    /// Whether this member's own updates wait for a peer that can vouch for the missed ones.
    pub(in crate::gossip) fn needs_voucher(&self) -> bool {
        self.is_stale() && self.forming.missed_updates().needs_voucher(&self.member_table)
    }

    /// See [`Forming::gap_report`].
    pub(in crate::gossip) fn gap_report(&self) -> GapReport {
        let is_partial = self.health.capacity.lacks_entries();
        self.with_view(|view| self.forming.gap_report(view, &self.locking.locks, is_partial))
    }

    /// See [`Forming::blocks_updates`].
    pub(in crate::gossip) fn awaits_voters(&self) -> bool {
        self.with_view(|view| self.forming.blocks_updates(view))
    }

    /// The names of the missing voters that block updates, and how long updates have been blocked. `None` if
    /// updates can run.
    pub fn awaited_voters(&self, now: Now) -> Option<(Vec<Arc<str>>, Duration)> {
        let cold_start = self.forming.cold_start();
        let directories = cold_start
            .blocked_for(now.mono, &self.member_table)
            .map(|waited| (cold_start.missing(&self.member_table), waited));
        let processes = self.forming.missed_updates().awaited().map(|(ids, since)| {
            (ids.iter().filter_map(|id| self.name_of(*id)).collect(), now.mono.since(since))
        });
        directories.or(processes).filter(|_| self.awaits_voters())
    }

    /// How long this member has been stale, if its updates wait because all voters that it reaches are stale too.
    /// `None` if it has seen no update, or if there is no quorum.
    pub fn awaited_catch_up(&self, now: Now) -> Option<Duration> {
        let missed = self.forming.missed_updates();
        let waits = self.needs_voucher()
            && missed.has_seen_update()
            && self.locks_state().is_some_and(|state| state.can_decide);
        missed.stale_for(now.mono).filter(|_| waits)
    }

    /// The time since updates resumed without voters that may have had newer values, and had no storage. `None`
    /// after an hour.
    pub fn updates_lost(&self, now: Now) -> Option<Duration> {
        self.forming.missed_updates().lost_ago(now.mono)
    }

    /// Explains to the user why atomic updates cannot run, for example which voters are missing. `None` if
    /// there is no known problem.
    pub fn updates_problem(&self, now: Now) -> Option<String> {
        if let Some((names, _)) = self.awaited_voters(now) {
            let names = names.join(", ");
            return Some(format!(
                "updates wait for {names}, which may have newer values; reconnect that member, start it with its \
                 directory, or call forceLeave for it; if it starts only once this member is ready, as in an \
                 ordered StatefulSet, start the members in parallel"
            ));
        }
        let merging = "updates wait until the members have merged their stored data";
        let stale = "updates wait until a voter has caught up after an outage; check health() on the voters";
        let wait = self.awaits_voters().then_some(merging).or(self.needs_voucher().then_some(stale));
        self.describe_missing_quorum().or_else(|| wait.map(str::to_owned))
    }
}
