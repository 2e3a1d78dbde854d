//! Which members have been unequal to this one, and since when (`S8`). A difference that sessions do not repair is looked at in another way:
//! the next session is a full one. If that does not help either, users are told.

use std::collections::BTreeMap;
use std::time::Duration;

use super::schedule::Plan;
use super::session::Findings;
use crate::member::MemberId;
use crate::record::Tree;
use crate::tables::{make_room, take_out};
use crate::time::{Mono, Second};

const PEERS_MAX: usize = 64;
/// A difference of which nothing was heard for this long is forgotten: the two members compare no longer.
const DIFFERENCE_TTL: Duration = Duration::from_secs(60);
/// A session may be full once the difference is this old. Most differences under load are gone by then.
const FULL_SESSION_DELAY: Duration = Duration::from_secs(5);
/// After this many sessions that found something, and left the two members unequal all the same, the next one is full.
const SESSIONS_MAX: u32 = 5;
/// While sessions only find differences that writes explain, one session in this time is full, because those could hide a lasting one.
const BUSY_FULL_INTERVAL: Duration = Duration::from_secs(60);
/// A member that only answers the heartbeats of another one compares by itself once their difference is this old, and again after each
/// [`COMPARE_INTERVAL`]. It may be the one that lacks something, so its users must be told as well.
const COMPARE_DELAY: Duration = Duration::from_secs(5);
const COMPARE_INTERVAL: Duration = Duration::from_secs(2);
/// Users are told of a difference that is this old.
const REPORT_DELAY: Duration = Duration::from_secs(60);

/// A difference that repairs have not removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unequal {
    /// The member that holds something else.
    pub peer: MemberId,
    /// Whether members or entries differ.
    pub tree: Tree,
    /// For how long every comparison with that member has found a difference.
    pub lasting: Duration,
}

#[derive(Clone, Copy)]
struct Difference {
    since: Mono,
    /// When a comparison last found it.
    seen_at: Mono,
    /// When this member is to compare by itself, unless its heartbeats do so.
    compare_at: Mono,
    /// Sessions since the last full one, and how many of them moved nothing.
    sessions: u32,
    useless: u32,
    full_sessions: u32,
    /// The second that the last normal session compared.
    repaired_until: Option<Second>,
    /// When the next full session is due, if the last normal session found only a transient difference.
    busy_full_at: Option<Mono>,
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
    /// A comparison with this peer found a difference.
    pub fn record_unequal(&mut self, now: Mono, peer: MemberId, tree: Tree) {
        let known = self.see(now, (peer, tree));
        known.compare_at = known.compare_at.max(now + COMPARE_INTERVAL);
    }

    /// A heartbeat of this peer has shown a difference. Returns whether this member is to send one as well.
    pub fn record_heartbeat(&mut self, now: Mono, peer: MemberId, tree: Tree) -> bool {
        let known = self.see(now, (peer, tree));
        let is_due = known.compare_at <= now;
        if is_due {
            known.compare_at = now + COMPARE_INTERVAL;
        }
        is_due
    }

    fn see(&mut self, now: Mono, key: (MemberId, Tree)) -> &mut Difference {
        self.all.retain(|_, known| known.seen_at + DIFFERENCE_TTL > now);
        make_room(&mut self.all, &key, PEERS_MAX, |known| known.seen_at);
        let compare_at = now + COMPARE_DELAY;
        let new = Difference {
            since: now,
            seen_at: now,
            compare_at,
            sessions: 0,
            useless: 0,
            full_sessions: 0,
            repaired_until: None,
            busy_full_at: None,
        };
        let known = self.all.entry(key).or_insert(new);
        known.seen_at = now;
        known
    }

    /// A comparison with this peer found none. Returns whether there was one that only a full session has removed.
    pub fn record_equal(&mut self, peer: MemberId, tree: Tree) -> bool {
        take_out(&mut self.all, &(peer, tree)).is_some_and(|known| known.full_sessions > 0)
    }

    /// A session has ended and has found all differences that it could find. Returns whether the difference was transient: under load
    /// the roots may never be equal, although each session repairs everything that it finds.
    pub fn record_session(&mut self, now: Mono, plan: &Plan, moved: u64, findings: &Findings) -> bool {
        let Some(known) = self.all.get_mut(&(plan.peer, plan.tree)) else { return findings.is_busy };
        if plan.full {
            (known.sessions, known.useless) = (0, 0);
            known.full_sessions += 1;
            known.busy_full_at = known.busy_full_at.map(|_| now + BUSY_FULL_INTERVAL);
            return known.busy_full_at.is_some();
        }
        let previous = known.repaired_until.replace(plan.settled);
        let is_repeated = !findings.is_unsettled
            && findings.oldest_sent.zip(previous).is_some_and(|(sent, until)| sent <= until);
        let is_explained = findings.is_busy || previous.is_some() && moved > 0;
        let is_transient =
            plan.tree == Tree::Entries && is_explained && !is_repeated && !findings.has_rejected;
        if is_transient {
            known.restart();
            known.busy_full_at.get_or_insert(now + BUSY_FULL_INTERVAL);
        } else {
            known.busy_full_at = None;
            known.sessions += 1;
            known.useless += u32::from(moved == 0);
        }
        is_transient
    }

    /// Whether the roots have differed for so long that waiting for writes in flight does not help.
    pub fn is_old(&self, now: Mono, peer: MemberId, tree: Tree) -> bool {
        self.all.get(&(peer, tree)).is_some_and(|known| known.since + FULL_SESSION_DELAY <= now)
    }

    /// A session's findings are still arriving, over a stream, so that repairs go on.
    pub fn record_progress(&mut self, tree: Tree) {
        for (_, known) in self.all.iter_mut().filter(|((_, of), _)| *of == tree) {
            known.restart();
        }
    }

    /// Whether the next session with this peer is to be full.
    pub fn needs_full(&self, now: Mono, peer: MemberId, tree: Tree) -> bool {
        self.all.get(&(peer, tree)).is_some_and(|known| {
            let stays = known.useless > 0 || known.sessions >= SESSIONS_MAX;
            stays && known.since + FULL_SESSION_DELAY <= now || known.busy_full_at.is_some_and(|at| at <= now)
        })
    }

    /// The peer's entries were not compared, for a reason that its own health reports, such as a full store.
    pub fn record_uncompared(&mut self, peer: MemberId) {
        take_out(&mut self.all, &(peer, Tree::Entries));
    }

    pub fn forget(&mut self, peer: MemberId) {
        for tree in [Tree::Members, Tree::Entries] {
            take_out(&mut self.all, &(peer, tree));
        }
    }

    /// The differences that users are to be told of, the oldest first.
    pub fn lasting(&self, now: Mono) -> Vec<Unequal> {
        let old = self.all.iter().filter(|(_, known)| {
            let is_seen = known.seen_at + DIFFERENCE_TTL > now;
            is_seen && known.full_sessions > 0 && known.since + REPORT_DELAY <= now
        });
        let mut old: Vec<Unequal> = old
            .map(|(&(peer, tree), known)| Unequal { peer, tree, lasting: now.since(known.since) })
            .collect();
        old.sort_by_key(|unequal| std::cmp::Reverse(unequal.lasting));
        old
    }
}
