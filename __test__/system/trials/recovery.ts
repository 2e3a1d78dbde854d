// Waits until the running members have recovered, while the application continues.
import type { DelayMeter } from './delays.ts'
import { featuresOf, recoveryMs } from './features.ts'
import type { Fleet, Member } from './fleet.ts'
import { now } from './history.ts'
import { skewMs } from './topology.ts'

/** A feature is seen to work only at the application's next call. */
const NEXT_CALL_MS = 3_000

/** What is wrong on the members right now. `since` is when the faults were over. `keys` limits the comparison. */
async function defects(fleet: Fleet, since: number, keys?: string[]): Promise<string[]> {
  const members = fleet.all
  const names = members
    .map(({ name }) => name)
    .sort()
    .join()
  const present = members
    .map(({ run }) => `present/${run.id}`)
    .sort()
    .join()
  const features = featuresOf(fleet.topology)
  const all = await Promise.all(members.map(({ process }) => process.call('status', keys)))
  const found = new Set<string>()
  for (const [n, { members: seen, ring, hasDeadVoter, worked, view }] of all.entries()) {
    const { id } = (members[n] as Member).run
    if (seen.join() !== names) found.add(`${id} has a wrong member list`)
    if (ring.join() !== names) found.add(`${id} has a wrong ring`)
    // Until a lost voter is replaced, the next fault counts as simultaneous with its loss.
    if (hasDeadVoter) found.add(`${id} lists a dead voter`)
    if (view === undefined) found.add(`${id} is not ready`)
    else if (view.present !== present) found.add(`${id} has wrong ephemeral keys`)
    for (const feature of features)
      if (feature !== 'lead' && (worked[feature] ?? 0) < since) found.add(`${id} has no '${feature}'`)
  }
  if (features.includes('lead') && all.every(({ worked }) => (worked.lead ?? 0) < since))
    found.add('no member leads')
  for (const key of new Set(all.flatMap(({ view }) => Object.keys(view ?? {}))))
    if (all.some(({ view }) => view === undefined || view[key] !== all[0]?.view?.[key]))
      found.add(`'${key}' differs`)
  return [...found]
}

const areReady = (found: string[]): boolean => !found.some((defect) => defect.endsWith('is not ready'))

/**
 * Returns the defects that lasted for the whole recovery time, or none as soon as each has been absent once.
 * Keys that are being written differ at any moment, but no key differs at every moment.
 */
export async function awaitRecovery(fleet: Fleet, meter: DelayMeter): Promise<string[]> {
  const since = now()
  let lasting: string[] | undefined
  await meter.until(recoveryMs(fleet.topology) + NEXT_CALL_MS, async () => {
    // Until all members are ready, their views say nothing. Afterwards, only keys that have always differed matter.
    const keys =
      lasting && areReady(lasting)
        ? lasting.flatMap((defect) => /^'(.+)' differs$/.exec(defect)?.[1] ?? [])
        : undefined
    const found = await defects(fleet, since, keys)
    const current = new Set(found)
    if (lasting === undefined || !areReady(lasting) || !areReady(found)) lasting = found
    else lasting = lasting.filter((defect) => current.has(defect))
    return lasting.length === 0
  })
  return lasting ?? []
}

/**
 * Waits until each member has the additions that any member has now, and records their counts for the checker.
 * The end of the run would be too late, because a later fault may lose the additions. Returns the defect,
 * if they do not arrive within the recovery time.
 */
export async function recordAdditions(fleet: Fleet, meter: DelayMeter): Promise<string[]> {
  const since = now()
  const read = () => Promise.all(fleet.all.map(({ process }) => process.call('additions')))
  const known = (await read()).flatMap((counts) => Object.entries(counts))
  const haveArrived = await meter.until(recoveryMs(fleet.topology), async () =>
    (await read()).every((counts) => known.every(([run, n]) => (counts[run] ?? 0) >= n)),
  )
  await Promise.all(fleet.all.map(({ process }) => process.call('recordAdditions', since)))
  return haveArrived ? [] : ['the counters differ']
}

/** Returns whether all members have the same Merkle root within the recovery time. */
export function awaitEqualRoots(fleet: Fleet, meter: DelayMeter): Promise<boolean> {
  // Each member drops short tombstones by its own clock. With skew, members have each root at different times.
  const roots = fleet.all.map(() => new Set<string>())
  return meter.until(recoveryMs(fleet.topology), async () => {
    const all = await Promise.all(fleet.all.map(({ process }) => process.call('status', [])))
    if (skewMs(fleet.topology) === 0) for (const seen of roots) seen.clear()
    for (const [n, { root }] of all.entries()) roots[n]?.add(root)
    return all.some(({ root }) => roots.every((seen) => seen.has(root)))
  })
}
