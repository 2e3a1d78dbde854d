//! Allocation-free conversions for the strings that every write passes to and from JavaScript.

use hearsay_proto::output::Written;
use napi::bindgen_prelude::{FromNapiValue, ToNapiValue, sys};
use napi::check_status;

/// Maximum bytes that Node-API leaves unused when it truncates a string: three for a partial character, and
/// the terminator.
const UNUSED_BYTES_MAX: usize = 4;

/// A string argument as UTF-8. A string that fits into `N` bytes is copied inline in one pass, whereas
/// `String` measures it first and allocates.
pub enum Text<const N: usize> {
    Short([u8; N], usize),
    Long(String),
}

impl<const N: usize> Text<N> {
    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Text::Short(bytes, len) => bytes.get(..*len).unwrap_or_default(),
            Text::Long(text) => text.as_bytes(),
        }
    }
}

impl<const N: usize> FromNapiValue for Text<N> {
    unsafe fn from_napi_value(env: sys::napi_env, value: sys::napi_value) -> napi::Result<Text<N>> {
        let (mut bytes, mut len) = ([0; N], 0);
        // SAFETY: the caller guarantees that `env` and `value` belong to the current call, and Node-API
        // writes at most `N` bytes.
        let status = unsafe {
            sys::napi_get_value_string_utf8(env, value, bytes.as_mut_ptr().cast(), N, &raw mut len)
        };
        if status == sys::Status::napi_ok && len + UNUSED_BYTES_MAX < N {
            return Ok(Text::Short(bytes, len));
        }
        // SAFETY: as above. This also reports a value of another type.
        unsafe { String::from_napi_value(env, value) }.map(Text::Long)
    }
}

/// The version of a write as a string, followed by `!` if this member writes faster than it can send.
pub struct VersionText(pub Written);

impl ToNapiValue for VersionText {
    unsafe fn to_napi_value(env: sys::napi_env, VersionText(written): Self) -> napi::Result<sys::napi_value> {
        let (mut text, mut value) = ([b'!'; 33], std::ptr::null_mut());
        let [digits @ .., _] = &mut text;
        *digits = written.version.digits();
        let len = 32 + isize::from(written.backlogged);
        // SAFETY: the caller guarantees that `env` belongs to the current call, and `text` has at least `len`
        // bytes.
        check_status!(unsafe {
            sys::napi_create_string_latin1(env, text.as_ptr().cast(), len, &raw mut value)
        })?;
        Ok(value)
    }
}
