import { type Check, integer, object, only } from './check.ts'

/** Timeout and cancellation of an asynchronous call. */
export interface WaitOptions {
  /** Timeout in milliseconds. Default 5,000, unless the method documents another. */
  timeoutMs?: number | undefined
  /** Aborting this signal rejects the call with an `AbortError`. */
  signal?: AbortSignal | undefined
}

/** Validates that a value is an `AbortSignal`. */
export const signal: Check<AbortSignal> = only('an AbortSignal', (value) => value instanceof AbortSignal)

/** Validates a timeout in milliseconds. */
export const timeoutMs: Check<number> = integer(0, 2_147_483_647)

/** Validates a number of members. */
export const memberCount: Check<number> = integer(1, 65_535)

const waitForMembersOptions = object({ timeoutMs, signal, members: memberCount })
const waitOptions = object({ timeoutMs, signal })

/** Duration and cancellation of a loop over changes or events. */
export interface LoopOptions {
  /**
   * Finishes the loop without an error after this many milliseconds. Default: the loop runs until the member
   * stops.
   */
  timeoutMs?: number | undefined
  /** Aborting this signal makes the loop throw an `AbortError`. */
  signal?: AbortSignal | undefined
}

/** Validated {@link WaitOptions}. */
export interface Wait {
  timeoutMs?: number
  signal?: AbortSignal
}

/** Validates the `timeoutMs` and `signal` options of a call. Unknown options throw. */
export function checkWait(options: unknown, call: string): Wait {
  return waitOptions(options ?? {}, call)
}

/** Checks the options of a call that waits for a number of members. */
export function checkWaitForMembers(options: unknown, call: string): Wait & { members?: number } {
  return waitForMembersOptions(options ?? {}, call)
}
