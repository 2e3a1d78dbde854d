//! Byte-level primitives: a bounds-checked reader, and sinks that store or count bytes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::error::DecodeError;

/// Maximum length of a message's topic in bytes.
pub const TOPIC_BYTES_MAX: usize = 256;

/// A destination for encoded bytes. The same code encodes a message and measures it, so the two cannot
/// disagree.
pub trait Sink {
    fn put(&mut self, bytes: &[u8]);

    #[inline]
    fn u8(&mut self, n: u8) {
        self.put(&[n]);
    }
    #[inline]
    fn u16(&mut self, n: u16) {
        self.put(&n.to_le_bytes());
    }
    #[inline]
    fn u32(&mut self, n: u32) {
        self.put(&n.to_le_bytes());
    }
    #[inline]
    fn u64(&mut self, n: u64) {
        self.put(&n.to_le_bytes());
    }
    fn u48(&mut self, n: u64) {
        let [a, b, c, d, e, f, _, _] = n.to_le_bytes();
        self.put(&[a, b, c, d, e, f]);
    }
    #[inline]
    fn varint(&mut self, mut n: u64) {
        while n >= 0x80 {
            self.u8(n as u8 | 0x80);
            n >>= 7;
        }
        self.u8(n as u8);
    }
    /// Writes a byte of flags, the lowest bit first.
    #[inline]
    fn flags<const N: usize>(&mut self, flags: [bool; N]) {
        self.u8(flags.iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(*flag)));
    }
    /// Writes the length as u8 and then the text. Callers must check that it has at most 255 bytes.
    fn short_text(&mut self, text: &str) {
        self.u8(text.len() as u8);
        self.put(text.as_bytes());
    }
    /// Writes the length as u16 and then the topic. Callers must check it against [`TOPIC_BYTES_MAX`].
    fn topic(&mut self, topic: &str) {
        self.u16(topic.len() as u16);
        self.put(topic.as_bytes());
    }
    fn address(&mut self, address: SocketAddr) {
        match address.ip() {
            IpAddr::V4(ip) => {
                self.u8(4);
                self.put(&ip.octets());
            }
            IpAddr::V6(ip) => {
                self.u8(6);
                self.put(&ip.octets());
            }
        }
        self.u16(address.port());
    }
}

impl Sink for Vec<u8> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// A sink that only counts bytes.
#[derive(Default)]
pub struct Count(pub usize);

impl Sink for Count {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }
}

/// Reads values from the front of a slice. A read beyond its end returns an error.
#[derive(Clone, Copy)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader(bytes)
    }
    #[inline]
    pub fn left(&self) -> usize {
        self.0.len()
    }
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self.0.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(*taken)
    }
    /// Takes all remaining bytes.
    #[inline]
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
    /// Returns an error if bytes are left.
    #[inline]
    pub fn end(&self) -> Result<(), DecodeError> {
        if self.0.is_empty() { Ok(()) } else { Err(DecodeError::Trailing) }
    }
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }
    #[inline]
    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }
    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }
    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }
    pub fn u48(&mut self) -> Result<u64, DecodeError> {
        let [a, b, c, d, e, f] = self.array()?;
        Ok(u64::from_le_bytes([a, b, c, d, e, f, 0, 0]))
    }
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Enumeration),
        }
    }
    /// Reads a byte of flags, the lowest bit first. The other bits must be 0.
    pub fn flags<const N: usize>(&mut self) -> Result<[bool; N], DecodeError> {
        let bits = self.u8()?;
        if u32::from(bits) >> N != 0 {
            return Err(DecodeError::Flags);
        }
        Ok(std::array::from_fn(|n| bits >> n & 1 == 1))
    }
    /// Reads an unsigned LEB128 number. It must be as short as possible and fit 64 bits.
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut n = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if (bits << shift) >> shift != bits {
                return Err(DecodeError::Varint);
            }
            n |= bits << shift;
            if byte < 0x80 {
                return if byte == 0 && shift > 0 { Err(DecodeError::Varint) } else { Ok(n) };
            }
        }
        Err(DecodeError::Varint)
    }
    pub fn text(bytes: &'a [u8]) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(bytes).map_err(|_| DecodeError::Utf8)
    }
    /// Reads a string with a u8 length prefix.
    pub fn short_text(&mut self) -> Result<&'a str, DecodeError> {
        let length = usize::from(self.u8()?);
        Reader::text(self.take(length)?)
    }
    /// Reads a topic with a u16 length prefix.
    pub fn topic(&mut self) -> Result<&'a str, DecodeError> {
        let length = usize::from(self.u16()?);
        if length > TOPIC_BYTES_MAX {
            return Err(DecodeError::Length);
        }
        Reader::text(self.take(length)?)
    }
    pub fn address(&mut self) -> Result<SocketAddr, DecodeError> {
        let ip = match self.u8()? {
            4 => IpAddr::V4(Ipv4Addr::from(self.array::<4>()?)),
            6 => IpAddr::V6(Ipv6Addr::from(self.array::<16>()?)),
            _ => return Err(DecodeError::Address),
        };
        Ok(SocketAddr::new(ip, self.u16()?))
    }
}
