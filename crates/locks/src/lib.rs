//! Distributed locks with fencing tokens, as a state machine without I/O. A lock is released when its
//! holder's process exits.
//!
//! One elected member, the *coordinator*, grants all locks. Up to five *voters* elect it with Paxos. Each
//! decision starts a *term*, which names the coordinator and the voters, and a chain of terms forms a
//! *group*. A cluster normally has one group.
//!
//! A member is *dead* if the failure detector cannot reach it, and has *exited* if its process is known to be
//! gone. An *instance* is one process of a member, from start to exit.
//!
//! [`Locks`] is the entry point and holds the state of one member. `locks/` implements the member's roles as
//! client, voter and candidate, and `coordinator/` grants the locks. Names in capitals, such as RENEW, are
//! the messages in `message.rs`. `docs/protocol/locks.md` defines the rules, such as `L1`.
//!
//! A cluster in which no lock was ever requested has no group, and sends no lock messages.

#![forbid(unsafe_code)]

mod coordinator;
mod eligibility;
mod locks;
mod message;
mod peer;
mod peer_table;
mod placement;
mod profiles;
mod requests;
mod token_history;
pub mod types;

pub use eligibility::{Placement, Voting};
pub use locks::{Joined, LockWait, Locks, LocksState, Resumption, Vacancy, VoterState};
pub use message::{Body, Holders, LockMessage};
pub use placement::Domains;
