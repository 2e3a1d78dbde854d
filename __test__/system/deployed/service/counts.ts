// What a run counts. No count has an exception for faults, or for what a guarantee allows.

/** The sizes of the workload. */
export const TOTALS = [
  'requests',
  'messages, busy room',
  'messages, quiet rooms',
  'reconnects',
  'jobs',
] as const

export const FAULTS = [
  'failed requests',
  'slow requests',
  'lost messages, busy room',
  'lost messages, quiet rooms',
  'repeated messages, busy room',
  'repeated messages, quiet rooms',
  'reconnects without recovery',
  'lost logins',
  'undone logouts',
  'wrong presence',
  'stale pages',
  'stale flags',
  'wrong limits',
  'cut jobs',
  'skipped jobs',
  'repeated jobs',
  'warnings',
] as const

/** Only a split counts these. On hearsay they must be zero. */
export const SPLIT_FAULTS = [
  'failed or slow requests after detection',
  'different state after the heal',
  'errors after the heal',
] as const

export type Fault = (typeof FAULTS | typeof SPLIT_FAULTS)[number]
type Total = (typeof TOTALS)[number]

const EXAMPLES_MAX = 4

export class Counts {
  /** The first occurrences of each fault, for diagnosis. */
  readonly examples: string[] = []
  /** The time of `performance.now()` by which the servers must have detected a split. */
  detectedAt = Infinity
  readonly #counts = new Map<Fault | Total, number>()

  get(name: Fault | Total): number {
    return this.#counts.get(name) ?? 0
  }

  add(name: Total): void {
    this.#counts.set(name, this.get(name) + 1)
  }

  fault(name: Fault, detail: string): void {
    this.#counts.set(name, this.get(name) + 1)
    if (this.get(name) <= EXAMPLES_MAX) this.examples.push(`${timeOfDay()} ${name}: ${detail.slice(0, 500)}`)
  }

  /** Counts a fault of a request that began at the time `start` of `performance.now()`. */
  requestFault(name: Fault, start: number, detail: string): void {
    this.fault(name, detail)
    if (start >= this.detectedAt && (name === 'failed requests' || name === 'slow requests'))
      this.fault('failed or slow requests after detection', detail)
  }

  /** The faults whose count is not zero. */
  get faults(): Fault[] {
    return [...FAULTS, ...SPLIT_FAULTS].filter((name) => this.get(name) > 0)
  }
}

export const timeOfDay = (ms = Date.now()): string => new Date(ms).toISOString().slice(11, 23)

/** Counts a line of a server's output, unless pino wrote it below the level `warn`. */
export function countLogLine(counts: Counts, server: string, line: string): void {
  const isInformation = /^\{"level":[123]0,/.test(line)
  const continuesStackTrace = /^\s+at /.test(line)
  if (!isInformation && !continuesStackTrace) counts.fault('warnings', `${server}: ${line}`)
}

export const JOB_INTERVAL_MS = 2_000

export interface JobRun {
  scheduledAt: number
  isFinished: boolean
}

/** Counts the jobs that were due between two times of `Date.now()`. */
export function countJobs(counts: Counts, runs: JobRun[], from: number, to: number): void {
  for (let due = Math.ceil(from / JOB_INTERVAL_MS) * JOB_INTERVAL_MS; due <= to; due += JOB_INTERVAL_MS) {
    const started = runs.filter(({ scheduledAt }) => scheduledAt === due)
    const detail = `due at ${timeOfDay(due)}`
    counts.add('jobs')
    if (started.length === 0) counts.fault('skipped jobs', detail)
    if (started.length > 1) counts.fault('repeated jobs', detail)
    if (started.some(({ isFinished }) => !isFinished)) counts.fault('cut jobs', detail)
  }
}
