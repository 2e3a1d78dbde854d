//! Connects short tombstones (`S10`) with the member table and with replication.

use super::Gossip;
use crate::entry::Version;
use crate::member::MemberId;
use crate::rng::Rng;
use crate::roster::{Roster, ring_position};
use crate::store::Retention;
use crate::time::Now;

/// Draws the id of a member. It is never 0, and never looks like the writer of a short entry.
pub(super) fn draw_id(rng: &mut Rng) -> MemberId {
    let id = MemberId(rng.u64().max(1));
    if Retention::is_marked(id) { MemberId(id.0 ^ 1 << 8) } else { id }
}

/// The member that wrote this version. The writer of a short entry is found only while it is live.
pub(super) fn writer_of(version: Version, roster: &Roster) -> MemberId {
    let Some(place) = Retention::writer_place(version) else { return version.writer };
    let found = roster.live_at(roster.live_below(place));
    found.filter(|id| ring_position(*id) == place).unwrap_or(version.writer)
}

impl Gossip {
    /// From now on this member's writes with a TTL in this namespace, and its deletes of such values, leave
    /// tombstones that last about as long as the TTL. After a partition that outlasts them, a longer-lived
    /// write from the other side survives, even if it is older.
    pub fn shorten_tombstones(&mut self, namespace: &[u8]) {
        self.store.shorten_tombstones(namespace);
    }

    /// Called when the version `loser` has lost against the entry of this key, which then inherits its
    /// retention on all members.
    pub(super) fn inherit_retention(&mut self, now: Now, key: &[u8], loser: Version) {
        if let Some(entry) = self.store.inherit_retention(now, key, loser) {
            self.confirm_changed(&entry);
            self.spread_own(now, entry);
        }
    }

    pub(super) fn writer_of(&self, version: Version) -> MemberId {
        writer_of(version, &self.roster)
    }
}
