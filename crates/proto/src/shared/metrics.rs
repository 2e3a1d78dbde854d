//! Counters and gauges. Each is declared once, here or in `hearsay-runtime`. The declaration adds it to
//! `cluster.metrics()` and the Prometheus output, and `scripts/build/generate.mjs` adds it to the TypeScript
//! type in `ts/addon/counters.ts`.

/// Declares a struct of metrics. Its fields are counters, which only increase, except those in the `gauges`
/// block, which can also decrease. The name after `in` is the struct's section in `cluster.metrics()`.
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
            /// Calls `f` with the section, name and value of each counter and gauge.
            pub fn each(&self, mut f: impl FnMut(&'static str, &'static str, f64)) {
                let mut put = |name, value| {
                    let (part, name) = place(concat!($(stringify!($part))?), name);
                    f(part, name, value);
                };
                $(put(stringify!($field), self.$field as f64);)*
                $($(put(stringify!($gauge), self.$gauge as f64);)*)?
            }

            /// Returns the field-by-field sum of two structs.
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

/// Name prefixes that select a section of `cluster.metrics()`. For example, `dropped_label` becomes
/// `dropped.label`.
const PREFIXES: [&str; 6] = ["clock", "dropped", "members", "rumors", "storage", "store"];

/// Returns the section and name under which a metric appears in `cluster.metrics()`. The section is `part`,
/// unless the metric's name starts with one of the [`PREFIXES`].
pub fn place(part: &'static str, name: &'static str) -> (&'static str, &'static str) {
    name.split_once('_').filter(|(prefix, _)| PREFIXES.contains(prefix)).unwrap_or((part, name))
}

counters! {
    /// Datagrams and frames sent and received, and what was dropped.
    Traffic in traffic {
        /// Datagrams that the protocol sent.
        datagrams_sent,
        /// Bytes of datagrams sent, including encryption but not IP and UDP headers.
        bytes_sent,
        /// Valid datagrams received.
        datagrams_received,
        /// Bytes of datagrams received, including encryption but not IP and UDP headers.
        bytes_received,
        /// Stream frames that the protocol sent.
        frames_sent,
        /// Bytes of frames sent.
        frame_bytes_sent,
        /// Valid frames received.
        frames_received,
        /// Bytes of frames received.
        frame_bytes_received,
        /// Datagrams and frames that could not be decoded.
        dropped_malformed,
        /// Datagrams and streams from a cluster with another label.
        dropped_label,
        /// Datagrams with an unknown wire format version.
        dropped_version,
        /// Datagrams from an unknown sender, which is challenged to prove its address.
        dropped_unknown_sender,
        /// Datagrams from an earlier process instance of a member.
        dropped_stale_generation,
        /// Members of another cluster found at the address of a former member.
        dropped_other_cluster,
        /// Datagrams with this member's own ID.
        dropped_own,
        /// Datagrams over a rate or size limit.
        dropped_overload,
        /// Datagrams whose entries were dropped because this member could not keep up with its socket.
        dropped_late,
        /// Records rejected for exceeding a limit, a skewed timestamp or an impossible incarnation.
        dropped_records_refused,
    }
}

counters! {
    /// Failure detector.
    DetectorMetrics in detector {
        /// Probes started.
        probes,
        /// Probes that failed, so that this member suspected the target.
        accusations,
        /// Suspicions that this member has seen.
        suspicions,
        /// Suspicions that were refuted.
        refutations,
        /// Deaths that this member declared.
        deaths_declared,
        /// Deaths that this member declared on evidence that the process had exited.
        deaths_witnessed,
        /// Liveness connections opened by either side.
        lines_opened,
        /// Deaths that this member has seen.
        deaths,
        /// Members seen for the first time, or after a restart.
        joins,
        /// Members that left gracefully.
        leaves,
        /// Members that returned from dead without a restart: false positives or healed partitions.
        revived,
        /// Times that this member refuted a suspicion of itself.
        refuted_self,
        /// Probes repeated because this member was isolated.
        isolated,
        /// Datagrams sent that carried a heartbeat.
        contacts,
    }
}

counters! {
    /// Spreading of records.
    RumorMetrics in rumors {
        /// Records sent in full.
        records_sent,
        /// Records announced by their ID only.
        ids_sent,
        /// Records pulled after their IDs were announced.
        wants_sent,
        /// Records received that were new.
        records_new,
        /// Records received that were duplicates.
        records_known,
        /// Records dropped from gossip because its queue was full or they had been queued too long.
        hot_dropped,
        /// Local writes left to anti-entropy because the send queue was full.
        unflushed_dropped,
        /// Pulled records that never arrived.
        wants_given_up,
        /// Pull requests left unanswered because of the bandwidth limit.
        wants_unanswered,
        /// Records resent along the relay tree because no acknowledgement arrived.
        records_repeated,
        /// Datagrams whose receivers declined to forward the records because they were still joining.
        spans_refused,
        /// Batched entries left to anti-entropy because their receiver was too slow.
        batched_dropped,
        /// Times that a live peer was too slow or unreachable for batches, so that others forwarded them or
        /// datagrams replaced them.
        peers_bypassed,
    }
}

counters! {
    /// Anti-entropy.
    SyncMetrics in anti_entropy {
        /// Sessions that this member started.
        sessions,
        /// Sessions that found no difference.
        sessions_useless,
        /// Sessions that were abandoned.
        sessions_failed,
        /// Records received by sessions.
        records_received,
        /// Records sent by sessions.
        records_sent,
        /// Bytes of messages sent for anti-entropy, records included.
        bytes_sent,
        /// Bytes of messages received for anti-entropy, records included.
        bytes_received,
        /// Requests dropped because of a bandwidth or rate limit.
        requests_dropped,
        /// Missing records that were not requested because too many were outstanding.
        needs_dropped,
    }
}

counters! {
    /// Broadcasts, queries, direct messages and acknowledgements.
    MessagingMetrics in talk {
        /// Broadcasts that this member sent.
        broadcasts_sent,
        /// Broadcasts delivered, including this member's own.
        broadcasts_delivered,
        /// Broadcasts from other members that never arrived.
        broadcasts_skipped,
        /// Requests for missing broadcasts.
        gaps_asked,
        /// Queries that this member sent.
        queries_sent,
        /// Queries whose filter matched this member, including its own.
        queries_received,
        /// Queries or answers dropped because a queue was full.
        queries_refused,
        /// Answers sent, including retransmissions.
        answers_sent,
        /// Answers received to this member's queries.
        answers_received,
        /// Acknowledged direct messages sent, including retransmissions.
        mail_sent,
        /// Direct messages received and acknowledged.
        mail_received,
        /// Duplicate direct messages received.
        mail_known,
        /// Direct messages dropped because a queue was full.
        mail_refused,
        /// Direct messages dropped because they were meant for an earlier process at this address.
        mail_stray,
        /// Direct messages sent that were not acknowledged in time.
        mail_failed,
        /// Requests that this member sent.
        requests_sent,
        /// Requests retransmitted because no answer had arrived.
        requests_repeated,
        /// Requests from other members that ran here.
        requests_received,
        /// Internal state entries that could not be decoded.
        malformed,
        /// Polls that check whether another member has a version.
        polls_sent,
        /// Acknowledgements received for a version.
        seen_received,
    }
}

gauges! {
    /// Current values.
    Gauges {
        /// Members that are alive and not suspect, including this one.
        members_alive,
        /// Suspect members.
        members_suspect,
        /// Dead members that are still in the member list.
        members_dead,
        /// Members that have left and are still in the member list.
        members_left,
        /// Records that are being gossiped.
        rumors_hot,
        /// Age of this member's oldest unsent write, in milliseconds.
        rumors_backlog_age_ms,
        /// Application keys, excluding tombstones.
        store_keys,
        /// Bytes of keys and values.
        store_bytes,
        /// Tombstones of deleted and expired keys.
        store_tombstones,
        /// 1 while the state is at a limit or has rejected an entry for it. New keys are rejected.
        store_full,
        /// How long the state has differed from that of most peers without a complete repair, in
        /// milliseconds.
        store_behind_ms,
        /// How far this member's wall clock is ahead of the majority, in milliseconds.
        clock_off_ms,
    }
}

counters! {
    /// Joining, and letting others join.
    JoinMetrics in join {
        /// Join requests sent, including retransmissions.
        hellos_sent,
        /// Unknown senders challenged to prove their address.
        challenges_sent,
        /// New members admitted.
        welcomes_sent,
        /// Replies to new members that were withheld because of a rate or bandwidth limit.
        held_back,
        /// New members whose address proof was invalid or expired.
        cookies_refused,
        /// Requests for the initial sync of members and entries.
        pulls_sent,
        /// Initial sync requests that were repeated because pages were missing.
        pulls_repeated,
        /// Initial sync pages sent in datagrams.
        pages_sent,
        /// Initial sync pages received in datagrams.
        pages_received,
        /// Times that this member stopped because of a name conflict.
        conflicts,
        /// Times that this member took a new ID.
        renewals,
        /// Initial syncs that were left incomplete, for anti-entropy to finish.
        pulls_given_up,
        /// Initial syncs from a member at least 40 ms away, because no nearer one responded.
        pulls_from_far,
        /// Locks acquired after this member stopped waiting for writes: of a partition, or of a holder that is gone.
        locks_before_catch_up,
    }
}

counters! {
    /// Streams for large records and for lists of members and entries.
    TransferMetrics in transfer {
        /// Streams opened by this member.
        streams_opened,
        /// Streams accepted from other members.
        streams_accepted,
        /// Streams rejected or closed because of a limit or a protocol violation.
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
        /// Requests rejected as busy, so that the requester tries another member.
        busy_sent,
        /// Large records that no member delivered.
        given_up,
        /// Initial sync pages sent over streams.
        pages_sent,
        /// Initial sync pages received over streams.
        pages_received,
        /// Messages dropped because they were unsolicited or over a limit.
        dropped,
    }
}

/// Message kinds below this number have their own counters. All others count as kind 0.
pub const KINDS: usize = 114;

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

/// A snapshot of all counters and gauges.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Metrics {
    /// Counters of datagrams and frames.
    pub traffic: Traffic,
    /// Messages sent and received, by kind.
    pub messages: MessageCounts,
    /// Counters of the failure detector.
    pub detector: DetectorMetrics,
    /// Counters of gossip and the relay tree.
    pub rumors: RumorMetrics,
    /// Counters of anti-entropy, which repairs differences between members.
    pub sync: SyncMetrics,
    /// Counters of joining, and of admitting new members.
    pub join: JoinMetrics,
    /// Counters of large records, and of initial syncs over streams.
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
        /// Broadcasts from other members that were delivered to subscribers.
        delivered,
        /// Messages from other members that were lost.
        lost,
        /// Chunks sent. A chunk holds the broadcasts of one turn of the event loop.
        chunks_sent,
        /// Chunks that were not sent to a member because it subscribes to none of their topics.
        chunks_skipped,
        /// New chunks received from other members.
        chunks_received,
        /// Chunks forwarded for other members.
        chunks_relayed,
        /// Chunks retransmitted on request.
        chunks_repeated,
        /// Requests for missing chunks.
        asked,
        /// Direct messages sent over a stream.
        directs_sent,
        /// Direct messages received over a stream.
        directs_received,
        /// Bytes written to message streams.
        bytes_sent,
        /// Times that a message stream was throttled by the bandwidth limit.
        throttled,
        /// Control datagrams sent for message streams.
        notes_sent,
        /// Control datagrams dropped as malformed or from an unknown sender, and malformed chunks.
        notes_dropped,
    } gauges {
        /// This member's open message streams.
        streams_open,
        /// Bytes queued for the slowest member.
        bytes_waiting,
        /// Bytes retained for retransmission.
        bytes_kept,
    }
}
