//! Members whose datagrams come from another address than their record says (`J8`). Mostly they can be reached at the recorded address all
//! the same. If nobody answers there, and the member answers at the address from which it sends, datagrams go there. So two members
//! that share a private network, or are separated by NAT, reach each other whatever address the rest of the cluster uses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::member::MemberId;
use crate::rng::Rng;
use crate::time::Mono;
use crate::wire::Message;

/// Most members with a second address. When full, further ones are reached by their record only.
pub const OBSERVED_MAX: usize = 1_024;
/// How many PINGs are sent to each of the two addresses.
const PINGS_MAX: u8 = 3;
/// Time between two PINGs to the same address.
const PING_INTERVAL: Duration = Duration::from_millis(400);
/// After this time both addresses are tried again if the recorded one was answering.
const RECORDED_TTL: Duration = Duration::from_secs(300);
/// After this time both addresses are tried again if only the second one was answering.
const SEEN_TTL: Duration = Duration::from_secs(60);
/// After this time both addresses are tried again if neither was answering.
const SILENT_TTL: Duration = Duration::from_secs(10);

/// A member's two addresses, and which of them is used.
struct ObservedAddress {
    /// The address in its record.
    recorded: SocketAddr,
    /// The address from which its datagrams come.
    seen: SocketAddr,
    /// Whether datagrams to it go to `seen`.
    uses_seen: bool,
    /// Sequence numbers of the PINGs to `recorded` and to `seen`.
    seqs: [u32; 2],
    /// Whether a PING to `seen` was answered.
    seen_answers: bool,
    /// How many steps the current trial has left. 0: none is running, and the next one begins at `next_at`.
    steps_left: u8,
    next_at: Mono,
}

/// The address to which datagrams are sent, for members whose datagrams come from another address than their record says.
#[derive(Default)]
pub struct ObservedAddresses(BTreeMap<MemberId, ObservedAddress>);

impl ObservedAddresses {
    /// How many members have a second address.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the datagrams of all members come from the address in their record.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that a datagram of a known member came from `from`. `proved`: the member has answered there, so that this address is used at
    /// once, until the recorded one answers.
    pub fn handle_source(
        &mut self,
        now: Mono,
        id: MemberId,
        recorded: SocketAddr,
        from: SocketAddr,
        proved: bool,
        rng: &mut Rng,
    ) {
        if recorded == from {
            self.0.remove(&id);
            return;
        }
        if let Some(observed) = self.0.get_mut(&id).filter(|w| w.recorded == recorded && w.seen == from) {
            observed.uses_seen |= proved && observed.steps_left > 0;
            return;
        }
        if self.0.len() >= OBSERVED_MAX && !self.0.contains_key(&id) {
            return;
        }
        let seqs = [rng.u32(), rng.u32()];
        let observed = ObservedAddress {
            recorded,
            seen: from,
            uses_seen: proved,
            seqs,
            seen_answers: proved,
            steps_left: PINGS_MAX + 1,
            next_at: now,
        };
        self.0.insert(id, observed);
    }

    /// The address to which datagrams for this member are sent.
    pub fn address_of(&self, id: MemberId, recorded: SocketAddr) -> SocketAddr {
        let observed = self.0.get(&id).filter(|w| w.uses_seen && w.recorded == recorded);
        observed.map_or(recorded, |w| w.seen)
    }

    /// The address to which datagrams are sent for the member whose record has the address `recorded`.
    pub fn address_for(&self, recorded: SocketAddr) -> SocketAddr {
        let observed = self.0.values().find(|w| w.uses_seen && w.recorded == recorded);
        observed.map_or(recorded, |w| w.seen)
    }

    /// The address to which a stream is opened for the member whose record has the address `recorded`. The port is always the recorded one,
    /// because NAT gives datagrams another port but not streams.
    pub fn stream_to(&self, recorded: SocketAddr) -> SocketAddr {
        SocketAddr::new(self.address_for(recorded).ip(), recorded.port())
    }

    /// Whether this member's two addresses have been tried.
    pub fn is_known(&self, id: MemberId) -> bool {
        self.0.get(&id).is_some_and(|w| w.steps_left == 0)
    }

    /// ACK: records which address has answered a PING. Returns false if the PING was not one of these.
    pub fn handle_ack(&mut self, now: Mono, id: MemberId, seq: u32) -> bool {
        let Some(observed) = self.0.get_mut(&id).filter(|w| w.seqs.contains(&seq)) else { return false };
        if observed.seqs[0] == seq {
            (observed.uses_seen, observed.steps_left, observed.next_at) = (false, 0, now + RECORDED_TTL);
        } else {
            observed.seen_answers = true;
        }
        true
    }

    /// Forgets a member whose id is not used any more.
    pub fn forget(&mut self, id: MemberId) {
        self.0.remove(&id);
    }

    /// When [`ObservedAddresses::handle_timeout`] is due.
    pub fn deadline(&self) -> Mono {
        self.0.values().map(|w| w.next_at).min().unwrap_or(Mono::FAR)
    }

    /// The PINGs that are to be sent now, with their addresses.
    pub fn handle_timeout(&mut self, now: Mono, rng: &mut Rng) -> Vec<(SocketAddr, Message)> {
        let mut questions = Vec::new();
        self.0.retain(|_, observed| {
            if observed.next_at > now {
                return true;
            }
            match observed.steps_left {
                0 if !observed.uses_seen => return false,
                0 => {
                    observed.seqs = [rng.u32(), rng.u32()];
                    (observed.steps_left, observed.seen_answers) = (PINGS_MAX + 1, false);
                }
                1 => {
                    observed.uses_seen = observed.seen_answers;
                    (observed.steps_left, observed.next_at) =
                        (0, now + if observed.seen_answers { SEEN_TTL } else { SILENT_TTL });
                    return true;
                }
                _ => {}
            }
            observed.steps_left -= 1;
            observed.next_at = now + PING_INTERVAL;
            for (seq, to) in observed.seqs.into_iter().zip([observed.recorded, observed.seen]) {
                questions.push((to, Message::Ping { seq, origin: None }));
            }
            true
        });
        questions
    }
}
