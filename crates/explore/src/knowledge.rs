//! What the founders of a new group could know about an earlier one, according to "One group of voters" in
//! `docs/reference/guarantees.md`. Both models excuse a second group only if that was nothing.

use hearsay_base::MemberId;
use hearsay_locks::types::Term;

/// Whether the founders knew of voters that still run, from the terms that they had `learned` or `saved` on disk.
/// The one exception is a saved term of which most voters have crashed.
pub(crate) fn knew_running_voters<'a>(
    learned: impl Iterator<Item = &'a Term>,
    saved: impl Iterator<Item = &'a Term>,
    runs: impl Fn(MemberId) -> bool,
    has_crashed: impl Fn(MemberId) -> bool,
) -> bool {
    let has_running_voter = |term: &Term| term.voters.iter().any(|id| runs(*id));
    let have_most_crashed =
        |term: &Term| 2 * term.voters.iter().filter(|id| has_crashed(**id)).count() > term.voters.len();
    learned.max_by_key(|term| term.base).is_some_and(has_running_voter)
        || saved
            .max_by_key(|term| term.base)
            .is_some_and(|term| has_running_voter(term) && !have_most_crashed(term))
}
