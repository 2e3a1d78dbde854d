import { readMember, readMembers } from '../addon/packed.ts'
import { callAddon } from '../common/errors.ts'
import { type checkMemberFilter, hasTags, isLive, type Member } from '../common/member.ts'
import { epochMs } from '../common/timers.ts'
import type { NativeCluster } from '../native.ts'

/** The members that match a validated filter, sorted by name. */
export function listMembers(
  { liveness, tags }: ReturnType<typeof checkMemberFilter>,
  native: NativeCluster,
): Member[] {
  return readMembers(callAddon(native, (n) => n.members(liveness.has('dead'), liveness.has('left'))))
    .filter((member) => liveness.has(member.liveness) && hasTags(member, tags))
    .map((member) => withGoneAt(member, native))
    .sort((a, b) => (a.name < b.name ? -1 : a.name > b.name ? 1 : 0))
}

/** Returns the member with this name, even if it is dead or has left. */
export function findMember(name: string, native: NativeCluster): Member | undefined {
  const member = readMember(callAddon(native, (n) => n.member(name)))
  return member && withGoneAt(member, native)
}

/** If a member is dead or has left, adds the time at which that happened (`goneAt`). */
function withGoneAt(member: Member, native: NativeCluster): Member {
  const agoMs = isLive(member) ? null : native.goneMs(member.name)
  return agoMs === null ? member : { ...member, goneAt: epochMs() - agoMs }
}
