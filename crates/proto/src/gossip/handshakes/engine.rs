//! The host's calls for the handshakes of streams.

use std::net::SocketAddr;

use super::{SaltedVerdict, StreamReceiver};
use crate::budget::Class;
use crate::gossip::Gossip;
use crate::member::{HAS_NOISE, MemberId};
use crate::time::Now;
use crate::wire::{self, Framing, Header, Message};

impl Gossip {
    /// The process with this id, as the receiver of a stream.
    pub fn stream_receiver(&self, id: MemberId) -> StreamReceiver {
        StreamReceiver { id, has_noise: self.roster.profile(id).is_none_or(|p| p.revision & HAS_NOISE != 0) }
    }

    /// The process that a stream to this address should reach. Of several records, a live one comes first, and then the newest.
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

    /// Whether a salted stream of this process may be accepted. A record is not enough, because those of dead members are kept for a day: the
    /// process must also answer a PING that no recording can answer.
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

    /// The NOTED frame that answers this frame, if it is an INQUIRY. Changes nothing, so the frame may be a replay.
    pub fn answer_inquiry(&self, now: Now, plain: &[u8]) -> Option<Vec<u8>> {
        let frame = wire::decode(plain, &wire::Limits { value_bytes_max: 0 }, Framing::Frame).ok()?;
        let [Message::Inquiry { .. }] = frame.messages.as_slice() else { return None };
        let mut bytes = Vec::new();
        wire::begin(&Header::new(self.label, self.roster.my_id()), &mut bytes);
        wire::encode_message(&Message::Noted { wall_ms: now.wall.0 }, &mut bytes, Framing::Frame)
            .then_some(bytes)
    }
}
