import { callAddon, HearsayError, throwIfAborted } from '../common/errors.ts'
import { untilAborted } from '../common/promises.ts'
import { binding } from '../native.ts'
import type { ClusterOptions } from '../options/options.ts'
import { checkSimulation } from './simulation.ts'

/** The scenarios that {@link simulate} can run, each with its options. */
export interface SimulationScenarios {
  /** Random members write one key each, two seconds apart. */
  rumor: {
    /** Number of writes, 1 to 1,000. Default 20. */
    writes?: number | undefined
    /** Size of each value in bytes, 1 to 1,048,576. Default 64. */
    valueBytes?: number | undefined
  }
  /** Random members broadcast, two seconds apart, and all members subscribe. */
  broadcast: {
    /** Number of broadcasts, 1 to 1,000. Default 20. */
    broadcasts?: number | undefined
    /** Size of each payload in bytes, 1 to 1,048,576. Default 64. */
    payloadBytes?: number | undefined
  }
  /** Random members query all members, two seconds apart, and all respond immediately. */
  query: {
    /** Number of queries, 1 to 1,000. Default 20. */
    queries?: number | undefined
  }
  /** Random processes are killed and restart, one at a time. Then as many hosts are lost and return. */
  crash: {
    /** Number of crashes, 1 to 1,000. Default 5. */
    crashes?: number | undefined
  }
  /** All members join through the first one. */
  join: {
    /** The period over which the members start, in milliseconds: 1 to 600,000. Default 2,000. */
    withinMs?: number | undefined
  }
  /** The network splits in two, both sides write, and the partition heals. */
  partition: {
    /** Duration of the partition in milliseconds, 1 to 3,600,000. Default 60,000. */
    lastsMs?: number | undefined
    /** The fraction of members on the smaller side, above 0 and at most 0.5. Default 0.5. */
    share?: number | undefined
    /** Number of keys that each side writes during the partition, 0 to 10,000. Default 50. */
    keys?: number | undefined
  }
}

/** The name of a scenario. */
export type SimulationKind = keyof SimulationScenarios

/** Options of {@link simulate}. */
export interface SimulateOptions<K extends SimulationKind = SimulationKind> {
  /** Number of members, 2 to 2,000. */
  members: number
  /** The random seed, a non-negative integer. Equal options produce equal results. Default 1. */
  seed?: number | undefined
  /** Probability that a datagram is lost, 0 to 0.95. Loss only slows streams down. Default 0. */
  loss?: number | undefined
  /** Probability that a datagram arrives twice, 0 to 0.95. Default 0. */
  duplicate?: number | undefined
  /** Probability that a datagram is delayed by up to 50 ms, 0 to 0.95. Default 0. */
  reorder?: number | undefined
  /** Mean one-way network latency in milliseconds, 0 to 10,000. Default 0.3, or 40 with the `wan` profile. */
  delayMs?: number | undefined
  /** The scenario to run, with its options. */
  scenario: { kind: K } & SimulationScenarios[K]
  /** The `Cluster.start` options of every member. Names, addresses and functions are ignored. */
  config?: ClusterOptions | undefined
  /** Aborting this signal stops the simulation, which rejects with an `AbortError`. */
  signal?: AbortSignal | undefined
}

/**
 * Statistics of durations in milliseconds. A statistic is `null` if it depends on a sample that exceeded the
 * scenario's time limit. With fewer than 100 samples, `p99` is the maximum.
 */
export interface SimulatedTimes {
  count: number
  median: number | null
  p99: number | null
  max: number | null
  mean: number | null
}

/** The traffic of an idle member. Bytes include encryption, but not IP and UDP headers. */
export interface SimulatedLoad {
  /** Mean bytes sent per member and second. */
  bytesPerSecond: number
  /** Mean datagrams sent per member and second. */
  datagramsPerSecond: number
}

/** The latency and cost of propagating writes or broadcasts. */
export interface SimulatedSpread {
  /** Latency until half of the other members had a write. */
  halfMs: SimulatedTimes
  /** Latency until 99% of the other members had a write. */
  mostMs: SimulatedTimes
  /** Latency until all other members had a write. */
  allMs: SimulatedTimes
  /** Writes that some member still lacked after two seconds. The latencies include them, up to a minute. */
  late: number
  /** Mean number of times that a member sent each payload. */
  copies: number
  /** Mean bytes sent per member and write, excluding idle traffic. */
  bytesPerWrite: number
  /** Mean datagrams sent per member and write, excluding idle traffic. */
  datagramsPerWrite: number
  /** Idle traffic. */
  idle: SimulatedLoad
}

/** How fast members detect one kind of failure. */
export interface SimulatedDetection {
  /** Time from a failure until the first suspicion. */
  firstSuspicionMs: SimulatedTimes
  /** Time from a failure until the first member declared the failed member dead. */
  firstDeathMs: SimulatedTimes
  /** Time from a failure until all members knew of the death. */
  lastDeathMs: SimulatedTimes
  /** False positives: times that a running member was considered dead. */
  falseDeaths: number
  /** Failures that some member had not detected after a minute, or up to ten if the options need that long. */
  unnoticed: number
}

/** The measurements of each scenario. */
export interface SimulationFigures {
  rumor: SimulatedSpread
  broadcast: SimulatedSpread
  query: {
    /** Latency until every member had answered. */
    allMs: SimulatedTimes
    /** Total number of answers that did not arrive within two seconds. */
    silent: number
    /** Mean bytes sent per member and query, excluding idle traffic. */
    bytesPerQuery: number
    /** Idle traffic. */
    idle: SimulatedLoad
  }
  /** The outer figures are those of killed processes, which peers notice by their closed connections. */
  crash: SimulatedDetection & {
    /** The figures of hosts that fall silent. These show the effect of the `failureDetector` options. */
    lostHost: SimulatedDetection
    /** Idle traffic. */
    idle: SimulatedLoad
  }
  join: {
    /**
     * Time from the first start until all members knew each other; `null` if they did not within a minute of
     * the last start.
     */
    fullViewsMs: number | null
    /** Time from the first start until all replicas were equal; `null` if they never were. */
    equalRootsMs: number | null
    /** Bytes that the seed had sent when the replicas became equal. */
    seedBytes: number
    /** Mean bytes that a member had sent when the replicas became equal. */
    bytesPerMember: number
    /** Idle traffic after the join. */
    idle: SimulatedLoad
  }
  partition: {
    /** Number of members on the smaller side. */
    cut: number
    /** Time from the split until each side had declared the other dead; `null` if one never did. */
    buriedMs: number | null
    /** Time from healing until all members knew each other; `null` if that took over a minute. */
    fullViewsMs: number | null
    /** Time from healing until all replicas were equal; `null` if they never were. */
    equalRootsMs: number | null
    /** Bytes that the busiest member sent from healing until the replicas were equal. */
    busiestMemberBytes: number
    /** The most bytes that any member sent in one second, including IP and UDP headers. */
    busiestSecondBytes: number
    /** Keys that some member lacked at the end. */
    keysLost: number
  }
}

/** The result of {@link simulate}. */
export interface Simulation<K extends SimulationKind = SimulationKind> {
  kind: K
  members: number
  seed: number
  loss: number
  /** Virtual time that passed, in milliseconds. */
  simulatedMs: number
  /** Number of simulated events, such as the arrival of a datagram. */
  steps: number
  figures: SimulationFigures[K]
  /** Violated protocol invariants and unmet expectations. Empty if the run succeeded. */
  failures: string[]
}

/**
 * Runs the real protocol on a simulated network in virtual time, on a separate thread.
 *
 * The result is plain JSON and depends only on the options. 1,000 members take seconds and a few hundred
 * megabytes.
 *
 * @throws `ERR_HEARSAY_OPTION` for an invalid option or `config`, or an `AbortError`.
 * @example
 * ```ts
 * import { simulate } from 'hearsay'
 *
 * const { figures } = await simulate({ members: 100, loss: 0.05, scenario: { kind: 'rumor' } })
 * console.log(figures.allMs.p99)
 * ```
 */
export async function simulate<K extends SimulationKind>(
  options: SimulateOptions<K>,
): Promise<Simulation<K>> {
  const { start, settings, signal } = checkSimulation(options)
  throwIfAborted(signal)
  const ended = Promise.withResolvers<string | null | undefined>()
  const native = callAddon(binding(), (addon) => addon.NativeSimulation.start(start, settings, ended.resolve))
  try {
    const figures = await untilAborted(ended.promise, signal)
    if (typeof figures === 'string') return JSON.parse(figures) as Simulation<K>
    throw new HearsayError('ERR_HEARSAY_INTERNAL', 'the simulation has failed')
  } finally {
    // Using `native` here also keeps it from being garbage collected while the simulation runs.
    native.stop()
  }
}
