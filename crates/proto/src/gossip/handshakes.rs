//! What the host needs to choose the handshake of a stream (`H3`): the process behind an address, and whether
//! a member that lacks the Noise handshake is running now. Also binds datagrams to their receiver (`H6`).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_locks::Body;

use super::Gossip;
use crate::budget::Class;
use crate::member::{HAS_NOISE, MemberId};
use crate::rng::Rng;
use crate::time::{Mono, Now};
use crate::wire::{self, Framing, HEADER_BOUND, Header, Message};

/// An answer to a challenge is valid for this long after the challenge was first sent.
const CHALLENGE_TTL: Duration = Duration::from_secs(5);
/// An unanswered challenge is sent again after this.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The process to which a stream is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StreamReceiver {
    /// [`MemberId::NONE`] if no member is known at the address.
    pub id: MemberId,
    /// False only if the record of the process lacks [`HAS_NOISE`](crate::member::HAS_NOISE).
    pub has_noise: bool,
}

/// Whether the host may accept the salted handshake from a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaltedVerdict {
    Accept,
    /// The process has the Noise handshake, so it opens no salted stream to a member that has it too.
    Reject,
    /// A challenge was queued: poll the outputs, and check again.
    Challenged,
    /// The record of the process, or its answer, has not arrived yet: check again.
    Wait,
}

/// A PING with a random sequence number.
struct Challenge {
    seq: u32,
    expires_at: Mono,
    repeat_at: Mono,
    is_answered: bool,
}

#[derive(Default)]
pub(crate) struct Handshakes {
    /// At most one for each member in the roster.
    challenges: BTreeMap<MemberId, Challenge>,
    /// The source of the latest pull. A seed may be reached at another address than its record has.
    pub(crate) pull_source: Option<(MemberId, SocketAddr)>,
}

impl Handshakes {
    /// Whether the member has answered recently, and the sequence number of a PING to send now.
    fn check(&mut self, now: Mono, id: MemberId, rng: &mut Rng) -> (bool, Option<u32>) {
        self.challenges.retain(|_, challenge| now < challenge.expires_at);
        let new = || Challenge {
            seq: rng.u32(),
            expires_at: now + CHALLENGE_TTL,
            repeat_at: now,
            is_answered: false,
        };
        let challenge = self.challenges.entry(id).or_insert_with(new);
        if challenge.is_answered || now < challenge.repeat_at {
            return (challenge.is_answered, None);
        }
        challenge.repeat_at = now + RETRY_DELAY;
        (false, Some(challenge.seq))
    }

    /// ACK: returns false if it answers no challenge.
    pub(crate) fn handle_ack(&mut self, from: MemberId, seq: u32) -> bool {
        let challenge = self.challenges.get_mut(&from).filter(|challenge| challenge.seq == seq);
        challenge.map(|challenge| challenge.is_answered = true).is_some()
    }
}

/// This plain datagram, marked so that the host authenticates it for one process.
pub(crate) fn bind(plain: &[u8], to: MemberId) -> Option<Arc<[u8]>> {
    let [version, flags, rest @ ..] = plain else { return None };
    Some([&[*version, flags | HEADER_BOUND], rest, &to.0.to_le_bytes()].concat().into())
}

impl Gossip {
    /// The process with this id, as the receiver of a stream.
    pub fn stream_receiver(&self, id: MemberId) -> StreamReceiver {
        StreamReceiver { id, has_noise: self.roster.profile(id).is_none_or(|p| p.revision & HAS_NOISE != 0) }
    }

    /// The process that a stream to this address should reach. Of several records, a live one comes first,
    /// and then the newest.
    pub fn stream_receiver_at(&self, to: SocketAddr) -> StreamReceiver {
        let records = self.roster.iter().map(|member| (member.id(), member.address()));
        let there = records.chain(self.handshakes.pull_source).filter(|&(id, address)| {
            id != self.roster.my_id()
                && address.port() == to.port()
                && self.observed_addresses.stream_to(address) == to
        });
        let rank =
            |id: &MemberId| (self.roster.is_living(*id), self.roster.profile(*id).map(|p| p.generation));
        self.stream_receiver(there.map(|(id, _)| id).max_by_key(rank).unwrap_or(MemberId::NONE))
    }

    /// Whether a salted stream of this process may be accepted. A record is not enough, because those of dead
    /// members are kept for a day: the process must also answer a PING that no recording can answer.
    pub fn check_salted(&mut self, now: Now, id: MemberId) -> SaltedVerdict {
        let Some(profile) = self.roster.profile(id) else { return SaltedVerdict::Wait };
        if profile.revision & HAS_NOISE != 0 {
            return SaltedVerdict::Reject;
        }
        match self.handshakes.check(now.mono, id, &mut self.rng) {
            (true, _) => SaltedVerdict::Accept,
            (false, None) => SaltedVerdict::Wait,
            (false, Some(seq)) => {
                self.post(id, Message::Ping { seq, origin: None }, Class::Detector);
                SaltedVerdict::Challenged
            }
        }
    }

    /// The process to which the datagram of this message is bound. Grants, acknowledgements and answers refer
    /// to numbers that only their receiver has chosen, so a replay would mislead another member. Heartbeats
    /// and the like stay unbound, because they also find the process that has replaced their receiver.
    pub(crate) fn binding(&self, to: MemberId, message: &Message) -> Option<MemberId> {
        let is_personal = match message {
            Message::Locks(locks) => !matches!(locks.body, Body::Ask { .. } | Body::Term(_) | Body::Known),
            Message::Done { .. } | Message::Answer { .. } | Message::Leaving(_) | Message::Seen(_) => true,
            _ => false,
        };
        let has_noise = |id| self.roster.profile(id).is_some_and(|p| p.revision & HAS_NOISE != 0);
        (is_personal && has_noise(to) && has_noise(self.roster.my_id())).then_some(to)
    }

    /// The NOTED frame that answers this frame, if it is an INQUIRY. Changes nothing, so the frame may be a
    /// replay.
    pub fn answer_inquiry(&self, now: Now, plain: &[u8]) -> Option<Vec<u8>> {
        let frame = wire::decode(plain, &wire::Limits { value_bytes_max: 0 }, Framing::Frame).ok()?;
        let [Message::Inquiry { .. }] = frame.messages.as_slice() else { return None };
        let mut bytes = Vec::new();
        wire::begin(&Header::new(self.label, self.roster.my_id()), &mut bytes);
        wire::encode_message(&Message::Noted { wall_ms: now.wall.0 }, &mut bytes, Framing::Frame)
            .then_some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_answer_to_the_current_challenge_counts() {
        let (mut handshakes, mut rng) = (Handshakes::default(), Rng::from_number(1));
        let (member, start) = (MemberId(7), Mono(0));
        let (false, Some(seq)) = handshakes.check(start, member, &mut rng) else { panic!("no challenge") };
        assert!(!handshakes.handle_ack(member, seq ^ 1) && !handshakes.handle_ack(MemberId(8), seq));
        assert_eq!(handshakes.check(start, member, &mut rng), (false, None));
        assert_eq!(handshakes.check(start + RETRY_DELAY, member, &mut rng), (false, Some(seq)));
        assert!(handshakes.handle_ack(member, seq));
        assert_eq!(handshakes.check(start + RETRY_DELAY, member, &mut rng), (true, None));
        assert!(
            matches!(handshakes.check(start + CHALLENGE_TTL, member, &mut rng), (false, Some(next)) if next != seq)
        );
        assert!(!handshakes.handle_ack(member, seq), "a recorded answer");
    }
}
