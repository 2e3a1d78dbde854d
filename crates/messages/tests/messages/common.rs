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
