//! The votes of a member's runs, as its disk keeps them (`L22`).

use std::collections::VecDeque;

use hearsay_base::MemberId;

use crate::message::LockMessage;
use crate::types::*;

/// Earlier runs of one folder to remember.
const RUNS_MAX: usize = 8;

/// The votes of this run and of earlier ones in the same folder.
#[derive(Default)]
pub struct Former {
    /// Whether this member has a disk.
    pub keeps: bool,
    /// Earlier runs.
    pub runs: Vec<LastVote>,
    /// The last vote of this run; `None` if it has no disk.
    pub mine: Option<LastVote>,
    pub unsaved: Vec<VoteRow>,
    /// How many changes were noted, and how many of them are on the disk.
    pub noted: u64,
    pub saved: u64,
    /// Answers that must not be sent before so many changes are on the disk.
    pub held: VecDeque<(u64, MemberId, LockMessage)>,
    pub told: Time,
}

impl Former {
    /// Notes how this run has voted last, so that it is saved.
    pub fn note(&mut self, vote: LastVote) {
        if self.mine.replace(vote) == Some(vote) {
            return;
        }
        self.unsaved.retain(|row| !matches!(row, VoteRow::Put(known) if known.id == vote.id));
        self.unsaved.push(VoteRow::Put(vote));
        self.noted += 1;
    }

    pub fn add(&mut self, vote: LastVote) {
        self.runs.retain(|known| known.id != vote.id);
        self.runs.push(vote);
    }

    /// Forgets the runs beyond [`RUNS_MAX`] that have voted longest ago, but never the `last` one.
    pub fn trim(&mut self, last: MemberId) {
        self.runs.sort_by_key(|vote| (vote.id == last, vote.group, vote.number));
        for oldest in self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX)) {
            self.unsaved.push(VoteRow::Remove(oldest.id));
            self.noted += 1;
        }
    }
}
