import type { AnyCluster } from '../../any-cluster.js'
import { attempt, codeOf } from '../../common/errors.js'
import { epochMs, sleep } from '../../common/timers.js'
import type { ClusterRing } from '../../coordination/ring.js'
import { roundTripsOf } from '../../internals.js'
import { connectionless } from '../../messages/connectionless.js'
import type { Namespace } from '../../namespace.js'
import type { CountRequest } from './counts.js'

/** The topic of the operations on a count, and of announcements. */
export const COUNT_TOPIC = 'count'

/** It has the fields of a read, because receivers validate it like any other request. */
const ANNOUNCEMENT: CountRequest = {
  act: 'read',
  key: '',
  windowMs: 0,
  max: 0,
  over: 'nothing',
  isOpening: true,
}
const TIMEOUT_MS = 2_000
const RETRY_DELAY_MS = 1_000
/** Allowance for clock skew when this member compares a peer's start with its own clock. */
const CLOCK_SKEW_MAX_MS = 10_000

/**
 * Tells all members that this one now runs a limiter. They then stop passing it over as an owner, and hand over
 * its counts. The announcements travel by datagram, because streams would connect all pairs of members.
 */
export function announceLimiter(cluster: AnyCluster, space: Namespace, ring: ClusterRing): void {
  const own = cluster.self.name
  for (const { name } of cluster.members()) if (name !== own) void announce(cluster, space, name)
  // A member that appears later needs the announcement only if it was already running, for example behind a
  // partition. A generation is a start time.
  const generationMax = epochMs() + CLOCK_SKEW_MAX_MS
  ring.on('change', ({ added }) => {
    for (const name of added) {
      const generation = attempt(() => cluster.member(name)?.generation) ?? 0
      if (name !== own && generation <= generationMax) void announce(cluster, space, name)
    }
  })
}

/** Retries until the member has the announcement, runs no limiter, or is gone. */
async function announce(cluster: AnyCluster, space: Namespace, member: string): Promise<void> {
  for (;;) {
    try {
      const timeoutMs = roundTripsOf(cluster).timeoutMs(TIMEOUT_MS, { member })
      await space.request(member, COUNT_TOPIC, ANNOUNCEMENT, connectionless({ timeoutMs }))
      return
    } catch (error) {
      if (!['ERR_HEARSAY_TIMEOUT', 'ERR_HEARSAY_BUSY'].includes(codeOf(error))) return
      await sleep(RETRY_DELAY_MS, { ref: false })
    }
  }
}
