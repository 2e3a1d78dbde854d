//! The wire format of LOCKS messages (`docs/protocol/locks.md`). A time is in microseconds of the clock of the member to which it is
//! echoed, and only that member interprets it.

use hearsay_base::codec::*;
use hearsay_base::{MemberId, layout, messages};

use crate::types::*;

/// Times and the numbers of terms and requests are below 2^62, so that sums of them cannot overflow.
const NUMBER_MAX: u64 = (1 << 62) - 1;
type Number = Max<NUMBER_MAX>;
/// The largest fencing token. JavaScript numbers are exact up to here.
pub(crate) const TOKEN_MAX: u64 = (1 << 53) - 1;
type Token = Max<TOKEN_MAX>;

/// A message between two members, with the term that the sender knows; group and number are 0 if it knows none.
#[derive(Clone, PartialEq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct LockMessage {
    pub group: u64,
    pub term: u64,
    pub body: Body,
}

messages! {
    /// The content of a message. The first sentence of each comment goes into the manual, which calls the keeper the coordinator.
    #[derive(Clone, PartialEq, Debug)]
    #[cfg_attr(feature = "explore", derive(Hash))]
pub enum Body {
        /// Any member to any: requests the current term.
        1 Ask {
            /// The sender misses the keeper or, with `founds`, acts on an operator's request.
            urgent: bool,
            /// The sender wants to found a group: its time of sending, which comes back in `Nothing`.
            founds: Option<Time> as Maybe<Number>,
        },
        /// Answers ASK: the sender knows no group that has a quorum.
        2 Nothing {
            /// `founds` of the `Ask`, if the receiver may found one.
            agrees: Option<Time> as Maybe<Number>,
        },
        /// Any member to any: reports the current term.
        3 Term(term: Term),
        /// Accompanies a heartbeat: the message header reports which term the sender knows.
        4 Known,
        /// To voters and other members: the sender is leaving and must not become coordinator.
        5 Leaves,
        /// Leaving coordinator to its successor: lists the members that may hold locks.
        6 Handover(term: Term, holders: Holders),
        /// Coordinator to voter: requests a renewal of the coordinator lease.
        7 Renew {
            sent: Time as Number,
            /// Time of the voter's last answer, by the voter's clock.
            heard: Time as Number,
            /// Voters that the keeper would like to have instead; empty if they stay (`L13`).
            next: Vec<MemberId> as U8<VOTERS_MAX>,
            /// Somebody holds or wants a lock.
            busy: bool,
            /// Version of the list of holders.
            list: u64 as Number,
            holders: Option<Holders> as Maybe,
        },
        /// Voter to coordinator: grants the lease.
        8 Renewed { sent: Time as Number, at: Time as Number, steady: bool, list: u64 as Number },
        /// Candidate to voter: requests a vote. Ballot 0 is a pre-vote: it only checks whether the voter would promise.
        9 Prepare {
            ballot: Ballot,
            /// Voters that have ended for certain, if a group is revived without them; else empty.
            gone: Vec<MemberId> as U8<VOTERS_MAX>,
        },
        /// Voter to candidate: promises its vote.
        10 Promise {
            /// Ballot 0 of another voter, with `accepted`: that voter has exited, and the sender reports from its directory (`L22`).
            ballot: Ballot,
            accepted: Option<(Ballot, Term)> as Maybe,
            holders: Option<(u64, Holders)> as Maybe<(Number, Plain)>,
            /// The voter may have had a newer list of holders.
            forgot: bool,
        },
        /// Candidate to voter: proposes a term.
        11 Accept { ballot: Ballot, term: Term },
        /// Voter to candidate: accepts the proposed term.
        12 Accepted { ballot: Ballot },
        /// Voter to candidate: will not vote for any candidate until `wait` has passed.
        13 Refuse { ballot: Ballot, wait: Time as Number },
        /// Member to coordinator: renews the session lease.
        14 Beat {
            at: Time as Number,
            /// Checksum over the requests of the member. If the keeper's differs, it asks for a `Sync`.
            sum: u64,
        },
        /// Member to coordinator: requests a lock.
        15 Lock { at: Time as Number, request: u64 as Number, key: LockKey },
        /// Member to coordinator: releases a lock or cancels its request.
        16 Done { at: Time as Number, request: u64 as Number },
        /// Member to coordinator: acknowledges the grant of a queued request.
        17 Got { at: Time as Number, request: u64 as Number },
        /// Coordinator to member: acknowledges a message.
        18 Answer {
            /// Timestamp of the answered message.
            at: Time as Number,
            (
                /// The member's locks last for a whole session from `at`.
                holds,
                /// The member must send a `Sync`.
                sync
            ),
        },
        /// Coordinator to member: grants the lock, with its fencing token.
        19 Grant {
            at: Time as Number,
            request: u64 as Number,
            token: u64 as Token,
            /// The member must answer with `Got`, because it no longer repeats its request.
            confirm: bool,
        },
        /// Coordinator to member: the request is queued behind `holder`, or without one, until the coordinator can grant locks.
        20 Queued { request: u64 as Number, holder: Option<MemberId> as OrZero },
        /// Coordinator to member: the request was dropped.
        21 Ended { request: u64 as Number },
        /// Coordinator to member: rejects the request, because it already has the maximum of 1,048,576.
        22 Full { request: u64 as Number },
        /// Coordinator to member: this request is next in the queue. The member must answer, to show that it is still running.
        23 Call { request: u64 as Number },
        /// Between the coordinators of two merging groups: the receiver must now grant only tokens greater than `above`.
        24 Absorb { above: u64 as Token },
        /// Answers ABSORB with the sender's term.
        25 Absorbed(term: Term),
        /// Member to coordinator: lists all requests of the member. Unlisted requests with a number below `next` are finished. Number 0
        /// marks a key that the member held in a group that it has left (`L18`).
        26 Sync { at: Time as Number, next: u64 as Number, live: Vec<Live> as Rest<REQUESTS_MAX> },
        /// To members whose term includes this voter: the sender now has the voter's storage directory, so the voter has exited.
        27 Former(vote: LastVote),
        /// The sender stops bootstrapping a group in favor of another member, which voids all agreements to its requests up to `asked`.
        28 Withdraw { asked: Time as Number },
    }
}

messages! {
    /// Members that may hold locks.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(feature = "explore", derive(Hash))]
pub enum Holders {
        0 These(ids: Vec<MemberId> as U8<HOLDERS_MAX>),
        /// More than [`HOLDERS_MAX`]: nobody remembers who they are.
        1 TooMany,
    }
}

layout! {
    struct LockMessage { group: u64, term: u64 as Number, body: Body };
    struct Live { request: u64 as Number, key: LockKey, token: u64 as Token };
    struct LastVote { id: MemberId, group: u64, number: u64 as Number, accepted: bool };
    struct VotedTerms { current: Term, accepted: Option<(Ballot, Term)> as Maybe };
    struct Ballot(number: u32, proposer: MemberId as OrZero) if *number < u32::MAX / 2 => Number;
}

/// A member ID that may be 0.
struct OrZero;

impl Form<'_, MemberId> for OrZero {
    fn put(id: &MemberId, out: &mut impl Sink) {
        out.u64(id.0);
    }
    fn read(r: &mut Reader<'_>) -> Decode<MemberId> {
        r.u64().map(MemberId)
    }
}

impl Form<'_, Option<MemberId>> for OrZero {
    fn put(id: &Option<MemberId>, out: &mut impl Sink) {
        out.u64(id.map_or(0, |id| id.0));
    }
    fn read(r: &mut Reader<'_>) -> Decode<Option<MemberId>> {
        Ok(Some(MemberId(r.u64()?)).filter(|id| *id != MemberId::NONE))
    }
}

impl Term {
    fn put_alone(&self, out: &mut impl Sink) {
        (self.group, self.number).put(out);
        (self.keeper, self.base).put(out);
        <U8>::put(&self.voters, out);
    }

    fn read_alone(r: &mut Reader<'_>) -> Decode<Term> {
        let ((group, number), (keeper, base)) = (Field::read(r)?, Field::read(r)?);
        Ok(Term { group, number, keeper, base, voters: <U8>::read(r)?, heir: None })
    }

    fn is_valid(&self) -> bool {
        self.group > 0
            && (1..=NUMBER_MAX).contains(&self.number)
            && self.base <= TOKEN_MAX
            && self.keeper != MemberId::NONE
            && (1..=VOTERS_MAX).contains(&self.voters.len())
            && self.voters.is_sorted_by(|a, b| a < b)
            && self.voters.first() != Some(&MemberId::NONE)
    }
}

/// `group: u64, number: u64 as Number, keeper: MemberId, base: u64 as Token, voters: Vec<MemberId> as U8<5>`, with nonzero IDs and the voters
/// in ascending order. A final byte is 1 if the surviving group's term follows, in the same encoding without that byte.
impl Field<'_> for Term {
    fn put(&self, out: &mut impl Sink) {
        self.put_alone(out);
        self.heir.is_some().put(out);
        self.heir.iter().for_each(|heir| heir.put_alone(out));
    }
    fn read(r: &mut Reader<'_>) -> Decode<Term> {
        let term = Term::read_alone(r)?;
        let heir = if r.bool()? { Some(Box::new(Term::read_alone(r)?)) } else { None };
        Ok(Term { heir, ..term })
    }
    fn check(&self, _limits: &Limits) -> Decode<()> {
        let is_valid = self.is_valid() && self.heir.iter().all(|heir| heir.is_valid() && heir.heir.is_none());
        must(is_valid, DecodeError::Term)
    }
}
