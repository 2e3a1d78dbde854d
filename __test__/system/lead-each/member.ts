// A worker process with default options. It appends what it works on to a file, which outlasts a kill.
import { appendFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { Cluster, type ClusterOptions, type Held } from '../../../ts/index.ts'
import { faults } from '../../../ts/testing.ts'
import { answer } from '../../support/calls.mjs'
import { gate } from '../../support/gate.ts'
import type { Sample } from './checker.ts'

const SAMPLE_INTERVAL_MS = 50
/** How long a function continues after its signal has aborted. Its successor must wait for that. */
const FINISH_MS = 120

const { SAMPLES_FILE = '', IGNORES_LEASE } = process.env
const running = new Map<Held, string>()
let cluster: Cluster
/** The lock of the function that hangs after its abort, and the query that it waits for. */
let hung: { held: Held; query: ReturnType<typeof gate> } | undefined
/** The keys that have started while they were still running in this process. */
const doubled: string[] = []

/** The monotonic clock of the machine, which all its processes share. */
const now = () => Number(process.hrtime.bigint() / 1_000n)
const working = () => [...running].filter(([held]) => IGNORES_LEASE || held.valid)

function sample(): void {
  const before = now()
  const keys = working().map(([held, key]): [string, number] => [key, held.token])
  const line: Sample = { worker: process.pid, before, after: now(), keys }
  appendFileSync(SAMPLES_FILE, `${JSON.stringify(line)}\n`)
}

async function work(key: string, held: Held): Promise<void> {
  if ([...running.values()].includes(key)) doubled.push(key)
  running.set(held, key)
  sample()
  await sleep(1e9, undefined, IGNORES_LEASE ? {} : { signal: held.signal }).catch(() => {})
  await (hung?.held === held ? hung.query.opened : sleep(FINISH_MS))
  sample()
  running.delete(held)
}

answer({
  async start(options: ClusterOptions, keys: string[]) {
    cluster = await Cluster.start({ ...options, logger: {} })
    cluster.leadEach('orders', keys, work)
    setInterval(sample, SAMPLE_INTERVAL_MS)
  },
  ready: () => cluster.ready({ timeoutMs: 100_000 }),
  keys: () => working().map(([, key]) => key),
  sample,
  hang(index: number) {
    const [held] = working().at(index % working().length) ?? []
    hung = held && { held, query: gate() }
  },
  finish: () => hung?.query.open(),
  doubled: () => doubled,
  voting: () => ({
    liveVoters: cluster.voters().filter(({ status }) => status === 'alive').length,
    isCoordinator: cluster
      .voters()
      .some(({ name, coordinator }) => coordinator && name === cluster.self.name),
  }),
  failures: () => cluster.metrics().failures.leader,
  cut: (addresses: string[]) => faults(cluster).cut(addresses),
  heal: () => faults(cluster).heal(),
  shutdown: () => cluster.shutdown({ delayMs: 0 }),
})
