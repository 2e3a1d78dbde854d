//! What the seeds and the storage directory show about the cluster, and whether this member may found one.

mod balancers;
mod calls;
pub(super) mod census;
pub(super) mod far_seeds;
pub(super) mod founding;
pub(super) mod memory;
pub(super) mod objections;
pub(super) mod ports;
pub(super) mod silent_seeds;
