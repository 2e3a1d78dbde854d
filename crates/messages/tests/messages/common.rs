//! Shared test fixtures.

use hearsay_messages::{ChunkName, Seal};

/// A [`Seal`] that does not encrypt.
pub struct Plain;

impl Seal for Plain {
    fn seal(&self, _: &ChunkName, _: &mut Vec<u8>) {}
    fn open<'a>(&self, _: &ChunkName, sealed: &'a [u8], _: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        Some(sealed)
    }
}

/// Like [`Plain`], but cannot decrypt the chunk that starts at message 1.
pub struct MissingKey;

impl Seal for MissingKey {
    fn seal(&self, _: &ChunkName, _: &mut Vec<u8>) {}
    fn open<'a>(&self, name: &ChunkName, sealed: &'a [u8], _: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        (name.first != 1).then_some(sealed)
    }
    fn is_verified(&self, _: &ChunkName) -> bool {
        true
    }
}
