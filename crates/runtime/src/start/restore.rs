//! Loads the stored state into the engine at startup. One thread reads, decodes and hashes rows, while
//! another inserts them.

use std::panic::resume_unwind;
use std::sync::mpsc::{channel, sync_channel};
use std::thread;
use std::time::Instant;

use hearsay_proto::gossip::{Gossip, HashedRows};

use crate::error::Error;
use crate::shared::now_since;
use crate::storage::DiskStore;

/// Maximum number of batches of rows that the reading thread may buffer ahead of the inserting thread.
const BUFFERED_BATCHES_MAX: usize = 2;

/// Reads all rows into the engine. Blocks.
///
/// # Errors
/// [`Error::Storage`]; [`Error::System`] if no thread can be started.
pub(crate) fn restore_rows(gossip: &mut Gossip, store: &mut DiskStore, origin: Instant) -> Result<(), Error> {
    gossip.reserve_entries(store.entries()?);
    gossip.record_discards(now_since(origin), store.discarded_updates, store.deleted_values);
    let hasher = gossip.hasher().clone();
    let (to_insert, hashed) = sync_channel(BUFFERED_BATCHES_MAX);
    // Inserted rows are sent back to the reading thread, because memory is cheapest to free on the thread
    // that allocated it.
    let (to_free, inserted) = channel();
    let read = move || {
        store.read(|rows| {
            inserted.try_iter().for_each(drop::<HashedRows>);
            // This fails only if the other thread has panicked.
            let _ = to_insert.send(HashedRows::new(&hasher, rows));
        })
    };
    thread::scope(|scope| {
        let reader = thread::Builder::new().name("hearsay-disk".to_owned());
        let reader = reader.spawn_scoped(scope, read).map_err(Error::System)?;
        for rows in hashed {
            gossip.restore_hashed(now_since(origin), &rows);
            let _ = to_free.send(rows);
        }
        reader.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}
