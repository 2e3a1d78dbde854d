// Three broker processes, on hearsay or on Redis, and the faults of the first one.
import { once } from 'node:events'
import { type AddressInfo, connect, createServer, type Socket } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import type { AedesOptions } from 'aedes'
import { bundle } from '../../support/bundle.ts'
import { ask, MemberProcess } from '../../support/member-process.mjs'
import { freeAddress } from '../../support/ports.mjs'
import { startRedis } from '../../support/redis.ts'
import { until } from '../../support/until.ts'

export type Broker = MemberProcess & { port: number }

export interface Brokers extends AsyncDisposable {
  a: Broker
  b: Broker
  c: Broker
  /** Partitions `a` from the other brokers, or from Redis. Its clients still reach it. */
  isolate(): Promise<void>
  heal(): Promise<void>
  /** Waits until the writes of the reachable brokers have taken effect. */
  settle(): Promise<void>
}

/** Time for the writes that aedes makes after it has answered a client. */
const SETTLE_MS = 500

async function spawnBrokers(
  cleanups: AsyncDisposableStack,
  start: (child: MemberProcess, index: number) => Promise<unknown>,
): Promise<[Broker, Broker, Broker]> {
  const command = [process.execPath, await bundle(new URL('./broker.process.ts', import.meta.url))]
  const started = ['a', 'b', 'c'].map(async (name, index) => {
    const child = new MemberProcess(name, command)
    cleanups.defer(async () => void (await child.kill()))
    await child.call('loaded')
    return Object.assign(child, { port: (await start(child, index)) as number })
  })
  return (await Promise.all(started)) as [Broker, Broker, Broker]
}

export async function startOnHearsay(options: AedesOptions = {}): Promise<Brokers> {
  await using cleanups = new AsyncDisposableStack()
  const seeds = await Promise.all([freeAddress(), freeAddress(), freeAddress()])
  const [a, b, c] = await spawnBrokers(cleanups, (child, index) =>
    child.call('startOnHearsay', seeds[index], seeds, options),
  )
  let isIsolated = false
  const settle = async (): Promise<void> => {
    await sleep(SETTLE_MS)
    const reachable = (): Broker[] => (isIsolated || a.child.killed ? [b, c] : [a, b, c])
    await until(async () => new Set(await ask(reachable(), 'root')).size === 1, { everyMs: 50 })
  }
  const owned = cleanups.move()
  return {
    a,
    b,
    c,
    settle,
    async isolate() {
      isIsolated = true
      await a.call('isolate')
    },
    async heal() {
      await a.call('heal')
      isIsolated = false
      await until(async () => (await ask([a, b, c], 'size')).every((size) => size === 3), { everyMs: 50 })
      await settle()
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  }
}

/** A TCP proxy that can hold back all traffic, as a partition does. */
async function startProxy(target: number) {
  const sockets = new Set<Socket>()
  const server = createServer({ noDelay: true }, (near) => {
    const far = connect({ port: target, host: '127.0.0.1', noDelay: true })
    for (const [from, to] of [
      [near, far],
      [far, near],
    ] as const) {
      sockets.add(from)
      from
        .on('data', (data) => to.write(data))
        .on('close', () => to.destroy())
        .on('error', () => {})
    }
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return { server, sockets, port: (server.address() as AddressInfo).port }
}

/** `manifest` is the package.json of the project that has the Redis packages. */
export async function startOnRedis(manifest: string, options: AedesOptions = {}): Promise<Brokers> {
  await using cleanups = new AsyncDisposableStack()
  const redis = cleanups.use(await startRedis())
  const proxy = await startProxy(redis.port)
  cleanups.defer(() => void proxy.server.close())
  const [a, b, c] = await spawnBrokers(cleanups, (child, index) =>
    child.call('startOnRedis', manifest, index === 0 ? proxy.port : redis.port, options),
  )
  const owned = cleanups.move()
  return {
    a,
    b,
    c,
    settle: () => sleep(SETTLE_MS),
    async isolate() {
      for (const socket of proxy.sockets) socket.pause()
    },
    async heal() {
      for (const socket of proxy.sockets) socket.resume()
      await sleep(SETTLE_MS)
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  }
}
