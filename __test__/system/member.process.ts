// A member for tests with several processes: main script of a child process, a worker of node:cluster or a
// worker thread. Its options are the thread's data or MEMBER_OPTIONS. It says what it sees at its start, and
// to each `{ members }` once that many are there.
import { parentPort, workerData } from 'node:worker_threads'
import { Cluster, type ClusterOptions, HearsayError } from '../../ts/index.ts'
import { until } from '../support/until.ts'

/** What a member says of itself. */
export interface Told {
  name: string
  port: number
  names: string[]
  keys: string[]
  error?: string
}

/**
 * What it is asked: to set a key, if there is one, and to answer once it sees so many members; or to leave.
 */
export type Asked = { members: number; set?: string } | 'leave'

const options = (workerData ?? JSON.parse(process.env.MEMBER_OPTIONS ?? '{}')) as ClusterOptions
const say = (told: Partial<Told>): unknown =>
  parentPort ? parentPort.postMessage(told) : process.send?.(told)
const close = (): void => (parentPort ? parentPort.close() : process.disconnect?.())

async function answer(cluster: Cluster, asked: Asked): Promise<void> {
  if (asked === 'leave') {
    await cluster.leave()
    return close()
  }
  if (asked.set !== undefined) cluster.state.set(asked.set, 1)
  await until(() => cluster.size === asked.members, { timeoutMs: 170_000 })
  tell(cluster)
}

function tell(cluster: Cluster): void {
  const { self, state } = cluster
  const names = cluster.members().map(({ name }) => name)
  say({ name: self.name, port: Number(self.address.split(':').at(-1)), names, keys: state.keys() })
}

try {
  const cluster = await Cluster.start(options)
  const hear = (asked: Asked): void => void answer(cluster, asked)
  if (parentPort) parentPort.on('message', hear)
  else process.on('message', hear as (asked: unknown) => void)
  tell(cluster)
} catch (error) {
  say({ error: error instanceof HearsayError ? error.code : String(error) })
  close()
}
