//! Lets an atomic update finish although some member's store has no room for the entry. That member remembers
//! only the entry's version, and responds with NO_ROOM instead of an acknowledgement (`U11`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::round::{Round, Stage};
use super::{UpdateContext, UpdateView, Updates};
use crate::shared::entry::{Entry, Version};
use crate::shared::member::MemberId;
use crate::shared::wire::Message;
use crate::time::{Mono, Now, Wall};

/// Maximum number of keys for which a rejected version is remembered. For further keys, this member does not
/// report the rejection (NO_ROOM), so their updates keep waiting for it.
const KEYS_MAX: usize = 65_536;
/// When the table of rejected versions is full, outdated versions are removed at most this often.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The newest version of each key that this member's store has rejected.
#[derive(Default)]
pub(super) struct RejectedVersions {
    /// By key hash: the rejected version, and the time after which its entry may have expired on the other
    /// members.
    by_key_hash: BTreeMap<u64, (Version, Wall)>,
    sweep_at: Mono,
    has_overflowed: bool,
}

impl RejectedVersions {
    fn get(&self, wall: Wall, key_hash: u64) -> Option<Version> {
        self.by_key_hash.get(&key_hash).filter(|(_, until)| wall < *until).map(|(version, _)| *version)
    }

    /// Remembers a rejected version of a key. Returns false if the table is full. `held` looks up a key's
    /// stored version, so that superseded rejections can be removed.
    fn insert(
        &mut self,
        now: Now,
        key_hash: u64,
        (version, until): (Version, Wall),
        held: impl Fn(u64) -> Option<Version>,
    ) -> bool {
        if self.by_key_hash.len() >= KEYS_MAX && now.mono >= self.sweep_at {
            self.sweep_at = now.mono + SWEEP_INTERVAL;
            self.by_key_hash.retain(|key, (version, until)| now.wall < *until && held(*key) < Some(*version));
        }
        if self.by_key_hash.len() >= KEYS_MAX && !self.by_key_hash.contains_key(&key_hash) {
            self.has_overflowed = true;
            return false;
        }
        let known = self.by_key_hash.entry(key_hash).or_insert((version, until));
        *known = (version, until).max(*known);
        true
    }
}

impl Updates {
    /// The limit of rejected versions, if it was reached since the last call.
    pub fn take_reached_limit(&mut self) -> Option<(&'static str, usize)> {
        std::mem::take(&mut self.rejected.has_overflowed)
            .then_some(("updated keys that its store rejected", KEYS_MAX))
    }

    /// The version of a key that did not fit in this member's store, if it is newer than the stored one.
    pub(super) fn rejected_version(&self, view: UpdateView<'_>, key_hash: u64) -> Option<Version> {
        let rejected = self.rejected.get(view.now.wall, key_hash)?;
        view.outranks(Some(rejected), view.store.version_at(key_hash)).then_some(rejected)
    }

    /// Whether an update must wait before it reads, because this member's store has rejected a newer version
    /// of the key than the one it holds.
    pub(super) fn lacks_known_version(&self, view: UpdateView<'_>, round: &Round) -> bool {
        matches!(round.stage, Stage::Reserving)
            && self.rejected_version(view, view.member_table.hasher().key_hash(&round.key)).is_some()
    }

    /// Handles an entry of `writer` that the store has rejected, because the store is full or the entry is
    /// too large.
    pub fn handle_rejected(&mut self, view: UpdateView<'_>, entry: &Entry, writer: MemberId) {
        let UpdateView { now, member_table, store, .. } = view;
        let (me, key_hash, version) =
            (member_table.my_id(), member_table.hasher().key_hash(&entry.key), entry.version);
        let is_reserved =
            self.reservations.of(key_hash).is_some_and(|reserved| reserved.stamp >= version.stamp);
        if !is_reserved && self.rejected_version(view, key_hash).is_none() {
            return;
        }
        // A rejected delete of a key that this member does not have need not be remembered, because it would
        // change nothing.
        let is_noop_delete = entry.tombstone && store.version_at(key_hash).is_none();
        let lifetime_ms = u64::try_from(self.tombstone_lifetime.as_millis()).unwrap_or(u64::MAX);
        let ttl_ms = entry.ttl_ms.map_or(lifetime_ms, |ttl_ms| ttl_ms.min(lifetime_ms));
        let until = Wall(if is_noop_delete { 0 } else { version.stamp.wall().0.saturating_add(ttl_ms) });
        let held = |key_hash| store.version_at(key_hash);
        let is_remembered = self.rejected.insert(now, key_hash, (version, until), held);
        if let Some(round) = self.rounds.get_mut(&key_hash)
            && matches!(round.stage, Stage::Reserving)
        {
            round.full_members.insert(me);
        }
        if is_reserved && (is_remembered || is_noop_delete) && writer != me && member_table.is_live(writer) {
            self.send(writer, Message::NoRoom { key_hash, version });
        }
    }

    /// Handles NO_ROOM: the store of the peer `from` has rejected this version. The peer remembers the
    /// version, and will report it to later updates of the key.
    pub fn handle_no_room(
        &mut self,
        cx: &UpdateContext<'_>,
        from: MemberId,
        key_hash: u64,
        version: Version,
    ) {
        let Some(round) = self.rounds.get_mut(&key_hash) else { return };
        match round.stage {
            Stage::Reserving => _ = round.full_members.insert(from),
            Stage::Confirming { .. } if version >= round.reserved && !round.answers.contains_key(&from) => {
                round.full_members.insert(from);
                self.record_answer(cx, key_hash, from, None);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Stamp;

    fn version(ms: u64) -> Version {
        Version { stamp: Stamp::at(Wall(ms)), writer: MemberId(1) }
    }

    fn at(secs: u64) -> Now {
        Now { mono: Mono(0) + Duration::from_secs(secs), wall: Wall(secs * 1_000) }
    }

    #[test]
    fn newest_rejected_version_is_kept_until_it_expires() {
        let mut table = RejectedVersions::default();
        assert!(table.insert(at(1), 7, (version(20), Wall(5_000)), |_| None));
        assert!(table.insert(at(1), 7, (version(10), Wall(9_000)), |_| None));
        assert_eq!((table.get(Wall(4_999), 7), table.get(Wall(5_000), 7)), (Some(version(20)), None));
    }

    #[test]
    fn a_full_table_forgets_only_versions_that_have_expired_or_arrived() {
        let mut table = RejectedVersions::default();
        for key_hash in 0..KEYS_MAX as u64 {
            let until = Wall(if key_hash == 0 { 3_000 } else { 60_000 });
            assert!(table.insert(at(1), key_hash, (version(10), until), |_| None));
        }
        let new = (version(20), Wall(60_000));
        assert!(!table.has_overflowed);
        assert!(!table.insert(at(2), u64::MAX, new, |_| None));
        assert!(table.has_overflowed);
        assert!(table.insert(at(2), 5, new, |_| None), "a known key");
        assert!(table.insert(at(3), u64::MAX, new, |key_hash| (key_hash == 1).then(|| version(10))));
        assert_eq!(table.by_key_hash.len(), KEYS_MAX - 1);
    }
}
