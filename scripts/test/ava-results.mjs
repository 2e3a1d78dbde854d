// @ts-check
// Turns ava's events into records, which a tier reads for its progress and summary. ava's TAP reporter crashes on a timeout, and
// does not name the tests of a crashed file.
import { appendFileSync } from 'node:fs'
import { stripVTControlCharacters } from 'node:util'

/** @import { Results, Time } from './report.mjs' */

/**
 * @typedef {object} AvaError
 * @property {string} [message]
 * @property {string} [stack]
 * @property {string} [formattedError] a thrown value that is not an error
 * @property {{ label: string, formatted: string }[]} [formattedDetails] of an assertion
 */

/**
 * @typedef {object} AvaEvent ava's own types lack several events and fields
 * @property {string} type
 * @property {string} [testFile]
 * @property {string} [title]
 * @property {boolean} [skip]
 * @property {boolean} [todo]
 * @property {AvaError} [err]
 * @property {string} [stack]
 * @property {Uint8Array} [chunk]
 * @property {number} [period] a test's timeout in milliseconds
 * @property {boolean} [forcedExit]
 * @property {number} [nonZeroExitCode]
 * @property {string} [signal]
 */

/** @typedef {{ outcome?: 'passed' | 'skipped', failure?: string, time?: Time }} TestRecord */
/** @typedef {{ pending: Set<string>, stderr: string, crash?: string, hasFailedHook?: boolean }} FileState */

/** A native crash explains itself only on stderr, so this many characters of it are kept. */
const STDERR_MAX = 1_000
/** The run is aborted this long after the last event and the last deadline of a test. ava's own timeout is shorter. */
const IDLE_MS = 180_000
const TIMER_MAX_MS = 2 ** 31 - 1

/** @type {(path: string) => string} */
const sourceOf = (path) => path.replaceAll('\\', '/').replace(/^.*\/(?=__test__\/)/, '')

/** @type {(error?: AvaError) => string} */
function describe({ message, stack = '', formattedError, formattedDetails = [] } = {}) {
  const frames = (stack.match(/^ +at .*/gm) ?? []).filter(
    (frame) => !/node_modules|node:|\(index /.test(frame),
  )
  const details = formattedDetails.flatMap(({ label, formatted }) => [label, formatted])
  const lines = [message, formattedError, ...details, ...frames.slice(0, 5)]
  return stripVTControlCharacters(lines.filter(Boolean).join('\n'))
}

/**
 * Why a file's process has exited early; undefined if nothing went wrong.
 *
 * @type {(file: FileState, exit: AvaEvent) => string | undefined}
 */
function exitReason({ crash, stderr, hasFailedHook, pending }, { type, forcedExit, ...exit }) {
  if (crash !== undefined) return crash
  if (forcedExit) return `timed out before the ${pending.size > 0 ? 'test finished' : 'process exited'}`
  if (type === 'worker-failed')
    return `the process exited with ${exit.signal ?? exit.nonZeroExitCode ?? describe(exit.err)}\n${stderr}`
  if (pending.size > 0) return hasFailedHook ? 'did not run, because a hook failed' : 'did not finish'
  return undefined
}

/**
 * Appends a line of JSON to the file `path` for each test, and for each failure outside a test.
 *
 * @param {AsyncIterable<AvaEvent>} events
 * @param {string} path
 */
async function recordResults(events, path) {
  /** @type {Map<string, FileState>} */
  const running = new Map()
  /** @type {(record: TestRecord) => void} */
  const write = (record) => appendFileSync(path, `${JSON.stringify(record)}\n`)
  /** @type {(name: string, file: FileState, exit: AvaEvent) => void} */
  const close = (name, file, exit) => {
    running.delete(name)
    const reason = exitReason(file, exit)
    if (reason === undefined) return
    if (file.pending.size === 0) write({ failure: `${name}\n${reason}` })
    for (const title of file.pending) write({ failure: `${name} › ${title}\n${reason}` })
  }
  // ava waits forever if its own timeout expires during that of any test, even a finished one, or if a process handles SIGTERM.
  const abort = () => {
    for (const [name, file] of running) close(name, file, { type: 'timeout', forcedExit: true })
    process.emit('SIGINT')
  }
  let watchdog
  let busyUntil = 0

  for await (const event of events) {
    const { type, testFile, title = '', err } = event
    if (testFile === undefined) continue
    if (event.chunk === undefined) {
      busyUntil = Math.max(busyUntil, performance.now() + Math.min(event.period ?? 0, TIMER_MAX_MS - IDLE_MS))
      clearTimeout(watchdog)
      watchdog = setTimeout(abort, busyUntil + IDLE_MS - performance.now()).unref()
    }
    const name = sourceOf(testFile)
    const file = running.get(name) ?? { pending: new Set(), stderr: '' }
    running.set(name, file)
    switch (type) {
      case 'selected-test':
        if (event.skip || event.todo) write({ outcome: 'skipped' })
        else file.pending.add(title)
        break
      case 'test-passed':
        file.pending.delete(title)
        write({ outcome: 'passed' })
        break
      case 'test-failed':
      case 'hook-failed':
        file.pending.delete(title)
        file.hasFailedHook ||= type === 'hook-failed'
        write({ failure: `${name} › ${title}\n${describe(err)}` })
        break
      case 'uncaught-exception':
      case 'unhandled-rejection':
      case 'internal-error':
      case 'missing-ava-import':
      case 'process-exit':
        file.crash ??= `${type.replaceAll('-', ' ')}: ${describe(err ?? event)}`
        break
      case 'worker-stderr':
        file.stderr = `${file.stderr}${event.chunk}`.slice(-STDERR_MAX)
        break
      case 'worker-failed':
      case 'worker-finished':
        close(name, file, event)
    }
  }
}

/** The ava options that record the results if a tier has started ava. */
export function recordingConfig() {
  const { HEARSAY_TEST_RECORDS: path } = process.env
  if (path === undefined) return {}
  return {
    nonSemVerExperiments: { observeRunsFromConfig: true },
    /** @type {(run: { events: AsyncIterable<AvaEvent> }) => Promise<void>} */
    observeRun: ({ events }) => recordResults(events, path),
  }
}

/**
 * Reads the records. An unfinished last line is ignored, because ava may still be running.
 *
 * @type {(text: string) => Results}
 */
export function avaResults(text) {
  /** @type {TestRecord[]} */
  const records = text
    .split('\n')
    .slice(0, -1)
    .map((line) => JSON.parse(line))
  const reports = records.flatMap(({ failure }) => failure ?? [])
  return {
    passed: records.filter(({ outcome }) => outcome === 'passed').length,
    failed: reports.length,
    skipped: records.filter(({ outcome }) => outcome === 'skipped').length,
    reports,
    files: records.flatMap(({ time }) => (time === undefined ? [] : { ...time, name: sourceOf(time.name) })),
  }
}
