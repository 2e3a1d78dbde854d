//! What the engine returns to its host: I/O to perform, events for the user, and errors of commands.

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::types::{Term, Time};

use crate::shared::config::SeedError;
use crate::shared::entry::{Entry, Version};
use crate::shared::log_record::LogRecord;
use crate::shared::member::{Member, MemberId};
use crate::shared::saved_rows::Batch;
use crate::shared::wire::AnswerStatus;
use crate::time::Mono;

/// Identifies a stream. The engine assigns even IDs to outgoing streams, and the host assigns odd IDs to
/// incoming ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StreamId(pub u64);

/// A request to check whether any process listens at the address of a seed or a silent peer. The runtime
/// passes it back with the result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SeedCheck {
    pub at: SocketAddr,
    /// When the check was requested, by the lock protocol's clock.
    pub(crate) requested_at: Time,
    /// Whether a refused TCP connection is enough. Linux reports only about one closed UDP port a second.
    pub is_tcp_enough: bool,
}

/// The next action for the runtime that drives the engine. After [`Output::Wait`], the engine has no output
/// until it gets new input.
#[derive(Clone, PartialEq, Debug)]
pub enum Output {
    /// Encrypt the contents of the output buffer, and send them as one datagram.
    Transmit {
        to: SocketAddr,
    },
    /// Open a stream, and call `handle_stream_opened` or `handle_stream_closed`.
    Open {
        stream: StreamId,
        to: SocketAddr,
    },
    /// Encrypt the contents of the output buffer, and send them as one frame. The engine sends no further
    /// frame on this stream until the runtime calls `handle_stream_writable`.
    Send {
        stream: StreamId,
    },
    /// Flush and close the stream.
    Close {
        stream: StreamId,
    },
    /// Save these rows atomically, and call `handle_persisted` once they are durable. The engine then emits
    /// the next batch, with one row for each key that changed in the meantime.
    Persist(Batch),
    /// A member has joined: call `connection_partners` soon, and open the missing liveness connections.
    RefreshLivenessConnections,
    /// A peer found the ports of the given member closed. Check those ports too, and call
    /// `handle_process_exited` if they are closed.
    CheckPorts(MemberId),
    /// Check whether any process listens at an address, and call `handle_seed_refused` if none does.
    CheckSeed(SeedCheck),
    Event(Event),
    /// Nothing to do until this time.
    Wait(Mono),
}

/// What happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ChangeKind {
    /// The key has a new value.
    Set = 0,
    /// The key was deleted.
    Delete = 1,
    /// The key's TTL expired.
    Expire = 2,
}

/// A change of a key in this member's replica.
#[derive(Clone, PartialEq, Debug)]
pub struct Change {
    /// Sequence number of the change within this process instance, starting at 1.
    pub number: u64,
    pub kind: ChangeKind,
    /// The key's new entry, which may be a tombstone.
    pub entry: Arc<Entry>,
    /// Name of the writer, if still known.
    pub origin: Option<Arc<str>>,
}

/// A summary of the anti-entropy repair that followed a partition.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Healed {
    /// Names of the members that became reachable again.
    pub members: Vec<Arc<str>>,
    /// Missed entries that this member has stored, from anti-entropy or from gossip.
    pub keys_received: u64,
    /// Entries sent by anti-entropy.
    pub keys_sent: u64,
    /// Bytes of datagrams and frames for anti-entropy, sent and received.
    pub bytes: u64,
    /// Milliseconds from the first member's return until the replicas were equal.
    pub duration_ms: u64,
}

/// The payload of a message. It shares the buffer in which it arrived, so it is cheap to clone.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Payload {
    bytes: Arc<[u8]>,
    start: usize,
}

impl Payload {
    /// Creates a payload from `bytes[start..]`.
    pub fn new(bytes: Arc<[u8]>, start: usize) -> Payload {
        Payload { bytes, start }
    }
}

impl std::ops::Deref for Payload {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        self.bytes.get(self.start..).unwrap_or_default()
    }
}

impl std::fmt::Debug for Payload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} B", self.len())
    }
}

/// An event for the user. The TypeScript API re-emits most of them.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A member was seen for the first time, or after a restart.
    MemberJoined(Member),
    /// A member became suspect, because it did not respond to a peer's probe.
    MemberSuspected(Member),
    /// A member refuted a suspicion.
    MemberRefuted(Member),
    /// A member was declared dead.
    MemberDied(Member),
    /// A member left gracefully.
    MemberLeft(Member),
    /// A member has new tags or a new address.
    MemberUpdated(Member),
    /// A member that was declared dead is alive again, without having restarted.
    MemberRevived(Member),
    /// A dead or left member was removed from the member table.
    MemberForgotten(Member),
    /// A key has changed in this member's replica.
    StateChanged(Change),
    PartitionHealed(Healed),
    /// A seed did not respond, or its name did not resolve.
    SeedFailed {
        /// The seed as the user wrote it.
        seed: String,
        error: SeedError,
    },
    /// This address belongs to a member of another cluster, which was not merged with this one (`J9`).
    /// Emitted at most once an hour for each address.
    OtherCluster {
        address: SocketAddr,
        /// Name of this cluster's member that previously had the address, if any.
        name: Option<Arc<str>>,
    },
    /// This member has joined and has the complete state. Emitted once. See `Gossip::is_ready`.
    Ready(Member),
    /// A join finished: the cluster's state arrived, every seed was tried, or the join timed out.
    JoinEnded {
        /// Whether a seed admitted this member.
        joined: bool,
    },
    /// This member is stopping, because another live member has its name.
    NameConflict {
        other: Member,
    },
    /// This member advertises loopback, and must leave because the member at `remote` runs on another machine (`J12`).
    LoopbackRejected {
        remote: SocketAddr,
    },
    /// Peers have declared this member dead or removed it, although it was running. It rejoins by itself (`D13`).
    DeclaredDead(Member),
    /// This member has removed values after a long absence (`S7`).
    Rejoined {
        dropped: u64,
    },
    /// This member's wall clock differs from the majority's by more than 10 s.
    ClockOff {
        /// How far this member's clock is ahead, in milliseconds.
        off_ms: i64,
    },
    /// A record for the user's logger. Emitted only after `Gossip::set_logging`.
    Logged(LogRecord),
    /// This member chose an address to advertise, because the user configured none. Emitted for the first
    /// choice and for each change.
    AddressChosen {
        address: SocketAddr,
        /// A user-facing reason for the choice.
        why: String,
    },
    /// This member is leaving with writes that no remaining member has confirmed. They may be lost (`J5`).
    WritesUnconfirmed {
        writes: u64,
        /// Whether no other member was reachable, as opposed to the leave running out of time.
        is_isolated: bool,
    },
    /// This member has stopped without saving the changes of this many keys. The host emits it, not the engine.
    WritesUnsaved {
        changes: u64,
    },
    /// The leave has been announced, so the host may stop this member.
    LeaveEnded,
    /// A broadcast arrived on a subscribed topic. Broadcasts from one sender arrive in the order in which
    /// they were sent.
    BroadcastReceived {
        /// Name of the sender.
        from: Arc<str>,
        topic: Arc<str>,
        payload: Payload,
    },
    /// Some of a sender's broadcasts were lost and skipped. The count includes topics that this member does
    /// not subscribe to.
    BroadcastsLagged {
        dropped: u64,
    },
    /// A direct message arrived on a subscribed topic.
    DirectReceived {
        /// Name of the sender.
        from: Arc<str>,
        topic: Arc<str>,
        payload: Payload,
    },
    /// An outgoing direct message was acknowledged or has failed.
    DirectEnded {
        /// Number that `send` returned.
        number: u32,
        /// Whether the receiver has acknowledged it.
        delivered: bool,
        /// Whether the receiver left or died before it acknowledged it.
        gone: bool,
    },
    /// A query arrived on a topic that has a local responder. Respond with `Messenger::answer_query`.
    QueryReceived {
        /// The number to pass to `Messenger::answer_query`.
        query: u64,
        /// Name of the sender.
        from: Arc<str>,
        topic: Arc<str>,
        payload: Payload,
    },
    /// A peer responded to one of this member's queries. Not emitted for peers without a responder.
    AnswerReceived {
        /// Number that `query` returned.
        query: u32,
        /// Name of the responding member.
        from: Arc<str>,
        /// `Ok`, or `Error` with the error's text in the payload.
        status: AnswerStatus,
        payload: Arc<[u8]>,
    },
    /// A query finished, because all members responded or it timed out.
    QueryEnded {
        /// Number that `query` returned.
        query: u32,
        /// Names of the members that did not answer in time.
        silent: Vec<Arc<str>>,
        /// Names of the members that left or died before they answered.
        gone: Vec<Arc<str>>,
    },
    /// A wait for a write or message to reach other members has finished, because enough of them acknowledged
    /// it or the wait timed out.
    Confirmed {
        /// The number that `spread` or `Messenger::wait_for_delivery` returned.
        waiter: u64,
        /// Number of members that acknowledged. For `Messenger::wait_for_delivery`, this member counts too.
        count: u64,
        /// Number of acknowledgements that were needed.
        of: u64,
        /// If the wait for a write to replicate (`spread`) timed out: the names of some live members that
        /// have not acknowledged it.
        missing: Vec<Arc<str>>,
    },
    /// An atomic update has reached its next step. Emitted twice per update attempt: when the current value
    /// can be read, and when the write is confirmed.
    UpdateAdvanced {
        /// The number of the lock request that the update made for its key.
        request: u64,
    },
    /// This member acquired a lock.
    LockGranted {
        /// Number that `lock` returned.
        request: u64,
        /// The fencing token, which is larger than that of every earlier holder of this lock.
        token: u64,
    },
    /// This member lost a lock that it had not released.
    LockLost {
        request: u64,
    },
    /// A lock request failed.
    LockRefused {
        request: u64,
        why: LockRefusal,
    },
    /// The voters elected a new lock coordinator. Emitted only on the member that proposed the election.
    LockTerm(Box<Term>),
    /// The result of `Gossip::blocked_peers` or `Gossip::own_blocks` has changed.
    BlockedChanged,
    /// All seeds may have exited, so the host must look them up now: they may restart at new addresses (`L17`).
    SeedLookupDue,
}

/// Why a lock was not granted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockRefusal {
    /// The request is queued. Contains the holder's name, if known. A new coordinator queues free locks too.
    Held(Option<Arc<str>>),
    /// No quorum of voters is available. The text names the missing ones.
    NoQuorum(String),
    /// The lock coordinator has too many open lock requests.
    Full,
    /// This member was granted the lock, but has returned it because it lacks writes of earlier holders (`L35`).
    /// Contains the writer's name, if known. The caller should repeat the request.
    MissingWrites(Option<Arc<str>>),
    /// This member has returned the lock, because an earlier holder wrote a value that exceeds this member's
    /// `limits.valueBytesMax`, which is `bytes_max`.
    OversizedWrite { bytes_max: usize },
}

/// The result of `set` or `delete`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// The version written.
    pub version: Version,
    /// Whether writes are outpacing the bandwidth limit. See [`crate::replication::rumors::Rumors::backlogged`].
    pub backlogged: bool,
}

/// Why a call was rejected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallError {
    /// The key is empty or too long.
    Key { bytes: usize, bytes_max: usize },
    /// The key begins with U+0000.
    ReservedKey,
    /// The value is too long.
    Value { bytes: usize, bytes_max: usize },
    /// The payload is too long.
    Payload { bytes: usize, bytes_max: usize },
    /// The topic is empty or too long.
    Topic { bytes: usize, bytes_max: usize },
    /// The limit on concurrent calls of this kind has been reached.
    TooMany { what: &'static str, max: usize },
    /// No version of this key is known.
    UnknownKey,
    /// The tags are too long when encoded.
    Tags { bytes: usize, bytes_max: usize },
    /// The name is empty, too long, or has control characters.
    Name,
    /// The store is full. `limit` names the option whose limit was reached.
    StoreFull { limit: &'static str },
    /// The write would exceed a namespace's quota. `limit` names the quota's field, and
    /// `is_due_to_tombstones` is set if tombstones use over half of it.
    Quota { namespace: String, limit: &'static str, max: usize, is_due_to_tombstones: bool },
    /// No member has this name.
    UnknownMember,
    /// The member cannot be treated as dead, because it responded recently.
    StillAlive,
    /// The recipient can no longer receive messages. The text says why.
    Gone(&'static str),
    /// Too many members are observed already.
    TooManyObserved { max: usize },
    /// Locks cannot be bootstrapped, because they wait for storage directories. The text names them, and the remedy.
    MissingDirectories(String),
    /// This member has left.
    Left,
    /// An option is out of its range.
    Config(crate::shared::config::ConfigError),
}

impl std::fmt::Display for CallError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CallError::Key { bytes, bytes_max } => {
                write!(f, "key must have 1..{bytes_max} bytes, got {bytes}")
            }
            CallError::ReservedKey => f.write_str("key must not begin with U+0000"),
            CallError::Value { bytes, bytes_max } => {
                write!(f, "value must have at most {bytes_max} bytes, got {bytes}")
            }
            CallError::Payload { bytes, bytes_max } => {
                write!(f, "payload must have at most {bytes_max} bytes, got {bytes}")
            }
            CallError::Topic { bytes, bytes_max } => {
                write!(f, "topic must have 1..{bytes_max} bytes, got {bytes}")
            }
            CallError::TooMany { what, max } => write!(f, "too many {what}: at most {max}"),
            CallError::UnknownKey => f.write_str("no version of the key is known"),
            CallError::Tags { bytes, bytes_max } => {
                write!(f, "tags must have at most {bytes_max} bytes encoded, got {bytes}")
            }
            CallError::Name => f.write_str("name must be 1..128 bytes of printable UTF-8"),
            CallError::StoreFull { limit } => write!(f, "the store is full: it has reached {limit}"),
            CallError::Quota { namespace, limit, max, is_due_to_tombstones } => write!(
                f,
                "the write would exceed quota.{limit} ({max}) of the namespace '{namespace}' and was not applied: {}",
                if *is_due_to_tombstones {
                    "deleted and expired keys take most of it until their tombstones expire, so wait or raise the quota"
                } else {
                    "delete keys or raise the quota"
                }
            ),
            CallError::UnknownMember => f.write_str("no such member"),
            CallError::StillAlive => {
                f.write_str("the member is not dead: it still answers heartbeats, even if its event loop is blocked. Restart it, or stop its process")
            }
            CallError::Gone(how) => write!(f, "the member {how}"),
            CallError::TooManyObserved { max } => write!(f, "at most {max} members can be observed"),
            CallError::MissingDirectories(reason) => {
                write!(f, "the cluster was bootstrapped before, so nothing was changed: {reason}")
            }
            CallError::Left => f.write_str("this member has left"),
            CallError::Config(e) => e.fmt(f),
        }
    }
}

impl std::error::Error for CallError {}
