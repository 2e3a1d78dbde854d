import { type ELDHistogram, eventLoopUtilization, monitorEventLoopDelay } from 'node:perf_hooks'
import { clearTimeout, performance, setImmediate, setTimeout } from '../common/timers.ts'

// Measures how long this thread's event loop is blocked, from how late a timer fires. A busy loop is measured
// with a JavaScript timer. An idle loop uses the native timer of `monitorEventLoopDelay`, which costs a fifth
// as much.

/** The event loop counts as blocked if a timer fires more than this late. */
const BLOCKED_THRESHOLD_MS = 100
/** Time between two measurements while the loop is busy. */
const BUSY_INTERVAL_MS = 250
/** Period of the native timer of `monitorEventLoopDelay`, which detects blocking while the loop is idle. */
const IDLE_RESOLUTION_MS = 1_000
/** Time between two measurements while the loop is idle. */
const IDLE_INTERVAL_MS = 10_000
/** The loop counts as idle if its utilization is below this fraction. */
const IDLE_UTILIZATION_MAX = 0.1

/** What the event loop did between two measurements, in milliseconds. */
interface Period {
  readonly passedMs: number
  readonly activeMs: number
  /** The longest time between two ticks of the native timer; 0 if that is too short for a block. */
  readonly longestTickMs: number
}

/** For how long the loop was blocked in a period that began while it was busy. */
function blockedWhileBusy({ passedMs }: Period): number {
  return lateness(passedMs, BUSY_INTERVAL_MS)
}

/** For how long the loop was blocked in a period that began while it was idle. */
function blockedWhileIdle({ passedMs, activeMs, longestTickMs }: Period): number {
  return Math.min(activeMs, Math.max(longestTickMs, lateness(passedMs, IDLE_INTERVAL_MS)))
}

/** How late a timer was; 0 if that is too little for a block. */
function lateness(passedMs: number, intervalMs: number): number {
  const overdueMs = passedMs - intervalMs
  return overdueMs > BLOCKED_THRESHOLD_MS ? overdueMs : 0
}

/** Adds up the time for which this thread's event loop is blocked, between `start` and `stop`. */
class LoopMonitor {
  /** The times between two ticks of the native timer, in nanoseconds. */
  readonly #ticks: ELDHistogram = monitorEventLoopDelay({ resolution: IDLE_RESOLUTION_MS })
  /** The timer of the next measurement; undefined while the monitor is stopped. */
  #timer: NodeJS.Timeout | undefined
  #isIdle = false
  /** The time of the last measurement, and the loop's total active time at that point. */
  #last = { at: 0, activeMs: 0 }
  #totalMs = 0

  start(): void {
    this.#ticks.enable()
    this.#isIdle = false
    this.#last.at = performance.now()
    this.#measure()
  }

  stop(): void {
    clearTimeout(this.#timer)
    this.#timer = undefined
    this.#ticks.disable()
  }

  blockedMs(): number {
    // While the loop is idle, measurements are rare, so take one now if the native timer has recorded a delay.
    // Measuring before the timer has recorded it would lose that delay.
    const isDue = this.#isIdle && this.#longestTickMs() > 0
    if (isDue && this.#timer !== undefined) this.#measure()
    return Math.round(this.#totalMs)
  }

  /** The longest block that may have happened since the last measurement. */
  unmeasuredMs(): number {
    const ms = this.#isIdle
      ? eventLoopUtilization().active - this.#last.activeMs
      : performance.now() - this.#last.at - BUSY_INTERVAL_MS
    return Math.max(0, Math.round(ms))
  }

  #measure(): void {
    const period = this.#endPeriod()
    this.#totalMs += this.#isIdle ? blockedWhileIdle(period) : blockedWhileBusy(period)
    this.#isIdle = this.#isIdleAfter(period)
    this.#schedule()
  }

  #endPeriod(): Period {
    const before = this.#last
    this.#last = { at: performance.now(), activeMs: eventLoopUtilization().active }
    const longestTickMs = this.#longestTickMs()
    if (longestTickMs > 0) this.#ticks.reset()
    return {
      passedMs: this.#last.at - before.at,
      activeMs: this.#last.activeMs - before.activeMs,
      longestTickMs,
    }
  }

  #isIdleAfter({ passedMs, activeMs }: Period): boolean {
    // The histogram misses the first tick after a start or reset, so rely on it only once it has a sample.
    if (this.#ticks.count === 0) return false
    // Bun and Deno report no active time.
    if (this.#last.activeMs === 0) return false
    if (passedMs < BUSY_INTERVAL_MS) return this.#isIdle
    return activeMs < passedMs * IDLE_UTILIZATION_MAX
  }

  #schedule(): void {
    clearTimeout(this.#timer)
    // After a block, JavaScript timers can run before the native timer has recorded it.
    const measureAfterTimers = (): void => void setImmediate(() => this.#timer === timer && this.#measure())
    const timer = this.#isIdle
      ? setTimeout(measureAfterTimers, IDLE_INTERVAL_MS)
      : setTimeout(() => this.#measure(), BUSY_INTERVAL_MS)
    this.#timer = timer.unref()
  }

  #longestTickMs(): number {
    const longestMs = this.#ticks.max / 1e6
    return lateness(longestMs, IDLE_RESOLUTION_MS) > 0 ? longestMs : 0
  }
}

let monitor: LoopMonitor | undefined
/** Number of clusters in this thread that monitor the event loop. */
let watchers = 0

/**
 * Monitors this thread's event loop until the returned function is called. Does not keep the process alive.
 */
export function watchLoop(): () => void {
  monitor ??= new LoopMonitor()
  if (watchers++ === 0) monitor.start()
  let released = false
  return () => {
    if (released) return
    released = true
    if (--watchers === 0) monitor?.stop()
  }
}

/** Total milliseconds that this thread's event loop was blocked while it was monitored. */
export const blockedMs = (): number => monitor?.blockedMs() ?? 0

/**
 * An upper bound of {@link blockedMs} that includes a block which no timer has measured yet. Use it as a
 * baseline, so that such a block is not attributed to the time after this call.
 */
export const blockedBaselineMs = (): number => blockedMs() + (monitor?.unmeasuredMs() ?? 0)
