//! Address discovery (`J7`, `J8`). [`OwnAddress`] chooses the address that this member advertises, unless the
//! user configured one. [`ObservedAddresses`] tracks peers that are reachable only at an address they do not
//! advertise.
//!
//! The host reports its network interfaces and proposes an address. This member then sends REACH queries to
//! peers. Each peer responds to both the advertised address and the query's source address, and names the
//! destination in each response. A response that arrives thus proves that its destination works. A random
//! nonce in each query keeps other members from forging responses.

mod observed;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::rng::Rng;
use crate::shared::wire::Message;
use crate::time::Mono;

pub use observed::{OBSERVED_MAX, ObservedAddresses};

/// Number of peers that are asked, in each vote, at which address they can reach this member.
pub const VOTERS: usize = 5;
/// Maximum number of address queries (REACH) that await responses. Beyond this, the oldest is evicted.
const QUERIES_MAX: usize = 64;
/// How long responses to an address query are accepted.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// After a peer has reached this member at its advertised address, a single peer cannot change that address
/// for this long.
const CONFIRMED_ADDRESS_TTL: Duration = Duration::from_secs(60);
/// Delay before peers are asked to vote on this member's address. A vote follows startup, a change of network
/// interfaces, or a response that names another address.
const ADDRESS_VOTE_DELAY: Duration = Duration::from_secs(2);
/// Minimum time between votes on this member's address.
const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Time between votes on this member's address when nothing changes.
const ROUND_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum responses per second to address queries from unknown senders (`J6`).
const UNKNOWN_SENDER_QUERIES_PER_SECOND: u32 = 1_000;

/// The address of a local network interface.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Interface {
    pub ip: IpAddr,
    /// Length of the subnet prefix, in bits.
    pub prefix: u8,
}

impl Interface {
    /// Whether `ip` is in this interface's subnet.
    pub fn reaches(&self, ip: IpAddr) -> bool {
        let differ = match (self.ip, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        differ >= u32::from(self.prefix)
    }
}

/// This machine's network addresses, as reported by the runtime.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Local {
    /// The interfaces that other machines may reach, which excludes loopback.
    pub interfaces: Vec<Interface>,
    /// The address that the runtime proposes to advertise. It is used until peers report reaching this member
    /// elsewhere.
    pub proposed: SocketAddr,
    /// Why `proposed` was chosen, in words for the user.
    pub why: String,
    /// Whether `proposed` is the local address of the route to a seed, instead of a guess.
    pub by_seed: bool,
    /// Whether the user restricted the network interfaces. If so, only their addresses are advertised,
    /// whatever peers report.
    pub only: bool,
}

impl Local {
    pub(crate) fn has(&self, ip: IpAddr) -> bool {
        self.interfaces.iter().any(|i| i.ip == ip)
    }

    /// Whether this member may advertise `to`.
    fn may_advertise(&self, to: SocketAddr) -> bool {
        let ip = to.ip();
        if self.has(ip) {
            return to.port() == self.proposed.port();
        }
        let usable = to.port() != 0 && !ip.is_unspecified() && !ip.is_multicast();
        usable && !self.only && (!ip.is_loopback() || self.interfaces.is_empty())
    }
}

/// The address to advertise, and why it was chosen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AddressChoice {
    pub address: SocketAddr,
    /// A user-facing reason for the choice.
    pub why: String,
}

/// A query (REACH) that asks a peer at which address it can reach this member, and is awaiting the responses.
struct Query {
    nonce: u64,
    queried_at: Mono,
    /// Whether the responses count in the current vote on this member's address.
    votes: bool,
    /// The addresses at which the peer's responses arrived.
    reached: Vec<SocketAddr>,
}

/// Chooses the address that this member advertises. Until [`OwnAddress::handle_local`] is called, it keeps
/// the configured address and sends no queries.
pub struct OwnAddress {
    local: Option<Local>,
    /// The interfaces from before the machine last lost all of them.
    last_interfaces: Vec<Interface>,
    queries: Vec<Query>,
    /// When a peer last confirmed the current address.
    confirmed_at: Option<Mono>,
    round_ends_at: Mono,
    next_round: Mono,
    last_round_at: Option<Mono>,
    /// The current second, and the number of queries from unknown senders in it.
    unknown_sender_queries: (u64, u32),
}

impl Default for OwnAddress {
    /// Keeps the configured address until the host reports its interfaces.
    fn default() -> OwnAddress {
        OwnAddress {
            local: None,
            last_interfaces: Vec::new(),
            queries: Vec::new(),
            confirmed_at: None,
            round_ends_at: Mono::FAR,
            next_round: Mono::FAR,
            last_round_at: None,
            unknown_sender_queries: (0, 0),
        }
    }
}

impl OwnAddress {
    /// Whether the host has reported a local interface with this address.
    pub fn has_interface(&self, ip: IpAddr) -> bool {
        self.local.as_ref().is_some_and(|local| local.has(ip))
    }

    /// Whether this machine has this address, or had it before the last change of its interfaces.
    pub fn has_or_had_interface(&self, ip: IpAddr) -> bool {
        self.has_interface(ip) || self.last_interfaces.iter().any(|interface| interface.ip == ip)
    }

    /// Whether the advertised address may change to any interface that appears.
    pub fn may_move(&self) -> bool {
        self.local.as_ref().is_some_and(|local| !local.only)
    }

    /// Handles the runtime's report of this machine's network interfaces, and returns the address to
    /// advertise if one was chosen.
    ///
    /// The first report keeps the current address. A later report changes the address if its interface has
    /// disappeared. It also does if no live peer is on another machine (`alone`), no peer has confirmed the
    /// address, and the route to a seed uses another one.
    pub fn handle_local(
        &mut self,
        now: Mono,
        local: Local,
        me: SocketAddr,
        alone: bool,
    ) -> Option<AddressChoice> {
        let (proposed, why) = (local.proposed, local.why.clone());
        let Some(before) = self.local.replace(local) else {
            self.next_round = now + ADDRESS_VOTE_DELAY;
            return Some(AddressChoice { address: me, why });
        };
        if self.local.as_ref()?.interfaces != before.interfaces {
            self.schedule_vote(now, ADDRESS_VOTE_DELAY);
        }
        if !before.interfaces.is_empty() {
            self.last_interfaces = before.interfaces;
        }
        let was_local = self.last_interfaces.iter().any(|interface| interface.ip == me.ip());
        let local = self.local.as_ref()?;
        // With no interfaces at all, keep the current address, which will probably work again when the
        // network returns.
        let gone = !local.interfaces.is_empty()
            && !local.has(me.ip())
            && (was_local || me.ip().is_loopback() || self.confirmed_at.is_none());
        let better = alone && local.by_seed && !self.is_confirmed(now);
        if me == proposed || !(gone || better) {
            return None;
        }
        self.confirmed_at = None;
        Some(AddressChoice { address: proposed, why })
    }

    /// The loopback address to advertise, if the machine is offline. It suits only peers on this machine.
    pub fn offline_choice(&self, me: SocketAddr) -> Option<AddressChoice> {
        let local = self.local.as_ref().filter(|local| local.interfaces.is_empty() && !local.only)?;
        (local.proposed != me && local.proposed.ip().is_loopback())
            .then(|| AddressChoice { address: local.proposed, why: local.why.clone() })
    }

    /// Whether `address` belongs to this machine. Always true before the host has reported its interfaces.
    pub fn is_own(&self, address: SocketAddr) -> bool {
        self.local.as_ref().is_none_or(|local| local.has(address.ip()) || address.ip().is_loopback())
    }

    /// Builds a query that asks the peer at `to` at which address it can reach this member. Returns `None` if
    /// the user configured the address. `votes` is whether the query is part of a vote among several peers.
    pub fn next_query(&mut self, now: Mono, to: SocketAddr, votes: bool, rng: &mut Rng) -> Option<Message> {
        self.local.as_ref()?;
        if self.queries.len() >= QUERIES_MAX {
            self.queries.remove(0);
        }
        let nonce = rng.u64();
        self.queries.push(Query { nonce, queried_at: now, votes, reached: Vec::new() });
        Some(Message::Reach { asks: true, nonce, to })
    }

    /// Handles the response to an address query, which proves that this member is reachable at `to`. If there
    /// is only one peer (`alone`), advertises `to` immediately, unless the current address was recently
    /// confirmed. With more peers, only a vote can change the address.
    pub fn handle_answer(
        &mut self,
        now: Mono,
        nonce: u64,
        to: SocketAddr,
        me: SocketAddr,
        alone: bool,
    ) -> Option<AddressChoice> {
        let confirmed = self.is_confirmed(now);
        let query = self.queries.iter_mut().find(|q| q.nonce == nonce)?;
        if now.since(query.queried_at) > ANSWER_TIMEOUT || query.reached.len() >= 2 {
            return None;
        }
        let votes = query.votes;
        query.reached.push(to);
        if to == me {
            self.confirmed_at = Some(now);
            return None;
        }
        if !self.local.as_ref()?.may_advertise(to) || votes {
            return None;
        }
        if !alone {
            self.schedule_vote(now, ADDRESS_VOTE_DELAY);
            return None;
        }
        if confirmed {
            return None;
        }
        self.confirmed_at = Some(now);
        Some(AddressChoice { address: to, why: "a member reaches this one there".to_owned() })
    }

    /// Counts an address query from an unknown sender, and returns whether the rate limit allows a response.
    pub fn may_answer_unknown_sender(&mut self, now: Mono) -> bool {
        let second = now.0 / 1_000_000_000;
        if self.unknown_sender_queries.0 != second {
            self.unknown_sender_queries = (second, 0);
        }
        self.unknown_sender_queries.1 += 1;
        self.unknown_sender_queries.1 <= UNKNOWN_SENDER_QUERIES_PER_SECOND
    }

    fn is_confirmed(&self, now: Mono) -> bool {
        self.confirmed_at.is_some_and(|at| now.since(at) < CONFIRMED_ADDRESS_TTL)
    }

    /// Schedules a vote on this member's address within `delay`, but no sooner than [`ROUND_INTERVAL_MIN`]
    /// after the last vote.
    fn schedule_vote(&mut self, now: Mono, delay: Duration) {
        let earliest = self.last_round_at.map_or(now, |last| last + ROUND_INTERVAL_MIN);
        self.next_round = self.next_round.min((now + delay).max(earliest));
    }

    /// When [`OwnAddress::start_vote_if_due`] or [`OwnAddress::finish_vote`] must next be called.
    pub fn deadline(&self) -> Mono {
        self.round_ends_at.min(self.next_round)
    }

    /// Starts a vote on this member's address if one is due and a peer is on another machine. If this returns
    /// true, the caller must send address queries to [`VOTERS`] peers.
    pub fn start_vote_if_due(&mut self, now: Mono, alone: bool) -> bool {
        if self.next_round > now {
            return false;
        }
        self.next_round = now + if alone { ROUND_INTERVAL_MIN } else { ROUND_INTERVAL };
        if alone {
            return false;
        }
        self.queries.retain(|q| !q.votes);
        self.last_round_at = Some(now);
        self.round_ends_at = now + ANSWER_TIMEOUT;
        true
    }

    /// Finishes the vote on this member's address once it has timed out, and returns the new address if there
    /// is one. A new address needs a majority of the responding peers, and more votes than the current
    /// address.
    pub fn finish_vote(&mut self, now: Mono, me: SocketAddr) -> Option<AddressChoice> {
        if self.round_ends_at > now {
            return None;
        }
        self.round_ends_at = Mono::FAR;
        let local = self.local.as_ref()?;
        let voted = self.queries.iter().filter(|q| q.votes && !q.reached.is_empty());
        let votes: Vec<&[SocketAddr]> = voted.map(|q| &*q.reached).collect();
        let count = |address: SocketAddr| votes.iter().filter(|reached| reached.contains(&address)).count();
        let others =
            votes.iter().flat_map(|reached| reached.iter()).filter(|&&a| a != me && local.may_advertise(a));
        let best = others.copied().max_by_key(|&address| count(address));
        let (mine, answered) = (count(me), votes.len());
        let choice =
            best.filter(|&a| count(a) > mine && 2 * count(a) > answered).map(|address| AddressChoice {
                address,
                why: format!("{} of {answered} members reach this one there, {mine} at {me}", count(address)),
            });
        if mine > 0 || choice.is_some() {
            self.confirmed_at = Some(now);
        } else {
            // No address was confirmed, so vote again soon.
            self.schedule_vote(now, ROUND_INTERVAL_MIN);
        }
        choice
    }
}

#[cfg(test)]
mod tests;
