//! Accepts incoming TCP connections. The first byte identifies a gossip stream, a message stream or a
//! liveness connection (`D16`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hearsay_proto::output::StreamId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::messages::{self, Messages};
use crate::metrics::Count;
use crate::net::socket::{HANDSHAKE_TIMEOUT, canonical_address, tune_stream};
use crate::net::unauthenticated::Slot;
use crate::seal::Purpose;
use crate::stream::StreamContext;
use crate::tasks::liveness;

/// Delay after a failed `accept`. The usual cause is descriptor exhaustion, so an immediate retry would spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves a member's incoming connections. Each counts as unauthenticated until its handshake succeeds, and
/// then against the [limit of its kind](crate::net::limits).
#[derive(Clone)]
pub(crate) struct Acceptor {
    pub(crate) streams: StreamContext,
    pub(crate) messages: Arc<Messages>,
}

impl Acceptor {
    /// Accepts connections until `stop` changes, then closes them all. Stream IDs start at `first`, which
    /// must be odd.
    pub(crate) async fn run(self, listener: TcpListener, mut stop: watch::Receiver<bool>, first: u64) {
        let counters = &self.streams.shared.counters;
        let mut tasks = JoinSet::new();
        let unauthenticated = &self.streams.shared.unauthenticated;
        let mut next = first;
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                // Reap finished tasks to free their memory.
                Some(_) = tasks.join_next() => continue,
                _ = stop.changed() => return tasks.shutdown().await,
            };
            let accepted =
                accepted.inspect_err(|error| self.streams.shared.limits.record_socket_error(error));
            let Ok((socket, from)) = accepted else {
                counters.receive_errors.one();
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let from = canonical_address(from);
            if unauthenticated.is_full_for(from.ip()) {
                // When many members connect together, let earlier connections read their queued handshakes
                // before evicting one.
                tokio::task::yield_now().await;
            }
            while tasks.try_join_next().is_some() {}
            let (pending, evicted) = unauthenticated.add(Instant::now(), from.ip());
            let (acceptor, stream) = (self.clone(), StreamId(next));
            next = next.wrapping_add(2);
            tasks.spawn(async move {
                let shared = Arc::clone(&acceptor.streams.shared);
                tokio::select! {
                    () = acceptor.admit(stream, socket, from, pending) => {}
                    Ok(()) = evicted => shared.counters.streams_refused.one(),
                }
            });
        }
    }

    async fn admit(self, stream: StreamId, socket: TcpStream, from: SocketAddr, pending: Slot) {
        let first = messages::peek_first_byte(&socket, HANDSHAKE_TIMEOUT).await;
        // A liveness connection gets no TCP keepalive, because a keepalive packet could provoke a reset from
        // a firewall.
        if !matches!(first, Some(liveness::MAGIC | liveness::IDENTIFY)) {
            tune_stream(&socket);
        }
        match first {
            Some(first) if Purpose::of(first) == Some(Purpose::Messages) => {
                messages::accept(self.messages, socket, from, pending).await;
            }
            Some(liveness::MAGIC | liveness::IDENTIFY) => {
                liveness::accept(self.streams.shared, socket, pending).await;
            }
            Some(_) => self.streams.accept(stream, socket, from, pending).await,
            // No byte arrived in time. Close now, because also waiting for a handshake would let an idle
            // connection occupy its slot for twice as long.
            None => self.streams.shared.counters.streams_refused.one(),
        }
    }
}
