//! A consistent-hash ring over names, with weights and zones. It is independent of cluster membership.
//!
//! Each name has `virtual_nodes x weight` points on a circle of 2^64 positions (Karger et al., STOC 1997). A
//! key belongs to the owner of the first point at or after the key's hash, so adding or removing a name never
//! moves keys between other names. With V points per name, the shares have a relative standard deviation of
//! 1/sqrt(V).
//!
//! Points are hashed with BLAKE3, and keys with the faster MurmurHash3 ([`key_hash`]). Both give the same
//! results on every platform and in every release.

use std::collections::{BTreeMap, BTreeSet};

use core::fmt;

#[cfg(test)]
mod tests;

/// Maximum points in a ring: 16.7 million.
pub const POINTS_MAX: usize = 1 << 24;

/// Options of a [`HashRing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingOptions {
    /// Number of points for a name of weight 1, from 1 to 65,536. Default: 100.
    pub virtual_nodes: u32,
    /// Whether [`HashRing::owners`] spreads its results across zones. Default: false.
    pub zone_aware: bool,
}

impl Default for RingOptions {
    fn default() -> Self {
        Self { virtual_nodes: 100, zone_aware: false }
    }
}

/// A named node on the hash ring.
#[derive(Clone, Debug, PartialEq)]
pub struct RingMember {
    /// The name that determines the member's points on the ring. Must not be empty.
    pub name: String,
    /// Relative share of the keys; must be positive. The name gets `virtual_nodes x weight` points, rounded,
    /// and at least one.
    pub weight: f64,
    /// Failure domain. All members without one count as a single zone.
    pub zone: Option<String>,
}

impl RingMember {
    /// Creates a member with weight 1 and no zone.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), weight: 1.0, zone: None }
    }
}

/// Invalid input to a [`HashRing`]. The ring is left unchanged.
#[derive(Clone, Debug, PartialEq)]
pub enum RingError {
    /// `virtual_nodes` is not in 1..=65,536.
    VirtualNodes(u32),
    EmptyName,
    /// A weight is not a finite number above 0.
    Weight {
        name: String,
        weight: f64,
    },
    /// The ring would hold more than [`POINTS_MAX`] points.
    TooManyPoints,
}

impl fmt::Display for RingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::VirtualNodes(count) => write!(f, "virtual_nodes is {count}; it must be 1 to 65536"),
            Self::EmptyName => f.write_str("the name is empty"),
            Self::Weight { name, weight } => {
                write!(f, "the weight of {name} is {weight}; it must be a finite number above 0")
            }
            Self::TooManyPoints => write!(f, "the ring would hold more than {POINTS_MAX} points"),
        }
    }
}

impl core::error::Error for RingError {}

/// A consistent-hash ring. A lookup takes one hash and about two comparisons at any ring size. A change takes
/// one pass over the points. The owner of a key depends only on the ring's members, not on the order in which
/// they were added.
#[derive(Clone, Debug, Default)]
pub struct HashRing {
    options: RingOptions,
    /// The members. Other fields refer to them by index.
    slots: Vec<Option<RingMember>>,
    by_name: BTreeMap<String, u32>,
    /// Number of members in each zone.
    zones: BTreeMap<Option<String>, usize>,
    /// All positions of members on the ring, in ascending order. Equal positions are ordered by member name.
    points: Vec<u64>,
    /// For each entry of `points`, the index in `slots` of the member that owns it.
    owners: Vec<u32>,
    /// Lookup table from the top `bits` bits of a hash to the first point at or above that prefix. Has about
    /// one entry per point.
    starts: Vec<u32>,
    bits: u32,
    /// Sum of the members' hashes, from which [`HashRing::version`] is derived. It does not depend on their
    /// order.
    contents: u128,
}

impl HashRing {
    /// Creates an empty ring. Errors: [`RingError::VirtualNodes`].
    pub fn new(options: RingOptions) -> Result<Self, RingError> {
        if options.virtual_nodes == 0 || options.virtual_nodes > 65_536 {
            return Err(RingError::VirtualNodes(options.virtual_nodes));
        }
        Ok(Self { options, ..Self::default() })
    }

    /// Adds or updates `members` and removes `removed`, in one pass over the points. Returns whether anything
    /// changed.
    ///
    /// A name in both lists is kept. A weight change keeps the points common to both weights, so it moves as
    /// few keys as possible. On any error (all except [`RingError::VirtualNodes`] are possible), the ring is
    /// unchanged.
    pub fn change<'a>(
        &mut self,
        members: impl IntoIterator<Item = RingMember>,
        removed: impl IntoIterator<Item = &'a str>,
    ) -> Result<bool, RingError> {
        // If a name is given twice, the last one counts.
        let mut changed = BTreeMap::new();
        for member in members {
            changed.insert(member.name.clone(), (self.validated_point_count(&member)?, member));
        }
        let mut removed: BTreeSet<&str> = removed.into_iter().collect();
        removed.retain(|name| self.get(name).is_some() && !changed.contains_key(*name));
        changed.retain(|name, (_, member)| self.get(name) != Some(member));
        if changed.is_empty() && removed.is_empty() {
            return Ok(false);
        }
        // For simplicity, do not subtract the points that this change removes. The limit is far above normal
        // use.
        let added = changed.values().fold(0usize, |sum, (count, _)| sum.saturating_add(*count));
        if self.points.len().saturating_add(added) > POINTS_MAX {
            return Err(RingError::TooManyPoints);
        }
        let gone: Vec<u32> = changed
            .keys()
            .map(String::as_str)
            .chain(removed)
            .filter_map(|name| self.remove_member(name))
            .collect();
        self.drop_points(&gone);
        let mut fresh = Vec::new();
        for (name, (count, member)) in changed {
            let slot = self.insert_member(member);
            fresh.extend(points_of(&name, count).into_iter().map(|point| (point, slot)));
        }
        self.merge_points(fresh);
        self.rebuild_lookup_table();
        Ok(true)
    }

    /// The first `n` distinct names clockwise from the key's hash, starting with its owner. Returns all names
    /// if there are fewer.
    ///
    /// A zone-aware ring balances the zones: it takes one name from each zone in ring order, then a second
    /// from each, and so on.
    #[must_use]
    pub fn owners(&self, key: &[u8], n: usize) -> Vec<&str> {
        let slots = if self.options.zone_aware && self.zones.len() > 1 {
            self.spread_over_zones(key_hash(key), n)
        } else {
            self.distinct_owners(key_hash(key)).take(n.min(self.by_name.len())).collect()
        };
        slots.into_iter().map(|slot| self.name(slot)).collect()
    }

    /// A 64-bit hash of the contents and options. Equal rings have the same version on every machine,
    /// whatever the order of their changes.
    #[must_use]
    pub fn version(&self) -> u64 {
        let mut block = [0u8; 29];
        block[..16].copy_from_slice(&self.contents.to_le_bytes());
        block[16..24].copy_from_slice(&(self.by_name.len() as u64).to_le_bytes());
        block[24..28].copy_from_slice(&self.options.virtual_nodes.to_le_bytes());
        block[28] = u8::from(self.options.zone_aware);
        first_u64(blake3::hash(&block).as_bytes())
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&RingMember> {
        self.slots[*self.by_name.get(name)? as usize].as_ref()
    }

    /// The positions of all members on the ring in ascending order, for callers that do their own lookups.
    /// Equal positions are ordered by member name.
    #[must_use]
    pub fn points(&self) -> &[u64] {
        &self.points
    }

    /// The owner of each of [`Self::points`], as an index into [`Self::names`].
    #[must_use]
    pub fn point_owners(&self) -> &[u32] {
        &self.owners
    }

    /// Lookup table from the top bits of a hash to the index of the first point at or above that prefix, or
    /// to the number of points if there is none. Its length is a power of two, or 0 for an empty ring.
    #[must_use]
    pub fn starts(&self) -> &[u32] {
        &self.starts
    }

    /// The approximate memory that the ring uses, in bytes.
    pub fn heap_bytes(&self) -> usize {
        // A member also has two copies of its name, and an entry in `by_name`.
        let members = 3 * size_of_val(&*self.slots);
        members + size_of_val(&*self.points) + size_of_val(&*self.owners) + size_of_val(&*self.starts)
    }

    /// The names that [`Self::point_owners`] indexes, with `None` for unused slots.
    pub fn names(&self) -> impl Iterator<Item = Option<&str>> {
        self.slots.iter().map(|slot| slot.as_ref().map(|member| member.name.as_str()))
    }

    fn validated_point_count(&self, member: &RingMember) -> Result<usize, RingError> {
        if member.name.is_empty() {
            return Err(RingError::EmptyName);
        }
        if !(member.weight.is_finite() && member.weight > 0.0) {
            return Err(RingError::Weight { name: member.name.clone(), weight: member.weight });
        }
        // The cast saturates, so a huge weight cannot overflow.
        let count = ((f64::from(self.options.virtual_nodes) * member.weight).round() as usize).max(1);
        if count > POINTS_MAX { Err(RingError::TooManyPoints) } else { Ok(count) }
    }

    fn name(&self, slot: u32) -> &str {
        self.slots[slot as usize].as_ref().map_or("", |member| &member.name)
    }

    fn insert_member(&mut self, member: RingMember) -> u32 {
        self.contents = self.contents.wrapping_add(member_hash(&member));
        *self.zones.entry(member.zone.clone()).or_default() += 1;
        let free = self.slots.iter().position(Option::is_none);
        let slot = free.unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.by_name.insert(member.name.clone(), slot as u32);
        self.slots[slot] = Some(member);
        slot as u32
    }

    fn remove_member(&mut self, name: &str) -> Option<u32> {
        let slot = self.by_name.remove(name)?;
        let member = self.slots[slot as usize].take()?;
        self.contents = self.contents.wrapping_sub(member_hash(&member));
        if let Some(members) = self.zones.get_mut(&member.zone) {
            *members -= 1;
        }
        self.zones.retain(|_, members| *members > 0);
        Some(slot)
    }

    fn drop_points(&mut self, slots: &[u32]) {
        if slots.is_empty() {
            return;
        }
        let mut stays = vec![true; self.slots.len()];
        slots.iter().for_each(|slot| stays[*slot as usize] = false);
        let mut owners = self.owners.iter();
        self.points.retain(|_| owners.next().is_some_and(|slot| stays[*slot as usize]));
        self.owners.retain(|slot| stays[*slot as usize]);
    }

    /// Merges new points into the sorted ones.
    fn merge_points(&mut self, mut fresh: Vec<(u64, u32)>) {
        fresh.sort_unstable_by_key(|new| (new.0, self.name(new.1)));
        let mut points = Vec::with_capacity(self.points.len() + fresh.len());
        let mut owners = Vec::with_capacity(points.capacity());
        let mut fresh = fresh.into_iter().peekable();
        for (point, owner) in self.points.iter().zip(&self.owners) {
            while let Some(new) = fresh
                .next_if(|new| new.0 < *point || (new.0 == *point && self.name(new.1) < self.name(*owner)))
            {
                points.push(new.0);
                owners.push(new.1);
            }
            points.push(*point);
            owners.push(*owner);
        }
        for new in fresh {
            points.push(new.0);
            owners.push(new.1);
        }
        self.points = points;
        self.owners = owners;
    }

    fn rebuild_lookup_table(&mut self) {
        self.starts.clear();
        if self.points.is_empty() {
            return;
        }
        self.bits = self.points.len().next_power_of_two().trailing_zeros().max(1);
        let shift = 64 - self.bits;
        self.starts.resize(1 << self.bits, 0);
        let mut next = 0;
        for (place, point) in self.points.iter().enumerate() {
            let slice = (point >> shift) as usize;
            self.starts[next..=slice].fill(place as u32);
            next = slice + 1;
        }
        self.starts[next..].fill(self.points.len() as u32);
    }

    /// Index of the first point at or after `hash`, wrapping around.
    fn first_point_from(&self, hash: u64) -> usize {
        let start =
            self.starts.get((hash >> (64 - self.bits.max(1))) as usize).map_or(0, |start| *start as usize);
        let place = start + self.points[start..].iter().take_while(|point| **point < hash).count();
        if place < self.points.len() { place } else { 0 }
    }

    /// The distinct owners of the points from `hash` on, in ring order.
    fn distinct_owners(&self, hash: u64) -> impl Iterator<Item = u32> {
        let (before, after) = self.owners.split_at(self.first_point_from(hash));
        let mut seen = vec![false; self.slots.len()];
        after
            .iter()
            .chain(before)
            .copied()
            .filter(move |slot| !core::mem::replace(&mut seen[*slot as usize], true))
    }

    /// The first `n` owners from `hash` on, balanced across zones.
    fn spread_over_zones(&self, hash: u64, n: usize) -> Vec<u32> {
        let n = n.min(self.by_name.len());
        // `cap` is the smallest limit on members per zone that still yields `n` members in total. `below` is
        // the total that a limit of `cap - 1` yields.
        let capped = |cap: usize| self.zones.values().map(|members| *members.min(&cap)).sum::<usize>();
        let Some(cap) = (1..=n).find(|cap| capped(*cap) >= n) else { return Vec::new() };
        let below = capped(cap - 1);
        let mut used = BTreeMap::new();
        // Each pick is (round, slot). The first member found in each zone is in round 1, the second in round
        // 2, and so on.
        let mut picked: Vec<(usize, u32)> = Vec::with_capacity(n);
        let (mut in_full_rounds, mut in_last_round) = (0, 0);
        for slot in self.distinct_owners(hash) {
            if in_full_rounds == below && in_last_round == n - below {
                break;
            }
            let Some(member) = &self.slots[slot as usize] else { continue };
            let round = used.entry(&member.zone).or_insert(0);
            *round += 1;
            if *round < cap {
                in_full_rounds += 1;
                picked.push((*round, slot));
            } else if *round == cap && in_last_round < n - below {
                in_last_round += 1;
                picked.push((*round, slot));
            }
        }
        // The sort is stable, so each round stays in ring order.
        picked.sort_by_key(|(round, _)| *round);
        picked.into_iter().map(|(_, slot)| slot).collect()
    }
}

/// A key's position on the ring: the first two 32-bit words of `MurmurHash3_x86_128` with seed 0 (Appleby
/// 2011), with the first word as the high half. This variant uses only 32-bit arithmetic, so it is fast in
/// JavaScript too.
#[must_use]
pub fn key_hash(key: &[u8]) -> u64 {
    let mut hash = [0u32; 4];
    let (blocks, tail) = key.as_chunks::<16>();
    for block in blocks {
        let [a, b, c, d] = murmur_words(block);
        let [mut h1, mut h2, mut h3, mut h4] = hash;
        h1 = (h1 ^ a).rotate_left(19).wrapping_add(h2).wrapping_mul(5).wrapping_add(0x561c_cd1b);
        h2 = (h2 ^ b).rotate_left(17).wrapping_add(h3).wrapping_mul(5).wrapping_add(0x0bca_a747);
        h3 = (h3 ^ c).rotate_left(15).wrapping_add(h4).wrapping_mul(5).wrapping_add(0x96cd_1c35);
        h4 = (h4 ^ d).rotate_left(13).wrapping_add(h1).wrapping_mul(5).wrapping_add(0x32ac_3b17);
        hash = [h1, h2, h3, h4];
    }
    // A word of zeros adds nothing to the hash, so the last block can be padded with zeros.
    let mut block = [0u8; 16];
    for (to, from) in block.iter_mut().zip(tail) {
        *to = *from;
    }
    let [a, b, c, d] = murmur_words(&block);
    let length = key.len() as u32;
    let [h1, h2, h3, h4] = hash;
    let (h2, h3, h4) = (h2 ^ b ^ length, h3 ^ c ^ length, h4 ^ d ^ length);
    let h1 = (h1 ^ a ^ length).wrapping_add(h2).wrapping_add(h3).wrapping_add(h4);
    let [f1, f2, f3, f4] =
        [h1, h2.wrapping_add(h1), h3.wrapping_add(h1), h4.wrapping_add(h1)].map(murmur_finalize);
    let high = f1.wrapping_add(f2).wrapping_add(f3).wrapping_add(f4);
    u64::from(high) << 32 | u64::from(f2.wrapping_add(high))
}

fn murmur_words(block: &[u8; 16]) -> [u32; 4] {
    let block = u128::from_le_bytes(*block);
    let mix = |shift: u32, before: u32, turn: u32, after: u32| {
        ((block >> shift) as u32).wrapping_mul(before).rotate_left(turn).wrapping_mul(after)
    };
    let (c1, c2, c3, c4) = (0x239b_961b, 0xab0e_9789, 0x38b3_4ae5, 0xa1e3_8b93);
    [mix(0, c1, 15, c2), mix(32, c2, 16, c3), mix(64, c3, 17, c4), mix(96, c4, 18, c1)]
}

fn murmur_finalize(mut hash: u32) -> u32 {
    hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
    hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
    hash ^ hash >> 16
}

/// The first `count` ring positions of the member `name`. They are read from one extendable hash output, so
/// changing the member's weight only adds or removes positions at the end.
fn points_of(name: &str, count: usize) -> Vec<u64> {
    let mut stream =
        blake3::Hasher::new_derive_key("hearsay 2026 ring point v1").update(name.as_bytes()).finalize_xof();
    let mut bytes = vec![0u8; count * 8];
    stream.fill(&mut bytes);
    bytes.as_chunks().0.iter().map(|chunk| u64::from_le_bytes(*chunk)).collect()
}

fn member_hash(member: &RingMember) -> u128 {
    let mut hasher = blake3::Hasher::new_derive_key("hearsay 2026 ring member v1");
    hasher.update(&member.weight.to_bits().to_le_bytes());
    hasher.update(&(member.name.len() as u64).to_le_bytes());
    hasher.update(member.name.as_bytes());
    if let Some(zone) = &member.zone {
        hasher.update(&[1]);
        hasher.update(zone.as_bytes());
    }
    hasher.finalize().as_bytes().first_chunk().map_or(0, |bytes| u128::from_le_bytes(*bytes))
}

fn first_u64(hash: &[u8; 32]) -> u64 {
    hash.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}
