//! What the protocol tells its host: things to do, events for users, and errors of calls.

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_locks::types::{Term, Time};

use crate::entry::{Entry, Version};
use crate::log_record::LogRecord;
use crate::member::{Member, MemberId};
use crate::persistence::rows::Batch;
use crate::time::Mono;
use crate::wire::AnswerStatus;

/// The id of a stream. Streams that this member opens have even ids; for those that it accepts the host
/// chooses odd ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StreamId(pub u64);

/// A seed whose ports the host must check. The host hands it back with the result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SeedCheck {
    pub at: SocketAddr,
    /// When the check was requested, on the clock of the locks.
    pub(crate) requested_at: Time,
}

/// What the host has to do next. After [`Output::Wait`] there is nothing more until the next input.
#[derive(Clone, PartialEq, Debug)]
pub enum Output {
    /// Encrypt the buffer and send it as one datagram.
    Transmit {
        to: SocketAddr,
    },
    /// Open a stream, and call `handle_stream_opened` or `handle_stream_closed`.
    Open {
        stream: StreamId,
        to: SocketAddr,
    },
    /// Encrypt the buffer and send it as one frame. The next frame for this stream comes only after
    /// `handle_stream_writable`.
    Send {
        stream: StreamId,
    },
    /// Close the stream after everything sent before.
    Close {
        stream: StreamId,
    },
    /// Save these rows, all or none, and call `handle_persisted` once they would survive a loss of power. The
    /// next batch comes only after that, and has each key that changed meanwhile once.
    Persist(Batch),
    /// A member has joined: call `connection_partners` soon, and open the missing liveness connections.
    RefreshLines,
    /// Another member found this member's ports closed: check them too, and call `handle_process_exited` if
    /// they are.
    CheckPorts(MemberId),
    /// Check whether any process listens at a seed's address, and call `handle_seed_refused` if none does.
    CheckSeed(SeedCheck),
    Event(Event),
    /// Nothing to do until this time.
    Wait(Mono),
}

/// What happened to a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ChangeKind {
    /// It has a new value.
    Set = 0,
    /// It was deleted.
    Delete = 1,
    /// Its lifetime ended.
    Expire = 2,
}

/// A change of a key in this member's replica.
#[derive(Clone, PartialEq, Debug)]
pub struct Change {
    /// Numbers the changes of this run, from 1 on.
    pub number: u64,
    pub kind: ChangeKind,
    /// The new entry of the key, perhaps a tombstone.
    pub entry: Arc<Entry>,
    /// Name of the writer, if still known.
    pub origin: Option<Arc<str>>,
}

/// What this member exchanged by anti-entropy after members came back from a partition.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Healed {
    /// Names of the members that came back.
    pub members: Vec<Arc<str>>,
    /// Entries received by anti-entropy.
    pub keys_received: u64,
    /// Entries sent by anti-entropy.
    pub keys_sent: u64,
    /// Bytes of datagrams and frames for anti-entropy, sent and received.
    pub bytes: u64,
    /// Milliseconds from the first member's return until the replicas were equal.
    pub duration_ms: u64,
}

/// The payload of a message. It shares the bytes in which it arrived, so it is cheap to clone.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Payload {
    bytes: Arc<[u8]>,
    start: usize,
}

impl Payload {
    /// The payload that begins at `start` in `bytes`.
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

/// What users are told. Most become events of the TypeScript interface.
#[derive(Clone, PartialEq, Debug)]
pub enum Event {
    /// A member was seen for the first time, or after a restart.
    MemberJoined(Member),
    /// A member is suspect, because another one gets no answer from it.
    MemberSuspected(Member),
    /// A suspect member has shown that it is alive.
    MemberRefuted(Member),
    /// A member was declared dead.
    MemberDied(Member),
    /// A member has left by its own will.
    MemberLeft(Member),
    /// A member has new tags or a new address.
    MemberUpdated(Member),
    /// A dead member is alive again, in the same run.
    MemberRevived(Member),
    /// A dead or left member is no longer remembered.
    MemberForgotten(Member),
    /// A key has changed in this member's replica.
    StateChanged(Change),
    PartitionHealed(Healed),
    /// A seed did not answer or does not resolve.
    SeedFailed {
        /// The seed as the user wrote it.
        seed: String,
        error: String,
    },
    /// A member of another cluster is at this address, and the two clusters were kept apart (`J9`). Told once
    /// an hour for each address.
    OtherCluster {
        address: SocketAddr,
        /// Name of the member of this cluster that had this address before, if there was one.
        name: Option<Arc<str>>,
    },
    /// This member has joined and has the whole state. Told once. See `Gossip::is_ready`.
    Ready(Member),
    /// A join has ended: the state of another member is here, each seed was tried, or the time is over.
    JoinEnded {
        /// Whether a seed let this member in.
        joined: bool,
    },
    /// This member stops, because another living one has its name.
    NameConflict {
        other: Member,
    },
    /// This member was away for too long and has dropped its old entries (`S7`).
    Rejoined {
        dropped: u64,
    },
    /// This member's wall clock is over 10 s off those of most other members.
    ClockOff {
        /// How far this member's clock is ahead, in milliseconds.
        off_ms: i64,
    },
    /// A decision with its evidence, for the logger. Emitted only after `Gossip::set_logging`.
    Logged(LogRecord),
    /// This member has chosen the address that others use, because the user gave none. Told for the first
    /// choice and each change.
    AddressChosen {
        address: SocketAddr,
        /// The reason for this choice, in words.
        why: String,
    },
    /// This member leaves, and no member that stays has confirmed so many writes, which may be lost (`J5`).
    WritesUnconfirmed {
        writes: u64,
    },
    /// The leave has spread, and the host may stop this member.
    LeaveEnded,
    /// A broadcast on a topic that this member subscribes to. Those of one sender come in the order in which
    /// they were sent.
    BroadcastReceived {
        /// Name of the sender.
        from: Arc<str>,
        topic: Arc<str>,
        payload: Payload,
    },
    /// Broadcasts of a sender were lost, and later ones were delivered. Lost ones on other topics count, too.
    BroadcastsLagged {
        dropped: u64,
    },
    /// A message to this member alone, on a topic that it subscribes to.
    DirectReceived {
        /// Name of the sender.
        from: Arc<str>,
        topic: Arc<str>,
        payload: Payload,
    },
    /// A message that this member sent to another one was acknowledged, or its time is over.
    DirectEnded {
        /// Number that `send` returned.
        number: u32,
        /// Whether the receiver has acknowledged it.
        delivered: bool,
        /// Whether the receiver left or died before it acknowledged it.
        gone: bool,
    },
    /// A query on a topic for which this member has a responder. Answer it by `Messenger::answer_query`.
    QueryReceived {
        /// The number to be given to `Messenger::answer_query`.
        query: u64,
        /// Name of the asker.
        from: Arc<str>,
        topic: Arc<str>,
        payload: Payload,
    },
    /// Another member has answered a query of this one. Members without a responder are left out.
    AnswerReceived {
        /// Number that `query` returned.
        query: u32,
        /// Name of the member that answers.
        from: Arc<str>,
        /// `Ok`, or `Error` with the error's text in the payload.
        status: AnswerStatus,
        payload: Arc<[u8]>,
    },
    /// A query has ended: all members have answered, or the time is over.
    QueryEnded {
        /// Number that `query` returned.
        query: u32,
        /// Names of the members that did not answer in time.
        silent: Vec<Arc<str>>,
        /// Names of the members that left or died before they answered.
        gone: Vec<Arc<str>>,
    },
    /// A wait for acknowledgements has ended: enough members have the version, or the time is over.
    Confirmed {
        /// The number that `spread` or `Messenger::wait_for_delivery` returned.
        waiter: u64,
        /// How many members have the version; for `reached` this member counts, too.
        count: u64,
        /// How many members were to have it.
        of: u64,
        /// If a `spread` has timed out: names of some live members that have not acknowledged.
        missing: Vec<Arc<str>>,
    },
    /// A round of an atomic update can read its value now or, the second time, its write is confirmed.
    UpdateAdvanced {
        /// The request for the lock of the key.
        request: u64,
    },
    /// This member holds a lock from now on.
    LockGranted {
        /// Number that `lock` returned.
        request: u64,
        /// The fencing token, which is larger than that of every earlier holder of this lock.
        token: u64,
    },
    /// This member no longer holds a lock, although it did not release it.
    LockLost {
        request: u64,
    },
    /// A request for a lock has ended without it.
    LockRefused {
        request: u64,
        why: LockRefusal,
    },
    /// The voters have elected a new keeper, which grants locks. Told only on the member that proposed it.
    LockTerm(Box<Term>),
}

/// Why a lock was not granted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockRefusal {
    /// Another member holds the lock: its name, if it is known.
    Held(Option<Arc<str>>),
    /// No member could grant the lock. The text says which ones are missing.
    NoQuorum(String),
    /// The keeper has too many requests.
    Full,
}

/// The result of `set` or `delete`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Written {
    /// The version written.
    pub version: Version,
    /// Whether more is written than the bandwidth allows to send; see [`crate::rumors::Rumors::backlogged`].
    pub backlogged: bool,
}

/// Why a call was refused.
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
    /// The greatest number of such calls is under way already.
    TooMany { what: &'static str, max: usize },
    /// No version of this key is known.
    UnknownKey,
    /// The tags are too long when encoded.
    Tags { bytes: usize, bytes_max: usize },
    /// The name is empty, too long, or has control characters.
    Name,
    /// The store has reached the limit of this name.
    StoreFull { limit: &'static str },
    /// The write would take a namespace beyond the limit of this name in its quota. `is_due_to_tombstones`:
    /// they take over half of it.
    Quota { namespace: String, limit: &'static str, max: usize, is_due_to_tombstones: bool },
    /// No member has this name.
    UnknownMember,
    /// The member was heard a moment ago.
    StillLives,
    /// The member cannot receive anything any more. The text says why.
    Gone(&'static str),
    /// Too many members are observed already.
    TooManyObserved { max: usize },
    /// This member has left.
    Left,
    /// An option is out of its range.
    Config(crate::config::ConfigError),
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
            CallError::StillLives => {
                f.write_str("the member is not dead: it still answers, so use leave on that member instead")
            }
            CallError::Gone(how) => write!(f, "the member {how}"),
            CallError::TooManyObserved { max } => write!(f, "at most {max} members can be observed"),
            CallError::Left => f.write_str("this member has left"),
            CallError::Config(e) => e.fmt(f),
        }
    }
}

impl std::error::Error for CallError {}
