import { AbortError, HearsayError } from '../common/errors.ts'
import type { Telemetry } from '../common/telemetry.ts'
import { clearInterval, epochMs, performance, setInterval } from '../common/timers.ts'
import { isInternal } from '../common/tracing.ts'
import { SPACES } from './watchers.ts'

/** A call that takes at least this long is listed. */
export const SLOW_CALL_MS = 100
/** Maximum finished calls in the list, which drops the oldest. As many pending calls are listed. */
const LISTED_CALLS_MAX = 64
/** How often waiting calls are sampled. A call that has waited long is sampled less often. */
const SAMPLE_INTERVAL_MS = 40
/** Maximum periods that a {@link Timeline} keeps. It drops the oldest. */
const PERIODS_MAX = 16
/** Maximum members that a slow call names. */
const NAMED_MEMBERS_MAX = 10

/** What a call was waiting for. docs/production/on-call.md explains each reason. */
export interface Awaited {
  readonly reason:
    | 'answer'
    | 'lock-holder'
    | 'lock-coordinator'
    | 'quorum'
    | 'room'
    | 'queue'
    | 'event-loop'
    | 'unknown'
  readonly members: readonly string[]
}

/** A call of `update` or `spread` that took at least {@link SLOW_CALL_MS}. */
export interface SlowCall {
  readonly operation: string
  /** Absent outside namespaces. */
  readonly namespace?: string
  readonly key: string
  /** When the call began, in milliseconds since the Unix epoch. */
  readonly at: number
  readonly durationMs: number
  /** `ok`, `pending`, or the code of the error. */
  readonly outcome: string
  /** What the call waited for longest: an {@link Awaited.reason}, and the members concerned. */
  readonly reason: string
  readonly waitedFor: readonly string[]
  /** The current round trip from the caller to the first of these members. Set only from 40 ms. */
  readonly roundTripMs?: number
  /** The number of calls for this key that finished together. The entry describes the slowest. */
  calls: number
}

/** @internal The recent periods of a wait, each with its cause. */
export class Timeline {
  readonly #periods: { from: number; to: number; id: string; awaited: Awaited }[] = []

  /** Adds a period. Unless it continues the previous one, it begins no earlier than `newFrom`. */
  add(from: number, to: number, awaited: Awaited, newFrom: number = from): void {
    const id = JSON.stringify(awaited)
    const last = this.#periods.at(-1)
    if (last?.id === id && last.to >= from) last.to = to
    else this.#periods.push({ from: Math.max(from, newFrom), to, id, awaited })
    if (this.#periods.length > PERIODS_MAX) this.#periods.shift()
  }

  /** The cause that took most of the time after `since`. */
  longest(since: number): { awaited: Awaited; ms: number } | undefined {
    const totals = new Map<string, { awaited: Awaited; ms: number }>()
    for (const { from, to, id, awaited } of this.#periods) {
      if (to > since) totals.set(id, { awaited, ms: (totals.get(id)?.ms ?? 0) + to - Math.max(from, since) })
    }
    return [...totals.values()].sort((a, b) => b.ms - a.ms)[0]
  }
}

/** @internal One `spread` call, or all pending `update` calls for one key. */
export interface TrackedWait {
  readonly operation: 'update' | 'spread'
  /** The key, with the prefix of its namespace. */
  readonly key: string
  /** What is awaited at this moment, if that is known. */
  readonly awaited: () => Awaited | undefined
  /** When the oldest of the calls began, by `performance.now()`. */
  startedAt: number
  sampledAt: number
  timeline: Timeline | undefined
}

/**
 * @internal Measures the calls of `update` and `spread`, and lists the slow ones. A timer samples what each
 * pending call is waiting for, so that fast calls pay nothing for it.
 */
export class SlowCalls {
  readonly #self: string
  readonly #telemetry: Telemetry
  readonly #waits = new Set<TrackedWait>()
  readonly #finished: SlowCall[] = []
  /** The periods in which the timer was overdue, because this process was blocked or paused. */
  readonly #stalls = new Timeline()
  #timer: NodeJS.Timeout | undefined
  #tickedAt = 0
  #stalledUntil = 0
  #listedAt = 0

  /** `self` is the name of this member. */
  constructor(self: string, telemetry: Telemetry) {
    this.#self = self
    this.#telemetry = telemetry
  }

  /** Samples a wait until {@link SlowCalls.untrack} is called. */
  track(operation: TrackedWait['operation'], key: string, awaited: TrackedWait['awaited']): TrackedWait {
    const now = performance.now()
    const wait = { operation, key, awaited, startedAt: now, sampledAt: now, timeline: undefined }
    this.#waits.add(wait)
    if (this.#timer === undefined) {
      this.#tickedAt = now
      this.#timer = setInterval(() => this.#sample(), SAMPLE_INTERVAL_MS).unref()
    }
    return wait
  }

  untrack(wait: TrackedWait): void {
    this.#waits.delete(wait)
  }

  /** Records a call that has just finished. `outcome` is `ok` or the code of its error. */
  record(wait: TrackedWait, startedAt: number, outcome: string): void {
    this.measure(wait.operation, wait.key, startedAt, outcome)
    const now = performance.now()
    if (now - startedAt < SLOW_CALL_MS) return
    const last = this.#finished.at(-1)
    const call = this.#describe(wait, startedAt, now, outcome)
    if (last !== undefined && now - this.#listedAt < SAMPLE_INTERVAL_MS && isSameCall(last, call)) {
      last.calls++
      return
    }
    this.#listedAt = now
    if (this.#finished.push(call) > LISTED_CALLS_MAX) this.#finished.shift()
  }

  /** Adds a call to the metrics only. */
  measure(operation: TrackedWait['operation'], key: string, startedAt: number, outcome: string): void {
    const namespace = namespaceOf(key)
    if (isInternal(namespace)) return
    const latencies = operation === 'update' ? this.#telemetry.updates : this.#telemetry.spreads
    latencies.record(namespace ?? '', outcome === 'ok' ? 'ok' : 'error', startedAt)
  }

  /** The recent slow calls, followed by the pending calls that are slow already. */
  list(): SlowCall[] {
    const now = performance.now()
    const pending = [...this.#waits].filter(({ startedAt }) => now - startedAt >= SLOW_CALL_MS)
    const describe = (wait: TrackedWait): SlowCall => this.#describe(wait, wait.startedAt, now, 'pending')
    return [...this.#finished, ...pending.slice(0, LISTED_CALLS_MAX).map(describe)]
  }

  #describe(wait: TrackedWait, startedAt: number, now: number, outcome: string): SlowCall {
    this.#recordStall(now)
    const durationMs = Math.round(now - startedAt)
    const stall = this.#stalls.longest(startedAt)
    const sampled = wait.timeline?.longest(startedAt)
    const cause = (stall?.ms ?? 0) > (sampled?.ms ?? 0) ? stall : sampled
    const namespace = namespaceOf(wait.key)
    return {
      operation: wait.operation,
      ...(namespace === undefined ? {} : { namespace }),
      key: namespace === undefined ? wait.key : wait.key.slice(SPACES.length + namespace.length + 1),
      at: epochMs() - durationMs,
      durationMs,
      outcome,
      reason: cause?.awaited.reason ?? 'unknown',
      waitedFor: cause?.awaited.members.slice(0, NAMED_MEMBERS_MAX) ?? [],
      calls: 1,
    }
  }

  #recordStall(now: number): void {
    if (now - this.#tickedAt < 2 * SAMPLE_INTERVAL_MS) return
    const from = this.#tickedAt + SAMPLE_INTERVAL_MS / 2
    this.#stalls.add(from, now, { reason: 'event-loop', members: [this.#self] })
    this.#stalledUntil = now
    this.#tickedAt = now
  }

  #sample(): void {
    const now = performance.now()
    this.#recordStall(now)
    this.#tickedAt = now
    for (const wait of this.#waits) {
      if (now - wait.sampledAt < Math.max(SAMPLE_INTERVAL_MS / 2, (now - wait.startedAt) / 8)) continue
      const awaited = wait.awaited()
      if (awaited !== undefined) {
        wait.timeline ??= new Timeline()
        // A stall of this process counts against another member only if that was awaited before it too.
        wait.timeline.add(wait.sampledAt, now, awaited, this.#stalledUntil)
      }
      wait.sampledAt = now
    }
    if (this.#waits.size > 0) return
    clearInterval(this.#timer)
    this.#timer = undefined
  }
}

const namespaceOf = (key: string): string | undefined =>
  key.startsWith(SPACES) ? key.slice(SPACES.length, key.indexOf('\0')) : undefined

const isSameCall = (a: SlowCall, b: SlowCall): boolean =>
  a.operation === b.operation && a.namespace === b.namespace && a.key === b.key && a.outcome === b.outcome

/** @internal The outcome of a call that rejected: a code of hearsay, or else `error`. */
export function outcomeOf(error: unknown): string {
  if (error instanceof AbortError) return 'aborted'
  return error instanceof HearsayError ? error.code : 'error'
}
