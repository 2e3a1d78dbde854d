//! Tests of whole clusters in the simulator.

mod budget;
mod bulk;
mod busy;
mod busy_deletes;
mod comparisons;
mod distance;
mod ephemeral;
mod full;
mod gaps;
mod heap;
mod identity;
mod killed;
mod leaves;
mod memory;
mod messages;
mod modes;
mod one_way;
mod options;
mod repairs;
mod returning;
mod scenarios;
mod session_memory;
mod sessions;
mod starts;
mod system;
mod ttl_keys;
