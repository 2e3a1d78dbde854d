//! Decides when an anti-entropy session starts (`S2`, `S3`). Once a second comparison has confirmed a
//! difference, a session follows after a random delay. Sessions run one at a time, with a gap between them. A
//! session that transfers nothing causes a *hold-off*: an exponential backoff before the next session with
//! that peer.

use std::collections::BTreeMap;
use std::time::Duration;

use super::divergence::Differences;
use super::session::SessionFindings;
use crate::rng::Rng;
use crate::shared::config::{AntiEntropy, RepairRule};
use crate::shared::member::MemberId;
use crate::shared::record::Tree;
use crate::shared::wire::{Compared, Roots};
use crate::tables::make_room;
use crate::time::{Mono, Second};

const PENDING_CONFIRMATIONS_MAX: usize = 64;
/// A difference between Merkle roots is discarded if no second comparison confirms it within this time.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum interval between the starts of two anti-entropy sessions.
const SESSION_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Maximum random delay before an anti-entropy session starts.
const SESSION_JITTER: Duration = Duration::from_millis(400);
/// Replaces [`SESSION_INTERVAL_MIN`] for an urgent repair, such as after a join or a partition.
/// [`QUICK_SESSION_JITTER`] likewise replaces [`SESSION_JITTER`].
const QUICK_SESSION_INTERVAL_MIN: Duration = Duration::from_millis(50);
const QUICK_SESSION_JITTER: Duration = Duration::from_millis(20);
/// After an anti-entropy session has transferred records, an extra heartbeat is sent this much later to
/// compare the Merkle roots again.
const RECHECK_DELAY: Duration = Duration::from_secs(1);
const RECHECKS_MAX: usize = 64;

/// The result of comparing Merkle roots, which a peer reported in its response to this member's heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Comparison {
    pub peer: MemberId,
    /// When the heartbeat was sent.
    pub sent_at: Mono,
    /// The Merkle roots that the heartbeat carried.
    pub roots: Roots,
    /// The past second for which the heartbeat's root of entries was computed.
    pub settled: Second,
    /// Whether the peer found the member lists equal.
    pub members: Compared,
    /// Whether the peer found the entries equal.
    pub entries: Compared,
    /// Whether a difference may be repaired without waiting for a second comparison to confirm it (`S2`).
    pub quick: bool,
}

/// An anti-entropy session that is scheduled to start.
#[derive(Clone, Copy, Debug)]
pub(super) struct SessionPlan {
    pub tree: Tree,
    pub peer: MemberId,
    pub settled: Second,
    /// The local Merkle root at the time of the comparison. If the root has changed by the start of the
    /// session, records were merely in flight. The session is then cancelled, unless the replicas have
    /// differed for a long time.
    pub root: u32,
    pub quick: bool,
    /// Whether the two members count very different numbers of live members. The session then lists all
    /// members instead of descending the Merkle tree.
    pub far: bool,
    /// Whether to exchange every record in the differing buckets, because normal sessions have failed to
    /// repair the difference (`S8`).
    pub full: bool,
    pub at: Mono,
}

struct PendingConfirmation {
    first: Mono,
    /// When to send the heartbeat that confirms the difference. [`Mono::FAR`] once it has been sent.
    due: Mono,
}

pub(super) struct Schedule {
    pub options: AntiEntropy,
    confirms: BTreeMap<(MemberId, Tree), PendingConfirmation>,
    plans: [Option<SessionPlan>; 2],
    rechecks: Vec<(Mono, MemberId)>,
    pub last_start_at: Option<Mono>,
    /// The peers whose Merkle roots differed from the local ones at the last comparison.
    pub differences: Differences,
}

impl Schedule {
    pub fn new(options: AntiEntropy) -> Schedule {
        Schedule {
            options,
            confirms: BTreeMap::new(),
            plans: [None; 2],
            rechecks: Vec::new(),
            last_start_at: None,
            differences: Differences::default(),
        }
    }

    pub fn handle_comparison(&mut self, now: Mono, c: &Comparison, running: Option<Tree>, rng: &mut Rng) {
        let of_members = (Tree::Members, c.members, c.roots.members, Second(0));
        let of_entries = (Tree::Entries, c.entries, c.roots.entries, c.settled);
        for (tree, result, root, settled) in [of_members, of_entries] {
            let key = (c.peer, tree);
            match result {
                Compared::Not => {
                    if tree == Tree::Entries {
                        self.differences.record_uncompared(c.peer);
                    }
                    continue;
                }
                Compared::Equal => {
                    self.differences.record_equal(c.peer, tree);
                    self.confirms.remove(&key);
                    self.plans[tree as usize].take_if(|plan| plan.peer == c.peer);
                    continue;
                }
                Compared::Differ | Compared::Far => self.differences.record_difference(now, c.peer, tree),
            }
            let far = result == Compared::Far;
            let quick = far || c.quick;
            if running == Some(tree) || !quick && !self.is_confirmed(now, key, c.sent_at) {
                continue;
            }
            self.confirms.remove(&key);
            let jitter = if quick { QUICK_SESSION_JITTER } else { SESSION_JITTER };
            let at = now + rng.up_to(jitter);
            let peer = c.peer;
            let plan = SessionPlan { tree, peer, settled, root, quick, far, full: false, at };
            let slot = &mut self.plans[tree as usize];
            if slot.is_none_or(|old| quick && !old.quick) {
                *slot = Some(plan);
            }
        }
    }

    /// Records whether the Merkle root in a peer's heartbeat matches the local one. Returns whether to send
    /// that peer a heartbeat too (`S8`).
    pub fn handle_beat(&mut self, now: Mono, peer: MemberId, tree: Tree, result: Compared) -> bool {
        match result {
            Compared::Differ | Compared::Far => return self.differences.record_heartbeat(now, peer, tree),
            Compared::Equal => self.differences.record_equal(peer, tree),
            Compared::Not => {}
        }
        false
    }

    /// Whether the difference that the heartbeat sent at `sent_at` revealed was also seen by an earlier
    /// heartbeat. If this is the first sighting, schedules a second heartbeat to confirm it.
    fn is_confirmed(&mut self, now: Mono, key: (MemberId, Tree), sent_at: Mono) -> bool {
        if self.differences.is_held_off(now, key.0, key.1) {
            return false;
        }
        let known =
            self.confirms.get(&key).filter(|known| sent_at.since(known.first) <= CONFIRMATION_TIMEOUT);
        if let Some(known) = known {
            return sent_at >= known.first + self.options.confirm.mul_f64(0.9);
        }
        make_room(&mut self.confirms, &key, PENDING_CONFIRMATIONS_MAX, |confirm| confirm.first);
        self.confirms
            .insert(key, PendingConfirmation { first: sent_at, due: sent_at + self.options.confirm });
        false
    }

    fn earliest_start(&self, quick: bool) -> Mono {
        let gap = if quick { QUICK_SESSION_INTERVAL_MIN } else { SESSION_INTERVAL_MIN };
        self.last_start_at.map_or(Mono(0), |at| at + gap)
    }

    /// Takes the next anti-entropy session that is due, preferring a repair of the member list. Call only
    /// while no session is running.
    pub fn take_due(&mut self, now: Mono) -> Option<SessionPlan> {
        for tree in [Tree::Members, Tree::Entries] {
            let Some(plan) = self.plans[tree as usize] else { continue };
            if plan.at.max(self.earliest_start(plan.quick)) <= now {
                self.plans[tree as usize] = None;
                if plan.quick || !self.differences.is_held_off(now, plan.peer, tree) {
                    let is_disabled = |rule| self.options.experiment_disables(rule);
                    let full = !is_disabled(RepairRule::Whole) && !is_disabled(RepairRule::Lists);
                    let full = full && self.differences.needs_full_exchange(now, plan.peer, tree);
                    return Some(SessionPlan { full, ..plan });
                }
            }
        }
        None
    }

    pub fn has_plan(&self, tree: Tree) -> bool {
        self.plans[tree as usize].is_some()
    }

    /// Reschedules a session for `at`.
    pub fn postpone(&mut self, plan: SessionPlan, at: Mono) {
        self.plans[plan.tree as usize] = Some(SessionPlan { at, ..plan });
    }

    /// Updates the backoff after an anti-entropy session has ended, and schedules another comparison with its
    /// peer.
    pub fn handle_session_ended(
        &mut self,
        now: Mono,
        plan: &SessionPlan,
        transferred: u64,
        uninterrupted: bool,
        findings: &SessionFindings,
    ) {
        let SessionPlan { tree, peer, quick, full, .. } = *plan;
        // If this member's store is full, the engine itself paces anti-entropy and reports the difference.
        if findings.is_store_full {
            return;
        }
        let is_transient =
            (uninterrupted || full) && self.differences.record_session(now, plan, transferred, findings);
        // A full exchange always transfers records, even if it repairs nothing. So back off until a
        // comparison shows that it helped.
        if !is_transient && (full || transferred == 0 && uninterrupted && !quick) {
            self.differences.hold_off(now, peer, tree);
        } else if transferred > 0 {
            self.differences.cancel_hold_off(peer, tree);
        } else if !uninterrupted {
            self.last_start_at = Some(now);
        }
        if (full || transferred > 0) && self.rechecks.len() < RECHECKS_MAX {
            self.rechecks.push((now + RECHECK_DELAY, peer));
        }
    }

    /// Takes the peers that are due an extra heartbeat, to confirm a difference or to check that a repair
    /// worked.
    pub fn take_due_heartbeats(&mut self, now: Mono) -> Vec<MemberId> {
        let mut peers: Vec<MemberId> =
            self.confirms.iter().filter(|(_, c)| c.due <= now).map(|((peer, _), _)| *peer).collect();
        peers.extend(self.rechecks.extract_if(.., |(at, _)| *at <= now).map(|(_, peer)| peer));
        peers.sort_unstable();
        peers.dedup();
        for ((peer, _), confirm) in &mut self.confirms {
            if peers.binary_search(peer).is_ok() {
                confirm.due = Mono::FAR;
            }
        }
        peers
    }

    pub fn forget(&mut self, peer: MemberId) {
        self.differences.forget(peer);
        self.confirms.retain(|(p, _), _| *p != peer);
        self.rechecks.retain(|(_, p)| *p != peer);
        self.plans.iter_mut().for_each(|plan| {
            plan.take_if(|p| p.peer == peer);
        });
    }

    pub fn deadline(&self, running: bool) -> Mono {
        let confirms = self.confirms.values().map(|c| c.due);
        let rechecks = self.rechecks.iter().map(|(at, _)| *at);
        let starts = self.plans.iter().flatten().filter(|_| !running);
        let starts = starts.map(|plan| plan.at.max(self.earliest_start(plan.quick)));
        confirms.chain(rechecks).chain(starts).min().unwrap_or(Mono::FAR)
    }
}
