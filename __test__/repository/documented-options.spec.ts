// Runs the manual's statements about the options of hosts, HTTP handlers, seeds and storage, with the public
// API only.
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { register } from '@prometheus-io/client'
import test from 'ava'
import { createCache } from 'cache-manager'
import { Keyv } from 'keyv'
import { createStorage } from 'unstorage'
import { cache, KeyvStore } from '../../ts/cache/index.ts'
import { Cluster, lazyCluster } from '../../ts/index.ts'
import { HearsayEmitter } from '../../ts/integrations/mqemitter.ts'
import { getCluster, setCluster, withHearsay } from '../../ts/integrations/next.ts'
import { hearsayDriver } from '../../ts/integrations/unstorage.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster } from '../support/steady.ts'
import { until } from '../support/until.ts'

const timeoutMs = 100_000
const HOUR = 3_600_000
const failureDetector = { patienceMs: 30_000 }
const members = await createSteadyCluster(2)
const [a, b] = members.clusters as [Cluster, Cluster]
staggerTests()

test.after.always(() => members.stopAll())

const byName = (member: Cluster) => member.self.address.replace('127.0.0.1', 'localhost')

test('withHearsay passes the arguments of Next.js to a config function, and keeps its handlers', async (t) => {
  const config = withHearsay((phase: string, { defaultConfig }: { defaultConfig: object }) => ({
    ...defaultConfig,
    env: { phase },
    cacheHandlers: { default: 'own.js' },
    serverExternalPackages: ['hearsay'],
  }))
  t.like(await config('phase-production-server', { defaultConfig: { distDir: 'out' } }), {
    distDir: 'out',
    env: { phase: 'phase-production-server' },
    cacheHandlers: { default: 'own.js' },
    serverExternalPackages: ['hearsay'],
  })
})

test('withHearsay takes the promise that an asynchronous plugin returns', async (t) => {
  t.like(await withHearsay(Promise.resolve({ distDir: 'out' }))(), { distDir: 'out' })
})

test.serial('lazyCluster() reads a DNS name from HEARSAY_SEEDS, and HEARSAY_KEYS=none', async (t) => {
  await using seed = await Cluster.start({ failureDetector })
  const variables = { HEARSAY_BIND: '127.0.0.1:0', HEARSAY_SEEDS: byName(seed), HEARSAY_KEYS: 'none' }
  Object.assign(process.env, variables)
  t.teardown(() => Object.keys(variables).map((name) => delete process.env[name]))
  const cluster = lazyCluster()
  t.teardown(cluster.leave)
  const member = await cluster()
  await member.ready({ members: 2, timeoutMs })
  t.is(await getCluster(), member)
  await cluster.leave()
  t.is(await getCluster(), undefined)
})

test.serial('lazyCluster takes storage, and its leave works unbound, as a hook of Nitro', async (t) => {
  const path = mkdtempSync(join(tmpdir(), 'hearsay-options-'))
  t.teardown(() => rmSync(path, { recursive: true, force: true }))
  const cluster = lazyCluster({ bind: '127.0.0.1:0', name: 'stored', storage: { path } })
  const storage = createStorage()
  storage.mount('shared', hearsayDriver({ cluster }))
  await storage.setItem('shared:flag', true)
  const first = await cluster()
  const { leave } = cluster
  await leave()
  t.true(await storage.getItem('shared:flag'))
  t.not(await cluster(), first)
  await leave()
})

test.serial('setCluster takes a function that returns a promise of a cluster', async (t) => {
  await setCluster(async () => a)
  t.is(await getCluster(), a)
})

test('a seed function, join and advertise take DNS names', async (t) => {
  await using seed = await Cluster.start({ failureDetector })
  await using listed = await Cluster.start({ seeds: async () => [byName(seed)], failureDetector })
  await using joined = await Cluster.start({ failureDetector })
  await joined.join([byName(seed)])
  await Promise.all([listed, joined].map((member) => member.ready({ members: 3, timeoutMs })))
  await using named = await Cluster.start({ advertise: 'localhost:1' })
  t.is(named.self.address, '127.0.0.1:1')
})

test('HearsayEmitter takes the wildcards and the separator of MQEmitter', async (t) => {
  const options = { separator: '.', wildcardOne: '*', wildcardSome: '>', matchEmptyLevels: false }
  const [here, there] = [new HearsayEmitter(a, options), new HearsayEmitter(b, options)]
  const heard: string[] = []
  for (const filter of ['room.*.heat', 'door.>']) {
    there.on(filter, ({ topic }, done) => {
      heard.push(topic)
      done()
    })
  }
  for (const topic of ['room/1/heat', 'room..heat', 'room.1.heat', 'door.1.open']) here.emit({ topic })
  await until(() => heard.includes('door.1.open'))
  t.deepEqual(heard, ['room.1.heat', 'door.1.open'])
})

test('cache-manager takes nonBlocking, a second tier, and a store whose cache opens on first use', async (t) => {
  const open = (member: Cluster) => cache(member, 'manager', { ttlMs: HOUR })
  const shared = (member: Cluster) => new Keyv({ store: new KeyvStore(async () => open(member)) })
  const here = createCache({ stores: [new Keyv(), shared(a)], nonBlocking: true })
  const there = createCache({ stores: [shared(b)] })
  await here.mset([{ key: 'user', value: 'ada', ttl: HOUR }])
  await until(async () => (await there.get('user')) === 'ada')
  t.deepEqual(await there.mget(['user', 'other']), ['ada', undefined])
  await here.mdel(['user'])
  await until(async () => (await there.get('user')) === undefined)
})

test('requestHandler takes readToken, an async authorize, allowedOrigins and allowBackup', async (t) => {
  const [readToken, origin] = ['the-token-for-reading', 'https://admin.example.com']
  const handler = await a.requestHandler({
    path: '/cluster',
    readToken,
    authorize: async ({ headers }) => headers.cookie === 'admin=1',
    allowedOrigins: [origin],
    allowBackup: true,
  })
  const server = createServer(handler).listen(0, '127.0.0.1')
  t.teardown(() => void server.close().closeAllConnections())
  await once(server, 'listening')
  const status = async (method: string, path: string, headers: Record<string, string>) => {
    const response = await fetch(
      `http://127.0.0.1:${(server.address() as AddressInfo).port}/cluster${path}`,
      {
        method,
        headers: { 'content-type': 'application/json', ...headers },
      },
    )
    await response.text()
    return response.status
  }
  const [reader, admin] = [{ authorization: `Bearer ${readToken}` }, { cookie: 'admin=1' }]
  t.is(await status('GET', '/v1/members', reader), 200)
  t.is(await status('POST', '/v1/backup', reader), 403)
  t.is(await status('POST', '/v1/backup', { ...admin, origin }), 200)
  t.is(await status('POST', '/v1/backup', { ...admin, origin: 'https://other.example.com' }), 403)
})

test('registerMetrics takes the default registry of the Prometheus client, with labels for each member', async (t) => {
  a.registerMetrics(register, { labels: { member: 'a' } })
  b.registerMetrics(register, { labels: { member: 'b' } })
  t.deepEqual((await register.metrics()).match(/^hearsay_healthy\{.*\}/gm), [
    'hearsay_healthy{member="a"}',
    'hearsay_healthy{member="b"}',
  ])
})
