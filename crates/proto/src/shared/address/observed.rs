//! Tracks peers whose datagrams come from an *observed address* that differs from the advertised one (`J8`).
//!
//! The advertised address usually works anyway, and is preferred. Datagrams go to the observed address only
//! if the peer responds there and not at the advertised one. This connects members across NAT or a private
//! network, whatever address the rest of the cluster uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::rng::Rng;
use crate::shared::member::MemberId;
use crate::shared::wire::Message;
use crate::time::Mono;

/// Maximum number of peers that are tracked because their datagrams come from an address that they do not
/// advertise. Further peers are reached only at their advertised address.
pub const OBSERVED_MAX: usize = 1_024;
/// Number of PINGs sent to each of a peer's two addresses, to check which address works.
const PINGS_PER_CHECK: u8 = 3;
/// Interval between PINGs to the same address.
const PING_INTERVAL: Duration = Duration::from_millis(400);
/// Time until a peer's addresses are checked again, if it responded at its advertised address.
const RECHECK_DELAY_IF_ADVERTISED_WORKS: Duration = Duration::from_secs(300);
/// Time until a peer's addresses are checked again, if it responded only at the address that its datagrams
/// come from.
const RECHECK_DELAY_IF_OBSERVED_WORKS: Duration = Duration::from_secs(60);
/// Time until a peer's addresses may be checked again, if it responded at neither of them.
const RECHECK_DELAY_IF_SILENT: Duration = Duration::from_secs(10);

/// A peer's two addresses, and which one is in use.
struct ObservedAddress {
    /// The advertised address.
    advertised: SocketAddr,
    /// The address that the peer's datagrams come from.
    source: SocketAddr,
    /// When the first datagram came from `source`.
    since: Mono,
    /// Whether datagrams are sent to `source`.
    uses_source: bool,
    /// Sequence numbers of the PINGs to `advertised` and to `source`.
    seqs: [u32; 2],
    /// Whether a PING to `source` was answered.
    source_responds: bool,
    /// Timer steps left in the current check of the two addresses. Each step but the last sends PINGs. If 0,
    /// no check is running.
    steps_left: u8,
    next_at: Mono,
}

/// Chooses the destination address for peers whose datagrams do not come from their advertised address.
#[derive(Default)]
pub struct ObservedAddresses(BTreeMap<MemberId, ObservedAddress>);

impl ObservedAddresses {
    /// Number of peers whose datagrams come from an address that they do not advertise.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no peer is known to send from an address that it does not advertise.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that a datagram from the known member `id` came from the address `from`. `proved` is whether
    /// the member has already responded at `from`. If so, datagrams go there until the member responds at its
    /// advertised address.
    pub fn handle_source(
        &mut self,
        now: Mono,
        id: MemberId,
        advertised: SocketAddr,
        from: SocketAddr,
        proved: bool,
        rng: &mut Rng,
    ) {
        if advertised == from {
            // Keep a check that has just begun. A peer with two interfaces sends from both, and each check would
            // otherwise provoke new ones on both sides.
            if self.0.get(&id).is_some_and(|w| w.uses_source || w.since + PING_INTERVAL <= now) {
                self.0.remove(&id);
            }
            return;
        }
        if let Some(observed) = self.0.get_mut(&id).filter(|w| w.advertised == advertised && w.source == from)
        {
            observed.uses_source |= proved && observed.steps_left > 0;
            return;
        }
        if self.0.len() >= OBSERVED_MAX && !self.0.contains_key(&id) {
            return;
        }
        let seqs = [rng.u32(), rng.u32()];
        let observed = ObservedAddress {
            advertised,
            source: from,
            since: now,
            uses_source: proved,
            seqs,
            source_responds: proved,
            steps_left: PINGS_PER_CHECK + 1,
            next_at: now,
        };
        self.0.insert(id, observed);
    }

    /// The address to send datagrams to for member `id`.
    pub fn address_of(&self, id: MemberId, advertised: SocketAddr) -> SocketAddr {
        let observed = self.0.get(&id).filter(|w| w.uses_source && w.advertised == advertised);
        observed.map_or(advertised, |w| w.source)
    }

    /// The address to send datagrams to for the member that advertises `advertised`.
    pub fn address_for(&self, advertised: SocketAddr) -> SocketAddr {
        let observed = self.0.values().find(|w| w.uses_source && w.advertised == advertised);
        observed.map_or(advertised, |w| w.source)
    }

    /// The address to open a stream to for the member that advertises `advertised`. Keeps the advertised
    /// port, because NAT's mapping of the UDP port does not apply to TCP.
    pub fn stream_to(&self, advertised: SocketAddr) -> SocketAddr {
        SocketAddr::new(self.address_for(advertised).ip(), advertised.port())
    }

    /// Whether this member has finished checking which of the two addresses of `id` works.
    pub fn is_known(&self, id: MemberId) -> bool {
        self.0.get(&id).is_some_and(|w| w.steps_left == 0)
    }

    /// Records which address answered a PING. Returns false if the ACK does not belong to an address check.
    pub fn handle_ack(&mut self, now: Mono, id: MemberId, seq: u32) -> bool {
        let Some(observed) = self.0.get_mut(&id).filter(|w| w.seqs.contains(&seq)) else { return false };
        if observed.seqs[0] == seq {
            (observed.uses_source, observed.steps_left, observed.next_at) =
                (false, 0, now + RECHECK_DELAY_IF_ADVERTISED_WORKS);
        } else {
            observed.source_responds = true;
        }
        true
    }

    /// Removes a member whose ID is no longer in use.
    pub fn forget(&mut self, id: MemberId) {
        self.0.remove(&id);
    }

    /// When [`ObservedAddresses::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        self.0.values().map(|w| w.next_at).min().unwrap_or(Mono::FAR)
    }

    /// Advances the address checks that are due, and returns the PINGs to send with their destinations.
    pub fn handle_timeout(&mut self, now: Mono, rng: &mut Rng) -> Vec<(SocketAddr, Message)> {
        let mut queries = Vec::new();
        self.0.retain(|_, observed| {
            if observed.next_at > now {
                return true;
            }
            match observed.steps_left {
                0 if !observed.uses_source => return false,
                0 => {
                    observed.seqs = [rng.u32(), rng.u32()];
                    (observed.steps_left, observed.source_responds) = (PINGS_PER_CHECK + 1, false);
                }
                1 => {
                    observed.uses_source = observed.source_responds;
                    (observed.steps_left, observed.next_at) = (
                        0,
                        now + if observed.source_responds {
                            RECHECK_DELAY_IF_OBSERVED_WORKS
                        } else {
                            RECHECK_DELAY_IF_SILENT
                        },
                    );
                    return true;
                }
                _ => {}
            }
            observed.steps_left -= 1;
            observed.next_at = now + PING_INTERVAL;
            for (seq, to) in observed.seqs.into_iter().zip([observed.advertised, observed.source]) {
                queries.push((to, Message::Ping { seq, origin: None }));
            }
            true
        });
        queries
    }
}
