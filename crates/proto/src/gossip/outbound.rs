//! What waits to be sent, and what is ready for the host.

mod engine;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use crate::budget::Class;
use crate::member::MemberId;
use crate::output::{Output, StreamId};
use crate::wire::Message;

/// Most messages that wait for a datagram. Further ones are dropped and counted as overload.
pub(super) const OUTBOX_MAX: usize = 16_384;

/// Most empty queues that are kept for later use.
const SPARE_MAX: usize = 16;

/// A queue with room for more messages than this is not kept.
const SPARE_POSTS_MAX: usize = 8;

/// A message that waits to be sent.
struct QueuedMessage {
    message: Message,
    bytes: usize,
    class: Class,
    /// The only process that may accept it (`H6`).
    bound_to: Option<MemberId>,
}

/// Messages that wait to be sent, in one queue for each address. The addresses take turns.
#[derive(Default)]
pub(super) struct Outbox {
    waiting: BTreeMap<SocketAddr, VecDeque<QueuedMessage>>,
    /// The addresses in the order of their turns. One without waiting messages is skipped.
    turns: VecDeque<SocketAddr>,
    /// How many messages wait.
    pub(super) len: usize,
    /// Empty queues, kept so that the next address needs no allocation.
    spare: Vec<VecDeque<QueuedMessage>>,
}

/// Messages that share a datagram.
struct Batch {
    messages: Vec<Message>,
    bytes: usize,
    /// The class of the message that may be held back the least, to which the whole datagram is charged.
    class: Class,
    bound_to: Option<MemberId>,
}

impl Outbox {
    fn push(&mut self, to: SocketAddr, post: QueuedMessage) {
        let posts = self.waiting.entry(to).or_insert_with(|| self.spare.pop().unwrap_or_default());
        if posts.is_empty() {
            self.turns.push_back(to);
        }
        posts.push_back(post);
        self.len += 1;
    }

    pub(super) fn audit(&self) -> Result<(), String> {
        let len: usize = self.waiting.values().map(VecDeque::len).sum();
        let turns = self.waiting.iter().all(|(to, posts)| !posts.is_empty() && self.turns.contains(to));
        if len == self.len && turns {
            Ok(())
        } else {
            Err(format!("outbox: {len} wait, {} counted", self.len))
        }
    }

    fn has(&self, to: SocketAddr) -> bool {
        self.waiting.contains_key(&to)
    }

    fn bytes(&self, to: SocketAddr) -> usize {
        self.waiting.get(&to).map_or(0, |posts| posts.iter().map(|post| post.bytes).sum())
    }

    /// The address whose turn it is.
    fn next(&mut self) -> Option<SocketAddr> {
        while let Some(to) = self.turns.pop_front() {
            if self.has(to) {
                return Some(to);
            }
        }
        None
    }

    /// Takes the oldest messages for `to` that fit into one datagram. If there are more, the address gets another turn.
    fn take(&mut self, to: SocketAddr, room: usize) -> Option<Batch> {
        let posts = self.waiting.get_mut(&to)?;
        let first = posts.pop_front()?;
        let mut taken = Batch {
            messages: vec![first.message],
            bytes: first.bytes,
            class: first.class,
            bound_to: first.bound_to,
        };
        while posts.front().is_some_and(|post| {
            taken.bytes + post.bytes <= room && post.bound_to.zip(taken.bound_to).is_none_or(|(a, b)| a == b)
        }) && let Some(post) = posts.pop_front()
        {
            taken.messages.push(post.message);
            taken.bytes += post.bytes;
            taken.bound_to = taken.bound_to.or(post.bound_to);
            taken.class = taken.class.min(post.class);
        }
        self.len -= taken.messages.len();
        if !posts.is_empty() {
            self.turns.push_back(to);
        } else if let Some(posts) = self.waiting.remove(&to)
            && posts.capacity() <= SPARE_POSTS_MAX
            && self.spare.len() < SPARE_MAX
        {
            self.spare.push(posts);
        }
        Some(taken)
    }
}

/// An output that waits to be given to the host.
pub(super) enum ReadyOutput {
    Datagram(SocketAddr, Arc<[u8]>),
    Frame(StreamId, Vec<u8>),
    /// Any other output: it has no bytes to put into the host's buffer.
    Other(Output),
}

impl ReadyOutput {
    /// The output for the host. Bytes to be sent are appended to `buf`.
    pub(super) fn into_output(self, buf: &mut Vec<u8>) -> Output {
        match self {
            ReadyOutput::Datagram(to, bytes) => {
                buf.extend_from_slice(&bytes);
                Output::Transmit { to }
            }
            ReadyOutput::Frame(stream, bytes) => {
                buf.extend_from_slice(&bytes);
                Output::Send { stream }
            }
            ReadyOutput::Other(output) => output,
        }
    }
}
