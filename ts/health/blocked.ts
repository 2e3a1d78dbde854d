import { type IntervalHistogram, monitorEventLoopDelay } from 'node:perf_hooks'
import { clearTimeout, performance, setTimeout } from '../common/timers.js'

// Measures how long this thread's event loop is blocked. While the loop is busy, a JavaScript timer detects
// blocking by firing late. While it is idle, the native timer of `monitorEventLoopDelay` does so at a fifth
// of the cost.

/** The event loop counts as blocked if a timer fires more than this late. */
const BLOCKED_THRESHOLD_MS = 100
/** Time between two calls of `measure` while the loop is busy. */
const BUSY_INTERVAL_MS = 250
/** Period of the native timer. */
const IDLE_RESOLUTION_MS = 1_000
/** Time between two calls of `measure` while the loop is idle. */
const IDLE_INTERVAL_MS = 10_000
/** The loop counts as idle if its utilization is below this fraction. */
const IDLE_SHARE = 0.1

/** Number of clusters that use the measurement. */
let watchers = 0
let timer: NodeJS.Timeout | undefined
/** Intervals of the native timer, in nanoseconds. */
let intervals: IntervalHistogram | undefined
let isIdle = false
/** When `measure` last ran, and the loop's total active time at that point. */
let measuredAt = 0
let activeBefore = 0
/** Total time that the loop was blocked, in milliseconds. */
let blocked = 0

/**
 * The longest interval of the native timer since the last reset if it indicates blocking, and otherwise 0.
 */
function longestIntervalMs(): number {
  const longest = (intervals?.max ?? 0) / 1e6
  return longest > IDLE_RESOLUTION_MS + BLOCKED_THRESHOLD_MS ? longest : 0
}

/** Adds the time that the loop was blocked since the last call, and schedules the next call. */
function measure(): void {
  const now = performance.now()
  const passed = now - measuredAt
  // On runtimes without `eventLoopUtilization`, the loop always counts as busy.
  const active = performance.eventLoopUtilization?.().active ?? 0
  const worked = active - activeBefore
  const longest = longestIntervalMs()
  if (isIdle) blocked += Math.min(worked, longest)
  if (!isIdle && passed > BUSY_INTERVAL_MS + BLOCKED_THRESHOLD_MS) blocked += passed - BUSY_INTERVAL_MS
  if (longest > 0) {
    intervals?.reset()
    isIdle = false
  }
  // The histogram misses the first interval after a start or reset, so switch to idle mode only once it has a
  // sample.
  if (passed >= BUSY_INTERVAL_MS)
    isIdle = (intervals?.count ?? 0) > 0 && active > 0 && worked < passed * IDLE_SHARE
  measuredAt = now
  activeBefore = active
  clearTimeout(timer)
  timer = setTimeout(measure, isIdle ? IDLE_INTERVAL_MS : BUSY_INTERVAL_MS).unref()
}

/**
 * Monitors this thread's event loop until the returned function is called. Does not keep the process alive.
 */
export function watchLoop(): () => void {
  if (watchers++ === 0) begin()
  let released = false
  return () => {
    if (released) return
    released = true
    if (--watchers === 0) end()
  }
}

function begin(): void {
  try {
    intervals ??= monitorEventLoopDelay({ resolution: IDLE_RESOLUTION_MS })
    intervals.enable()
  } catch {
    // Some runtimes lack `monitorEventLoopDelay`.
  }
  isIdle = false
  measuredAt = performance.now()
  measure()
}

function end(): void {
  clearTimeout(timer)
  intervals?.disable()
}

/** Total milliseconds that this thread's event loop was blocked while it was monitored. */
export function blockedMs(): number {
  // In idle mode, measure only once the native timer has recorded the delay. An earlier measurement would
  // lose the current block.
  if (watchers > 0 && isIdle && longestIntervalMs() > 0) measure()
  return Math.round(blocked)
}
