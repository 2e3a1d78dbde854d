import type { Redis } from 'ioredis'
import { makeSteady } from '../../__test__/support/steady.ts'
import type { Cluster } from '../../ts/index.ts'
import { need } from '../messaging/kinds/need.mjs'
import { startServer } from '../servers.mjs'
import { createTestCluster } from './library.ts'
import type { Resources } from './measure.ts'

/** The number of application servers. They all run in this process. */
export const SERVERS = 3
const CONCURRENT_CALLS = 48

/** Calls `step` with 0 to `count - 1`, one call after the other. */
export async function times(count: number, step: (index: number) => unknown): Promise<void> {
  for (let index = 0; index < count; index++) await step(index)
}

/** Starts members that know each other. Their timeouts are long, so that a busy machine causes no fallback. */
export async function startMembers(resources: Resources, count = SERVERS): Promise<Cluster[]> {
  const members = await createTestCluster(count, { profile: 'lan', logger: {} })
  return resources.add(members, () => members.stopAll()).clusters.map(makeSteady)
}

export const startMember = async (resources: Resources): Promise<Cluster> =>
  (await startMembers(resources, 1))[0] as Cluster

/** Starts Redis, and returns its address and an ioredis client with auto-pipelining for each server. */
export async function startRedis(
  resources: Resources,
): Promise<{ host: string; port: number; clients: Redis[] }> {
  const { port, pid } = resources.add(await startServer('redis'), (server) => server.stop())
  resources.serverPids.push(pid)
  const address = { host: '127.0.0.1', port }
  const connect = (): Redis => new (need('ioredis'))({ ...address, enableAutoPipelining: true })
  const clients = Array.from({ length: SERVERS }, () =>
    resources.add(connect(), (client) => client.disconnect()),
  )
  return { ...address, clients }
}

/** Makes `count` calls, {@link CONCURRENT_CALLS} at a time, on each of the servers in turn. */
export async function callEach<S>(
  servers: S[],
  count: number,
  call: (server: S, index: number) => unknown,
): Promise<void> {
  let next = 0
  const work = async (): Promise<void> => {
    for (let index = next++; index < count; index = next++)
      await call(servers[index % servers.length] as S, index)
  }
  await Promise.all(Array.from({ length: CONCURRENT_CALLS }, work))
}

/** Waits for deliveries without polling, which would cost CPU time. */
export class Arrivals {
  #missing = 0
  #complete = Promise.withResolvers<void>()

  readonly add = (): void => {
    if (--this.#missing === 0) this.#complete.resolve()
  }

  /** Runs `send`, and resolves after `count` further calls of `add`. */
  async after(count: number, send: () => Promise<void>): Promise<void> {
    this.#missing = count
    this.#complete = Promise.withResolvers()
    await Promise.all([send(), this.#complete.promise])
  }
}
