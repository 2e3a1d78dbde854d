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

use hearsay_base::{MemberId, RoundTrips};

use crate::eligibility::Eligibility;
use crate::message::Body;
use crate::peer::Peer;
use crate::peer_table::PeerTable;
use crate::profiles::{AgreedTimes, Profiles};
use crate::token_history::ForeignTokens;
use crate::types::*;
use change::VoterChange;
use grant::Lock;
use lease::VoterProgress;
use merge::{IncomingMerge, OutgoingMerge};
pub use recovery::Recovery;
use session::{SESSION_CHECK_INTERVAL, Session};

/// Tick interval of a coordinator whose locks are in use, but that has no urgent work.
const IDLE_TICK_INTERVAL: Time = 250 * MS;

/// The arguments of one call into the [`Coordinator`]: a read-only view of the member's state, and an outbox
/// for the messages that the call produces.
pub struct Context<'a> {
    pub me: MemberId,
    pub now: Time,
    pub config: &'a LocksConfig,
    /// The leases on which this member may count in `term` (`L32`).
    pub agreed: AgreedTimes,
    pub profiles: &'a Profiles,
    pub term: &'a Term,
    pub peers: &'a PeerTable,
    pub round_trips: &'a RoundTrips,
    pub eligibility: &'a Eligibility,
    /// This member has proposed the next term, and the voters have not decided yet.
    pub is_proposing: bool,
    /// This member has proposed a final term that merges its group into another (`L18`), so it must not grant
    /// any more locks.
    pub is_dissolving: bool,
    pub is_leaving: bool,
    /// The group is new and must not grant locks yet: a majority of the members has not joined it, or a
    /// competing group may exist (`L23`).
    pub is_blocked_by_probation: bool,
    pub outbox: Vec<(MemberId, Body)>,
    /// Number of keys that the coordinator examined for a grant or a resend during this call.
    pub keys_visited: u64,
}

impl Context<'_> {
    pub fn send(&mut self, to: MemberId, body: Body) {
        self.outbox.push((to, body));
    }
    /// The timeout for `trips` round trips to the farthest voter, and at least `floor`.
    pub fn voter_timeout(&self, floor: Time, trips: u32) -> Time {
        self.term.farthest_voter(self.me, self.round_trips).timeout_micros(floor, trips)
    }
    /// Interval between retries of a request to several members, which need not be voters.
    fn retry_interval(&self) -> Time {
        self.round_trips.farthest().timeout_micros(2 * self.config.retry, 1)
    }
    /// How long `voter` must be silent before it can be replaced without its consent (`L13`).
    pub fn hold_wait(&self, voter: MemberId) -> Time {
        self.profiles.hold_wait(self.config, voter)
    }
    pub fn is_alive(&self, id: MemberId) -> bool {
        id == self.me || self.peers.get(&id).is_some_and(|p| p.presence == Presence::Alive)
    }
    /// Whether there is evidence that the member has exited.
    pub fn has_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(Peer::has_exited)
    }
    /// Whether the member has exited or is presumed to have exited. [`Context::has_exited`] requires
    /// evidence.
    pub fn counts_as_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|p| p.presence == Presence::Exited)
    }
}

/// The state of the member that grants locks in the current term.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Coordinator {
    /// When the coordinator lease that came with the election expires; 0 if the election gave no lease.
    pub first_lease_until: Time,
    /// The replication progress of each voter, including the proposed voters during a change of voters.
    pub progress: BTreeMap<MemberId, VoterProgress>,
    /// A voter has promised its vote to another candidate with a higher Paxos ballot, and rejects this
    /// coordinator's lease renewals.
    pub is_preempted: bool,
    /// Since when this coordinator has needed a lease without having one.
    pub no_lease_since: Option<Time>,
    pub sessions: BTreeMap<MemberId, Session>,
    /// Number of held and waiting lock requests of all members. Only locks granted by earlier coordinators
    /// can take it above [`COORDINATOR_REQUESTS_MAX`].
    request_count: usize,
    /// Members whose last message is not acknowledged yet.
    pub pending_acks: BTreeSet<MemberId>,
    /// The members in `pending_acks` that [`Coordinator::send_acks`] has not examined yet.
    new_acks: BTreeSet<MemberId>,
    /// What held back the other pending acks: whether the lease was valid, whether the holders were unknown,
    /// and the committed version of the holder list. They are examined again only when this changes.
    acks_held_by: Option<(bool, bool, u64)>,
    /// Version of the list of members that may hold locks. It increases with each change to the list.
    pub list_version: u64,
    pub locks: BTreeMap<LockKey, Lock>,
    /// The locks to check for a possible grant: they may be free, and members may be waiting for them.
    pub grantable_keys: BTreeSet<LockKey>,
    /// When `grantable_keys` was last scanned, with the lease expiry and the committed list version at that
    /// time.
    last_scan: (Time, Time, u64),
    /// Keys whose holder has not confirmed its grant yet.
    unconfirmed: BTreeSet<LockKey>,
    /// When `unconfirmed` was last scanned.
    resent_at: Time,
    /// The next fencing token.
    pub next_token: u64,
    pub recovery: Option<Recovery>,
    pub change: Option<VoterChange>,
    /// Earliest time to retry a change of voters that timed out. The retry comes earlier if all voters
    /// respond.
    pub retry_voter_change_at: Time,
    /// When to next search for a better set of voters. With fewer than three voters, or a voter that is not
    /// alive, the search runs on every tick instead.
    next_voter_review_at: Time,
    /// Members that did not respond when they were proposed as voters, and until when they are excluded.
    pub unresponsive: BTreeMap<MemberId, Time>,
    /// Set while this group merges into an older one. Nothing is granted meanwhile.
    pub outgoing_merge: Option<OutgoingMerge>,
    /// Set while a younger group waits to merge into this one, until a new term has raised this group's
    /// fencing tokens. No lock is granted meanwhile.
    pub incoming_merge: Option<IncomingMerge>,
    /// When the locks expire that the previous coordinator granted to this member; 0 if this member holds
    /// none (`L7`).
    pub own_locks_until: Time,
    /// Maximum length of the list of lock holders that is replicated to the voters.
    pub holders_max: usize,
    /// For each lock, the largest fencing token issued by a group that merged into this one, as reported by
    /// that group's former members.
    pub foreign_tokens: ForeignTokens,
    /// Locks to revoke, because a group that merged into this one had issued a larger fencing token for them
    /// (`L18`). The value is the holder and its request number.
    pub locks_to_revoke: BTreeMap<LockKey, (MemberId, u64)>,
    /// When the revocations in `locks_to_revoke` were last sent.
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
            retry_voter_change_at: now,
            own_locks_until,
            holders_max: HOLDERS_MAX,
            sessions_checked_at: now,
            ..Coordinator::default()
        };
        coordinator.continue_in_term(now, term, first_lease_until);
        coordinator
    }

    /// Continues as coordinator in the next term, keeping the lock table. The list of lock holders is
    /// replicated again, because the new term may have other voters.
    pub fn continue_in_term(&mut self, now: Time, term: &Term, first_lease_until: Time) {
        self.first_lease_until = first_lease_until;
        let last_ack_at = |id: &MemberId| self.progress.get(id).map_or(now, |s| s.ack_received_at);
        let progress = term
            .voters
            .iter()
            .map(|id| (*id, VoterProgress { ack_received_at: last_ack_at(id), ..VoterProgress::default() }));
        self.progress = progress.collect();
        self.next_token = self.next_token.max(term.base);
        self.list_version += 1;
        for session in self.sessions.values_mut() {
            session.listed_since_version = session.listed_since_version.map(|_| self.list_version);
        }
        self.is_preempted = false;
        self.change = None;
        self.next_voter_review_at = 0;
    }

    /// Does the coordinator's pending work: advances the recovery after a failover, expires sessions, grants
    /// locks, resends unconfirmed grants, sends acks, and renews the coordinator lease.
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
        self.send_lease_renewals(context);
    }

    pub fn is_busy(&self) -> bool {
        !self.sessions.is_empty()
            || self.recovery.is_some()
            || self.outgoing_merge.is_some()
            || self.incoming_merge.is_some()
    }

    /// When the next tick is due, given the time of the last one.
    pub fn deadline(&self, ticked_at: Time) -> Time {
        if self.has_urgent_work() {
            ticked_at + SESSION_CHECK_INTERVAL / 2
        } else if self.is_busy() {
            ticked_at + IDLE_TICK_INTERVAL
        } else {
            ticked_at + SECOND
        }
    }

    fn has_urgent_work(&self) -> bool {
        self.needs_lease()
            || !self.unconfirmed.is_empty()
            || !self.locks_to_revoke.is_empty()
            || self.change.is_some()
            || self.outgoing_merge.is_some()
            || self.no_lease_since.is_some()
    }

    /// Whether any pending grant, ack or recovery needs a valid coordinator lease to proceed.
    pub fn needs_lease(&self) -> bool {
        !self.grantable_keys.is_empty() || !self.pending_acks.is_empty() || self.recovery.is_some()
    }
}
