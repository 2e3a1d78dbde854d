//! The net effect of a set of changes on the sums of a Merkle tree.

use super::tree::{FANOUT, LEVEL_MAX, node_exists};

/// Changes are grouped by the Merkle tree node at this level that they fall under.
const GROUP_LEVEL: u8 = 2;
/// The number of groups of changes, and also the number of Merkle buckets that each group covers.
const GROUP_WIDTH: usize = 256;
/// Maximum changes in a group's list. A longer list would take more memory than one sum per bucket.
const LISTED_CHANGES_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// A bucket and the amount added to its sum. The 128-bit amount is stored as two halves, so that a change
/// takes 24 bytes instead of 32.
#[derive(Clone, Copy, Debug)]
struct Change(u16, [u64; 2]);

impl Change {
    fn amount(self) -> u128 {
        u128::from(self.1[0]) | u128::from(self.1[1]) << 64
    }
}

/// The changes under one tree node at [`GROUP_LEVEL`]. A few changes are stored as a list, and many as one
/// sum per bucket.
#[derive(Clone, Debug, Default)]
struct Group {
    total: u128,
    listed: Vec<Change>,
    buckets: Vec<u128>,
}

impl Group {
    fn add(&mut self, change: Change) {
        self.total = self.total.wrapping_add(change.amount());
        if self.buckets.is_empty() {
            if self.listed.len() < LISTED_CHANGES_MAX {
                return self.listed.push(change);
            }
            self.buckets = vec![0; GROUP_WIDTH];
            std::mem::take(&mut self.listed).into_iter().for_each(|change| self.add_to_bucket(change));
        }
        self.add_to_bucket(change);
    }

    fn add_to_bucket(&mut self, change: Change) {
        if let Some(sum) = self.buckets.get_mut(usize::from(change.0) % GROUP_WIDTH) {
            *sum = sum.wrapping_add(change.amount());
        }
    }

    fn heap_bytes(&self) -> usize {
        self.listed.capacity() * size_of::<Change>() + self.buckets.len() * size_of::<u128>()
    }
}

/// The amount that a set of changes added to each node of a tree. Subtracting it from the tree's sums gives
/// the sums before those changes.
///
/// Regardless of the number of changes, it takes at most 1.1 MB, and [`Delta::add_children`] reads at most
/// 256 sums.
#[derive(Clone, Debug, Default)]
pub struct Delta {
    /// A plain list of the changes, used until there are enough of them to allocate `groups`.
    listed: Vec<Change>,
    groups: Vec<Group>,
    group_bytes: usize,
}

impl Delta {
    /// Records that a change added `amount` to a bucket, modulo 2^128.
    pub fn add(&mut self, bucket: u16, amount: u128) {
        let change = Change(bucket, [amount as u64, (amount >> 64) as u64]);
        if self.groups.is_empty() {
            if self.listed.len() < 2 * LISTED_CHANGES_MAX {
                return self.listed.push(change);
            }
            self.groups = vec![Group::default(); GROUP_WIDTH];
            std::mem::take(&mut self.listed).into_iter().for_each(|change| self.add_to_group(change));
        }
        self.add_to_group(change);
    }

    fn add_to_group(&mut self, change: Change) {
        let Some(group) = self.groups.get_mut(usize::from(change.0) / GROUP_WIDTH) else { return };
        self.group_bytes -= group.heap_bytes();
        group.add(change);
        self.group_bytes += group.heap_bytes();
    }

    /// For each child of the node at `level` and `index`, adds the child's net change to `sums`. Does nothing
    /// if the node is a leaf or does not exist.
    pub fn add_children(&self, level: u8, index: u16, sums: &mut [u128; FANOUT]) {
        if level >= LEVEL_MAX || !node_exists(level, index) {
            return;
        }
        let child_shift = 4 * u32::from(LEVEL_MAX - level - 1);
        let mut add = |bucket: usize, amount: u128| {
            let child = bucket >> child_shift;
            if child / FANOUT == usize::from(index) {
                sums[child % FANOUT] = sums[child % FANOUT].wrapping_add(amount);
            }
        };
        self.listed.iter().for_each(|change| add(change.0.into(), change.amount()));
        let width = FANOUT << child_shift;
        let first = usize::from(index) * width;
        for (number, group) in
            self.groups.iter().enumerate().skip(first / GROUP_WIDTH).take(width.div_ceil(GROUP_WIDTH))
        {
            if level < GROUP_LEVEL {
                add(number * GROUP_WIDTH, group.total);
                continue;
            }
            group.listed.iter().for_each(|change| add(change.0.into(), change.amount()));
            for (offset, sum) in group.buckets.iter().enumerate().skip(first % GROUP_WIDTH).take(width) {
                add(number * GROUP_WIDTH + offset, *sum);
            }
        }
    }

    /// The approximate memory that this delta uses, in bytes.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        self.listed.capacity() * size_of::<Change>()
            + self.groups.len() * size_of::<Group>()
            + self.group_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::algorithms::merkle::MerkleTree;
    use crate::rng::Rng;

    #[test]
    fn sums_match_a_tree_and_memory_is_bounded() {
        let mut rng = Rng::from_number(1);
        let (mut delta, mut tree) = (Delta::default(), MerkleTree::new());
        for count in 1..=20_000u32 {
            let (bucket, amount) = (rng.u32() as u16, u128::from(rng.u64()) << 64 | u128::from(rng.u64()));
            delta.add(bucket, amount);
            tree.add(bucket, amount);
            for level in (0..LEVEL_MAX).filter(|_| count < 20 || count % 250 == 0) {
                let index = (u32::from(bucket) >> (4 * (LEVEL_MAX - level))) as u16;
                let mut sums = [0; FANOUT];
                delta.add_children(level, index, &mut sums);
                let expected = std::array::from_fn(|child| tree.sum(level + 1, index << 4 | child as u16));
                assert_eq!(sums, expected, "level {level} after {count} changes");
            }
        }
        assert!((1 << 20..1_100_000).contains(&delta.heap_bytes()), "{}", delta.heap_bytes());
    }
}
