import type { Acknowledged } from '../addon/pending.ts'
import { object, only } from '../common/check.ts'
import { HearsayError } from '../common/errors.ts'
import { memberCount, signal, timeoutMs, type Wait, type WaitOptions } from '../common/wait.ts'
import type { Problem } from '../health/health.ts'
import type { CheckedFence } from './fence.ts'

/** Options of `state.spread`. */
export interface SpreadOptions extends WaitOptions {
  /**
   * Timeout in milliseconds. The default outlasts failure detection: twice `failureDetector.patienceMs` plus
   * 10 s, and more if other options or an overload delay the detection.
   */
  timeoutMs?: number | undefined
  /**
   * The version to wait for, as returned by `set`. Default: the newest version on this member, which may be a
   * delete.
   */
  version?: string | undefined
  /** How many other members must acknowledge the version. Default: all live members. */
  others?: number | undefined
}

const version = only<string>(
  'a version that `set` returned',
  (value) => typeof value === 'string' && /^[0-9a-f]{32}$/.test(value),
)

const spreadOptions = object({ timeoutMs, signal, others: memberCount, version }, { members: 'others?' })

/** @internal The checked options of `state.spread`. */
export interface Spread extends Wait {
  /** How many other members must acknowledge the write; undefined for all live members. */
  others: number | undefined
  version?: string
  /** The lock under which the version was written. A quorum of the voters must then have it too. */
  fence?: CheckedFence | undefined
}

/** @internal Checks the options of `state.spread`. */
export function checkSpread(options: unknown, call: string): Spread {
  return { others: undefined, ...spreadOptions(options ?? {}, call) }
}

const isOwnClockBehind = ({ code, severity, evidence }: Problem): boolean =>
  (code === 'clocks-differ' || (code === 'clock-off' && severity === 'error')) && Number(evidence.aheadMs) < 0

/** @internal The error of a `spread` that has timed out. `problems` are the member's current ones. */
export function spreadTimeoutError(
  key: string,
  timeoutMs: number,
  { count, of, missing }: Acknowledged,
  problems: readonly Problem[],
): HearsayError {
  const why =
    missing.length > 0 ? `no acknowledgement from ${missing.join(', ')}` : 'no more members are alive'
  const text = `replication of '${key}' timed out after ${timeoutMs} ms with ${count} of ${of} acknowledgements: ${why}`
  const clock = problems.find(isOwnClockBehind)
  const state =
    clock === undefined
      ? 'The write was applied and will keep replicating; do not repeat it.'
      : `The write may have lost to an earlier one, because ${clock.message}. Correct the clocks, then read the key again.`
  return new HearsayError('ERR_HEARSAY_TIMEOUT', `${text}. ${state}`, { mayHaveRun: true })
}

/** @internal The error of a write whose lock was lost before the write was confirmed. */
export function spreadLockLostError(key: string, fence: CheckedFence): HearsayError {
  const text = `replication of '${key}' is unconfirmed, and the lock '${fence.key}' is no longer held`
  const state = 'The write was applied and will keep replicating, but the next holder may not see it.'
  return new HearsayError('ERR_HEARSAY_LOCK_LOST', `${text}. ${state}`, { mayHaveRun: true })
}

/** @internal The error of `spread` for a key that this member does not know. */
export function unknownKeyError(key: string): HearsayError {
  const remedy = 'To delete a key that may not have arrived yet, use deleteAndSpread.'
  return new HearsayError('ERR_HEARSAY_KEY', `no write of '${key}' is known to this member. ${remedy}`)
}
