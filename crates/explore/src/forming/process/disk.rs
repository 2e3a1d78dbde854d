//! A storage directory. Each write is durable immediately.

use std::collections::BTreeMap;

use hearsay_locks::types::{Term, VoteRow};
use hearsay_proto::member::{Incarnation, Member, Profile};
use hearsay_proto::saved_rows::{Own, RowKey, SavedPeer, Write};
use hearsay_proto::time::Stamp;

use super::Process;

#[derive(Clone, Default)]
pub struct Disk {
    rows: BTreeMap<RowKey, Write>,
    /// The writer's change counter of the member table, when the peers were last saved.
    peers_saved_at: Option<u64>,
}

impl Disk {
    pub fn terms(&self) -> impl Iterator<Item = &Term> {
        self.rows.values().filter_map(|row| match row {
            Write::Vote { saved, .. } => Some(&saved.terms.as_ref()?.current),
            _ => None,
        })
    }
}

fn peer_row(Member { profile, incarnation, liveness }: Member) -> Write {
    let Profile { name, generation, id, address, .. } = (*profile).clone();
    Write::Member(SavedPeer { name, generation, id, incarnation, liveness, address })
}

impl Process {
    pub(super) fn restore(&mut self) {
        let Some(disk) = &mut self.disk else { return };
        disk.peers_saved_at = None;
        self.locks.persist_votes();
        for row in disk.rows.values() {
            match row {
                Write::Vote { saved, .. } => self.locks.restore_vote((**saved).clone()),
                Write::Member(peer) => {
                    let name = self.member_table.hasher().key_hash(peer.name.as_bytes());
                    self.seeds.remember(peer.address, peer.id, name, &mut self.rng);
                    self.forming.restore_peer(peer, peer.address);
                }
                _ => {}
            }
            self.forming.restore(self.now.mono, row);
        }
        if let Some(Write::Own(previous)) = disk.rows.get(&RowKey::Own) {
            self.locks.end_restore(previous.id);
        }
    }

    pub(super) fn save(&mut self) {
        let has_cluster = !self.is_joining();
        let Some(disk) = &mut self.disk else { return };
        let (name, generation, id) = (self.me.name.clone(), self.me.generation, self.me.id);
        let own =
            Own { name, generation, id, incarnation: Incarnation(0), clock: Stamp(0), seen: self.now.wall };
        let mut rows = vec![Write::Own(own)];
        if has_cluster && !disk.rows.contains_key(&RowKey::Clusters) {
            let ids = self.forming.ids_to_save(&[1]);
            rows.extend((!ids.is_empty()).then(|| Write::Clusters(ids.to_vec())));
        }
        if disk.peers_saved_at.replace(self.member_table.changes()) != disk.peers_saved_at {
            rows.extend(self.member_table.iter().filter(|member| member.id() != id).map(peer_row));
        }
        let (has_votes, changes) = self.locks.unsaved_votes();
        rows.extend(self.locks.take_unsaved_votes().into_iter().map(|row| match row {
            VoteRow::Put(saved) => Write::Vote { directory: 0, saved: Box::new(saved) },
            VoteRow::Remove(id) => Write::NoVote { directory: 0, id },
        }));
        self.forming.save(&self.member_table, &mut rows);
        self.forming.save_voter_notes(&self.member_table, &self.locks, None, &mut rows);
        for row in rows {
            match row.is_removal() {
                true => disk.rows.remove(&row.key()),
                false => disk.rows.insert(row.key(), row),
            };
        }
        if has_votes {
            self.locks.handle_saved(changes);
        }
    }
}
