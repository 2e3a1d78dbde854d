// One clock for the hosts and for hearsay, which moves only when a test advances it. Import this file before the
// library, which keeps the `performance.now` that it finds, and also the real timers that its members need.
import { mock } from 'node:test'

let elapsedMs = Math.ceil(performance.now())
performance.now = () => elapsedMs

/** Replaces the date and the timers that the hosts use. Returns the function that advances them. */
export function stopClock(): (ms: number) => number {
  mock.timers.enable({ apis: ['Date', 'setTimeout', 'setInterval'], now: Date.now() })
  return (ms) => {
    elapsedMs += ms
    // Within one long step, all due intervals would see the step's final date.
    for (let left = ms; left > 0; left -= 1_000) mock.timers.tick(Math.min(left, 1_000))
    return ms
  }
}

export const restoreClock = (): void => mock.timers.reset()
