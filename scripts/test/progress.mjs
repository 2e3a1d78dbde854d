// @ts-check
// Shows on stderr what the parts of a tier are doing.
import { formatRow } from './report.mjs'

/** @import { Results, Row } from './report.mjs' */

const INTERVAL_MS = process.stderr.isTTY ? 10_000 : 60_000

/** @type {Map<string, () => string>} */
const running = new Map()

/** @type {(text: string) => void} */
function print(text) {
  const seconds = Math.floor(process.uptime())
  process.stderr.write(`[${Math.floor(seconds / 60)}:${String(seconds % 60).padStart(2, '0')}] ${text}\n`)
}

setInterval(
  () => print([...running].map(([name, state]) => `${name}: ${state()}`).join('; ')),
  INTERVAL_MS,
).unref()

/** @type {(name: string) => void} */
export const showBuilding = (name) => void running.set(name, () => 'building')

/**
 * Shows a part's counts, and names each failed test once, so that a fix can start before the tier finishes.
 *
 * @type {(name: string, resultsSoFar: () => Partial<Results>) => void}
 */
export function showRunning(name, resultsSoFar) {
  const shown = new Set()
  running.set(name, () => {
    const { passed = 0, failed = 0, reports = [] } = resultsSoFar()
    for (const report of reports) {
      if (!shown.has(report)) print(`FAIL ${report.split('\n')[0]}`)
      shown.add(report)
    }
    return passed + failed === 0 ? 'running' : `${passed} passed, ${failed} failed`
  })
}

/** @type {(row: Row) => void} */
export function showFinished(row) {
  running.delete(row.name)
  print(formatRow(row))
}
