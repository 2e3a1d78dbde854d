//! Detects a stream on which TCP has backed off during a network outage.
//!
//! TCP doubles its retransmission timeout up to two minutes, so a connection can stay silent after an outage for
//! as long as the outage lasted. A new connection works at once. `TCP_USER_TIMEOUT` is not used, because it also
//! ends the connection to a reachable peer that has stopped reading.

use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive unanswered retransmissions after which a stream is given up. On a LAN they take about 3 s, and
/// the next one would follow after another 3 s.
const RETRANSMISSIONS_MAX: u8 = 4;

/// Watches one stream. An idle stream needs no timer.
#[derive(Default)]
pub(crate) struct OutageWatch {
    check_at: Option<Instant>,
}

impl OutageWatch {
    pub(crate) fn record_write(&mut self) {
        self.check_at.get_or_insert_with(|| Instant::now() + CHECK_INTERVAL);
    }

    /// Resolves when the stream should be replaced. Cancelling it does not postpone the next check.
    pub(crate) async fn backed_off(&mut self, socket: &TcpStream) {
        if self.settles(socket).await {
            std::future::pending().await
        }
    }

    /// Waits until the peer has acknowledged all data (true), or TCP has backed off (false).
    async fn settles(&mut self, socket: &TcpStream) -> bool {
        while let Some(at) = self.check_at {
            sleep_until(at).await;
            match retransmissions(socket) {
                Some(RETRANSMISSIONS_MAX..) => {
                    // Discard the unsent data on close, so that it cannot arrive after that of the next stream.
                    let _ = SockRef::from(socket).set_linger(Some(Duration::ZERO));
                    return false;
                }
                Some(_) => self.check_at = Some(Instant::now() + CHECK_INTERVAL),
                None => self.check_at = None,
            }
        }
        true
    }
}

/// As [`OutageWatch::backed_off`], for a stream that other threads write to. They notify `written`.
pub(crate) async fn backed_off(socket: &TcpStream, written: &Notify) {
    let mut watch = OutageWatch::default();
    while watch.settles(socket).await {
        written.notified().await;
        watch.record_write();
    }
}

/// How many retransmissions in a row the peer has not answered; `None` if no data waits for it.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "socket2, nix and rustix do not read TCP_INFO")]
fn retransmissions(socket: &TcpStream) -> Option<u8> {
    use std::os::fd::AsRawFd;

    let mut bytes = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the structure has only integer fields.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let (fd, into) = (socket.as_raw_fd(), (&raw mut info).cast());
    // SAFETY: the socket is open, and the kernel writes at most `bytes`. A failure leaves the zeros.
    unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut bytes) };
    // Without a route, or while the peer's buffer is full, TCP sends probes instead of the data.
    let unanswered = info.tcpi_retransmits.max(info.tcpi_probes);
    (info.tcpi_unacked > 0 || info.tcpi_backoff > 0 || unanswered > 0).then_some(unanswered)
}

#[cfg(not(target_os = "linux"))]
fn retransmissions(_: &TcpStream) -> Option<u8> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn slow_peer_that_stops_reading_keeps_its_stream() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let _peer = listener.accept().await.unwrap();
        assert_eq!(retransmissions(&socket), None);
        while timeout(CHECK_INTERVAL, socket.writable()).await.is_ok() {
            let _ = socket.try_write(&[0; 8_192]);
        }
        let mut watch = OutageWatch::default();
        watch.record_write();
        assert!(timeout(Duration::from_secs(8), watch.settles(&socket)).await.is_err());
    }
}
