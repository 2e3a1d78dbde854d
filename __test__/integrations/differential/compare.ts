// Runs random sequences of a host library's public calls on its in-memory implementation, and on hearsay with three
// members, and compares what the application observes. `HEARSAY_SIM_SEEDS` selects other seeds.
import { inspect, isDeepStrictEqual } from 'node:util'
import type { ExecutionContext } from 'ava'
import { seeded, seeds } from '../../support/seeded.ts'

const TICKS = 24
export const SERVERS = [0, 1, 2]

// biome-ignore lint/suspicious/noExplicitAny: the sequences also pass what the hosts' types forbid.
export type Untyped = any
export type Call = [name: string, ...args: Untyped[]]
export type Pick = <T>(...choices: T[]) => T

/** An application on three servers. With the host's implementation, they share one instance. */
export interface Application {
  perform(server: number, call: Call): unknown
  /** Waits until the effects of a server's calls have arrived, and returns what listeners have seen. */
  observe?(server: number): Promise<unknown>
  close?(): unknown
}

export interface Comparison {
  /** The drawn options, for the report. */
  options: unknown
  host: Application
  hearsay: Application
  /** Draws the calls that one server makes without waiting for any I/O. */
  drawTick(): Call[]
  /** Lets time pass before a tick, and returns the milliseconds. */
  wait?(): number
}

export function pickerOf(seed: number): Pick {
  const random = seeded(seed)
  return (...choices) => choices[Math.floor(random() * choices.length)] as never
}

/** Draws one to four calls. */
export const several = (pick: Pick, draw: () => Call): Call[] =>
  Array.from({ length: pick(1, 2, 3, 4) }, draw)

/** A pseudo-call that lets the host's own promises settle, still without any I/O. */
export const MICROTASKS: Call = ['microtasks']

async function runTick(application: Application, server: number, calls: Call[]): Promise<unknown> {
  const attempt = async (call: Call) => application.perform(server, call)
  const results: Promise<unknown>[] = []
  for (const call of calls) {
    if (call === MICROTASKS) for (let i = 0; i < 40; i++) await null
    else results.push(attempt(call).catch((error) => ({ threw: String(error) })))
  }
  return { results: await Promise.all(results), observed: await application.observe?.(server) }
}

const show = (value: unknown): string =>
  inspect(value, { depth: 6, compact: true, breakLength: 400, maxStringLength: 20 })

/** Fails at the first tick with a difference, and logs the sequence up to it. */
export async function compare(
  t: ExecutionContext,
  seedCount: number,
  create: (pick: Pick, seed: number) => Comparison | Promise<Comparison>,
): Promise<void> {
  const { first, count } = seeds(seedCount)
  for (let seed = first; seed < first + count; seed++) {
    const pick = pickerOf(seed)
    const { options, host, hearsay, drawTick, wait } = await create(pick, seed)
    const history = [`seed ${seed} with ${show(options)}`]
    try {
      for (let tick = 0; tick < TICKS; tick++) {
        const [waitedMs, server, calls] = [wait?.(), pick(...SERVERS), drawTick()]
        history.push(
          `${waitedMs ? `after ${waitedMs} ms, ` : ''}server ${server}: ${show(calls.filter((call) => call !== MICROTASKS))}`,
        )
        const expected = await runTick(host, server, calls)
        const actual = await runTick(hearsay, server, calls)
        if (!isDeepStrictEqual(actual, expected)) t.log(history.join('\n'))
        t.deepEqual(actual, expected)
      }
    } finally {
      await Promise.all([host.close?.(), hearsay.close?.()])
    }
  }
}
