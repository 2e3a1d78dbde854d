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
/// What Linux adds to a steady round trip for its retransmission timeout.
const RETRANSMISSION_MARGIN: Duration = Duration::from_millis(200);

/// What the kernel reports about a stream whose data waits for the peer.
#[derive(Clone, Copy)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux reports it"))]
struct Backlog {
    /// How many retransmissions in a row the peer has not answered.
    retransmissions: u8,
    bytes_acked: u64,
    /// Whether data is in flight, and the peer has room for it. Always false before Linux 5.4.
    expects_ack: bool,
    round_trip_min: Duration,
}

/// Watches one stream. An idle stream needs no timer.
#[derive(Default)]
pub(crate) struct OutageWatch {
    check_at: Option<Instant>,
    /// The acknowledged bytes, and since when further acknowledgements have been expected.
    progress: Option<(u64, Instant)>,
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
            match backlog(socket) {
                Some(backlog) if self.is_stalled(Instant::now(), backlog) => {
                    // Discard the unsent data on close, so that it cannot arrive after that of the next stream.
                    let _ = SockRef::from(socket).set_linger(Some(Duration::ZERO));
                    return false;
                }
                Some(_) => self.check_at = Some(Instant::now() + CHECK_INTERVAL),
                None => *self = OutageWatch::default(),
            }
        }
        true
    }

    /// Packet loss inflates TCP's estimate of the round trip, so that even the first retransmission can take many
    /// seconds. A stream therefore gets only the time that its retransmissions take at the real round trip.
    fn is_stalled(&mut self, now: Instant, backlog: Backlog) -> bool {
        let unchanged = self.progress.filter(|(bytes_acked, _)| *bytes_acked == backlog.bytes_acked);
        self.progress = backlog.expects_ack.then(|| unchanged.unwrap_or((backlog.bytes_acked, now)));
        let timeout = (backlog.round_trip_min + RETRANSMISSION_MARGIN) * ((1 << RETRANSMISSIONS_MAX) - 1);
        backlog.retransmissions >= RETRANSMISSIONS_MAX
            || self.progress.is_some_and(|(_, since)| now - since >= timeout)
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

/// `None` if no data waits for the peer.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "socket2, nix and rustix do not read TCP_INFO")]
fn backlog(socket: &TcpStream) -> Option<Backlog> {
    use std::os::fd::AsRawFd;

    let mut bytes = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the structure has only integer fields.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let (fd, into) = (socket.as_raw_fd(), (&raw mut info).cast());
    // SAFETY: the socket is open, and the kernel writes at most `bytes`. A failure leaves the zeros.
    unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, into, &raw mut bytes) };
    // Without a route, or while the peer's buffer is full, TCP sends probes instead of the data.
    let retransmissions = info.tcpi_retransmits.max(info.tcpi_probes);
    (info.tcpi_unacked > 0 || info.tcpi_backoff > 0 || retransmissions > 0).then_some(Backlog {
        retransmissions,
        bytes_acked: info.tcpi_bytes_acked,
        expects_ack: info.tcpi_unacked > 0 && info.tcpi_snd_wnd > 0,
        round_trip_min: Duration::from_micros(info.tcpi_min_rtt.into()),
    })
}

#[cfg(not(target_os = "linux"))]
fn backlog(_: &TcpStream) -> Option<Backlog> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const WAITING: Backlog =
        Backlog { retransmissions: 0, bytes_acked: 0, expects_ack: true, round_trip_min: Duration::ZERO };

    /// The second at which a stream is given up, if that happens within a minute.
    fn stalls_at(backlog_at: impl Fn(u64) -> Backlog) -> Option<u64> {
        let (mut watch, start) = (OutageWatch::default(), Instant::now());
        (0..60).find(|second| watch.is_stalled(start + Duration::from_secs(*second), backlog_at(*second)))
    }

    #[test]
    fn stream_without_progress_is_given_up_although_tcp_has_not_retransmitted() {
        assert_eq!(stalls_at(|_| WAITING), Some(3));
        assert_eq!(stalls_at(|_| Backlog { round_trip_min: Duration::from_millis(400), ..WAITING }), Some(9));
    }

    #[test]
    fn progress_or_a_full_receiver_restarts_the_timeout() {
        assert_eq!(stalls_at(|second| Backlog { bytes_acked: second / 3, ..WAITING }), None);
        assert_eq!(
            stalls_at(|second| Backlog { expects_ack: !(2..20).contains(&second), ..WAITING }),
            Some(23)
        );
    }

    #[tokio::test]
    async fn slow_peer_that_stops_reading_keeps_its_stream() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let _peer = listener.accept().await.unwrap();
        assert!(backlog(&socket).is_none());
        while timeout(CHECK_INTERVAL, socket.writable()).await.is_ok() {
            let _ = socket.try_write(&[0; 8_192]);
        }
        let mut watch = OutageWatch::default();
        watch.record_write();
        assert!(timeout(Duration::from_secs(8), watch.settles(&socket)).await.is_err());
    }
}
