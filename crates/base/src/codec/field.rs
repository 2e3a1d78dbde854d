//! Traits for encoding, decoding and validating values: [`Field`] for a type's default encoding, and [`Form`]
//! for alternatives such as length prefixes.

use std::net::SocketAddr;
use std::sync::Arc;

use super::bytes::{Count, Reader, Sink};
use super::error::DecodeError;

/// The result of decoding or validating a value.
pub type Decode<T> = Result<T, DecodeError>;

/// Turns a condition into a validation result.
///
/// # Errors
/// Returns `error` unless `holds` is true.
pub fn must(holds: bool, error: DecodeError) -> Decode<()> {
    if holds { Ok(()) } else { Err(error) }
}

/// The receiver's limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Maximum size of a value or payload in bytes (`limits.valueBytesMax`).
    pub value_bytes_max: usize,
}

/// A type with a default wire encoding. `'a` is the lifetime of the input that it is decoded from.
pub trait Field<'a>: Sized {
    fn put(&self, out: &mut impl Sink);

    /// Reads the value without checking its limits.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid encoding.
    fn read(r: &mut Reader<'a>) -> Decode<Self>;

    /// Validates the value against its limits. Both the encoder and the decoder call it.
    ///
    /// # Errors
    /// [`DecodeError`] if a limit is exceeded.
    fn check(&self, _limits: &Limits) -> Decode<()> {
        Ok(())
    }

    /// How many bytes [`Field::put`] writes.
    fn bytes(&self) -> usize {
        let mut count = Count::default();
        self.put(&mut count);
        count.0
    }
}

/// An alternative encoding for values of type `T`. The methods mirror those of [`Field`].
pub trait Form<'a, T> {
    fn put(value: &T, out: &mut impl Sink);
    /// # Errors
    /// As [`Field::read`].
    fn read(r: &mut Reader<'a>) -> Decode<T>;
    /// # Errors
    /// As [`Field::check`].
    fn check(_value: &T, _limits: &Limits) -> Decode<()> {
        Ok(())
    }
}

/// Decodes and validates a value that spans all of `bytes`.
///
/// # Errors
/// [`DecodeError`] if it is malformed, or if bytes are left.
pub fn read_whole<'a, T: Field<'a>>(bytes: &'a [u8]) -> Decode<T> {
    let mut r = Reader::new(bytes);
    let value = T::read(&mut r)?;
    r.end()?;
    value.check(&Limits { value_bytes_max: usize::MAX })?;
    Ok(value)
}

/// The field list that `messages!` and `layout!` generate alongside a [`Field`] implementation. An enum's
/// variant number is encoded first.
pub trait Layout<'a>: Sized {
    /// The list of fields, for the documentation.
    const ROWS: &'static [Row];

    /// The metrics label of the variant with this number; empty if it has none.
    fn label(number: u8) -> &'static str;
    fn number(&self) -> u8;
    fn put_fields(&self, out: &mut impl Sink);
    /// Returns None if no variant has this number.
    ///
    /// # Errors
    /// As [`Field::read`].
    fn read_fields(number: u8, r: &mut Reader<'a>) -> Decode<Option<Self>>;
}

/// One message or struct in the documentation.
pub struct Row {
    pub number: u8,
    pub name: &'static str,
    pub fields: &'static str,
    pub purpose: &'static str,
}

/// The default form, which uses the type's [`Field`] implementation.
pub struct Plain;
/// A list or text up to the end of the message, of at most `MAX` elements or bytes.
pub struct Rest<const MAX: usize = { usize::MAX }>;
/// A reserved flags byte, then a list or text as in [`Rest`].
pub struct Flagged<const MAX: usize = { usize::MAX }>;
/// The length as u8, then at most `MAX` elements or bytes.
pub struct U8<const MAX: usize = 255>;
/// The length as u16, then at most `MAX` elements or bytes.
pub struct U16<const MAX: usize = 65_535>;
/// The length as varint, then at most `MAX` elements or bytes. A number in this form is itself a varint.
pub struct Varint<const MAX: usize = { usize::MAX }>;
/// Text or bytes up to the end of the message, no longer than the receiver's limit for values.
pub struct Payload;
/// A trailing `Option`, which is present if exactly `BYTES` bytes of the message remain.
pub struct Last<const BYTES: usize>;
/// An `Option`: a presence byte, then the value in the form `F` if it is present.
pub struct Maybe<F = Plain>(F);
/// A number of at most `MAX`, as u64.
pub struct Max<const MAX: u64>;
/// A number below 2^48, in six bytes.
pub struct U48;

impl<'a, T: Field<'a>> Form<'a, T> for Plain {
    fn put(value: &T, out: &mut impl Sink) {
        value.put(out);
    }
    fn read(r: &mut Reader<'a>) -> Decode<T> {
        T::read(r)
    }
    fn check(value: &T, limits: &Limits) -> Decode<()> {
        value.check(limits)
    }
}

/// A form that encodes the length of a list or text.
pub trait Length {
    const MAX: usize;
    fn put_length(length: usize, out: &mut impl Sink);
    /// Returns `None` if the list extends to the end of the input.
    ///
    /// # Errors
    /// [`DecodeError`] if the length is missing or malformed.
    fn read_length(r: &mut Reader<'_>) -> Decode<Option<usize>>;

    /// # Errors
    /// [`DecodeError::Length`] if a list or text of this length is too long.
    fn check_length(length: usize) -> Decode<()> {
        must(length <= Self::MAX, DecodeError::Length)
    }
}

macro_rules! lengths {
    ($($Form:ident: $length:ident, $out:ident => $put:expr, $r:ident => $read:expr;)*) => {
        $(impl<const LENGTH_MAX: usize> Length for $Form<LENGTH_MAX> {
            const MAX: usize = LENGTH_MAX;
            fn put_length($length: usize, $out: &mut impl Sink) {
                $put
            }
            fn read_length($r: &mut Reader<'_>) -> Decode<Option<usize>> {
                $read
            }
        })*
    };
}

lengths! {
    Rest: _length, _out => {}, _r => Ok(None);
    Flagged: _length, out => out.flags([]), r => r.flags::<0>().map(|_| None);
    U8: length, out => out.u8(length as u8), r => Ok(Some(r.u8()?.into()));
    U16: length, out => out.u16(length as u16), r => Ok(Some(r.u16()?.into()));
    Varint: length, out => out.varint(length as u64), r => Ok(Some(usize::try_from(r.varint()?).unwrap_or(usize::MAX)));
}

impl<'a, T: Field<'a>, L: Length> Form<'a, Vec<T>> for L {
    fn put(list: &Vec<T>, out: &mut impl Sink) {
        L::put_length(list.len(), out);
        list.iter().for_each(|element| element.put(out));
    }
    fn read(r: &mut Reader<'a>) -> Decode<Vec<T>> {
        let length = L::read_length(r)?;
        let mut list = Vec::new();
        while length.map_or(!r.is_empty(), |length| list.len() < length) {
            let before = r.left();
            let element = T::read(r)?;
            if list.len() == list.capacity() {
                // Reserve only as many elements as the remaining input can hold, because the declared length
                // is untrusted.
                let fit = 1 + r.left() / (before - r.left()).max(1);
                list.reserve_exact(length.map_or(fit, |length| fit.min(length - list.len())));
            }
            list.push(element);
        }
        Ok(list)
    }
    fn check(list: &Vec<T>, limits: &Limits) -> Decode<()> {
        L::check_length(list.len())?;
        list.iter().try_for_each(|element| element.check(limits))
    }
}

/// A string or byte slice, which is encoded as its raw bytes.
pub trait ByteString<'a>: Sized {
    fn as_wire_bytes(&self) -> &[u8];
    /// # Errors
    /// [`DecodeError::Utf8`] if a string is not valid UTF-8.
    fn from_wire_bytes(bytes: &'a [u8]) -> Decode<Self>;
}

macro_rules! byte_strings {
    ($($Type:ty: $this:ident => $bytes:expr, $from:ident => $value:expr;)*) => {
        $(impl<'a> ByteString<'a> for $Type {
            fn as_wire_bytes(&self) -> &[u8] {
                let $this = self;
                $bytes
            }
            fn from_wire_bytes($from: &'a [u8]) -> Decode<Self> {
                $value
            }
        })*
    };
}

byte_strings! {
    &'a [u8]: value => value, bytes => Ok(bytes);
    Arc<[u8]>: value => value, bytes => Ok(bytes.into());
    &'a str: value => value.as_bytes(), bytes => Reader::text(bytes);
    Arc<str>: value => value.as_bytes(), bytes => Reader::text(bytes).map(Arc::from);
    String: value => value.as_bytes(), bytes => Reader::text(bytes).map(String::from);
}

impl<'a, T: ByteString<'a>, L: Length> Form<'a, T> for L {
    fn put(value: &T, out: &mut impl Sink) {
        L::put_length(value.as_wire_bytes().len(), out);
        out.put(value.as_wire_bytes());
    }
    fn read(r: &mut Reader<'a>) -> Decode<T> {
        let length = L::read_length(r)?.unwrap_or(r.left());
        T::from_wire_bytes(r.take(length)?)
    }
    fn check(value: &T, _limits: &Limits) -> Decode<()> {
        L::check_length(value.as_wire_bytes().len())
    }
}

impl<'a, T: ByteString<'a>> Form<'a, T> for Payload {
    fn put(value: &T, out: &mut impl Sink) {
        out.put(value.as_wire_bytes());
    }
    fn read(r: &mut Reader<'a>) -> Decode<T> {
        T::from_wire_bytes(r.rest())
    }
    fn check(value: &T, limits: &Limits) -> Decode<()> {
        must(value.as_wire_bytes().len() <= limits.value_bytes_max, DecodeError::Value)
    }
}

impl Form<'_, u64> for Varint {
    fn put(value: &u64, out: &mut impl Sink) {
        out.varint(*value);
    }
    fn read(r: &mut Reader<'_>) -> Decode<u64> {
        r.varint()
    }
}

impl Form<'_, u64> for U48 {
    fn put(value: &u64, out: &mut impl Sink) {
        out.u48(*value);
    }
    fn read(r: &mut Reader<'_>) -> Decode<u64> {
        r.u48()
    }
    fn check(value: &u64, _limits: &Limits) -> Decode<()> {
        must(value >> 48 == 0, DecodeError::Number)
    }
}

impl<const MAX: u64> Form<'_, u64> for Max<MAX> {
    fn put(value: &u64, out: &mut impl Sink) {
        out.u64(*value);
    }
    fn read(r: &mut Reader<'_>) -> Decode<u64> {
        r.u64()
    }
    fn check(value: &u64, _limits: &Limits) -> Decode<()> {
        must(*value <= MAX, DecodeError::Number)
    }
}

impl<'a, T: Field<'a>, const BYTES: usize> Form<'a, Option<T>> for Last<BYTES> {
    fn put(value: &Option<T>, out: &mut impl Sink) {
        value.iter().for_each(|value| value.put(out));
    }
    fn read(r: &mut Reader<'a>) -> Decode<Option<T>> {
        if r.left() == BYTES { T::read(r).map(Some) } else { Ok(None) }
    }
    fn check(value: &Option<T>, limits: &Limits) -> Decode<()> {
        value.iter().try_for_each(|value| value.check(limits))
    }
}

impl<'a, T, F: Form<'a, T>> Form<'a, Option<T>> for Maybe<F> {
    fn put(value: &Option<T>, out: &mut impl Sink) {
        value.is_some().put(out);
        value.iter().for_each(|value| F::put(value, out));
    }
    fn read(r: &mut Reader<'a>) -> Decode<Option<T>> {
        if r.bool()? { F::read(r).map(Some) } else { Ok(None) }
    }
    fn check(value: &Option<T>, limits: &Limits) -> Decode<()> {
        value.iter().try_for_each(|value| F::check(value, limits))
    }
}

/// Implements [`Field`] for types that need no validation.
macro_rules! simple {
    ($($Type:ty: $value:ident, $out:ident => $put:expr, $r:ident => $read:expr;)*) => {
        $(impl Field<'_> for $Type {
            #[inline]
            fn put(&self, $out: &mut impl Sink) {
                let $value = self;
                $put;
            }
            #[inline]
            fn read($r: &mut Reader<'_>) -> Decode<Self> {
                $read
            }
        })*
    };
}

simple! {
    u8: n, out => out.u8(*n), r => r.u8();
    u16: n, out => out.u16(*n), r => r.u16();
    u32: n, out => out.u32(*n), r => r.u32();
    u64: n, out => out.u64(*n), r => r.u64();
    u128: n, out => out.put(&n.to_le_bytes()), r => r.array().map(u128::from_le_bytes);
    bool: is_true, out => out.u8(u8::from(*is_true)), r => r.bool();
    SocketAddr: address, out => out.address(*address), r => r.address();
}

impl<const N: usize> Field<'_> for [u32; N] {
    fn put(&self, out: &mut impl Sink) {
        self.iter().for_each(|number| out.u32(*number));
    }
    fn read(r: &mut Reader<'_>) -> Decode<[u32; N]> {
        let mut numbers = [0; N];
        for (number, bytes) in numbers.iter_mut().zip(r.take(4 * N)?.as_chunks().0) {
            *number = u32::from_le_bytes(*bytes);
        }
        Ok(numbers)
    }
}

impl<'a, A: Field<'a>, B: Field<'a>> Field<'a> for (A, B) {
    fn put(&self, out: &mut impl Sink) {
        <(Plain, Plain)>::put(self, out);
    }
    fn read(r: &mut Reader<'a>) -> Decode<(A, B)> {
        <(Plain, Plain)>::read(r)
    }
    fn check(&self, limits: &Limits) -> Decode<()> {
        <(Plain, Plain)>::check(self, limits)
    }
}

impl<'a, A, B, F: Form<'a, A>, G: Form<'a, B>> Form<'a, (A, B)> for (F, G) {
    fn put((a, b): &(A, B), out: &mut impl Sink) {
        F::put(a, out);
        G::put(b, out);
    }
    fn read(r: &mut Reader<'a>) -> Decode<(A, B)> {
        Ok((F::read(r)?, G::read(r)?))
    }
    fn check((a, b): &(A, B), limits: &Limits) -> Decode<()> {
        F::check(a, limits)?;
        G::check(b, limits)
    }
}

/// Implements [`Field`] for smart pointers, which are encoded like their contents.
macro_rules! pointers {
    ($($Pointer:ident)*) => {
        $(impl<'a, T: Field<'a>> Field<'a> for $Pointer<T> {
            fn put(&self, out: &mut impl Sink) {
                T::put(self, out);
            }
            fn read(r: &mut Reader<'a>) -> Decode<$Pointer<T>> {
                T::read(r).map($Pointer::new)
            }
            fn check(&self, limits: &Limits) -> Decode<()> {
                T::check(self, limits)
            }
        })*
    };
}

pointers! { Arc Box }
