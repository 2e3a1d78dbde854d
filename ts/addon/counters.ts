// Written by scripts/build/generate.mjs from crates/proto/src/shared/metrics.rs and crates/runtime/src/metrics.rs.

/** What the addon counts, by part of `cluster.metrics()`. */
export interface Counters {
  antiEntropy: {
    /** Sessions that this member started. */
    sessions: number
    /** Sessions that found no difference. */
    sessionsUseless: number
    /** Sessions that were abandoned. */
    sessionsFailed: number
    /** Records received by sessions. */
    recordsReceived: number
    /** Records sent by sessions. */
    recordsSent: number
    /** Bytes of messages sent for anti-entropy, records included. */
    bytesSent: number
    /** Bytes of messages received for anti-entropy, records included. */
    bytesReceived: number
    /** Requests dropped because of a bandwidth or rate limit. */
    requestsDropped: number
    /** Missing records that were not requested because too many were outstanding. */
    needsDropped: number
  }
  clock: {
    /** How far this member's wall clock is ahead of the majority, in milliseconds. */
    offMs: number
  }
  detector: {
    /** Probes started. */
    probes: number
    /** Probes that failed, so that this member suspected the target. */
    accusations: number
    /** Suspicions that this member has seen. */
    suspicions: number
    /** Suspicions that were refuted. */
    refutations: number
    /** Deaths that this member declared. */
    deathsDeclared: number
    /** Deaths that this member declared on evidence that the process had exited. */
    deathsWitnessed: number
    /** Liveness connections opened by either side. */
    linesOpened: number
    /** Deaths that this member has seen. */
    deaths: number
    /** Members seen for the first time, or after a restart. */
    joins: number
    /** Members that left gracefully. */
    leaves: number
    /** Members that returned from dead without a restart: false positives or healed partitions. */
    revived: number
    /** Times that this member refuted a suspicion of itself. */
    refutedSelf: number
    /** Probes repeated because this member was isolated. */
    isolated: number
    /** Datagrams sent that carried a heartbeat. */
    contacts: number
  }
  dropped: {
    /** Datagrams and frames that could not be decoded. */
    malformed: number
    /** Datagrams and streams from a cluster with another label. */
    label: number
    /** Datagrams with an unknown wire format version. */
    version: number
    /** Datagrams from an unknown sender, which is challenged to prove its address. */
    unknownSender: number
    /** Datagrams from an earlier process instance of a member. */
    staleGeneration: number
    /** Members of another cluster found at the address of a former member. */
    otherCluster: number
    /** Datagrams with this member's own ID. */
    own: number
    /** Datagrams over a rate or size limit. */
    overload: number
    /** Datagrams whose entries were dropped because this member could not keep up with its socket. */
    late: number
    /** Records rejected for exceeding a limit, a skewed timestamp or an impossible incarnation. */
    recordsRefused: number
    /** Datagrams and streams that no encryption key decrypts, or whose checksum is wrong. */
    unauthentic: number
    /** Datagrams and streams that are truncated or oversized. */
    size: number
    /** Datagrams and streams that are replays, too old to check, or meant for another process instance. */
    replay: number
    /** Datagrams dropped by fault injection, in either direction. */
    fault: number
    /** Outgoing datagrams dropped because the send queue was full. */
    sendQueue: number
    /** Datagrams that the kernel dropped because the receive buffer was full; 0 if the OS does not report it. */
    kernel: number
  }
  join: {
    /** Join requests sent, including retransmissions. */
    hellosSent: number
    /** Unknown senders challenged to prove their address. */
    challengesSent: number
    /** New members admitted. */
    welcomesSent: number
    /** Replies to new members that were withheld because of a rate or bandwidth limit. */
    heldBack: number
    /** New members whose address proof was invalid or expired. */
    cookiesRefused: number
    /** Requests for the initial sync of members and entries. */
    pullsSent: number
    /** Initial sync requests that were repeated because pages were missing. */
    pullsRepeated: number
    /** Initial sync pages sent in datagrams. */
    pagesSent: number
    /** Initial sync pages received in datagrams. */
    pagesReceived: number
    /** Times that this member stopped because of a name conflict. */
    conflicts: number
    /** Times that this member took a new ID. */
    renewals: number
    /** Initial syncs that were left incomplete, for anti-entropy to finish. */
    pullsGivenUp: number
    /** Initial syncs from a member at least 40 ms away, because no nearer one responded. */
    pullsFromFar: number
    /** Locks acquired after this member stopped waiting for writes: of a partition, or of a holder that is gone. */
    locksBeforeCatchUp: number
  }
  members: {
    /** Members that are alive and not suspect, including this one. */
    alive: number
    /** Suspect members. */
    suspect: number
    /** Dead members that are still in the member list. */
    dead: number
    /** Members that have left and are still in the member list. */
    left: number
  }
  messages: {
    /** Broadcasts that this member sent. */
    sent: number
    /** Broadcasts from other members that were delivered to subscribers. */
    delivered: number
    /** Messages from other members that were lost. */
    lost: number
    /** Chunks sent. A chunk holds the broadcasts of one turn of the event loop. */
    chunksSent: number
    /** Chunks that were not sent to a member because it subscribes to none of their topics. */
    chunksSkipped: number
    /** New chunks received from other members. */
    chunksReceived: number
    /** Chunks forwarded for other members. */
    chunksRelayed: number
    /** Chunks retransmitted on request. */
    chunksRepeated: number
    /** Requests for missing chunks. */
    asked: number
    /** Direct messages sent over a stream. */
    directsSent: number
    /** Direct messages received over a stream. */
    directsReceived: number
    /** Bytes written to message streams. */
    bytesSent: number
    /** Times that a message stream was throttled by the bandwidth limit. */
    throttled: number
    /** Control datagrams sent for message streams. */
    notesSent: number
    /** Control datagrams dropped as malformed or from an unknown sender, and malformed chunks. */
    notesDropped: number
    /** This member's open message streams. */
    streamsOpen: number
    /** Bytes queued for the slowest member. */
    bytesWaiting: number
    /** Bytes retained for retransmission. */
    bytesKept: number
  }
  rumors: {
    /** Records sent in full. */
    recordsSent: number
    /** Records announced by their ID only. */
    idsSent: number
    /** Records pulled after their IDs were announced. */
    wantsSent: number
    /** Records received that were new. */
    recordsNew: number
    /** Records received that were duplicates. */
    recordsKnown: number
    /** Records dropped from gossip because its queue was full or they had been queued too long. */
    hotDropped: number
    /** Local writes left to anti-entropy because the send queue was full. */
    unflushedDropped: number
    /** Pulled records that never arrived. */
    wantsGivenUp: number
    /** Pull requests left unanswered because of the bandwidth limit. */
    wantsUnanswered: number
    /** Records resent along the relay tree because no acknowledgement arrived. */
    recordsRepeated: number
    /** Datagrams whose receivers declined to forward the records because they were still joining. */
    spansRefused: number
    /** Batched entries left to anti-entropy because their receiver was too slow. */
    batchedDropped: number
    /** Times that a live peer was too slow or unreachable for batches, so that others forwarded them or datagrams replaced them. */
    peersBypassed: number
    /** Records that are being gossiped. */
    hot: number
    /** Age of this member's oldest unsent write, in milliseconds. */
    backlogAgeMs: number
  }
  socket: {
    /** Datagrams that the kernel accepted. */
    datagramsSent: number
    /** Bytes of datagrams sent, including encryption but not IP and UDP headers. */
    datagramBytesSent: number
    /** Datagrams received, including those dropped afterwards. */
    datagramsReceived: number
    /** Bytes of datagrams received. */
    datagramBytesReceived: number
    /** Frames written. */
    framesSent: number
    /** Bytes of frames written, including the length prefix and encryption. */
    frameBytesSent: number
    /** Authenticated frames read. */
    framesReceived: number
    /** Bytes of frames read, including the length prefix and encryption. */
    frameBytesReceived: number
    /** Send errors, including unreachable peers. */
    sendErrors: number
    /** Receive errors, including ICMP errors for earlier sends. */
    receiveErrors: number
    /** Streams opened or accepted so far. */
    streamsTotal: number
    /** Incoming connections closed because of a limit, fault injection, or a timeout before authentication. */
    streamsRefused: number
    /** Streams that could not be opened. */
    streamsFailed: number
    /** Outgoing frames dropped because their stream was closed or busy. */
    framesDropped: number
    /** Streams that are currently open. */
    streamsOpen: number
    /** Receive buffer of the UDP socket in bytes, as the system reports it. */
    receiveBufferBytes: number
    /** Send buffer of the UDP socket in bytes, as the system reports it. */
    sendBufferBytes: number
  }
  storage: {
    /** Batches written to disk. */
    batches: number
    /** Failed writes of a batch, which are retried. */
    failures: number
  }
  store: {
    /** Application keys, excluding tombstones. */
    keys: number
    /** Bytes of keys and values. */
    bytes: number
    /** Tombstones of deleted and expired keys. */
    tombstones: number
    /** 1 while the state is at a limit or has rejected an entry for it. New keys are rejected. */
    full: number
    /** How long the state has differed from that of most peers without a complete repair, in milliseconds. */
    behindMs: number
  }
  talk: {
    /** Broadcasts that this member sent. */
    broadcastsSent: number
    /** Broadcasts delivered, including this member's own. */
    broadcastsDelivered: number
    /** Broadcasts from other members that never arrived. */
    broadcastsSkipped: number
    /** Requests for missing broadcasts. */
    gapsAsked: number
    /** Queries that this member sent. */
    queriesSent: number
    /** Queries whose filter matched this member, including its own. */
    queriesReceived: number
    /** Queries or answers dropped because a queue was full. */
    queriesRefused: number
    /** Answers sent, including retransmissions. */
    answersSent: number
    /** Answers received to this member's queries. */
    answersReceived: number
    /** Acknowledged direct messages sent, including retransmissions. */
    mailSent: number
    /** Direct messages received and acknowledged. */
    mailReceived: number
    /** Duplicate direct messages received. */
    mailKnown: number
    /** Direct messages dropped because a queue was full. */
    mailRefused: number
    /** Direct messages dropped because they were meant for an earlier process at this address. */
    mailStray: number
    /** Direct messages sent that were not acknowledged in time. */
    mailFailed: number
    /** Requests that this member sent. */
    requestsSent: number
    /** Requests retransmitted because no answer had arrived. */
    requestsRepeated: number
    /** Requests from other members that ran here. */
    requestsReceived: number
    /** Internal state entries that could not be decoded. */
    malformed: number
    /** Polls that check whether another member has a version. */
    pollsSent: number
    /** Acknowledgements received for a version. */
    seenReceived: number
  }
  traffic: {
    /** Datagrams that the protocol sent. */
    datagramsSent: number
    /** Bytes of datagrams sent, including encryption but not IP and UDP headers. */
    bytesSent: number
    /** Valid datagrams received. */
    datagramsReceived: number
    /** Bytes of datagrams received, including encryption but not IP and UDP headers. */
    bytesReceived: number
    /** Stream frames that the protocol sent. */
    framesSent: number
    /** Bytes of frames sent. */
    frameBytesSent: number
    /** Valid frames received. */
    framesReceived: number
    /** Bytes of frames received. */
    frameBytesReceived: number
  }
  transfer: {
    /** Streams opened by this member. */
    streamsOpened: number
    /** Streams accepted from other members. */
    streamsAccepted: number
    /** Streams rejected or closed because of a limit or a protocol violation. */
    streamsRefused: number
    /** Large records received. */
    recordsReceived: number
    /** Large records sent. */
    recordsSent: number
    /** Large records received for anti-entropy. */
    repairRecordsReceived: number
    /** Large records sent for anti-entropy. */
    repairRecordsSent: number
    /** Bytes of large records received for anti-entropy. */
    repairBytesReceived: number
    /** Bytes of large records sent for anti-entropy. */
    repairBytesSent: number
    /** Requests rejected as busy, so that the requester tries another member. */
    busySent: number
    /** Large records that no member delivered. */
    givenUp: number
    /** Initial sync pages sent over streams. */
    pagesSent: number
    /** Initial sync pages received over streams. */
    pagesReceived: number
    /** Messages dropped because they were unsolicited or over a limit. */
    dropped: number
  }
}

/** What can fall: everything else only grows. */
export const GAUGES: ReadonlySet<string> = new Set([
  'clock.offMs',
  'members.alive',
  'members.suspect',
  'members.dead',
  'members.left',
  'messages.streamsOpen',
  'messages.bytesWaiting',
  'messages.bytesKept',
  'rumors.hot',
  'rumors.backlogAgeMs',
  'socket.streamsOpen',
  'socket.receiveBufferBytes',
  'socket.sendBufferBytes',
  'store.keys',
  'store.bytes',
  'store.tombstones',
  'store.full',
  'store.behindMs',
])
