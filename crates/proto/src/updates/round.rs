//! The state of one round, and the rules that decide whether it has all its answers (`U4`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::stalls::Progress;
use super::{UpdateRule, UpdateView, Updates};
use crate::entry::{Entry, Key, Version};
use crate::member::MemberId;
use crate::record::RumorId;
use crate::time::Mono;

pub(super) enum Stage {
    /// Waits for RESERVED.
    Reserving,
    /// Waits for the caller to read and write.
    Prepared,
    /// Waits for SEEN.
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
    /// The recipients of the last request that have not answered. Tracking them avoids a scan of the roster
    /// for each answer.
    pub awaited: BTreeSet<MemberId>,
    /// The members that have sent NO_ROOM in this stage (`U11`).
    pub full_members: BTreeSet<MemberId>,
    pub retry_at: Mono,
    pub retry_after: Duration,
    pub progress: Progress,
    /// Whether the round has released its lock (`U9`). It keeps retrying the silent members, but finishes no
    /// stage.
    pub is_suspended: bool,
    /// How often the round has resumed (`U10`).
    pub resumptions: u32,
    /// The version that the caller has read, or written since. A resumed round continues only if this is
    /// still the newest version.
    pub basis: Option<Basis>,
}

pub(super) struct Basis {
    pub version: Option<Version>,
    /// The entry of that version, if it has a value.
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
    /// Whether a member's answer satisfies the current stage. `held` is this member's version of the key: a
    /// member that has reported a newer one counts only once that version has arrived.
    fn has_answered(&self, view: UpdateView<'_>, round: &Round, held: Option<Version>, id: MemberId) -> bool {
        if id == view.roster.my_id() {
            return true;
        }
        match round.stage {
            Stage::Reserving => round
                .answers
                .get(&id)
                .is_some_and(|peer_version| *peer_version <= held || self.lacks(UpdateRule::Read)),
            Stage::Prepared => true,
            Stage::Confirming { .. } => round.answers.contains_key(&id),
        }
    }

    /// The live members that the current stage still waits for.
    pub(super) fn unanswered(&self, view: UpdateView<'_>, round: &Round) -> Vec<MemberId> {
        let held = view.store.version_of(&round.key);
        view.roster.live_ids().filter(|id| !self.has_answered(view, round, held, *id)).collect()
    }

    /// Whether the members that have answered could elect a lock coordinator (`L2`). "All live members" alone
    /// may be the minority side of a partition.
    pub(super) fn has_quorum(&self, view: UpdateView<'_>, round: &Round) -> bool {
        let Some(term) = view.locks.term() else { return false };
        let held = view.store.version_of(&round.key);
        // A write needs a quorum of copies (`U11`).
        let is_write = matches!(round.stage, Stage::Confirming { .. });
        let counts =
            |id| self.has_answered(view, round, held, id) && !(is_write && round.full_members.contains(&id));
        let answered = term.voters.iter().filter(|id| counts(**id)).count();
        let is_half = answered * 2 == term.voters.len();
        answered * 2 > term.voters.len() || is_half && counts(term.coordinator)
    }

    /// Whether the current stage has all its answers, and the round still holds its lock.
    pub(super) fn is_stage_complete(&self, view: UpdateView<'_>, round: &Round) -> bool {
        !matches!(round.stage, Stage::Prepared)
            && (self.unanswered(view, round).is_empty() || self.lacks(UpdateRule::AllLive))
            && !self.lacks_known_version(view, round)
            && (self.has_quorum(view, round) || self.lacks(UpdateRule::Quorum))
            && (view.holds_lock(round.request) || self.lacks(UpdateRule::HeldConfirm))
    }

    /// Whether the key has changed since the caller read or wrote it.
    pub(super) fn is_superseded(&self, view: UpdateView<'_>, round: &Round) -> bool {
        round.basis.as_ref().is_some_and(|basis| basis.version != view.store.version_of(&round.key))
            && !self.lacks(UpdateRule::Resume)
    }
}
