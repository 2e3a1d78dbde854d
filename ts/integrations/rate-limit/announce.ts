import type { AnyCluster } from '../../any-cluster.js'
import { codeOf } from '../../common/errors.js'
import type { Member } from '../../common/member.js'
import { after, sleep } from '../../common/timers.js'
import { roundTripsOf } from '../../internals.js'
import { connectionless } from '../../messages/connectionless.js'
import type { Namespace } from '../../namespace.js'
import type { CountRequest } from './counts.js'

/** The topic of the operations on a count, and of announcements. */
export const COUNT_TOPIC = 'count'
/** The topic on which the previous release sends and expects announcements. */
export const JOINED_TOPIC = 'here'
/** The answer to an announcement. */
export const ANNOUNCEMENT_ACK = 'noted'

/** A server of the previous release takes this for a read, and so reveals that it needs `JOINED_TOPIC`. */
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
/**
 * Members that appear within this time get the announcement too. They may have found this member without a
 * limiter before it knew of them.
 */
const LATE_MEMBERS_MS = 10_000

/**
 * Tells all members that this one now runs a limiter. They then stop passing it over as an owner, and hand over
 * its counts. The announcements travel by datagram, because streams would connect all pairs of members.
 */
export function announceLimiter(cluster: AnyCluster, space: Namespace): void {
  const announceTo = ({ name }: Member): void => void announce(cluster, space, name)
  const own = cluster.self.name
  for (const member of cluster.members()) if (member.name !== own) announceTo(member)
  cluster.on('memberRevived', announceTo).on('memberJoined', announceTo)
  after(LATE_MEMBERS_MS, () => cluster.off('memberJoined', announceTo)).unref()
}

/** Retries until the member has the announcement, runs no limiter, or is gone. */
async function announce(cluster: AnyCluster, space: Namespace, member: string): Promise<void> {
  for (;;) {
    try {
      const timeoutMs = roundTripsOf(cluster).timeoutMs(TIMEOUT_MS, { member })
      const answer = await space.request(member, COUNT_TOPIC, ANNOUNCEMENT, connectionless({ timeoutMs }))
      if (answer !== ANNOUNCEMENT_ACK) await space.send(member, JOINED_TOPIC, true, { timeoutMs })
      return
    } catch (error) {
      if (!['ERR_HEARSAY_TIMEOUT', 'ERR_HEARSAY_BUSY'].includes(codeOf(error))) return
      await sleep(RETRY_DELAY_MS, { ref: false })
    }
  }
}
