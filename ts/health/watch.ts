import { readHealth } from '../addon/packed.ts'
import type { Finding } from '../addon/reader.ts'
import { attempt } from '../common/errors.ts'
import { FALLBACK_EFFECTS } from '../common/fallbacks.ts'
import { after, clearInterval, performance, setInterval, type Timer } from '../common/timers.ts'
import { fallbacksOf, internalsOf, responsivenessOf } from '../internals.ts'
import type { NativeCluster } from '../native.ts'
import type { Failures } from './failures.ts'
import type { Health, Problem, ProblemCode, SeedTrouble } from './health.ts'
import { probeFindings } from './probes.ts'
import { toProblem } from './problem-texts.ts'

/** Maximum failing leader tasks and responders that `health()` lists as problems. */
const REPORTED_CALLBACKS_MAX = 8
/** Another member's blocked event loop is reported once it has lasted this long, for at most this many members. */
const BLOCKED_MEMBER_MIN_MS = 2_000
const REPORTED_BLOCKED_MEMBERS_MAX = 8
/** How long lost messages are reported after the last loss. */
const LOST_MESSAGES_TTL_MS = 300_000

/**
 * How often the addon is polled for health problems. It normally reports them with an event, but cannot if
 * its own thread is stuck.
 */
const POLL_INTERVAL_MS = 10_000
/** Delay of the extra health check that follows a failure in user code or a pause of the process. */
const RECHECK_DELAY_MS = 1_000
/** If the timer of the periodic health check fires this late, the process is assumed to have been paused. */
const PAUSE_THRESHOLD_MS = 100

/** Problems that are normal until the first attempt to join has finished. */
const JOINING_PROBLEMS: ReadonlySet<ProblemCode> = new Set([
  'awaiting-members',
  'no-lock-quorum',
  'seed-silent',
  'seed-unresolved',
])

/**
 * Default fields for a problem that is detected in TypeScript. With `own: false`, its severity is `warning`.
 */
const WARNING_DEFAULTS = { own: false, member: '', address: '', detail: '', facts: {} } as const

/** Builds a problem of severity `error` that was detected in TypeScript, not by the addon. */
const errorProblem = (code: ProblemCode, detail: string): Problem =>
  toProblem({ ...WARNING_DEFAULTS, code, own: true, detail })

/** The health of a member that is leaving or has stopped. */
function notRunningHealth(phase: string): Health {
  const problems = [errorProblem('not-running', phase)]
  const reasons = problems.map(({ message }) => message)
  return { healthy: false, reasons, live: phase === 'leaving', ready: false, problems }
}

/** Identifies a problem regardless of its measurements, so that an ongoing one is reported only once. */
const problemKey = ({ code, severity, member, evidence }: Problem): string =>
  [
    code,
    severity,
    member,
    // A clock can be ahead, be behind, or have left timestamps in the future.
    code === 'clock-off' ? Math.sign(Number(evidence.aheadMs)) : '',
    code === 'degraded' ? evidence.feature : '',
    code === 'work-failing' ? `${evidence.kind} ${evidence.name}` : '',
    ['quota-reached', 'limit-reached', 'limiter-full', 'counters-stalled'].includes(code)
      ? evidence.detail
      : '',
  ].join(' ')

/** What {@link HealthWatch} needs of its cluster. */
export interface HealthHost {
  /** The addon's handle; undefined unless the member is running. */
  native(): NativeCluster | undefined
  /** The member's phase, such as `leaving` or `stopped`. */
  phase(): string
  /** Why writes to disk currently fail; empty if they succeed. */
  storageFailure(): string
  seedTrouble(): SeedTrouble | undefined
  /** Emits the event `toProblem`. */
  began(problem: Problem): void
  /** Emits the event `problemEnded`. */
  ended(problem: Problem): void
}

/** Evaluates a member's health, and emits one event when a problem begins and one when it is resolved. */
export class HealthWatch {
  readonly #host: HealthHost
  readonly #failures: Failures
  readonly #cluster: object
  readonly #timer: NodeJS.Timeout
  #recheckTimer: Timer | undefined
  #isStarting = true
  #reportedProblems = new Map<string, Problem>()
  #lostMessages = { count: 0, at: Number.NEGATIVE_INFINITY }

  constructor(cluster: object, failures: Failures, host: HealthHost) {
    this.#host = host
    this.#failures = failures
    this.#cluster = cluster
    // The check is deferred, so that listeners do not run inside the call that reached the limit.
    internalsOf(cluster).reachedLimits.onReached = () => this.checkSoon()
    let due = performance.now() + POLL_INTERVAL_MS
    this.#timer = setInterval(() => {
      const late = performance.now() - due
      due = performance.now() + POLL_INTERVAL_MS
      // After a pause, such as a suspend or Ctrl-Z, give the native thread time to catch up. It would
      // otherwise appear stuck and isolated.
      if (late > PAUSE_THRESHOLD_MS) this.checkSoon()
      else this.update()
    }, POLL_INTERVAL_MS).unref()
  }

  now(): Health {
    const native = this.#host.native()
    if (native === undefined) return notRunningHealth(this.#host.phase())
    // Reading the health throws if the native thread has exited but its `stopped` event has not arrived yet.
    return attempt(() => this.#evaluateHealth(native)) ?? notRunningHealth('stopped')
  }

  /**
   * Collects the current problems from the addon and from TypeScript. Throws if the native thread has exited.
   */
  #evaluateHealth(native: NativeCluster): Health {
    const { live, joined, findings } = readHealth(native.health())
    const problems = [...findings, ...probeFindings(this.#cluster), ...this.#deliveryFindings()].map(
      toProblem,
    )
    for (const { name, max } of internalsOf(this.#cluster).reachedLimits.recent()) {
      const code = 'limit-reached'
      // The addon enforces some of these limits too.
      if (findings.some((found) => found.code === code && found.detail === name)) continue
      problems.push(toProblem({ ...WARNING_DEFAULTS, code, detail: name, facts: { max } }))
    }
    const failure = this.#host.storageFailure()
    if (failure !== '') problems.push(errorProblem('storage-failing', failure))
    const seedTrouble = this.#host.seedTrouble()
    if (seedTrouble !== undefined) {
      const { code, detail, alone } = seedTrouble
      const isOwn = alone && code === 'seeds-failing'
      problems.push(toProblem({ ...WARNING_DEFAULTS, code, own: isOwn, detail }))
    }
    for (const { kind, name, recentCount, lastAt, lastError } of this.#failures
      .recent()
      .slice(0, REPORTED_CALLBACKS_MAX)) {
      const detail = `the ${kind} of '${name}' fails repeatedly: ${lastError}`
      const found = { ...WARNING_DEFAULTS, code: 'work-failing', detail, facts: { failures: recentCount } }
      const evidence = { kind, name, failures: recentCount, lastAt, lastError }
      problems.push({ ...toProblem(found), evidence })
    }
    for (const { feature, count, member } of fallbacksOf(this.#cluster).persistent()) {
      const detail = FALLBACK_EFFECTS[feature] + (member === undefined ? '' : ` (last waited for ${member})`)
      const evidence = { feature, fallbacks: count, ...(member === undefined ? {} : { lastMember: member }) }
      problems.push({ ...toProblem({ ...WARNING_DEFAULTS, code: 'degraded', detail }), evidence })
    }
    const reasons = problems.filter(({ severity }) => severity === 'error').map(({ message }) => message)
    // A rolling replacement of disks must wait for this member's copy. The members that have their data stay ready.
    const lacksData = problems.some(
      ({ code, evidence }) => code === 'roster-copy-lost' && evidence.self === 1,
    )
    return { healthy: reasons.length === 0, reasons, live, ready: live && joined && !lacksData, problems }
  }

  /** Finds the members with a blocked event loop, and recently lost messages. */
  #deliveryFindings(): Finding[] {
    const found = [...responsivenessOf(this.#cluster).reports()]
      .filter(([, { forMs }]) => forMs >= BLOCKED_MEMBER_MIN_MS)
      .slice(0, REPORTED_BLOCKED_MEMBERS_MAX)
      .map(([member, { forMs }]): Finding => {
        return { ...WARNING_DEFAULTS, code: 'member-blocked', member, facts: { blockedMs: forMs } }
      })
    const { count, at } = this.#lostMessages
    const agoMs = Math.round(performance.now() - at)
    if (agoMs < LOST_MESSAGES_TTL_MS)
      found.push({ ...WARNING_DEFAULTS, code: 'messages-lost', facts: { messages: count, agoMs } })
    return found
  }

  /** Reports broadcasts and direct messages that this member's subscribers will never get. */
  recordLostMessages(count: number): void {
    const [before, at] = [this.#lostMessages, performance.now()]
    this.#lostMessages = { count: count + (at - before.at < LOST_MESSAGES_TTL_MS ? before.count : 0), at }
    this.checkSoon()
  }

  /** Schedules a health check, for changes that the addon does not report, such as a failed callback. */
  checkSoon(): void {
    this.#recheckTimer ??= after(RECHECK_DELAY_MS, () => {
      this.#recheckTimer = undefined
      this.update()
    }).unref()
  }

  /** Reports the problems that remain after the first attempt to join. */
  started(): void {
    this.#isStarting = false
    this.update()
  }

  /** Stops the periodic checks. */
  end(): void {
    clearInterval(this.#timer)
    this.#recheckTimer?.cancel()
  }

  /** Emits the problems that have begun or been resolved since the last call. */
  update(): void {
    const native = this.#host.native()
    if (native === undefined) return
    const health = attempt(() => this.#evaluateHealth(native))
    // The member is stopping.
    if (health === undefined) return
    const before = this.#reportedProblems
    this.#reportedProblems = new Map()
    const begun: Problem[] = []
    for (const problem of health.problems) {
      // Do not report a silent seed while the addon is still diagnosing it, since a more specific problem may
      // follow.
      if (problem.code === 'seed-silent' && problem.evidence.detail === undefined) continue
      if (this.#isStarting && JOINING_PROBLEMS.has(problem.code)) continue
      const key = problemKey(problem)
      if (!before.delete(key) && !this.#reportedProblems.has(key)) begun.push(problem)
      this.#reportedProblems.set(key, problem)
    }
    // Emit the resolved problems before the new ones. When a warning turns into an error with the same code,
    // a listener that tracks problems by code would otherwise drop the error.
    for (const problem of before.values()) this.#host.ended(problem)
    for (const problem of begun) this.#host.began(problem)
  }
}
