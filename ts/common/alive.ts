import { DELAY_MAX_MS, setInterval } from './timers.ts'

// Keeps the process alive while a call is pending, even after `cluster.unref()`. Node.js would otherwise exit
// silently in the middle of an `await`.

let pendingWaitCount = 0
let timer: NodeJS.Timeout | undefined

/** Keeps the process alive until the matching {@link endWait}. */
export function beginWait(): void {
  if (pendingWaitCount++ > 0) return
  if (timer === undefined) timer = setInterval(() => {}, DELAY_MAX_MS)
  else timer.ref()
}

/** Ends a wait that {@link beginWait} began. The process may exit once no waits are left. */
export function endWait(): void {
  if (--pendingWaitCount === 0) timer?.unref()
}
