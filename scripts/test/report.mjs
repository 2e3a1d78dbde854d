// @ts-check
// Prints the summary of a tier.

/**
 * @typedef {object} Time
 * @property {string} name a build or a test file
 * @property {number} seconds elapsed, beside whatever else was running
 * @property {number} [cpuSeconds]
 */

/**
 * @typedef {object} Results
 * @property {number} passed
 * @property {number} failed
 * @property {number} skipped
 * @property {string[]} reports for each failure, a line with its name, and then the reason
 * @property {Time[]} files
 */

/**
 * The result of a part. `seconds` leaves out its set-up, and `cpuSeconds` includes it.
 *
 * @typedef {Results & Time & { builds: Time[], unchangedSince?: string }} Row
 */

/** Has the full output of each part, relative to the repository. */
export const LOGS = '.cache/test-logs'

const REASON_LINES_MAX = 40
const SLOWEST_MAX = 5

/** @type {(seconds: number) => string} */
const duration = (seconds) => `${seconds.toFixed(1).padStart(8)} s`

/** @type {(title: string, times: Time[]) => void} */
function printSlowest(title, times) {
  if (times.length === 0) return
  console.log(`${title}:`)
  for (const { name, seconds, cpuSeconds } of times
    .toSorted((a, b) => b.seconds - a.seconds)
    .slice(0, SLOWEST_MAX))
    console.log(
      `${duration(seconds)}  ${name}${cpuSeconds === undefined ? '' : ` (CPU: ${cpuSeconds.toFixed(1)} s)`}`,
    )
  console.log()
}

/** @type {(row: Row) => string} */
export function formatRow({ name, passed, failed, skipped, seconds, cpuSeconds, unchangedSince }) {
  if (unchangedSince !== undefined) return `skip ${name.padEnd(10)} its files are as in ${unchangedSince}`
  const counts = `${String(passed).padStart(5)} passed ${String(failed).padStart(4)} failed ${String(skipped).padStart(4)} skipped`
  const cpu = cpuSeconds ? `${duration(cpuSeconds)} CPU` : ''
  return `${failed === 0 ? 'ok  ' : 'FAIL'} ${name.padEnd(10)} ${counts} ${duration(seconds)}${cpu}`
}

/**
 * Prints each failure. Consecutive failures with one reason, such as the tests of a crashed file, share it.
 *
 * @param {string[]} reports
 */
function printFailures(reports) {
  const failures = reports.map((text) => text.split(/\r?\n/).filter((line) => line.trim() !== ''))
  for (const [i, [name, ...reason]] of failures.entries()) {
    console.log(`FAIL ${name}`)
    if (reason.join() === failures[i + 1]?.slice(1).join()) continue
    const excess = reason.length - REASON_LINES_MAX
    if (excess > 0) reason.splice(REASON_LINES_MAX / 2, excess, `… ${excess} more lines in the log`)
    console.log(reason.map((line) => `    ${line.replace(/^(.{300}).+/, '$1…')}\n`).join(''))
  }
}

/**
 * Prints the slowest builds and files, the failures, a line for each part, and the totals.
 *
 * @param {Row[]} rows
 * @returns {boolean} whether nothing has failed
 */
export function report(rows) {
  console.log()
  printSlowest(
    'slowest builds',
    rows.flatMap(({ builds }) => builds),
  )
  printSlowest(
    'slowest files',
    rows.flatMap(({ files }) => files),
  )
  printFailures(rows.flatMap(({ reports }) => reports))
  for (const row of rows) console.log(formatRow(row))
  /** @type {(field: 'passed' | 'failed' | 'skipped' | 'cpuSeconds') => number} */
  const total = (field) => rows.reduce((sum, row) => sum + (row[field] ?? 0), 0)
  if (total('cpuSeconds') > 0) console.log(`CPU time with builds: ${Math.round(total('cpuSeconds'))} s`)
  console.log(`full output: ${LOGS}`)
  console.log(`${total('passed')} passed, ${total('failed')} failed, ${total('skipped')} skipped`)
  return total('failed') === 0
}
