//! Pings the seeds that have stopped responding but are still listed as live (`L17`).
//!
//! Only seeds without a live member are called. A seed's host can reboot before the seed is declared dead, which
//! takes an isolated member a minute. The pings make the new process wait for this member.

use std::collections::BTreeSet;

use hearsay_locks::types::LockRule;

use super::calls::{SEED_CALL_INTERVAL_MIN, may_call};
use super::{Context, Forming};
use crate::member::MemberId;
use crate::time::Mono;

/// Maximum number of seeds that a member pings. Further ones are added at their next probe, if there is room.
const SILENT_SEEDS_MAX: usize = 8;

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(super) struct SilentSeeds {
    ids: BTreeSet<MemberId>,
    ping_at: Option<Mono>,
}

impl SilentSeeds {
    pub fn deadline(&self) -> Mono {
        self.ping_at.unwrap_or(Mono::FAR)
    }

    /// Pings the seeds that are still silent, if a round is due.
    pub fn ping(&mut self, cx: &mut Context<'_>) {
        let (now, view) = (cx.now, cx.view);
        if now.mono < self.deadline() {
            return;
        }
        let may_call = may_call(&view, cx.locks) && !view.config.locks.lacks(LockRule::SilentSeeds);
        self.ids.retain(|id| may_call && view.roster.is_live(*id) && view.observed.is_silent(now, *id));
        self.ids.iter().filter_map(|id| view.address_of(*id)).for_each(|to| cx.ping(to));
        self.ping_at = (!self.ids.is_empty()).then(|| now.mono + SEED_CALL_INTERVAL_MIN);
    }
}

impl Forming {
    /// Records that the failure detector has pinged the member `id`.
    pub fn handle_probe(&mut self, cx: &mut Context<'_>, id: MemberId) {
        let (silent, view) = (&mut self.silent_seeds, &cx.view);
        let is_seed = || view.roster.profile(id).is_some_and(|peer| view.seeds.has_member(id, peer.address));
        if silent.ids.len() < SILENT_SEEDS_MAX && view.observed.is_silent(cx.now, id) && is_seed() {
            silent.ids.insert(id);
            // The probe sends its own pings at first, and usually gets a response.
            silent.ping_at.get_or_insert(cx.now.mono + SEED_CALL_INTERVAL_MIN * 2);
        }
    }
}
