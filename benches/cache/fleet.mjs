// Starts processes that share one cache by hearsay or Redis, and measures their calls.
import { fileURLToPath } from 'node:url'
import { quantile, sum } from '../processes.mjs'
import { startProcesses } from '../servers.mjs'

const MEMBER = [process.execPath, '--expose-gc', fileURLToPath(new URL('member.mjs', import.meta.url))]

/** Starts `count` processes with `hearsay` or `redis`, and for the latter a server. */
export async function start(kind, count) {
  const { children, cpuMs, stop } = await startProcesses(kind, count, MEMBER)

  /**
   * Sends an order to the first `processes` processes, by default to all. `given` returns the arguments for the process with this number.
   * Returns quantiles of the latency, and the processor time of all processes and the server per call.
   */
  async function run(order, given, processes = count) {
    const before = cpuMs()
    const answers = await Promise.all(
      children.slice(0, processes).map((child, i) => child.call('run', order, given?.(i))),
    )
    const used = cpuMs() - before
    const times = answers.flatMap((answer) => answer.times)
    return {
      p50Ms: quantile(times, 0.5),
      p99Ms: quantile(times, 0.99),
      cpuUs: (used * 1_000) / times.length,
      loads: sum(answers.map((answer) => answer.loads)),
      fromMemory: sum(answers.map((answer) => answer.fromMemory)) / times.length,
      bytes: sum(answers.map((answer) => answer.bytes)),
    }
  }

  await run('full', () => ({ members: count }))
  return { run, stop }
}
