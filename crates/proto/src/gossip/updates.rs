//! The rounds of `state.update`: under the lock of a key, reserve a stamp and read the newest version from all live members, then write and
//! wait for their acknowledgements. `docs/protocol/updates.md` has the rules.

mod engine;
mod reservations;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::reservations::Reservations;
use crate::entry::{Entry, Key, Version};
use crate::member::MemberId;
use crate::record::RumorId;
use crate::time::Mono;

/// Rules that experiments switch off, to show that the simulator's checker notices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateRule {
    /// `U3`: a round writes only while it holds the lock of the key.
    HeldWrite,
    /// `U3`: a fenced round writes only while it holds the caller's lock.
    Fence,
    /// `U4`: a round waits for every live member, not only for a quorum.
    AllLive,
    /// `U4`: the members that answered include a quorum of the voters.
    Quorum,
    /// `U4`: acknowledgements count only while the lock is held.
    HeldConfirm,
    /// `U5`: a round fetches the newest version that any member reports.
    Read,
    /// `U6`: a round writes with a stamp that it has reserved.
    Reserve,
    /// `U7`: a round writes even an unchanged value.
    WriteBack,
    /// `U8`: a member that has missed writes becomes no voter until it has caught up.
    CaughtUp,
}

/// The TTL of the value that a round writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateTtl {
    /// It expires when the value that the round read would have.
    Kept,
    /// It expires after this many milliseconds, or never.
    New(Option<u64>),
}

/// What a round writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpdateWrite {
    /// `None` deletes the key.
    pub value: Option<Arc<[u8]>>,
    pub ttl: UpdateTtl,
    /// The request of another lock that must be held too.
    pub fence: Option<u64>,
}

/// Whether a round has written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateWritten {
    /// `Event::UpdateAdvanced` follows once the write is confirmed.
    Yes,
    /// The lock of the key is no longer held.
    LockLost,
    /// The lock [`UpdateWrite::fence`] is no longer held.
    Fenced,
}

enum Stage {
    /// Waits for RESERVED.
    Reserving,
    /// Waits for the caller to read and write.
    Prepared { read: Option<Arc<Entry>> },
    /// Waits for SEEN.
    Confirming { entry: Arc<Entry>, id: RumorId },
}

struct Round {
    /// The request for the lock of the key.
    request: u64,
    key: Key,
    stage: Stage,
    reserved: Version,
    /// The members that have answered in this stage, each with the version that it reported.
    answers: BTreeMap<MemberId, Option<Version>>,
    /// The members that were asked last and have not answered. It saves a pass over the roster for each answer.
    awaited: BTreeSet<MemberId>,
    retry_at: Mono,
    retry_after: Duration,
}

/// The rounds of this member, and the stamps that all members have reserved here.
#[derive(Default)]
pub(super) struct Updates {
    /// By the place (hash) of the key. Each has a lock, so the limit on locks bounds them.
    rounds: BTreeMap<u64, Round>,
    reservations: Reservations,
    /// No round is due before this time.
    due: Option<Mono>,
    without: Option<UpdateRule>,
}

impl Updates {
    pub(super) fn deadline(&self) -> Mono {
        self.due.filter(|_| !self.rounds.is_empty()).unwrap_or(Mono::FAR)
    }

    fn lacks(&self, rule: UpdateRule) -> bool {
        cfg!(feature = "experiments") && self.without == Some(rule)
    }
}
