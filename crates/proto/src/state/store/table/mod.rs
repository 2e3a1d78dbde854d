//! The in-memory table behind the store: [`Pages`] holds the entries by key hash, and [`Keys`] lists their
//! keys in order.

mod deferred;
mod heads;
mod keys;
mod pages;
mod segments;
mod slots;

pub(super) use keys::Keys;
pub(super) use pages::{Pages, Row};
