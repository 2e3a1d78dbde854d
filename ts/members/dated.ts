import type { Member } from '../common/member.js'
import { epochMs } from '../common/timers.js'
import type { NativeCluster } from '../native.js'

/** Adds `goneAt` to a member that is dead or has left. */
export function dated(member: Member, native: Pick<NativeCluster, 'goneMs'>): Member {
  const agoMs = member.liveness === 'dead' || member.liveness === 'left' ? native.goneMs(member.name) : null
  return agoMs === null ? member : { ...member, goneAt: epochMs() - agoMs }
}
