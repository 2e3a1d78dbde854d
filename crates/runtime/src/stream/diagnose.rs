//! Finds out over TCP what listens at an address that sends no datagrams, or to which streams fail.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hearsay_proto::member::MemberId;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::handshake::{Failure, Opened, Opening};
use super::{StreamContext, Writer};
use crate::net::diagnostics::Diagnosis;
use crate::net::socket::connect;
use crate::seal::{PREAMBLE_BYTES, Purpose};
use crate::shared::Shared;

/// Timeout of a diagnostic probe for connecting, and separately for the response.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Response timeout for an address that did not respond in time to the previous probe. It is long enough for
/// a proxy to try its backends and then close the connection.
const SLOW_PEER_PROBE_TIMEOUT: Duration = Duration::from_secs(11);
/// How long a probe pauses in the middle of its handshake, besides two round trips. A member neither writes nor
/// closes before the handshake is complete, so a peer that does either is not a member.
const HANDSHAKE_PAUSE: Duration = Duration::from_millis(200);
/// To tell a member from a proxy, [`StreamContext::explain_close`] opens a second connection. It waits twice as long as the
/// first connection lasted, plus this margin, for the peer to close it.
const CLOSE_WAIT_MARGIN: Duration = Duration::from_millis(500);
/// Maximum time that [`StreamContext::explain_close`] waits for the peer to close the connection. This must be less than
/// [`crate::net::socket::HANDSHAKE_TIMEOUT`], after which a member closes it too.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(4);
const OTHER_PROGRAM: &str = "another program or an incompatible version answers there";

impl StreamContext {
    /// Connects to `to` and classifies what listens there. `is_shared` is whether several members share `to`.
    pub(crate) async fn probe_address(&self, to: SocketAddr, is_shared: bool) -> Diagnosis {
        if self.shared.faults.is_cut(to) {
            return Diagnosis::Unreachable("partitioned by an injected test fault".to_owned());
        }
        let began = Instant::now();
        let socket = match connect_to(&self.shared, to).await {
            Ok(socket) => socket,
            Err(unreachable) => return unreachable,
        };
        let (connected_at, pause) =
            (Instant::now(), CLOSE_WAIT_MAX.min(HANDSHAKE_PAUSE + 2 * began.elapsed()));
        // The first probe of an address has a short timeout, so that a paused seed is detected before this
        // member gives up on joining and becomes ready alone.
        let before = self.shared.diagnostics.diagnosis(connected_at, to);
        let was_late = matches!(before, Some((_, Diagnosis::Unresponsive | Diagnosis::EmptyProxy)));
        let within = if was_late { SLOW_PEER_PROBE_TIMEOUT } else { PROBE_TIMEOUT };
        match self.inquire(socket, pause, within).await {
            Diagnosis::Rejected => self.explain_close(to, is_shared, connected_at.elapsed(), pause).await,
            diagnosis => diagnosis,
        }
    }

    /// Classifies a peer that outwaited a probe's `pause`, and closed the connection after `lasted` without
    /// responding (`H3`). It is a member with other keys, unless a longer pause shows a proxy's timeout.
    async fn explain_close(
        &self,
        to: SocketAddr,
        is_shared: bool,
        lasted: Duration,
        pause: Duration,
    ) -> Diagnosis {
        // A member rejects a handshake immediately, so a slow close indicates a proxy.
        if lasted > pause + PROBE_TIMEOUT {
            return Diagnosis::EmptyProxy;
        }
        let longer_pause = CLOSE_WAIT_MAX.min(2 * lasted + CLOSE_WAIT_MARGIN);
        let second = match connect_to(&self.shared, to).await {
            Ok(socket) => Ok(self.inquire(socket, longer_pause, PROBE_TIMEOUT).await),
            Err(unreachable) => Err(unreachable),
        };
        after_close(lasted < 2 * pause, is_shared, second)
    }

    /// Runs a handshake with a `pause` before the last byte of its preamble, and classifies the response. A close
    /// after the pause counts as [`Diagnosis::Rejected`].
    async fn inquire(&self, mut socket: TcpStream, pause: Duration, within: Duration) -> Diagnosis {
        // Any member that currently has the address may respond.
        let begin = |me| Opening::new(&self.shared, Purpose::Gossip, me, MemberId::NONE).ok();
        let Some(mut opening) = self.shared.with(|gossip, _| gossip.id()).ok().and_then(begin) else {
            return Diagnosis::Unresponsive;
        };
        let start: Vec<u8> = opening.unsent.drain(..PREAMBLE_BYTES - 1).collect();
        if socket.write_all(&start).await.is_err() {
            return Diagnosis::EmptyProxy;
        }
        if let Some(other) = detect_non_member(&socket, pause).await {
            return other;
        }
        match timeout(within, self.send_inquiry(socket, opening)).await {
            Ok(Ok(())) => Diagnosis::Member,
            Ok(Err(Failure::Refused)) => Diagnosis::Rejected,
            Ok(Err(Failure::Mismatch(mismatch))) => Diagnosis::Mismatch(mismatch),
            Ok(Err(Failure::Foreign)) => Diagnosis::Unreachable(OTHER_PROGRAM.to_owned()),
            // The kernel accepts connections for a paused process. A member with other keys would close
            // immediately.
            Err(_) => Diagnosis::Unresponsive,
        }
    }

    /// Sends a probe message (INQUIRY) over the connection, and waits for a member's response (CLOCK_REPORT).
    async fn send_inquiry(&self, mut socket: TcpStream, opening: Opening) -> Result<(), Failure> {
        let plain = self.shared.with(|gossip, _| gossip.inquiry()).map_err(|_| Failure::Refused)?;
        let Opened { sealer, inbound, unsent } = opening.finish(&self.shared, &mut socket).await?;
        let (mut read, half) = socket.into_split();
        let mut writer = Writer { half, sealer, unsent, is_opener: true };
        self.write_frame(&mut writer, &plain).await.map_err(|_| Failure::Refused)?;
        let (_, answer) = inbound.read_first(&self.shared, &mut read, self.frame_bytes_max).await?;
        self.count_received(&answer);
        let is_inquiry_ack = self.shared.with(|gossip, _| gossip.is_inquiry_ack(&answer));
        if matches!(is_inquiry_ack, Ok(true)) { Ok(()) } else { Err(Failure::Refused) }
    }
}

/// The diagnosis after a close without a response. `second` is that of another connection, or why it did not open.
fn after_close(was_prompt: bool, is_shared: bool, second: Result<Diagnosis, Diagnosis>) -> Diagnosis {
    match second {
        // A load balancer has chosen another backend, which does not refute a prompt rejection.
        Ok(Diagnosis::Member | Diagnosis::Unresponsive) if was_prompt => Diagnosis::Rejected,
        // At the address of one process, a refusal shows that the close was its exit.
        Err(_) if was_prompt && is_shared => Diagnosis::Rejected,
        Ok(diagnosis) | Err(diagnosis) => diagnosis,
    }
}

async fn connect_to(shared: &Shared, to: SocketAddr) -> Result<TcpStream, Diagnosis> {
    let why = match timeout(PROBE_TIMEOUT, connect(to)).await {
        Ok(Ok(socket)) => return Ok(socket),
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            "connection refused: no process listens there".to_owned()
        }
        Ok(Err(error)) => {
            shared.limits.record_socket_error(&error);
            error.to_string()
        }
        Err(_) => "the TCP connection also timed out".to_owned(),
    };
    Err(Diagnosis::Unreachable(why))
}

/// Classifies a peer that writes or closes within `within`, before the handshake is complete. A member does
/// neither, and yields `None`.
async fn detect_non_member(socket: &TcpStream, within: Duration) -> Option<Diagnosis> {
    match timeout(within, socket.peek(&mut [0])).await.ok()? {
        Ok(1..) => Some(Diagnosis::Unreachable(OTHER_PROGRAM.to_owned())),
        _ => Some(Diagnosis::EmptyProxy),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_backend_refutes_only_a_slow_rejection() {
        let refused = Diagnosis::Unreachable("connection refused".to_owned());
        for second in [Ok(Diagnosis::Member), Ok(Diagnosis::Unresponsive), Err(refused.clone())] {
            assert_eq!(after_close(true, true, second.clone()), Diagnosis::Rejected);
            assert_ne!(after_close(false, true, second), Diagnosis::Rejected);
        }
        assert_eq!(after_close(true, true, Ok(Diagnosis::EmptyProxy)), Diagnosis::EmptyProxy);
        assert_eq!(after_close(true, false, Err(refused.clone())), refused);
    }
}
