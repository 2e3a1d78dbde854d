import { HashRing } from '../ring/index.ts'
import type { RosterEntry } from './record.ts'

/** The owners of keys under one list of a roster's members. It never changes. */
export interface Placement {
  /** Returns up to `n` distinct members for a key. Every zone is used before one repeats. */
  owners(key: string, n: number): string[]
}

/** Builds the placement of these members, which omits those whose directory is lost. */
export function placementOf(entries: readonly RosterEntry[]): Placement {
  const lost = new Set(entries.filter(({ directory }) => directory === null).map(({ name }) => name))
  // Built at the first lookup, because many versions are replaced before that when members join together.
  let ring: HashRing | undefined
  return {
    owners(key, n) {
      ring ??= new HashRing(
        entries.map(({ name, weight, zone }) => ({ name, weight, zone })),
        // With one zone or none the owners are the same, and a lookup needs no call into the addon.
        { zoneAware: new Set(entries.map(({ zone }) => zone)).size > 1 },
      )
      const owners = ring.owners(key, n)
      return lost.size === 0 ? owners : owners.filter((name) => !lost.has(name))
    },
  }
}
