// The application's use of a hash ring.
import type { Workload } from './workload.ts'

const KEYS = Array.from({ length: 24 }, (_, n) => `feed/${n}`)

/** Records the ring whenever it changes. Returns a function that lists its members, sorted. */
export function startRing({ cluster, journal }: Workload): () => string[] {
  const ring = cluster.ring()
  const members = () => ring.owners('', ring.size).sort()
  const note = () =>
    journal.note({
      op: 'ring',
      items: members(),
      value: ring.version,
      values: Object.fromEntries(KEYS.map((key) => [key, ring.owner(key) as string])),
    })
  ring.on('change', note)
  note()
  return members
}
