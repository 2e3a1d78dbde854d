//! The host's calls for the handshakes of streams.

use std::net::SocketAddr;

use hearsay_locks::Body;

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

    /// The process to which the datagram of this message is bound. Grants, acknowledgements and answers refer to numbers that only their
    /// receiver has chosen, so a replay would mislead another member. Heartbeats and the like stay unbound, because they also find the
    /// process that has replaced their receiver.
    pub(crate) fn binding(&self, to: MemberId, message: &Message) -> Option<MemberId> {
        let is_personal = match message {
            Message::Locks(locks) => !matches!(locks.body, Body::Ask { .. } | Body::Term(_) | Body::Known),
            Message::Done { .. } | Message::Answer { .. } | Message::Leaving(_) | Message::Seen(_) => true,
            _ => false,
        };
        let has_noise = |id| self.roster.profile(id).is_some_and(|p| p.revision & HAS_NOISE != 0);
        (is_personal && has_noise(to) && has_noise(self.roster.my_id())).then_some(to)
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
