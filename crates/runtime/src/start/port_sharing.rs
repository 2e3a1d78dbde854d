//! Lets several processes on one machine share a configuration (`J10`). The first one owns the configured
//! port. The others bind free ports and join through the owner.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hearsay_proto::member::{Generation, Incarnation, Liveness, Member, MemberId, Profile, Tags};
use hearsay_proto::wire::{self, Framing, Header, Limits, Message};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::error::Error;
use crate::messages::Messages;
use crate::metrics::Count;
use crate::net::faults::{Direction, FaultAction};
use crate::net::socket::{DATAGRAM_BYTES_MAX, Sockets, bind, canonical_address, local_connect_address};
use crate::seal::Sealer;
use crate::shared::Shared;
use crate::tasks::accept::Acceptor;
use crate::tasks::liveness;

/// How long to wait for a response from the process that owns the configured port. That process may still be
/// starting, or may be leaving and about to free the port.
const OWNER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between the HELLO datagrams that test whether a member owns the configured port.
const HELLO_INTERVAL: Duration = Duration::from_millis(100);
/// How often to retry binding a port that is in use but refuses datagrams. The port's owner may have just
/// exited.
const BIND_RETRIES: u32 = 6;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between attempts to open a liveness connection to the port's owner. If those connections are
/// turned off, it is the interval between attempts to bind the port.
const TAKE_OVER_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between attempts to bind the configured port while the liveness connection to its owner is down.
/// It must be shorter than the start of a process.
const UNWATCHED_BIND_INTERVAL: Duration = Duration::from_millis(10);

/// First ID for streams that are accepted on the configured port, after this member has taken it over. The ID
/// is large so that it cannot collide with IDs on this member's original port, which start at 1.
const FIRST_STREAM_ID: u64 = (1 << 62) + 1;

/// What listens on the configured port.
enum PortOwner {
    /// A member of the same cluster.
    Member,
    /// The port refuses datagrams.
    Closed,
    /// A process that does not respond as a member of this cluster.
    Foreign,
}

/// Binds `at`. If an authenticated member of this cluster owns that port, binds a free port on the same IP
/// instead, and also returns the owner's address.
///
/// # Errors
/// [`Error::Bind`].
pub(crate) async fn bind_or_share(
    at: SocketAddr,
    label: &str,
    sealer: &Sealer,
) -> Result<(Sockets, Option<SocketAddr>), Error> {
    let mut tries = BIND_RETRIES;
    loop {
        let error = match bind(at) {
            Ok(sockets) => return Ok((sockets, None)),
            Err(error) => error,
        };
        let is_taken = matches!(&error, Error::Bind { source, .. } if may_have_owner(source.kind()));
        if !is_taken || at.port() == 0 {
            return Err(error);
        }
        let owner = local_connect_address(at);
        match identify_port_owner(owner, label, sealer).await {
            PortOwner::Member => return Ok((bind(SocketAddr::new(at.ip(), 0))?, Some(owner))),
            PortOwner::Closed if tries > 0 => {
                tries -= 1;
                sleep(RETRY_INTERVAL).await;
            }
            PortOwner::Closed | PortOwner::Foreign => return Err(error),
        }
    }
}

/// Whether a bind error may mean that another member owns the port. Windows reports "permission denied" for a
/// port that is bound exclusively on all interfaces.
fn may_have_owner(kind: ErrorKind) -> bool {
    kind == ErrorKind::AddrInUse || cfg!(windows) && kind == ErrorKind::PermissionDenied
}

/// Finds out whether a member of this cluster owns the port, by sending it a join request (HELLO) without a
/// cookie. A member keeps no state for such a request, and replies with a CHALLENGE to the address in the
/// HELLO.
///
/// The HELLO is sent from a connected socket, which receives ICMP errors. A second, unconnected socket
/// receives the reply, which may come from another port (see [`take_over_port`]).
async fn identify_port_owner(owner: SocketAddr, label: &str, sealer: &Sealer) -> PortOwner {
    let free = SocketAddr::new(owner.ip(), 0);
    let (Ok(to), Ok(from)) = (UdpSocket::bind(free).await, UdpSocket::bind(free).await) else {
        return PortOwner::Foreign;
    };
    let (Ok(()), Ok(own)) = (to.connect(owner).await, from.local_addr()) else { return PortOwner::Foreign };
    let Some(hello) = hello(own, label) else { return PortOwner::Foreign };
    let (mut sealed, mut answer) = (Vec::new(), vec![0; DATAGRAM_BYTES_MAX]);
    let end = Instant::now() + OWNER_RESPONSE_TIMEOUT;
    while Instant::now() < end {
        if sealer.seal(&hello, &mut sealed).is_err() {
            return PortOwner::Foreign;
        }
        if to.send(&sealed).await.is_err_and(|error| means_no_listener(error.kind())) {
            return PortOwner::Closed;
        }
        let next = sleep_until(end.min(Instant::now() + HELLO_INTERVAL));
        tokio::pin!(next);
        loop {
            tokio::select! {
                () = &mut next => break,
                received = liveness::recv_or_error(&to) => {
                    if received.is_err_and(|error| means_no_listener(error.kind())) {
                        return PortOwner::Closed;
                    }
                }
                answered = from.recv(&mut answer) => {
                    let datagram = answered.ok().and_then(|bytes| answer.get_mut(..bytes));
                    if datagram.is_some_and(|datagram| is_challenge(datagram, sealer)) {
                        return PortOwner::Member;
                    }
                }
            }
        }
    }
    PortOwner::Foreign
}

fn means_no_listener(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset)
}

fn hello(own: SocketAddr, label: &str) -> Option<Vec<u8>> {
    let mut id = [0; 8];
    getrandom::fill(&mut id).ok()?;
    let id = MemberId(u64::from_le_bytes(id) | 1);
    let profile = Profile {
        name: Arc::from("?"),
        generation: Generation(0),
        id,
        revision: 0,
        address: own,
        tags: Tags::new(),
    };
    let member =
        Member { profile: Arc::new(profile), incarnation: Incarnation(0), liveness: Liveness::Alive };
    let mut bytes = Vec::new();
    wire::begin(&Header::new(wire::label_hash(label), id), &mut bytes);
    let message = Message::Hello { cookie: 0, spread: false, member };
    wire::encode_message(&message, &mut bytes, Framing::Datagram).then_some(bytes)
}

fn is_challenge(datagram: &mut [u8], sealer: &Sealer) -> bool {
    let Ok(plain) = sealer.open(datagram) else { return false };
    wire::decode(plain, &Limits { value_bytes_max: 0 }, Framing::Datagram)
        .is_ok_and(|d| d.messages.iter().any(|m| matches!(m, Message::Challenge { .. })))
}

/// Binds the configured port when its owner exits, so that joining members can still use it as a seed. This
/// member keeps its own port too, and replies from there.
///
/// A liveness connection to the owner reports its exit, so that this member gets the port before a
/// replacement process starts. Otherwise the replacement would get the port, consider itself the first
/// process, and could use a name that is already taken.
pub(crate) async fn take_over_port(acceptor: Acceptor, port: SocketAddr, has_liveness_connections: bool) {
    let shared = &acceptor.streams.shared;
    let watch_owner = || liveness::connect_and_wait_for_close(shared, local_connect_address(port));
    let sockets = bind_when_free(|| bind(port).ok(), has_liveness_connections.then_some(watch_owner)).await;
    let (Ok(udp), Ok(tcp)) = (UdpSocket::from_std(sockets.udp), TcpListener::from_std(sockets.tcp)) else {
        return;
    };
    let (_running, stop) = watch::channel(false);
    tokio::select! {
        () = receive(shared, &acceptor.messages, &udp, port.port()) => {}
        () = acceptor.clone().run(tcp, stop, FIRST_STREAM_ID) => {}
    }
}

/// Calls `try_bind` until it succeeds, except while `watch_owner` has a connection to the port's owner.
///
/// The attempts do not back off, because the owner can exit at any time after a close: it also closes the
/// connection if it does not know this member yet, and before it saves its last writes.
async fn bind_when_free<T, F: Future>(
    try_bind: impl Fn() -> Option<T>,
    watch_owner: Option<impl Fn() -> F>,
) -> T {
    let interval = if watch_owner.is_some() { UNWATCHED_BIND_INTERVAL } else { TAKE_OVER_INTERVAL };
    loop {
        if let Some(watch_owner) = &watch_owner {
            watch_owner().await;
        }
        let reconnect_at = Instant::now() + TAKE_OVER_INTERVAL;
        while Instant::now() < reconnect_at {
            if let Some(bound) = try_bind() {
                return bound;
            }
            sleep(interval).await;
        }
    }
}

async fn receive(shared: &Shared, messages: &Messages, udp: &UdpSocket, port: u16) {
    let mut buf = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((bytes, from)) = udp.recv_from(&mut buf).await else {
            shared.counters.receive_errors.one();
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let from = canonical_address(from);
        shared.counters.datagrams_received.one();
        shared.counters.datagram_bytes_received.add(bytes);
        if shared.faults.datagram(Direction::In, from) == FaultAction::Drop {
            shared.counters.dropped_fault.one();
            continue;
        }
        match shared.sealer.open(buf.get_mut(..bytes).unwrap_or_default()) {
            Ok(plain) if Messages::is_for_messenger(plain) => messages.handle_datagram(from, plain),
            Ok(plain) => {
                let taken = shared.with(|gossip, now| {
                    // This member has contacted itself through the port that it took over. Report that port
                    // as the source, so that the engine learns that no other member is there.
                    let is_own = wire::peek_header(plain)
                        .is_ok_and(|h| gossip.me().is_some_and(|me| me.id() == h.sender));
                    let from = if is_own { SocketAddr::new(from.ip(), port) } else { from };
                    gossip.handle_datagram(now, from, plain);
                });
                if taken.is_err() {
                    return;
                }
                shared.wake.set();
            }
            Err(cause) => shared.counters.dropped(cause),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{pending, ready};

    use super::*;

    /// Whether this member binds the port before a process that starts 50 ms after the owner's exit. Both run
    /// in one task, so that a stall cannot change their order.
    async fn binds_first<F: Future>(exit_after_ms: u64, watch_owner: impl Fn() -> F) -> bool {
        let is_free = Cell::new(false);
        let replacement = async {
            sleep(Duration::from_millis(exit_after_ms)).await;
            is_free.set(true);
            sleep(Duration::from_millis(50)).await;
        };
        tokio::select! {
            biased;
            () = bind_when_free(|| is_free.get().then_some(()), Some(watch_owner)) => true,
            () = replacement => false,
        }
    }

    #[tokio::test]
    async fn the_port_is_taken_over_first_if_the_owner_exits_long_after_closing_the_connection() {
        let closed = || ready(());
        let results =
            tokio::join!(binds_first(0, closed), binds_first(400, closed), binds_first(800, closed));
        assert_eq!(results, (true, true, true));
    }

    #[tokio::test]
    async fn the_port_is_not_polled_while_the_connection_is_open() {
        assert!(!binds_first(0, pending::<()>).await);
    }
}
