import { type Check, integer, object, only } from './check.js'

/** How long a call waits, and how to end it. */
export interface WaitOptions {
  /** How many milliseconds to wait at most; default 5,000, unless the call says otherwise. */
  timeoutMs?: number | undefined
  /** If it is aborted, the call rejects with an `AbortError`. */
  signal?: AbortSignal | undefined
}

/** Checks an `AbortSignal`. */
export const signal: Check<AbortSignal> = only('an AbortSignal', (value) => value instanceof AbortSignal)

/** Checks how long to wait. */
export const timeoutMs: Check<number> = integer(0, 2_147_483_647)

/** @internal The options of the calls that wait for a number of members. */
export const waitShape = { timeoutMs, signal, members: integer(1, 65_535) }

const waitForMembers = object(waitShape)
const wait = object({ timeoutMs, signal }, {}, { members: waitShape.members })

/** How long a loop over changes or events goes on, and how to end it. */
export interface LoopOptions {
  /** Ends the loop after this time, in milliseconds. Without it, the loop goes on until the cluster ends. */
  timeoutMs?: number | undefined
  /** Ends the loop with an `AbortError`. */
  signal?: AbortSignal | undefined
}

/** How long a call waits. */
export interface Wait {
  timeoutMs?: number
  signal?: AbortSignal
}

/**
 * Checks the options of a call that waits. `members` only causes a warning, because programs may pass one object to several calls. Other
 * options are refused.
 */
export function checkWait(options: unknown, call: string): Wait {
  return wait(options ?? {}, call)
}

/** Checks the options of a call that waits for a number of members. */
export function checkWaitForMembers(options: unknown, call: string): Wait & { members?: number } {
  return waitForMembers(options ?? {}, call)
}
