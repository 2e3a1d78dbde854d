//! A map with a Merkle root.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::OnceLock;

use smallvec::SmallVec;

/// Maximum entries in a leaf before it splits.
pub(super) const LEAF_ENTRIES_MAX: usize = 16;
/// The number of nibbles in a key hash. A leaf at this depth cannot split.
pub(super) const DEPTH_MAX: usize = 64;
/// The average memory for an entry without its key, including the nodes and their spare capacity.
const BYTES_PER_ENTRY: usize = 160;

/// A map from byte strings to value hashes, with a 32-byte Merkle root. Equal maps have equal roots
/// regardless of insertion order. Different maps have different roots, assuming that unkeyed BLAKE3 is
/// collision-resistant.
///
/// The map is a 16-ary trie over the key hashes. A subtree of up to 16 entries is one leaf, so the shape
/// depends only on the content. Digests are computed lazily and cached, and a change invalidates about
/// log16(n) of them. The values themselves are not stored.
#[derive(Clone, Debug, Default)]
pub struct MerkleMap {
    root: Node,
    len: usize,
    key_bytes: usize,
}

/// The result of [`MerkleMap::diff`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diff {
    /// The keys that only one map has, or whose values differ, in byte order.
    pub keys: Vec<Vec<u8>>,
    /// The number of digest pairs compared. Equal subtrees are skipped.
    pub compared: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key_hash: [u8; 32],
    pub(super) value_hash: [u8; 32],
    /// A short key needs no allocation of its own.
    pub(super) key: SmallVec<u8, 16>,
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    digest: OnceLock<[u8; 32]>,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    /// The leaf's entries, sorted by key hash.
    Leaf(Vec<Entry>),
    Inner {
        count: usize,
        children: Box<[Node; 16]>,
    },
}

impl Default for Node {
    fn default() -> Self {
        Self::leaf(Vec::new())
    }
}

impl MerkleMap {
    /// An empty map.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a key's value. Returns `false` if it already had this value.
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> bool {
        let change = self.root.set(key, &hash(key), &hash(value), 0);
        if change == Change::Added {
            self.len += 1;
            self.key_bytes += key.len();
        }
        debug_assert_eq!(self.len, self.root.count(), "the root has miscounted its entries");
        change != Change::None
    }

    /// Removes a key. Returns `false` if it was absent.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let removed = self.root.delete(&hash(key), 0);
        if removed {
            self.len -= 1;
            self.key_bytes -= key.len();
        }
        debug_assert_eq!(self.len, self.root.count(), "the root has miscounted its entries");
        removed
    }

    /// Whether the map contains the key.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.root.contains(&hash(key))
    }

    /// Removes all keys.
    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the map has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The approximate memory that the map uses, in bytes.
    #[must_use]
    pub fn heap_bytes(&self) -> usize {
        self.len * BYTES_PER_ENTRY + self.key_bytes
    }

    /// The root digest.
    #[must_use]
    pub fn root(&self) -> [u8; 32] {
        *self.root.digest()
    }

    /// The keys in which the two maps differ, found by walking down the nodes whose digests differ.
    #[must_use]
    pub fn diff(&self, other: &Self) -> Diff {
        let mut diff = Diff::default();
        self.root.diff(&other.root, &mut diff);
        diff.keys.sort_unstable();
        diff
    }

    /// The entries whose key hashes start with the nibbles of `path`.
    pub(super) fn subtree(&self, path: &[u8]) -> Subtree<'_> {
        let mut subtree = self.root.as_subtree();
        for nibble in path {
            match subtree {
                Subtree::Inner(_, children) => {
                    subtree = children.get(usize::from(*nibble)).map_or(Subtree::Leaf(&[]), Node::as_subtree);
                }
                Subtree::Leaf(entries) => {
                    let start = entries.partition_point(|entry| compare_path(&entry.key_hash, path).is_lt());
                    let end = entries.partition_point(|entry| compare_path(&entry.key_hash, path).is_le());
                    return Subtree::Leaf(entries.get(start..end).unwrap_or_default());
                }
            }
        }
        subtree
    }
}

/// A node or a part of a leaf. Its digest depends only on its entries, so maps of different depth can compare it.
#[derive(Clone, Copy)]
pub(super) enum Subtree<'a> {
    Leaf(&'a [Entry]),
    Inner(&'a Node, &'a [Node; 16]),
}

impl Subtree<'_> {
    pub(super) fn count(self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Inner(node, _) => node.count(),
        }
    }

    /// Returns the digest, unless that needs more than `work`, which is reduced by one for each hashed entry and
    /// node. The digests below stay cached, so another call continues. A leaf always succeeds.
    pub(super) fn digest_within(self, work: &mut usize) -> Option<[u8; 32]> {
        match self {
            Self::Leaf(entries) => *work = work.saturating_sub(1 + entries.len()),
            Self::Inner(node, _) => node.cache_digest(work)?,
        }
        Some(self.digest())
    }

    fn digest(self) -> [u8; 32] {
        match self {
            Self::Leaf(entries) => {
                digest_of(0, entries.iter().flat_map(|entry| [&entry.key_hash, &entry.value_hash]))
            }
            Self::Inner(node, _) => *node.digest(),
        }
    }

    /// Visits the entries of a subtree at `depth` whose key hashes are above `after`, in ascending order.
    pub(super) fn visit(
        self,
        depth: usize,
        mut after: Option<&[u8; 32]>,
        visit: &mut dyn FnMut(&Entry) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        match self {
            Self::Leaf(entries) => {
                entries.iter().filter(|entry| Some(&entry.key_hash) > after).try_for_each(visit)
            }
            Self::Inner(_, children) => {
                let first = after.map_or(0, |after| child_index(after, depth));
                children
                    .iter()
                    .skip(first)
                    .try_for_each(|child| child.as_subtree().visit(depth + 1, after.take(), visit))
            }
        }
    }
}

/// Compares the first nibbles of a key hash with `path`.
pub(super) fn compare_path(key_hash: &[u8; 32], path: &[u8]) -> Ordering {
    (0..path.len()).map(|depth| child_index(key_hash, depth) as u8).cmp(path.iter().copied())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    None,
    Replaced,
    Added,
}

pub(super) fn hash(bytes: &[u8]) -> [u8; 32] {
    *blake3::hash(bytes).as_bytes()
}

/// The index of the child that leads to this key, in a node at `depth`.
fn child_index(key_hash: &[u8; 32], depth: usize) -> usize {
    let byte = key_hash.get(depth / 2).copied().unwrap_or(0);
    usize::from(if depth.is_multiple_of(2) { byte >> 4 } else { byte & 15 })
}

/// Searches the sorted entries of a leaf at `depth`, with the same result as `binary_search`. Key hashes are
/// uniform, so the next byte predicts the index to within one or two. A binary search would load four distant
/// entries instead.
fn find(entries: &[Entry], key_hash: &[u8; 32], depth: usize) -> Result<usize, usize> {
    let next = child_index(key_hash, depth) * 16 + child_index(key_hash, depth + 1);
    let mut place = next * entries.len() / 256;
    while entries.get(place).is_some_and(|entry| entry.key_hash < *key_hash) {
        place += 1;
    }
    while place > 0 && entries.get(place - 1).is_some_and(|entry| entry.key_hash >= *key_hash) {
        place -= 1;
    }
    match entries.get(place) {
        Some(entry) if entry.key_hash == *key_hash => Ok(place),
        _ => Err(place),
    }
}

/// Makes room for another entry. After a split most leaves have one or two, and a `Vec` would start with four.
fn reserve_entry(entries: &mut Vec<Entry>) {
    if entries.len() < 2 {
        entries.reserve_exact(1);
    }
}

/// The digest of a node. The `kind` byte separates leaves from inner nodes, and all hashes have the same
/// length, so different nodes never produce the same input.
///
/// The input has at most two hashes for each of 16 entries, because a leaf at the maximum depth holds a
/// single key.
fn digest_of<'a>(kind: u8, hashes: impl Iterator<Item = &'a [u8; 32]>) -> [u8; 32] {
    // Hashing the whole input in one call is much faster than hashing it incrementally.
    let mut input = [kind; 1 + 64 * LEAF_ENTRIES_MAX];
    let mut length = 1;
    for (place, hash) in input.get_mut(1..).unwrap_or_default().as_chunks_mut().0.iter_mut().zip(hashes) {
        *place = *hash;
        length += hash.len();
    }
    hash(input.get(..length).unwrap_or_default())
}

impl Node {
    fn leaf(entries: Vec<Entry>) -> Self {
        Self { digest: OnceLock::new(), content: Content::Leaf(entries) }
    }

    /// Builds the subtree at `depth` from entries that are sorted by key hash.
    fn of(entries: Vec<Entry>, depth: usize) -> Self {
        if entries.len() <= LEAF_ENTRIES_MAX || depth >= DEPTH_MAX {
            return Self::leaf(entries);
        }
        let count = entries.len();
        let mut parts: [Vec<Entry>; 16] = Default::default();
        for entry in entries {
            if let Some(part) = parts.get_mut(child_index(&entry.key_hash, depth)) {
                reserve_entry(part);
                part.push(entry);
            }
        }
        let children = Box::new(parts.map(|part| Self::of(part, depth + 1)));
        Self { digest: OnceLock::new(), content: Content::Inner { count, children } }
    }

    fn as_subtree(&self) -> Subtree<'_> {
        match &self.content {
            Content::Leaf(entries) => Subtree::Leaf(entries),
            Content::Inner { children, .. } => Subtree::Inner(self, children),
        }
    }

    fn count(&self) -> usize {
        match &self.content {
            Content::Leaf(entries) => entries.len(),
            Content::Inner { count, .. } => *count,
        }
    }

    fn digest(&self) -> &[u8; 32] {
        self.digest.get_or_init(|| match &self.content {
            Content::Leaf(entries) => Subtree::Leaf(entries).digest(),
            Content::Inner { children, .. } => digest_of(1, children.iter().map(Self::digest)),
        })
    }

    /// See [`Subtree::digest_within`].
    fn cache_digest(&self, work: &mut usize) -> Option<()> {
        if self.digest.get().is_none() {
            *work = work.checked_sub(1)?;
            match &self.content {
                Content::Leaf(entries) => *work = work.saturating_sub(entries.len()),
                Content::Inner { children, .. } => {
                    children.iter().try_for_each(|child| child.cache_digest(work))?;
                    *work = work.saturating_sub(children.len());
                }
            }
            self.digest();
        }
        Some(())
    }

    fn set(&mut self, key: &[u8], key_hash: &[u8; 32], value_hash: &[u8; 32], depth: usize) -> Change {
        let change = match &mut self.content {
            Content::Leaf(entries) => match find(entries, key_hash, depth) {
                Ok(place) => match entries.get_mut(place) {
                    Some(old) if old.value_hash != *value_hash => {
                        old.value_hash = *value_hash;
                        Change::Replaced
                    }
                    _ => Change::None,
                },
                Err(place) => {
                    let entry =
                        Entry { key_hash: *key_hash, value_hash: *value_hash, key: SmallVec::from(key) };
                    reserve_entry(entries);
                    entries.insert(place, entry);
                    if entries.len() > LEAF_ENTRIES_MAX && depth < DEPTH_MAX {
                        let entries = core::mem::take(entries);
                        *self = Self::of(entries, depth);
                    }
                    Change::Added
                }
            },
            Content::Inner { count, children } => {
                let child = children.get_mut(child_index(key_hash, depth));
                let change =
                    child.map_or(Change::None, |child| child.set(key, key_hash, value_hash, depth + 1));
                *count += usize::from(change == Change::Added);
                change
            }
        };
        if change != Change::None {
            self.digest = OnceLock::new();
        }
        change
    }

    fn delete(&mut self, key_hash: &[u8; 32], depth: usize) -> bool {
        let removed = match &mut self.content {
            Content::Leaf(entries) => {
                find(entries, key_hash, depth).map(|place| entries.remove(place)).is_ok()
            }
            Content::Inner { count, children } => {
                let child = children.get_mut(child_index(key_hash, depth));
                let removed = child.is_some_and(|child| child.delete(key_hash, depth + 1));
                *count -= usize::from(removed);
                removed
            }
        };
        if removed {
            self.digest = OnceLock::new();
            if matches!(self.content, Content::Inner { count, .. } if count <= LEAF_ENTRIES_MAX) {
                let mut entries = Vec::with_capacity(LEAF_ENTRIES_MAX);
                self.drain(&mut entries);
                self.content = Content::Leaf(entries);
            }
        }
        removed
    }

    /// Moves all entries out, in order of key hash.
    fn drain(&mut self, into: &mut Vec<Entry>) {
        match &mut self.content {
            Content::Leaf(entries) => into.append(entries),
            Content::Inner { children, .. } => children.iter_mut().for_each(|child| child.drain(into)),
        }
    }

    fn contains(&self, key_hash: &[u8; 32]) -> bool {
        let mut node = self;
        for depth in 0..=DEPTH_MAX {
            match &node.content {
                Content::Leaf(entries) => {
                    return find(entries, key_hash, depth).is_ok();
                }
                Content::Inner { children, .. } => match children.get(child_index(key_hash, depth)) {
                    Some(child) => node = child,
                    None => return false,
                },
            }
        }
        false
    }

    fn collect_entries<'a>(&'a self, into: &mut Vec<&'a Entry>) {
        match &self.content {
            Content::Leaf(entries) => into.extend(entries),
            Content::Inner { children, .. } => children.iter().for_each(|child| child.collect_entries(into)),
        }
    }

    fn diff(&self, other: &Self, diff: &mut Diff) {
        diff.compared += 1;
        if self.digest() == other.digest() {
            return;
        }
        if let (Content::Inner { children: ours, .. }, Content::Inner { children: theirs, .. }) =
            (&self.content, &other.content)
        {
            ours.iter().zip(theirs.iter()).for_each(|(a, b)| a.diff(b, diff));
            return;
        }
        // At least one side is a leaf, so compare the entries of both in key hash order.
        let mut ours = Vec::with_capacity(self.count());
        let mut theirs = Vec::with_capacity(other.count());
        self.collect_entries(&mut ours);
        other.collect_entries(&mut theirs);
        let (mut ours, mut theirs) = (ours.into_iter().peekable(), theirs.into_iter().peekable());
        loop {
            let order = match (ours.peek(), theirs.peek()) {
                (Some(a), Some(b)) => a.key_hash.cmp(&b.key_hash),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => return,
            };
            let a = if order.is_le() { ours.next() } else { None };
            let b = if order.is_ge() { theirs.next() } else { None };
            if a.map(|e| e.value_hash) != b.map(|e| e.value_hash)
                && let Some(entry) = a.or(b)
            {
                diff.keys.push(entry.key.to_vec());
            }
        }
    }
}
