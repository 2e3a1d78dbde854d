import test, { type ExecutionContext } from 'ava'
import type { ClusterOptions } from '../../../ts/index.ts'
import { until } from '../../support/until.ts'
import { Deployment } from './deployment.ts'
import { obstacle } from './network.ts'

/** Every pair of regions is 400 ms apart, so that no quorum is near. */
const LINKS = { delaysMs: [100, 100, 100], jitterMs: 5, lossPercent: 1 }
const MEMBERS = 6
const NAMES = Array.from({ length: MEMBERS }, (_, i) => `m${i}`)
const ONE_TO_SIX = NAMES.map((_, i) => i + 1)

const everywhere = <T>(value: T): T[] => Array(MEMBERS).fill(value)
const eventually = (read: () => Promise<number[]>, expected: number): Promise<void> =>
  until(async () => (await read()).every((value) => value === expected), { everyMs: 250 })

type Check = (t: ExecutionContext, cluster: Deployment, member: number, key: string) => Promise<void>

/** Each check runs once for each member, with a key of its own. Different checks run concurrently. */
const CHECKS: Record<string, Check> = {
  async spread(t, cluster, member, key) {
    await cluster.on(member, 'spread', key)
    t.deepEqual(await cluster.all('countKeys', key), everywhere(1), key)
  },
  async lock(t, cluster, member, key) {
    const tokens = await cluster.all('lock', key)
    t.is(new Set(tokens).size, MEMBERS, key)
    t.true((await cluster.on(member, 'lock', key)) > Math.max(...tokens), key)
  },
  async update(t, cluster, _, key) {
    t.deepEqual((await cluster.all('update', key)).sort(), ONE_TO_SIX, key)
  },
  async claim(t, cluster, _, key) {
    t.is((await cluster.all('claim', key)).filter(Boolean).length, 1, key)
  },
  async messages(t, cluster, member, key) {
    await cluster.on(member, 'broadcast', key)
    await eventually(async () => (await cluster.all('received')).map(({ length }) => length), member + 1)
    t.deepEqual((await cluster.on(member, 'query')).sort(), NAMES, key)
    t.true(NAMES.includes(String(await cluster.on(member, 'requestAny'))), key)
  },
  async counters(_t, cluster, _, key) {
    await cluster.all('count', key)
    await eventually(() => cluster.all('counted', key), MEMBERS)
  },
  async presence(_t, cluster, member) {
    await cluster.on(member, 'enter')
    await eventually(() => cluster.all('online'), member + 1)
  },
  async cache(t, cluster, member, key) {
    t.is(new Set(await cluster.all('cacheGet', key)).size, 1, `${key} is loaded once`)
    await cluster.on(member, 'cacheSet', key, 'new')
    t.deepEqual(await cluster.all('cacheGet', key), everywhere('new'), key)
  },
  async sessions(t, cluster, member, key) {
    await cluster.on(member, 'login', key, 3_000)
    t.deepEqual(await cluster.all('hasSession', key), everywhere(true), key)
    await cluster.on((member + 1) % MEMBERS, 'logout', key)
    t.deepEqual(await cluster.all('hasSession', key), everywhere(false), key)
  },
  async rateLimit(t, cluster, _, key) {
    t.deepEqual((await cluster.all('hit', key)).sort(), ONE_TO_SIX, key)
  },
  async socketIo(t, cluster, member, key) {
    const others = NAMES.filter((_, i) => i !== member)
    t.deepEqual((await cluster.on(member, 'serverSideEmit')).sort(), others, key)
  },
  async clients(t, cluster, member, key) {
    t.is(await cluster.on(member, 'fetchSockets'), MEMBERS, key)
    await cluster.on(member, 'publishToClients', `m${member}`)
    const inboxes = async () => (await cluster.all('receivedByClients')).flatMap((all) => Object.entries(all))
    await until(async () => (await inboxes()).every(([, texts]) => texts.length > member), { everyMs: 250 })
    for (const [client, texts] of await inboxes()) t.deepEqual(texts, NAMES.slice(0, member + 1), client)
  },
  async cron(t, cluster, _, key) {
    t.is((await cluster.all('shouldRun', key)).filter(Boolean).length, 1, key)
  },
  async nextTags(t, cluster, member, key) {
    await cluster.on(member, 'revalidate', key)
    t.deepEqual(await cluster.all('isRevalidated', key), everywhere(true), key)
  },
  async nestjs(t, cluster, member, key) {
    t.deepEqual(await cluster.all('countOn', `m${member}`, MEMBERS), everywhere(ONE_TO_SIX), key)
  },
  async unstorage(t, cluster, member, key) {
    await cluster.on(member, 'setItem', key)
    t.deepEqual(await cluster.all('hasItem', key), everywhere(true), key)
  },
  async betterAuth(t, cluster, member, key) {
    await cluster.on(member, 'createVerification', key)
    t.deepEqual((await cluster.all('useVerification', key)).filter(Boolean), ['valid'], key)
  },
  async mqtt(t, cluster, member, key) {
    await cluster.on(member, 'mqttSubscribe', key)
    t.deepEqual(await cluster.all('mqttSubscriptions', key), everywhere(1), key)
  },
  async resumableStream(t, cluster, _, key) {
    t.is((await cluster.all('startStream', key)).filter((count) => count === 1).length, 1, key)
  },
  async events(t, cluster, member, key) {
    const id = await cluster.on(member, 'publishEvents', key)
    t.is(await cluster.on((member + 1) % MEMBERS, 'resumeEvents', key, id), 'second', key)
  },
  async hocuspocus(t, cluster, member, key) {
    await cluster.on(member, 'appendToDocument', key, 10_000)
    t.is(await cluster.on((member + 1) % MEMBERS, 'appendToDocument', key, 1), 10_000, key)
  },
}

async function checkEveryFeature(t: ExecutionContext, options: ClusterOptions): Promise<void> {
  t.timeout(400_000)
  const cluster = new Deployment()
  t.teardown(() => cluster.stop())
  await cluster.start(LINKS, MEMBERS / LINKS.delaysMs.length, options)
  await cluster.all('lead')
  await cluster.all('connectClients')
  // A cache that is still opening may load a value twice. A delete waits until it has opened.
  await cluster.all('cacheDelete', 'any')
  await Promise.all(
    Object.entries(CHECKS).map(async ([name, check]) => {
      for (const member of cluster.members) await check(t, cluster, member, `${name}-${member}`)
    }),
  )
  t.deepEqual((await cluster.all('terms')).filter(Boolean), [1], 'one leader has led throughout')
  for (const { deaths, problems } of await cluster.all('report'))
    t.deepEqual({ deaths, problems }, { deaths: 0, problems: [] })

  // A whole region leaves, so its last writes must cross the distance.
  await cluster.on(3, 'leave')
  await cluster.on(0, 'import', 'last/', 100)
  await cluster.on(0, 'leave')
  await eventually(() => Promise.all([1, 2].map((member) => cluster.on(member, 'countKeys', 'last/'))), 100)
}

const why = obstacle()
const inRegions = (title: string, options: ClusterOptions): void =>
  why === undefined
    ? test.serial(title, checkEveryFeature, options)
    : test.skip(`${title} (skipped: ${why})`, checkEveryFeature, options)

inRegions('every feature keeps its guarantee at 400 ms with jitter and 1% loss', {})
inRegions('every feature keeps its guarantee at that distance with the profile wan', { profile: 'wan' })
