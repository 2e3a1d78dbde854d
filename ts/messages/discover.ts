import { DRAINING_TAG, isLive, type Member } from '../common/member.ts'

/**
 * The live members that have the `wanted` tags, in the order of `Cluster.discover`. No member is left out for its
 * health, because an unhealthy one may be the only one that answers.
 */
export function orderByHealth(
  members: readonly Member[],
  wanted: Readonly<Record<string, string>>,
  blocked: ReadonlyMap<string, unknown>,
  random: () => number,
): Member[] {
  const required = Object.entries(wanted)
  const healthy: Member[] = []
  const draining: Member[] = []
  const hanging: Member[] = []
  const suspects: Member[] = []
  for (const member of members) {
    if (!isLive(member) || !required.every(([tag, value]) => member.tags[tag] === value)) continue
    if (member.liveness === 'suspect') suspects.push(member)
    else if (blocked.has(member.name)) hanging.push(member)
    else if (DRAINING_TAG in member.tags) draining.push(member)
    else healthy.push(member)
  }
  for (const group of [healthy, draining, hanging, suspects]) shuffle(group, random)
  // A draining member answers or rejects immediately, while the last two groups make the caller wait.
  return healthy.concat(draining, hanging, suspects)
}

/** The Fisher-Yates shuffle, in place. */
function shuffle(members: Member[], random: () => number): void {
  for (let last = members.length - 1; last > 0; last--) {
    const other = Math.floor(random() * (last + 1))
    const member = members[other] as Member
    members[other] = members[last] as Member
    members[last] = member
  }
}
