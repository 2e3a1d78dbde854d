import { performance } from '../common/timers.ts'
import type { NativeCluster } from '../native.ts'
import { type NativeEvent, readEvents } from './packed.ts'

/** Maximum addon events that are handled in one event loop turn. The rest wait for the next turn. */
const EVENTS_PER_TURN_MAX = 256

/**
 * The buffer into which the addon copies its queued events. All clusters of a thread can share it, because
 * the events are decoded before any other code runs.
 */
let buffer = Buffer.allocUnsafeSlow(64 << 10)

/**
 * Reads the events that the addon has queued, for about a millisecond. If `more` is true, some may be left
 * for the next turn.
 */
export function drain(native: NativeCluster): { events: NativeEvent[]; more: boolean } {
  const events: NativeEvent[] = []
  let until: number | undefined
  for (;;) {
    const length = native.drain(buffer)
    if (length === 0) return { events, more: false }
    // Start timing only at the second batch, so that most turns never read the clock.
    if (events.length > 0) until ??= performance.now() + 1
    if (length < 0) {
      const small = buffer
      buffer = Buffer.allocUnsafeSlow(-length)
      readEvents(buffer, native.drain(buffer), events)
      buffer = small
    } else {
      readEvents(buffer, length, events)
    }
    if (events.length >= EVENTS_PER_TURN_MAX || (until !== undefined && performance.now() > until))
      return { events, more: true }
  }
}
