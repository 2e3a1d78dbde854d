// Written by scripts/build/generate.mjs from crates/proto/src/metrics.rs and crates/runtime/src/metrics.rs.

/** What the addon counts, by part of `cluster.metrics()`. */
export interface Counters {
  antiEntropy: {
    /** Sessions started as requester. */
    sessions: number
    /** Sessions that found nothing to exchange. */
    sessionsUseless: number
    /** Sessions given up. */
    sessionsFailed: number
    /** Records received by sessions. */
    recordsReceived: number
    /** Records sent by sessions. */
    recordsSent: number
    /** Bytes of messages sent for anti-entropy, records included. */
    bytesSent: number
    /** Bytes of messages received for anti-entropy, records included. */
    bytesReceived: number
    /** Requests dropped for lack of budget or rate. */
    requestsDropped: number
    /** Records not asked for because too many were missing at once. */
    needsDropped: number
  }
  clock: {
    /** How far this member's wall clock is ahead of most others, ms. */
    offMs: number
  }
  detector: {
    /** Probes started. */
    probes: number
    /** Probes after which this member accused the other one. */
    accusations: number
    /** Suspicions that began in this member's view. */
    suspicions: number
    /** Suspicions that ended by refutation. */
    refutations: number
    /** Deaths that this member declared. */
    deathsDeclared: number
    /** Deaths that this member declared after witnesses had seen the process end (`D16`). */
    deathsWitnessed: number
    /** Idle connections between this member and others, opened by either side, that show at once when a process ends. */
    linesOpened: number
    /** Deaths in this member's view. */
    deaths: number
    /** Members seen for the first time, or after a restart. */
    joins: number
    /** Members that left by their own will. */
    leaves: number
    /** Members revived with the same generation: false deaths or healed partitions. */
    revived: number
    /** Times that this member refuted a suspicion of itself. */
    refutedSelf: number
    /** Probes repeated because this member was isolated. */
    isolated: number
    /** Datagrams to partners that carry a heartbeat. */
    contacts: number
  }
  dropped: {
    /** Datagrams and frames that are not of this protocol. */
    malformed: number
    /** Datagrams and streams of a cluster with another label. */
    label: number
    /** Datagrams of an unknown version of the wire format. */
    version: number
    /** Datagrams of an unknown sender, which is asked to prove its address. */
    unknownSender: number
    /** Datagrams of an earlier run of a member. */
    staleGeneration: number
    /** Members of another cluster at an address where a member of this one was. */
    otherCluster: number
    /** Datagrams with this member's own id. */
    own: number
    /** Datagrams over a limit of rate or size. */
    overload: number
    /** Datagrams whose entries were dropped because this member could not keep up with its socket. */
    late: number
    /** Records refused, because they exceed a limit, come from a wrong clock or have an impossible incarnation. */
    recordsRefused: number
    /** Datagrams and streams that no key of the ring opens, or whose checksum is wrong. */
    unauthentic: number
    /** Datagrams and streams that are too short for header and seal, or over the limit. */
    size: number
    /** Datagrams and streams seen before, too old to tell, or meant for another process, as after a restart. */
    replay: number
    /** Datagrams dropped on purpose by fault injection, both ways. */
    fault: number
    /** Own datagrams dropped because the send queue was full. */
    sendQueue: number
    /** Datagrams the kernel dropped because the receive buffer was full; 0 where the system does not say. */
    kernel: number
  }
  join: {
    /** Questions to seeds and members whether this one may join, repetitions included. */
    hellosSent: number
    /** Unknown senders asked to prove their address. */
    challengesSent: number
    /** Newcomers let in. */
    welcomesSent: number
    /** Answers to newcomers that the limits of rate and bytes held back. */
    heldBack: number
    /** Newcomers whose proof of address was wrong or too old. */
    cookiesRefused: number
    /** Requests for the lists of members and entries. */
    pullsSent: number
    /** Requests for the lists of members and entries that were repeated because pages were missing. */
    pullsRepeated: number
    /** Pages of lists sent in datagrams. */
    pagesSent: number
    /** Pages of lists received in datagrams. */
    pagesReceived: number
    /** Times that this member had to stop because another one has its name. */
    conflicts: number
    /** Times that this member took a new id. */
    renewals: number
    /** Lists that could not be pulled completely. Anti-entropy brings what is missing. */
    pullsGivenUp: number
  }
  members: {
    /** Living members that are not suspect, this one included. */
    alive: number
    /** Suspect members. */
    suspect: number
    /** Dead members that are still remembered. */
    dead: number
    /** Members that have left and are still remembered. */
    left: number
  }
  messages: {
    /** Broadcasts that this member sent. */
    sent: number
    /** Broadcasts of other members given to subscribers. */
    delivered: number
    /** Messages of other members that were lost. */
    lost: number
    /** Chunks that this member sent. All broadcasts of one turn of the event loop are one chunk. */
    chunksSent: number
    /** Chunks that were not sent to a member because it subscribes to none of their topics. */
    chunksSkipped: number
    /** Chunks received from other members that were new. */
    chunksReceived: number
    /** Chunks of other members that this one passed on. */
    chunksRelayed: number
    /** Chunks sent to members that asked for them. */
    chunksRepeated: number
    /** Times that other members were asked for missing chunks. */
    asked: number
    /** Messages to one member sent over a stream. */
    directsSent: number
    /** Messages to this member alone received over a stream. */
    directsReceived: number
    /** Bytes written to the streams of broadcasts and messages. */
    bytesSent: number
    /** Times that a stream of broadcasts and messages had to wait for bandwidth. */
    throttled: number
    /** Datagrams sent to control the streams of broadcasts and messages. */
    notesSent: number
    /** Datagrams for the control of streams that were dropped, because they were damaged or came from strangers, and damaged chunks. */
    notesDropped: number
    /** Streams of this member that are open. */
    streamsOpen: number
    /** Bytes that wait for the slowest member. */
    bytesWaiting: number
    /** Bytes kept for members that lack them. */
    bytesKept: number
  }
  rumors: {
    /** Records sent whole. */
    recordsSent: number
    /** Ids of records sent, to announce them. */
    idsSent: number
    /** Records asked for after their ids were announced. */
    wantsSent: number
    /** Records received that were new. */
    recordsNew: number
    /** Records received that were known already. */
    recordsKnown: number
    /** Records dropped because the hot list was full, or too many waited for too long to be passed on. */
    hotDropped: number
    /** Writes of this member that were left to anti-entropy because too many were waiting. */
    unflushedDropped: number
    /** Records that were asked for and did not come. */
    wantsGivenUp: number
    /** Requests for records that the bandwidth limit left unanswered. */
    wantsUnanswered: number
    /** Records sent again along the relay tree because no answer came. */
    recordsRepeated: number
    /** Datagrams whose receivers refused to pass their records on: they were joining. */
    spansRefused: number
    /** Entries in batches that were left to anti-entropy, because a member took them too slowly. */
    batchedDropped: number
    /** Records that are being spread. */
    hot: number
    /** Age of this member's oldest write that has not been sent, ms. */
    backlogAgeMs: number
  }
  socket: {
    /** Datagrams the kernel took. */
    datagramsSent: number
    /** Bytes of datagrams sent, encryption included, IP and UDP headers not. */
    datagramBytesSent: number
    /** Datagrams received, also those that are dropped afterwards. */
    datagramsReceived: number
    /** Bytes of datagrams received. */
    datagramBytesReceived: number
    /** Frames written. */
    framesSent: number
    /** Bytes of frames written, length and encryption included. */
    frameBytesSent: number
    /** Authentic frames read. */
    framesReceived: number
    /** Bytes of frames read, length and encryption included. */
    frameBytesReceived: number
    /** Sends the system refused, unreachable peers included. */
    sendErrors: number
    /** Receive errors, among them ICMP answers to what was sent. */
    receiveErrors: number
    /** Streams opened or accepted so far. */
    streamsTotal: number
    /** Accepted connections refused: too many, cut, or without one authentic frame in time. */
    streamsRefused: number
    /** Streams that could not be opened. */
    streamsFailed: number
    /** Own frames dropped because their stream was gone or busy. */
    framesDropped: number
    /** Streams open now. */
    streamsOpen: number
    /** Receive buffer of the UDP socket in bytes, as the system reports it. */
    receiveBufferBytes: number
    /** Send buffer of the UDP socket in bytes, as the system reports it. */
    sendBufferBytes: number
  }
  storage: {
    /** Batches saved to the store on disk. */
    batches: number
    /** Times the disk refused a batch; it is tried again. */
    failures: number
  }
  store: {
    /** Keys of users, tombstones not counted. */
    keys: number
    /** Bytes of keys and values. */
    bytes: number
    /** Tombstones: deleted keys, and keys whose lifetime has ended, that are still remembered. */
    tombstones: number
    /** 1 while a limit of the store is reached or something was refused for it: new keys are refused and nothing is repaired. */
    full: number
  }
  talk: {
    /** Broadcasts that this member sent. */
    broadcastsSent: number
    /** Broadcasts delivered, own ones included. */
    broadcastsDelivered: number
    /** Broadcasts of other members that never arrived here. */
    broadcastsSkipped: number
    /** Times that others were asked for missing broadcasts. */
    gapsAsked: number
    /** Queries that this member sent. */
    queriesSent: number
    /** Queries whose filter this member passed, own ones included. */
    queriesReceived: number
    /** Queries or answers not taken for lack of room. */
    queriesRefused: number
    /** Answers sent, repetitions included. */
    answersSent: number
    /** Answers received to this member's queries. */
    answersReceived: number
    /** Messages to one member that it is to acknowledge, repetitions included. */
    mailSent: number
    /** Messages to this member alone that it took and acknowledged. */
    mailReceived: number
    /** Repeated messages to this member alone that it had already. */
    mailKnown: number
    /** Messages to this member alone that were not taken for lack of room. */
    mailRefused: number
    /** Messages for an earlier run at this address, which were not taken. */
    mailStray: number
    /** Messages of this member to one member that were not acknowledged in time. */
    mailFailed: number
    /** Requests that this member sent. */
    requestsSent: number
    /** Requests that this member sent again, because no answer had come. */
    requestsRepeated: number
    /** Requests of other members that ran here. */
    requestsReceived: number
    /** Reserved entries that cannot be decoded. */
    malformed: number
    /** Questions to other members whether they have a version. */
    pollsSent: number
    /** Acknowledgements that another member has a version. */
    seenReceived: number
  }
  traffic: {
    /** Datagrams handed to the host. */
    datagramsSent: number
    /** Bytes of datagrams sent, encryption included, IP and UDP headers not. */
    bytesSent: number
    /** Valid datagrams received. */
    datagramsReceived: number
    /** Bytes of datagrams received, encryption included, IP and UDP headers not. */
    bytesReceived: number
    /** Frames handed to the host. */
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
    /** Streams refused or closed because a table was full or the peer broke the rules. */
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
    /** Times that another member was told to ask elsewhere. */
    busySent: number
    /** Large records that no member delivered. */
    givenUp: number
    /** Pages of lists sent. */
    pagesSent: number
    /** Pages of lists received. */
    pagesReceived: number
    /** Messages dropped: not asked for, or over a limit. */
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
])
