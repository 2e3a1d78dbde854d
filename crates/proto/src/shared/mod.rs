//! What every component may import. These modules import only `algorithms` and each other, without a cycle.

pub mod address;
pub mod budget;
pub mod bulk;
pub mod config;
pub mod coverage;
pub mod entry;
pub mod history;
pub mod join_status;
pub mod log_record;
pub mod member;
pub mod member_table;
pub mod messenger_interface;
pub mod metrics;
pub mod moment;
pub(crate) mod mtu;
pub mod output;
pub mod record;
pub(crate) mod replica;
pub(crate) mod rows_read;
pub mod saved_rows;
pub mod seeds;
pub mod wire;
