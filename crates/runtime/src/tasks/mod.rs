//! Background tasks that run beside the driver of a member.

pub(crate) mod accept;
pub(crate) mod address;
pub(crate) mod liveness;
pub(crate) mod reclaim;
pub(crate) mod seeds;
