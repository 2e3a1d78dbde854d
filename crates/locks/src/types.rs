//! Terms and votes, and the times of the protocol.

use std::collections::BTreeSet;

use hearsay_base::MemberId;

/// Hash of a user's key.
pub type LockKey = u128;
/// Microseconds of a member's own clock, which also counts while the machine sleeps (`L20`).
pub type Time = u64;

/// Hashes the name that a user gives a lock. Only this hash is sent.
pub fn key_of(name: &[u8]) -> LockKey {
    let hash = blake3::derive_key("hearsay 2026 lock v1", name);
    hash.first_chunk().map_or(0, |bytes| u128::from_le_bytes(*bytes))
}

pub const MS: Time = 1_000;
pub(crate) const SECOND: Time = 1_000 * MS;

/// Number of tokens of one term (`L11`).
pub(crate) const TOKENS: u64 = 1 << 17;
/// A revived group may have forgotten terms, so its next term skips this many numbers (`L15`).
pub(crate) const TERMS_SKIPPED: u64 = 1 << 20;
/// Fewest tokens that a revived group skips, so that none of a forgotten term is used again.
pub(crate) const TOKENS_SKIPPED: u64 = TOKENS << 6;

/// Most voters of a term.
pub const VOTERS_MAX: usize = 5;
/// Most requests of one member: locks that it holds and waits for.
pub const REQUESTS_MAX: usize = 65_536;
/// Most requests that a keeper knows.
pub const KEEPER_REQUESTS_MAX: usize = 1 << 20;
/// Most members on the holder list. With more, a failover takes one session longer (`L9`).
pub const HOLDERS_MAX: usize = 128;

/// Adds 5 % to a wait for another member's lease or session to expire, to allow for clock drift (`L20`).
pub fn stretch(time: Time) -> Time {
    time + time / 20
}

/// Times of the lock protocol, in microseconds. See `docs/protocol/locks.md`.
#[derive(Clone, PartialEq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct LocksConfig {
    /// Time after a member's last message until the keeper frees its locks; default 5 s (`L6`).
    pub session: Time,
    /// How much earlier than the keeper a holder expires its own locks; default 0.5 s.
    pub margin: Time,
    /// Time between two messages of a holder to the keeper; default 2 s.
    pub beat: Time,
    /// Time between two messages to the keeper of a member that waits and holds nothing; default 5 s.
    pub poll: Time,
    /// The keeper's lease, counted from the send time of the last RENEW that a quorum acknowledged; default 2.5 s (`L3`).
    pub lease: Time,
    /// Interval between RENEWs while locks are in use; default 0.75 s.
    pub renew: Time,
    /// Time after a voter's last answer in which it cannot be replaced without its consent; default 15 s (`L13`).
    pub hold: Time,
    /// Time until a message without an answer is first repeated; default 100 ms.
    pub retry: Time,
    /// How long a process's event loop may be blocked before its locks are released; default 30 s (`L21`).
    pub blocked_max: Time,
    /// Time after which a dead member counts as exited; default never (`L14`).
    pub presume_dead_after: Option<Time>,
    /// Whether only [`Locks::permit_bootstrap`](crate::Locks::permit_bootstrap) lets a member bootstrap a group; default false (`L17`).
    pub is_bootstrap_manual: bool,
    /// Number of tokens of one term; fewer in tests.
    #[doc(hidden)]
    pub tokens: u64,
    /// Most entries of the tables that have a maximum of their own; fewer in tests.
    #[doc(hidden)]
    pub tables: usize,
    /// A rule that an experiment switches off.
    #[doc(hidden)]
    pub without: Option<LockRule>,
}

impl LocksConfig {
    /// For members of one data centre.
    pub fn lan() -> LocksConfig {
        LocksConfig {
            session: 5 * SECOND,
            margin: 500 * MS,
            beat: 2 * SECOND,
            poll: 5 * SECOND,
            lease: 2_500 * MS,
            renew: 750 * MS,
            hold: 15 * SECOND,
            retry: 100 * MS,
            blocked_max: 30 * SECOND,
            presume_dead_after: None,
            is_bootstrap_manual: false,
            tokens: TOKENS,
            tables: usize::MAX,
            without: None,
        }
    }

    /// For members of several regions: all times are twice as long.
    pub fn wan() -> LocksConfig {
        let lan = LocksConfig::lan();
        LocksConfig {
            session: 2 * lan.session,
            margin: 2 * lan.margin,
            beat: 2 * lan.beat,
            poll: 2 * lan.poll,
            lease: 2 * lan.lease,
            renew: 2 * lan.renew,
            hold: 2 * lan.hold,
            retry: 3 * lan.retry,
            ..lan
        }
    }

    /// Whether the rule is switched off. Only the simulator is built with the feature `experiments`.
    pub fn lacks(&self, rule: LockRule) -> bool {
        cfg!(feature = "experiments") && self.without == Some(rule)
    }
}

/// Rules that experiments switch off, to see that the checks of the simulator notice it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum LockRule {
    /// Voters choose no other keeper while the lease of the old one runs (`L3`).
    Lease,
    /// A new keeper grants nothing before it knows which locks are held (`L9`).
    Collect,
    /// The voters have a member on their list of holders before it gets a lock (`L8`).
    HolderList,
    /// A holder counts its session from its own message to the keeper, not from the answer (`L6`).
    CountFromQuestion,
    /// Messages of earlier terms and sessions have no effect (`L1`, `L10`).
    OldMessages,
    /// A member that waits until another member's lease or session is over waits 5 % longer (`L20`).
    Stretch,
    /// More than half of the voters decide (`L2`).
    Majority,
    /// Only a member that has the whole state becomes a voter (`L12`).
    SyncedVoters,
    /// Each term has tokens of its own (`L11`).
    Tokens,
    /// Voters agree before they are replaced (`L13`).
    AgreedChange,
    /// The keeper's own locks end before its lease (`L7`).
    KeeperEndsFirst,
    /// Only a voter that knows the present voters revives a group (`L15`).
    FreshRevival,
    /// Each input first ends the locks that have run out (`L6`).
    LookFirst,
    /// A voter with a disk accepts a term only once its disk says so (`L22`).
    SaveFirst,
    /// The answer to a list of requests speaks only of those that were on it (`L10`).
    OnlyTold,
    /// A member that becomes keeper keeps its locks until the voters have given it a lease (`L7`).
    KeepOwn,
    /// A keeper that still has locks of its predecessor is on its own list of holders (`L7`).
    ListSelf,
    /// Where two groups have met, locks with smaller tokens than those of the other group are granted anew (`L18`).
    NewTokens,
    /// Before a new group works, its members ask those that they see for another one (`L17`).
    Newcomers,
    /// A new group grants its first lock only if most members have joined it, and its keeper has heard of no other one (`L23`).
    Probation,
    /// A keeper that proposes a term which was accepted before has no lease by that (`L3`).
    FirstLease,
    /// A proposed voter that has exited counts for a revival only if it cannot have had successors (`L15`).
    FreshHeirs,
    /// The promise of a proposed voter to a revival does not expire (`L15`).
    LastingPromise,
    /// A restarted member reports the term and the accepted proposal that its directory holds (`L22`).
    SavedTerms,
    /// A voter asks the live members for a later term before it revives the group on an operator's word (`L15`).
    Poll,
    /// An unknown voter counts as exited only if it was a voter when this member joined (`L17`).
    UnknownVoters,
    /// A record with the address of another member says nothing about that member (`L14`).
    FirstHand,
    /// Another instance at the address of a member shortens no lease (`L14`).
    AddressWait,
    /// Refused ports of a seed count only on the member's own machine (`L17`).
    LocalRefusal,
    /// Members that know a group call the seed addresses that have no live member (`L17`).
    CallSeeds,
    /// A founder waits for those calls (`L17`).
    AwaitCalls,
    /// After a restart of all members, updates wait for the voters of the newest saved term (`U12`). Locks do not need it.
    SavedVoters,
}

impl LockRule {
    pub const ALL: [(LockRule, &str); 31] = [
        (LockRule::Lease, "lease"),
        (LockRule::Collect, "collect"),
        (LockRule::HolderList, "holder-list"),
        (LockRule::CountFromQuestion, "count-from-question"),
        (LockRule::OldMessages, "old-messages"),
        (LockRule::Stretch, "stretch"),
        (LockRule::Majority, "majority"),
        (LockRule::SyncedVoters, "synced-voters"),
        (LockRule::Tokens, "tokens"),
        (LockRule::AgreedChange, "agreed-change"),
        (LockRule::KeeperEndsFirst, "keeper-ends-first"),
        (LockRule::FreshRevival, "fresh-revival"),
        (LockRule::LookFirst, "look-first"),
        (LockRule::SaveFirst, "save-first"),
        (LockRule::OnlyTold, "only-told"),
        (LockRule::KeepOwn, "keep-own"),
        (LockRule::ListSelf, "list-self"),
        (LockRule::NewTokens, "new-tokens"),
        (LockRule::Newcomers, "newcomers"),
        (LockRule::Probation, "probation"),
        (LockRule::FirstLease, "first-lease"),
        (LockRule::FreshHeirs, "fresh-heirs"),
        (LockRule::LastingPromise, "lasting-promise"),
        (LockRule::SavedTerms, "saved-terms"),
        (LockRule::Poll, "poll"),
        (LockRule::UnknownVoters, "unknown-voters"),
        (LockRule::FirstHand, "first-hand"),
        (LockRule::AddressWait, "address-wait"),
        (LockRule::LocalRefusal, "local-refusal"),
        (LockRule::CallSeeds, "call-seeds"),
        (LockRule::AwaitCalls, "await-calls"),
    ];
}

/// A term: which member grants locks, and which ones choose the next keeper (`L1`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Term {
    /// Number of the group, from the wall clock at its bootstrap. In a merge, the group with the smaller number survives (`L18`).
    pub group: u64,
    pub number: u64,
    pub keeper: MemberId,
    /// Ascending, at most [`VOTERS_MAX`].
    pub voters: Vec<MemberId>,
    /// The first token of this term.
    pub base: u64,
    /// Set in the last term of a group that merged into another one: the term of the surviving group (`L18`).
    pub heir: Option<Box<Term>>,
}

impl Term {
    /// The founder's wall clock at the bootstrap of the group, in milliseconds.
    pub fn founded_ms(&self) -> u64 {
        self.group >> 16
    }

    /// Whether the voters for which `have` is true are a quorum: more than half, or exactly half with the keeper (`L2`). Voters in `gone`
    /// do not count.
    pub(crate) fn decides(&self, gone: &BTreeSet<MemberId>, have: impl Fn(MemberId) -> bool) -> bool {
        let rest = || self.voters.iter().copied().filter(|voter| !gone.contains(voter));
        let (all, yes) = (rest().count(), rest().filter(|voter| have(*voter)).count());
        yes * 2 > all || yes > 0 && yes * 2 == all && !gone.contains(&self.keeper) && have(self.keeper)
    }
}

/// Paxos ballot: number and proposer of an attempt to decide on the next term. Number 0 belongs to the keeper.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Ballot(pub u32, pub MemberId);

/// A request as a SYNC lists it. `token` is 0 while the request waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Live {
    pub request: u64,
    pub key: LockKey,
    pub token: u64,
}

/// How a run with a disk voted last (`L22`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct LastVote {
    pub id: MemberId,
    /// The newest term in which the run voted. Both are 0 if there is none.
    pub group: u64,
    pub number: u64,
    /// Whether it accepted a term that may have followed that one.
    pub accepted: bool,
}

impl LastVote {
    /// Whether the run accepted no term after this one.
    pub(crate) fn is_silent_after(&self, term: &Term) -> bool {
        let is_same = self.number == term.number && !self.accepted;
        self.number == 0 || self.group == term.group && (self.number < term.number || is_same)
    }
}

/// The terms that a [`LastVote`] refers to (`L22`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct VotedTerms {
    /// The newest term in which the run voted.
    pub current: Term,
    /// The proposal for the next term that it accepted last.
    pub accepted: Option<(Ballot, Term)>,
}

/// What a storage directory holds about one run (`L22`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct SavedVote {
    pub vote: LastVote,
    /// `None` if the run has never voted, or if its release did not save terms.
    pub terms: Option<VotedTerms>,
}

/// A change of the rows on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum VoteRow {
    Put(SavedVote),
    Remove(MemberId),
}

/// Why a request failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum Refusal {
    /// The lock is held, by the member that the keeper last reported.
    Held(Option<MemberId>),
    /// No keeper could grant.
    NoQuorum,
    /// The keeper has too many requests.
    Full,
}

/// The events of the locks for the application.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum LockEvent {
    Granted {
        request: u64,
        token: u64,
    },
    /// The lock is lost and its signal is aborted: another member may hold it soon.
    Lost {
        request: u64,
    },
    Refused {
        request: u64,
        why: Refusal,
    },
    /// [`crate::locks::Locks::leave`] is done.
    Left,
    /// A new term, emitted by the member that decided it; for tests.
    Began(Term),
}

/// Whether another member runs, as the gossip knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum Presence {
    Alive,
    Dead,
    /// The member's process has exited (`L14`).
    Ended,
}

/// Mixes the bits of a number (the finaliser of SplitMix64), for sums over requests.
pub(crate) fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
