import { EventEmitter, once } from 'node:events'
import { readFileSync } from 'node:fs'
import type { AddressInfo } from 'node:net'
import { setImmediate, setTimeout } from 'node:timers/promises'
import { promisify } from 'node:util'
import fastifyCookie from '@fastify/cookie'
import fastifySession from '@fastify/session'
import test, { type ExecutionContext } from 'ava'
// @ts-expect-error: its types are in a separate package
import express from 'express'
// @ts-expect-error: its types are in a separate package
import session from 'express-session'
import Fastify from 'fastify'
import type { JsonText } from '../../ts/common/codec.ts'
import type { Cluster } from '../../ts/index.ts'
import { sessionsOf } from '../../ts/integrations/common/sessions.ts'
import { HearsaySessions, type SessionData } from '../../ts/integrations/express-session.ts'
import { hostOf } from '../../ts/state/state.ts'
import { createTestCluster } from '../../ts/testing.ts'
import { staggerTests } from '../support/stagger.ts'
import { createSteadyCluster, DEFAULT_DETECTION } from '../support/steady.ts'
import { countCalls, mostPerTurn } from '../support/turns.ts'
import { until } from '../support/until.ts'

/** A long timeout, because busy machines respond slowly. */
const PATIENT = { timeoutMs: 20_000 }
const IDS = Array.from({ length: 30 }, (_, n) => `session ${n}`)
/** A state version that no tombstone outranks. */
const HIGHEST_VERSION = 'f'.repeat(32)
const LOWEST_VERSION = '0'.repeat(32)

type Call = 'get' | 'set' | 'touch' | 'destroy' | 'all' | 'ids' | 'length' | 'clear'

/** Calls a store method, and resolves with the result that it passes to its callback. */
function invoke(store: HearsaySessions, call: Call, ...args: unknown[]): Promise<SessionData> {
  return new Promise((resolve, reject) => {
    const done = (error: unknown, result: unknown) => (error ? reject(error) : resolve(result))
    Reflect.apply(store[call], store, [...args, done])
  })
}

const stores = (clusters: readonly Cluster[]): HearsaySessions[] =>
  clusters.map((cluster) => new HearsaySessions(cluster, PATIENT))

/** Starts an Express server with sessions, and returns its URL. */
async function serve(t: ExecutionContext, cluster: Cluster, gate: EventEmitter): Promise<string> {
  const app = express()
  const store = new HearsaySessions(cluster, PATIENT)
  const cookie = { maxAge: 600_000 }
  app.use(session({ store, cookie, secret: 'x', resave: false, saveUninitialized: false }))
  app.get('/login', (request: SessionData, response: SessionData) =>
    request.session.regenerate(() => {
      request.session.user = 'ada'
      response.send('in')
    }),
  )
  app.get('/', (request: SessionData, response: SessionData) =>
    response.send(request.session.user ?? 'nobody'),
  )
  app.get('/slow', async (request: SessionData, response: SessionData) => {
    gate.emit('begun')
    await once(gate, 'open')
    request.session.visits = 1
    response.send('slow')
  })
  app.get('/logout', (request: SessionData, response: SessionData) =>
    request.session.destroy(() => response.send('out')),
  )
  const server = app.listen(0, '127.0.0.1')
  t.teardown(() => server.close())
  await once(server, 'listening')
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`
}

staggerTests()

test('all Express servers share a session, which survives a crash and stays destroyed after a logout', async (t) => {
  await using tc = await createSteadyCluster(3, DEFAULT_DETECTION)
  const gate = new EventEmitter()
  const begun = once(gate, 'begun')
  const [a, b, c] = await Promise.all(tc.clusters.map((cluster) => serve(t, cluster, gate)))
  const login = async () => {
    const response = await fetch(`${a}/login`)
    t.is(await response.text(), 'in')
    const headers = { cookie: response.headers.get('set-cookie')?.split(';')[0] ?? '' }
    return async (url: string) => (await fetch(url, { headers })).text()
  }
  const get = await login()
  t.deepEqual([await get(`${b}/`), await get(`${c}/`), await get(`${a}/`)], ['ada', 'ada', 'ada'])

  const slow = get(`${c}/slow`)
  await begun
  t.is(await get(`${b}/logout`), 'out')
  t.is(await get(`${c}/`), 'nobody')
  gate.emit('open')
  t.is(await slow, 'slow')
  for (const server of [a, b, c]) t.is(await get(`${server}/`), 'nobody')

  const again = await login()
  await tc.kill(0)
  t.deepEqual([await again(`${b}/`), await again(`${c}/`)], ['ada', 'ada'])
})

test('get() on any server sees a completed set(), destroy() or clear()', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b, c] = stores(tc.clusters) as [HearsaySessions, HearsaySessions, HearsaySessions]
  for (const [n, sid] of IDS.entries()) {
    await invoke(a, 'set', sid, { cookie: {}, n })
    t.deepEqual(await invoke(b, 'get', sid), { cookie: {}, n })
    await invoke(b, 'set', sid, { cookie: {}, n: n + 100, left: undefined })
    t.deepEqual(await invoke(c, 'get', sid), { cookie: {}, n: n + 100 })
    t.deepEqual(await invoke(a, 'get', sid), { cookie: {}, n: n + 100 })
  }
  t.deepEqual([await invoke(a, 'length'), await invoke(c, 'length')], [30, 30])
  const all: SessionData[] = await invoke(c, 'all')
  t.deepEqual(all.map(({ id }) => id).sort(), IDS.toSorted())

  // One server destroys a session while the others write it.
  const [first = '', second = ''] = IDS
  await Promise.all([
    invoke(a, 'set', first, { cookie: {} }),
    invoke(b, 'destroy', first),
    invoke(c, 'set', first, { cookie: {} }),
  ])
  await invoke(c, 'set', first, { cookie: {} })
  for (const store of [a, b, c]) t.is(await invoke(store, 'get', first), null)
  // The session itself is deleted too, so it cannot reappear when its marker expires.
  const { state } = (tc.clusters[2] as Cluster).namespace('express-session')
  await until(() => !state.has(`+${first}`))
  // Simulate a marker that arrives from across a partition.
  const [last = ''] = IDS.slice(-1)
  tc.clusters[0]?.namespace('express-session').state.set(`-${last}`, 1)
  await until(() => !state.has(`+${last}`))

  const other = new HearsaySessions(tc.clusters[0] as Cluster, { ...PATIENT, name: 'other' })
  await invoke(other, 'set', second, { cookie: {} })
  await invoke(b, 'clear')
  for (const store of [a, b, c])
    t.deepEqual([await invoke(store, 'length'), await invoke(store, 'all')], [0, []])
  await invoke(a, 'set', second, { cookie: {} })
  t.is(await invoke(a, 'get', second), null)
  t.is(await invoke(other, 'length'), 1)
})

test('a session expires with its cookie, and touch() skips changes below a tenth of the TTL', async (t) => {
  await using tc = await createTestCluster(1)
  const [store] = stores(tc.clusters) as [HearsaySessions]
  const now = Date.now()
  const cookie = (ms: number) => ({ expires: new Date(now + ms).toISOString() })
  await invoke(store, 'set', 'a', { cookie: cookie(1_000_000), user: 'ada' })
  await invoke(store, 'touch', 'a', { cookie: cookie(1_050_000), user: 'not read' })
  t.deepEqual(await invoke(store, 'get', 'a'), { cookie: cookie(1_000_000), user: 'ada' })
  for (const ms of [1_200_000, 600_000]) {
    await invoke(store, 'touch', 'a', { cookie: cookie(ms) })
    t.deepEqual(await invoke(store, 'get', 'a'), { cookie: cookie(ms), user: 'ada' })
  }
  await invoke(store, 'touch', 'unknown', { cookie: cookie(600_000) })
  t.is(await invoke(store, 'get', 'unknown'), null)

  await invoke(store, 'set', 'a', { cookie: cookie(-1) })
  t.is(await invoke(store, 'get', 'a'), null)
  const brief = new HearsaySessions(tc.clusters[0] as Cluster, { ttlMs: 50 })
  await invoke(brief, 'set', 'b', { cookie: { expires: null } })
  await until(async () => (await invoke(brief, 'get', 'b')) === null)
  t.is(await invoke(brief, 'length'), 0)
})

test('touch() ends a session only if its request has moved the expiry into the past', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = stores(tc.clusters) as [HearsaySessions, HearsaySessions]
  const requests: Record<string, (cookie: SessionData) => void> = {
    'no age': (cookie) => Object.assign(cookie, { maxAge: 0 }),
    'an age that passes during the request': (cookie) => Object.assign(cookie, { maxAge: 1 }),
    'a past date': (cookie) => Object.assign(cookie, { expires: new Date(0) }),
    'a stream that outlasts its cookie': (cookie) => Object.assign(cookie, { _expires: new Date(0) }),
  }
  for (const [sid, change] of Object.entries(requests)) {
    await invoke(a, 'set', sid, { cookie: new session.Cookie({ maxAge: 600_000 }) })
    const loaded = await promisify(a.load).call(a, sid)
    change(loaded.cookie)
    await setTimeout(3)
    await invoke(a, 'touch', sid, loaded)
  }
  t.deepEqual(await invoke(b, 'ids'), ['a stream that outlasts its cookie'])
})

test('a maxAge that Fastify cannot use fails the request, and does not crash the process', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [store] = stores(tc.clusters) as [HearsaySessions]
  for (const maxAge of ['60000', Number.POSITIVE_INFINITY]) {
    const app = Fastify().get('/', () => '')
    await app.register(fastifyCookie)
    const cookie = { secure: false, maxAge: maxAge as number }
    await app.register(fastifySession, { store, secret: 'x'.repeat(32), cookie })
    const response = await app.inject('/')
    t.is(response.statusCode, 500)
    t.regex(response.json().message, /^cookie.maxAge must be a finite number/)
  }
})

test('the store passes errors to the callback, and rejects invalid options', async (t) => {
  await using tc = await createTestCluster(1, { limits: { entriesMax: 5, valueBytesMax: 1_024 } })
  const cluster = tc.clusters[0] as Cluster
  const [store] = stores(tc.clusters) as [HearsaySessions]
  const circular: SessionData = { cookie: {} }
  circular.self = circular
  await t.throwsAsync(invoke(store, 'set', 'a', circular), { instanceOf: TypeError })
  await t.throwsAsync(invoke(store, 'set', 'a', 5), { code: 'ERR_HEARSAY_ARGUMENT' })
  await t.throwsAsync(invoke(store, 'get', 5), { code: 'ERR_HEARSAY_ARGUMENT' })
  const large = { cookie: {}, text: 'x'.repeat(1_024) }
  await t.throwsAsync(invoke(store, 'set', 'a', large), { code: 'ERR_HEARSAY_VALUE' })
  await t.throwsAsync(invoke(store, 'set', 'x'.repeat(1_000), { cookie: {} }), { code: 'ERR_HEARSAY_KEY' })
  const filled = Promise.all(IDS.map((sid) => invoke(store, 'set', sid, { cookie: {} })))
  await t.throwsAsync(filled, { code: 'ERR_HEARSAY_STORE_FULL' })
  // A logout works in a full store too. Its error means that no marker protects it from a slow request.
  const [first = ''] = IDS
  await t.throwsAsync(invoke(store, 'destroy', first), { code: 'ERR_HEARSAY_STORE_FULL' })
  t.is(await invoke(store, 'get', first), null)

  for (const [options, message] of [
    [{ ttlMs: 0 }, /^ttlMs must be/],
    [{ timeoutMs: '1' }, /^timeoutMs must be/],
    [{ name: '' }, /^name must be/],
    [{ ttl: 5 }, /did you mean ttlMs/],
  ] as const) {
    const make = () => new HearsaySessions(cluster, options as object)
    t.throws(make, { code: 'ERR_HEARSAY_OPTION', message })
  }
  await tc.stopAll()
  await t.throwsAsync(invoke(store, 'get', 'a'), { code: 'ERR_HEARSAY_STOPPED' })
})

const inDays = (days: number) => ({
  cookie: { expires: new Date(Date.now() + days * 86_400_000) },
  user: 'ada',
})

test('destroy() of an unknown session writes nothing to the state', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [a, b] = stores(tc.clusters) as [HearsaySessions, HearsaySessions]
  for (const sid of IDS) await invoke(a, 'destroy', sid)
  // The same visitor's slow first request finishes only now.
  await invoke(b, 'set', IDS[0], inDays(1))
  t.is(await invoke(b, 'get', IDS[0]), null)
  for (const cluster of tc.clusters) t.like(cluster.metrics().store, { keys: 0, tombstones: 0 })
})

test('a member without a session store causes no failed requests', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [web] = tc.clusters as [Cluster]
  const store = new HearsaySessions(web, PATIENT)
  await invoke(store, 'set', 'known', inDays(1))
  for (const sid of ['known', 'unknown']) await invoke(store, 'destroy', sid)
  t.regex(web.prometheus(), /^hearsay_request_duration_seconds_count.*outcome="ok".* [1-9]/m)
  t.notRegex(web.prometheus(), /^hearsay_request_duration_seconds_count.*outcome="error".* [1-9]/m)
})

test('logins and logouts are sent before the event loop turns, because a redirect does not wait', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [store] = stores(tc.clusters) as [HearsaySessions]
  const sessions = sessionsOf(tc.clusters[0] as Cluster, 'express-session')
  await invoke(store, 'set', 'first', inDays(1))
  const space = (tc.clusters[0] as Cluster).namespace('express-session', { codec: 'json' })
  const request = space.request.bind(space)
  let sent = 0
  space.request = (...args) => {
    sent++
    return Reflect.apply(request, space, args)
  }
  const changes = [sessions.set('second', inDays(1), 1_000), sessions.destroy('first')]
  t.is(sent, 2)
  await Promise.all(changes)
})

test('replicas confirm a write whose direct message is not answered', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [web, stalled] = tc.clusters as [Cluster, Cluster]
  const space = stalled.namespace('express-session', { codec: 'json' })
  space.respond('written', () => new Promise(() => {}))
  await invoke(new HearsaySessions(web, PATIENT), 'set', 'id', inDays(1))
  t.true(space.state.has('+id'))
  t.is(web.metrics().fallbacks.sessions, 0)
})

/** Makes a member's polls of the replicas succeed, and returns a function that counts them. */
function countPolls(cluster: Cluster): () => number {
  let polls = 0
  hostOf(cluster.state).durability.acknowledgements = async () => {
    polls++
    return { count: 1, of: 1, missing: [] }
  }
  return () => polls
}

test.serial('a busy server reads the waiting answers before it polls the replicas', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [web] = tc.clusters as [Cluster]
  const sessions = sessionsOf(web, 'express-session')
  const space = web.namespace('express-session', { codec: 'json' })
  const polls = countPolls(web)
  // As with a socket, the answer is read after the timers of the next turn.
  space.request = () => setImmediate(true)
  await setImmediate()
  const written = sessions.set('id', inDays(1), 1_000, 20)
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30)
  await written
  for (let turn = 0; turn < 3; turn++) await setImmediate()
  t.is(polls(), 0)
})

for (const outcome of ['resolve', 'reject'] as const) {
  test(`writes poll the replicas immediately until an overtaken request ${outcome}s`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const [web] = tc.clusters as [Cluster]
    const sessions = sessionsOf(web, 'express-session')
    const space = web.namespace('express-session', { codec: 'json' })
    const polls = countPolls(web)
    const pollsImmediately = async (sid: string, answer = Promise.withResolvers<unknown>()) => {
      space.request = () => answer.promise
      const before = polls()
      const written = sessions.set(sid, inDays(1), 1_000)
      t.is(polls(), before, 'the event loop turns first')
      await setImmediate()
      const hasPolled = polls() > before
      await written
      return hasPolled
    }
    const overtaken = Promise.withResolvers<unknown>()
    t.false(await pollsImmediately('first', overtaken))
    t.true(await pollsImmediately('second'))
    overtaken[outcome](new Error('late'))
    await setImmediate()
    // The second request is still open, but it had no head start.
    t.false(await pollsImmediately('third'))
  })
}

test('a late direct write replaces no newer version, and revives no expired or destroyed session', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [web] = tc.clusters as [Cluster]
  const store = new HearsaySessions(web, PATIENT)
  const space = web.namespace('express-session', { codec: 'json' })
  const deliver = (sid: string, at: number) =>
    space.request(
      'm0',
      'written',
      { sid, ttlMs: 600_000, at, version: LOWEST_VERSION, data: { at, user: 'zoë' } },
      PATIENT,
    )
  for (const at of [20, 10]) t.is(await deliver('reordered', at), 1)
  t.deepEqual(await invoke(store, 'get', 'reordered'), { at: 20, user: 'zoë' })
  await invoke(store, 'destroy', 'reordered')
  await deliver('reordered', 30)
  t.is(await invoke(store, 'get', 'reordered'), null)

  for (const [sid, stored] of Object.entries({
    usual: { at: 20, data: { at: 1 } },
    reversed: { data: { at: 1, data: {} }, at: 20 },
  })) {
    space.state.set(`+${sid}`, stored)
    await deliver(sid, 10)
    space.state.set(`+${sid}`, stored, { ttlMs: 1 })
    await until(() => !space.state.has(`+${sid}`))
    t.is(await invoke(store, 'get', sid), null)
  }
  await t.throwsAsync(deliver('\ud800', 10), { code: 'ERR_HEARSAY_RESPONDER' })
  space.state.set('+malformed', { at: 20, data: null })
  await deliver('malformed', 10)
  t.like(await invoke(store, 'get', 'malformed'), { at: 10 })
})

for (const method of ['set', 'touch'] as const) {
  test(`no cached version outlives the expiry that ${method} has shortened`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const [web] = tc.clusters as [Cluster]
    const stores = tc.clusters.map((cluster) => sessionsOf(cluster, 'express-session'))
    const space = web.namespace('express-session', { codec: 'json' })
    const first = { sid: 'id', ttlMs: 600_000, at: 10, version: HIGHEST_VERSION, data: inDays(1) }
    for (const name of ['m0', 'm1']) await space.request(name, 'written', first, PATIENT)
    await stores[0]?.[method]('id', {}, 1)
    await t.notThrowsAsync(until(() => stores.every((store) => store.get('id') === undefined)))
  })
}

test('no cached version outlives a later one that replicated before its direct message', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [web] = tc.clusters as [Cluster]
  const sessions = sessionsOf(web, 'express-session')
  const space = web.namespace('express-session', { codec: 'json' })
  const first = { sid: 'id', ttlMs: 600_000, at: 10, version: HIGHEST_VERSION, data: {} }
  await space.request('m0', 'written', first, PATIENT)
  space.state.set('+id', { at: 20, data: {} })
  await space.request(
    'm0',
    'written',
    { sid: 'id', ttlMs: 1, at: 20, version: LOWEST_VERSION, data: {} },
    PATIENT,
  )
  space.state.set('+id', { at: 20, data: {} }, { ttlMs: 1 })
  await t.notThrowsAsync(until(() => sessions.get('id') === undefined))
})

/** Starts a server, and a writer in another cluster whose writes arrive only as messages that the test delivers. */
async function withoutReplication(t: ExecutionContext) {
  const [here, there] = await Promise.all([createSteadyCluster(1), createSteadyCluster(2)])
  for (const tc of [here, there]) t.teardown(async () => await tc[Symbol.asyncDispose]())
  const [web, writer] = [here.clusters[0], there.clusters[0]] as [Cluster, Cluster]
  const space = web.namespace('express-session', { codec: 'json' })
  let sent: object = {}
  writer.namespace('express-session', { codec: 'json' }).request = async (_name, _topic, message) => {
    sent = JSON.parse((message as JsonText).text)
  }
  const login = async (sid: string) => {
    await sessionsOf(writer, 'express-session').set(sid, inDays(1), 1_000)
    return sent
  }
  /** Stores a version that expires or is deleted. It is newer than earlier logins, and older than later ones. */
  const remove = async (sid: string, fate: string) => {
    await setTimeout(3)
    space.state.set(`+${sid}`, { at: Date.now(), data: {} }, { ttlMs: 600_000 })
    if (fate === 'deleted') space.state.delete(`+${sid}`)
    else space.state.set(`+${sid}`, { at: Date.now(), data: {} }, { ttlMs: 1 })
    await setTimeout(3)
  }
  const deliver = (write: object) => space.request('m0', 'written', write, PATIENT)
  return { sessions: sessionsOf(web, 'express-session'), login, remove, deliver }
}

test.serial('length, all and clear handle one page of sessions per turn of the event loop', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [store] = stores(tc.clusters) as [HearsaySessions]
  const { state } = (tc.clusters[0] as Cluster).namespace('express-session', { codec: 'json' })
  for (let n = 0; n < 2_500; n++) state.set(`+${n}`, { at: Date.now(), data: { n } })
  const [lookups, markers] = [countCalls(state, 'has'), countCalls(state, 'set')]
  const results: SessionData[] = []
  for (const call of ['length', 'all', 'clear'] as const) {
    const most = await mostPerTurn(call === 'clear' ? markers : lookups, async () =>
      results.push(await invoke(store, call)),
    )
    t.is(most, 1_000, call)
  }
  const [before, all] = results
  const after = await invoke(store, 'length')
  t.deepEqual([before, new Set(all?.map(({ n }: SessionData) => n)).size, after], [2_500, 2_500, 0])
})

test('a tombstone hides only earlier direct writes', async (t) => {
  const { sessions, login, remove, deliver } = await withoutReplication(t)
  for (const fate of ['expired', 'deleted']) {
    await deliver(await login(`cached, ${fate}`))
    await remove(`cached, ${fate}`, fate)

    const late = await login(`late, ${fate}`)
    await remove(`late, ${fate}`, fate)
    await deliver(late)

    await remove(`fresh, ${fate}`, fate)
    await deliver(await login(`fresh, ${fate}`))
  }
  t.deepEqual(await sessions.ids(), ['fresh, expired', 'fresh, deleted'])
})

test('a tombstone does not hide a later write from a server whose clock is behind', async (t) => {
  const { sessions, login, remove, deliver } = await withoutReplication(t)
  await remove('id', 'expired')
  await deliver({ ...(await login('id')), at: 10 })
  t.truthy(sessions.get('id'))
})

test.serial('every write over a version that has not replicated is sent directly', async (t) => {
  await using tc = await createSteadyCluster(2)
  const [web, peer] = tc.clusters as [Cluster, Cluster]
  const space = peer.namespace('express-session', { codec: 'json' })
  const sent: string[] = []
  space.respond('written', (change) => sent.push((change as { sid: string }).sid))
  const store = new HearsaySessions(web, PATIENT)
  await space.request(
    'm0',
    'written',
    { sid: 'id', ttlMs: 600_000, at: Date.now(), version: HIGHEST_VERSION, data: {} },
    PATIENT,
  )
  for (const version of [2, 3, 4]) await invoke(store, 'set', 'id', { ...inDays(1), version })
  t.deepEqual(sent, ['id', 'id', 'id'])
})

for (const [fate, laterMs] of [
  ['has replicated', 0],
  ['another server has replaced', 1],
] as const) {
  test(`replicas confirm repeated writes over a direct change that ${fate}`, async (t) => {
    await using tc = await createSteadyCluster(2)
    const [web, stalled] = tc.clusters as [Cluster, Cluster]
    const space = stalled.namespace('express-session', { codec: 'json' })
    space.respond('written', () => new Promise(() => {}))
    const store = new HearsaySessions(web, PATIENT)
    const first = { at: Date.now() - 10, data: {} }
    await space.request(
      'm0',
      'written',
      { sid: 'id', ttlMs: 600_000, version: LOWEST_VERSION, ...first },
      PATIENT,
    )
    await space.state.setAndSpread('+id', { ...first, at: first.at + laterMs }, PATIENT)
    for (const version of [2, 3, 4]) await invoke(store, 'set', 'id', { ...inDays(1), version })
    t.is(web.metrics().fallbacks.sessions, 0)
  })
}

test('a logout survives a partition, because its marker outlives the session', async (t) => {
  await using tc = await createTestCluster(2)
  const [a, b] = tc.clusters.map((cluster) => new HearsaySessions(cluster)) as [
    HearsaySessions,
    HearsaySessions,
  ]
  const [here, there] = tc.clusters.map((cluster) => cluster.namespace('express-session').state)
  if (here === undefined || there === undefined) throw new Error('two members were started')
  const ttls = new Map<string, number | undefined>()
  const set = here.set.bind(here)
  here.set = (key, value, options) => {
    ttls.set(key, options?.ttlMs)
    return set(key, value, options)
  }
  await invoke(a, 'set', 'known', inDays(7))
  await tc.converged({ timeoutMs: 60_000 })
  tc.partition([0], [1])
  for (const sid of ['known', 'unknown']) {
    await invoke(a, 'destroy', sid)
    await invoke(b, 'set', sid, { ...inDays(7), page: 2 })
  }
  tc.heal()
  await until(() => !there.has('+known') && !there.has('+unknown'))
  for (const sid of ['known', 'unknown']) {
    t.deepEqual([await invoke(a, 'get', sid), await invoke(b, 'get', sid)], [null, null])
  }
  t.true((ttls.get('-known') ?? 0) > 7 * 86_400_000)
})

test('a full quota rejects new sessions, but allows logouts', async (t) => {
  await using tc = await createTestCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const store = new HearsaySessions(cluster, { quota: { entriesMax: 2 } })
  for (const sid of ['a', 'b']) await invoke(store, 'set', sid, inDays(1))
  await t.throwsAsync(invoke(store, 'set', 'c', inDays(1)), { code: 'ERR_HEARSAY_QUOTA' })
  await invoke(store, 'set', 'b', { ...inDays(1), page: 2 })
  cluster.namespace('express-session', { quota: { entriesMax: 1 } })
  await invoke(store, 'destroy', 'a')
  t.deepEqual(cluster.namespace('express-session').state.keys(), ['+b', '-a'])
  t.deepEqual(await invoke(store, 'ids'), ['b'])
})

test('set() skips a write that only extends the expiry slightly', async (t) => {
  await using tc = await createTestCluster(1)
  const [store] = stores(tc.clusters) as [HearsaySessions]
  const now = Date.now()
  // @fastify/session writes a session like this for each request.
  const rolled = (hours: number, page = 1) => {
    const [expires, originalExpires] = [hours, hours - 1].map((h) =>
      new Date(now + h * 3_600_000).toISOString(),
    )
    return { cookie: { expires, originalExpires, path: '/' }, page }
  }
  for (const [args, stored] of [
    [rolled(100), rolled(100)],
    [rolled(105), rolled(100)],
    [rolled(106, 2), rolled(106, 2)],
    [rolled(130, 2), rolled(130, 2)],
    [rolled(129, 2), rolled(129, 2)],
  ]) {
    await invoke(store, 'set', 'a', args)
    t.deepEqual(await invoke(store, 'get', 'a'), stored)
  }
})

test('set() stores a fixed expiry, however little it moves', async (t) => {
  await using tc = await createTestCluster(1)
  const [store] = stores(tc.clusters) as [HearsaySessions]
  for (const days of [100, 101]) {
    const cookie = { originalMaxAge: null, expires: inDays(days).cookie.expires.toISOString() }
    await invoke(store, 'set', 'a', { cookie })
    t.deepEqual(await invoke(store, 'get', 'a'), { cookie })
  }
})

test.serial('a failed call without a callback emits a warning', async (t) => {
  await using tc = await createTestCluster(1)
  const warned = once(process, 'warning')
  stores(tc.clusters)[0]?.set('a', 5)
  t.regex((await warned)[0].message, /session store failed: a session must be an object/)
})

interface KoaStore {
  get(id: string, maxAge: number, options: object): Promise<unknown>
  set(id: string, session: object, maxAge: number, options: object): Promise<unknown>
  destroy(id: string, options: object): Promise<unknown>
}

test('the Koa example in the manual accepts the extra arguments of koa-session', async (t) => {
  const page = readFileSync(new URL('../../docs/integrations/express-session.md', import.meta.url), 'utf8')
  const [, code = ''] = /## Koa[\s\S]*?```js\n([\s\S]*?)```/.exec(page) ?? []
  const run = new Function(
    'promisify',
    'HearsaySessions',
    'session',
    'cluster',
    'app',
    code.replace(/^import .*$/gm, ''),
  )
  await using tc = await createTestCluster(1)
  let store: KoaStore | undefined
  const session = (options: { store: KoaStore }): void => {
    store = options.store
  }
  run(promisify, HearsaySessions, session, tc.clusters[0], { use: () => {} })
  const more = { ctx: {}, rolling: false }
  await store?.set('one', { user: 'ada' }, 1_000, { ...more, changed: true })
  t.like(await store?.get('one', 1_000, more), { user: 'ada' })
  // `ctx.session.maxAge` sets the expiry of one session.
  await store?.set('two', { _expire: Date.now() + 30 * 86_400_000 }, 30 * 86_400_000, more)
  t.is(Math.round((tc.clusters[0]?.namespace('koa-session').state.ttlMs('+two') ?? 0) / 86_400_000), 30)
  await store?.destroy('one', more)
  t.is(await store?.get('one', 1_000, more), null)
})

test.serial(
  'a write serializes its session once, and is skipped only if the content is the same',
  async (t) => {
    await using tc = await createSteadyCluster(3)
    const [writer, reader] = stores(tc.clusters) as [HearsaySessions, HearsaySessions]
    const cookie = { expires: new Date(Date.now() + 600_000), path: '/' }
    await invoke(writer, 'set', 's"', { cookie, roles: ['counted'] })
    const { stringify } = JSON
    let serialized = 0
    JSON.stringify = (value: unknown) => {
      const text = stringify(value)
      if (text?.includes('counted')) serialized++
      return text
    }
    t.teardown(() => Object.assign(JSON, { stringify }))
    await invoke(writer, 'set', 's"', { cookie, roles: ['counted', 'new'] })
    t.is(serialized, 1)
    JSON.stringify = stringify

    const stored = () => tc.clusters[0]?.namespace('express-session').state.get('+s"')
    const later = { ...cookie, expires: new Date(cookie.expires.getTime() + 1_000) }
    const before = stored()
    await invoke(writer, 'set', 's"', { cookie: later, roles: ['counted', 'new'] })
    t.deepEqual(stored(), before)
    for (const changed of [
      { cookie, roles: { 0: 'counted', 1: 'new' } },
      { cookie, roles: { 0: 'counted', 1: 'new', cookie: 1 } },
      { cookie: { ...cookie, path: '/a' }, roles: { 0: 'counted', 1: 'new', cookie: 1 } },
    ]) {
      await invoke(writer, 'set', 's"', changed)
      t.deepEqual(await invoke(reader, 'get', 's"'), JSON.parse(stringify(changed)))
    }
  },
)

test('a full byte quota lets sessions renew or shorten their expiry, but not grow', async (t) => {
  await using tc = await createSteadyCluster(1)
  const [cluster] = tc.clusters as [Cluster]
  const [store] = stores([cluster]) as [HearsaySessions]
  const space = cluster.namespace('express-session')
  const koaSession = (days: number): SessionData => ({ _expire: Date.now() + days * 86_400_000, _maxAge: 1 })
  const cases = [
    { sid: 'renewed by Express', call: 'touch', sessionFor: inDays, days: 4 },
    { sid: 'shortened by Express', call: 'touch', sessionFor: inDays, days: 1 },
    { sid: 'rolled by Fastify', call: 'set', sessionFor: inDays, days: 4 },
    { sid: 'shortened by Fastify', call: 'set', sessionFor: inDays, days: 1 },
    { sid: 'rolled by Koa', call: 'set', sessionFor: koaSession, days: 4 },
  ] as const
  for (const { sid, sessionFor } of cases) await invoke(store, 'set', sid, sessionFor(2))
  cluster.namespace('express-session', { quota: { bytesMax: 1 } })
  for (const { sid, call, sessionFor, days } of cases) {
    await t.notThrowsAsync(invoke(store, call, sid, sessionFor(days)), sid)
    t.is(Math.round((space.state.ttlMs(`+${sid}`) ?? 0) / 86_400_000), days, sid)
  }
  const larger = { ...inDays(4), cart: 'x'.repeat(100) }
  await t.throwsAsync(invoke(store, 'set', 'rolled by Fastify', larger), { code: 'ERR_HEARSAY_QUOTA' })
  await t.throwsAsync(invoke(store, 'set', 'new', inDays(1)), { code: 'ERR_HEARSAY_QUOTA' })
})
