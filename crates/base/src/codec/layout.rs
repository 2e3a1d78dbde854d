//! Macros that declare wire layouts. One field list generates the encoder, the decoder, the validation
//! ([`Layout`](super::Layout)) and the tables in `crates/proto/WIRE.md`.
//!
//! `messages!` declares an enum of messages together with its layout:
//!
//! ```text
//! messages! {
//!     pub enum Message {
//!         /// What the message is for.
//!         7 "metrics label" Example {       7 is the first byte
//!             (urgent, ?wait_ms),           a flags byte, lowest bit first; `?` marks a field as present
//!             from: MemberId,               a field in the default encoding of its type
//!             ids: Vec<RumorId> as U8<16>,  a form from `field.rs`: a u8 length, then up to 16 elements
//!             [wait_ms]: u32,               an `Option<u32>`; a `!wait_ms` flag would mark it as absent
//!         } if !ids.is_empty() => Length,   a validation rule, and the error if it fails
//!     }
//! }
//! ```
//!
//! `layout!` gives a layout to structs and enums that are declared elsewhere.

/// Declares an enum together with its wire layout. The module documentation explains the syntax.
#[macro_export]
macro_rules! messages {
    ($(#[$meta:meta])* $vis:vis enum $Name:ident $(<$life:lifetime>)? { $($rows:tt)* }) => {
        $crate::messages! { @declare [$(#[$meta])* $vis enum $Name $(<$life>)?] $($rows)* }
        $crate::layout! { enum $Name $(<$life>)? { $($rows)* } }
    };
    (@declare [$($head:tt)*] $(
        $(#[doc = $doc:literal])*
        $number:literal $($label:literal)? $Kind:ident
        $({ $(
            $(#[$field_doc:meta])*
            $(($($(#[$bit_doc:meta])* $($bit:ident)? $(? $given:ident)? $(! $lacking:ident)?),*))?
            $($field:ident: $type:ty $(as $form:ty)?)?
            $([$option:ident]: $option_type:ty $(as $option_form:ty)?)?
        ),* })?
        $(($($value:ident: $value_type:ty $(as $value_form:ty)?),*))?
        $(if $rule:expr => $error:ident)?
    ),* $(,)?) => {
        $($head)* { $(
            $(#[doc = $doc])*
            $Kind
            $({ $(
                $(#[$field_doc])*
                $($($(#[$bit_doc])* $($bit: bool,)?)*)?
                $($field: $type,)?
                $($option: Option<$option_type>,)?
            )* })?
            $(($($value_type),*))?
        ),* }
    };
}

/// Declares the wire layout of existing structs and enums. The module documentation explains the syntax.
#[macro_export]
macro_rules! layout {
    () => {};
    (enum $Name:ident { $($rows:tt)* } $($more:tt)*) => {
        $crate::layout! { @impl 'r [$Name] true [] $($rows)* }
        $crate::layout! { $($more)* }
    };
    (enum $Name:ident<$life:lifetime> { $($rows:tt)* } $($more:tt)*) => {
        $crate::layout! { @impl $life [$Name<$life>] true [] $($rows)* }
        $crate::layout! { $($more)* }
    };
    (struct $Name:ident<$life:lifetime> $fields:tt $(if $rule:expr => $error:ident)?; $($more:tt)*) => {
        $crate::layout! { @impl $life [$Name<$life>] false [#[inline]] 0 $fields $(if $rule => $error)? }
        $crate::layout! { $($more)* }
    };
    (struct $Name:ident $fields:tt $(if $rule:expr => $error:ident)?; $($more:tt)*) => {
        $crate::layout! { @impl 'r [$Name] false [#[inline]] 0 $fields $(if $rule => $error)? }
        $crate::layout! { $($more)* }
    };
    (@impl $life:lifetime [$Type:ty] $is_numbered:literal [$(#[$inline:meta])?] $(
        $(#[doc = $doc:literal])*
        $number:literal $($label:literal)? $($Kind:ident)?
        $({ $(
            $(#[$field_doc:meta])*
            $(($($(#[$bit_doc:meta])* $($bit:ident)? $(? $given:ident)? $(! $lacking:ident)?),*))?
            $($field:ident: $type:ty $(as $form:ty)?)?
            $([$option:ident]: $option_type:ty $(as $option_form:ty)?)?
        ),* })?
        $(($($value:ident: $value_type:ty $(as $value_form:ty)?),*))?
        $(if $rule:expr => $error:ident)?
    ),* $(,)?) => {
        const _: () = {
            #[allow(unused_imports)]
            use $crate::codec::{Decode, DecodeError, Field, Form, Layout, Limits, Reader, Row, Sink};

            impl<$life> Layout<$life> for $Type {
                const ROWS: &'static [Row] = &[$(Row {
                    number: $number,
                    name: concat!($(stringify!($Kind))?),
                    fields: stringify!(
                        $($($(($($($bit)? $(? $given)? $(! $lacking)?),*))? $($field: $type $(as $form)?)? $([$option]: $option_type $(as $option_form)?)?),*)?
                        $($($value: $value_type $(as $value_form)?),*)?
                        $(if $rule)?
                    ),
                    purpose: concat!($($doc),*),
                }),*];

                fn label(number: u8) -> &'static str {
                    match number {
                        $($number => concat!($($label)?),)*
                        _ => "",
                    }
                }

                $(#[$inline])?
                #[allow(unused_variables)]
                fn number(&self) -> u8 {
                    match self { $(
                        Self $(::$Kind)? $({ $($($($($bit,)?)*)? $($field,)? $($option,)?)* })? $(($($value),*))? => $number,
                    )* }
                }

                $(#[$inline])?
                #[allow(unused_variables)]
                fn put_fields(&self, out: &mut impl Sink) {
                    match self { $(
                        Self $(::$Kind)? $({ $($($($($bit,)?)*)? $($field,)? $($option,)?)* })? $(($($value),*))? => {
                            $($(
                                $(out.flags([$($(*$bit)? $($given.is_some())? $($lacking.is_none())?),*]);)?
                                $(<$crate::form![$($form)?] as Form<'_, $type>>::put($field, out);)?
                                $(if let Some(value) = $option {
                                    <$crate::form![$($option_form)?] as Form<'_, $option_type>>::put(value, out);
                                })?
                            )*)?
                            $($(<$crate::form![$($value_form)?] as Form<'_, $value_type>>::put($value, out);)*)?
                        }
                    )* }
                }

                #[inline]
                #[allow(unused_variables)]
                fn read_fields(number: u8, r: &mut Reader<$life>) -> Decode<Option<Self>> {
                    Ok(Some(match number {
                        $($number => {
                            $($(
                                $(
                                    let [$($($bit)? $($given)? $($lacking)?),*] = r.flags()?;
                                    $($(let $lacking = !$lacking;)?)*
                                )?
                                $(let $field = <$crate::form![$($form)?] as Form<'_, $type>>::read(r)?;)?
                                $(let $option = if $option {
                                    Some(<$crate::form![$($option_form)?] as Form<'_, $option_type>>::read(r)?)
                                } else {
                                    None
                                };)?
                            )*)?
                            $($(let $value = <$crate::form![$($value_form)?] as Form<'_, $value_type>>::read(r)?;)*)?
                            Self $(::$Kind)? $({ $($($($($bit,)?)*)? $($field,)? $($option,)?)* })? $(($($value),*))?
                        })*
                        _ => return Ok(None),
                    }))
                }
            }

            impl<$life> Field<$life> for $Type {
                $(#[$inline])?
                fn put(&self, out: &mut impl Sink) {
                    if $is_numbered {
                        out.u8(self.number());
                    }
                    self.put_fields(out);
                }

                $(#[$inline])?
                fn read(r: &mut Reader<$life>) -> Decode<Self> {
                    let number = if $is_numbered { r.u8()? } else { 0 };
                    Self::read_fields(number, r)?.ok_or(DecodeError::Enumeration)
                }

                $(#[$inline])?
                #[allow(unused_variables)]
                fn check(&self, limits: &Limits) -> Decode<()> {
                    match self { $(
                        Self $(::$Kind)? $({ $($($($($bit,)?)*)? $($field,)? $($option,)?)* })? $(($($value),*))? => {
                            $($(
                                $(<$crate::form![$($form)?] as Form<'_, $type>>::check($field, limits)?;)?
                                $(if let Some(value) = $option {
                                    <$crate::form![$($option_form)?] as Form<'_, $option_type>>::check(value, limits)?;
                                })?
                            )*)?
                            $($(<$crate::form![$($value_form)?] as Form<'_, $value_type>>::check($value, limits)?;)*)?
                            $(if !($rule) {
                                return Err(DecodeError::$error);
                            })?
                        }
                    )* }
                    Ok(())
                }
            }
        };
    };
}

/// Expands to the given form, or to `Plain` if there is none.
#[doc(hidden)]
#[macro_export]
macro_rules! form {
    () => {
        $crate::codec::Plain
    };
    ($form:ty) => {
        $form
    };
}
