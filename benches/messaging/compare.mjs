// Compares messages and watched values of hearsay with those of servers and with the floor: plain TCP. All kinds run at the same time and
// are measured by turns, so that a machine that gets busy favours none.
import { setTimeout as sleep } from 'node:timers/promises'
import { ask, nodeCommand } from '../../__test__/support/member-process.mjs'
import { CALL_TIMEOUT_MS, startFleet } from '../fleet.mjs'
import { quantile, sum, within } from '../processes.mjs'
import { inTurn } from '../runner.mjs'

const MEMBER = nodeCommand(new URL('member.mjs', import.meta.url))
/** Time for the last messages to arrive. */
const REST_MS = 300
const MS = 1_000
const SHORT = 100
const MIDDLE = 10_000
const LONG = 1_000_000

/** The figures of a measurement: title, unit, and whether more is better. */
const p50 = ['p50', 'median latency', 'ms']
const rate = ['rate', 'throughput', 'per second', true]
const cpu = ['cpuUs', 'CPU time', 'µs']

/** What is compared: in how many processes, of which kinds, and by which tasks of `member.mjs`. */
const PARTS = {
  requests: {
    count: 2,
    kinds: ['hearsay', 'encrypted', 'bytes', 'redis', 'nats', 'floor'],
    tasks: [
      ['sequential requests of 100 B', { task: 'ask', window: 1, ms: MS, bytes: SHORT }, [p50, cpu]],
      ['64 concurrent requests', { task: 'ask', window: 64, ms: MS, bytes: SHORT }, [rate, cpu]],
    ],
  },
  broadcasts: {
    count: 4,
    kinds: ['hearsay', 'encrypted', 'bytes', 'redis', 'nats', 'floor'],
    tasks: [
      ['1,000 broadcasts of 100 B a second', { task: 'pace', rate: 1_000, ms: MS, bytes: SHORT }, [p50, cpu]],
      [
        '20,000 broadcasts of 100 B a second',
        { task: 'pace', rate: 20_000, ms: MS, bytes: SHORT },
        [p50, cpu],
      ],
      ['unthrottled broadcasts of 100 B', { task: 'flood', count: 60_000, bytes: SHORT }, [rate, cpu]],
      ['unthrottled broadcasts of 10 kB', { task: 'flood', count: 6_000, bytes: MIDDLE }, [rate, cpu]],
      ['10 broadcasts of 1 MB a second', { task: 'pace', rate: 10, ms: MS, bytes: LONG }, [p50, cpu]],
      ['unthrottled broadcasts of 1 MB', { task: 'flood', count: 80, bytes: LONG }, [rate, cpu]],
    ],
  },
  watch: {
    count: 11,
    kinds: ['hearsay', 'redis', 'nats', 'etcd', 'floor'],
    tasks: [
      [
        '50 writes a second to a watched value',
        { task: 'pace', call: 'set', rate: 50, ms: 2 * MS, bytes: SHORT },
        [p50, cpu],
      ],
    ],
  },
}

export const parts = Object.keys(PARTS)
/** hearsay with other settings than the defaults, and the environment variables that select them. */
const VARIANTS = {
  encrypted: { BENCH_KEY: Buffer.alloc(32, 7).toString('base64') },
  bytes: { BENCH_CODEC: 'bytes' },
}
/** The columns that are not peers of hearsay. */
export const ASIDE = [...Object.keys(VARIANTS), 'floor']

/** The task, shorter by this factor. */
const shortened = (order, by) => ({
  ...order,
  ...(order.ms === undefined ? { count: Math.ceil(order.count * by) } : { ms: order.ms * by }),
})

/** Does a task of `member.mjs`, and returns latencies in ms, what arrived, and the processor time of all processes for one message. */
async function measure(fleet, order) {
  const [first, ...rest] = fleet.processes
  const all = (...call) => within(ask(rest, ...call), CALL_TIMEOUT_MS)
  const expected = order.task === 'flood' ? order.count : 0
  await all('expect', expected)
  const before = fleet.usage().cpuMs
  // What is lost never comes.
  const ends = rest.map((child) => within(child.call('all'), CALL_TIMEOUT_MS / 3).catch(() => Number.NaN))
  const {
    count = expected,
    tookMs,
    began,
    took,
  } = await within(first.call(order.task, order), CALL_TIMEOUT_MS)
  const arrived = await Promise.all(ends)
  if (order.task === 'pace') await sleep(REST_MS)
  const cpuUs = ((fleet.usage().cpuMs - before) * 1_000) / count
  const reports = await all('report')
  const latencies = took ?? reports.flatMap((report) => report.latencies)
  return {
    p50: quantile(latencies, 0.5),
    p99: quantile(latencies, 0.99),
    rate: (count / (tookMs ?? Math.max(...arrived) - began)) * 1_000,
    cpuUs,
    delivered: took === undefined ? latencies.length / (count * rest.length) : 1,
    outOfOrder: sum(reports.map((report) => report.outOfOrder)),
  }
}

/**
 * Measures each task `rounds` times with each kind. `builds` are further builds of hearsay, by name, each in a folder with `dist`. Returns
 * rows for `table` of `report.mjs`, and what was lost or came in the wrong order.
 *
 * @param {{ only: string[], kinds: string[], rounds: number, builds?: Record<string, string>, share?: number, say: (text: string) => void }} options
 */
export async function compare({ only, kinds: wanted, rounds, builds = {}, share = 1, say }) {
  const rows = []
  const faults = new Set()
  for (const part of only) {
    const { count, kinds: usual, tasks } = PARTS[part]
    const fleets = new Map()
    try {
      for (const name of [...usual.filter((kind) => wanted.includes(kind)), ...Object.keys(builds)]) {
        const env = name in builds ? { BENCH_LIBRARY: builds[name] } : VARIANTS[name]
        const fleet = await startFleet(env === undefined ? name : 'hearsay', count, MEMBER, {
          args: [part],
          env,
        })
        fleets.set(name, fleet)
        await within(fleet.all('full', count), CALL_TIMEOUT_MS)
      }
      const found = tasks.map(([title, , figures]) =>
        figures.map(([field, figure, unit, more]) => ({
          title: `${title}: ${figure}`,
          field,
          unit,
          more,
          runs: {},
        })),
      )
      // The first round only warms up: V8 compiles the code.
      for (let round = 0; round <= rounds; round++) {
        say(`${part}: ${round === 0 ? 'warming up' : `round ${round} of ${rounds}`}`)
        for (const [i, [title, task]] of tasks.entries()) {
          for (const name of inTurn([...fleets.keys()], round)) {
            const measured = await measure(fleets.get(name), shortened(task, round === 0 ? share / 3 : share))
            if (round === 0) continue
            for (const { field, runs } of found[i]) runs[name] = [...(runs[name] ?? []), measured[field]]
            // A watcher that is behind may skip values.
            const what = part === 'watch' ? 'values were skipped' : 'messages were lost'
            if (measured.delivered < 1) faults.add(`${name}: ${what} (${title})`)
            if (measured.outOfOrder > 0) faults.add(`${name}: messages arrived out of order (${title})`)
          }
        }
      }
      rows.push(...found.flat())
    } finally {
      await Promise.all([...fleets.values()].map((fleet) => fleet.stop()))
    }
  }
  return { rows, faults: [...faults] }
}
