import type { Codec } from '../common/codec.js'
import type { Logger } from '../common/log.js'

/**
 * Assumed distribution of the time between heartbeats: normal, as in the paper on phi accrual; exponential, as in Cassandra; or Pekko's.
 */
export type PhiModel = 'normal' | 'exponential' | 'pekko'

/** When a member stops telling a rumor, as in Demers et al. 1987. */
export interface RumorInterest {
  /** Count only contacts with members that knew the rumor already; otherwise all. */
  feedback: boolean
  /** `coin`: stop with probability 1/k at each tick that counts. `counter`: after k of them (with feedback: k in a row). */
  loss: 'coin' | 'counter'
  /** The number k of `loss`, 1..255. */
  k: number
}

/** Options of `Cluster.start`. Every one has a default; durations are milliseconds. */
export interface ClusterOptions {
  /**
   * 1 to 128 bytes of printable UTF-8, unique in the cluster. Several processes with one configuration may give the same name
   * (docs/networking.md#several-processes-on-one-machine). Default `<host>-<random>`.
   */
  name?: string | undefined
  /** A label of at most 255 bytes. Packets of clusters with another label are dropped and counted. Default `''`. */
  cluster?: string | undefined
  /**
   * `host:port` where this member listens, with UDP and TCP. With the default it reaches only members on the same machine; use
   * `'0.0.0.0:7946'` on a network. Port 0 takes a free port. If a member of the same cluster already has the port, a free one is taken as
   * well. Default `'127.0.0.1:0'`.
   */
  bind?: string | undefined
  /**
   * Where others reach this member: `host:port`, an IP address (with the bound port), the name of an interface, or a network like
   * `10.0.0.0/8` in which an interface has an address (docs/networking.md#addresses). Without it the bound address counts, or, if that is
   * `0.0.0.0` or `[::]`, the address under which other members see this one. Default chosen by the member.
   */
  advertise?: string | undefined
  /**
   * `host:port` of members to ask first, or a function that returns such a list, also asynchronously. A member that is not among its own
   * seeds waits for one of them, so list whoever may be the first (docs/networking.md#seeds). Default `[]`.
   */
  seeds?: readonly string[] | (() => readonly string[] | Promise<readonly string[]>) | undefined
  /**
   * Names and values that other members see and filter by. Each has at most 255 bytes, all together at most 512 (their UTF-8, and two bytes
   * for each tag). A tag whose value is undefined is left out. Hash rings use the tag `zone`. Default `{}`.
   */
  tags?: Readonly<Record<string, string | undefined>> | undefined
  /**
   * 1 to 16 keys of 32 bytes, as `Uint8Array` or base64. White space around the text is ignored, so a file can be given as it was read. The
   * first one encrypts, all of them decrypt (SECURITY.md). Without keys, packets only carry a checksum. Default none.
   */
  keys?: readonly (Uint8Array | string)[] | undefined
  /** A set of defaults: `'local'` for one machine, `'lan'` for one data centre, `'wan'` for several regions. Default `'lan'`. */
  profile?: 'local' | 'lan' | 'wan' | undefined
  /** How members pass updates on. */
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
  /** How members find out that another one has failed. */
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
  /** Anti-entropy: members compare their replicas and exchange what differs. */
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
  /** How much this member may send. */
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
   * How values and messages are encoded: `'json'`, `'bytes'` (`Uint8Array`), or `{ encode, decode }`. The same on all members. A namespace
   * may have another (docs/namespaces.md). Default `'json'`.
   */
  codec?: Codec | undefined
  /**
   * An object with `debug`, `info`, `warn` and `error`, such as a logger of pino (docs/observability.md#logs). Each line has the name of this
   * member as `self`, and errors are in the field `err`. Without one, only problems that hinder the member are printed, on stderr. Default
   * none.
   */
  logger?: Logger | undefined
  /** Keeps the state on disk, and the addresses of other members, so that they are found again without seeds. */
  storage?:
    | {
        /**
         * A folder of this member's own, made if it is not there, in which the state survives restarts (docs/storage.md). One running member
         * at a time may use it. Default none.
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
  /** Locks and leaders. */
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
  /** Largest sizes and counts. */
  limits?: Limits | undefined
  /** An `AbortSignal`: it aborts the start, and later stops the cluster. Default none. */
  signal?: AbortSignal | undefined
}

/** The largest sizes and counts that a member accepts. */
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
