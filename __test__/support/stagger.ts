import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'

const SAMPLE_MS = 5
const UTILIZATION_MAX = 0.5

/**
 * Starts each concurrent test of this file only when the event loop has time to spare. ava would start them all
 * together, and on a busy machine they then block the loop until default timeouts expire.
 */
export function staggerTests(): void {
  let running = 0
  let turn = Promise.resolve()
  const admit = async (): Promise<void> => {
    while (running > 0) {
      const before = performance.eventLoopUtilization()
      await sleep(SAMPLE_MS)
      if (performance.eventLoopUtilization(before).utilization <= UTILIZATION_MAX) break
    }
    running++
  }
  test.beforeEach(() => {
    turn = turn.then(admit)
    return turn
  })
  test.afterEach.always(() => {
    running--
  })
}
