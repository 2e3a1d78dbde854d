//! Offloads the entries of all writers to stale peers, which could otherwise not tell whether this member has left
//! with updates that they missed (`U14`).
//!
//! This member sends CATCH_UP_OFFER, and the peer names its gap in CATCH_UP_WANT. Once the peer has confirmed all
//! entries, a second offer names that gap as finished.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::target::OffloadTarget;
use super::{LeavingEntries, StoredEntries, silence_max};
use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::{GapReport, Message};
use crate::time::Mono;

/// Maximum number of peers that get an offer. They can then vouch for any others.
const PEERS_MAX: usize = 5;
/// A peer that may lack more entries is left to anti-entropy, because a leave is too short to confirm them.
const ENTRIES_MAX: usize = 65_536;

struct CatchUp {
    target: OffloadTarget,
    /// The peer's number for its gap; 0 until it has answered.
    gap: u32,
    /// What this member could vouch for when it listed the entries.
    report: GapReport,
    offer_at: Mono,
}

impl CatchUp {
    fn new(now: Mono, id: MemberId, gap: u32, report: GapReport) -> CatchUp {
        CatchUp { target: OffloadTarget::new(now, id), gap, report, offer_at: now }
    }
}

#[derive(Default)]
pub(super) struct CatchUps {
    running: BTreeMap<MemberId, CatchUp>,
    tried: BTreeSet<MemberId>,
}

impl CatchUps {
    pub fn is_pending(&self) -> bool {
        !self.running.is_empty()
    }

    pub fn targets(&mut self) -> impl Iterator<Item = &mut OffloadTarget> {
        self.running.values_mut().map(|catch_up| &mut catch_up.target)
    }
}

impl LeavingEntries {
    /// Records whether the sender of a datagram is stale and has room to catch up.
    pub fn record_sender(&mut self, id: MemberId, is_stale: bool) {
        if !is_stale {
            self.stale_peers.remove(&id);
            return;
        }
        self.stale_peers.insert(id);
        if let Some(active) = self.active.as_mut().filter(|active| !active.catch_ups.tried.contains(&id)) {
            active.check_at = Mono(0);
        }
    }

    /// Starts and ends the catch-ups of stale peers, of `voters` first, and returns the offers that are due. `wait` is
    /// the response timeout.
    pub fn take_catch_up_offers(
        &mut self,
        now: Mono,
        wait: Duration,
        report: &GapReport,
        voters: &[MemberId],
        member_table: &MemberTable,
    ) -> Vec<(MemberId, Message)> {
        let Some(active) = self.active.as_deref_mut() else { return Vec::new() };
        let has_time = active.delays_leave_until.is_some_and(|until| now < until);
        let is_needed = |id: &MemberId| {
            has_time
                && self.stale_peers.contains(id)
                && member_table.is_live(*id)
                && !active.leaving.contains(id)
        };
        let CatchUps { running, tried } = &mut active.catch_ups;
        running.retain(|id, catch_up| is_needed(id) && now < catch_up.target.answered_at + silence_max(wait));
        for &id in voters.iter().chain(&self.stale_peers) {
            if tried.len() < PEERS_MAX && is_needed(&id) && tried.insert(id) {
                running.insert(id, CatchUp::new(now, id, 0, report.clone()));
            }
        }
        let due = running
            .values_mut()
            .filter(|catch_up| catch_up.target.has_confirmed_all() && catch_up.offer_at <= now);
        due.map(|catch_up| {
            catch_up.offer_at = now + wait;
            let report = Box::new(catch_up.report.clone());
            (catch_up.target.id, Message::CatchUpOffer { finished: catch_up.gap, report })
        })
        .collect()
    }

    /// Handles a peer's response to an offer. A new `gap` restarts the catch-up, and 0 ends it.
    pub fn handle_catch_up_want(
        &mut self,
        now: Mono,
        from: MemberId,
        gap: u32,
        report: GapReport,
        entries: &impl StoredEntries,
    ) {
        let Some(active) = self.active.as_deref_mut() else { return };
        let running = &mut active.catch_ups.running;
        let Some(previous) = running.get(&from) else { return };
        if gap != 0 && gap == previous.gap {
            return;
        }
        // While the peer is still absent, each of its responses names a new gap. Restarts therefore keep the pace
        // of retries.
        let offer_at = if previous.gap == 0 { now } else { previous.offer_at };
        running.remove(&from);
        active.check_at = now;
        if gap == 0 {
            return;
        }
        let mut catch_up = CatchUp { offer_at, ..CatchUp::new(now, from, gap, report) };
        let mut ids = entries.ids_from(self.matches.first_missing_second(|id| id == from), |_| true);
        ids.by_ref().take(ENTRIES_MAX).for_each(|id| catch_up.target.add(now, id));
        if ids.next().is_none() {
            running.insert(from, catch_up);
        }
    }
}
