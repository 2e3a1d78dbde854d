// Integrations that store data, beside what their host library offers or documents for Redis.
import { ok } from 'node:assert'
import { randomUUID } from 'node:crypto'
import { EventEmitter, once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Redis } from 'ioredis'
import { Keyv } from 'keyv'
import { RateLimiterRedis } from 'rate-limiter-flexible'
import type { Cache } from '../../ts/cache/index.ts'
import type { Cluster } from '../../ts/index.ts'
import { need } from '../messaging/kinds/need.mjs'
import {
  cache,
  hearsayStorage,
  KeyvStore,
  nextUseCacheHandler,
  RateLimiterHearsay,
  runCoordinator,
} from './library.ts'
import type { Contender, Resources, Task } from './measure.ts'
import { callEach, startMembers, startRedis } from './setup.ts'

const HOUR_SECONDS = 3_600
const USER = { name: 'Ada', email: 'ada@example.com', roles: ['admin'], bio: 'x'.repeat(120) }
const LIMIT = { points: 5, duration: 1 }
const PAGE = Buffer.alloc(5_000, 'x')

/** One server's access to a store. `get` returns something truthy for a key that was set. */
interface Store {
  set(key: string): Promise<unknown>
  get?(key: string): Promise<unknown>
}

interface Integration {
  baseline: string
  onHearsay(cluster: Cluster): Store
  onRedis(client: Redis, resources: Resources): Store
}

/** Measures the writes of new keys, or the reads of keys that another server has written. */
function taskOf(title: string, call: 'set' | 'get', { baseline, onHearsay, onRedis }: Integration): Task {
  return {
    title,
    baseline,
    size: 300,
    async open(size, resources) {
      const contenderOf = async (stores: Store[]): Promise<Contender> => {
        let round = ''
        const setAll = (): Promise<void> => {
          round = randomUUID()
          return callEach(stores, size, (store, index) => store.set(`${round}-${index}`))
        }
        const readers = [...stores.slice(1), ...stores.slice(0, 1)]
        const getAll = () =>
          callEach(readers, size, async (store, index) => ok(await store.get?.(`${round}-${index}`)))
        // Let the start pass: the handshakes of a cache, and the first window of a limiter.
        await setAll()
        await sleep(LIMIT.duration * 1_000)
        return call === 'set' ? { run: setAll } : { prepare: setAll, run: getAll }
      }
      const { clients } = await startRedis(resources)
      const members = await startMembers(resources)
      return [
        await contenderOf(members.map(onHearsay)),
        await contenderOf(clients.map((client) => onRedis(client, resources))),
      ]
    },
  }
}

const onKeyv = (keyv: Keyv): Store => ({
  set: (key) => keyv.set(key, USER, 60_000),
  get: (key) => keyv.get(key),
})
const keyv: Integration = {
  baseline: '@keyv/redis',
  onHearsay: (cluster) => onKeyv(new Keyv({ store: new KeyvStore(cache(cluster, 'app')) })),
  onRedis({ options: { host, port } }, resources) {
    const store = new (need('@keyv/redis').default)(`redis://${host}:${port}`)
    return onKeyv(resources.add(new Keyv({ store }), (opened) => opened.disconnect()))
  },
}

const onLimiter = (limiter: { consume(key: string): Promise<unknown> }): Store => ({
  set: (key) => limiter.consume(key),
})
const limiter: Integration = {
  baseline: 'RateLimiterRedis',
  onHearsay: (storeClient) => onLimiter(new RateLimiterHearsay({ storeClient, ...LIMIT })),
  onRedis: (storeClient) => onLimiter(new RateLimiterRedis({ storeClient, ...LIMIT })),
}

const sessionOf = (token: string): string => JSON.stringify({ session: { token }, user: USER })
const auth: Integration = {
  baseline: 'SET and GET',
  onHearsay(cluster) {
    const { get, set } = hearsayStorage(cluster)
    return { get, set: (token) => set(token, sessionOf(token), HOUR_SECONDS) }
  },
  onRedis: (client) => ({
    get: (token) => client.get(token),
    set: (token) => client.set(token, sessionOf(token), 'EX', HOUR_SECONDS),
  }),
}

const cron: Integration = {
  baseline: 'SET NX',
  onHearsay(cluster) {
    const { shouldRun, onComplete } = runCoordinator(cluster)
    return { set: (key) => shouldRun(key, 60_000).then(() => onComplete(key)) }
  },
  onRedis: (client) => ({ set: (key) => client.set(key, 1, 'EX', HOUR_SECONDS, 'NX') }),
}

const LIFETIMES = { tags: ['products'], stale: 300, revalidate: 900, expire: HOUR_SECONDS }
const render = () => ({ ...LIFETIMES, timestamp: Date.now(), value: new Blob([PAGE]).stream() })
const next: Integration = {
  baseline: 'SET and GET',
  onHearsay(cluster) {
    // The handler's `set` returns before the entry is stored, so wait for the write to its cache.
    const [pages, writes] = [cache(cluster, 'pages') as Cache<unknown>, new EventEmitter().setMaxListeners(0)]
    const write = pages.set.bind(pages)
    pages.set = (key, ...rest) => write(key, ...rest).then(() => void writes.emit(key))
    const handler = nextUseCacheHandler(async () => ({ cluster, pages }))
    return {
      set: (key) => Promise.all([once(writes, key), handler.set(key, Promise.resolve(render()))]),
      get: (key) => handler.get(key, []),
    }
  },
  // Next.js has no Redis handler. This one stores JSON, and looks up the tags of each entry that it reads.
  onRedis: (client) => ({
    async set(key) {
      const { value, ...fields } = render()
      const chunks: Uint8Array[] = []
      for await (const chunk of value) chunks.push(chunk)
      const body = Buffer.concat(chunks).toString('base64')
      return client.set(key, JSON.stringify({ ...fields, body }), 'EX', HOUR_SECONDS)
    },
    async get(key) {
      const { body, ...fields } = JSON.parse((await client.get(key)) ?? '')
      await client.mget(fields.tags)
      const start = (controller: ReadableStreamDefaultController): void => {
        controller.enqueue(Buffer.from(body, 'base64'))
        controller.close()
      }
      return { ...fields, value: new ReadableStream({ start }) }
    },
  }),
}

export const TASKS: Record<string, Task> = {
  'keyv-set': taskOf('keyv: set N keys', 'set', keyv),
  'keyv-get': taskOf('keyv: first get of N keys', 'get', keyv),
  limiter: taskOf('rate-limiter-flexible: consume N keys', 'set', limiter),
  'auth-set': taskOf('better-auth: write N sessions', 'set', auth),
  'auth-get': taskOf('better-auth: read N sessions', 'get', auth),
  cron: taskOf('node-cron: start N runs', 'set', cron),
  'next-set': taskOf("Next.js: store N 'use cache' entries", 'set', next),
  'next-get': taskOf("Next.js: first read of N 'use cache' entries", 'get', next),
}
