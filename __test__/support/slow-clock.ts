import type { ExecutionContext } from 'ava'
import { performance } from '../../ts/common/timers.ts'

/**
 * Slows the library's clock a hundredfold until the test ends, so that no deadline passes on it. Returns a function
 * that skips a minute. The test must be serial, because the whole file shares that clock.
 */
export function slowClock(t: ExecutionContext): () => void {
  const { now } = performance
  const start = now()
  let skippedMs = 0
  performance.now = () => start + skippedMs + (now() - start) / 100
  t.teardown(() => {
    performance.now = now
  })
  return () => {
    skippedMs += 60_000
  }
}

/** Advances the library's clock only from a timer until the test ends, so that it sees no stall. The test must be serial. */
export function tickingClock(t: ExecutionContext): void {
  const TICK_MS = 10
  const { now } = performance
  let time = now()
  const timer = setInterval(() => {
    time += TICK_MS
  }, TICK_MS)
  performance.now = () => time
  t.teardown(() => {
    clearInterval(timer)
    performance.now = now
  })
}
