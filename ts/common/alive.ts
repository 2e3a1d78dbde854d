import { DELAY_MAX_MS, setInterval } from './timers.js'

// A cluster that was `unref`ed lets the process end. Calls that wait keep it running all the same, because Node.js would otherwise end it in
// the middle of an `await`, without an error.

let waiting = 0
let timer: NodeJS.Timeout | undefined

/** Keeps the process running until {@link endWait} is called as often. */
export function beginWait(): void {
  if (waiting++ > 0) return
  if (timer === undefined) timer = setInterval(() => {}, DELAY_MAX_MS)
  else timer.ref()
}

/** Undoes one {@link beginWait}. */
export function endWait(): void {
  if (--waiting === 0) timer?.unref()
}
