// @ts-check
// Draws the demo's plot of phi as lines of text.

const COLUMNS = 64
/** The rows of the phi plot, as multiples of the threshold. Phi grows with the square of the silence. */
const LEVELS = [64, 16, 4, 1, 1 / 4, 1 / 16]

/**
 * Plots phi over time on a logarithmic scale, with a line at the threshold and a label for each mark.
 *
 * @param {{ ms: number, phi: number }[]} samples in order of time
 * @param {{ ms: number, text: string }[]} marks
 * @param {number} threshold
 * @returns {string[]}
 */
export function plotPhi(samples, marks, threshold) {
  const columnMs = (Math.max(...[...samples, ...marks].map(({ ms }) => ms)) + 1) / COLUMNS
  /** @type {(ms: number) => number} */
  const columnOf = (ms) => Math.floor(ms / columnMs)
  /** @type {number[]} */
  const peaks = Array(COLUMNS).fill(0)
  for (const { ms, phi } of samples) peaks[columnOf(ms)] = Math.max(peaks[columnOf(ms)] ?? 0, phi)
  const rows = LEVELS.map((level) => {
    const [empty, label] = level === 1 ? ['-', ' threshold'] : [' ', '']
    const cells = peaks.map((phi) => (phi >= level * threshold ? '█' : empty)).join('')
    return `${String(level * threshold).padStart(3)}│${cells}${label}`.trimEnd()
  })
  const axis = Array(COLUMNS).fill('─')
  const labels = marks.map(({ ms, text }) => {
    const [column, label] = [columnOf(ms), `${(ms / 1000).toFixed(1)} s ${text}`]
    axis[column] = '┬'
    return column < COLUMNS / 2 ? `${' '.repeat(4 + column)}└ ${label}` : `${label} ┘`.padStart(5 + column)
  })
  return [...rows, `   └${axis.join('')}`, ...labels]
}
