//! Tracks which peers' replicas have differed from this member's, and since when (`S8`).
//!
//! If normal anti-entropy sessions do not repair a difference, the next one is a *full session*, which
//! exchanges every record in the differing buckets. If that fails too, the difference is reported to the
//! user.

use std::collections::BTreeMap;
use std::time::Duration;

use hearsay_base::Backoff;

use super::schedule::SessionPlan;
use super::session::SessionFindings;
use crate::shared::member::MemberId;
use crate::shared::record::Tree;
use crate::tables::{make_room, remove_and_shrink};
use crate::time::{Mono, Second};

const PEERS_MAX: usize = 64;
/// A difference between this member's replica and a peer's is forgotten if no comparison has confirmed it for
/// this long.
const DIFFERENCE_TTL: Duration = Duration::from_secs(60);
/// How long two replicas must differ before anti-entropy falls back to a full exchange of the differing
/// buckets. Most differences that load causes are gone by then.
const FULL_SESSION_DELAY: Duration = Duration::from_secs(5);
/// If this many anti-entropy sessions transfer records but leave the Merkle roots different, the next session
/// exchanges every record in the differing buckets.
const SESSIONS_BEFORE_FULL_EXCHANGE: u32 = 5;
/// While concurrent writes seem to explain every difference between two replicas, the differing buckets are
/// still exchanged in full at this interval. The writes could be masking a persistent difference.
const FULL_EXCHANGE_INTERVAL_UNDER_LOAD: Duration = Duration::from_secs(60);
/// Once a peer's heartbeats have shown a difference for this long, this member sends that peer heartbeats
/// too, every [`EXTRA_HEARTBEAT_INTERVAL`]. This member may be the one that lacks records, so it must be able
/// to report the difference as well.
const EXTRA_HEARTBEAT_DELAY: Duration = Duration::from_secs(5);
const EXTRA_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The backoff before the next anti-entropy session with a peer, after sessions that repaired nothing.
const HOLD_OFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(60));
/// How long two replicas must differ before the user is told.
const REPORT_DELAY: Duration = Duration::from_secs(60);

/// A difference between this member's replica and a peer's that anti-entropy has failed to repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Divergence {
    /// The peer whose replica differs.
    pub peer: MemberId,
    /// Whether members or entries differ.
    pub tree: Tree,
    /// How long every comparison with the peer has found a difference.
    pub lasting: Duration,
}

#[derive(Clone, Copy, Default)]
struct HoldOff {
    until: Mono,
    length: Duration,
}

#[derive(Clone, Copy)]
struct Difference {
    since: Mono,
    /// When a comparison of Merkle roots last showed the difference.
    seen_at: Mono,
    /// When to send the peer an extra heartbeat, unless a regular one is sent first.
    compare_at: Mono,
    /// The number of anti-entropy sessions since the last full exchange. `useless` counts those that
    /// transferred nothing.
    sessions: u32,
    useless: u32,
    full_sessions: u32,
    /// The second as of which the last normal anti-entropy session compared the replicas.
    repaired_until: Option<Second>,
    /// When the differing buckets must next be exchanged in full. Set only while concurrent writes seem to
    /// explain the difference.
    full_exchange_at: Option<Mono>,
    /// Belongs to the difference, so that it delays neither later differences nor those with other peers.
    hold_off: HoldOff,
}

impl Difference {
    fn restart(&mut self) {
        *self = Difference { since: self.seen_at, sessions: 0, useless: 0, full_sessions: 0, ..*self };
    }
}

#[derive(Default)]
pub(super) struct Differences {
    all: BTreeMap<(MemberId, Tree), Difference>,
}

impl Differences {
    /// Records that a peer reported different Merkle roots in its response to this member's heartbeat.
    pub fn record_difference(&mut self, now: Mono, peer: MemberId, tree: Tree) {
        let known = self.observe(now, (peer, tree));
        known.compare_at = known.compare_at.max(now + EXTRA_HEARTBEAT_INTERVAL);
    }

    /// Records that the Merkle root in a peer's heartbeat differs from the local one. Returns whether to send
    /// the peer a heartbeat too.
    pub fn record_heartbeat(&mut self, now: Mono, peer: MemberId, tree: Tree) -> bool {
        let known = self.observe(now, (peer, tree));
        let is_due = known.compare_at <= now;
        if is_due {
            known.compare_at = now + EXTRA_HEARTBEAT_INTERVAL;
        }
        is_due
    }

    fn observe(&mut self, now: Mono, key: (MemberId, Tree)) -> &mut Difference {
        self.all.retain(|_, known| known.seen_at + DIFFERENCE_TTL > now);
        make_room(&mut self.all, &key, PEERS_MAX, |known| known.seen_at);
        let compare_at = now + EXTRA_HEARTBEAT_DELAY;
        let new = Difference {
            since: now,
            seen_at: now,
            compare_at,
            sessions: 0,
            useless: 0,
            full_sessions: 0,
            repaired_until: None,
            full_exchange_at: None,
            hold_off: HoldOff::default(),
        };
        let known = self.all.entry(key).or_insert(new);
        known.seen_at = now;
        known
    }

    /// Records that the peer's Merkle root equals the local one.
    pub fn record_equal(&mut self, peer: MemberId, tree: Tree) {
        remove_and_shrink(&mut self.all, &(peer, tree));
    }

    /// Delays the next session with this peer, for longer than the last time (`S3`).
    pub fn hold_off(&mut self, now: Mono, peer: MemberId, tree: Tree) {
        if let Some(known) = self.all.get_mut(&(peer, tree)) {
            let length = HOLD_OFF.next(known.hold_off.length);
            known.hold_off = HoldOff { until: now + length, length };
        }
    }

    pub fn is_held_off(&self, now: Mono, peer: MemberId, tree: Tree) -> bool {
        self.all.get(&(peer, tree)).is_some_and(|known| now < known.hold_off.until)
    }

    pub fn cancel_hold_off(&mut self, peer: MemberId, tree: Tree) {
        self.all.entry((peer, tree)).and_modify(|known| known.hold_off = HoldOff::default());
    }

    /// Allows the next session for this tree with every peer.
    pub fn cancel_hold_offs(&mut self, tree: Tree) {
        for (_, known) in self.all.iter_mut().filter(|((_, of), _)| *of == tree) {
            known.hold_off = HoldOff::default();
        }
    }

    /// Records the result of an anti-entropy session that ran to its end. Returns whether the difference was
    /// transient, which means that ongoing writes caused it. Under load the Merkle roots may never be equal,
    /// even though each session repairs everything that it finds.
    pub fn record_session(
        &mut self,
        now: Mono,
        plan: &SessionPlan,
        transferred: u64,
        findings: &SessionFindings,
    ) -> bool {
        let Some(known) = self.all.get_mut(&(plan.peer, plan.tree)) else {
            return findings.has_concurrent_writes;
        };
        if plan.full {
            (known.sessions, known.useless) = (0, 0);
            known.full_sessions += 1;
            known.full_exchange_at = known.full_exchange_at.map(|_| now + FULL_EXCHANGE_INTERVAL_UNDER_LOAD);
            return known.full_exchange_at.is_some();
        }
        let previous = known.repaired_until.replace(plan.settled);
        let is_repeated = !findings.is_unsettled
            && findings.oldest_sent.zip(previous).is_some_and(|(sent, until)| sent <= until);
        let is_explained = findings.has_concurrent_writes || previous.is_some() && transferred > 0;
        let is_transient =
            plan.tree == Tree::Entries && is_explained && !is_repeated && !findings.has_rejected;
        if is_transient {
            known.restart();
            known.full_exchange_at.get_or_insert(now + FULL_EXCHANGE_INTERVAL_UNDER_LOAD);
        } else {
            known.full_exchange_at = None;
            known.sessions += 1;
            known.useless += u32::from(transferred == 0);
        }
        is_transient
    }

    /// Whether this peer's Merkle root has differed for so long that writes in flight cannot be the cause.
    pub fn is_long_standing(&self, now: Mono, peer: MemberId, tree: Tree) -> bool {
        self.all.get(&(peer, tree)).is_some_and(|known| known.since + FULL_SESSION_DELAY <= now)
    }

    /// Resets the age of all differences in this tree, because repair is making progress: for example, a
    /// stream is still delivering missing records.
    pub fn record_progress(&mut self, tree: Tree) {
        for (_, known) in self.all.iter_mut().filter(|((_, of), _)| *of == tree) {
            known.restart();
        }
    }

    /// Whether normal anti-entropy has failed with this peer, so that the next session should exchange every
    /// record in the differing buckets.
    pub fn needs_full_exchange(&self, now: Mono, peer: MemberId, tree: Tree) -> bool {
        self.all.get(&(peer, tree)).is_some_and(|known| {
            let persists = known.useless > 0 || known.sessions >= SESSIONS_BEFORE_FULL_EXCHANGE;
            persists && known.since + FULL_SESSION_DELAY <= now
                || known.full_exchange_at.is_some_and(|at| at <= now)
        })
    }

    /// Forgets that this peer's entries differ, because the peer has stopped comparing them. The peer's own
    /// health check reports the cause, such as a full store.
    pub fn record_uncompared(&mut self, peer: MemberId) {
        remove_and_shrink(&mut self.all, &(peer, Tree::Entries));
    }

    pub fn forget(&mut self, peer: MemberId) {
        for tree in [Tree::Members, Tree::Entries] {
            remove_and_shrink(&mut self.all, &(peer, tree));
        }
    }

    /// The differences to report to the user, oldest first.
    pub fn lasting(&self, now: Mono) -> Vec<Divergence> {
        let old = self.all.iter().filter(|(_, known)| {
            let is_seen = known.seen_at + DIFFERENCE_TTL > now;
            is_seen && known.full_sessions > 0 && known.since + REPORT_DELAY <= now
        });
        let mut old: Vec<Divergence> = old
            .map(|(&(peer, tree), known)| Divergence { peer, tree, lasting: now.since(known.since) })
            .collect();
        old.sort_by_key(|divergence| std::cmp::Reverse(divergence.lasting));
        old
    }
}
