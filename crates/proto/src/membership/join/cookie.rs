//! Stateless cookies that verify a joining member's address, and rate limits for responses to unknown senders
//! (`J6`).

use std::net::{IpAddr, SocketAddr};

use crate::bucket::Bucket;
use crate::rng::Rng;
use crate::shared::budget::BURST_BYTES;
use crate::shared::member::MemberId;
use crate::time::Mono;

const CHALLENGES_PER_SECOND: f64 = 1_000.0;
/// Minimum burst size of the rate limit on handshake responses. It fits the largest WELCOME plus a CHALLENGE.
const BURST_BYTES_MIN: f64 = 3_000.0;
const MINUTE_NS: u64 = 60_000_000_000;

/// Issues and verifies cookies. A cookie is a hash of the address, member ID and current minute, keyed with a
/// per-process secret.
pub(super) struct Cookies {
    secret: [u8; 32],
}

impl Cookies {
    pub(super) fn new(rng: &mut Rng) -> Cookies {
        let mut secret = [0; 32];
        rng.fill(&mut secret);
        Cookies { secret }
    }

    fn compute(&self, minute: u64, address: SocketAddr, id: MemberId) -> u64 {
        let mut bytes = Vec::with_capacity(40);
        match address.ip() {
            IpAddr::V4(ip) => bytes.extend_from_slice(&ip.octets()),
            IpAddr::V6(ip) => bytes.extend_from_slice(&ip.octets()),
        }
        bytes.extend_from_slice(&address.port().to_le_bytes());
        bytes.extend_from_slice(&id.0.to_le_bytes());
        bytes.extend_from_slice(&minute.to_le_bytes());
        let hash = blake3::keyed_hash(&self.secret, &bytes);
        let mut word = [0u8; 8];
        word.copy_from_slice(&hash.as_bytes()[..8]);
        u64::from_le_bytes(word).max(1)
    }

    /// Issues the cookie for an address and ID. Never 0, which means "no cookie".
    pub(super) fn issue(&self, now: Mono, address: SocketAddr, id: MemberId) -> u64 {
        self.compute(now.0 / MINUTE_NS, address, id)
    }

    /// A sequence number for pings that differs for each address.
    pub(super) fn ping_seq(&self, address: SocketAddr) -> u32 {
        self.compute(u64::MAX, address, MemberId::NONE) as u32
    }

    /// Whether `cookie` was issued for this address and ID in the current or previous minute.
    pub(super) fn check(&self, now: Mono, cookie: u64, address: SocketAddr, id: MemberId) -> bool {
        let minute = now.0 / MINUTE_NS;
        cookie != 0
            && (cookie == self.compute(minute, address, id)
                || minute > 0 && cookie == self.compute(minute - 1, address, id))
    }
}

/// Rate limits for handshake responses, which bypass the bandwidth budget.
///
/// Allows 1,000 CHALLENGEs per second, and half of the bandwidth for CHALLENGEs and WELCOMEs together. The
/// burst size is 100 ms of that rate, clamped between [`BURST_BYTES_MIN`] and [`BURST_BYTES`]. A joining
/// member that gets no response retries.
pub(super) struct ResponseLimit {
    bytes: Bucket,
    challenges: Bucket,
}

impl ResponseLimit {
    pub(super) fn new(bytes_per_second_max: u64, now: Mono) -> ResponseLimit {
        let bytes_per_second = bytes_per_second_max as f64 / 2.0;
        let burst_bytes = (bytes_per_second / 10.0).clamp(BURST_BYTES_MIN, BURST_BYTES);
        ResponseLimit {
            bytes: Bucket::new(bytes_per_second, burst_bytes, now),
            challenges: Bucket::new(CHALLENGES_PER_SECOND, CHALLENGES_PER_SECOND / 4.0, now),
        }
    }

    /// Returns whether the rate limits allow a response of `bytes` bytes, and if so charges it. `challenge`
    /// is true for a CHALLENGE and false for a WELCOME.
    pub(super) fn allow(&mut self, now: Mono, bytes: usize, challenge: bool) -> bool {
        let (bytes_left, challenges_left) = (self.bytes.fill(now), self.challenges.fill(now));
        if bytes_left < bytes as f64 || challenge && challenges_left < 1.0 {
            return false;
        }
        self.bytes.left -= bytes as f64;
        self.challenges.left -= f64::from(u8::from(challenge));
        true
    }
}
