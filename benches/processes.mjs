// What benchmarks share: processes that they start, and figures that they make of their measurements.
import { readdirSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'

/** The time in ms on the monotonic clock that all processes of a machine share. */
export const now = () => Number(process.hrtime.bigint()) / 1e6

/** CPU time of the running threads of a process, in ms. 0 if the kernel does not report it. */
function threadsCpuMs(pid) {
  const nsOf = (task) => Number.parseInt(readFileSync(`/proc/${pid}/task/${task}/schedstat`, 'utf8'), 10)
  try {
    return sum(readdirSync(`/proc/${pid}/task`).map(nsOf)) / 1e6
  } catch {
    return 0
  }
}

/**
 * The CPU time that a process has used in ms, its resident memory in bytes, and how much of that memory is its own: the rest, such as
 * the pages of programs and libraries, is shared with other processes. NaN where the system does not tell.
 */
export function usage(pid) {
  try {
    const fields = readFileSync(`/proc/${pid}/stat`, 'utf8').split(') ')[1].split(' ')
    const status = readFileSync(`/proc/${pid}/status`, 'utf8')
    const bytesOf = (field) => Number(new RegExp(`^${field}:\\s+(\\d+)`, 'm').exec(status)?.[1]) * 1_024
    return {
      // The first count has steps of 10 ms, and the second omits threads that have exited. Neither is ever too high.
      cpuMs: Math.max((Number(fields[11]) + Number(fields[12])) * 10, threadsCpuMs(pid)),
      rssBytes: bytesOf('VmRSS'),
      ownBytes: bytesOf('RssAnon'),
    }
  } catch {
    return { cpuMs: Number.NaN, rssBytes: Number.NaN, ownBytes: Number.NaN }
  }
}

/** Waits for `promise`; rejects if it takes longer than `ms`. */
export function within(promise, ms) {
  const late = sleep(ms, undefined, { ref: false }).then(() => {
    throw new Error(`no answer after ${ms / 60_000} minutes`)
  })
  return Promise.race([promise, late])
}

export const sorted = (values) => [...values].sort((a, b) => a - b)

/** The value at this share of a sample. */
export const quantile = (values, share) =>
  sorted(values)[Math.max(0, Math.ceil(values.length * share) - 1)] ?? null

export const median = (values) => quantile(values, 0.5)

export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0)
