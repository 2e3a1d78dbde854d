//! A storage directory. Each write is durable immediately.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::types::VoteRow;
use hearsay_proto::member::{Incarnation, MemberId};
use hearsay_proto::persistence::rows::{Own, RowKey, Write};
use hearsay_proto::time::Stamp;

use super::Process;

#[derive(Clone, Default)]
pub struct Disk {
    rows: BTreeMap<RowKey, Write>,
    /// The address and ID of each saved peer, by name.
    peers: BTreeMap<Arc<str>, (SocketAddr, MemberId)>,
}

impl Process {
    pub(super) fn restore(&mut self) {
        let Some(disk) = &self.disk else { return };
        self.locks.persist_votes();
        for row in disk.rows.values() {
            match row {
                Write::Vote { saved, .. } => self.locks.restore_vote((**saved).clone()),
                _ => self.forming.restore(self.now.mono, row),
            }
        }
        if let Some(Write::Own(previous)) = disk.rows.get(&RowKey::Own) {
            self.locks.end_restore(previous.id);
        }
        for (name, (address, id)) in &disk.peers {
            self.seeds.remember(*address, *id, self.roster.hasher().key_hash(name.as_bytes()), &mut self.rng);
        }
    }

    pub(super) fn save(&mut self) {
        let Some(disk) = &mut self.disk else { return };
        let (name, generation, id) = (self.me.name.clone(), self.me.generation, self.me.id);
        let own =
            Own { name, generation, id, incarnation: Incarnation(0), clock: Stamp(0), seen: self.now.wall };
        let mut rows = vec![Write::Own(own)];
        let (has_votes, changes) = self.locks.unsaved_votes();
        rows.extend(self.locks.take_unsaved_votes().into_iter().map(|row| match row {
            VoteRow::Put(saved) => Write::Vote { directory: 0, saved: Box::new(saved) },
            VoteRow::Remove(id) => Write::NoVote { directory: 0, id },
        }));
        self.forming.cold_start.save(&self.roster, &mut rows);
        for row in rows {
            if row.is_removal() {
                disk.rows.remove(&row.key())
            } else {
                disk.rows.insert(row.key(), row)
            };
        }
        for peer in self.roster.live_profiles().filter(|profile| profile.id != id) {
            disk.peers.insert(peer.name.clone(), (peer.address, peer.id));
        }
        if has_votes {
            self.locks.handle_saved(changes);
        }
    }
}
