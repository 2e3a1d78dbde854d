import { availableParallelism, loadavg } from 'node:os'
import { performance } from 'node:perf_hooks'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { gate } from './gate.ts'

const SAMPLE_MS = 5
const UTILIZATION_MAX = 0.5
/** A machine is overloaded above this load average per core. The tiers alone stay below it. */
const LOAD_PER_CORE_MAX = 4
/** The members of all tests share one native thread. If it gets too little CPU time, they lose their leases. */
const TESTS_WHILE_OVERLOADED = 3

const isOverloaded = (): boolean => (loadavg()[0] ?? 0) > LOAD_PER_CORE_MAX * availableParallelism()

/**
 * Starts each concurrent test of this file only when the event loop and the machine have time to spare. ava would
 * start them all together, and on a busy machine they then starve each other until timeouts expire.
 */
export function staggerTests(): void {
  let running = 0
  let finished = gate()
  let turn = Promise.resolve()
  const admit = async (): Promise<void> => {
    while (running >= TESTS_WHILE_OVERLOADED && isOverloaded()) await finished.opened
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
    finished.open()
    finished = gate()
  })
}
