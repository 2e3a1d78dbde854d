//! Starts a member: validates the options, binds the sockets, restores the state and spawns the driver.

mod endpoint;
mod engine;
mod port_sharing;
mod restore;

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::net::TcpListener;

use self::endpoint::Endpoint;
use self::engine::Engine;
use crate::driver::{Driver, supervise};
use crate::error::Error;
use crate::handle::Handle;
use crate::listener::Listener;
use crate::messages::Messages;
use crate::metrics::Count;
use crate::net::resolve::check_seeds;
use crate::net::socket::Udp;
use crate::options::Options;
use crate::os::host::host_hash;
use crate::os::process::Process;
use crate::seal::Sealer;
use crate::shared::{SeedNames, Shared, SharedParts};
use crate::storage::{DiskStore, Writer};
use crate::tasks::address;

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
    mut options: Options,
    listener: Arc<dyn Listener>,
    test_parts: TestParts,
) -> Result<Handle, Error> {
    let config = &mut options.config;
    let sealer = Sealer::new(&config.label, &options.keys, wall_nanos(), config.limits.members_max)?;
    config.seal_bytes = sealer.overhead();
    config.host_hash = config.host_hash.or_else(host_hash);
    config.check().map_err(hearsay_proto::CallError::Config)?;
    check_seeds(&options.seeds)?;

    let mut endpoint = Endpoint::bind(&options, &sealer).await?;
    let engine = Engine::create(&options, &endpoint, test_parts.store).await?;
    if let Some(udp) = test_parts.udp {
        endpoint.sockets.udp = udp;
    }
    spawn_driver(&process, options, listener, sealer, endpoint, engine)
}

/// Hands the engine and the sockets to a new driver, and spawns it with its tasks.
fn spawn_driver(
    process: &Arc<Process>,
    options: Options,
    listener: Arc<dyn Listener>,
    sealer: Sealer,
    endpoint: Endpoint,
    engine: Engine,
) -> Result<Handle, Error> {
    let Options { config, keys, seeds, .. } = options;
    let shares_port = endpoint.shares_port();
    let Endpoint { sockets, configured, advertise, detected, seed_lookup, .. } = endpoint;
    let Engine { gossip, origin, store } = engine;
    let seed = random_seed()?;
    let shared = Arc::new(Shared::new(SharedParts {
        gossip: *gossip,
        origin,
        seeds: SeedNames { requested: Some(seeds.len()), names: seeds },
        sealer,
        local: sockets.local,
        process: Arc::clone(process),
        has_storage: store.is_some(),
        datagram_rate: config.datagram_rate(),
    }));
    let messages = Arc::new(Messages::new(Arc::clone(&shared), &config, &keys, seed)?);
    shared.counters.receive_buffer_bytes.add(sockets.receive_buffer_bytes);
    shared.counters.send_buffer_bytes.add(sockets.send_buffer_bytes);

    let udp = Udp::new(sockets.udp).map_err(Error::System)?;
    let tcp = TcpListener::from_std(sockets.tcp).map_err(Error::System)?;
    let writer = store.map(|store| Writer::start(store, Arc::clone(&shared), Arc::clone(&listener)));
    let mut driver = Driver::new(
        Arc::clone(&shared),
        Arc::clone(&messages),
        Arc::clone(&listener),
        udp,
        tcp,
        config.frame_bytes_max(),
        seed_lookup,
        writer.transpose()?,
    );
    let handle = Handle::new(Arc::clone(&shared), messages);
    if let Some(detected) = detected {
        driver.spawn(address::watch(Arc::clone(&shared), advertise, detected));
    }
    if shares_port {
        driver.spawn(port_sharing::take_over_port(driver.acceptor(), configured, config.detector.lines));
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

fn random_seed() -> Result<[u8; 32], Error> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|error| Error::System(std::io::Error::other(error)))?;
    Ok(seed)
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
