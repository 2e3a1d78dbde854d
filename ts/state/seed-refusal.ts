import { HearsayError, throwIfAborted } from '../common/errors.ts'
import { reasonOf } from '../common/reasons.ts'
import { performance, sleep } from '../common/timers.ts'
import type { Problem, ProblemCode } from '../health/health.ts'

/** The longest that a member's writes wait, in total, to learn why its seeds are silent. It usually takes 2 s. */
const DIAGNOSIS_MAX_MS = 10_000
const POLL_INTERVAL_MS = 100

const REFUSALS: ReadonlySet<ProblemCode> = new Set([
  'key-differs',
  'key-missing-here',
  'key-missing-there',
  'label-differs',
])

/** As a warning, these codes report a stranger's packets, not a seed. */
const isRefusal = ({ code, severity }: Problem): boolean => severity === 'error' && REFUSALS.has(code)

/** The addon sets `waits` if this member is alone and is not one of its own seeds. */
const isBeyondLoopback = (problem: Problem): boolean =>
  reasonOf(problem)?.is === 'beyond-loopback' && problem.evidence.waits !== undefined

const isUndiagnosed = ({ code, evidence }: Problem): boolean =>
  code === 'seed-silent' && evidence.detail === undefined

/** @internal What {@link SeedRefusal} needs from its cluster. */
export interface SeedRefusalHost {
  problems(): readonly Problem[]
  /** Whether this member is still looking for its cluster, as opposed to having lost its peers. */
  isJoining(): boolean
}

/** @internal Tells a member whose seeds refuse it from the first member of a cluster, which is alone too. */
export class SeedRefusal {
  readonly #host: SeedRefusalHost
  #diagnosisDeadline: number | undefined

  constructor(host: SeedRefusalHost) {
    this.#host = host
  }

  /**
   * Throws `ERR_HEARSAY_SEED` for the write of `key` if a seed refuses this member's encryption keys or label,
   * or is out of reach from loopback.
   *
   * Waits at most `timeoutMs` for the diagnosis of silent seeds, and resolves with whether it has waited.
   */
  async check(key: string, timeoutMs: number, signal: AbortSignal | undefined): Promise<boolean> {
    const callDeadline = performance.now() + timeoutMs
    for (let hasWaited = false; ; hasWaited = true) {
      const problems = this.#host.problems()
      const refusal = problems.find(isRefusal) ?? problems.find(isBeyondLoopback)
      if (refusal !== undefined) {
        const text = `the write of '${key}' was applied locally, but cannot reach the cluster: ${refusal.message}. ${refusal.remedy}`
        throw new HearsayError('ERR_HEARSAY_SEED', text, { mayHaveRun: true })
      }
      if (!problems.some(isUndiagnosed) || !this.#host.isJoining()) return hasWaited
      this.#diagnosisDeadline ??= performance.now() + DIAGNOSIS_MAX_MS
      if (performance.now() >= Math.min(this.#diagnosisDeadline, callDeadline)) return hasWaited
      await sleep(POLL_INTERVAL_MS)
      throwIfAborted(signal)
    }
  }
}
