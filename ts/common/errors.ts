import { brandAcrossCopies } from './per-process.ts'
import { reasonOf, withReason } from './reasons.ts'
import { queueMicrotask } from './timers.ts'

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

// `scripts/build/generate.mjs` copies this table into the manual.
/**
 * The stable code of a {@link HearsayError}.
 *
 * | code | meaning | what to do |
 * |---|---|---|
 * | `ERR_HEARSAY_OPTION` | An option is invalid or unknown. The message starts with its path. | Correct the option. |
 * | `ERR_HEARSAY_ARGUMENT` | An argument is invalid. Methods of `state` and of counters also report invalid options with this code. | Correct the call. |
 * | `ERR_HEARSAY_ADDON` | The native addon cannot be loaded, or has a different version. | Reinstall on the target platform (docs/production/toolchains.md#building-for-a-container). |
 * | `ERR_HEARSAY_VERSION` | An integration does not support the installed version of its library. | Install a supported version (docs/production/toolchains.md#supported-library-versions). |
 * | `ERR_HEARSAY_BIND` | The address is in use, not local, or not permitted. Or it is loopback in a cluster of several machines. | Choose another port or address. |
 * | `ERR_HEARSAY_RESOLVE` | A name in `bind` or `advertise` does not resolve, or matches no interface. | Use an IP address, or fix DNS. |
 * | `ERR_HEARSAY_NAME` | Reserved. | An invalid `name` throws `ERR_HEARSAY_OPTION`. |
 * | `ERR_HEARSAY_NAME_CONFLICT` | Another live member has this name, or a roster has removed it. | Use unique names. For a roster, delete the member's data and call `forget`. |
 * | `ERR_HEARSAY_KEYS` | The encryption keys are unusable, or a rotation would lock out members. | Rotate in three rounds (docs/production/security.md#key-rotation). |
 * | `ERR_HEARSAY_KEY` | A state key, claim key or lock name is empty, too long or reserved. Or `spread` got an unknown key. | Choose another key. |
 * | `ERR_HEARSAY_VALUE` | An encoded value, payload or answer exceeds its size limit. For `lock`, an earlier holder wrote such a value. | Send a reference, or raise `limits.valueBytesMax` on all members. |
 * | `ERR_HEARSAY_TAGS` | The tags of a member or a cache value exceed their limits. | Put larger data in the shared state. |
 * | `ERR_HEARSAY_STORE_FULL` | The state has reached a limit, or memory is nearly exhausted. | Delete keys, or raise the limit (docs/production/troubleshooting.md#the-state-is-full). |
 * | `ERR_HEARSAY_QUOTA` | A write would exceed its namespace's `quota`. | Delete keys, or raise the quota. |
 * | `ERR_HEARSAY_STORAGE` | The storage directory is in use, read-only, full, damaged, or from another cluster. | Fix the cause that the message names. |
 * | `ERR_HEARSAY_OBSERVED` | `observe` is already watching 64 members. | Stop one observation. |
 * | `ERR_HEARSAY_CODEC` | A value or payload cannot be encoded or decoded. | Convert the property that the message names (docs/reference/api.md#values). |
 * | `ERR_HEARSAY_TOPIC` | A topic is empty, over 256 bytes, or in the format reserved for namespaces. | Choose another topic. |
 * | `ERR_HEARSAY_BUSY` | There are too many topics, queries, requests, messages, namespaces or waiting calls. | Reduce the load and retry. |
 * | `ERR_HEARSAY_UNKNOWN_MEMBER` | The member is unknown, has died or has left. | Choose another member. |
 * | `ERR_HEARSAY_NO_ANSWER` | A member has no responder for a request, or did not answer a query in time. | Call `respond` on that member. |
 * | `ERR_HEARSAY_RESPONDER` | The responder threw, or its answer could not be encoded. | Read the remote error in `cause`. |
 * | `ERR_HEARSAY_TIMEOUT` | The call did not finish within its timeout. | Check `mayHaveRun` before you retry. |
 * | `ERR_HEARSAY_NO_QUORUM` | A lock, claim or update timed out without a quorum. | Retry, or restore the quorum (docs/production/troubleshooting.md#no-lock-is-granted). |
 * | `ERR_HEARSAY_LOCK_LOST` | A lock was lost while its function ran, or before a fenced write. | Stop the work, because another member may hold the lock. |
 * | `ERR_HEARSAY_STOPPED` | The member has left or stopped. | If it stopped by itself, the message says why. |
 * | `ERR_HEARSAY_TIME` | A timestamp passed to a `PhiAccrualDetector` is not finite or goes backwards. | Use `performance.now()`. |
 * | `ERR_HEARSAY_SEED` | A seed does not resolve or answer, or rejects this member. For `leave`, confirmed writes are lost for that reason. | Check `seeds`, `keys` and `cluster` (docs/production/troubleshooting.md#a-node-cannot-join-the-cluster). |
 * | `ERR_HEARSAY_SYSTEM` | The operating system could not provide a thread, socket, file descriptor or random bytes, or hearsay was loaded under the mock timers of `node:test`. | Raise the process limits, or import hearsay first. |
 * | `ERR_HEARSAY_LOAD` | A cache's `load` failed in another process, or requested the key that it was loading. | Check that process's log. The next `get` retries. |
 * | `ERR_HEARSAY_INTERNAL` | A bug in hearsay stopped the member. | Report the bug, with the message. |
 */
export type HearsayErrorCode = (typeof CODES)[number]

const KNOWN_CODES: ReadonlySet<string> = new Set(CODES)

/**
 * The class of all hearsay errors. Match on `code`, because messages can change.
 *
 * @example
 * ```ts
 * import { HearsayError } from 'hearsay'
 *
 * try {
 *   await cluster.request('db-1', 'compact')
 * } catch (error) {
 *   if (!(error instanceof HearsayError) || error.mayHaveRun) throw error
 *   await cluster.request('db-2', 'compact')
 * }
 * ```
 */
export class HearsayError extends Error {
  override readonly name: string = 'HearsayError'
  /** The stable error code; see {@link HearsayErrorCode}. */
  readonly code: HearsayErrorCode
  readonly #mayHaveRun: boolean

  constructor(code: HearsayErrorCode, message: string, options?: { cause?: unknown; mayHaveRun?: boolean }) {
    super(message, options)
    this.code = code
    this.#mayHaveRun = options?.mayHaveRun ?? false
  }

  /**
   * Whether the failed call may have taken effect anyway, for example because only its answer was lost.
   *
   * After `request`, `query` or `send`, `false` means that the remote handler has not run and never will, so
   * a retry is safe. After `state.update`, it says whether the change may still take effect. It is `true` for
   * a timeout of `state.spread`, and `false` for all other errors.
   */
  get mayHaveRun(): boolean {
    return this.#mayHaveRun
  }
}

/** The error of an aborted call or loop. Its `cause` is the signal's reason. */
export class AbortError extends Error {
  override readonly name: string = 'AbortError'
  /** The same code as that of Node.js's own abort errors. */
  readonly code: string = 'ABORT_ERR'
  readonly #mayHaveRun: boolean

  constructor(reason?: unknown, mayHaveRun = false) {
    super('The operation was aborted', { cause: reason })
    this.#mayHaveRun = mayHaveRun
  }

  /** Whether the aborted call may have taken effect anyway. See {@link HearsayError.mayHaveRun}. */
  get mayHaveRun(): boolean {
    return this.#mayHaveRun
  }
}

// A process can contain several bundled copies of hearsay. Make `instanceof` recognize the errors of all
// copies.
brandAcrossCopies(HearsayError, 'HearsayError')
brandAcrossCopies(AbortError, 'AbortError')

/**
 * Whether a value is an `Error`, even one from another `vm` context. Some test runners give each file its own
 * context, in which the addon's errors fail `instanceof Error`. A proxy of an error passes only that test.
 */
export function isError(value: unknown): value is Error {
  return Error.isError(value) || value instanceof Error
}

/** The message of a thrown error; any other thrown value as text. Never throws. */
export function messageOf(thrown: unknown): string {
  try {
    return String(isError(thrown) ? thrown.message : thrown)
  } catch {
    // `String` throws for some values, such as an object without a prototype.
    return 'a value that cannot be converted to a string was thrown'
  }
}

/** The code of a {@link HearsayError}; empty for any other value. */
export const codeOf = (error: unknown): string => (error instanceof HearsayError ? error.code : '')

/**
 * Converts an addon error to a {@link HearsayError} with the same `code`. An unknown code becomes
 * `ERR_HEARSAY_INTERNAL`.
 */
export function fromNative(error: unknown): HearsayError {
  if (error instanceof HearsayError) return error
  const code = isError(error) && 'code' in error ? String(error.code) : ''
  const message = messageOf(error)
  return KNOWN_CODES.has(code)
    ? new HearsayError(code as HearsayErrorCode, message)
    : new HearsayError('ERR_HEARSAY_INTERNAL', message, { cause: error })
}

/** Calls the addon, and converts its errors to {@link HearsayError}s. */
export function callAddon<N, T>(native: N, act: (native: N) => T): T {
  try {
    return act(native)
  } catch (error) {
    throw fromNative(error)
  }
}

/**
 * Returns the result of `call`, or undefined if it throws. Typically used for calls on a cluster that may
 * have stopped.
 */
export function attempt<T>(call: () => T): T | undefined {
  try {
    return call()
  } catch {
    return undefined
  }
}

/**
 * Rethrows an error of user code as an uncaught exception, as Node.js does for listeners, without
 * interrupting the caller.
 */
export function throwLater(error: unknown): void {
  queueMicrotask(() => {
    throw error
  })
}

/**
 * Builds the error for calls on a stopped cluster. `why` becomes its cause, unless the member was stopped by
 * `leave` or `stop`.
 */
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
 * Copies a hearsay error, and gives the copy the current stack trace. An error that was created in a timer or
 * an event handler has no frames of the application. A copy made after an `await` shows the whole async call
 * chain.
 */
export function copyWithCurrentStack(error: unknown): unknown {
  let same: Error
  if (error instanceof AbortError) same = new AbortError(error.cause, error.mayHaveRun)
  else if (error instanceof HearsayError) {
    const { code, message, cause, mayHaveRun } = error
    same = new HearsayError(code, message, cause === undefined ? { mayHaveRun } : { cause, mayHaveRun })
  } else return error
  Error.captureStackTrace?.(same, copyWithCurrentStack)
  return withReason(same, reasonOf(error))
}

/** Awaits `promise`, and gives its error the stack of the awaiting code. */
export async function traced<T>(promise: Promise<T>): Promise<T> {
  try {
    return await promise
  } catch (error) {
    throw copyWithCurrentStack(error)
  }
}
