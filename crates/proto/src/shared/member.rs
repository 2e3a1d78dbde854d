//! Members: their identity, the records that describe them, and statements about their liveness.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

pub use hearsay_base::MemberId;

/// Maximum size of a member name, in bytes of UTF-8.
pub const NAME_BYTES_MAX: usize = 128;
/// Maximum encoded size of a member's tags. Each tag takes two length bytes plus its key and value.
pub const TAGS_BYTES_MAX: usize = 512;
/// Maximum amount by which one record may raise a member's incarnation. The limit keeps a corrupt record from
/// exhausting the number range.
pub const INCARNATION_JUMP_MAX: u64 = 65_536;

/// A number that increases each time a member restarts under the same name. A restarted member takes its
/// stored generation + 1, or its wall clock in milliseconds if that is greater. It has 48 bits on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Generation(pub u64);

impl Generation {
    /// Largest generation that the wire can carry.
    pub const MAX: Generation = Generation((1 << 48) - 1);
}

/// The version of a member's liveness. Only the member itself increments it, to refute a suspicion or to
/// leave.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Incarnation(pub u64);

impl Incarnation {
    /// The next incarnation.
    pub fn next(self) -> Incarnation {
        Incarnation(self.0.saturating_add(1))
    }
}

/// The status of a member. The discriminants are part of the wire format. If two reports about a member have
/// the same incarnation, the status with the greater discriminant wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum Liveness {
    /// The member is running, as far as is known.
    Alive = 1,
    /// A peer has reported the member as unresponsive. The member is declared dead unless it refutes the
    /// report in time.
    Suspect = 2,
    /// Declared dead. It stays in the member table, and peers contact it occasionally.
    Dead = 3,
    /// Left gracefully. It stays in the member table, but peers do not contact it.
    Left = 4,
}

impl Liveness {
    /// Whether the member is alive or suspect.
    pub fn is_live(self) -> bool {
        matches!(self, Liveness::Alive | Liveness::Suspect)
    }
}

/// A member's tags, sorted by key.
pub type Tags = BTreeMap<String, String>;

/// The encoded size of these tags in bytes, excluding the count that precedes them.
pub fn tags_bytes(tags: &Tags) -> usize {
    tags.iter().map(|(k, v)| 2 + k.len() + v.len()).sum()
}

/// Whether `tags` contains every key of `wanted` with the same value.
pub fn has_tags(tags: &Tags, wanted: &Tags) -> bool {
    wanted.iter().all(|(key, value)| tags.get(key) == Some(value))
}

/// The part of a member's record that only the member itself writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Profile {
    /// Name, which is unique in the cluster: 1..=128 bytes of printable UTF-8.
    pub name: Arc<str>,
    /// Distinguishes this process instance from earlier ones with the same name.
    pub generation: Generation,
    pub id: MemberId,
    /// Incremented whenever the address or tags change. The upper half holds the [`CAPABILITIES`] bits.
    pub revision: u64,
    /// The address at which the member receives datagrams and streams.
    pub address: SocketAddr,
    /// Free-form tags; `zone` is one of them.
    pub tags: Tags,
}

/// Capability bit: the member takes part in locks. Every real member sets it. Simulations without locks omit it,
/// which saves each of their members a record of every other process.
pub const HAS_LOCKS: u64 = 1 << 35;
/// Capability bit: the member keeps liveness connections, which reveal a killed process immediately (`D16`).
pub const HAS_LIVENESS_CONNECTIONS: u64 = 1 << 40;
/// Capability bit: the member has advertised an address other than its socket's, so a proxy or NAT forwards
/// its traffic. A closed port then does not prove that the process has exited (`L14`).
pub const IS_FORWARDED: u64 = 1 << 41;
/// Capability bit: the member repeats its large releases to a new lock coordinator, and records those of others (`L35`).
pub const REPEATS_RELEASES: u64 = 1 << 45;
/// Capability bit: the member merges and forwards batches of entries (`T15`).
pub const TAKES_BATCHES: u64 = 1 << 49;
/// Capability bit: the member combines the small batches of other writers (`T19`).
pub const COLLECTS_BATCHES: u64 = 1 << 60;
/// Capability bit: the member runs anti-entropy sessions over streams (`S9`).
pub const REPAIRS_BY_STREAM: u64 = 1 << 50;
/// Capability bit: the member's ID includes a hash that identifies its machine (`L12`).
pub const ID_HAS_HOST_HASH: u64 = 1 << 53;
/// Capability bit: the member votes only while no other member can (`L12`).
pub const DECLINES_TO_VOTE: u64 = 1 << 57;
/// Capability bit: the member has `locks.bootstrap: 'manual'` (`L34`).
pub const BOOTSTRAPS_MANUALLY: u64 = 1 << 56;
/// Capability bit: the member has the lock leases of the profile `wan` (`L32`).
pub const HAS_LONG_LEASES: u64 = 1 << 58;
/// Capability bit: the member has a storage directory, and reports the list of lock voters that it has saved
/// there (`U12`).
pub const HAS_STORAGE: u64 = 1 << 59;
/// Capability bit: the member is a worker whose configured port belonged to another member at its start (`J10`).
pub const SHARES_PORT: u64 = 1 << 38;
/// Capability bit: the member polls its peers for rumors, and responds to RUMOR_POLL (`R7`, `R8`).
pub const POLLS_RUMORS: u64 = 1 << 39;
/// Mask of the capability bits in [`Profile::revision`]. Bits 42 to 44, 61 and 62 are reserved, because earlier
/// releases set them.
pub const CAPABILITIES: u64 = !((1 << 32) - 1);

impl Profile {
    /// Whether the member keeps liveness connections.
    pub fn has_liveness_connections(&self) -> bool {
        self.revision & HAS_LIVENESS_CONNECTIONS != 0
    }

    /// Whether the member is behind a proxy or NAT, which can fail while the member keeps running.
    pub fn is_forwarded(&self) -> bool {
        self.revision & IS_FORWARDED != 0
    }

    /// Whether the member has a storage directory.
    pub fn has_storage(&self) -> bool {
        self.revision & HAS_STORAGE != 0
    }
}

/// A member record: the profile, and the liveness with its incarnation. The two parts are merged
/// independently.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub profile: Arc<Profile>,
    /// The version of `liveness`. A status with a higher incarnation overrides one with a lower.
    pub incarnation: Incarnation,
    pub liveness: Liveness,
}

impl Member {
    pub fn id(&self) -> MemberId {
        self.profile.id
    }
    pub fn name(&self) -> &Arc<str> {
        &self.profile.name
    }
    pub fn address(&self) -> SocketAddr {
        self.profile.address
    }
}

/// Whether the status `la` at incarnation `a` overrides the status `lb` at incarnation `b`. Not for an
/// incoming `Dead`, which each member verifies itself instead of merging it (`D12`).
pub fn liveness_wins(a: Incarnation, la: Liveness, b: Incarnation, lb: Liveness) -> bool {
    (a, la) > (b, lb)
}

/// Special value of [`Accuser::phi64`]: the accuser saw the suspect's process exit (`D16`). A measured phi is
/// never encoded as this value.
const WITNESS_PHI64: u16 = 65_534;
/// Special value of [`Accuser::phi64`]: the suspect is a newcomer that has refused the accuser's connection
/// (`D21`). Members without that rule read it as a high phi.
const REFUSED_PHI64: u16 = 65_532;

/// A member that suspects a peer, and the phi that it measured.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Accuser {
    pub id: MemberId,
    /// The phi when the suspicion was raised, in units of 1/64.
    pub phi64: u16,
}

impl Accuser {
    /// Creates an accuser that measured this phi. NaN counts as zero.
    pub fn new(id: MemberId, phi: f64) -> Accuser {
        let phi64 = (phi * 64.0).clamp(0.0, 65_535.0) as u16;
        Accuser { id, phi64: if matches!(phi64, WITNESS_PHI64 | REFUSED_PHI64) { phi64 - 1 } else { phi64 } }
    }
    /// Creates a witness: an accuser with evidence that the suspect's process has exited (`D16`).
    pub fn witness(id: MemberId) -> Accuser {
        Accuser { id, phi64: WITNESS_PHI64 }
    }
    pub fn is_witness(self) -> bool {
        self.phi64 == WITNESS_PHI64
    }
    /// Creates an accuser whose connection to a newcomer was refused (`D21`).
    pub fn refused(id: MemberId) -> Accuser {
        Accuser { id, phi64: REFUSED_PHI64 }
    }
    pub fn was_refused(self) -> bool {
        self.phi64 == REFUSED_PHI64
    }
    /// Whether this accuser has stronger evidence than `other`: an exit, then a refusal, then a failed probe.
    pub fn outweighs(self, other: Accuser) -> bool {
        (self.is_witness(), self.was_refused()) > (other.is_witness(), other.was_refused())
    }
    /// The measured phi, which is 0 after a refusal. `None` if the accuser saw the suspect's process exit.
    pub fn phi(self) -> Option<f64> {
        (!self.is_witness()).then(|| if self.was_refused() { 0.0 } else { f64::from(self.phi64) / 64.0 })
    }
}

/// Maximum number of accusers that a suspicion lists.
pub const ACCUSERS_MAX: usize = 2;

/// A statement about the liveness of a member, made by a peer or by the member itself. It takes about 11 B,
/// plus 10 B for each accuser.
#[derive(Clone, PartialEq, Debug)]
pub struct Statement {
    /// The member that the statement is about.
    pub id: MemberId,
    pub incarnation: Incarnation,
    pub liveness: Liveness,
    /// The members that make this statement: one or two for `Suspect`, and the declaring member for `Dead`. Empty
    /// for `Alive`. For `Left`, it may name the member that reports the leave (`S6`).
    pub accusers: Vec<Accuser>,
}

impl Statement {
    /// Creates a statement without accusers, for `Alive` or `Left`.
    pub fn plain(id: MemberId, incarnation: Incarnation, liveness: Liveness) -> Statement {
        Statement { id, incarnation, liveness, accusers: Vec::new() }
    }
}
