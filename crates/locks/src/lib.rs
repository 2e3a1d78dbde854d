//! Distributed locks with fencing tokens, as a state machine without I/O (`L1` to `L23` in `docs/protocol/locks.md`). A lock is released
//! when its process exits.
//!
//! A *group* has up to five *voters*. They decide one *term* after another by Paxos, and each term names a *keeper*: the leader that grants
//! locks. A member is *dead* if the failure detector cannot reach it, and has *exited* (`Presence::Ended`) if its process is known to be
//! gone. A *run* is one process instance of a member.
//!
//! [`Locks`] is the state of one member. In `locks/`:
//! - `client.rs`: the member's own requests (indexed in `requests.rs`), which are the only lasting record of who holds what
//! - `voter.rs`, `campaign.rs`, `succession.rs`: the acceptor, the proposer, and the keeper's own proposals; `terms.rs` adopts the result
//! - `founding.rs`, `probation.rs`: bootstrap of a group, and the check before its first grant
//! - `merge.rs`: two groups that were bootstrapped separately
//! - `revival.rs`: when the remaining voters may continue without a quorum
//! - `saved_votes.rs`: votes on disk
//! - `peers.rs`, `leave.rs`, `state.rs`: liveness of other members, graceful leave, and health reports
//!
//! `eligibility.rs` and `placement.rs` decide which members vote.
//! `keeper/` grants the locks, `token_history.rs` keeps tokens increasing across a merge, and `message.rs` has the wire format.
//!
//! A cluster in which no lock was ever requested has no group, and sends no lock messages.

#![forbid(unsafe_code)]

mod eligibility;
mod keeper;
mod locks;
mod message;
mod peer;
mod placement;
mod requests;
mod token_history;
pub mod types;

pub use eligibility::Placement;
pub use locks::{Joined, Locks, LocksState, VoterState};
pub use message::{Body, Holders, LockMessage};
pub use placement::Domains;
