import { codeOf } from '../common/errors.ts'
import { performance } from '../common/timers.ts'
import type { Waiters } from './ready.ts'

/** The longest that `start` waits beyond `joinTimeoutMs` for a state that is arriving. */
const WAIT_MAX_MS = 10_000
const POLL_INTERVAL_MS = 250
/** The transfer counts as stalled after this many polls without a page. A pause of the process costs only one. */
const IDLE_POLLS_MAX = 4

/** What {@link awaitArrivingState} needs of its cluster. */
export interface TransferHost {
  waiters: Pick<Waiters, 'until'>
  /** How many pages of the initial sync this member has received. */
  pagesReceived(): number
}

/**
 * Waits for an initial state transfer that has begun, because a key that has not arrived would look deleted.
 * Returns as soon as the transfer stalls: peers that wait for seeds or for more members have no state to send.
 */
export async function awaitArrivingState({ waiters, pagesReceived }: TransferHost): Promise<void> {
  const deadline = performance.now() + WAIT_MAX_MS
  const goal = { members: 1, ready: true, timeoutMs: POLL_INTERVAL_MS, signal: undefined }
  let pages = pagesReceived()
  let idlePolls = 0
  while (pages > 0 && idlePolls < IDLE_POLLS_MAX && performance.now() < deadline) {
    try {
      return await waiters.until(goal)
    } catch (error) {
      if (codeOf(error) !== 'ERR_HEARSAY_TIMEOUT') throw error
    }
    const pagesBefore = pages
    pages = pagesReceived()
    idlePolls = pages > pagesBefore ? 0 : idlePolls + 1
  }
}
