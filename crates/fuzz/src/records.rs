//! The input format of targets that take several byte strings: `tag u8 | length u16 | bytes`, repeated. Any
//! bytes are a valid input, and the strings stand in it unchanged, so that a coverage-guided fuzzer can
//! mutate them.

use crate::maker::Maker;
use crate::mutate::mutate;

/// The records of an input. The last one may be shorter than it says.
pub(crate) fn records(mut data: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (&[tag, low, high], rest) = data.split_first_chunk()?;
        let (bytes, rest) = rest.split_at(usize::from(u16::from_le_bytes([low, high])).min(rest.len()));
        data = rest;
        Some((tag, bytes))
    })
}

/// Appends a record.
pub(crate) fn put(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    out.push(tag);
    out.extend(length.to_le_bytes());
    out.extend(bytes.iter().take(length.into()));
}

/// Damages the bytes in one of `n` cases.
pub(crate) fn sometimes_damaged(maker: &mut Maker, n: usize, mut bytes: Vec<u8>) -> Vec<u8> {
    if maker.one_in(n) {
        let other = bytes.clone();
        mutate(&mut maker.rng, &mut bytes, &other);
    }
    bytes
}
