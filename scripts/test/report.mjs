// @ts-check
// Prints the summary of a tier.

/**
 * @typedef {object} Time
 * @property {string} name a build or a test file
 * @property {number} seconds elapsed, beside whatever else was running
 * @property {number} [cpuSeconds]
 */

/**
 * @typedef {object} Row the result of a part
 * @property {string} name
 * @property {number} passed
 * @property {number} failed
 * @property {number} skipped
 * @property {number} seconds elapsed, without the set-up
 * @property {string[]} reports of the failed tests
 * @property {Time[]} builds
 * @property {Time[]} files
 */

/** The number of failed tests whose reports the summary repeats. */
const REPORTS_MAX = 10
const SLOWEST_MAX = 15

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

/**
 * Prints the failures, the slowest builds and files, a line for each part, and the totals.
 *
 * @param {Row[]} rows
 * @returns {boolean} whether nothing has failed
 */
export function report(rows) {
  // The original reports are thousands of lines further up, and a CI page may show only the end.
  const failures = rows.flatMap(({ reports }) => reports).slice(0, REPORTS_MAX)
  for (const text of failures) process.stderr.write(`\n${text.replace(/^(.{300}).+/gm, '$1…')}\n`)
  process.stderr.write('\n')
  printSlowest(
    'slowest builds',
    rows.flatMap(({ builds }) => builds),
  )
  printSlowest(
    'slowest files',
    rows.flatMap(({ files }) => files),
  )
  const total = { passed: 0, failed: 0, skipped: 0 }
  for (const { name, passed, failed, skipped, seconds } of rows) {
    total.passed += passed
    total.failed += failed
    total.skipped += skipped
    const counts = `${String(passed).padStart(5)} passed ${String(failed).padStart(4)} failed ${String(skipped).padStart(4)} skipped`
    console.log(`${failed === 0 ? 'ok  ' : 'FAIL'} ${name.padEnd(12)} ${counts} ${duration(seconds)}`)
  }
  for (const text of failures) console.log(text.split(/\r?\n/)[0])
  console.log(`${total.passed} passed, ${total.failed} failed, ${total.skipped} skipped`)
  return total.failed === 0
}
