//! What the host needs to choose the handshake of a stream (`H3`): the process behind an address, and whether a member that lacks the Noise
//! handshake is running now. Also binds datagrams to their receiver (`H6`).

mod engine;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::member::MemberId;
use crate::rng::Rng;
use crate::time::Mono;
use crate::wire::HEADER_BOUND;

/// An answer to a challenge is valid for this long after the challenge was first sent.
const VALID_FOR: Duration = Duration::from_secs(5);
/// An unanswered challenge is sent again after this.
const REPEAT_AFTER: Duration = Duration::from_millis(200);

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
        let new =
            || Challenge { seq: rng.u32(), expires_at: now + VALID_FOR, repeat_at: now, is_answered: false };
        let challenge = self.challenges.entry(id).or_insert_with(new);
        if challenge.is_answered || now < challenge.repeat_at {
            return (challenge.is_answered, None);
        }
        challenge.repeat_at = now + REPEAT_AFTER;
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
        assert_eq!(handshakes.check(start + REPEAT_AFTER, member, &mut rng), (false, Some(seq)));
        assert!(handshakes.handle_ack(member, seq));
        assert_eq!(handshakes.check(start + REPEAT_AFTER, member, &mut rng), (true, None));
        assert!(
            matches!(handshakes.check(start + VALID_FOR, member, &mut rng), (false, Some(next)) if next != seq)
        );
        assert!(!handshakes.handle_ack(member, seq), "a recorded answer");
    }
}
