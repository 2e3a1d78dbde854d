//! The Merkle tree of the protocol, whose nodes are sums of hashes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::key::HashKey;

/// The number of buckets, which are the tree's leaves.
pub const BUCKETS: usize = 1 << 16;
/// The number of children of each inner node.
pub const FANOUT: usize = 16;
/// The deepest level of the tree, whose nodes are the buckets. Level `l` has 16^l nodes, and level 0 is the
/// root.
pub const LEVEL_MAX: u8 = 4;

/// Whether `level <= 4` and `index < 16^level`. Use it to validate a node that a peer names.
#[must_use]
pub fn node_exists(level: u8, index: u16) -> bool {
    level <= LEVEL_MAX && usize::from(index) < node_count(level)
}

/// The buckets under a node. An index that is out of range (see [`node_exists`]) wraps around.
#[must_use]
pub fn bucket_range(level: u8, index: u16) -> RangeInclusive<u16> {
    let level = level.min(LEVEL_MAX);
    let width = BUCKETS >> (4 * u32::from(level));
    let first = (usize::from(index) & (node_count(level) - 1)) * width;
    first as u16..=(first + width - 1) as u16
}

/// The tree level at which anti-entropy stops comparing digests and lists the records instead, for a tree of
/// `n` records (`S4`). This is 0 for `n <= 220`, and otherwise the first level with at most 16 records per
/// node, up to 4.
#[must_use]
pub fn list_level(n: usize) -> u8 {
    if n <= 220 {
        return 0;
    }
    (0..LEVEL_MAX).find(|level| n <= FANOUT * node_count(*level)).unwrap_or(LEVEL_MAX)
}

/// Compares two members' digests of a node's children. Returns a bitmap in which bit `i` is set if child `i`
/// differs, as sent in a DIFF message.
#[must_use]
pub fn differing(ours: &[u32; FANOUT], theirs: &[u32; FANOUT]) -> u16 {
    ours.iter().zip(theirs).enumerate().fold(0, |bits, (i, (a, b))| bits | (u16::from(a != b) << i))
}

/// Computes the digests of a node's 16 children, like [`MerkleTree::digests`]. The callback
/// `sum(level, index)` supplies each child's sum.
#[must_use]
pub fn child_digests(
    key: &HashKey,
    salt: u32,
    level: u8,
    index: u16,
    sum: impl Fn(u8, u16) -> u128,
) -> Option<[u32; FANOUT]> {
    if !node_exists(level, index) || level >= LEVEL_MAX {
        return None;
    }
    let mut child = index << 4;
    Some(core::array::from_fn(|_| {
        let digest = key.node(salt, level + 1, child, sum(level + 1, child));
        child = child.wrapping_add(1);
        digest
    }))
}

fn node_count(level: u8) -> usize {
    1 << (4 * u32::from(level.min(LEVEL_MAX)))
}

/// Above this many elements, a level gets an array. The buckets get theirs early, for at most 0.6 MB more: a map
/// of that size causes several cache misses for each change.
fn elements_for_array(level: u8) -> usize {
    if level < LEVEL_MAX { node_count(level) } else { BUCKETS / 4 }
}

/// The index of the node at `level` that contains `bucket`.
fn ancestor_index(level: u8, bucket: u16) -> usize {
    usize::from(bucket) >> (4 * u32::from(LEVEL_MAX - level.min(LEVEL_MAX)))
}

/// The sum of each bucket. Stored as a sorted map while few buckets are used, and as an array once many are.
#[derive(Clone, Debug)]
enum BucketSums {
    Sparse(BTreeMap<u16, u128>),
    Dense(Vec<u128>),
}

impl BucketSums {
    fn change(&mut self, bucket: u16, amount: u128) {
        match self {
            Self::Sparse(sums) => {
                let sum = sums.entry(bucket).or_insert(0);
                *sum = sum.wrapping_add(amount);
                if *sum == 0 {
                    sums.remove(&bucket);
                }
            }
            Self::Dense(sums) => {
                if let Some(sum) = sums.get_mut(usize::from(bucket)) {
                    *sum = sum.wrapping_add(amount);
                }
            }
        }
    }

    fn for_each(&self, mut visit: impl FnMut(u16, u128)) {
        match self {
            Self::Sparse(sums) => sums.iter().for_each(|(bucket, sum)| visit(*bucket, *sum)),
            Self::Dense(sums) => {
                (0..=u16::MAX)
                    .zip(sums)
                    .filter(|(_, sum)| **sum != 0)
                    .for_each(|(bucket, sum)| visit(bucket, *sum));
            }
        }
    }
}

/// A 16-ary Merkle tree over 2^16 buckets, in which each node is the wrapping 128-bit sum of the record
/// hashes (*elements*) below it (`S4`). The module docs explain why sums are safe.
///
/// An update costs one addition per level. Memory grows with the number of elements N: level `l` gets an
/// array once N > 16^l, and frees it below a quarter of that. The buckets are a sparse map only up to 16,384
/// elements. A million elements take 1.1 MB.
///
/// Every node's sum is available at any size, and depends only on the current elements.
#[derive(Clone, Debug)]
pub struct MerkleTree {
    len: usize,
    total: u128,
    /// The sums of levels 1 to 3, for as many levels as the tree's size requires.
    middle: Vec<Vec<u128>>,
    bottom: BucketSums,
}

impl Default for MerkleTree {
    fn default() -> Self {
        Self::new()
    }
}

impl MerkleTree {
    /// Creates an empty tree without allocating.
    #[must_use]
    pub fn new() -> Self {
        Self { len: 0, total: 0, middle: Vec::new(), bottom: BucketSums::Sparse(BTreeMap::new()) }
    }

    pub fn add(&mut self, bucket: u16, element: u128) {
        self.len += 1;
        self.change(bucket, element);
        if self.levels() < LEVEL_MAX && self.len > elements_for_array(self.levels() + 1) {
            self.grow();
        }
    }

    /// Removes an element. The caller must have added it to this bucket, which the tree cannot check.
    pub fn remove(&mut self, bucket: u16, element: u128) {
        debug_assert!(self.len > 0, "an element was removed from an empty tree");
        self.len = self.len.saturating_sub(1);
        self.change(bucket, element.wrapping_neg());
        debug_assert!(self.len > 0 || self.total == 0, "the removed elements differ from the added ones");
        if self.len < elements_for_array(self.levels()) / 4 && self.levels() > 0 {
            self.shrink();
        }
    }

    /// Replaces an element of a bucket in one pass, instead of a `remove` and an `add`.
    pub fn replace(&mut self, bucket: u16, old: u128, new: u128) {
        debug_assert!(self.len > 0, "an element was replaced in an empty tree");
        self.change(bucket, new.wrapping_sub(old));
    }

    /// Loads a bucket's sum into the CPU cache, if the tree is large. The returned value has no meaning.
    pub(crate) fn peek(&self, bucket: u16) -> u32 {
        match &self.bottom {
            BucketSums::Dense(sums) => sums.get(usize::from(bucket)).map_or(0, |sum| *sum as u32),
            BucketSums::Sparse(_) => 0,
        }
    }

    /// The number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the tree has no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The sum of all elements, which is the sum of the root node.
    #[must_use]
    pub fn total(&self) -> u128 {
        self.total
    }

    /// The deepest level whose sums are stored in an array. Sums of deeper nodes are computed from the
    /// buckets on demand.
    #[must_use]
    pub fn levels(&self) -> u8 {
        match self.bottom {
            BucketSums::Dense(_) => LEVEL_MAX,
            BucketSums::Sparse(_) => self.middle.len() as u8,
        }
    }

    /// The sum of the elements under a node; 0 for a node that does not exist.
    #[must_use]
    pub fn sum(&self, level: u8, index: u16) -> u128 {
        if !node_exists(level, index) {
            return 0;
        }
        if level == 0 {
            return self.total;
        }
        if let Some(sums) = self.middle.get(usize::from(level) - 1) {
            return sums.get(usize::from(index)).copied().unwrap_or(0);
        }
        let range = bucket_range(level, index);
        match &self.bottom {
            BucketSums::Sparse(sums) => sums.range(range).fold(0, |sum, (_, s)| sum.wrapping_add(*s)),
            BucketSums::Dense(sums) => sums
                .get(usize::from(*range.start())..=usize::from(*range.end()))
                .unwrap_or(&[])
                .iter()
                .fold(0, |sum, s| sum.wrapping_add(*s)),
        }
    }

    /// The digests of a node's 16 children, which anti-entropy sends in WALK and DIFF messages. Returns
    /// `None` if the node is a leaf or does not exist.
    ///
    /// To get the digests of a past second, `undo(level, index)` returns the net change to a child since then
    /// (see [`Delta`](super::Delta)). That amount is subtracted from the child's sum.
    #[must_use]
    pub fn digests(
        &self,
        key: &HashKey,
        salt: u32,
        level: u8,
        index: u16,
        undo: &dyn Fn(u8, u16) -> u128,
    ) -> Option<[u32; FANOUT]> {
        child_digests(key, salt, level, index, |level, index| {
            self.sum(level, index).wrapping_sub(undo(level, index))
        })
    }

    fn change(&mut self, bucket: u16, amount: u128) {
        self.total = self.total.wrapping_add(amount);
        for (level, sums) in (1..).zip(&mut self.middle) {
            if let Some(sum) = sums.get_mut(ancestor_index(level, bucket)) {
                *sum = sum.wrapping_add(amount);
            }
        }
        self.bottom.change(bucket, amount);
    }

    /// Allocates the array for the next deeper level, and computes its sums from the buckets.
    fn grow(&mut self) {
        let level = self.middle.len() as u8 + 1;
        let mut sums = vec![0u128; node_count(level)];
        self.bottom.for_each(|bucket, amount| {
            if let Some(sum) = sums.get_mut(ancestor_index(level, bucket)) {
                *sum = sum.wrapping_add(amount);
            }
        });
        debug_assert_eq!(
            sums.iter().copied().fold(0, u128::wrapping_add),
            self.total,
            "the buckets do not add up to the root"
        );
        if level == LEVEL_MAX {
            self.bottom = BucketSums::Dense(sums);
        } else {
            self.middle.push(sums);
        }
    }

    /// Frees the deepest level's array.
    fn shrink(&mut self) {
        if self.levels() < LEVEL_MAX {
            self.middle.pop();
            return;
        }
        let mut sparse = BTreeMap::new();
        self.bottom.for_each(|bucket, sum| {
            sparse.insert(bucket, sum);
        });
        self.bottom = BucketSums::Sparse(sparse);
    }
}
