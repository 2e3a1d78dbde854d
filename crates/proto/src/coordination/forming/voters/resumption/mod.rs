//! Locks resume once the storage directory of every last voter has returned (`L33`). Any later term would be in one
//! of those directories. Addresses, closed ports and timeouts cannot stand in for a directory.
//!
//! Members without a group gossip this table, so that each of them can name the missing voters.

mod experiments;
mod steps;

use std::collections::BTreeMap;

use hearsay_locks::Resumption;
use hearsay_locks::types::{Time, VotedTerms};

use crate::shared::member::MemberId;
use crate::shared::member_table::MemberTable;
use crate::shared::wire::{Directories, LAST_VOTERS_MAX, LastVoter};
use crate::time::Mono;
pub(super) use steps::{report_bootstrap_mode, uses_directories};

/// The voters of the newest known term and of the proposals for later ones, and the members that have their directories.
#[derive(Default)]
#[cfg_attr(feature = "explore", derive(Clone))]
pub(in crate::coordination::forming) struct LastVoters {
    /// The first token of the newest decided term. Tokens only increase, also across groups.
    base: u64,
    voters: BTreeMap<MemberId, Entry>,
    polled_at: Mono,
    /// The number of polls since the table or the live members last changed.
    quiet_polls: u32,
}

/// Why a member sends its table.
#[derive(Clone, Copy)]
pub(in crate::coordination::forming) enum Report {
    /// The receiver should reply with its own table.
    Poll,
    Reply,
    /// Answers the bootstrap request that the receiver sent at `asked`.
    BootstrapReply {
        asked: Time,
    },
}

/// See [`LastVoter`].
#[derive(Clone, Copy, Default)]
struct Entry {
    needed_until: u64,
    is_given_up: bool,
    /// The voter had no directory, and has exited (`L31`). Each member judges that for itself.
    is_waived: bool,
    holder: Option<MemberId>,
    /// The send time of this member's last bootstrap request that the holder has answered with a report.
    confirmed_for: Time,
}

impl Entry {
    fn live_holder(&self, member_table: &MemberTable) -> Option<MemberId> {
        self.holder.filter(|id| member_table.is_live(*id))
    }

    fn is_awaited(&self) -> bool {
        !self.is_given_up && !self.is_waived
    }

    fn is_missing(&self, member_table: &MemberTable) -> bool {
        self.is_awaited() && self.live_holder(member_table).is_none()
    }
}

impl LastVoters {
    /// Restores the highest rate of polls.
    pub fn record_news(&mut self) {
        self.quiet_polls = 0;
    }

    pub fn contains(&self, id: MemberId) -> bool {
        self.voters.contains_key(&id)
    }

    pub fn add_terms(&mut self, terms: &VotedTerms) {
        self.add_decided(terms.current.base);
        for id in &terms.current.voters {
            self.add_voter(*id, terms.current.base);
        }
        // A proposal may have been decided, until another term takes its tokens.
        if let Some((_, proposal)) = &terms.accepted {
            let last_base_before = proposal.base.saturating_sub(1);
            for id in &proposal.voters {
                self.add_voter(*id, last_base_before);
            }
        }
        self.debug_assert_table();
    }

    fn debug_assert_table(&self) {
        debug_assert!(self.voters.len() <= LAST_VOTERS_MAX, "the last voters must fit in a report");
        debug_assert!(
            self.voters.values().all(|entry| entry.needed_until >= self.base),
            "a voter of a superseded term is still listed"
        );
    }

    fn add_decided(&mut self, base: u64) {
        if base > self.base {
            self.base = base;
            self.voters.retain(|_, entry| entry.needed_until >= base);
            self.record_news();
        }
    }

    /// A full table drops further voters, and [`LastVoters::are_all_back`] then stays false.
    fn add_voter(&mut self, id: MemberId, needed_until: u64) {
        if let Some(entry) = self.voters.get_mut(&id) {
            entry.needed_until = entry.needed_until.max(needed_until);
        } else if needed_until >= self.base && self.voters.len() < LAST_VOTERS_MAX {
            self.voters.insert(id, Entry { needed_until, ..Entry::default() });
            self.record_news();
        }
    }

    /// Records that the live member `holder` has the directory of `id`, unless another live member does.
    fn add_holder(&mut self, id: MemberId, holder: MemberId, member_table: &MemberTable) {
        let Some(entry) = self.voters.get_mut(&id) else { return };
        if entry.live_holder(member_table).is_none() && member_table.is_live(holder) {
            (entry.holder, entry.confirmed_for) = (Some(holder), 0);
            self.record_news();
        }
    }

    fn give_up(&mut self, id: MemberId) {
        if let Some(entry) = self.voters.get_mut(&id).filter(|entry| !entry.is_given_up) {
            entry.is_given_up = true;
            self.record_news();
        }
    }

    /// Stops waiting for exactly the voters in `ids`.
    fn waive(&mut self, ids: &[MemberId]) {
        for (id, entry) in &mut self.voters {
            entry.is_waived = !entry.is_given_up && ids.contains(id);
        }
    }

    fn has_waived_voter(&self) -> bool {
        self.voters.values().any(|entry| entry.is_waived)
    }

    fn merge(&mut self, from: MemberId, report: &Directories, member_table: &MemberTable) {
        self.add_decided(report.base);
        for voter in &report.voters {
            self.add_voter(voter.id, voter.needed_until);
            if voter.is_given_up {
                self.give_up(voter.id);
            }
            if let Some(holder) = voter.holder.filter(|id| *id != member_table.my_id()) {
                self.add_holder(voter.id, holder, member_table);
            }
            // Only the holder's own word counts as proof.
            if voter.holder == Some(from)
                && let Some(entry) = self.voters.get_mut(&voter.id).filter(|entry| entry.holder == Some(from))
            {
                entry.confirmed_for = entry.confirmed_for.max(report.asked);
            }
        }
        self.debug_assert_table();
    }

    fn report(&self, kind: Report) -> Directories {
        let (is_request, asked) = match kind {
            Report::Poll => (true, 0),
            Report::Reply => (false, 0),
            Report::BootstrapReply { asked } => (false, asked),
        };
        let voter = |(&id, entry): (&MemberId, &Entry)| {
            let Entry { needed_until, is_given_up, holder, .. } = *entry;
            LastVoter { is_given_up, id, needed_until, holder }
        };
        Directories { is_request, asked, base: self.base, voters: self.voters.iter().map(voter).collect() }
    }

    fn missing(&self, member_table: &MemberTable) -> Vec<MemberId> {
        self.voters.iter().filter(|(_, entry)| entry.is_missing(member_table)).map(|(id, _)| *id).collect()
    }

    fn are_all_back(&self, member_table: &MemberTable) -> bool {
        (1..LAST_VOTERS_MAX).contains(&self.voters.len())
            && self.voters.values().all(|entry| !entry.is_missing(member_table))
    }

    /// Whether a directory is missing, or has returned and will resume the group.
    fn can_hide_group(&self, member_table: &MemberTable) -> bool {
        let has_storage = |id| member_table.profile(id).is_some_and(|holder| holder.has_storage());
        let mut awaited = self.voters.values().filter(|entry| entry.is_awaited());
        let will_resume =
            self.are_all_back(member_table) && awaited.any(|entry| entry.holder.is_some_and(has_storage));
        will_resume || self.voters.values().any(|entry| entry.is_missing(member_table))
    }

    /// What the locks need to start the next group on this member. The group must begin in one of the directories,
    /// so that it is found if they all return again.
    fn resumption(&self, has_storage: bool, member_table: &MemberTable) -> Option<Resumption> {
        let me = member_table.my_id();
        let awaited = || self.voters.values().filter(|entry| entry.is_awaited());
        if !self.are_all_back(member_table) {
            return None;
        }
        let holds_directory = has_storage && awaited().any(|entry| entry.holder == Some(me));
        if !holds_directory && awaited().next().is_some() {
            return None;
        }
        debug_assert!(awaited().all(|entry| entry.holder.is_some()), "a group resumes without a directory");
        let holders = awaited().filter_map(|entry| Some((entry.holder?, entry.confirmed_for)));
        let needed_until = self.voters.values().map(|entry| entry.needed_until).max()?;
        debug_assert!(needed_until >= self.base, "a group resumes from a superseded term");
        Some(Resumption {
            holders: holders.filter(|(id, _)| *id != me).collect(),
            base_max: needed_until.saturating_add(1),
            needs_all_seeds: self.has_waived_voter(),
        })
    }
}
