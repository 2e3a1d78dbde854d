//! The votes of a member's runs, as its disk keeps them (`L22`).

use std::collections::VecDeque;

use hearsay_base::MemberId;

use crate::message::{LockMessage, TOKEN_MAX};
use crate::types::*;

/// Earlier runs of one folder to remember.
const RUNS_MAX: usize = 8;

/// The votes of this run and of earlier ones in the same folder.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone, Hash))]
pub struct SavedVotes {
    /// Whether this member has a disk.
    pub has_disk: bool,
    /// Earlier runs.
    pub runs: Vec<SavedVote>,
    /// The last vote of this run; `None` if it has no disk.
    pub mine: Option<SavedVote>,
    pub unsaved: Vec<VoteRow>,
    /// How many changes were noted, and how many of them are on the disk.
    pub changes_made: u64,
    pub changes_saved: u64,
    /// How many changes must be on the disk before this run reports that it has accepted a term.
    pub changes_required: u64,
    /// Answers that must not be sent before so many changes are on the disk.
    pub deferred: VecDeque<(u64, MemberId, LockMessage)>,
    pub next_report_at: Time,
}

impl SavedVotes {
    /// Notes how this run has voted last, so that it is saved.
    pub fn record(&mut self, saved: SavedVote) {
        if self.mine.as_ref() == Some(&saved) {
            return;
        }
        self.unsaved.retain(|row| !matches!(row, VoteRow::Put(known) if known.vote.id == saved.vote.id));
        self.unsaved.push(VoteRow::Put(saved.clone()));
        self.changes_made += 1;
        // Each retry of a proposal has a new ballot. If that had to be saved first, a disk slower than an election would fail every one.
        let is_retry = |mine: &SavedVote| mine.vote == saved.vote && proposal(mine) == proposal(&saved);
        if !self.mine.as_ref().is_some_and(is_retry) {
            self.changes_required = self.changes_made;
        }
        self.mine = Some(saved);
    }

    pub fn add(&mut self, saved: SavedVote) {
        self.runs.retain(|known| known.vote.id != saved.vote.id);
        self.runs.push(saved);
    }

    /// Forgets the runs beyond [`RUNS_MAX`] that have voted longest ago, but never the `last` one.
    pub fn trim(&mut self, last: MemberId) {
        self.runs.sort_by_key(|run| (run.vote.id == last, token_bound(run), run.vote.group, run.vote.number));
        for oldest in self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX)) {
            self.unsaved.push(VoteRow::Remove(oldest.vote.id));
            self.changes_made += 1;
        }
    }

    /// The newest term of the same group that an earlier run saved, if it is newer than `known`.
    pub fn term_after(&self, known: &Term) -> Option<&Term> {
        let saved = self.runs.iter().filter_map(|run| Some(&run.terms.as_ref()?.current));
        saved
            .filter(|term| term.group == known.group && term.number > known.number)
            .max_by_key(|term| term.number)
    }

    /// No term that an earlier run voted in or accepted has a token above this one; 0 if there is no such term (`L11`).
    pub fn token_bound(&self) -> u64 {
        self.runs.iter().map(token_bound).max().unwrap_or(0)
    }
}

fn proposal(run: &SavedVote) -> Option<&Term> {
    run.terms.as_ref()?.accepted.as_ref().map(|(_, next)| next)
}

fn token_bound(run: &SavedVote) -> u64 {
    let Some(terms) = &run.terms else { return 0 };
    let accepted = proposal(run).map_or(0, |next| next.base);
    (terms.current.base.max(accepted) + TOKENS).min(TOKEN_MAX)
}
