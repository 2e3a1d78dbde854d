import type { Codec } from '../common/codec.ts'
import type { Logger } from '../common/log.ts'

/**
 * The assumed distribution of heartbeat intervals: normal as in the phi accrual paper, exponential as in
 * Cassandra, or as in Pekko.
 */
export type PhiModel = 'normal' | 'exponential' | 'pekko'

/** When a member stops gossiping an update, following Demers et al. 1987. */
export interface RumorInterest {
  /** Whether only contacts with members that already had the update count. */
  feedback: boolean
  /**
   * `coin` stops with probability 1/k at each counted round. `counter` stops after k such rounds, consecutive
   * if `feedback` is set.
   */
  loss: 'coin' | 'counter'
  /** The parameter of `loss`, 1 to 255. */
  k: number
}

/** Options of `Cluster.start`. All are optional, and durations are in milliseconds. */
export interface ClusterOptions {
  /**
   * This member's unique name: 1 to 128 bytes of printable UTF-8. Processes on one machine can share a
   * configured name (docs/production/networking.md#several-processes-on-one-machine). Default `<host>-<random>`.
   */
  name?: string | undefined
  /**
   * A label of at most 255 bytes that separates clusters. Packets with another label are dropped and counted.
   * Default `''`.
   */
  cluster?: string | undefined
  /**
   * The `host:port` to listen on, for UDP and TCP. Use `'0.0.0.0:7946'` and `keys` to reach other machines. A
   * free port is chosen for port 0, or if a member of the same cluster has the port. Default `'127.0.0.1:0'`.
   */
  bind?: string | undefined
  /**
   * The address at which other members reach this one: `host:port`, an IP address, an interface name, or a
   * network such as `10.0.0.0/8` (docs/production/networking.md#addresses). If it is unset, the bound address is used,
   * or for a wildcard the address that other members see. Default automatic.
   */
  advertise?: string | undefined
  /**
   * The `host:port` addresses to join through, or a function that returns them, possibly async. List every
   * member that may start first, because the others wait for a seed (docs/production/networking.md#seeds).
   *
   * A function must return all seeds, and throw if it cannot: an empty first result starts a new cluster. If it
   * calls a rate-limited API, allow for four calls a second from the whole cluster, and more while members start.
   * Default `[]`.
   */
  seeds?: readonly string[] | (() => readonly string[] | Promise<readonly string[]>) | undefined
  /**
   * Key-value metadata that other members can see and filter by. Each name and value has at most 255 bytes,
   * and the total is at most 512, including 2 bytes per tag. Undefined values are omitted. Hash rings and
   * lock voters use the `zone` tag. Default `{}`.
   */
  tags?: Readonly<Record<string, string | undefined>> | undefined
  /**
   * 1 to 16 encryption keys of 32 bytes, as `Uint8Array` or base64; surrounding whitespace is ignored. The
   * first key encrypts, and all keys decrypt (SECURITY.md). Required unless `bind` is a loopback address.
   * `['none']` turns off encryption and authentication, for a network that you trust. Default none.
   */
  keys?: readonly (Uint8Array | string)[] | undefined
  /**
   * A preset of defaults: `'local'` for one machine, `'lan'` for one data center, `'wan'` for several
   * regions. Default `'lan'`.
   */
  profile?: 'local' | 'lan' | 'wan' | undefined
  /** How updates are gossiped. */
  gossip?:
    | {
        // <gossip> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
        /**
         * The gossip algorithm (docs/concepts/how-it-works.md#push-and-pull). `'tree'` forwards writes along
         * a broadcast tree. `'push'`, `'pull'`, `'push-pull'` and `'lazy-push'` gossip with random peers.
         * Default `'tree'`.
         */
        style?: 'tree' | 'push' | 'pull' | 'push-pull' | 'lazy-push' | undefined
        /**
         * Interval between gossip rounds while there are updates to send, and always if members poll. It does
         * not affect small writes in the style `'tree'`. 10..60000; default 200.
         */
        intervalMs?: number | undefined
        /**
         * Number of members that are contacted in each round. It does not affect small writes in the style
         * `'tree'`. 1..16; default 3.
         */
        fanout?: number | undefined
        /**
         * Sends a new write to peers immediately. With `false`, a write waits for the next gossip round at
         * every hop, as in the literature. The style `'tree'` rejects `false`, and `'pull'` always waits for
         * a poll. Default true, but false in the styles `'push'` and `'push-pull'`.
         */
        flush?: boolean | undefined
        /**
         * When a member stops gossiping an update. `'adaptive'` stops after ceil(ln N / 3) + 1 rounds with N
         * members, and `{ feedback, loss, k }` follows Demers et al. 1987. The style `'tree'` accepts only
         * `'adaptive'`. Default `'adaptive'`.
         */
        rumor?: 'adaptive' | RumorInterest | undefined
        // </gossip>
      }
    | undefined
  /** How failed members are detected. */
  failureDetector?:
    | {
        // <failureDetector> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
        /**
         * The assumed distribution of heartbeat intervals: `'normal'` as in the phi accrual paper,
         * `'exponential'` as in Cassandra, or `'pekko'`. With `'exponential'`, phi reaches 8 only after 37 s
         * of silence. Default `'normal'`.
         */
        model?: PhiModel | undefined
        /**
         * The phi at which a silent member is probed and then suspected. With the other defaults, phi reaches
         * 8 after 2.56 s and 12 after 2.70 s. To tolerate longer pauses, raise `patienceMs` or `minStdDevMs`
         * instead. Above 0; default 8.
         */
        threshold?: number | undefined
        /** Number of recent heartbeat intervals from which phi is computed. 2..10000; default 64. */
        windowSize?: number | undefined
        /** Interval between the heartbeats of one pair of members. 50..600000; default 2000. */
        heartbeatIntervalMs?: number | undefined
        /**
         * Number of heartbeat partners that each member picks. Monitoring is mutual, so each member has about
         * twice as many watchers. 1..16; default 2.
         */
        partners?: number | undefined
        /**
         * Lower bound for the standard deviation of heartbeat intervals in the phi formula. 0..600000;
         * default 100.
         */
        minStdDevMs?: number | undefined
        /**
         * Number of unanswered rounds of direct and relayed pings before a member is suspected. A round takes
         * 100 to 250 ms. 1..20; default 5.
         */
        probeRounds?: number | undefined
        /**
         * How long a suspect has to respond before it is declared dead, doubled while only one member
         * suspects it. Detecting a failed host takes about this plus 1.5 s, and shorter pauses are tolerated
         * (docs/protocol/failure-detection.md#how-patient). 100..3600000; default 4000 (`local` 2000, `wan`
         * 8000).
         */
        patienceMs?: number | undefined
        /** Up to this many live members, every pair exchanges heartbeats. 0..64; default 8. */
        observeAllUpTo?: number | undefined
        /**
         * Enables liveness connections: idle TCP connections that reveal a killed process within a fraction
         * of a second (docs/protocol/failure-detection.md#killed-processes). Both ends must enable them.
         * Disable them behind a service mesh sidecar. Default true.
         */
        lines?: boolean | undefined
        // </failureDetector>
      }
    | undefined
  /** Background repair, in which members compare their replicas and exchange the differences. */
  antiEntropy?:
    | {
        // <antiEntropy> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
        /**
         * Minimum age of the entries that members compare, so that writes in flight do not count as
         * differences. 1000..60000, whole seconds; default 3000.
         */
        settleMs?: number | undefined
        /**
         * How long a difference between two members must persist before it is repaired. 100..60000; default
         * 1000.
         */
        confirmMs?: number | undefined
        // </antiEntropy>
      }
    | undefined
  /** Limits on this member's outgoing traffic. */
  bandwidth?:
    | {
        // <bandwidth> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
        /**
         * Outgoing limit for membership and state, in bytes per second including headers. Set the same on all
         * members, because each forwards the others' writes. Unless you set it, UDP uses at most 4 MB/s of it
         * and TCP the rest. Heartbeats count but are never delayed, and a new member's initial sync has a
         * separate 10 MB/s. If set, it is also the default of `messageBytesPerSecondMax`. At least 10000;
         * default 250000000.
         */
        bytesPerSecondMax?: number | undefined
        /**
         * Outgoing limit for broadcasts, requests, queries and answers, in bytes per second to all members
         * combined. At least 10000; default 2000000000.
         */
        messageBytesPerSecondMax?: number | undefined
        // </bandwidth>
      }
    | undefined
  /**
   * The encoding of values and payloads: `'json'`, `'json-lenient'` (as `JSON.stringify`), `'bytes'`
   * (`Uint8Array`) or `{ encode, decode }`. It must be the same on all members. A namespace can have its own
   * (docs/guides/namespaces.md). Default `'json'`.
   */
  codec?: Codec | undefined
  /**
   * A pino-compatible or winston logger (docs/production/observability.md#logs). Each line has this member's name in
   * `self`, and any error in `err`. Without a logger, only serious problems are printed to stderr. Default
   * none.
   */
  logger?: Logger | undefined
  /**
   * Persists the state and the addresses of other members, so that a restarted member can rejoin without
   * seeds.
   */
  storage?:
    | {
        /**
         * The directory in which the state survives restarts (docs/production/storage.md). It is created if missing, and
         * only one running member can use it. Default none.
         */
        path: string
      }
    | undefined
  // <top> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
  /**
   * How long dead and left members stay in the member list. Until then, dead members are contacted
   * periodically so that partitions heal. 1000..31536000000; default 86400000.
   */
  forgetDeadAfterMs?: number | undefined
  /**
   * How long broadcasts are retained. A member that is unreachable for less than this receives the ones it
   * missed. 1000..3600000; default 60000.
   */
  broadcastRetentionMs?: number | undefined
  /**
   * How long `start` and `join` wait for another member's state. Joining then continues in the background. If
   * you omit this option, `start` waits up to 10 s longer while the state is arriving. A seed function that
   * takes longer than this timeout emits `seedFailed`, but its result is still used. 10..600000; default
   * 1000.
   */
  joinTimeoutMs?: number | undefined
  /**
   * How many members must meet before they form a new cluster. Until then they are not ready, and grant no
   * lock, update or claim. Workers that share a port count once. A member that finds a running cluster does
   * not wait. A member that restarts from `storage` is ready without this wait, but its locks and updates
   * still wait (docs/production/quorum.md#set-the-expected-size). Set more than half of your deployment's
   * size on all members. 1..65535; default 1.
   */
  bootstrapExpect?: number | undefined
  /**
   * The most members that ever run at the same time, or 0 if that is not fixed. Workers that share a port
   * count once, and members with `locks.voter: false` not at all. While exactly this many are live, locks
   * resume after a reboot of most voters (docs/production/quorum.md#state-a-fixed-size). If more ever run, a
   * lock can have two holders. 0..65535; default 0.
   */
  deploymentSize?: number | undefined
  // </top>
  /** Distributed locks and leader election. */
  locks?:
    | {
        // <locks> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
        /**
         * A process whose event loop is blocked for this long releases its locks (docs/guides/locks.md).
         * 1000..86400000; default 30000.
         */
        blockedMaxMs?: number | undefined
        /**
         * Treats a member that has been dead this long as exited, so that locks recover after most voters'
         * hosts are lost. During a longer partition, two members can then hold the same lock
         * (docs/reference/guarantees.md#lock-mutual-exclusion). In a cluster of three or more, a member that
         * reaches no peer waits a minute longer. 10000..31536000000; default never.
         */
        presumeDeadAfterMs?: number | undefined
        /**
         * With `'auto'`, the first member that needs a lock bootstraps the group of voters, once every seed
         * is a member. With `'manual'`, an operator does (docs/production/quorum.md#bootstrap-manually). With
         * `storage` that is needed only once: after a restart of all members, locks resume when the
         * directories of the last voters are back. A member without the option follows the members that have
         * it. Default `'auto'`.
         */
        bootstrap?: 'auto' | 'manual' | undefined
        /**
         * With `false`, this member uses locks but becomes a voter only while no other member can
         * (docs/production/quorum.md#members-that-do-not-vote). Use it for scripts and short-lived machines.
         * Default true.
         */
        voter?: boolean | undefined
        // </locks>
      }
    | undefined
  /** Maximum sizes and counts. */
  limits?: Limits | undefined
  /** Aborting this signal cancels `start`. It has no effect once the member has started. Default none. */
  signal?: AbortSignal | undefined
}

/** The maximum sizes and counts that a member accepts. */
export interface Limits {
  // <limits> written by scripts/build/generate.mjs from crates/proto/src/shared/config/mod.rs
  /**
   * Maximum size of the member list, including dead and left members. The longest departed are evicted first.
   * With this many live members, no more can join. 2..65535; default 16384.
   */
  membersMax?: number | undefined
  /**
   * Maximum size of a state key in bytes. The prefix that hearsay adds for claims, sessions and namespaces
   * counts too. 1..512; default 512.
   */
  keyBytesMax?: number | undefined
  /** Maximum size of an encoded value, message or answer in bytes. 1..16777216; default 1048576. */
  valueBytesMax?: number | undefined
  /**
   * Maximum number of state entries; further entries are rejected. Deleted and expired keys count for a day,
   * and use about 0.2 kB of memory each. At least 1; default 16000000.
   */
  entriesMax?: number | undefined
  /**
   * Maximum total size of state keys and values in bytes; further writes are rejected. At least 1024; default
   * 4294967296.
   */
  storeBytesMax?: number | undefined
  /**
   * Maximum size of a UDP datagram in bytes. The default fits every network path. Larger datagrams are sent
   * only where MTU probes succeed (docs/production/networking.md#mtu). 1200..65000; default 1232.
   */
  datagramBytesMax?: number | undefined
  // </limits>
}
