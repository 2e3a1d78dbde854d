import type { Codec } from '../common/codec.js'
import type { Logger } from '../common/log.js'

/** The assumed distribution of heartbeat intervals: normal as in the phi accrual paper, exponential as in Cassandra, or as in Pekko. */
export type PhiModel = 'normal' | 'exponential' | 'pekko'

/** When a member stops gossiping an update, following Demers et al. 1987. */
export interface RumorInterest {
  /** Whether only contacts with members that already had the update count. */
  feedback: boolean
  /** `coin` stops with probability 1/k at each counted round. `counter` stops after k such rounds, consecutive if `feedback` is set. */
  loss: 'coin' | 'counter'
  /** The parameter of `loss`, 1 to 255. */
  k: number
}

/** Options of `Cluster.start`. All are optional, and durations are in milliseconds. */
export interface ClusterOptions {
  /**
   * This member's unique name: 1 to 128 bytes of printable UTF-8. Processes on one machine can share a configured name
   * (docs/networking.md#several-processes-on-one-machine). Default `<host>-<random>`.
   */
  name?: string | undefined
  /** A label of at most 255 bytes that separates clusters. Packets with another label are dropped and counted. Default `''`. */
  cluster?: string | undefined
  /**
   * The `host:port` to listen on, for UDP and TCP. Use `'0.0.0.0:7946'` to reach other machines. A free port is chosen for port 0, or if a
   * member of the same cluster has the port. Default `'127.0.0.1:0'`.
   */
  bind?: string | undefined
  /**
   * The address at which other members reach this one: `host:port`, an IP address, an interface name, or a network such as `10.0.0.0/8`
   * (docs/networking.md#addresses). If it is unset, the bound address is used, or for a wildcard the address that other members see.
   * Default automatic.
   */
  advertise?: string | undefined
  /**
   * The `host:port` addresses to join through, or a function that returns them, possibly async. List every member that may start first,
   * because the others wait for a seed (docs/networking.md#seeds). Default `[]`.
   */
  seeds?: readonly string[] | (() => readonly string[] | Promise<readonly string[]>) | undefined
  /**
   * Key-value metadata that other members can see and filter by. Each name and value has at most 255 bytes, and the total is at most 512,
   * including 2 bytes per tag. Undefined values are omitted. Hash rings use the `zone` tag. Default `{}`.
   */
  tags?: Readonly<Record<string, string | undefined>> | undefined
  /**
   * 1 to 16 encryption keys of 32 bytes, as `Uint8Array` or base64; surrounding whitespace is ignored. The first key encrypts, and all keys
   * decrypt (SECURITY.md). Without keys, traffic is neither encrypted nor authenticated. Default none.
   */
  keys?: readonly (Uint8Array | string)[] | undefined
  /** A preset of defaults: `'local'` for one machine, `'lan'` for one data center, `'wan'` for several regions. Default `'lan'`. */
  profile?: 'local' | 'lan' | 'wan' | undefined
  /** How updates are gossiped. */
  gossip?:
    | {
        // <gossip> written by scripts/build/generate.mjs from crates/proto/src/config/mod.rs
        /**
         * How members pass updates on. `'push-pull'` sends an update whole while it is young and later only its id, for which others ask.
         * `'push'` always sends it whole, `'pull'` only its id. News about who lives is always sent whole. Default `'push-pull'`.
         */
        mode?: 'push-pull' | 'push' | 'pull' | undefined
        /** Time between two rounds of gossip while there is an update to pass on. 10..60000; default 200. */
        intervalMs?: number | undefined
        /** Members that are told in each round. 1..16; default 3. */
        fanout?: number | undefined
        /**
         * When members stop passing an update on: after ceil(ln N / 3) + 1 rounds among N members, or as `{ feedback, loss, k }` says, by
         * the rules of Demers et al. 1987. Default `'adaptive'`.
         */
        rumor?: 'adaptive' | RumorInterest | undefined
        // </gossip>
      }
    | undefined
  /** How failed members are detected. */
  failureDetector?:
    | {
        // <failureDetector> written by scripts/build/generate.mjs from crates/proto/src/config/mod.rs
        /**
         * Assumed distribution of the time between heartbeats: `'normal'`, as in the paper on phi accrual; `'exponential'`, as in
         * Cassandra; or `'pekko'`. The exponential one is patient: with the other defaults phi reaches 8 only after 37 s of silence.
         * Default `'normal'`.
         */
        model?: PhiModel | undefined
        /** Phi at which a silent member is probed with pings. With the other defaults, 8 is reached after 2.56 s. Above 0; default 8. */
        threshold?: number | undefined
        /** Heartbeat intervals from which phi is computed. 2..10000; default 64. */
        windowSize?: number | undefined
        /** Time between two heartbeats of a pair of members. 50..600000; default 2000. */
        heartbeatIntervalMs?: number | undefined
        /**
         * Members that each member chooses to exchange heartbeats with. Both watch each other, so each has about twice as many watchers.
         * 1..16; default 2.
         */
        partners?: number | undefined
        /** Least standard deviation of heartbeat intervals that phi is computed with. 0..600000; default 100. */
        minStdDevMs?: number | undefined
        /**
         * Rounds of pings, direct ones and such through others, without an answer before a member is suspected. A round lasts 100 to 250
         * ms. 1..20; default 5.
         */
        probeRounds?: number | undefined
        /**
         * Time that a suspect has to answer before it is declared dead; twice as long while only one member accuses it. All members know
         * about 1.5 s plus this time after it that a host has vanished. A process that pauses for a shorter time is not declared dead
         * (docs/protocol/failure-detection.md#how-patient). 100..3600000; default 4000 (`local` 2000, `wan` 8000).
         */
        patienceMs?: number | undefined
        /** Up to this many living members, every pair exchanges heartbeats. 0..64; default 8. */
        observeAllUpTo?: number | undefined
        /**
         * Members keep idle connections to each other, by which all know of a killed process within a fraction of a second
         * (docs/protocol/failure-detection.md#killed-processes). Both members of a connection need the option. Turn it off behind the
         * sidecar of a service mesh. Default true.
         */
        lines?: boolean | undefined
        // </failureDetector>
      }
    | undefined
  /** Background repair, in which members compare their replicas and exchange the differences. */
  antiEntropy?:
    | {
        // <antiEntropy> written by scripts/build/generate.mjs from crates/proto/src/config/mod.rs
        /** Members compare only entries that are older than this. 1000..60000, whole seconds; default 3000. */
        settleMs?: number | undefined
        /** A difference between two members is repaired if it lasts this long. 100..60000; default 1000. */
        confirmMs?: number | undefined
        // </antiEntropy>
      }
    | undefined
  /** Limits on this member's outgoing traffic. */
  bandwidth?:
    | {
        // <bandwidth> written by scripts/build/generate.mjs from crates/proto/src/config/mod.rs
        /**
         * Bytes a second that this member may send for membership and state, headers included. Give all members the same: each forwards
         * what the others write. Unless you set this option, datagrams use at most 4 MB/s of it, and the rest is for TCP. A new member's
         * first copy of the state has another 10 MB/s. If the option is given, it is also the default of `messageBytesPerSecondMax`.
         * Heartbeats count, but are never held back. At least 10000; default 250000000 (`wan` 256000).
         */
        bytesPerSecondMax?: number | undefined
        /**
         * Bytes a second that this member may send for messages: broadcasts, requests, queries and answers, to all members together. At
         * least 10000; default 2000000000.
         */
        messageBytesPerSecondMax?: number | undefined
        // </bandwidth>
      }
    | undefined
  /**
   * The encoding of values and payloads: `'json'`, `'bytes'` (`Uint8Array`) or `{ encode, decode }`. It must be the same on all members. A
   * namespace can have its own (docs/namespaces.md). Default `'json'`.
   */
  codec?: Codec | undefined
  /**
   * A pino-compatible logger (docs/observability.md#logs). Each line has this member's name in `self`, and any error in `err`. Without a
   * logger, only serious problems are printed to stderr. Default none.
   */
  logger?: Logger | undefined
  /** Persists the state and the addresses of other members, so that a restarted member can rejoin without seeds. */
  storage?:
    | {
        /**
         * The directory in which the state survives restarts (docs/storage.md). It is created if missing, and only one running member can
         * use it. Default none.
         */
        path: string
      }
    | undefined
  // <top> written by scripts/build/generate.mjs from crates/proto/src/config/mod.rs
  /**
   * How long dead and left members are remembered. Until then dead ones are contacted now and then, which heals partitions.
   * 1000..31536000000; default 86400000.
   */
  forgetDeadAfterMs?: number | undefined
  /** Members that were cut off for less than this get the broadcasts that they missed. 1000..3600000; default 60000. */
  broadcastRetentionMs?: number | undefined
  /** How long `start` and `join` wait at most for the state of another member. Joining goes on afterwards. 10..600000; default 1000. */
  joinTimeoutMs?: number | undefined
  // </top>
  /** Distributed locks and leader election. */
  locks?:
    | {
        // <locks> written by scripts/build/generate.mjs from crates/proto/src/config/mod.rs
        /** A process whose event loop is blocked for this long gives its locks back (docs/locks.md). 1000..86400000; default 30000. */
        blockedMaxMs?: number | undefined
        /**
         * After this time a dead member counts as ended for certain. Without it, no locks are granted after most voters were lost with
         * their machines (docs/locks.md#when-no-lock-is-granted). With it, a member that still runs on the other side of a partition may
         * hold a lock at the same time as another. 10000..31536000000; default never.
         */
        presumeDeadAfterMs?: number | undefined
        // </locks>
      }
    | undefined
  /** Maximum sizes and counts. */
  limits?: Limits | undefined
  /** Aborting this signal cancels `start`, or stops the member if it has started. Default none. */
  signal?: AbortSignal | undefined
}

/** The maximum sizes and counts that a member accepts. */
export interface Limits {
  // <limits> written by scripts/build/generate.mjs from crates/proto/src/config/mod.rs
  /**
   * Members that are remembered: living, dead and left ones. If there are more, those that died or left first are forgotten first. If so
   * many live, nobody else can join. 2..65535; default 16384.
   */
  membersMax?: number | undefined
  /**
   * Longest key in bytes. Keys of claims, sessions and other parts of hearsay are stored with a prefix, which counts. 1..512; default 512.
   */
  keyBytesMax?: number | undefined
  /** Longest value, message or answer in bytes, once encoded. 1..16777216; default 1048576. */
  valueBytesMax?: number | undefined
  /**
   * Entries of the state. Deleted and expired keys count for a day, with about 0.2 kB of memory each. What goes beyond it is refused. At
   * least 1; default 16000000.
   */
  entriesMax?: number | undefined
  /** Bytes of keys and values in the state. What goes beyond it is refused. At least 1024; default 4294967296. */
  storeBytesMax?: number | undefined
  /**
   * Longest datagram in bytes. Every path carries the default; longer ones are sent only where probes of their length arrive
   * (docs/networking.md#mtu). 1200..65000; default 1232.
   */
  datagramBytesMax?: number | undefined
  // </limits>
}
