//! The wire format of LOCKS messages (`docs/protocol/locks.md`).
//!
//! Timestamps are microseconds on the clock of the member that created them. Peers only echo them back, so
//! clocks need not be synchronized.

use hearsay_base::codec::*;
use hearsay_base::{MemberId, layout, messages};

use crate::types::*;

/// Timestamps, term numbers and request numbers stay below 2^62, so adding them cannot overflow.
pub(crate) const NUMBER_MAX: u64 = (1 << 62) - 1;
type Number = Max<NUMBER_MAX>;
/// The largest fencing token: JavaScript's `Number.MAX_SAFE_INTEGER`.
pub(crate) const TOKEN_MAX: u64 = (1 << 53) - 1;
type Token = Max<TOKEN_MAX>;

/// A message between two members. `group` and `term` identify the sender's current term, and are 0 if it has
/// none.
#[derive(Clone, PartialEq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct LockMessage {
    pub group: u64,
    pub term: u64,
    pub body: Body,
}

messages! {
    /// The content of a message. The first sentence of each variant's comment is copied into the manual.
    #[derive(Clone, PartialEq, Debug)]
    #[cfg_attr(feature = "explore", derive(Hash))]
pub enum Body {
        /// Any member to any: requests the current term.
        1 Ask {
            /// The coordinator is not responding to the sender. In a bootstrap request, it means that an
            /// operator started the bootstrap.
            urgent: bool,
            /// Set if the sender wants to bootstrap a group: the send time, which `Nothing` echoes.
            bootstrap_at: Option<Time> as Maybe<Number>,
        },
        /// Answers ASK: the sender knows no group that has a quorum.
        2 Nothing {
            /// The timestamp from the `Ask`, if the sender agrees to the bootstrap.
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
            /// Timestamp of the voter's last ack, on the voter's clock.
            heard: Time as Number,
            /// The proposed new voters; empty if no change is planned (`L13`).
            next: Vec<MemberId> as U8<VOTERS_MAX>,
            /// Some member holds or is waiting for a lock.
            busy: bool,
            /// Version of the holder list.
            list: u64 as Number,
            holders: Option<Holders> as Maybe,
        },
        /// Voter to coordinator: grants the lease.
        8 Renewed { sent: Time as Number, at: Time as Number, steady: bool, list: u64 as Number },
        /// Candidate to voter: requests a vote. Ballot 0 is a pre-vote: it only checks whether the voter
        /// would promise.
        9 Prepare {
            ballot: Ballot,
            /// The exited voters that a revival excludes (`L15`); empty in a normal election.
            gone: Vec<MemberId> as U8<VOTERS_MAX>,
        },
        /// Voter to candidate: promises its vote.
        10 Promise {
            /// If the number is 0 and `accepted` is set, the ballot names an exited voter, and `accepted`
            /// comes from that voter's storage directory (`L22`).
            ballot: Ballot,
            accepted: Option<(Ballot, Term)> as Maybe,
            holders: Option<(u64, Holders)> as Maybe<(Number, Plain)>,
            /// The voter may have lost a newer holder list.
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
            /// Checksum of the member's requests. On a mismatch, the coordinator requests a `Sync`.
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
            /// Timestamp of the acknowledged message.
            at: Time as Number,
            (
                /// The member's session lease is renewed, counting from `at`.
                holds,
                /// The member must send a `Sync`. With `holds`, the coordinator is still waiting for the first one.
                sync
            ),
        },
        /// Coordinator to member: grants the lock, with its fencing token.
        19 Grant {
            at: Time as Number,
            request: u64 as Number,
            token: u64 as Token,
            /// The member must confirm with `Got`. It has stopped retrying its request, so the coordinator
            /// resends the grant instead.
            confirm: bool,
        },
        /// Coordinator to member: the request is queued behind `holder`, or without one, until the
        /// coordinator can grant locks.
        20 Queued { request: u64 as Number, holder: Option<MemberId> as OrZero },
        /// Coordinator to member: the request was dropped.
        21 Ended { request: u64 as Number },
        /// Coordinator to member: rejects the request, because it already has the maximum of 1,048,576.
        22 Full { request: u64 as Number },
        /// Coordinator to member: this request is next in the queue. The member must answer, to show that it
        /// is still running.
        23 Call { request: u64 as Number },
        /// Between the coordinators of two merging groups: the receiver must now grant only tokens greater
        /// than `above`.
        24 Absorb { above: u64 as Token },
        /// Answers ABSORB with the sender's term.
        25 Absorbed(term: Term),
        /// Member to coordinator: lists all requests of the member. Unlisted requests with a number below
        /// `next` are finished. Number 0 marks a key that the member held in a group that it has left
        /// (`L18`).
        26 Sync { at: Time as Number, next: u64 as Number, live: Vec<SyncEntry> as Rest<REQUESTS_MAX> },
        /// To members whose term includes this voter: the sender has the voter's storage directory, or is
        /// that voter under a new ID. The voter has exited.
        27 Former(vote: LastVote),
        /// The sender stops bootstrapping a group in favor of another member, which voids all agreements to
        /// its requests up to `asked`.
        28 Withdraw { asked: Time as Number },
        /// Accompanies NOTHING between distant members: the agreement to the request `asked` is valid for
        /// `by` microseconds longer.
        37 Extend { asked: Time as Number, by: Time as Number },
        /// A member that declines to vote asks the receiver to bootstrap a group (`L12`). With `permitted`, an
        /// operator has started a manual bootstrap.
        39 NeedsGroup { permitted: bool },
        /// A seed that has just started to the members that are not seeds: the running member `id` is calling,
        /// so the receiver must wait for its admission before a bootstrap or a first claim (`L17`).
        40 Caller { id: MemberId },
        /// Member to coordinator: the sender ignored an invitation to vote while it lacked writes, and has caught
        /// up (`L12`).
        41 CaughtUp,
        /// Leaving coordinator to its successor: `voter` has not answered for `duration` microseconds (`L13`).
        42 Silent { voter: MemberId, duration: Time as Number },
    }
}

messages! {
    /// Members that may hold locks.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(feature = "explore", derive(Hash))]
pub enum Holders {
        0 These(ids: Vec<MemberId> as U8<HOLDERS_MAX>),
        /// More than [`HOLDERS_MAX`] members, which are not listed.
        1 TooMany,
    }
}

layout! {
    struct LockMessage { group: u64, term: u64 as Number, body: Body };
    struct SyncEntry { request: u64 as Number, key: LockKey, token: u64 as Token };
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
    fn put_fields(&self, out: &mut impl Sink) {
        (self.group, self.number).put(out);
        (self.coordinator, self.base).put(out);
        <U8>::put(&self.voters, out);
    }

    fn read_fields(r: &mut Reader<'_>) -> Decode<Term> {
        let ((group, number), (coordinator, base)) = (Field::read(r)?, Field::read(r)?);
        Ok(Term { group, number, coordinator, base, voters: <U8>::read(r)?, merged_into: None })
    }

    fn is_valid(&self) -> bool {
        self.group > 0
            && (1..=NUMBER_MAX).contains(&self.number)
            && self.base <= TOKEN_MAX
            && self.coordinator != MemberId::NONE
            && (1..=VOTERS_MAX).contains(&self.voters.len())
            && self.voters.is_sorted_by(|a, b| a < b)
            && self.voters.first() != Some(&MemberId::NONE)
    }
}

/// `group: u64, number: u64 as Number, coordinator: MemberId, base: u64 as Token, voters: Vec<MemberId> as
/// U8<5>`, with nonzero IDs and the voters in ascending order. A final byte is 1 if the surviving group's
/// term follows, in the same encoding without that byte.
impl Field<'_> for Term {
    fn put(&self, out: &mut impl Sink) {
        self.put_fields(out);
        self.merged_into.is_some().put(out);
        self.merged_into.iter().for_each(|survivor| survivor.put_fields(out));
    }
    fn read(r: &mut Reader<'_>) -> Decode<Term> {
        let term = Term::read_fields(r)?;
        let survivor = if r.bool()? { Some(Box::new(Term::read_fields(r)?)) } else { None };
        Ok(Term { merged_into: survivor, ..term })
    }
    fn check(&self, _limits: &Limits) -> Decode<()> {
        let is_valid = self.is_valid()
            && self.merged_into.iter().all(|survivor| survivor.is_valid() && survivor.merged_into.is_none());
        must(is_valid, DecodeError::Term)
    }
}
