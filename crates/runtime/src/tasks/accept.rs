//! Accepts incoming TCP connections. The first byte identifies a gossip stream, a message stream or a
//! liveness connection (`D16`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hearsay_proto::output::StreamId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::messages::{self, Messages};
use crate::metrics::Count;
use crate::net::socket::{HANDSHAKE_TIMEOUT, canonical_address, tune_stream};
use crate::net::unauthenticated::Slot;
use crate::seal::Purpose;
use crate::stream::StreamContext;
use crate::tasks::liveness;

/// Maximum authenticated incoming streams, excluding liveness connections. Further connections are rejected.
const INCOMING_STREAMS_MAX: usize = 256;
/// Delay after a failed `accept`. The usual cause is descriptor exhaustion, so an immediate retry would spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves a member's incoming connections.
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
        let liveness_slots = Arc::new(Semaphore::new(liveness::INCOMING_CONNECTIONS_MAX));
        let mut next = first;
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                // Reap finished tasks to free their memory.
                Some(_) = tasks.join_next() => continue,
                _ = stop.changed() => return tasks.shutdown().await,
            };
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
            // Reap finished tasks, so that they do not count towards the limit.
            while tasks.try_join_next().is_some() {}
            // Liveness connections are idle, so they do not count towards the limit.
            let idle = liveness::INCOMING_CONNECTIONS_MAX - liveness_slots.available_permits();
            if tasks.len() >= INCOMING_STREAMS_MAX + idle + unauthenticated.len() {
                counters.streams_refused.one();
                continue;
            }
            let (pending, evicted) = unauthenticated.add(Instant::now(), from.ip());
            let (acceptor, liveness_slots, stream) =
                (self.clone(), Arc::clone(&liveness_slots), StreamId(next));
            next = next.wrapping_add(2);
            tasks.spawn(async move {
                let shared = Arc::clone(&acceptor.streams.shared);
                tokio::select! {
                    () = acceptor.admit(stream, socket, from, pending, liveness_slots) => {}
                    Ok(()) = evicted => shared.counters.streams_refused.one(),
                }
            });
        }
    }

    async fn admit(
        self,
        stream: StreamId,
        socket: TcpStream,
        from: SocketAddr,
        pending: Slot,
        liveness_slots: Arc<Semaphore>,
    ) {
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
                liveness::accept(self.streams.shared, socket, pending, liveness_slots).await;
            }
            Some(_) => self.streams.accept(stream, socket, from, pending).await,
            // No byte arrived in time. Close now, because also waiting for a handshake would let an idle
            // connection occupy its slot for twice as long.
            None => self.streams.shared.counters.streams_refused.one(),
        }
    }
}
