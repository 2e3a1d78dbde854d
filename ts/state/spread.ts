import type { Acknowledged } from '../addon/pending.js'
import { object, only } from '../common/check.js'
import { HearsayError } from '../common/errors.js'
import { type Wait, type WaitOptions, waitShape } from '../common/wait.js'

/** Which version of a key `spread` waits for, and how many other members must have it. */
export interface SpreadOptions extends WaitOptions {
  /** How long to wait, in milliseconds. The default outlasts failure detection: twice `failureDetector.patienceMs` plus 10 s. */
  timeoutMs?: number | undefined
  /** As `set` returned it; default: the newest that this member knows, which may be a delete. */
  version?: string | undefined
  /** How many other members must have it. Unlike elsewhere, this member does not count, so {@link OthersOptions} is clearer. */
  members: number
}

/** The options of `spread` with the clearer name `others` instead of `members`. */
export interface OthersOptions extends Omit<SpreadOptions, 'members'> {
  /** How many other members must have the version. */
  others: number
}

const version = only<string>(
  'a version that `set` returned',
  (value) => typeof value === 'string' && /^[0-9a-f]{32}$/.test(value),
)

const spreadOptions = object({ ...waitShape, others: waitShape.members, version })

/** The checked options of `state.spread`. */
export interface Spread extends Omit<Wait, 'members'> {
  /** Undefined: all live members. */
  others: number | undefined
  version?: string
}

/** Checks the options of `state.spread`. */
export function checkSpread(options: unknown, call: string): Spread {
  const { members, others = members, ...rest } = spreadOptions(options ?? {}, call)
  return { ...rest, others }
}

/** @internal The error of a `spread` that has timed out. */
export function spreadTimedOut(
  key: string,
  timeoutMs: number,
  { count, of, missing }: Acknowledged,
): HearsayError {
  const why =
    missing.length > 0 ? `no acknowledgement from ${missing.join(', ')}` : 'no more members are alive'
  const text = `${count} of ${of} others confirmed '${key}' within ${timeoutMs} ms: ${why}`
  const state = 'The write was applied and will keep replicating; do not repeat it.'
  return new HearsayError('ERR_HEARSAY_TIMEOUT', `${text}. ${state}`, { mayHaveRun: true })
}
