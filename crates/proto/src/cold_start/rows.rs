//! Saves the list of lock voters, and the member IDs that have used this storage directory. Both are stored
//! as member rows with reserved names, which keeps the file format unchanged.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::types::VOTERS_MAX;

use super::{ColdStart, VoterWait, Voters};
use crate::member::{Generation, Incarnation, Liveness, MemberId, NAME_BYTES_MAX};
use crate::persistence::rows::{FORMER_ID, SavedPeer, VOTER, Write};
use crate::roster::Roster;
use crate::time::Mono;
use crate::wire::{SavedVoter, name_is_valid};

/// The voter list and row names that are on disk or being written, for detecting unsaved changes.
#[derive(Default)]
pub(super) struct SavedRows {
    voters: Option<Voters>,
    names: BTreeSet<Arc<str>>,
    own_id: Option<MemberId>,
}

/// Whether this stored row holds a saved voter or a former ID for [`ColdStart`], instead of a real peer.
pub fn is_cold_start_row(row: &SavedPeer) -> bool {
    row.name.starts_with([VOTER, FORMER_ID])
}

impl ColdStart {
    /// Restores a saved voter or a former member ID from a stored row.
    pub fn restore(&mut self, now: Mono, row: &SavedPeer) {
        self.saved.names.insert(row.name.clone());
        let Some(name) = row.name.strip_prefix(VOTER) else {
            return self.former_ids.push(row.id);
        };
        let voters = self.voters.get_or_insert_default();
        // A storage directory that was merged from two others can contain two voter lists. Keep the newer
        // list.
        if voters.base < row.generation.0 {
            *voters = Voters { group: row.incarnation.0, base: row.generation.0, list: Vec::new() };
        }
        let is_listed = voters.base == row.generation.0 && voters.list.len() < VOTERS_MAX;
        if let Some(name) = name.get(1..).filter(|name| is_listed && name_is_valid(name)) {
            voters.list.push(SavedVoter { id: row.id, name: name.into() });
            voters.list.sort_unstable_by_key(|voter| voter.id);
        }
        self.wait.get_or_insert_with(|| VoterWait::new(now));
    }

    /// Whether [`ColdStart::save`] has rows to write.
    pub fn has_unsaved(&self, roster: &Roster) -> bool {
        self.voters.is_some()
            && (self.saved.voters != self.voters || self.saved.own_id != Some(roster.my_id()))
    }

    /// Appends the rows for the voter list and the former IDs to `writes`, if they have changed.
    pub fn save(&mut self, roster: &Roster, writes: &mut Vec<Write>) {
        let Some(voters) = self.voters.clone().filter(|_| self.has_unsaved(roster)) else { return };
        let mut ids = std::mem::take(&mut self.former_ids);
        self.push_former_id(&mut ids, roster.my_id());
        self.former_ids = ids;
        // Use this member's own address, so that older releases, which treat these rows as peers, contact no
        // other process.
        let own = roster.me().address();
        let listed = voters.list.iter().enumerate().map(|(place, voter)| {
            let mut name = format!("{VOTER}{place}{}", voter.name);
            while name.len() > NAME_BYTES_MAX {
                name.pop();
            }
            saved_peer_row(name, voter.id, (voters.base, voters.group), own)
        });
        let former = self
            .former_ids
            .iter()
            .map(|id| saved_peer_row(format!("{FORMER_ID}{:016x}", id.0), *id, (0, 0), own));
        let rows: Vec<SavedPeer> = listed.chain(former).collect();
        let names: BTreeSet<Arc<str>> = rows.iter().map(|row| row.name.clone()).collect();
        writes.extend(self.saved.names.difference(&names).cloned().map(Write::NoMember));
        writes.extend(rows.into_iter().map(Write::Member));
        self.saved = SavedRows { voters: Some(voters), names, own_id: Some(roster.my_id()) };
    }
}

fn saved_peer_row(name: String, id: MemberId, (first, second): (u64, u64), address: SocketAddr) -> SavedPeer {
    let (generation, incarnation) = (Generation(first), Incarnation(second));
    SavedPeer { name: name.into(), generation, id, incarnation, liveness: Liveness::Left, address }
}
