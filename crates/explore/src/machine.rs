//! A machine with its storage directory and the process that runs on it.

use std::collections::BTreeMap;

use hearsay_base::MemberId;
use hearsay_base::rng::Rng;
use hearsay_locks::Locks;
use hearsay_locks::types::{LocksConfig, Presence, SavedVote, Term, Time, VoteRow};

/// What a process knows about another one.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Contact {
    pub machine: usize,
    pub presence: Presence,
    /// When its machine was last reachable.
    pub reached: Time,
}

/// One process instance.
#[derive(Clone, Hash)]
pub struct Process {
    pub id: MemberId,
    pub locks: Locks,
    /// From this time on, the process always holds the lock or waits for it.
    pub wants_from: Time,
    /// For how much longer it must reach a synced process to have the whole state.
    pub copy_left: Time,
    pub(crate) request: Option<u64>,
    pub(crate) is_leaving: bool,
    /// A new process starts on its machine once it has left.
    pub(crate) is_restarting: bool,
    /// When its next timeout is due.
    pub(crate) due: Time,
    /// The term that it knew before its latest input.
    pub(crate) previous_term: Option<Term>,
    pub(crate) contacts: BTreeMap<MemberId, Contact>,
}

impl Process {
    /// The group of the term that this process knows; 0 if it knows none.
    pub(crate) fn group(&self) -> u64 {
        self.locks.term().map_or(0, |term| term.group)
    }
}

#[derive(Clone, Hash, Default)]
pub struct Machine {
    pub process: Option<Process>,
    /// Machines reach each other if they are on the same side of all partitions.
    pub side: u8,
    /// When its latest process started.
    pub(crate) started_at: Time,
    pub(crate) disk: BTreeMap<MemberId, SavedVote>,
}

impl Machine {
    /// Starts a process, which replaces any earlier one.
    pub(crate) fn start(&mut self, id: MemberId, config: LocksConfig, has_storage: bool, wants_from: Time) {
        let mut locks = Locks::new(id, config, Rng::from_number(id.0));
        if has_storage {
            locks.persist_votes();
            self.disk.values().for_each(|saved| locks.restore_vote(saved.clone()));
        }
        let contacts = BTreeMap::new();
        self.process = Some(Process {
            id,
            locks,
            wants_from,
            copy_left: 0,
            request: None,
            is_leaving: false,
            is_restarting: false,
            due: 0,
            previous_term: None,
            contacts,
        });
    }

    /// Writes the unsaved votes to the disk, without any delay.
    pub(crate) fn save(&mut self) {
        let Some(Process { locks, .. }) = &mut self.process else { return };
        let (true, noted) = locks.unsaved_votes() else { return };
        for row in locks.take_unsaved_votes() {
            match row {
                VoteRow::Put(saved) => self.disk.insert(saved.vote.id, saved),
                VoteRow::Remove(id) => self.disk.remove(&id),
            };
        }
        locks.handle_saved(noted);
    }
}
