// One process of `npm run bench -- cache`: a member of hearsay with a cache, or a client of Redis. Arguments: kind, name, where to join. It
// carries out the orders of its parent, and answers with the measured times.
import { setTimeout as sleep } from 'node:timers/promises'
import { answer } from '../../__test__/support/calls.mjs'
import { need } from '../messaging/kinds/need.mjs'

const [kind, name, where] = process.argv.slice(2)
const TTL_MS = 600_000
/** Time that `slowly` takes to load a value, so that other processes ask for the same key meanwhile. */
const LOAD_MS = 20

/** A value of about 210 bytes as JSON. */
const sample = (key) => ({
  key,
  mail: `${key}@example.com`,
  roles: ['reader', 'writer'],
  about: 'x'.repeat(130),
})

let loads = 0
const load = (key) => {
  loads++
  return sample(key)
}
const slowly = async (key) => {
  await sleep(LOAD_MS)
  return load(key)
}

/** The calls that are compared, for hearsay. The cache `far` keeps no copies in the memory of members that read a value. */
async function hearsay() {
  const { Cluster } = await import('../../dist/index.js')
  const { cache } = await import('../../dist/cache/index.js')
  const cluster = await Cluster.start({ name, seeds: where === '' ? [] : [where] })
  const near = cache(cluster, 'near', { ttlMs: TTL_MS, load })
  const far = cache(cluster, 'far', { ttlMs: TTL_MS, load, near: 0 })
  return {
    where: cluster.self.address,
    async full(members) {
      await cluster.waitFor({ members })
      // A delete resolves only once this member has exchanged messages with all others.
      await Promise.all([near.delete('none'), far.delete('none')])
    },
    get: (key) => near.get(key),
    getSlowly: (key) => near.get(key, { load: slowly }),
    getFar: (key) => far.get(key),
    set: (key) => near.set(key, sample(key)),
    delete: (key) => near.delete(key),
    fromMemory: () => near.metrics().memory,
    bytes() {
      globalThis.gc()
      const { heapUsed, external } = process.memoryUsage()
      return heapUsed + external
    },
  }
}

/**
 * The same calls for Redis. `get` uses client-side caching, in which the server reports changes of the keys
 * that a client has read. A slow load takes a lock, so that only one process runs it.
 */
async function redis() {
  const Redis = need('ioredis')
  const connect = (options) => new Redis(Number(where), { protocol: 2, ...options })
  // Pipelining speeds up concurrent calls, but delays sequential ones.
  const [client, tracked] = [connect({ enableAutoPipelining: true }), connect({ enableAutoPipelining: true })]
  const [sequential, invalidations] = [connect(), connect()]
  const copies = new Map()
  let fromMemory = 0
  await tracked.client('TRACKING', 'ON', 'REDIRECT', await invalidations.client('ID'))
  await invalidations.subscribe('__redis__:invalidate')
  invalidations.on('messageBuffer', (_, keys) => {
    for (const key of keys) copies.delete(String(key))
  })
  const set = (key, value, through = client) => through.set(key, JSON.stringify(value), 'PX', TTL_MS)
  const readText = async (key, through) => {
    const found = await through.get(key)
    if (found !== null) return found
    const text = JSON.stringify(load(key))
    await client.set(key, text, 'PX', TTL_MS)
    return text
  }
  return {
    where,
    full: () => client.ping(),
    async get(key) {
      if (copies.has(key)) fromMemory++
      else copies.set(key, readText(key, tracked))
      return JSON.parse(await copies.get(key))
    },
    async getSlowly(key) {
      for (;;) {
        const found = await sequential.get(key)
        if (found !== null) return JSON.parse(found)
        if ((await sequential.set(`loading ${key}`, name, 'PX', TTL_MS, 'NX')) !== null) break
        await sleep(1)
      }
      const value = await slowly(key)
      await set(key, value, sequential)
      return value
    },
    getFar: async (key) => JSON.parse(await readText(key, client)),
    set: (key) => set(key, sample(key)),
    delete: (key) => sequential.del(key),
    fromMemory: () => fromMemory,
    async bytes() {
      if (name !== 'p0') return 0
      return Number(/used_memory:(\d+)/.exec(await client.info('memory'))?.[1])
    },
  }
}

const calls = await (kind === 'redis' ? redis() : hearsay())

/** Calls `act` `count` times, with up to `width` calls at a time. Returns the ms that each call took. */
async function timed(count, width, act) {
  const times = []
  let next = 0
  const turn = async () => {
    while (next < count) {
      const n = next++
      const began = performance.now()
      await act(n)
      times.push(performance.now() - began)
    }
  }
  await Promise.all(Array.from({ length: width }, turn))
  return times
}

const orders = {
  full: ({ members }) => calls.full(members),
  /** All processes ask for the same new key at the same moment. */
  together: async ({ key, at }) => {
    await sleep(Math.max(0, at - Date.now()))
    return timed(1, 1, () => calls.getSlowly(key))
  },
  get: ({ count, width, keys, from, step }) =>
    timed(count, width, (n) => calls.getFar(`far ${(from + n * step) % keys}`)),
  again: async ({ count }) => {
    await calls.get('hot')
    return timed(count, 1, () => calls.get('hot'))
  },
  /** Reads as in applications: few of the keys are asked for often. */
  mixed: ({ count, width, keys, deletes }) =>
    timed(count, width, () => {
      const key = `mixed ${keys} ${Math.floor(keys ** Math.random()) - 1}`
      return Math.random() < deletes ? calls.delete(key) : calls.get(key)
    }),
  /** Bytes of memory in use, for hearsay by this process, and for Redis by its server. */
  bytes: () => calls.bytes(),
  set: ({ count, width }) => timed(count, width, (n) => calls.set(`${name} ${n}`)),
  delete: ({ count, width }) => timed(count, width, (n) => calls.delete(`${name} ${n}`)),
}

answer({
  where: () => calls.where,
  async run(order, given) {
    const before = { loads, memory: calls.fromMemory() }
    const found = await orders[order](given)
    return {
      times: Array.isArray(found) ? found : [],
      bytes: typeof found === 'number' ? found : 0,
      loads: loads - before.loads,
      fromMemory: calls.fromMemory() - before.memory,
    }
  },
})
