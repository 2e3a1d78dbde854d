// An aedes broker on hearsay or on Redis, both with default options.
import { once } from 'node:events'
import { createRequire } from 'node:module'
import { type AddressInfo, createServer } from 'node:net'
import { Aedes, type AedesOptions } from 'aedes'
import { nativeOf } from '../../../ts/addon/natives.ts'
import { Cluster } from '../../../ts/index.ts'
import { HearsayEmitter, HearsayPersistence } from '../../../ts/integrations/mqemitter.ts'
import { answer } from '../../support/calls.mjs'

let cluster: Cluster
let aedes: Aedes
const expired = new Set<string>()

/** Starts the broker, and returns its port. */
async function listen(options: AedesOptions): Promise<number> {
  aedes = await Aedes.createBroker(options)
  aedes.on('sessionExpired' as 'client', ({ id }) => void expired.add(id))
  const server = createServer({ noDelay: true }, aedes.handle).listen(0, '127.0.0.1')
  await once(server, 'listening')
  return (server.address() as AddressInfo).port
}

answer({
  async startOnHearsay(bind: string, seeds: string[], options: AedesOptions) {
    cluster = await Cluster.start({ bind, seeds, logger: {} })
    await cluster.ready({ members: seeds.length, timeoutMs: 60_000 })
    const mq = new HearsayEmitter(cluster, { concurrency: 100 })
    return listen({ ...options, mq, persistence: new HearsayPersistence(cluster) })
  },
  /** `manifest` is the package.json of the project that has the Redis packages. */
  startOnRedis(manifest: string, port: number, options: AedesOptions) {
    const require = createRequire(manifest)
    const [mq, persistence] = ['mqemitter-redis', 'aedes-persistence-redis'].map((name) =>
      require(name)({ host: '127.0.0.1', port }),
    )
    return listen({ ...options, mq, persistence })
  },
  isolate: () => nativeOf(cluster).faultIsolate(),
  heal: () => nativeOf(cluster).faultHeal(),
  root: () => `${cluster.root()}`,
  size: () => cluster.size,
  isConnected: (id: string) => Reflect.get(aedes, 'clients')[id] !== undefined,
  hasExpired: (id: string) => expired.has(id),
  countQueued: async (id: string) =>
    (await Reflect.get(aedes, 'persistence').outgoingStream({ id }).toArray()).length,
})
