//! Supplies the locks with each possible voter's zone and host (`L12`).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use hearsay_locks::{Domains, Placement, Voting};

use super::Gossip;
use super::retention::generate_member_id;
use crate::rng::Rng;
use crate::shared::config::Config;
use crate::shared::member::{DECLINES_TO_VOTE, HAS_LOCKS, ID_HAS_HOST_HASH, MemberId, Profile};

/// Bit offset within a member ID of the hash that identifies the member's machine. The hash sits in the
/// middle, because the lower 32 bits set the ring position and the top bits order the IDs, so both must stay
/// random.
const HOST_SHIFT: u32 = 32;
const HOST_MASK: u64 = (1 << 20) - 1;

/// Generates a member ID that embeds a hash of this machine's identity, if that is known. In the ID, the hash
/// adds no bytes to a record, and it is still known where only the ID of a process was saved.
pub(super) fn generate_member_id_with_host(config: &Config, rng: &mut Rng) -> MemberId {
    let id = generate_member_id(rng);
    let Some(host) = config.host_hash else { return id };
    MemberId((id.0 & !(HOST_MASK << HOST_SHIFT) | (host & HOST_MASK) << HOST_SHIFT).max(1))
}

/// Whether the process `id` ran on the machine with this hash.
pub(super) fn has_host_hash(id: MemberId, host: u64) -> bool {
    id.0 >> HOST_SHIFT & HOST_MASK == host & HOST_MASK
}

/// Identifies the machine on which a member runs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Host {
    Hash(u64),
    Address(IpAddr),
}

impl Host {
    pub(super) fn of(profile: &Profile) -> Host {
        if profile.revision & ID_HAS_HOST_HASH == 0 {
            return Host::Address(profile.address.ip());
        }
        Host::Hash(profile.id.0 >> HOST_SHIFT & HOST_MASK)
    }

    pub(super) fn label(self) -> String {
        match self {
            Host::Hash(hash) => format!("{hash:05x}"),
            Host::Address(address) => address.to_string(),
        }
    }
}

pub(super) fn zone_of(profile: &Profile) -> Option<&str> {
    profile.tags.get("zone").map(String::as_str).filter(|zone| !zone.is_empty())
}

pub(super) fn voting_of(profile: &Profile) -> Voting {
    if profile.revision & DECLINES_TO_VOTE == 0 { Voting::Offers } else { Voting::Declines }
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Gossip {
    /// Passes a member's zone, machine and address to the locks, which spread the voters across them. `id`
    /// may be this member.
    pub(super) fn update_placement(&mut self, id: MemberId) {
        let Some(profile) = self.member_table.profile(id).filter(|p| p.revision & HAS_LOCKS != 0) else {
            return;
        };
        let domains = Domains {
            zone: hash_of(zone_of(profile)),
            host: hash_of(Host::of(profile)),
            address: hash_of(profile.address.ip()),
        };
        self.locking.locks.set_placement(id, Placement { domains, voting: voting_of(profile) });
    }
}
