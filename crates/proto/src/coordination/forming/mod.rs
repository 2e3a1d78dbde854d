//! Forms a cluster: decides when a member may found one, bootstrap a group of voters or claim, which processes
//! have exited, and whom to wait for after a restart. `docs/protocol/forming.md` states the order of evidence.
//!
//! [`Forming`] reads a [`View`] of the members and seeds, drives the locks, and returns [`Action`]s.

mod absences;
mod seeds;
mod view;
mod voters;

use std::collections::BTreeMap;

use hearsay_locks::types::Time;
use hearsay_locks::{Body, LockMessage, Locks};

use crate::shared::config::Config;
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::saved_rows::Write;
use crate::time::{Mono, Now, Second};
pub use absences::cold_start::ColdStart;
pub use absences::missed_updates::MissedUpdates;
pub use seeds::census::{Census, SeedState};
use seeds::far_seeds::FarSeeds;
use seeds::founding::Founding;
use seeds::memory::Memory;
use seeds::objections::Objections;
pub use seeds::objections::Sign;
use seeds::ports::SeedChecks;
use seeds::silent_seeds::SilentSeeds;
pub use view::{Action, Context, LockClock, Observations, View};
use voters::absent_voters::AbsentVoters;
use voters::bootstrap::{BootstrapPolicy, DiskWait};
pub use voters::exits::{ExitDetector, Witnesses};
use voters::recovery::Recovery;
pub use voters::recovery::{RecoveryCall, RecoveryPlan, RecoveryStatus};
use voters::resumption::{LastVoters, Report};
use voters::saved_term::SavedTerms;

/// The state machine that forms a cluster.
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct Forming {
    founding: Founding,
    memory: Memory,
    objections: Objections,
    bootstrap: BootstrapPolicy,
    disk_wait: DiskWait,
    ports: SeedChecks,
    /// When this member last called its seeds; `None` while it has none to call.
    called_at: Option<Mono>,
    /// When a lone member next tries its seeds from new ports.
    next_flows_at: Mono,
    silent_seeds: SilentSeeds,
    far_seeds: FarSeeds,
    exits: ExitDetector,
    absent: AbsentVoters,
    saved_term: SavedTerms,
    last_voters: LastVoters,
    /// With `deploymentSize`, when the last datagram of each voter arrived.
    voters_heard_at: BTreeMap<MemberId, Time>,
    /// The storage directories that may hold updates that this member lacks.
    cold_start: ColdStart,
    missed: MissedUpdates,
    recovery: Recovery,
}

impl Forming {
    pub fn new(config: &Config, now: Now) -> Forming {
        Forming {
            founding: Founding::default(),
            memory: Memory::default(),
            objections: Objections::new(config),
            bootstrap: BootstrapPolicy::default(),
            disk_wait: DiskWait::new(now),
            ports: SeedChecks::default(),
            called_at: None,
            next_flows_at: Mono(0),
            silent_seeds: SilentSeeds::default(),
            far_seeds: FarSeeds::default(),
            exits: ExitDetector::new(config),
            absent: AbsentVoters::default(),
            saved_term: SavedTerms::default(),
            last_voters: LastVoters::default(),
            voters_heard_at: BTreeMap::new(),
            cold_start: ColdStart::default(),
            missed: MissedUpdates::default(),
            recovery: Recovery::default(),
        }
    }

    /// Restores a row of the storage directory. Rows can come in any order.
    pub fn restore(&mut self, now: Mono, row: &Write) {
        // A new cluster can have voters seconds before it has an ID.
        let has_voted = matches!(row, Write::Vote { saved, .. } if saved.vote.group != 0);
        if has_voted || matches!(row, Write::Clusters(ids) if !ids.is_empty()) {
            self.objections.remembers_cluster = true;
            self.objections.is_restarting = true;
        }
        self.saved_term.restore(row);
        self.cold_start.restore(now, row);
    }

    /// The other process instances that this member knows.
    pub fn exits(&self) -> &ExitDetector {
        &self.exits
    }

    /// The storage directories that this member saves or waits for.
    pub fn cold_start(&self) -> &ColdStart {
        &self.cold_start
    }

    /// Whether this member may have missed updates.
    pub fn missed_updates(&self) -> &MissedUpdates {
        &self.missed
    }

    /// When [`Forming::handle_timeout`] is due. This includes the timers of the locks.
    pub fn deadline(&self, view: &View<'_>, locks: &Locks) -> Mono {
        let cold_start = self.cold_start_deadline(view, locks);
        self.founds_at(view)
            .min(self.locks_deadline(view, locks))
            .min(self.next_call_at(view, locks))
            .min(self.silent_seeds.deadline())
            .min(self.objections.deadline())
            .min(self.absent_voters_deadline(view, locks))
            .min(self.saved_term.sharing_deadline(locks))
            .min(self.directories_deadline(view, locks))
            .min(cold_start)
            .min(self.missed.deadline())
    }

    /// Runs the timers that are due, including those of the locks.
    pub fn handle_timeout(&mut self, cx: &mut Context<'_>) {
        let now = cx.now.mono;
        self.objections.expire_signs(now);
        if self.founds_at(&cx.view) <= now {
            // The other timers must see this member as synced.
            return cx.actions.push(Action::Found);
        }
        if self.locks_deadline(&cx.view, cx.locks) <= now {
            self.run_lock_timers(cx);
        }
        if self.next_call_at(&cx.view, cx.locks) <= now {
            self.call_seeds(cx);
        }
        self.silent_seeds.ping(cx);
        if self.absent_voters_deadline(&cx.view, cx.locks) <= now {
            self.poll_for_absent_voters(cx);
        }
        if self.saved_term.sharing_deadline(cx.locks) <= now {
            self.share_saved_term(cx);
        }
        if self.directories_deadline(&cx.view, cx.locks) <= now {
            self.poll_for_directories(cx);
        }
        if self.cold_start_deadline(&cx.view, cx.locks) <= now {
            self.run_cold_start_timer(cx);
        }
        if self.missed.deadline() <= now {
            self.check_gap(cx);
        }
    }

    fn locks_deadline(&self, view: &View<'_>, locks: &Locks) -> Mono {
        let due = view.clock.deadline(locks.deadline().min(self.exits.deadline(locks)));
        due.min(self.far_seeds.deadline()).min(self.far_seeds.lookup_deadline())
    }

    fn run_lock_timers(&mut self, cx: &mut Context<'_>) {
        self.update_locks(cx);
        self.with_exits(cx, |exits, cx| exits.handle_timeout(cx));
        let checks = self.exits.take_port_checks(cx.at(), cx.locks);
        cx.actions.extend(checks.into_iter().map(Action::CheckPorts));
        cx.locks.handle_timeout(cx.at());
        self.search_open_seeds(cx);
        self.ping_far_seeds(cx);
        self.look_up_far_seeds(cx);
    }

    /// Passes a peer's message to the locks.
    pub fn handle_lock_message(&mut self, cx: &mut Context<'_>, from: MemberId, message: LockMessage) {
        if let Body::Caller { id } = message.body {
            return self.bootstrap.record_caller(cx.at(), id, |id| cx.view.is_known(id));
        }
        self.update_locks(cx);
        if cx.locks.is_bootstrap_query(from, &message) {
            // A member that has joined through another seed would contact these only after many seconds (`J4`).
            cx.actions.extend(self.ports.addresses().map(Action::Search));
            if cx.locks.lacks_group() {
                // Seeds that turn out to be stopped do not count, which may let this member agree.
                cx.locks.request_seed_check(cx.at());
            }
        }
        if matches!(message.body, Body::Ask { .. }) {
            self.report_saved_term(cx, from);
            if cx.locks.term().is_some_and(|term| term.group != message.group) {
                self.introduce_voters(cx, from);
            }
        }
        if let Body::Ask { bootstrap_at: Some(asked), .. } = message.body {
            self.report_directories(cx, from, Report::BootstrapReply { asked });
        }
        let had_term = cx.locks.term().is_some();
        cx.locks.handle(cx.at(), from, message);
        if !had_term && cx.locks.term().is_some() {
            self.resume_calls(cx);
        }
    }

    /// Records that this member's entries match those of `peer` in the snapshot of second `settled`. See
    /// [`ColdStart::record_match`] for `proven`.
    pub fn record_match(
        &mut self,
        now: Now,
        peer: MemberId,
        settled: Second,
        proven: Second,
        member_table: &MemberTable,
    ) {
        self.disk_wait.record_match(now.mono, peer, settled);
        self.missed.record_match(now, peer, proven, member_table);
        self.cold_start.record_match(peer, settled, proven);
    }
}
