//! Liveness connections (`D16`): idle TCP connections that detect a peer's exit immediately.
//!
//! When a process exits, its kernel closes its connections. The peer then checks the process's ports to
//! confirm the exit. Nothing is sent after both sides have identified themselves, so that no packet can
//! provoke a reset from a firewall.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hearsay_base::Backoff;
use hearsay_proto::RoundTrip;
use hearsay_proto::gossip::ConnectionPeer;
use hearsay_proto::member::MemberId;
use hearsay_proto::output::SeedCheck;
use socket2::SockRef;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UdpSocket};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::net::limits::Incoming;
use crate::net::socket::{HANDSHAKE_TIMEOUT, connect, connect_once, is_within_machine};
use crate::seal::Key;
use crate::shared::{Phase, Shared};

/// First byte of a liveness connection.
pub(crate) const MAGIC: u8 = 0xb6;
/// First byte of a connection that only asks which member is listening on the port.
pub(crate) const IDENTIFY: u8 = 0xb7;
/// Sent before an intentional close, so that the peer does not take it for a crash.
const BYE: u8 = 0;
/// Maximum length of the message with which a member identifies itself on a liveness connection, including
/// encryption.
const IDENTITY_BYTES_MAX: usize = 256;
/// Delay before opening liveness connections to newly chosen peers, so that a burst of joins is handled in
/// one pass.
const OPEN_DELAY: Duration = Duration::from_millis(10);
/// Backoff for reconnecting. The first retries are quick, because the peer may not know a joining member yet.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(300));
/// The connecting side replaces a liveness connection at this interval, because gateways drop idle flows
/// after a few minutes.
const CONNECTION_REPLACE_INTERVAL: Duration = Duration::from_secs(180);
/// The listening side closes a liveness connection at this age. A working peer would have replaced the
/// connection earlier.
const INCOMING_CONNECTION_TTL: Duration = Duration::from_secs(600);
/// Delays in ms before successive checks of whether a peer's ports have closed. Checks are repeated because
/// the kernel closes an exiting process's sockets one by one, and packets can be lost.
const PORT_CHECK_DELAYS: [u64; 8] = [0, 2, 10, 30, 100, 200, 400, 800];
/// Minimum timeout of one TCP port check.
const PORT_CHECK_TIMEOUT: Duration = Duration::from_millis(250);
/// Timeouts in ms for successive UDP probes, each of which waits for the ICMP error that shows a closed port.
/// An exiting process may still have the port open during the first probes.
const UDP_PROBE_TIMEOUTS: [u64; 4] = [4, 16, 50, 80];
/// Time between the further UDP probes of a suspect. Linux sends a host only one ICMP error a second after a
/// burst of six, so these probes must outnumber the other datagrams to the closed port.
const SUSPECT_PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Time between all UDP probes of a newcomer (`D21`). A crash loop keeps the burst used up, and each error that
/// goes to another datagram delays updates by a second.
const NEWCOMER_PROBE_INTERVAL: Duration = Duration::from_millis(2);
/// Longest time for which one port check sends those probes.
const SUSPECT_PROBE_TIME: Duration = Duration::from_secs(2);
/// Time between the TCP checks during those probes. A restarted process opens the UDP port again, so only its
/// identity can show that its predecessor has exited.
const SUCCESSOR_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Whether the OS resets the connections of a killed process, as Windows does. Firewalls send resets too, so
/// a reset indicates an exit only between processes on one machine.
const RESETS_ON_KILL: bool = cfg!(windows);

/// The member at the other end of a liveness connection, and the cluster key that authenticated that member.
type PeerIdentity = (ConnectionPeer, Option<Arc<Key>>);

/// This member's outgoing liveness connections.
#[derive(Default)]
pub(crate) struct LivenessConnections {
    by_partner: HashMap<MemberId, AbortHandle>,
    /// When to next open and close connections, if that is needed before the regular refresh that runs every
    /// second.
    pub(crate) due: Option<Instant>,
}

impl LivenessConnections {
    /// Schedules a call of [`LivenessConnections::refresh`] within [`OPEN_DELAY`].
    pub(crate) fn schedule_refresh(&mut self) {
        self.due.get_or_insert_with(|| Instant::now() + OPEN_DELAY);
    }

    /// Opens a liveness connection to each peer that the engine wants to monitor, and closes all others.
    pub(crate) fn refresh(&mut self, shared: &Arc<Shared>, tasks: &mut JoinSet<()>) {
        self.due = None;
        let Ok(partners) = shared.with(|gossip, _| gossip.connection_partners()) else { return };
        self.by_partner.retain(|id, task| {
            // The task may still be checking the ports of a peer that has just been declared dead (`D21`).
            let stays = partners.contains(id)
                || matches!(shared.with(|gossip, now| gossip.suspect_has_witness(now, *id)), Ok(Some(_)));
            if !stays {
                task.abort();
            }
            stays && !task.is_finished()
        });
        for id in partners {
            self.by_partner
                .entry(id)
                .or_insert_with(|| tasks.spawn(maintain_connection(Arc::clone(shared), id)));
        }
    }
}

/// Maintains a liveness connection to the peer `id` until this member leaves.
async fn maintain_connection(shared: Arc<Shared>, id: MemberId) {
    tokio::select! {
        () = reconnect_forever(&shared, id) => {}
        () = shared.wait_for_phase(Phase::Left) => {}
    }
}

async fn reconnect_forever(shared: &Shared, id: MemberId) {
    let mut liveness: Option<LivenessConnection<'_>> = None;
    let mut pause = RECONNECT_BACKOFF.first();
    loop {
        if let Some(to) = address_of(shared, id) {
            let began = Instant::now();
            match Box::pin(open(shared, to)).await {
                Ok(((end, key), connection)) if end.id == id => {
                    // The assignment closes the previous connection only after the new one is open.
                    liveness = Some(LivenessConnection::new(end, connection).with_key(key));
                }
                Ok(_) | Err(ErrorKind::ConnectionRefused) => {
                    let _ =
                        shared.with(|gossip, now| gossip.handle_connection_refused(now, id, began.elapsed()));
                    shared.wake.set();
                }
                Err(_) => {}
            }
        }
        if let Some(held) = &mut liveness {
            match held.closed_within(CONNECTION_REPLACE_INTERVAL).await {
                None => {
                    pause = RECONNECT_BACKOFF.first();
                    continue;
                }
                Some(reason) => {
                    liveness = None;
                    Box::pin(handle_close(shared, id, reason)).await;
                }
            }
        }
        sleep(pause).await;
        pause = RECONNECT_BACKOFF.next(pause);
    }
}

/// Opens a liveness connection to `to`. Fails unless a member of this cluster responds.
async fn open(shared: &Shared, to: SocketAddr) -> Result<(PeerIdentity, ByeOnDrop<'_>), ErrorKind> {
    let opened = timeout(HANDSHAKE_TIMEOUT, async {
        let socket = connect(to).await.inspect_err(|error| shared.limits.record_socket_error(error));
        let mut connection = ByeOnDrop { shared, socket: socket.map_err(|error| error.kind())? };
        let end = identify(shared, &mut connection.socket, MAGIC).await.ok_or(ErrorKind::InvalidData)?;
        Ok((end, connection))
    });
    opened.await.unwrap_or(Err(ErrorKind::TimedOut))
}

/// Connects to the member at `port`, and waits until the connection closes or fails.
pub(crate) async fn connect_and_wait_for_close(shared: &Shared, port: SocketAddr) {
    let Ok(((end, key), connection)) = open(shared, port).await else { return };
    LivenessConnection::new(end, connection).with_key(key).closed_within(INCOMING_CONNECTION_TTL).await;
}

/// The member's current address, unless an injected fault partitions it.
fn address_of(shared: &Shared, id: MemberId) -> Option<SocketAddr> {
    let at = shared.with(|gossip, _| gossip.connection_address(id)).ok()??;
    (!shared.faults.is_cut(at)).then_some(at)
}

/// Serves an incoming liveness connection, or a request to identify this member. `pending` counts the
/// connection as unauthenticated, and is dropped after the handshake. Beyond the limit, the connection is
/// closed gracefully.
pub(crate) async fn accept(shared: Arc<Shared>, mut socket: TcpStream, pending: impl Send) {
    let identified = timeout(HANDSHAKE_TIMEOUT, async {
        let first = socket.read_u8().await.ok()?;
        let end = read_identity(&shared, &mut socket).await?;
        // The peer may have timed out and closed the connection already. Stop here, so that this close is not
        // taken for a crash.
        if !is_silent(&socket) {
            return None;
        }
        send_identity(&shared, &mut socket, &[]).await?;
        (first == MAGIC).then_some(end)
    });
    let identified = Box::pin(identified).await;
    drop(pending);
    let Ok(Some((end, key))) = identified else { return };
    let connection = ByeOnDrop { shared: &shared, socket };
    let slot = address_of(&shared, end.id).and_then(|_| shared.limits.admit(Incoming::Liveness));
    let Some(_slot) = slot else { return };
    let mut liveness = LivenessConnection::new(end, connection).with_key(key);
    let reason = tokio::select! {
        reason = liveness.closed_within(INCOMING_CONNECTION_TTL) => reason,
        () = shared.wait_for_phase(Phase::Left) => None,
    };
    drop(liveness);
    if let Some(reason) = reason {
        Box::pin(handle_close(&shared, end.id, reason)).await;
    }
}

/// Whether the peer has neither closed the connection nor sent more data. Queries the kernel, because tokio's
/// readiness may be outdated.
fn is_silent(socket: &TcpStream) -> bool {
    let peeked = SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]);
    peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Tells the peer which member this is, and reads the peer's identification. `first` is the byte that selects
/// the type of connection.
async fn identify(shared: &Shared, socket: &mut TcpStream, first: u8) -> Option<PeerIdentity> {
    send_identity(shared, socket, &[first]).await?;
    read_identity(shared, socket).await
}

/// Sends `prefix` and the message that identifies this member, in one packet.
async fn send_identity(shared: &Shared, socket: &mut TcpStream, prefix: &[u8]) -> Option<()> {
    let resets = RESETS_ON_KILL && is_within_machine(socket);
    let plain = shared.with(|gossip, _| gossip.connection_preamble(resets)).ok()?;
    let mut sealed = Vec::new();
    shared.sealer.seal(&plain, &mut sealed).ok()?;
    let length = u16::try_from(sealed.len()).ok()?.to_le_bytes();
    socket.write_all(&[prefix, &length, &sealed].concat()).await.ok()
}

async fn read_identity(shared: &Shared, socket: &mut TcpStream) -> Option<PeerIdentity> {
    let length = usize::from(socket.read_u16_le().await.ok()?);
    if length > IDENTITY_BYTES_MAX {
        return None;
    }
    let mut sealed = vec![0; length];
    socket.read_exact(&mut sealed).await.ok()?;
    let (plain, key) = shared.sealer.open_with_key(&mut sealed).ok()?;
    Some((shared.with(|gossip, _| gossip.connection_peer(plain)).ok()??, key))
}

/// A socket that sends [`BYE`] when it is dropped, so that the peer does not take the close for a crash. This
/// also covers a failed handshake, because the peer may already consider the connection established.
struct ByeOnDrop<'a> {
    shared: &'a Shared,
    socket: TcpStream,
}

impl Drop for ByeOnDrop<'_> {
    fn drop(&mut self) {
        // A member that stops without leaving sends no BYE, so that peers treat it as crashed.
        let has_left = *self.shared.phase.borrow() == Phase::Left;
        if has_left || !self.shared.is_stopping() {
            let _ = self.socket.try_write(&[BYE]);
        }
    }
}

/// An established liveness connection. Dropping it notifies the engine, even if its task was aborted.
struct LivenessConnection<'a> {
    shared: &'a Shared,
    end: ConnectionPeer,
    key: Option<Arc<Key>>,
    connection: ByeOnDrop<'a>,
}

/// How the peer closed a liveness connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CloseReason {
    /// The peer sent BYE, so it has not crashed.
    Graceful,
    /// The peer's kernel closed the connection, so the process may have exited.
    Closed,
    /// The connection was reset or failed. Firewalls and operators can cause this too.
    Broken,
}

impl<'a> LivenessConnection<'a> {
    fn new(mut end: ConnectionPeer, connection: ByeOnDrop<'a>) -> LivenessConnection<'a> {
        let shared = connection.shared;
        end.resets &= is_within_machine(&connection.socket);
        if shared.with(|gossip, now| gossip.handle_connection(now, end.id, true)).is_ok() {
            shared.wake.set();
        }
        LivenessConnection { shared, end, key: None, connection }
    }

    /// Ties the connection to `key`, so that it closes gracefully when the key is removed.
    fn with_key(mut self, key: Option<Arc<Key>>) -> LivenessConnection<'a> {
        self.key = key;
        self
    }

    /// Waits for the connection to close. Returns `None` if it is still open after `time`.
    async fn closed_within(&mut self, time: Duration) -> Option<CloseReason> {
        let is_removed = || self.key.as_ref().is_some_and(|key| key.is_removed());
        let ended = tokio::select! {
            biased;
            () = self.shared.sealer.wait_for_key_condition(is_removed) => return Some(CloseReason::Graceful),
            ended = timeout(time, self.connection.socket.read_u8()) => ended.ok()?,
        };
        Some(match ended.map_err(|error| error.kind()) {
            Ok(_) => CloseReason::Graceful,
            Err(ErrorKind::UnexpectedEof) => CloseReason::Closed,
            Err(ErrorKind::ConnectionReset) if self.end.resets => CloseReason::Closed,
            Err(_) => CloseReason::Broken,
        })
    }
}

impl Drop for LivenessConnection<'_> {
    fn drop(&mut self) {
        if self.shared.with(|gossip, now| gossip.handle_connection(now, self.end.id, false)).is_ok() {
            self.shared.wake.set();
        }
    }
}

/// The result of checking a member's ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PortStatus {
    /// Both ports refuse traffic, or another member of the cluster has taken them.
    Exited,
    /// The member responded on its TCP port, so it is still running.
    Running,
    /// The TCP port refuses connections, but no ICMP error shows that the UDP port is closed.
    TcpRefused,
    Unknown,
}

/// Checks whether a member has exited after its liveness connection closed. If the first check is
/// inconclusive, the failure detector starts probing the member while the checks continue.
async fn handle_close(shared: &Shared, id: MemberId, reason: CloseReason) {
    if reason == CloseReason::Graceful {
        return;
    }
    let report = |has_exited: bool| {
        let _ = shared.with(|gossip, now| {
            if has_exited {
                gossip.handle_process_exited(now, id)
            } else {
                gossip.handle_connection_broken(now, id)
            }
        });
        shared.wake.set();
    };
    let first = if reason == CloseReason::Closed {
        let _ = shared.with(|gossip, now| gossip.handle_connection_eof(now, id));
        check_ports(shared, id, &PORT_CHECK_DELAYS[..1], true).await
    } else {
        PortStatus::Unknown
    };
    report(first == PortStatus::Exited);
    if reason == CloseReason::Closed
        && first == PortStatus::Unknown
        && check_ports(shared, id, &PORT_CHECK_DELAYS[1..], true).await == PortStatus::Exited
    {
        report(true);
    }
}

/// Checks a member's ports after a peer has reported its exit.
pub(crate) async fn confirm_exit(shared: Arc<Shared>, id: MemberId) {
    if check_ports(&shared, id, &PORT_CHECK_DELAYS, false).await == PortStatus::Exited {
        let _ = shared.with(|gossip, now| gossip.handle_process_exited(now, id));
        shared.wake.set();
    }
}

/// Checks a member's ports after each of `pauses`, until a result is conclusive. `saw_close` says whether
/// this member saw its own liveness connection to that member close.
async fn check_ports(shared: &Shared, id: MemberId, pauses: &[u64], saw_close: bool) -> PortStatus {
    let round_trip = shared.with(|gossip, _| gossip.round_trip_to(id)).unwrap_or_default();
    for pause in pauses {
        // Even a zero sleep would wait for tokio's next millisecond tick.
        if *pause > 0 {
            sleep(Duration::from_millis(*pause)).await;
        }
        let Some(at) = address_of(shared, id) else { break };
        // Later checks wait longer, because a dead member has no measured round trip.
        let wait = round_trip.timeout(PORT_CHECK_TIMEOUT.max(Duration::from_millis(*pause)), 2);
        match check_ports_once(shared, id, at, wait).await {
            PortStatus::TcpRefused => {
                let has_exited = tokio::select! {
                    probed = probe_suspect(shared, id, at, saw_close) => probed.unwrap_or(false),
                    () = wait_for_successor(shared, id, at, wait) => true,
                };
                if has_exited {
                    return PortStatus::Exited;
                }
            }
            PortStatus::Unknown => {}
            port_status => return port_status,
        }
    }
    PortStatus::Unknown
}

/// Whether the UDP port of a suspect is closed, although its host limits the rate of ICMP errors. Returns false
/// as soon as the failure detector no longer doubts the member.
async fn probe_suspect(shared: &Shared, id: MemberId, at: SocketAddr, saw_close: bool) -> io::Result<bool> {
    let socket = connect_udp(at).await?;
    let interval = probe_interval_max(shared, id).min(SUSPECT_PROBE_INTERVAL);
    let began = Instant::now();
    while began.elapsed() < SUSPECT_PROBE_TIME
        && let Ok(Some(has_witness)) = shared.with(|gossip, now| gossip.suspect_has_witness(now, id))
    {
        // Another witness has seen the UDP port refuse, which leaves the scarce errors for other exits.
        if has_witness && saw_close {
            return Ok(true);
        }
        if let Some(is_refused) = probe_udp(&socket, interval).await? {
            return Ok(is_refused);
        }
    }
    Ok(false)
}

/// The longest time between two UDP probes of the member `id`.
fn probe_interval_max(shared: &Shared, id: MemberId) -> Duration {
    let is_newcomer = shared.with(|gossip, _| gossip.is_newcomer(id)).unwrap_or(false);
    if is_newcomer { NEWCOMER_PROBE_INTERVAL } else { Duration::MAX }
}

/// Waits until a member other than `id` answers on the TCP port `at`.
async fn wait_for_successor(shared: &Shared, id: MemberId, at: SocketAddr, wait: Duration) {
    loop {
        sleep(SUCCESSOR_CHECK_INTERVAL).await;
        if let Ok(Ok(socket)) = timeout(wait, connect_once(at)).await
            && identify_listener(shared, id, socket, wait).await == PortStatus::Exited
        {
            return;
        }
    }
}

/// Asks the listener of `socket` whether it is the member `id`.
async fn identify_listener(
    shared: &Shared,
    id: MemberId,
    mut socket: TcpStream,
    wait: Duration,
) -> PortStatus {
    match timeout(wait, identify(shared, &mut socket, IDENTIFY)).await {
        Ok(Some((end, _))) if end.id == id => PortStatus::Running,
        Ok(Some(_)) => PortStatus::Exited,
        _ => PortStatus::Unknown,
    }
}

/// Checks whether a process is running at a seed's address, and tells the engine if none is. Bootstrapping
/// the locks may have to wait for that result.
pub(crate) async fn check_seed(shared: Arc<Shared>, check: SeedCheck) {
    if shared.faults.is_cut(check.at) {
        return;
    }
    let began = Instant::now();
    match timeout(RoundTrip::SUPPORTED.timeout(PORT_CHECK_TIMEOUT, 1), connect_once(check.at)).await {
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            let round_trip = RoundTrip::new(began.elapsed());
            if check.is_tcp_enough
                || matches!(is_datagram_refused(check.at, round_trip, Duration::MAX).await, Ok(true))
            {
                let _ = shared.with(|gossip, now| gossip.handle_seed_refused(now, check));
                shared.wake.set();
            }
        }
        // A member waits for the first byte, whereas a proxy without a backend closes the connection.
        Ok(Ok(socket)) => {
            let wait = RoundTrip::new(began.elapsed()).timeout(PORT_CHECK_TIMEOUT, 1);
            let is_empty_proxy = shared.diagnostics.is_empty_proxy(Instant::now(), check.at)
                || matches!(timeout(wait, socket.peek(&mut [0])).await, Ok(Ok(0) | Err(_)));
            if is_empty_proxy {
                let _ = shared.with(|gossip, _| gossip.handle_empty_proxy(check));
                shared.wake.set();
            }
        }
        _ => {}
    }
}

async fn check_ports_once(shared: &Shared, id: MemberId, at: SocketAddr, wait: Duration) -> PortStatus {
    let began = Instant::now();
    match timeout(wait, connect_once(at)).await {
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            let round_trip = RoundTrip::new(began.elapsed());
            if matches!(is_datagram_refused(at, round_trip, probe_interval_max(shared, id)).await, Ok(true)) {
                PortStatus::Exited
            } else {
                PortStatus::TcpRefused
            }
        }
        Ok(Ok(socket)) => identify_listener(shared, id, socket, wait).await,
        _ => PortStatus::Unknown,
    }
}

/// Whether the UDP port is closed. Sends a probe at least every `interval_max`.
async fn is_datagram_refused(
    at: SocketAddr,
    round_trip: RoundTrip,
    interval_max: Duration,
) -> io::Result<bool> {
    let socket = connect_udp(at).await?;
    for time in UDP_PROBE_TIMEOUTS {
        // The error for an earlier probe counts too, so the probes share the wait for a far host.
        let wait = Duration::from_millis(time).max(round_trip.timeout(Duration::ZERO, 1) / 2);
        let end = Instant::now() + wait;
        loop {
            if let Some(is_refused) = probe_udp(&socket, wait.min(interval_max)).await? {
                return Ok(is_refused);
            }
            if wait <= interval_max || Instant::now() >= end {
                break;
            }
        }
    }
    Ok(false)
}

/// Opens a socket for probes. Only a connected socket receives ICMP errors.
async fn connect_udp(at: SocketAddr) -> io::Result<UdpSocket> {
    let any = if at.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
    socket.connect(at).await?;
    Ok(socket)
}

/// Sends one probe. If an error arrives within `wait`, returns whether it shows a closed port.
async fn probe_udp(socket: &UdpSocket, wait: Duration) -> io::Result<Option<bool>> {
    // The probe is empty, so a running member just drops it.
    let error = match socket.send(&[]).await {
        Err(error) => Some(error),
        // Wine records the refusal without making the socket ready.
        Ok(_) => timeout(wait, recv_or_error(socket))
            .await
            .map_or_else(|_| socket.take_error(), |received| Ok(received.err()))?,
    };
    Ok(error.map(|error| matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset)))
}

/// Waits until a connected socket receives a datagram or an ICMP error.
pub(crate) async fn recv_or_error(socket: &UdpSocket) -> io::Result<usize> {
    // On Linux a refusal does not make the socket readable.
    let ready = || async { socket.ready(Interest::READABLE | Interest::ERROR).await.map(drop) };
    read_when_ready(ready, || socket.take_error()?.map_or_else(|| socket.try_recv(&mut [0]), Err)).await
}

/// Reads from a socket when it is ready, and sleeps after a spurious wakeup. Under Wine, a socket can stay
/// ready without data. tokio's `recv` would then spin without yielding, so no timeout could cancel it.
async fn read_when_ready<T, R>(ready: impl Fn() -> R, read: impl Fn() -> io::Result<T>) -> io::Result<T>
where
    R: Future<Output = io::Result<()>>,
{
    loop {
        ready().await?;
        match read() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => sleep(Duration::from_millis(1)).await,
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::net::socket::{Sockets, bind};
    use crate::shared::without_driver;

    const OTHER: MemberId = MemberId(5);

    fn sockets() -> Sockets {
        bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap()
    }

    fn keys() -> Vec<[u8; 32]> {
        vec![[3; 32]]
    }

    fn liveness_over(shared: &Shared, end: ConnectionPeer, socket: TcpStream) -> LivenessConnection<'_> {
        LivenessConnection::new(end, ByeOnDrop { shared, socket })
    }

    /// For a wait that must not time out, also on a busy machine.
    const PATIENT: Duration = Duration::from_secs(60);

    async fn port_status(at: SocketAddr, wait: Duration) -> PortStatus {
        check_ports_once(&without_driver(&sockets(), &keys()), OTHER, at, wait).await
    }

    #[cfg_attr(not(target_os = "linux"), ignore = "relies on how Linux refuses a datagram")]
    #[tokio::test]
    async fn recv_or_error_returns_an_icmp_error() {
        let closed = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        // A socket connected to itself refuses datagrams like a closed one, and keeps other tests off its
        // port.
        closed.connect(closed.local_addr().unwrap()).unwrap();
        socket.connect(closed.local_addr().unwrap()).await.unwrap();
        socket.send(&[]).await.unwrap();
        let answered = timeout(Duration::from_secs(10), recv_or_error(&socket)).await;
        assert!(matches!(answered, Ok(Err(_))), "{answered:?}");
    }

    #[tokio::test]
    async fn spurious_readiness_does_not_block_the_thread() {
        let nothing = || Err::<usize, _>(ErrorKind::WouldBlock.into());
        let waiting = read_when_ready(|| std::future::ready(Ok(())), nothing);
        assert!(timeout(Duration::from_millis(20), waiting).await.is_err());
    }

    #[tokio::test]
    async fn an_exit_requires_both_ports_to_be_closed() {
        let Sockets { udp, tcp, local, .. } = sockets();
        drop(tcp);
        assert_eq!(port_status(local, PATIENT).await, PortStatus::TcpRefused, "datagrams still arrive");
        drop(udp);
        assert_eq!(port_status(local, PATIENT).await, PortStatus::Exited);
    }

    #[tokio::test]
    async fn a_listener_that_sends_no_identity_is_inconclusive() {
        let Sockets { tcp, local, udp, .. } = sockets();
        drop(udp);
        assert_eq!(
            port_status(local, PORT_CHECK_TIMEOUT).await,
            PortStatus::Unknown,
            "accepted without a response"
        );
        let outsider = TcpListener::from_std(tcp).unwrap();
        let closing = tokio::spawn(async move {
            while let Ok(accepted) = outsider.accept().await {
                drop(accepted)
            }
        });
        assert_eq!(port_status(local, PATIENT).await, PortStatus::Unknown);
        closing.abort();
    }

    /// Serves liveness connections and identity requests, like [`crate::tasks::accept`].
    async fn listening(shared: &Arc<Shared>, tcp: std::net::TcpListener) {
        let listener = TcpListener::from_std(tcp).unwrap();
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(accept(Arc::clone(shared), socket, ()));
        }
    }

    #[tokio::test]
    async fn a_port_check_identifies_the_listening_member() {
        let theirs = sockets();
        let shared = without_driver(&theirs, &keys());
        let id = shared.with(|gossip, _| gossip.me().unwrap().id()).unwrap();
        let at = theirs.local;
        let answering = tokio::spawn(async move { listening(&shared, theirs.tcp).await });
        let checker = without_driver(&sockets(), &keys());
        assert_eq!(check_ports_once(&checker, id, at, PATIENT).await, PortStatus::Running);
        assert_eq!(
            check_ports_once(&checker, OTHER, at, PATIENT).await,
            PortStatus::Exited,
            "another member has the port"
        );
        let outsider = without_driver(&sockets(), &[[4; 32]]);
        assert_eq!(
            check_ports_once(&outsider, OTHER, at, PATIENT).await,
            PortStatus::Unknown,
            "of another cluster"
        );
        answering.abort();
    }

    #[cfg_attr(not(target_os = "linux"), ignore = "relies on how Linux refuses a connection")]
    #[tokio::test]
    async fn a_successor_shows_an_exit_while_the_udp_port_sends_no_error() {
        // The TCP port refuses the first check. It is never released, because binding it again can fail.
        let (tcp, theirs) = loop {
            let tcp = tokio::net::TcpSocket::new_v4().unwrap();
            tcp.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
            let local = tcp.local_addr().unwrap();
            match std::net::UdpSocket::bind(local) {
                Ok(udp) => break (tcp, Sockets { udp, local, ..sockets() }),
                Err(error) => assert_eq!(error.kind(), ErrorKind::AddrInUse),
            }
        };
        let (successor, at) = (without_driver(&theirs, &keys()), theirs.local);
        let mut record = successor.with(|gossip, _| gossip.me().unwrap()).unwrap();
        let successor_id = record.id();
        let profile = Arc::make_mut(&mut record.profile);
        (profile.id, profile.name) = (OTHER, "predecessor".into());
        let checker = without_driver(&sockets(), &keys());
        checker.with(|gossip, now| gossip.adopt(now, &[record])).unwrap();
        checker.with(|gossip, now| gossip.handle_connection_broken(now, OTHER)).unwrap();
        let answering = tokio::spawn(async move {
            sleep(Duration::from_millis(50)).await;
            listening(&successor, tcp.listen(8).unwrap().into_std().unwrap()).await;
        });
        assert_eq!(check_ports(&checker, OTHER, &[0], true).await, PortStatus::Exited);
        let waiting = wait_for_successor(&checker, successor_id, at, Duration::from_secs(10));
        assert!(
            timeout(SUCCESSOR_CHECK_INTERVAL * 4, waiting).await.is_err(),
            "it is no successor of itself"
        );
        answering.abort();
    }

    #[tokio::test]
    async fn a_refresh_does_not_abort_the_port_checks_of_a_former_partner() {
        let shared = without_driver(&sockets(), &keys());
        let mut record = shared.with(|gossip, _| gossip.me().unwrap()).unwrap();
        let profile = Arc::make_mut(&mut record.profile);
        // Without capabilities, it is no partner.
        (profile.id, profile.name, profile.revision) = (OTHER, "other".into(), 0);
        shared.with(|gossip, now| gossip.adopt(now, &[record])).unwrap();
        let (mut connections, mut tasks) = (LivenessConnections::default(), JoinSet::new());
        for is_doubted in [false, true] {
            connections.by_partner.insert(OTHER, tasks.spawn(std::future::pending()));
            connections.refresh(&shared, &mut tasks);
            assert_eq!(connections.by_partner.contains_key(&OTHER), is_doubted);
            shared.with(|gossip, now| gossip.handle_connection_broken(now, OTHER)).unwrap();
        }
    }

    /// On Linux all of 127.0.0.0/8 is local, so a connection can have two different addresses without leaving
    /// the machine.
    #[cfg_attr(not(target_os = "linux"), ignore = "needs the address 127.0.0.2")]
    #[tokio::test]
    async fn a_reset_from_another_address_does_not_indicate_an_exit() {
        let shared = without_driver(&sockets(), &keys());
        let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
        let socket = connect(listener.local_addr().unwrap()).await.unwrap();
        let accepted = listener.accept().await.unwrap().0;
        let mut liveness = liveness_over(&shared, ConnectionPeer { id: OTHER, resets: true }, socket);
        SockRef::from(&accepted).set_linger(Some(Duration::ZERO)).unwrap();
        drop(accepted);
        assert_eq!(liveness.closed_within(Duration::from_secs(60)).await, Some(CloseReason::Broken));
    }

    #[tokio::test]
    async fn a_liveness_connection_closes_when_its_key_is_removed() {
        let theirs = sockets();
        let (acceptor, at) = (without_driver(&theirs, &keys()), theirs.local);
        let answering = tokio::spawn(async move { listening(&acceptor, theirs.tcp).await });
        let shared = without_driver(&sockets(), &keys());
        let ((end, key), _) = open(&shared, at).await.unwrap();
        // The acceptor closes connections from unknown members, so use another socket that stays open.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut liveness =
            liveness_over(&shared, end, connect(silent.local_addr().unwrap()).await.unwrap()).with_key(key);
        shared.sealer.set_keys(&[[4; 32], keys()[0]]).unwrap();
        assert_eq!(liveness.closed_within(Duration::from_millis(1)).await, None);
        shared.sealer.set_keys(&[[4; 32]]).unwrap();
        assert_eq!(liveness.closed_within(Duration::from_secs(10)).await, Some(CloseReason::Graceful));
        answering.abort();
    }

    /// Reads the opener's identity, and returns all bytes that follow it.
    async fn bytes_after_identity(socket: &mut TcpStream) -> Vec<u8> {
        assert_eq!(socket.read_u8().await.unwrap(), MAGIC);
        let mut name = vec![0; usize::from(socket.read_u16_le().await.unwrap())];
        socket.read_exact(&mut name).await.unwrap();
        let mut rest = Vec::new();
        socket.read_to_end(&mut rest).await.unwrap();
        rest
    }

    #[tokio::test]
    async fn an_opener_sends_bye_if_its_handshake_is_cancelled() {
        let shared = without_driver(&sockets(), &keys());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let identified = async {
            let socket = listener.accept().await.unwrap().0;
            socket.peek(&mut [0]).await.unwrap();
            socket
        };
        let mut socket = tokio::select! {
            _ = open(&shared, listener.local_addr().unwrap()) => panic!("nothing has answered"),
            socket = identified => socket,
        };
        assert_eq!(bytes_after_identity(&mut socket).await, [BYE]);
    }

    #[tokio::test]
    async fn an_opener_sends_bye_if_authentication_fails_or_it_drops_the_connection() {
        let shared = without_driver(&sockets(), &keys());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (key, is_opened) in [([4; 32], false), (keys()[0], true)] {
            let acceptor = without_driver(&sockets(), &[key]);
            let answering = async {
                let mut socket = listener.accept().await.unwrap().0;
                send_identity(&acceptor, &mut socket, &[]).await.unwrap();
                bytes_after_identity(&mut socket).await
            };
            let opening = async { open(&shared, listener.local_addr().unwrap()).await.is_ok() };
            assert_eq!(tokio::join!(opening, answering), (is_opened, vec![BYE]));
        }
    }

    #[cfg_attr(not(target_os = "linux"), ignore = "only Linux reports a close while data is unread")]
    #[tokio::test]
    async fn accept_ignores_a_connection_that_closed_during_the_handshake() {
        let [opener, acceptor] = [(); 2].map(|()| without_driver(&sockets(), &keys()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut socket = connect(listener.local_addr().unwrap()).await.unwrap();
        send_identity(&opener, &mut socket, &[MAGIC]).await.unwrap();
        socket.shutdown().await.unwrap();
        let accepted = listener.accept().await.unwrap().0;
        while !accepted.ready(Interest::READABLE).await.unwrap().is_read_closed() {
            tokio::task::yield_now().await;
        }
        accept(acceptor, accepted, ()).await;
        assert_eq!(socket.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn closed_within_distinguishes_bye_eof_and_reset() {
        let shared = without_driver(&sockets(), &keys());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        for (resets, reason) in [(false, CloseReason::Broken), (true, CloseReason::Closed)] {
            let (socket, accepted) = (connect(at).await.unwrap(), listener.accept().await.unwrap().0);
            let mut liveness = liveness_over(&shared, ConnectionPeer { id: OTHER, resets }, socket);
            assert_eq!(liveness.closed_within(Duration::from_millis(1)).await, None);
            SockRef::from(&accepted).set_linger(Some(Duration::ZERO)).unwrap();
            drop(accepted);
            assert_eq!(liveness.closed_within(PATIENT).await, Some(reason), "reset");
        }
        let (socket, accepted) = (connect(at).await.unwrap(), listener.accept().await.unwrap().0);
        let end = ConnectionPeer { id: OTHER, resets: false };
        let (mut liveness, other) =
            (liveness_over(&shared, end, socket), liveness_over(&shared, end, accepted));
        drop(other);
        assert_eq!(liveness.closed_within(PATIENT).await, Some(CloseReason::Graceful), "BYE");
        assert_eq!(liveness.closed_within(PATIENT).await, Some(CloseReason::Closed), "EOF");
    }
}
