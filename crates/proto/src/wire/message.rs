//! The kinds of messages and what they carry.

use std::net::SocketAddr;
use std::sync::Arc;

use hearsay_base::codec::{Flagged, Last, Maybe, Payload, Rest, TOPIC_BYTES_MAX, U8, Varint};
use hearsay_base::messages;
use hearsay_locks::LockMessage;

use super::batch::BATCH_BYTES_MAX;
use super::forms::{Padded, Zeros, name_is_valid};
use crate::entry::{Entry, Version};
use crate::member::{Claim, Member, MemberId};
use crate::record::{Record, RecordHasher, RumorId, Tree};
use crate::time::{Second, Stamp};

/// Version of the wire format spoken by this build.
pub const WIRE_VERSION: u8 = 1;
/// Bytes of the header of a datagram or frame.
pub const HEADER_BYTES: usize = 12;
/// Most members that AWAITS names.
pub const AWAITS_MAX: usize = 8;
/// Hop count of a record that its receiver announces to others as an id only.
pub const HOP_COLD: u8 = 255;

/// Least bytes of a HELLO with kind and length. It is padded with zeros, so that no answer to an unknown
/// sender is larger (`J6`).
pub const HELLO_BYTES: usize = 96;
/// Most claims in one CLAIMS.
pub const CLAIMS_MAX: usize = 255;
/// Most peers in a WELCOME.
pub const PEERS_MAX: usize = 6;
/// Most queries that a LEAVING names.
pub const LEAVING_MAX: usize = 64;
/// Most keys in a POLL_KEYS, so that it fits the smallest datagram.
pub const POLLED_KEYS_MAX: usize = 40;
/// The deepest level of the Merkle tree that a WALK or DIFF may name. The children of its nodes are the
/// buckets.
pub const WALK_LEVEL_MAX: u8 = 3;

/// Flag of [`Header`]: the sender spreads rumors by Demers' rules with feedback. Each record or id that it
/// sends and that the receiver knew is to be answered by SEEN.
pub const HEADER_FEEDBACK: u8 = 1;
/// Flag of [`Header`]: the sender passes records on along the relay tree and acknowledges RELAY (`T13`).
pub const HEADER_RELAYS: u8 = 2;

/// Flag of [`Header`]: the sender knows identities of clusters. All members do, and those of the release
/// before this one look at it.
pub const HEADER_CLUSTER: u8 = 4;
/// Flag of [`Header`]: the sender is not ready, so it may lack entries (`J1`). Members of the last release
/// never say so.
pub const HEADER_UNREADY: u8 = 8;
/// Flag of the header: the datagram is for one process (`H6`). The host gets it with the receiver's id as its
/// last 8 bytes, which it authenticates and does not send.
pub const HEADER_BOUND: u8 = 0x40;

/// Most identities in a CLUSTER.
pub const CLUSTER_IDS_MAX: usize = 8;

/// What a member says of its cluster (`J9`): together with a HELLO or WELCOME, or to other members of the
/// cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cluster {
    /// Set in a refusal, which is sent instead of a WELCOME: the receiver belongs to another cluster.
    pub refused: bool,
    /// With a refusal: the receiver would fit this cluster, but as many members live here as
    /// [`Limits::members_max`](crate::config::Limits) allows. Members of the release before this one ignore
    /// such a refusal.
    pub full: bool,
    /// With a HELLO: whether a user gave the receiver's address as a seed.
    pub named: bool,
    /// With a HELLO: whether the sender knows the receiver's id from its own cluster.
    pub known: bool,
    /// With a HELLO: hash of the name of the member that the sender knows at the receiver's address; 0 if it
    /// knows none.
    pub name: u64,
    /// Identities of the sender's cluster, ascending. The first one is the cluster's own; the others are of
    /// clusters that became part of it.
    pub ids: Vec<u64>,
}

/// Maximum number of former process IDs that a directory remembers (`U12`).
pub const FORMER_IDS_MAX: usize = 16;

/// A voter that has storage.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedVoter {
    pub id: MemberId,
    pub name: Arc<str>,
}

/// What a member knows about the directories that may hold confirmed updates (`U12`).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SavedVoters {
    /// The receiver must answer with its own report.
    pub is_request: bool,
    /// The sender has the cluster's updates, so it waits for no voter.
    pub is_current: bool,
    /// The group of the newest term that the sender knows or has saved.
    pub group: u64,
    /// The first token of that term; 0 if the sender knows of no update.
    pub base: u64,
    pub voters: Vec<SavedVoter>,
    /// The voters that an operator has given up.
    pub given_up: Vec<MemberId>,
    /// The processes that have used the sender's directory, including the sender.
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
    /// Hash of the cluster's label. Datagrams with another one are dropped.
    pub label: u16,
    /// Id of the sending member; zero if it has none.
    pub sender: MemberId,
}

/// The result of comparing the roots of one Merkle tree, which an ACK tells the sender of a heartbeat (`S1`).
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
    /// Members only: the roots differ, and the two sides know very different numbers of living members.
    Far = 3,
}

/// What an ACK says besides that its sender is running.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AckFlags {
    /// Whether it answers a BEAT and not a PING.
    pub to_beat: bool,
    /// Whether its sender watches the receiver, too.
    pub watched: bool,
    /// Result of comparing the roots of the members; `Not` in answers to PINGs.
    pub members: Compared,
    /// Result of comparing the roots of the entries; never `Far`.
    pub entries: Compared,
}

/// The Merkle roots that a heartbeat carries, to notice differences. A joining member sends none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Roots {
    /// Root of the tree of living members, as it is now.
    pub members: u32,
    /// Root of the tree of entries as it was `settle_secs` before the second of `clock`.
    pub entries: u32,
    /// How many living members the sender knows, itself included; at most 65,535.
    pub living: u16,
}

/// A heartbeat. It has 27 B, or 17 B while its sender joins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Beat {
    /// Counts the heartbeats that the sender sends to this receiver; with `once`, names the request.
    pub seq: u32,
    /// The sender's hybrid clock.
    pub clock: Stamp,
    /// How old entries must be for the sender to compare them, in whole seconds.
    pub settle_secs: u8,
    /// Set in a single heartbeat that contacts a member or confirms a difference. It does not count as one of
    /// the regular heartbeats.
    pub once: bool,
    /// Whether the sender has received no datagram for long (`D15`).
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
    /// Digests of its children, hashed with the salt of the WALK.
    pub children: [u32; 16],
}

/// The answer for a node of a WALK: which of its children differ, and the digests of the children of each of
/// those.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiffItem {
    /// Level of the node.
    pub level: u8,
    pub index: u16,
    /// Bit i is set if child i differs.
    pub bitmap: u16,
    /// For each set bit, from low to high, the digests of that child's 16 children. If the answer had to be
    /// cut off, the last ones are missing and are asked for again.
    pub children: Vec<[u32; 16]>,
}

/// A record in a LIST, given by hashes of its key and of its version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ListTag {
    /// The record's bucket. It is sent as the difference to the record before, or not at all if the range has
    /// only one bucket.
    pub bucket: u16,
    /// 16 more bits of the hash of the key or name ([`RecordHasher::tag`]).
    pub tag: u16,
    /// Hash of the version: for entries the tag of its [`RumorId`], for members
    /// [`RecordHasher::member_version`].
    pub version: u32,
}

impl ListTag {
    /// Describes the record with this hash of its key or name, and with this hash of its version.
    pub fn new(key_hash: u64, version: u32) -> ListTag {
        ListTag { bucket: RecordHasher::bucket(key_hash), tag: RecordHasher::tag(key_hash), version }
    }
}

/// A version of a key that the receiver is to confirm if it has this version or a newer one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PolledKey {
    /// Hash of the key.
    pub key_hash: u64,
    pub version: Version,
    /// The tag of the version's [`RumorId`].
    pub tag: u32,
}

impl PolledKey {
    /// The id with which SEEN confirms it.
    pub fn id(&self) -> RumorId {
        RumorId { bucket: RecordHasher::bucket(self.key_hash), tag: self.tag }
    }
}

/// All records of the sender in a range of buckets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListRange {
    /// First bucket.
    pub first: u16,
    /// Last bucket, inclusive.
    pub last: u16,
    /// The records, ordered by bucket, tag and version.
    pub tags: Vec<ListTag>,
}

/// A part of the complete list of members or entries, in the order of the hashes of their names or keys.
#[derive(Clone, PartialEq, Debug)]
pub struct Page {
    /// Whether it holds members or entries.
    pub tree: Tree,
    /// The key hash at which this page begins.
    pub from: u64,
    /// The key hash at which the next page begins.
    pub next: u64,
    /// Whether this is the last page.
    pub last: bool,
    pub records: Vec<Record>,
    /// In pages of members: the suspicions that the sender knows of.
    pub claims: Vec<Claim>,
}

/// What the payload of an answer to a query is.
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

/// The members from one place on the ring to another, both included, clockwise (`T1`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Span {
    pub first: u32,
    /// If it is one place before `first`, the span is the whole ring.
    pub last: u32,
}

/// What a RELAY says of one or more RECORDs that follow it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RelayGroup {
    /// To how many RECORDs this applies, 1..=127.
    pub records: u8,
    /// The members to which the receiver is to pass the records on. None if they are for the receiver alone.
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
            /// The number in the BEAT or PING.
            seq: u32,
            flags: AckFlags,
            /// If the PING came through a relay: the member that asked the relay, and to which the relay
            /// passes the ACK.
            origin: Option<MemberId> as Last<8>,
        },
        /// Checks that the receiver is running; answered by ACK. 7 B, or 15 B if a relay sends it for another
        /// member.
        3 "ping" Ping {
            /// Names the question for the answer.
            seq: u32,
            /// If a relay sends it: the member that asked the relay.
            origin: Option<MemberId> as Last<8>,
        },
        /// Requests an indirect ping of `target`; answered by RECEIPT, and by the target's ACK if it arrives.
        /// 15 B.
        4 "ping_via" PingVia {
            /// Names the question for the answers.
            seq: u32,
            /// The member to ping.
            target: MemberId,
        },
        /// Answers PING_VIA: the relay has received the request. 7 B.
        5 "receipt" Receipt {
            /// The number in the PING_VIA.
            seq: u32,
        },
        /// Gossips the liveness of members. 4 B, and about 11, 21 or 31 B for each claim without, with one or
        /// with two accusers.
        6 "claims" Claims(claims: Vec<Claim> as U8<CLAIMS_MAX>),
        /// Sends a member record or an entry. 5 B and the record.
        7 "record" Record {
            /// How many times the record was passed on so far, or a special value such as [`HOP_COLD`].
            hop: u8,
            record: Record,
        },
        /// Announces records that the sender has, so that the receiver can request missing ones with WANT. 4
        /// B, and 6 B for each id.
        8 "ihave" IHave {
            (
                /// Whether an anti-entropy session sends it.
                repair,
                /// Whether the records are too large for datagrams, so that they must be asked for over a
                /// stream.
                large
            ),
            ids: Vec<RumorId> as Rest,
        },
        /// Requests records; answered by a RECORD for each. 4 B, and 6 B for each id.
        9 "want" Want {
            (
                /// Whether an anti-entropy session sends it.
                repair,
                /// Whether it is sent over a stream, because the records are too large for datagrams.
                large
            ),
            ids: Vec<RumorId> as Rest,
        },
        /// Requests to join the cluster. Answered by CHALLENGE, or by WELCOME if it has the cookie of one.
        /// Padded to 96 B.
        10 "hello" Hello {
            /// The cookie of a CHALLENGE; 0 in the first HELLO.
            cookie: u64,
            /// Whether the receiver is to tell all other members of the sender (`J2`).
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
            /// Other living members, from which the newcomer may pull the lists.
            peers: Vec<(MemberId, SocketAddr)> as Rest<PEERS_MAX>,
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
            /// Names the anti-entropy session.
            seq: u32,
            tree: Tree,
            /// The second as of which entries are compared; 0 for members.
            settled: Second,
            /// A random number for each session, which goes into the digests so that a collision does not
            /// last.
            salt: u32,
            items: Vec<WalkItem> as Rest,
        },
        /// Answers WALK with the child nodes that differ. 12 B, for each node 6 B, and 64 B for each of its
        /// children that differ.
        16 "diff" Diff {
            /// The number in the WALK.
            seq: u32,
            tree: Tree,
            /// The second in the WALK.
            settled: Second,
            /// One item for each node of the WALK.
            items: Vec<DiffItem> as Rest,
        },
        /// Lists the sender's records in buckets that differ. The receiver asks for those that it lacks, and
        /// announces those that the sender lacks. 12 B, 5 B for each range, and 6 to 8 B for each record.
        17 "list" List {
            /// Names the anti-entropy session.
            seq: u32,
            tree: Tree,
            /// The second as of which entries are compared; 0 for members.
            settled: Second,
            ranges: Vec<ListRange> as Rest,
        },
        /// Rejects a request: the receiver should retry later or with another member. Has either a tree (4 B)
        /// or an id (9 B).
        18 "busy" Busy {
            /// The tree of the session or PULL that is refused.
            tree: Option<Tree> as Last<1>,
            /// The record whose transfer is refused. In a datagram: a version that was asked for and no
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
            /// Names the message among those of its sender, so that a repeated one is taken once.
            seq: u32,
            topic: Arc<str> as Varint<TOPIC_BYTES_MAX>,
            payload: Arc<[u8]> as Payload,
        },
        /// Acknowledges a DIRECT, DIRECT_TO or ANSWER. 7 B.
        22 "direct_message_ack" Done {
            /// The number in the DIRECT, or that of the query in the ANSWER.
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
        /// `staleness::HistorySummary` explains those rows. 5 B, and 12 B for each row.
        24 "heard" History {
            /// How many living members were synchronised with the sender lately.
            living: u16,
            /// For each member the second up to which the sender knows everything that member knew.
            table: Vec<(MemberId, Second)> as Rest,
        },
        /// A fragment of a long message on a stream (`R6`). The pieces up to the last one make a message with
        /// kind and length as in a frame. Other messages may come between them.
        25 "part" Part {
            /// Whether the message is complete now.
            last: bool,
            bytes: Arc<[u8]> as Rest,
        },
        /// Names the members to which the receiver must forward the RECORDs that follow in this datagram
        /// (`T2`). Answered by RELAYED. 5 B, and 1 or 9 B for each group.
        26 "relay" Relay {
            /// Names this datagram for the acknowledgement.
            number: u16,
            /// The groups of RECORDs, in the order in which they follow.
            groups: Vec<RelayGroup> as Rest,
        },
        /// Acknowledges datagrams that contained a RELAY. 4 B, and 2 B for each.
        27 "relay_ack" Relayed {
            /// Whether the sender has the records but does not pass them on, because it is joining.
            refused: bool,
            /// The numbers in the RELAYs.
            numbers: Vec<u16> as Rest,
        },
        /// Reports the address at which the sender reaches the receiver (`J7`). 19 B, or 31 B with IPv6.
        28 "reach" Reach {
            /// Whether the sender asks for the same message back, to learn at which address it is reached
            /// itself.
            asks: bool,
            /// A random number that names the question; an answer repeats it.
            nonce: u64,
            /// The address to which this datagram is sent.
            to: SocketAddr,
        },
        /// Zeros that lengthen a datagram to probe the path MTU. Ignored. 3 B and more.
        29 "padding" Padding { bytes: usize as Zeros },
        /// Identifies the sender's cluster (`J9`). 20 B with one identity.
        30 "cluster" Cluster(cluster: Cluster),
        /// The sender has left, and will answer only these remaining queries of the receiver. If there are
        /// [`LEAVING_MAX`], there may be others. 3 B, and 4 B for each query.
        40 "leaving" Leaving(queries: Vec<u32> as Rest<LEAVING_MAX>),
        /// Checks over a stream that the receiver is running, when none of its datagrams arrive. Answered by
        /// NOTED.
        41 "inquiry" Inquiry {
            /// Name of the sender.
            name: Arc<str> as U8,
            /// Address of the sender.
            address: SocketAddr,
        } if name_is_valid(name) => Name,
        /// Reports the sender's wall clock. It answers INQUIRY, and comes with HELLO and WELCOME and
        /// sometimes with an ACK. 11 B.
        42 "inquiry_ack" Noted {
            /// The sender's wall clock in milliseconds.
            wall_ms: u64,
        },
        /// Reports that the sender cannot open a stream to the receiver. 3 B.
        43 "no_stream" NoStream,
        /// Carries a message of the lock protocol. 20 B and its fields.
        44 "locks" Locks(message: Box<LockMessage>),
        /// Like DIRECT, but accepted only by the process instance `to`; answered by DONE.
        45 "direct_message_to_run" DirectTo {
            /// The run for which the message is, so that a later run with the same name and address does not
            /// take it.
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
            /// The highest reservation of the key. The request was granted if this is the requested one.
            highest: Version,
            /// The sender's version of the key; absent if it has none.
            held: Option<Version> as Last<16>,
        },
        /// Sends many entries over a stream (`T15`); answered by BATCH_ACK.
        53 "batch" Batch {
            /// The members to which the receiver is to forward the batch.
            span: Option<Span> as Maybe,
            /// Encoded entries, one after the other.
            entries: Arc<[u8]> as Rest<BATCH_BYTES_MAX>,
        },
        /// Acknowledges the oldest unacknowledged BATCH of its stream.
        54 "batch_ack" BatchAck {
            /// Whether the sender has the entries but does not forward them, because it is joining.
            refused: bool,
        },
        /// Begins a frame whose other messages belong to an anti-entropy session (`S9`).
        55 "repair" Repair,
        /// Tells a writer that the sender has no room for its entries. Repeated every 5 s while that lasts. 3
        /// B.
        58 "store_full" StoreFull,
        /// Tells the caller of an atomic update that the sender had no room for this version of the key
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
        /// Accompanies a POLL for keys that were overwritten, whose ids the receiver may never see; answered
        /// by SEEN. 3 B, and 28 B for each key.
        63 "poll_keys" PollKeys(keys: Vec<PolledKey> as Rest<POLLED_KEYS_MAX>),
        /// Reports the voters of the newest saved term, and whether the sender still waits for their
        /// directories (`U12`).
        68 "saved_voters" SavedVoters(report: SavedVoters),
        /// Reports that the sender has left a group of voters that had granted locks (`L18`).
        69 "groups_merged" GroupsMerged {
            /// The surviving group had granted locks too.
            confirmed: bool,
        },
    }
}

impl Message {
    /// A RECORD with an entry.
    pub fn entry(hop: u8, entry: Arc<Entry>) -> Message {
        Message::Record { hop, record: Record::Entry(entry) }
    }
    /// A RECORD with a member record.
    pub fn member(hop: u8, member: Member) -> Message {
        Message::Record { hop, record: Record::Member(member) }
    }
}
