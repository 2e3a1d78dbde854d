import type { AnyCluster } from '../../any-cluster.ts'
import { attempt } from '../../common/errors.ts'
import { classifyFailure, isUnanswered } from '../../common/peer-failure.ts'
import { epochMs, performance, sleep } from '../../common/timers.ts'
import type { ClusterRing } from '../../coordination/ring/index.ts'
import { fallbacksOf, responsivenessOf, roundTripsOf } from '../../internals.ts'
import { connectionless } from '../../messages/connectionless.ts'
import type { Namespace } from '../../namespace.ts'
import type { CountRequest } from './counts.ts'
import type { Owners } from './owners.ts'
import { ANNOUNCEMENT, PROBE } from './wire.ts'

/** The topic of the operations on a count, and of announcements. */
export const COUNT_TOPIC = 'count'

const TIMEOUT_MS = 2_000
const RETRY_DELAY_MS = 1_000
/** Allowance for clock skew when this member compares a peer's start with its own clock. */
const CLOCK_SKEW_MAX_MS = 10_000

/**
 * Tells all members that this one now runs a limiter. They then stop passing it over as an owner, and hand over
 * its counts. It also asks the members that start later whether they run one. These requests travel by datagram,
 * because streams would connect all pairs of members.
 *
 * Returns the handler for the announcements of other members.
 */
export function announceLimiter(
  cluster: AnyCluster,
  space: Namespace,
  ring: ClusterRing,
  owners: Owners,
  onOwnerAdded: () => void,
): (from: string) => void {
  const own = cluster.self.name
  const startedAt = epochMs()

  /** Resolves with false if the member is too slow or too busy to answer. */
  async function send(member: string, request: CountRequest): Promise<boolean> {
    const sentAt = performance.now()
    try {
      const timeoutMs = roundTripsOf(cluster).timeoutMs(TIMEOUT_MS, { member })
      await space.request(member, COUNT_TOPIC, request, connectionless({ timeoutMs }))
      if (owners.confirm(member)) onOwnerAdded()
      return true
    } catch (error) {
      if (classifyFailure(error) === 'no-responder' && request === PROBE) owners.deny(member, sentAt)
      return !isUnanswered(classifyFailure(error))
    }
  }

  /** Retries until the member has the announcement, runs no limiter, or is gone. */
  async function announce(member: string): Promise<void> {
    while (!(await send(member, ANNOUNCEMENT))) await sleep(RETRY_DELAY_MS, { ref: false })
  }

  async function passOverUntilStarted(member: string): Promise<void> {
    owners.markStarting(member)
    while (!(await send(member, PROBE)) && owners.isStarting(member)) {
      // Behind a failed link, other servers use that member, so `health()` must report the split counts.
      if (responsivenessOf(cluster).report(member) === undefined)
        fallbacksOf(cluster).record('rateLimit', member)
      await sleep(RETRY_DELAY_MS, { ref: false })
    }
    if (owners.markStarted(member)) onOwnerAdded()
  }

  for (const { name } of cluster.members()) if (name !== own) void announce(name)
  ring.on('change', ({ added }) => {
    for (const name of added) {
      if (name === own) continue
      // A generation is a start time.
      const generation = attempt(() => cluster.member(name)?.generation) ?? 0
      if (generation > startedAt && !owners.isConfirmed(name)) void passOverUntilStarted(name)
      // A member needs the announcement only if it was already running, for example behind a partition.
      if (generation <= startedAt + CLOCK_SKEW_MAX_MS) void announce(name)
    }
  })

  return (from) => {
    const wasPassedOver = owners.lacksLimiter(from)
    owners.forget(from)
    owners.confirm(from)
    // Hits would time out during the rest of that application's synchronous setup.
    if (wasPassedOver) void passOverUntilStarted(from)
    onOwnerAdded()
  }
}
