//! Starts, resumes and recovers the group of lock voters, and tracks which voters have exited.

pub(super) mod absent_voters;
pub(super) mod bootstrap;
pub(super) mod exits;
mod first_lock;
pub(super) mod recovery;
pub(super) mod resumption;
pub(super) mod saved_term;
mod survivor;
