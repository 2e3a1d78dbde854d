//! Locks that end with their process (`L1` to `L23`, `docs/protocol/locks.md`), as a component without I/O.
//!
//! [`Locks`] is the state of one member, and `locks/` what it does with each input:
//! - `voter.rs`, `campaign.rs`, `succession.rs`: a few voters choose the keeper, term after term; `ballots.rs` has their votes
//! - `client.rs`: what each member holds and waits for, in `requests.rs`. This is the only lasting record of it
//! - `founding.rs`: how a group of voters begins, with `founder.rs`; `probation.rs`: when it may grant its first lock; `meeting.rs`: how two groups that meet become one
//! - `revival.rs`: when the remaining voters may continue without a quorum
//! - `former.rs`: what voters keep on disk, in `runs.rs`
//!
//! `keeper.rs` grants locks, from its memory alone: `keeper/lease.rs` says whether it may, `keeper/change.rs` which term follows,
//! `keeper/merging.rs` what becomes of another group. `past.rs` knows which tokens that outdates, and `message.rs` has what members tell each other.
//!
//! A cluster in which nobody has ever asked for a lock has no group, and sends nothing.

#![forbid(unsafe_code)]

mod keeper;
mod locks;
mod message;
mod peer;
mod requests;
mod token_history;
pub mod types;

pub use locks::{Joined, Locks, LocksState, VoterState};
pub use message::{Body, Holders, LockMessage};
