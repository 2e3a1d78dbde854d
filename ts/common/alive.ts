import { DELAY_MAX_MS, setInterval } from './timers.js'

// An `unref`ed cluster lets the process exit. Pending calls still keep it alive, because Node.js would
// otherwise exit silently in the middle of an `await`.

let waiting = 0
let timer: NodeJS.Timeout | undefined

/** Keeps the process alive until the matching {@link endWait}. */
export function beginWait(): void {
  if (waiting++ > 0) return
  if (timer === undefined) timer = setInterval(() => {}, DELAY_MAX_MS)
  else timer.ref()
}

/** Undoes one {@link beginWait}. */
export function endWait(): void {
  if (--waiting === 0) timer?.unref()
}
