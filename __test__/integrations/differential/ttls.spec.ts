// Compares how long each store keeps what the application writes. The TTLs are too long to wait for, so the tests
// read them where hearsay stores them.
import { mock } from 'node:test'
import fastifySession from '@fastify/session'
import test, { type ExecutionContext } from 'ava'
// @ts-expect-error: its types are in a separate package
import session from 'express-session'
import { Keyv as InstalledKeyv } from 'keyv'
import { Keyv as Keyv5 } from 'keyv5'
import { createStorage } from 'unstorage'
import { type Cache, cache, KeyvStore } from '../../../ts/cache/index.ts'
import type { Cluster } from '../../../ts/index.ts'
import { HearsaySessions, type SessionData } from '../../../ts/integrations/express-session.ts'
import { hearsayDriver } from '../../../ts/integrations/unstorage.ts'
import type { TestCluster } from '../../../ts/testing.ts'
import { createPatientCluster } from '../../support/cluster.ts'
import { seeds } from '../../support/seeded.ts'
import { type Application, type Call, compare, pickerOf, SERVERS, type Untyped } from './compare.ts'
import { expressSite, fastifySite } from './sessions/sites.ts'
import { HOUR_MS, type Site } from './sessions/steps.ts'

/** A cache keeps a value for at most a year, also one without a TTL. */
const YEAR_MS = 8_760 * HOUR_MS
const SESSION_MS = 1_000 * HOUR_MS

const hoursOf = (ttlMs: number | undefined): number =>
  Math.round(Math.min(ttlMs || YEAR_MS, YEAR_MS) / HOUR_MS)

let tc: TestCluster
let cluster: Cluster
test.before(async () => {
  tc = await createPatientCluster(SERVERS.length)
  cluster = tc.clusters[0] as Cluster
})
test.after.always(() => tc[Symbol.asyncDispose]())

/** An application that observes the TTLs that its calls have added to `ttlsMs`. */
const applicationOf = (store: Untyped, ttlsMs: (number | undefined)[]): Application => ({
  perform: async (_server, [name, ...args]) => void (await store[name](...args)),
  observe: async () => ttlsMs.splice(0).map(hoursOf),
})

function recordingCache(name: string, ttlsMs: (number | undefined)[]): Cache<unknown> {
  const items = cache<unknown>(cluster, name, { timeoutMs: 60_000 })
  const set = items.set.bind(items)
  items.set = (key, value, options) => {
    ttlsMs.push(options?.ttlMs)
    return set(key, value, options)
  }
  return items
}

for (const [name, Keyv] of Object.entries<Untyped>({ keyv: InstalledKeyv, keyv5: Keyv5 })) {
  test.serial(`${name} gives its values the TTLs that it passes to a Map`, (t) =>
    compare(t, 4, (pick, seed) => {
      const [expected, actual]: [number[], number[]] = [[], []]
      const memory = new Map()
      memory.set = (_key, _value, ...[ttlMs]: number[]) => {
        expected.push(ttlMs as number)
        return memory
      }
      const options = { ttl: pick(undefined, 2 * HOUR_MS) }
      const store = new KeyvStore(recordingCache(`${name} ${seed}`, actual))
      const drawTtl = (): unknown => pick(undefined, 0, HOUR_MS, 24 * HOUR_MS + 0.5, 10 * YEAR_MS)
      const drawCall = (): Call =>
        pick<Call>(['set', 'a', 1, drawTtl()], ['setMany', [{ key: 'a', value: 1, ttl: drawTtl() }]])
      return {
        options,
        host: applicationOf(new Keyv({ ...options, store: memory }), expected),
        hearsay: applicationOf(new Keyv({ ...options, store }), actual),
        drawTick: () => [drawCall()],
      }
    }),
  )
}

/** Creates a driver on the shared state, which adds the TTL of each stored item to `ttlsMs`. */
function recordingStateDriver(options: Untyped, ttlsMs: (number | undefined)[]): Untyped {
  const driver = hearsayDriver({ ...options, cluster })
  return {
    ...driver,
    async setItem(key: string, value: string, item: Untyped) {
      await driver.setItem(key, value, item)
      ttlsMs.push(cluster.namespace(options.name).state.ttlMs(key))
    },
  }
}

for (const place of ['the shared state', 'a cache']) {
  test.serial(`unstorage on ${place} gives its items the TTLs of the Redis driver`, (t) =>
    compare(t, 4, (pick, seed) => {
      const [expected, actual]: [number[], number[]] = [[], []]
      const options: Untyped = { name: `ttls ${seed}`, ttl: pick<unknown>(undefined, 7_200, '7200') }
      // The memory driver ignores TTLs, so this one reads them as the Redis driver does.
      // Difference: there, `null` means the driver's default. So it is not drawn.
      const reference: Untyped = {
        setItem: (_key: string, _value: string, item: Untyped) =>
          expected.push((item?.ttl ?? options.ttl) * 1_000),
      }
      const driver =
        place === 'a cache'
          ? hearsayDriver({ ...options, cache: recordingCache(options.name, actual) })
          : recordingStateDriver(options, actual)
      const drawItem = (): unknown => pick(undefined, { ttl: pick<unknown>(undefined, 0, 3_600.5, '86400') })
      const drawCall = (): Call =>
        pick<Call>(
          [pick('setItem', 'setItemRaw'), 'a', 'text', drawItem()],
          ['setItems', [{ key: 'a', value: 1, options: drawItem() }]],
        )
      return {
        options,
        host: applicationOf(createStorage({ driver: reference }), expected),
        hearsay: applicationOf(createStorage({ driver }), actual),
        drawTick: () => [drawCall()],
      }
    }),
  )
}

type SiteOf = (stores: SessionData[]) => Promise<Site & AsyncDisposable>

/** Sends a request that only reads its session, or that changes it. Resolves with the session's cookie. */
async function visit(site: Site, server: number, cookie: string, change?: number): Promise<string> {
  const calls = change === undefined ? [] : [['set', 'cart', change] as ['set', string, number]]
  const { setCookie } = await site.request(server, cookie, { calls, startedAt: 0, loaded: async () => {} })
  return setCookie?.split(';')[0] ?? cookie
}

/** A user keeps visiting. The session must expire when the reference's does, or at most a tenth of its TTL earlier. */
async function compareExpiries(
  t: ExecutionContext,
  siteOf: SiteOf,
  reference: SessionData,
  stored: () => SessionData,
) {
  const name = t.title.slice(0, 30)
  const stores = tc.clusters.map((member) => new HearsaySessions(member, { name, timeoutMs: 60_000 }))
  await using expected = await siteOf([reference])
  await using actual = await siteOf(stores)
  const { state } = cluster.namespace(name)
  const expiryOf = ({ cookie }: SessionData): number => new Date(cookie.expires).getTime()
  mock.timers.enable({ apis: ['Date'], now: Date.now() })
  t.teardown(() => mock.timers.reset())
  const { first, count } = seeds(2)
  let cookies = await Promise.all([expected, actual].map((site) => visit(site, 0, '', 0)))
  for (let seed = first; seed < first + count; seed++) {
    const pick = pickerOf(seed)
    for (let step = 1; step <= 12; step++) {
      mock.timers.tick(pick(0.01, 0.06, 0.15, 0.5) * SESSION_MS)
      const [server, change] = [pick(...SERVERS), pick(undefined, undefined, undefined, step)]
      cookies = await Promise.all(
        [expected, actual].map((site, n) => visit(site, server, cookies[n] ?? '', change)),
      )
      await tc.converged({ timeoutMs: 60_000 })
      const [key = ''] = state.keys({ prefix: '+' })
      const earlyMs = expiryOf(stored()) - expiryOf((state.get(key) as SessionData).data)
      t.true(earlyMs >= 0 && earlyMs <= SESSION_MS / 10, `seed ${seed}, step ${step}: ${earlyMs} ms early`)
      t.is(hoursOf(state.ttlMs(key)), hoursOf(SESSION_MS))
    }
  }
}

test.serial(
  "under Express, an active session lasts about as long as in express-session's MemoryStore",
  (t) => {
    const options = { cookie: { maxAge: SESSION_MS }, resave: false, saveUninitialized: false }
    const reference = new session.MemoryStore()
    const stored = (): SessionData => JSON.parse(Object.values<string>(reference.sessions)[0] ?? '')
    return compareExpiries(t, (stores) => expressSite(stores, options), reference, stored)
  },
)

test.serial(
  "under Fastify, an active session lasts about as long as in @fastify/session's MemoryStore",
  (t) => {
    const options = { cookie: { secure: false, maxAge: SESSION_MS }, rolling: true }
    const sessions = new Map<string, SessionData>()
    const reference = new fastifySession.MemoryStore(sessions)
    return compareExpiries(
      t,
      (stores) => fastifySite(stores, options),
      reference,
      () => [...sessions.values()][0],
    )
  },
)
