//! The unencrypted header that starts every stream.
//!
//! ```text
//! Noise handshake    kind u8 | 1 u8      | label hash u16 | port u16 | sender id u64 | receiver id u64 | counter u64
//! salted handshake   kind u8 | 0 u8      | label hash u16 | port u16 | sender id u64 | salt 16
//! ```

/// Length of the unencrypted header (the preamble) that starts every stream.
pub(crate) const PREAMBLE_BYTES: usize = 30;

/// The first byte of a preamble encodes the stream's purpose and its handshake.
const GOSSIP_SALTED: u8 = 1;
const GOSSIP_NOISE: u8 = 2;
const MESSAGES_SALTED: u8 = 0xb5;
const MESSAGES_NOISE: u8 = 0xb8;

/// What a stream carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    Gossip,
    Messages,
}

impl Purpose {
    /// The purpose that a preamble's first byte encodes, or `None` for an unknown byte.
    pub(crate) fn of(first: u8) -> Option<Purpose> {
        match first {
            GOSSIP_SALTED | GOSSIP_NOISE => Some(Purpose::Gossip),
            MESSAGES_SALTED | MESSAGES_NOISE => Some(Purpose::Messages),
            _ => None,
        }
    }
}

/// The handshake that a preamble starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Handshake {
    /// An encrypted handshake. `receiver` is 0 if the connecting member does not know which member has the
    /// address. `counter` numbers the connecting member's handshakes, to detect replays.
    Noise { receiver: u64, counter: u64 },
    /// For clusters without keys. The salt is part of the wire format, but receivers ignore it.
    Salted { salt: [u8; 16] },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Preamble {
    pub(crate) purpose: Purpose,
    pub(super) label: u16,
    /// The port that the sender listens on, as opposed to the connection's source port.
    pub(crate) port: u16,
    pub(crate) id: u64,
    pub(super) handshake: Handshake,
}

impl Preamble {
    /// Whether the sender has cluster keys.
    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.handshake, Handshake::Noise { .. })
    }

    pub(crate) fn encode(&self) -> [u8; PREAMBLE_BYTES] {
        let (kinds, rest) = match self.handshake {
            Handshake::Noise { receiver, counter } => (
                [GOSSIP_NOISE, MESSAGES_NOISE],
                (u128::from(counter) << 64 | u128::from(receiver)).to_le_bytes(),
            ),
            Handshake::Salted { salt } => ([GOSSIP_SALTED, MESSAGES_SALTED], salt),
        };
        let kind = if self.purpose == Purpose::Gossip { kinds[0] } else { kinds[1] };
        let mut bytes = [0; PREAMBLE_BYTES];
        let fields = [kind, u8::from(self.is_sealed())]
            .into_iter()
            .chain(self.label.to_le_bytes())
            .chain(self.port.to_le_bytes())
            .chain(self.id.to_le_bytes())
            .chain(rest);
        bytes.iter_mut().zip(fields).for_each(|(to, from)| *to = from);
        bytes
    }

    /// Returns `None` if the preamble is malformed or has an unknown kind.
    pub(crate) fn decode(bytes: &[u8; PREAMBLE_BYTES]) -> Option<Preamble> {
        let [kind, sealed, l0, l1, p0, p1, rest @ ..] = bytes;
        let (id, rest) = rest.split_first_chunk()?;
        let handshake = match (*kind, *sealed) {
            (GOSSIP_NOISE | MESSAGES_NOISE, 1) => Handshake::Noise {
                receiver: u64::from_le_bytes(*rest.first_chunk()?),
                counter: u64::from_le_bytes(*rest.last_chunk()?),
            },
            (GOSSIP_SALTED | MESSAGES_SALTED, 0) => Handshake::Salted { salt: rest.try_into().ok()? },
            _ => return None,
        };
        Some(Preamble {
            purpose: Purpose::of(*kind)?,
            label: u16::from_le_bytes([*l0, *l1]),
            port: u16::from_le_bytes([*p0, *p1]),
            id: u64::from_le_bytes(*id),
            handshake,
        })
    }
}
