/** Formats a byte count, such as `1.2 MB`. */
export function bytes(count: number): string {
  if (count < 1_000) return `${Math.round(count)} B`
  return count < 1e6 ? `${(count / 1e3).toFixed(1)} kB` : `${(count / 1e6).toFixed(1)} MB`
}

/** Formats a duration, such as `250 ms`, `3.5 s` or `12 min`. */
export function duration(ms: number): string {
  if (ms < 1_000) return `${Math.round(ms)} ms`
  return ms < 600_000 ? `${Number((ms / 1_000).toFixed(1))} s` : `${Math.round(ms / 60_000)} min`
}
