// Measures idle traffic as a mean over three minutes, so that periodic traffic counts.

export const WINDOW_MS = 5_000
/** The slowest periodic traffic is the replacement of the liveness connections, every three minutes. */
const WINDOWS = 36
/** After a stall, members probe each other, and measure their distances again for about 20 s. */
const AFTERMATH_WINDOWS = 4
const WINDOWS_MAX = 108

export interface Window {
  /** In bytes per second. */
  rate: number
  /** Whether a process had to wait for a CPU. */
  isStarved: boolean
}

/**
 * The mean rate of consecutive windows. Only measured CPU starvation leaves a window out, never its rate.
 * Throws if too few windows remain.
 */
export async function meanIdleRate(next: () => Promise<Window>): Promise<number> {
  const rates: number[] = []
  let starvedAt = Number.NEGATIVE_INFINITY
  for (let n = 0; n < WINDOWS_MAX; n++) {
    const { rate, isStarved } = await next()
    if (isStarved) starvedAt = n
    if (n > starvedAt + AFTERMATH_WINDOWS) rates.push(rate)
    if (rates.length === WINDOWS) return rates.reduce((sum, each) => sum + each) / WINDOWS
  }
  throw new Error(`the machine was short of CPU in all but ${rates.length} of ${WINDOWS_MAX} windows`)
}
