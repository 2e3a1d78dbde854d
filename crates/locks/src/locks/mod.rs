//! The locks of one member: [`Locks`], its state, and what it does with each input.

mod campaign;
mod client;
mod exits;
#[cfg(feature = "explore")]
mod explore;
mod founding;
mod merge;
mod probation;
mod revival;
mod saved_votes;
mod succession;
mod voter;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;

use crate::ballots::{Campaign, Handover, HeirPromise, Proposal, TermStart, Vote};
use crate::founder::{EXITED_PING_TIMEOUT, Founding, GROUPS_MAX, Joined};
use crate::keeper::{Context, Keeper, Peer, Recovery};
use crate::message::{Body, Holders, LockMessage};
use crate::requests::Client;
use crate::runs::SavedVotes;
use crate::types::*;

/// Time for which a leaving keeper waits before it chooses the next one, so that it hears which others leave at the same moment.
const SUCCESSOR_DELAY: Time = 20 * MS;
/// Members that are told of a new term at once. Others hear of it beside heartbeats.
const ANNOUNCED_MAX: usize = 64;
/// Ended members to remember; beyond this number the oldest one that is no voter is forgotten.
const ENDED_MAX: usize = 1_024;
/// Rounds of messages from a member to itself within one input; only a bug could need more.
const ROUNDS_MAX: u32 = 10_000;

/// The locks of one member: what it holds, and what it does as voter and keeper.
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct Locks {
    id: MemberId,
    config: LocksConfig,
    rng: Rng,
    now: Time,
    /// When this member last did what was due. Other inputs, such as [`Locks::attend`], must not put off what is due later.
    ticked_at: Time,
    wall_ms: u64,
    peers: BTreeMap<MemberId, Peer>,
    /// Members whose exit could not be witnessed yet (`L12`).
    unwatched: BTreeSet<MemberId>,
    term: Option<Term>,
    vote: Vote,
    promise: Option<HeirPromise>,
    campaign: Option<Campaign>,
    proposal: Option<Proposal>,
    keeper: Option<Keeper>,
    client: Client,
    founding: Founding,
    saved_votes: SavedVotes,
    /// When this member has left at the latest; `None` if it does not leave.
    leave_by: Option<Time>,
    /// This member has given back its locks, and never becomes keeper again.
    has_left: bool,
    handover: Option<Handover>,
    inbox: VecDeque<(MemberId, LockMessage)>,
    outbox: VecDeque<(MemberId, LockMessage)>,
    events: VecDeque<LockEvent>,
}

/// What health reports tell of the locks of a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocksState {
    pub group: u64,
    pub keeper: MemberId,
    pub voters: Vec<VoterState>,
    /// Whether enough voters are alive to choose a keeper.
    pub can_decide: bool,
    /// Members, voters or not, of which nobody knows whether they still run. Locks may wait for the user to give them up (`L15`).
    pub dead: Vec<MemberId>,
}

/// A voter as another member sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VoterState {
    pub id: MemberId,
    pub presence: Presence,
    /// How long the voter has had this `presence`.
    pub since: Duration,
}

impl Locks {
    pub fn new(id: MemberId, config: LocksConfig, rng: Rng) -> Locks {
        Locks {
            id,
            config,
            rng,
            now: 0,
            ticked_at: 0,
            wall_ms: 0,
            peers: BTreeMap::new(),
            unwatched: BTreeSet::new(),
            term: None,
            vote: Vote::default(),
            promise: None,
            campaign: None,
            proposal: None,
            keeper: None,
            client: Client::new(1),
            founding: Founding::default(),
            saved_votes: SavedVotes::default(),
            leave_by: None,
            has_left: false,
            handover: None,
            inbox: VecDeque::new(),
            outbox: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// This process goes on under another id. To the others the member of the old id has ended, so it gives up its locks and its vote
    /// (`L14`). Requests that still wait are refused.
    pub fn renew(&mut self, now: Time, id: MemberId) {
        self.begin_input(now);
        self.lose_own_locks();
        for request in self.client.waiting() {
            self.events.push_back(LockEvent::Refused { request, why: Refusal::NoQuorum });
        }
        let next = Locks::new(id, self.config.clone(), self.rng.clone());
        let before = std::mem::replace(self, next);
        self.now = before.now;
        self.wall_ms = before.wall_ms;
        self.client = Client::new(before.client.next);
        self.peers = before.peers;
        self.unwatched = before.unwatched;
        self.founding.joined = before.founding.joined;
        self.inherit_saved_votes(before.saved_votes);
        self.events = before.events;
    }

    /// A message of another member. Call [`Locks::poll_message`] and [`Locks::poll_event`] after each input.
    pub fn handle(&mut self, now: Time, from: MemberId, message: LockMessage) {
        self.begin_input(now);
        self.inbox.push_back((from, message));
        self.process();
    }

    /// Does what is due by now. Call it at [`Locks::deadline`] or later.
    pub fn handle_timeout(&mut self, now: Time) {
        self.begin_input(now);
        self.presume_ended();
        self.process();
    }

    /// The wall clock in milliseconds, from which numbers of groups and their first tokens follow (`L11`).
    pub fn set_wall(&mut self, ms: u64) {
        self.wall_ms = ms;
    }

    /// `strangers`: at how many seeds somebody may run whom this member has never met.
    pub fn set_joined(&mut self, joined: Joined, strangers: usize) {
        self.founding.joined = joined;
        self.founding.strangers = strangers;
    }

    /// The gossip reports the presence of another member.
    pub fn handle_peer(&mut self, now: Time, id: MemberId, presence: Presence) {
        self.begin_input(now);
        if self.record_peer(id, presence) && !self.is_idle() {
            self.process();
        }
    }

    /// Reports whether a liveness connection to this member is expected and not open. Without one, its exit would have no witness, so
    /// a newcomer does not become a voter yet (`L12`). Call it before [`Locks::handle_peer`] reports the newcomer.
    pub fn set_unwatched(&mut self, id: MemberId, is_unwatched: bool) {
        if is_unwatched {
            self.unwatched.insert(id);
        } else if self.unwatched.remove(&id) && self.keeper.is_some() {
            // Makes the next timeout due, at which the keeper may propose the member.
            self.ticked_at = 0;
        }
    }

    /// Enters what is known of another member. Returns whether that is new.
    fn record_peer(&mut self, id: MemberId, presence: Presence) -> bool {
        let before = self.peers.get(&id).copied();
        // A member that was wrongly taken for ended can come back alive. A report that it is dead says nothing new.
        let ended = before.is_some_and(|p| p.presence == Presence::Ended);
        if presence == Presence::Ended
            && let Some(peer) = self.peers.get_mut(&id).filter(|p| p.presumed)
        {
            peer.presumed = false;
            return true;
        }
        let is_known = before.is_some_and(|p| p.presence == presence) || ended && presence == Presence::Dead;
        if id == self.id || is_known {
            return false;
        }
        let has_ended = presence == Presence::Ended;
        let fresh = has_ended && self.is_fresh();
        self.peers.insert(id, Peer { fresh, ..Peer::new(presence, self.now) });
        if presence == Presence::Alive {
            // It may have come to know a group while it was away.
            self.founding.groupless.remove(&id);
        } else {
            self.founding.ping_until = self.now + EXITED_PING_TIMEOUT;
        }
        if has_ended {
            if self.term.as_ref().is_some_and(|t| t.keeper == id) {
                // Nobody needs to wait for the end of the lease of a keeper that has ended.
                self.vote.campaign_at = None;
            }
            if let Some(keeper) = &mut self.keeper {
                keeper.sessions_checked_at = 0;
            }
            self.forget_ended();
        }
        true
    }

    /// The user says that a member has ended, which is known already or reported just before (`L14`).
    pub fn give_up(&mut self, now: Time, id: MemberId) {
        self.begin_input(now);
        if let Some(peer) = self.peers.get_mut(&id).filter(|p| p.presence == Presence::Ended) {
            peer.given_up = true;
            self.process();
        }
    }

    /// The gossip has forgotten a member that was dead or has left.
    pub fn forget(&mut self, id: MemberId) {
        self.unwatched.remove(&id);
        if self.term.as_ref().is_none_or(|t| !t.voters.contains(&id)) && !self.vote.named_voters.contains(&id)
        {
            self.peers.remove(&id);
        }
    }

    /// Members that have been dead for `presume_dead_after` count as ended (`L14`).
    fn presume_ended(&mut self) {
        let Some(after) = self.config.presume_dead_after else { return };
        let over = |p: &Peer| p.presence == Presence::Dead && self.now >= p.since + after;
        let ended: Vec<MemberId> = self.peers.iter().filter(|(_, p)| over(p)).map(|(id, _)| *id).collect();
        for id in ended {
            self.handle_peer(self.now, id, Presence::Ended);
            self.give_up(self.now, id);
        }
    }

    fn presume_deadline(&self) -> Time {
        let Some(after) = self.config.presume_dead_after else { return Time::MAX };
        let dead = self.peers.values().filter(|p| p.presence == Presence::Dead);
        dead.map(|p| p.since.saturating_add(after)).min().unwrap_or(Time::MAX)
    }

    fn forget_ended(&mut self) {
        let ended = self.peers.iter().filter(|(_, p)| p.presence == Presence::Ended);
        if ended.clone().count() > ENDED_MAX.min(self.config.tables) {
            let voters = self.term.as_ref().map_or(&[][..], |t| &t.voters);
            let oldest = ended.filter(|(id, _)| !voters.contains(id)).min_by_key(|(_, p)| p.since);
            if let Some(id) = oldest.map(|(id, _)| *id) {
                self.peers.remove(&id);
            }
        }
    }

    /// Gives up all locks at once, and lets another member be keeper. [`LockEvent::Left`] follows within a second (`L16`).
    pub fn leave(&mut self, now: Time) {
        self.begin_input(now);
        self.release_all();
        self.leave_by = Some(self.now + SECOND);
        if self.term.is_some() {
            let targets = self.announce_targets();
            self.send_all(targets, &Body::Leaves);
        }
        self.process();
    }

    /// Gives up all locks at once, because this process stops: no message is repeated.
    pub fn abandon(&mut self, now: Time) {
        self.begin_input(now);
        self.release_all();
        self.process();
    }

    pub fn holds_any(&self) -> bool {
        self.client.holds()
    }

    /// Whether this member has no requests and knows no group, so that it has nothing to do.
    pub fn is_idle(&self) -> bool {
        self.term.is_none() && self.client.is_done() && self.leave_by.is_none()
    }

    pub fn poll_message(&mut self) -> Option<(MemberId, LockMessage)> {
        self.outbox.pop_front()
    }

    pub fn poll_event(&mut self) -> Option<LockEvent> {
        self.events.pop_front()
    }

    pub fn term(&self) -> Option<&Term> {
        self.term.as_ref()
    }

    /// The voters and the keeper, and which voters are missing. `None` if this member knows no group, or one that has too few members for
    /// its first lock. If that waits for another group, it is the state of that one (`L23`).
    pub fn state(&self) -> Option<LocksState> {
        let term = self.rival().or(self.term.as_ref().filter(|_| !self.lacks_majority()))?;
        let voter = |&id: &MemberId| {
            let peer = self.peers.get(&id).filter(|_| id != self.id);
            let unknown = if id == self.id { Presence::Alive } else { Presence::Dead };
            let since = Duration::from_micros(peer.map_or(0, |p| self.now.saturating_sub(p.since)));
            VoterState { id, presence: peer.map_or(unknown, |p| p.presence), since }
        };
        let voters = term.voters.iter().map(voter).collect();
        let can_decide = term.decides(&Default::default(), |id| self.is_alive(id));
        let dead =
            self.peers.iter().filter(|(_, p)| p.presence == Presence::Dead).map(|(id, _)| *id).collect();
        Some(LocksState { group: term.group, keeper: term.keeper, voters, can_decide, dead })
    }

    /// Every input begins with this: locks that have run out end before anything else happens (`L6`).
    fn begin_input(&mut self, now: Time) {
        self.now = self.now.max(now);
        if !self.config.lacks(LockRule::LookFirst) {
            self.expire_own_locks();
        }
    }

    fn process(&mut self) {
        self.ticked_at = self.now;
        for _ in 0..ROUNDS_MAX {
            while let Some((from, message)) = self.inbox.pop_front() {
                self.dispatch(from, message);
            }
            self.tick_saved_votes();
            self.tick_revival();
            self.tick_founding();
            self.tick_client();
            self.tick_keeper();
            self.tick_probation();
            self.tick_election();
            self.tick_leave();
            if self.inbox.is_empty() {
                break;
            }
        }
        self.expire_own_locks();
    }

    /// The next time at which something is due.
    pub fn deadline(&self) -> Time {
        if self.is_idle() {
            return Time::MAX;
        }
        [
            self.founding_deadline(),
            self.probation_deadline(),
            self.client_deadline(),
            self.keeper.as_ref().map_or(Time::MAX, |keeper| keeper.deadline(self.ticked_at)),
            self.election_deadline(),
            self.leave_deadline(),
            self.presume_deadline(),
            self.saved_votes_deadline(),
            self.poll_deadline(),
        ]
        .into_iter()
        .min()
        .unwrap_or(Time::MAX)
        .max(self.ticked_at + MS)
    }

    fn send(&mut self, to: MemberId, body: Body) {
        let (group, term) = self.term.as_ref().map_or((0, 0), |t| (t.group, t.number));
        let message = LockMessage { group, term, body };
        if to == self.id {
            self.inbox.push_back((to, message));
        } else {
            self.outbox.push_back((to, message));
        }
    }

    fn send_all(&mut self, to: Vec<MemberId>, body: &Body) {
        to.into_iter().for_each(|id| self.send(id, body.clone()));
    }

    fn is_alive(&self, id: MemberId) -> bool {
        id == self.id || self.peers.get(&id).is_some_and(|p| p.presence == Presence::Alive)
    }

    /// Whether this member counts as exited, by evidence or by presumption.
    pub fn has_ended(&self, id: MemberId) -> bool {
        self.peers.get(&id).is_some_and(|p| p.presence == Presence::Ended)
    }

    fn live_peers(&self) -> Vec<MemberId> {
        self.peers.iter().filter(|(_, p)| p.presence == Presence::Alive).map(|(id, _)| *id).collect()
    }

    fn random_live_peer(&mut self) -> Option<MemberId> {
        let living = self.live_peers();
        living.get(self.rng.below(living.len())).copied()
    }

    /// A time from `low` up to `high`.
    fn random_between(&mut self, low: Time, high: Time) -> Time {
        low + self.rng.below((high - low) as usize) as Time
    }

    fn dispatch(&mut self, from: MemberId, message: LockMessage) {
        let LockMessage { group, term, body } = message;
        self.record_probation_answer(from, group);
        self.record_poll_answer(from, group, term);
        match body {
            Body::Known => return self.handle_known(from, group, term),
            Body::Former(vote) => return self.handle_former(vote),
            Body::Leaves => {
                if let Some(peer) = self.peers.get_mut(&from) {
                    peer.is_leaving = true;
                }
                return;
            }
            Body::Ask { urgent, founds } => return self.handle_ask(from, (group, term), urgent, founds),
            Body::Nothing { agrees } => return self.handle_nothing(from, agrees),
            Body::Withdraw { asked } => return self.founding.handle_withdraw(from, asked),
            Body::Term(term) => return self.learn_term(from, group, term, None),
            Body::Handover(term, holders) => return self.learn_term(from, group, term, Some(holders)),
            Body::Absorb { above } => return self.handle_absorb(from, above),
            Body::Absorbed(term) => return self.with_keeper(|keeper, _| keeper.handle_absorbed(term)),
            _ => {}
        }
        let Some(mine) = &self.term else {
            return self.send(from, Body::Ask { urgent: false, founds: None });
        };
        let old_grant = matches!(body, Body::Grant { .. }) && self.config.lacks(LockRule::OldMessages);
        if group != mine.group || term < mine.number && !old_grant {
            // A sender that is behind learns the term that counts, and then repeats its message.
            let counts = self.last_term(group).unwrap_or_else(|| mine.clone());
            return self.send(from, Body::Term(counts));
        }
        if term > mine.number {
            return self.send(from, Body::Ask { urgent: false, founds: None });
        }
        match body {
            body @ Body::Renew { .. } => self.handle_renew(from, body),
            Body::Renewed { sent, at, steady, list } => self.with_keeper(|keeper, context| {
                keeper.handle_renewed(context.now, from, (sent, at), steady, list);
            }),
            Body::Prepare { ballot, gone } => self.handle_prepare(from, ballot, &gone),
            Body::Promise { ballot: Ballot(0, voter), accepted: Some(accepted), .. } => {
                self.handle_saved_proposal(voter, accepted);
            }
            Body::Promise { ballot, accepted, holders, forgot } => {
                self.handle_promise(from, ballot, (accepted, holders, forgot));
            }
            Body::Accept { ballot, term } => self.handle_accept(from, ballot, term),
            Body::Accepted { ballot } => self.handle_accepted(from, ballot),
            Body::Refuse { ballot, wait } => self.handle_refuse(ballot, wait),
            Body::Answer { .. }
            | Body::Grant { .. }
            | Body::Queued { .. }
            | Body::Ended { .. }
            | Body::Full { .. }
            | Body::Call { .. } => self.handle_keeper_message(from, &body),
            body => self.with_keeper(|keeper, context| keeper.handle(context, from, body)),
        }
    }

    /// Calls `work` with the keeper, if this member is one, and sends the messages that come of it.
    fn with_keeper(&mut self, work: impl FnOnce(&mut Keeper, &mut Context<'_>)) {
        let is_held_back = self.is_held_back();
        let (Some(keeper), Some(term)) = (&mut self.keeper, &self.term) else { return };
        let mut context = Context {
            me: self.id,
            now: self.now,
            config: &self.config,
            term,
            peers: &self.peers,
            unwatched: &self.unwatched,
            is_proposing: self.proposal.is_some(),
            is_ending_group: self.proposal.as_ref().is_some_and(|p| p.term.heir.is_some()),
            is_leaving: self.leave_by.is_some(),
            is_held_back,
            outbox: Vec::new(),
        };
        work(keeper, &mut context);
        let outbox = context.outbox;
        for (to, body) in outbox {
            self.send(to, body);
        }
    }

    /// Until when this member may grant as keeper.
    fn lease_until(&self) -> Time {
        match (&self.keeper, &self.term) {
            (Some(keeper), Some(term)) => keeper.lease_until(self.id, term, &self.config),
            _ => 0,
        }
    }

    /// Another member has told a term. `group` is the group to which that member belongs.
    fn learn_term(&mut self, from: MemberId, group: u64, term: Term, holders: Option<Holders>) {
        if self.defers_term(from, &term) || self.is_bound_against(from, group, &term) {
            return;
        }
        if from != self.id {
            self.founding.record_early_voters(self.now, &term);
        }
        match &self.term {
            Some(mine) if mine.group != term.group => self.handle_rival_term(from, group, term),
            Some(mine) if mine.number > term.number => {}
            Some(mine) if mine.number == term.number => match (&mut self.keeper, holders) {
                (Some(keeper), Some(holders)) => keeper.learn_holders(holders),
                (None, Some(Holders::These(holders))) => self.vote.inherited = Some(holders),
                _ => {}
            },
            _ => {
                // A keeper that learns of its term from others has no lease yet, and must ask the voters for it.
                let until = self.now + stretch(self.config.session);
                let holders = match holders {
                    Some(Holders::These(holders)) => Some(holders),
                    _ => None,
                };
                self.adopt_term(
                    term,
                    TermStart { proposed_at: 0, holders, old_locks_until: until, keeps_state: false },
                );
            }
        }
    }

    /// Takes over a new term.
    fn adopt_term(&mut self, term: Term, start: TermStart) {
        // A keeper keeps its memory only in direct succession: in a term that it missed, another keeper may have granted something (`L9`).
        let follows = |t: &Term| {
            let is_next = t.number + 1 == term.number || start.keeps_state;
            t.keeper == self.id && t.group == term.group && is_next
        };
        let keeps_state = self.term.as_ref().is_some_and(follows);
        let fresh_until = self.fresh_in(&term);
        self.vote.begin_term(self.now, &term, &self.config, fresh_until);
        // The holders of a group that ends are not those of the group that stays.
        if term.keeper != self.id && term.heir.is_none() {
            self.vote.inherited.clone_from(&start.holders);
        }
        self.campaign = None;
        self.proposal = None;
        self.founding.finish();
        self.founding.working_at = self.now;
        if let Some(left) = self.term.as_ref().filter(|t| t.group != term.group) {
            self.founding.left_groups.insert(0, (left.group, left.number));
            self.founding.left_groups.truncate(GROUPS_MAX.min(self.config.tables));
        }
        let heir = term.heir.clone();
        let before = self.term.as_ref().map(|t| t.group);
        if heir.is_some() {
            self.founding.merged_terms.insert(0, term.clone());
            self.founding.merged_terms.truncate(GROUPS_MAX.min(self.config.tables));
        }
        let begun = heir.as_deref().unwrap_or(&term).clone();
        let is_other_group = before.is_some_and(|group| group != begun.group);
        if is_other_group {
            self.client.must_send_history = !self.config.lacks(LockRule::NewTokens);
        }
        self.founding.first_term_at.get_or_insert(self.now);
        self.founding.early_voters.retain(|id| begun.voters.contains(id));
        self.promise = None;
        self.term = Some(begun);
        self.probation_adopt(is_other_group, start.holders.is_some());
        // Nobody has been told of earlier runs under this term.
        self.saved_votes.next_report_at = 0;
        if self.is_voter() {
            self.save_vote();
        }
        if term.keeper == self.id && heir.is_none() && self.is_voter() && !self.has_left {
            let first_lease_until =
                if start.proposed_at > 0 { start.proposed_at + self.config.lease } else { 0 };
            match &mut self.keeper {
                Some(keeper) if keeps_state => keeper.continue_in(self.now, &term, first_lease_until),
                _ => {
                    let missing = start.holders.map(|holders| holders.into_iter().collect());
                    let from = self.now + self.time_until_token(term.base);
                    let (until, is_probation) = (start.old_locks_until, self.founding.probation.is_some());
                    let recovery = Recovery {
                        missing,
                        until,
                        queried_at: 0,
                        grant_from: from,
                        founded_at: None,
                        is_probation,
                    };
                    let recovery = (!self.config.lacks(LockRule::Collect)).then_some(recovery);
                    let own_locks_until =
                        if self.config.lacks(LockRule::ListSelf) { 0 } else { self.inherited_locks_until() };
                    let mut keeper =
                        Keeper::new(self.now, &term, first_lease_until, own_locks_until, recovery);
                    keeper.holders_max = HOLDERS_MAX.min(self.config.tables);
                    self.keeper = Some(keeper);
                    self.switch_keeper();
                }
            }
        } else {
            if self.keeper.take().is_some() && !self.config.lacks(LockRule::KeeperEndsFirst) {
                self.lose_own_locks();
            }
            self.switch_keeper();
        }
    }

    /// The members that hear of something at once: all living ones, or the voters and some others.
    fn announce_targets(&mut self) -> Vec<MemberId> {
        let mut targets = self.live_peers();
        if targets.len() > ANNOUNCED_MAX {
            let first = self.rng.below(targets.len());
            targets.rotate_left(first);
            targets.truncate(ANNOUNCED_MAX);
            let voters = self.term.as_ref().map_or(&[][..], |term| &term.voters);
            targets.retain(|id| !voters.contains(id));
            targets.extend(voters.iter().filter(|id| **id != self.id));
        }
        targets
    }

    /// Tells others of the present term.
    fn announce(&mut self) {
        let Some(term) = self.term.clone() else { return };
        let targets = self.announce_targets();
        // Whoever takes over from a keeper that has ended already needs to know who may hold locks (`L9`).
        let holders = self.vote.inherited.clone().filter(|_| self.has_ended(term.keeper));
        let body = match holders {
            Some(holders) => Body::Handover(term, Holders::These(holders)),
            None => Body::Term(term),
        };
        self.send_all(targets, &body);
    }

    fn tick_leave(&mut self) {
        let Some(until) = self.leave_by else { return };
        // The next keeper is told until it speaks as keeper.
        if let Some(handover) = &mut self.handover {
            let known = self.term.clone().filter(|t| t.keeper == handover.to);
            match known {
                Some(term) if self.now < until => {
                    if handover.retry_at <= self.now {
                        handover.retry_at = self.now + 2 * self.config.retry;
                        let (to, holders) = (handover.to, handover.holders.clone());
                        self.send(to, Body::Handover(term, holders));
                    }
                    return;
                }
                _ => self.handover = None,
            }
        }
        let lives = self.peers.values().any(|p| p.presence == Presence::Alive);
        let is_keeper = self.term.as_ref().is_some_and(|t| t.keeper == self.id) && lives;
        if self.now >= until || !is_keeper && self.client.is_done() {
            self.leave_by = None;
            self.has_left = true;
            // It still votes, and may be the only one of the next majority that knows who holds locks.
            self.step_down();
            self.events.push_back(LockEvent::Left);
        }
    }

    fn leave_deadline(&self) -> Time {
        let Some(until) = self.leave_by else { return Time::MAX };
        let chosen = until - SECOND + SUCCESSOR_DELAY;
        let next = if self.now < chosen { chosen } else { until };
        next.min(self.handover.as_ref().map_or(until, |h| h.retry_at))
    }
}
