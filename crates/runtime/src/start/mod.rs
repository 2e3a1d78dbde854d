//! Starts a member: validates the options, binds the sockets, restores the state and spawns the driver.

mod port_sharing;
mod restore;

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hearsay_proto::gossip::{Gossip, Identity};
use hearsay_proto::member::{HAS_LIVENESS_CONNECTIONS, HAS_LOCKS, HAS_NOISE, IS_FORWARDED};
use tokio::net::TcpListener;

use self::restore::restore_rows;
use crate::driver::{Driver, supervise};
use crate::error::Error;
use crate::handle::Handle;
use crate::listener::Listener;
use crate::messages::Messages;
use crate::metrics::Count;
use crate::net::interfaces;
use crate::net::resolve::{HostPort, check_seeds, resolve_seeds};
use crate::net::socket::{Sockets, Udp};
use crate::options::Options;
use crate::os::host::{host_hash, network_namespace};
use crate::os::process::Process;
use crate::seal::Sealer;
use crate::shared::{SeedNames, Shared, SharedParts, now_since};
use crate::storage::{self, DiskStore, Writer};
use crate::tasks::address::{self, Advertise};
use crate::tasks::seeds::SeedLookup;

/// Timeout for resolving the names in `bind` and `advertise`.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a member, which then joins its seeds in the background.
///
/// The first `Event::JoinEnded` reports the outcome of the join. Further ones follow new seeds, and retries
/// while the member is alone. The future can be awaited on any executor. Dropping it stops the member.
///
/// # Errors
/// [`Error::Bind`], [`Error::Option`], [`Error::Keys`], [`Error::Call`], [`Error::Storage`],
/// [`Error::System`], or [`Error::Resolve`] for `bind` and `advertise`. Seeds that fail to resolve are
/// reported as events.
pub async fn start(options: Options, listener: Arc<dyn Listener>) -> Result<Handle, Error> {
    start_with(options, listener, TestParts::default()).await
}

/// Like [`start`], with an already opened store.
#[cfg(test)]
pub(crate) async fn start_on(
    options: Options,
    listener: Arc<dyn Listener>,
    store: Option<DiskStore>,
) -> Result<Handle, Error> {
    start_with(options, listener, TestParts { store, udp: None }).await
}

/// Test doubles that override the options.
#[derive(Default)]
struct TestParts {
    store: Option<DiskStore>,
    udp: Option<UdpSocket>,
}

async fn start_with(
    options: Options,
    listener: Arc<dyn Listener>,
    test_parts: TestParts,
) -> Result<Handle, Error> {
    let process = Process::acquire()?;
    let begun = process
        .spawn(start_on_runtime(Arc::clone(&process), options, listener, test_parts))
        .ok_or(Error::Stopped)?;
    begun.await.map_err(|error| Error::Failed(error.to_string()))?
}

async fn start_on_runtime(
    process: Arc<Process>,
    options: Options,
    listener: Arc<dyn Listener>,
    test_parts: TestParts,
) -> Result<Handle, Error> {
    let Options { mut config, name, bind: at, advertise, tags, keys, seeds, seeds_follow, storage } = options;
    let sealer = Sealer::new(&config.label, &keys, wall_nanos(), config.limits.members_max)?;
    config.seal_bytes = sealer.overhead();
    config.host_hash = config.host_hash.or_else(host_hash);
    config.check().map_err(hearsay_proto::CallError::Config)?;
    check_seeds(&seeds)?;
    let text = advertise.unwrap_or_default();
    let advertise = if text.is_empty() { Ok(Advertise::Any) } else { Advertise::parse(&text) };
    let advertise = advertise.map_err(|must| Error::Option { path: "advertise", must })?;
    let fixed = match &advertise {
        Advertise::Fixed(target) => Some(address_of(target, &text, "advertise").await?),
        _ => None,
    };
    let port = resolve_option(&at, "bind").await?;
    let bound = port_sharing::bind_or_share(port, &config.label, &sealer).await;
    let (sockets, port_owner) = bound.map_err(|error| match error {
        Error::Bind { source, .. } => Error::Bind { address: at.clone(), source },
        other => other,
    })?;
    let local = sockets.local;

    let first_timeout = (config.join_timeout / 2).clamp(Duration::from_millis(100), Duration::from_secs(2));
    let mut seed_lookup = SeedLookup { port_owner, resolved: None, first_timeout, seeds_follow };
    let mut found = None;
    if fixed.is_none() {
        if local.ip().is_unspecified() && !seeds_follow {
            seed_lookup.resolved = Some(resolve_seeds(&seeds, first_timeout, local).await);
        }
        let resolved = seed_lookup.resolved.as_deref().unwrap_or_default();
        found = address::choose(&advertise, &text, local, resolved)?;
    }
    // If another member owns the configured port, advertise this member's actual port. The configured one
    // would lead peers to that other member.
    let is_own = |port: u16| port != 0 && port_owner.is_none();
    let fixed_port = |address: SocketAddr| if is_own(address.port()) { address.port() } else { local.port() };
    let address = fixed.map(|address| SocketAddr::new(address.ip(), fixed_port(address)));
    let address = address.or(found.as_ref().map(|found| found.proposed)).unwrap_or(local);

    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| Error::System(std::io::Error::other(error)))?;
    let origin = Instant::now();
    let frame_bytes_max = config.frame_bytes_max();
    let message_config = config.clone();
    let has_liveness_connections = config.detector.lines;
    let (mut directory_id, mut generation_stored) = (None, None);
    let mut store = match storage {
        None => test_parts.store,
        Some(directory) => {
            let (label, lifetime) = (config.label.clone(), config.tombstone_lifetime);
            let opened = run_blocking(move || {
                let mut store = storage::open(&directory, &label, port_owner.is_some(), lifetime)?;
                let own = store.own()?;
                Ok((store, own, storage::identity(&directory)))
            });
            let (store, own, identity) = opened.await?;
            directory_id = identity;
            generation_stored = own.map(|own| own.generation);
            Some(store)
        }
    };
    let datagram_rate = config.datagram_rate();
    // Boxed to keep this future small: it would otherwise reserve space for the engine once per variable that
    // holds it.
    let mut gossip = Box::new(Gossip::new(
        config,
        Identity { name, generation_stored, address, tags },
        seed,
        now_since(origin),
    )?);
    gossip.use_machine_ips(interfaces::all().into_iter().map(|(_, interface)| interface.ip).collect());
    if let Some(found) = found.clone() {
        gossip.handle_local(now_since(origin), found);
    }
    if let Some(opened) = store {
        let (restored, opened) = run_blocking(move || restore(gossip, opened, directory_id, origin)).await?;
        (gossip, store) = (restored, Some(opened));
    }
    // Until the seeds are looked up, this member cannot know that it is alone.
    if seeds_follow || !seeds.is_empty() || port_owner.is_some() {
        gossip.await_seeds(now_since(origin));
    }
    let forwarded = if interfaces::is_own(address, local) { 0 } else { IS_FORWARDED };
    let noise = if keys.is_empty() { 0 } else { HAS_NOISE };
    gossip.add_capabilities(
        HAS_LOCKS | noise | forwarded | if has_liveness_connections { HAS_LIVENESS_CONNECTIONS } else { 0 },
    );
    getrandom::fill(&mut seed).map_err(|error| Error::System(std::io::Error::other(error)))?;
    let Sockets { udp, tcp, receive_buffer_bytes, send_buffer_bytes, .. } = sockets;
    let udp = test_parts.udp.unwrap_or(udp);
    let has_storage = store.is_some();
    let process_of = Arc::clone(&process);
    let seeds = SeedNames { requested: Some(seeds.len()), names: seeds };
    let parts = SharedParts {
        gossip: *gossip,
        origin,
        seeds,
        sealer,
        local,
        process: process_of,
        has_storage,
        datagram_rate,
    };
    let shared = Arc::new(Shared::new(parts));
    let messages = Arc::new(Messages::new(Arc::clone(&shared), &message_config, &keys, seed)?);
    shared.counters.receive_buffer_bytes.add(receive_buffer_bytes);
    shared.counters.send_buffer_bytes.add(send_buffer_bytes);

    let udp = Udp::new(udp).map_err(Error::System)?;
    let tcp = TcpListener::from_std(tcp).map_err(Error::System)?;
    let writer = store.map(|store| Writer::start(store, Arc::clone(&shared), Arc::clone(&listener)));
    let mut driver = Driver::new(
        Arc::clone(&shared),
        Arc::clone(&messages),
        Arc::clone(&listener),
        udp,
        tcp,
        frame_bytes_max,
        seed_lookup,
        writer.transpose()?,
    );
    let handle = Handle::new(Arc::clone(&shared), messages);
    if let Some(found) = found {
        driver.spawn(address::watch(Arc::clone(&shared), advertise, found));
    }
    if port_owner.is_some() {
        driver.spawn(port_sharing::take_over_port(driver.acceptor(), port, has_liveness_connections));
    }
    process.spawn(supervise(shared, listener, Box::new(driver))).ok_or(Error::Stopped)?;
    Ok(handle)
}

/// Runs disk I/O on a blocking thread, so that it does not stall the other members of this process.
async fn run_blocking<T: Send + 'static>(
    act: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(act).await.map_err(|error| Error::Failed(error.to_string()))?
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

/// Resolves the `host:port` in `text`. `path` names the option in errors.
async fn resolve_option(text: &str, path: &'static str) -> Result<SocketAddr, Error> {
    let target = HostPort::parse(text).map_err(|must| Error::Option { path, must })?;
    address_of(&target, text, path).await
}

async fn address_of(target: &HostPort, text: &str, option: &'static str) -> Result<SocketAddr, Error> {
    let found = target.resolve(RESOLVE_TIMEOUT).await;
    let found = found.map_err(|reason| Error::Resolve { option, name: text.to_owned(), reason })?;
    // Prefer IPv4, which most hosts and clusters use.
    let first = found.iter().find(|address| address.is_ipv4()).or(found.first());
    first.copied().ok_or_else(|| Error::Resolve {
        option,
        name: text.to_owned(),
        reason: "no address".to_owned(),
    })
}

fn wall_nanos() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(0)
}

#[cfg(all(test, unix))]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::OwnedFd;
    use std::sync::mpsc;

    use hearsay_proto::Event;

    use super::*;

    struct FailureReasons(mpsc::Sender<String>);

    impl Listener for FailureReasons {
        fn event(&self, _: Event) {}
        fn failed(&self, reason: String) {
            let _ = self.0.send(reason);
        }
    }

    /// Substitutes a TCP listener with a pending connection for the UDP socket. It is always readable, and
    /// every read fails.
    #[tokio::test]
    async fn a_broken_socket_stops_the_member_after_backing_off() {
        let broken = TcpListener::bind("127.0.0.1:0").unwrap();
        let _waiting = TcpStream::connect(broken.local_addr().unwrap()).unwrap();
        broken.set_nonblocking(true).unwrap();
        let (sender, receiver) = mpsc::channel();
        let test_parts = TestParts { store: None, udp: Some(OwnedFd::from(broken).into()) };
        let handle =
            start_with(Options::new("a"), Arc::new(FailureReasons(sender)), test_parts).await.unwrap();
        let reason = run_blocking(move || Ok(receiver.recv().unwrap())).await.unwrap();
        assert!(reason.contains("UDP socket"), "{reason}");
        let errors = handle.metrics().host.receive_errors;
        assert!((64..=11 * 64).contains(&errors), "{errors} errors: it did not spin");
        handle.stop().await;
    }
}
