//! The contents of EVENT_LOOP (`E2`).

use hearsay_base::layout;

/// The state of the sender's event loop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoopStatus {
    /// The receiver must respond with its own status.
    pub wants_ack: bool,
    /// Increases when the sender's event loop blocks or resumes. It is odd while the loop is blocked.
    pub phase: u32,
    /// The receiver's phase, as far as the sender knows it.
    pub seen: u32,
    /// For how long the loop has been blocked, at least.
    pub blocked_ms: u32,
    /// The features that the sender uses, one bit each.
    pub features: u8,
}

layout! {
    struct LoopStatus { (wants_ack), phase: u32, seen: u32, blocked_ms: u32, features: u8 };
}
