import { AsyncResource } from 'node:async_hooks'
import { offAbort, onAbort } from '../common/abort.ts'
import { beginWait, endWait } from '../common/alive.ts'
import { AbortError, codeOf, HearsayError, messageOf, throwIfAborted } from '../common/errors.ts'
import type { LimitReached } from '../common/reached-limits.ts'
import type { NoSchema, SchemaShape, ValueOf } from '../common/schema.ts'
import { after, performance, type Timer } from '../common/timers.ts'
import type { WaitOptions } from '../common/wait.ts'
import { blockedBaselineMs, blockedMs } from '../health/blocked.ts'
import type { HealthProbe } from '../internals.ts'
import type { CheckedFence, FenceOptions } from './fence.ts'
import type { Outcome, Round, Rounds } from './round.ts'
import { type Awaited, outcomeOf, type SlowCalls, type TrackedWait } from './slow-calls.ts'

/** Default of `timeoutMs`. */
const DEFAULT_TIMEOUT_MS = 30_000
/** Maximum `state.update` calls that one member has pending. */
const PENDING_CALLS_MAX = 65_536
/** Maximum keys that one member updates concurrently. Calls for other keys are queued. */
const CONCURRENT_KEYS_MAX = 256
/** `health()` reports a call that has waited this long, if the event loop was blocked for half of that time. */
const STALLED_MS = 10_000

const QUEUED: Awaited = { reason: 'queue', members: [] }

/** Options of `state.update`. */
export interface UpdateOptions extends WaitOptions, FenceOptions {
  /**
   * TTL in milliseconds if this call creates the key, 1 to 31,536,000,000,000, or `Infinity` for none. For an
   * existing key, see `keepTtl`.
   */
  ttlMs?: number | undefined
  /**
   * Whether an existing key keeps its expiry time. Default `true`.
   *
   * With `false`, the same atomic write replaces the expiry by `ttlMs`, or removes it if `ttlMs` is not set.
   */
  keepTtl?: boolean | undefined
  /** Timeout of the whole call in milliseconds, at least 1. Default 30,000, or more with a slower failure detector. */
  timeoutMs?: number | undefined
}

/**
 * The argument of the function passed to `state.update`: the key's value or `undefined`. Without a schema it
 * is `any`.
 */
export type CurrentValue<S extends SchemaShape, K extends string> =
  unknown extends ValueOf<S, K> ? NoSchema : ValueOf<S, K> | undefined

/** Return it from the function of `state.update` to delete the key. */
export const REMOVE: unique symbol = Symbol.for('hearsay remove')

/** What the function passed to `state.update` returns. It may return `undefined` only if the key has no value. */
export type NextValue<S extends SchemaShape, K extends string> = ValueOf<S, K> | typeof REMOVE | undefined

/** The value of a key after the function passed to `state.update` has returned `R`. */
export type UpdatedValue<R> = R extends symbol ? undefined : R

/** @internal One call of `state.update`, with checked arguments. */
export interface Update {
  /** How errors name the key, such as `'orders'`. */
  subject: string
  /** Runs the caller's function on the encoded value. Returns its result, and that result encoded. */
  apply(bytes: Buffer | undefined): { value: unknown; bytes: Buffer | undefined }
  ttlMs: number | undefined
  keepTtl: boolean
  timeoutMs: number | undefined
  signal: AbortSignal | undefined
  fence: CheckedFence | undefined
}

interface PendingUpdate {
  readonly update: Update
  readonly startedAt: number
  /** The value of `blockedBaselineMs()` at the start. */
  readonly blockedBeforeMs: number
  /**
   * The caller's async context. It is restored for the caller's function, which runs in a batch with others.
   */
  context: AsyncResource
  timer: Timer
  abort(): void
  resolve(value: unknown): void
  reject(error: unknown): void
  /**
   * What the caller's function returned or threw. The caller gets it only after the write is confirmed,
   * because the function may have seen a value that was not confirmed yet.
   */
  result: { value: unknown } | { thrown: unknown } | undefined
}

/** This member's pending `state.update` calls for one key. */
interface PerKeyQueue {
  /** The pending calls, in order of arrival. */
  calls: Set<PendingUpdate>
  /** Cancels the wait for the lock of the key. */
  locking?: AbortController | undefined
  round?: Round | undefined
  /** Whether the batch of calls in progress has written its result, or is about to. */
  mayHaveWritten: boolean
  readonly wait: TrackedWait
}

/**
 * @internal Queues the calls of `state.update` by key. The calls that wait for the same key run as one batch,
 * with one lock acquisition, one read and one write (`U2`).
 */
export class Updates {
  readonly #rounds: Rounds
  readonly #limitReached: LimitReached
  readonly #slowCalls: SlowCalls
  readonly #queues = new Map<string, PerKeyQueue>()
  /**
   * The queues that wait for their turn, with their keys. At most {@link CONCURRENT_KEYS_MAX} keys are
   * updated at a time.
   */
  readonly #waitingQueues = new Map<PerKeyQueue, string>()
  /** Controllers that were not aborted, for reuse, because creating one is slow. At most one per active key. */
  readonly #idleControllers: AbortController[] = []
  #activeKeyCount = 0
  #pendingCallCount = 0

  constructor(rounds: Rounds, limitReached: LimitReached, slowCalls: SlowCalls) {
    this.#slowCalls = slowCalls
    this.#rounds = rounds
    this.#limitReached = limitReached
  }

  /** See `State.update`. `key` includes the prefix of its namespace. */
  run(key: string, update: Update): Promise<unknown> {
    const { timeoutMs = Math.max(DEFAULT_TIMEOUT_MS, this.#rounds.detectionMs()), signal } = update
    throwIfAborted(signal)
    if (this.#pendingCallCount >= PENDING_CALLS_MAX) {
      this.#limitReached('pending updates', PENDING_CALLS_MAX)
      this.#slowCalls.measure('update', key, performance.now(), 'ERR_HEARSAY_BUSY')
      const text = `${update.subject} was not updated: ${PENDING_CALLS_MAX} updates of this member are pending`
      throw new HearsayError('ERR_HEARSAY_BUSY', text)
    }
    const queue = this.#queues.get(key) ?? this.#createQueue(key)
    return new Promise((resolve, reject) => {
      const fail = (error: Error): void => this.#settleCall(key, queue, call, { thrown: error })
      const call: PendingUpdate = {
        update,
        startedAt: performance.now(),
        blockedBeforeMs: blockedBaselineMs(),
        context: new AsyncResource('hearsay.update'),
        timer: after(timeoutMs, () => fail(this.#timeoutError(key, queue, call, timeoutMs))),
        abort: () => fail(new AbortError(signal?.reason, mayHaveRun(queue, call))),
        resolve,
        reject,
        result: undefined,
      }
      queue.calls.add(call)
      this.#pendingCallCount++
      beginWait()
      onAbort(signal, call.abort)
      this.#startWaitingQueues()
    })
  }

  /** Reports a call that cannot finish, because the key's lock is released while the event loop is blocked (`U9`). */
  readonly probe: HealthProbe = () => {
    const [now, totalMs] = [performance.now(), blockedMs()]
    for (const { calls } of this.#queues.values()) {
      const [oldest] = calls
      if (oldest === undefined) continue
      const facts = {
        waitedMs: Math.round(now - oldest.startedAt),
        blockedMs: totalMs - oldest.blockedBeforeMs,
      }
      if (facts.waitedMs >= STALLED_MS && 2 * facts.blockedMs >= facts.waitedMs)
        return { code: 'event-loop-blocked', detail: '', facts }
    }
    return undefined
  }

  #createQueue(key: string): PerKeyQueue {
    const wait = this.#slowCalls.track('update', key, () =>
      this.#waitingQueues.has(queue) ? QUEUED : this.#rounds.awaited(key, queue.round),
    )
    const queue: PerKeyQueue = { calls: new Set(), mayHaveWritten: false, wait }
    this.#queues.set(key, queue)
    this.#waitingQueues.set(queue, key)
    return queue
  }

  #startWaitingQueues(): void {
    for (const [queue, key] of this.#waitingQueues) {
      if (this.#activeKeyCount >= CONCURRENT_KEYS_MAX) return
      this.#waitingQueues.delete(queue)
      void this.#runBatch(key, queue)
    }
  }

  /**
   * Runs one batch of a key's calls. Remaining calls then wait behind those of other keys, so that a busy key
   * does not starve the rest.
   */
  async #runBatch(key: string, queue: PerKeyQueue): Promise<void> {
    this.#activeKeyCount++
    let batch: PendingUpdate[] | undefined
    try {
      const locking = this.#idleControllers.pop() ?? new AbortController()
      queue.locking = locking
      const round = await this.#rounds.begin(key, locking.signal)
      queue.locking = undefined
      if (!locking.signal.aborted) this.#idleControllers.push(locking)
      queue.round = round
      if (queue.calls.size === 0) return
      await round.prepare()
      const bytes = round.read()
      batch = nextBatch(queue)
      await this.#applyAndCommit(round, queue, batch, bytes)
      for (const call of batch) if (call.result !== undefined) this.#settleCall(key, queue, call, call.result)
    } catch (error) {
      // If the lock was lost before any caller's function ran, keep all calls queued for another attempt.
      const isRetried = batch === undefined && codeOf(error) === 'ERR_HEARSAY_LOCK_LOST'
      for (const call of isRetried ? [] : (batch ?? [...queue.calls])) {
        this.#settleCall(key, queue, call, {
          thrown: updateFailedError(call, error, mayHaveRun(queue, call)),
        })
      }
    } finally {
      queue.round?.end()
      queue.round = undefined
      queue.mayHaveWritten = false
      const [oldest] = queue.calls
      if (oldest !== undefined) {
        queue.wait.startedAt = oldest.startedAt
        this.#waitingQueues.set(queue, key)
      }
      this.#activeKeyCount--
      this.#startWaitingQueues()
    }
  }

  /**
   * Runs the callers' functions in order, writes the final value, and waits until all live members have it.
   */
  async #applyAndCommit(
    round: Round,
    queue: PerKeyQueue,
    batch: PendingUpdate[],
    read: Buffer | undefined,
  ): Promise<void> {
    const [first] = batch
    if (first === undefined) return
    this.#rounds.checkFence(first.update.fence)
    const outcome: Outcome = { bytes: read, ttlMs: 'kept' }
    queue.mayHaveWritten = true
    for (const call of batch) {
      if (!queue.calls.has(call)) continue
      try {
        const { value, bytes } = call.context.runInAsyncScope(call.update.apply, undefined, outcome.bytes)
        // Discard the result if the caller's function aborted its own `update` call.
        if (!queue.calls.has(call)) continue
        if (outcome.bytes === undefined || !call.update.keepTtl) outcome.ttlMs = call.update.ttlMs
        outcome.bytes = bytes
        call.result = { value }
      } catch (thrown) {
        call.result = { thrown }
      }
    }
    try {
      await round.commit(outcome, first.update.fence)
    } finally {
      queue.mayHaveWritten = round.hasWritten
    }
  }

  #settleCall(
    key: string,
    queue: PerKeyQueue,
    call: PendingUpdate,
    result: NonNullable<PendingUpdate['result']>,
  ): void {
    if (!queue.calls.delete(call)) return
    this.#pendingCallCount--
    endWait()
    call.timer.cancel()
    offAbort(call.update.signal, call.abort)
    this.#slowCalls.record(queue.wait, call.startedAt, 'value' in result ? 'ok' : outcomeOf(result.thrown))
    if ('value' in result) call.resolve(result.value)
    else call.reject(result.thrown)
    if (queue.calls.size > 0) return
    this.#slowCalls.untrack(queue.wait)
    this.#queues.delete(key)
    this.#waitingQueues.delete(queue)
    queue.locking?.abort()
    queue.round?.end()
  }

  #timeoutError(key: string, queue: PerKeyQueue, call: PendingUpdate, timeoutMs: number): HearsayError {
    const { code, text } = this.#rounds.explainTimeout(key, queue.round)
    const cause = new HearsayError(code, `timed out after ${timeoutMs} ms: ${text}`)
    return updateFailedError(call, cause, mayHaveRun(queue, call))
  }
}

/**
 * Returns the calls at the front of a queue that have the same `lock` option. A batch is committed as one
 * write, which only one lock can fence.
 */
function nextBatch(queue: PerKeyQueue): PendingUpdate[] {
  const batch: PendingUpdate[] = []
  for (const call of queue.calls) {
    if (batch.length > 0 && call.update.fence?.request !== batch[0]?.update.fence?.request) break
    batch.push(call)
  }
  return batch
}

function mayHaveRun(queue: PerKeyQueue, call: PendingUpdate): boolean {
  return queue.mayHaveWritten && call.result !== undefined && 'value' in call.result
}

function updateFailedError(call: PendingUpdate, error: unknown, mayHaveRun: boolean): HearsayError {
  const code = error instanceof HearsayError ? error.code : 'ERR_HEARSAY_INTERNAL'
  const state = mayHaveRun
    ? 'The change may still take effect; do not repeat it unless it is idempotent'
    : 'Nothing was changed'
  const text = `update of ${call.update.subject} failed: ${messageOf(error)}. ${state}.`
  return new HearsayError(code, text, { cause: error, mayHaveRun })
}
