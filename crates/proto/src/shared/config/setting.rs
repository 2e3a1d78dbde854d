//! Macros and traits that declare, parse and validate options.

use std::fmt;
use std::ops::{RangeFrom, RangeInclusive};
use std::time::Duration;

/// Declares a configuration struct with a default for each field.
///
/// `=> "name" in range` makes a field an option of `Cluster.start`. `scripts/build/generate.mjs` then
/// generates its TypeScript type, its validation and its row in `docs/reference/options.md`. A field with a range but
/// no name is validated, but users cannot set it.
macro_rules! options {
    ($(#[$meta:meta])* pub struct $name:ident {
        $($(#[$doc:meta])* pub $field:ident: $type:ty = $default:expr
            $(=> $($path:literal)? $(in $range:expr)?)?,)*
    }) => {
        $(#[$meta])*
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl $name {
            /// The default settings, which suit members in one data centre.
            pub fn lan() -> $name {
                $name { $($field: $default,)* }
            }

            /// Sets the named option without checking its range. Returns `false` if this struct has no such
            /// option.
            fn put(&mut self, path: &str, text: &str) -> Result<bool, ConfigError> {
                match path {
                    $($($($path => self.$field = Setting::read(text).ok_or(ConfigError { path: $path, must: "" })?,)?)?)*
                    _ => return Ok(false),
                }
                Ok(true)
            }

            /// Validates the fields that have a range.
            fn check_ranges(&self) -> Result<(), ConfigError> {
                $($(
                    let [_path, ..] = [$($path,)? stringify!($field)];
                    $(if !ValidRange::has(&$range, &self.$field) {
                        return Err(ConfigError { path: _path, must: stringify!($range) });
                    })?
                )?)*
                Ok(())
            }
        }
    };
}

/// Declares the strings that select the variants of an enum option.
macro_rules! choices {
    ($($type:ident { $($name:literal = $value:ident),* })*) => {
        $(impl Setting for $type {
            fn read(text: &str) -> Option<$type> {
                match text {
                    $($name => Some($type::$value),)*
                    _ => None,
                }
            }
        })*
    };
}

pub(super) use {choices, options};

/// A type that an option's value can have, which can be parsed from a string and checked against a range.
pub trait Setting: Sized {
    /// Parses the string that the TypeScript layer passes. Durations are in milliseconds.
    fn read(text: &str) -> Option<Self>;

    /// The number to check against the option's range, or `None` to skip the check.
    fn number(&self) -> Option<f64> {
        None
    }
}

macro_rules! numbers {
    ($($type:ty)*) => {
        $(impl Setting for $type {
            fn read(text: &str) -> Option<$type> {
                text.parse().ok()
            }
            fn number(&self) -> Option<f64> {
                Some(*self as f64)
            }
        })*
    };
}

numbers! { usize u32 u64 f64 }

impl Setting for bool {
    fn read(text: &str) -> Option<bool> {
        text.parse().ok()
    }
}

impl Setting for Duration {
    fn read(text: &str) -> Option<Duration> {
        text.parse().ok().map(Duration::from_millis)
    }
    fn number(&self) -> Option<f64> {
        Some(self.as_micros() as f64 / 1e3)
    }
}

impl<T: Setting> Setting for Option<T> {
    fn read(text: &str) -> Option<Option<T>> {
        T::read(text).map(Some)
    }
    fn number(&self) -> Option<f64> {
        self.as_ref().and_then(T::number)
    }
}

/// An option of type `u8` is a number of whole seconds, which the user gives in milliseconds.
impl Setting for u8 {
    fn read(text: &str) -> Option<u8> {
        let ms: u32 = text.parse().ok()?;
        if ms.is_multiple_of(1_000) { (ms / 1_000).try_into().ok() } else { None }
    }
    fn number(&self) -> Option<f64> {
        Some(f64::from(*self) * 1e3)
    }
}

/// The valid range of an option.
pub trait ValidRange {
    /// Whether the value is in the range.
    fn has(&self, value: &impl Setting) -> bool;
}

impl ValidRange for RangeInclusive<u64> {
    fn has(&self, value: &impl Setting) -> bool {
        value.number().is_none_or(|number| number >= *self.start() as f64 && number <= *self.end() as f64)
    }
}

impl ValidRange for RangeFrom<u64> {
    fn has(&self, value: &impl Setting) -> bool {
        value.number().is_none_or(|number| number >= self.start as f64)
    }
}

/// The range of finite numbers greater than this bound.
pub struct Above(pub f64);

impl ValidRange for Above {
    fn has(&self, value: &impl Setting) -> bool {
        value.number().is_none_or(|number| number > self.0 && number.is_finite())
    }
}

/// An option is unknown or out of its range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConfigError {
    /// The option's public name, such as `gossip.fanout`. For an internal field, the field's name.
    pub path: &'static str,
    /// The valid range as written in the declaration, or empty if the error is not about a range.
    pub must: &'static str,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.must {
            "" => write!(f, "{} has no such value", self.path),
            must => write!(f, "{} must be in {must}", self.path),
        }
    }
}

impl std::error::Error for ConfigError {}
