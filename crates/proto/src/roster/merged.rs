//! The outcomes of merging a member record.

use std::time::Duration;

use crate::member::{Liveness, MemberId};

/// Maximum distance by which a generation may be ahead of the local wall clock.
pub const GENERATION_AHEAD_MAX: Duration = Duration::from_secs(86_400);

/// The result of merging a member record.
#[derive(Clone, PartialEq, Debug)]
pub enum Merged {
    /// The name was not known before.
    New,
    /// A newer instance has replaced the member with this name.
    Replaced {
        /// The ID of the replaced instance.
        old: MemberId,
        /// The liveness of the replaced instance.
        was: Liveness,
    },
    /// A known member has changed.
    Updated {
        /// Whether address or tags have changed.
        profile: bool,
        /// The previous liveness, if the incarnation or liveness changed.
        live: Option<Liveness>,
    },
    /// The record has nothing new.
    Unchanged,
    /// The record belongs to an instance that has already been replaced.
    Stale,
    /// The record belongs to a newer instance with this member's own name (`J2`).
    MyName,
    /// The record was rejected.
    Refused(Refusal),
}

/// Why a record was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// Its generation is too far in the future.
    GenerationAhead,
    /// Its incarnation is too far above the known one.
    IncarnationJump,
    /// The table is full of live members.
    Full,
    /// Its ID is zero or belongs to another name.
    Id,
}
