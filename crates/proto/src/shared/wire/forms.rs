//! Field encodings that the message table needs in addition to those of `hearsay_base::codec`.

use hearsay_base::codec::*;

use crate::shared::member::NAME_BYTES_MAX;

/// Whether this is a valid member name: 1..=128 bytes of UTF-8 without control characters.
pub fn name_is_valid(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.chars().any(char::is_control)
}

/// Encodes a value padded with zeros to at least `BYTES` bytes.
pub struct Padded<const BYTES: usize>;

impl<'a, T: Field<'a>, const BYTES: usize> Form<'a, T> for Padded<BYTES> {
    fn put(value: &T, out: &mut impl Sink) {
        value.put(out);
        Zeros::put(&BYTES.saturating_sub(value.bytes()), out);
    }
    fn read(r: &mut Reader<'a>) -> Decode<T> {
        let before = r.left();
        let value = T::read(r)?;
        let missing = BYTES.saturating_sub(before - r.left());
        must(Zeros::read(r)? == missing, DecodeError::Padding)?;
        Ok(value)
    }
    fn check(value: &T, limits: &Limits) -> Decode<()> {
        value.check(limits)
    }
}

/// Encodes a count as that number of zero bytes, which extend to the end of the message.
pub struct Zeros;

impl Form<'_, usize> for Zeros {
    fn put(count: &usize, out: &mut impl Sink) {
        (0..*count).for_each(|_| out.u8(0));
    }
    fn read(r: &mut Reader<'_>) -> Decode<usize> {
        let zeros = r.rest();
        must(zeros.iter().all(|byte| *byte == 0), DecodeError::Padding)?;
        Ok(zeros.len())
    }
}
