import { once } from 'node:events'
import rateLimitPlugin from '@fastify/rate-limit'
import test, { type ExecutionContext } from 'ava'
import { rateLimit, type Store } from 'express-rate-limit'
import fastify, { type FastifyInstance } from 'fastify'
import { nativeOf } from '../../ts/addon/natives.ts'
import { type Cluster, HearsayError } from '../../ts/index.ts'
import { Counts, type Hit } from '../../ts/integrations/rate-limit/counts.ts'
import type { RateLimitOptions } from '../../ts/integrations/rate-limit/options.ts'
import { fastifyStore, HearsayStore } from '../../ts/integrations/rate-limit.ts'
import { responsivenessOf } from '../../ts/internals.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { gate } from '../support/gate.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION, PATIENT, restoreTimeouts } from '../support/steady.ts'
import { until } from '../support/until.ts'

const KEYS = Array.from({ length: 40 }, (_, n) => `client ${n}`)

const READ = { act: 'read', windowMs: 0, max: 0, over: 'nothing' }

const spaceOf = (cluster: Cluster) => cluster.namespace('rate-limit', { codec: 'json' })

function stores(clusters: readonly Cluster[], options?: RateLimitOptions): Store[] {
  const created = clusters.map((cluster) => new HearsayStore(cluster, { ...PATIENT, prefix: '', ...options }))
  for (const store of created) store.init({ windowMs: 600_000, limit: 100 })
  return created
}

/** Returns a set that collects the keys that have been handed over. */
function watchHandovers(clusters: readonly Cluster[]): Set<string> {
  const keys = new Set<string>()
  for (const space of clusters.map(spaceOf)) {
    const request = space.request.bind(space)
    space.request = (async (member: string, topic: string, payload: [string][], options?: object) => {
      const answer = await request(member, topic, payload, options)
      if (topic === 'take') for (const [key] of payload) keys.add(key)
      return answer
    }) as typeof request
  }
  return keys
}

const hits = async (store: Store, key: string): Promise<number> => (await store.increment(key)).totalHits

staggerTests()

test('servers share their counts, and continue from them when an owner dies', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const [a, b, c] = stores(tc.clusters) as [Store, Store, Store]
  for (const key of KEYS) {
    t.is(await hits(a, key), 1)
    t.is(await hits(b, key), 2)
    t.is(await hits(c, key), 3)
    t.is((await a.get?.(key))?.totalHits, 3)
  }
  const [key = '', other = ''] = KEYS
  await b.decrement(key)
  t.is(await hits(a, key), 3)
  await c.resetKey(other)
  t.is(await b.get?.(other), undefined)
  t.is(await hits(a, other), 1)

  // This member owns some of the keys, and the others have not detected its death yet.
  await tc.kill(2)
  const rest = KEYS.slice(2)
  const alone = await Promise.all(rest.map((one) => hits(a, one)))
  t.deepEqual(new Set(alone), new Set([4]))
  await until(() => tc.clusters[0]?.size === 2 && tc.clusters[1]?.size === 2)
  // A new owner continues from its cached count, and from the cached counts that arrive with requests.
  for (const one of rest) t.true([3, 4, 5].includes(await hits(b, one)))
  for (const one of rest) t.true([5, 6].includes(await hits(a, one)))
  await tc.stopAll()
  t.true((await hits(a, key)) > 3)
})

test('a burst of hits after an outage adds the locally counted hits once', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [caller, owner] = tc.clusters as [Cluster, Cluster]
  const [a, b] = stores(tc.clusters) as [Store, Store]
  const [impatient] = stores([caller], { timeoutMs: 20 }) as [Store]
  const ring = caller.ring()
  const [key = '', lost = '', probe = ''] = KEYS.filter((one) => ring.owner(one) === owner.self.name)
  t.is(await hits(b, key), 1)
  await hits(b, probe)

  tc.partition([0], [1])
  // After one timeout, the caller skips the owner.
  await hits(impatient, lost)
  for (let n = 1; n <= 5; n++) t.is(await hits(a, key), n)
  tc.heal()
  await until(() => a.get?.(probe))

  await Promise.all(Array.from({ length: 10 }, () => hits(a, key)))
  // The burst can overtake a background report of the local hits.
  await until(async () => ((await b.get?.(key))?.totalHits ?? 0) >= 1 + 5 + 10)
  t.is((await b.get?.(key))?.totalHits, 1 + 5 + 10)
})

test('the report of locally counted hits outlasts the timeout of a hit', async (t) => {
  await using tc = await createSteadyCluster(2)
  const { caller, owner, a, b, key, view, skipOwner } = callerAndOwner(tc.clusters)
  const [impatient] = stores([caller], { timeoutMs: 1_000 }) as [Store]
  t.is(await hits(b, key), 1)
  skipOwner()
  for (const count of [1, 2]) t.is(await hits(a, key), count)

  // The owner answers its probe by datagram, before the stream to it works again.
  restoreTimeouts(caller)
  tc.partition([0], [1])
  const reported = gate()
  const space = spaceOf(caller)
  const request = space.request.bind(space)
  space.request = ((member: string, topic: string, payload: { alone?: number }, options?: object) => {
    if (payload.alone) reported.open()
    return request(member, topic, payload, options)
  }) as typeof request
  view.clearOverdue('rateLimit', owner.self.name)
  await reported.opened
  await impatient.get?.(key)
  tc.heal()

  await until(async () => (await b.get?.(key))?.totalHits !== 1)
  t.is((await b.get?.(key))?.totalHits, 3)
})

for (const late of ['announcement', 'query of the owner', 'response'] as const)
  test(`locally counted hits survive a late ${late}`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const { caller, owner, a, b, key, view, skipOwner, handedOver } = callerAndOwner(tc.clusters)
    for (const count of [1, 2, 3]) t.is(await hits(b, key), count)

    const response = late === 'response' && a.get?.(key)
    skipOwner()
    for (const count of [1, 2]) t.is(await hits(a, key), count)
    const send = (flags: object) =>
      spaceOf(owner).request(caller.self.name, 'count', { ...READ, key, ...flags })
    if (late === 'announcement')
      await Promise.all([send({ isOpening: true }), until(() => handedOver.has(key))])
    else await (response || send({ isPassedOn: true }))
    view.clearOverdue('rateLimit', owner.self.name)
    t.deepEqual([await hits(a, key), await hits(a, key)], [6, 7])
  })

test('an announcement overrides an earlier report that its sender runs no limiter', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [former, owner] = tc.clusters as [Cluster, Cluster]
  const [a] = stores([former]) as [Store]
  const ring = former.ring()
  const key = KEYS.find((one) => ring.owner(one) === owner.self.name) as string
  responsivenessOf(former).report = () => ({ id: owner.self.id, episode: 1, forMs: 900, uses: () => false })
  t.is(await hits(a, key), 1)
  const [b] = stores([owner]) as [Store]
  await spaceOf(owner).request(former.self.name, 'count', { ...READ, key, isOpening: true }, PATIENT)
  for (const count of [2, 4]) t.deepEqual([await hits(a, key), await hits(b, key)], [count, count + 1])
})

test('a handover includes locally counted hits if the client is blocked or the server leaves', (t) => {
  const handOver = (points: number, isLeaving: boolean) => {
    const counts = new Counts()
    counts.max = 1
    counts.apply(
      { act: 'add', key: 'k', windowMs: 600_000, max: 0, over: 'nothing', limit: 5, points },
      'a',
      true,
    )
    return [counts.handOver('k', isLeaving).hits, counts.find('k')?.alone]
  }
  t.deepEqual(handOver(5, false), [0, 5])
  t.deepEqual(handOver(6, false), [6, 0])
  t.deepEqual(handOver(5, true), [5, 0])
})

/** Makes the next request of a member's limiter time out. Returns a function that delivers it late. */
function holdNextRequest(cluster: Cluster): () => Promise<unknown> {
  const space = spaceOf(cluster)
  const { request } = space
  let held: Parameters<typeof request>
  space.request = async (...args) => {
    held = args
    space.request = request
    throw new HearsayError('ERR_HEARSAY_TIMEOUT', 'held', { mayHaveRun: true })
  }
  return () => space.request(...held)
}

/** Two servers, and two keys of the second. Both have hit `probe`, so they are connected. */
async function connectedToOwner(clusters: readonly Cluster[]) {
  const [caller, owner] = clusters as [Cluster, Cluster]
  const [a, b] = stores(clusters) as [Store, Store]
  const ring = caller.ring()
  const [key = '', probe = ''] = KEYS.filter((one) => ring.owner(one) === owner.self.name)
  await hits(b, probe)
  await hits(a, probe)
  return { caller, a, b, key, probe }
}

for (const isLateFirst of [true, false])
  test(`hits that time out count once if they arrive ${isLateFirst ? 'before' : 'after'} later hits`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const { caller, a, b, key } = await connectedToOwner(tc.clusters)
    const late = []
    // The second request also carries the hit that was counted locally after the first.
    for (const count of [1, 3]) {
      late.push(holdNextRequest(caller))
      t.deepEqual([await hits(a, key), await hits(a, key)], [count, count + 1])
      // Waiting for the owner would let the background report take that hit first.
      responsivenessOf(caller).clearOverdue('rateLimit', 'm1')
    }
    if (!isLateFirst) await hits(a, key)
    for (const deliver of late.reverse()) await deliver()
    if (isLateFirst) await hits(a, key)
    t.is((await b.get?.(key))?.totalHits, 5)
  })

test.serial(
  'a hit counts once if its silent owner is declared dead, and then gets the request',
  async (t) => {
    await using tc = await createSteadyCluster(2, DEFAULT_DETECTION)
    const { caller, a, b, key, probe } = await connectedToOwner(tc.clusters)

    const space = spaceOf(caller)
    const { request } = space
    let held: Parameters<typeof request>
    const deliver = () => space.request(...held)
    space.request = async (...args) => {
      held = args
      space.request = request
      tc.partition([0], [1])
      await until(() => caller.size === 1)
      throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', 'declared dead', { mayHaveRun: true })
    }
    t.is(await hits(a, key), 1)
    tc.heal()
    const latest = await hits(b, probe)
    await until(async () => caller.size === 2 && (await a.get?.(probe))?.totalHits === latest)
    await a.get?.(key)
    await deliver()
    t.is((await b.get?.(key))?.totalHits, 1)
  },
)

test('a hit goes to the next owner if its owner is killed during the request', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [caller, next, owner] = tc.clusters as [Cluster, Cluster, Cluster]
  const [a, b] = stores(tc.clusters) as [Store, Store]
  const ring = caller.ring()
  const key = KEYS.find(
    (one) => `${ring.owners(one, 2)}` === `${owner.self.name},${next.self.name}`,
  ) as string
  await until(() => tc.clusters.every((cluster) => nativeOf(cluster).connectedPeerCount() === 2))
  for (const count of [1, 2, 3]) t.is(await hits(b, key), count)

  const space = spaceOf(caller)
  const { request } = space
  space.request = async () => {
    space.request = request
    await Promise.all([once(caller, 'memberDied'), owner.stop()])
    throw new HearsayError('ERR_HEARSAY_UNKNOWN_MEMBER', 'declared dead', { mayHaveRun: true })
  }
  t.is(await hits(a, key), 4)
})

test('lost requests neither lift a block nor make a count negative', (t) => {
  const hit: Hit = {
    act: 'add',
    key: 'k',
    windowMs: 600_000,
    max: 5,
    limit: 5,
    over: 'block',
    blockMs: 600_000,
  }
  const reported = (lost: number, undone: number) => {
    const counts = new Counts()
    counts.max = 1
    for (let n = 0; n < lost; n++) counts.apply(hit, 'a', true)
    counts.markSent('k', lost)
    for (let n = 0; n < undone; n++) counts.apply({ ...hit, act: 'undo' }, 'a', true)
    return [counts.find('k')?.hits, counts.apply({ ...hit, act: 'read' }, 'a').hits]
  }
  t.deepEqual(reported(5, 0), [0, 0])
  t.deepEqual(reported(6, 0), [6, 6])
  t.deepEqual(reported(2, 2), [0, 0])
})

test('a late leave notice does not take the keys from the next process with that name', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [caller, owner, former] = tc.clusters as [Cluster, Cluster, Cluster]
  const [a, b] = stores(tc.clusters) as [Store, Store]
  const notices = new Map<string, unknown>()
  spaceOf(caller).subscribe('gone', (notice, { from }) => notices.set(from, notice))
  await former.leave(PATIENT)
  await until(() => notices.size === 1 && caller.size === 2 && owner.size === 2)
  spaceOf(owner).broadcast('gone', notices.get('m2'))
  await until(() => notices.size === 2)
  const key = KEYS.find((one) => caller.ring().owner(one) === owner.self.name) as string
  t.deepEqual([await hits(b, key), await hits(a, key), await hits(b, key)], [1, 2, 3])
})

test.serial('creating limiters does not connect the members', async (t) => {
  await using tc = await createSteadyCluster(10)
  const metrics = () => tc.clusters.map((cluster) => cluster.metrics())
  stores(tc.clusters)
  await until(() => metrics().every((m) => m.talk.requestsReceived >= 9 || m.messages.streamsOpen >= 9))
  // An announcement to a member that stalls for a second is retried over a stream.
  const streams = metrics().reduce((sum, { messages }) => sum + messages.streamsOpen, 0)
  t.true(streams < 45, `${streams} streams`)
})

test('a member owns no keys until it creates a limiter', async (t) => {
  await using tc = await createSteadyCluster(3)
  const handedOver = watchHandovers(tc.clusters)
  const [a, b] = stores(tc.clusters.slice(0, 2), { prefix: 'login ' }) as [Store, Store]
  for (const key of KEYS) t.deepEqual([await hits(a, key), await hits(b, key)], [1, 2])
  const [c] = stores(tc.clusters.slice(2), { prefix: 'login ' }) as [Store]
  const ring = (tc.clusters[2] as Cluster).ring()
  const moved = KEYS.map((key) => `login ${key}`).filter((key) => ring.owner(key) === 'm2')
  await until(() => moved.every((key) => handedOver.has(key)))
  // The new owner fetches each count from the former owner only once, so a reset is not undone.
  for (const key of KEYS) {
    t.deepEqual(await Promise.all([hits(c, key), hits(c, key)]), [3, 4])
    t.deepEqual([await hits(a, key), await hits(b, key), await hits(c, key)], [5, 6, 7])
    await c.resetKey(key)
    t.is(await hits(c, key), 1)
  }
})

test.serial(
  'servers share a count even if many members without a limiter precede them on the ring',
  async (t) => {
    await using tc = await createSteadyCluster(18)
    const [a, b] = stores(tc.clusters.slice(0, 2)) as [Store, Store]
    const ring = (tc.clusters[0] as Cluster).ring()
    let key = ''
    for (let n = 0; ring.owners(key, 18)[16] !== 'm1' || ring.owners(key, 18)[17] !== 'm0'; n++)
      key = `key ${n}`
    // Each server counts its first hit locally, while it discovers which members have no limiter.
    t.deepEqual([await hits(a, key), await hits(b, key)], [1, 1])
    t.deepEqual([await hits(a, key), await hits(b, key), await hits(a, key)], [3, 4, 5])
  },
)

test('a full table evicts the oldest window, windows expire, and long keys stay distinct', async (t) => {
  await using tc = await createTestCluster(1)
  const store = new HearsayStore(tc.clusters[0] as Cluster, { keysMax: 10 })
  store.init({ windowMs: 600_000 })
  for (const key of KEYS) await hits(store, key)
  t.is(await hits(store, KEYS.at(-1) ?? ''), 2)
  t.is(await hits(store, KEYS[0] ?? ''), 1)
  const long = 'x'.repeat(1_000)
  t.deepEqual([await hits(store, `${long}1`), await hits(store, `${long}2`)], [1, 1])

  store.init({ windowMs: 5 })
  const { totalHits, resetTime } = await store.increment('short')
  t.is(totalHits, 1)
  await until(() => resetTime.getTime() < Date.now() - 1)
  t.is(await store.get('short'), undefined)
  t.is(await hits(store, 'short'), 1)
})

test('resetAll() clears one limiter on all servers, and no TTL exceeds the window', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b] = stores(tc.clusters, { prefix: 'a ' }) as [Store, Store]
  const [other] = stores(tc.clusters, { prefix: 'b ' }) as [Store]
  const keys = [...KEYS, 'x'.repeat(100)]
  for (const key of keys)
    t.deepEqual([await hits(a, key), await hits(b, key), await hits(other, key)], [1, 2, 1])
  await a.resetAll?.()
  for (const key of keys) t.is(await hits(b, key), 1)
  for (const key of KEYS) t.is(await hits(other, key), 2)

  const Store = fastifyStore(tc.clusters[0] as Cluster, PATIENT)
  const store = new Store({})
  const left = await Promise.all(
    Array.from({ length: 400 }, (_, n) => {
      return new Promise<number>((done) =>
        store.incr(`left ${n}`, (_error, at) => done(at?.ttl ?? 0), 5_000, 1),
      )
    }),
  )
  t.true(Math.max(...left) <= 5_000)
})

async function app(t: ExecutionContext, cluster: Cluster): Promise<FastifyInstance> {
  const timeWindow = 600_000
  const server = fastify()
  t.teardown(() => server.close())
  await server.register(rateLimitPlugin, { max: 3, timeWindow, store: fastifyStore(cluster, PATIENT) })
  server.get('/', async () => 'whole')
  const rateLimit = { max: 1, timeWindow, exponentialBackoff: true }
  server.get('/own', { config: { rateLimit } }, async () => 'own')
  return server
}

test.serial('Fastify servers share their counts, with a separate limit for each route', async (t) => {
  await using tc = await createSteadyCluster(2)
  const servers = await Promise.all(tc.clusters.map((cluster) => app(t, cluster)))
  const request = async (url: string): Promise<unknown[][]> => {
    const found: unknown[][] = []
    for (const server of [...servers, ...servers]) {
      const { statusCode, headers } = await server.inject(url)
      // Rounded up to minutes, because seconds can pass between requests on a busy machine.
      const resetMinutes = Math.ceil(Number(headers['x-ratelimit-reset']) / 60)
      found.push([statusCode, headers['x-ratelimit-remaining'], resetMinutes])
    }
    return found
  }
  t.deepEqual(await request('/'), [
    [200, '2', 10],
    [200, '1', 10],
    [200, '0', 10],
    [429, '0', 10],
  ])
  t.deepEqual(await request('/own'), [
    [200, '0', 10],
    [429, '0', 10],
    [429, '0', 20],
    [429, '0', 40],
  ])
})

/** Two servers, and a key of the second. `skipOwner` makes the first count locally. */
function callerAndOwner(clusters: readonly Cluster[]) {
  const [caller, owner] = clusters as [Cluster, Cluster]
  const handedOver = watchHandovers(clusters)
  const [a, b] = stores(clusters) as [Store, Store]
  const ring = caller.ring()
  const key = KEYS.find((one) => ring.owner(one) === owner.self.name) as string
  const view = responsivenessOf(caller)
  const skipOwner = () => view.markOverdue('rateLimit', owner.self.name, () => new Promise(() => {}))
  return { caller, owner, a, b, key, view, skipOwner, handedOver }
}

test('a handover reports locally counted hits without a further hit on that server', async (t) => {
  await using tc = await createSteadyCluster(2)
  const { caller, owner, a, b, key, view, skipOwner } = callerAndOwner(tc.clusters)
  skipOwner()
  for (const count of [1, 2]) t.is(await hits(a, key), count)
  view.clearOverdue('rateLimit', owner.self.name)
  await spaceOf(owner).request(caller.self.name, 'count', { ...READ, key, isOpening: true })
  await until(async () => (await b.get?.(key))?.totalHits === 2)
  t.is(await hits(a, key), 3)
})

test('a late response adds to the count of a server that still skips the owner', async (t) => {
  await using tc = await createSteadyCluster(2)
  const { a, b, key, skipOwner } = callerAndOwner(tc.clusters)
  for (const count of [1, 2, 3]) t.is(await hits(b, key), count)
  const response = a.get?.(key)
  skipOwner()
  t.is(await hits(a, key), 1)
  await response
  t.is(await hits(a, key), 5)
})

const PREFIX_MISSING = { code: 'ERR_HEARSAY_OPTION', message: /a function computes .*`prefix`/ }

test('an express limiter whose limit is a function needs a prefix, and then counts separately', async (t) => {
  await using tc = await createSteadyCluster(1)
  const logger = { error() {}, warn() {} }
  const storeOf = (limit: number | (() => number), prefix?: string): HearsayStore => {
    const store = new HearsayStore(tc.clusters[0] as Cluster, { prefix })
    rateLimit({ windowMs: 600_000, limit, store, validate: false, logger } as never)
    return store
  }
  t.throws(() => storeOf(() => 5), PREFIX_MISSING)
  const all = [storeOf(() => 100, 'pages:'), storeOf(() => 5, 'login:'), storeOf(5)]
  for (const store of all) t.is(await hits(store, 'ada'), 1)
})

test('a Fastify limiter with a function needs its own prefix, unless it belongs to a route', async (t) => {
  await using tc = await createSteadyCluster(1)
  const storeOf = (prefix?: string) => fastifyStore(tc.clusters[0] as Cluster, { prefix })
  for (const computed of [{ max: () => 1 }, { timeWindow: () => 600_000 }]) {
    const register = async () =>
      void (await fastify().register(rateLimitPlugin, { ...computed, store: storeOf() }))
    await t.throwsAsync(register, PREFIX_MISSING)
  }

  const [app, store] = [fastify(), storeOf('app:')]
  await app.register(rateLimitPlugin, { global: false, timeWindow: 600_000, store })
  const max = () => 1
  for (const shared of [{}, { store }, { store: storeOf() }])
    t.throws(() => app.rateLimit({ max, ...shared }), PREFIX_MISSING)
  const routes = {
    '/route': { config: { rateLimit: { max } } },
    '/login': { onRequest: app.rateLimit({ max, store: storeOf('login:') }) },
    '/reset': { onRequest: app.rateLimit({ max, store: storeOf('reset:') }) },
    // Options that repeat the plugin's store still count by their limits.
    '/hour': { onRequest: app.rateLimit({ max: 1, timeWindow: 3_600_000, store }) },
    '/day': { onRequest: app.rateLimit({ max: 1, timeWindow: 86_400_000, store }) },
  }
  for (const [url, options] of Object.entries(routes)) app.get(url, options, async () => 'page')
  for (const status of [200, 429])
    for (const url of Object.keys(routes)) t.is((await app.inject(url)).statusCode, status, url)
})
