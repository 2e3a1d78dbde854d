//! Addresses (`J7`, `J8`). [`OwnAddress`] chooses the address of this member, unless the user gave one. [`ObservedAddresses`] knows
//! members that are reached at another address than their record says.
//!
//! The host reports the addresses of its interfaces and proposes one. Other members are then asked where they reach this one. They
//! answer both to the address in its record and to the source of the question, and each answer names the address to which it was sent. An
//! answer that arrives proves that this address works. A question has a random number that only its receiver knows, so nobody can answer
//! for another member.

mod observed;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::rng::Rng;
use crate::time::Mono;
use crate::wire::Message;

pub use observed::{OBSERVED_MAX, ObservedAddresses};

/// How many members are asked in a round, in which they vote on this member's address.
pub const VOTERS: usize = 5;
/// Most questions that wait for answers; when full, the oldest is forgotten.
const QUESTIONS_MAX: usize = 64;
/// Answers count for this long after the question.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// After a member has confirmed the current address, a single other member cannot change it for this long.
const CONFIRMED_TTL: Duration = Duration::from_secs(60);
/// A round begins this long after the first other member is met or the interfaces change.
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(2);
/// Least time between two rounds.
const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Time between two rounds when nothing changes.
const ROUND_INTERVAL: Duration = Duration::from_secs(300);
/// Most questions of unknown senders that are answered in one second (`J6`).
const STRANGERS_PER_SECOND: u32 = 1_000;

/// An address of an interface of this machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Interface {
    pub ip: IpAddr,
    /// How many bits of `ip` are its network's prefix.
    pub prefix: u8,
}

impl Interface {
    /// Whether this address is in the network of the interface.
    pub fn reaches(&self, ip: IpAddr) -> bool {
        let differ = match (self.ip, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        differ >= u32::from(self.prefix)
    }
}

/// What the host knows of this machine's addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Local {
    /// Interfaces by which other machines may reach this one, so without loopback.
    pub interfaces: Vec<Interface>,
    /// The address that the host would choose. It is used until other members say that they reach this one elsewhere.
    pub proposed: SocketAddr,
    /// The reason for this choice, in words for users.
    pub why: String,
    /// Whether it is the address from which datagrams to a seed leave, and not a guess.
    pub by_seed: bool,
    /// Whether the user named the interfaces. Then no address of another interface is used, whatever other members see.
    pub only: bool,
}

impl Local {
    fn has(&self, ip: IpAddr) -> bool {
        self.interfaces.iter().any(|i| i.ip == ip)
    }

    /// Whether this member's record may name this address at all.
    fn admits(&self, to: SocketAddr) -> bool {
        let ip = to.ip();
        if self.has(ip) {
            return to.port() == self.proposed.port();
        }
        let usable = to.port() != 0 && !ip.is_unspecified() && !ip.is_multicast();
        usable && !self.only && (!ip.is_loopback() || self.interfaces.is_empty())
    }
}

/// The address that is chosen for this member's record, and the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AddressChoice {
    pub address: SocketAddr,
    /// The reason in words for users.
    pub why: String,
}

/// A question to another member that waits for answers.
struct Question {
    nonce: u64,
    queried_at: Mono,
    /// Whether its answer counts as a vote of the current round.
    votes: bool,
    /// The addresses at which the asked member's answers have arrived.
    reached: Vec<SocketAddr>,
}

/// Chooses this member's address. Before [`OwnAddress::handle_local`] is called, it is the one that the user gave, and nobody is asked.
pub struct OwnAddress {
    local: Option<Local>,
    questions: Vec<Question>,
    /// When a member last confirmed the current address.
    confirmed_at: Option<Mono>,
    round_ends_at: Mono,
    next_round: Mono,
    last_round_at: Option<Mono>,
    /// The current second, and how many questions of unknown senders were answered in it.
    stranger_answers: (u64, u32),
}

impl Default for OwnAddress {
    /// Keeps the address that the user gave until the host reports its interfaces.
    fn default() -> OwnAddress {
        OwnAddress {
            local: None,
            questions: Vec::new(),
            confirmed_at: None,
            round_ends_at: Mono::FAR,
            next_round: Mono::FAR,
            last_round_at: None,
            stranger_answers: (0, 0),
        }
    }
}

impl OwnAddress {
    /// Whether the host has reported an interface of this machine with this address.
    pub fn has_interface(&self, ip: IpAddr) -> bool {
        self.local.as_ref().is_some_and(|local| local.has(ip))
    }

    /// Takes the host's report of its interfaces. The first time the current address stays. Later it changes only if its interface has
    /// gone, or if no member has confirmed it and datagrams to a seed leave from another address.
    pub fn handle_local(
        &mut self,
        now: Mono,
        local: Local,
        me: SocketAddr,
        alone: bool,
    ) -> Option<AddressChoice> {
        let (proposed, why) = (local.proposed, local.why.clone());
        let Some(before) = self.local.replace(local) else {
            self.next_round = now + FIRST_ROUND_DELAY;
            return Some(AddressChoice { address: me, why });
        };
        if self.local.as_ref()?.interfaces != before.interfaces {
            self.schedule_round(now, FIRST_ROUND_DELAY);
        }
        let local = self.local.as_ref()?;
        // Without any interface nobody can be reached, and the current address will probably work again later.
        let gone = !local.interfaces.is_empty()
            && !local.has(me.ip())
            && (before.has(me.ip()) || me.ip().is_loopback() || self.confirmed_at.is_none());
        let better = alone && local.by_seed && !self.is_confirmed(now);
        if me == proposed || !(gone || better) {
            return None;
        }
        self.confirmed_at = None;
        Some(AddressChoice { address: proposed, why })
    }

    /// Whether this is the address of an interface of this machine, as far as the host has told.
    pub fn is_own(&self, address: SocketAddr) -> bool {
        self.local.as_ref().is_none_or(|local| local.has(address.ip()) || address.ip().is_loopback())
    }

    /// The question to be sent to the member at this address. None if the user gave this member's address. `votes`: it belongs to a round.
    pub fn next_query(&mut self, now: Mono, to: SocketAddr, votes: bool, rng: &mut Rng) -> Option<Message> {
        self.local.as_ref()?;
        if self.questions.len() >= QUESTIONS_MAX {
            self.questions.remove(0);
        }
        let nonce = rng.u64();
        self.questions.push(Question { nonce, queried_at: now, votes, reached: Vec::new() });
        Some(Message::Reach { asks: true, nonce, to })
    }

    /// Takes the answer that a member sent to the address `to` and that arrived. If only that member is known (`alone`), `to` is used at
    /// once unless the current address works. Otherwise the answer is one vote of a round.
    pub fn handle_answer(
        &mut self,
        now: Mono,
        nonce: u64,
        to: SocketAddr,
        me: SocketAddr,
        alone: bool,
    ) -> Option<AddressChoice> {
        let confirmed = self.is_confirmed(now);
        let question = self.questions.iter_mut().find(|q| q.nonce == nonce)?;
        if now.since(question.queried_at) > ANSWER_TIMEOUT || question.reached.len() >= 2 {
            return None;
        }
        let votes = question.votes;
        question.reached.push(to);
        if to == me {
            self.confirmed_at = Some(now);
            return None;
        }
        if !self.local.as_ref()?.admits(to) || votes {
            return None;
        }
        if !alone {
            self.schedule_round(now, FIRST_ROUND_DELAY);
            return None;
        }
        if confirmed {
            return None;
        }
        self.confirmed_at = Some(now);
        Some(AddressChoice { address: to, why: "a member reaches this one there".to_owned() })
    }

    /// Called when a newcomer joins this member while it is alone. If the newcomer sent from the network of another interface, that
    /// interface's address is chosen. This is for members of older versions, which do not answer questions. `claimed` is the address in
    /// the newcomer's record.
    pub fn handle_newcomer(
        &mut self,
        now: Mono,
        from: SocketAddr,
        claimed: SocketAddr,
        me: SocketAddr,
    ) -> Option<AddressChoice> {
        let local = self.local.as_ref().filter(|_| !self.is_confirmed(now))?;
        let near = |i: &&Interface| i.reaches(from.ip());
        let is_near = local.interfaces.iter().filter(near).any(|i| i.ip == me.ip());
        // A newcomer with IPv4 and IPv6 may send by one of them and have an address of the other in its record.
        if is_near || local.has(from.ip()) || from.is_ipv4() != claimed.is_ipv4() {
            return None;
        }
        let ip = local.interfaces.iter().find(near)?.ip;
        let why = format!("{} joins from its network", from.ip());
        Some(AddressChoice { address: SocketAddr::new(ip, local.proposed.port()), why })
    }

    /// Whether one more question of an unknown sender may be answered in this second; counts it.
    pub fn may_answer_stranger(&mut self, now: Mono) -> bool {
        let second = now.0 / 1_000_000_000;
        if self.stranger_answers.0 != second {
            self.stranger_answers = (second, 0);
        }
        self.stranger_answers.1 += 1;
        self.stranger_answers.1 <= STRANGERS_PER_SECOND
    }

    fn is_confirmed(&self, now: Mono) -> bool {
        self.confirmed_at.is_some_and(|at| now.since(at) < CONFIRMED_TTL)
    }

    /// Makes the next round begin after `delay` at the latest, but not within [`ROUND_INTERVAL_MIN`] of the last one.
    fn schedule_round(&mut self, now: Mono, delay: Duration) {
        let earliest = self.last_round_at.map_or(now, |last| last + ROUND_INTERVAL_MIN);
        self.next_round = self.next_round.min((now + delay).max(earliest));
    }

    /// When [`OwnAddress::is_round_due`] or [`OwnAddress::end_round`] has something to do.
    pub fn deadline(&self) -> Mono {
        self.round_ends_at.min(self.next_round)
    }

    /// Returns true once for each round; then [`VOTERS`] members are to be asked with `votes`. Never true for a member that is alone.
    pub fn is_round_due(&mut self, now: Mono, alone: bool) -> bool {
        if self.next_round > now {
            return false;
        }
        self.next_round = now + if alone { ROUND_INTERVAL_MIN } else { ROUND_INTERVAL };
        if alone {
            return false;
        }
        self.questions.retain(|q| !q.votes);
        self.last_round_at = Some(now);
        self.round_ends_at = now + ANSWER_TIMEOUT;
        true
    }

    /// Counts the votes when a round is over. Another address is chosen only if more than half of the answers name it, and more than name
    /// the current one.
    pub fn end_round(&mut self, now: Mono, me: SocketAddr) -> Option<AddressChoice> {
        if self.round_ends_at > now {
            return None;
        }
        self.round_ends_at = Mono::FAR;
        let local = self.local.as_ref()?;
        let voted = self.questions.iter().filter(|q| q.votes && !q.reached.is_empty());
        let votes: Vec<&[SocketAddr]> = voted.map(|q| &*q.reached).collect();
        let count = |address: SocketAddr| votes.iter().filter(|reached| reached.contains(&address)).count();
        let others = votes.iter().flat_map(|reached| reached.iter()).filter(|&&a| a != me && local.admits(a));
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
            // Answers were lost or late, so nothing is decided and another round follows soon.
            self.schedule_round(now, ROUND_INTERVAL_MIN);
        }
        choice
    }
}

#[cfg(test)]
mod tests;
