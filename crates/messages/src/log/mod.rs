//! The broadcast logs. Each member numbers its broadcasts in a log of its own, and every member retains
//! recent chunks of each log, so that it can fill the gaps of others.

mod announce;
mod local;
mod remote;
mod retained;

pub use announce::{Announcer, CatchUp};
pub use local::LocalLog;
pub use remote::{OUT_OF_ORDER_BYTES_MAX, REPAIR_RETRY_DELAY, RemoteLog, RemoteLogs, RepairRequest};
pub use retained::RetainedChunks;
