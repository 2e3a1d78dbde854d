/** Numbers from 0 to 1 (mulberry32), the same for the same seed. */
export function seeded(seed: number): () => number {
  let state = seed
  return () => {
    state = (state + 0x6d2b79f5) | 0
    let mixed = Math.imul(state ^ (state >>> 15), 1 | state)
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32
  }
}

/**
 * The seeds that each simulated history runs with. `HEARSAY_SIM_SEEDS=1000` selects seeds 1 to 1000, and
 * `HEARSAY_SIM_SEEDS=7..8` only seed 7. Without the variable, the seeds are 1 to `usual`.
 */
export function seeds(usual: number): { first: number; count: number } {
  const text = process.env.HEARSAY_SIM_SEEDS || `${usual}`
  const [, first = '1', end] = /^(?:(\d+)\.\.)?(\d+)$/.exec(text) ?? []
  const count = text.includes('..') ? Number(end) - Number(first) : Number(end)
  if (!(count > 0)) throw new Error(`HEARSAY_SIM_SEEDS must be COUNT or FIRST..END, not '${text}'`)
  return { first: Number(first), count }
}
