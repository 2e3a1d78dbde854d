// Checks hash rings. `ring` is a member's ring after a change: its members as `items`, its version as `value`,
// and the owners of some keys as `values`.
import { type Call, callsOf } from '../history.ts'
import type { Facts } from './facts.ts'
import type { Verdict } from './verdict.ts'

const RING = 'ring'

/** Rings with the same members are equal, and a join or leave moves only that member's keys. */
export function checkRings({ history }: Facts, verdict: Verdict): void {
  const byMembers = new Map<string, Call>()
  const byRun = new Map<string, Call>()
  for (const ring of callsOf(history, 'ring')) {
    const { id, run, end, items = [], values = {} } = ring
    const [same, before] = [byMembers.get(items.join()) ?? ring, byRun.get(run) ?? ring]
    byMembers.set(items.join(), same)
    byRun.set(run, ring)
    verdict.admits(RING)
    if (ring.value !== same.value)
      verdict.fail(RING, end, `${id} and ${same.id} have the same members, but different versions`)
    for (const [key, owner] of Object.entries(values)) {
      const former = before.values?.[key] as string
      if (!items.includes(owner))
        verdict.fail(RING, end, `${id} gives '${key}' to ${owner}, which is not on the ring`)
      else if (owner !== same.values?.[key])
        verdict.fail(
          RING,
          end,
          `${id} gives '${key}' to ${owner}, and ${same.id} with the same members to ${same.values?.[key]}`,
        )
      else if (owner !== former && items.includes(former) && before.items?.includes(owner))
        verdict.fail(
          RING,
          end,
          `${id} moved '${key}' from ${former} to ${owner}, although neither joined or left`,
        )
    }
  }
}
