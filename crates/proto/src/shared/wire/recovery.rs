//! The contents of the messages about missing voters (`L24`, `L30`, `L31`, `L33`).

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_base::codec::*;
use hearsay_base::layout;
use hearsay_locks::types::{Term, VOTERS_MAX, VotedTerms};

use super::forms::name_is_valid;
use crate::shared::member::MemberId;

/// Maximum number of lost processes in one QUORUM_REPORT.
pub const LOST_PROCESSES_MAX: usize = 32;
/// Maximum number of exited processes in one SAVED_TERM.
pub const SAVED_EXITS_MAX: usize = 24;
/// The voters of a term and of the next one.
pub const SAVED_VOTERS_MAX: usize = 2 * VOTERS_MAX;

/// Maximum number of voters in one DIRECTORIES. It exceeds those of a term and of one proposal from each of them.
pub const LAST_VOTERS_MAX: usize = VOTERS_MAX * (1 + VOTERS_MAX) + 1;

/// What one member knows about the quorum.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct QuorumReport {
    /// The member's vote does not count towards a quorum.
    pub is_blocked: bool,
    /// The member could bootstrap a group without an operator.
    pub can_bootstrap: bool,
    /// The member has the whole state, and has missed no update.
    pub is_synced: bool,
    /// A seed has no live member.
    pub lacks_seeds: bool,
    /// The message had no room for all lost processes.
    pub is_truncated: bool,
    /// Checksum of the members that it reaches, including itself.
    pub view: u64,
    /// The lowest safe fencing token for a forced term.
    pub token_floor: u64,
    pub term: Option<Term>,
    /// The missing voters first. A message carries as many as fit in its datagram.
    pub lost: Vec<LostProcess>,
}

/// A missing voter, or an unreachable process that may still be running.
#[derive(Clone, PartialEq, Debug)]
pub struct LostProcess {
    pub is_voter: bool,
    /// There is evidence of its exit (`L14`).
    pub has_exited: bool,
    pub id: MemberId,
    /// `None` if the process was lost before the reporting member joined.
    pub record: Option<ProcessRecord>,
}

/// The last name and address of a process. Another process may have taken either since.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProcessRecord {
    pub name: Arc<str>,
    pub address: SocketAddr,
}

/// What the sender knows about one voter.
#[derive(Clone, PartialEq, Debug)]
pub struct VoterRecord {
    /// There is evidence of its exit (`L14`).
    pub has_exited: bool,
    /// There is at least enough evidence for a revival or a new group.
    pub counts_as_exited: bool,
    /// An operator has just removed it with `forceLeave`.
    pub is_removed: bool,
    pub id: MemberId,
    pub record: Option<ProcessRecord>,
}

/// What the storage directories say about the last group of voters.
#[derive(Clone, PartialEq, Debug)]
pub struct SavedTerm {
    /// The newest saved terms that the sender knows of.
    pub terms: Option<VotedTerms>,
    /// Their voters that count as exited, and other processes that have used the sender's directory.
    pub exited: Vec<MemberId>,
    /// Their voters that have left gracefully.
    pub left: Vec<MemberId>,
}

/// Whose storage directories must return before locks resume, and which have.
#[derive(Clone, PartialEq, Debug)]
pub struct Directories {
    /// The receiver should answer with its own report.
    pub is_request: bool,
    /// The send time of the receiver's bootstrap request that this report answers; otherwise 0.
    pub asked: u64,
    /// The first token of the newest decided term.
    pub base: u64,
    pub voters: Vec<LastVoter>,
}

/// A voter of the newest term, or of a proposal for a later one.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct LastVoter {
    /// An operator has given it up.
    pub is_given_up: bool,
    pub id: MemberId,
    /// A decided term with a higher first token makes this voter obsolete.
    pub needed_until: u64,
    /// The member that has this voter's directory, or is this voter.
    pub holder: Option<MemberId>,
}

/// A term that an operator has forced.
#[derive(Clone, PartialEq, Debug)]
pub struct ForcedTerm {
    pub term: Term,
    /// The checksum that all members reported before the term was forced.
    pub view: u64,
}

layout! {
    struct QuorumReport {
        (is_blocked, can_bootstrap, is_synced, lacks_seeds, is_truncated),
        view: u64,
        token_floor: u64,
        term: Option<Term> as Maybe,
        lost: Vec<LostProcess> as U8<LOST_PROCESSES_MAX>,
    };
    struct LostProcess { (is_voter, has_exited), id: MemberId, record: Option<ProcessRecord> as Maybe };
    struct ProcessRecord { name: Arc<str> as U8, address: SocketAddr } if name_is_valid(name) => Name;
    struct VoterRecord {
        (has_exited, counts_as_exited, is_removed),
        id: MemberId,
        record: Option<ProcessRecord> as Maybe,
    };
    struct SavedTerm {
        terms: Option<VotedTerms> as Maybe,
        exited: Vec<MemberId> as U8<SAVED_EXITS_MAX>,
        left: Vec<MemberId> as U8<SAVED_VOTERS_MAX>,
    };
    struct Directories { (is_request), asked: u64, base: u64, voters: Vec<LastVoter> as U8<LAST_VOTERS_MAX> };
    struct LastVoter { (is_given_up), id: MemberId, needed_until: u64, holder: Option<MemberId> as Maybe };
    struct ForcedTerm { term: Term, view: u64 };
}
