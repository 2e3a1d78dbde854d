//! The sockets of one member: UDP and TCP on one port.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::{TcpSocket, TcpStream};

use crate::error::Error;
#[cfg(windows)]
use crate::net::winsock;
#[cfg(unix)]
use crate::os::poll::ReadInterest;

/// Requested buffer size for each direction of the UDP socket. The default buffer of Linux holds 256 small
/// datagrams, which is too few when a partition of 100 members heals.
const UDP_BUFFER_BYTES: usize = 4 << 20;
/// Number of ports to try when binding port 0. A port that is free for UDP may be in use for TCP.
const BIND_TRIES: usize = 32;
/// Start of the dynamic port range (RFC 6335).
const DYNAMIC_PORT_MIN: u16 = 49_152;
/// Connections that wait in the kernel to be accepted. All members may connect at once, and a dropped attempt
/// is repeated only after a second. The system may grant fewer.
const LISTEN_BACKLOG: i32 = 4_096;
/// Timeout for a local listener to accept or refuse a connection.
const LISTENER_TIMEOUT: Duration = Duration::from_millis(100);
/// The packet size that every path should support: the minimum MTU of IPv6.
#[cfg(unix)]
const SAFE_MTU_BYTES: u32 = 1_280;

/// Time that a connection has to complete its handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of an incoming datagram.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 65_536;

/// Bound, non-blocking sockets.
pub(crate) struct Sockets {
    pub(crate) udp: std::net::UdpSocket,
    pub(crate) tcp: std::net::TcpListener,
    pub(crate) local: SocketAddr,
    pub(crate) receive_buffer_bytes: usize,
    pub(crate) send_buffer_bytes: usize,
}

/// Binds UDP and TCP to `address`. Port 0 picks a port that is free for both.
///
/// # Errors
/// [`Error::Bind`], or [`Error::System`] if the system cannot create more sockets.
pub(crate) fn bind(address: SocketAddr) -> Result<Sockets, Error> {
    bind_with_port_retries(address, bind_once).map_err(|source| {
        if is_out_of_sockets(&source) {
            Error::System(source)
        } else {
            Error::Bind { address: address.to_string(), source }
        }
    })
}

/// Calls `bind`. If any port will do (port 0) and the system's choice is taken, retries with random ports.
/// The system's next choice would probably fail too: Windows assigns ports sequentially, and Hyper-V, WSL and
/// Docker reserve whole ranges for one protocol.
fn bind_with_port_retries<T>(
    mut address: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let retries = if address.port() == 0 { BIND_TRIES - 1 } else { 0 };
    for _ in 0..retries {
        match bind(address) {
            Err(error) if is_port_taken(error.kind()) => {}
            bound => return bound,
        }
        address.set_port(getrandom::u32().map_or(0, |random| random as u16 | DYNAMIC_PORT_MIN));
    }
    bind(address)
}

/// Whether a bind error means that the port is taken. Windows refuses a reserved port with "permission
/// denied".
fn is_port_taken(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::AddrInUse | ErrorKind::PermissionDenied)
}

/// Whether the process or system has run out of descriptors or buffers.
fn is_out_of_sockets(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    #[cfg(unix)]
    {
        use nix::errno::Errno;
        matches!(
            code.map(Errno::from_raw),
            Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOBUFS | Errno::ENOMEM)
        )
    }
    // WSAEMFILE and WSAENOBUFS.
    #[cfg(not(unix))]
    matches!(code, Some(10_024 | 10_055))
}

fn bind_once(address: SocketAddr) -> io::Result<Sockets> {
    let udp = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    configure_socket(&udp, address)?;
    // The system may grant less. The real sizes are read below.
    let _ = udp.set_recv_buffer_size(UDP_BUFFER_BYTES);
    let _ = udp.set_send_buffer_size(UDP_BUFFER_BYTES);
    #[cfg(windows)]
    {
        winsock::bind_exclusively(&udp)?;
        winsock::ignore_icmp_errors(&udp);
    }
    udp.bind(&address.into())?;
    let (receive_buffer_bytes, send_buffer_bytes) = (udp.recv_buffer_size()?, udp.send_buffer_size()?);
    let udp = std::net::UdpSocket::from(udp);
    let local = udp.local_addr()?;

    // macOS and Windows allow binding 127.0.0.1 while another socket listens on 0.0.0.0, which would steal
    // that listener's local connections.
    if !cfg!(target_os = "linux") && has_listener(local)? {
        return Err(ErrorKind::AddrInUse.into());
    }
    let tcp = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    configure_socket(&tcp, address)?;
    // On Unix, `SO_REUSEADDR` only allows binding despite closed connections in TIME_WAIT. On Windows it
    // would let two sockets share the port.
    #[cfg(unix)]
    tcp.set_reuse_address(true)?;
    limit_segment_size(&tcp, local);
    tcp.bind(&local.into())?;
    tcp.listen(LISTEN_BACKLOG)?;
    Ok(Sockets { udp, tcp: tcp.into(), local, receive_buffer_bytes, send_buffer_bytes })
}

/// Whether a listener on this machine already accepts the connections that a socket bound to `address` would
/// get.
fn has_listener(address: SocketAddr) -> io::Result<bool> {
    let to = local_connect_address(address);
    let probe = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
    #[cfg(windows)]
    winsock::send_syn_once(&probe);
    Ok(probe.connect_timeout(&to.into(), LISTENER_TIMEOUT).is_ok() && probe.peer_addr().is_ok())
}

/// The address at which local clients reach a socket bound to `bound`.
pub(crate) fn local_connect_address(bound: SocketAddr) -> SocketAddr {
    match bound.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), bound.port()),
        IpAddr::V6(ip) if ip.is_unspecified() => SocketAddr::new(Ipv6Addr::LOCALHOST.into(), bound.port()),
        _ => bound,
    }
}

fn configure_socket(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    Ok(())
}

/// A UDP socket whose registration with tokio can be suspended.
pub(crate) struct Udp {
    /// `None` while the socket is not registered with tokio.
    #[cfg(unix)]
    watched: Option<ReadInterest<std::net::UdpSocket>>,
    #[cfg(not(unix))]
    watched: tokio::net::UdpSocket,
    /// The same socket, for calls that bypass tokio's readiness tracking.
    #[cfg(unix)]
    direct: std::net::UdpSocket,
    is_v6: bool,
}

impl Udp {
    /// Must be called within the runtime.
    pub(crate) fn new(socket: std::net::UdpSocket) -> io::Result<Udp> {
        let is_v6 = socket.local_addr()?.is_ipv6();
        #[cfg(unix)]
        return Ok(Udp { watched: Some(ReadInterest::new(socket.try_clone()?)?), direct: socket, is_v6 });
        #[cfg(not(unix))]
        Ok(Udp { watched: tokio::net::UdpSocket::from_std(socket)?, is_v6 })
    }

    fn with_std_socket<T>(&self, act: impl FnOnce(&std::net::UdpSocket) -> T) -> T {
        #[cfg(unix)]
        return act(&self.direct);
        #[cfg(not(unix))]
        winsock::with_std_socket(&self.watched, act)
    }

    /// Stops datagrams from waking the thread until [`Udp::watch`] is called. On Windows they still wake it,
    /// but the driver ignores them.
    pub(crate) fn unwatch(&mut self) {
        #[cfg(unix)]
        drop(self.watched.take());
    }

    /// Lets datagrams wake the thread again, including those already queued. Must be called within the
    /// runtime.
    pub(crate) fn watch(&mut self) -> io::Result<()> {
        #[cfg(unix)]
        if self.watched.is_none() {
            self.watched = Some(ReadInterest::new(self.direct.try_clone()?)?);
        }
        Ok(())
    }

    /// Ready when a datagram may have arrived. Always pending while the socket is not watched.
    pub(crate) fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        #[cfg(unix)]
        return self.watched.as_ref().map_or(Poll::Pending, |watched| watched.poll_readable(context));
        #[cfg(not(unix))]
        self.watched.poll_recv_ready(context)
    }

    /// Receives a datagram. Skips the system call unless tokio considers the socket readable.
    pub(crate) fn receive(&self, buf: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        #[cfg(unix)]
        let received = match &self.watched {
            Some(watched) => watched.read(|socket| socket.recv_from(buf)),
            None => self.direct.recv_from(buf),
        };
        #[cfg(not(unix))]
        let received = self.watched.try_recv_from(buf);
        received.map(canonical)
    }

    /// Receives a datagram, even if tokio does not consider the socket readable. After the process has
    /// stalled, tokio's readiness state is out of date (`D4`).
    pub(crate) fn receive_direct(&self, buf: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.with_std_socket(|socket| socket.recv_from(buf)).map(canonical)
    }

    pub(crate) fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.with_std_socket(|socket| socket.send_to(datagram, self.to_socket_family(to)))
    }

    /// Datagrams that the kernel dropped because the receive buffer was full. `None` if the system does not
    /// report this.
    pub(crate) fn dropped(&self) -> Option<u64> {
        #[cfg(target_os = "linux")]
        return drops::of(&self.direct);
        #[cfg(not(target_os = "linux"))]
        None
    }

    /// Converts `to` to this socket's address family. An IPv6 socket needs IPv4 addresses in mapped form.
    fn to_socket_family(&self, to: SocketAddr) -> SocketAddr {
        match to.ip() {
            IpAddr::V4(ip) if self.is_v6 => SocketAddr::new(ip.to_ipv6_mapped().into(), to.port()),
            _ => to,
        }
    }
}

fn canonical((bytes, from): (usize, SocketAddr)) -> (usize, SocketAddr) {
    (bytes, canonical_address(from))
}

/// Turns an IPv4 address in its mapped IPv6 form back into plain IPv4.
pub(crate) fn canonical_address(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
mod drops {
    use std::mem::size_of_val;
    use std::net::UdpSocket;
    use std::os::fd::AsRawFd;

    const DROPS: usize = libc::SK_MEMINFO_DROPS as usize;

    pub(super) fn of(udp: &UdpSocket) -> Option<u64> {
        let mut memory = [0_u32; DROPS + 1];
        let mut bytes = size_of_val(&memory) as libc::socklen_t;
        // SAFETY: the descriptor is open, and the kernel writes at most `bytes` to `memory`, which may hold
        // any value.
        let failed = unsafe {
            let to = memory.as_mut_ptr().cast();
            libc::getsockopt(udp.as_raw_fd(), libc::SOL_SOCKET, libc::SO_MEMINFO, to, &raw mut bytes)
        };
        (failed == 0 && bytes as usize == size_of_val(&memory)).then(|| u64::from(memory[DROPS]))
    }
}

/// Limits TCP segments to fit an MTU of 1,280 bytes. On a path that drops ICMP, larger segments would be
/// retransmitted forever. Does nothing on loopback, or on systems without this option.
fn limit_segment_size(socket: &Socket, to: SocketAddr) {
    let headers = if to.is_ipv4() { 40 } else { 60 };
    if !to.ip().is_loopback() {
        #[cfg(unix)]
        let _ = socket.set_tcp_mss(SAFE_MTU_BYTES - headers);
        #[cfg(not(unix))]
        let _ = (socket, headers);
    }
}

/// Connects a stream.
pub(crate) async fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    connect_socket(stream_socket(to)?, to).await
}

/// Connects a socket from [`stream_socket`].
pub(crate) async fn connect_socket(socket: Socket, to: SocketAddr) -> io::Result<TcpStream> {
    TcpSocket::from_std_stream(socket.into()).connect(to).await
}

/// Connects to test whether a port is open. A refusal is reported immediately, even on Windows.
pub(crate) async fn connect_once(to: SocketAddr) -> io::Result<TcpStream> {
    let socket = stream_socket(to)?;
    #[cfg(windows)]
    winsock::send_syn_once(&socket);
    connect_socket(socket, to).await
}

/// Creates a socket for a stream to `to`.
pub(crate) fn stream_socket(to: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    limit_segment_size(&socket, to);
    Ok(socket)
}

/// Whether both endpoints have the same IP address, so that the connection crosses no network.
pub(crate) fn is_within_machine(stream: &TcpStream) -> bool {
    matches!((stream.local_addr(), stream.peer_addr()), (Ok(local), Ok(peer)) if local.ip() == peer.ip())
}

/// Disables Nagle's algorithm and enables TCP keepalive.
pub(crate) fn tune_stream(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(20))
        .with_interval(Duration::from_secs(10));
    // Errors are ignored: without these options, frames are sent slightly later, and timeouts still detect
    // dead peers.
    let _ = socket.set_tcp_nodelay(true);
    let _ = socket.set_tcp_keepalive(&keepalive);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loopback(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn another_port_is_tried_when_one_is_taken_or_reserved() {
        let kinds = [ErrorKind::AddrInUse, ErrorKind::PermissionDenied, ErrorKind::AddrNotAvailable];
        assert_eq!(kinds.map(is_port_taken), [true, true, false]);
    }

    #[test]
    fn a_reserved_block_of_ports_is_skipped() {
        let (next, reserved) = (std::cell::Cell::new(50_000), 50_000..50_200);
        let like_windows = |address: SocketAddr| {
            let port = if address.port() == 0 { next.replace(next.get() + 1) } else { address.port() };
            if reserved.contains(&port) { Err(ErrorKind::PermissionDenied.into()) } else { Ok(port) }
        };
        assert!(bind_with_port_retries(loopback(0), like_windows).unwrap() >= DYNAMIC_PORT_MIN);
        assert!(
            bind_with_port_retries(loopback(50_001), like_windows).is_err(),
            "a fixed port is never replaced"
        );
    }

    #[test]
    fn a_port_of_the_wildcard_address_cannot_be_bound_again_for_loopback() {
        let first = bind(SocketAddr::from(([0, 0, 0, 0], 0))).unwrap();
        assert_eq!(bind(loopback(first.local.port())).err().unwrap().code(), "ERR_HEARSAY_BIND");
    }

    #[test]
    fn bind_uses_one_port_for_udp_and_tcp_and_fails_if_it_is_in_use() {
        let first = bind(loopback(0)).unwrap();
        assert_eq!(first.tcp.local_addr().unwrap(), first.local);
        assert!(first.receive_buffer_bytes > 0 && first.send_buffer_bytes > 0);
        let again = bind(first.local).err().unwrap();
        assert_eq!(again.code(), "ERR_HEARSAY_BIND");
        assert!(again.to_string().contains(&first.local.to_string()));
        let local = first.local;
        drop(first);
        assert_eq!(bind(local).unwrap().local, local);
    }

    #[test]
    fn bind_fails_if_only_the_tcp_port_is_in_use() {
        let tcp = std::net::TcpListener::bind(loopback(0)).unwrap();
        let error = bind(tcp.local_addr().unwrap()).err().unwrap();
        assert_eq!(error.code(), "ERR_HEARSAY_BIND");
    }

    #[test]
    fn binding_loopback_fails_if_a_wildcard_listener_has_the_port() {
        let tcp = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
        let address = loopback(tcp.local_addr().unwrap().port());
        assert!(has_listener(address).unwrap());
        assert_eq!(bind(address).err().unwrap().code(), "ERR_HEARSAY_BIND");
    }

    #[test]
    fn binding_the_wildcard_fails_if_a_loopback_listener_has_the_port() {
        let tcp = std::net::TcpListener::bind(loopback(0)).unwrap();
        let address = SocketAddr::from(([0, 0, 0, 0], tcp.local_addr().unwrap().port()));
        assert!(has_listener(address).unwrap());
        assert_eq!(bind(address).err().unwrap().code(), "ERR_HEARSAY_BIND");
    }

    #[test]
    fn a_port_that_refuses_connections_has_no_listener() {
        // Bound, so that no other test gets the port.
        let idle = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        idle.bind(&loopback(0).into()).unwrap();
        assert!(!has_listener(idle.local_addr().unwrap().as_socket().unwrap()).unwrap());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn receive_buffer_overflows_are_counted() {
        let sockets = bind(loopback(0)).unwrap();
        assert_eq!(drops::of(&sockets.udp), Some(0));
        SockRef::from(&sockets.udp).set_recv_buffer_size(4_096).unwrap();
        let sender = std::net::UdpSocket::bind(loopback(0)).unwrap();
        for _ in 0..500 {
            sender.send_to(&[0; 1_000], sockets.local).unwrap();
        }
        assert!(drops::of(&sockets.udp).unwrap() > 0);
    }
}
