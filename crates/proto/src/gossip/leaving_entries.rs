//! Connects [`LeavingEntries`](crate::replication::leaving_entries::LeavingEntries) to the store and the send
//! queue. A leaving member uses it to make sure that a remaining member has its writes (`J5`).

use std::time::Duration;

use super::Gossip;
use super::inbound::Sender;
use super::retention::writer_of;
use crate::replication::leaving_entries::StoredEntries;
use crate::shared::budget::Class;
use crate::shared::config::RepairRule;
use crate::shared::entry::{Entry, NAMESPACED, Version};
use crate::shared::member::{CAPABILITIES, MemberId};
use crate::shared::member_table::MemberTable;
use crate::shared::output::Event;
use crate::shared::record::{Record, RumorId};
use crate::shared::replica::Known;
use crate::shared::wire::{GapReport, HOP_COLD, Message};
use crate::state::store::Store;
use crate::time::{Now, Second};

/// Prefix of the namespaces in which hearsay keeps its own records, such as the announcements of leaders.
const INTERNAL_NAMESPACES: &[u8] = b"hearsay/";

/// The store, together with the member table that resolves the writers of its entries.
struct Entries<'a>(&'a Store, &'a MemberTable);

impl StoredEntries for Entries<'_> {
    fn ids_from(&self, from: Second, filter: impl Fn(Version) -> bool) -> impl Iterator<Item = RumorId> {
        self.0.ids_from(from, filter)
    }

    fn versions_of(&self, id: RumorId) -> impl Iterator<Item = Version> {
        self.0.versions_of(id)
    }

    fn is_current(&self, id: RumorId) -> bool {
        self.0.known(id) == Known::Yes
    }

    fn matters_after_leave(&self, id: RumorId) -> bool {
        self.0.find(id).is_some_and(|entry| {
            let name = entry.key.strip_prefix(NAMESPACED);
            let is_internal = name.is_some_and(|name| name.starts_with(INTERNAL_NAMESPACES));
            // A leader that steps down deletes its ephemeral announcement.
            if entry.tombstone { !is_internal } else { !entry.is_ephemeral() }
        })
    }

    fn writer_of(&self, version: Version) -> MemberId {
        writer_of(version, self.1)
    }

    fn is_written_by(&self, version: Version, id: MemberId) -> bool {
        version.is_written_by(id)
    }
}

impl Gossip {
    /// Starts offloading this member's writes to a peer. `timeout` is the time limit of the whole leave.
    pub(super) fn begin_offload(&mut self, now: Now, timeout: Duration) {
        if !self.config.anti_entropy.experiment_disables(RepairRule::Offload) {
            self.leaving_entries.begin(now.mono, timeout, &self.member_table);
            self.drive_offload(now);
        }
    }

    /// Stops offloading this member's writes to a peer, and notifies the user if unconfirmed writes may be
    /// lost.
    pub(super) fn end_offload(&mut self) {
        let entries = Entries(&self.store, &self.member_table);
        let is_isolated = !self.leaving_entries.target().is_some_and(|id| self.member_table.is_alive(id));
        // Saved writes replicate after the next start.
        let is_stranded =
            !self.persistence.is_on() && self.with_view(|view| self.forming.waits_for_seeds(view));
        let Some(writes) =
            self.leaving_entries.finish(&self.member_table, &entries, self.join.is_joining() || is_stranded)
        else {
            return;
        };
        self.transfer.reserve_for(None);
        if writes > 0 {
            self.emit(Event::WritesUnconfirmed { writes: writes as u64, is_isolated });
        }
    }

    pub(super) fn offload_timeout(&mut self, now: Now) {
        if self.leaving_entries.is_running() {
            self.drive_offload(now);
        }
        if self.leaving_entries.has_timed_out(now.mono) {
            self.end_offload();
        }
        self.continue_leave(now);
    }

    /// Reports a newly stored entry to the offload, which may have to pass it on before this member leaves.
    pub(super) fn notify_offload_of_entry(&mut self, now: Now, entry: &Entry, id: RumorId) {
        self.leaving_entries.handle_entry(
            now,
            entry,
            id,
            &self.member_table,
            &Entries(&self.store, &self.member_table),
        );
    }

    /// Handles a POLL with which a leaving peer may be offloading its writes to this member. Returns true
    /// if this member declined because it is leaving too.
    pub(super) fn handle_offload_poll(&mut self, from: MemberId, ids: &[RumorId]) -> bool {
        let (entries, is_leaving) = (Entries(&self.store, &self.member_table), self.leave.has_begun());
        let Some(busy) =
            self.leaving_entries.handle_poll(from, ids, is_leaving, &self.member_table, &entries)
        else {
            return false;
        };
        self.post(from, busy, Class::Members);
        true
    }

    /// Handles a leaving peer's offer to close this member's gap (`U14`).
    pub(super) fn handle_catch_up_offer(
        &mut self,
        now: Now,
        from: Sender<'_>,
        finished: u32,
        mut report: GapReport,
    ) {
        if from.is_stale && !report.is_stale {
            // The peer has noticed an absence of its own since the offload began.
            report.term = None;
        }
        self.with_forming(now, |forming, cx| forming.handle_catch_up_offer(cx, from.id, finished, &report));
    }

    /// Handles a stale peer's response to that offer.
    pub(super) fn handle_catch_up_want(&mut self, now: Now, from: MemberId, gap: u32) {
        let (report, entries) = (self.gap_report(), Entries(&self.store, &self.member_table));
        self.leaving_entries.handle_catch_up_want(now.mono, from, gap, report, &entries);
    }

    /// Asks the offload target which entries it has, and offers it the missing ones, as far as the bandwidth
    /// limit allows. These messages count as membership traffic, because the entries themselves use up the
    /// other traffic classes.
    fn drive_offload(&mut self, now: Now) {
        let previous = self.leaving_entries.target();
        let wait = self.detector.response_wait(previous);
        let entries = Entries(&self.store, &self.member_table);
        self.leaving_entries.review_target(
            now.mono,
            wait,
            &self.member_table,
            self.detector.round_trips(),
            &entries,
            &mut self.rng,
        );
        if let Some(to) = self.leaving_entries.target().filter(|&to| Some(to) != previous) {
            // The target recognises an offload by this member's current record, which may have just changed.
            let me = self.member_table.me();
            if me.profile.revision & !CAPABILITIES > 0 {
                let record = Message::Record { hop: HOP_COLD, record: Record::Member(me) };
                self.post_together(now, to, vec![record], Class::Members);
            }
        }
        let wait = self.detector.response_wait(self.leaving_entries.target());
        // Require bandwidth for twice the payload, to leave enough for headers and other messages to the same
        // peer.
        let payload = self.config.base_max_payload();
        while self.budget.allows(now.mono, Class::Members, payload, payload)
            && let Some((to, messages)) =
                self.leaving_entries.poll_request(now.mono, wait, &Entries(&self.store, &self.member_table))
        {
            self.post_together(now, to, messages, Class::Members);
        }
        let (report, wait) = (self.gap_report(), self.detector.response_wait(None));
        let voters = self.locking.locks.term().map_or(&[][..], |term| &term.voters);
        for (to, offer) in
            self.leaving_entries.take_catch_up_offers(now.mono, wait, &report, voters, &self.member_table)
        {
            self.post(to, offer, Class::Detector);
        }
        self.transfer.reserve_for(self.leaving_entries.schedule(now.mono));
    }
}
