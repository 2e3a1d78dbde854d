import { types } from 'node:util'
import { offAbort, onAbort } from './abort.js'
import { queueMicrotask, sleep } from './timers.js'

const CODES = [
  'ERR_HEARSAY_OPTION',
  'ERR_HEARSAY_ARGUMENT',
  'ERR_HEARSAY_ADDON',
  'ERR_HEARSAY_VERSION',
  'ERR_HEARSAY_BIND',
  'ERR_HEARSAY_RESOLVE',
  'ERR_HEARSAY_NAME',
  'ERR_HEARSAY_NAME_CONFLICT',
  'ERR_HEARSAY_KEYS',
  'ERR_HEARSAY_KEY',
  'ERR_HEARSAY_VALUE',
  'ERR_HEARSAY_TAGS',
  'ERR_HEARSAY_STORE_FULL',
  'ERR_HEARSAY_QUOTA',
  'ERR_HEARSAY_STORAGE',
  'ERR_HEARSAY_OBSERVED',
  'ERR_HEARSAY_CODEC',
  'ERR_HEARSAY_TOPIC',
  'ERR_HEARSAY_BUSY',
  'ERR_HEARSAY_UNKNOWN_MEMBER',
  'ERR_HEARSAY_NO_ANSWER',
  'ERR_HEARSAY_RESPONDER',
  'ERR_HEARSAY_TIMEOUT',
  'ERR_HEARSAY_NO_QUORUM',
  'ERR_HEARSAY_LOCK_LOST',
  'ERR_HEARSAY_STOPPED',
  'ERR_HEARSAY_TIME',
  'ERR_HEARSAY_SEED',
  'ERR_HEARSAY_SYSTEM',
  'ERR_HEARSAY_LOAD',
  'ERR_HEARSAY_INTERNAL',
] as const

/**
 * Every code a {@link HearsayError} can carry, with what it means.
 *
 * | code | meaning |
 * |---|---|
 * | `ERR_HEARSAY_OPTION` | an option is wrong or unknown; the message begins with its path |
 * | `ERR_HEARSAY_ARGUMENT` | an argument of a call has the wrong type or form |
 * | `ERR_HEARSAY_ADDON` | the native addon cannot be loaded or is of another version |
 * | `ERR_HEARSAY_VERSION` | an entry such as `hearsay/next` does not support the installed version of the library that it serves |
 * | `ERR_HEARSAY_BIND` | the address to bind is in use by another program or cluster, not local, or not permitted |
 * | `ERR_HEARSAY_RESOLVE` | `bind` or `advertise` is a name that does not resolve |
 * | `ERR_HEARSAY_NAME` | no call gives it: a wrong `name` is `ERR_HEARSAY_OPTION` |
 * | `ERR_HEARSAY_NAME_CONFLICT` | another member lives under this name |
 * | `ERR_HEARSAY_KEYS` | the cluster keys cannot be used, or not be replaced in this way |
 * | `ERR_HEARSAY_KEY` | a key is empty, over `limits.keyBytesMax`, begins with U+0000, or (`spread`) was never seen |
 * | `ERR_HEARSAY_VALUE` | a value, payload or answer is over `limits.valueBytesMax` once encoded |
 * | `ERR_HEARSAY_TAGS` | tags are over 512 bytes once encoded |
 * | `ERR_HEARSAY_STORE_FULL` | the replica is at `limits.entriesMax` or `limits.storeBytesMax` |
 * | `ERR_HEARSAY_QUOTA` | a write would exceed the `quota` of its namespace |
 * | `ERR_HEARSAY_STORAGE` | the store on disk cannot be used: in use, read-only, full, damaged, of another version or cluster; the message has path and cause |
 * | `ERR_HEARSAY_OBSERVED` | too many members are observed |
 * | `ERR_HEARSAY_CODEC` | a value or payload cannot be encoded, or what came cannot be decoded |
 * | `ERR_HEARSAY_TOPIC` | a topic has not 1..256 bytes, or has the form of a namespace's |
 * | `ERR_HEARSAY_BUSY` | too many topics, queries, requests, sends, namespaces or waits at once; the message has the limit |
 * | `ERR_HEARSAY_UNKNOWN_MEMBER` | no member of this name is known, or it has died or left |
 * | `ERR_HEARSAY_NO_ANSWER` | a member has not answered a query in time (inside an answer), or has no responder for a request |
 * | `ERR_HEARSAY_RESPONDER` | a responder threw; its message is this error's, and `cause` also has its `name` and `code` |
 * | `ERR_HEARSAY_TIMEOUT` | what was waited for did not happen in time |
 * | `ERR_HEARSAY_NO_QUORUM` | no lock could be granted in all this time, because voters are missing; the message names them |
 * | `ERR_HEARSAY_LOCK_LOST` | a lock was lost while its function ran, or before a write that it fences; also the reason of the aborted `signal` |
 * | `ERR_HEARSAY_STOPPED` | the cluster has left or was stopped |
 * | `ERR_HEARSAY_TIME` | a time given to a failure detector is NaN, infinite or goes backwards |
 * | `ERR_HEARSAY_SEED` | a seed does not resolve or does not answer (only inside `seedFailed`) |
 * | `ERR_HEARSAY_SYSTEM` | the operating system refused a thread, a socket, a file descriptor or entropy |
 * | `ERR_HEARSAY_LOAD` | the `load` of a cache failed in another process, or asks for the key that it loads |
 * | `ERR_HEARSAY_INTERNAL` | a fault of hearsay itself |
 */
export type HearsayErrorCode = (typeof CODES)[number]

const KNOWN: ReadonlySet<string> = new Set(CODES)

/** The one error class of hearsay. Tell errors apart by `code`, never by the message. */
export class HearsayError extends Error {
  override readonly name: string = 'HearsayError'
  /** A stable code, see {@link HearsayErrorCode}. */
  readonly code: HearsayErrorCode
  readonly #mayHaveRun: boolean

  constructor(code: HearsayErrorCode, message: string, options?: { cause?: unknown; mayHaveRun?: boolean }) {
    super(message, options)
    this.code = code
    this.#mayHaveRun = options?.mayHaveRun ?? false
  }

  /**
   * Whether the responder or subscriber may have run although a request, a query or a message to one member failed, for example because its
   * answer was lost. If `false`, it has not run and never will for this call, so the call can safely be repeated, also at another member.
   * For `state.update` it says whether the change may still take effect, and it is `true` if `state.spread` timed out. `false` for all other errors.
   */
  get mayHaveRun(): boolean {
    return this.#mayHaveRun
  }
}

/** The error of an aborted wait or loop: `name` is `AbortError`, `cause` the signal's reason. */
export class AbortError extends Error {
  override readonly name: string = 'AbortError'
  /** The same code as that of Node.js's own abort errors. */
  readonly code: string = 'ABORT_ERR'
  readonly #mayHaveRun: boolean

  constructor(reason?: unknown, mayHaveRun = false) {
    super('The operation was aborted', { cause: reason })
    this.#mayHaveRun = mayHaveRun
  }

  /** As {@link HearsayError.mayHaveRun}. */
  get mayHaveRun(): boolean {
    return this.#mayHaveRun
  }
}

/**
 * Whether this is an error, of whatever realm: test runners that give each file a `vm` context have other globals there than the
 * addon, whose errors are then no `instanceof Error`.
 */
export function isError(value: unknown): value is Error {
  return types.isNativeError(value) || value instanceof Error
}

/** The message of a thrown error; any other thrown value as text. Never throws. */
export function messageOf(thrown: unknown): string {
  try {
    return String(isError(thrown) ? thrown.message : thrown)
  } catch {
    // For example an object without a prototype.
    return 'something that has no text was thrown'
  }
}

/** The code of a {@link HearsayError}; empty for any other. */
export const codeOf = (error: unknown): string => (error instanceof HearsayError ? error.code : '')

/** Turns an error of the addon into a {@link HearsayError} with the same `code`. One without a known code is `ERR_HEARSAY_INTERNAL`. */
export function fromNative(error: unknown): HearsayError {
  if (error instanceof HearsayError) return error
  const code = isError(error) && 'code' in error ? String(error.code) : ''
  const message = messageOf(error)
  return KNOWN.has(code)
    ? new HearsayError(code as HearsayErrorCode, message)
    : new HearsayError('ERR_HEARSAY_INTERNAL', message, { cause: error })
}

/** Calls the addon. What it throws becomes a {@link HearsayError}. */
export function callAddon<N, T>(native: N, act: (native: N) => T): T {
  try {
    return act(native)
  } catch (error) {
    throw fromNative(error)
  }
}

/** Returns the result of `call`, or undefined if it throws. Calls on a cluster or its addon throw once it has stopped. */
export function attempt<T>(call: () => T): T | undefined {
  try {
    return call()
  } catch {
    return undefined
  }
}

/** Rethrows an error of user code as an uncaught exception, as Node.js does for listeners, without interrupting the caller. */
export function throwLater(error: unknown): void {
  queueMicrotask(() => {
    throw error
  })
}

/** The error of calls on a stopped cluster. `why` is the cause if the cluster did not end by `leave` or `stop`. */
export function stoppedError(why?: Error, mayHaveRun = false): HearsayError {
  const text = 'the cluster is stopped'
  if (why === undefined || codeOf(why) === 'ERR_HEARSAY_STOPPED') {
    return new HearsayError('ERR_HEARSAY_STOPPED', text, { mayHaveRun })
  }
  return new HearsayError('ERR_HEARSAY_STOPPED', `${text}: ${why.message}`, { cause: why })
}

/** Throws an {@link AbortError} if the signal is aborted. */
export function throwIfAborted(signal: AbortSignal | undefined): void {
  if (signal?.aborted) throw new AbortError(signal.reason)
}

/**
 * Copies an error with the current stack. An error created in a timer or event has no user frames; recreated after an `await`, it has the
 * whole async call chain.
 */
export function retraced(error: unknown): unknown {
  let same: Error
  if (error instanceof AbortError) same = new AbortError(error.cause, error.mayHaveRun)
  else if (error instanceof HearsayError) {
    const { code, message, cause, mayHaveRun } = error
    same = new HearsayError(code, message, cause === undefined ? { mayHaveRun } : { cause, mayHaveRun })
  } else return error
  Error.captureStackTrace?.(same, retraced)
  return same
}

/** Awaits `promise`, and gives its error the stack of the awaiting code. */
export async function traced<T>(promise: Promise<T>): Promise<T> {
  try {
    return await promise
  } catch (error) {
    throw retraced(error)
  }
}

/** A promise with the functions that settle it. */
export interface Deferred<T> {
  readonly promise: Promise<T>
  resolve(value: T | PromiseLike<T>): void
  reject(error: unknown): void
}

/** `Promise.withResolvers`, which Node.js 20 lacks. */
export function deferred<T>(): Deferred<T> {
  let settle: Omit<Deferred<T>, 'promise'> | undefined
  const promise = new Promise<T>((resolve, reject) => {
    settle = { resolve, reject }
  })
  return { promise, ...(settle as Omit<Deferred<T>, 'promise'>) }
}

/** Awaits `promise` for at most `ms` milliseconds, then rejects with `ERR_HEARSAY_TIMEOUT`. The underlying work continues. */
export async function within<T>(promise: Promise<T>, ms: number | undefined, missing: string): Promise<T> {
  if (ms === undefined) return promise
  const settled = new AbortController()
  const late = sleep(ms, { signal: settled.signal }).then(() => {
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', `${missing} within ${ms} ms`)
  })
  try {
    return await Promise.race([promise, late])
  } finally {
    settled.abort()
  }
}

/** Awaits `promise`, or rejects with an {@link AbortError} if the signal is aborted first. The underlying work continues. */
export async function untilAborted<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (signal === undefined) return promise
  let abort = (): void => {}
  const aborted = new Promise<never>((_, reject) => {
    abort = () => reject(new AbortError(signal.reason))
    onAbort(signal, abort)
  })
  try {
    return await Promise.race([promise, aborted])
  } finally {
    offAbort(signal, abort)
  }
}
