//! Holds a stream's data back for an injected delay. Each piece waits from its own arrival, so the delay adds
//! latency without limiting throughput, as on a long link.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Bytes that one direction of a stream holds back before it applies backpressure. This is Linux's default
/// maximum for a TCP send buffer, which limits a real link in the same way.
const HELD_BYTES_MAX: usize = 4 << 20;

/// Frames, or other pieces of a stream, that wait for their delay. They leave in the order of their arrival.
#[derive(Default)]
pub(crate) struct DelayQueue {
    /// Each piece with the time at which it is due, or `None` if it only waits for earlier pieces.
    pieces: VecDeque<(Option<Instant>, Vec<u8>)>,
    bytes: usize,
}

impl DelayQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// Whether the caller must stop adding pieces.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= HELD_BYTES_MAX
    }

    pub(crate) fn push(&mut self, delay: Duration, piece: Vec<u8>) {
        let due = (!delay.is_zero()).then(|| Instant::now() + delay);
        self.bytes += piece.len();
        self.pieces.push_back((due, piece));
    }

    /// Waits until the oldest piece is due, and returns it. Returns `None` immediately if the queue is empty.
    /// Cancel safe.
    pub(crate) async fn pop(&mut self) -> Option<Vec<u8>> {
        if let (Some(due), _) = self.pieces.front()? {
            // Boxed, so that streams without a delay reserve no memory for the timer.
            Box::pin(sleep_until(*due)).await;
        }
        let (_, piece) = self.pieces.pop_front()?;
        self.bytes -= piece.len();
        Some(piece)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pieces_keep_their_order_and_free_their_room() {
        let mut queue = DelayQueue::default();
        queue.push(Duration::from_millis(5), vec![1; HELD_BYTES_MAX - 1]);
        assert!(!queue.is_full());
        queue.push(Duration::ZERO, vec![2]);
        assert!(queue.is_full());
        assert_eq!(queue.pop().await.map(|piece| piece[0]), Some(1));
        assert!(!queue.is_full());
        assert_eq!((queue.pop().await, queue.pop().await), (Some(vec![2]), None));
    }
}
