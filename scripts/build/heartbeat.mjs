// @ts-check
// Shows that a build is still running. The compiler prints nothing for minutes during a large crate and while it links.
import { writeFileSync } from 'node:fs'

const INTERVAL_MS = 30_000
/** Removes Cargo's progress bar or npm's spinner from the current line. */
const CLEAR_LINE = '\r\x1b[K'

/** @type {(line: string) => void} */
function print(line) {
  const { stderr } = process
  stderr.write(stderr.isTTY ? CLEAR_LINE + line : line)
  if (stderr.isTTY || process.env.npm_lifecycle_event !== 'prepare') return
  // npm hides the output of a Git dependency's build, so write to the terminal itself.
  try {
    writeFileSync('/dev/tty', CLEAR_LINE + line, { flag: 'r+' })
  } catch {
    // There is no terminal, as in CI, or this is Windows.
  }
}

/**
 * Prints `activity` and the elapsed time to stderr every 30 s, until `work` settles.
 *
 * @template T
 * @param {string} activity
 * @param {Promise<T>} work
 * @returns {Promise<T>}
 */
export function withHeartbeat(activity, work) {
  const began = performance.now()
  const timer = setInterval(() => {
    const minutes = ((performance.now() - began) / 60_000).toFixed(1)
    print(`hearsay: after ${minutes} min, still ${activity}\n`)
  }, INTERVAL_MS)
  return work.finally(() => clearInterval(timer))
}
