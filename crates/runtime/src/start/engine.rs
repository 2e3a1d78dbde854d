//! Creates the engine of a starting member, with the state from its storage directory.

use std::path::PathBuf;
use std::time::Instant;

use hearsay_proto::config::Config;
use hearsay_proto::gossip::{Gossip, Identity};
use hearsay_proto::member::{Generation, HAS_LIVENESS_CONNECTIONS, HAS_LOCKS, IS_FORWARDED};

use super::endpoint::Endpoint;
use super::restore::restore_rows;
use super::{random_seed, run_blocking};
use crate::error::Error;
use crate::net::interfaces;
use crate::options::Options;
use crate::os::host::network_namespace;
use crate::shared::now_since;
use crate::storage::{self, DiskStore};

/// An engine that is ready for its driver.
pub(super) struct Engine {
    /// Boxed to keep the futures small: they would otherwise reserve space for the engine once per variable that
    /// holds it.
    pub(super) gossip: Box<Gossip>,
    /// The zero of the engine's monotonic clock.
    pub(super) origin: Instant,
    pub(super) store: Option<DiskStore>,
}

/// A member's store, and what identifies the earlier processes that used it.
struct Storage {
    store: Option<DiskStore>,
    directory_id: Option<u64>,
    generation: Option<Generation>,
}

impl Engine {
    /// Creates the engine. `test_store` is used only if the options name no storage directory.
    pub(super) async fn create(
        options: &Options,
        endpoint: &Endpoint,
        test_store: Option<DiskStore>,
    ) -> Result<Engine, Error> {
        let seed = random_seed()?;
        let origin = Instant::now();
        let Storage { mut store, directory_id, generation } = match options.storage.clone() {
            None => Storage { store: test_store, directory_id: None, generation: None },
            Some(directory) => open_storage(directory, &options.config, endpoint.shares_port()).await?,
        };
        let identity = Identity {
            name: options.name.clone(),
            generation_stored: generation,
            address: endpoint.advertised,
            tags: options.tags.clone(),
        };
        let mut gossip = Box::new(Gossip::new(options.config.clone(), identity, seed, now_since(origin))?);
        gossip.use_machine_ips(interfaces::all().into_iter().map(|(_, interface)| interface.ip).collect());
        if let Some(detected) = endpoint.detected.clone() {
            gossip.handle_local(now_since(origin), detected);
        }
        if let Some(opened) = store {
            let (restored, opened) =
                run_blocking(move || restore(gossip, opened, directory_id, origin)).await?;
            (gossip, store) = (restored, Some(opened));
        }
        // Until the seeds are looked up, this member cannot know that it is alone.
        if options.seeds_follow || !options.seeds.is_empty() || endpoint.shares_port() {
            gossip.await_seeds(now_since(origin));
        }
        gossip.add_capabilities(capabilities(options, endpoint));
        if !options.keys.is_empty() {
            gossip.enable_bound_datagrams();
        }
        Ok(Engine { gossip, origin, store })
    }
}

async fn open_storage(directory: PathBuf, config: &Config, is_shared: bool) -> Result<Storage, Error> {
    let (label, lifetime) = (config.label.clone(), config.tombstone_lifetime);
    run_blocking(move || {
        let mut store = storage::open(&directory, &label, is_shared, lifetime)?;
        let generation = store.own()?.map(|own| own.generation);
        Ok(Storage { store: Some(store), directory_id: storage::identity(&directory), generation })
    })
    .await
}

/// Loads the stored state into the engine, and saves this process's ID and generation before any peer learns
/// of them.
fn restore(
    mut gossip: Box<Gossip>,
    mut store: DiskStore,
    directory_id: Option<u64>,
    origin: Instant,
) -> Result<(Box<Gossip>, DiskStore), Error> {
    gossip.enable_persistence(now_since(origin));
    if let Some(id) = directory_id {
        gossip.use_directory(id);
        gossip.use_fallback_machine_id(id);
    }
    if let Some(id) = network_namespace() {
        gossip.use_network_namespace(id);
    }
    restore_rows(&mut gossip, &mut store, origin)?;
    let batch = gossip.persist_own(now_since(origin));
    store.write(&batch.writes).map_err(|failure| failure.at(&store.path))?;
    gossip.handle_persisted(batch.seq);
    Ok((gossip, store))
}

/// The capability bits that depend on the runtime.
fn capabilities(options: &Options, endpoint: &Endpoint) -> u64 {
    let forwarded =
        if interfaces::is_own(endpoint.advertised, endpoint.sockets.local) { 0 } else { IS_FORWARDED };
    let liveness_connections = if options.config.detector.lines { HAS_LIVENESS_CONNECTIONS } else { 0 };
    HAS_LOCKS | forwarded | liveness_connections
}
