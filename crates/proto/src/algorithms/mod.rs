//! Data structures and statistics. They import nothing from the other directories.

pub mod merkle;
pub mod phi;
pub mod ring;
