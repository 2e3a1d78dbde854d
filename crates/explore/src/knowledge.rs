//! What the founders of a new group could know about an earlier one. Both models excuse a second group only if that
//! was nothing.

use hearsay_base::MemberId;
use hearsay_locks::types::Term;

/// Whether the founders knew of voters that still run, from the terms that they had `learned` or `saved` on disk.
pub(crate) fn knew_running_voters<'a>(
    learned: impl Iterator<Item = &'a Term>,
    saved: impl Iterator<Item = &'a Term>,
    runs: impl Fn(MemberId) -> bool,
    has_left: impl Fn(MemberId) -> bool,
) -> bool {
    let has_running_voter = |term: &Term| term.voters.iter().any(|id| runs(*id));
    // After a crash of most voters, a disk looks the same as after a power failure of all.
    let is_no_power_failure = |term: &Term| {
        2 * term.voters.iter().filter(|id| runs(**id)).count() >= term.voters.len()
            || has_running_voter(term) && term.voters.iter().any(|id| has_left(*id))
    };
    learned.max_by_key(|term| term.base).is_some_and(has_running_voter)
        || saved.max_by_key(|term| term.base).is_some_and(is_no_power_failure)
}
