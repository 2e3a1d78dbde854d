/** The keys that a worker was working on at some time between `before` and `after`, with their fencing tokens. */
export interface Sample {
  worker: number
  before: number
  after: number
  keys: [key: string, token: number][]
}

/** A worker's work on a key with one token. It began by `from`, and lasted at least until `to`. */
interface Tenure {
  worker: number
  token: number
  from: number
  to: number
}

function tenuresByKey(samples: Sample[]): Map<string, Tenure[]> {
  const byKey = new Map<string, Tenure[]>()
  for (const { worker, before, after, keys } of samples) {
    for (const [key, token] of keys) {
      const tenures = byKey.get(key) ?? []
      const known = tenures.find((tenure) => tenure.worker === worker && tenure.token === token)
      if (known === undefined) byKey.set(key, [...tenures, { worker, token, from: after, to: before }])
      else known.to = before
    }
  }
  return byKey
}

/**
 * Finds work that went on after a successor had begun, and tokens that two workers had. The samples of each worker
 * must be in order. Also counts the tenures that it has judged.
 */
export function findOverlaps(samples: Sample[]): { overlaps: string[]; tenureCount: number } {
  const overlaps: string[] = []
  let tenureCount = 0
  for (const [key, tenures] of tenuresByKey(samples)) {
    tenureCount += tenures.length
    for (const old of tenures) {
      const isOverlapped = ({ token, from }: Tenure) =>
        token === old.token || (token > old.token && from < old.to)
      const next = tenures.find((other) => other !== old && isOverlapped(other))
      if (next !== undefined) overlaps.push(`${key}: ${JSON.stringify([old, next])}`)
    }
  }
  return { overlaps, tenureCount }
}
