//! Accepts the connections that others open. The first byte of a connection tells what it carries: frames of the state machine, messages,
//! or nothing at all (an idle line, `D16`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hearsay_proto::output::StreamId;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::messages::{self, Messages};
use crate::metrics::Count;
use crate::net::socket::{PROOF_TIMEOUT, canonical_address, tune_stream};
use crate::net::unauthenticated::Slot;
use crate::seal::Purpose;
use crate::stream::Streams;
use crate::tasks::liveness;

/// Further connections are refused while this many authenticated streams are open. Lines do not count.
const ACCEPTED_MAX: usize = 256;
/// Pause after a connection could not be accepted. Most likely the process has no file descriptors left, so that an immediate retry would
/// only spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves the connections that others open to one member.
#[derive(Clone)]
pub(crate) struct Acceptor {
    pub(crate) streams: Streams,
    pub(crate) messages: Arc<Messages>,
}

impl Acceptor {
    /// Accepts until `stop` changes; then closes what was accepted. Streams are numbered from `first`, which is odd.
    pub(crate) async fn run(self, listener: TcpListener, mut stop: watch::Receiver<bool>, first: u64) {
        let counters = &self.streams.shared.counters;
        let mut tasks = JoinSet::new();
        let unproven = &self.streams.shared.unproven;
        let lines = Arc::new(Semaphore::new(liveness::ACCEPTED_MAX));
        let mut next = first;
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                // Frees the memory of tasks that have ended.
                Some(_) = tasks.join_next() => continue,
                _ = stop.changed() => return tasks.shutdown().await,
            };
            let Ok((socket, from)) = accepted else {
                counters.receive_errors.one();
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let from = canonical_address(from);
            if unproven.is_full_for(from.ip()) {
                // In a burst of members, earlier connections have their handshake in the socket and only need a turn to read it.
                tokio::task::yield_now().await;
            }
            // When connections come in quick succession, ended tasks are still in the set, and must not count.
            while tasks.try_join_next().is_some() {}
            // Lines are idle, so they do not count towards the limit.
            let idle = liveness::ACCEPTED_MAX - lines.available_permits();
            if tasks.len() >= ACCEPTED_MAX + idle + unproven.len() {
                counters.streams_refused.one();
                continue;
            }
            let (pending, evicted) = unproven.add(Instant::now(), from.ip());
            let (acceptor, lines, stream) = (self.clone(), Arc::clone(&lines), StreamId(next));
            next = next.wrapping_add(2);
            tasks.spawn(async move {
                let shared = Arc::clone(&acceptor.streams.shared);
                tokio::select! {
                    () = acceptor.admit(stream, socket, from, pending, lines) => {}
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
        lines: Arc<Semaphore>,
    ) {
        let first = messages::first_byte(&socket, PROOF_TIMEOUT).await;
        // Nothing is sent on an idle line, not even by the kernel.
        if !matches!(first, Some(liveness::MAGIC | liveness::WHO)) {
            tune_stream(&socket);
        }
        match first {
            Some(first) if Purpose::of(first) == Some(Purpose::Messages) => {
                messages::accept(self.messages, socket, from, pending).await;
            }
            Some(liveness::MAGIC | liveness::WHO) => {
                liveness::accept(self.streams.shared, socket, pending, lines).await;
            }
            Some(_) => self.streams.accept(stream, socket, from, pending).await,
            // Nothing came within the timeout. Waiting for a proof as well would hold a place for twice as long.
            None => self.streams.shared.counters.streams_refused.one(),
        }
    }
}
