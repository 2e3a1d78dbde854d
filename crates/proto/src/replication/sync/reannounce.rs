//! Announces local versions that a peer lacks (`S5`). Announcements can be lost, so they are retried until
//! the peer requests the version.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hearsay_base::Backoff;

use crate::shared::member::MemberId;
use crate::shared::record::RumorId;
use crate::time::Mono;

/// Maximum retries of an announcement.
const RETRIES_MAX: u32 = 3;
/// Maximum IDs tracked for retries, across all peers. Further IDs are announced only once.
const IDS_MAX: usize = 4_096;

struct Announced {
    ids: BTreeSet<RumorId>,
    deadline: Mono,
    retries: u32,
}

#[derive(Default)]
pub(super) struct Reannouncements {
    /// Versions to announce now, by peer.
    fresh: BTreeMap<MemberId, Vec<RumorId>>,
    announced: BTreeMap<MemberId, Announced>,
}

impl Reannouncements {
    /// Queues the announcement of a version that the peer lacks.
    pub fn add(&mut self, now: Mono, wait: Duration, peer: MemberId, id: RumorId) {
        self.fresh.entry(peer).or_default().push(id);
        let known: usize = self.announced.values().map(|a| a.ids.len()).sum();
        if known < IDS_MAX {
            let new = Announced { ids: BTreeSet::new(), deadline: Mono::FAR, retries: 0 };
            let announced = self.announced.entry(peer).or_insert_with(|| new);
            announced.ids.insert(id);
            (announced.deadline, announced.retries) = (now + wait, 0);
        }
    }

    /// Takes the versions to announce now, by peer.
    pub fn take(&mut self) -> BTreeMap<MemberId, Vec<RumorId>> {
        std::mem::take(&mut self.fresh)
    }

    /// Stops announcing the versions that the peer has requested.
    pub fn record_requested(&mut self, peer: MemberId, ids: &[RumorId]) {
        let Some(announced) = self.announced.get_mut(&peer) else { return };
        for id in ids {
            announced.ids.remove(id);
        }
        if announced.ids.is_empty() {
            self.announced.remove(&peer);
        }
    }

    pub fn deadline(&self) -> Mono {
        self.announced.values().map(|a| a.deadline).min().unwrap_or(Mono::FAR)
    }

    /// Retries the announcements that are overdue. Stops after [`RETRIES_MAX`], because the peer may have
    /// received the versions another way.
    pub fn handle_timeout(&mut self, now: Mono, wait: Duration) {
        let fresh = &mut self.fresh;
        self.announced.retain(|peer, announced| {
            if announced.deadline > now {
                return true;
            }
            announced.retries += 1;
            announced.deadline = now + Backoff::with_doublings(wait, RETRIES_MAX).delay(announced.retries);
            if announced.retries <= RETRIES_MAX {
                fresh.entry(*peer).or_default().extend(&announced.ids);
            }
            announced.retries <= RETRIES_MAX
        });
    }

    pub fn forget(&mut self, peer: MemberId) {
        self.fresh.remove(&peer);
        self.announced.remove(&peer);
    }
}
