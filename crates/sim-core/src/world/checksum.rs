//! What simulated members use in place of a cipher.

use hearsay_messages::{ChunkName, Seal};

/// Adds a checksum to messages in place of encryption, so that damage is noticed.
pub(super) struct Checksum;

fn checksum(name: &ChunkName, text: &[u8]) -> [u8; 8] {
    let seed = name.sender.0 ^ name.first.rotate_left(17) ^ u64::from(name.count);
    text.iter().fold(seed, |sum, byte| sum.rotate_left(5) ^ u64::from(*byte)).to_le_bytes()
}

impl Seal for Checksum {
    fn seal(&self, name: &ChunkName, text: &mut Vec<u8>) {
        let sum = checksum(name, text);
        text.extend_from_slice(&sum);
    }

    fn open<'a>(&self, name: &ChunkName, sealed: &'a [u8], _: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        let (text, found) = sealed.split_last_chunk::<8>()?;
        (*found == checksum(name, text)).then_some(text)
    }
}
