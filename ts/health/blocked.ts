import { type IntervalHistogram, monitorEventLoopDelay } from 'node:perf_hooks'
import { clearTimeout, performance, setTimeout } from '../common/timers.js'

// Measures for how long the event loop of this thread is blocked. While the loop is busy, a JavaScript timer shows it by firing late. While
// it is idle, `monitorEventLoopDelay` of Node.js does the same with a native timer, which costs a fifth.

/** The event loop counts as blocked if a timer fires more than this late. */
const BLOCKED_THRESHOLD_MS = 100
/** Time between two calls of `measure` while the loop is busy. */
const BUSY_INTERVAL_MS = 250
/** Period of the native timer. */
const IDLE_RESOLUTION_MS = 1_000
/** Time between two calls of `measure` while the loop is idle. */
const IDLE_INTERVAL_MS = 10_000
/** The loop is idle if it runs code for a smaller share of the time. */
const IDLE_SHARE = 0.1

/** Clusters that want the measurement. */
let watchers = 0
let timer: NodeJS.Timeout | undefined
/** Intervals of the native timer, in nanoseconds. */
let intervals: IntervalHistogram | undefined
let isIdle = false
/** When `measure` was called last, and for how long the loop had run code by then. */
let measuredAt = 0
let activeBefore = 0
/** All time for which the loop was blocked, in milliseconds. */
let blocked = 0

/** The longest interval of the native timer since the last reset, if it shows that the loop was blocked; else 0. */
function longestIntervalMs(): number {
  const longest = (intervals?.max ?? 0) / 1e6
  return longest > IDLE_RESOLUTION_MS + BLOCKED_THRESHOLD_MS ? longest : 0
}

/** Adds the time for which the loop was blocked since the last call, and chooses when to measure next. */
function measure(): void {
  const now = performance.now()
  const passed = now - measuredAt
  // Runtimes without `eventLoopUtilization` count as busy all the time.
  const active = performance.eventLoopUtilization?.().active ?? 0
  const worked = active - activeBefore
  const longest = longestIntervalMs()
  if (isIdle) blocked += Math.min(worked, longest)
  if (!isIdle && passed > BUSY_INTERVAL_MS + BLOCKED_THRESHOLD_MS) blocked += passed - BUSY_INTERVAL_MS
  if (longest > 0) {
    intervals?.reset()
    isIdle = false
  }
  // The histogram lacks the first interval after the start and after a reset, and the loop is only taken for idle once it has one.
  if (passed >= BUSY_INTERVAL_MS)
    isIdle = (intervals?.count ?? 0) > 0 && active > 0 && worked < passed * IDLE_SHARE
  measuredAt = now
  activeBefore = active
  clearTimeout(timer)
  timer = setTimeout(measure, isIdle ? IDLE_INTERVAL_MS : BUSY_INTERVAL_MS).unref()
}

/** Watches the event loop of this thread until the returned function is called. It never keeps the process running. */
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
    // Some runtimes do not have it.
  }
  isIdle = false
  measuredAt = performance.now()
  measure()
}

function end(): void {
  clearTimeout(timer)
  intervals?.disable()
}

/** Milliseconds for which the event loop of this thread was blocked while it was watched. */
export function blockedMs(): number {
  // While the loop is idle, a measurement before the native timer has fired late would lose the present block.
  if (watchers > 0 && isIdle && longestIntervalMs() > 0) measure()
  return Math.round(blocked)
}
