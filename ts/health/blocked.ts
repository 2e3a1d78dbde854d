import { type ELDHistogram, monitorEventLoopDelay } from 'node:perf_hooks'
import { clearTimeout, performance, setImmediate, setTimeout } from '../common/timers.js'

// Measures how long this thread's event loop is blocked, from how late a timer fires. A busy loop is measured
// with a JavaScript timer. An idle loop uses the native timer of `monitorEventLoopDelay`, which costs a fifth
// as much.

/** The event loop counts as blocked if a timer fires more than this late. */
const BLOCKED_THRESHOLD_MS = 100
/** Time between two calls of `measureBlockedTime` while the loop is busy. */
const BUSY_INTERVAL_MS = 250
/** Period of the native timer of `monitorEventLoopDelay`, which detects blocking while the loop is idle. */
const IDLE_RESOLUTION_MS = 1_000
/** Time between two calls of `measureBlockedTime` while the loop is idle. */
const IDLE_INTERVAL_MS = 10_000
/** The loop counts as idle if its utilization is below this fraction. */
const IDLE_UTILIZATION_MAX = 0.1

/** Number of clusters in this thread that monitor the event loop. */
let watchers = 0
let timer: NodeJS.Timeout | undefined
/** Histogram of the times between two ticks of the native timer, in nanoseconds. */
let intervals: ELDHistogram | undefined
let isIdle = false
/** When `measureBlockedTime` last ran, and the loop's total active time at that point. */
let measuredAt = 0
let activeMsAtLastMeasurement = 0
/** Total time that the loop was blocked, in milliseconds. */
let blocked = 0

/**
 * Returns the longest time between two ticks of the native timer since the histogram was reset. Returns 0 if
 * that time is too short to indicate a blocked event loop.
 */
function longestIntervalMs(): number {
  const longest = (intervals?.max ?? 0) / 1e6
  return longest > IDLE_RESOLUTION_MS + BLOCKED_THRESHOLD_MS ? longest : 0
}

/**
 * Adds the time that the event loop was blocked since the last call to the total, and schedules the next
 * call.
 */
function measureBlockedTime(): void {
  const now = performance.now()
  const passed = now - measuredAt
  // On runtimes without `eventLoopUtilization`, the loop always counts as busy.
  const active = performance.eventLoopUtilization?.().active ?? 0
  const worked = active - activeMsAtLastMeasurement
  const longest = longestIntervalMs()
  const overdue = passed - (isIdle ? IDLE_INTERVAL_MS : BUSY_INTERVAL_MS)
  const late = overdue > BLOCKED_THRESHOLD_MS ? overdue : 0
  blocked += isIdle ? Math.min(worked, Math.max(longest, late)) : late
  if (longest > 0) {
    intervals?.reset()
    isIdle = false
  }
  // Rely on the native timer (`isIdle`) only once its histogram has a sample, because the histogram misses
  // the first interval after a start or reset.
  if (passed >= BUSY_INTERVAL_MS)
    isIdle = (intervals?.count ?? 0) > 0 && active > 0 && worked < passed * IDLE_UTILIZATION_MAX
  measuredAt = now
  activeMsAtLastMeasurement = active
  clearTimeout(timer)
  timer = (
    isIdle
      ? setTimeout(measureAfterTimers, IDLE_INTERVAL_MS)
      : setTimeout(measureBlockedTime, BUSY_INTERVAL_MS)
  ).unref()
}

/** After a block, JavaScript timers can run before the native timer has recorded it. */
function measureAfterTimers(): void {
  const due = timer
  setImmediate(() => {
    if (watchers > 0 && timer === due) measureBlockedTime()
  })
}

/**
 * Monitors this thread's event loop until the returned function is called. Does not keep the process alive.
 */
export function watchLoop(): () => void {
  if (watchers++ === 0) startMonitoring()
  let released = false
  return () => {
    if (released) return
    released = true
    if (--watchers === 0) stopMonitoring()
  }
}

function startMonitoring(): void {
  try {
    intervals ??= monitorEventLoopDelay({ resolution: IDLE_RESOLUTION_MS })
    intervals.enable()
  } catch {
    // Some runtimes lack `monitorEventLoopDelay`.
  }
  isIdle = false
  measuredAt = performance.now()
  measureBlockedTime()
}

function stopMonitoring(): void {
  clearTimeout(timer)
  intervals?.disable()
}

/** Total milliseconds that this thread's event loop was blocked while it was monitored. */
export function blockedMs(): number {
  // While the loop is idle, measurements are rare, so take one now if the native timer has recorded a delay.
  // Measuring before the timer has recorded it would lose that delay.
  if (watchers > 0 && isIdle && longestIntervalMs() > 0) measureBlockedTime()
  return Math.round(blocked)
}

/**
 * An upper bound of {@link blockedMs} that includes a block which no timer has measured yet. Use it as a
 * baseline, so that such a block is not attributed to the time after this call.
 */
export function blockedBaselineMs(): number {
  const measured = blockedMs()
  const unmeasured = isIdle
    ? (performance.eventLoopUtilization?.().active ?? 0) - activeMsAtLastMeasurement
    : performance.now() - measuredAt - BUSY_INTERVAL_MS
  return measured + Math.max(0, Math.round(unmeasured))
}
