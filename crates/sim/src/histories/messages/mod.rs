//! Broadcasts, messages to one member, requests and queries over the real detector, in virtual time: random
//! histories, each checked against the promises of `docs/guides/pubsub.md` and `docs/guides/rpc.md`.

mod check;
mod contexts;
mod history;
mod requests;
mod talk;
mod topics;

use std::ops::Range;

pub(super) use history::finish;
pub use history::{Options, run};
pub(super) use talk::Talk;
pub use topics::spread;

use crate::histories::{Summary, play_without};
pub use crate::world::Broken;

/// Runs the histories of these seeds on `threads` threads.
pub fn run_many(seeds: Range<u64>, threads: usize, options: Options) -> Summary {
    play_without(seeds, threads, options.broken, |seed, broken| {
        let (figures, failures) = run(seed, Options { broken, ..options });
        (figures, failures.into_iter().next())
    })
}
