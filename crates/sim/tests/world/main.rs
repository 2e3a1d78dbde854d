//! Tests of whole clusters in the simulator. They are one program, because each further one would compile
//! much of the simulator again. `memory.rs` has its own, because it counts all allocations of its process.

mod budget;
mod bulk;
mod busy;
mod comparisons;
mod distance;
mod ephemeral;
mod full;
mod gaps;
mod identity;
mod killed;
mod leaves;
mod messages;
mod modes;
mod one_way;
mod options;
mod repairs;
mod returning;
mod scenarios;
mod sessions;
mod starts;
mod system;
mod ttl_keys;
