//! The outcomes of merging a member record.

use std::time::Duration;

use crate::shared::member::{Liveness, MemberId};

/// A member's generation is normally its start time. A record is rejected if its generation is more than this
/// far ahead of the local wall clock.
pub const GENERATION_AHEAD_MAX: Duration = Duration::from_secs(86_400);

/// The result of merging a member record.
#[derive(Clone, PartialEq, Debug)]
pub enum Merged {
    /// The member was added, because no member had its name.
    New,
    /// The member has restarted: a newer instance has replaced the one with the same name.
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
    /// The record belongs to an earlier instance of a member that has since restarted.
    Outdated,
    /// The record belongs to a newer instance with this member's own name (`J2`).
    MyName,
    /// The record was rejected.
    Refused(Refusal),
}

/// Why a record was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The record's generation is too far ahead of the local wall clock.
    GenerationAhead,
    /// The record's incarnation is too far above the known one.
    IncarnationJump,
    /// The member table is full of live members.
    Full,
    /// The record's member ID is zero, or belongs to a member with another name.
    Id,
}
