//! The state of a *round*, which is one attempt at an atomic update, and the rules that decide whether enough
//! members have answered it (`U4`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::stalls::Progress;
use super::{UpdateRule, UpdateView, Updates};
use crate::shared::entry::{Entry, Key, Version};
use crate::shared::member::MemberId;
use crate::shared::record::RumorId;
use crate::time::Mono;

pub(super) enum Stage {
    /// Waits for the live members to accept the reserved timestamp and to report their versions of the key.
    Reserving,
    /// Waits for the caller to read the value and write the new one.
    Prepared,
    /// Waits for the live members to acknowledge the written entry.
    Confirming { entry: Arc<Entry>, id: RumorId },
}

/// One attempt to read, change and write a key.
pub(super) struct Round {
    /// The request number of the key's lock.
    pub request: u64,
    pub key: Key,
    pub stage: Stage,
    pub reserved: Version,
    /// The members that have answered in this stage, each with the version that it reported.
    pub answers: BTreeMap<MemberId, Option<Version>>,
    /// The members that have not answered the latest request. Tracking them avoids a scan of the member table
    /// for each answer.
    pub awaited: BTreeSet<MemberId>,
    /// The members that have reported in this stage that their store has no room for the key's entry (`U11`).
    pub full_members: BTreeSet<MemberId>,
    pub retry_at: Mono,
    pub retry_after: Duration,
    pub progress: Progress,
    /// Whether the update has stalled and released its lock (`U9`). It keeps sending requests to unresponsive
    /// members, but cannot advance until it resumes.
    pub is_suspended: bool,
    /// How many times the update has resumed after a stall (`U10`).
    pub resumptions: u32,
    /// The version that the caller last read or wrote in this update. After a stall, the update resumes only
    /// if this is still the key's newest version.
    pub basis: Option<ObservedVersion>,
}

pub(super) struct ObservedVersion {
    pub version: Option<Version>,
    /// The entry with that version, or `None` if the key had no value.
    pub entry: Option<Arc<Entry>>,
}

impl Round {
    pub fn new(now: Mono, request: u64, key: &[u8]) -> Round {
        Round {
            request,
            key: key.into(),
            stage: Stage::Reserving,
            reserved: Version::default(),
            answers: BTreeMap::new(),
            awaited: BTreeSet::new(),
            full_members: BTreeSet::new(),
            retry_at: now,
            retry_after: Duration::ZERO,
            progress: Progress::new(now),
            is_suspended: false,
            resumptions: 0,
            basis: None,
        }
    }
}

impl Updates {
    /// Whether the member `id` has answered the current stage of an update. `held` is the local version of
    /// the key. A member that has reported a newer version counts only once that version has arrived here.
    fn has_answered(&self, view: UpdateView<'_>, round: &Round, held: Option<Version>, id: MemberId) -> bool {
        if id == view.member_table.my_id() {
            return true;
        }
        match round.stage {
            Stage::Reserving => round.answers.get(&id).is_some_and(|peer_version| {
                !view.outranks(*peer_version, held) || self.experiment_disables(UpdateRule::Read)
            }),
            Stage::Prepared => true,
            Stage::Confirming { .. } => round.answers.contains_key(&id),
        }
    }

    /// The live members whose answers an update still needs in its current stage.
    pub(super) fn unanswered_members(&self, view: UpdateView<'_>, round: &Round) -> Vec<MemberId> {
        let held = view.store.version_of(&round.key);
        view.member_table.live_ids().filter(|id| !self.has_answered(view, round, held, *id)).collect()
    }

    /// Whether the members that have answered an update include a quorum of the lock voters (`L2`). Answers
    /// from all live members are not enough, because those may be the minority side of a partition.
    pub(super) fn has_quorum(&self, view: UpdateView<'_>, round: &Round) -> bool {
        let Some(term) = view.locks.term() else { return false };
        let held = view.store.version_of(&round.key);
        // A write must be stored by a quorum, so voters that had no room for it do not count (`U11`).
        let is_write = matches!(round.stage, Stage::Confirming { .. });
        let counts =
            |id| self.has_answered(view, round, held, id) && !(is_write && round.full_members.contains(&id));
        let answered = term.voters.iter().filter(|id| counts(**id)).count();
        let is_half = answered * 2 == term.voters.len();
        answered * 2 > term.voters.len() || is_half && counts(term.coordinator)
    }

    /// Whether an update has all the answers that its current stage needs, and still holds its lock.
    pub(super) fn is_stage_complete(&self, view: UpdateView<'_>, round: &Round) -> bool {
        !matches!(round.stage, Stage::Prepared)
            && (self.unanswered_members(view, round).is_empty()
                || self.experiment_disables(UpdateRule::AllLive))
            && !self.lacks_known_version(view, round)
            && (self.has_quorum(view, round) || self.experiment_disables(UpdateRule::Quorum))
            && (view.holds_lock(round.request) || self.experiment_disables(UpdateRule::HeldConfirm))
    }

    /// Whether the key has changed since the caller read or wrote it.
    pub(super) fn is_superseded(&self, view: UpdateView<'_>, round: &Round) -> bool {
        round.basis.as_ref().is_some_and(|basis| basis.version != view.store.version_of(&round.key))
            && !self.experiment_disables(UpdateRule::Resume)
    }
}
