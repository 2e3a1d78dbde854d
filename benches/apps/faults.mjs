// The faults of one process in `npm run bench -- apps`, and the calls that are timed beside them.
import { setTimeout as sleep } from 'node:timers/promises'
import { now } from '../processes.mjs'

/** Mean pause between two calls of one workload in one process. */
const GAP_MS = 100

/** @typedef {{ ms: number, hasFailed: boolean }} Sample */

/**
 * One cycle of each fault, which repeats while the calls are timed.
 *
 * @type {Record<string, (member: import('../../__test__/support/member-process.mjs').MemberProcess) => Promise<void>>}
 */
export const FAULTS = {
  // A stopped process closes no connection, like a host that has lost power.
  async 'lost host'({ child }) {
    child.kill('SIGSTOP')
    await sleep(1_000)
  },
  async 'blocked event loop'(member) {
    await member.call('block', 1_000)
    await sleep(250)
  },
  async 'throttled CPU'({ child }) {
    child.kill('SIGSTOP')
    await sleep(80)
    child.kill('SIGCONT')
    await sleep(20)
  },
}

/**
 * Starts calls for `ms`. No call waits for an earlier one, as with independent users.
 *
 * @param {() => Promise<unknown>} call
 * @param {number} ms
 * @returns {Promise<Sample[]>}
 */
export async function sampleCalls(call, ms) {
  const samples = []
  for (const end = now() + ms; now() < end; await sleep(2 * GAP_MS * Math.random())) {
    const start = now()
    const finish = (/** @type {boolean} */ hasFailed) => () => ({ ms: now() - start, hasFailed })
    samples.push(call().then(finish(false), finish(true)))
  }
  return Promise.all(samples)
}
