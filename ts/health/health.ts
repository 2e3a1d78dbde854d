/** What is wrong with the seed function. */
export interface SeedTrouble {
  code: 'seeds-failing' | 'seeds-empty'
  /** Why the function failed; empty if it returned no seeds. */
  detail: string
  /** Whether this member knows no other member, and so depends on the function. */
  alone: boolean
}

/** The stable code of a {@link Problem}. The manual lists their meanings (docs/reference/problems.md). */
export type ProblemCode =
  | 'not-running'
  | 'stuck'
  | 'isolated'
  | 'seed-silent'
  | 'seed-unresolved'
  | 'seed-loops'
  | 'awaiting-members'
  | 'seeds-failing'
  | 'seeds-empty'
  | 'udp-closed'
  | 'tcp-closed'
  | 'tcp-unreachable'
  | 'member-unreachable'
  | 'idle-connections'
  | 'out-of-descriptors'
  | 'limit-reached'
  | 'key-differs'
  | 'key-missing-here'
  | 'key-missing-there'
  | 'label-differs'
  | 'clock-off'
  | 'clocks-differ'
  | 'member-dead'
  | 'member-blocked'
  | 'roster-member-missing'
  | 'messages-lost'
  | 'work-failing'
  | 'degraded'
  | 'memory-low'
  | 'overload'
  | 'event-loop-blocked'
  | 'state-differs'
  | 'store-filling'
  | 'state-behind'
  | 'store-full'
  | 'writes-refused'
  | 'quota-reached'
  | 'limiter-full'
  | 'counters-stalled'
  | 'jobs-stopped'
  | 'members-full'
  | 'no-lock-quorum'
  | 'quorum-at-risk'
  | 'voters-without-storage'
  | 'only-seed'
  | 'profiles-differ'
  | 'deployment-size-exceeded'
  | 'high-latency'
  | 'detection-delayed'
  | 'state-incomplete'
  | 'locks-not-bootstrapped'
  | 'lock-groups-merged'
  | 'entries-discarded'
  | 'deletes-unverified'
  | 'updates-waiting'
  | 'updates-lost'
  | 'update-value-missing'
  | 'exit-refuted'
  | 'storage-failing'

/** A health problem of this member or its environment. */
export interface Problem {
  /** The kind of problem. Match on the code, because messages can change. */
  code: ProblemCode
  /**
   * `error` if the problem makes this member unhealthy. `warning` if it concerns another member or an unknown
   * sender.
   */
  severity: 'error' | 'warning'
  /** A description of the problem. */
  message: string
  /** The recommended action. */
  remedy: string
  /** The name of the other member involved, if any. */
  member?: string
  /** The address involved, if any: `ip:port`, or a seed as configured. */
  address?: string
  /** The measurements and details behind the problem. */
  evidence: Record<string, number | string>
}

/** The result of `cluster.health`. */
export interface Health {
  /** Whether this member has no problem of severity `error`. */
  healthy: boolean
  /** The messages of the problems that make this member unhealthy. */
  reasons: string[]
  /** For a liveness probe: `false` if only a restart helps. Unreachable members do not affect it. */
  live: boolean
  /**
   * For a readiness probe: whether this member should receive traffic (docs/production/health.md#readiness). A partition
   * does not affect it.
   */
  ready: boolean
  /** All current problems, including warnings. */
  problems: Problem[]
}
