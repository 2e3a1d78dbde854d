// Session changes that race on different servers.
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import type { Cluster } from '../../ts/index.ts'
import { type Sessions, sessionsOf } from '../../ts/integrations/common/sessions.ts'
import { hostOf } from '../../ts/state/state.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { gate } from '../support/gate.ts'
import { slowClock } from '../support/slow-clock.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

const HOUR_MS = 3_600_000
const PATIENT_MS = 20_000
const IDS = Array.from({ length: 20 }, (_, n) => `session ${n}`)

const cookie = (remainingMs = HOUR_MS, originalMaxAge = HOUR_MS) => ({
  originalMaxAge,
  expires: new Date(Date.now() + remainingMs).toISOString(),
})
const withCart = (cart: string) => ({ cookie: cookie(), cart })
const spaceOf = (cluster: Cluster) => cluster.namespace('sessions', { codec: 'json' })
const storedOn = (cluster: Cluster, sid: string) =>
  (spaceOf(cluster).state.get(`+${sid}`) as { data: Record<string, unknown> } | undefined)?.data
const cartOn = (sessions: Sessions, sid: string) => (sessions.get(sid) as { cart?: string })?.cart

/** Starts three servers with sessions that were written half an hour ago, by a clock that was `aheadMs` ahead. */
async function start(t: ExecutionContext, aheadMs = 0) {
  const tc = await createPatientCluster(3, { logger: {} })
  t.teardown(async () => await tc[Symbol.asyncDispose]())
  const clusters = [...tc.clusters] as [Cluster, Cluster, Cluster]
  const servers = clusters.map((cluster) => sessionsOf(cluster, 'sessions')) as [Sessions, Sessions, Sessions]
  const idle = {
    at: Date.now() - HOUR_MS / 2 + aheadMs,
    data: { cookie: cookie(HOUR_MS / 2), cart: 'empty' },
  }
  for (const sid of IDS) spaceOf(clusters[0]).state.set(`+${sid}`, idle, { ttlMs: HOUR_MS / 2 })
  await tc.converged({ timeoutMs: 60_000 })
  /** Waits until all replicas have the cart. Unlike `get`, that outlasts the servers' caches. */
  const untilStored = (cart: string) =>
    until(() => tc.running.every((one) => IDS.every((sid) => storedOn(one, sid)?.cart === cart)), {
      everyMs: 100,
    })
  return { tc, clusters, servers, untilStored }
}

/** Makes a server lose its direct messages to `name`, as if that server's event loop never read them. */
function dropMessages(from: Cluster, name: string): void {
  const space = spaceOf(from)
  const request = space.request.bind(space)
  space.request = (...args) => (args[0] === name ? Promise.resolve(1) : Reflect.apply(request, space, args))
}

staggerTests()

for (const [clock, aheadMs] of [
  ['with equal clocks', 0],
  ["if the writer's clock is behind", HOUR_MS / 2 + 9_000],
] as const) {
  for (const method of ['touch', 'set'] as const) {
    test(`a renewal by ${method} undoes no concurrent write, ${clock}`, async (t) => {
      const { tc, clusters, servers, untilStored } = await start(t, aheadMs)
      const [writer, renewer] = servers
      // `set` is a renewal only if it has the content that its server has, so no write may arrive before it.
      tc.isolate(1)
      const written = IDS.map((sid) => writer.set(sid, withCart('book'), HOUR_MS, PATIENT_MS))
      await sleep(3)
      const renewed = IDS.map((sid) => renewer[method](sid, withCart('empty'), HOUR_MS))
      for (const sid of IDS) t.is(storedOn(clusters[1], sid)?.cart, 'empty')
      tc.heal()
      await Promise.all([...renewed, ...written])
      for (const server of servers) for (const sid of IDS) t.is(cartOn(server, sid), 'book')
      // The renewer has corrected its replica before it confirmed the writes.
      for (const sid of IDS) t.is(storedOn(clusters[1], sid)?.cart, 'book')
      await tc.converged({ timeoutMs: 60_000 })
      await untilStored('book')
    })
  }
}

// Servers keep a replicated write for 5 s, unless they suspect a member. The tests with a slow clock let a renewal
// arrive within that time, and then skip to the check that repairs it.
for (const fault of ['the renewer is blocked', 'the renewer crashes', 'both servers crash'] as const) {
  test.serial(`a renewal undoes no write if ${fault}`, async (t) => {
    const { tc, clusters, servers, untilStored } = await start(t)
    const skipMinute = slowClock(t)
    const [writer, renewer, third] = servers
    dropMessages(clusters[0], 'm1')
    tc.partition([0, 2], [1])
    await Promise.all(IDS.map((sid) => writer.set(sid, withCart('book'), HOUR_MS, PATIENT_MS)))
    await sleep(3)
    for (const sid of IDS) await renewer.touch(sid, { cookie: cookie() }, HOUR_MS)
    tc.heal()
    await tc.converged({ timeoutMs: 60_000 })
    for (const sid of IDS) t.deepEqual([cartOn(writer, sid), cartOn(third, sid)], ['book', 'book'])
    if (fault !== 'the renewer is blocked') await tc.kill(1)
    if (fault === 'both servers crash') await tc.kill(0)
    skipMinute()
    await untilStored('book')
  })
}

test('a renewal on the other side of a partition undoes no write', async (t) => {
  const { tc, clusters, servers, untilStored } = await start(t)
  const [writer, renewer] = servers
  dropMessages(clusters[0], 'm1')
  tc.partition([0, 2], [1])
  await until(() => clusters[0].member('m1')?.liveness !== 'alive')
  await Promise.all(IDS.map((sid) => writer.set(sid, withCart('book'), HOUR_MS, PATIENT_MS)))
  // Without the partition, the servers would have dropped their copies of the writes by now.
  await sleep(7_000)
  for (const sid of IDS) await renewer.touch(sid, { cookie: cookie() }, HOUR_MS)
  tc.heal()
  await tc.converged({ timeoutMs: 60_000 })
  await t.notThrowsAsync(untilStored('book'))
})

test("a blocked renewer's replica confirms a write only once it has that write", async (t) => {
  const { tc, clusters, servers } = await start(t)
  const [writer, renewer] = servers
  spaceOf(clusters[0]).request = () => new Promise(() => {})
  tc.delay(100)
  const written = writer.set('session 0', withCart('book'), HOUR_MS, PATIENT_MS)
  await sleep(3)
  await renewer.touch('session 0', { cookie: cookie() }, HOUR_MS)
  await written
  for (const server of servers) t.is(cartOn(server, 'session 0'), 'book')
})

type Change = (server: Sessions) => Promise<unknown>

/**
 * Runs two concurrent changes without direct messages, so that only the replicas can confirm them. The first poll
 * of each returns during a partition, and that of `lower` returns last. Resolves when `higher` has completed.
 */
async function raceConfirmations(t: ExecutionContext, higher: Change, lower: Change): Promise<Sessions[]> {
  const { tc, clusters, servers } = await start(t)
  for (const cluster of clusters) spaceOf(cluster).request = () => new Promise(() => {})
  const [confirmed, first, second] = [gate(), gate(), gate()]
  const { durability } = hostOf(clusters[0].state)
  const acknowledgements = durability.acknowledgements.bind(durability)
  durability.acknowledgements = async (...args) => {
    const result = await acknowledgements(...args)
    confirmed.open()
    return first.opened.then(() => result)
  }
  hostOf(clusters[1].state).durability.acknowledgements = () =>
    second.opened.then(() => ({ count: 2, of: 2, missing: [] }))

  tc.isolate(1)
  const done = higher(servers[0])
  await sleep(3)
  void lower(servers[1])
  tc.heal()
  await confirmed.opened
  await tc.converged({ timeoutMs: 60_000 })
  tc.isolate(1)
  first.open()
  await sleep(3)
  second.open()
  await sleep(3)
  tc.heal()
  await done
  return servers
}

for (const [change, maxAgeMs] of [
  ['a renewal', HOUR_MS],
  ['a changed cookie', 24 * HOUR_MS],
] as const) {
  test(`${change} that waits for the replicas does not confirm a concurrent write`, async (t) => {
    const session = { cookie: cookie(maxAgeMs, maxAgeMs), cart: 'empty' }
    const servers = await raceConfirmations(
      t,
      (writer) => writer.set('session 0', withCart('book'), HOUR_MS, PATIENT_MS),
      (other) => other[maxAgeMs === HOUR_MS ? 'set' : 'touch']('session 0', session, HOUR_MS, PATIENT_MS),
    )
    for (const server of servers) t.is(cartOn(server, 'session 0'), 'book')
  })
}

test('saving unchanged content undoes no concurrent write, although a slow clock shortens its expiry', async (t) => {
  const { tc, servers } = await start(t)
  const [writer, renewer] = servers
  tc.delay(100)
  const written = writer.set('session 0', withCart('book'), HOUR_MS, PATIENT_MS)
  await sleep(3)
  const unchanged = { ...renewer.get('session 0'), cookie: cookie(HOUR_MS / 4) }
  await Promise.all([written, renewer.set('session 0', unchanged, HOUR_MS, PATIENT_MS)])
  for (const server of servers) t.is(cartOn(server, 'session 0'), 'book')
})

test.serial('a changed cookie ranks above a concurrent renewal, and below a concurrent write', async (t) => {
  const { tc, clusters, servers } = await start(t)
  const skipMinute = slowClock(t)
  const [a, b] = servers
  const remembered = { cookie: cookie(24 * HOUR_MS, 24 * HOUR_MS) }
  tc.partition([0, 2], [1])
  const first = [a.touch('session 0', remembered, HOUR_MS), a.set('session 1', withCart('book'), HOUR_MS)]
  await sleep(3)
  await Promise.all([
    ...first,
    b.touch('session 0', { cookie: cookie() }, HOUR_MS),
    b.touch('session 1', remembered, HOUR_MS),
  ])
  tc.heal()
  await tc.converged({ timeoutMs: 60_000 })
  skipMinute()
  const isSettled = (one: Cluster) =>
    JSON.stringify(storedOn(one, 'session 0')?.cookie) === JSON.stringify(remembered.cookie) &&
    storedOn(one, 'session 1')?.cart === 'book'
  await t.notThrowsAsync(until(() => clusters.every(isSettled), { everyMs: 100 }))
})

test.serial('a write that lost to a renewal is not stored again over a later write or logout', async (t) => {
  const { tc, clusters, servers } = await start(t)
  const skipMinute = slowClock(t)
  const [writer, renewer] = servers
  dropMessages(clusters[0], 'm1')
  for (const name of ['m0', 'm2']) dropMessages(clusters[1], name)
  tc.partition([0, 2], [1])
  await Promise.all(IDS.map((sid) => writer.set(sid, withCart('book'), HOUR_MS, PATIENT_MS)))
  await sleep(3)
  for (const sid of IDS) await renewer.touch(sid, { cookie: cookie() }, HOUR_MS)
  await renewer.set('session 0', withCart('pen'), HOUR_MS)
  await renewer.destroy('session 1')
  tc.heal()
  await tc.converged({ timeoutMs: 60_000 })
  skipMinute()
  await until(() => storedOn(clusters[1], 'session 19')?.cart === 'book', { everyMs: 100 })
  await tc.converged({ timeoutMs: 60_000 })
  for (const one of clusters)
    t.deepEqual([storedOn(one, 'session 0')?.cart, storedOn(one, 'session 1')], ['pen', undefined])
})

/** A session of @fastify/session, whose first generation is its ID. */
const ofGeneration = (generation: string, cart = 'empty') => ({
  ...withCart(cart),
  __fastifySessionMetadata: { generation },
})
const generationOn = (sessions: Sessions, sid: string) =>
  sessions.get(sid)?.__fastifySessionMetadata?.generation
const regenerate = (sessions: Sessions, sid: string, generation: string) =>
  sessions.compareAndSet(sid, sid, ofGeneration(generation, 'new'), HOUR_MS, PATIENT_MS)

test('a change that races with regenerate() does not bring back the old ID, or end the new one', async (t) => {
  const { tc, servers, untilStored } = await start(t)
  const [a, b] = servers
  tc.delay(100)
  const regenerated = IDS.map((sid) => regenerate(a, sid, `new ${sid}`))
  await sleep(3)
  const change = (sid: string) => b.compareAndSet(sid, sid, ofGeneration(sid, 'book'), HOUR_MS, PATIENT_MS)
  await Promise.all(IDS.map(change))
  t.false((await Promise.all(regenerated)).includes(false))
  for (const server of servers) for (const sid of IDS) t.is(generationOn(server, sid), `new ${sid}`)
  t.false(await change('session 0'))
  tc.heal()
  await tc.converged({ timeoutMs: 60_000 })
  await untilStored('new')
})

test('a change that waits for the replicas does not confirm a concurrent regenerate()', async (t) => {
  const sid = 'session 0'
  const servers = await raceConfirmations(
    t,
    (a) => regenerate(a, sid, 'new'),
    (b) => b.compareAndSet(sid, sid, ofGeneration(sid, 'book'), HOUR_MS, PATIENT_MS),
  )
  for (const server of servers) t.is(generationOn(server, sid), 'new')
})

test('of two concurrent calls of regenerate(), all servers keep the same one, which succeeds', async (t) => {
  const { servers } = await start(t)
  const [a, b] = servers
  for (const sid of IDS) {
    const [aWon, bWon] = await Promise.all([regenerate(a, sid, `a ${sid}`), regenerate(b, sid, `b ${sid}`)])
    const winner = generationOn(a, sid)
    t.true((aWon && winner === `a ${sid}`) || (bWon && winner === `b ${sid}`))
    for (const server of servers) t.is(generationOn(server, sid), winner)
  }
})

test('regenerate() fails if another server has started a later generation before it is confirmed', async (t) => {
  const { clusters, servers } = await start(t)
  const [a, b] = servers
  const confirmed = Promise.withResolvers<unknown>()
  spaceOf(clusters[0]).request = () => confirmed.promise
  hostOf(clusters[0].state).durability.acknowledgements = () => new Promise(() => {})
  const first = regenerate(a, 'session 0', 'first')
  await until(() => generationOn(b, 'session 0') === 'first')
  t.true(await b.compareAndSet('session 0', 'first', ofGeneration('second'), HOUR_MS, PATIENT_MS))
  await until(() => generationOn(a, 'session 0') === 'second')
  confirmed.resolve(1)
  t.false(await first)
})

test('the ID from before regenerate() stays invalid, although a partition has kept it in use', async (t) => {
  const { tc, clusters, servers } = await start(t)
  const [a, b] = servers
  for (const name of ['m1', 'm2']) dropMessages(clusters[0], name)
  dropMessages(clusters[1], 'm0')
  tc.partition([0], [1, 2])
  for (const sid of ['session 0', 'session 1']) await regenerate(a, sid, `new ${sid}`)
  await sleep(3)
  t.true(await b.compareAndSet('session 0', 'session 0', ofGeneration('session 0', 'book'), HOUR_MS))
  // After a long partition, the old generation would outlive its marker.
  const renewed = { ...ofGeneration('session 1'), cookie: cookie(3 * HOUR_MS) }
  t.true(await b.compareAndSet('session 1', 'session 1', renewed, HOUR_MS))
  tc.heal()
  await tc.converged({ timeoutMs: 60_000 })
  await tc.kill(0)
  for (const sid of ['session 0', 'session 1']) {
    t.not(generationOn(b, sid), sid)
    t.false(await b.compareAndSet(sid, sid, ofGeneration(sid), HOUR_MS))
  }
  await until(() => storedOn(clusters[1], 'session 1')?.cart !== 'empty', { everyMs: 100 })
})

test('a regenerate() that cannot be stored leaves the old ID valid', async (t) => {
  await using tc = await createPatientCluster(1, { limits: { valueBytesMax: 1_024 } })
  const [cluster] = tc.clusters as [Cluster]
  const sessions = sessionsOf(cluster, 'sessions')
  await sessions.set('id', ofGeneration('id'), HOUR_MS)
  const tooLarge = ofGeneration('new', 'x'.repeat(1_024))
  await t.throwsAsync(sessions.compareAndSet('id', 'id', tooLarge, HOUR_MS), { code: 'ERR_HEARSAY_VALUE' })
  t.is(generationOn(sessions, 'id'), 'id')
  await sessions.set('other', ofGeneration('other'), HOUR_MS)
  cluster.namespace('sessions', { quota: { entriesMax: 2 } })
  await t.throwsAsync(regenerate(sessions, 'other', 'new'), { code: 'ERR_HEARSAY_QUOTA' })
  t.is(generationOn(sessions, 'other'), 'other')
})
