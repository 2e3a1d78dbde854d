//! The lock coordinator: the leader of a term.
//!
//! It grants each lock in FIFO order from memory, and only while it has a lease from the voters. Unlike a
//! Raft leader it replicates no log, only the list of members that may hold locks. Its successor rebuilds the
//! lock table by querying those members.

mod change;
mod grant;
mod holder_list;
mod lease;
mod merge;
mod recovery;
mod session;

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::eligibility::Eligibility;
use crate::message::Body;
use crate::peer::Peer;
use crate::token_history::ForeignTokens;
use crate::types::*;
use change::Change;
use grant::Lock;
use lease::Progress;
use merge::{IncomingMerge, OutgoingMerge};
pub use recovery::Recovery;
use session::{SESSION_CHECK_INTERVAL, Session};

/// Tick interval of a coordinator that has sessions but no urgent work.
const IDLE_TICK_INTERVAL: Time = 250 * MS;

/// The member state that the [`Coordinator`] reads during one call, and the messages that the call produces.
pub struct Context<'a> {
    pub me: MemberId,
    pub now: Time,
    pub config: &'a LocksConfig,
    pub term: &'a Term,
    pub peers: &'a BTreeMap<MemberId, Peer>,
    pub eligibility: &'a Eligibility,
    /// This member has proposed the next term, and the voters have not decided yet.
    pub is_proposing: bool,
    /// The proposed term dissolves the group (`L18`), so nothing may be granted any more.
    pub is_dissolving: bool,
    pub is_leaving: bool,
    /// The group is on probation, and does not meet the conditions to pass it (`L23`).
    pub is_blocked_by_probation: bool,
    pub outbox: Vec<(MemberId, Body)>,
    /// Number of keys that the coordinator examined for a grant or a resend during this call.
    pub keys_visited: u64,
}

impl Context<'_> {
    pub fn send(&mut self, to: MemberId, body: Body) {
        self.outbox.push((to, body));
    }
    pub fn is_alive(&self, id: MemberId) -> bool {
        id == self.me || self.peers.get(&id).is_some_and(|p| p.presence == Presence::Alive)
    }
    /// Whether there is evidence that the member has exited.
    pub fn has_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(Peer::has_exited)
    }
    /// Whether the member counts as exited, by evidence or by presumption.
    pub fn counts_as_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|p| p.presence == Presence::Exited)
    }
}

/// The state of the member that grants locks in the current term.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Coordinator {
    /// Expiry of the lease obtained in the election; 0 if there was none.
    pub first_lease_until: Time,
    /// One entry for each voter, and for each future voter during a reconfiguration.
    pub progress: BTreeMap<MemberId, Progress>,
    /// A voter has promised a higher ballot to a candidate.
    pub is_preempted: bool,
    /// Since when this coordinator has needed a lease without having one.
    pub no_lease_since: Option<Time>,
    pub sessions: BTreeMap<MemberId, Session>,
    /// Number of requests in all sessions. At most [`COORDINATOR_REQUESTS_MAX`], plus locks that earlier
    /// coordinators granted.
    request_count: usize,
    /// Members whose last message is not acknowledged yet.
    pub pending_acks: BTreeSet<MemberId>,
    /// Version of the holder list.
    pub list_version: u64,
    pub locks: BTreeMap<LockKey, Lock>,
    /// Keys that may be free and have waiters.
    pub grantable: BTreeSet<LockKey>,
    /// When `grantable` was last scanned, with the lease expiry and the committed list version at that time.
    last_scan: (Time, Time, u64),
    /// Keys whose holder has not confirmed its grant yet.
    unconfirmed: BTreeSet<LockKey>,
    /// When `unconfirmed` was last scanned.
    resent_at: Time,
    /// The next fencing token.
    pub next_token: u64,
    pub recovery: Option<Recovery>,
    pub change: Option<Change>,
    /// No reconfiguration is retried before this time, unless all voters respond.
    pub change_after: Time,
    /// When to next search for better voters. Applies only while there are at least three voters and all are
    /// alive.
    review_at: Time,
    /// Members that did not respond when they were proposed as voters, and until when they are excluded.
    pub unresponsive: BTreeMap<MemberId, Time>,
    /// Set while this group merges into an older one. Nothing is granted meanwhile.
    pub outgoing_merge: Option<OutgoingMerge>,
    /// Set while a merge into this group waits for a term with higher tokens. Nothing is granted meanwhile.
    pub incoming_merge: Option<IncomingMerge>,
    /// Until when this member holds locks from its session with the previous coordinator; 0 if it holds none
    /// (`L7`).
    pub own_locks_until: Time,
    /// Maximum members on the holder list.
    pub holders_max: usize,
    /// The tokens that a merged group granted, by key, as its members report them.
    pub foreign_tokens: ForeignTokens,
    /// Locks to revoke, with member and request, because a merged group granted the same key with a larger
    /// token (`L18`).
    pub outdated: BTreeMap<LockKey, (MemberId, u64)>,
    /// When the revocations in `outdated` were last sent.
    pub revoked_at: Time,
    /// When sessions were last checked for expiry. Set to 0 to force a check after a member exits.
    pub sessions_checked_at: Time,
}

impl Coordinator {
    pub fn new(
        now: Time,
        term: &Term,
        first_lease_until: Time,
        own_locks_until: Time,
        recovery: Option<Recovery>,
    ) -> Coordinator {
        let mut coordinator = Coordinator {
            recovery,
            change_after: now,
            own_locks_until,
            holders_max: HOLDERS_MAX,
            sessions_checked_at: now,
            ..Coordinator::default()
        };
        coordinator.continue_in(now, term, first_lease_until);
        coordinator
    }

    /// Continues as coordinator of the next term, with the same lock table. The holder list is replicated
    /// again, to the voters of that term.
    pub fn continue_in(&mut self, now: Time, term: &Term, first_lease_until: Time) {
        self.first_lease_until = first_lease_until;
        let last_ack_at = |id: &MemberId| self.progress.get(id).map_or(now, |s| s.ack_received_at);
        let progress = term
            .voters
            .iter()
            .map(|id| (*id, Progress { ack_received_at: last_ack_at(id), ..Progress::default() }));
        self.progress = progress.collect();
        self.next_token = self.next_token.max(term.base);
        self.list_version += 1;
        for session in self.sessions.values_mut() {
            session.listed_in = session.listed_in.map(|_| self.list_version);
        }
        self.is_preempted = false;
        self.change = None;
        self.review_at = 0;
    }

    /// Advances recovery, expires sessions, grants locks, resends grants, acknowledges members, and renews
    /// the lease.
    pub fn tick(&mut self, context: &mut Context<'_>) {
        if self.own_locks_until > 0 && context.now >= self.own_locks_until {
            self.own_locks_until = 0;
            self.list_version += 1;
        }
        self.tick_recovery(context);
        self.expire_sessions(context);
        self.grant_pending(context);
        self.resend_grants(context);
        self.send_acks(context);
        self.renew(context);
    }

    pub fn is_busy(&self) -> bool {
        !self.sessions.is_empty()
            || self.recovery.is_some()
            || self.outgoing_merge.is_some()
            || self.incoming_merge.is_some()
    }

    /// When the next tick is due, given the time of the last one.
    pub fn deadline(&self, ticked_at: Time) -> Time {
        let waits = self.needs_lease()
            || !self.unconfirmed.is_empty()
            || !self.outdated.is_empty()
            || self.change.is_some();
        match () {
            () if waits || self.outgoing_merge.is_some() || self.no_lease_since.is_some() => {
                ticked_at + SESSION_CHECK_INTERVAL / 2
            }
            () if self.is_busy() => ticked_at + IDLE_TICK_INTERVAL,
            () => ticked_at + SECOND,
        }
    }

    /// Whether work is pending that needs the lease.
    pub fn needs_lease(&self) -> bool {
        !self.grantable.is_empty() || !self.pending_acks.is_empty() || self.recovery.is_some()
    }
}
