import type { ProblemCode } from './problem-codes.ts'

export type { ProblemCode }

/** What is wrong with the seed function. */
export interface SeedTrouble {
  code: 'seeds-failing' | 'seeds-empty'
  /** Why the function failed; empty if it returned no seeds. */
  detail: string
  /** Whether this member knows no other member, and so depends on the function. */
  alone: boolean
}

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
