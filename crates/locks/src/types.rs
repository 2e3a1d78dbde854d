//! Terms, votes, events and configuration of the lock protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use hearsay_base::{Backoff, MemberId, RoundTrip, RoundTrips};

/// Hash of a lock's name.
pub type LockKey = u128;
/// Microseconds on a member's monotonic clock, which keeps counting while the machine sleeps (`L20`).
pub type Time = u64;

/// Hashes a lock's name. Only the hash is sent over the network.
pub fn key_of(name: &[u8]) -> LockKey {
    let hash = blake3::derive_key("hearsay 2026 lock v1", name);
    hash.first_chunk().map_or(0, |bytes| u128::from_le_bytes(*bytes))
}

pub const MS: Time = 1_000;
pub(crate) const SECOND: Time = 1_000 * MS;

/// Number of fencing tokens available in each term (`L11`).
pub(crate) const TOKENS_PER_TERM: u64 = 1 << 17;
/// How many term numbers the surviving voters skip when they continue after losing their quorum. The exited
/// voters may have decided terms that no survivor knows (`L15`).
pub(crate) const TERMS_SKIPPED_ON_REVIVAL: u64 = 1 << 20;
/// Minimum number of fencing tokens that the surviving voters skip when they continue after losing their
/// quorum. The exited voters may have issued tokens in terms that no survivor knows.
pub(crate) const TOKENS_SKIPPED_ON_REVIVAL: u64 = TOKENS_PER_TERM << 6;

/// Maximum voters in a term.
pub const VOTERS_MAX: usize = 5;
/// Maximum held and waiting requests per member.
pub const REQUESTS_MAX: usize = 65_536;
/// Maximum requests that a coordinator tracks for all members together.
pub const COORDINATOR_REQUESTS_MAX: usize = 1 << 20;
/// Maximum length of the list of lock holders that the voters store. With more holders, a new coordinator
/// cannot ask them all, and waits for a full session lease instead (`L9`).
pub const HOLDERS_MAX: usize = 128;

/// How many times as long as those of `lan` the leases of `wan` are. Members with different profiles rely on this
/// ratio (`L32`).
pub(crate) const LONG_LEASE_FACTOR: Time = 2;

/// Adds 5 % to a wait for another member's lease or session to expire, to allow for clock drift (`L20`).
pub fn with_drift_margin(time: Time) -> Time {
    time + time / 20
}

/// Timeouts and options of the lock protocol. Times are in microseconds. See `docs/protocol/locks.md`.
#[derive(Clone, PartialEq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct LocksConfig {
    /// Session lease: the coordinator frees a member's locks this long after its last message; default 5 s
    /// (`L6`).
    pub session: Time,
    /// How much earlier than the coordinator a holder expires its own locks; default 0.5 s.
    pub margin: Time,
    /// Heartbeat interval of a member that holds locks; default 2 s.
    pub beat: Time,
    /// Heartbeat interval of a member that only waits for locks; default 5 s.
    pub poll: Time,
    /// The coordinator's lease, counted from the send time of the last RENEW that a quorum acknowledged;
    /// default 2.5 s (`L3`).
    pub lease: Time,
    /// Interval between RENEWs while locks are in use; default 0.75 s.
    pub renew: Time,
    /// How long a voter must be silent before it can be replaced without its consent; default 15 s (`L13`).
    pub hold: Time,
    /// Whether the times above are the long ones of [`LocksConfig::wan`]; default false (`L32`).
    pub has_long_leases: bool,
    /// Delay before the first retry of an unacknowledged message; default 100 ms.
    pub retry: Time,
    /// How long a process's event loop may be blocked before its locks are released; default 30 s (`L21`).
    pub blocked_max: Time,
    /// Time after which a dead member counts as exited; default never (`L14`).
    pub presume_dead_after: Option<Time>,
    /// Whether a bootstrap needs [`Locks::permit_bootstrap`](crate::Locks::permit_bootstrap) or a
    /// [`Resumption`](crate::Resumption); default false (`L17`, `L33`).
    pub is_bootstrap_manual: bool,
    /// This member votes only while no other member can (`L12`).
    pub declines_to_vote: bool,
    /// Number of fencing tokens per term. Tests lower it.
    #[doc(hidden)]
    pub tokens: u64,
    /// Additional cap on the size of all bounded tables. Tests lower it.
    #[doc(hidden)]
    pub tables: usize,
    /// A safety rule to disable in a simulation.
    #[doc(hidden)]
    pub without: Option<LockRule>,
}

impl LocksConfig {
    /// Defaults for a cluster in one data centre.
    pub fn lan() -> LocksConfig {
        LocksConfig {
            session: 5 * SECOND,
            margin: 500 * MS,
            beat: 2 * SECOND,
            poll: 5 * SECOND,
            lease: 2_500 * MS,
            renew: 750 * MS,
            hold: 15 * SECOND,
            has_long_leases: false,
            retry: 100 * MS,
            blocked_max: 30 * SECOND,
            presume_dead_after: None,
            is_bootstrap_manual: false,
            declines_to_vote: false,
            tokens: TOKENS_PER_TERM,
            tables: usize::MAX,
            without: None,
        }
    }

    /// Defaults for a cluster that spans regions: timeouts are doubled, and the retry delay is tripled.
    pub fn wan() -> LocksConfig {
        let lan = LocksConfig::lan();
        LocksConfig {
            session: LONG_LEASE_FACTOR * lan.session,
            margin: LONG_LEASE_FACTOR * lan.margin,
            beat: LONG_LEASE_FACTOR * lan.beat,
            poll: LONG_LEASE_FACTOR * lan.poll,
            lease: LONG_LEASE_FACTOR * lan.lease,
            renew: LONG_LEASE_FACTOR * lan.renew,
            hold: LONG_LEASE_FACTOR * lan.hold,
            has_long_leases: true,
            retry: 3 * lan.retry,
            ..lan
        }
    }

    /// The delay after attempt number `attempt`, counted from 0: `retry`, doubled up to three times, and at least
    /// the timeout for one round trip.
    pub(crate) fn retry_delay(&self, attempt: u32, round_trip: RoundTrip) -> Time {
        let delay = Backoff::with_doublings(Duration::from_micros(self.retry), 3).delay(attempt);
        round_trip.timeout(delay, 1).as_micros() as Time
    }

    /// Whether the rule is disabled. Always false without the `experiments` feature, which production builds
    /// omit.
    pub fn experiment_disables(&self, rule: LockRule) -> bool {
        cfg!(feature = "experiments") && self.without == Some(rule)
    }
}

/// Safety rules that a simulation can disable, to verify that its checker detects the resulting violation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum LockRule {
    /// Voters elect no new coordinator until the old one's lease has expired (`L3`).
    Lease,
    /// A new coordinator grants nothing until it knows which locks are held (`L9`).
    Collect,
    /// A member is added to the voters' holder list before it gets a lock (`L8`).
    HolderList,
    /// A holder counts its session lease from when it sent a renewal, not from when the ack arrived (`L6`).
    CountFromSend,
    /// Messages from earlier terms and sessions are ignored (`L1`, `L10`).
    OldMessages,
    /// Waits for another member's lease include a 5 % margin for clock drift (`L20`).
    Stretch,
    /// Decisions need a quorum, not just any half of the voters (`L2`).
    Majority,
    /// Only a member that has the full cluster state becomes a voter (`L12`).
    SyncedVoters,
    /// Each term has its own token range (`L11`).
    Tokens,
    /// Voters must agree before they are replaced (`L13`).
    AgreedChange,
    /// The coordinator's own locks expire before its lease does (`L7`).
    OwnLocksExpireFirst,
    /// The surviving voters continue without a lost quorum only if they are certain that the voters have not
    /// changed (`L15`).
    FreshRevival,
    /// Expired locks are dropped before any input is processed (`L6`).
    ExpireFirst,
    /// A voter with storage saves a proposal to disk before acknowledging it (`L22`).
    SaveFirst,
    /// The coordinator's ack of a member's list of requests (SYNC) covers only the requests on that list
    /// (`L10`).
    AckOnlyListed,
    /// A member that becomes coordinator keeps its locks while it waits for its first lease (`L7`).
    KeepOwn,
    /// A coordinator lists itself as a holder while it has locks granted by its predecessor (`L7`).
    ListSelf,
    /// After a merge, a lock is revoked and granted again if the other group issued a larger token for it
    /// (`L18`).
    NewTokens,
    /// A new group grants no lock until a majority has joined it and its coordinator knows no competing group
    /// (`L23`).
    Probation,
    /// Repeating a previously accepted proposal gives the coordinator no lease (`L3`).
    FirstLease,
    /// When the surviving voters continue without a lost quorum, they ignore an exited proposed voter only if
    /// it cannot have elected further voters (`L15`).
    FreshHeirs,
    /// A proposed voter's promise not to adopt a term of the exited voters has no timeout (`L15`).
    LastingPromise,
    /// A restarted member reports the term and the accepted proposal saved in its storage directory (`L22`).
    SavedTerms,
    /// After an operator removes a voter, the remaining voters ask the live members for a later term before
    /// they continue (`L15`).
    Poll,
    /// A voter that a member knows only from a peer or a disk counts as exited only on evidence (`L30`, `L31`).
    UnknownVoters,
    /// A gossiped record that names a member's address is no evidence of that member's exit (`L14`).
    FirstHand,
    /// A member's leases do not expire early just because another instance responds at its address (`L14`).
    AddressWait,
    /// A seed that refuses connections counts as stopped only if it is on this member's machine (`L17`).
    LocalRefusal,
    /// Members that know a group send HELLO to each seed address that has no live member (`L17`).
    CallSeeds,
    /// Before a member bootstraps a group, it gives the members of an existing group time to contact it
    /// (`L17`).
    AwaitCalls,
    /// After a restart of all members, atomic updates wait for the voters of the newest saved term (`U12`).
    /// Disabling it also lets locks resume with most seeds (`L17`, `L33`), because their wait would hide the violation.
    SavedVoters,
    /// A member agrees to a bootstrap only if its own seeds allow one (`L17`).
    OwnCensus,
    /// A member pings the seeds that are silent but still listed as live (`L17`).
    SilentSeeds,
    /// Survivors of a reboot do not assume that they see all running members (`L15`).
    NoRoom,
    /// A dead member that has missed an update is not awaited after a restart (`U12`). Only availability needs
    /// this rule.
    MissedUpdates,
    /// A member objects to founding a cluster while it has a sign of one that it cannot join (`J11`).
    Signs,
    /// A member searches behind shared seed addresses from new ports (`J1`).
    NewFlows,
    /// Closed ports at a voter's address do not stand in for its directory (`L33`).
    PortsProveNothing,
    /// Nor does another member at that address (`L33`).
    AddressesProveNothing,
    /// Without a saved voter, a bootstrap needs every seed. Otherwise more than half of them would do (`L17`).
    EverySeed,
    /// A restart needs the directory of every last voter. Otherwise more than half of them would do (`L33`).
    EveryDirectory,
    /// An operator cannot bootstrap a group while locks wait for directories (`L34`).
    MustResume,
}

impl LockRule {
    pub const ALL: [(LockRule, &str); 41] = [
        (LockRule::Lease, "lease"),
        (LockRule::Collect, "collect"),
        (LockRule::HolderList, "holder-list"),
        (LockRule::CountFromSend, "count-from-question"),
        (LockRule::OldMessages, "old-messages"),
        (LockRule::Stretch, "stretch"),
        (LockRule::Majority, "majority"),
        (LockRule::SyncedVoters, "synced-voters"),
        (LockRule::Tokens, "tokens"),
        (LockRule::AgreedChange, "agreed-change"),
        (LockRule::OwnLocksExpireFirst, "keeper-ends-first"),
        (LockRule::FreshRevival, "fresh-revival"),
        (LockRule::ExpireFirst, "look-first"),
        (LockRule::SaveFirst, "save-first"),
        (LockRule::AckOnlyListed, "only-told"),
        (LockRule::KeepOwn, "keep-own"),
        (LockRule::ListSelf, "list-self"),
        (LockRule::NewTokens, "new-tokens"),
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
        (LockRule::OwnCensus, "own-census"),
        (LockRule::SilentSeeds, "silent-seeds"),
        (LockRule::NoRoom, "no-room"),
        (LockRule::MissedUpdates, "missed-updates"),
        (LockRule::Signs, "signs"),
        (LockRule::NewFlows, "new-flows"),
        (LockRule::EverySeed, "every-seed"),
        (LockRule::EveryDirectory, "every-directory"),
        (LockRule::MustResume, "must-resume"),
        (LockRule::PortsProveNothing, "ports-prove-nothing"),
        (LockRule::AddressesProveNothing, "addresses-prove-nothing"),
    ];
}

/// One configuration of a group: the coordinator that grants locks, and the voters that elect the next one
/// (`L1`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Term {
    /// The group's ID, derived from the wall clock at its bootstrap. In a merge, the group with the smaller
    /// ID survives (`L18`).
    pub group: u64,
    pub number: u64,
    pub coordinator: MemberId,
    /// Sorted by ID; at most [`VOTERS_MAX`].
    pub voters: Vec<MemberId>,
    /// The first fencing token of this term.
    pub base: u64,
    /// Set only in the final term of a group that merged into another: the surviving group's term (`L18`).
    pub merged_into: Option<Box<Term>>,
}

impl Term {
    /// The longest round trip from `me` to another voter.
    pub(crate) fn farthest_voter(&self, me: MemberId, round_trips: &RoundTrips) -> RoundTrip {
        self.voters.iter().filter(|id| **id != me).map(|id| round_trips.to(*id)).max().unwrap_or_default()
    }

    /// When the group was bootstrapped, in milliseconds on the bootstrapping member's wall clock.
    pub fn bootstrapped_at_ms(&self) -> u64 {
        self.group >> 16
    }

    /// Whether the voters for which `have` is true are a quorum: more than half, or exactly half with the
    /// coordinator (`L2`). Voters in `gone` do not count.
    pub fn is_quorum(&self, gone: &BTreeSet<MemberId>, have: impl Fn(MemberId) -> bool) -> bool {
        let rest = || self.voters.iter().copied().filter(|voter| !gone.contains(voter));
        let (all, yes) = (rest().count(), rest().filter(|voter| have(*voter)).count());
        if yes * 2 != all {
            return yes * 2 > all;
        }
        let has_coordinator = || !gone.contains(&self.coordinator) && have(self.coordinator);
        yes > 0 && has_coordinator()
    }
}

/// A Paxos ballot: the number and the proposer of one attempt to decide the next term. Number 0 is reserved
/// for the coordinator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct Ballot(pub u32, pub MemberId);

/// One lock request in the full list that a member sends to the coordinator (SYNC). `token` is 0 while the
/// request is waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct SyncEntry {
    pub request: u64,
    pub key: LockKey,
    pub token: u64,
}

/// The last vote that a process instance saved to disk (`L22`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct LastVote {
    pub id: MemberId,
    /// Group and number of the newest term that the instance knew. Both are 0 if it knew none.
    pub group: u64,
    pub number: u64,
    /// Whether the instance accepted a proposal for the following term.
    pub accepted: bool,
}

impl LastVote {
    /// Whether the instance accepted no term later than `term`.
    pub(crate) fn accepted_nothing_after(&self, term: &Term) -> bool {
        if self.number == 0 {
            return true;
        }
        let is_same = self.number == term.number && !self.accepted;
        let is_not_later = self.number < term.number || is_same;
        self.group == term.group && is_not_later
    }
}

/// The terms that a [`LastVote`] refers to (`L22`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct VotedTerms {
    /// The newest term that the instance knew.
    pub current: Term,
    /// The last proposal for the next term that the instance accepted.
    pub accepted: Option<(Ballot, Term)>,
}

impl VotedTerms {
    fn terms(&self) -> impl Iterator<Item = &Term> {
        std::iter::once(&self.current).chain(self.accepted.as_ref().map(|(_, next)| next))
    }

    /// The voters of both terms. Can contain duplicates.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.terms().flat_map(|term| term.voters.iter().copied())
    }

    /// Orders saved terms by age, also across groups: the highest first token, and then that of the current term.
    pub fn rank(&self) -> (u64, u64) {
        (self.terms().map(|term| term.base).max().unwrap_or(0), self.current.base)
    }
}

/// The record of one process instance in a storage directory (`L22`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub struct SavedVote {
    pub vote: LastVote,
    /// `None` if the instance knew no term, or ran a release that did not save terms.
    pub terms: Option<VotedTerms>,
    /// Whether the instance began a graceful leave (`L31`).
    pub has_left: bool,
    /// Whether no other member can hold a lease from the groups of this directory (`L33`).
    pub was_alone: bool,
    /// The voters of `terms` that are known to have no storage directory (`L31`).
    pub diskless: Vec<MemberId>,
}

impl SavedVote {
    /// A vote with none of the optional marks.
    pub fn new(vote: LastVote, terms: Option<VotedTerms>) -> SavedVote {
        SavedVote { vote, terms, has_left: false, was_alone: false, diskless: Vec::new() }
    }
}

/// A pending write to the saved votes.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum VoteRow {
    Put(SavedVote),
    Remove(MemberId),
}

/// Why a lock request failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum Refusal {
    /// Another member holds the lock. Contains the holder, if the coordinator reported one.
    Held(Option<MemberId>),
    /// No coordinator was able to grant locks.
    NoQuorum,
    /// The coordinator has too many requests.
    Full,
}

/// An event for the application, returned by [`Locks::poll_event`](crate::Locks::poll_event).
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
    /// The graceful leave started by [`Locks::leave`](crate::Locks::leave) has finished.
    Left,
    /// This member's proposal started a new term. Used by tests.
    Began(Term),
}

/// The liveness of another member, as reported by the gossip layer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "explore", derive(Hash))]
pub enum Presence {
    Alive,
    Dead,
    /// The member's process has exited (`L14`).
    Exited,
}

/// The SplitMix64 finaliser. Hashes request numbers before they are summed into a checksum.
pub(crate) fn splitmix64(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
