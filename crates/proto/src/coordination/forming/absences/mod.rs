//! The updates that this member may lack after an absence, or after all members restart.

pub(super) mod cold_start;
pub(super) mod missed_updates;
