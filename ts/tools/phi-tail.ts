// Computes phi in TypeScript, because a call into the addon costs more than the computation.
// crates/proto/src/algorithms/phi explains the method and cites the literature, and a test compares both
// implementations.
import type { PhiModel } from '../options/options.js'

/**
 * Dimensions of the lookup table for phi. It covers `FROM` to `TO` standard deviations from the mean, with
 * `CELLS` cells per standard deviation. Each cell holds `TERMS` coefficients of a Taylor series.
 */
const [FROM, TO, CELLS, TERMS] = [-9, 39, 8, 9] as const
/**
 * Number of Taylor terms used to extrapolate the hazard rate from one cell of the lookup table to the next.
 */
const HAZARD_SERIES_TERMS = 18
/** Lower bound for the mean and the standard deviation, so that computing phi never divides by zero. */
const MIN_DIVISOR_MS = 1e-3

/**
 * Indexes into a detector's `fit` array. It holds, in milliseconds: the time of the last heartbeat, the mean
 * interval plus the acceptable pause, and the standard deviation after applying its minimum.
 */
export const LAST_HEARTBEAT = 0
const [MEAN, DEVIATION] = [1, 2] as const

const table = new Float64Array((TO - FROM) * CELLS * TERMS)
let isTableFilled = false

const normalDensity = (y: number): number => Math.exp(-0.5 * y * y) / Math.sqrt(2 * Math.PI)

/**
 * Approximates the normal distribution's hazard rate (density / tail probability) far above the mean, with
 * Laplace's continued fraction.
 */
const hazardFarAboveMean = (y: number): number => y + 1 / (y + 2 / (y + 3 / (y + 4 / (y + 5 / y))))

/** Computes phi at `y` standard deviations above the mean, from the hazard rate `h` at that point. */
const phiFromHazard = (y: number, h: number): number =>
  0.5 * Math.LOG10E * y * y + Math.log10(Math.sqrt(2 * Math.PI) * h)

/**
 * Stores the Taylor series of phi around `y` in the lookup table, and returns the Taylor series of the hazard
 * rate `h`. The higher terms follow from the derivatives phi' = h log10 e and h' = h^2 - y h.
 */
function fillCell(y: number, phi: number, h: number): Float64Array {
  const hazard = Float64Array.of(h, ...new Float64Array(HAZARD_SERIES_TERMS - 1))
  const term = (k: number): number => hazard[k] ?? 0
  const cell = Math.floor((y - FROM) * CELLS) * TERMS
  table[cell] = phi
  for (let k = 0; k < HAZARD_SERIES_TERMS - 1; k++) {
    if (k < TERMS - 1) table[cell + k + 1] = (term(k) * Math.LOG10E) / (k + 1)
    let square = 0
    for (let i = 0; i <= k; i++) square += term(i) * term(k - i)
    hazard[k + 1] = (square - y * term(k) - term(k - 1)) / (k + 1)
  }
  return hazard
}

/**
 * Fills the lookup table for phi. It works from the largest deviation down, because rounding errors in the
 * hazard rate shrink in that direction. The resulting error is below 1e-14.
 */
function fillTable(): void {
  let h = hazardFarAboveMean(TO - 0.5 / CELLS)
  for (let y = TO - 0.5 / CELLS; y > 0; y -= 1 / CELLS) {
    const hazard = fillCell(y, phiFromHazard(y, h), h)
    // By symmetry, the tail at -y is 1 minus the tail at y.
    const tail = normalDensity(y) / h
    if (-y > FROM) fillCell(-y, -Math.log1p(-tail) * Math.LOG10E, normalDensity(y) / (1 - tail))
    h = hazard.reduceRight((sum, term) => term - sum / CELLS, 0)
  }
  isTableFilled = true
}

/**
 * Returns phi for the normal model: -log10 of the probability that a value is more than `y` standard
 * deviations above the mean. Returns 0 for `y` below -9.
 */
export function normalTail(y: number): number {
  if (y >= TO) return Math.min(phiFromHazard(y, hazardFarAboveMean(y)), Number.MAX_VALUE)
  // Written as a negation, so that NaN also returns 0.
  if (!(y >= FROM)) return 0
  if (!isTableFilled) fillTable()
  const at = (y - FROM) * CELLS
  const cell = at | 0
  const d = (at - cell - 0.5) / CELLS
  const t = cell * TERMS
  const square = d * d
  const low =
    (table[t] as number) +
    (table[t + 1] as number) * d +
    ((table[t + 2] as number) + (table[t + 3] as number) * d) * square
  const high =
    (table[t + 4] as number) +
    (table[t + 5] as number) * d +
    ((table[t + 6] as number) + (table[t + 7] as number) * d + (table[t + 8] as number) * square) * square
  return low + high * square * square
}

/** {@link normalTail} by the logistic approximation that Akka and Pekko use. */
export function logisticTail(y: number): number {
  if (Number.isNaN(y)) return 0
  const exponent = y * (1.5976 + 0.070566 * y * y)
  const phi = (Math.max(exponent, 0) + Math.log1p(Math.exp(-Math.abs(exponent)))) * Math.LOG10E
  return Math.min(phi, Number.MAX_VALUE)
}

/** A detector's phi at `nowMs`, which must not be before its last heartbeat. */
export function phiOf(model: PhiModel, fit: Float64Array, nowMs: number): number {
  const silence = nowMs - (fit[LAST_HEARTBEAT] as number)
  const mean = fit[MEAN] as number
  if (model === 'exponential') {
    const phi = (silence * Math.LOG10E) / Math.max(mean, MIN_DIVISOR_MS)
    // The mean is infinite until the second heartbeat.
    return phi > 0 ? Math.min(phi, Number.MAX_VALUE) : 0
  }
  const y = (silence - mean) / Math.max(fit[DEVIATION] as number, MIN_DIVISOR_MS)
  return model === 'normal' ? normalTail(y) : logisticTail(y)
}
