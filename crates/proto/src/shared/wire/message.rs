//! The table of all message kinds, and the types of their fields.

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_base::codec::{Flagged, Last, Maybe, Payload, Rest, TOPIC_BYTES_MAX, U8, Varint};
use hearsay_base::messages;
use hearsay_locks::LockMessage;

use super::PageRecords;
use super::batch::BATCH_BYTES_MAX;
use super::coverage::{COVERED_ROWS_MAX, CoverageRows};
use super::event_loop::LoopStatus;
use super::forms::{Padded, Zeros, name_is_valid};
use super::gap::GapReport;
use super::recovery::{Directories, ForcedTerm, QuorumReport, SavedTerm, VoterRecord};
use super::writes::{KeyVersion, LogId, LogReport, WANTED_WRITES_MAX, WriteList};
use crate::shared::entry::{Entry, Version};
use crate::shared::history::Births;
use crate::shared::member::{Member, MemberId, Statement};
use crate::shared::record::{Record, RecordHasher, RumorId, Tree};
use crate::time::{Second, Stamp};

/// Version of the wire format spoken by this build.
pub const WIRE_VERSION: u8 = 1;
/// Size of the header of a datagram or frame, in bytes.
pub const HEADER_BYTES: usize = 12;
/// Maximum number of dead members that a joining member can list in an AWAITS message, to say that it is
/// waiting for their state.
pub const AWAITS_MAX: usize = 8;
/// The hop count that tells the receiver to announce the record by ID only, instead of forwarding it.
pub const HOP_COLD: u8 = 255;

/// Minimum size of a join request (HELLO), including kind and length. The request is padded with zeros so
/// that no response to an unknown sender is larger than the request (`J6`).
pub const HELLO_BYTES: usize = 96;
/// Size of a HYBRID_CLOCK in a datagram, including kind and length.
pub const HYBRID_CLOCK_BYTES: usize = 11;
/// Maximum number of liveness statements in one CLAIMS message.
pub const STATEMENTS_MAX: usize = 255;
/// Maximum number of peers that a WELCOME message suggests to a joining member for downloading the state.
pub const WELCOME_PEERS_MAX: usize = 6;
/// Maximum number of queries that a leaving member can list in its LEAVING message, to say that it will still
/// answer them.
pub const LEAVING_QUERIES_MAX: usize = 64;
/// Maximum number of keys whose replication one POLL_KEYS message can check. Chosen to fit the smallest
/// datagram.
pub const POLLED_KEYS_MAX: usize = 40;
/// The deepest level of the Merkle tree whose nodes anti-entropy may ask about. The children of these nodes
/// are the buckets.
pub const WALK_LEVEL_MAX: u8 = 3;

/// [`Header`] flag: the sender uses feedback to decide when to stop gossiping a rumor. The receiver must
/// respond with SEEN for each record or ID that it already knew.
pub const HEADER_FEEDBACK: u8 = 1;
/// [`Header`] flag: the sender uses the relay tree, so it forwards records and acknowledges relayed datagrams
/// (`T13`).
pub const HEADER_RELAYS: u8 = 2;

/// [`Header`] flag that is set in every regular header, to show that the other flags are meaningful. Some
/// probes are sent with no flags at all, so a missing [`HEADER_UNREADY`] means "ready" only if this flag is
/// set.
pub const HEADER_CLUSTER: u8 = 4;
/// [`Header`] flag: the sender has not finished its initial sync, so it may lack entries (`J1`).
pub const HEADER_UNREADY: u8 = 8;
/// [`Header`] flag: the sender has rejected entries for lack of room, and still lacks them (`J1`).
pub const HEADER_PARTIAL: u8 = 0x10;
/// [`Header`] flag: the sender is not synced, and objects to founding a cluster (`J11`).
pub const HEADER_OBJECTS: u8 = 0x20;
/// [`Header`] flag: only the intended process instance can authenticate this datagram (`H6`). The engine
/// appends the receiver's 8-byte ID, which the runtime includes in the authentication but does not send.
pub const HEADER_BOUND: u8 = 0x40;
/// [`Header`] flag: the sender may have missed atomic updates (`U13`).
pub const HEADER_STALE: u8 = 0x80;

/// Maximum number of IDs by which a cluster identifies itself: its own, and those of clusters that merged
/// into it.
pub const CLUSTER_IDS_MAX: usize = 8;

/// Identifies the sender's cluster, so that unrelated clusters do not merge by accident (`J9`). It
/// accompanies a join request (HELLO) or its acceptance (WELCOME), or is sent to other members of the
/// cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cluster {
    /// Whether this rejects a join request, normally because the receiver belongs to another cluster.
    pub refused: bool,
    /// In a rejection: the actual reason is that the cluster already has
    /// [`Limits::members_max`](crate::shared::config::Limits) live members.
    pub full: bool,
    /// In a join request: whether the user configured the receiver's address as a seed.
    pub named: bool,
    /// In a join request: whether the sender knows the receiver's ID as a member of its own cluster.
    pub known: bool,
    /// In a join request: the hash of the name of the member that the sender expects at the receiver's
    /// address, or 0 if it expects none.
    pub name: u64,
    /// The IDs of the sender's cluster, in ascending order. The first is the cluster's own, and the others
    /// belonged to clusters that merged into it.
    pub ids: Vec<u64>,
}

/// Maximum number of member IDs that a storage directory remembers of the earlier processes that used it
/// (`U12`).
pub const FORMER_IDS_MAX: usize = 16;

/// Maximum survivors in one [`Survivors`] report.
pub const SURVIVORS_MAX: usize = 5;
/// Maximum IDs of given-up members in one [`Survivors`] report.
pub const GIVEN_UP_MAX: usize = 16;

/// A lock voter that saves its state to disk, or a member with storage that may have become a voter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedVoter {
    pub id: MemberId,
    pub name: Arc<str>,
}

/// A member's report on which voters' storage directories may hold confirmed atomic updates. After all
/// members restart, atomic updates wait for these voters (`U12`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SavedVoters {
    /// Whether the receiver must respond with its own report.
    pub is_request: bool,
    /// Whether the sender has all confirmed atomic updates, and so is not waiting for any voter.
    pub is_current: bool,
    /// The ID of the group of voters in the newest election term that the sender knows or has saved.
    pub group: u64,
    /// The first fencing token of the newest election term. 0 if the sender knows of no atomic update.
    pub base: u64,
    pub voters: Vec<SavedVoter>,
    /// The voters that an operator has declared lost.
    pub given_up: Vec<MemberId>,
    /// The member IDs of the processes that have used the sender's storage directory, including the sender.
    pub former_ids: Vec<MemberId>,
}

/// Completes a [`SavedVoters`] report with the members that may have kept running after those voters stopped
/// (`U12`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Survivors {
    /// The `base` of the report that this one completes.
    pub base: u64,
    /// From a voter, the first of the survivors that it still waits for. From any other member, those that it
    /// has saved.
    pub members: Vec<SavedVoter>,
    /// The members that an operator has declared lost most recently.
    pub given_up: Vec<MemberId>,
    /// The other report omits these IDs unless `members` is empty. A member that misses this message
    /// therefore keeps waiting for the sender's directory.
    pub former_ids: Vec<MemberId>,
}

/// Header of a datagram or frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// Wire version.
    pub version: u8,
    /// Bit flags: [`HEADER_FEEDBACK`], [`HEADER_RELAYS`], [`HEADER_CLUSTER`], [`HEADER_UNREADY`],
    /// [`HEADER_BOUND`]; unknown ones are ignored.
    pub flags: u8,
    /// Hash of the cluster's label. Datagrams with a different hash are dropped.
    pub label: u16,
    /// ID of the sending member, or zero if it has none.
    pub sender: MemberId,
}

/// The result of comparing two Merkle roots, which an ACK reports to the heartbeat's sender (`S1`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
pub enum Compared {
    /// Not compared, because one side is joining or its store is full.
    #[default]
    Not = 0,
    /// The roots are equal.
    Equal = 1,
    /// The roots differ.
    Differ = 2,
    /// Only for member lists: the roots differ, and the two sides count very different numbers of live
    /// members.
    Far = 3,
}

/// The flags in the acknowledgement (ACK) of a heartbeat or ping.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AckFlags {
    /// Whether this acknowledges a heartbeat instead of a ping.
    pub to_beat: bool,
    /// Whether the ACK's sender also monitors the receiver.
    pub watched: bool,
    /// The result of comparing the Merkle roots of the member lists. Always `Not` in response to a ping.
    pub members: Compared,
    /// The result of comparing the Merkle roots of the entries. Never `Far`.
    pub entries: Compared,
}

/// The Merkle roots in a heartbeat, which let the receiver detect differences. A joining member sends none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roots {
    /// Current root of the tree of live members.
    pub members: u32,
    /// Root of the entry tree as of `settle_secs` before the heartbeat's `clock`.
    pub entries: u32,
    /// Number of live members that the sender knows, including itself. Capped at 65,535.
    pub live_count: u16,
}

/// A heartbeat. It takes 27 B, or 17 B while its sender is joining.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Beat {
    /// The sequence number among the sender's heartbeats to this receiver. In a one-off heartbeat (`once`),
    /// this is a request ID instead.
    pub seq: u32,
    /// The sender's hybrid logical clock.
    pub clock: Stamp,
    /// How many seconds before `clock` the Merkle root of the entries was taken. Newer writes may still be in
    /// flight, so they are not compared.
    pub settle_secs: u8,
    /// Marks a one-off heartbeat that contacts a member or confirms a difference. It does not count as a
    /// regular heartbeat.
    pub once: bool,
    /// Whether the sender has stopped receiving datagrams (`D15`).
    pub deaf: bool,
    pub roots: Option<Roots>,
}

/// A node of the Merkle tree, with the sender's digests of its 16 children.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WalkItem {
    /// Level of the node; 0 is the root.
    pub level: u8,
    /// Index of the node within its level.
    pub index: u16,
    /// The digests of the node's children, salted with the random number in the enclosing WALK message.
    pub children: [u32; 16],
}

/// The response for one Merkle node that a peer asked to compare: which of its children differ, and the
/// digests one level below those children.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiffItem {
    /// Level of the node.
    pub level: u8,
    pub index: u16,
    /// Bit i is set if child i differs.
    pub bitmap: u16,
    /// For each set bit, from low to high, the digests of that child's 16 children. A truncated response
    /// omits the last ones, which the peer then requests again.
    pub children: Vec<[u32; 16]>,
}

/// One record in an anti-entropy list, represented by short hashes of its key and version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ListTag {
    /// The record's Merkle bucket. It is encoded as an offset from the previous record's bucket, and omitted
    /// if the listed range has only one bucket.
    pub bucket: u16,
    /// The 16 bits of the key's or name's hash that follow the bucket ([`RecordHasher::tag`]).
    pub tag: u16,
    /// Hash of the version: the tag of an entry's [`RumorId`], or [`RecordHasher::member_version`] for a
    /// member.
    pub version: u32,
}

impl ListTag {
    /// Creates the list item for a record from its key hash and version hash.
    pub fn new(key_hash: u64, version: u32) -> ListTag {
        ListTag { bucket: RecordHasher::bucket(key_hash), tag: RecordHasher::tag(key_hash), version }
    }
}

/// A version of a key whose replication the sender is checking. The receiver confirms it if it has this
/// version or a newer one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PolledKey {
    /// Hash of the key.
    pub key_hash: u64,
    pub version: Version,
    /// The 32-bit hash of the version, which forms its [`RumorId`] together with the key's bucket.
    pub tag: u32,
}

impl PolledKey {
    /// The rumor ID by which the receiver confirms this version in its SEEN response.
    pub fn id(&self) -> RumorId {
        RumorId { bucket: RecordHasher::bucket(self.key_hash), tag: self.tag }
    }
}

/// All of the sender's records in a range of Merkle buckets, for anti-entropy to compare.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListRange {
    /// The first bucket of the range.
    pub first: u16,
    /// The last bucket of the range, inclusive.
    pub last: u16,
    /// The records, ordered by bucket, tag and version.
    pub tags: Vec<ListTag>,
}

/// One page of the complete list of members or entries, which is sorted by key hash.
#[derive(Clone, PartialEq, Debug)]
pub struct Page {
    /// Whether the page holds members or entries.
    pub tree: Tree,
    /// The key hash at which this page begins.
    pub from: u64,
    /// The key hash at which the next page begins.
    pub next: u64,
    /// Whether this is the last page.
    pub last: bool,
    pub records: PageRecords,
    /// In a page of members: the liveness statements about members that the sender knows to be suspected.
    pub statements: Vec<Statement>,
}

/// The outcome of a query on one responder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum AnswerStatus {
    /// The payload is the answer.
    Ok = 0,
    /// The member has no responder for the topic; there is no payload.
    None = 1,
    /// The responder failed; the payload is its error message.
    Error = 2,
}

/// A clockwise range of positions on the member ring, including both ends (`T1`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Span {
    pub first: u32,
    /// If this is the position just before `first`, the span covers the whole ring.
    pub last: u32,
}

/// Tells the receiver of a RELAY message where to forward a group of consecutive records in the same
/// datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RelayGroup {
    /// Number of RECORDs in the group, 1..=127.
    pub records: u8,
    /// The members to which the receiver must forward the records. `None` if it should not forward them.
    pub span: Option<Span>,
}

messages! {
    /// A message between members. Sizes in the comments are for datagrams and include kind and length.
    #[derive(Clone, PartialEq, Debug)]
    pub enum Message {
        /// A heartbeat; answered immediately by ACK. 27 B, or 17 B from a joining member.
        1 "heartbeat" Beat(beat: Beat),
        /// Answers BEAT and PING. 8 B, or 16 B if a relay must forward it.
        2 "ack" Ack {
            /// The sequence number of the BEAT or PING.
            seq: u32,
            flags: AckFlags,
            /// If the PING came through a relay: the probing member, to which the relay forwards the ACK.
            origin: Option<MemberId> as Last<8>,
        },
        /// Checks that the receiver is running; answered by ACK. 7 B, or 15 B if a relay sends it for another
        /// member.
        3 "ping" Ping {
            /// Sequence number, which the ACK echoes.
            seq: u32,
            /// If a relay sends the PING: the probing member.
            origin: Option<MemberId> as Last<8>,
        },
        /// Requests an indirect ping of `target`; answered by RECEIPT, and by the target's ACK if it arrives.
        /// 15 B.
        4 "ping_via" PingVia {
            /// Sequence number, which the RECEIPT and ACK echo.
            seq: u32,
            /// The member to ping.
            target: MemberId,
        },
        /// Answers PING_VIA: the relay has received the request. 7 B.
        5 "receipt" Receipt {
            /// The sequence number of the PING_VIA.
            seq: u32,
        },
        /// Gossips the liveness of members. The name is unrelated to `cluster.claim`. 4 B, plus about 11 B for each
        /// statement and 10 B for each accuser.
        6 "claims" Claims(statements: Vec<Statement> as U8<STATEMENTS_MAX>),
        /// Sends a member record or an entry. 5 B and the record.
        7 "record" Record {
            /// How many times the record has been forwarded, or a special value such as [`HOP_COLD`].
            hop: u8,
            record: Record,
        },
        /// Announces records that the sender has, so that the receiver can request missing ones with WANT. 4
        /// B, and 6 B for each id.
        8 "ihave" IHave {
            (
                /// Whether the message belongs to an anti-entropy session.
                repair,
                /// Whether the records are too large for datagrams and must be requested over a stream.
                large
            ),
            ids: Vec<RumorId> as Rest,
        },
        /// Requests records; answered by a RECORD for each. 4 B, and 6 B for each id.
        9 "want" Want {
            (
                /// Whether the message belongs to an anti-entropy session.
                repair,
                /// Whether it is sent over a stream, because the records are too large for datagrams.
                large
            ),
            ids: Vec<RumorId> as Rest,
        },
        /// Requests to join the cluster. Answered by CHALLENGE, or by WELCOME if it echoes a valid cookie.
        /// Padded to 96 B.
        10 "hello" Hello {
            /// The cookie of a CHALLENGE; 0 in the first HELLO.
            cookie: u64,
            /// Whether the receiver should announce the sender to all other members (`J2`).
            spread: bool,
            /// The sender's own record.
            member: Member as Padded<{ HELLO_BYTES - 12 }>,
        },
        /// Sends a cookie to an unknown sender, which must echo it in a HELLO to prove its address. 11 B.
        11 "challenge" Challenge { cookie: u64 },
        /// Admits a joining member. About 150 B.
        12 "welcome" Welcome {
            /// The sender's own record.
            member: Member,
            /// Other live members, from which the joining member may pull the state.
            peers: Vec<(MemberId, SocketAddr)> as Rest<WELCOME_PEERS_MAX>,
        },
        /// Requests all members or entries, starting at a key hash; answered by PAGEs. 12 B.
        13 "pull" Pull {
            tree: Tree,
            /// The key hash at which to begin.
            cursor: u64,
        },
        /// Answers PULL with one page of the list.
        14 "page" Page(page: Page),
        /// Compares nodes of a Merkle tree; answered by DIFF. 16 B, and 67 B for each node.
        15 "walk" Walk {
            /// Identifies the anti-entropy session.
            seq: u32,
            tree: Tree,
            /// The second as of which entries are compared; 0 for members.
            settled: Second,
            /// A random salt for the digests. Each session has its own, so a hash collision does not persist.
            salt: u32,
            items: Vec<WalkItem> as Rest,
        },
        /// Answers WALK with the child nodes that differ. 12 B, for each node 6 B, and 64 B for each of its
        /// children that differ.
        16 "diff" Diff {
            /// The sequence number of the WALK.
            seq: u32,
            tree: Tree,
            /// The `settled` second of the WALK.
            settled: Second,
            /// One item for each node of the WALK.
            items: Vec<DiffItem> as Rest,
        },
        /// Lists the sender's records in buckets that differ. The receiver requests the records that it
        /// lacks, and announces those that the sender lacks. 12 B, 5 B for each range, and 6 to 8 B for each
        /// record.
        17 "list" List {
            /// Identifies the anti-entropy session.
            seq: u32,
            tree: Tree,
            /// The second as of which entries are compared; 0 for members.
            settled: Second,
            ranges: Vec<ListRange> as Rest,
        },
        /// Rejects a request: the receiver should retry later or with another member. Has either a tree (4 B)
        /// or an id (9 B).
        18 "busy" Busy {
            /// The tree of the rejected session or PULL.
            tree: Option<Tree> as Last<1>,
            /// The record whose transfer is rejected. In a datagram, this means that the requested version no
            /// longer exists.
            id: Option<RumorId> as Last<6>,
        } if tree.is_some() != id.is_some() => Truncated,
        /// Checks which of these versions, or newer ones, the receiver has; answered by SEEN. 4 B, and 6 B
        /// for each id.
        19 "poll" Poll(ids: Vec<RumorId> as Flagged),
        /// Confirms that the sender has these versions, in response to POLL or to a rumor that requests
        /// feedback. 4 B, and 6 B for each id.
        20 "seen" Seen(ids: Vec<RumorId> as Flagged),
        /// A direct message over a stream, which identifies the receiving process instance; answered by DONE.
        21 "direct_message" Direct {
            /// The sender's sequence number, by which the receiver discards duplicates.
            seq: u32,
            topic: Arc<str> as Varint<TOPIC_BYTES_MAX>,
            payload: Arc<[u8]> as Payload,
        },
        /// Acknowledges a DIRECT, DIRECT_TO or ANSWER. 7 B.
        22 "direct_message_ack" Done {
            /// The sequence number of the DIRECT, or the query number of the ANSWER.
            seq: u32,
        },
        /// Answers a query; answered by DONE.
        23 "answer" Answer {
            /// Number of the query.
            query: u32,
            status: AnswerStatus,
            payload: Arc<[u8]> as Payload,
        },
        /// Reports when the sender last synchronized with each member, before old entries are exchanged
        /// (`S7`). Answered by a HISTORY. The sender's own ID appears several times;
        /// `long_absence::HistorySummary` explains those rows. 5 B, and 12 B for each row.
        24 "heard" History {
            /// Sent as 0, and ignored.
            unused: u16,
            /// For each member, the second up to which the sender has all of that member's state.
            table: Vec<(MemberId, Second)> as Rest,
        },
        /// A fragment of a long message on a stream (`R6`). The concatenated fragments form one message, with
        /// kind and length as in a frame. Other messages may be interleaved with them.
        25 "part" Part {
            /// Whether this is the last fragment.
            last: bool,
            bytes: Arc<[u8]> as Rest,
        },
        /// Names the members to which the receiver must forward the RECORDs that follow in this datagram
        /// (`T2`). Answered by RELAYED. 5 B, and 1 or 9 B for each group.
        26 "relay" Relay {
            /// Datagram number, which RELAYED echoes.
            number: u16,
            /// The groups of RECORDs, in the order in which they follow.
            groups: Vec<RelayGroup> as Rest,
        },
        /// Acknowledges datagrams that contained a RELAY. 4 B, and 2 B for each.
        27 "relay_ack" Relayed {
            /// Whether the sender stored the records but will not forward them, because it is joining.
            refused: bool,
            /// The numbers of the acknowledged datagrams.
            numbers: Vec<u16> as Rest,
        },
        /// Reports the address at which the sender reaches the receiver (`J7`). 19 B, or 31 B with IPv6.
        28 "reach" Reach {
            /// Whether this is a query. The receiver then responds with its own REACH, so that the sender
            /// learns its address.
            asks: bool,
            /// A random number that identifies the query. The response echoes it.
            nonce: u64,
            /// The address to which this datagram is sent.
            to: SocketAddr,
        },
        /// Zeros that lengthen a datagram to probe the path MTU. Ignored. 3 B and more.
        29 "padding" Padding { bytes: usize as Zeros },
        /// Identifies the sender's cluster (`J9`). 20 B with one identity.
        30 "cluster" Cluster(cluster: Cluster),
        /// Reports that the sender has left, and lists the receiver's queries that it will still answer. A
        /// list of [`LEAVING_QUERIES_MAX`] queries may be incomplete. 3 B, and 4 B for each query.
        40 "leaving" Leaving(queries: Vec<u32> as Rest<LEAVING_QUERIES_MAX>),
        /// Checks over a stream that the receiver is running, when none of its datagrams arrive. Answered by
        /// CLOCK_REPORT.
        41 "inquiry" Inquiry {
            /// Name of the sender.
            name: Arc<str> as U8,
            /// Address of the sender.
            address: SocketAddr,
        } if name_is_valid(name) => Name,
        /// Reports the sender's wall clock. It answers INQUIRY, and accompanies HELLO, WELCOME and some ACKs.
        /// 11 B.
        42 "inquiry_ack" ClockReport {
            /// The sender's wall clock in milliseconds.
            wall_ms: u64,
        },
        /// Reports that the sender cannot open a stream to the receiver. 3 B.
        43 "no_stream" NoStream,
        /// Carries a message of the lock protocol. 20 B and its fields.
        44 "locks" Locks(message: Box<LockMessage>),
        /// Like DIRECT, but accepted only by the process instance `to`; answered by DONE.
        45 "direct_message_to_run" DirectTo {
            /// The intended process instance. A later instance with the same name and address drops the
            /// message.
            to: MemberId,
            seq: u32,
            topic: Arc<str> as Varint<TOPIC_BYTES_MAX>,
            payload: Arc<[u8]> as Payload,
        },
        /// Reserves the stamp of an atomic update (`U6`); answered by RESERVED, and by the entry if the
        /// receiver has a newer one. 19 or 35 B.
        51 "reserve" Reserve {
            /// Hash of the key.
            key_hash: u64,
            stamp: Stamp,
            /// The sender's version of the key; absent if it has none.
            held: Option<Version> as Last<16>,
        },
        /// Answers RESERVE. 27 or 43 B.
        52 "reserved" Reserved {
            /// Hash of the key.
            key_hash: u64,
            /// The key's highest reservation. The request was granted if this equals the requested one.
            highest: Version,
            /// The sender's version of the key; absent if it has none.
            held: Option<Version> as Last<16>,
        },
        /// Sends many entries over a stream (`T15`); answered by BATCH_ACK.
        53 "batch" Batch {
            /// The members to which the receiver must forward the batch.
            span: Option<Span> as Maybe,
            /// The concatenated encoded entries.
            entries: Arc<[u8]> as Rest<BATCH_BYTES_MAX>,
        },
        /// Acknowledges the oldest unacknowledged BATCH of its stream.
        54 "batch_ack" BatchAck {
            /// Whether the sender will not forward the entries, or had no room to store them.
            refused: bool,
        },
        /// Begins a frame whose other messages belong to an anti-entropy session (`S9`).
        55 "repair" Repair,
        /// Notifies a writer that the sender's store is too full for its entries. Repeated every 5 s while
        /// the store stays full. 3 B.
        58 "store_full" StoreFull,
        /// Notifies the caller of an atomic update that the sender's store was too full for this version
        /// (`U11`). 27 B.
        59 "no_room" NoRoom {
            /// Hash of the key.
            key_hash: u64,
            version: Version,
        },
        /// Accompanies BEAT and ACK: the unsynced sender waits for the state of these dead members, which may
        /// still be running (`J1`).
        61 "awaits" Awaits(members: Vec<MemberId> as Rest<AWAITS_MAX>),
        /// Like LIST for entries, but leaves out keys that only one of the two members has (`S13`). Its size
        /// is that of a LIST.
        62 "partial_list" PartialList {
            (
                /// The receiver must not announce keys that the sender lacks.
                skips_offers,
                /// The receiver must not request keys that it lacks itself.
                skips_wants
            ),
            seq: u32,
            settled: Second,
            ranges: Vec<ListRange> as Rest,
        },
        /// Accompanies a POLL for overwritten keys, whose polled versions may never reach the receiver;
        /// answered by SEEN. 3 B, and 28 B for each key.
        63 "poll_keys" PollKeys(keys: Vec<PolledKey> as Rest<POLLED_KEYS_MAX>),
        /// Reports the voters of the newest saved term, and whether the sender still waits for their
        /// directories (`U12`).
        68 "saved_voters" SavedVoters(report: SavedVoters),
        /// Reports that the sender has left a group of voters that had granted locks (`L18`).
        69 "groups_merged" GroupsMerged {
            /// Whether the surviving group had granted locks too.
            confirmed: bool,
        },
        /// Requests a QUORUM_REPORT for an operator's recovery of a lost quorum (`L24`).
        74 "quorum_poll" QuorumPoll {
            /// The send time on the sender's clock, which the report echoes.
            asked: u64,
            /// A term that the receiver must adopt first.
            forced: Option<Box<ForcedTerm>> as Maybe,
        },
        /// Answers QUORUM_POLL with the sender's term and the processes that it cannot reach.
        75 "quorum_report" QuorumReport { asked: u64, report: Box<QuorumReport> },
        /// Follows SAVED_VOTERS, and names members that may have outlived those voters (`U12`).
        78 "survivors" Survivors(report: Survivors),
        /// Reports the round trip that the sender has measured to the receiver; 0 if the receiver is near.
        82 "round_trip" RoundTrip { millis: u16 },
        /// Reports that the sender's event loop is blocked or has resumed, or acknowledges such a report (`E2`).
        86 "event_loop" EventLoop(status: LoopStatus),
        /// Reports when the sender's history began, and the oldest history that it knows (`S14`).
        87 "births" Births {
            /// The sender's group of lock voters; 0 if it has none.
            group: u64,
            births: Births,
        },
        /// Requests the receiver's hot entries (`R7`, `R8`); answered by IHAVE or RECORD if it has any. 3 B.
        89 "rumor_poll" RumorPoll,
        /// Requests the tables of the receiver's coverage whose digests differ from these (`S7`).
        90 "coverage_poll" CoveragePoll { writers: u32, keys: u32 },
        /// A part of the sender's coverage at the time `taken` (`S7`). Answers COVERAGE_POLL, and precedes the pages
        /// of a download.
        91 "coverage" Coverage { taken: Second, rows: Box<CoverageRows> },
        /// Requests a GAP_REPORT, because the sender may have missed updates (`U13`).
        94 "gap_poll" GapPoll,
        /// Answers GAP_POLL with the term before which the sender has missed no update.
        95 "gap_report" GapReport(report: Box<GapReport>),
        /// A leaving member offers all its entries to a stale one (`U14`); answered by CATCH_UP_WANT.
        96 "catch_up_offer" CatchUpOffer {
            /// The gap for which the receiver has confirmed all entries; 0 in the first offer.
            finished: u32,
            report: Box<GapReport>,
        },
        /// Requests the offered entries for the sender's gap with this number; 0 if it needs none.
        97 "catch_up_want" CatchUpWant { gap: u32 },
        /// The sender has verified that `member` has had the values of these writers up to these stamps (`S7`).
        98 "covered" Covered {
            member: MemberId,
            /// The latest expiry that the sender has processed.
            expired: Second,
            writers: Vec<(MemberId, Stamp)> as Rest<COVERED_ROWS_MAX>,
        },
        /// Neither the sender nor its predecessors have seen a majority of the seeds. It affects only logs and health.
        99 "seed_minority" SeedMinority,
        /// Requests a VOTER_RECORD for a voter that is not in the sender's member table (`L30`).
        100 "voter_poll" VoterPoll { id: MemberId },
        /// Answers VOTER_POLL, introduces a voter to a joining member, or reports its removal by an operator.
        101 "voter_record" VoterRecord(voter: VoterRecord),
        /// Precedes the answer to a member that searches for a group of voters after a restart (`L31`).
        102 "saved_term" SavedTerm(report: Box<SavedTerm>),
        /// Reports which directories of the last voters have returned (`L33`).
        103 "directories" Directories(report: Box<Directories>),
        /// Rejects a member that advertises loopback, because the member at `remote` runs on another machine (`J12`).
        104 "loopback_rejected" LoopbackRejected { remote: SocketAddr },
        /// Like LOCKS, and lists the writes that the next holder of the lock must have (`L35`).
        105 "locks_after" LocksAfter { lists: Vec<WriteList> as U8<2>, message: Box<LockMessage> },
        /// Requests a part of a log of writes (`L35`); answered by WRITES.
        106 "writes_poll" WritesPoll {
            /// The answer may be too long for a datagram.
            is_long: bool,
            log: LogId,
            after: u64 as Varint,
            until: u64 as Varint,
        },
        /// Answers WRITES_POLL, or with `until` 0 repeats a release to a new lock coordinator.
        107 "writes" Writes(list: Box<WriteList>),
        /// Requests these versions or newer ones (`L35`); answered by RECORD, IHAVE, WRITES_RECORD or WRITES_ABSENT.
        108 "writes_want" WritesWant {
            /// Earlier requests had no effect, so announcing a large entry is not enough.
            is_stalled: bool,
            versions: Vec<KeyVersion> as Rest<WANTED_WRITES_MAX>,
        },
        /// Answers WRITES_WANT over a stream.
        109 "writes_record" WritesRecord(record: Record),
        /// Answers WRITES_WANT: the sender lacks these versions.
        110 "writes_absent" WritesAbsent(versions: Vec<KeyVersion> as Rest<WANTED_WRITES_MAX>),
        /// Requests that the lock coordinator copy the sender's log of writes (`L35`); answered by WRITES_COPIED.
        111 "writes_report" WritesReport(report: LogReport),
        /// Answers WRITES_REPORT, once the coordinator has the rows and their entries.
        112 "writes_copied" WritesCopied(report: LogReport),
        /// Accompanies DIRECT_TO and ANSWER with the newest stamp of the sender's clock (`M23`). 11 B.
        113 "hybrid_clock" HybridClock(stamp: Stamp),
    }
}

impl Message {
    /// Whether this is a direct message, a request or an answer, as opposed to a message of the engine.
    pub fn is_from_application(&self) -> bool {
        matches!(self, Message::DirectTo { .. } | Message::Answer { .. })
    }
    /// Creates a RECORD that carries an entry.
    pub fn entry(hop: u8, entry: Arc<Entry>) -> Message {
        Message::Record { hop, record: Record::Entry(entry) }
    }
    /// Creates a RECORD that carries a member record.
    pub fn member(hop: u8, member: Member) -> Message {
        Message::Record { hop, record: Record::Member(member) }
    }
}
