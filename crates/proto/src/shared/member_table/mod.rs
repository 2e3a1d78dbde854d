//! The member table: every known member and its liveness.
//!
//! Each name has one slot. Profiles are shared (`Arc<Profile>`) and indexes store slot numbers, so that the
//! simulator can hold ten thousand tables. Only the Merkle root is maintained incrementally; anti-entropy
//! builds the other levels on demand.

mod merge;
mod merged;
mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashTable;

pub use merged::{GENERATION_AHEAD_MAX, Merged, Refusal};
pub use shared::share_profiles;

use crate::rng::Rng;
use crate::shared::member::{Generation, Incarnation, Liveness, Member, MemberId, Profile};
use crate::shared::record::{RecordHasher, RumorId};
use crate::shared::rows_read;
use crate::time::Mono;

/// A member's position on the ring that orders members for relaying: the low 32 bits of its random ID.
pub fn ring_position(id: MemberId) -> u32 {
    id.0 as u32
}

/// Maximum ring positions that [`MemberTable::next_on_ring`] scans for a member that is not suspect.
const RING_SCAN_MAX: usize = 64;

/// How much later `locks.presumeDeadAfterMs` starts for a peer that died while this member was isolated (`D14`). If
/// a switch fails, every member is isolated, and each would otherwise continue as a quorum of its own.
const LOCAL_DEATH_GRACE: Duration = Duration::from_secs(60);

/// The hashes by which anti-entropy compares a live member.
#[derive(Clone, Copy, Default, Debug)]
pub struct MemberHashes {
    pub id: MemberId,
    /// The hash of the name, which selects the member's bucket in the Merkle tree.
    pub key_hash: u64,
    /// The hash that the member contributes to the Merkle tree.
    pub element: u128,
}

/// All members that this member knows, including itself.
#[cfg_attr(feature = "explore", derive(Clone))]
pub struct MemberTable {
    hasher: RecordHasher,
    hash_seed: u64,
    me: MemberId,
    /// The member records, which the indexes refer to by position. Free slots have the ID 0.
    slots: Vec<Member>,
    /// One item for each slot. Scans and lookups read these instead of the profiles, which are scattered in
    /// memory.
    hashes: Vec<MemberHashes>,
    free_slots: Vec<u32>,
    by_id: HashTable<u32>,
    by_name: HashTable<u32>,
    by_rumor: Option<BTreeMap<RumorId, u32>>,
    /// The live members in ring order, each as (ring position, index in `slots`).
    ring: Vec<(u32, u32)>,
    /// Members that are dead or have left, each with the time at which this member learned of it.
    gone: BTreeMap<MemberId, Mono>,
    /// The entries of `gone` in expiry order.
    gone_by_time: BTreeSet<(Mono, MemberId)>,
    /// The members in `gone` that were declared dead while this member was isolated.
    died_locally: BTreeSet<MemberId>,
    /// Number of dead members in `gone`.
    dead: usize,
    /// Members that were evicted because the table was full. Kept until [`MemberTable::handle_timeout`] returns
    /// them.
    evicted: Vec<Member>,
    /// The former IDs of restarted members, each with the slot of the new instance that has the same name.
    retired: BTreeMap<MemberId, u32>,
    /// For the slots of restarted members, the generation of the first known process with that name.
    first_generations: BTreeMap<u32, Generation>,
    /// Sum of the hashes of all live members. The Merkle root is derived from it.
    sum: u128,
    alive: usize,
    /// Incremented on every change to the table, so that callers can detect outdated caches.
    changes: u64,
    members_max: usize,
    forget_after: Duration,
}

/// A fast, non-cryptographic keyed hash of `v`.
pub(crate) fn mix_u64(key: u64, v: u64) -> u64 {
    let m = u128::from(v ^ key) * 0x9E37_79B9_7F4A_7C15_u128;
    (m as u64) ^ ((m >> 64) as u64)
}

fn mix_bytes(key: u64, bytes: &[u8]) -> u64 {
    bytes.chunks(8).fold(mix_u64(key, bytes.len() as u64), |h, chunk| {
        let mut word = [0u8; 8];
        word[..chunk.len()].copy_from_slice(chunk);
        mix_u64(h, u64::from_le_bytes(word))
    })
}

impl MemberTable {
    /// Creates a member table that contains only `me`. `hash_seed` randomizes its hash tables.
    pub fn new(
        hasher: RecordHasher,
        me: Member,
        hash_seed: u64,
        members_max: usize,
        forget_after: Duration,
    ) -> MemberTable {
        let mut member_table = MemberTable {
            hasher,
            hash_seed,
            me: me.id(),
            slots: Vec::new(),
            hashes: Vec::new(),
            free_slots: Vec::new(),
            by_id: HashTable::new(),
            by_name: HashTable::new(),
            by_rumor: None,
            ring: Vec::new(),
            gone: BTreeMap::new(),
            gone_by_time: BTreeSet::new(),
            died_locally: BTreeSet::new(),
            dead: 0,
            evicted: Vec::new(),
            retired: BTreeMap::new(),
            first_generations: BTreeMap::new(),
            sum: 0,
            alive: 0,
            changes: 0,
            members_max,
            forget_after,
        };
        member_table.insert(Mono(0), me);
        member_table
    }

    /// The hasher for this cluster's records.
    pub fn hasher(&self) -> &RecordHasher {
        &self.hasher
    }

    pub fn my_id(&self) -> MemberId {
        self.me
    }

    /// This member's own record, which is always in slot 0.
    pub fn me(&self) -> Member {
        self.member(0)
    }

    /// A counter that increases with every change, for invalidating caches.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    fn find_slot(&self, id: MemberId) -> Option<u32> {
        self.by_id
            .find(mix_u64(self.hash_seed, id.0), |&s| self.hashes[s as usize].id == id)
            .copied()
            .inspect(rows_read::count)
    }

    fn find_name(&self, name: &str) -> Option<u32> {
        self.by_name
            .find(mix_bytes(self.hash_seed, name.as_bytes()), |&s| {
                &*self.slots[s as usize].profile.name == name
            })
            .copied()
    }

    fn member(&self, slot: u32) -> Member {
        self.slots[slot as usize].clone()
    }

    /// The member with this ID, whatever its liveness.
    pub fn get(&self, id: MemberId) -> Option<Member> {
        self.find_slot(id).map(|s| self.member(s))
    }

    /// The profile of the member with this ID.
    pub fn profile(&self, id: MemberId) -> Option<&Arc<Profile>> {
        self.find_slot(id).map(|s| &self.slots[s as usize].profile)
    }

    /// The incarnation and liveness of the member with this ID.
    pub fn status(&self, id: MemberId) -> Option<(Incarnation, Liveness)> {
        self.find_slot(id).map(|s| (self.slots[s as usize].incarnation, self.slots[s as usize].liveness))
    }

    pub fn liveness(&self, id: MemberId) -> Option<Liveness> {
        self.status(id).map(|(_, l)| l)
    }

    /// Whether the member is *live*: alive or suspect.
    pub fn is_live(&self, id: MemberId) -> bool {
        self.liveness(id).is_some_and(Liveness::is_live)
    }

    /// Whether the member is alive, and so not a suspect.
    pub fn is_alive(&self, id: MemberId) -> bool {
        self.liveness(id) == Some(Liveness::Alive)
    }

    pub fn by_name(&self, name: &str) -> Option<Member> {
        self.find_name(name).map(|s| self.member(s))
    }

    /// The new instance of the member that had the ID `id`, if that member has restarted.
    pub fn successor(&self, id: MemberId) -> Option<Member> {
        self.retired.get(&id).map(|&s| self.member(s))
    }

    /// The generation of the first known process that had this member's name.
    pub fn first_generation(&self, profile: &Profile) -> Generation {
        let first = self.find_slot(profile.id).and_then(|slot| self.first_generations.get(&slot));
        first.copied().unwrap_or(profile.generation)
    }

    /// Name of the peer that advertises `address`, or of the newest one if there are several. Scans the whole
    /// table.
    pub fn name_at(&self, address: SocketAddr) -> Option<&Arc<str>> {
        let others = self.slots.iter().map(|s| &s.profile);
        let there = others.filter(|p| p.address == address && p.id != self.me && p.id != MemberId::NONE);
        there.max_by_key(|p| p.generation).map(|p| &p.name)
    }

    /// Number of live (alive or suspect) members, including this one.
    pub fn live_count(&self) -> usize {
        self.ring.len()
    }

    /// Whether the number of live members has reached the limit, so that no more can join.
    pub fn is_full(&self) -> bool {
        self.live_count() >= self.members_max
    }

    /// Number of alive members, excluding suspects and including this member.
    pub fn alive(&self) -> usize {
        self.alive
    }

    /// Number of dead members still in the table.
    pub fn dead(&self) -> usize {
        self.dead
    }

    /// Number of members still in the table that have left.
    pub fn left(&self) -> usize {
        self.gone.len() - self.dead()
    }

    /// All members, whatever their liveness, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = Member> + '_ {
        self.slots.iter().inspect(rows_read::count).filter(|member| member.id() != MemberId::NONE).cloned()
    }

    /// IDs of the live members, including this one, in no particular order.
    pub fn live_ids(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.live_hashes().map(|hashes| hashes.id)
    }

    /// Hashes of the live members, in the same order as [`MemberTable::live_ids`].
    pub fn live_hashes(&self) -> impl Iterator<Item = MemberHashes> + '_ {
        self.ring.iter().map(|&(_, s)| self.hashes[s as usize])
    }

    /// Profiles of the live members, in the same order as [`MemberTable::live_ids`].
    pub fn live_profiles(&self) -> impl Iterator<Item = &Profile> + '_ {
        self.ring.iter().map(|&(_, s)| &*self.slots[s as usize].profile).inspect(rows_read::count)
    }

    /// The live member at `index` in ring order, wrapping around. `None` if no member is live.
    pub fn live_at(&self, index: usize) -> Option<MemberId> {
        let (_, slot) = self.ring.get(index.checked_rem(self.ring.len())?)?;
        Some(self.hashes[*slot as usize].id)
    }

    /// The index of `id` among the live members in ring order.
    ///
    /// # Errors
    /// If the member is not live, returns the index where it would be inserted.
    pub fn ring_index(&self, id: MemberId) -> Result<usize, usize> {
        self.ring.binary_search(&(ring_position(id), self.find_slot(id).unwrap_or(0)))
    }

    /// Number of live members whose ring position is below `place`. This is also the index of the first live
    /// member at or after `place`.
    pub fn live_count_below(&self, place: u32) -> usize {
        self.ring.partition_point(|&(other, _)| other < place)
    }

    /// This member's successor on the ring, skipping suspects if possible. `None` if no other member is live.
    pub fn next_on_ring(&self) -> Option<MemberId> {
        let after = ring_position(self.me).checked_add(1).map_or(0, |place| self.live_count_below(place));
        let others = || {
            (after..after + self.live_count()).filter_map(|at| self.live_at(at)).filter(|&id| id != self.me)
        };
        others().take(RING_SCAN_MAX).find(|id| self.is_alive(*id)).or_else(|| others().next())
    }

    pub fn dead_ids(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.gone.keys().copied().filter(|&id| self.liveness(id) == Some(Liveness::Dead)).take(self.dead)
    }

    /// This member and all live members, plus the dead ones if `with_dead` is set, in the order of
    /// [`MemberTable::iter`].
    pub fn not_left(&self, with_dead: bool) -> Vec<Member> {
        let dead = self.dead_ids().take(if with_dead { self.dead } else { 0 });
        let others = dead.chain([self.me]).filter_map(|id| self.find_slot(id));
        let mut slots: Vec<u32> = self.ring.iter().map(|&(_, slot)| slot).chain(others).collect();
        slots.sort_unstable();
        slots.dedup();
        slots.into_iter().map(|slot| self.member(slot)).collect()
    }

    /// When this member learned that `id` is dead or has left.
    pub fn gone_since(&self, id: MemberId) -> Option<Mono> {
        self.gone.get(&id).copied()
    }

    /// Records that the dead member `id` was declared dead while this member was isolated (`D14`).
    pub fn mark_death_local(&mut self, id: MemberId) {
        if self.liveness(id) == Some(Liveness::Dead) {
            self.died_locally.insert(id);
        }
    }

    /// The time from which `locks.presumeDeadAfterMs` counts for `id`, which can be in the future. `None` for a live
    /// or unknown member.
    pub fn presumable_from(&self, id: MemberId) -> Option<Mono> {
        let grace = if self.died_locally.contains(&id) { LOCAL_DEATH_GRACE } else { Duration::ZERO };
        Some(self.gone_since(id)? + grace)
    }

    /// Members that are dead or have left, each with the time this member learned of it, most recent first.
    pub fn gone(&self) -> impl Iterator<Item = (MemberId, Mono)> + '_ {
        self.gone_by_time.iter().rev().map(|&(since, id)| (id, since))
    }

    /// Picks up to `count` distinct random live peers that satisfy `fit`.
    pub fn pick(&self, rng: &mut Rng, count: usize, fit: impl Fn(MemberId) -> bool) -> Vec<MemberId> {
        let n = self.ring.len();
        let mut picked: Vec<MemberId> = Vec::with_capacity(count);
        if count == 0 || n == 0 {
            return picked;
        }
        let ok = |id: MemberId| id != self.me && fit(id);
        if n > 4 * (count + 2) {
            for _ in 0..8 * count {
                let id = self.hashes[self.ring[rng.below(n)].1 as usize].id;
                if !picked.contains(&id) && ok(id) {
                    picked.push(id);
                    if picked.len() == count {
                        return picked;
                    }
                }
            }
        }
        for at in rng.distinct(n, n.min(4_096)) {
            let id = self.hashes[self.ring[at].1 as usize].id;
            if picked.len() == count {
                break;
            }
            if !picked.contains(&id) && ok(id) {
                picked.push(id);
            }
        }
        picked
    }

    /// Picks up to `count` distinct random alive peers that are not in `except`.
    pub fn pick_alive(&self, rng: &mut Rng, count: usize, except: &[MemberId]) -> Vec<MemberId> {
        self.pick(rng, count, |id| self.is_alive(id) && !except.contains(&id))
    }

    /// Picks up to `count` distinct random live peers.
    pub fn pick_live(&self, rng: &mut Rng, count: usize) -> Vec<MemberId> {
        self.pick(rng, count, |_| true)
    }

    /// Like [`MemberTable::pick_live`], but includes at most one suspect if there are enough alive peers. This
    /// keeps gossip spreading after a mass failure.
    pub fn pick_gossip_targets(&self, rng: &mut Rng, count: usize) -> Vec<MemberId> {
        let picked = self.pick_live(rng, count);
        let (mut targets, suspects): (Vec<_>, Vec<_>) = picked.into_iter().partition(|id| self.is_alive(*id));
        if let Some(first) = suspects.first() {
            targets.extend(self.pick_alive(rng, suspects.len() - 1, &targets));
            targets.push(*first);
            targets.extend(&suspects[1..]);
            targets.truncate(count);
        }
        targets
    }

    /// A random dead member.
    pub fn pick_dead(&self, rng: &mut Rng) -> Option<MemberId> {
        let dead: Vec<MemberId> = self.dead_ids().collect();
        dead.get(rng.below(dead.len())).copied()
    }

    /// The hash that the member in `slot` contributes to the Merkle tree.
    fn merkle_element(&self, slot: u32) -> u128 {
        let s = &self.slots[slot as usize];
        let hash = self.hasher.profile_hash(&s.profile);
        self.hasher.member_element(s.profile.id, hash, s.incarnation.0)
    }

    /// The Merkle root of the live members.
    pub fn root(&self) -> u32 {
        self.hasher.key().root(0, self.sum)
    }

    /// The sum of the hashes of the live members.
    pub fn sum(&self) -> u128 {
        self.sum
    }

    fn insert(&mut self, now: Mono, member: Member) {
        let (profile, liveness) = (shared::intern_profile(&member.profile), member.liveness);
        let member = Member { profile, ..member };
        let slot = self.free_slots.pop().unwrap_or(self.slots.len() as u32);
        match self.slots.get_mut(slot as usize) {
            Some(free) => *free = member,
            None => self.slots.push(member),
        }
        self.index(slot);
        self.add_to_counts(slot, liveness, now);
        self.changes += 1;
    }

    fn index(&mut self, slot: u32) {
        let profile = &self.slots[slot as usize].profile;
        self.hashes.resize(self.slots.len(), MemberHashes::default());
        let hashes = &mut self.hashes[slot as usize];
        (hashes.id, hashes.key_hash) = (profile.id, self.hasher.key_hash(profile.name.as_bytes()));
        let (slots, mix) = (&self.slots, self.hash_seed);
        let id_hash = |&s: &u32| mix_u64(mix, slots[s as usize].profile.id.0);
        let name_hash = |&s: &u32| mix_bytes(mix, slots[s as usize].profile.name.as_bytes());
        self.by_id.insert_unique(id_hash(&slot), slot, id_hash);
        self.by_name.insert_unique(name_hash(&slot), slot, name_hash);
        self.index_rumor(slot);
    }

    fn index_rumor(&mut self, slot: u32) {
        if let Some(index) = &mut self.by_rumor {
            index.insert(self.hasher.member_rumor(&self.slots[slot as usize].profile), slot);
        }
    }

    /// Builds the index for looking up members by rumor ID, unless it exists. Building it on demand saves
    /// memory in simulated members that never need it, and packs the B-tree nodes fully.
    pub fn index_rumors(&mut self) {
        if self.by_rumor.is_none() {
            let used = (0..).zip(&self.slots).filter(|(_, s)| s.profile.id != MemberId::NONE);
            self.by_rumor =
                Some(used.map(|(slot, s)| (self.hasher.member_rumor(&s.profile), slot)).collect());
        }
    }

    /// The member whose record has this rumor ID. Requires an earlier call to [`MemberTable::index_rumors`].
    pub fn find_rumor(&self, id: RumorId) -> Option<Member> {
        self.by_rumor.as_ref().and_then(|index| index.get(&id)).map(|&slot| self.member(slot))
    }

    fn unindex(&mut self, slot: u32) {
        let p = self.slots[slot as usize].profile.clone();
        if let Some(index) = &mut self.by_rumor {
            index.remove(&self.hasher.member_rumor(&p));
        }
        if let Ok(found) = self.by_id.find_entry(mix_u64(self.hash_seed, p.id.0), |&s| s == slot) {
            found.remove();
        }
        if let Ok(found) =
            self.by_name.find_entry(mix_bytes(self.hash_seed, p.name.as_bytes()), |&s| s == slot)
        {
            found.remove();
        }
    }

    fn ring_key(&self, slot: u32) -> (u32, u32) {
        (ring_position(self.slots[slot as usize].profile.id), slot)
    }

    /// Sets the liveness of the member in `slot`, and adds the member to the matching lists and counters. It
    /// must not be in any of them yet.
    fn add_to_counts(&mut self, slot: u32, liveness: Liveness, since: Mono) {
        self.slots[slot as usize].liveness = liveness;
        if liveness.is_live() {
            let key = self.ring_key(slot);
            let at = self.ring.partition_point(|other| *other < key);
            debug_assert_ne!(self.ring.get(at), Some(&key), "a member is added to the sum twice");
            self.ring.insert(at, key);
            let element = self.merkle_element(slot);
            self.hashes[slot as usize].element = element;
            self.sum = self.sum.wrapping_add(element);
            self.alive += usize::from(liveness == Liveness::Alive);
        } else {
            let id = self.slots[slot as usize].profile.id;
            self.gone.insert(id, since);
            self.gone_by_time.insert((since, id));
            self.dead += usize::from(liveness == Liveness::Dead);
        }
    }

    /// Removes the member in `slot` from the lists and counters of live and departed members.
    fn remove_from_counts(&mut self, slot: u32) {
        let (liveness, id) = (self.slots[slot as usize].liveness, self.slots[slot as usize].profile.id);
        if let Ok(at) = self.ring.binary_search(&self.ring_key(slot)) {
            self.sum = self.sum.wrapping_sub(self.hashes[slot as usize].element);
            self.alive -= usize::from(liveness == Liveness::Alive);
            self.ring.remove(at);
            debug_assert!(!self.ring.is_empty() || self.sum == 0, "the sum outlasts the live members");
            debug_assert!(self.alive <= self.ring.len(), "more members are alive than live");
        } else if let Some(since) = self.gone.remove(&id) {
            self.gone_by_time.remove(&(since, id));
            self.died_locally.remove(&id);
            self.dead -= usize::from(liveness == Liveness::Dead);
        }
    }

    fn edit_slot(&mut self, now: Mono, slot: u32, edit: impl FnOnce(&mut Member) -> Liveness) {
        self.remove_from_counts(slot);
        let liveness = edit(&mut self.slots[slot as usize]);
        self.add_to_counts(slot, liveness, now);
        self.changes += 1;
    }

    fn replace_profile(&mut self, now: Mono, slot: u32, profile: Arc<Profile>) {
        if let Some(index) = &mut self.by_rumor {
            index.remove(&self.hasher.member_rumor(&self.slots[slot as usize].profile));
        }
        self.edit_slot(now, slot, |s| {
            s.profile = shared::intern_profile(&profile);
            s.liveness
        });
        self.index_rumor(slot);
    }

    /// When [`MemberTable::handle_timeout`] next has an expired or evicted member to return.
    pub fn deadline(&self) -> Mono {
        if !self.evicted.is_empty() {
            return Mono(0);
        }
        self.gone_by_time.first().map_or(Mono::FAR, |&(since, _)| since + self.forget_after)
    }

    /// Removes members that have been dead or left for `forget_after`, and returns them along with any
    /// evicted members.
    pub fn handle_timeout(&mut self, now: Mono) -> Vec<Member> {
        let mut forgotten = std::mem::take(&mut self.evicted);
        while let Some(&(since, id)) = self.gone_by_time.first()
            && since + self.forget_after <= now
        {
            forgotten.extend(self.get(id));
            self.forget(id);
        }
        forgotten
    }

    /// Verifies that the indexes and counters agree with the slots. For tests.
    ///
    /// # Errors
    /// Describes the first inconsistency found.
    pub fn audit(&self) -> Result<(), String> {
        let sum = self.ring.iter().fold(0u128, |sum, &(_, s)| sum.wrapping_add(self.merkle_element(s)));
        if sum != self.sum {
            return Err("member sum differs from a rebuild".into());
        }
        let used =
            (0..self.slots.len() as u32).filter(|&s| self.slots[s as usize].profile.id != MemberId::NONE);
        let mut alive = 0;
        let mut count = 0;
        for slot in used {
            let s = &self.slots[slot as usize];
            count += 1;
            alive += usize::from(s.liveness == Liveness::Alive);
            if self.find_slot(s.profile.id) != Some(slot) || self.find_name(&s.profile.name) != Some(slot) {
                return Err(format!("{} is not indexed", s.profile.name));
            }
            if s.liveness.is_live() != self.ring.binary_search(&self.ring_key(slot)).is_ok()
                || s.liveness.is_live() == self.gone.contains_key(&s.profile.id)
            {
                return Err(format!("{} counts in the wrong list", s.profile.name));
            }
        }
        if !self.ring.is_sorted() {
            return Err("the ring is out of order".into());
        }
        if count != self.ring.len() + self.gone.len() || alive != self.alive {
            return Err(format!(
                "{count} slots, {} living, {} gone, {alive} alive",
                self.ring.len(),
                self.gone.len()
            ));
        }
        let dead = self.gone.keys().filter(|&&id| self.liveness(id) == Some(Liveness::Dead)).count();
        let by_time = self.gone.iter().all(|(&id, &since)| self.gone_by_time.contains(&(since, id)));
        if dead != self.dead || !by_time || self.gone.len() != self.gone_by_time.len() {
            return Err(format!("{dead} dead, counted {}; or not in order of time", self.dead));
        }
        if count > self.members_max {
            return Err(format!("{count} members over the limit"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
