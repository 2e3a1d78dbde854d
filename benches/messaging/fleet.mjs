// Starts the processes of one kind, and measures them together with their server.
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import { ask } from '../../__test__/support/member-process.mjs'
import { quantile, sum, within } from '../processes.mjs'
import { LIMIT_MS, startProcesses } from '../servers.mjs'

const MEMBER = [process.execPath, fileURLToPath(new URL('member.mjs', import.meta.url))]
/** Time for the last messages to arrive. */
const REST_MS = 300

/**
 * Starts `count` processes of a kind for `requests`, `broadcasts` or `watch`. `env` are variables for them.
 *
 * @param {string} kind
 * @param {number} count
 * @param {string} part
 * @param {Record<string, string>} [env]
 */
export async function start(kind, count, part, env = {}) {
  const { children, cpuMs, stop } = await startProcesses(kind, count, MEMBER, [part], env)
  const all = (some, ...call) => within(ask(some, ...call), LIMIT_MS)
  await all(children, 'full', count)
  const [first, ...rest] = children

  /** Does a task of `member.mjs`, and returns latencies in ms, what arrived, and the processor time of all processes for one message. */
  async function measure(order) {
    const expected = order.task === 'flood' ? order.count : 0
    await all(rest, 'expect', expected)
    const before = cpuMs()
    // What is lost never comes.
    const ends = rest.map((child) => within(child.call('all'), LIMIT_MS / 3).catch(() => Number.NaN))
    const { count = expected, tookMs, began, took } = await within(first.call(order.task, order), LIMIT_MS)
    const arrived = await Promise.all(ends)
    if (order.task === 'pace') await sleep(REST_MS)
    const cpuUs = ((cpuMs() - before) * 1_000) / count
    const reports = await all(rest, 'report')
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

  return { measure, stop }
}
