import { RoundTrips } from '../common/round-trips.ts'
import { performance } from '../common/timers.ts'

/** How long the longest round trip is cached. Reading it takes the engine's mutex. */
const FARTHEST_TTL_MS = 20

/** Wraps the addon's round-trip estimate. That is 0 on a LAN, where requests then need no call of their own. */
export function measuredRoundTrips(read: (member?: string) => number): RoundTrips {
  let farthestMs = 0
  let readAt = Number.NEGATIVE_INFINITY
  return new RoundTrips((member) => {
    const now = performance.now()
    if (now - readAt >= FARTHEST_TTL_MS) {
      farthestMs = read()
      readAt = now
    }
    return member === undefined || farthestMs === 0 ? farthestMs : read(member)
  })
}
