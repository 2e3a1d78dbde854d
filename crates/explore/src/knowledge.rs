//! What the founders of a new group could know about an earlier one. Both models excuse a second group only if that was
//! nothing.

use hearsay_base::MemberId;
use hearsay_locks::types::Term;

/// Whether the founders knew of voters that still run, from the terms that they had `learned` or `saved` on disk.
pub(crate) fn knew_running_voters<'a>(
    learned: impl Iterator<Item = &'a Term>,
    saved: impl Iterator<Item = &'a Term>,
    runs: impl Fn(MemberId) -> bool,
) -> bool {
    let newest = [learned.max_by_key(|term| term.base), saved.max_by_key(|term| term.base)];
    newest.into_iter().flatten().any(|term| term.voters.iter().any(|id| runs(*id)))
}
