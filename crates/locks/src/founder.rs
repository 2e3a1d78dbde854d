//! What a member knows and has promised while a group of voters begins.

use std::collections::{BTreeMap, BTreeSet};

use hearsay_base::MemberId;

use crate::types::*;

/// Time for which the agreement to a founder lasts; the founder counts it from its question.
pub const AGREEMENT_TTL: Time = 600 * MS;
/// The keeper greets members that have ended this often, and for this long.
pub const EXITED_PING_INTERVAL: Time = 250 * MS;
pub const EXITED_PING_TIMEOUT: Time = 60 * SECOND;
/// Time for which members wait, once all voters have ended, in case somebody knows of newer voters.
pub const NEWER_TERM_TIMEOUT: Time = 2 * SECOND;
/// Ended groups to remember, and as many that this member has left.
pub const GROUPS_MAX: usize = 8;

/// What a member knows of the others at its seeds.
#[derive(Clone, Default, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Joined {
    /// This member has finished joining, so it would know of other members. Before that it founds no group (`L17`).
    pub ready: bool,
    /// When this member had first asked all its seeds.
    pub at: Time,
    /// Each seed was a living member when this member last knew no group.
    pub sees_all: bool,
    /// Members that live now at seeds where this one saw nobody then.
    pub newcomers: Vec<MemberId>,
    /// After this time, nobody ran at any other such seed; 0 if that is not known, and [`Time::MAX`] if there is no other.
    pub vacant_at: Time,
}

/// That this member lets another one found the group.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Agreement {
    pub to: MemberId,
    /// When this member agreed.
    pub at: Time,
    /// The founder's time of asking.
    pub requested_at: Time,
}

impl Agreement {
    /// Whether this member may agree to no other founder.
    pub fn binds(&self, now: Time) -> bool {
        now < self.at + stretch(AGREEMENT_TTL)
    }
}

/// The first term of a group that this member joins once those that it sees have said that they know no other group.
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Offer {
    pub term: Term,
    /// When it last asked them.
    pub queried_at: Time,
    /// How often it has asked them.
    pub rounds: u64,
}

/// What a voter of a group's first term knows, until a keeper of the group knows who may hold locks (`L23`).
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Probation {
    /// Members that have sent something under a term of this group: how often, with a pause in between, and when last.
    pub answers: BTreeMap<MemberId, (u32, Time)>,
    /// Members that had said that they knew no group, as this one began.
    pub groupless: BTreeSet<MemberId>,
    /// The newest known term of another group, and when this member first heard of it.
    pub rival: Option<(Term, Time)>,
    /// When the keeper next asks those that have not joined.
    pub next_query_at: Time,
}

impl Probation {
    /// Whether this member has sent something under a term of this group.
    pub fn has_joined(&self, id: MemberId) -> bool {
        self.answers.contains_key(&id)
    }
}

#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct Founding {
    pub joined: Joined,
    /// At how many seeds somebody may run whom this member has never met.
    pub strangers: usize,
    pub queried_at: Time,
    pub rounds: u32,
    /// Members that agree that this one founds the group, and when each was asked.
    pub agreements: BTreeMap<MemberId, Time>,
    /// Members that have said that they know no group, since this member last knew one.
    pub groupless: BTreeSet<MemberId>,
    /// The last terms of groups that gave way to another one, for members that have not heard of it.
    pub merged_terms: Vec<Term>,
    /// Groups that this member has left, each with its term then. What it had promised there is forgotten, so it votes only in later terms.
    pub left_groups: Vec<(u64, u64)>,
    /// When this member last asked the others to agree; 0 if it has given way to another founder since.
    pub proposed_at: Time,
    /// Agreements to what this member has asked up to this time no longer count.
    pub withdrawn_at: Time,
    pub agreed: Option<Agreement>,
    pub offered: Option<Offer>,
    pub probation: Option<Probation>,
    /// When this voter first and last heard of another group (`L19`).
    pub rival_seen_at: Option<(Time, Time)>,
    /// Of the members that want to found the group, the one with the smallest id, and until when this counts. This member agrees to no
    /// other, so that one of many founders soon has all agreements.
    pub preferred_founder: Option<(MemberId, Time)>,
    /// When this member adopted its first term.
    pub first_term_at: Option<Time>,
    /// Voters that the group already had when this member joined. Those that it does not know had exited before (`L17`).
    pub early_voters: BTreeSet<MemberId>,
    /// A group that this member founds begins above this token, which storage directories have reported (`L11`).
    pub token_floor: u64,
    /// The voters that the keeper of this term has named when it asked whether this member could become one, and when this member first
    /// answered that.
    pub named: Option<(u64, Vec<MemberId>, Time)>,
    pub next_piggyback_at: Time,
    pub pinged_at: Time,
    /// Until then a job may wait for this member to meet the others.
    pub jobs_wait_until: Time,
    /// By then, all known ends are longer ago than [`EXITED_PING_TIMEOUT`].
    pub ping_until: Time,
    pub term_queried_at: Time,
    /// When this member last knew that its group works.
    pub working_at: Time,
}

impl Founding {
    /// When this member agreed that `founder` founds a group; `None` if its last agreement was to another one.
    pub fn agreed_at(&self, founder: MemberId) -> Option<Time> {
        self.agreed.as_ref().filter(|agreement| agreement.to == founder).map(|agreement| agreement.at)
    }

    /// Notes the voters of a term that another member has reported. Only terms heard just after the first one count as older than the join.
    pub fn record_early_voters(&mut self, now: Time, term: &Term) {
        if now < *self.first_term_at.get_or_insert(now) + NEWER_TERM_TIMEOUT {
            self.early_voters.extend(&term.heir.as_deref().unwrap_or(term).voters);
        }
    }

    /// A founder has given way to another one, to which this member can now agree.
    pub fn handle_withdraw(&mut self, from: MemberId, asked: Time) {
        self.agreed.take_if(|agreement| agreement.to == from && agreement.requested_at <= asked);
        self.preferred_founder.take_if(|(first, _)| *first == from);
    }

    pub fn finish(&mut self) {
        self.agreements.clear();
        self.agreed = None;
        self.offered = None;
        self.proposed_at = 0;
        self.rounds = 0;
    }
}
