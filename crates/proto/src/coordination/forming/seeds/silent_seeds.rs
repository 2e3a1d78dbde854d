//! Pings the seeds that have stopped responding but are still listed as live (`L17`).
//!
//! Only seeds without a live member are called. A seed's host can reboot before the seed is declared dead.
//! The pings make the new process wait for this member.

use std::collections::BTreeMap;

use hearsay_locks::types::LockRule;

use super::calls::{SEED_CALL_INTERVAL_MIN, may_call};
use crate::coordination::forming::{Context, Forming};
use crate::shared::member::MemberId;
use crate::time::Mono;

/// Maximum number of seeds that a member pings. Further ones are added at their next probe, if there is room.
const SILENT_SEEDS_MAX: usize = 8;

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(in crate::coordination::forming) struct SilentSeeds {
    /// When each seed is pinged next.
    due: BTreeMap<MemberId, Mono>,
}

impl SilentSeeds {
    pub fn deadline(&self) -> Mono {
        self.due.values().copied().min().unwrap_or(Mono::FAR)
    }

    /// Pings the seeds that are due, and drops those that are no longer silent.
    pub fn ping(&mut self, cx: &mut Context<'_>) {
        let (now, view) = (cx.now, cx.view);
        let may_call =
            may_call(&view, cx.locks) && !view.config.locks.experiment_disables(LockRule::SilentSeeds);
        self.due.retain(|id, due| {
            if now.mono < *due {
                return true;
            }
            *due = now.mono + SEED_CALL_INTERVAL_MIN;
            let is_silent = may_call && view.member_table.is_live(*id) && view.observed.is_silent(now, *id);
            view.address_of(*id).filter(|_| is_silent).map(|to| cx.ping(to)).is_some()
        });
    }
}

impl Forming {
    /// Records that the failure detector has pinged the member `id`.
    pub fn handle_probe(&mut self, cx: &mut Context<'_>, id: MemberId) {
        let (due, view) = (&mut self.silent_seeds.due, &cx.view);
        let is_seed =
            || view.member_table.profile(id).is_some_and(|peer| view.seeds.has_member(id, peer.address));
        let has_room = due.len() < SILENT_SEEDS_MAX || due.contains_key(&id);
        if has_room && view.observed.is_silent(cx.now, id) && is_seed() {
            // The probe's own pings serve the same purpose, so these only fill its pauses.
            due.insert(id, cx.now.mono + view.observed.round_trip(id).timeout(SEED_CALL_INTERVAL_MIN * 2, 1));
        }
    }
}
