//! The keeper grants locks, one after the other for each key, from its memory alone. It may do so while enough voters support it
//! (`lease.rs`). A new keeper first learns from the holders what they hold (`L9`).

mod change;
mod grant;
mod holder_list;
mod lease;
mod merge;
mod recovery;
mod session;

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::message::Body;
use crate::peer::Peer;
use crate::token_history::ForeignTokens;
use crate::types::*;
use change::Change;
use grant::Lock;
use lease::Progress;
use merge::{Absorbing, Closing};
pub use recovery::Recovery;
use session::{SESSION_CHECK_INTERVAL, Session};

/// Time between two timeouts of a keeper that has sessions, but nothing urgent to do.
const IDLE_TICK_INTERVAL: Time = 250 * MS;
/// What a member passes to its [`Keeper`] in a call, and the messages that the keeper wants to send in return.
pub struct Context<'a> {
    pub me: MemberId,
    pub now: Time,
    pub config: &'a LocksConfig,
    pub term: &'a Term,
    pub peers: &'a BTreeMap<MemberId, Peer>,
    /// Members whose exit could not be witnessed yet (`L12`).
    pub unwatched: &'a BTreeSet<MemberId>,
    /// This member has proposed the next term, and the voters have not decided yet.
    pub is_proposing: bool,
    /// That term ends the group (`L18`), so nothing may be granted any more.
    pub is_ending_group: bool,
    pub is_leaving: bool,
    /// The group is on probation, which cannot end now (`L23`).
    pub is_held_back: bool,
    pub outbox: Vec<(MemberId, Body)>,
}

impl Context<'_> {
    pub fn send(&mut self, to: MemberId, body: Body) {
        self.outbox.push((to, body));
    }
    pub fn is_alive(&self, id: MemberId) -> bool {
        id == self.me || self.peers.get(&id).is_some_and(|p| p.presence == Presence::Alive)
    }
    pub fn has_exited(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(Peer::has_exited)
    }
    pub fn has_ended(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|p| p.presence == Presence::Ended)
    }
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Keeper {
    pub first_lease_until: Time,
    pub progress: BTreeMap<MemberId, Progress>,
    /// A voter has promised its vote to somebody else.
    pub is_preempted: bool,
    /// Since when this keeper needs a lease and has none.
    pub no_lease_since: Option<Time>,
    pub sessions: BTreeMap<MemberId, Session>,
    /// Number of requests in all sessions, at most [`KEEPER_REQUESTS_MAX`] beside the locks of earlier keepers.
    request_count: usize,
    /// Members with a message that the keeper has yet to answer.
    pub pending_acks: BTreeSet<MemberId>,
    /// Version of the list of holders.
    pub list_version: u64,
    pub locks: BTreeMap<LockKey, Lock>,
    /// Keys that may be free while somebody waits for them.
    pub grantable: BTreeSet<LockKey>,
    /// When all open keys were last looked at, and the lease and the known list of holders at that time.
    last_scan: (Time, Time, u64),
    unconfirmed: BTreeSet<LockKey>,
    /// When all untold grants were last looked at.
    resent_at: Time,
    pub next_token: u64,
    pub recovery: Option<Recovery>,
    pub change: Option<Change>,
    pub change_after: Time,
    /// Members that did not answer when they were to become voters, and until when they are left out.
    pub unfit: BTreeMap<MemberId, Time>,
    pub closing: Option<Closing>,
    pub absorbing: Option<Absorbing>,
    /// Until when this member holds locks by its session with the keeper before; 0 if it holds none so (`L7`).
    pub own_locks_until: Time,
    /// Most members on the list of holders.
    pub holders_max: usize,
    pub foreign_tokens: ForeignTokens,
    /// Locks whose holders have smaller tokens than somebody had in a group that gave way to this one, and their requests (`L18`).
    pub outdated: BTreeMap<LockKey, (MemberId, u64)>,
    pub revoked_at: Time,
    /// When sessions that have run out were last searched; 0 if that is due at the next call, because a member has ended.
    pub sessions_checked_at: Time,
}

impl Keeper {
    pub fn new(
        now: Time,
        term: &Term,
        first_lease_until: Time,
        own_locks_until: Time,
        recovery: Option<Recovery>,
    ) -> Keeper {
        let mut keeper = Keeper {
            recovery,
            change_after: now,
            own_locks_until,
            holders_max: HOLDERS_MAX,
            sessions_checked_at: now,
            ..Keeper::default()
        };
        keeper.continue_in(now, term, first_lease_until);
        keeper
    }

    /// The next term has the same keeper, which keeps what it knows. Its voters must learn the holders.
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
    }

    /// Does all that is due: ends sessions, grants locks, repeats grants, answers members, and asks the voters for the lease.
    pub fn tick(&mut self, context: &mut Context<'_>) {
        if self.own_locks_until > 0 && context.now >= self.own_locks_until {
            self.own_locks_until = 0;
            self.list_version += 1;
        }
        if let Some(recovery) = &mut self.recovery {
            if let Some(missing) = &mut recovery.missing {
                missing.retain(|id| !context.has_exited(*id));
                if context.now >= recovery.queried_at + 2 * context.config.retry {
                    recovery.queried_at = context.now;
                    for id in missing.iter() {
                        context.outbox.push((*id, Body::Answer { at: 0, holds: false, sync: true }));
                    }
                }
            }
            if !context.is_held_back
                && context.now >= recovery.grant_from
                && recovery.is_complete(context.now)
            {
                self.recovery = None;
            }
        }
        if context.now >= self.sessions_checked_at + SESSION_CHECK_INTERVAL {
            self.sessions_checked_at = context.now;
            let ended = |(id, s): (&MemberId, &Session)| {
                let over =
                    if s.expires_at > 0 { s.expires_at } else { s.received_at + 3 * context.config.poll };
                let over = context.now >= over && *id != context.me || context.has_exited(*id);
                (over || s.requests.is_empty() && *id == context.me).then_some(*id)
            };
            for id in self.sessions.iter().filter_map(ended).collect::<Vec<_>>() {
                self.end_session(id);
            }
        }
        self.grant_pending(context);
        self.resend_grants(context);
        self.send_acks(context);
        self.renew(context);
    }

    pub fn is_busy(&self) -> bool {
        !self.sessions.is_empty()
            || self.recovery.is_some()
            || self.closing.is_some()
            || self.absorbing.is_some()
    }

    /// When something is due again for a keeper that has worked at this time.
    pub fn deadline(&self, ticked_at: Time) -> Time {
        let waits = self.needs_lease()
            || !self.unconfirmed.is_empty()
            || !self.outdated.is_empty()
            || self.change.is_some();
        match () {
            () if waits || self.closing.is_some() || self.no_lease_since.is_some() => {
                ticked_at + SESSION_CHECK_INTERVAL / 2
            }
            () if self.is_busy() => ticked_at + IDLE_TICK_INTERVAL,
            () => ticked_at + SECOND,
        }
    }

    /// Whether something is left to do for which the keeper needs its lease.
    pub fn needs_lease(&self) -> bool {
        !self.grantable.is_empty() || !self.pending_acks.is_empty() || self.recovery.is_some()
    }
}
