// Durable writes of one member, beside Redis with an append-only file.
import { randomUUID } from 'node:crypto'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { Redis } from 'ioredis'
import { Cluster } from './library.ts'
import type { Task } from './measure.ts'
import { callEach, startRedis } from './setup.ts'

const VALUE = { on: true, ratio: 0.25, owners: ['api-1', 'api-2'] }

const flushedWrites: Task = {
  title: 'storage: set and flush N keys',
  baseline: 'SET with appendfsync always',
  size: 3_000,
  async open(size, resources) {
    const path = resources.add(await mkdtemp(join(tmpdir(), 'hearsay-bench-')), (created) =>
      rm(created, { recursive: true }),
    )
    const { state } = resources.add(await Cluster.start({ storage: { path } }), (member) => member.stop())
    const [client] = (await startRedis(resources)).clients as [Redis]
    await client.config('SET', 'appendfsync', 'always', 'appendonly', 'yes')
    const setAndFlush = (): Promise<unknown> => {
      state.set(randomUUID(), VALUE)
      return state.flush()
    }
    return [
      { run: () => callEach([state], size, setAndFlush) },
      { run: () => callEach([client], size, () => client.set(randomUUID(), JSON.stringify(VALUE))) },
    ]
  },
}

export const TASKS: Record<string, Task> = { storage: flushedWrites }
