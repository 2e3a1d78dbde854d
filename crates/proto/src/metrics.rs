//! Counters and gauges. Each one is declared once, here or in `hearsay-runtime`, and is then also in `cluster.metrics()`, in its TypeScript
//! type (`ts/addon/counters.ts`, written by `scripts/generate.mjs`) and in the text for Prometheus.

/// Declares a struct of counters, which only grow, and of `gauges`, which may fall. `in` names the part of `cluster.metrics()`.
macro_rules! counters {
    (
        $(#[$doc:meta])* $name:ident $(in $part:ident)? { $($(#[$fdoc:meta])* $field:ident),* $(,)? }
        $(gauges { $($(#[$gdoc:meta])* $gauge:ident),* $(,)? })?
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub struct $name {
            $($(#[$fdoc])* pub $field: u64,)*
            $($($(#[$gdoc])* pub $gauge: i64,)*)?
        }
        impl $name {
            /// Calls `f` for each counter and gauge with its part of `cluster.metrics()`, its name there, and its value.
            pub fn each(&self, mut f: impl FnMut(&'static str, &'static str, f64)) {
                let mut put = |name, value| {
                    let (part, name) = place(concat!($(stringify!($part))?), name);
                    f(part, name, value);
                };
                $(put(stringify!($field), self.$field as f64);)*
                $($(put(stringify!($gauge), self.$gauge as f64);)*)?
            }

            /// Adds the counters and gauges of two structs.
            #[must_use]
            pub fn and(&self, other: &$name) -> $name {
                $name {
                    $($field: self.$field + other.$field,)*
                    $($($gauge: self.$gauge + other.$gauge,)*)?
                }
            }
        }
    };
}

/// Declares a struct of gauges.
macro_rules! gauges {
    ($(#[$doc:meta])* $name:ident { $($fields:tt)* }) => { counters! { $(#[$doc])* $name {} gauges { $($fields)* } } };
}

/// A counter whose name begins with one of these is in that part of `cluster.metrics()`: `dropped_label` is `dropped.label`.
const PREFIXES: [&str; 6] = ["clock", "dropped", "members", "rumors", "storage", "store"];

/// The part of `cluster.metrics()` in which a counter is, and its name there. `part` is that of the struct in which it is declared.
pub fn place(part: &'static str, name: &'static str) -> (&'static str, &'static str) {
    name.split_once('_').filter(|(prefix, _)| PREFIXES.contains(prefix)).unwrap_or((part, name))
}

counters! {
    /// Datagrams and frames sent and received, and what was dropped.
    Traffic in traffic {
        /// Datagrams handed to the host.
        datagrams_sent,
        /// Bytes of datagrams sent, encryption included, IP and UDP headers not.
        bytes_sent,
        /// Valid datagrams received.
        datagrams_received,
        /// Bytes of datagrams received, encryption included, IP and UDP headers not.
        bytes_received,
        /// Frames handed to the host.
        frames_sent,
        /// Bytes of frames sent.
        frame_bytes_sent,
        /// Valid frames received.
        frames_received,
        /// Bytes of frames received.
        frame_bytes_received,
        /// Datagrams and frames that are not of this protocol.
        dropped_malformed,
        /// Datagrams and streams of a cluster with another label.
        dropped_label,
        /// Datagrams of an unknown version of the wire format.
        dropped_version,
        /// Datagrams of an unknown sender, which is asked to prove its address.
        dropped_unknown_sender,
        /// Datagrams of an earlier run of a member.
        dropped_stale_generation,
        /// Members of another cluster at an address where a member of this one was.
        dropped_other_cluster,
        /// Datagrams with this member's own id.
        dropped_own,
        /// Datagrams over a limit of rate or size.
        dropped_overload,
        /// Datagrams whose entries were dropped because this member could not keep up with its socket.
        dropped_late,
        /// Records refused, because they exceed a limit, come from a wrong clock or have an impossible incarnation.
        dropped_records_refused,
    }
}

counters! {
    /// Failure detector.
    DetectorMetrics in detector {
        /// Probes started.
        probes,
        /// Probes after which this member accused the other one.
        accusations,
        /// Suspicions that began in this member's view.
        suspicions,
        /// Suspicions that ended by refutation.
        refutations,
        /// Deaths that this member declared.
        deaths_declared,
        /// Deaths that this member declared after witnesses had seen the process end (`D16`).
        deaths_witnessed,
        /// Idle connections between this member and others, opened by either side, that show at once when a process ends.
        lines_opened,
        /// Deaths in this member's view.
        deaths,
        /// Members seen for the first time, or after a restart.
        joins,
        /// Members that left by their own will.
        leaves,
        /// Members revived with the same generation: false deaths or healed partitions.
        revived,
        /// Times that this member refuted a suspicion of itself.
        refuted_self,
        /// Probes repeated because this member was isolated.
        isolated,
        /// Datagrams to partners that carry a heartbeat.
        contacts,
    }
}

counters! {
    /// Spreading of records.
    RumorMetrics in rumors {
        /// Records sent whole.
        records_sent,
        /// Ids of records sent, to announce them.
        ids_sent,
        /// Records asked for after their ids were announced.
        wants_sent,
        /// Records received that were new.
        records_new,
        /// Records received that were known already.
        records_known,
        /// Records dropped because the hot list was full, or too many waited for too long to be passed on.
        hot_dropped,
        /// Writes of this member that were left to anti-entropy because too many were waiting.
        unflushed_dropped,
        /// Records that were asked for and did not come.
        wants_given_up,
        /// Requests for records that the bandwidth limit left unanswered.
        wants_unanswered,
        /// Records sent again along the relay tree because no answer came.
        records_repeated,
        /// Datagrams whose receivers refused to pass their records on: they were joining.
        spans_refused,
        /// Entries in batches that were left to anti-entropy, because a member took them too slowly.
        batched_dropped,
    }
}

counters! {
    /// Anti-entropy.
    SyncMetrics in anti_entropy {
        /// Sessions started as requester.
        sessions,
        /// Sessions that found nothing to exchange.
        sessions_useless,
        /// Sessions given up.
        sessions_failed,
        /// Records received by sessions.
        records_received,
        /// Records sent by sessions.
        records_sent,
        /// Bytes of messages sent for anti-entropy, records included.
        bytes_sent,
        /// Bytes of messages received for anti-entropy, records included.
        bytes_received,
        /// Requests dropped for lack of budget or rate.
        requests_dropped,
        /// Records not asked for because too many were missing at once.
        needs_dropped,
    }
}

counters! {
    /// Broadcasts, queries, direct messages and acknowledgements.
    MessagingMetrics in talk {
        /// Broadcasts that this member sent.
        broadcasts_sent,
        /// Broadcasts delivered, own ones included.
        broadcasts_delivered,
        /// Broadcasts of other members that never arrived here.
        broadcasts_skipped,
        /// Times that others were asked for missing broadcasts.
        gaps_asked,
        /// Queries that this member sent.
        queries_sent,
        /// Queries whose filter this member passed, own ones included.
        queries_received,
        /// Queries or answers not taken for lack of room.
        queries_refused,
        /// Answers sent, repetitions included.
        answers_sent,
        /// Answers received to this member's queries.
        answers_received,
        /// Messages to one member that it is to acknowledge, repetitions included.
        mail_sent,
        /// Messages to this member alone that it took and acknowledged.
        mail_received,
        /// Repeated messages to this member alone that it had already.
        mail_known,
        /// Messages to this member alone that were not taken for lack of room.
        mail_refused,
        /// Messages for an earlier run at this address, which were not taken.
        mail_stray,
        /// Messages of this member to one member that were not acknowledged in time.
        mail_failed,
        /// Requests that this member sent.
        requests_sent,
        /// Requests that this member sent again, because no answer had come.
        requests_repeated,
        /// Requests of other members that ran here.
        requests_received,
        /// Reserved entries that cannot be decoded.
        malformed,
        /// Questions to other members whether they have a version.
        polls_sent,
        /// Acknowledgements that another member has a version.
        seen_received,
    }
}

gauges! {
    /// Current values.
    Gauges {
        /// Living members that are not suspect, this one included.
        members_alive,
        /// Suspect members.
        members_suspect,
        /// Dead members that are still remembered.
        members_dead,
        /// Members that have left and are still remembered.
        members_left,
        /// Records that are being spread.
        rumors_hot,
        /// Age of this member's oldest write that has not been sent, ms.
        rumors_backlog_age_ms,
        /// Keys of users, tombstones not counted.
        store_keys,
        /// Bytes of keys and values.
        store_bytes,
        /// Tombstones: deleted keys, and keys whose lifetime has ended, that are still remembered.
        store_tombstones,
        /// 1 while a limit of the store is reached or something was refused for it: new keys are refused and nothing is repaired.
        store_full,
        /// How far this member's wall clock is ahead of most others, ms.
        clock_off_ms,
    }
}

counters! {
    /// Joining, and letting others join.
    JoinMetrics in join {
        /// Questions to seeds and members whether this one may join, repetitions included.
        hellos_sent,
        /// Unknown senders asked to prove their address.
        challenges_sent,
        /// Newcomers let in.
        welcomes_sent,
        /// Answers to newcomers that the limits of rate and bytes held back.
        held_back,
        /// Newcomers whose proof of address was wrong or too old.
        cookies_refused,
        /// Requests for the lists of members and entries.
        pulls_sent,
        /// Requests for the lists of members and entries that were repeated because pages were missing.
        pulls_repeated,
        /// Pages of lists sent in datagrams.
        pages_sent,
        /// Pages of lists received in datagrams.
        pages_received,
        /// Times that this member had to stop because another one has its name.
        conflicts,
        /// Times that this member took a new id.
        renewals,
        /// Lists that could not be pulled completely. Anti-entropy brings what is missing.
        pulls_given_up,
    }
}

counters! {
    /// Streams for large records and for lists of members and entries.
    TransferMetrics in transfer {
        /// Streams opened by this member.
        streams_opened,
        /// Streams accepted from other members.
        streams_accepted,
        /// Streams refused or closed because a table was full or the peer broke the rules.
        streams_refused,
        /// Large records received.
        records_received,
        /// Large records sent.
        records_sent,
        /// Large records received for anti-entropy.
        repair_records_received,
        /// Large records sent for anti-entropy.
        repair_records_sent,
        /// Bytes of large records received for anti-entropy.
        repair_bytes_received,
        /// Bytes of large records sent for anti-entropy.
        repair_bytes_sent,
        /// Times that another member was told to ask elsewhere.
        busy_sent,
        /// Large records that no member delivered.
        given_up,
        /// Pages of lists sent.
        pages_sent,
        /// Pages of lists received.
        pages_received,
        /// Messages dropped: not asked for, or over a limit.
        dropped,
    }
}

/// Kinds of messages below this number are counted separately. All others count as kind 0.
pub const KINDS: usize = 64;

/// How many messages of each kind were sent and received.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct MessageCounts {
    /// Messages sent in datagrams and frames, by kind.
    pub sent: [u64; KINDS],
    /// Messages received in valid datagrams and frames, by kind.
    pub received: [u64; KINDS],
}

impl Default for MessageCounts {
    fn default() -> MessageCounts {
        MessageCounts { sent: [0; KINDS], received: [0; KINDS] }
    }
}

/// All counters and gauges at one moment.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Metrics {
    /// Counters of datagrams and frames.
    pub traffic: Traffic,
    /// Messages sent and received, by kind.
    pub messages: MessageCounts,
    /// Counters of the failure detector.
    pub detector: DetectorMetrics,
    /// Counters of the spreading of records and claims.
    pub rumors: RumorMetrics,
    /// Counters of anti-entropy, which repairs differences between members.
    pub sync: SyncMetrics,
    /// Counters of joining, and of letting others join.
    pub join: JoinMetrics,
    /// Counters of large records, and of the lists that newcomers pull.
    pub transfer: TransferMetrics,
    /// Counters of broadcasts, queries and direct messages.
    pub messaging: MessagingMetrics,
    pub gauges: Gauges,
}

counters! {
    /// Streams of broadcasts and messages.
    LogMetrics in messages {
        /// Broadcasts that this member sent.
        sent,
        /// Broadcasts of other members given to subscribers.
        delivered,
        /// Messages of other members that were lost.
        lost,
        /// Chunks that this member sent. All broadcasts of one turn of the event loop are one chunk.
        chunks_sent,
        /// Chunks that were not sent to a member because it subscribes to none of their topics.
        chunks_skipped,
        /// Chunks received from other members that were new.
        chunks_received,
        /// Chunks of other members that this one passed on.
        chunks_relayed,
        /// Chunks sent to members that asked for them.
        chunks_repeated,
        /// Times that other members were asked for missing chunks.
        asked,
        /// Messages to one member sent over a stream.
        directs_sent,
        /// Messages to this member alone received over a stream.
        directs_received,
        /// Bytes written to the streams of broadcasts and messages.
        bytes_sent,
        /// Times that a stream of broadcasts and messages had to wait for bandwidth.
        throttled,
        /// Datagrams sent to control the streams of broadcasts and messages.
        notes_sent,
        /// Datagrams for the control of streams that were dropped, because they were damaged or came from strangers, and damaged chunks.
        notes_dropped,
    } gauges {
        /// Streams of this member that are open.
        streams_open,
        /// Bytes that wait for the slowest member.
        bytes_waiting,
        /// Bytes kept for members that lack them.
        bytes_kept,
    }
}
