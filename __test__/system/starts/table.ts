// The ways to start a member, and what the manual says about each.

export const DIMENSIONS = {
  seeds: ['addresses', 'dns', 'function'],
  /** Processes per port on each machine that restarts. */
  workers: [1, 2],
  storage: [false, true],
  /** A machine that is no seed, one seed, all three seeds beside a running member, or every machine. */
  restart: ['member', 'seed', 'seeds', 'all'],
  /** What fails on the first machine that restarts. `dns` also makes a seed function throw. */
  fault: ['none', 'dns', 'network', 'key'],
  /** Whether the cluster has used locks before the restart. */
  locks: [true, false],
} as const

export type Start = { [K in keyof typeof DIMENSIONS]: (typeof DIMENSIONS)[K][number] }

/** Combinations in which more than two values interact. */
const REQUIRED: Start[] = [
  { seeds: 'dns', workers: 2, storage: false, restart: 'member', fault: 'dns', locks: true },
  { seeds: 'function', workers: 1, storage: false, restart: 'seeds', fault: 'none', locks: true },
  { seeds: 'addresses', workers: 1, storage: false, restart: 'seeds', fault: 'none', locks: false },
  { seeds: 'addresses', workers: 1, storage: true, restart: 'all', fault: 'none', locks: false },
  { seeds: 'addresses', workers: 2, storage: false, restart: 'seed', fault: 'key', locks: true },
  { seeds: 'function', workers: 2, storage: false, restart: 'all', fault: 'key', locks: false },
]

export const valuesOf = (start: Start): string[] =>
  Object.entries(start).map(([name, value]) => `${name}=${value}`)

const pairsOf = (start: Start): string[] =>
  valuesOf(start).flatMap((one, i, all) => all.slice(i + 1).map((other) => [one, other].sort().join()))

/** Rows that together contain every pair of values. */
export function pairwise(): Start[] {
  let all = [{}] as Start[]
  for (const [name, values] of Object.entries(DIMENSIONS))
    all = all.flatMap((start) => values.map((value) => ({ ...start, [name]: value })))
  const rows = [...REQUIRED]
  for (;;) {
    const covered = new Set(rows.flatMap(pairsOf))
    const gain = (start: Start) => pairsOf(start).filter((pair) => !covered.has(pair)).length
    const best = all.reduce((a, b) => (gain(b) > gain(a) ? b : a))
    if (gain(best) === 0) return rows
    rows.push(best)
  }
}

export function expected({ seeds, storage, restart, fault }: Start) {
  const isSeed = restart !== 'member'
  // networking.md, "Seeds": running members contact a restarted seed, and saved peers stand in for seeds.
  const needsLookup = seeds !== 'addresses' && !isSeed && !storage
  return {
    joinsDespiteFault: fault === 'none' || (fault === 'dns' && !needsLookup),
    // health.md, "Readiness": only a seed becomes ready alone, and not with wrong keys.
    isReadyAlone: isSeed && fault !== 'key',
    // protocol/forming.md: a seed with other keys may be a running cluster, so no member founds a new one.
    formsCluster: restart !== 'all' || fault !== 'key',
    // jobs.md and storage.md: claims and values survive while a member runs, or on disk.
    keepsState: restart !== 'all' || storage,
  }
}
