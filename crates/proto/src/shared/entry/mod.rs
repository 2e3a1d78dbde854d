//! Entries of the shared state, and the versions that resolve conflicts between writes.

pub mod writer;

use std::fmt;
use std::sync::Arc;

use self::writer::{REPEATED_COUNTER, Writer};
use crate::shared::member::MemberId;
use crate::time::{Stamp, Wall};

/// Maximum key size in bytes.
pub const KEY_BYTES_MAX: usize = 512;
/// Upper bound for the option `limits.valueBytesMax`.
pub const VALUE_BYTES_CEILING: usize = 16 * 1024 * 1024;
/// First byte of reserved keys, which early releases used for broadcasts and queries. User keys must not
/// start with it.
pub const RESERVED: u8 = 0;
/// Prefix of all keys in namespaces. It starts with the highest Unicode character, so these keys sort after
/// practically all others.
pub const NAMESPACED: &[u8] = "\u{10ffff}\u{10ffff}hearsay/".as_bytes();
/// Upper bound of the namespaced keys. It sorts after all of them, and before any user key that follows them.
pub const NAMESPACED_END: &[u8] = b"\xf4\x8f\xbf\xbf\xf4\x8f\xbf\xbfhearsay/\xff";

/// Ephemeral values, which live only as long as their writer, are marked by their TTL: it has this remainder
/// modulo [`EPHEMERAL_STEP_MS`] (docs/protocol/spreading.md#ephemeral-values). The remainder is odd, so a TTL
/// of whole seconds never matches.
const EPHEMERAL_MARK_MS: u64 = 0x7_3a5d;
/// Distance between consecutive TTLs that mark an ephemeral value. See [`EPHEMERAL_MARK_MS`].
const EPHEMERAL_STEP_MS: u64 = 1 << 20;

/// Rounds `least_ms` up to the next TTL that marks an ephemeral value. This adds at most 18 minutes.
pub fn ephemeral_ttl_ms(least_ms: u64) -> u64 {
    let missing = EPHEMERAL_MARK_MS.wrapping_sub(least_ms) % EPHEMERAL_STEP_MS;
    least_ms.saturating_add(missing)
}

/// Whether this TTL marks an ephemeral value.
pub fn is_ephemeral_ttl(ttl_ms: Option<u64>) -> bool {
    ttl_ms.is_some_and(|ttl| ttl % EPHEMERAL_STEP_MS == EPHEMERAL_MARK_MS)
}

/// A state key of 1..=512 bytes. Keys are ordered bytewise.
pub type Key = Arc<[u8]>;

/// The version of an entry, ordered by timestamp and then by writer. The greater version usually wins a conflict.
/// [`crate::history::Ranking`] decides, because repeated deletes and the updates of a young history rank lower.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version {
    /// Hybrid logical time of the write.
    pub stamp: Stamp,
    /// The ID of the member that wrote the entry, or another meaning that [`Writer::of`] decodes.
    pub writer: MemberId,
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Version {
    /// The version of a repeated delete (`S7`). Its tombstone lasts as if written at `dated`, but wins only against
    /// the values that were written up to `deleted`.
    pub(crate) fn repeated(dated: Wall, deleted: Wall) -> Version {
        let writer = Writer::RepeatedDelete { deleted }.encode();
        Version { stamp: Stamp(Stamp::at(dated).0 | REPEATED_COUNTER), writer }
    }

    /// Whether this is the version of a repeated delete.
    pub fn is_repeated(self) -> bool {
        matches!(Writer::of(self), Writer::RepeatedDelete { .. })
    }

    /// The timestamp by which this version is ordered.
    pub fn ranked_stamp(self) -> Stamp {
        let Writer::RepeatedDelete { deleted } = Writer::of(self) else { return self.stamp };
        self.stamp.min(Stamp(Stamp::at(deleted).0 | 0xffff))
    }

    /// Whether the member `id` wrote this version.
    pub fn is_written_by(self, id: MemberId) -> bool {
        Writer::of(self).id_low().map_or(self.writer == id, |id_low| id_low == id.0 as u32)
    }

    /// This version with another retention, if it states one (`S10`).
    pub fn with_retention(self, retention: u8) -> Version {
        let Writer::Retained { id_low, .. } = Writer::of(self) else { return self };
        Version { writer: Writer::Retained { id_low, retention }.encode(), ..self }
    }

    /// Formats the version as 32 hex digits, which sort in the same order as the versions.
    pub fn digits(self) -> [u8; 32] {
        // Every write returns its version, and formatting it with `write!` would take a tenth of the write's
        // time.
        let mut digits = [0; 32];
        let bytes = (u128::from(self.stamp.0) << 64 | u128::from(self.writer.0)).to_be_bytes();
        for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(bytes) {
            *pair = [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
        }
        digits
    }
}

impl fmt::Display for Version {
    /// Writes [`Version::digits`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::str::from_utf8(&self.digits()).map_err(|_| fmt::Error)?)
    }
}

impl std::str::FromStr for Version {
    type Err = VersionParseError;
    fn from_str(s: &str) -> Result<Version, VersionParseError> {
        let half = |r| s.get(r).and_then(|h: &str| u64::from_str_radix(h, 16).ok()).ok_or(VersionParseError);
        if s.len() != 32 {
            return Err(VersionParseError);
        }
        Ok(Version { stamp: Stamp(half(0..16)?), writer: MemberId(half(16..32)?) })
    }
}

/// The error for a string that is not a valid [`Version`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionParseError;

/// The newest known write of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub key: Key,
    /// The value; empty in a tombstone.
    pub value: Arc<[u8]>,
    /// When the entry was written, and by which member.
    pub version: Version,
    /// Whether the key was deleted or has expired.
    pub tombstone: bool,
    /// TTL in milliseconds, counted from the time of the write. `None` if the entry never expires.
    pub ttl_ms: Option<u64>,
}

/// An [`Entry`] whose key and value are borrowed from a message or from the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryRef<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub version: Version,
    pub tombstone: bool,
    pub ttl_ms: Option<u64>,
}

impl EntryRef<'_> {
    /// Copies the key and value.
    pub fn to_entry(self) -> Entry {
        let EntryRef { key, value, version, tombstone, ttl_ms } = self;
        Entry { key: key.into(), value: value.into(), version, tombstone, ttl_ms }
    }
}

impl Entry {
    pub fn borrowed(&self) -> EntryRef<'_> {
        let Entry { version, tombstone, ttl_ms, .. } = *self;
        EntryRef { key: &self.key, value: &self.value, version, tombstone, ttl_ms }
    }
    /// Whether the entry's key starts with [`RESERVED`].
    pub fn is_reserved(&self) -> bool {
        is_reserved(&self.key)
    }
    /// Whether the entry is a value that lives only as long as its writer.
    pub fn is_ephemeral(&self) -> bool {
        !self.tombstone && is_ephemeral_ttl(self.ttl_ms)
    }
    /// When the TTL expires. `None` for an entry without a TTL, and for an ephemeral value.
    pub fn expires_at(&self) -> Option<Wall> {
        let ttl = self.ttl_ms.filter(|_| !self.is_ephemeral())?;
        Some(Wall(self.version.stamp.wall().0.saturating_add(ttl)))
    }
}

/// Whether this key starts with [`RESERVED`]. Such keys are hidden from users.
pub fn is_reserved(key: &[u8]) -> bool {
    key.first() == Some(&RESERVED)
}
