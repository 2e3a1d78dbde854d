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
    /// What a message says. The comments name sender and receiver.
    #[derive(Clone, PartialEq, Debug)]
    #[cfg_attr(feature = "explore", derive(Hash))]
pub enum Body {
        /// Any member to any: asks for the current term.
        1 Ask {
            /// The sender misses the keeper.
            urgent: bool,
            /// The sender wants to found a group: its time of sending, which comes back in `Nothing`.
            founds: Option<Time> as Maybe<Number>,
        },
        /// Any member to any, as an answer to ASK: the sender knows no group that can decide.
        2 Nothing {
            /// `founds` of the `Ask`, if the receiver may found one.
            agrees: Option<Time> as Maybe<Number>,
        },
        /// Any member to any: the current term.
        3 Term(term: Term),
        /// Any member to any, beside a heartbeat: the header of the message says which term the sender knows.
        4 Known,
        /// To the voters and others: the sender leaves, so it must not become keeper.
        5 Leaves,
        /// From a keeper that leaves to the next one, with the members that may hold locks.
        6 Handover(term: Term, holders: Holders),
        /// Keeper to voter: asks for the lease.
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
        /// Voter to keeper: grants the lease.
        8 Renewed { sent: Time as Number, at: Time as Number, steady: bool, list: u64 as Number },
        /// Candidate to voter. Ballot 0 only asks whether the voter would promise its vote.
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
        /// Voter to candidate: accepts it.
        12 Accepted { ballot: Ballot },
        /// Voter to candidate: votes for nobody before this time is over.
        13 Refuse { ballot: Ballot, wait: Time as Number },
        /// Member to keeper: the member still runs.
        14 Beat {
            at: Time as Number,
            /// Checksum over the requests of the member. If the keeper's differs, it asks for a `Sync`.
            sum: u64,
        },
        /// Member to keeper: asks for a lock.
        15 Lock { at: Time as Number, request: u64 as Number, key: LockKey },
        /// Member to keeper: gives the lock back, or does not want it any more.
        16 Done { at: Time as Number, request: u64 as Number },
        /// Member to keeper: confirms the grant of a request that had to wait.
        17 Got { at: Time as Number, request: u64 as Number },
        /// Keeper to member: answers a message.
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
        /// Keeper to member: the lock is its.
        19 Grant {
            at: Time as Number,
            request: u64 as Number,
            token: u64 as Token,
            /// The member must answer with `Got`, because it no longer repeats its request.
            confirm: bool,
        },
        /// Keeper to member: the request waits, because `holder` has the lock, or with `None` because the keeper cannot grant yet.
        20 Queued { request: u64 as Number, holder: Option<MemberId> as OrZero },
        /// Keeper to member: it has dropped this request.
        21 Ended { request: u64 as Number },
        /// Keeper to member: it has 1,048,576 requests and does not take this one.
        22 Full { request: u64 as Number },
        /// Keeper to member: it is the turn of this request. The member must answer, to show that it still runs.
        23 Call { request: u64 as Number },
        /// Between the keepers of two groups that have met: from now on the receiver must grant only tokens above this one.
        24 Absorb { above: u64 as Token },
        /// Answers ABSORB with the term of the sender.
        25 Absorbed(term: Term),
        /// Member to keeper: all requests of the member. Those with a number below `next` that are not listed have ended. Those with the number 0
        /// are none: the member has held their keys in a group that it has left (`L18`).
        26 Sync { at: Time as Number, next: u64 as Number, live: Vec<Live> as Rest<REQUESTS_MAX> },
        /// To those that know a term with this voter: the sender has its folder, so that run has ended.
        27 Former(vote: LastVote),
        /// Whoever wanted to found a group to those that may have agreed: it gives way to another founder, so all agreements to what it has asked
        /// up to this time are void.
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

/// An id that may be 0.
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

/// `group: u64, number: u64 as Number, keeper: MemberId, base: u64 as Token, voters: Vec<MemberId> as U8<5>`, none of them 0 and the voters
/// ascending. Then a byte that is 1 if the term of the group that stays follows, in the same way but without this byte.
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
