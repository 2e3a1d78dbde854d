//! Entries of the shared state: keys, versions, tombstones, and which of two writes wins.

use std::fmt;
use std::sync::Arc;

use crate::member::MemberId;
use crate::time::{Stamp, Wall};

/// Longest key in bytes.
pub const KEY_BYTES_MAX: usize = 512;
/// Longest value that any configuration may allow, in bytes.
pub const VALUE_BYTES_CEILING: usize = 16 * 1024 * 1024;
/// First byte of reserved keys (broadcasts, queries); users' keys may not begin with it.
pub const RESERVED: u8 = 0;
/// Keys of namespaces begin with this. It begins with the last Unicode character, so these keys come after
/// practically all others.
pub const NAMESPACED: &[u8] = "\u{10ffff}\u{10ffff}hearsay/".as_bytes();
/// The end of the range of namespaces' keys: greater than all of them, and less than any user's key that
/// comes after them.
pub const NAMESPACED_END: &[u8] = b"\xf4\x8f\xbf\xbf\xf4\x8f\xbf\xbfhearsay/\xff";

/// A lifetime that leaves this remainder when divided by [`EPHEMERAL_STEP_MS`] marks an ephemeral value,
/// which lives as long as its writer (docs/protocol/ephemeral.md). Older versions treat it like any other
/// lifetime. It is odd, so no lifetime of whole seconds has it.
const EPHEMERAL_MARK_MS: u64 = 0x7_3a5d;
/// The divisor for [`EPHEMERAL_MARK_MS`].
const EPHEMERAL_STEP_MS: u64 = 1 << 20;

/// The shortest lifetime of at least `least_ms` that marks an ephemeral value. It is at most 18 minutes
/// longer than `least_ms`.
pub fn ephemeral_ttl_ms(least_ms: u64) -> u64 {
    let missing = EPHEMERAL_MARK_MS.wrapping_sub(least_ms) % EPHEMERAL_STEP_MS;
    least_ms.saturating_add(missing)
}

/// Whether this lifetime marks an ephemeral value, which lives as long as its writer.
pub fn is_ephemeral_ttl(ttl_ms: Option<u64>) -> bool {
    ttl_ms.is_some_and(|ttl| ttl % EPHEMERAL_STEP_MS == EPHEMERAL_MARK_MS)
}

/// A key: 1..=512 bytes, ordered by its bytes.
pub type Key = Arc<[u8]>;

/// The version of an entry: the stamp of the write, then its writer. On all members the entry with the larger
/// version wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version {
    /// Hybrid logical time of the write.
    pub stamp: Stamp,
    /// Id of the member that wrote the entry.
    pub writer: MemberId,
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Version {
    /// 32 hex digits, whose order as strings is that of the versions.
    pub fn digits(self) -> [u8; 32] {
        // Every write returns its version, and padded hex by `write!` would take a tenth of its time.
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

/// Error: a string is not a version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VersionParseError;

/// The newest known write of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    pub key: Key,
    /// The value; empty in a tombstone.
    pub value: Arc<[u8]>,
    /// When it was written, and by which member.
    pub version: Version,
    /// Whether the key was deleted or its lifetime has ended.
    pub tombstone: bool,
    /// Lifetime in milliseconds from the stamp on. None if it is unlimited.
    pub ttl_ms: Option<u64>,
}

impl Entry {
    /// Whether this is an entry of the protocol itself (a broadcast or query).
    pub fn is_reserved(&self) -> bool {
        is_reserved(&self.key)
    }
    /// Whether the entry lives as long as its writer.
    pub fn is_ephemeral(&self) -> bool {
        !self.tombstone && is_ephemeral_ttl(self.ttl_ms)
    }
    /// When the TTL expires. None for an entry without a TTL, and for an ephemeral value.
    pub fn expires_at(&self) -> Option<Wall> {
        let ttl = self.ttl_ms.filter(|_| !self.is_ephemeral())?;
        Some(Wall(self.version.stamp.wall().0.saturating_add(ttl)))
    }
}

/// Whether this key is one of the protocol, which users do not see.
pub fn is_reserved(key: &[u8]) -> bool {
    key.first() == Some(&RESERVED)
}
